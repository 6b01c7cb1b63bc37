"""Checks the days on which calls have arrived. A feed is a platform, or all files with one layout.

Source: docs/settle/closing.md, "The calls have stopped" and "Notices".
"""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.billing.findings import (
    ESTIMATED,
    Advice,
    Finding,
    Question,
    format_days,
    format_minute,
    question_id,
)
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.mediation.sources.gaps import silent_days
from ledgerd.carrier.mediation.sources.gaps.silent_days import COMPARED_DAYS, LONG_GAP_CALLS, Pace
from ledgerd.carrier.mediation.sources.source_counts import DAY_HOURS

ALL_SOURCES: Final = "any source"
"""The name under which a decision about whole days is stored."""
FOREVER: Final = 1 << 32
"""Ends the quiet hours of a feed that is no longer used. They lapse with its next call."""
FEED_DAYS_MIN: Final = 3
"""A feed with calls on fewer days may have been a trial, so its end stops no closing."""
LAST_DAY_CALLS_MIN: Final = 10
"""A feed with fewer answered calls in four weeks has no call on most days."""
EXTRAPOLATION_MAX: Final = 2
"""A notice has no estimate if the silence is longer than this many times the span of the calls beside it."""
_COMPARED_HOURS: Final = COMPARED_DAYS * DAY_HOURS
_EMPTY_DAYS: Final = (
    "No calls of {days} (UTC) have arrived, although such days are usually busy. Import the calls of these days, or "
    "send them again."
)
_THIN_DAYS: Final = "{days} (UTC) had far fewer calls than usual. Unless that was a holiday, import the missing calls."


def find_empty_days(facts: Facts) -> Iterator[Finding]:
    """Find the days without any call between busy ones."""
    if usual_calls := _undecided(facts, silent_days.find_silent_days(facts.calls_by_day, facts.days)):
        yield from _about_days(
            facts, _EMPTY_DAYS.format(days=format_days(usual_calls)), usual_calls, stops_closing=True
        )


def find_thin_days(facts: Facts) -> Iterator[Finding]:
    """Point out the other days that have under a quarter of their usual calls."""
    empty = silent_days.find_silent_days(facts.calls_by_day, facts.days)
    thin = silent_days.find_thin_days(facts.calls_by_day, facts.days)
    if usual_calls := _undecided(facts, {day: calls for day, calls in thin.items() if day not in empty}):
        arrived = format_count(sum(facts.calls_by_day.get(day, 0) for day in usual_calls), "answered call")
        text = (
            f"{format_days(usual_calls)} (UTC) had {arrived}, where about {sum(usual_calls.values()):,} are usual. "
            "Unless that was a holiday, import the missing calls."
        )
        yield from _about_days(facts, text, usual_calls, stops_closing=False)


def _undecided(facts: Facts, usual_calls: Mapping[int, int]) -> dict[int, int]:
    recorded_elsewhere = facts.settled_days.difference(facts.calls_by_day) if usual_calls else set()
    return {
        day: calls for day, calls in usual_calls.items() if day not in recorded_elsewhere and not is_decided(facts, day)
    }


def is_decided(facts: Facts, day: int) -> bool:
    """Return whether a person has confirmed that a day lacks no calls: for all feeds, or for the main one."""
    hours = _hours_of(day)
    confirmed = {
        source
        for source, spans in facts.quiet_hours.items()
        if any(span.start < hours.stop and hours.start < span.stop < FOREVER for span in spans)
    }
    return bool(confirmed) and not confirmed.isdisjoint({ALL_SOURCES, _main_feed(facts, hours)})


def _main_feed(facts: Facts, hours: range) -> str:
    """Return the feed with the most calls around some hours, of those that began before and went on; else empty."""
    around = range(hours.start - _COMPARED_HOURS, hours.stop + _COMPARED_HOURS)
    calls_by_feed = {
        source: sum(count.calls for hour, count in own.items() if hour in around)
        for source, own in facts.hours.items()
        if min(own) < hours.start and max(own) >= hours.stop
    }
    return max(calls_by_feed, key=calls_by_feed.__getitem__, default="")


def _about_days(facts: Facts, text: str, usual_calls: Mapping[int, int], *, stops_closing: bool) -> Iterator[Finding]:
    confirm = partial(facts.router.store.sources.files.accept_quiet_hours, ALL_SOURCES, *map(_hours_of, usual_calls))
    summary = _EMPTY_DAYS if stops_closing else _THIN_DAYS
    question = Question(question_id("days", sorted(usual_calls), stops_closing), "", text, confirm, summary=summary)
    for day, usual in usual_calls.items():
        size = facts.size_of_calls(usual - facts.calls_by_day.get(day, 0))
        span_ms = day * DAY_MS, (day + 1) * DAY_MS
        yield Finding("silent_days", "", *span_ms, size, stops_closing=stops_closing, question=question)


def _hours_of(day: int) -> range:
    return range(day * DAY_HOURS, (day + 1) * DAY_HOURS)


def find_ended_feeds(facts: Facts) -> Iterator[Finding]:
    """Find the feeds that end before the span does, by a day more than their longest pause. The last one stops it."""
    latest_hour = max(map(max, facts.hours.values()), default=0)
    span = facts.span_hours
    for source, hours in sorted(facts.hours.items()):
        last_hour = max(hours)
        pace = Pace.of(hours, range(last_hour + 1 - _COMPARED_HOURS, last_hour + 1))
        decisions = [quiet.stop for quiet in facts.quiet_hours.get(source, ()) if quiet.start > last_hour]
        silent = range(max(decisions, default=last_hour + 1), span.stop)
        if len(silent) <= pace.usual_silence_hours or pace.totals.calls < LONG_GAP_CALLS:
            continue
        is_last = last_hour == latest_hour
        stops_closing = is_last and pace.days_with_calls >= FEED_DAYS_MIN
        is_recorded_elsewhere = is_last and any(day > last_hour // DAY_HOURS for day in facts.settled_days)
        # A notice concerns only the period in which the feed became overdue.
        is_earlier = not stops_closing and silent.start + pace.usual_silence_hours < span.start
        if not (is_recorded_elsewhere or is_earlier) and (is_last or source not in facts.unrelated_sources):
            yield _about_end(facts, source, pace, silent, stops_closing=stops_closing)


def _about_end(facts: Facts, source: str, pace: Pace, silent: range, *, stops_closing: bool) -> Finding:
    accept = partial(facts.router.store.sources.files.accept_quiet_hours, source)
    title = facts.title_of(source)
    end = format_minute(pace.hours.stop * HOUR_MS)
    silent_hours = silent.stop - max(silent.start, facts.span_hours.start)
    question = Question(
        id=question_id("end", source, silent.start),
        source=source,
        text=f"No calls that began after {end} UTC have arrived from {title}. If it has had calls since, check its "
        "connection, and import them.",
        confirm=partial(accept, silent),
        retire=partial(accept, silent, range(silent.stop, FOREVER)),
    )
    advice = Advice(
        text=f"{{size}} from {title}, which has sent none since {end} UTC",
        remedy="Import the later calls, or confirm on the Import page that no calls are missing",
        command="ledgerctl sources list",
        qualifier=ESTIMATED,
    )
    # A period that ends within the usual silence is not affected.
    from_ms = (silent.start + pace.usual_silence_hours) * HOUR_MS
    return Finding(
        kind="silent_days",
        partner="",
        from_ms=from_ms,
        until_ms=silent.stop * HOUR_MS,
        size=_size_at(pace, silent_hours),
        stops_closing=stops_closing,
        question=question,
        advice=advice,
        is_size_known=stops_closing or _can_estimate(silent_hours, len(pace.hours)),
    )


def find_missing_last_day(facts: Facts) -> Iterator[Finding]:
    """Point out a feed without a call on the last day of a period that has ended, or later.

    A silence of a day is too common to stop a closing, but an export that ends a day early looks the same.
    """
    span = facts.span_hours
    last_day = range(span.stop - DAY_HOURS, span.stop)
    if not facts.is_period or facts.until_ms > facts.now_ms:
        return
    reported = {finding.question.source for finding in facts.findings if finding.question and finding.advice}
    for source, hours in sorted(facts.hours.items()):
        last_hour = max(hours)
        has_just_ended = span.start - DAY_HOURS <= last_hour < last_day.start
        is_confirmed = any(last_day[-1] in quiet for quiet in facts.quiet_hours.get(source, ()))
        is_recorded_elsewhere = any(day > last_hour // DAY_HOURS for day in facts.settled_days - {*facts.calls_by_day})
        if not has_just_ended or is_confirmed or is_recorded_elsewhere or source in reported | facts.unrelated_sources:
            continue
        pace = Pace.of(hours, range(last_hour + 1 - _COMPARED_HOURS, last_hour + 1))
        silent = range(max(last_hour + 1, span.start), span.stop)
        text = (
            f"No calls that began after {format_minute((last_hour + 1) * HOUR_MS)} UTC have arrived from "
            f"{facts.title_of(source)}, so the period's last day has none. If there were any, import them."
        )
        if pace.totals.calls >= LAST_DAY_CALLS_MIN:
            yield Finding(
                kind="silent_days",
                partner="",
                from_ms=silent.start * HOUR_MS,
                until_ms=silent.stop * HOUR_MS,
                size=_size_at(pace, len(silent)),
                stops_closing=False,
                question=Question(question_id("last day", source, last_hour), source, text),
                is_size_known=_can_estimate(len(silent), len(pace.hours)),
            )


def find_late_start(facts: Facts) -> Iterator[Finding]:
    """Point out a period that begins before the first call, by a day more than the longest pause."""
    feeds = {source: hours for source, hours in facts.hours.items() if source not in facts.unrelated_sources}
    if not feeds or facts.from_ms < facts.router.store.sources.counts.hours_since_ms:
        return
    source = min(feeds, key=lambda name: min(feeds[name]))
    first_hour = min(feeds[source])
    pace = Pace.of(feeds[source], range(first_hour, first_hour + _COMPARED_HOURS))
    silent = range(max(facts.span_hours.start, _first_hour_of_terms(facts)), first_hour)
    is_recorded_elsewhere = any(day < first_hour // DAY_HOURS for day in facts.settled_days)
    is_late = len(silent) > pace.usual_silence_hours and first_hour < facts.span_hours.stop
    if is_late and pace.totals.calls >= LONG_GAP_CALLS and not is_recorded_elsewhere:
        text = (
            f"This period begins on {format_minute(facts.from_ms)} UTC, but {facts.title_of(source)} sent no calls "
            f"from before {format_minute(first_hour * HOUR_MS)} UTC. If there were any, import them."
        )
        span_ms = silent.start * HOUR_MS, silent.stop * HOUR_MS
        summary = (
            f"No calls from before {format_minute(first_hour * HOUR_MS)} UTC have arrived from "
            f"{facts.title_of(source)}. If there were any, import them."
        )
        question = Question(question_id("start", source), source, text, summary=summary)
        yield Finding(
            "silent_days",
            "",
            *span_ms,
            _size_at(pace, len(silent)),
            stops_closing=False,
            question=question,
            is_size_known=_can_estimate(len(silent), facts.span_hours.stop - first_hour),
        )


def _first_hour_of_terms(facts: Facts) -> int:
    runners = list(facts.service.chains.values())
    starts_ms = (start_ms for runner in runners for start_ms, _ in runner.expected_cover.get(facts.partner, ()))
    return min(starts_ms, default=0) // HOUR_MS


def _can_estimate(silent_hours: int, active_hours: int) -> bool:
    """Return whether some hours of calls say enough about a silence. A first day says nothing about a month."""
    return silent_hours <= EXTRAPOLATION_MAX * max(active_hours, DAY_HOURS)


def _size_at(pace: Pace, hours: int) -> Size:
    calls = pace.calls_in(hours)
    return Size(calls, calls * pace.totals.seconds // pace.totals.calls)
