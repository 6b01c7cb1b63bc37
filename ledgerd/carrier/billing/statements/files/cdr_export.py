"""Exports the calls of a statement with their telephone numbers, in a form that ``ledgerctl compare`` reads.

Source: docs/settle/own-statements.md, "CDRs with numbers".
"""

import csv
import gzip
import io
import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from itertools import islice
from typing import Final, NamedTuple

from ledger.cdr import read_record, record_key_of
from ledger.errors import ConfigError
from ledger.util.time_units import MINUTE_MS
from ledgerd.audit.statements.record_tree import record_id
from ledgerd.base.tables.workbooks import escape_formula
from ledgerd.carrier.billing.legs.agent_queries import AgentQueries
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.moved_calls import ALL_DAYS, read_moved_records
from ledgerd.carrier.billing.postings.views import PostedCall, StatementReview
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.account_views import iter_posted_calls
from ledgerd.carrier.billing.statements.closed_files import read_closed_calls
from ledgerd.carrier.billing.statements.files.chain_records import group_by_transaction, read_transactions
from ledgerd.records.vault.call_destinations import CALLS_MAX

COLUMNS: Final = (
    "call_id", "caller", "called", "start_time", "answer_time", "duration_seconds", "destination_name", "charge",
    "currency", "record",
)  # fmt: skip
EXPORT_CALLS_MAX: Final = 100_000
"""More may take longer than the node waits for a response."""
_NUMBER: Final = re.compile(r"\+[0-9]+")


class ChargedCall(NamedTuple):
    """The cells that the account supplies for a call."""

    seconds: int
    destination: str
    price: str
    currency: str
    record: str
    """As the statement names it."""
    start_ms: int
    """As the statement has it, to a second."""


def read_charged_calls(
    log: AccountLog, tables: DatabaseReader, review: StatementReview, charged_by: str
) -> Iterator[tuple[str, ChargedCall]]:
    """Yield the calls that one party charges, with their records: as closed by us alone, or else as they are now."""
    journal = log.journal_of(review.partner)
    if journal is not None and review.state == "agreed":
        for place, row in read_closed_calls(journal, review.digest):
            if row["charged_by"] == charged_by:
                cells = row["destination"], row["price"], row["currency"], row["record"]
                start = datetime.fromisoformat(row["start_utc"]).replace(tzinfo=UTC)
                yield place, ChargedCall(int(row["seconds"]), *cells, 1000 * int(start.timestamp()))
        return
    for call in iter_posted_calls(log, tables, review):
        if not isinstance(call, PostedCall) or call.adjusted_period:
            return
        if call.record_ours and call.charged_by == charged_by:
            destination = escape_formula(call.destination)
            price = call.price_ours or ""
            record = call.record_ours if journal is None else record_id(call.record_ours)
            cells = destination, price, call.currency, record
            yield call.record_ours, ChargedCall(call.seconds_ours or 0, *cells, call.start_ms)


def export_cdrs(
    charged: Iterator[tuple[str, ChargedCall]],
    log: AccountLog,
    agents: AgentQueries,
    partner: str,
    *,
    bytes_max: int,
) -> bytes:
    """Return a gzipped CSV file, in the order of recording. Raises LedgerError.

    It stays in memory, because an erasure would miss the numbers in a file that was left behind.
    """
    calls = dict(islice(charged, EXPORT_CALLS_MAX + 1))
    packed = io.BytesIO()
    if len(calls) <= EXPORT_CALLS_MAX:
        with gzip.open(packed, "wt", compresslevel=6, encoding="utf-8", newline="") as file:
            csv.writer(file).writerows(_list_rows(calls, log, agents, partner))
        if packed.tell() <= bytes_max:
            return packed.getvalue()
    hint = "Open a statement for fewer days, and export the period in parts"
    raise ConfigError("the period has too many calls for one export", hint=hint)


def _list_rows(
    calls: Mapping[str, ChargedCall], log: AccountLog, agents: AgentQueries, partner: str
) -> Iterator[tuple[object, ...]]:
    yield COLUMNS
    records = _read_records(log, partner, calls)
    while batch := dict(islice(records, CALLS_MAX)):
        keys = [record.key.hex() for record in batch.values()]
        for (place, record), parties in zip(batch.items(), agents.look_up_all_parties(partner, keys), strict=True):
            private = map(_as_cell, (parties.call_id, parties.caller, parties.callee))
            *cells, start_ms = calls[place]
            # On a private chain, the statement may have the partner's clock instead.
            shift_ms = (
                0 if log.form.has_partner_records else MINUTE_MS * round((start_ms - record.setup_ms) / MINUTE_MS)
            )
            times = (_format_time(each + shift_ms) for each in (record.setup_ms, record.answer_ms or record.setup_ms))
            yield *private, *times, *cells


class _Record(NamedTuple):
    key: bytes
    setup_ms: int
    answer_ms: int | None


def _read_records(log: AccountLog, partner: str, places: Iterable[str]) -> Iterator[tuple[str, _Record]]:
    remaining = dict.fromkeys(places)
    for moved in read_moved_records(log.journal_of(partner), ALL_DAYS):
        if moved.place in remaining:
            del remaining[moved.place]
            yield moved.place, _Record(moved.record_key, moved.start_ms, moved.answer_ms)
    client = log.signer.clients[0]
    wanted = group_by_transaction(remaining)
    heights = (client.get(f"/v1/records/{tx_id}/{indexes[0]}/receipt")["height"] for tx_id, indexes in wanted.items())
    for tx_id, transaction in read_transactions(client, wanted, min(heights, default=1)):
        for index in wanted[tx_id]:
            record = read_record(transaction.items[index])
            key = record_key_of(log.member_id, record)
            yield f"{tx_id}/{index}", _Record(key, record.setup_ms, record.answer_ms)


def _as_cell(text: str | None) -> str:
    return text if text and _NUMBER.fullmatch(text) else escape_formula(text or "")


def _format_time(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%dT%H:%M:%S}.{time_ms % 1000:03}Z"
