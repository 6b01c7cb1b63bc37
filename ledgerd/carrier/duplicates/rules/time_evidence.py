"""Decides from times alone whether a source repeats the calls of another, so that no number has to agree. No I/O.

Separate calls may begin together, as a dialler's do, but they then ring and last independently. Each row is therefore
compared with the calls that began with it. Rows must fit these far more often than they fit the calls of other rows.

Source: docs/operate/duplicates.md, "Sources that overlap".
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

from ledgerd.carrier.duplicates.rules.chance import chance_of_at_least
from ledgerd.carrier.duplicates.rules.look_alikes import LookAlikes, Row, ring_alike
from ledgerd.carrier.duplicates.rules.overlap_evidence import is_large_share
from ledgerd.carrier.duplicates.rules.same_call import may_be_same_duration
from ledgerd.carrier.routed_calls.fingerprint import Fingerprint

CHANCE_MAX: Final = 1e-6
_EXCHANGES: Final = 6
"""With the calls of how many other rows each row is compared."""


@dataclass(slots=True)
class TimeTally:
    """The evidence that a source repeats another, whatever its numbers."""

    rows: int = 0
    """Answered rows at times that the other source covers."""
    pairs: list[tuple[Row, list[Fingerprint]]] = field(default_factory=list)
    """Those with which calls of their partners began, and these calls."""

    def add(self, rows: Sequence[Row], calls: LookAlikes) -> None:
        """Count answered rows. calls: must include all that began with them."""
        self.rows += len(rows)
        self.pairs += [(row, own) for row in rows if (own := calls.simultaneous(row))]

    @property
    def shows_overlap(self) -> bool:
        """Whether too many rows fit one of their calls for chance."""
        # Neighbours have the same partners and time of day, and therefore similar durations anyway.
        pairs = sorted(self.pairs, key=lambda pair: (pair[0].partners, pair[0].cdr.setup_ms))
        fitting = sum(_fits(row.cdr, calls) for row, calls in pairs)
        if not is_large_share(fitting, self.rows):
            return False
        exchanged = [
            _fits(row.cdr, calls)
            for step in range(1, _EXCHANGES + 1)
            for (row, _), (_, calls) in zip(pairs, pairs[step:], strict=False)
        ]
        chance = (fitting + sum(exchanged)) / (len(pairs) + len(exchanged))
        is_frequent = is_large_share(fitting - int(chance * len(pairs)), self.rows)
        return is_frequent and chance_of_at_least(fitting, len(pairs), chance) <= CHANCE_MAX


def _fits(cdr: Fingerprint, calls: Iterable[Fingerprint]) -> bool:
    return any(ring_alike(cdr, call) and may_be_same_duration(cdr, call) for call in calls)
