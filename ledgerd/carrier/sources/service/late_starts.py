"""Asks about a period that begins well before the first call of a source, as if its first file were missing.

If the source's pattern does not show that many calls are missing, that is only a notice.

Source: docs/connect/import.md, "Before the first call".
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.reconciliation.findings import Finding
from ledgerd.carrier.routed_calls.table import ALWAYS, KEEP_MS, Cover
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.sources.gaps.empty_hours import COMPARED_DAYS, DAY_HOURS, WEEK_DAYS, Hours, find_missing_start
from ledgerd.carrier.sources.service.gap_questions import missing_within
from ledgerd.carrier.sources.service.source_facts import SourceFacts, sum_counts
from ledgerd.carrier.sources.service.source_questions import Question, format_minute, question_id

LATE_HOURS_MIN: Final = DAY_HOURS
COVERED_SHARE: Final = 0.5
"""The partner's other sources cover the earlier time if they have this share of the calls to expect."""


def read_terms(service: CarrierService, partner: str) -> Cover:
    """Return the times that a partner's terms cover; any time if no chain has read them yet.

    The router's table lacks them while a chain starts or is rebuilt, so it would let a closing pass then.
    """
    runners = list(service.chains.values())
    return tuple(span for runner in runners for span in runner.expected_cover.get(partner, ())) or ALWAYS


def check_late_starts(
    facts: SourceFacts, partner: str, span_ms: tuple[int, int], *, terms: Cover, settled_days: Collection[int]
) -> tuple[list[Question], list[str]]:
    """Return the questions and notices about the sources of a partner that begin late. Blocks; raises StoreError.

    settled_days: the days on which accounts have calls. Another machine may have recorded them.
    """
    questions, notices, asked = list[Question](), list[str](), facts.router.sources.files.late_starts
    span = range(span_ms[0] // HOUR_MS, -(-span_ms[1] // HOUR_MS))
    if span_ms[0] < facts.router.sources.counts.hours_since_ms:
        return [], []
    heard_days = {hour // DAY_HOURS for hours in facts.hours.values() for hour in hours}
    for source, expected in _find_late_sources(facts, partner, span):
        first_hour = min(facts.hours[source])
        if missing := _estimate(facts, source, terms, span, set(settled_days) - heard_days):
            questions.append(_ask(facts, source, missing))
            asked[source] = {**asked.get(source, {}), partner: span}
        elif first_hour < span.stop and _covers_day_before(terms, first_hour):
            notices.append(
                f"This period begins on {format_minute(span_ms[0])} UTC, but {facts.title_of(source)} sent no calls "
                f"from before {format_minute(first_hour * HOUR_MS)} UTC. If there were any, import them: at the "
                f"later rate, that would be about {format_count(expected, 'answered call')}."
            )
    return questions, notices


def _covers_day_before(terms: Cover, hour: int) -> bool:
    return any(start_ms <= (hour - LATE_HOURS_MIN) * HOUR_MS for start_ms, _ in terms)


def list_late_starts(service: CarrierService, facts: SourceFacts) -> list[Question]:
    """Return the open questions that periods have raised, one for each source. Blocks; raises StoreError."""
    questions = []
    for source, spans in sorted(facts.router.sources.files.late_starts.items()):
        for partner, span in sorted(spans.items(), key=lambda pair: pair[1].start):
            is_late = source in dict(_find_late_sources(facts, partner, span))
            if is_late and (missing := _estimate(facts, source, read_terms(service, partner), span, ())):
                questions.append(_ask(facts, source, missing))
                break
    return questions


def _find_late_sources(facts: SourceFacts, partner: str, span: range) -> Iterator[tuple[str, int]]:
    """Yield a partner's main source if it begins late, with the calls that it would have had at its later rate."""
    log, partners = facts.router.sources.files, facts.router.sources.counts.read_partners()
    sources: Mapping[str, Hours] = {
        source: hours for source, hours in facts.hours.items() if partner in partners[source]
    }
    for source, hours in sorted(sources.items()):
        earlier = range(span.start, min(hours))
        if len(earlier) < LATE_HOURS_MIN or log.is_ignored(_decision_name(source)):
            continue
        until = span.stop if earlier.stop < span.stop else earlier.stop + WEEK_DAYS * DAY_HOURS
        active = range(earlier.stop, min(max(hours) + 1, until))
        expected = _calls_in(hours, active) * len(earlier) // max(len(active), DAY_HOURS)
        # Another source stands in only with the calls that it no longer has afterwards.
        others = [own for own in sources.values() if own is not hours]
        before = sum(_calls_in(own, earlier) for own in others)
        meanwhile = sum(_calls_in(own, active) for own in others)
        is_main_source = _calls_in(hours, active) > meanwhile
        if is_main_source and before - meanwhile * len(earlier) / len(active) < COVERED_SHARE * expected:
            yield source, expected


def _estimate(facts: SourceFacts, source: str, terms: Cover, span: range, recorded: Collection[int]) -> list[Finding]:
    """Return the calls that a span lacks before a source's first, as far as the partner's terms cover them."""
    hours = facts.hours[source]
    first_hour = min(hours)
    terms_hour = min((start // HOUR_MS for start, end in terms if end > span.start * HOUR_MS), default=first_hour)
    if span.stop <= first_hour and terms_hour < first_hour - COMPARED_DAYS * DAY_HOURS:
        # By default, terms begin a year ago, which does not mean that the empty periods since then had calls.
        return []
    days = find_missing_start(hours, max(span.start, terms_hour, (facts.now_ms - KEEP_MS) // HOUR_MS))
    unrecorded = (each for each in days if each.hours.start // DAY_HOURS not in recorded)
    return list(missing_within(span, unrecorded, sum_counts(hours.values())))


def _ask(facts: SourceFacts, source: str, missing: Sequence[Finding]) -> Question:
    first = format_minute(min(facts.hours[source]) * HOUR_MS)
    return Question(
        id=question_id("late start", source),
        source=source,
        text=f"No calls that began before {first} UTC have arrived from {facts.title_of(source)}, although a period "
        f"that is to be closed may have calls from {format_minute(missing[0].from_ms)} UTC. Import the earlier calls, "
        "or confirm that there were none. A confirmation applies to all periods.",
        missing=missing,
        confirm=partial(facts.router.sources.files.ignore, [_decision_name(source)]),
        is_task=False,
    )


def _decision_name(source: str) -> bytes:
    return f"late start/{source}".encode()


def _calls_in(hours: Hours, span: range) -> int:
    return sum(hours[hour].calls for hour in span if hour in hours)
