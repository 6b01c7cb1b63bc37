"""Incidents and innocent changes. Each function changes the calls of a ``Stage``, and returns what really happened.

The frauds follow public descriptions: revenue share fraud pumps calls into number ranges that pay the fraudster, its
careful form prefers middling prices and random durations, Wangiri provokes calls back, and false answer supervision
charges for calls that nobody answered.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final, Literal, NamedTuple

from benchmarks.billing.alarm_traffic.market import (
    COSTLY,
    DAY_S,
    HOUR_S,
    MAIN,
    MIDDLE,
    Call,
    Customer,
    Destination,
    Market,
)

EVENT_DAYS: Final = 3
Truth = Literal["fraud", "supplier", "innocent"]


class Event(NamedTuple):
    """What happened. ``partner`` is the customer or supplier behind it, if there is one."""

    truth: Truth
    partner: str
    destinations: tuple[str, ...]
    from_s: float
    until_s: float
    name: str = ""


@dataclass
class Stage:
    """The calls so far. No two events share a customer, or a main destination on one day.

    Attributes:
        from_s: the midnight after the history.
        unused: the customers that have no event yet.
        route_days: likewise, the main destinations with a midnight.
        file_delays_s: the customers whose CDRs come in a daily file, and how long after midnight.
    """

    market: Market
    from_s: int
    calls: list[Call]
    unused: list[Customer]
    route_days: list[tuple[Destination, int]]
    file_delays_s: dict[str, float] = field(default_factory=dict)

    @property
    def until_s(self) -> int:
        """The end of all traffic."""
        return self.from_s + EVENT_DAYS * DAY_S

    def draw_span(
        self, first_hours: tuple[float, float], hours: tuple[float, float], midnight_s: int = 0
    ) -> tuple[float, float]:
        """Return a start and an end, by default on one of the first two days."""
        draw = self.market.random
        from_s = (midnight_s or self.from_s + DAY_S * draw.randrange(2)) + HOUR_S * draw.uniform(*first_hours)
        return from_s, from_s + HOUR_S * draw.uniform(*hours)

    def draw_unknown(self, customer: Customer, places: tuple[Destination, ...]) -> Destination:
        """Return a destination that a customer has never called."""
        return self.market.random.choice([place for place in places if place not in customer.weights])

    def change(self, place: Destination, span: tuple[float, float], change: Callable[[Call], Call]) -> None:
        """Replace the calls to a destination."""
        self.calls = [
            change(call) if call.destination is place and span[0] <= call.start_s < span[1] else call
            for call in self.calls
        ]


def _pump(
    stage: Stage, customer: str, places: list[Destination], span: tuple[float, float], *, hourly: float, talk_s: float
) -> Event:
    """Add calls to a few ranges whose machines answer. Durations are fixed, capped or random."""
    market, draw = stage.market, stage.market.random
    digits, answer_ratio, spread = draw.randint(1, 4), draw.uniform(0.8, 1), draw.choice((0.01, 0.3, 0.7))
    ranges = [(place, market.number(place)[:-digits]) for place in places for _ in range(draw.randint(1, 3))]
    for start_s in market.arrivals(*span, hourly):
        place, first = draw.choice(ranges)
        called = f"{first}{draw.randrange(10**digits):0{digits}}"
        seconds = min(talk_s * draw.lognormvariate(-(spread**2) / 2, spread), HOUR_S)
        call = market.call(customer, place, start_s, answer_ratio=answer_ratio, talk_s=seconds, called=called)
        stage.calls.append(call._replace(ring_s=draw.uniform(1, 6)))
    return Event("fraud", customer, tuple(place.name for place in places), *span)


def _burst(stage: Stage, customer: str, place: Destination) -> Event:
    draw = stage.market.random
    span, talk_s = stage.draw_span((0, 22), (2, 5)), draw.uniform(300, 1_700)
    return _pump(stage, customer, [place], span, hourly=draw.uniform(6, 35) * HOUR_S / talk_s, talk_s=talk_s)


def revenue_share(stage: Stage) -> Event:
    """Keep 6 to 35 lines to a costly destination busy for some hours."""
    customer = stage.unused.pop()
    return _burst(stage, customer.name, stage.draw_unknown(customer, COSTLY))


def fraud_to_a_usual_destination(stage: Stage) -> Event:
    """Do so at a middling price, where the customer also has real calls."""
    customer = stage.unused.pop()
    return _burst(stage, customer.name, next(place for place in customer.weights if place in MIDDLE))


def fraud_of_a_new_customer(stage: Stage) -> Event:
    """Do so as a customer without any history."""
    return _burst(stage, "stranger", stage.market.random.choice(MIDDLE))


def fraud_in_a_daily_file(stage: Stage) -> Event:
    """Do so as a customer whose CDRs arrive on the next day."""
    event = revenue_share(stage)
    stage.file_delays_s[event.partner] = HOUR_S * stage.market.random.uniform(1, 9)
    return event


def hacked_pbx(stage: Stage) -> Event:
    """Use a few lines all night, for several destinations."""
    draw = stage.market.random
    span, talk_s = stage.draw_span((19, 24), (5, 10)), draw.uniform(240, 1_200)
    places, hourly = draw.sample(COSTLY + MIDDLE, draw.randint(3, 6)), draw.uniform(3, 10) * HOUR_S / talk_s
    return _pump(stage, stage.unused.pop().name, places, span, hourly=hourly, talk_s=talk_s)


def slow_fraud(stage: Stage) -> Event:
    """Begin with a trickle in the last days of the history, and grow to one or two lines."""
    draw, customer = stage.market.random, stage.unused.pop().name
    place, talk_s, days = draw.choice(MIDDLE), draw.uniform(200, 600), draw.randint(4, 7)
    from_s, hourly = stage.until_s - days * DAY_S, draw.uniform(1, 2) * HOUR_S / talk_s
    known = len(stage.calls)
    event = _pump(stage, customer, [place], (from_s, stage.until_s), hourly=hourly, talk_s=talk_s)
    stage.calls[known:] = [c for c in stage.calls[known:] if draw.random() < (c.start_s - from_s) / (days * DAY_S)]
    return event


def wangiri_calls_back(stage: Stage) -> Event:
    """Let a customer's subscribers return missed calls, and listen for a while."""
    draw, customer = stage.market.random, stage.unused.pop()
    place, span = stage.draw_unknown(customer, COSTLY), stage.draw_span((6, 18), (2, 5))
    return _pump(stage, customer.name, [place], span, hourly=draw.uniform(80, 300), talk_s=draw.uniform(25, 90))


def _faulty_route(stage: Stage) -> tuple[Destination, tuple[float, float], Event]:
    place, midnight_s = stage.route_days.pop()
    span = stage.draw_span((8, 14), (3, 8), midnight_s)
    return place, span, Event("supplier", stage.market.routes[place][0], (place.name,), *span)


def route_failure(stage: Stage) -> Event:
    """Let a supplier refuse nearly all calls to a destination. In half of the cases, the switch tries the other."""
    place, span, event = _faulty_route(stage)
    draw, other = stage.market.random, stage.market.routes[place][1]
    has_failover, share = draw.random() < 0.5, draw.uniform(0.85, 1)

    def refuse(call: Call) -> Call:
        if call.supplier != event.partner or draw.random() > share:
            return call
        if has_failover:
            return call._replace(supplier=other, refused_by=call.supplier)
        return call._replace(ring_s=0.3, talk_s=0, sip_code=503)

    stage.change(place, span, refuse)
    return event


def falling_asr(stage: Stage) -> Event:
    """Let a supplier lose about 7 in 10 answers, with responses that look ordinary."""
    place, span, event = _faulty_route(stage)
    draw = stage.market.random
    share = draw.uniform(0.62, 0.8)

    def lose(call: Call) -> Call:
        is_lost = call.supplier == event.partner and call.talk_s and draw.random() < share
        return call._replace(talk_s=0, sip_code=draw.choice((480, 487, 408))) if is_lost else call

    stage.change(place, span, lose)
    return event


def false_answers(stage: Stage) -> Event:
    """Let a supplier answer most calls that nobody took. Their callers soon hang up."""
    place, span, event = _faulty_route(stage)
    draw = stage.market.random
    share, longest_s = draw.uniform(0.55, 1), draw.randint(12, 45)

    def answer(call: Call) -> Call:
        if call.supplier != event.partner or call.talk_s or draw.random() > share:
            return call
        return call._replace(ring_s=draw.uniform(1, 5), talk_s=draw.randint(3, longest_s), sip_code=200)

    stage.change(place, span, answer)
    return event


def _dial(stage: Stage, *, answer_ratio: float, talk_s: float) -> Event:
    """Add a machine's calls to a main destination. In half of the cases, they all take one supplier."""
    market, draw, customer = stage.market, stage.market.random, stage.unused.pop().name
    place, midnight_s = stage.route_days.pop()
    span, supplier = stage.draw_span((8, 13), (3, 6), midnight_s), draw.choice(("", market.routes[place][0]))
    for start_s in market.arrivals(*span, draw.uniform(100, 400)):
        seconds = talk_s * draw.lognormvariate(-0.2, 0.6)
        call = market.call(customer, place, start_s, answer_ratio=answer_ratio, talk_s=seconds)
        stage.calls.append(call._replace(supplier=supplier or call.supplier))
    return Event("innocent", customer, (place.name,), *span)


def campaign(stage: Stage) -> Event:
    """Let a call centre ring a list of people, few of whom answer or listen."""
    draw = stage.market.random
    return _dial(stage, answer_ratio=draw.uniform(0.06, 0.22), talk_s=draw.uniform(15, 60))


def announcements(stage: Stage) -> Event:
    """Read codes or reminders to people who expect them."""
    draw = stage.market.random
    return _dial(stage, answer_ratio=draw.uniform(0.8, 0.92), talk_s=draw.uniform(10, 30))


def conference_bridge(stage: Stage) -> Event:
    """Let 30 to 120 people join each of a few meetings on one number."""
    market, draw, customer = stage.market, stage.market.random, stage.unused.pop().name
    place, midnight_s = stage.route_days.pop()
    span, called = stage.draw_span((8, 13), (2, 5), midnight_s), market.number(place)
    for meeting_s in range(int(span[0]), int(span[1]) - HOUR_S, 2 * HOUR_S):
        length_s = draw.uniform(1_500, HOUR_S)
        for _ in range(draw.randint(30, 120)):
            late_s = min(draw.expovariate(1 / 150), 900)
            seconds = (length_s - late_s) * min(1, draw.uniform(0.1, 4))
            call = market.call(customer, place, meeting_s + late_s, answer_ratio=0.99, talk_s=seconds, called=called)
            stage.calls.append(call._replace(ring_s=draw.uniform(1, 3)))
    return Event("innocent", customer, (place.name,), *span)


def new_destination(stage: Stage) -> Event:
    """Let a customer move its real traffic for a dearer destination to this carrier."""
    draw, customer = stage.market.random, stage.unused.pop()
    place, from_s = stage.draw_unknown(customer, MIDDLE + COSTLY), stage.draw_span((6, 16), (0, 0))[0]
    moved = replace(customer, weights={place: 1}, daily_calls=draw.uniform(250, 900))
    stage.calls += stage.market.ordinary_calls(moved, from_s, stage.until_s)
    return Event("innocent", customer.name, (place.name,), from_s, stage.until_s)


def new_customer(stage: Stage) -> Event:
    """Add a large customer with real traffic."""
    customer = replace(stage.market.draw_customer("newcomer"), daily_calls=stage.market.random.uniform(600, 1_500))
    from_s = stage.draw_span((6, 16), (0, 0))[0]
    stage.calls += stage.market.ordinary_calls(customer, from_s, stage.until_s)
    return Event("innocent", customer.name, (), from_s, stage.until_s)


def holiday(stage: Stage) -> Event:
    """Let a customer's subscribers ring their families abroad all day, and talk for longer."""
    draw, customer = stage.market.random, stage.unused.pop()
    place, span = next(place for place in customer.weights if place in MIDDLE), stage.draw_span((6, 8), (14, 16))
    families = replace(
        customer, weights={place: 1}, shape="homes", daily_calls=draw.uniform(300, 900), talk_s=1.6 * customer.talk_s
    )
    stage.calls += stage.market.ordinary_calls(families, *span)
    return Event("innocent", customer.name, (place.name,), *span)


def daily_files(stage: Stage) -> Event:
    """Let a customer's ordinary CDRs arrive on the next day."""
    customer = stage.unused.pop().name
    stage.file_delays_s[customer] = HOUR_S * stage.market.random.uniform(1, 9)
    return Event("innocent", customer, (), stage.from_s, stage.until_s)


def outage_at_the_destination(stage: Stage) -> Event:
    """Let the called network fail, whichever supplier is used."""
    place, midnight_s = stage.route_days.pop()
    span, draw = stage.draw_span((8, 14), (2, 5), midnight_s), stage.market.random
    share = draw.uniform(0.7, 0.95)
    stage.change(place, span, lambda call: call._replace(talk_s=0, sip_code=480) if draw.random() < share else call)
    return Event("innocent", "", (place.name,), *span)


OF_CUSTOMERS: Final = (
    *(revenue_share, fraud_to_a_usual_destination, fraud_of_a_new_customer, fraud_in_a_daily_file, hacked_pbx),
    *(slow_fraud, wangiri_calls_back),
    *(campaign, announcements, conference_bridge, new_destination, new_customer, holiday, daily_files),
)
OF_ROUTES: Final = (route_failure, falling_asr, falling_asr, false_answers, false_answers, outage_at_the_destination)
CUSTOMERS: Final = 16


def stage_events(seed: int, *, history_days: int, size: float) -> tuple[Stage, list[Event]]:
    """Return a carrier's calls in the order of their starts, and everything that happens in their last days."""
    market, from_s = Market(seed, size), history_days * DAY_S
    customers = [market.draw_customer(f"customer-{number}") for number in range(CUSTOMERS)]
    route_days = [(place, from_s + day * DAY_S) for place in MAIN for day in range(EVENT_DAYS)]
    market.random.shuffle(route_days)
    stage = Stage(market, from_s, [], customers, route_days)
    stage.calls = [call for customer in customers for call in market.ordinary_calls(customer, 0, stage.until_s)]
    events = [happen(stage)._replace(name=happen.__name__) for happen in OF_CUSTOMERS + OF_ROUTES]
    stage.calls.sort()
    return stage, events
