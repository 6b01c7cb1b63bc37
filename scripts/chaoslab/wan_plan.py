"""The faults of a wide-area network, drawn from a seed, and what they do to the links."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final

from harness.wan.links import Conditions

WAVE_S: Final = 40.0
"""The faults of a wave begin within this time."""
FAULTS_PER_WAVE: Final = 6
DURATION_S: Final = (2.0, 30.0)
"""From less to more than the time in which a node gives up a silent connection."""
NARROW_MBIT_PER_S: Final = (0.25, 0.5, 1.0, 2.0)
HEAVY_LOSS: Final = (0.02, 0.05, 0.1, 0.2)


class Kind(StrEnum):
    """What can go wrong. No fault sends a reset or an error to the nodes."""

    OUTAGE = "outage"
    """One node is cut off from all others."""
    SPLIT = "split"
    """The network falls into two parts."""
    PARTIAL = "partial partition"
    """Two groups are cut off from each other, but both reach a third."""
    ONE_WAY = "one-way partition"
    SILENT_LOSS = "silent loss of connections"
    """Established connections stop carrying packets, but new ones work."""
    NARROW = "narrow link"
    LOSSY = "heavy loss"


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault.

    Attributes:
        start_s, end_s: measured from the beginning of its wave.
        nodes: the indexes of the affected nodes; others: those at the far end of the affected paths.
        amount: Mbit/s for a narrow link, or the share of lost packets.
    """

    kind: Kind
    start_s: float
    end_s: float
    nodes: tuple[int, ...]
    others: tuple[int, ...] = ()
    amount: float = 0

    def describe(self, names: Sequence[str]) -> str:
        """Return the fault in words."""
        text = f"{self.kind}: {' '.join(names[index] for index in self.nodes)}"
        if self.others:
            text += f" to {' '.join(names[index] for index in self.others)}"
        if self.kind is Kind.NARROW:
            text += f", {self.amount:g} Mbit/s"
        elif self.kind is Kind.LOSSY:
            text += f", {self.amount:.0%}"
        return text if self.kind is Kind.SILENT_LOSS else f"{text}, for {self.end_s - self.start_s:.0f} s"


def draw_wave(random: Random, nodes: int) -> list[Fault]:
    """Return faults that may overlap, in the order in which they begin."""
    starts_s = sorted(random.uniform(0, WAVE_S) for _ in range(FAULTS_PER_WAVE))
    return [_draw_fault(random, start_s, nodes) for start_s in starts_s]


def conditions_at(baseline: Conditions, wave: Iterable[Fault], now_s: float) -> Conditions:
    """Return the state of the links at a moment of a wave. Where faults overlap, the worst applies."""
    conditions = baseline
    for fault in wave:
        if not fault.start_s <= now_s < fault.end_s:
            continue
        if fault.kind is Kind.NARROW:
            conditions = conditions.with_limit(fault.nodes[0], fault.amount)
        elif fault.kind is Kind.LOSSY:
            conditions = conditions.with_loss(fault.nodes, fault.others, fault.amount)
        else:
            conditions = conditions.with_cut(fault.nodes, fault.others, one_way=fault.kind is Kind.ONE_WAY)
    return conditions


def _draw_fault(random: Random, start_s: float, count: int) -> Fault:
    kind = random.choice(list(Kind))
    end_s = start_s + random.uniform(*DURATION_S)
    shuffled = tuple(random.sample(range(count), count))
    is_group = kind in {Kind.SPLIT, Kind.PARTIAL, Kind.ONE_WAY, Kind.SILENT_LOSS}
    size = random.randint(1, count // 2) if is_group else 1
    nodes = shuffled[:size]
    others = shuffled[size:]
    if kind is Kind.SILENT_LOSS:
        return Fault(kind, start_s, start_s, nodes)
    if kind is Kind.NARROW:
        return Fault(kind, start_s, end_s, nodes, amount=random.choice(NARROW_MBIT_PER_S))
    if kind is Kind.PARTIAL:
        others = others[: random.randint(1, len(others) - 1)]
    loss = random.choice(HEAVY_LOSS) if kind is Kind.LOSSY else 1
    return Fault(kind, start_s, end_s, nodes=nodes, others=others, amount=loss)
