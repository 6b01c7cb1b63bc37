"""Finds the record that counts in place of a duplicate, and serves ``GET /v1/transactions/{tx_id}/conflicts``.

The chain only remembers that it has a call. The table has no record keys either, so records are found by their setup
time, and then read from their transactions.

Source: docs/connect/agent.md, "What delivery promises".
"""

import asyncio
from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import NamedTuple

from aiohttp import web

from ledger.cdr import CallRecord, read_record, read_records, record_key_of
from ledger.transaction import Kind
from ledgerd.base.http.json_responses import json_response
from ledgerd.base.schemas.chain import Conflicts
from ledgerd.base.schemas.records import CountedTwice
from ledgerd.base.tables.sql import bind_sql
from ledgerd.node.api import views
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.context import CDR_INTAKE, CONTEXT
from ledgerd.node.api.records.columns import IS_ORIGINAL
from ledgerd.node.api.records.filters import Filters, is_one_of
from ledgerd.node.api.records.record_endpoints import QUERIES
from ledgerd.node.api.records.table.connections import Session
from ledgerd.node.core.counted_twice import find_counted_twice


class CountedRecord(NamedTuple):
    """A final record that is no duplicate, with its position."""

    tx_id: bytes
    tx_index: int
    record: CallRecord


def find_counted(
    node: Backend, session: Session, member_id: str, setups_ms: Collection[int], ends_ms: Collection[int] = ()
) -> dict[bytes, CountedRecord]:
    """Return a member's counted records that were set up at the given times, by record key. Blocks.

    ends_ms: if given, the calls must also have ended at one of these times. Many calls begin in the same second.
    """
    first_ms = min(setups_ms)
    last_ms = max(setups_ms)
    files = session.snapshot.between(first_ms, last_ms + 1)
    if not files:
        return {}
    is_counted = bind_sql(
        t"member_id = {member_id} AND {IS_ORIGINAL:sql} AND setup_ms BETWEEN {first_ms:literal} AND {last_ms:literal}"
    )
    ends = [is_one_of("end_ms", ends_ms)] if ends_ms else []
    where = Filters((is_counted, is_one_of("setup_ms", setups_ms), *ends)).where()
    query = bind_sql(t'SELECT tx_id, "index" FROM {session.source(files):sql} WHERE {where} ORDER BY position')
    rows = session.rows(*query)
    items_of = lru_cache(maxsize=1)(lambda tx_id: views.find_transaction(node, tx_id)[1].items)
    positions = ((bytes.fromhex(tx_id), index) for tx_id, index in rows)
    found = (CountedRecord(tx_id, index, read_record(items_of(tx_id)[index])) for tx_id, index in positions)
    return {record_key_of(member_id, counted.record): counted for counted in found}


async def get_counted_twice(request: web.Request) -> web.Response:
    """Return the calls of this node's member that have two records that count."""
    context = request.app[CONTEXT]
    node = context.node
    now_ms = context.parts.now_ms()
    if node.member_id is None or CDR_INTAKE in request.app:
        return json_response(CountedTwice([], now_ms))
    from_ms = now_ms - node.genesis.parameters.record_window_ms
    return json_response(await asyncio.to_thread(find_counted_twice, node.store, node.member_id, from_ms, now_ms))


async def get_conflicts(request: web.Request) -> Conflicts:
    """Return which duplicates in a transaction have other times or another outcome than the records that count."""
    context = request.app[CONTEXT]
    node = context.node
    tx_id = views.parse_hex(request.match_info["tx_id"], 32, "tx_id")
    _, transaction = views.find_transaction(node, tx_id)
    statuses = views.transaction_statuses_view(node, [tx_id], context.parts.now_ms(), {})
    (status,) = statuses.promises
    void: Sequence[int] = status.void if status.state == "final" else ()
    if status.state == "void" and transaction.envelope.kind == Kind.RECORDS:
        void = range(len(transaction.items))
    if not void:
        return Conflicts([])

    member_id = transaction.envelope.member_id
    duplicates = read_records([transaction.items[index] for index in void])
    queries = request.app[QUERIES]
    await queries.require_height(statuses.final.height)
    setups_ms = {record.setup_ms for record in duplicates}
    ends_ms = {record.end_ms for record in duplicates}
    counted = await queries.run(lambda session: find_counted(node, session, member_id, setups_ms, ends_ms))
    # A call that is not found has other times, unless it is in a block that this node lacks.
    has_all_blocks = statuses.first_height <= 1

    def is_conflict(record: CallRecord) -> bool:
        other = counted.get(record_key_of(member_id, record))
        return has_all_blocks if other is None else _course_of(other.record) != _course_of(record)

    return Conflicts([index for index, record in zip(void, duplicates, strict=True) if is_conflict(record)])


def _course_of(record: CallRecord) -> tuple[int | None, ...]:
    """Return what every source of a call must agree on. Quality and energy depend on where they were measured."""
    return record.setup_ms, record.answer_ms, record.end_ms, record.sip_code
