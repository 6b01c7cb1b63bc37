"""Makes the legs of an own account again from the chain, the vault and the rates, for ``chain_comparison``.

A *leg* is a priced record, and a *place* is a record's position on the chain. An account that moved here from a former
chain also has *moved* calls, which its journal keeps in files.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack
from functools import cached_property, partial
from itertools import chain
from typing import Final, NamedTuple

from ledger.util.time_units import HOUR_MS
from ledgerd.audit.statements.files import format_utc
from ledgerd.audit.statements.record_tree import record_id
from ledgerd.base.tables.sql import open_duckdb
from ledgerd.carrier.billing.journal.logged_steps import log_of_account
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.called_numbers import UNKNOWN_NUMBER, HashedCalledNumber
from ledgerd.carrier.billing.legs.erased_calls import KeptNumber, read_kept_numbers
from ledgerd.carrier.billing.legs.leg import Leg, PortedNumber
from ledgerd.carrier.billing.legs.making import LegMaker
from ledgerd.carrier.billing.legs.moved_calls import MovedCall, read_moved_calls
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.legs.rereading import EARLY_MS, KnownNumber
from ledgerd.carrier.billing.legs.writer import complete_number, lacks_number
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.billed_prices import BilledPrices
from ledgerd.carrier.billing.statements.final_records import FinalRecords
from ledgerd.pairs.tolerances import DUPLICATE_MS
from ledgerd.rating.periods import Calendar, runs_of
from ledgerd.rating.schedule.database import damaged
from ledgerd.records.partners.route_marks import NOT_PORTED, mark_route, read_mark

WINDOW_LEGS: Final = 10_000
EDGE_MS: Final = 2 * DUPLICATE_MS
"""Legs this close to a window may be repeated in it."""


class Billed(NamedTuple):
    """What a statement has of a leg. The names of the fields appear in messages."""

    start: int
    answer: int | None
    recorded_duration: int
    duration: int
    correction: bool
    direction: str
    product: str
    destination: str
    currency: str
    price: int | None

    @classmethod
    def of(cls, leg: Leg) -> Billed | None:
        """Return None for a leg that is not billed."""
        if leg.billed_talk_ms <= 0 and not leg.units:
            return None
        return cls(
            start=leg.start_ms,
            answer=leg.answer_ms,
            recorded_duration=leg.talk_ms,
            duration=leg.billed_talk_ms,
            correction=leg.is_corrected,
            direction=leg.direction,
            product=leg.product or "",
            destination=leg.destination or "",
            currency=leg.currency or "",
            price=leg.units,
        )


class StoredLeg(NamedTuple):
    """A leg as the database has it."""

    billed: Billed
    is_duplicate: bool
    prefix: str
    trunk: str


class ChainLegs:
    """Reads the records of one account in windows of time, and makes their legs.

    Attributes:
        calendar: the billing days by the account's terms.
        without_number: how many calls only the database has the digits of.
        lost: by place, the names of those whose number was not erased.
        rerouted: likewise, the calls whose route is not the one that their record commits to.
    """

    def __init__(self, account: AccountState, journal: OwnJournal, source: FinalRecords, stack: ExitStack) -> None:
        self._account = account
        self._journal = journal
        self._source = source
        self._records = stack.enter_context(source.reading(account.partner))
        self._stack = stack
        self._partner = account.partner
        self._maker = LegMaker(account.terms)
        self._last_height = account.tables.read_position().height
        self._cut_off = max((statement.height for statement in account.books.in_force), default=0)
        shifts = chain.from_iterable(terms.shifts for terms in account.terms)
        self._shift_ms_max = max((abs(shift.shift_ms) for shift in shifts), default=0)
        self._corrected_places = set[str]()
        zones = []
        for terms in account.terms:
            self._corrected_places.update(place for _, place in terms.amendments)
            zones.append((terms.first_day, terms.billing.zone if terms.billing else "UTC"))
        self._moved_numbers: dict[tuple[str, str], KnownNumber] = {}
        """By partner and place, for the moved calls of the present window."""
        self.calendar = Calendar(tuple(zones))
        self.without_number = 0
        self.lost: dict[str, str] = {}
        self.rerouted: dict[str, str] = {}

    @cached_property
    def changed_days(self) -> set[int]:
        """The closed days that steps since the last statement may have changed."""
        spans = set[tuple[int, int | None]]()
        for terms in self._account.terms:
            spans.update((step.first_day, step.last_day) for step in terms.changes if step.height > self._cut_off)
        changed = set[int]()
        for day in self._account.books.closed_by:
            # A billing day may be a day off UTC. A step without a last day applies from then on.
            if any(first_day - 1 <= day <= (last_day or day) + 1 for first_day, last_day in spans):
                changed.add(day)
        return changed

    def find_late_days(self) -> set[int]:
        """Return the closed days of which the chain has calls that came after the last statement."""
        closed_days = self._account.books.closed_by
        if not closed_days:
            return set()
        # The heights of a moved account continue those of its former chain.
        cut_off_on_chain = max(self._cut_off - self._journal.account_height(0), 0)
        self._records.cover(cut_off_on_chain + 1, self._last_height)
        late_days = set[int]()
        for hour, last_height in self._records.last_answered[self._partner].items():
            if last_height > cut_off_on_chain:
                # In some time zones, a day begins in the middle of an hour in UTC.
                late_days.add(self.calendar.day_of(hour * HOUR_MS))
                late_days.add(self.calendar.day_of((hour + 1) * HOUR_MS - 1))
        return late_days & closed_days.keys()

    def read_windows(self, days: set[int]) -> Iterator[tuple[range, list[RecordToMatch]]]:
        """Divide some days into windows of time, and yield each with the shifted records in it and at its edges."""
        since_ms = self.calendar.start_ms(min(days)) - self._shift_ms_max - EDGE_MS - EARLY_MS
        self._records.cover_since(since_ms, self._last_height)
        for first_day, last_day in runs_of(days):
            yield from self._read_span(self.calendar.start_ms(first_day), self.calendar.start_ms(last_day + 1))

    def _read_span(self, from_ms: int, until_ms: int) -> Iterator[tuple[range, list[RecordToMatch]]]:
        wanted_ms = range(from_ms - EDGE_MS, until_ms + EDGE_MS)
        # Records are filed by their recorded time, from which a shift may have moved them.
        margin_ms = self._shift_ms_max + EDGE_MS
        hours = range((from_ms - margin_ms) // HOUR_MS, (until_ms + margin_ms) // HOUR_MS + 1)
        window_start_ms = from_ms
        pending: list[RecordToMatch] = []
        for hour, records in self._read_hours(hours):
            # A correction can make a failed call billable, unless it repeats another that began at the same time.
            corrected_ms = {record.start_ms for record in records if record.place in self._corrected_places}
            billable = [call for call in records if call.answer_ms or call.talk_ms or call.start_ms in corrected_ms]
            pending += (record for record in self._maker.shifts.apply(billable) if record.start_ms in wanted_ms)
            # No record of a later hour can belong to a window that ends here, or to its edge.
            end_ms = (hour + 1) * HOUR_MS - margin_ms
            if len(pending) >= WINDOW_LEGS and window_start_ms < end_ms < until_ms:
                in_window = [record for record in pending if record.start_ms < end_ms + EDGE_MS]
                yield range(window_start_ms, end_ms), in_window
                window_start_ms = end_ms
                pending = [record for record in pending if record.start_ms >= end_ms - EDGE_MS]
                needed = {(self._partner, record.place) for record in pending}
                self._moved_numbers = {key: known for key, known in self._moved_numbers.items() if key in needed}
        yield range(window_start_ms, until_ms), pending

    def _read_hours(self, hours: range) -> Iterator[tuple[int, list[RecordToMatch]]]:
        """Yield the account's records of each hour, the moved ones first."""
        height_offset = self._journal.account_height(0)
        moved_by_hour = defaultdict[int, list[MovedCall]](list)
        for hour in hours:
            day, hour_of_day = divmod(hour, 24)
            if hour == hours.start or hour_of_day == 0:
                for call in chain.from_iterable(read_moved_calls(self._journal, (day, day))):
                    moved_by_hour[call.record.start_ms // HOUR_MS].append(call)
            moved_records = []
            for record, known in moved_by_hour.pop(hour, []):
                self._moved_numbers[self._partner, record.place] = known
                moved_records.append(record)
            on_chain = self._records.read_hour(self._partner, hour)
            # The database has not read later blocks yet.
            records = [record for record in on_chain if record.height <= self._last_height]
            if height_offset:
                records = [record._replace(height=record.height + height_offset) for record in records]
            yield hour, moved_records + records

    def make(self, window: range, records: Sequence[RecordToMatch], stored: dict[str, StoredLeg]) -> list[Leg]:
        """Return the legs of records as a rebuilt database has them, or with stored digits that nothing contradicts."""
        known = self._records.read_numbers(self._partner, records)
        from_vault = self._maker.look_up(records, partial(self._source.look_up_numbers, known=known))
        numbers = []
        for called, record in zip(from_vault, records, strict=True):
            moved_number = self._moved_numbers.get((self._partner, record.place))
            numbers.append(complete_number(called, record, moved_number, None, self._find_kept))
        legs = self._price(records, numbers)
        billed_places = self._restore_billed_prices(legs, numbers)

        doubtful = []
        for index, (leg, called) in enumerate(zip(legs, from_vault, strict=True)):
            is_incomplete = not called.prefix or called.lrn == "" or called.is_unassigned
            if is_incomplete and self._needs_stored_digits(leg, stored.get(leg.place), billed_places):
                doubtful.append(index)
        if doubtful:
            calls = [(records[index], from_vault[index]) for index in doubtful]
            for index, leg in zip(doubtful, self._price_by_stored_digits(window, calls, stored), strict=True):
                legs[index] = leg
                if self._has_lost_number(leg, from_vault[index], stored[leg.place]):
                    self.lost[leg.place] = name_call(leg.place, leg.start_ms)
            self.without_number += len(doubtful)

        for record, called, leg in zip(records, from_vault, legs, strict=True):
            if record.place not in self._corrected_places and not _has_marked_route(record, called, leg):
                self.rerouted[leg.place] = name_call(leg.place, leg.start_ms)
        return legs

    def _price(self, records: Sequence[RecordToMatch], numbers: Sequence[HashedCalledNumber]) -> list[Leg]:
        made = self._maker.make(records, numbers)
        if made.unreadable:
            raise damaged(self._journal.rates.path)
        return made.legs

    def _restore_billed_prices(self, legs: Sequence[Leg], numbers: Sequence[HashedCalledNumber]) -> Collection[str]:
        """Give the legs that lack a number the prices at which statements billed them; return the places of these."""
        lacking = [
            leg for leg, called in zip(legs, numbers, strict=True) if lacks_number(leg, called, self._moved_numbers)
        ]
        prices = self._billed_prices.find(self._partner, lacking) if lacking and self._cut_off else {}
        self._maker.restore_billed(lacking, prices)
        return prices

    def _needs_stored_digits(self, leg: Leg, stored: StoredLeg | None, billed_places: Collection[str]) -> bool:
        """Return whether a leg may differ from the stored one only because the vault lacks a part of its number."""
        if stored is None or stored.billed == Billed.of(leg):
            return False
        # A billed price stands, unless a later step has changed its day.
        if leg.place in billed_places and self.calendar.day_of(leg.start_ms) not in self.changed_days:
            return False
        # The stored digits must be those that an erasure or the move of the account has kept, if any.
        kept = self._kept_numbers.get(leg.place)
        if kept is not None:
            return stored.prefix == kept.known.prefix and stored.billed.product == kept.known.product
        moved = self._moved_numbers.get((self._partner, leg.place))
        return moved is None or stored.prefix.startswith(moved.prefix)

    def _price_by_stored_digits(
        self, window: range, calls: Sequence[tuple[RecordToMatch, HashedCalledNumber]], stored: dict[str, StoredLeg]
    ) -> list[Leg]:
        query = "SELECT place, dialled, lrn FROM book.ported WHERE partner = ? AND start_ms >= ? AND start_ms < ?"
        rows = self._account.tables.fetch_rows(query, [self._partner, window.start - EDGE_MS, window.stop + EDGE_MS])
        ported = {place: PortedNumber(dialled, lrn) for place, dialled, lrn in rows}
        numbers = []
        for record, called in calls:
            row = stored[record.place]
            known = KnownNumber(row.prefix, row.billed.direction, row.trunk, None, row.billed.product)
            numbers.append(complete_number(called, record, known, ported.get(record.place), self._find_kept))
        return self._price([record for record, _ in calls], numbers)

    def _has_lost_number(self, leg: Leg, called: HashedCalledNumber, stored: StoredLeg) -> bool:
        """Return whether the vault should have the number of a billed call, and nothing else confirms its digits."""
        is_missing = called.is_lost or called == UNKNOWN_NUMBER
        if not is_missing or leg.start_ms <= self._resent_ms or leg.units is None or stored.is_duplicate:
            return False
        return leg.place not in self._kept_numbers and (self._partner, leg.place) not in self._moved_numbers

    @cached_property
    def _resent_ms(self) -> int:
        """A CDR that was resent through another source is a duplicate, and does not bring its number back."""
        log = log_of_account(self._journal.path.parent)
        return 0 if log is None else log.read().resent_ms

    @cached_property
    def _kept_numbers(self) -> dict[str, KeptNumber]:
        """By place, the digits that erasures have kept."""
        return read_kept_numbers(self._journal)

    def _find_kept(self, record: RecordToMatch) -> KeptNumber | None:
        return self._kept_numbers.get(record.place)

    @cached_property
    def _billed_prices(self) -> BilledPrices:
        db = self._stack.enter_context(open_duckdb(threads=1, spill_directory=""))
        return BilledPrices(self._account.members[self._account.own], lambda _: self._journal, db)


def name_call(place: str, start_ms: int) -> str:
    """Return how a message refers to a call."""
    return f"the call at {format_utc(start_ms)} UTC (record {record_id(place)})"


def _has_marked_route(record: RecordToMatch, called: HashedCalledNumber, leg: Leg) -> bool:
    """Return False if a leg is priced by another route than its record commits to."""
    mark = read_mark(record.announced_key)
    if mark is None or leg.units is None or leg.answer_ms is None:
        return True
    has_route = bool(called.prefix) and not called.is_unassigned
    is_ported_alike = not has_route or (called.lrn is None) == (mark.lrn == NOT_PORTED)
    return is_ported_alike and mark.route == mark_route(leg.direction, leg.product or "")
