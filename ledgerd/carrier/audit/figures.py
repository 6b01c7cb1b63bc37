"""Adds up the calls of the audited period, and lists the changes that were made to them later."""

# ruff: noqa: S608 - the SQL is made of constants

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.books import Books, Posting
from ledgerd.carrier.audit.pricing.rates import Upload
from ledgerd.carrier.audit.scope import within_sql
from ledgerd.carrier.audit.steps import Correction, CorrectionKind, Step, TimeShift
from ledgerd.carrier.audit.units import Days, date_of, format_amount, format_days, format_time, overlaps
from ledgerd.carrier.audit.workspace import Workspace

_VERBS: Final = {
    CorrectionKind.WITHDRAW: "Withdrew",
    CorrectionKind.CORRECT: "Corrected the duration of",
    CorrectionKind.REASSIGN: "Reassigned",
    CorrectionKind.REDIRECT: "Corrected the route of",
}
_LISTED_ENTRIES: Final = {"credit_note": "credit note", "debit_note": "debit note", "write_off": "write-off"}
_DIGIT_JOINER: Final = "\u2060"


class AccountFigures(msgspec.Struct, frozen=True):
    """The answered calls with a partner in one currency. Amounts are not rounded."""

    partner: str
    chain: str
    currency: str
    calls: int
    seconds: int
    revenue: str
    cost: str
    unpriced_calls: int
    open_calls: int | None
    """Those that no statement has billed; None if the audit cannot tell."""


class MeanMos(msgspec.Struct, frozen=True):
    """The mean MOS on one scale, such as ``g107,cq,narrowband``. Scales cannot be compared."""

    scale: str
    records: int
    mos: float


class RecordFigures(msgspec.Struct, frozen=True):
    """The carrier's records on one chain, whether or not they name a partner."""

    chain: str
    records: int
    mos: list[MeanMos]
    energy_mj: int
    co2e_ug: int


class Change(msgspec.Struct, frozen=True, order=True):
    """A logged decision about calls or entries that were already there."""

    time_utc: str
    actor: str
    partner: str
    what: str


def sum_accounts(work: Workspace, chain: str, calls: str, period: Days) -> list[AccountFigures]:
    """Return the figures of each account. calls: a query of billable calls, with ``is_open``."""
    rows = work.rows(f"""SELECT partner, coalesce(currency, ''), count(*), sum(seconds_of(talk_ms)),
            coalesce(sum(units) FILTER (is_incoming), 0), coalesce(sum(units) FILTER (NOT is_incoming), 0),
            count(*) FILTER (units IS NULL), sum(is_open::INT)
        FROM ({calls}) WHERE (talk_ms > 0 OR units > 0) AND {within_sql("start_ms", period)}
        GROUP BY ALL ORDER BY ALL""")
    return [
        AccountFigures(
            partner=partner,
            chain=chain,
            currency=currency,
            calls=count,
            seconds=seconds,
            revenue=format_amount(revenue),
            cost=format_amount(cost),
            unpriced_calls=unpriced,
            open_calls=open_calls,
        )
        for partner, currency, count, seconds, revenue, cost, unpriced, open_calls in rows
    ]


def sum_records(work: Workspace, chain: str, period: Days) -> RecordFigures:
    """Return the figures of the table ``record``."""
    chosen = f"FROM record WHERE is_further IS NULL AND {within_sql('start_ms', period)}"
    ((records, energy_mj, co2_ug),) = work.rows(f"SELECT count(*), sum(energy_mj), sum(co2_ug) {chosen}")
    scales = work.rows(f"""SELECT mos_scale, count(*), round(avg(mos_milli) / 1000, 2) {chosen}
        AND mos_milli > 0 AND mos_scale IS NOT NULL GROUP BY ALL ORDER BY ALL""")
    return RecordFigures(chain, records, [MeanMos(*row) for row in scales], energy_mj or 0, co2_ug or 0)


def list_account_changes(account: Account, uploads: Sequence[Upload], period: Days) -> Iterator[Change]:
    """Yield the corrections, backdated rates and terms, and overridden closings that affect some days."""
    counted, is_new = 0, True
    for number, step in account.numbered():
        changes = list(_describe_corrections(step, period))
        for upload in uploads[counted : step.rate_steps] if account.has_schedule(number - 1) else ():
            changes += _describe_upload(upload, step.time_ms, period)
        for version in () if is_new else step.terms:
            if (first_day := version.terms.first_day) <= min(period[1], step.time_ms // DAY_MS):
                changes.append((step.actor, f"Changed the terms from {date_of(first_day)} on"))
        if step.closing and step.closing.overrides and overlaps(step.closing.days, period):
            accepted = "; ".join(step.closing.overrides)
            changes.append((step.closing.actor, f"Closed {format_days(step.closing.days)}, overriding: {accepted}"))
        for actor, what in changes:
            yield Change(format_time(step.time_ms), actor, account.partner, what.replace(_DIGIT_JOINER, ""))
        counted, is_new = step.rate_steps or counted, is_new and not step.terms


def _describe_corrections(step: Step, period: Days) -> Iterator[tuple[str, str]]:
    changes = [(each.correction.actor, describe_correction(each.correction, period)) for each in step.corrections]
    if step.shift is not None:
        changes.append((step.shift.shift.actor, describe_shift(step.shift.shift, period)))
    return (change for change in changes if change[1])


def describe_correction(correction: Correction, period: Days) -> str:
    """Return a sentence; empty if the correction is of other days."""
    days, count = (correction.first_day, correction.last_day), len(correction.records)
    what = f"{_VERBS[correction.kind]} {count:,} call{'s' * (count != 1)} of {format_days(days)}: {correction.reason}"
    return what.replace(_DIGIT_JOINER, "") if overlaps(days, period) else ""


def describe_shift(shift: TimeShift, period: Days) -> str:
    """Return a sentence; empty if the shift is of other days."""
    days = shift.from_ms // DAY_MS, (shift.until_ms - 1) // DAY_MS
    what = f"Shifted the calls of {format_days(days)} by {shift.minutes:+} min: {shift.reason}"
    return what.replace(_DIGIT_JOINER, "") if overlaps(days, period) else ""


def _describe_upload(upload: Upload, time_ms: int, period: Days) -> Iterator[tuple[str, str]]:
    if upload.from_ms < time_ms and upload.from_ms // DAY_MS <= period[1] and time_ms // DAY_MS >= period[0]:
        is_answer = upload.answer is not None and upload.answer.time_ms > upload.time_ms
        verb = "Undid" if upload.undone_ms else "Chose the rated number for" if is_answer else "Applied"
        actor = upload.undone_by or (upload.answer.actor if upload.answer and is_answer else upload.actor)
        yield (
            actor,
            f"{verb} {upload.tariff[1]} rate upload {upload.number}, backdated to {format_time(upload.from_ms)}",
        )


def list_book_changes(books: Books, period: Days) -> Iterator[Change]:
    """Yield the notes, write-offs and reversals that affect some days, and the confirmed losses of steps."""
    postings = dict[str, Posting]()
    for entry, posting in books.postings():
        postings[posting.id] = posting
        if posting.kind in _LISTED_ENTRIES and _affects(posting, period):
            amount = format_amount(posting.face_amount, posting.currency)
            when = f"for {format_days(posting.period)}" if posting.period else f"dated {date_of(posting.day)}"
            what = f"Entered the {_LISTED_ENTRIES[posting.kind]} of {amount} {when}"
            yield Change(format_time(entry.time_ms), entry.actor, posting.partner, what)
    for entry, reversal in books.reversals():
        if reversal.entry_id not in postings:
            continue
        posting = postings[reversal.entry_id]
        if _affects(posting, period) or (posting.kind == "payment" and period[0] <= reversal.day <= period[1]):
            amount, kind = format_amount(posting.face_amount, posting.currency), posting.kind.replace("_", " ")
            what = f"Reversed the {kind} of {amount} dated {date_of(posting.day)}"
            yield Change(format_time(entry.time_ms), entry.actor, posting.partner, what)
    for entry in books.of_kind("loss"):
        what = f"Confirmed the loss of the account's steps after step {entry.data}"
        yield Change(format_time(entry.time_ms), entry.actor, entry.partner, what)


def _affects(posting: Posting, period: Days) -> bool:
    """Return whether an entry changes the balance on one of some days, or changes what they are worth."""
    is_for_them = posting.kind != "payment" and posting.period is not None and overlaps(posting.period, period)
    return is_for_them or period[0] <= posting.effective_day <= period[1]
