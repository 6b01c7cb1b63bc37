"""Checks each call on a statement against its record, and against the corrections and rates of that time."""

# ruff: noqa: S608 - the SQL is made of constants

import csv
import gzip
from collections.abc import Iterable, Sequence
from functools import cache, partial
from itertools import chain, groupby
from tempfile import TemporaryFile
from typing import Final, NamedTuple

from ledgerd.carrier.audit.pricing.prices import rated_digits
from ledgerd.carrier.audit.pricing.rates import Schedule, Tariff, open_schedule
from ledgerd.carrier.audit.record_rows import INCOMING, OUTGOING
from ledgerd.carrier.audit.statement_files import StoredStatement
from ledgerd.carrier.audit.units import format_amount
from ledgerd.carrier.audit.workspace import Workspace

_CORRECTED: Final = "corrected call"
_ROWS: Final = f"""
WITH dated AS (
    SELECT b, c, span, b.key, b.partner, b.statement, change.key IS NOT NULL AS was_corrected,
        coalesce(change.shift_ms, 0) AS shift_ms, c.recorded_start_ms + coalesce(change.shift_ms, 0) AS start_ms,
        seconds_of(coalesce(change.talk_ms, c.recorded_talk_ms)) AS seconds,
        coalesce(change.direction, c.first_direction) AS direction
    FROM (FROM billed WHERE {{part}}) b
        JOIN span USING (statement, period)
        LEFT JOIN (FROM call WHERE {{part}}) c USING (key)
        LEFT JOIN (FROM change WHERE {{part}}) change
            ON change.key = b.key AND b.step >= from_step AND b.step < until_step
), compared AS (
    SELECT *, CASE
        WHEN c.has_record IS NOT TRUE OR c.first_step > b.step
            THEN fault('a statement bills a call that has no record of its period on the chain')
        WHEN c.is_duplicate THEN fault('a statement bills a call whose leg is marked as a duplicate')
        WHEN b.start_s <> start_ms // 1000 OR b.start_ms <> start_ms THEN difference(
            'the start on a statement differs from the record', time_text(start_ms), time_text(b.start_s * 1000))
        WHEN b.talk_ms <> c.recorded_talk_ms OR b.answer_ms <> coalesce(c.recorded_answer_ms + shift_ms, 0)
            THEN fault('the record in the proof of a statement differs from the chain')
        WHEN b.seconds IS DISTINCT FROM seconds
            THEN difference('the duration on a statement differs from the record', seconds || ' s', b.seconds || ' s')
        WHEN start_ms < span.from_ms OR start_ms >= span.until_ms
            THEN difference('a statement bills the call in another period', time_text(start_ms), b.period)
        WHEN b.kind = '{_CORRECTED}' AND NOT was_corrected
            THEN fault('a statement has the call as corrected, but no correction is logged')
        WHEN b.is_incoming <> (direction = '{INCOMING}')
            THEN difference('a statement bills the call in the other direction', direction, NULL)
        END AS found
    FROM dated
)
SELECT key, partner, statement, found, b.is_incoming, b.seconds, b.units, b.currency, b.rate_ids, start_ms,
    coalesce(c.recorded_answer_ms, c.recorded_start_ms) + shift_ms AS answer_ms,
    if(c.changed_step > b.step, '', c.dialled) AS dialled, c.lrn, c.origin, c.product
FROM compared
WHERE found IS NOT NULL OR NOT c.has_leg OR c.dialled = '' OR b.currency <> c.currency
    OR (b.units, b.seconds, b.is_incoming) IS DISTINCT FROM (c.units, seconds_of(c.talk_ms), c.is_incoming)"""
"""The rows that are wrong, or that the check of the present legs does not cover."""

_BILLED_TWICE: Final = """
WITH listed AS (
    FROM billed JOIN span USING (statement, period) WHERE kind IS NOT NULL AND {part} AND key IN (
        SELECT key FROM billed WHERE kind IS NOT NULL AND {part} GROUP BY key HAVING count(*) > 1)
), again AS (
    SELECT key, partner, step, terms_step, lag(step) OVER steps AS step_before,
        lag(period) OVER steps <> period AS has_moved
    FROM listed WINDOW steps AS (PARTITION BY key ORDER BY step)
)
SELECT key, partner, fault('the call is billed twice, without a logged change in between') AS found FROM again
WHERE step_before IS NOT NULL AND NOT (has_moved AND terms_step > step_before) AND NOT EXISTS (
    FROM change WHERE {part} AND change.key = again.key AND from_step > step_before AND from_step < step)"""


class _Row(NamedTuple):
    """A call on a statement. ``dialled`` is empty if its number is unknown, or may have been corrected since."""

    key: int
    partner: str
    statement: int
    is_incoming: bool
    seconds: int
    units: int | None
    currency: str | None
    rate_ids: str | None
    start_ms: int
    answer_ms: int
    dialled: str
    lrn: str | None
    origin: int
    product: str | None


def check_billed_calls(work: Workspace, statements: Sequence[StoredStatement]) -> None:
    """Report the rows of ``billed`` that were wrong when they were billed. Raises StoreDamaged."""
    for part in work.parts("billed", "call"):
        work.fill("other_row", _ROWS.replace("{part}", part))
        work.report("billing", _BILLED_TWICE.replace("{part}", part))
    work.report("billing", "SELECT key, partner, found FROM other_row")
    query = f"SELECT {', '.join(_Row._fields)} FROM other_row WHERE found IS NULL ORDER BY statement, dialled, rate_ids"
    rows = map(_Row._make, chain.from_iterable(work.stream(query)))
    for number, own in groupby(rows, lambda row: row.statement):
        with open_schedule(statements[number].account) as schedule:
            _price_again(work, statements[number], schedule, own)


def _price_again(work: Workspace, statement: StoredStatement, schedule: Schedule, rows: Iterable[_Row]) -> None:
    account = statement.account
    step = statement.closed.step
    unknown = 0
    tariff_of = cache(partial(schedule.tariff, account.rate_steps(step)))
    read_codes = cache(partial(_read_codes, work, statement))
    has_schedule = account.has_schedule(step)
    for row in rows:
        direction = INCOMING if row.is_incoming else OUTGOING
        prices = set[int | None]()
        if row.dialled and row.product is not None and has_schedule:
            prices |= _price_by_number(tariff_of(direction, row.product), row)
        for rate_id in () if prices else (row.rate_ids or "").split():
            # A statement names the first rate that gives the price while the call rang.
            product, prefix, condition = read_codes().get(rate_id, ("", "", ""))
            quote = partial(tariff_of(direction, product).quote_code, prefix, condition, seconds=row.seconds)
            prices |= {quote(time_ms).units for time_ms in (row.start_ms, row.answer_ms)}
        currency = account.currency_at(row.start_ms, is_incoming=row.is_incoming, step=step)
        if row.currency not in {None, currency}:
            what = f"the currency on statement {statement.closed.number} differs from the terms"
            work.fail("billing", row.key, row.partner, what, expected=currency, actual=row.currency)
        elif prices and row.units not in prices:
            what = f"the price on statement {statement.closed.number} does not follow from the rates of that time"
            expected = " or ".join(sorted(map(format_amount, prices)))
            work.fail("billing", row.key, row.partner, what, expected=expected, actual=format_amount(row.units))
        unknown += not prices and bool(row.units)
    work.findings.skip("The billed prices of calls whose statements name no rate, and that have changed since", unknown)


def _price_by_number(tariff: Tariff, row: _Row) -> set[int | None]:
    if not (digits := rated_digits(tariff, row.dialled, row.lrn, row.answer_ms)):
        return set()
    quote = tariff.quote(digits, dialled=row.dialled, origin=row.origin, answer_ms=row.answer_ms, seconds=row.seconds)
    return {quote.units}


def _read_codes(work: Workspace, statement: StoredStatement) -> dict[str, tuple[str, str, str]]:
    """Return the product, prefix and condition of each rate that a statement names, by ID."""
    if "rates" not in statement.tables:
        return {}
    with TemporaryFile(dir=work.folder) as file:
        statement.account.copy(statement.name_of("rates"), file)
        file.seek(0)
        with gzip.open(file, "rt", encoding="utf-8", newline="") as text:
            rows = csv.DictReader(text, restval="")
            return {row["id"]: (row["product"].removeprefix("'"), row["prefix"], row["condition"]) for row in rows}
