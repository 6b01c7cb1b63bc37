"""Checks what the settlement database derives from its legs, because statements are computed from that."""

# ruff: noqa: S608 - the SQL is made of constants

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.scope import Scope, within_sql
from ledgerd.carrier.audit.units import date_of, format_amount
from ledgerd.carrier.audit.workspace import Workspace

# Where stored totals have the calls, seconds and amount by each party's records.
_FIRST_SIDE = slice(2, 5)
_SECOND_SIDE = slice(7, 10)
_SUMS_OF_CALLS: Final = f"""SELECT partner, start_ms // {DAY_MS}, day, is_incoming, coalesce(currency, ''),
        count(*), sum(seconds_of(talk_ms)), coalesce(sum(units), 0)
    FROM call WHERE has_record AND (has_leg OR is_dropped) AND NOT is_duplicate AND (talk_ms > 0 OR units > 0)
    GROUP BY ALL"""
_BY_VIEW: Final = """SELECT partner, count(*), sum(hash(outcome, direction, billed_ms, seconds_ours, price_ours,
        price_theirs, currency, height_ours)) FROM book.call_row WHERE {is_checked} GROUP BY ALL"""
_BY_TABLE: Final = """SELECT partner, count(*), sum(hash(outcome, direction, start_ms,
        seconds_of(coalesce(corrected_talk_ms, recorded_talk_ms)), price, price, currency, height))
    FROM book.leg WHERE {is_checked} GROUP BY ALL"""


class StoredSums(NamedTuple):
    """Calls that are billed alike, in the sums of a past day."""

    day: int
    is_incoming: bool
    currency: str
    outcome: str
    is_corrected: bool
    records: Any
    first_heights: Any
    last_heights: Any
    totals: list[int]

    def by_side(self) -> tuple[list[int], list[int]]:
        """Return the calls, seconds and amount by each party's records, in the order of their names."""
        return self.totals[_FIRST_SIDE], self.totals[_SECOND_SIDE]


def read_stored_sums(work: Workspace, scope: Scope) -> Iterator[tuple[str, int, list[StoredSums]]]:
    """Yield the partner, the day in UTC and the sums of each past day."""
    query = (
        f"SELECT partner, day, sums FROM book.closed_day WHERE day BETWEEN {scope.checked[0]} AND {scope.checked[1]}"
    )
    for batch in work.stream(query):
        for partner, day, data in batch:
            try:
                yield partner, day, msgspec.msgpack.decode(data or b"", type=list[StoredSums])
            except ValueError:
                work.findings.fail("sums", f"account {partner}, {date_of(day)}", "the stored sums cannot be read")


def check_sums(work: Workspace, accounts: Sequence[Account], scope: Scope, *, has_views: bool) -> None:
    """Report stored sums, calendars and views that differ from the legs and the terms."""
    _check_closed_days(work, scope)
    stored = Counter(work.rows("SELECT partner, agreement, first_day, zone FROM book.calendar"))
    stored.subtract(
        (account.partner, version.number, version.terms.first_day, version.terms.zone)
        for account in accounts
        for version in account.versions
    )
    for partner in sorted({str(row[0]) for row, surplus in stored.items() if surplus}):
        what = "the table calendar differs from the first days and time zones of the terms"
        work.findings.fail("sums", f"account {partner}", what, partner=partner)
    is_checked = within_sql("start_ms", scope.checked)
    by_view, by_table = (query.format(is_checked=is_checked) for query in (_BY_VIEW, _BY_TABLE))
    differing = set(work.rows(by_view)) ^ set(work.rows(by_table)) if has_views else set()
    for partner in sorted({str(row[0]) for row in differing}):
        work.findings.fail("sums", f"account {partner}", "the view call_row has other calls than the table leg")


def _check_closed_days(work: Workspace, scope: Scope) -> None:
    expected: dict[tuple[str, int], Counter[tuple[Any, ...]]] = {}
    for partner, utc_day, *group, calls, seconds, units in work.rows(_SUMS_OF_CALLS):
        sums = expected.setdefault((partner, utc_day), Counter())
        for side in (0, 1):
            sums.update(_named(("matched", *group, side), (calls, seconds, units)))
    unknown = set(work.rows(f"SELECT DISTINCT partner, start_ms // {DAY_MS} FROM call WHERE is_frozen OR NOT is_read"))
    dropped = f"SELECT partner, day FROM book.dropped_day WHERE day BETWEEN {scope.checked[0]} AND {scope.checked[1]}"
    unsummed = set(work.rows(dropped))
    seen = set[tuple[str, int]]()
    for partner, day, groups in read_stored_sums(work, scope):
        stored = Counter[tuple[Any, ...]]()
        due = expected.get((partner, day), Counter())
        for each in groups:
            for side, totals in enumerate(each.by_side()):
                stored.update(_named((each.outcome, each.day, each.is_incoming, each.currency, side), totals))
        if (partner, day) in seen or (stored != due and (partner, day) not in unknown):
            work.findings.fail(
                "sums",
                f"account {partner}, {date_of(day)}",
                "the stored sums of the day differ from its calls",
                expected=_describe(due),
                actual=_describe(stored),
                partner=partner,
            )
        seen.add((partner, day))
    for partner, day in sorted(unsummed - seen):
        work.findings.fail("sums", f"account {partner}, {date_of(day)}", "the day has neither calls nor sums")


def _named(group: tuple[Any, ...], totals: Sequence[int]) -> dict[tuple[Any, ...], int]:
    return {(*group, name): total for name, total in zip(("calls", "seconds", "units"), totals, strict=False)}


def _describe(sums: Counter[tuple[Any, ...]]) -> str:
    calls, seconds, units = (
        sum(total for key, total in sums.items() if key[-2:] == (0, name)) for name in ("calls", "seconds", "units")
    )
    return f"{calls:,} calls with {seconds:,} s for {format_amount(units)}"
