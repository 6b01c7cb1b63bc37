"""Reads the record keys of the final chain from the store, for searches that are too wide for the engine's index."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from consensus.rows import read_block, read_final_id
from ledger.storage.store import Store, record_keys_key

_HEIGHT_BYTES: Final = 8
_MINUTE_BYTES: Final = 4


class KeyRow(NamedTuple):
    """The joined keys that one block has counted for one minute of setup."""

    minute: int
    height: int
    keys: bytes


def read_key_rows(store: Store, minutes: range) -> Iterator[KeyRow]:
    """Yield the rows of consecutive minutes, ascending. Raises StoreError."""
    for name, keys in store.scan(record_keys_key(minutes.start), record_keys_key(minutes.stop)):
        minute = name[-_HEIGHT_BYTES - _MINUTE_BYTES : -_HEIGHT_BYTES]
        yield KeyRow(int.from_bytes(minute), int.from_bytes(name[-_HEIGHT_BYTES:]), keys)


def read_transaction_ids(store: Store, height: int) -> list[bytes]:
    """Return the IDs of a final block's transactions; none if the store lacks the block. Raises StoreError."""
    block_id = read_final_id(store, height)
    block = read_block(store, block_id) if block_id is not None else None
    return [item.tx_id for item in block.body] if block is not None else []
