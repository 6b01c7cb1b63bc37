"""Counts our own answered calls in the settlement database by day and state, for the reconciliation.

Source: docs/operate/service.md, "Reconciliation".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Sequence
from threading import Lock
from typing import NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.reconciliation import Outcome, Size
from ledgerd.rating.periods import Days
from ledgerd.settlement.accounts.books import Books
from ledgerd.settlement.calls.account_calls import day_sql, read_calendar, units_sql
from ledgerd.settlement.calls.call_database import CallDatabase
from ledgerd.settlement.calls.partner_terms import PartnerTerms
from ledgerd.settlement.history.dispute_history import member_index
from ledgerd.settlement.history.shift_history import SHIFT_DAYS
from ledgerd.settlement.messages.settlement_client import SettlementClient
from ledgerd.settlement.statements.account_views import read_history


class PricedCalls(NamedTuple):
    """What calls cost, in 10^-4 of the currency."""

    currency: str
    seconds: int
    amount: int


class OwnCalls(NamedTuple):
    """Our answered calls with a partner that began on one day in UTC."""

    partner: str
    day: int
    outcomes: dict[Outcome, Size]
    priced: list[PricedCalls]


class OwnCallCounter:
    """Counts our calls, and keeps the result for each day until its calls change. Any thread can use it."""

    def __init__(self, settlement: SettlementClient, tables: CallDatabase) -> None:
        self._settlement, self._tables = settlement, tables
        self._closed: dict[str, tuple[int, Books]] = {}
        """By partner, the number of events on the chain, and the books with the statements agreed by then."""
        self._days: dict[tuple[str, int], tuple[Hashable, OwnCalls]] = {}
        self._lock = Lock()

    def count(self, terms: Sequence[PartnerTerms], days: Days) -> list[OwnCalls]:
        """Return the calls of some days with the partners of these agreements. Raises LedgerError."""
        with self._lock:
            query = """SELECT (SELECT count(*) FROM book.event), (SELECT count(*) FROM book.applied), reread_height
                FROM book.about"""
            (state,) = self._tables.fetch_rows(query)
            state = state[0] + sum(self._settlement.revisions().values()), *state[1:]
            partners = sorted({each.partner for each in terms})
            return [calls for partner in partners for calls in self._count_partner(partner, terms, days, state)]

    def _count_partner(
        self, partner: str, terms: Sequence[PartnerTerms], days: Days, state: tuple[int, ...]
    ) -> list[OwnCalls]:
        corrected = {
            day
            for each in terms
            for change in each.changes
            if each.partner == partner and not change.is_rate and change.last_day is not None
            # A correction may move calls to another day.
            for day in range(change.first_day - 1, change.last_day + 2)
        }
        shifted = range(-SHIFT_DAYS, SHIFT_DAYS + 1)
        versions = {
            day: (
                state,
                [self._tables.version_of(partner, day + near) for near in (shifted if day in corrected else (0,))],
            )
            for day in range(days[0], days[1] + 1)
        }
        stale = [day for day, version in versions.items() if self._days.get((partner, day), (None,))[0] != version]
        if stale:
            counted = self._read_days(partner, stale, self._closed_books(partner, state[0]), corrected)
            self._days |= {(partner, day): (versions[day], counted[day]) for day in stale}
        return [calls for day in versions if (calls := self._days[partner, day][1]).outcomes]

    def _closed_books(self, partner: str, events: int) -> Books:
        if self._closed.get(partner, (None,))[0] != events:
            agreed = read_history(self._settlement, partner, self._tables).agreed
            self._closed[partner] = events, Books(member_index(self._settlement.member_id, partner), statements=agreed)
        return self._closed[partner][1]

    def _read_days(self, partner: str, days: Sequence[int], books: Books, corrected: set[int]) -> dict[int, OwnCalls]:
        counted = {day: OwnCalls(partner, day, defaultdict(Size), []) for day in days}
        wanted = f"""partner = $partner AND start_ms >= {min(days) * DAY_MS} AND start_ms < {(max(days) + 1) * DAY_MS}
            AND start_ms // {DAY_MS} IN ({", ".join(map(str, days))})"""
        cut_off = max((statement.height for statement in books.in_force), default=0)
        with self._tables.snapshot() as tables:
            rows = tables.fetch_rows(
                f"""SELECT start_ms // {DAY_MS}, {day_sql(read_calendar(tables, partner), max(days) + 1)},
                    outcome = 'duplicate', price_ours IS NULL, greatest(height_ours, height_theirs, 0) <= {cut_off},
                    currency, count(*), CAST(sum(seconds_ours) AS BIGINT), {units_sql("sum(price_ours)")}
                FROM book.call_row WHERE {wanted} AND seconds_ours > 0 GROUP BY ALL""",
                {"partner": partner},
            )
            # The router counted each call on the day that its CDR gave.
            query = f"""SELECT (start_ms - coalesce(shift_ms, 0)) // {DAY_MS}, count(*),
                    CAST(sum((talk_ms + 999) // 1000) AS BIGINT)
                FROM book.seen WHERE partner = $partner AND is_ours AND talk_ms > 0
                    AND start_ms >= {(min(days) - SHIFT_DAYS) * DAY_MS}
                    AND start_ms < {(max(days) + SHIFT_DAYS + 1) * DAY_MS} GROUP BY ALL"""
            as_recorded = tables.fetch_rows(query, {"partner": partner}) if corrected.intersection(days) else []
        outcome: Outcome
        for day, billing_day, is_duplicate, lacks_price, is_before_cut_off, currency, calls, seconds, amount in rows:
            if is_duplicate or lacks_price:
                outcome = "duplicates" if is_duplicate else "unpriced"
            else:
                outcome = "billed" if is_before_cut_off and billing_day in books.closed_by else "to_be_billed"
                counted[day].priced.append(PricedCalls(currency, seconds, amount))
            counted[day].outcomes[outcome] += Size(calls, seconds)
        recorded = {day: Size(calls, seconds) for day, calls, seconds in as_recorded}
        for day in corrected.intersection(days):
            outcomes = counted[day].outcomes
            if change := recorded.get(day, Size()) - sum(outcomes.values(), Size()):
                outcomes["corrected"] = change
        return counted
