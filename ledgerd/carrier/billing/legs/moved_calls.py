"""Stores the calls that an account brought from its former chain, so that its amounts do not depend on that chain.

Source: docs/reference/stored-data.md, "Former chains".
"""

import zlib
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.journal.own_journal import Move, OwnJournal
from ledgerd.carrier.billing.legs.call_database import FOREVER_MS, DatabaseReader
from ledgerd.carrier.billing.legs.called_numbers import ASSUMED_MARK
from ledgerd.carrier.billing.legs.partner_records import BlockRecords, RecordToMatch
from ledgerd.carrier.billing.legs.rereading import KnownNumber
from ledgerd.rating.periods import Days, overlaps

ALL_DAYS: Final = (0, FOREVER_MS // DAY_MS)
PART_CALLS: Final = 20_000


class MovedCall(NamedTuple):
    """A record, and what settlement knew of its destination. The name of its trunk may be personal, and is omitted."""

    record: RecordToMatch
    known: KnownNumber


class _Part(msgspec.Struct):
    """A file of calls. It names its columns, so that it does not depend on the order of fields in the code."""

    record_fields: Sequence[str]
    known_fields: Sequence[str]
    calls: Sequence[tuple[Sequence[Any], Sequence[Any]]]


def store_moved_calls(
    journal: OwnJournal, tables: DatabaseReader, partner: str, records: Iterator[RecordToMatch]
) -> list[Days]:
    """Store all calls of an account, and return the days in UTC of each file. Raises LedgerError.

    tables, records: of the former chain.
    """
    parts = list[Days]()
    count = 0
    query = f"""SELECT record_ours, coalesce(prefix, ''), direction,
            CASE WHEN trunk LIKE '{ASSUMED_MARK}%' THEN '{ASSUMED_MARK}' ELSE '' END, transit_key, coalesce(product, '')
        FROM book.call_row WHERE partner = ? AND start_ms BETWEEN ? AND ?
            AND record_ours IN (SELECT unnest(string_split(?, ' ')))"""
    while batch := list(islice(records, PART_CALLS)):
        first_ms = min(record.start_ms for record in batch)
        last_ms = max(record.start_ms for record in batch)
        rows = tables.fetch_rows(query, [partner, first_ms, last_ms, " ".join(record.place for record in batch)])
        known = {place: KnownNumber(*columns) for place, *columns in rows}
        if len(known) != len(batch):
            raise StoreError("the settlement database lacks calls of the chain", expected=len(batch), actual=len(known))
        part = _Part(RecordToMatch._fields, KnownNumber._fields, [(record, known[record.place]) for record in batch])
        journal.write_file(_file_name(len(parts)), zlib.compress(msgspec.msgpack.encode(part), 1))
        parts.append((first_ms // DAY_MS, last_ms // DAY_MS))
        count += len(batch)
    ((settled,),) = tables.fetch_rows("SELECT count(*) FROM book.call_row WHERE partner = ?", [partner])
    if count != settled:
        raise StoreError("the chain lacks calls of the settlement database", expected=settled, actual=count)
    return parts


def read_moved_calls(journal: OwnJournal | None, days: Days) -> Iterator[list[MovedCall]]:
    """Yield batches of the calls that began on some days in UTC, in the order of recording. Raises StoreError."""
    if journal is None or (move := journal.move) is None:
        return
    for number, part_days in enumerate(move.parts):
        if overlaps(part_days, days):
            part = msgspec.msgpack.decode(zlib.decompress(journal.read_required_file(_file_name(number))), type=_Part)
            calls = (
                MovedCall(
                    RecordToMatch(**dict(zip(part.record_fields, record, strict=True))),
                    KnownNumber(**dict(zip(part.known_fields, known, strict=True))),
                )
                for record, known in part.calls
            )
            yield [call for call in calls if days[0] <= call.record.start_ms // DAY_MS <= days[1]]


def read_moved_records(journal: OwnJournal | None, days: Days) -> Iterator[RecordToMatch]:
    """Yield the records of ``read_moved_calls``."""
    return (call.record for calls in read_moved_calls(journal, days) for call in calls)


def read_moved_keys(journal: OwnJournal | None, span_ms: tuple[int, int]) -> dict[str, list[bytes]]:
    """Return the record keys of the calls in a span of time, by transaction and index. Raises StoreError."""
    by_transaction: dict[str, list[bytes]] = {}
    for record in read_moved_records(journal, (span_ms[0] // DAY_MS, span_ms[1] // DAY_MS)):
        tx_id, _, index = record.place.partition("/")
        keys = by_transaction.setdefault(tx_id, [])
        keys += [b""] * (int(index) + 1 - len(keys))
        keys[int(index)] = record.record_key
    return by_transaction


def with_account_heights(block: BlockRecords, moves: Mapping[str, Move]) -> BlockRecords:
    """Return a block whose records have the heights by which their accounts order them. moves: by partner."""
    if not moves:
        return block
    records = [
        record._replace(height=record.height + moves[record.partner].height) if record.partner in moves else record
        for record in block.records
    ]
    return block._replace(records=records)


def _file_name(number: int) -> str:
    return f"moved-calls-{number}"
