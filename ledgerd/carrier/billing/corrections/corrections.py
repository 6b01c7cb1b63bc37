"""Withdraws, corrects and reassigns our own records, by steps of their account. Records on the chain never change.

Source: docs/settle/balances.md, "Correct your records".
"""

import re
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Final, Literal, NamedTuple

from ledger.errors import ConfigError
from ledger.partner_references import ReferencedCall, ReferenceSecret, compute_reference_tokens
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.audit.statements.record_tree import record_id
from ledgerd.base.runtime.limited_worker import read_within_limits
from ledgerd.base.tables.column_names import ColumnVocabulary, find_columns, parse_column_names, split_column_name
from ledgerd.base.tables.sql import open_duckdb, render_sql
from ledgerd.base.tables.table_file import open_table
from ledgerd.carrier.billing.formats.account_parts import (
    CORRECTED_RECORDS_MAX,
    CorrectedRecord,
    Correction,
    CorrectionKind,
    clean_actor,
)
from ledgerd.carrier.billing.formats.comments import normalize_comment
from ledgerd.carrier.billing.formats.file_errors import errors_about
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.partner_records import short_token
from ledgerd.carrier.billing.postings.views import CorrectionView
from ledgerd.carrier.billing.statements.account_log import AccountLog, open_account
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.refusals import raise_first
from ledgerd.carrier.billing.sums.account_calls import OwnRecord, find_own_records
from ledgerd.carrier.billing.terms.correction_history import CORRECTION_DAYS_MAX, TALK_MS_MAX
from ledgerd.rating.periods import Days, format_period
from ledgerd.records.partners.day_keys import key_of_day

RECORDS_MAX: Final = 100_000
"""Largest number of records that one command corrects."""
_NAMES: Final = parse_column_names(
    """record: record recordours ourrecord  call_id: callid sipcallid
    seconds: billsec talk talktime seconds durationseconds duration"""
)
_OTHER_UNIT: Final = re.compile(r"\b(min|mins|minutes|ms|msec|millis|milliseconds|h|hours)\b")
_SECONDS: Final = re.compile(r"[0-9]{1,9}(?:[.,][0-9]{1,2}|\.[0-9]{3})?")
_CLOCK: Final = re.compile(r"([0-9]{1,3}):([0-5][0-9]):([0-5][0-9])")


class RecordChange(NamedTuple):
    """One of our calls, by its record or its Call-ID, and its right duration in seconds."""

    record: str = ""
    call_id: str = ""
    seconds: int | None = None


class ChangedRecord(NamedTuple):
    """One of our records, with the value for its correction."""

    place: str
    start_ms: int
    value: int


def read_changes(path: Path, kind: str) -> list[RecordChange]:
    """Read a table with a column ``record`` or ``call_id``, and for ``correct`` ``seconds``. Raises ConfigError."""
    with errors_about(Setting("file")):
        return read_within_limits(path, partial(_read_changes, path, kind))


def _read_changes(path: Path, kind: str) -> list[RecordChange]:
    import duckdb

    needed = (("record", "call_id"), ("seconds",)) if kind == "correct" else (("record", "call_id"),)
    vocabulary = ColumnVocabulary("corrections", _NAMES, needed, {})
    with tempfile.TemporaryDirectory(prefix="ledger-settle-") as folder, open_duckdb() as db:
        table = open_table(path, vocabulary, Path(folder))
        columns = {name: places[0] for name, places in find_columns(table.names, vocabulary, {}, table.name).items()}
        if kind != "correct":
            columns.pop("seconds", None)
        elif _OTHER_UNIT.search(split_column_name(name := table.names[columns["seconds"]])):
            raise ConfigError("durations must be in seconds", where=table.name, actual=name)
        cells = ", ".join(f"trim(coalesce(c{columns[name]}, ''))" if name in columns else "''" for name in _NAMES)
        try:
            query = t"SELECT {cells:sql} FROM {table.rows_sql():sql} LIMIT {RECORDS_MAX + 1}"
            rows = db.execute(render_sql(query)).fetchall()
        except duckdb.Error as error:
            raise ConfigError(f"cannot read the file: {str(error).splitlines()[0]}", where=table.name) from None
    return [
        RecordChange(
            record.lower(),
            call_id,
            _parse_seconds(seconds, f"{path.name}, call {record or call_id}") if kind == "correct" else None,
        )
        for record, call_id, seconds in rows
        if record or call_id or seconds
    ]


def _parse_seconds(text: str, where: str) -> int:
    """Return a duration rounded up to seconds, as it is billed."""
    if match := _CLOCK.fullmatch(text):
        return 3600 * int(match[1]) + 60 * int(match[2]) + int(match[3])
    if not _SECONDS.fullmatch(text):
        raise ConfigError("invalid duration", where=where, expected="seconds, e.g. 61 or 0:01:01", actual=text)
    return int(Decimal(text.replace(",", ".")).to_integral_value("ROUND_UP"))


def send_corrections(
    log: AccountLog,
    tables: DatabaseReader,
    partner: str,
    days: Days,
    changes: Sequence[RecordChange],
    *,
    kind: Literal["withdraw", "correct"],
    reason: str,
    actor: str = "",
) -> list[CorrectionView]:
    """Withdraw calls of a period, or correct their durations. Calls that would not change are left out.

    Nothing is sent unless every change names exactly one of our calls. Raises LedgerError.
    """
    check_size(len(changes))
    with open_account(log, tables, partner) as account:
        raise_first(each for each in account.find_timing_obstacles(days) if each.code == "unread")
        records = _find_records(account, log.key_store.read_reference_keys(), days, changes)
        final_before_ms = account.final_before_day * DAY_MS
    changed: dict[str, ChangedRecord] = {}
    for change, record in zip(changes, records, strict=True):
        seconds = 0 if kind == "withdraw" else change.seconds
        where = change.record or change.call_id
        if seconds is None or not 0 <= seconds <= TALK_MS_MAX // 1000:
            raise ConfigError("invalid duration", where=where, expected=f"0 to {TALK_MS_MAX // 1000:,} seconds")
        if record.start_ms < final_before_ms:
            raise ConfigError(
                "this call can no longer be corrected because the link keys for that day were deleted",
                where=where,
                hint="Propose a credit note instead",
            )
        if (
            changed.setdefault(record.place, ChangedRecord(record.place, record.start_ms, 1000 * seconds)).value
            != 1000 * seconds
        ):
            raise ConfigError("this call is listed twice, with different durations", where=where)
    different = {record.place for record in records if changed[record.place].value != record.billed_ms}
    if not different:
        raise ConfigError(
            "there is nothing to correct: your records already have these durations", where=format_period(days)
        )
    chosen = [record for record in changed.values() if record.place in different]
    return send_changed_records(log, partner, chosen, CorrectionKind[kind.upper()], reason, actor)


def check_size(count: int) -> None:
    """Raise ConfigError for no calls, or for more than one command corrects."""
    if not count:
        raise ConfigError("no calls are listed")
    if count > RECORDS_MAX:
        raise ConfigError(
            "too many calls", expected=f"at most {RECORDS_MAX:,}", hint="Split the correction into several parts"
        )


def _find_records(
    account: AccountState, links: Sequence[ReferenceSecret], days: Days, changes: Sequence[RecordChange]
) -> list[OwnRecord]:
    """Return the record that each change names. Raises ConfigError."""
    call_ids = sorted({change.call_id for change in changes if not change.record})
    by_key = dict(_call_keys([link for link in links if link.member_id == account.partner], days, call_ids))
    found: dict[RecordChange, list[OwnRecord]] = {}
    places = [change.record for change in changes if change.record]
    for record in find_own_records(account.tables, account.partner, days, places, list(by_key)):
        found.setdefault(RecordChange(record.place), []).append(record)
        found.setdefault(RecordChange(record_id(record.place)), []).append(record)
        found.setdefault(RecordChange(call_id=by_key.get(record.call_key or 0, "")), []).append(record)
    records = []
    for change in changes:
        name = RecordChange(change.record) if change.record else RecordChange(call_id=change.call_id)
        candidates = found.get(name, []) if any(name) else []
        # Failed attempts of a call have its Call-ID too.
        candidates = [record for record in candidates if record.was_answered] or candidates
        if len(candidates) != 1:
            what = (
                "several of your records have this Call-ID"
                if candidates
                else "call not found in your records for this period"
            )
            hint = "Use the record column instead" if candidates else f"Check that it is a call with {account.partner}"
            raise ConfigError(what, where=format_period(days), actual=change.record or change.call_id, hint=hint)
        records += candidates
    return records


def _call_keys(links: Sequence[ReferenceSecret], days: Days, call_ids: Sequence[str]) -> Iterator[tuple[int, str]]:
    """Yield every hash that a record of a period may have of each Call-ID, with the Call-ID."""
    calls = [ReferencedCall(0, call_id, "") for call_id in call_ids]
    for link in links if calls else ():
        for day in range(max(link.day - 1, days[0] - 1), days[1] + 2):
            for call, tokens in zip(calls, compute_reference_tokens(key_of_day(link, day), calls), strict=True):
                if (key := short_token(tokens.call)) is not None:
                    yield key, call.call_id


def normalize_reason(reason: str) -> str:
    """Return the reason for a correction as its message has it. Raises ConfigError."""
    if words := normalize_comment(reason, Setting("reason")):
        return words
    raise ConfigError("a reason is required", where=Setting("reason"), reason="required")


def _split(records: Sequence[ChangedRecord], days_max: int) -> list[list[ChangedRecord]]:
    """Return records in the order of their start, in parts that fit into one message each."""
    parts: list[list[ChangedRecord]] = []
    for record in sorted(records, key=lambda record: record.start_ms):
        is_full = not parts or len(parts[-1]) == CORRECTED_RECORDS_MAX
        if is_full or record.start_ms // DAY_MS - parts[-1][0].start_ms // DAY_MS >= days_max:
            parts.append([])
        parts[-1].append(record)
    return parts


def send_changed_records(
    log: AccountLog,
    partner: str,
    records: Sequence[ChangedRecord],
    kind: CorrectionKind,
    reason: str,
    actor: str,
) -> list[CorrectionView]:
    """Add a correction, in as many parts as it needs, and return them. Raises LedgerError."""
    return send_changes(log, partner, {kind: records}, reason=reason, actor=actor)


def send_changes(
    log: AccountLog, partner: str, changes: Mapping[CorrectionKind, Sequence[ChangedRecord]], *, reason: str, actor: str
) -> list[CorrectionView]:
    """Add corrections of several kinds, which an own account gets in one step. Raises LedgerError."""
    words = normalize_reason(reason)
    corrections = []
    # A correction names the days of its records on the chain, from which shifted calls may have moved.
    margin = log.read_corrections(partner).margin_days
    days_max = CORRECTION_DAYS_MAX - 2 * margin
    parts = [(kind, part) for kind in sorted(changes) for part in _split(changes[kind], days_max)]
    for kind, part in parts:
        named = [
            CorrectedRecord(bytes.fromhex(tx_id), int(index), record.value)
            for record in part
            for tx_id, index in [record.place.split("/")]
        ]
        days = part[0].start_ms // DAY_MS - margin, part[-1].start_ms // DAY_MS + margin
        corrections.append(Correction(kind, *days, named, words, clean_actor(actor)))
    sent = {correction_id.hex() for correction_id in log.add_corrections(partner, corrections)}
    return [each for each in log.read_corrections(partner).describe() if each.id in sent]
