"""Makes a record on the carrier's chain commit to the parts of its route that decide its price.

No partner reads that chain, so a partner reference has the mark in place of the hash of an announcement.

Source: docs/spec/carrier-checkpoints.md.
"""

from functools import lru_cache
from hashlib import sha256
from typing import Final, NamedTuple

_ROUTE_BYTES = 3
_LRN_BYTES = 2
_ENDING: Final = b"RTD"
"""Tells a mark from a hash. Its last bit is 0, because readers drop that of each hash."""
_LRN_POSITIONS: Final = 256**_LRN_BYTES - 1
NOT_PORTED: Final = 0


class RouteMark(NamedTuple):
    """The results of ``mark_route`` and ``mark_lrn``."""

    route: int
    lrn: int


@lru_cache(maxsize=1_024)
def mark_route(direction: str, product: str) -> int:
    """Return a short hash of a direction and a product."""
    return int.from_bytes(sha256(f"{direction} {product}".encode()).digest()[:_ROUTE_BYTES])


def mark_lrn(lrn_at: int | None) -> int:
    """Return what a mark has of ``CallRoute.lrn_at``."""
    return NOT_PORTED if lrn_at is None else 1 + lrn_at % _LRN_POSITIONS


@lru_cache(maxsize=4_096)
def make_mark(direction: str, product: str, lrn_at: int | None) -> bytes:
    """Return the eight bytes of a mark."""
    return mark_route(direction, product).to_bytes(_ROUTE_BYTES) + mark_lrn(lrn_at).to_bytes(_LRN_BYTES) + _ENDING


@lru_cache(maxsize=4_096)
def read_mark(announced_key: int | None) -> RouteMark | None:
    """Return the mark in the first 63 bits of those bytes; None if the record has no mark."""
    data = ((announced_key or 0) << 1).to_bytes(_ROUTE_BYTES + _LRN_BYTES + len(_ENDING))
    if not data.endswith(_ENDING):
        return None
    return RouteMark(int.from_bytes(data[:_ROUTE_BYTES]), int.from_bytes(data[_ROUTE_BYTES : -len(_ENDING)]))
