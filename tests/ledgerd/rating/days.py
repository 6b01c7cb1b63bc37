"""Generates days of calls between two carriers, with each side's records and the expected differences."""

import csv
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import UTC, date, datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from pathlib import Path

MIDNIGHT_MS = 1_796_860_800_000
"""10 December 2026."""
DAY_MS = 86_400_000
YESTERDAY = datetime.now(UTC).date() - timedelta(days=1)
"""The same for all tests of a run, which may go on over midnight."""

PLACES = ("4420794{:05}", "4477009{:05}", "3312345{:04}", "1212555{:04}", "1876555{:04}", "919812{:06}")
PRICE_COLUMNS = (
    ("44", "0.0042", "0", 1, 1),
    ("4477", "0.0215", "0", 1, 1),
    ("1", "0.0031", "0", 6, 6),
    ("1876", "0.1890", "0.01", 60, 60),
    ("33", "0.0038", "0", 30, 6),
    ("91", "0.0104", "0.002", 1, 1),
)


@dataclass(frozen=True)
class Call:
    """A call as one side has it."""

    setup_ms: int
    answer_ms: int | None
    end_ms: int
    called: str
    call_id: str

    @property
    def seconds(self) -> int:
        return 0 if self.answer_ms is None else -(-(self.end_ms - self.answer_ms) // 1000)


@dataclass
class Day:
    """Both sides' calls and the truth about them."""

    ours: list[Call] = field(default_factory=list)
    theirs: list[Call] = field(default_factory=list)
    matched: int = 0
    differs: int = 0
    only_ours: int = 0
    only_theirs: int = 0
    duplicates_ours: int = 0
    duplicates_theirs: int = 0

    def truth(self) -> dict[str, object]:
        """Return what a summary must say."""
        ours, theirs = list(dict.fromkeys(self.ours)), list(dict.fromkeys(self.theirs))
        return {
            "matched": self.matched,
            "differs": self.differs,
            "only_ours": self.only_ours,
            "only_theirs": self.only_theirs,
            "duplicates_ours": self.duplicates_ours,
            "duplicates_theirs": self.duplicates_theirs,
            "seconds_ours": sum(call.seconds for call in ours),
            "seconds_theirs": sum(call.seconds for call in theirs),
            "amount_ours": amount_of(ours),
            "amount_theirs": amount_of(theirs),
            "currency": "EUR",
        }


def format_price(call: Call) -> Decimal:
    """Return the price of a call, reckoned the slow way."""
    if call.answer_ms is None:
        return Decimal(0)
    _, rate, fee, minimum, increment = max(
        (row for row in PRICE_COLUMNS if call.called.startswith(row[0])), key=lambda row: len(row[0])
    )
    billed = minimum
    while billed < call.seconds:
        billed += increment
    return (Decimal(fee) + Decimal(rate) * billed / 60).quantize(Decimal("0.0001"), ROUND_HALF_UP)


def amount_of(calls: list[Call]) -> str:
    """Return what calls come to."""
    return str(sum(map(format_price, calls), Decimal(0)).quantize(Decimal("0.01"), ROUND_HALF_UP))


def make_day(
    seed: int,
    ahead: Callable[[int], int],
    *,
    calls: int = 1500,
    numbers: int = 400,
    common_ids: float = 0.6,
    jitter_ms: int = 300,
    is_one_at_a_time: bool = True,
) -> Day:
    """Return a day of two sides.

    ahead: by how much theirs is ahead, by our time. numbers: so few are called that many are called again.
    common_ids: share of the calls whose Call-ID both sides have. is_one_at_a_time: nobody is called while on the phone.
    """
    chance = random.Random(seed)
    called = [chance.choice(PLACES).format(chance.randrange(10_000)) for _ in range(numbers)]
    day = Day()
    busy: dict[str, int] = {}
    for number in range(calls):
        setup_ms = MIDNIGHT_MS + 3_600_000 + number * (DAY_MS - 7_200_000) // calls + chance.randrange(5_000)
        callee = chance.choice(called)
        if is_one_at_a_time and setup_ms < busy.get(callee, 0):
            continue
        ring_ms = chance.randrange(500, 20_000)
        talk_ms = int(chance.expovariate(1 / 120_000)) + 500 if chance.random() < 0.6 else None
        mine = _call(setup_ms, ring_ms, talk_ms, callee, f"{chance.getrandbits(64):016x}@ours.example")
        busy[callee] = mine.end_ms + 15_000
        is_common = chance.random() < common_ids
        their_id = mine.call_id if is_common else f"{chance.getrandbits(64):016x}@theirs.example"
        late_ms = ahead(setup_ms) + chance.randrange(-jitter_ms, jitter_ms + 1)
        fate = chance.random()
        off_ms = chance.randrange(-700, 701)
        if talk_ms is not None and fate < 0.02:
            off_ms = chance.choice((-5_000, 7_000, 31_000, 60_000, 600_000))
            off_ms = abs(off_ms) if talk_ms < 6_000 else off_ms
        yours_ms = None if talk_ms is None else max(talk_ms + off_ms, 1)
        yours = _call(setup_ms + late_ms, ring_ms, yours_ms, callee, their_id)
        if 0.02 <= fate < 0.03:
            day.ours.append(mine)
            day.only_ours += 1
        elif 0.03 <= fate < 0.04:
            day.theirs.append(yours)
            day.only_theirs += 1
        else:
            day.ours.append(mine)
            day.theirs.append(yours)
            is_same = talk_ms is None or yours_ms is None or abs(yours_ms - talk_ms) <= 2_000
            day.matched += is_same
            day.differs += not is_same
            if 0.04 <= fate < 0.045:
                day.ours.append(mine)
                day.duplicates_ours += 1
            elif 0.045 <= fate < 0.05:
                day.theirs.append(yours)
                day.duplicates_theirs += 1
    return day


def as_yesterday(day: Day) -> Day:
    """Return a day as if it had been yesterday: a node takes no records of long ago."""
    later_ms = (YESTERDAY - date(1970, 1, 1)).days * DAY_MS - MIDNIGHT_MS

    def later(call: Call) -> Call:
        answer_ms = None if call.answer_ms is None else call.answer_ms + later_ms
        return replace(call, setup_ms=call.setup_ms + later_ms, answer_ms=answer_ms, end_ms=call.end_ms + later_ms)

    return replace(day, ours=[later(call) for call in day.ours], theirs=[later(call) for call in day.theirs])


def date_of(day: Day) -> str:
    """Return the date of a day's calls, as ``2026-12-10``."""
    return iso(day.ours[0].setup_ms)[:10]


def _call(setup_ms: int, ring_ms: int, talk_ms: int | None, called: str, call_id: str) -> Call:
    answer_ms = None if talk_ms is None else setup_ms + ring_ms
    return Call(setup_ms, answer_ms, setup_ms + ring_ms + (talk_ms or 0), called, call_id)


def iso(time_ms: int | None) -> str:
    """Return a time as most files have it."""
    if time_ms is None:
        return ""
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def write_calls(path: Path, calls: list[Call], *, with_ids: bool = True) -> Path:
    """Write calls as a plain table."""
    names = ["start", "answer", "end", "called", "sip_code", *(["call_id"] if with_ids else [])]
    with path.open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(names)
        for call in calls:
            row = [
                iso(call.setup_ms),
                iso(call.answer_ms),
                iso(call.end_ms),
                f"+{call.called}",
                200 if call.answer_ms else 486,
            ]
            writer.writerow([*row, *([call.call_id] if with_ids else [])])
    return path


def write_deck(path: Path) -> Path:
    """Write the price list."""
    with path.open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["prefix", "rate_per_minute", "connection_fee", "minimum_s", "increment_s", "currency"])
        writer.writerows([*row, "EUR"] for row in PRICE_COLUMNS)
    return path
