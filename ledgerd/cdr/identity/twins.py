"""Decides whether one source reports its calls twice, under different Call-IDs. No I/O.

Two CDRs of a source are *twins* if they differ in nothing else. A few twins are real calls, but a partner whose calls
nearly all come in pairs is reported by two servers.

Source: docs/operate/duplicates.md, "Two servers".
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from ledgerd.cdr.identity.fingerprint import Fingerprint
from ledgerd.cdr.identity.look_alikes import EVERYTHING, Call, Counterpart, LookAlikes, Row, ring_alike, shared_sides
from ledgerd.cdr.identity.overlap_evidence import WITNESSES_MIN
from ledgerd.cdr.identity.same_call import are_equally_long, are_simultaneous

GROUP_MAX: Final = 4
"""Two servers may each write a CDR for both sides. More equal CDRs come from a dialler or a load test."""
_PAIRS_PER_SINGLE: Final = 3
_MANY_PAIRS: Final = 8
_SURPLUS_SINGLES: Final = 20


@dataclass(slots=True)
class PairTally:
    """A partner's answered calls since its first pair of twins, by the hashes of their Call-IDs."""

    pairs: dict[int, int] = field(default_factory=dict)
    """With their duration in seconds. Calls of a fixed length are one piece of evidence."""
    singles: set[int] = field(default_factory=set)

    @property
    def shows_two_servers(self) -> bool:
        """Whether there are too many twins for real calls."""
        durations = len(set(self.pairs.values()))
        is_nearly_all = durations >= WITNESSES_MIN + _PAIRS_PER_SINGLE * len(self.singles)
        return is_nearly_all or (durations >= _MANY_PAIRS and len(self.singles) <= len(self.pairs))

    @property
    def is_refuted(self) -> bool:
        """Whether its twins are exceptions."""
        return len(self.singles) > len(self.pairs) + _SURPLUS_SINGLES or len(self.pairs) > _SURPLUS_SINGLES**2


def may_be_twins(cdr: Fingerprint, other: Fingerprint) -> bool:
    """Return whether two CDRs with the same numbers have the same times, and different Call-IDs."""
    is_alike = are_simultaneous(cdr, other) and are_equally_long(cdr, other) and ring_alike(cdr, other)
    return is_alike and cdr.call_id != other.call_id and cdr.is_attempt == other.is_attempt


def count_pairs(rows: Sequence[Row], calls: LookAlikes, tallies: dict[str, PairTally]) -> None:
    """Add answered rows to the tallies of their partners. A pair opens a tally."""
    singles = list[tuple[str, int]]()
    for row in rows:
        others = (call for call in calls.answered_like(row, EVERYTHING) if call.cdr.call_id != row.cdr.call_id)
        if len(alike := list(islice(others, GROUP_MAX))) == GROUP_MAX:
            continue
        for side, partner in enumerate(row.partners):
            at_side = [call.cdr for call in alike if (side, call.names[side]) in shared_sides(row, call)]
            if len(at_side) == 1 and may_be_twins(row.cdr, at_side[0]):
                tally = tallies.setdefault(partner, PairTally())
                tally.pairs[min(row.cdr.call_id, at_side[0].call_id)] = min(row.cdr.talk_ms, at_side[0].talk_ms) // 1000
                tally.singles.discard(at_side[0].call_id)
            elif partner:
                singles.append((partner, row.cdr.call_id))
    for partner, call_id in singles:
        if partner in tallies:
            tallies[partner].singles.add(call_id)


def pair_twins(rows: Sequence[Row], calls: LookAlikes, own: Mapping[int, Call]) -> dict[int, Counterpart]:
    """Return, by position, the rows that follow a twin, one to one.

    calls: includes the rows. own: each row as one of these, by position.
    """
    unavailable: set[Hashable] = {own[row.position].names for row in rows}
    twins: dict[int, Counterpart] = {}
    for row in rows:
        alike = (call for call in calls.coinciding(row, EVERYTHING) if call.names not in unavailable)
        twins |= calls.take([(row, [call for call in alike if may_be_twins(row.cdr, call.cdr)])])
        if row.position not in twins:
            unavailable.discard(own[row.position].names)
    return twins
