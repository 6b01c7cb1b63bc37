"""Checks that all statements together have billed each closed period exactly once.

After any statement, what was billed for a closed period must equal what its calls were worth at that time. This is
checked for each period that a statement adjusts, and for all periods at the last statement.
"""

# ruff: noqa: S608 - the SQL is made of constants

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.audit.pricing.rates import Upload
from ledgerd.carrier.audit.scope import SHIFT_DAYS
from ledgerd.carrier.audit.statement_files import StoredStatement
from ledgerd.carrier.audit.steps import Cause
from ledgerd.carrier.audit.units import Days, format_amount, format_days, overlaps
from ledgerd.carrier.audit.workspace import Workspace

NAMED_CALLS_MAX: Final = 3


class _Valuation(NamedTuple):
    """A closed period after a statement."""

    statement: StoredStatement
    days: Days
    billed: Counter[bool]
    """By whether the carrier charges it."""
    has_all_prices: bool
    """False if a statement of an earlier release has adjusted it without storing the new prices."""


class _ValuedDay(msgspec.Struct, gc=False):
    """A day in UTC on which calls of a valuation may have been recorded."""

    valuation: int
    partner: str
    utc_day: int
    step: int
    cut_off: int
    first_day: int
    from_ms: int
    until_ms: int
    has_same_rates: bool
    has_all_prices: bool


# A call is worth its present price if nothing has changed since, or else the price on its last statement. A call is
# on none if its amount was exactly offset by another change.
_WORTH: Final = f"""
WITH member AS (
    SELECT valuation, c.key, v.step, v.first_day, has_all_prices, coalesce(change.from_step, 0) AS changed_step,
        c.units, c.is_incoming, c.is_frozen,
        c.has_leg AND has_same_rates AND coalesce(c.changed_step, 0) < v.step AS is_current
    FROM (FROM call WHERE {{part}} AND has_record AND NOT is_duplicate AND (is_answered OR changed_step IS NOT NULL)) c
        JOIN valued_day v ON v.partner = c.partner AND v.utc_day = c.recorded_start_ms // {DAY_MS}
        LEFT JOIN (FROM change WHERE {{part}}) change
            ON change.key = c.key AND v.step >= from_step AND v.step < until_step
    WHERE c.recorded_height <= cut_off AND c.first_step < v.step
        AND c.recorded_start_ms + coalesce(change.shift_ms, 0) BETWEEN from_ms AND until_ms - 1
        AND if(change.talk_ms IS NULL, c.recorded_answer_ms IS NOT NULL, change.talk_ms > 0)
        AND (c.has_leg OR c.is_listed OR c.is_frozen OR NOT c.is_read)
), last_row AS (
    SELECT valuation, key, arg_max(struct_pack(b.units, b.is_incoming), b.step) AS last
    FROM (FROM member WHERE NOT is_current OR units IS NULL) member
        JOIN (SELECT key, step, units, is_incoming, first_day
            FROM billed JOIN span USING (statement, period) WHERE {{part}}) b
        USING (key, first_day)
    WHERE b.step <= member.step AND b.step > changed_step AND has_all_prices GROUP BY ALL
)
SELECT valuation, if(last IS NULL, is_incoming, last.is_incoming) AS is_incoming,
    coalesce(sum(if(last IS NULL, units, last.units)), 0) AS units,
    count(*) FILTER (is_frozen OR last IS NULL AND NOT is_current) AS unknown
FROM member LEFT JOIN last_row USING (valuation, key) GROUP BY ALL"""
_UNLISTED: Final = f"""SELECT key, partner FROM call JOIN valued_day USING (partner)
    WHERE valuation = {{number}} AND utc_day = recorded_start_ms // {DAY_MS} AND NOT (is_listed OR is_duplicate)
        AND units > 0 AND due_height <= cut_off AND start_ms BETWEEN from_ms AND until_ms - 1 LIMIT {NAMED_CALLS_MAX}"""


def check_period_totals(
    work: Workspace, statements: Sequence[StoredStatement], uploads: Mapping[str, Sequence[Upload]], period: Days
) -> None:
    """Report the closed periods that were billed at another amount. uploads: each account's steps of its schedule."""
    valuations = [
        valuation
        for _, own in groupby(statements, lambda statement: statement.account.partner)
        for valuation in _list_valuations(list(own), period)
    ]
    days = (day for number, each in enumerate(valuations) for day in _list_days(number, each, uploads))
    work.load("valued_day", _ValuedDay, days)
    worth = defaultdict[int, Counter[bool]](Counter)
    unknown = set[int]()
    for part in work.parts("billed", "call"):
        for number, is_incoming, units, unknown_calls in work.rows(_WORTH.replace("{part}", part)):
            worth[number][is_incoming] += units
            unknown.update([number] if unknown_calls else ())
    work.findings.skip("The totals of closed periods with calls whose price at that time is not stored", len(unknown))
    for number, valuation in enumerate(valuations):
        if number not in unknown and worth[number] != valuation.billed:
            _report(work, number, valuation, worth[number])


def _list_valuations(statements: Sequence[StoredStatement], period: Days) -> Iterator[_Valuation]:
    """statements: all of one account."""
    billed = defaultdict[Days, Counter[bool]](Counter)
    incomplete = set[Days]()
    for statement in statements:
        closing = statement.closed.closing
        for line in closing.details.lines:
            billed[line.days][line.charged_by == statement.account.own_side] += line.amount
            if line.causes & (Cause.RATE | Cause.RECOUNT):
                (incomplete.discard if statement.has_tree else incomplete.add)(line.days)
        periods = {closing.days, *(line.days for line in closing.details.lines)}
        if statement is statements[-1]:
            periods.update(each.closed.closing.days for each in statements)
        for days in sorted(periods):
            if overlaps(days, period):
                yield _Valuation(statement, days, billed[days].copy(), has_all_prices=days not in incomplete)


def _list_days(number: int, valuation: _Valuation, uploads: Mapping[str, Sequence[Upload]]) -> Iterator[_ValuedDay]:
    account = valuation.statement.account
    _, step, closing = valuation.statement.closed
    first_day, last_day = valuation.days
    from_ms = max(account.day_start_ms(first_day, step), account.first_ms(step))
    until_ms = account.day_start_ms(last_day + 1, step)
    # The schedule of an account of release 1.2.0 begins with the rates that it had until then.
    first_count = next((each.rate_steps for each in account.steps if each.rate_steps or each.has_empty_schedule), 0)
    later = uploads[account.partner][max(account.rate_steps(step), first_count) : account.rate_steps()]
    later_terms = (version.terms for each in account.steps[step:] for version in each.terms)
    has_same_rates = all(upload.from_ms > until_ms + HOUR_MS for upload in later) and all(
        terms.first_day > last_day + 1 for terms in later_terms
    )
    margin = SHIFT_DAYS if any(each.shift for each in account.steps) else 0
    for utc_day in range(from_ms // DAY_MS - margin, (until_ms - 1) // DAY_MS + margin + 1):
        yield _ValuedDay(
            valuation=number,
            partner=account.partner,
            utc_day=utc_day,
            step=step,
            cut_off=closing.details.height,
            first_day=first_day,
            from_ms=from_ms,
            until_ms=until_ms,
            has_same_rates=has_same_rates,
            has_all_prices=valuation.has_all_prices,
        )


def _report(work: Workspace, number: int, valuation: _Valuation, worth: Counter[bool]) -> None:
    account = valuation.statement.account
    period = format_days(valuation.days)
    for is_incoming, party in ((True, account.carrier), (False, account.partner)):
        if worth[is_incoming] != valuation.billed[is_incoming]:
            work.findings.fail(
                "billing",
                valuation.statement.title,
                f"what {party} has charged for {period} up to this statement differs from the calls",
                expected=format_amount(worth[is_incoming]),
                actual=format_amount(valuation.billed[is_incoming]),
                partner=account.partner,
            )
    if work.findings.wants_details("billing"):
        for key, partner in work.rows(_UNLISTED.format(number=number)):
            work.fail("billing", key, partner, f"no statement has this call of the closed period {period}")
