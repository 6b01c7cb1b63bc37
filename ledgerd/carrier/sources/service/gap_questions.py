"""Asks about the times at which a source has no calls, or too few.

Source: docs/connect/import.md, "Hours without calls".
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.reconciliation.findings import Finding
from ledgerd.carrier.sources.gaps.empty_hours import (
    COMPARED_DAYS,
    DAY_HOURS,
    FOREVER,
    PATTERN_DAYS_MIN,
    EmptyHours,
    Gap,
    Hours,
    find_gaps,
    still_quiet,
)
from ledgerd.carrier.sources.gaps.short_gaps import find_short_gaps, has_call, hours_of, still_silent, whole_hours
from ledgerd.carrier.sources.gaps.switches import SPAN_HOURS_MIN, Switch, find_late_files, split_source
from ledgerd.carrier.sources.gaps.thin_days import find_thin_days, unconfirmed_days
from ledgerd.carrier.sources.service.missing_files import find_missing_files
from ledgerd.carrier.sources.service.source_facts import SourceFacts, sum_counts
from ledgerd.carrier.sources.service.source_questions import Question, format_minute, question_id
from ledgerd.carrier.sources.source_counts import SLOT_MS, Coverage, HourCount
from ledgerd.intake.agent.call_counts import read_received_by_day

TRIAL_CALLS_MAX: Final = 100
"""A feed that stops before it has a pattern is pointed out if it has sent more answered calls."""
ALL_SOURCES: Final = "any source"
"""Stands for the calls from before hours were counted, of which only the sum of each day is known."""


class GapQuestions:
    """Finds the questions at one moment. Methods block, and raise StoreError."""

    def __init__(self, facts: SourceFacts) -> None:
        self._facts, self._router, self._sources = facts, facts.router, facts.router.sources
        self._log, self._files, self._now_ms = self._sources.files, facts.files, facts.now_ms

    @cached_property
    def _partners(self) -> Mapping[str, set[str]]:
        return self._sources.counts.read_partners()

    @cached_property
    def _quiet(self) -> Mapping[str, Sequence[range]]:
        return self._log.quiet_hours()

    def _confirmed(self, key: str, hours: Hours) -> list[range]:
        return still_quiet(self._quiet.get(key, ()), hours)

    def find(self, span_ms: tuple[int, int], settled_days: Collection[int] = (), partner: str = "") -> list[Question]:
        """Return the questions about a span of time.

        settled_days: the days on which accounts have calls. Another machine may have recorded them. partner: leave out
        the gaps that do not concern it.
        """
        gaps = self._about_gaps(span_ms, settled_days)
        unrelated = self._sources.counts.read_unrelated(partner, self._router.table) if gaps and partner else ()
        return [gap for gap in gaps if gap.source not in unrelated]

    def _about_gaps(self, span_ms: tuple[int, int], settled_days: Collection[int]) -> list[Question]:
        span, hours = range(span_ms[0] // HOUR_MS, -(-span_ms[1] // HOUR_MS)), self._facts.hours
        parts = self._sources.counts.read_coverage(span.start - COMPARED_DAYS * DAY_HOURS, SPAN_HOURS_MIN)
        find = partial(find_gaps, span=span, now_hour=self._now_ms // HOUR_MS, quiet=self._quiet)
        imported = {file.source for file in self._files.values() if file.name}
        gaps = find(hours, one_offs=set(filter(self._is_outlasted, imported & hours.keys())))
        if span_ms[0] - COMPARED_DAYS * DAY_MS < (since_ms := self._sources.counts.hours_since_ms):
            received = read_received_by_day(self._router.vault).items()
            at_noon = {day * DAY_HOURS + DAY_HOURS // 2: HourCount(calls, calls, 0) for day, calls in received}
            gaps += [gap for gap in find({ALL_SOURCES: at_noon}) if gap.hours.start * HOUR_MS < since_ms]

        def is_recorded_elsewhere(empty: range) -> bool:
            is_settled_day = len(empty) == DAY_HOURS and empty.start // DAY_HOURS in settled_days
            return is_settled_day and all(own.keys().isdisjoint(empty) for own in hours.values())

        questions = [self._about_gap(Switch(gap.source), gap, span, is_recorded_elsewhere) for gap in gaps]
        wholes = {source: Coverage.sum_of(own.values()) for source, own in parts.items() if source in hours}
        for source, whole in sorted(wholes.items()):
            others = {name: own for name, own in wholes.items() if name != source}
            questions += self._about_short_gaps(Switch(source), whole, [*others.values()], span, gaps)
            switches = split_source(source, parts[source])
            of_switches = list(self._about_switches(switches, whole, others, span)) if switches else []
            questions += of_switches
            if any(switch.name for switch in switches):
                questions += self._about_thin_days(switches, others, span)
            else:
                left_out = self._hours_in_question(switches, of_switches)
                questions += self._about_thin_days({Switch(source): whole}, others, span, left_out)
            questions += self._about_late_files(source, parts[source], whole)
            if source not in imported and not any(gap.source == source and gap.is_open for gap in gaps):
                questions += self._about_early_stop(source)
        questions = [question for question in questions if question.missing]
        return [*questions, *find_missing_files(self._facts, span, partial(self._is_covered, questions))]

    def _is_covered(self, questions: Iterable[Question], source: str, hours: range) -> bool:
        """Return whether a source's calls in some hours are in question already, or were confirmed to be none."""
        asked = (each for own in questions if own.source == source and own.stops_closing for each in own.missing)
        spans = [range(each.from_ms // HOUR_MS, -(-each.until_ms // HOUR_MS)) for each in asked]
        spans += self._confirmed(source, self._facts.hours.get(source, {}))
        spans += map(hours_of, self._quiet.get(_minutes_key(Switch(source)), ()))
        # The first and the last hour also have calls of the files on either side.
        inner = hours[1:-1] or hours
        return 2 * sum(any(hour in own for own in spans) for hour in inner) >= len(inner)

    def _hours_in_question(self, lanes: Mapping[Switch, Coverage], gaps: Iterable[Question]) -> set[int]:
        """Return the hours for which the file of one of a source's lanes is, or was, in question."""
        asked = [range(each.from_ms // HOUR_MS, each.until_ms // HOUR_MS) for gap in gaps for each in gap.missing]
        confirmed = (
            hours for lane, own in lanes.items() if lane.lane for hours in self._confirmed(lane.key, own.hours)
        )
        asked += (hours[: COMPARED_DAYS * DAY_HOURS] if hours.stop == FOREVER else hours for hours in confirmed)
        asked += (hours_of(slots) for lane in lanes if lane.lane for slots in self._quiet.get(_minutes_key(lane), ()))
        return set[int]().union(*asked)

    def _about_thin_days(
        self,
        switches: Mapping[Switch, Coverage],
        others: Mapping[str, Coverage],
        span: range,
        left_out: Collection[int] = (),
    ) -> Iterator[Question]:
        for switch, own in switches.items():
            rest = [each.hours for each in (*others.values(), *switches.values()) if each is not own]
            key, totals = f"few calls of {switch.key}", sum_counts(own.hours.values())
            compared = {hour: count for hour, count in own.hours.items() if hour not in left_out}
            for loss in find_thin_days(own.hours, rest, left_out):
                if not (days := unconfirmed_days(loss, compared, self._quiet.get(key, ()))):
                    continue
                hours = range(days[0].hours.start, days[-1].hours.stop)
                calls = sum(compared[hour].calls for each in days for hour in each.hours if hour in compared)
                usual = calls + sum(each.calls for each in days)
                start, end = format_minute(hours.start * HOUR_MS), format_minute(hours.stop * HOUR_MS)
                title = switch.describe(self._facts.title_of(switch.source))
                yield Question(
                    id=question_id("thin days", switch.key, hours.start, hours.stop),
                    source=switch.source,
                    text=f"Between {start} and {end} UTC, {title} has only {format_count(calls, 'answered call')} at "
                    f"times that usually have about {usual:,}. Import the calls of that time, or send them again.",
                    missing=[each._replace(wording="thin_days") for each in missing_within(span, days, totals)],
                    confirm=partial(self._log.accept_quiet_hours, key, hours),
                    is_task=False,
                )

    def _about_late_files(
        self, source: str, parts: Mapping[tuple[str, int], Coverage], whole: Coverage
    ) -> Iterator[Question]:
        for file, own in find_late_files(parts).items():
            hours, name = range(min(own.hours), max(own.hours) + 1), f"late calls/{file}".encode()
            added = sum_counts(own.hours.values())
            beside = sum(count.calls for hour, count in whole.hours.items() if hour in hours) - added.calls
            later = sum_counts(count for hour, count in whole.hours.items() if hour >= hours.stop)
            if later.calls and beside and not self._log.is_ignored(name):
                calls = max(later.calls * added.calls // beside, 1)
                size, until_ms = Size(calls, calls * added.seconds // added.calls), (max(whole.hours) + 1) * HOUR_MS
                yield Question(
                    id=question_id("late calls", file),
                    source=source,
                    text=f"The {format_count(added.calls, 'answered call')} in {self._facts.name_of(file)} were taken "
                    f"for late calls of {self._facts.title_of(source)}. If they are from a further switch, check their "
                    f"time zone, and import its calls after {format_minute(hours.stop * HOUR_MS)} UTC.",
                    missing=[Finding("silent_days", "", hours.stop * HOUR_MS, until_ms, size)],
                    confirm=partial(self._log.ignore, [name]),
                    stops_closing=False,
                )

    def _about_early_stop(self, source: str) -> Iterator[Question]:
        """Yield a notice if a feed has been silent for a day, and too new to show whether that is unusual."""
        own = self._facts.hours[source]
        totals, silent = sum_counts(own.values()), range(max(own) + 1, self._now_ms // HOUR_MS)
        days = len({hour // DAY_HOURS for hour in own})
        is_decided = any(hours.stop > silent.start for hours in self._confirmed(source, own))
        is_early = days < PATTERN_DAYS_MIN and totals.calls > TRIAL_CALLS_MAX and len(silent) >= DAY_HOURS
        if is_early and not is_decided and not self._is_outlasted(source):
            calls = totals.calls * len(silent) // (days * DAY_HOURS)
            size = Size(calls, calls * totals.seconds // totals.calls)
            yield Question(
                id=question_id("early stop", source, silent.start),
                source=source,
                text=f"No calls that began after {format_minute(silent.start * HOUR_MS)} UTC have arrived from "
                f"{self._facts.title_of(source)}, which had only just started. Unless that was a trial, check its "
                "connection, and import the calls since then.",
                missing=[Finding("silent_days", "", silent.start * HOUR_MS, silent.stop * HOUR_MS, size)],
                confirm=partial(self._log.accept_quiet_hours, source, silent),
                retire=self._retire(source, silent),
                stops_closing=False,
            )

    def _is_outlasted(self, source: str) -> bool:
        """Return whether all partners of a source also have sources with later calls, or with far more hours."""
        own = self._facts.hours[source]
        others = (
            name for name, hours in self._facts.hours.items() if max(hours) > max(own) or len(hours) > 2 * len(own)
        )
        return self._partners[source] <= {partner for name in others for partner in self._partners[name]}

    def _about_short_gaps(
        self, switch: Switch, own: Coverage, others: Sequence[Coverage], span: range, gaps: Iterable[Gap]
    ) -> Iterator[Question]:
        """Yield the questions about silences, except those that the questions about some gaps cover."""
        asked = [gap.hours for gap in gaps if gap.source == switch.key]
        decided = still_silent(self._quiet.get(_minutes_key(switch), ()), own.slots)
        for gap in find_short_gaps(*own, others, span, self._confirmed(switch.key, own.hours)):
            is_decided = any(_common(gap.slots, slots) == gap.slots for slots in decided)
            if not is_decided and not any(_common(gap.hours, hours) for hours in asked):
                from_ms, until_ms = gap.slots.start * SLOT_MS, gap.slots.stop * SLOT_MS
                totals = sum_counts(own.hours.values())
                size = Size(gap.calls, gap.calls * totals.seconds // totals.calls)
                yield Question(
                    id=question_id("short gap", switch.key, gap.slots.start, gap.slots.stop),
                    source=switch.source,
                    text=self._describe_gap(switch, f"between {format_minute(from_ms)} and {format_minute(until_ms)}"),
                    missing=[Finding("silent_days", "", from_ms, until_ms, size)],
                    confirm=partial(self._accept_silence, switch, gap.slots),
                    is_task=False,
                )

    def _accept_silence(self, switch: Switch, slots: range) -> None:
        # Its whole hours may become a gap once there are more days to compare.
        hours = [whole] if (whole := whole_hours(slots)) else []
        self._log.accept_quiet_hours(switch.key, *hours)
        self._log.accept_quiet_hours(_minutes_key(switch), slots)

    def _retire(self, key: str, hours: range) -> Callable[[], None]:
        """Return the decision that a source is no longer used. Should it resume, only some hours stay confirmed."""
        return partial(self._log.accept_quiet_hours, key, hours, range(hours.stop, FOREVER))

    def _about_switches(
        self, switches: Mapping[Switch, Coverage], whole: Coverage, others: Mapping[str, Coverage], span: range
    ) -> Iterator[Question]:
        """Yield the questions about times at which a source has calls, but none from one of its switches."""
        known = {switch.key: switch for switch in switches if switch.name or switch.lane}
        everything = {**others, **{switch.key: own for switch, own in switches.items()}}
        lanes = {key for key, switch in known.items() if switch.lane}
        # Whichever file is missing, the last lane lacks it.
        hours = {key: own.hours for key, own in everything.items() if key not in lanes or known[key].lane > 1}
        gaps = find_gaps(hours, span, now_hour=self._now_ms // HOUR_MS, quiet=self._quiet, one_offs=lanes)
        for gap in gaps:
            if gap.source in known:
                # The times without any call are a question of their own.
                yield self._about_gap(known[gap.source], gap, span, whole.hours.keys().isdisjoint)
        for key, switch in known.items():
            rest = [own for name, own in everything.items() if name != key]
            for question in self._about_short_gaps(switch, switches[switch], rest, span, gaps):
                slots = range(question.missing[0].from_ms // SLOT_MS, question.missing[0].until_ms // SLOT_MS)
                if any(has_call(whole.slots, slot) for slot in slots):
                    yield question

    def _describe_gap(self, switch: Switch, when: str) -> str:
        return (
            f"No calls that began {when} UTC have arrived from {switch.describe(self._facts.title_of(switch.source))}, "
            "although that time is usually busy. Import the calls of that time, or send them again."
        )

    def _about_gap(self, switch: Switch, gap: Gap, span: range, is_recorded: Callable[[range], bool]) -> Question:
        totals = (
            sum_counts(self._facts.hours[gap.source].values())
            if gap.source in self._facts.hours
            else self._facts.totals
        )
        hours, days = gap.hours, (each for each in gap.days if each.calls and not is_recorded(each.hours))
        start, end = format_minute(hours.start * HOUR_MS), format_minute(hours.stop * HOUR_MS)
        is_running = gap.is_open and hours.stop == self._now_ms // HOUR_MS
        # A decision is refused if the gap has grown since it was listed: by a day, if it grows with the clock.
        length = len(hours) // DAY_HOURS if is_running else len(hours)
        when = f"after {start}" if is_running else f"between {start} and {end}"
        return Question(
            id=question_id("gap", gap.source, hours.start, is_running, length),
            source=switch.source,
            text=self._describe_gap(switch, when),
            missing=list(missing_within(span, days, totals)),
            confirm=partial(self._log.accept_quiet_hours, gap.source, hours),
            retire=self._retire(gap.source, hours) if gap.is_open else None,
            is_task=False,
        )


def _minutes_key(switch: Switch) -> str:
    """Return the name under which the confirmed slots of a switch are stored."""
    return f"slots of {switch.key}"


def _common(first: range, second: range) -> range:
    return range(max(first.start, second.start), min(first.stop, second.stop))


def missing_within(span: range, days: Iterable[EmptyHours], totals: HourCount) -> Iterator[Finding]:
    """Yield the calls that some days lack within a span of hours. totals: for the average duration."""
    for hours, calls in days:
        # A period may begin or end within a day in UTC.
        if own := _common(hours, span):
            share = max(calls * len(own) // len(hours), 1)
            size = Size(share, share * totals.seconds // max(totals.calls, 1))
            yield Finding("silent_days", "", own.start * HOUR_MS, own.stop * HOUR_MS, size)
