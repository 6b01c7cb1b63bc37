"""Compares what a statement would bill with legs that are made again from the chain, the vault and the rates.

A rebuilt database has exactly these legs, so rebuilding it removes any difference.

Source: docs/operate/settlement-service.md, "Before a statement is signed".
"""

from collections import Counter
from contextlib import ExitStack
from operator import attrgetter
from typing import Final

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.call_database import FILE_NAME
from ledgerd.carrier.billing.legs.duplicates import find_repeats_among
from ledgerd.carrier.billing.legs.leg import Leg
from ledgerd.carrier.billing.legs.leg_table import PLACE
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.postings.lines import count_calls
from ledgerd.carrier.billing.postings.views import Obstacle
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.chain_legs import EDGE_MS, Billed, ChainLegs, StoredLeg, name_call
from ledgerd.carrier.billing.statements.final_records import FinalRecords
from ledgerd.carrier.billing.statements.refusals import Obstructed
from ledgerd.rating.periods import Days, format_day
from ledgerd.rating.schedule.rates import INCOMING

NAMED_MAX: Final = 5
_REPAIR: Final = (
    f"Ask your operator to stop the service, delete settlement/{FILE_NAME} in the directory of your own chain, and "
    "start it again. The database is then rebuilt from the chain"
)
_ROUTE_REPAIR: Final = (
    "Ask your operator to restore the vault of your own chain from a backup. If you have changed these calls' trunk, "
    "apply it to earlier calls instead"
)


_DURATION: Final = "coalesce(corrected_talk_ms, recorded_talk_ms, 0)"
_STORED_LEGS: Final = f"""SELECT coalesce({PLACE}, ''), start_ms, start_ms + recorded_ring_ms, recorded_talk_ms,
        {_DURATION}, is_corrected IS TRUE, direction, coalesce(product, ''), coalesce(destination, ''),
        coalesce(currency, ''), CAST(price * 10000 AS BIGINT),
        outcome IS DISTINCT FROM 'matched', coalesce(prefix, ''), coalesce(trunk, '')
    FROM book.leg WHERE partner = ? AND start_ms >= ? AND start_ms < ?
        AND ({_DURATION} <> 0 OR price <> 0
            OR outcome = 'duplicate' AND (recorded_ring_ms IS NOT NULL OR recorded_talk_ms > 0))"""
"""Selects a leg's place, the fields of ``Billed``, and the other fields of ``StoredLeg``."""


def compare_with_chain(
    account: AccountState, journal: OwnJournal, source: FinalRecords, periods: list[Days]
) -> list[Obstacle]:
    """Raise Obstructed unless the calls of some periods, and of any closed day that has changed, follow from the chain.

    Returns an obstacle that a user may accept if the vault has lost numbers. Raises another LedgerError if the calls
    cannot be checked.
    """
    days = set[int]()
    for first_day, last_day in periods:
        days.update(range(first_day, last_day + 1))
    with ExitStack() as stack:
        chain_legs = ChainLegs(account, journal, source, stack)
        comparison = _Comparison(account, chain_legs)
        comparison.compare(days)
    if chain_legs.without_number:
        get_log("ledger-settle").warning(
            "destinations not compared", member_id=account.partner, calls=chain_legs.without_number
        )
    rerouted = chain_legs.rerouted
    if rerouted:
        text = f"the vault has another direction, product or LRN than the chain for {count_calls(len(rerouted))}"
        raise Obstructed([Obstacle("damaged", f"{text}, e.g. {min(rerouted.values())}", _ROUTE_REPAIR)])
    if comparison.differences:
        named = "; ".join(comparison.differences)
        if comparison.unnamed:
            named += f"; and {comparison.unnamed:,} more"
        raise Obstructed([Obstacle("damaged", f"the settlement database differs from the chain: {named}", _REPAIR)])
    lost = chain_legs.lost
    if not lost:
        return []
    # If it is accepted, the text is stored as a comment. A record's ID could pass for a telephone number there.
    text = f"the vault has lost the numbers of {count_calls(len(lost))}, so their prices cannot be checked"
    hint = (
        f"The first is {min(lost.values())}. Ask your operator to restore the vault of your own chain, or to send the "
        "CDRs of these calls again. You can also bill them at their stored prices, on the statement's page"
    )
    return [Obstacle("damaged", text, hint, "missing", str(len(lost)))]


class _Comparison:
    """Compares the stored legs of one account with those from the chain.

    Attributes:
        differences: the first few, in words.
        unnamed: how many more there are.
    """

    def __init__(self, account: AccountState, chain_legs: ChainLegs) -> None:
        self._account = account
        self._chain_legs = chain_legs
        self._calendar = chain_legs.calendar
        query = "SELECT day FROM book.dropped_day WHERE partner = ?"
        self._dropped_days = {day for (day,) in account.tables.fetch_rows(query, [account.partner])}
        self._excess = Counter[tuple[int, bool, str, str]]()
        """What the chain has beyond the stored sums, by day, whether we charge, currency and quantity."""
        self.differences: list[str] = []
        self.unnamed = 0

    def compare(self, billed_days: set[int]) -> None:
        """Compare some days, and the closed ones that have changed since the last statement."""
        days = billed_days | self._chain_legs.changed_days | self._chain_legs.find_late_days()
        # The records of earlier days can no longer be read.
        days = {day for day in days if day >= self._account.final_before_day}
        if not days:
            return
        boundaries = days | {day + 1 for day in days}
        if any(self._calendar.start_ms(day) != self._account.calendar.start_ms(day) for day in boundaries):
            self._note("the billing days have another time zone")
        for window, records in self._chain_legs.read_windows(days):
            self._compare_window(window, records)
        if not self.differences:
            self._compare_totals(days)

    def _compare_window(self, window: range, records: list[RecordToMatch]) -> None:
        stored_legs = self._read_stored_legs(window)
        records.sort(key=attrgetter("height"))
        legs = self._chain_legs.make(window, records, stored_legs)
        repeats = _find_repeats(legs, stored_legs)
        days = range(self._calendar.day_of(window.start), self._calendar.day_of(window.stop - 1) + 1)
        latest_days_first = [(day, self._calendar.start_ms(day)) for day in reversed(days)]
        closed_days = self._account.books.closed_by
        for leg in legs:
            stored = stored_legs.pop(leg.place, None)
            if leg.start_ms not in window:
                # It was read only to find repeats.
                continue
            day = next(day for day, start_ms in latest_days_first if start_ms <= leg.start_ms)
            expected = None if leg.place in repeats else Billed.of(leg)
            found = None if stored is None or stored.is_duplicate else stored.billed
            # The legs of old, closed days are dropped from the database on purpose.
            is_dropped = stored is None and leg.start_ms // DAY_MS in self._dropped_days and day in closed_days
            if found != expected and not is_dropped:
                self._note_call(leg.place, leg.start_ms, _describe(expected, found))
            elif found is not None and stored is not None and not _has_digits_of(leg, stored.prefix):
                self._note_call(leg.place, leg.start_ms, "has another destination")
            if expected is not None:
                totals = (1, leg.billed_seconds, leg.units or 0)
                self._add_excess(day, leg.direction == INCOMING, expected.currency, totals)
        # No leg from the chain has claimed the remaining ones.
        for place, stored in stored_legs.items():
            if stored.billed.start in window and not stored.is_duplicate:
                self._note_call(place, stored.billed.start, "has no such record on the chain")

    def _read_stored_legs(self, window: range) -> dict[str, StoredLeg]:
        """Return by place the stored legs in a window and at its edges."""
        parameters = [self._account.partner, window.start - EDGE_MS, window.stop + EDGE_MS]
        stored_legs: dict[str, StoredLeg] = {}
        for place, *fields, is_duplicate, prefix, trunk in self._account.tables.fetch_rows(_STORED_LEGS, parameters):
            billed = Billed._make(fields)
            if place in stored_legs and billed.start in window:
                self._note_call(place, billed.start, "is there twice")
            stored_legs[place] = StoredLeg(billed, is_duplicate, prefix, trunk)
        return stored_legs

    def _add_excess(self, day: int, is_incoming: bool, currency: str, totals: tuple[int, int, int]) -> None:
        for quantity, value in zip(("calls", "seconds", "amount"), totals, strict=True):
            self._excess[day, is_incoming, currency, quantity] += value

    def _compare_totals(self, days: set[int]) -> None:
        """Compare the sums from which the statement's lines are made. The database stores those of past days."""
        our_side = self._account.own
        for group in self._account.books.groups:
            if group.day in days:
                sums = group.counted(Basis(our_side))
                negated = (-sums.calls, -sums.seconds, -sums.amount)
                self._add_excess(group.day, group.charged_by == our_side, group.currency, negated)
        wrong_days = {day for (day, *_), excess in self._excess.items() if excess}
        for day in sorted(wrong_days):
            self._note(f"the totals of {format_day(day)} are not those of its calls")

    def _note_call(self, place: str, start_ms: int, problem: str) -> None:
        self._note(f"{name_call(place, start_ms)} {problem}")

    def _note(self, difference: str) -> None:
        if len(self.differences) < NAMED_MAX:
            self.differences.append(difference)
        else:
            self.unnamed += 1


def _find_repeats(legs: list[Leg], stored_legs: dict[str, StoredLeg]) -> set[str]:
    """Return the places of the legs that must not be billed, because they repeat another."""
    marked = {place for place, stored in stored_legs.items() if stored.is_duplicate}
    if marked:
        # Which of two repeats is billed depends on the order in which they were read, so follow the database's choice.
        legs = sorted(legs, key=lambda leg: leg.place in marked)
    repeats = find_repeats_among(legs)
    if repeats:
        # An unanswered leg counts as a repeat only if the database has it as one too.
        unanswered = {leg.place for leg in legs if leg.answer_ms is None}
        repeats -= unanswered - marked
    return repeats


def _has_digits_of(leg: Leg, stored_prefix: str) -> bool:
    """Return whether both are the beginning of one number. How many digits are kept depends on the rates so far."""
    if not leg.prefix:
        return True
    return bool(stored_prefix) and (leg.prefix.startswith(stored_prefix) or stored_prefix.startswith(leg.prefix))


def _describe(expected: Billed | None, found: Billed | None) -> str:
    if found is None:
        return "is missing"
    if expected is None:
        return "must not be billed"
    names = [name for name in Billed._fields if getattr(expected, name) != getattr(found, name)]
    return f"has another {', '.join(names).replace('_', ' ')}"
