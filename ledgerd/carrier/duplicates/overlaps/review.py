"""Examines all recorded calls once more from their fingerprints, for the copies that their arrival did not show.

The searches on arrival take samples and have a CPU budget. This one is complete, and no statement is signed before it.

Source: docs/operate/duplicates.md, "The review".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from threading import Lock
from time import thread_time
from typing import Final

from ledger.cdr import Leg
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.doubts.parallel_sources import SourcePair
from ledgerd.carrier.duplicates.doubts.recorded_copies import RecordedCopy
from ledgerd.carrier.duplicates.doubts.review_state import (
    KEYS_PER_SPAN,
    SLOTS_PER_SPAN,
    SPAN_BITS,
    Unreviewed,
    keys_of_span,
)
from ledgerd.carrier.duplicates.fingerprints import Digits, hash_numbers
from ledgerd.carrier.duplicates.known_overlaps import Alignment
from ledgerd.carrier.duplicates.overlaps.cut_review import CutReview
from ledgerd.carrier.duplicates.overlaps.hindsight import Hindsight
from ledgerd.carrier.duplicates.overlaps.parallel_review import ParallelReview
from ledgerd.carrier.duplicates.overlaps.recorded_numbers import PartyReader, RecordedNumbers
from ledgerd.carrier.duplicates.overlaps.skipped_search import SkippedSearch
from ledgerd.carrier.duplicates.rules.clock_shifts import SHIFT_MS_MAX, SHIFT_SLOTS
from ledgerd.carrier.duplicates.rules.landmarks import (
    CONTROL_REACH_MS,
    LANDMARKS_PER_SLOT,
    WINDOW_LANDMARKS,
    Landmarks,
    Proposal,
    select_landmarks,
    select_tested,
    shows_overlap,
)
from ledgerd.carrier.duplicates.rules.later_parts import WHOLE_CALL_MS_MAX, find_recorded_parts, may_be_part
from ledgerd.carrier.duplicates.rules.lone_twins import find_lone_twins, is_explained, select_at_edges
from ledgerd.carrier.duplicates.rules.look_alikes import CALLER, RecordedCall
from ledgerd.carrier.duplicates.rules.same_call import EXPORT_DURATION_TOLERANCE_MS
from ledgerd.carrier.duplicates.rules.twin_evidence import count_pairs, shows_two_servers
from ledgerd.carrier.duplicates.sightings import name_of
from ledgerd.carrier.routed_calls.fingerprint import (
    KEY_SLOT_BITS,
    NUMBER_SLOT_BITS,
    UNNAMED_EXPORT,
    Fingerprint,
    first_key_at,
    layout_of,
)
from ledgerd.intake.vault.vault import Vault

SETTLED_MS: Final = 3 * HOUR_MS
"""Unless a statement needs it sooner, a span is reviewed this long after it began, when its calls have ended."""
_WAIT_S: Final = 2.0
"""The CPU time after which a statement no longer waits for the review, but reports it."""
_PIECE_CALLS: Final = 5_000
_PIECE_SPANS: Final = 200
_PIECE_SLOTS: Final = 2_000
_POOLED_SPANS: Final = (0, DAY_MS >> SPAN_BITS, 31 * DAY_MS >> SPAN_BITS)
"""Twins are counted within each of these distances, so that neither a burst nor a trickle goes unnoticed."""
_EDGE_KEYS: Final = first_key_at(1 << NUMBER_SLOT_BITS)


class Review:
    """Carries out the review and the look-backs in pieces, for any thread. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault, delivered: DeliveredCalls, readers: Callable[[], list[PartyReader]]) -> None:
        self._vault, self._delivered, self._state = vault, delivered, delivered.reviews
        self._hindsight, self._lock, self._due = Hindsight(vault, delivered), Lock(), list[Unreviewed]()
        self._landmarks, self._begun = Landmarks(), set[tuple[int, Alignment, int]]()
        """The look-backs that the present piece has begun."""
        self._unread_slots: list[tuple[int, int]] | None = None
        """With their writers, those whose landmarks are still to be read; None until there are several writers."""
        self._numbers, self._postponed = RecordedNumbers(readers, delivered.keys), set[int]()
        """The spans that the next request reviews again, because some of their calls are not in an account yet."""
        self._search, self._unsearched = SkippedSearch(delivered, self._numbers), list[Unreviewed]()
        """The spans for which only that search is left."""
        self._parallel = ParallelReview(vault, delivered, self._undecided)
        self._cuts = CutReview(delivered, self._numbers)

    @property
    def has_work(self) -> bool:
        """Whether ``take_step`` may have something to do."""
        has_follow_ups = self._delivered.overlaps.may_have_look_backs or self._delivered.parallel.may_have_stale_spans
        return bool(self._due or self._unsearched) or has_follow_ups

    def request(self, until_ms: int) -> None:
        """Have the next steps review the calls that were set up before a time."""
        with self._lock:
            due = {each.span: each for each in (*self._due, *self._state.unreviewed(until_ms))}
            self._due = sorted(set(due.values()).difference(self._unsearched))
            self._search.forget(each.span for each in self._due)
            self._delivered.parallel.find_stale_span()

    def complete(self, until_ms: int, leg: Leg) -> bool:
        """Review the calls before a time now; return False if that takes long, and is left to further steps."""
        self.request(until_ms)
        deadline_s = thread_time() + _WAIT_S
        while self.has_work and thread_time() < deadline_s:
            self.take_step(leg)
        return not self.has_work

    def take_step(self, leg: Leg) -> None:
        """Do the next piece of work. leg: that of the calls whose sides release 1.3 did not store."""
        with self._lock:
            if self._delivered.overlaps.may_have_look_backs:
                self._hindsight.take_step(leg)
            elif self._due:
                if not self._read_landmarks(leg):
                    self._review_piece(leg)
            elif self._unsearched:
                self._search_piece(leg)
            else:
                self._parallel.review_stale_span(leg)

    def _read_landmarks(self, leg: Leg) -> bool:
        """Read some landmarks of earlier calls; return whether there are more. One source alone needs none."""
        if self._unread_slots is None and self._delivered.has_several_writers():
            self._unread_slots = self._delivered.sources_between(0, 1 << 62, other_than=None)
        if self._unread_slots:
            slots = self._unread_slots[-_PIECE_SLOTS:]
            self._landmarks.add(self._delivered.recorded.longest(slots, LANDMARKS_PER_SLOT, leg))
            del self._unread_slots[-_PIECE_SLOTS:]
        return bool(self._unread_slots)

    def _review_piece(self, leg: Leg) -> None:
        spans, calls, by_span = list[Unreviewed](), list[RecordedCall](), dict[int, list[RecordedCall]]()
        for each in self._due[:_PIECE_SPANS]:
            if len(calls) < _PIECE_CALLS:
                spans.append(each)
                own = self._delivered.recorded.read(keys_of_span(each.span), leg)
                self._review_twins(each.span, own, leg)
                self._review_parts(each.span, leg)
                if not self._cuts.review(each.span, own, leg):
                    self._postponed.add(each.span)
                by_span[each.span] = own
                calls += own
        if self._unread_slots is not None and self._review_offsets(calls, spans, leg):
            return
        self._parallel.review(by_span, leg)
        to_search = [each for each in spans if each.is_unsearched or self._has_parallel_sources(each.span)]
        self._finish([each for each in spans if each not in to_search])
        self._unsearched += to_search
        del self._due[: len(spans)]

    def _has_parallel_sources(self, span: int) -> bool:
        """Return whether the sources around a span are more than the successive files of one switch."""
        first, last = span * SLOTS_PER_SPAN - SHIFT_SLOTS, (span + 1) * SLOTS_PER_SPAN + SHIFT_SLOTS
        around = self._delivered.sources_between(first, last, other_than=None)
        writers = {writer for _, writer in around}
        # Each file may share a slot with the next one.
        shared_slots = len(around) - len({slot for slot, _ in around})
        return len(set(map(layout_of, writers))) > 1 or shared_slots > len(writers)

    def _finish(self, spans: Iterable[Unreviewed]) -> None:
        with self._vault.transaction() as db:
            self._state.finish(db, [each for each in spans if each.span not in self._postponed])
        self._begun.clear()

    def _search_piece(self, leg: Leg) -> None:
        span = self._unsearched[0].span
        if not self._search.prepare(span, leg):
            return
        for shift_ms, pairs in self._search.find(span, leg):
            undecided = set(self._undecided([call for pair in pairs for call in pair]))
            # As in a look-back, the higher writer has the copy.
            new = (sorted(pair, key=lambda call: call.cdr.writer) for pair in pairs if undecided.issuperset(pair))
            if copies := [side for original, copy in new for side in _sides_of(copy, original)]:
                cdr, other = (call.cdr for call in pairs[0])
                # It finds the further copies whose numbers and duration are not unique.
                self._look_back(cdr.writer, Proposal(shift_ms, other.writer, cdr.setup_ms, cdr.setup_ms))
                with self._vault.transaction() as db:
                    self._delivered.copies.save(db, copies)
        self._finish(self._unsearched[:1] if self._search.is_final(span) else [])
        del self._unsearched[0]

    def _review_twins(self, span: int, calls: Sequence[RecordedCall], leg: Leg) -> None:
        self._postponed.discard(span)
        first_key = span * KEYS_PER_SPAN
        # A twin may have begun just before the span.
        before = self._delivered.recorded.read(range(first_key - first_key_at(1 << KEY_SLOT_BITS), first_key), leg)
        for source, own in _group([*before, *calls], lambda call: call.cdr.source).items():
            if source == UNNAMED_EXPORT:
                continue
            counts = count_pairs(own, since_ms=span << SPAN_BITS)
            # Forwarded calls look the same, so these count only where they are frequent.
            pooled = {kind: count for kind, count in counts.items() if kind.likeness != CALLER}
            if counts:
                with self._vault.transaction() as db:
                    self._state.save_counts(db, source, span, pooled)
            if not any(count.twins for count in counts.values()):
                self._note_lone_twins(source, span, own)
                continue
            writers, slot, shown = {call.cdr.writer for call in own}, span * SLOTS_PER_SPAN, set[int]()
            known = slot - SHIFT_SLOTS, slot + SLOTS_PER_SPAN + SHIFT_SLOTS
            if shows_two_servers(counts.items()) or any(self._delivered.overlaps.has_twins(w, *known) for w in writers):
                shown.add(span)
            for near in (range(span - distance, span + distance + 1) for distance in _POOLED_SPANS):
                if shows_two_servers(self._state.counts(source, near)):
                    shown.update(self._state.unlisted(source, near))
            for each in sorted(shown):
                self._list_twins(source, each, writers, leg)
            if span not in shown:
                self._note_lone_twins(source, span, own)

    def _note_lone_twins(self, source: int, span: int, calls: Sequence[RecordedCall]) -> None:
        """Point out the twins that are too few to show two servers, unless their partner often has such calls."""
        digits, is_final = self._numbers.find(select_at_edges(calls))
        if not is_final:
            self._postponed.add(span)
        hashes = hash_numbers(self._delivered.keys, [(own, cdr.number_slot - 1) for cdr, own in digits.items()])
        twins = find_lone_twins(calls, dict(zip(digits, hashes, strict=True)))
        if not (pairs := [(call, twin) for call, twin in twins if call.cdr.setup_ms >> SPAN_BITS == span]):
            return
        undecided = set(self._undecided([call for pair in pairs for call in pair]))
        counts = self._state.counts(source, range(span - _POOLED_SPANS[-1], span + _POOLED_SPANS[-1] + 1))
        copies = [
            RecordedCopy.of(call.cdr, partner, twin.cdr)._replace(stops_closing=False)
            for call, twin in pairs
            if call in undecided and twin in undecided
            for side, partner in enumerate(call.partners)
            if partner and partner == twin.partners[side] and not is_explained((call, twin), side, counts)
        ]
        with self._vault.transaction() as db:
            self._delivered.copies.save(db, copies)

    def _list_twins(self, source: int, span: int, writers: Collection[int], leg: Leg) -> None:
        slots = range(span * SLOTS_PER_SPAN, (span + 1) * SLOTS_PER_SPAN)
        copies = self._hindsight.find_twins(min(writers), slots, leg)
        with self._vault.transaction() as db:
            self._delivered.copies.save(db, copies)
            self._state.mark_listed(db, source, span)
            for writer in writers if copies else ():
                self._delivered.overlaps.save_twins(db, writer, slots[0], is_new=False)

    def _review_parts(self, span: int, leg: Leg) -> None:
        """List the later parts of the calls in progress during a span whose first part was a possible duplicate."""
        keys, recorded, pairs = keys_of_span(span), self._delivered.recorded, list[tuple[RecordedCall, RecordedCall]]()
        wholes = recorded.claimed(
            range(keys.start - first_key_at(WHOLE_CALL_MS_MAX), keys.stop), span << SPAN_BITS, leg
        )
        for writer, own in wholes.items():
            end_ms = max(whole.cdr.answer_ms + min(whole.cdr.talk_ms, WHOLE_CALL_MS_MAX) for whole in own)
            during = range(first_key_at(min(whole.cdr.setup_ms for whole in own)), first_key_at(end_ms) + _EDGE_KEYS)
            # The parts of a call may be in successive files.
            calls = self._undecided([call for call in recorded.read(during, leg) if _is_like(call.cdr, writer)])
            pairs += find_recorded_parts(calls, own)
        if not pairs:
            return
        # In heavy traffic, some other call ends together with nearly every call.
        digits, is_final = self._numbers.find({call.cdr for pair in pairs for call in pair})
        if not is_final:
            self._postponed.add(span)
            pairs = [pair for pair in pairs if all(call.cdr in digits for call in pair)]
        parts = [
            (part, whole) for part, whole in pairs if _may_share_number(digits.get(part.cdr), digits.get(whole.cdr))
        ]
        with self._vault.transaction() as db:
            self._delivered.copies.save(db, [side for part, whole in parts for side in _sides_of(part, whole)])

    def _review_offsets(self, calls: Sequence[RecordedCall], spans: Sequence[Unreviewed], leg: Leg) -> bool:
        """Return whether a look-back has begun, after which the calls are to be reviewed again."""
        by_writer = _group(calls, lambda call: call.cdr.writer)
        for own in by_writer.values():
            self._landmarks.add(select_landmarks(own))
        for writer, own in by_writer.items():
            # An overlap may have begun before, and light traffic has few calls in a span.
            first_key = spans[0].span * KEYS_PER_SPAN
            earlier = range(first_key - first_key_at(SHIFT_MS_MAX), first_key)
            own.extend(self._delivered.recorded.read(earlier, leg, writer=writer, limit=WINDOW_LANDMARKS))
            own.sort(key=lambda call: call.cdr.setup_ms)
            for proposal in self._landmarks.propose(select_landmarks(own)):
                if self._is_confirmed(own, proposal, leg) and self._look_back(writer, proposal):
                    return True
        return False

    def _is_confirmed(self, calls: Sequence[RecordedCall], proposal: Proposal, leg: Leg) -> bool:
        if not (tested := self._undecided(select_tested(calls, proposal))):
            return False
        times_ms = [call.cdr.setup_ms + proposal.shift_ms for call in tested]
        keys = range(first_key_at(min(times_ms) - CONTROL_REACH_MS), first_key_at(max(times_ms)) + _EDGE_KEYS * 2)
        talk_ms = min(call.cdr.talk_ms for call in tested) - EXPORT_DURATION_TOLERANCE_MS
        rivals = self._delivered.recorded.read(keys, leg, writer=proposal.other, talk_ms_min=talk_ms)
        return shows_overlap(tested, self._undecided(rivals), proposal.shift_ms)

    def _look_back(self, writer: int, proposal: Proposal) -> bool:
        """Have the copies of an overlap listed; return False if that has just been done."""
        shift_ms, other, time_ms, _ = proposal
        if other > writer:
            # Exports have the highest numbers, and are the likeliest to have wrong times.
            writer, other, shift_ms, time_ms = other, writer, -shift_ms, time_ms + shift_ms
        alignment, slot = Alignment(layout_of(other), shift_ms), time_ms >> NUMBER_SLOT_BITS
        if (name := (writer, alignment, slot)) in self._begun:
            return False
        with self._vault.transaction() as db:
            self._delivered.overlaps.begin_look_back(db, writer, alignment, slot)
            self._delivered.uncompared.mark_compared(db, [SourcePair.of(writer, other)])
        self._begun.add(name)
        return True

    def _undecided(self, calls: Sequence[RecordedCall]) -> list[RecordedCall]:
        """Return the calls that a person has not been asked about."""
        asked = self._hindsight.asked_about({call.cdr.key for call in calls})
        return [call for call in calls if name_of(call.cdr) not in asked]


def _sides_of(copy: RecordedCall, original: RecordedCall) -> list[RecordedCopy]:
    repeated = (own for own, other in zip(copy.partners, original.partners, strict=True) if own and other)
    return [RecordedCopy.of(copy.cdr, partner, original.cdr) for partner in repeated]


def _may_share_number(digits: Digits | None, other: Digits | None) -> bool:
    """Return whether two calls have the same called number or caller, or the numbers of one are unknown."""
    return not (digits and other) or any(own and own == theirs for own, theirs in zip(digits, other, strict=True))


def _is_like(cdr: Fingerprint, writer: int) -> bool:
    return may_be_part(cdr) and layout_of(cdr.writer) == layout_of(writer)


def _group(calls: Iterable[RecordedCall], key: Callable[[RecordedCall], int]) -> dict[int, list[RecordedCall]]:
    groups = defaultdict[int, list[RecordedCall]](list)
    for call in calls:
        groups[key(call)].append(call)
    return groups
