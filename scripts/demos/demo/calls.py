"""A day of made-up calls between two carriers, as each of them recorded it; in some of them they differ."""

import math
import random
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from decimal import ROUND_HALF_UP, Decimal
from typing import Final, NamedTuple

from ledger.util.time_units import HOUR_MS

NAMES: Final = ("alpha", "beta")
COUNTRIES: Final = ("the United Kingdom", "France")
"""Where the customers of each carrier are."""
NUMBERS: Final = (
    (range(442_079_460_000, 442_079_461_000), range(447_700_900_000, 447_700_901_000)),
    (range(33_199_000_000, 33_199_010_000), range(33_639_980_000, 33_639_990_000)),
)
"""Of each carrier, landline and mobile: ranges for fiction, of which nobody has a number."""
PRICES: Final = (
    (("44", "UK landline", "0.0070"), ("447", "UK mobile", "0.0280")),
    (("33", "France landline", "0.0090"), ("336", "France mobile", "0.0350")),
)
"""What each carrier charges for a minute to its customers."""
ADDRESSES: Final = ("192.0.2.10", "198.51.100.10")
"""From which each carrier hands calls to the other."""
OWN_ADDRESS: Final = "10.0.0.5"
"""Where each carrier's own customers are."""
CENT: Final = Decimal("0.01")
CALL_UNIT: Final = Decimal("0.0001")
ANSWERED: Final = 0.65
LOST_END_MS: Final = 1_800_000
"""A call whose end got lost goes on until somebody's timer ends it."""
COMMON_IDS: Final = 0.7
"""Share of the calls that keep their Call-ID on the way; border controllers give the others a new one."""
CLOCKS_MS: Final = 2_400
"""By which the second carrier's clock is ahead."""


class Kind(NamedTuple):
    """One way in which two carriers have a call differently."""

    text: str
    outcome: str
    """What the first carrier's ``ledger-settle`` calls it."""
    why: str | None
    per_thousand: int


TALK: Final = Kind("beta missed the end of the call", "differs", "talk", 12)
ANSWER: Final = Kind("alpha recorded it as unanswered", "differs", "answered", 5)
NUMBER: Final = Kind("the called numbers differ", "differs", "called number", 4)
ONLY_ALPHA: Final = Kind("beta has no record of it", "only-ours", None, 6)
ONLY_BETA: Final = Kind("alpha has no record of it", "only-theirs", None, 5)
TWICE: Final = Kind("beta recorded it twice", "duplicate", None, 3)
KINDS: Final = (TALK, ANSWER, NUMBER, ONLY_ALPHA, ONLY_BETA, TWICE)


@dataclass(frozen=True)
class Call:
    """A call as one carrier has it."""

    caller: int
    """Whose customer calls: the place of the carrier."""
    setup_ms: int
    ring_ms: int
    talk_ms: int | None
    """None: not answered."""
    called: str
    call_id: str

    def document(self, side: int, proxy: str) -> dict[str, str]:
        """Return what a proxy of one of the carriers writes of it."""
        answer_ms = self.setup_ms + self.ring_ms
        is_outgoing = side == self.caller
        return {
            "setup_time": _seconds(self.setup_ms),
            "start_time": _seconds(self.setup_ms if self.talk_ms is None else answer_ms),
            "end_time": _seconds(answer_ms + (self.talk_ms or 0)),
            "sip_code": "486" if self.talk_ms is None else "200",
            "call_id": self.call_id,
            "from_tag": proxy,
            "to": f"sip:+{self.called}@{NAMES[1 - self.caller]}.example",
            "src_ip": OWN_ADDRESS if is_outgoing else ADDRESSES[self.caller],
            "dst_ip": ADDRESSES[1 - side] if is_outgoing else OWN_ADDRESS,
        }


@dataclass
class Day:
    """What both carriers have, and in how many calls they differ."""

    documents: tuple[list[dict[str, str]], list[dict[str, str]]] = field(default_factory=lambda: ([], []))
    handed: Counter[int] = field(default_factory=Counter)
    """Calls from the customers of each carrier."""
    kinds: Counter[Kind] = field(default_factory=Counter)
    charges: list[Decimal] = field(default_factory=lambda: [Decimal(0), Decimal(0)])
    """What the calls from the customers of each carrier cost, by beta's records."""
    overcharge: Decimal = Decimal(0)
    """The part of that for calls whose end beta missed."""

    def owed_to_alpha(self) -> Decimal:
        """Return the balance by beta's records, once beta has credited its overcharge."""
        cost, revenue, credit = (each.quantize(CENT, ROUND_HALF_UP) for each in (*self.charges, self.overcharge))
        return revenue - cost + credit


def price_of(call: Call) -> Decimal:
    """Return the price of a call: each second that has begun, at the rate of the longest matching prefix."""
    _, _, rate = max(row for row in PRICES[1 - call.caller] if call.called.startswith(row[0]))
    return (Decimal(rate) * math.ceil((call.talk_ms or 0) / 1_000) / 60).quantize(CALL_UNIT, ROUND_HALF_UP)


def make_day(midnight_ms: int, count: int) -> Day:
    """Return a day of so many calls; the same ones for every day."""
    chance, day = random.Random(count), Day()  # noqa: S311 - calls, not secrets
    fates = _fates(count, chance)
    for number, kind in enumerate(fates):
        setup_ms = midnight_ms + HOUR_MS + number * 20 * HOUR_MS // count
        # What beta charges for too long is alpha's to object to.
        caller = 0 if kind is TALK else chance.randrange(2)
        call = _make_call(chance, caller, setup_ms, must_talk=kind is not None)
        day.handed[caller] += 1
        recorded = _as_recorded(call, kind, chance)
        for billed in recorded[1][:1]:
            day.charges[caller] += price_of(billed)
            if kind is TALK:
                day.overcharge += price_of(billed) - price_of(call)
        for side, calls in enumerate(recorded):
            day.documents[side].extend(one.document(side, f"proxy-{proxy}") for proxy, one in enumerate(calls, 1))
        if kind is not None:
            day.kinds[kind] += 1
    return day


def _fates(count: int, chance: random.Random) -> list[Kind | None]:
    """Return of each call in which way it differs; there is at least one of each kind."""
    found: list[Kind | None] = [kind for kind in KINDS for _ in range(max(1, count * kind.per_thousand // 1_000))]
    found += [None] * (count - len(found))
    chance.shuffle(found)
    return found


def _make_call(chance: random.Random, caller: int, setup_ms: int, *, must_talk: bool) -> Call:
    is_answered = must_talk or chance.random() < ANSWERED
    talk_ms = 5_000 + int(chance.expovariate(1 / 150_000)) if is_answered else None
    call_id = f"{chance.getrandbits(64):016x}@{NAMES[caller]}.example"
    return Call(caller, setup_ms, chance.randrange(1_000, 15_000), talk_ms, _number(chance, 1 - caller), call_id)


def _number(chance: random.Random, carrier: int) -> str:
    return str(chance.choice(chance.choice(NUMBERS[carrier])))


def _as_recorded(call: Call, kind: Kind | None, chance: random.Random) -> tuple[Sequence[Call], Sequence[Call]]:
    """Return the records that either carrier has of a call."""
    theirs = replace(call, setup_ms=call.setup_ms + CLOCKS_MS + chance.randrange(-200, 200))
    if kind is None and chance.random() > COMMON_IDS:
        theirs = replace(theirs, call_id=f"{chance.getrandbits(64):016x}@border.example")
    if kind is TALK:
        theirs = replace(theirs, talk_ms=(call.talk_ms or 0) + LOST_END_MS)
    elif kind is NUMBER:
        theirs = replace(theirs, called=_other_number(chance, call))
    elif kind is ANSWER:
        call = replace(call, talk_ms=None)
    ours = [] if kind is ONLY_BETA else [call]
    return ours, [] if kind is ONLY_ALPHA else [theirs] * (2 if kind is TWICE else 1)


def _other_number(chance: random.Random, call: Call) -> str:
    while (number := _number(chance, 1 - call.caller)) == call.called:
        pass
    return number


def _seconds(time_ms: int) -> str:
    return f"{time_ms / 1000:.3f}"


def price_list(carrier: int) -> str:
    """Return what a carrier charges, as CSV."""
    rows = "".join(f"{prefix},{name},{rate},1,EUR\n" for prefix, name, rate in PRICES[carrier])
    return f"prefix,destination,rate,increment,currency\n{rows}"
