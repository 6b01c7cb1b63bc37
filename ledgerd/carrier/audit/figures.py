"""Adds up the calls of the audited period, and lists the changes that were made to them later."""

# ruff: noqa: S608 - the SQL is made of constants

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, Literal

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.books import Books, Posting
from ledgerd.carrier.audit.pricing.rates import Upload
from ledgerd.carrier.audit.scope import within_sql
from ledgerd.carrier.audit.steps import Correction, CorrectionKind, Step, TimeShift
from ledgerd.carrier.audit.units import Days, date_of, format_amount, format_days, format_time, overlaps
from ledgerd.carrier.audit.workspace import Workspace

PARTS: Final = ("statements", "rounding", "other_periods", "pending_adjustments", "open_periods", "other_days")
_VERBS: Final = {
    CorrectionKind.WITHDRAW: "Withdrew",
    CorrectionKind.CORRECT: "Corrected the duration of",
    CorrectionKind.REASSIGN: "Reassigned",
    CorrectionKind.REDIRECT: "Corrected the route of",
}
_LISTED_ENTRIES: Final = {"credit_note": "credit note", "debit_note": "debit note", "write_off": "write-off"}
_DIGIT_JOINER: Final = "\u2060"
# One of a call's two records has its energy. If that was withdrawn and the call is still in an account, it counts.
_ENERGY: Final = """WITH moment AS (
    SELECT avg(own_mj) FILTER (is_void) AS mj, avg(own_ug) FILTER (is_void) AS ug,
        count(own_mj) FILTER (is_void) AS most,
        (coalesce(sum(if(own_mj IS NULL, 1, -1)) FILTER (NOT is_void), 0) + 1) // 2 AS calls_without_energy
    FROM counted SEMI JOIN (FROM counted WHERE is_void AND own_mj > 0) withdrawn USING (start_ms, talk_ms)
    GROUP BY start_ms, talk_ms
)
SELECT sum(mj)::BIGINT, sum(ug)::BIGINT FROM (
    SELECT sum(own_mj) AS mj, sum(own_ug) AS ug FROM counted WHERE NOT is_void
    UNION ALL SELECT (mj * calls)::BIGINT, (ug * calls)::BIGINT
        FROM (SELECT *, least(most, calls_without_energy) AS calls FROM moment) WHERE calls > 0
)"""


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


class Reconciliation(msgspec.Struct, frozen=True):
    """The revenue or the cost of an account in one currency."""

    partner: str
    currency: str
    side: Literal["revenue", "cost"]
    parts: dict[str, str]
    """By the names in PARTS. They add up to the total."""
    total: str


class _ClosedPeriod(msgspec.Struct, gc=False):
    partner: str
    first_day: int
    last_day: int


class MeanMos(msgspec.Struct, frozen=True):
    """The mean MOS on one scale, such as ``g107,cq,narrowband``. Scales cannot be compared."""

    scale: str
    records: int
    mos: float


class RecordFigures(msgspec.Struct, frozen=True):
    """The carrier's records on one chain, whether or not they name a partner.

    The MOS and the energy leave out those that were withdrawn, or that repeat another.
    """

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


def reconcile(work: Workspace, accounts: Sequence[Account], calls: str, period: Days) -> list[Reconciliation]:
    """Lead from the statements of own accounts to their revenue and cost.

    calls: a query of billable calls, with their billing ``day``.
    Source: docs/audit/carrier-audit.md, "From statements to revenue".
    """
    sums = defaultdict[tuple[str, str, bool], Counter[str]](Counter)
    for account in accounts:
        closings = [each.closing for each in account.closed]
        audited = {closing.days for closing in closings if period[0] <= closing.days[1] <= period[1]}
        for closing in closings:
            for currency, charges in closing.charges().items() if closing.days in audited else ():
                for side, units in enumerate(charges):
                    sums[account.partner, currency, side == account.own_side].update(statements=units, rounding=-units)
            for line in closing.details.lines:
                parts = sums[account.partner, line.currency, line.charged_by == account.own_side]
                if closing.days in audited:
                    parts.update(rounding=line.amount, other_periods=-line.amount)
                if line.days in audited:
                    parts.update(other_periods=line.amount, pending_adjustments=-line.amount)
    closed = (_ClosedPeriod(account.partner, *each.closing.days) for account in accounts for each in account.closed)
    work.load("closed_period", _ClosedPeriod, closed)
    # ``is_audited`` is NULL for an open period.
    query = f"""SELECT daily.partner, currency, is_incoming, last_day BETWEEN {period[0]} AND {period[1]} AS is_audited,
            coalesce(sum(units) FILTER (is_inside), 0), sum(units)
        FROM (
            SELECT partner, currency, is_incoming, day, {within_sql("start_ms", period)} AS is_inside,
                sum(units) AS units
            FROM ({calls}) WHERE units <> 0 AND currency IS NOT NULL AND is_incoming IS NOT NULL GROUP BY ALL
        ) daily LEFT JOIN closed_period closed ON closed.partner = daily.partner AND day BETWEEN first_day AND last_day
        GROUP BY ALL"""
    for partner, currency, is_incoming, is_audited, inside, whole in work.rows(query):
        parts = sums[partner, currency, is_incoming]
        if is_audited:
            parts.update(pending_adjustments=whole, other_days=inside - whole)
        else:
            parts["open_periods" if is_audited is None else "other_days"] += inside
    return [
        Reconciliation(
            partner=partner,
            currency=currency,
            side="revenue" if is_incoming else "cost",
            parts={name: format_amount(parts[name]) for name in PARTS},
            total=format_amount(parts.total()),
        )
        for (partner, currency, is_incoming), parts in sorted(sums.items())
        if any(parts.values())
    ]


def sum_records(work: Workspace, chain: str, period: Days, void: str) -> RecordFigures:
    """Return the figures of the table ``record``. void: a query of the keys of withdrawn and repeated records."""
    work.db.execute(f"""CREATE TABLE void AS {void};
        CREATE VIEW counted AS SELECT *, key IN (FROM void) AS is_void,
            if(is_further, NULL, energy_mj) AS own_mj, if(is_further, NULL, co2_ug) AS own_ug
        FROM record WHERE {within_sql("start_ms", period)}""")
    records = work.value("SELECT count(*) FROM counted WHERE is_further IS NULL")
    ((energy_mj, co2_ug),) = work.rows(_ENERGY)
    chosen = "FROM counted WHERE is_further IS NULL AND NOT is_void"
    scales = work.rows(f"""SELECT mos_scale, count(*), round(avg(mos_milli) / 1000, 2) {chosen}
        AND mos_milli > 0 AND mos_scale IS NOT NULL GROUP BY ALL ORDER BY ALL""")
    return RecordFigures(chain, records, [MeanMos(*row) for row in scales], energy_mj or 0, co2_ug or 0)


def list_account_changes(account: Account, uploads: Sequence[Upload], period: Days) -> Iterator[Change]:
    """Yield the corrections, backdated rates and terms, and overridden closings that affect some days."""
    counted = 0
    is_new = True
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
        counted = step.rate_steps or counted
        is_new = is_new and not step.terms


def _describe_corrections(step: Step, period: Days) -> Iterator[tuple[str, str]]:
    changes = [(each.correction.actor, describe_correction(each.correction, period)) for each in step.corrections]
    if step.shift is not None:
        changes.append((step.shift.shift.actor, describe_shift(step.shift.shift, period)))
    return (change for change in changes if change[1])


def describe_correction(correction: Correction, period: Days) -> str:
    """Return a sentence; empty if the correction is of other days."""
    days = (correction.first_day, correction.last_day)
    count = len(correction.records)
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
            amount = format_amount(posting.face_amount, posting.currency)
            kind = posting.kind.replace("_", " ")
            what = f"Reversed the {kind} of {amount} dated {date_of(posting.day)}"
            yield Change(format_time(entry.time_ms), entry.actor, posting.partner, what)
    for entry in books.of_kind("loss"):
        what = f"Confirmed the loss of the account's steps after step {entry.data}"
        yield Change(format_time(entry.time_ms), entry.actor, entry.partner, what)


def _affects(posting: Posting, period: Days) -> bool:
    """Return whether an entry changes the balance on one of some days, or changes what they are worth."""
    is_for_them = posting.kind != "payment" and posting.period is not None and overlaps(posting.period, period)
    return is_for_them or period[0] <= posting.effective_day <= period[1]
