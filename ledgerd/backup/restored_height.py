"""Remembers up to which block a restored store is sure to have the history that its readers have seen.

Source: docs/develop/api.md, "Follow the records".
"""

from typing import Final

from consensus.rows import read_final_point
from ledger.storage.store import KeySpace, Store

_ROW: Final = KeySpace.META.value + b"restored-height"


def restored_height_rows(store: Store) -> list[tuple[bytes, bytes | None]]:
    """Return the row to write into a restored store. An earlier restore's is kept: a reader may have missed both."""
    final = read_final_point(store)
    return [] if final is None or store.get(_ROW) is not None else [(_ROW, final.height.to_bytes(8))]


def read_restored_height(store: Store) -> int:
    """Return the final height of the backup from which a store was first restored; 0 if that is unknown."""
    return int.from_bytes(store.get(_ROW) or b"")
