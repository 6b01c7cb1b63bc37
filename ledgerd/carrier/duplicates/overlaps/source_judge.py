"""Finds the CDRs of a step that match no earlier call, but are doubtful because of what their source has in general.

Only a CDR with a counterpart is held, and each earlier call accounts for at most one. Discarding the doubtful CDRs
therefore leaves the calls that only the new source has.

Source: docs/operate/duplicates.md, "Sources that overlap".
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import cached_property, partial
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.doubts.doubtful_cdrs import Suspect
from ledgerd.carrier.duplicates.doubts.recorded_copies import RecordedCopy
from ledgerd.carrier.duplicates.known_overlaps import MATCHING, Alignment, Budget, Overlap, Suspicions
from ledgerd.carrier.duplicates.nearby_calls import NearbyCalls
from ledgerd.carrier.duplicates.overlaps.call_search import CallSearch, spread, with_rare_durations
from ledgerd.carrier.duplicates.overlaps.match_check import Match, MatchCheck
from ledgerd.carrier.duplicates.overlaps.source_ends import SourceEnds
from ledgerd.carrier.duplicates.rules.clock_shifts import (
    SHIFT_MS_MAX,
    SHIFT_SLOTS,
    Hits,
    is_zone_shift,
    may_be_misread,
    propose_shifts,
)
from ledgerd.carrier.duplicates.rules.later_parts import find_later_parts, may_be_part
from ledgerd.carrier.duplicates.rules.look_alikes import (
    CALLED,
    DURATION,
    EVERYTHING,
    LIKENESSES,
    TIMES,
    Call,
    Counterpart,
    LookAlikes,
    Row,
    SideName,
)
from ledgerd.carrier.duplicates.rules.overlap_evidence import (
    FULL_WEIGHT,
    OTHER_DAY_MS,
    WITNESSES_MIN,
    Tally,
    find_stray_copies,
    is_large_share,
)
from ledgerd.carrier.duplicates.rules.same_call import Verdict
from ledgerd.carrier.duplicates.rules.time_evidence import TimeTally
from ledgerd.carrier.duplicates.sightings import Sighting
from ledgerd.carrier.routed_calls.fingerprint import (
    NUMBER_SLOT_BITS,
    PLATFORM,
    PRESETS,
    UNDONE,
    UNKNOWN_SOURCE,
    UNNAMED_EXPORT,
    Fingerprint,
    layout_of,
    slots_around,
    source_of,
)

_SAMPLE_ROWS: Final = 200
"""How many rows test whether sources overlap at the same times; the next, how many test a proposed shift."""
_SHIFT_SAMPLE_ROWS: Final = 60
_TALLY_ROWS: Final = 50
"""After so many rows, evidence that has not sufficed is dropped."""
_TIME_SAMPLE_ROWS: Final = 100
"""How many rows of a step are compared by their times alone. Evidence from so many that has not sufficed is dropped."""
_SUSPICIONS_MAX: Final = 6
_ROWS_PER_COMPARISON: Final = 2_000
"""The cost of a row under one alignment, in the units of ``Budget``; the next is that of an earlier call."""
_ROWS_PER_CALL: Final = 300
_SPAN_ROWS: Final = 8
"""Fewer rows cover too little time to show that another source has no other calls then."""
_EXCUSED_SLOTS: Final = 3
"""An overlap may begin with unanswered calls, which do not count as evidence."""


class SourceRows(NamedTuple):
    """The CDRs that one writer has in a step, after the rule has been applied."""

    unmatched: list[Row]
    matches: list[Match]
    taken: set[SideName]
    """The sides of the matches."""
    describe: Callable[[Sighting], Call]
    judged: Collection[int]
    """The rows that were doubtful before. They are a selection, and so no evidence."""


class SourceJudge:
    """Judges the CDRs of one ``Fingerprint.writer`` in a step. Methods block, and raise StoreError.

    Attributes:
        has_skipped: whether the budget has left the search at other times to the review.
    """

    def __init__(self, delivered: DeliveredCalls, nearby: NearbyCalls, search: CallSearch, writer: int) -> None:
        self._delivered, self._nearby, self._search, self._writer = delivered, nearby, search, writer
        self._covered = defaultdict[int, set[int]](set)
        """By layout, the slots in which rivals have calls."""
        for other, slots in nearby.slots_by_writer.items():
            if other != writer and self._is_rival(other):
                self._covered[layout_of(other)] |= slots
        self._rows: SourceRows
        self._suspicions: Suspicions
        self._known: dict[Alignment, set[int]] = {}
        self._learnt: list[Overlap] = []
        self._aligned: dict[Alignment, tuple[LookAlikes, list[Row]]] = {}
        """The calls and the answered rows under each alignment that is more than a proposal."""
        self._described: dict[Sighting, Call] = {}
        self._doubts: dict[int, Suspect] = {}
        self._copies: list[RecordedCopy] = []
        self.has_skipped = False

    @property
    def has_rivals(self) -> bool:
        """Whether the calls may be in another source."""
        return bool(self._covered) or self._writer == UNNAMED_EXPORT

    def admit(self, count: int) -> bool:
        """Return whether a number of new CDRs are to be judged. Call it once, and only if there are rivals.

        Platforms that share the traffic keep doing so, and are therefore compared only as often as the budget allows.
        """
        self._known = self._delivered.overlaps.read(self._writer)
        self._suspicions = self._delivered.overlaps.suspicions_of(self._writer)
        for budget in (self._suspicions.shift_budget, self._suspicions.long_call_budget):
            budget.earn(count)
        has_file = any(source_of(writer) != PLATFORM for writer in (self._writer, *self._covered))
        is_known = any(alignment.other in self._covered for alignment in self._known)
        self.has_skipped = self._suspicions.shift_budget.rows <= 0
        return has_file or is_known or not self.has_skipped

    def _is_rival(self, writer: int) -> bool:
        if source_of(self._writer) == PLATFORM and writer in {PLATFORM, UNKNOWN_SOURCE}:
            # Release 1.3 did not store the kind of platform.
            return False
        # The rows of sensitive calls do not name their file.
        return writer != UNDONE and (writer != self._writer or writer == UNNAMED_EXPORT)

    def find_doubts(self, rows: SourceRows) -> dict[int, Suspect]:
        """Return the doubtful CDRs by position."""
        self._rows, suspicions = rows, self._suspicions
        if self._writer == UNNAMED_EXPORT and rows.unmatched and not any(row.cdr.called for row in rows.unmatched):
            self._covered[UNNAMED_EXPORT] = self._own_slots
        self._weigh_matches()
        alignments = [*self._known, *(Alignment(other, 0) for other in self._covered), *suspicions.tallies]
        tried, covered = dict.fromkeys(alignments), set[int]().union(*self._covered.values())
        for alignment in (each for each in tried if not each.shift_ms):
            self._compare(alignment)
        # Before any offset is tried, because the second parts of many calls look like copies with one.
        self._hold_parts(covered, suspicions.long_call_budget)
        for alignment in (each for each in tried if each.shift_ms):
            self._compare(alignment)
        self.has_skipped = suspicions.shift_budget.rows <= 0
        hits = self._search.find_at_other_times(self._open_answered(), covered, suspicions.shift_budget)
        for alignment in self._proposals(hits, tried):
            self._compare(alignment)
        for other in self._covered:
            self._compare_ends(other)
        for alignment in [each for each in suspicions.tallies if each.shift_ms][:-_SUSPICIONS_MAX]:
            del suspicions.tallies[alignment]
        # Late, because the rows that it holds would be missing from the evidence.
        for alignment, (calls, answered) in self._aligned.items():
            self._hold_strays(calls, answered, alignment)
        for other in self._covered:
            self._compare_times(Alignment(other, 0))
        return self._doubts

    def save(self, db: sqlite3.Connection) -> None:
        """Remember the overlaps and the recorded copies that were found, in the open transaction of ``db``."""
        self._delivered.copies.save(db, self._copies)
        if self._learnt:
            self._delivered.overlaps.save(db, self._learnt, self._writer, max(self._step_slots))

    def _proposals(self, hits: Sequence[Hits], tried: Collection[Alignment]) -> Iterator[Alignment]:
        for other in self._covered if hits else ():
            own = [Hits(row, self._of(other, numbered), self._of(other, timed)) for row, numbered, timed in hits]
            for shift_ms in propose_shifts(own, [each.shift_ms for each in tried if each.other == other]):
                yield Alignment(other, shift_ms)

    def _weigh_matches(self) -> None:
        """Learn which sources match, and doubt the matches with others that may be chance."""
        rows = self._rows
        check = MatchCheck(self._nearby, self._search, self._suspicions.match_tallies, rows.judged)
        check.add(rows.unmatched, rows.matches)
        for other, slots in self._nearby.slots_by_writer.items():
            if other == self._writer or not self._is_rival(other) or not check.concerns(other, slots):
                continue
            is_known = MATCHING in self._known.get(Alignment(other, 0), ())
            if is_known or source_of(other) == source_of(self._writer):
                continue
            if check.shows_same_traffic(other, slots, partial(self._common_slots, Alignment(layout_of(other), 0))):
                for name in {other, layout_of(other)}:
                    self._learn(Alignment(name, 0), MATCHING)
            elif doubts := check.find_doubts(other, slots):
                reverse = self._delivered.overlaps.read(other).get(Alignment(self._writer, 0), ())
                self._doubts |= {} if MATCHING in reverse else doubts

    def _compare(self, alignment: Alignment) -> None:
        """Weigh the evidence for an alignment, and hold the rows that have a counterpart under it."""
        covered, tallies = self._covered.get(alignment.other), self._suspicions.tallies
        if not covered:
            return
        near, shift_ms = {slot + step for slot in covered for step in (-1, 0, 1)}, alignment.shift_ms
        rows = [row for row in self._open() if row.cdr.setup_ms + shift_ms >> NUMBER_SLOT_BITS in near]
        if not rows:
            return
        is_proposal = bool(shift_ms) and alignment not in self._known
        answered = [row for row in rows if row.cdr.is_answered]
        calls, sample = self._align(answered if alignment in self._known else _sample_of(answered, shift_ms), alignment)
        own = tallies.setdefault(alignment, {})
        if is_proposal or source_of(self._writer) == source_of(alignment.other) == PLATFORM:
            self._suspicions.shift_budget.rows -= _ROWS_PER_COMPARISON * len(sample) + _ROWS_PER_CALL * len(calls)
        is_screened = len(sample) >= _TALLY_ROWS and alignment not in self._known
        for likeness in _promising(calls, sample) if is_screened else LIKENESSES:
            if likeness not in self._known.get(alignment, ()):
                tally = own.setdefault(likeness, Tally(likeness, shift_ms=alignment.shift_ms))
                tally.add([row for row in self._open(sample) if row.position not in self._rows.judged], calls, covered)
                if not (tally.shows_overlap or (likeness == EVERYTHING and self._suffices(tally, alignment))):
                    continue
                self._learn(alignment, likeness)
                if len(sample) < len(answered):
                    del tallies[alignment]
                    self._compare(alignment)
                    return
            self._hold(calls, self._open(sample), alignment, likeness)
        if is_screened or max((tally.rows for tally in own.values()), default=0) >= _TALLY_ROWS:
            del tallies[alignment]
        if alignment in self._known or not alignment.shift_ms:
            if len(sample) < len(answered) and is_large_share(2 * len(find_stray_copies(sample, calls)), len(sample)):
                calls, sample = self._align(answered, alignment)
            self._aligned[alignment] = calls, sample
            self._hold_unanswered([row for row in rows if not row.cdr.is_answered], alignment)

    def _compare_times(self, alignment: Alignment) -> None:
        """Look for an overlap that neither numbers nor exact durations show. Only a file may differ that much."""
        covered = self._covered[alignment.other]
        rows = [row for row in self._open() if not covered.isdisjoint(slots_around(row.cdr))]
        if not rows or source_of(self._writer) == source_of(alignment.other) == PLATFORM:
            return
        answered = [row for row in rows if row.cdr.is_answered]
        if TIMES not in self._known.get(alignment, ()):
            if not self._do_times_show_overlap(answered, alignment.other):
                return
            self._learn(alignment, TIMES)
        self._search.read_simultaneous(answered, covered, is_sample=False)
        self._hold(self._look_alikes(alignment.other), self._search.with_numbers(answered), alignment, TIMES)
        self._hold_unanswered([row for row in rows if not row.cdr.is_answered], alignment)

    def _do_times_show_overlap(self, answered: Sequence[Row], other: int) -> bool:
        covered, tallies = self._covered[other], self._suspicions.time_tallies
        rows = [row for row in answered if row.cdr.number_slot in covered and row.position not in self._rows.judged]
        sample = spread([row for row in rows if not row.cdr.has_whole_minutes], _TIME_SAMPLE_ROWS)
        if not (sample and self._search.read_simultaneous(sample, covered, is_sample=True)):
            return False
        tally = tallies.setdefault(other, TimeTally())
        tally.add(sample, self._look_alikes(other))
        if tally.rows >= _TIME_SAMPLE_ROWS:
            del tallies[other]
        return tally.shows_overlap

    def _compare_ends(self, other: int) -> None:
        """Look for a small overlap where another layout begins or ends. Platforms keep sending, and have no end."""
        rows = [row for row in self._open_answered() if row.cdr.called]
        if not rows or source_of(self._writer) == source_of(other) == PLATFORM:
            return

        def describe(sighting: Sighting) -> Call | None:
            return self._describe(sighting) if self._belongs_to(other, sighting.cdr) else None

        ends = SourceEnds(self._nearby, self._search, self._covered[other], describe)
        self._copies += ends.find_recorded_parts(rows, LookAlikes((), self._rows.taken).is_free)
        if len(rows) < _SPAN_ROWS and source_of(self._writer) == PLATFORM:
            return
        for shift_ms in ends.propose_shifts(rows, [0, *(each.shift_ms for each in self._known if each.other == other)]):
            alignment = Alignment(other, shift_ms)
            if abs(shift_ms) < OTHER_DAY_MS and self._is_all_of_other(ends, self._open(rows), alignment):
                self._learn(alignment, EVERYTHING)
                self._compare(alignment)

    def _is_all_of_other(self, ends: SourceEnds, rows: Sequence[Row], alignment: Alignment) -> bool:
        """Return whether most calls that the other source has in the time of some rows are among these."""
        unjudged = [row for row in ends.without_repeated(rows) if row.position not in self._rows.judged]
        calls, aligned = self._align(unjudged, alignment)
        tally = Tally(EVERYTHING, shift_ms=alignment.shift_ms)
        tally.add(aligned, calls, self._covered[alignment.other])
        # Successive files with little else may have the same hourly job.
        may_be_job = alignment.other == layout_of(self._writer) and len(rows) < _SPAN_ROWS
        witnesses_min = 1 if is_zone_shift(alignment.shift_ms) and not may_be_job else 2
        if tally.weight < witnesses_min * FULL_WEIGHT:
            return False
        return ends.count_other_calls(_shifted(rows, alignment.shift_ms)) <= tally.witnesses

    def _align(self, rows: Sequence[Row], alignment: Alignment) -> tuple[LookAlikes, list[Row]]:
        """Return the calls that resemble some answered rows under an alignment, and the rows as they are compared."""
        aligned = self._search.with_numbers(_shifted(rows, alignment.shift_ms))
        self._search.read_look_alikes(aligned, self._covered[alignment.other])
        return self._look_alikes(alignment.other), aligned

    def _suffices(self, tally: Tally, alignment: Alignment) -> bool:
        """Return whether one or two witnesses that agree in everything but their times or Call-IDs show an overlap."""
        is_left_to_rule = not alignment.shift_ms and source_of(self._writer) != source_of(alignment.other)
        if not tally.witnesses or is_left_to_rule or MATCHING in self._known.get(alignment, ()):
            return False
        if tally.has_call_id:
            return True
        is_next_file = abs(alignment.shift_ms) == DAY_MS and alignment.other == layout_of(self._writer)
        if is_next_file or abs(alignment.shift_ms) > SHIFT_MS_MAX:
            # Other days may have the same scheduled calls.
            return False
        is_likely = is_zone_shift(alignment.shift_ms) and alignment.other != layout_of(self._writer)
        rows = tally.rows + self._common_slots(alignment)
        return tally.weight >= (1 if is_likely else 2) * FULL_WEIGHT and is_large_share(tally.witnesses, rows)

    def _hold(self, calls: LookAlikes, rows: Sequence[Row], alignment: Alignment, likeness: int) -> None:
        verdict = Verdict.OTHER_CALL_ID if likeness == EVERYTHING else Verdict.OTHER_DETAILS
        self._add(calls.take([(row, calls.coinciding(row, likeness)) for row in rows]), alignment, verdict)

    def _hold_strays(self, calls: LookAlikes, rows: Sequence[Row], alignment: Alignment) -> None:
        """Hold the answered rows that differ from their call in a way that the rest of their source does not."""
        rows, covered = self._open(rows), self._covered[alignment.other]
        strays = find_stray_copies(rows, calls)
        numberless = [
            (row, own)
            for row in rows
            if (own := [call for call in calls.coinciding(row, DURATION) if not (row.cdr.called and call.cdr.called)])
        ]
        if not (strays or numberless):
            return
        count = len({row.position for row, _ in (*strays, *numberless)})
        common = sum(row.cdr.number_slot in covered for row in rows) + self._common_slots(alignment)
        if alignment in self._known or is_large_share(count, common):
            self._add(calls.take(strays), alignment, Verdict.OTHER_DETAILS)
        else:
            numberless = [(row, [call for call in own if row.cdr.called == call.cdr.called]) for row, own in numberless]
        self._add(calls.take(numberless), alignment, Verdict.MISSING_NUMBER)

    def _hold_unanswered(self, rows: Sequence[Row], alignment: Alignment) -> None:
        """Hold the unanswered rows of a source whose answered ones are doubtful, so that answer ratios stay right."""
        likenesses = [likeness for likeness in (*LIKENESSES, TIMES) if likeness in self._known.get(alignment, ())]
        if rows and likenesses:
            rows = self._search.with_numbers(_shifted(rows, alignment.shift_ms))
            self._search.read_unanswered(rows, by_number=all(likeness & CALLED for likeness in likenesses))
            calls = self._look_alikes(alignment.other)
            for likeness in likenesses:
                self._hold(calls, self._open(rows), alignment, likeness)

    def _hold_parts(self, covered: set[int], budget: Budget) -> None:
        rows = [row for row in self._open() if may_be_part(row.cdr)]
        long_calls = self._search.find_long_calls(rows, covered, budget)
        wholes = [self._describe(sighting) for sighting in long_calls if self._is_rival(sighting.cdr.writer)]
        for row, whole in find_later_parts(rows, wholes, self._nearby.as_in_slot_of):
            self._doubts[row.position] = Suspect(Verdict.OTHER_DURATION, *whole, rank=None)

    def _add(self, calls: dict[int, Counterpart], alignment: Alignment, verdict: Verdict) -> None:
        """Hold rows. Those that repeat the calls of an unrelated date may be a campaign, and are only listed."""
        for row in (row for row in self._rows.unmatched if row.position in calls) if calls else ():
            call = calls[row.position]
            if may_be_misread(row.cdr.setup_ms, alignment.shift_ms):
                self._doubts[row.position] = Suspect(Verdict.OTHER_CLOCK if alignment.shift_ms else verdict, *call)
            elif row.cdr.is_answered:
                self._copies += (RecordedCopy.of(row.cdr, row.partners[side], call.cdr) for side, _ in call.sides)

    def _learn(self, alignment: Alignment, likeness: int) -> None:
        self._known.setdefault(alignment, set()).add(likeness)
        self._learnt.append(Overlap(self._writer, alignment, likeness))
        if alignment.other < PRESETS.stop and self._writer < PRESETS.stop:
            # Of two sources that keep sending, either may be the first to report a call.
            self._learnt.append(Overlap(alignment.other, Alignment(self._writer, -alignment.shift_ms), likeness))

    def _open(self, rows: Iterable[Row] | None = None) -> list[Row]:
        """Return those of some rows, by default all the unmatched ones, that are not held yet."""
        return [row for row in (self._rows.unmatched if rows is None else rows) if row.position not in self._doubts]

    def _open_answered(self) -> list[Row]:
        return [row for row in self._open() if row.cdr.is_answered]

    def _of(self, other: int, cdrs: Iterable[Fingerprint]) -> list[Fingerprint]:
        return [cdr for cdr in cdrs if self._belongs_to(other, cdr)]

    def _belongs_to(self, other: int, cdr: Fingerprint) -> bool:
        return layout_of(writer := cdr.writer) == other and self._is_rival(writer)

    def _look_alikes(self, other: int) -> LookAlikes:
        sightings = (sighting for sighting in self._nearby.sightings if self._belongs_to(other, sighting.cdr))
        return LookAlikes(map(self._describe, sightings), self._rows.taken)

    def _describe(self, sighting: Sighting) -> Call:
        if sighting not in self._described:
            self._described[sighting] = self._rows.describe(sighting)
        return self._described[sighting]

    def _common_slots(self, alignment: Alignment) -> int:
        """Return in how many slots the source has had calls beside the other. Each counts against an overlap."""
        shift, covered = round(alignment.shift_ms / (1 << NUMBER_SLOT_BITS)), self._covered[alignment.other]
        return max(sum(slot + shift in covered for slot in self._own_slots) - _EXCUSED_SLOTS, 0)

    @property
    def _step_slots(self) -> list[int]:
        return [row.cdr.number_slot for row in (*self._rows.unmatched, *(match.row for match in self._rows.matches))]

    @cached_property
    def _own_slots(self) -> set[int]:
        slots = self._step_slots
        stored = self._delivered.sources_between(min(slots) - SHIFT_SLOTS, max(slots) + SHIFT_SLOTS, other_than=None)
        return {slot for slot, writer in stored if writer == self._writer}


def _shifted(rows: Sequence[Row], shift_ms: int) -> Sequence[Row]:
    return [row._replace(cdr=row.cdr.shifted(shift_ms)) for row in rows] if shift_ms else rows


def _promising(calls: LookAlikes, rows: Sequence[Row]) -> list[int]:
    """Return the likenesses for which many rows may have enough witnesses. One with a Call-ID may be enough."""
    counts = calls.count_near(rows)
    return [each for each in LIKENESSES if counts[each] >= (1 if each == EVERYTHING else WITNESSES_MIN)]


def _sample_of(rows: Sequence[Row], shift_ms: int) -> list[Row]:
    """Return the rows that test an alignment. One without a called number can be doubtful by itself."""
    if shift_ms:
        return with_rare_durations(rows, _SHIFT_SAMPLE_ROWS)
    return [
        *spread([row for row in rows if row.cdr.called], _SAMPLE_ROWS),
        *(row for row in rows if not row.cdr.called),
    ]
