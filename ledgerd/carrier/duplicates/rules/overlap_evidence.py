"""Decides whether a source repeats the calls of another, although its CDRs do not match them. No I/O.

A row is a *witness* if only one call in the minutes around it has some likeness to it, and that call has its times.
By chance, that is so for about one in a hundred such rows. A row with several look-alikes, as from a call centre,
counts neither for nor against.

Source: docs/operate/duplicates.md, "Sources that overlap".
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.carrier.duplicates.rules.look_alikes import (
    CALLED,
    CALLER,
    DURATION,
    Call,
    LookAlikes,
    Row,
    coincide,
    ring_alike,
)
from ledgerd.carrier.duplicates.rules.same_call import NEAR_MS, START_TOLERANCE_MS, apart_ms, are_equally_long, overlap
from ledgerd.carrier.routed_calls.fingerprint import Fingerprint

WITNESSES_MIN: Final = 3
FULL_WEIGHT: Final = 6
"""That of a witness that is very unlikely to be chance."""
ROWS_PER_WITNESS_MAX: Final = 5
"""Keeps scheduled calls, such as the daily test calls of alarm systems, from being taken for an overlap."""
OTHER_DAY_MS: Final = DAY_MS - HOUR_MS - MINUTE_MS
"""The shortest day, with a margin for the start of a job."""


@dataclass(slots=True)
class Tally:
    """The evidence that a source repeats another with one likeness and clock offset."""

    likeness: int
    shift_ms: int
    rows: int = 0
    """Answered rows at times that the other source covers, other than those with several look-alikes."""
    witnesses: int = 0
    misses: int = 0
    """Rows whose only look-alike has other times."""
    weights: dict[int, int] = field(default_factory=dict)
    """Of the witnesses, by their duration in seconds. Calls of a fixed length are one piece of evidence."""
    has_call_id: bool = False
    """A witness has the Call-ID of its call."""

    @property
    def weight(self) -> int:
        """That of all witnesses."""
        return sum(self.weights.values())

    @property
    def shows_overlap(self) -> bool:
        """Whether there are too many witnesses for chance."""
        has_enough = self.weight >= WITNESSES_MIN * FULL_WEIGHT and self.witnesses >= 2 * self.misses
        return has_enough and is_large_share(self.witnesses, self.rows)

    def add(self, rows: Sequence[Row], calls: LookAlikes, covered: Collection[int]) -> None:
        """Count answered rows. covered: the slots in which the other source has calls."""
        for row in rows:
            if (alike := calls.sole(row, self.likeness)) is None:
                continue
            free = [call.cdr for call in alike if calls.is_free(row, call)]
            if same := [
                cdr
                for cdr in free
                if coincide(row.cdr, cdr, self.likeness) and not is_scheduled(row.cdr, cdr, self.shift_ms)
            ]:
                self.witnesses += 1
                # The longer duration may be rounded to a billing increment.
                self.weights[min(row.cdr.talk_ms, same[0].talk_ms) // 1000] = self._weigh(row, same[0], calls)
                self.has_call_id |= bool(row.cdr.call_id_form) and row.cdr.call_id == same[0].call_id
            else:
                self.misses += bool(free)
            self.rows += bool(free) or row.cdr.number_slot in covered

    def _weigh(self, row: Row, cdr: Fingerprint, calls: LookAlikes) -> int:
        numbers = [number for number in (CALLED, CALLER) if self.likeness & number]
        if self.likeness & DURATION and any(calls.sole(row, number) for number in numbers):
            return FULL_WEIGHT
        # A shift is the best of thousands, so a few coincidences are to be expected under it.
        weight = FULL_WEIGHT if numbers and not self.shift_ms else FULL_WEIGHT // 2
        # Times without seconds coincide by chance for a quarter of the look-alikes.
        return weight // 3 if row.cdr.has_whole_minutes or cdr.has_whole_minutes else weight


def is_scheduled(cdr: Fingerprint, other: Fingerprint, shift_ms: int) -> bool:
    """Return whether Call-IDs show that a CDR is the same job as a call of another day, but not that call."""
    are_comparable = bool(other.call_id_form) and cdr.call_id_form == other.call_id_form
    return abs(shift_ms) >= OTHER_DAY_MS and are_comparable and cdr.call_id != other.call_id


def is_large_share(count: int, rows: int) -> bool:
    """Return whether enough of a source's rows are in another one to show that both describe the same traffic."""
    return count > 0 and rows <= count * (ROWS_PER_WITNESS_MAX if count >= WITNESSES_MIN else 2)


def find_stray_copies(rows: Sequence[Row], calls: LookAlikes) -> list[tuple[Row, Sequence[Call]]]:
    """Return the answered rows that share a rare number, and their start or duration, with a free call.

    This is a reason for doubt only between sources that describe the same traffic.
    """
    strays = list[tuple[Row, Sequence[Call]]]()
    for number in (CALLED, CALLER):
        alike = [(row, calls.sole(row, number) or []) for row in rows]
        rivals = Counter((row.partners, call.names) for row, own in alike for call in own)
        for row, own in alike:
            rare = [call for call in own if rivals[row.partners, call.names] == 1 and calls.is_free(row, call)]
            if copies := [call for call in rare if _may_be_stray_copy(row.cdr, call.cdr)]:
                strays.append((row, copies))
    return strays


def _may_be_stray_copy(cdr: Fingerprint, earlier: Fingerprint) -> bool:
    gap_ms = apart_ms(cdr, earlier)
    # Files with the same columns are often cut between a call and its redial.
    may_have_other_start = gap_ms <= NEAR_MS and (cdr.layout != earlier.layout or overlap(cdr, earlier))
    is_alike = gap_ms <= START_TOLERANCE_MS or (may_have_other_start and are_equally_long(cdr, earlier))
    return is_alike and ring_alike(cdr, earlier)
