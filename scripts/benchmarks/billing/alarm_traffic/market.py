"""A wholesale carrier's customers, suppliers and destinations, and their ordinary calls.

Nothing in this package imports the detectors, or knows their thresholds. Times are seconds since the first midnight.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from random import Random
from typing import Final, NamedTuple

HOUR_S: Final = 3_600
DAY_S: Final = 86_400
SUPPLIERS: Final = ("north", "east", "south", "west")
COST_SHARE: Final = 0.8
"""What a supplier charges, of the price that a customer pays."""
NUMBER_DIGITS: Final = 7
"""After the prefix."""


class Destination(NamedTuple):
    """A row of every rate deck, with its price in EUR a minute."""

    name: str
    prefix: str
    price: float


MAIN: Final = (
    Destination("Germany mobile", "49171", 0.03),
    Destination("France", "3314", 0.008),
    Destination("Turkey mobile", "90532", 0.11),
    Destination("India mobile", "91981", 0.015),
    Destination("Nigeria mobile", "234803", 0.09),
    Destination("Pakistan mobile", "92300", 0.05),
)
"""Most calls go here."""
MIDDLE: Final = (
    Destination("Latvia mobile", "3712", 0.22),
    Destination("Albania mobile", "35569", 0.27),
    Destination("Serbia mobile", "38164", 0.19),
    Destination("Morocco mobile", "21261", 0.31),
    Destination("Kenya mobile", "25472", 0.14),
    Destination("Ghana mobile", "23324", 0.17),
)
COSTLY: Final = (
    Destination("Somalia", "25261", 0.6),
    Destination("Cuba", "535", 0.75),
    Destination("Guinea", "22462", 0.48),
    Destination("Tunisia mobile", "2169", 0.66),
    Destination("Papua New Guinea", "6757", 0.95),
    Destination("Maldives", "960", 1.3),
)
DESTINATIONS: Final = MAIN + MIDDLE + COSTLY
DAY_SHAPES: Final = {
    "office": (1, 1, 1, 1, 1, 2, 6, 25, 70, 100, 100, 90, 65, 85, 95, 90, 70, 40, 15, 8, 4, 2, 1, 1),
    "homes": (15, 8, 4, 3, 3, 5, 12, 25, 40, 50, 55, 55, 55, 55, 55, 60, 70, 85, 100, 100, 90, 70, 45, 25),
    "carrier": (45, 40, 35, 35, 40, 45, 55, 70, 85, 95, 100, 100, 95, 95, 100, 100, 100, 95, 90, 85, 80, 70, 60, 50),
}
WEEKEND_SHARES: Final = {"office": 0.15, "homes": 1.2, "carrier": 0.8}
FAILURES: Final = (486, 487, 487, 487, 480, 480, 404, 503)
"""The responses to ordinary calls that are not answered."""


class Call(NamedTuple):
    """A customer's call. ``refused_by`` is a supplier that was tried first."""

    start_s: float
    customer: str
    supplier: str
    destination: Destination
    called: str
    ring_s: float
    talk_s: int
    sip_code: int
    refused_by: str = ""


@dataclass(frozen=True)
class Customer:
    """The habits of a customer. Its callees answer ``answer_factor`` times as often as those of others."""

    name: str
    daily_calls: float
    shape: str
    shift_h: int
    noise: float
    answer_factor: float
    talk_s: float
    weights: dict[Destination, float]


class Market:
    """Draws a carrier and its calls. ``size`` multiplies the ordinary traffic."""

    def __init__(self, seed: int, size: float) -> None:
        self.random, self._size = Random(seed), size  # noqa: S311 - must be repeatable
        draw = self.random
        self._first_weekday = draw.randrange(7)
        self.routes = {place: draw.sample(SUPPLIERS, 2) for place in DESTINATIONS}
        self._first_shares = {place: draw.uniform(0.5, 0.8) for place in DESTINATIONS}
        self.answer_ratios = {place: draw.uniform(0.4, 0.62) for place in MAIN}
        self.answer_ratios |= {place: draw.uniform(0.25, 0.55) for place in MIDDLE + COSTLY}
        self._route_factors = {(place, name): draw.uniform(0.9, 1.1) for place in DESTINATIONS for name in SUPPLIERS}

    def draw_customer(self, name: str) -> Customer:
        """Return a customer that calls most main destinations, and now and then a few others."""
        draw = self.random
        weights = {place: draw.uniform(0.3, 1) for place in draw.sample(MAIN, draw.randint(4, 6))}
        weights |= {place: draw.uniform(0.02, 0.25) for place in draw.sample(MIDDLE, 2)}
        weights |= {draw.choice(COSTLY): draw.uniform(0.005, 0.06)}
        return Customer(
            name=name,
            daily_calls=self._size * 60 * 15 ** draw.random(),
            shape=draw.choice(list(DAY_SHAPES)),
            shift_h=draw.randint(-2, 2),
            noise=draw.uniform(0.1, 0.35),
            answer_factor=draw.uniform(0.8, 1.2),
            talk_s=draw.uniform(80, 300),
            weights=weights,
        )

    def ordinary_calls(self, customer: Customer, from_s: float, until_s: float, factor: float = 1) -> Iterator[Call]:
        """Yield a customer's calls. Their number varies from day to day and from hour to hour."""
        draw, shape = self.random, DAY_SHAPES[customer.shape]
        places, weights = list(customer.weights), list(customer.weights.values())
        for day in range(int(from_s // DAY_S), math.ceil(until_s / DAY_S)):
            is_weekend = (self._first_weekday + day) % 7 >= 5
            calls = factor * customer.daily_calls * draw.lognormvariate(0, customer.noise / 2)
            calls *= WEEKEND_SHARES[customer.shape] if is_weekend else 1
            for hour in range(24):
                hourly = calls * shape[(hour + customer.shift_h) % 24] / sum(shape)
                hour_s = day * DAY_S + hour * HOUR_S
                for start_s in self.arrivals(hour_s, hour_s + HOUR_S, hourly * draw.lognormvariate(0, customer.noise)):
                    if from_s <= start_s < until_s:
                        yield self.ordinary_call(customer, draw.choices(places, weights)[0], start_s)

    def ordinary_call(self, customer: Customer, place: Destination, start_s: float) -> Call:
        """Return a call of a person to any number of a destination."""
        return self.call(
            customer.name,
            place,
            start_s,
            answer_ratio=self.answer_ratios[place] * customer.answer_factor,
            talk_s=min(customer.talk_s * self.random.lognormvariate(-0.6, 1.1), 2 * HOUR_S),
        )

    def call(
        self, customer: str, place: Destination, start_s: float, *, answer_ratio: float, talk_s: float, called: str = ""
    ) -> Call:
        """Return a call over one of the destination's suppliers, by default to any number."""
        draw = self.random
        supplier = self.routes[place][draw.random() > self._first_shares[place]]
        is_answered = draw.random() < answer_ratio * (self._route_factors[place, supplier] if answer_ratio < 0.8 else 1)
        return Call(
            start_s=start_s,
            customer=customer,
            supplier=supplier,
            destination=place,
            called=called or self.number(place),
            ring_s=draw.uniform(4, 22) if is_answered else draw.uniform(3, 40),
            talk_s=math.ceil(talk_s) if is_answered else 0,
            sip_code=200 if is_answered else draw.choice(FAILURES),
        )

    def number(self, place: Destination) -> str:
        """Return any number of a destination."""
        return f"{place.prefix}{self.random.randrange(10**NUMBER_DIGITS):0{NUMBER_DIGITS}}"

    def arrivals(self, from_s: float, until_s: float, hourly: float) -> Iterator[float]:
        """Yield the times of independent calls."""
        while (from_s := from_s + self.random.expovariate(hourly / HOUR_S)) < until_s:
            yield from_s
