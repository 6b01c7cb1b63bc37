"""Prices legs by the terms of their accounts, and rebuilds those of records that are read from the chain.

Source: docs/adr/0061.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.legs.called_numbers import HashedCalledNumber, LookUpNumbers
from ledgerd.carrier.billing.legs.leg import Leg
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.legs.pricing import NumberToRate, price_legs
from ledgerd.carrier.billing.legs.shifted_times import ShiftedTimes
from ledgerd.carrier.billing.terms.partner_terms import Amendment, PartnerTerms
from ledgerd.pairs.tolerances import DUPLICATE_MS
from ledgerd.rating.schedule.database import KeptConnection
from ledgerd.rating.schedule.kept_rates import KeptRates
from ledgerd.rating.schedule.rates import Tariff
from ledgerd.rating.schedule.tariff_rates import TariffRates

KEPT_CONNECTIONS_MAX: Final = 256
"""Each takes a file descriptor. The schedules of further partners are opened for each batch."""


class BilledCall(NamedTuple):
    """A call as a closed statement has it."""

    direction: str
    seconds: int
    units: int | None
    destination: str
    is_before_move: bool
    """Whether it was billed on the former chain of its account."""


@dataclass(slots=True)
class MadeLegs:
    """The legs of some records, in their order."""

    legs: list[Leg]
    unreadable: set[str] = field(default_factory=set)
    """The partners whose rates are damaged, so that their legs have no price."""


class LegMaker:
    """Makes legs by the terms of all own accounts at one moment. Any thread can use it."""

    def __init__(self, terms: Sequence[PartnerTerms] = ()) -> None:
        self._terms = {(each.partner, each.agreement): each for each in terms}
        self._schedules = {each.partner: each.schedule for each in terms if each.schedule is not None}
        self._amendments = {each.partner: each.amendments for each in terms if each.amendments}
        self._digits = dict(sorted((each.partner, each.digits) for each in terms if each.currency))
        self._digits_needed: dict[tuple[str, int], int] = {}
        self._rates: dict[Tariff, TariffRates] = {}
        self._kept_rates = KeptRates()
        self._connections: dict[Path, KeptConnection] = {}
        self.shifts = ShiftedTimes(terms)

    def has_rates(self, partner: str) -> bool:
        """Return whether the rate schedule of a partner could be read."""
        return partner in self._schedules

    def digits_of(self, partner: str, agreement: int) -> int:
        """Return how many digits of a called number may be needed to price it."""
        if (digits := self._digits_needed.get((partner, agreement))) is None:
            digits = self._digits_needed[partner, agreement] = self._terms_to_look_up(partner, agreement).digits
        return digits

    def _terms_to_look_up(self, partner: str, agreement: int) -> PartnerTerms:
        terms = self._terms.get((partner, agreement)) or PartnerTerms(partner, agreement)
        # Without a partner's clock, the hashes of other minutes only serve to find duplicates.
        return replace(terms, least_digits=self._digits.get(partner, 0), clock_tolerance_ms=DUPLICATE_MS)

    def look_up(self, records: Sequence[RecordToMatch], look_up_numbers: LookUpNumbers) -> list[HashedCalledNumber]:
        """Return the route and number of each record. Raises LedgerError."""
        groups = defaultdict[tuple[str, int, int], list[int]](list)
        # The hashes of a number are those of the recorded minute.
        records = [record._replace(start_ms=record.recorded_ms) if record.shift_ms else record for record in records]
        for index, record in enumerate(records):
            groups[record.partner, record.agreement, record.key_number].append(index)
        numbers: dict[int, HashedCalledNumber] = {}
        for (partner, agreement, _), indexes in groups.items():
            terms = self._terms_to_look_up(partner, agreement)
            numbers |= zip(indexes, look_up_numbers(terms, [records[index] for index in indexes]), strict=True)
        return [numbers[index] for index in range(len(records))]

    def make(self, records: Sequence[RecordToMatch], numbers: Sequence[HashedCalledNumber]) -> MadeLegs:
        """Return the corrected and priced leg of each record."""
        legs = list(map(self._describe, records, numbers, strict=True))
        to_rate = [NumberToRate(called.prefix, called.shown_digits, called.lrn) for called in numbers]
        return MadeLegs(legs, self.price(list(zip(legs, to_rate, strict=True))))

    def read_copy(self, path: Path, copy: KeptConnection) -> None:
        """Use a copy in place of a schedule's file, before the first of its calls is priced."""
        self._connections[path] = copy

    def price(
        self, calls: Sequence[tuple[Leg, NumberToRate]], on_problem: Callable[[Leg, str], object] | None = None
    ) -> set[str]:
        """Give legs their prefixes and prices; return the partners whose rates are damaged.

        on_problem: is called, in place of a warning, with a leg of each tariff that has an unusable rate, and why.
        """
        by_tariff = defaultdict[tuple[str, str, str], list[tuple[Leg, NumberToRate]]](list)
        unreadable = set[str]()
        for call in calls:
            leg = call[0]
            by_tariff[leg.partner, leg.direction, leg.product or ""].append(call)
        for tariff, own in zip(map(Tariff._make, by_tariff), by_tariff.values(), strict=True):
            try:
                problem = self._price(tariff, own)
            except StoreError as error:
                unreadable.add(tariff.partner)
                problem = error.sentence()
            if problem:
                (on_problem or warn_of_missing_prices)(own[0][0], problem)
        return unreadable

    def _price(self, tariff: Tariff, calls: Sequence[tuple[Leg, NumberToRate]]) -> str:
        if (schedule := self._schedules.get(tariff.partner)) is not None:
            if tariff not in self._rates:
                self._rates[tariff] = schedule.rates(tariff, self._connection_to(schedule.path))
            return price_legs(self._rates[tariff], calls, self._kept_rates)
        for leg, number in calls:
            leg.prefix = number.digits[: number.shown_digits] or None
        return ""

    def _connection_to(self, path: Path) -> KeptConnection | None:
        if path not in self._connections and len(self._connections) < KEPT_CONNECTIONS_MAX:
            self._connections[path] = KeptConnection(path)
        return self._connections.get(path)

    def _describe(self, record: RecordToMatch, called: HashedCalledNumber) -> Leg:
        amendment = self._amendment_of(record) if self._amendments else None
        corrected_talk_ms = None if amendment is None else amendment.talk_ms
        direction, trunk = called.direction_and_trunk(record.leg, amendment.direction if amendment else "")
        return Leg(
            partner=record.partner,
            agreement=record.agreement,
            place=record.place,
            height=record.height if amendment is None else max(record.height, amendment.height),
            call_id=called.call_id,
            start_ms=record.start_ms,
            answer_ms=record.answer_ms,
            talk_ms=record.talk_ms,
            corrected_talk_ms=corrected_talk_ms,
            shift_ms=record.shift_ms,
            is_corrected=amendment is not None or record.shift_ms is not None,
            call_key=record.call_key,
            number_key=record.number_key,
            minutes=called.minutes,
            transit_key=called.transit_key_for(record),
            direction=direction,
            trunk=trunk,
            product=called.product or None,
            origin=record.origin,
            currency=self.currency_of(record.partner, record.agreement, direction),
            quality_scale=record.mos_scale,
            facts=called.facts_for(record, corrected_talk_ms=corrected_talk_ms),
        )

    def _amendment_of(self, record: RecordToMatch) -> Amendment | None:
        amendment = self._amendments.get(record.partner, {}).get((True, record.place))
        return amendment if amendment is not None and record.recorded_ms // DAY_MS in amendment.days else None

    def currency_of(self, partner: str, agreement: int, direction: str) -> str | None:
        """Return the currency of a leg; None if its terms are unknown."""
        terms = self._terms.get((partner, agreement))
        return None if terms is None else terms.currency_of(direction)

    def restore_billed(self, legs: Sequence[Leg], billed: Mapping[str, BilledCall]) -> None:
        """Give legs without a called number the direction and price with which they were billed. billed: by place."""
        for leg in legs:
            if (call := billed.get(leg.place)) is None or (call.is_before_move and leg.prefix):
                continue
            amendment = self._amendments.get(leg.partner, {}).get((True, leg.place))
            leg.direction = (amendment and amendment.direction) or call.direction
            leg.currency = self.currency_of(leg.partner, leg.agreement, leg.direction)
            is_as_billed = (leg.direction, leg.billed_seconds) == (call.direction, call.seconds)
            if is_as_billed and leg.billed_answer_ms is not None:
                leg.units = call.units
                leg.destination = call.destination


def warn_of_missing_prices(leg: Leg, problem: str) -> None:
    """Log why a leg and others of its account have no price."""
    get_log("ledger-settle").warning(
        "calls without prices", member_id=leg.partner, agreement=leg.agreement, why=problem
    )
