"""Counts our own answered calls in the settlement database by day and state, for the reconciliation.

Source: docs/operate/service.md, "Reconciliation".
"""

from collections import defaultdict
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from threading import Lock
from typing import NamedTuple

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS
from ledgerd.carrier.billing.legs.call_database import CallDatabase, DatabaseReader
from ledgerd.carrier.billing.postings.books import Books
from ledgerd.carrier.billing.postings.entries import member_index
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.account_views import read_history
from ledgerd.carrier.billing.sums.account_calls import calls_sql, days_sql, units_sql
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms, TermsChange
from ledgerd.carrier.installation.reconciliation import Outcome, Size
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


class _CallGroup(NamedTuple):
    """Calls of one day in UTC that have the same outcome, unless a later statement's cut-off divides them."""

    billing_day: int
    is_duplicate: bool
    lacks_price: bool
    first_height: int
    last_height: int
    currency: str
    calls: int
    seconds: int
    amount: int


def _cut_off_of(books: Books) -> int:
    """Return the last block whose calls a statement has billed."""
    return max((statement.height for statement in books.in_force), default=0)


def _count_groups(partner: str, day: int, groups: Sequence[_CallGroup], books: Books) -> OwnCalls:
    """Return the calls of a day by outcome."""
    counted = OwnCalls(partner, day, defaultdict(Size), [])
    cut_off = _cut_off_of(books)
    outcome: Outcome
    for group in groups:
        if group.is_duplicate:
            outcome = "duplicates"
        elif group.lacks_price:
            outcome = "unpriced"
        else:
            # A late call of a closed day is billed by the next statement.
            is_billed = group.last_height <= cut_off and group.billing_day in books.closed_by
            outcome = "billed" if is_billed else "to_be_billed"
            counted.priced.append(PricedCalls(group.currency, group.seconds, group.amount))
        counted.outcomes[outcome] += Size(group.calls, group.seconds)
    return counted


@dataclass(slots=True)
class _Account:
    """What has been counted for one partner."""

    state: Hashable
    """What all its days depend on, besides its steps."""
    revision: int | None
    """The number of its steps that are not on the chain."""
    books: Books
    """With only the agreed statements."""
    corrected: set[int]
    """The days on which corrections may have changed or moved calls."""
    versions: Mapping[int, int] = field(default_factory=dict)
    known: set[int] = field(default_factory=set)
    """The days that are counted, including those without calls."""
    days: dict[int, OwnCalls] = field(default_factory=dict)
    groups: dict[int, list[_CallGroup]] = field(default_factory=dict)
    """What each of ``days`` was counted from, except for the corrected and the dropped ones."""

    def add_statements(self, books: Books, revision: int | None) -> None:
        """Move the calls that new statements have billed. Forget the days for which that takes a query."""
        self.books = books
        self.revision = revision
        cut_off = _cut_off_of(books)
        for day, counted in self.days.items():
            groups = self.groups.get(day)
            if groups is None or any(group.first_height <= cut_off < group.last_height for group in groups):
                self.known.discard(day)
            else:
                self.days[day] = _count_groups(counted.partner, day, groups, books)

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
        """Return what has been counted for a partner, or begin again unless its only new steps are closings."""
        ((event_count,),) = tables.fetch_cached("SELECT count(*) FROM book.event")
        applied_changes = tables.fetch_by_partner("FROM book.applied").get(partner, ())
        state = (event_count, len(changes), len(applied_changes))
        account = self._accounts.get(partner)
        if account is not None and (account.state, account.revision) == (state, revision):
            return account
        is_readable = self._log.find_damage(partner) is None
        agreed = read_history(self._log, partner, tables).agreed if is_readable else []
        books = Books(member_index(self._log.member_id, partner), statements=agreed)
        if account is not None and account.state == state and is_readable:
            new_steps = (revision or 0) - (account.revision or 0)
            if 0 < new_steps == len(agreed) - len(account.books.statements):
                account.add_statements(books, revision)
                return account
        corrected = set[int]()
        for change in changes:
            if not change.is_rate and change.last_day is not None:
                corrected.update(range(change.first_day - 1, change.last_day + 2))
        # A damaged account gets no state, so that it is read again next time.
        self._accounts[partner] = _Account(state if is_readable else None, revision, books, corrected)
        return self._accounts[partner]

    def _update_days(self, tables: DatabaseReader, partners: Sequence[str], run: Days) -> None:
        """Replace the counts of a run of days in the accounts of some partners."""
        first_day, last_day = run
        days = range(first_day, last_day + 1)
        dropped = tables.fetch_by_partner("FROM book.dropped_day")
        for partner, groups in self._read_groups(tables, partners, run).items():
            account = self._accounts[partner]
            by_day = {day: _count_groups(partner, day, of_day, account.books) for day, of_day in groups.items()}
            corrected = account.corrected.intersection(days)
            if corrected:
                _add_corrections(tables, partner, corrected, by_day)
            # A day whose calls were dropped from the database has left its counts behind.
            for day, encoded in dropped.get(partner, ()):
                if day in days:
                    groups.pop(day, None)
                    for calls in msgspec.msgpack.decode(encoded, type=list[OwnCalls]):
                        by_day[day] = calls
            other_days = {day: calls for day, calls in account.days.items() if day not in days}
            account.days = other_days | by_day
            other_groups = {day: of_day for day, of_day in account.groups.items() if day not in days}
            account.groups = other_groups | {day: of_day for day, of_day in groups.items() if day not in corrected}
            account.known.update(days)

    def _read_groups(
        self, tables: DatabaseReader, partners: Sequence[str], run: Days
    ) -> dict[str, dict[int, list[_CallGroup]]]:
        """Return the calls that the database has of a run of days, by partner and day."""
        first_day, last_day = run
        cut_off_rows = [render_sql(t"({name}, {_cut_off_of(self._accounts[name].books)})") for name in partners]
        height = "greatest(height_ours, height_theirs, 0)"
        rows = tables.fetch_rows(
            f"""SELECT {height} <= cut_off, partner, start_ms // {DAY_MS}, {days_sql(tables, partners, last_day + 1)},
                outcome = 'duplicate', price_ours IS NULL, min({height}), max({height}),
                currency, count(*), CAST(sum(seconds_ours) AS BIGINT), {units_sql("sum(price_ours)")}
            FROM {calls_sql(tables)} JOIN (VALUES {", ".join(cut_off_rows)}) account(partner, cut_off) USING (partner)
            WHERE start_ms >= {first_day * DAY_MS} AND start_ms < {(last_day + 1) * DAY_MS} AND seconds_ours > 0
            GROUP BY ALL"""
        )
        groups: dict[str, dict[int, list[_CallGroup]]] = {partner: {} for partner in partners}
        for _is_before_cut_off, partner, day, *columns in rows:
            groups[partner].setdefault(day, []).append(_CallGroup(*columns))
        return groups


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
