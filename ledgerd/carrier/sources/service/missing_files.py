"""Asks about the files that are missing from a sequence of numbered or dated names.

Source: docs/connect/import.md, "Missing files".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.reconciliation.findings import Finding
from ledgerd.carrier.sources.gaps.name_gaps import NamedFile, NameGap, find_name_gaps
from ledgerd.carrier.sources.service.source_facts import SourceFacts, sum_counts
from ledgerd.carrier.sources.service.source_questions import Question, question_id


def find_missing_files(facts: SourceFacts, span: range, is_covered: Callable[[str, range], bool]) -> list[Question]:
    """Return a question for each source that lacks files in a span of hours. Blocks; raises StoreError.

    is_covered: whether another question or decision covers some hours of a source.
    """
    log, by_source = facts.router.sources.files, defaultdict[str, list[NameGap]](list)
    for gap in find_name_gaps(_read_files(facts)):
        is_within = gap.hours.start < span.stop and gap.hours.stop > span.start
        if is_within and not log.is_ignored(_decision_name(gap)) and not is_covered(gap.source, gap.hours):
            by_source[gap.source].append(gap)
    return [_ask(facts, source, gaps) for source, gaps in by_source.items()]


def _read_files(facts: SourceFacts) -> Iterator[NamedFile]:
    counts, log = facts.router.sources.counts, facts.router.sources.files
    yield from (NamedFile(name, is_empty=is_empty) for name, is_empty in log.without_calls().items())
    named = {(file.number, file.source, file.name) for file in log.watched() if file.name}
    named |= {(file.number, file.source, file.name) for file in facts.files.values() if file.name}
    spans, rows = counts.read_spans() if named else {}, Counter[int]()
    for count in counts.read_rows() if named else ():
        rows[count.file] += count.rows
    for number, source, name in sorted(named):
        # An undo is a person's decision, so its file is not missing.
        from_ms, until_ms = spans.get(number, (0, 0))
        yield NamedFile(name, source, range(from_ms // HOUR_MS, until_ms // HOUR_MS), rows[number])


def _ask(facts: SourceFacts, source: str, gaps: Sequence[NameGap]) -> Question:
    totals, missing = sum_counts(facts.hours.get(source, {}).values()), list[Finding]()
    for gap in gaps:
        calls = max(gap.rows * totals.calls // max(totals.rows, 1), 1)
        size = Size(calls, calls * totals.seconds // max(totals.calls, 1))
        from_ms, until_ms = gap.hours.start * HOUR_MS, gap.hours.stop * HOUR_MS
        missing.append(Finding("silent_days", "", from_ms, until_ms, size, wording="missing_files"))
    decisions, files = list(map(_decision_name, gaps)), format_count(sum(gap.files for gap in gaps), "file")
    return Question(
        id=question_id("missing files", decisions),
        source=source,
        text=f"The sequence of {facts.title_of(source)} lacks {files}. The first gap is between {gaps[0].before} and "
        f"{gaps[0].after}. Import the missing files, or send them again. A confirmation does not apply to later gaps.",
        missing=missing,
        confirm=partial(facts.router.sources.files.ignore, decisions),
        is_task=False,
    )


def _decision_name(gap: NameGap) -> bytes:
    return f"missing files/{gap.source}/{gap.before}/{gap.after}/{gap.hours.start}".encode()
