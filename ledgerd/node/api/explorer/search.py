"""Finds blocks, transactions, records, members, keys and statements by their ids, or by the first digits.

Four digits are enough for blocks and transactions, whose ids are sorted in the store. For record keys there is no
index, so only those of the last minutes are searched.

Source: docs/develop/api.md, "Explorer".
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import timedelta
from typing import Final

from consensus.rows import read_block, read_final_id, read_header
from ledger.cdr import read_records
from ledger.crypto import key_id_of
from ledger.errors import LedgerError
from ledger.readable_json import to_readable
from ledger.record_summary import record_keys
from ledger.state.record_pages import KEY_BYTES
from ledger.state_entries import KeyEntry
from ledger.storage.store import KeySpace, Store, record_keys_key
from ledger.transaction import Kind
from ledgerd.base.runtime.clock import EPOCH
from ledgerd.base.schemas import explorer as schemas
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.views import find_transaction

RESULTS_MAX: Final = 20
PREFIX_DIGITS_MIN: Final = 4
ROWS_MAX: Final = 20_000
ROWS_BYTES_MAX: Final = 64 << 20
"""Size of the index rows that a search for a record key reads at most, latest minutes first: four million records."""
HEX: Final = frozenset("0123456789abcdef")
_HIGHEST_MINUTE: Final = (1 << 32) - 1


def search(node: Backend, text: str) -> list[schemas.Match]:
    """Return blocks, transactions, records, members, keys and statements to which ``text`` may refer, best first.

    There are at most RESULTS_MAX. Raises StoreError.

    May run in a thread, because it reads only immutable objects of the engine.
    """
    word = text.strip().lower().removeprefix("0x")
    finders: tuple[Callable[[Backend, str], Iterator[schemas.Match]], ...] = (
        _find_by_height, _find_by_position, _find_members, _find_blocks,
        _find_transactions, _find_keys, _find_statements, _find_by_record_key,
    )  # fmt: skip
    results: list[schemas.Match] = []
    for finder in finders:
        for result in finder(node, word):
            if result not in results:
                results.append(result)
            if len(results) == RESULTS_MAX:
                return results
    return results


def _find_by_height(node: Backend, word: str) -> Iterator[schemas.Match]:
    digits = word.removeprefix("#").replace(",", "").replace("_", "")
    if not (digits.isascii() and digits.isdigit() and len(digits) < 19):
        return
    block_id = node.engine.block_id_at(int(digits)) if int(digits) else None
    if block_id is not None:
        yield schemas.BlockMatch(id=block_id.hex(), height=int(digits))


def _find_by_position(node: Backend, word: str) -> Iterator[schemas.Match]:
    """Find a record by transaction id and index: ``TX/INDEX``."""
    tx, slash, index = word.partition("/")
    if not (slash and index.isascii() and index.isdigit() and len(index) <= 4) or len(tx) != 64 or set(tx) - HEX:
        return
    with suppress(LedgerError):
        _, transaction = find_transaction(node, bytes.fromhex(tx))
        if transaction.envelope.kind is Kind.RECORDS and int(index) < len(transaction.items):
            yield _record_result(tx, int(index), transaction.envelope.member_id)


def _find_members(node: Backend, word: str) -> Iterator[schemas.Match]:
    """Find members by name: first the exact name, then names that begin with the text, then others that contain it."""
    names = [name for name in node.engine.head.chain.state.members if word in name]
    for name in sorted(names, key=lambda name: (name != word, not name.startswith(word), name)):
        yield schemas.MemberMatch(id=name, member_id=name)


def _find_blocks(node: Backend, word: str) -> Iterator[schemas.Match]:
    for block_id in _find_ids(node.store, KeySpace.HEADER, word, 64):
        sealed = read_header(node.store, block_id)
        if sealed is not None:
            yield schemas.BlockMatch(id=block_id.hex(), height=sealed.header.height)


def _find_transactions(node: Backend, word: str) -> Iterator[schemas.Match]:
    # An archived transaction has only a location, and a pending one has none.
    spaces = (KeySpace.TRANSACTION, KeySpace.LOCATION)
    for tx_id in sorted({tx_id for space in spaces for tx_id in _find_ids(node.store, space, word, 64)}):
        with suppress(LedgerError):
            envelope = find_transaction(node, tx_id)[1].envelope
            yield schemas.TransactionMatch(
                id=tx_id.hex(), member_id=envelope.member_id, holds=to_readable(envelope.kind)
            )


def _find_keys(node: Backend, word: str) -> Iterator[schemas.Match]:
    """Find keys by their id, its first digits, or the public key."""
    if not PREFIX_DIGITS_MIN <= len(word) <= 66 or set(word) - HEX:
        return
    keys: Mapping[bytes, KeyEntry] = node.engine.head.chain.state.keys
    prefix = key_id_of(bytes.fromhex(word)).hex() if len(word) == 66 else word
    for key_id in sorted(keys):
        if key_id.hex().startswith(prefix):
            yield schemas.KeyMatch(id=key_id.hex(), member_id=keys[key_id].member_id)


def _find_statements(node: Backend, word: str) -> Iterator[schemas.Match]:
    """Find statements by their digest, as long as the chain's state has them. Their amounts are not on the chain."""
    if not PREFIX_DIGITS_MIN <= len(word) <= 64 or set(word) - HEX:
        return
    for members, entry in node.engine.head.chain.state.entries_of("statement").items():
        for period in entry.periods:
            for digest in (*period.digests, period.agreed):
                if digest is not None and digest.hex().startswith(word):
                    last_day = EPOCH.date() + timedelta(days=period.last_day)
                    yield schemas.StatementMatch(
                        digest.hex(), list(members), last_day.isoformat(), digest == period.agreed
                    )


def _find_by_record_key(node: Backend, word: str) -> Iterator[schemas.Match]:
    """Find a record by its record key, among the records of the last minutes."""
    if len(word) != 2 * KEY_BYTES or set(word) - HEX:
        return
    key = bytes.fromhex(word)
    start = record_keys_key(0)
    stop = record_keys_key(_HIGHEST_MINUTE)
    size = 0
    for number, (row_key, row) in enumerate(node.store.scan(start, stop, reverse=True)):
        size += len(row)
        if number >= ROWS_MAX or size > ROWS_BYTES_MAX:
            return
        if _contains_key(row, key):
            yield from _records_at(node, int.from_bytes(row_key[-8:]), key)
            return


def _contains_key(row: bytes, key: bytes) -> bool:
    offset = row.find(key)
    while offset >= 0 and offset % KEY_BYTES:
        offset = row.find(key, offset + 1)
    return offset >= 0


def _records_at(node: Backend, height: int, key: bytes) -> Iterator[schemas.Match]:
    """Yield all records with this record key in the block at ``height``: the first one, and any duplicates."""
    block_id = read_final_id(node.store, height)
    block = None if block_id is None else read_block(node.store, block_id)
    for item in block.body if block is not None else ():
        _, transaction = find_transaction(node, item.tx_id)
        if transaction.envelope.kind is not Kind.RECORDS:
            continue
        member_id = transaction.envelope.member_id
        keys = record_keys(member_id, read_records(transaction.items))
        for index, record_key in enumerate(keys):
            if record_key == key:
                yield _record_result(item.tx_id.hex(), index, member_id)


def _record_result(tx: str, index: int, member_id: str) -> schemas.Match:
    return schemas.RecordMatch(id=f"{tx}/{index}", tx_id=tx, index=index, member_id=member_id)


def _find_ids(store: Store, space: KeySpace, word: str, digits: int) -> Iterator[bytes]:
    """Yield the ids that begin with the hexadecimal digits of ``word``, at most RESULTS_MAX."""
    if not PREFIX_DIGITS_MIN <= len(word) <= digits or set(word) - HEX:
        return
    lowest = bytes.fromhex(word.ljust(digits, "0"))
    highest = bytes.fromhex(word.ljust(digits, "f"))
    rows = store.scan(space.value + lowest, space.value + highest + b"\0")
    for number, (row_key, _) in enumerate(rows):
        if number >= RESULTS_MAX:
            return
        yield row_key[1:]
