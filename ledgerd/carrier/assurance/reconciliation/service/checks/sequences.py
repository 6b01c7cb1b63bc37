"""Checks the sequences that a switch counts itself: record numbers, and numbered or dated file names.

Source: docs/connect/import.md, "Missing files".
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.assurance.reconciliation.service.checks.feeds import is_decided
from ledgerd.carrier.billing.findings import Finding, Question, format_minute, question_id
from ledgerd.carrier.mediation.sources.gaps.name_gaps import NamedFile, NameGap, find_name_gaps
from ledgerd.carrier.mediation.sources.gaps.number_gaps import find_number_gaps
from ledgerd.carrier.mediation.sources.gaps.silent_days import find_silent_days
from ledgerd.carrier.mediation.sources.numbered_files import SUBJECT
from ledgerd.carrier.mediation.sources.source_counts import DAY_HOURS

REACH_MS: Final = 100 * DAY_MS
"""The record numbers of a period are compared with the files that begin so close to it. One may hold a quarter."""


def find_missing_numbers(facts: Facts) -> Iterator[Finding]:
    """Find the rows that are missing from a source's record numbers."""
    sources = facts.router.store.sources
    for source, files in sources.numbers.read(facts.from_ms - REACH_MS, facts.until_ms + REACH_MS).items():
        column = Counter(file.column for file in files).most_common(1)[0][0]
        gaps = find_number_gaps([file for file in files if file.column == column])
        if not gaps or source in facts.unrelated_sources:
            continue
        first = gaps[0]
        rows = format_count(sum(gap.rows for gap in gaps), "number")
        question = Question(
            id=question_id("record numbers", source),
            source=source,
            text=f"The column {column} of {facts.title_of(source)} lacks {rows}, so rows seem to be missing. The first "
            f"gap is between {first.first - 1} and {first.last + 1}, at about {format_minute(first.from_ms)} UTC. "
            "Import the missing rows. If the export is filtered or shares its counter, confirm that no calls are "
            "missing, and the numbers of this source will no longer be checked.",
            confirm=partial(sources.doubts.accept, source, SUBJECT),
        )
        for gap in gaps:
            size = facts.size_of_rows(gap.rows, source)
            yield Finding(
                "silent_days", "", gap.from_ms, gap.until_ms, size, wording="missing_numbers", question=question
            )


def find_missing_files(facts: Facts) -> Iterator[Finding]:
    """Find the files that are missing from a sequence of numbered or dated names."""
    log = facts.router.store.sources.files
    span = facts.span_hours
    by_source = defaultdict[str, list[NameGap]](list)
    for gap in find_name_gaps(_read_files(facts)):
        is_within = gap.hours.start < span.stop and gap.hours.stop > span.start
        is_open = is_within and not log.is_ignored(_decision_name(gap)) and not _is_asked_as_days(facts, gap)
        if is_open and gap.source not in facts.unrelated_sources:
            by_source[gap.source].append(gap)
    for source, gaps in by_source.items():
        decisions = list(map(_decision_name, gaps))
        files = format_count(sum(gap.files for gap in gaps), "file")
        question = Question(
            id=question_id("missing files", decisions),
            source=source,
            text=f"The sequence of {facts.title_of(source)} lacks {files}. The first gap is between {gaps[0].before} "
            f"and {gaps[0].after}. Import the missing files, or send them again. A confirmation does not apply to "
            "later gaps.",
            confirm=partial(log.ignore, decisions),
        )
        for gap in gaps:
            span_ms = gap.hours.start * HOUR_MS, gap.hours.stop * HOUR_MS
            size = facts.size_of_rows(gap.rows, source)
            yield Finding("silent_days", "", *span_ms, size, wording="missing_files", question=question)


def _is_asked_as_days(facts: Facts, gap: NameGap) -> bool:
    """Return whether the missing files are those of whole days that are, or were, a question of their own."""
    days = range(gap.hours.start // DAY_HOURS + 1, gap.hours[-1] // DAY_HOURS)
    silent = find_silent_days(facts.calls_by_day, (days.start, days.stop - 1))
    return any(day in silent or is_decided(facts, day) for day in days)


def _read_files(facts: Facts) -> Iterator[NamedFile]:
    counts = facts.router.store.sources.counts
    log = facts.router.store.sources.files
    yield from (NamedFile(name, is_empty=is_empty) for name, is_empty in log.without_calls().items())
    named = {(file.number, file.source, file.name) for file in log.watched() if file.name}
    named |= {(file.number, file.source, file.name) for file in facts.files.values() if file.name}
    spans = counts.read_spans() if named else {}
    rows = Counter[int]()
    for count in counts.read_rows() if named else ():
        rows[count.file] += count.rows
    for number, source, name in sorted(named):
        # An undo is a person's decision, so its file is not missing.
        from_ms, until_ms = spans.get(number, (0, 0))
        yield NamedFile(name, source, range(from_ms // HOUR_MS, until_ms // HOUR_MS), rows[number])


def _decision_name(gap: NameGap) -> bytes:
    return f"missing files/{gap.source}/{gap.before}/{gap.after}/{gap.hours.start}".encode()
