"""Points out a period that begins well before the first call of a source, as if its first file were missing.

That is also what a carrier sees that starts in mid-month, so it stops no closing.

Source: docs/connect/import.md, "Notices".
"""

from __future__ import annotations

from typing import Final

from ledger.util.time_units import HOUR_MS
from ledgerd.carrier_service.intake.empty_hours import DAY_HOURS, Hours
from ledgerd.carrier_service.intake.source_facts import SourceFacts
from ledgerd.carrier_service.intake.source_questions import format_minute
from ledgerd.runtime.count_format import format_count

LATE_HOURS_MIN: Final = DAY_HOURS
COVERED_SHARE: Final = 0.5
"""The partner's other sources cover the earlier time if they have this share of the calls to expect."""


def describe_late_starts(facts: SourceFacts, partner: str, span_ms: tuple[int, int]) -> list[str]:
    """Return a notice for each source of a partner that begins late in a period. Blocks; raises StoreError."""
    counts, span = facts.router.sources.counts, range(span_ms[0] // HOUR_MS, -(-span_ms[1] // HOUR_MS))
    if span_ms[0] < counts.hours_since_ms:
        return []
    partners, notices = counts.read_partners(), []
    sources = {source: hours for source, hours in facts.hours.items() if partner in partners[source]}
    for source, hours in sorted(sources.items()):
        earlier = range(span.start, min(hours))
        if len(earlier) < LATE_HOURS_MIN or earlier.stop >= span.stop:
            continue
        active = range(earlier.stop, min(max(hours) + 1, span.stop))
        expected = _calls_in(hours, active) * len(earlier) // max(len(active), DAY_HOURS)
        # Another source stands in only with the calls that it no longer has afterwards.
        others = [own for own in sources.values() if own is not hours]
        before = sum(_calls_in(own, earlier) for own in others)
        meanwhile = sum(_calls_in(own, active) for own in others)
        is_main_source = _calls_in(hours, active) > meanwhile
        if is_main_source and before - meanwhile * len(earlier) / len(active) < COVERED_SHARE * expected:
            notices.append(
                f"This period begins on {format_minute(span_ms[0])} UTC, but {facts.title_of(source)} sent no calls "
                f"from before {format_minute(earlier.stop * HOUR_MS)} UTC. If there were any, import them: at the "
                f"later rate, that would be about {format_count(expected, 'answered call')}."
            )
    return notices


def _calls_in(hours: Hours, span: range) -> int:
    return sum(hours[hour].calls for hour in span if hour in hours)
