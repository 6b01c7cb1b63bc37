"""The part of the review that judges sources as a whole, where no single call can be shown to be a copy.

Source: docs/operate/duplicates.md, "Sources that run in parallel".
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final, NamedTuple

from ledger.cdr import Leg
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.doubts.parallel_sources import SourcePair
from ledgerd.carrier.duplicates.doubts.review_state import REACH_SPANS, SLOTS_PER_SPAN, SPAN_BITS, keys_of_span
from ledgerd.carrier.duplicates.rules.look_alikes import RecordedCall
from ledgerd.carrier.duplicates.rules.parallel_calls import UNNAMED_WRITERS, ParallelCalls, find_parallel_calls
from ledgerd.carrier.duplicates.rules.rhythm import LongCall, find_echoes, select_long_calls
from ledgerd.carrier.duplicates.sightings import name_of
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_BITS, first_key_at
from ledgerd.intake.vault.vault import Vault

_EDGE_KEYS: Final = first_key_at(1 << NUMBER_SLOT_BITS)
"""A copy may have begun just outside the span of its call."""


class _Findings(NamedTuple):
    """What the calls of one span show."""

    undecided: list[RecordedCall]
    parallel: list[ParallelCalls]
    long_calls: list[LongCall]
    has_accounted_calls: bool
    """If so, earlier findings may rest on calls that have since been matched or listed."""
    compared: Collection[SourcePair] = ()
    """The sources that have one of the calls in common."""


class ParallelReview:
    """Judges the calls that nothing accounts for. Methods block, and raise StoreError."""

    def __init__(
        self,
        vault: Vault,
        delivered: DeliveredCalls,
        undecided: Callable[[Sequence[RecordedCall]], list[RecordedCall]],
    ) -> None:
        """undecided: returns those of some calls that a person has not been asked about."""
        self._vault, self._delivered, self._state, self._undecided = vault, delivered, delivered.parallel, undecided

    def review(self, by_span: Mapping[int, Sequence[RecordedCall]], leg: Leg) -> None:
        """Note what the calls of some spans show of their sources."""
        findings = {span: self._compare(span, calls) for span, calls in by_span.items()}
        with self._vault.transaction() as db:
            for span, own in findings.items():
                if own.has_accounted_calls:
                    self._state.clear(db, span)
                self._state.mark_judged(db, span)
                self._state.save_long_calls(db, span, own.long_calls)
                self._delivered.uncompared.save(db, span, own.undecided)
                self._delivered.uncompared.mark_compared(db, own.compared)
            self._state.save(db, [(span, each) for span, own in findings.items() for each in own.parallel])
        around = {span + step for span in by_span for step in range(-REACH_SPANS, REACH_SPANS + 1)}
        near = self._state.read_long_calls(around)
        if len({call.writer for call in near}) < 2:
            return
        shifts_ms = {
            (echo.copy.setup_ms >> SPAN_BITS, echo.copy.writer, echo.original.writer): echo.shift_ms
            for echo in find_echoes(near, {call for own in findings.values() for call in own.long_calls})
        }
        mirrored = [
            (span, ParallelCalls.of(copies, other, is_mirrored=True)._replace(shift_ms=shift_ms))
            for (span, writer, other), shift_ms in shifts_ms.items()
            if (copies := self._undecided(self._delivered.recorded.read(keys_of_span(span), leg, writer=writer)))
        ]
        if mirrored:
            with self._vault.transaction() as db:
                self._state.save(db, mirrored)

    def review_stale_span(self, leg: Leg) -> None:
        """Judge a span again in which copies have been listed since, if there is one."""
        if (span := self._state.find_stale_span()) is not None:
            self.review({span: self._delivered.recorded.read(keys_of_span(span), leg)}, leg)

    def _compare(self, span: int, calls: Sequence[RecordedCall]) -> _Findings:
        undecided = self._undecided(calls)
        long_calls, has_decided = select_long_calls(undecided), len(undecided) < len(calls)
        present = self._delivered.sources_between(span * SLOTS_PER_SPAN, (span + 1) * SLOTS_PER_SPAN - 1, None)
        if len({writer for _, writer in present}) < 2:
            return _Findings(undecided, [], long_calls, has_decided)
        own = keys_of_span(span)
        keys = range(own.start - _EDGE_KEYS, own.stop + _EDGE_KEYS)
        repeated, listed = self._delivered.recorded.repeated(keys), self._delivered.copies.originals_between(keys)

        def is_known_to(call: RecordedCall, writer: int) -> bool:
            name = name_of(call.cdr)
            is_repeated = any((name, each) in repeated for each in (writer, *UNNAMED_WRITERS))
            return is_repeated or any((partner, call.cdr.setup_ms) in listed for partner in call.partners)

        parallel = list(find_parallel_calls(undecided, is_known_to))
        writers = {name_of(call.cdr): call.cdr.writer for call in calls}
        compared = {SourcePair.of(writers[name], other) for name, other in repeated if name in writers}
        return _Findings(undecided, parallel, long_calls, has_decided or bool(repeated or listed), compared)
