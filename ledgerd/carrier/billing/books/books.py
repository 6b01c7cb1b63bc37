"""The contents of the books: the agreed periods, and the log of all that people have entered."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from ledgerd.carrier.billing.books.facts import BilledPeriod
from ledgerd.carrier.billing.books.records import (
    FEES_AND_NOTES,
    Entry,
    FeeEnd,
    MonthlyFee,
    PaymentTerm,
    Record,
    Reversal,
)
from ledgerd.rating.periods import Days

DEFAULT_TERM_DAYS: Final = 30
TERM_DAYS_MAX: Final = 366


class CarrierBooks(msgspec.Struct, frozen=True, forbid_unknown_fields=True, dict=True):
    """The books at one moment."""

    format: Literal[2] = 2
    periods: tuple[BilledPeriod, ...] = ()
    """Copied from the accounts, so that they outlive a chain."""
    log: tuple[Record, ...] = ()

    def records[R: Record](self, kind: type[R]) -> list[R]:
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
    def statements_by_entry(self) -> dict[str, BilledPeriod]:
        """By the ID of a fee or note, the period in whose total it is."""
        return {entry_id: period for period in self.periods_in_force for entry_id in period.entry_ids}

    @cached_property
    def _closing_days(self) -> dict[tuple[str, Days], int]:
        return {(period.partner, period.days): period.booked_day for period in self.periods_in_force}

    @cached_property
    def _separate_ids(self) -> set[str]:
        return {entry_id for period in self.periods_in_force for entry_id in period.separate_ids}

    @cached_property
    def _periods_by_partner(self) -> dict[str, list[BilledPeriod]]:
        periods = defaultdict(list)
        for period in self.periods:
            periods[period.partner].append(period)
        return dict(periods)

    def only(self, has_record: Callable[[Record], bool], has_period: Callable[[BilledPeriod], bool]) -> CarrierBooks:
        """Return a part of the books, in the same order."""
        places = [place for place, record in enumerate(self.log) if has_record(record)]
        periods = (
            replace(period, position=bisect_left(places, period.position or 0))
            for period in self.periods
            if has_period(period)
        )
        return CarrierBooks(periods=tuple(periods), log=tuple(self.log[place] for place in places))

    def part_of(self, partner: str) -> CarrierBooks:
        """Return the records and periods of one partner. Unlike ``only``, this does not read all others each time."""
        periods = (
            replace(period, position=self.count_before(partner, period.position or 0))
            for period in self._periods_by_partner.get(partner, ())
        )
        log = (self.log[place] for place in self._places_by_partner.get(partner, ()))
        return CarrierBooks(periods=tuple(periods), log=tuple(log))

    def count_before(self, partner: str, position: int) -> int:
        """Return how many of the records before a position concern a partner."""
        return bisect_left(self._places_by_partner.get(partner, []), position)

    @cached_property
    def _places_by_partner(self) -> dict[str, list[int]]:
        places = defaultdict(list)
        partners = {fee.id: fee.partner for fee in self.records(MonthlyFee)}
        partners |= {entry.id: entry.partner for entry in self.entries.values()}
        for place, record in enumerate(self.log):
            if isinstance(record, Reversal | FeeEnd):
                partner = partners.get(record.entry_id if isinstance(record, Reversal) else record.fee_id, "")
            else:
                partner = record.partner
            places[partner].append(place)
        return dict(places)

    def lacking(self, entries: Iterable[Entry]) -> list[Entry]:
        """Return those of some entries that are not in the log."""
        return [entry for entry in entries if entry.id not in self.entries]

    def is_mistake(self, entry_id: str) -> bool:
        """Return whether an entry was undone because it was wrong from the start, unlike a returned payment."""
        reversal = self.reversals.get(entry_id)
        return reversal is not None and (reversal.is_mistake or self.entries[entry_id].kind != "payment")

    def due_period(self, entry: Entry, days: Days) -> Days:
        """Return the period with which an entry for some days is paid: that of the statement which lists it, if any."""
        statement = self.statements_by_entry.get(entry.id)
        return days if statement is None else statement.days

    def awaits_statement(self, entry: Entry, open_periods: Sequence[Days]) -> bool:
        """Return whether a fee or note will be in the total of a later statement. open_periods: those with calls."""
        is_stated = entry.id in self.statements_by_entry or entry.id in self._separate_ids
        if entry.kind not in FEES_AND_NOTES or not entry.periods or is_stated:
            return False
        day = entry.effective_day
        periods = self._periods_by_partner.get(entry.partner, ())
        closed_since = [period for period in periods if period.days[1] >= day and period.superseded_day is None]
        if any(0 < entry.time_ms <= period.listed_until_ms for period in closed_since):
            return False
        if entry.is_our_charge:
            return True
        # Late documents of any other kind count at once, and the partner's never cause a statement.
        if any(period.days[0] <= day for period in closed_since):
            return False
        return any(first <= day <= last for first, last in open_periods) or (entry.is_our_credit and not closed_since)

    def currencies(self, partner: str) -> set[str]:
        """Return the currencies in which anything is booked with a partner."""
        billed = {period.currency for period in self.periods if period.partner == partner}
        return billed | {entry.currency for entry in self.entries.values() if entry.partner == partner}

    def term(self, partner: str, last_day: int) -> PaymentTerm:
        """Return the payment term of a period."""
        terms = self._terms_by_precedence.get(partner, [])
        usual = PaymentTerm(partner=partner, days=DEFAULT_TERM_DAYS, first_day=0, actor="", time_ms=0)
        return next((term for term in terms if term.applies_to(last_day)), usual)

    def due_day(self, partner: str, days: Days) -> int:
        """Return the last day on which a period can be paid in time."""
        _, last_day = days
        term = self.term(partner, last_day)
        closing_day = self._closing_days.get((partner, days), last_day) if term.counts_from == "closing" else last_day
        return max(last_day, closing_day) + term.days
