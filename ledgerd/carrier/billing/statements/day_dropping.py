"""Drops the calls of old, billed days from the database. Their sums and their counts for the reconciliation stay.

Whatever changes such a day has the account's calls read from the chain again.

Source: docs/operate/settlement-service.md, "Drop old calls".
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgspec

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.clock import confirmed_ms, now_ms
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.postings.posting import draft_statement
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.billing.statements.own_calls import OwnCalls
from ledgerd.rating.periods import Days

INTERVAL_MS: Final = HOUR_MS
_SETTLED_OUTCOMES: Final = frozenset({"billed", "duplicates", "corrected"})


class DayDropper:
    """Visits one account in each step. It must be used by the thread that adds records."""

    def __init__(
        self,
        log: OwnAccountLog,
        tables: CallDatabase,
        count: Callable[[Days], Sequence[OwnCalls]],
        keep_days: int,
    ) -> None:
        """Restores the days that ``keep_days`` now includes; 0 keeps all. Raises StoreError."""
        self._log = log
        self._tables = tables
        self._count = count
        self._keep_days = keep_days
        self._due_ms = 0
        self._partners = list[str]()
        if wanted := tables.fetch_rows(
            "SELECT partner, day FROM book.dropped_day WHERE day >= ?", [self._first_kept(now_ms())]
        ):
            with tables.transaction():
                tables.reopen_days(set(wanted))

    def _first_kept(self, time_ms: int) -> int:
        return time_ms // DAY_MS - self._keep_days if self._keep_days else 0

    @property
    def is_due(self) -> bool:
        """Whether ``take_step`` may have something to do."""
        return bool(self._partners) or (self._keep_days > 0 and now_ms() >= self._due_ms)

    def take_step(self) -> None:
        """Drop the days of the next account, if any are due. Raises LedgerError."""
        if self.is_due and not self._partners:
            self._partners = sorted(self._log.partners())
            self._due_ms = now_ms() + INTERVAL_MS
        if self._partners:
            partner = self._partners.pop()
            days = sorted(self._find_billed_days(partner))
            counted = [calls for calls in self._count((days[0], days[-1])) if calls.partner == partner] if days else []
            for day in days:
                counts = [calls for calls in counted if calls.day == day]
                if all(_SETTLED_OUTCOMES.issuperset(calls.outcomes) for calls in counts):
                    self._drop(partner, day, counts)

    def _find_billed_days(self, partner: str) -> Iterator[int]:
        """Yield the old days in UTC that lie within closed periods, unless the account awaits an adjustment."""
        query = """SELECT day FROM book.closed_day ANTI JOIN book.dropped_day USING (partner, day)
            WHERE partner = ? AND day < ?"""
        time_ms = confirmed_ms(now_ms(), self._tables.read_position().time_ms)
        days = self._tables.fetch_rows(query, [partner, self._first_kept(time_ms)])
        if not days or self._log.find_damage(partner) is not None:
            return
        account = self._log.open_state(self._tables, partner, 0)
        if not account.is_synced or draft_statement(account.books, None, Basis(account.own)).entries:
            return
        start_ms = account.calendar.start_ms
        for (day,) in days:
            first = day - (start_ms(day) > day * DAY_MS)
            last = day + (start_ms(day + 1) < (day + 1) * DAY_MS)
            if all(billing_day in account.books.closed_by for billing_day in range(first, last + 1)):
                yield day

    def _drop(self, partner: str, day: int, counts: list[OwnCalls]) -> None:
        db = self._tables.db
        calls = [partner, day * DAY_MS, (day + 1) * DAY_MS]
        with self._tables.transaction():
            db.execute("INSERT INTO book.dropped_day VALUES (?, ?, ?)", [partner, day, msgspec.msgpack.encode(counts)])
            for table in ("leg", "ported"):
                db.execute(f"DELETE FROM book.{table} WHERE partner = ? AND start_ms >= ? AND start_ms < ?", calls)
