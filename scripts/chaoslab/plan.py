"""What goes wrong when, from a seed: waves of faults that overlap, each wave followed by a calm.

The same seed gives the same plan on any machine. How the nodes take it depends on the moment, as everywhere.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final

from ledger.util.time_units import HOUR_MS


class Kind(StrEnum):
    """What can go wrong."""

    KILL = "kill -9"
    BLACKOUT = "power cut"
    """All nodes at once."""
    RESTART = "restart"
    """In good order, as an upgrade does."""
    TORN = "torn files"
    """A power cut that leaves the ends of files damaged."""
    STOP = "stop"
    """The process stands still and goes on later."""
    PULL = "unplug"
    """Connections of one node break, and new ones are refused."""
    RESET = "resets"
    """Connections are reset, and so is each new one, at a random point of its handshake."""
    CANCEL = "cancelled dials"
    """Dials get no response, and the node is restarted while it waits for them."""
    SILENCE = "cut off"
    """Nothing arrives either way, and nobody is told."""
    ONE_WAY = "cut one way"
    SPLIT = "split"
    """The network falls into two halves."""
    SLOW = "slow links"
    LOSSY = "lossy links"
    CLOCK = "wrong clock"
    FULL = "full disk"


WEIGHTS: Final = {
    Kind.KILL: 14,
    Kind.BLACKOUT: 1,
    Kind.RESTART: 5,
    Kind.TORN: 8,
    Kind.STOP: 12,
    Kind.PULL: 10,
    Kind.RESET: 8,
    Kind.CANCEL: 4,
    Kind.SILENCE: 10,
    Kind.ONE_WAY: 10,
    Kind.SPLIT: 4,
    Kind.SLOW: 8,
    Kind.LOSSY: 8,
    Kind.CLOCK: 6,
    Kind.FULL: 6,
}
"""How often each comes, beside the others."""
AT_DISK: Final = frozenset({Kind.FULL})
"""Needs a file system of its own for each node."""

WAVE_S: Final = 8.0
"""Faults of a wave begin within this."""
LASTS_S: Final = (0.2, 3.0)
CLOCK_MS: Final = (50, 300, 1_200, 10_000, HOUR_MS)
"""How far clocks are off at most: most of the time a little, and sometimes an hour."""


@dataclass(frozen=True, slots=True)
class Fault:
    """One thing that goes wrong.

    Attributes:
        number: counted from 1.
        at_s: when, since its wave began; for_s: how long it lasts.
        nodes: indexes of those that it concerns; others are the other end of links.
        amount: milliseconds of a clock or a link, thousandths of what is lost, or a seed for what is damaged.
    """

    number: int
    kind: Kind
    at_s: float
    for_s: float
    nodes: tuple[int, ...]
    others: tuple[int, ...] = ()
    amount: int = 0

    def told(self, names: Sequence[str]) -> str:
        """Return it in words."""
        who = " ".join(names[index] for index in self.nodes)
        far = " from " + " ".join(names[index] for index in self.others) if self.others else ""
        amount = f", {self.amount} ms" if self.kind in {Kind.CLOCK, Kind.SLOW} else ""
        return f"{self.kind} {who}{far}{amount}, {self.for_s:.1f} s"


def waves(seed: int, faults: int, nodes: int, *, per_wave: int, without: frozenset[Kind]) -> Iterator[list[Fault]]:
    """Yield the faults of each wave, in order of their beginning, until there were as many as asked for."""
    chance = Random(seed)  # noqa: S311 - moments, no secret
    kinds = [kind for kind in WEIGHTS if kind not in without]
    weights = [WEIGHTS[kind] for kind in kinds]
    number = 0
    while number < faults:
        count = min(per_wave, faults - number)
        moments = sorted(chance.uniform(0, WAVE_S) for _ in range(count))
        wave = []
        for moment in moments:
            number += 1
            wave.append(_make(number, chance.choices(kinds, weights)[0], moment, nodes, chance))
        yield wave


def _make(number: int, kind: Kind, at_s: float, nodes: int, chance: Random) -> Fault:
    for_s = chance.uniform(*LASTS_S)
    everyone = list(range(nodes))
    chance.shuffle(everyone)
    first, rest = everyone[:1], everyone[1:]
    amount = 0
    if kind is Kind.BLACKOUT:
        first, rest = sorted(everyone), []
    elif kind is Kind.SPLIT:
        half = chance.randint(1, nodes // 2)
        first, rest = everyone[:half], everyone[half:]
    elif kind in {Kind.PULL, Kind.RESET, Kind.CANCEL, Kind.SILENCE, Kind.ONE_WAY, Kind.SLOW, Kind.LOSSY}:
        # From one other node, or from all.
        rest = chance.choice([rest, rest[: chance.randint(1, len(rest))]])
    else:
        rest = []
    if kind is Kind.SLOW:
        amount = chance.randint(20, 800)
    elif kind is Kind.LOSSY:
        amount = chance.randint(10, 300)
    elif kind is Kind.CLOCK:
        amount = chance.randint(1, chance.choice(CLOCK_MS)) * chance.choice([-1, 1])
    elif kind is Kind.TORN:
        amount = chance.randrange(1 << 32)
    return Fault(number, kind, at_s, for_s, tuple(first), tuple(sorted(rest)), amount)
