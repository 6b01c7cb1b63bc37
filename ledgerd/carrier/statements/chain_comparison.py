"""Compares what a statement would bill with legs that are made again from the chain, the vault and the rates.

A rebuilt database has exactly these legs, so rebuilding it removes any difference.

Source: docs/operate/carrier-chain.md, "Before a statement is signed".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import cached_property
from operator import attrgetter
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.audit.statements.files import format_utc
from ledgerd.audit.statements.record_tree import record_id
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.journal.logged_steps import log_of_account
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.call_database import FILE_NAME
from ledgerd.carrier.billing.legs.called_numbers import UNKNOWN_NUMBER, HashedCalledNumber
from ledgerd.carrier.billing.legs.duplicates import find_repeats_among
from ledgerd.carrier.billing.legs.erased_calls import KeptNumber, read_kept_numbers
from ledgerd.carrier.billing.legs.leg import Leg, PortedNumber
from ledgerd.carrier.billing.legs.leg_table import PLACE
from ledgerd.carrier.billing.legs.making import LegMaker
from ledgerd.carrier.billing.legs.moved_calls import read_moved_calls
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.legs.rereading import EARLY_MS, KnownNumber
from ledgerd.carrier.billing.legs.writer import complete_number, lacks_number
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.postings.lines import count_calls
from ledgerd.carrier.billing.postings.views import Obstacle
from ledgerd.carrier.statements.account_state import AccountState
from ledgerd.carrier.statements.billed_prices import BilledPrices
from ledgerd.carrier.statements.final_records import FinalRecords, SortedRecords
from ledgerd.carrier.statements.refusals import Obstructed
from ledgerd.intake.cdr.route_marks import NOT_PORTED, mark_route, read_mark
from ledgerd.rating.call_matching import DUPLICATE_MS
from ledgerd.rating.periods import Calendar, Days, format_day, runs_of
from ledgerd.rating.schedule.database import damaged
from ledgerd.rating.schedule.rates import INCOMING

WINDOW_LEGS: Final = 10_000
NAMED_MAX: Final = 5
_EDGE_MS: Final = 2 * DUPLICATE_MS
"""Legs this close to a window may be repeated in it."""
_REPAIR: Final = (
    f"Ask your operator to stop the service, delete settlement/{FILE_NAME} in the directory of your own chain, and "
    "start it again. The database is then rebuilt from the chain"
)
_ROUTE_REPAIR: Final = (
    "Ask your operator to restore the vault of your own chain from a backup. If you have changed these calls' trunk, "
    "apply it to earlier calls instead"
)


class _Billed(NamedTuple):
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
    def of(cls, leg: Leg) -> _Billed | None:
        """Return None for a leg that is not billed."""
        if leg.billed_talk_ms <= 0 and not leg.units:
            return None
        return cls._make((
            leg.start_ms, leg.answer_ms, leg.talk_ms, leg.billed_talk_ms, leg.is_corrected, leg.direction,
            leg.product or "", leg.destination or "", leg.currency or "", leg.units,
        ))  # fmt: skip


class _Stored(NamedTuple):
    billed: _Billed
    is_duplicate: bool
    prefix: str
    trunk: str


_DURATION: Final = "coalesce(corrected_talk_ms, recorded_talk_ms, 0)"
_IN_WINDOW: Final = "partner = ? AND start_ms >= ? AND start_ms < ?"
_STORED_LEGS: Final = f"""SELECT coalesce({PLACE}, ''), start_ms, start_ms + recorded_ring_ms, recorded_talk_ms,
        {_DURATION}, is_corrected IS TRUE, direction, coalesce(product, ''), coalesce(destination, ''),
        coalesce(currency, ''), CAST(price * 10000 AS BIGINT),
        outcome IS DISTINCT FROM 'matched', coalesce(prefix, ''), coalesce(trunk, '')
    FROM book.leg WHERE {_IN_WINDOW} AND ({_DURATION} <> 0 OR price <> 0 OR outcome = 'duplicate'
        AND (recorded_ring_ms IS NOT NULL OR recorded_talk_ms > 0))"""


def compare_with_chain(
    account: AccountState, journal: OwnJournal, source: FinalRecords, periods: list[Days]
) -> list[Obstacle]:
    """Raise Obstructed unless the calls of some periods, and of any closed day that has changed, follow from the chain.

    Returns an obstacle that a user may accept if the vault has lost numbers. Raises another LedgerError if the calls
    cannot be checked.
    """
    with source.reading(account.partner) as records, ExitStack() as stack:
        comparison = _Comparison(account, journal, source, records=records, stack=stack)
        comparison.compare({day for first, last in periods for day in range(first, last + 1)})
    if comparison.without_number:
        get_log("ledger-settle").warning(
            "destinations not compared", member_id=account.partner, calls=comparison.without_number
        )
    if rerouted := comparison.rerouted:
        text = f"the vault has another direction, product or LRN than the chain for {count_calls(len(rerouted))}"
        raise Obstructed([Obstacle("damaged", f"{text}, e.g. {min(rerouted.values())}", _ROUTE_REPAIR)])
    if comparison.differences:
        more = comparison.count - len(comparison.differences)
        named = "; ".join([*comparison.differences, *[f"and {more:,} more"] * bool(more)])
        raise Obstructed([Obstacle("damaged", f"the settlement database differs from the chain: {named}", _REPAIR)])
    if not (lost := comparison.lost):
        return []
    # If it is accepted, the text is stored as a comment. A record's ID could pass for a telephone number there.
    text = f"the vault has lost the numbers of {count_calls(len(lost))}, so their prices cannot be checked"
    hint = (
        f"The first is {min(lost.values())}. Ask your operator to restore the vault of your own chain, or to send the "
        "CDRs of these calls again. You can also bill them at their stored prices, on the statement's page"
    )
    return [Obstacle("damaged", text, hint, "missing", str(len(lost)))]


class _Comparison:
    """Compares the days of one account.

    Attributes:
        differences: the first of ``count``, in words.
        without_number: how many calls only the database has the digits of.
        rerouted: by place, the names of the calls whose route is not the one that their record commits to.
        lost: likewise, those of ``without_number`` whose number was not erased.
    """

    def __init__(
        self,
        account: AccountState,
        journal: OwnJournal,
        source: FinalRecords,
        *,
        records: SortedRecords,
        stack: ExitStack,
    ) -> None:
        self._account, self._journal, self._source = account, journal, source
        self._records, self._stack = records, stack
        self._partner, self._maker = account.partner, LegMaker(account.terms)
        self._last_height = account.tables.read_position().height
        self._cut_off = max((statement.height for statement in account.books.in_force), default=0)
        self._calendar = Calendar(tuple((t.first_day, t.billing.zone if t.billing else "UTC") for t in account.terms))
        self._shift_ms = max((abs(shift.shift_ms) for terms in account.terms for shift in terms.shifts), default=0)
        self._amended = {place for terms in account.terms for _, place in terms.amendments}
        query = "SELECT day FROM book.dropped_day WHERE partner = ?"
        self._dropped = {day for (day,) in account.tables.fetch_rows(query, [self._partner])}
        self._moved: dict[tuple[str, str], KnownNumber] = {}
        self._totals = Counter[tuple[int, bool, str, str]]()
        self.differences, self.count, self.without_number = list[str](), 0, 0
        self.rerouted, self.lost = dict[str, str](), dict[str, str]()

    def compare(self, days: set[int]) -> None:
        account = self._account
        days = {day for day in days | self._changed_days | self._find_late_days() if day >= account.final_before_day}
        if any(self._calendar.start_ms(day) != account.calendar.start_ms(day) for day in days | {d + 1 for d in days}):
            self._note("the billing days have another time zone")
        if not days:
            return
        since_ms = self._calendar.start_ms(min(days)) - self._shift_ms - _EDGE_MS - EARLY_MS
        self._records.cover_since(since_ms, self._last_height)
        for first, last in runs_of(days):
            for window, records in self._read_windows(
                self._calendar.start_ms(first), self._calendar.start_ms(last + 1)
            ):
                self._compare_window(window, records)
        if not self.count:
            self._compare_totals(days)

    @cached_property
    def _changed_days(self) -> set[int]:
        """The closed days that steps since the last statement may have changed. A billing day may be a day off UTC."""
        changes = [change for terms in self._account.terms for change in terms.changes if change.height > self._cut_off]
        spans = {(change.first_day - 1, change.last_day) for change in changes}
        closed = self._account.books.closed_by
        return {day for day in closed if any(first <= day <= (last or day) + 1 for first, last in spans)}

    def _find_late_days(self) -> set[int]:
        """Return the closed days of which the chain has calls that came after the last statement."""
        if not (closed := self._account.books.closed_by):
            return set()
        height = max(self._cut_off - self._journal.account_height(0), 0)
        self._records.cover(height + 1, self._last_height)
        hours = (hour for hour, last in self._records.last_answered[self._partner].items() if last > height)
        return {self._calendar.day_of(hour * HOUR_MS + ms) for hour in hours for ms in (0, HOUR_MS - 1)} & closed.keys()

    def _read_windows(self, from_ms: int, until_ms: int) -> Iterator[tuple[range, list[RecordToMatch]]]:
        """Divide a span of time into windows, and yield each with the shifted records in it and at its edges."""
        pending, margin_ms, wanted = (
            list[RecordToMatch](),
            self._shift_ms + _EDGE_MS,
            range(from_ms - _EDGE_MS, until_ms + _EDGE_MS),
        )
        for hour, records in self._read_hours(
            range((from_ms - margin_ms) // HOUR_MS, (until_ms + margin_ms) // HOUR_MS + 1)
        ):
            # A correction can make a failed call billable, unless it repeats another that began at the same time.
            amended_ms = {each.start_ms for each in records if each.place in self._amended}
            billable = [each for each in records if each.answer_ms or each.talk_ms or each.start_ms in amended_ms]
            pending += (record for record in self._maker.shifts.apply(billable) if record.start_ms in wanted)
            end_ms = (hour + 1) * HOUR_MS - margin_ms
            if len(pending) >= WINDOW_LEGS and from_ms < end_ms < until_ms:
                yield range(from_ms, end_ms), [record for record in pending if record.start_ms < end_ms + _EDGE_MS]
                from_ms, pending = end_ms, [record for record in pending if record.start_ms >= end_ms - _EDGE_MS]
                places = {(self._partner, record.place) for record in pending}
                self._moved = {place: known for place, known in self._moved.items() if place in places}
        yield range(from_ms, until_ms), pending

    def _read_hours(self, hours: range) -> Iterator[tuple[int, list[RecordToMatch]]]:
        """Yield the account's records of each hour, including those from its former chain."""
        moved, offset = defaultdict[int, list[tuple[RecordToMatch, KnownNumber]]](list), self._journal.account_height(0)
        for hour in hours:
            if hour == hours.start or hour % 24 == 0:
                for calls in read_moved_calls(self._journal, (hour // 24, hour // 24)):
                    for call in calls:
                        moved[call.record.start_ms // HOUR_MS].append(call)
            earlier = moved.pop(hour, [])
            self._moved |= {(self._partner, record.place): known for record, known in earlier}
            records = [
                each for each in self._records.read_hour(self._partner, hour) if each.height <= self._last_height
            ]
            if offset:
                records = [record._replace(height=record.height + offset) for record in records]
            yield hour, [*(record for record, _ in earlier), *records]

    def _compare_window(self, window: range, records: list[RecordToMatch]) -> None:
        span = [self._partner, window.start - _EDGE_MS, window.stop + _EDGE_MS]
        stored = dict[str, _Stored]()
        for place, *row in self._account.tables.fetch_rows(_STORED_LEGS, span):
            if place in stored and row[0] in window:
                self._note_call(place, row[0], "is there twice")
            stored[place] = _Stored(_Billed._make(row[:-3]), *row[-3:])
        records.sort(key=attrgetter("height"))
        legs = self._make_legs(records, stored, span)
        marked = {place for place, row in stored.items() if row.is_duplicate}
        # Which of two repeats is billed depends on the order in which they were read.
        repeats = find_repeats_among(sorted(legs, key=lambda leg: leg.place in marked) if marked else legs)
        repeats -= {leg.place for leg in legs if leg.answer_ms is None} - marked if repeats else set()
        starts_ms, closed = self._day_starts(window), self._account.books.closed_by
        for leg in legs:
            row = stored.pop(leg.place, None)
            if leg.start_ms in window:
                expected = None if leg.place in repeats else _Billed.of(leg)
                found = None if row is None or row.is_duplicate else row.billed
                day = next(day for start_ms, day in starts_ms if start_ms <= leg.start_ms)
                is_dropped = row is None and leg.start_ms // DAY_MS in self._dropped and day in closed
                if found != expected and not is_dropped:
                    self._note_call(leg.place, leg.start_ms, _describe(expected, found))
                elif found is not None and row is not None and not _has_digits_of(leg, row.prefix):
                    self._note_call(leg.place, leg.start_ms, "has another destination")
                if expected is not None:
                    self._add(
                        day, leg.direction == INCOMING, expected.currency, (1, leg.billed_seconds, leg.units or 0)
                    )
        for place, row in stored.items():
            if row.billed.start in window and not row.is_duplicate:
                self._note_call(place, row.billed.start, "has no such record on the chain")

    def _day_starts(self, window: range) -> list[tuple[int, int]]:
        days = range(self._calendar.day_of(window[-1]), self._calendar.day_of(window.start) - 1, -1)
        return [(self._calendar.start_ms(day), day) for day in days]

    def _make_legs(self, records: Sequence[RecordToMatch], stored: dict[str, _Stored], span: list[object]) -> list[Leg]:
        """Return the legs of records as a rebuilt database has them, or with stored digits that nothing contradicts."""
        answers = self._maker.look_up(records, self._source.look_up_numbers)
        numbers = [
            complete_number(called, record, self._moved.get((self._partner, record.place)), None, self._find_kept)
            for called, record in zip(answers, records, strict=True)
        ]
        legs = self._make(records, numbers)
        lacking = [leg for leg, called in zip(legs, numbers, strict=True) if lacks_number(leg, called, self._moved)]
        billed = self._billed.find(self._partner, lacking) if lacking and self._cut_off else {}
        self._maker.restore_billed(lacking, billed)
        doubtful = [
            index
            for index, (leg, called) in enumerate(zip(legs, answers, strict=True))
            if (not called.prefix or called.lrn == "" or called.is_unassigned)
            and (row := stored.get(leg.place)) is not None
            and row.billed != _Billed.of(leg)
            and (leg.place not in billed or self._calendar.day_of(leg.start_ms) in self._changed_days)
            and self._agrees_with_files(leg.place, row)
        ]
        if doubtful:
            query = f"SELECT place, dialled, lrn FROM book.ported WHERE {_IN_WINDOW}"
            ported = {place: PortedNumber(*rest) for place, *rest in self._account.tables.fetch_rows(query, span)}
            chosen = [(records[index], answers[index], stored[records[index].place]) for index in doubtful]
            numbers = [
                complete_number(called, record, _known_number(row), ported.get(record.place), self._find_kept)
                for record, called, row in chosen
            ]
            for index, leg in zip(doubtful, self._make([record for record, _, _ in chosen], numbers), strict=True):
                legs[index] = leg
                is_gone = (
                    answers[index].is_lost or answers[index] == UNKNOWN_NUMBER
                ) and leg.start_ms > self._resent_ms
                if (
                    is_gone
                    and leg.units is not None
                    and not (stored[leg.place].is_duplicate or self._has_file(leg.place))
                ):
                    self.lost[leg.place] = _name_call(leg.place, leg.start_ms)
            self.without_number += len(doubtful)
        for record, called, leg in zip(records, answers, legs, strict=True):
            if record.place not in self._amended and not _has_marked_route(record, called, leg):
                self.rerouted[leg.place] = _name_call(leg.place, leg.start_ms)
        return legs

    def _make(self, records: Sequence[RecordToMatch], numbers: Sequence[HashedCalledNumber]) -> list[Leg]:
        if (made := self._maker.make(records, numbers)).unreadable:
            raise damaged(self._journal.rates.path)
        return made.legs

    @cached_property
    def _resent_ms(self) -> int:
        """A CDR that was resent through another source is a duplicate, and does not bring its number back."""
        log = log_of_account(self._journal.path.parent)
        return 0 if log is None else log.read().resent_ms

    def _has_file(self, place: str) -> bool:
        return place in self._kept or (self._partner, place) in self._moved

    def _agrees_with_files(self, place: str, row: _Stored) -> bool:
        """Return whether a stored leg has the digits that an erasure or the move of the account has kept, if any."""
        if (kept := self._kept.get(place)) is not None:
            return (row.prefix, row.billed.product) == (kept.known.prefix, kept.known.product)
        moved = self._moved.get((self._partner, place))
        return moved is None or row.prefix.startswith(moved.prefix)

    @cached_property
    def _kept(self) -> dict[str, KeptNumber]:
        return read_kept_numbers(self._journal)

    def _find_kept(self, record: RecordToMatch) -> KeptNumber | None:
        return self._kept.get(record.place)

    @cached_property
    def _billed(self) -> BilledPrices:
        import duckdb

        db = self._stack.enter_context(duckdb.connect(config={"threads": 1, "temp_directory": ""}))
        return BilledPrices(self._account.members[self._account.own], lambda _: self._journal, db)

    def _add(self, day: int, is_incoming: bool, currency: str, sums: Iterable[int]) -> None:
        for name, value in zip(("calls", "seconds", "amount"), sums, strict=True):
            self._totals[day, is_incoming, currency, name] += value

    def _compare_totals(self, days: set[int]) -> None:
        """Compare the sums from which the statement's lines are made. The database stores those of past days."""
        own = self._account.own
        for group in self._account.books.groups:
            if group.day in days:
                sums = group.counted(Basis(own))
                self._add(
                    group.day, group.charged_by == own, group.currency, (-sums.calls, -sums.seconds, -sums.amount)
                )
        for day in sorted({key[0] for key, rest in self._totals.items() if rest}):
            self._note(f"the totals of {format_day(day)} are not those of its calls")

    def _note_call(self, place: str, start_ms: int, problem: str) -> None:
        self._note(f"{_name_call(place, start_ms)} {problem}")

    def _note(self, difference: str) -> None:
        self.count += 1
        if len(self.differences) < NAMED_MAX:
            self.differences.append(difference)


def _name_call(place: str, start_ms: int) -> str:
    return f"the call at {format_utc(start_ms)} UTC (record {record_id(place)})"


def _has_marked_route(record: RecordToMatch, called: HashedCalledNumber, leg: Leg) -> bool:
    """Return False if a leg is priced by another route than its record commits to."""
    if (mark := read_mark(record.announced_key)) is None or leg.units is None or leg.answer_ms is None:
        return True
    has_route = bool(called.prefix) and not called.is_unassigned
    is_ported_alike = not has_route or (called.lrn is None) == (mark.lrn == NOT_PORTED)
    return is_ported_alike and mark.route == mark_route(leg.direction, leg.product or "")


def _known_number(row: _Stored) -> KnownNumber:
    return KnownNumber(row.prefix, row.billed.direction, row.trunk, None, row.billed.product)


def _has_digits_of(leg: Leg, stored: str) -> bool:
    """Return whether both are the beginning of one number. How many digits are kept depends on the rates so far."""
    return not leg.prefix or (bool(stored) and (leg.prefix.startswith(stored) or stored.startswith(leg.prefix)))


def _describe(expected: _Billed | None, found: _Billed | None) -> str:
    if expected is None or found is None:
        return "is missing" if found is None else "must not be billed"
    names = [name for name, one, other in zip(_Billed._fields, expected, found, strict=True) if one != other]
    return f"has another {', '.join(names).replace('_', ' ')}"
