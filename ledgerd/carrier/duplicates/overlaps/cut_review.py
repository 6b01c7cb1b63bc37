"""The part of the review that looks for the records which continue a cut call in the same source.

Source: docs/operate/duplicates.md, "Unmarked parts".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from ledger.cdr import Leg
from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.doubts.review_state import SPAN_BITS
from ledgerd.carrier.duplicates.fingerprints import Digits, hash_numbers
from ledgerd.carrier.duplicates.overlaps.recorded_numbers import RecordedNumbers
from ledgerd.carrier.duplicates.rules.look_alikes import RecordedCall
from ledgerd.carrier.duplicates.rules.parallel_calls import UNNAMED_WRITERS
from ledgerd.carrier.duplicates.rules.unmarked_parts import (
    Cut,
    end_of,
    may_continue,
    select_cut_calls,
    starts_of_next_part,
)
from ledgerd.carrier.duplicates.sightings import name_of
from ledgerd.carrier.routed_calls.fingerprint import KEY_SLOT_BITS, Fingerprint, first_key_at
from ledgerd.intake.cdr.rows.parts import RINGING_MS_MAX

_PAUSE_MS_MAX: Final = RINGING_MS_MAX + 2 * MINUTE_MS
"""No part begins further from the end of the one before it."""


class CutReview:
    """Methods block, and raise StoreError."""

    def __init__(self, delivered: DeliveredCalls, numbers: RecordedNumbers) -> None:
        self._delivered, self._numbers = delivered, numbers

    def review(self, span: int, calls: Sequence[RecordedCall], leg: Leg) -> bool:
        """Note what continues the cut calls that begin or end in a span; return False if that has to be repeated."""
        by_writer = defaultdict[int, list[Fingerprint]](list)
        for call in calls:
            by_writer[call.cdr.writer].append(call.cdr)
        cuts = self._read_earlier(span, leg)
        for writer in by_writer.keys() - UNNAMED_WRITERS:
            cuts.update(select_cut_calls(by_writer[writer]))
        if not cuts:
            return True
        following = {cdr: own for cdr in cuts if (own := self._read_following(cdr, leg))}
        digits, is_final = self._numbers.find(following)
        parts = {cdr: self._select_part(cdr, own, following[cdr]) for cdr, own in digits.items()}
        # A call whose numbers are unknown shows nothing either way.
        decided = cuts.keys() - (following.keys() - digits.keys())
        self._delivered.cuts.save([(cdr, cuts[cdr], parts.get(cdr)) for cdr in decided])
        return is_final

    def _read_earlier(self, span: int, leg: Leg) -> dict[Fingerprint, Cut]:
        """Return the calls whose next part may have arrived in a span since they were reviewed."""
        ends_ms = range((span << SPAN_BITS) - _PAUSE_MS_MAX, (span + 1 << SPAN_BITS) + _PAUSE_MS_MAX)
        cuts = self._delivered.cuts.read_unfinished(ends_ms)
        calls = (call for key, _ in cuts for call in self._delivered.recorded.read(range(key, key + 1), leg))
        return {call.cdr: cuts[name_of(call.cdr)] for call in calls if name_of(call.cdr) in cuts}

    def _read_following(self, cdr: Fingerprint, leg: Leg) -> list[Fingerprint]:
        """Return the CDRs that would continue a call if they had its numbers."""
        starts_ms = starts_of_next_part(cdr)
        keys = range(first_key_at(starts_ms.start), first_key_at(starts_ms.stop + (1 << KEY_SLOT_BITS)))
        return [call.cdr for call in self._delivered.recorded.read(keys, leg) if may_continue(call.cdr, cdr)]

    def _select_part(self, cdr: Fingerprint, digits: Digits, following: Sequence[Fingerprint]) -> Fingerprint | None:
        hashes = hash_numbers(self._delivered.keys, [(digits, each.number_slot) for each in following])
        alike = (each for each, own in zip(following, hashes, strict=True) if own == (each.called, each.caller))
        return min(alike, key=lambda part: abs(part.setup_ms - end_of(cdr)), default=None)
