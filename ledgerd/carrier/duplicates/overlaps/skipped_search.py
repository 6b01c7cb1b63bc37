"""Looks for calls at other times by their numbers and duration. The search on arrival skips most calls.

The marks of about two days are kept in memory, and never stored.

Source: docs/operate/duplicates.md, "The review".
"""

from __future__ import annotations

from array import array
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import compress
from typing import Final, NamedTuple
from zlib import crc32

from ledger.cdr import Leg
from ledgerd.carrier.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.duplicates.doubts.review_state import SLOTS_PER_SPAN, SPAN_BITS, keys_of_span
from ledgerd.carrier.duplicates.overlaps.recorded_numbers import RecordedNumbers
from ledgerd.carrier.duplicates.rules.clock_shifts import SHIFT_MS_MAX
from ledgerd.carrier.duplicates.rules.look_alikes import RecordedCall
from ledgerd.carrier.duplicates.rules.shifted_pairs import Pair, ShiftedCopies, find_shifted_copies
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_SHIFT

_POOLED_SPANS: Final = 2
"""The calls of so many spans on either side are evidence too, because light traffic has few in one."""
_REACH_SPANS: Final = (SHIFT_MS_MAX >> SPAN_BITS) + 1 + _POOLED_SPANS
_PIECE_CALLS: Final = 5_000
_MARKS: Final = 1 << 48
_CALLERS: Final = 1 << 14


class _Entry(NamedTuple):
    mark: int
    """A hash of the called number, plus the duration in seconds."""
    caller: int
    """A short hash; 0 if there is none."""
    key: int
    writer: int


class _Span(NamedTuple):
    columns: list[array[int]]
    """One for each field of ``_Entry``."""
    is_final: bool


class SkippedSearch:
    """Compares one span at a time with those around it. Methods block, and raise StoreError."""

    def __init__(self, delivered: DeliveredCalls, numbers: RecordedNumbers) -> None:
        self._delivered, self._numbers, self._spans = delivered, numbers, dict[int, _Span]()

    def is_final(self, span: int) -> bool:
        """Return whether a prepared span has all its numbers. Later calls of other spans get their own search."""
        return self._spans[span].is_final

    def forget(self, changed: Iterable[int]) -> None:
        """Have some spans read again, and those whose numbers were incomplete."""
        for number in {*changed, *(number for number, span in self._spans.items() if not span.is_final)}:
            self._spans.pop(number, None)

    def prepare(self, span: int, leg: Leg) -> bool:
        """Read some of the calls around a span; return whether all have been read."""
        reach, count = range(span - _REACH_SPANS, span + _REACH_SPANS + 1), 0
        self._spans = {number: own for number, own in self._spans.items() if number in reach}
        for number in (number for number in reach if number not in self._spans):
            if count >= _PIECE_CALLS:
                return False
            cdrs = [call.cdr for call in self._delivered.recorded.read(keys_of_span(number), leg) if call.cdr.called]
            digits, is_final = self._numbers.find(cdrs)
            entries = [
                _Entry(hash(called) % _MARKS + cdr.talk_ms // 1000, _hash_caller(caller), cdr.key, cdr.writer)
                for cdr, (called, caller) in digits.items()
            ]
            self._spans[number] = _Span([array("q", column) for column in zip(*entries, strict=True)], is_final)
            count += len(cdrs)
        return True

    def find(self, span: int, leg: Leg) -> Iterator[ShiftedCopies]:
        """Yield the copies in and near a span that has been prepared."""
        pooled = (self._spans[number] for number in range(span - _POOLED_SPANS, span + _POOLED_SPANS + 1))
        entries = [_Entry._make(row) for own in pooled for row in zip(*own.columns, strict=True)]
        by_writers = defaultdict[tuple[int, int], list[Pair]](list)
        for entry, other in self._pair(entries):
            pairs = (Pair(call, rival) for call in self._calls_of(entry, leg) for rival in self._calls_of(other, leg))
            by_writers[entry.writer, other.writer] += (pair for pair in pairs if pair.may_be_one_call)
        reach = (span - _REACH_SPANS) * SLOTS_PER_SPAN, (span + _REACH_SPANS + 1) * SLOTS_PER_SPAN
        slots = self._delivered.sources_between(*reach, other_than=None) if by_writers else []
        for (writer, other_writer), own_pairs in by_writers.items():
            calls = Counter(entry.key >> NUMBER_SLOT_SHIFT for entry in entries if entry.writer == writer)
            yield from find_shifted_copies(own_pairs, calls, {slot for slot, each in slots if each == other_writer})

    def _pair(self, entries: list[_Entry]) -> Iterator[tuple[_Entry, _Entry]]:
        """Yield the entries whose numbers and duration only one other call has, if that is another writer's."""
        wanted = {entry.mark + step for entry in entries for step in (-1, 0, 1)}
        by_mark = defaultdict[int, dict[int, list[_Entry]]](dict)
        for columns in (span.columns for span in self._spans.values() if span.columns):
            for at in compress(range(len(columns[0])), map(wanted.__contains__, columns[0])):
                entry = _Entry._make(column[at] for column in columns)
                by_mark[entry.mark].setdefault(entry.caller, []).append(entry)
        for entry in entries:
            alike = (
                other
                for step in (-1, 0, 1)
                if (by_caller := by_mark.get(entry.mark + step))
                for caller in ((entry.caller, 0) if entry.caller else by_caller)
                for other in by_caller.get(caller, ())
                if other != entry
            )
            if (sole := next(alike, None)) and sole.writer != entry.writer and next(alike, None) is None:
                yield entry, sole

    def _calls_of(self, entry: _Entry, leg: Leg) -> list[RecordedCall]:
        return self._delivered.recorded.read(range(entry.key, entry.key + 1), leg, writer=entry.writer)


def _hash_caller(digits: str) -> int:
    return 1 + crc32(digits.encode()) % _CALLERS if digits else 0
