"""The contents of the books: the agreed periods, and the log of all that people have entered."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from functools import cached_property
from typing import Final, Literal, TypeVar

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.books.facts import BilledPeriod
from ledgerd.carrier.books.records import Entry, PaymentTerm, Record, Reversal
from ledgerd.rating.periods import Days

DEFAULT_TERM_DAYS: Final = 30
TERM_DAYS_MAX: Final = 366
R = TypeVar("R", bound=Record)


class CarrierBooks(msgspec.Struct, frozen=True, forbid_unknown_fields=True, dict=True):
    """The books at one moment."""

    format: Literal[2] = 2
    periods: tuple[BilledPeriod, ...] = ()
    """Copied from the accounts, so that they outlive a chain."""
    log: tuple[Record, ...] = ()

    def records(self, kind: type[R]) -> list[R]:
        """Return the records of one kind, the earliest first."""
        return [record for record in self.log if isinstance(record, kind)]

    @cached_property
    def entries(self) -> dict[str, Entry]:
        """All entries by their ID, including reversed ones."""
        return {entry.id: entry for entry in self.records(Entry)}

    @cached_property
    def reversals(self) -> dict[str, Reversal]:
        """The reversals, by the ID of their entry."""
        return {reversal.entry_id: reversal for reversal in self.records(Reversal)}

    @cached_property
    def entries_in_force(self) -> list[Entry]:
        """The entries that have not been reversed."""
        return [entry for entry in self.entries.values() if entry.id not in self.reversals]

    @cached_property
    def periods_in_force(self) -> list[BilledPeriod]:
        """The periods that have not been superseded."""
        return [period for period in self.periods if period.superseded_day is None]

    @cached_property
    def _terms_by_precedence(self) -> dict[str, list[PaymentTerm]]:
        terms = defaultdict(list)
        latest_first = self.records(PaymentTerm)[::-1]
        for term in sorted(latest_first, key=lambda term: term.is_initial):
            terms[term.partner].append(term)
        return dict(terms)

    @cached_property
    def _statements_by_entry(self) -> dict[str, BilledPeriod]:
        return {entry_id: period for period in self.periods_in_force for entry_id in period.entry_ids}

    @cached_property
    def _closing_days(self) -> dict[tuple[str, Days], int]:
        return {(period.partner, period.days): period.booked_day for period in self.periods_in_force}

    @cached_property
    def _write_off_days(self) -> dict[tuple[str, Days], list[int]]:
        dates = defaultdict(list)
        for entry in self.entries_in_force:
            for days in entry.periods if entry.kind == "write_off" else ():
                dates[entry.partner, days].append(entry.day)
        return dict(dates)

    def lacking(self, entries: Iterable[Entry]) -> list[Entry]:
        """Return those of some entries that are not in the log."""
        return [entry for entry in entries if entry.id not in self.entries]

    def due_period(self, entry: Entry, days: Days) -> Days:
        """Return the period with which an entry for some days is paid: that of the statement which lists it, if any.

        An entry whose period was written off before it was listed stays with that period.
        """
        statement = self._statements_by_entry.get(entry.id)
        if statement is None or statement.days == days:
            return days
        key = entry.partner, days
        is_written_off = any(day <= statement.booked_day for day in self._write_off_days.get(key, ()))
        return days if is_written_off else statement.days

    def awaits_statement(self, entry: Entry) -> bool:
        """Return whether a fee or note of ours will be on a later statement. A late credit note counts at once."""
        if entry.id in self._statements_by_entry or not entry.periods:
            return False
        day = min(entry.day, entry.periods[0][1])
        closed = [each for each in self.periods_in_force if each.partner == entry.partner and each.days[1] >= day]
        if entry.kind == "credit_note":
            return entry.creditor == "us" and not closed
        return entry.is_our_charge and all(each.booked_day <= entry.time_ms // DAY_MS for each in closed)

    def currencies(self, partner: str) -> set[str]:
        """Return the currencies in which anything is booked with a partner."""
        billed = {period.currency for period in self.periods if period.partner == partner}
        return billed | {entry.currency for entry in self.entries.values() if entry.partner == partner}

    def term(self, partner: str, last_day: int) -> PaymentTerm:
        """Return the payment term of a period."""
        terms = self._terms_by_precedence.get(partner, [])
        usual = PaymentTerm(partner=partner, days=DEFAULT_TERM_DAYS, first_day=0, actor="", time_ms=0)
        return next((term for term in terms if term.first_day <= last_day), usual)

    def due_day(self, partner: str, days: Days) -> int:
        """Return the last day on which a period can be paid in time."""
        _, last_day = days
        term = self.term(partner, last_day)
        closing_day = self._closing_days.get((partner, days), last_day) if term.counts_from == "closing" else last_day
        return max(last_day, closing_day) + term.days
