"""Decides when the settlement service sums and hashes past days (see ``call_sums`` and ``day_trees``)."""

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final

from ledger.errors import LedgerError
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.sums.call_sums import (
    close_days,
    find_days_to_close,
    group_days,
    read_first_days,
    reopen_coarse_days,
)
from ledgerd.carrier.billing.sums.day_trees import delete_trees, find_days_to_hash, hash_day
from ledgerd.rating.periods import Days, period_of

INTERVAL_MS: Final = HOUR_MS
STEP_CALLS: Final = 1_000_000
"""A step ends with the day in which it has added up this many calls, so that new blocks do not wait long."""
QUERY_CALLS: Final = 25_000
"""Closing some days costs as much as this many calls besides their own."""
HASH_FACTOR: Final = 10
"""Hashing a call costs as much as adding up this many."""
HASHED_CALLS_MIN: Final = 10_000
"""A day with fewer is left to its statement, because the queries for it would cost more than hashing its calls."""


class DayCloser:
    """Closes days in small steps. It must be used by the thread that adds records."""

    def __init__(self, log: AccountLog, tables: CallDatabase, failed_jobs: FailedJobs) -> None:
        self._log = log
        self._failed_jobs = failed_jobs
        self._tables = tables
        self._due_ms = 0
        self.has_more = False
        """Whether the last step ended before all due days were closed."""
        self._days: Iterator[int] = iter(())
        self._checked = set[str]()
        """The partners whose closed days are fine enough for all statements and disputes."""

    def note_messages(self) -> None:
        """Note that there may be new statements or disputes."""
        self._checked.clear()

    @property
    def is_due(self) -> bool:
        """Whether ``take_step`` may have something to do."""
        return self.has_more or now_ms() >= self._due_ms

    def take_step(self, partners: Collection[str]) -> None:
        """Close some days, if any are due."""
        if now_ms() >= self._due_ms:
            self._due_ms = now_ms() + INTERVAL_MS
            self._days = self._close_all(sorted(partners))
        calls = 0
        self.has_more = True
        for count in self._days:
            calls += count + QUERY_CALLS
            if calls >= STEP_CALLS:
                return
        self.has_more = False

    def _close_all(self, partners: list[str]) -> Iterator[int]:
        """Close the days that are due, and yield the number of calls of each."""
        first_days = read_first_days(self._tables, now_ms())
        warn = get_log("ledger-settle").warning
        for partner in filter(first_days.__contains__, partners):
            job = f"summing up finished days with {partner}"
            with self._failed_jobs.attempt(job, LedgerError, warn, "settlement: reading calls failed"):
                yield from self._close_days_with(partner, first_days[partner])

    def _close_days_with(self, partner: str, first_day: int) -> Iterator[int]:
        tables = self._tables
        is_checked = partner in self._checked or not tables.closed_days(partner)
        if is_checked and not find_days_to_close(tables, partner, first_day, now_ms()):
            return
        account = self._log.open_state(tables, partner, 0)
        # Statements that are not agreed yet count as well, so that agreeing to one reopens no day.
        sent = account.history.list_all()
        breakdown = account.breakdown._replace(cut_offs={*account.breakdown.cut_offs, *(one.cut_off for one in sent)})
        reopen_coarse_days(tables, breakdown)
        self._checked.add(partner)
        for days in group_days(tables, partner, find_days_to_close(tables, partner, first_day, now_ms()), STEP_CALLS):
            yield close_days(tables, breakdown, days)
        billed = account.closed.closed_by
        delete_trees(tables, partner, billed)

        def period_with(day: int) -> Days:
            return period_of(day, account.billing_on(day).cycle)

        calls_by_day = Counter[int]()
        for group in account.sums:
            calls_by_day[group.day] += group.calls

        def needs_tree(day: int) -> bool:
            return day not in billed and period_with(day) != (day, day) and calls_by_day[day] >= HASHED_CALLS_MIN

        for day in find_days_to_hash(tables, partner, account.own, needs_tree):
            yield HASH_FACTOR * hash_day(tables, partner, account.own, day, period_with(day), self._log.folder)
