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
        self.known -= changed
        for day in changed:
            # A corrected day also counts the calls that were shifted from it to this one.
            self.known -= self.corrected.intersection(range(day - SHIFT_DAYS, day + SHIFT_DAYS + 1))
        self.versions = versions


class OwnCallCounter:
    """Counts our calls, and keeps the result for each day until its calls change. Any thread can use it."""

    def __init__(self, log: AccountLog, tables: CallDatabase) -> None:
        self._log = log
        self._tables = tables
        self._accounts: dict[str, _Account] = {}
        self._lock = Lock()

    def count(self, terms: Sequence[PartnerTerms], days: Days) -> list[OwnCalls]:
        """Return the calls of some days with the partners of these agreements. Raises LedgerError."""
        first_day, last_day = days
        wanted = set(range(first_day, last_day + 1))
        changes_by_partner = defaultdict[str, list[TermsChange]](list)
        for agreement in terms:
            changes_by_partner[agreement.partner] += agreement.changes
        with self._lock:
            # Read before the snapshot begins, so that a day that changes meanwhile is counted again next time.
            versions = self._tables.read_versions()
            revisions = self._log.revisions()
            with self._tables.snapshot() as tables:
                # Partners that lack the same run of days share a query.
                partners_by_run = defaultdict[Days, list[str]](list)
                for partner, changes in changes_by_partner.items():
                    account = self._open_account(tables, partner, changes, revisions.get(partner))
                    account.forget_changed(versions.get(partner, {}))
                    for run in runs_of(wanted - account.known):
                        partners_by_run[run].append(partner)
                for run, partners in partners_by_run.items():
                    self._update_days(tables, partners, run)
            counts = []
            for partner in sorted(changes_by_partner):
                by_day = self._accounts[partner].days
                counts += [by_day[day] for day in sorted(by_day.keys() & wanted)]
            return counts

    def _open_account(
        self, tables: DatabaseReader, partner: str, changes: Sequence[TermsChange], revision: int | None
    ) -> _Account:
        """Return what has been counted for a partner, or begin again if its statements or terms have changed."""
        ((event_count,),) = tables.fetch_cached("SELECT count(*) FROM book.event")
        applied_changes = tables.fetch_by_partner("FROM book.applied").get(partner, ())
        state = (event_count, revision, len(changes), len(applied_changes))
        account = self._accounts.get(partner)
        if account is not None and account.state == state:
            return account
        corrected = set[int]()
        for change in changes:
            if not change.is_rate and change.last_day is not None:
                corrected.update(range(change.first_day - 1, change.last_day + 2))
        is_readable = self._log.find_damage(partner) is None
        agreed = read_history(self._log, partner, tables).agreed if is_readable else []
        books = Books(member_index(self._log.member_id, partner), statements=agreed)
        # A damaged account gets no state, so that it is read again next time.
        self._accounts[partner] = _Account(state if is_readable else None, books, corrected)
        return self._accounts[partner]

    def _update_days(self, tables: DatabaseReader, partners: Sequence[str], run: Days) -> None:
        """Replace the counts of a run of days in the accounts of some partners."""
        first_day, last_day = run
        days = range(first_day, last_day + 1)
        counted = self._count_stored_calls(tables, partners, run)
        dropped = tables.fetch_by_partner("FROM book.dropped_day")
        for partner, by_day in counted.items():
            account = self._accounts[partner]
            corrected = account.corrected.intersection(days)
            if corrected:
                _add_corrections(tables, partner, corrected, by_day)
            # A day whose calls were dropped from the database has left its counts behind.
            for day, encoded in dropped.get(partner, ()):
                if day in days:
                    for calls in msgspec.msgpack.decode(encoded, type=list[OwnCalls]):
                        by_day[day] = calls
            other_days = {day: calls for day, calls in account.days.items() if day not in days}
            account.days = other_days | by_day
            account.known.update(days)

    def _count_stored_calls(
        self, tables: DatabaseReader, partners: Sequence[str], run: Days
    ) -> dict[str, dict[int, OwnCalls]]:
        """Return the calls that the database has of a run of days, by partner and day."""
        first_day, last_day = run
        cut_off_rows = []
        for partner in partners:
            cut_off = max((statement.height for statement in self._accounts[partner].books.in_force), default=0)
            cut_off_rows.append(f"({text_sql(partner)}, {cut_off})")
        rows = tables.fetch_rows(
            f"""SELECT partner, start_ms // {DAY_MS}, {days_sql(tables, partners, last_day + 1)},
                outcome = 'duplicate', price_ours IS NULL, greatest(height_ours, height_theirs, 0) <= cut_off,
                currency, count(*), CAST(sum(seconds_ours) AS BIGINT), {units_sql("sum(price_ours)")}
            FROM book.call_row JOIN (VALUES {", ".join(cut_off_rows)}) account(partner, cut_off) USING (partner)
            WHERE start_ms >= {first_day * DAY_MS} AND start_ms < {(last_day + 1) * DAY_MS} AND seconds_ours > 0
            GROUP BY ALL"""
        )
        counted: dict[str, dict[int, OwnCalls]] = {partner: {} for partner in partners}
        outcome: Outcome
        for partner, day, billing_day, is_duplicate, lacks_price, is_before_cut_off, *totals in rows:
            currency, calls, seconds, amount = totals
            of_day = counted[partner].setdefault(day, OwnCalls(partner, day, defaultdict(Size), []))
            if is_duplicate:
                outcome = "duplicates"
            elif lacks_price:
                outcome = "unpriced"
            else:
                # A late call of a closed day is billed by the next statement.
                is_billed = is_before_cut_off and billing_day in self._accounts[partner].books.closed_by
                outcome = "billed" if is_billed else "to_be_billed"
                of_day.priced.append(PricedCalls(currency, seconds, amount))
            of_day.outcomes[outcome] += Size(calls, seconds)
        return counted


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
        difference = recorded.get(day, Size()) - sum(of_day.outcomes.values(), Size())
        if difference:
            of_day.outcomes["corrected"] = difference
            counted[day] = of_day
