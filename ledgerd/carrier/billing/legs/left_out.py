"""Counts our own records that name no partner, in the table ``unmatched``."""

from collections import Counter
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.legs.batches import LeftOut
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

STREAMING: Final = "streaming"
"""Reason to ignore our own records: streaming sessions name no partner."""
NO_PARTNER: Final = "no-partner"
"""Reason to ignore our own records: they name no carrier with an agreement."""


def left_out_of(records: Iterable[RecordToMatch]) -> list[LeftOut]:
    """Return those of some records that name no partner."""
    return [LeftOut(record.start_ms, record.talk_ms, record.is_stream) for record in records if not record.partner]


def count_left_out(db: DuckDBPyConnection, records: Iterable[LeftOut]) -> None:
    """Add records to the sums of their days, in the present transaction."""
    counts = Counter[tuple[int, str]]()
    seconds = Counter[tuple[int, str]]()
    for record in records:
        key = record.start_ms // DAY_MS, STREAMING if record.is_stream else NO_PARTNER
        counts[key] += 1
        seconds[key] += -(-record.talk_ms // 1000)
    query = """INSERT INTO book.unmatched VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE
        SET records = records + excluded.records, seconds = coalesce(seconds, 0) + excluded.seconds"""
    for key, count in counts.items():
        db.execute(query, [*key, count, seconds[key]])
