"""Finds in the table of records how many calls members have in each minute, and in which transactions they are."""

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from ledger.util.time_units import MINUTE_MS
from ledgerd.base.tables.sql import render_sql
from ledgerd.node.api.records.columns import BLOCK_BITS
from ledgerd.node.api.records.table.connections import Session


class RecordsOfTransaction(NamedTuple):
    """Some records of one transaction."""

    tx_id: bytes
    first_position: int
    """The position of the transaction's first record."""
    indexes: list[int]


def count_by_minute(session: Session, members: Sequence[str], minutes: range) -> dict[str, Counter[int]]:
    """Return each member's records by the minute of their setup, without duplicates and users' records."""
    span_ms = minutes.start * MINUTE_MS, minutes.stop * MINUTE_MS
    rows = session.rows(
        render_sql(t"""SELECT member_id, setup_ms // {MINUTE_MS}, count(*)
        FROM {session.source(session.snapshot.between(*span_ms)):sql}
        WHERE counts AND setup_ms >= ? AND setup_ms < ? AND list_contains(?, member_id) GROUP BY ALL"""),
        [*span_ms, list(members)],
    )
    counts = defaultdict[str, Counter[int]](Counter)
    for member_id, minute, count in rows:
        counts[member_id][minute] = count
    return counts


def find_transactions(session: Session, member_id: str, minutes: range, height: int) -> list[RecordsOfTransaction]:
    """Return the records that ``count_by_minute`` counts for a member, up to a height, in the order of the chain."""
    span_ms = minutes.start * MINUTE_MS, minutes.stop * MINUTE_MS
    rows = session.rows(
        render_sql(t"""SELECT tx_id, min(position - "index") AS first_position, list_sort(list("index"))
        FROM {session.source(session.snapshot.between(*span_ms)):sql}
        WHERE counts AND setup_ms >= ? AND setup_ms < ? AND member_id = ? AND position >> {BLOCK_BITS} <= ?
        GROUP BY tx_id ORDER BY first_position"""),
        [*span_ms, member_id, height],
    )
    return [RecordsOfTransaction(bytes.fromhex(tx_id), position, indexes) for tx_id, position, indexes in rows]
