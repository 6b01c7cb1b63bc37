"""Asks about what the files of a source show only together: missing record numbers, and a time zone that is unlike.

Source: docs/connect/import.md, "What stops a closing".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.reconciliation.findings import Finding
from ledgerd.carrier.sources.file_log import SourceFile, ZoneUse
from ledgerd.carrier.sources.gaps.number_gaps import NumberGap, find_number_gaps
from ledgerd.carrier.sources.gaps.shifted_rhythm import find_shift
from ledgerd.carrier.sources.numbered_files import SUBJECT
from ledgerd.carrier.sources.service.source_facts import SourceFacts, sum_counts
from ledgerd.carrier.sources.service.source_questions import Question, format_minute, list_names, question_id

REACH_MS: Final = 100 * DAY_MS
"""The record numbers of a period are compared with the files that begin so close to it. One may hold a quarter."""


def find_file_questions(facts: SourceFacts, span_ms: tuple[int, int], partner: str = "") -> list[Question]:
    """Return the questions that may concern a span of time, and any partner or one. Blocks; raises StoreError."""
    questions, router = [*_about_numbers(facts, span_ms), *_about_zones(facts)], facts.router
    unrelated = router.sources.counts.read_unrelated(partner, router.table) if questions and partner else ()
    return [question for question in questions if question.source not in unrelated]


def _about_numbers(facts: SourceFacts, span_ms: tuple[int, int]) -> Iterator[Question]:
    sources = facts.router.sources
    for source, files in sources.numbers.read(span_ms[0] - REACH_MS, span_ms[1] + REACH_MS).items():
        column = Counter(file.column for file in files).most_common(1)[0][0]
        if not (gaps := find_number_gaps([file for file in files if file.column == column])):
            continue
        first, rows = gaps[0], format_count(sum(gap.rows for gap in gaps), "number")
        yield Question(
            id=question_id("record numbers", source),
            source=source,
            text=f"The column {column} of {facts.title_of(source)} lacks {rows}, so rows seem to be missing. The first "
            f"gap is between {first.first - 1} and {first.last + 1}, at about {format_minute(first.from_ms)} UTC. "
            "Import the missing rows. If the export is filtered or shares its counter, confirm that no calls are "
            "missing, and the numbers of this source will no longer be checked.",
            missing=list(_estimate(facts, source, gaps)),
            confirm=partial(sources.doubts.accept, source, SUBJECT),
            is_task=False,
        )


def _estimate(facts: SourceFacts, source: str, gaps: Sequence[NumberGap]) -> Iterator[Finding]:
    totals = sum_counts(facts.hours.get(source, {}).values())
    for gap in gaps:
        calls = max(gap.rows * totals.calls // max(totals.rows, 1), 1)
        size = Size(calls, calls * totals.seconds // max(totals.calls, 1))
        yield Finding("silent_days", "", gap.from_ms, gap.until_ms, size, wording="missing_numbers")


def _about_zones(facts: SourceFacts) -> Iterator[Question]:
    groups = defaultdict[tuple[str, str], list[tuple[SourceFile, ZoneUse]]](list)
    # The files whose zone a person has chosen show the rhythm first.
    for file in sorted(
        facts.files.values(), key=lambda file: (not (file.zone and file.zone.is_chosen), file.changed_ms)
    ):
        if file.zone and not file.undo:
            groups[file.source, file.zone.zone].append((file, file.zone))
    log = facts.router.sources.files
    for (source, zone), files in groups.items():
        name = f"rhythm/{source}/{zone}".encode()
        if all(use.is_chosen for _, use in files) or log.is_ignored(name):
            continue
        hours, usual = facts.router.sources.counts.read_file_hours(source), Counter[int]()
        shifts, missing = dict[int, int](), list[Finding]()
        for file, use in files:
            own = hours.get(file.number, {})
            rows = {hour: count.rows for hour, count in own.items()}
            totals = sum_counts(own.values())
            if use.is_chosen or not totals.calls or not (shift := find_shift(rows, usual, zone)):
                usual.update(rows)
                continue
            shifts[file.number], margin = shift, abs(shift)
            span_ms = (min(own) - margin) * HOUR_MS, (max(own) + 1 + margin) * HOUR_MS
            missing.append(Finding("misread", "", *span_ms, Size(totals.calls, totals.seconds), wording="shifted_day"))
        if shifts:
            shift = next(iter(shifts.values()))
            yield Question(
                id=question_id("rhythm", source, zone),
                source=source,
                text=f"The busy hours in {list_names(map(facts.name_of, shifts))} are {abs(shift)} hours "
                f"{'later' if shift > 0 else 'earlier'} than in the other {facts.title_of(source)}. The saved time "
                f"zone, {zone}, was used. If it does not apply, undo each import and import the file with its own "
                "zone. A confirmation also applies to later files.",
                missing=missing,
                confirm=partial(log.ignore, [name]),
            )
