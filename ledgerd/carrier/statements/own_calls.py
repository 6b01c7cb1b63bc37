"""Counts our own answered calls in the settlement database by day and state, for the reconciliation.

Source: docs/operate/service.md, "Reconciliation".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from threading import Lock
from typing import NamedTuple

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS
from ledgerd.carrier.billing.legs.call_database import CallDatabase, DatabaseReader
from ledgerd.carrier.billing.postings.books import Books
from ledgerd.carrier.billing.postings.entries import member_index
from ledgerd.carrier.billing.sums.account_calls import days_sql, text_sql, units_sql
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms, TermsChange
from ledgerd.carrier.installation.reconciliation import Outcome, Size
from ledgerd.carrier.statements.account_log import AccountLog
from ledgerd.carrier.statements.account_views import read_history
from ledgerd.rating.periods import Days, runs_of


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


@dataclass(slots=True)
class _Account:
    """What has been counted for one partner."""

    state: Hashable
    """What all its days depend on."""
    books: Books
    """With only the agreed statements."""
    corrected: set[int]
    """The days on which corrections may have changed or moved calls."""
    versions: Mapping[int, int] = field(default_factory=dict)
    known: set[int] = field(default_factory=set)
    """The days that are counted, including those without calls."""
    days: dict[int, OwnCalls] = field(default_factory=dict)

    def forget_changed(self, versions: Mapping[int, int]) -> None:
        """Forget the days whose calls have changed."""
        changed = {day for day, version in versions.items() if version != self.versions.get(day)}
        nearby = {day + shift for day in changed for shift in range(-SHIFT_DAYS, SHIFT_DAYS + 1)}
        self.known -= changed | (nearby & self.corrected)
        self.versions = versions


class OwnCallCounter:
    """Counts our calls, and keeps the result for each day until its calls change. Any thread can use it."""

    def __init__(self, log: AccountLog, tables: CallDatabase) -> None:
        self._log, self._tables = log, tables
        self._accounts: dict[str, _Account] = {}
        self._lock = Lock()

    def count(self, terms: Sequence[PartnerTerms], days: Days) -> list[OwnCalls]:
        """Return the calls of some days with the partners of these agreements. Raises LedgerError."""
        wanted, changes = set(range(days[0], days[1] + 1)), defaultdict[str, list[TermsChange]](list)
        for each in terms:
            changes[each.partner] += each.changes
        with self._lock:
            versions, revisions = self._tables.read_versions(), self._log.revisions()
            with self._tables.snapshot() as tables:
                unknown = defaultdict[Days, list[str]](list)
                for partner, own in changes.items():
                    account = self._account_with(tables, partner, own, revisions.get(partner))
                    account.forget_changed(versions.get(partner, {}))
                    for run in runs_of(wanted - account.known):
                        unknown[run].append(partner)
                for run, partners in unknown.items():
                    self._count_days(tables, partners, run)
            accounts = (self._accounts[partner].days for partner in sorted(changes))
            return [counted[day] for counted in accounts for day in sorted(counted.keys() & wanted)]

    def _account_with(
        self, tables: DatabaseReader, partner: str, changes: Sequence[TermsChange], revision: int | None
    ) -> _Account:
        ((events,),) = tables.fetch_cached("SELECT count(*) FROM book.event")
        state = events, revision, len(changes), len(tables.fetch_by_partner("FROM book.applied").get(partner, ()))
        if (account := self._accounts.get(partner)) is None or account.state != state:
            corrected = {
                day
                for change in changes
                if not change.is_rate and change.last_day is not None
                for day in range(change.first_day - 1, change.last_day + 2)
            }
            is_readable = self._log.find_damage(partner) is None
            agreed = read_history(self._log, partner, tables).agreed if is_readable else []
            books = Books(member_index(self._log.member_id, partner), statements=agreed)
            account = self._accounts[partner] = _Account(state if is_readable else None, books, corrected)
        return account

    def _count_days(self, tables: DatabaseReader, partners: Sequence[str], run: Days) -> None:
        counted = {partner: dict[int, OwnCalls]() for partner in partners}
        cut_offs = [max((each.height for each in self._accounts[name].books.in_force), default=0) for name in partners]
        accounts = ", ".join(f"({text_sql(name)}, {height})" for name, height in zip(partners, cut_offs, strict=True))
        rows = tables.fetch_rows(
            f"""SELECT partner, start_ms // {DAY_MS}, {days_sql(tables, partners, run[1] + 1)},
                outcome = 'duplicate', price_ours IS NULL, greatest(height_ours, height_theirs, 0) <= cut_off,
                currency, count(*), CAST(sum(seconds_ours) AS BIGINT), {units_sql("sum(price_ours)")}
            FROM book.call_row JOIN (VALUES {accounts}) account(partner, cut_off) USING (partner)
            WHERE start_ms >= {run[0] * DAY_MS} AND start_ms < {(run[1] + 1) * DAY_MS} AND seconds_ours > 0
            GROUP BY ALL"""
        )
        outcome: Outcome
        for partner, day, billing_day, is_duplicate, lacks_price, is_before_cut_off, *totals in rows:
            currency, calls, seconds, amount = totals
            of_day = counted[partner].setdefault(day, OwnCalls(partner, day, defaultdict(Size), []))
            if is_duplicate or lacks_price:
                outcome = "duplicates" if is_duplicate else "unpriced"
            else:
                is_billed = is_before_cut_off and billing_day in self._accounts[partner].books.closed_by
                outcome = "billed" if is_billed else "to_be_billed"
                of_day.priced.append(PricedCalls(currency, seconds, amount))
            of_day.outcomes[outcome] += Size(calls, seconds)
        days = range(run[0], run[1] + 1)
        dropped = tables.fetch_by_partner("FROM book.dropped_day")
        for partner, own in counted.items():
            account = self._accounts[partner]
            if corrected := account.corrected.intersection(days):
                _add_corrections(tables, partner, corrected, own)
            for day, counts in dropped.get(partner, ()):
                if day in days:
                    own.update((day, calls) for calls in msgspec.msgpack.decode(counts, type=list[OwnCalls]))
            account.days = {day: calls for day, calls in account.days.items() if day not in days} | own
            account.known.update(days)


def _add_corrections(tables: DatabaseReader, partner: str, days: set[int], counted: dict[int, OwnCalls]) -> None:
    """Add what corrections have taken from some days, because the router counted each call as its CDR gave it."""
    query = f"""SELECT (start_ms - coalesce(shift_ms, 0)) // {DAY_MS}, count(*),
            CAST(sum((talk_ms + 999) // 1000) AS BIGINT)
        FROM book.seen WHERE partner = ? AND is_ours AND talk_ms > 0
            AND start_ms >= {(min(days) - SHIFT_DAYS) * DAY_MS}
            AND start_ms < {(max(days) + SHIFT_DAYS + 1) * DAY_MS} GROUP BY ALL"""
    recorded = {day: Size(calls, seconds) for day, calls, seconds in tables.fetch_rows(query, [partner])}
    for day in days:
        of_day = counted.get(day) or OwnCalls(partner, day, defaultdict(Size), [])
        if change := recorded.get(day, Size()) - sum(of_day.outcomes.values(), Size()):
            of_day.outcomes["corrected"], counted[day] = change, of_day
