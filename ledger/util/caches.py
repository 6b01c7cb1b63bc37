"""Size limits for caches."""

from collections import OrderedDict


def drop_oldest[K, V](cache: OrderedDict[K, V], keep: int) -> None:
    """Remove entries from the front of a cache until at most ``keep`` remain.

    For a least-recently-used cache, call ``move_to_end`` on each hit. A plain ``dict`` is not suitable: to find its
    first key, it scans past all the entries that were deleted before.
    """
    while len(cache) > keep:
        cache.popitem(last=False)
