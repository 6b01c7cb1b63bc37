"""What two carriers owe each other, call by call. It shares no code with settlement, and has no statements' lines.

Carriers are 0 and 1. Amounts are in 10^-4 of the currency, and positive if carrier 1 owes them to carrier 0.
"""

from dataclasses import dataclass, field
from fractions import Fraction

DAY_MS = 86_400_000
TOLERANCE_S = 2


@dataclass
class Record:
    start_ms: int
    seconds: int
    """0: withdrawn."""
    changed_at: int
    """The step in which it was made or last corrected."""


@dataclass(eq=False)
class Call:
    name: str
    charger: int
    records: dict[int, Record] = field(default_factory=dict)
    billed_by: int | None = None
    """The sender of the first agreed statement that had the call as it is now."""
    fixed: Fraction | None = None
    """The cost that a dispute has decided."""
    lapsed: tuple[int, dict[int, int]] | None = None
    """Of a claim that was withdrawn or dropped: whose record counts, and the seconds that it stated."""

    @property
    def day(self) -> int:
        return (self.records.get(self.charger) or self.records[1 - self.charger]).start_ms // DAY_MS

    @property
    def seconds(self) -> dict[int, int]:
        return {side: record.seconds for side, record in self.records.items()}

    @property
    def differs(self) -> bool:
        first, second = (self.seconds.get(side, 0) for side in (0, 1))
        return bool(first) != bool(second) or abs(first - second) > TOLERANCE_S

    @property
    def conceded_to(self) -> int | None:
        return self.lapsed[0] if self.lapsed and self.lapsed[1] == self.seconds else None


@dataclass
class Model:
    rates: list[tuple[int, int]]
    """The first day and the price of a second by each agreement, in their order."""
    calls: list[Call] = field(default_factory=list)
    lump_sums: list[tuple[int | None, int]] = field(default_factory=list)
    """Day and amount of each claim about no calls; for a note, no day."""
    closed: set[int] = field(default_factory=set)

    def price(self, call: Call, side: int) -> int:
        """Return the price of a call by one carrier's record."""
        record = call.records.get(side)
        if record is None:
            return 0
        return record.seconds * [rate for day, rate in self.rates if day <= record.start_ms // DAY_MS][-1]

    def cost(self, call: Call, sender: int) -> Fraction | int:
        """Return what a call costs if ``sender`` makes the next statement."""
        if call.fixed is not None:
            return call.fixed
        if not call.differs:
            return self.price(call, call.charger)
        return self.price(call, next(side for side in (call.conceded_to, call.billed_by, sender) if side is not None))

    def total(self, sender: int, days: set[int] | None = None) -> Fraction | int:
        """Return the balance of all calls, or of those of some days, with the notes."""
        calls = [call for call in self.calls if days is None or call.day in days]
        lump_sums = [amount for day, amount in self.lump_sums if days is None or day is None or day in days]
        return sum(lump_sums) + sum(self.cost(call, sender) * (-1 if call.charger else 1) for call in calls)

    def is_settled(self) -> bool:
        """Return whether no difference is open."""
        open_calls = (call for call in self.calls if call.fixed is call.conceded_to is call.billed_by is None)
        return not any(call.differs for call in open_calls)

    def close(self, days: range, sender: int, sent_at: int) -> None:
        """Agree to a statement that was sent in step ``sent_at``."""
        self.closed |= set(days)
        for call in self.calls:
            is_known = all(record.changed_at <= sent_at for record in call.records.values())
            if call.day in self.closed and call.billed_by is None and is_known:
                call.billed_by = sender
