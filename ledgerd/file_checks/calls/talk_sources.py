"""Finds where a call file has the duration of its calls, and in which unit."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from statistics import fmean, median
from typing import Final

from ledger.util.time_units import MINUTE_MS
from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.duration_columns import UNIT_MS, DurationFormat, find_unit_in_name
from ledgerd.file_checks.calls.call_columns import QUALITY_WORDS
from ledgerd.file_checks.calls.column_contents import FITTING_SHARE, Column
from ledgerd.file_checks.calls.column_roles import RINGING_MS_MAX, ZONE_STEP_MS, ColumnRoles

TALK_SHARE_MIN: Final = 0.2
"""A column whose sum is a smaller share than this of the largest sum has ringing or hold times."""
TIME_ZONE_MS_MIN: Final = 880_000
"""If start, duration and end disagree by more than this, the end is in another time zone: no call rings so long."""
USUAL_MEAN_MS: Final = (2_000, 1_200_000)
"""A unit is plausible if it makes the average call last between two seconds and twenty minutes."""
UNITS_IN_USE: Final = ("seconds", "minutes", "milliseconds", "minutes:seconds", "minutes:seconds:00", "hours:minutes")
"""The units that are considered without any evidence for them."""
DISTINCT_DURATIONS_MIN: Final = 5
RINGING_SPREAD_MS: Final = 15_000
"""By how much longer calls may seem to have rung longer than short ones."""
_MONEY: Final = re.compile(
    r"cost|price|amount|tarif|preis|prezzo|prix|precio|importo|rate[ _]?per|\b(?:euro?|usd|gbp)\b", re.IGNORECASE
)
_QUALITY: Final = re.compile(rf"\b(?:{QUALITY_WORDS})\b")
_HUNDREDTHS: Final = re.compile(r"[0-9]+[.,][0-9]{1,2}")


@dataclass(frozen=True)
class TalkSource:
    """A column in a certain format, or the time from ``begun`` to the end."""

    column: Column | None = None
    format: DurationFormat | None = None
    begun: str = ""
    """``answer`` or ``start``."""
    is_usual: bool = True
    """This is the most likely format of the column."""
    evidence: str = ""
    """What shows that the unit is right; completes "because ..."."""
    exceeds_times: bool = False
    """Over a fifth of the durations exceed the time from start to end, as when they are rounded up."""

    @property
    def is_certain(self) -> bool:
        """Return whether no other source needs to be considered."""
        return self.begun == "answer" and bool(self.evidence)

    @property
    def has_known_unit(self) -> bool:
        """Return whether the unit is stated or proven."""
        if self.column is None or self.format is None or self.evidence:
            return True
        is_spelled = self.format.unit in {"as written", "hours:minutes:seconds"}
        return self.format.unit == find_unit_in_name(self.column.name) or (is_spelled and self.is_only_format)

    @property
    def is_only_format(self) -> bool:
        """Return whether the column can be read in no other way."""
        return self.column is None or len(self.column.duration_formats) == 1

    @property
    def unit_option(self) -> str:
        """Return the value of ``--duration-unit`` that selects the format."""
        return self.format.unit.partition(":")[0] if self.format else ""

    @property
    def description(self) -> str:
        """Return the unit, or the two times, for a report."""
        if self.format is None:
            return f"from {self.begun} to end"
        return self.format.unit if self.format.unit == "as written" else f"in {self.format.unit}"

    @cached_property
    def durations_ms(self) -> list[int | None]:
        """Return a column's duration in each row of the sample."""
        return [self.format.read(cell) for cell in self.column.cells] if self.column and self.format else []

    @cached_property
    def mean_ms(self) -> float:
        """Return the average of the durations above zero. The longest is left out, because it may be a total."""
        positive = sorted(duration for duration in self.durations_ms if duration and duration > 0)
        return fmean(positive[:-1] if len(positive) > DISTINCT_DURATIONS_MIN else positive) if positive else 0

    @property
    def is_plausible(self) -> bool:
        """Return whether the calls have a usual length in this unit."""
        return USUAL_MEAN_MS[0] <= self.mean_ms <= USUAL_MEAN_MS[1]


def find_talk_sources(roles: ColumnRoles, unit: str, *, is_given: bool, is_by_minute: bool) -> list[TalkSource]:
    """Return the possible sources of the calls' durations, the most likely first.

    Args:
        roles: the other columns. An end that turns out to be in another time zone is removed.
        unit: the user's ``--duration-unit``.
        is_given: the user named the column.
        is_by_minute: the file's times have no seconds.
    """
    for column in roles.named("talk"):
        column.look_further()
    columns = [column for column in roles.named("talk") if column.duration_formats]
    spans = spans_ms(roles)
    slack_ms = MINUTE_MS if is_by_minute else 1_100
    if not columns and not is_given:
        roles.by_content.add("talk")
        columns = [column for column in roles.free() if _may_have_durations(column, roles)]
    options = [_formats(column, unit, spans, slack_ms) for column in columns]
    whole_spans = spans_ms(roles, begun_fields=("start", "answer"))
    options = [[_compared(source, whole_spans, slack_ms) for source in sources] for sources in options if sources]
    if "talk" in roles.by_content:
        options = _keep_likely(options, has_end="end" in roles.chosen)
    sources = [source for sources in _order_columns(options) for source in sources]
    if sources and _is_in_other_zone(spans, sources[0]):
        del roles.chosen["end"]
    if is_given:
        return sources
    begun = next((field for field in ("answer", "start") if field in roles.chosen), "")
    if "end" not in roles.chosen or not begun:
        return sources
    if begun == "answer" and not is_by_minute and not (unit and sources):
        return [TalkSource(begun=begun, evidence="the file contains answer and end times"), *sources]
    return sources or [TalkSource(begun=begun)]


def spans_ms(roles: ColumnRoles, begun_fields: Sequence[str] = ("answer", "start")) -> list[int | None]:
    """Return for each row the time to its end, from the first of ``begun_fields`` that the file has."""
    begun = next((roles.chosen[field] for field in begun_fields if field in roles.chosen), None)
    end = roles.chosen.get("end")
    if begun is None or end is None:
        return []
    return [b - a if a and b else None for a, b in zip(begun.times_ms(), end.times_ms(), strict=True)]


def _may_have_durations(column: Column, roles: ColumnRoles) -> bool:
    """Return whether a column without a known name may have durations, and not codes, extensions or row numbers."""
    is_few = len(column.filled) <= 2 * DISTINCT_DURATIONS_MIN
    is_varied = is_few or len(column.values) >= DISTINCT_DURATIONS_MIN
    is_code = len({len(cell) for cell in column.values}) == 1 and all(
        cell.isdecimal() and cell[0] != "0" for cell in column.values
    )
    is_other = (roles.is_suggested(column) and column not in roles.named("billed")) or bool(_MONEY.search(column.name))
    is_other = is_other or bool(_QUALITY.search(split_column_name(column.name)))
    # A duration is as long as a telephone number only with leading zeros, or with those of a very small unit.
    is_padded = column.mostly(lambda cell: cell.startswith("000") or cell.endswith("000"))
    is_other = is_other or (column.long_number_share > FITTING_SHARE and not is_padded)
    if not is_varied or (is_code and not is_few) or is_other or column.is_counter or column.is_evident_time:
        return False
    return bool(column.duration_formats)


def _formats(column: Column, unit: str, spans: Sequence[int | None], slack_ms: int) -> list[TalkSource]:
    """Return a source for each format of a column. If one agrees with the calls' times, it is the only one."""
    sources = [TalkSource(column, form, is_usual=not place) for place, form in enumerate(column.duration_formats)]
    if unit and (given := [source for source in sources if source.unit_option == unit]):
        return [replace(given[0], is_usual=True, evidence="it was specified")]
    for source in sources if spans else ():
        rests = [span - talk for span, talk in zip(spans, source.durations_ms, strict=True) if span and talk]
        # In too small a unit, short calls would seem to consist of ringing alone.
        is_most = bool(rests) and median(rests) <= 3 * source.mean_ms + slack_ms
        if is_most and sum(-slack_ms <= rest <= RINGING_MS_MAX for rest in rests) >= FITTING_SHARE * len(rests):
            return [replace(source, is_usual=True, evidence="they agree with the calls' start and end times")]
    return sources


def _compared(source: TalkSource, spans: Sequence[int | None], slack_ms: int) -> TalkSource:
    """Return a source that says whether its durations exceed these times from start to end."""
    if not spans:
        return source
    rests = [span - talk for span, talk in zip(spans, source.durations_ms, strict=True) if span is not None and talk]
    if sum(rest >= -slack_ms for rest in rests) >= FITTING_SHARE * len(rests):
        return source
    # If the end is in another time zone, all calls are too long by its offset, less their ringing.
    offset_ms = (median(rests) + slack_ms) // ZONE_STEP_MS * ZONE_STEP_MS
    fitting = sum(-slack_ms <= rest - offset_ms <= RINGING_MS_MAX for rest in rests)
    return replace(source, exceeds_times=fitting < FITTING_SHARE * len(rests))


def _keep_likely(options: list[list[TalkSource]], *, has_end: bool) -> list[list[TalkSource]]:
    """Return those of several columns without known names that are most likely durations."""
    proven = [sources for sources in options if sources[0].evidence]
    if has_end:
        return proven
    plausible = [sources for sources in options if sources[0].is_plausible]
    # Numbers with decimals may as well be charges.
    whole = [sources for sources in plausible if sources[0].format and sources[0].format.unit != "minutes"]
    return whole or plausible or options


def _order_columns(options: list[list[TalkSource]]) -> list[list[TalkSource]]:
    """Order columns by length, but put those that contradict the calls' times last if another agrees with them."""
    possible = [sources for sources in options if not sources[0].exceeds_times]
    if not any(sources[0].evidence for sources in possible):
        return _order_by_length(options)
    return _order_by_length(possible) + [sources for sources in options if sources[0].exceeds_times]


def _order_by_length(options: list[list[TalkSource]]) -> list[list[TalkSource]]:
    """Put the shortest durations first: longer ones include ringing, or were rounded up for billing."""
    if len(options) < 2:
        return options
    totals = [sum(duration or 0 for duration in sources[0].durations_ms) for sources in options]
    order = sorted(range(len(options)), key=lambda at: (totals[at] < max(totals) * TALK_SHARE_MIN, totals[at]))
    # Unanswered calls have no talk time, but they do have a ringing time.
    zeros = [[not duration for duration in sources[0].durations_ms] for sources in options]
    rings = [
        any(totals[other] > totals[at] and sum(map(bool.__gt__, zeros[other], zeros[at])) > 1 for other in order)
        and not any(zeros[at])
        for at in range(len(options))
    ]
    return [options[at] for at in sorted(order, key=lambda at: rings[at])]


def _is_in_other_zone(spans: Sequence[int | None], source: TalkSource) -> bool:
    rests = [span - talk for span, talk in zip(spans, source.durations_ms, strict=False) if span and talk is not None]
    return bool(rests) and abs(median(rests)) > TIME_ZONE_MS_MIN


def other_units(sources: Sequence[TalkSource]) -> Iterator[TalkSource]:
    """Yield the other units in which the column of the first source would be plausible."""
    first = sources[0]
    is_open = not first.is_plausible or first.unit_option == "milliseconds"
    for source in sources[1:]:
        is_in_use = source.format is not None and source.format.unit in UNITS_IN_USE
        is_likely = (is_in_use or is_open) and source.is_plausible
        if source.column is first.column and (
            is_likely or (source.unit_option == "minutes" and _has_hundredths(source))
        ):
            yield source


def _has_hundredths(source: TalkSource) -> bool:
    """Return whether a column has numbers with two decimals, as minutes usually do and seconds hardly ever."""
    is_believable = source.mean_ms <= 4 * USUAL_MEAN_MS[1]
    return is_believable and bool(source.column and source.column.mostly(_HUNDREDTHS.fullmatch))


def other_columns(sources: Sequence[TalkSource], *, is_unnamed: bool = False) -> Iterator[tuple[TalkSource, bool]]:
    """Yield the other columns that could have the talk time, each with whether it is the first plus some ringing.

    is_unnamed: no name shows that the first has durations, so it may as well be a delay or a packet count.
    """
    first = sources[0]
    for source in sources[1:]:
        if not source.is_usual or source.column is first.column:
            continue
        # Unless the unit is known, shorter values may be longer times in another unit.
        may_be_longer = is_unnamed and not source.has_known_unit and _is_larger_as_written(source, first)
        if source.mean_ms >= TALK_SHARE_MIN * first.mean_ms or may_be_longer:
            pairs = [
                (talk or 0, other or 0) for talk, other in zip(first.durations_ms, source.durations_ms, strict=True)
            ]
            is_longer = sum(other < talk - 1000 for talk, other in pairs) <= len(pairs) // 50
            yield source, is_longer and (not is_unnamed or _adds_only_ringing(pairs))


def _is_larger_as_written(source: TalkSource, first: TalkSource) -> bool:
    units = [UNIT_MS.get(each.unit_option, 0) for each in (source, first)]
    return all(units) and source.mean_ms / units[0] > first.mean_ms / units[1]


def _adds_only_ringing(pairs: Sequence[tuple[int, int]]) -> bool:
    """Return whether the second durations exceed the first by no more than ringing, however long the calls are."""
    excesses = [other - talk for talk, other in sorted(pairs, key=lambda pair: pair[1]) if talk]
    if sum(excess <= RINGING_MS_MAX for excess in excesses) < FITTING_SHARE * len(excesses):
        return False
    third = len(excesses) // 3
    if third < DISTINCT_DURATIONS_MIN:
        return True
    return median(excesses[-third:]) <= 2 * median(excesses[:third]) + RINGING_SPREAD_MS
