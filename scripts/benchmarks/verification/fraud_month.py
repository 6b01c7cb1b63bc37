"""A made-up month of a carrier's outgoing calls, with attacks whose every call is known. Nothing of it is recorded.

The carrier is British: households, offices, call centres. Some of what honest people do looks like fraud: a vote on
television, New Year's Eve, news from abroad, a campaign in a country that was never called, a new conference number.
"""

import math
import random
from collections.abc import Iterator
from typing import NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS

START_MS = 1_796_601_600_000
"""Monday, 2026-12-07."""
DAYS = 28
LEARNING_DAYS = 7
"""Before the first attack."""
NEIGHBOURS = ("33", "49", "34", "39", "353", "31", "48", "1212", "1415", "61", "91", "92", "40", "90", "27")
DEAR = ("252", "239", "675", "53", "1473", "1876", "371", "216", "224", "960", "678", "682", "881", "235", "257")
"""Where an attack earns most."""
ROUTES_FALSE = ("92", "91", "90")


class Call(NamedTuple):
    """One attempt."""

    begin_ms: int
    caller: str
    callee: str
    ring_ms: int
    talk_ms: int
    """0: not answered."""
    attack: int
    """Which attack it is part of; -1: none."""


class Attack(NamedTuple):
    """What was done, and when."""

    kind: str
    begin_ms: int
    """Of the first call that harms, not of a test."""
    end_ms: int
    size: int


class Month:
    """All calls in order, and the attacks among them."""

    def __init__(self, seed: int, *, scale: float = 1.0) -> None:
        """scale: how many customers there are, of a few thousand."""
        self._draw = random.Random(seed)  # noqa: S311 - the same month for the same seed
        self._scale = scale
        self.attacks: list[Attack] = []
        self.calls: list[Call] = []
        self._households = [self._home() for _ in range(round(5_000 * scale))]
        self._offices = [self._home() for _ in range(round(350 * scale))]
        self._centres = [self._home() for _ in range(max(3, round(5 * scale)))]
        self._profiles = dict.fromkeys(self._offices, "office") | dict.fromkeys(self._centres, "centre")
        self._live()
        self._happen()
        self._attack()
        self.calls.sort()

    def profile_of(self, caller: str) -> str:
        """Return what kind of customer somebody is."""
        return self._profiles.get(caller, "household")

    # -- numbers -------------------------------------------------------------------------------------------------------

    def _home(self) -> str:
        return f"44{self._draw.choice((20, 121, 161, 113, 131))}{self._draw.randrange(10**7):07}"

    def _abroad(self, prefix: str) -> str:
        return f"{prefix}{self._draw.randrange(10 ** (11 - len(prefix))):0{11 - len(prefix)}}"

    def _block(self, prefix: str) -> str:
        """Return the beginning that 1,000 numbers have in common."""
        return self._abroad(prefix)[:-3]

    # -- honest people -------------------------------------------------------------------------------------------------

    def _live(self) -> None:
        draw = self._draw
        for caller in self._households:
            friends = [self._home() for _ in range(6)]
            family = (
                [self._abroad(draw.choice(NEIGHBOURS + DEAR[:6])) for _ in range(2)] if draw.random() < 0.15 else []
            )
            for at_ms in self._times(draw.uniform(0.5, 4), is_office=False):
                callee = draw.choice(family) if family and draw.random() < 0.12 else draw.choice(friends)
                if draw.random() < 0.1:
                    callee = self._home()
                self._call(at_ms, caller, callee, 0.68, 150)
        for caller in self._offices:
            partners = [draw.choice(NEIGHBOURS) for _ in range(draw.choice((0, 1, 1, 2)))]
            for at_ms in self._times(draw.uniform(8, 60), is_office=True):
                is_abroad = partners and draw.random() < 0.1
                callee = self._abroad(draw.choice(partners)) if is_abroad else self._home()
                self._call(at_ms, caller, callee, 0.72, 170)
        for place, caller in enumerate(self._centres):
            market = draw.choice(NEIGHBOURS) if place % 2 else ""
            for at_ms in self._times(draw.uniform(600, 1_200), is_office=True):
                self._call(at_ms, caller, self._abroad(market) if market else self._home(), 0.38, 80)

    def _times(self, per_day: float, *, is_office: bool) -> Iterator[int]:
        """Yield when somebody calls who does so as often, by the time of day and the day of the week."""
        draw = self._draw
        for day in range(DAYS):
            is_weekend, is_holiday = day % 7 >= 5, day in {18, 19, 25}
            factor = (0.04 if is_weekend or is_holiday else 1.0) if is_office else (1.3 if is_holiday else 1.0)
            for _ in range(self._poisson(per_day * factor)):
                hour = draw.gauss(13, 2.6) if is_office else draw.triangular(7, 23.5, 18.5)
                if draw.random() < 0.015:
                    hour = draw.uniform(0, 24)
                yield START_MS + day * DAY_MS + round(min(max(hour, 0), 23.99) * HOUR_MS)

    def _poisson(self, mean: float) -> int:
        if mean > 50:
            return max(0, round(self._draw.gauss(mean, math.sqrt(mean))))
        least, count, product = math.exp(-mean), 0, self._draw.random()
        while product > least:
            count += 1
            product *= self._draw.random()
        return count

    def _call(
        self,
        at_ms: int,
        caller: str,
        callee: str,
        answered: float,
        mean_s: float,
        attack: int = -1,
        spread: float = 1.1,
    ) -> None:
        draw = self._draw
        ring_ms = round(draw.uniform(2, 25) * 1000)
        talk_ms = 0
        if draw.random() < answered:
            talk_ms = max(1000, round(draw.lognormvariate(math.log(mean_s) - spread**2 / 2, spread) * 1000))
        self.calls.append(Call(at_ms, caller, callee, ring_ms, min(talk_ms, 6 * HOUR_MS), attack))

    # -- what looks like fraud and is none -----------------------------------------------------------------------------

    def _happen(self) -> None:
        draw, scale = self._draw, self._scale
        vote, at_ms = self._home(), self._at(12, 20.5)
        for _ in range(round(1_200 * scale)):
            self._call(at_ms + round(draw.expovariate(1 / 400) * 1000), draw.choice(self._households), vote, 0.9, 12)
        for _ in range(round(900 * scale)):
            at_ms = self._at(24, 23.4) + round(draw.gauss(45, 25) * MINUTE_MS)
            self._call(at_ms, draw.choice(self._households), self._abroad(draw.choice(NEIGHBOURS + DEAR[:6])), 0.5, 180)
        country = draw.choice(DEAR[:6])
        families = draw.sample(self._households, round(70 * scale))
        for _ in range(round(500 * scale)):
            at_ms = self._at(15, 5) + round(draw.expovariate(1 / 4) * HOUR_MS)
            self._call(at_ms, draw.choice(families), self._abroad(country), 0.3, 240)
        for first, market in ((9, "358"), (14, "81"), (22, "52")):
            caller = draw.choice(self._offices)
            for day in range(first, min(first + 5, DAYS)):
                for _ in range(round(draw.uniform(60, 250))):
                    self._call(self._at(day, draw.uniform(9, 17)), caller, self._abroad(market), 0.35, 110)
        bridge = self._abroad("46")
        for day in (10, 17, 24):
            for caller in draw.sample(self._offices, 9):
                self._call(self._at(day, 10) + draw.randrange(300) * 1000, caller, bridge, 0.99, 2_700, spread=0.2)
        for _ in range(round(25 * scale)):
            # Somebody abroad whose line is bad, or busy.
            caller, callee, at_ms = draw.choice(self._households), self._abroad(draw.choice(DEAR)), self._some_time()
            for place in range(draw.randrange(3, 12)):
                self._call(at_ms + place * draw.randrange(40, 200) * 1000, caller, callee, 0.35, 45)

    def _at(self, day: int, hour: float) -> int:
        return START_MS + day * DAY_MS + round(hour * HOUR_MS)

    def _some_time(self) -> int:
        return START_MS + self._draw.randrange(DAYS * DAY_MS)

    # -- fraud ---------------------------------------------------------------------------------------------------------

    def _attack(self) -> None:
        kinds = [self._hacked_exchange] * 12 + [self._few_long_calls] * 6 + [self._call_backs] * 6
        kinds += [self._cold_calls] * 4 + [self._false_answers] * 3
        for number, make in enumerate(kinds):
            day = self._draw.randrange(LEARNING_DAYS, DAYS - 2)
            make(number, day)

    def _note(self, kind: str, number: int, begin_ms: int) -> None:
        calls = [call for call in self.calls[-20_000:] if call.attack == number]
        harmful = [call for call in calls if call.begin_ms >= begin_ms]
        end_ms = max(call.begin_ms + call.ring_ms + call.talk_ms for call in harmful)
        self.attacks.append(Attack(kind, begin_ms, end_ms, len(harmful)))

    def _hacked_exchange(self, number: int, day: int) -> None:
        """Somebody else's calls by a company's exchange, many at once, to numbers that pay for being called."""
        draw, caller, country = self._draw, self._draw.choice(self._offices), self._draw.choice(DEAR)
        blocks = [self._block(country) for _ in range(draw.choice((1, 1, 2, 3)))]
        begin_ms = self._at(day, draw.choice((22, 23, 0, 1, 2, 3, 13)))
        for _ in range(draw.randrange(0, 5)):
            test_ms = begin_ms - round(draw.uniform(0.5, 30) * HOUR_MS)
            self._call(test_ms, caller, f"{draw.choice(blocks)}{draw.randrange(1000):03}", 0.9, 8, number, 0.3)
        lines, until_ms = draw.choice((3, 5, 10, 25)), begin_ms + round(draw.uniform(1, 9) * HOUR_MS)
        for _ in range(lines):
            at_ms = begin_ms + draw.randrange(10 * MINUTE_MS)
            while at_ms < until_ms:
                callee = f"{draw.choice(blocks)}{draw.randrange(1000):03}"
                self._call(at_ms, caller, callee, 0.93, draw.choice((240, 600, 1_500)), number, 0.25)
                at_ms += self.calls[-1].ring_ms + self.calls[-1].talk_ms + draw.randrange(5_000)
        self._note("hacked exchange", number, begin_ms)

    def _few_long_calls(self, number: int, day: int) -> None:
        """One or two lines, for a day or longer: below every threshold for calls."""
        draw, caller, block = self._draw, self._draw.choice(self._households), self._block(self._draw.choice(DEAR))
        begin_ms, lines = self._at(day, draw.uniform(0, 24)), draw.choice((1, 2))
        until_ms = min(begin_ms + round(draw.uniform(18, 60) * HOUR_MS), self._at(DAYS, 0))
        for _ in range(lines):
            at_ms = begin_ms
            while at_ms < until_ms:
                self._call(at_ms, caller, f"{block}{draw.randrange(1000):03}", 0.95, 2_700, number, 0.2)
                at_ms += self.calls[-1].ring_ms + self.calls[-1].talk_ms + draw.randrange(120_000)
        self._note("few long calls", number, begin_ms)

    def _call_backs(self, number: int, day: int) -> None:
        """Customers call back who found a missed call from abroad."""
        draw, block = self._draw, self._block(self._draw.choice(DEAR))
        begin_ms = self._at(day, draw.uniform(8, 20))
        for caller in draw.sample(self._households, round(draw.uniform(15, 150))):
            at_ms = begin_ms + round(draw.expovariate(1 / 3) * HOUR_MS)
            self._call(at_ms, caller, f"{block}{draw.randrange(3):03}", 0.95, 70, number, 0.7)
        self._note("call-backs", number, begin_ms)

    def _cold_calls(self, number: int, day: int) -> None:
        """Recorded voices by a stolen account, to everybody."""
        draw, caller = self._draw, self._draw.choice(self._households)
        begin_ms = self._at(day, draw.uniform(9, 19))
        for _ in range(round(draw.uniform(400, 2_500))):
            at_ms = begin_ms + draw.randrange(2 * HOUR_MS)
            self._call(at_ms, caller, self._home(), 0.25, 9, number, 0.5)
        self._note("recorded voices", number, begin_ms)

    def _false_answers(self, number: int, day: int) -> None:
        """A carrier on the way answers every call to a country itself, plays a ringing tone, and bills it."""
        draw, country = self._draw, ROUTES_FALSE[number % 3]
        begin_ms, end_ms = self._at(day, 0), self._at(min(day + 3, DAYS), 0)
        is_at_once = draw.random() < 0.6
        for place, call in enumerate(self.calls):
            if call.callee.startswith(country) and begin_ms <= call.begin_ms < end_ms and call.attack < 0:
                ring_ms = 1_500 if is_at_once else call.ring_ms
                talk_ms = call.talk_ms + call.ring_ms - ring_ms if call.talk_ms else draw.randrange(5_000, 30_000)
                self.calls[place] = call._replace(ring_ms=ring_ms, talk_ms=talk_ms, attack=number)
        harmed = [call for call in self.calls if call.attack == number]
        first_ms = min((call.begin_ms for call in harmed), default=begin_ms)
        self.attacks.append(Attack("false answers", first_ms, end_ms, len(harmed)))
