"""Limits of the record index that a handful of keys exceed."""

from ledger.state import final_keys, record_pages


def shrink_limits(patch, *, keys_max=5, paged_keys_min=2, new_pages_keys_max=6):
    """Make minutes leave memory early, and be paged with two keys to a page."""
    patch.setattr(final_keys, "KEYS_MAX", keys_max)
    patch.setattr(final_keys, "IDLE_KEYS_MAX", keys_max // 2)
    patch.setattr(final_keys, "BUSY_IDLE_BLOCKS", 3)
    patch.setattr(final_keys, "PAGED_KEYS_MIN", paged_keys_min)
    patch.setattr(final_keys, "DIRECTORY_BYTES_MAX", 64)
    patch.setattr(final_keys, "NEW_PAGES_BYTES_MAX", 16 * new_pages_keys_max)
    patch.setattr(record_pages, "PAGE_BYTES", 32)
