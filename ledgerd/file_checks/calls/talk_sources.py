"""Finds where a call file has the duration of its calls, and in which unit.

A call rings from its start to its answer, and only the *talk time*, from the answer to the end, is charged for. A
column called "duration" may have that, or include the ringing, or be rounded up for billing, and rarely states its
unit. ``CallFile`` uses the first source that is found here, and asks the user about its rivals.

Terms:

- A *source* (``TalkSource``) is one way to obtain the talk time: a column in one format, or two of the call's times.
- A *candidate* is a column that may have durations, with a source for each of its possible formats.
- A row's *span* is the time from its answer, or its start, to its end.
- Its *rest* is the span less the duration. With the right source, that is nothing or the ringing.
- The *slack* is how far a rest may be below zero only because the file's times are rounded.

``find_talk_sources`` takes these steps:

1. Take the columns that are named as durations, or else those whose cells may be durations.
2. Settle each one's format, if the user gave a unit or one agrees with the spans.
3. Mark the sources that last longer than their calls, and drop unlikely columns without a known name.
4. Put the shortest durations first, except those that seem to be only ringing.
5. If the file has answer and end times with seconds, put the time between them before all columns. This is skipped
   if the user gave a column, or gave a unit and a column was found.

Example. A call's end is 72 s after its start, and it has ``duration`` 72 and ``connect_duration`` 60. In seconds, the
rests are 0 and 12 s, which proves the unit of both. The shorter ``connect_duration`` is used. Because ``duration`` is
never shorter in any row, it is taken to include the ringing, and the user is not asked.

Invariants:

- If the user gave a column, there is no other source. A unit that the user gave is not overruled by the spans.
- Durations and spans have an entry for each row of the sample, but there are no spans if the file lacks the times.

Tests:

- tests/ledgerd/file_checks/exports/test_impossible_durations.py has the example, rounding and time zones.
- tests/ledgerd/file_checks/exports/test_unnamed_durations.py has columns with unknown names.
- tests/ledgerd/file_checks/calls/test_conventions.py has seven formats of durations.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from statistics import fmean, median
from typing import Final, NamedTuple

from ledger.util.time_units import MINUTE_MS
from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.duration_columns import DIGITS_ONLY, UNIT_MS, DurationFormat, find_unit_in_name
from ledgerd.file_checks.calls.call_columns import QUALITY_WORDS
from ledgerd.file_checks.calls.column_contents import FITTING_SHARE, Column
from ledgerd.file_checks.calls.column_roles import RINGING_MS_MAX, ZONE_STEP_MS, ColumnRoles

TALK_SHARE_MIN: Final = 0.2
"""A column whose sum is a smaller share than this of the largest sum has ringing or hold times."""
TIME_ZONE_MS_MIN: Final = 880_000
"""If start, duration and end disagree by more than this, the end is in another time zone: no call rings so long."""
USUAL_MEAN_MS_MIN: Final = 2_000
USUAL_MEAN_MS_MAX: Final = 1_200_000
"""A unit is plausible if it makes the average call last between two seconds and twenty minutes."""
UNITS_IN_USE: Final = (
    "seconds", "minutes", "milliseconds", "minutes:seconds", "minutes:seconds:00", "hours:minutes", DIGITS_ONLY,
)  # fmt: skip
"""The units that are considered without any evidence for them."""
DISTINCT_DURATIONS_MIN: Final = 5
"""Fewer values than this are too few to show how durations vary."""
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
    """The field from which the time is counted, ``answer`` or ``start``. It is empty if the source is a column."""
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
    def total_ms(self) -> int:
        """Return the sum of the durations in the sample."""
        return sum(duration or 0 for duration in self.durations_ms)

    @cached_property
    def empty_rows(self) -> int:
        """Return how many rows of the sample have no duration, or one of zero."""
        return sum(not duration for duration in self.durations_ms)

    @cached_property
    def mean_ms(self) -> float:
        """Return the average of the durations above zero. The longest is left out, because it may be a total."""
        positive = sorted(duration for duration in self.durations_ms if duration and duration > 0)
        return fmean(positive[:-1] if len(positive) > DISTINCT_DURATIONS_MIN else positive) if positive else 0

    @property
    def is_plausible(self) -> bool:
        """Return whether the calls have a usual length in this unit."""
        return USUAL_MEAN_MS_MIN <= self.mean_ms <= USUAL_MEAN_MS_MAX


class RivalColumn(NamedTuple):
    """A column that could have the talk time instead of the source that is used."""

    source: TalkSource
    is_longer: bool
    """Its durations seem to be the used ones plus ringing or rounding, so the user need not be asked about it."""


class _Candidate(NamedTuple):
    """A column that may have the durations."""

    sources: list[TalkSource]
    """There is a source for each possible format, and at least one. The most likely is first."""

    @property
    def likeliest(self) -> TalkSource:
        return self.sources[0]


def find_talk_sources(roles: ColumnRoles, unit: str, *, is_given: bool, is_by_minute: bool) -> list[TalkSource]:
    """Return the possible sources of the calls' durations, the most likely first.

    Args:
        roles: the other columns. They are changed: an end that turns out to be in another time zone is removed, and
            ``talk`` is added to ``by_content`` if no name suggests a usable column.
        unit: the user's ``--duration-unit``.
        is_given: the user named the column.
        is_by_minute: the file's times have no seconds.
    """
    for column in roles.named("talk"):
        column.look_further()
    columns = [column for column in roles.named("talk") if column.duration_formats]
    spans = spans_ms(roles)
    # Rounded times can shorten a span by a minute or a second. The second has a margin of 100 ms.
    slack_ms = MINUTE_MS if is_by_minute else 1_100
    if not columns and not is_given:
        roles.by_content.add("talk")
        columns = [column for column in roles.free() if _may_have_durations(column, roles)]

    whole_spans = spans_ms(roles, begun_fields=("start", "answer"))
    candidates = []
    for column in columns:
        formats = [
            _mark_if_too_long(source, whole_spans, slack_ms) for source in _formats(column, unit, spans, slack_ms)
        ]
        if formats:
            candidates.append(_Candidate(formats))
    if "talk" in roles.by_content:
        candidates = _keep_likely(candidates, has_end="end" in roles.chosen)
    sources = list[TalkSource]()
    for candidate in _order_columns(candidates):
        sources += candidate.sources

    # Decide whether the times are a source too. From the start, they include ringing, and are only a last resort.
    if sources and _is_in_other_zone(spans, sources[0]):
        del roles.chosen["end"]
    if is_given:
        return sources
    begun = next((field for field in ("answer", "start") if field in roles.chosen), "")
    if "end" not in roles.chosen or not begun:
        return sources
    does_unit_imply_column = bool(unit and sources)
    if begun == "answer" and not is_by_minute and not does_unit_imply_column:
        return [TalkSource(begun=begun, evidence="the file contains answer and end times"), *sources]
    return sources or [TalkSource(begun=begun)]


def spans_ms(roles: ColumnRoles, begun_fields: Sequence[str] = ("answer", "start")) -> list[int | None]:
    """Return for each row the time to its end, from the first of ``begun_fields`` that the file has."""
    begun = next((roles.chosen[field] for field in begun_fields if field in roles.chosen), None)
    end = roles.chosen.get("end")
    if begun is None or end is None:
        return []
    rows = zip(begun.times_ms(), end.times_ms(), strict=True)
    return [end_ms - begun_ms if begun_ms and end_ms else None for begun_ms, end_ms in rows]


def _may_have_durations(column: Column, roles: ColumnRoles) -> bool:
    """Return whether a column without a known name may have durations, and not codes, extensions or row numbers."""
    # Given enough rows, durations differ in their values and in their numbers of digits. Codes do not.
    if len(column.filled) > 2 * DISTINCT_DURATIONS_MIN:
        has_one_length = len({len(cell) for cell in column.values}) == 1
        is_code = has_one_length and all(cell.isdecimal() and cell[0] != "0" for cell in column.values)
        if is_code or len(column.values) < DISTINCT_DURATIONS_MIN:
            return False

    # The price "Prezzo in euro" and the voice quality "mos_min_mult10" both have figures that could be durations.
    is_other_field = roles.is_suggested(column) and column not in roles.named("billed")
    if is_other_field or _MONEY.search(column.name) or _QUALITY.search(split_column_name(column.name)):
        return False

    # A duration is as long as a telephone number only with leading zeros (0000020), or those of a very small unit.
    is_padded = column.mostly(lambda cell: cell.startswith("000") or cell.endswith("000"))
    is_phone_number = column.long_number_share > FITTING_SHARE and not is_padded
    if is_phone_number or column.is_counter or column.is_evident_time:
        return False
    return bool(column.duration_formats)


def _formats(column: Column, unit: str, spans: Sequence[int | None], slack_ms: int) -> list[TalkSource]:
    """Return a source for each format of a column. If one agrees with the calls' times, it is the only one."""
    sources = [TalkSource(column, form, is_usual=not place) for place, form in enumerate(column.duration_formats)]
    if unit and (given := [source for source in sources if source.unit_option == unit]):
        return [replace(given[0], is_usual=True, evidence="it was specified")]
    if not spans:
        return sources
    for source in sources:
        rests = [span - talk for span, talk in zip(spans, source.durations_ms, strict=True) if span and talk]
        # In too small a unit, short calls would seem to consist of ringing alone. So the typical ringing may be at
        # most three times the average talk time.
        is_long_enough = bool(rests) and median(rests) <= 3 * source.mean_ms + slack_ms
        if is_long_enough and _may_be_ringing(rests, slack_ms):
            return [replace(source, is_usual=True, evidence="they agree with the calls' start and end times")]
    return sources


def _may_be_ringing(rests: Sequence[float], slack_ms: int) -> bool:
    """Return whether nearly all rests are times for which a call can ring."""
    return sum(-slack_ms <= rest <= RINGING_MS_MAX for rest in rests) >= FITTING_SHARE * len(rests)


def _mark_if_too_long(source: TalkSource, spans: Sequence[int | None], slack_ms: int) -> TalkSource:
    """Return the source, with ``exceeds_times`` set if it outlasts the spans, as ``billsec`` in whole minutes does."""
    if not spans:
        return source
    rests = [span - talk for span, talk in zip(spans, source.durations_ms, strict=True) if span is not None and talk]
    if sum(rest >= -slack_ms for rest in rests) >= FITTING_SHARE * len(rests):
        return source
    # If the end is in another time zone, all calls are too long by its offset, less their ringing.
    offset_ms = (median(rests) + slack_ms) // ZONE_STEP_MS * ZONE_STEP_MS
    is_explained_by_zone = _may_be_ringing([rest - offset_ms for rest in rests], slack_ms)
    return replace(source, exceeds_times=not is_explained_by_zone)


def _keep_likely(candidates: list[_Candidate], *, has_end: bool) -> list[_Candidate]:
    """Return those of several columns without known names that are most likely durations."""
    if has_end:
        # The spans can prove even a column called "X9", so one without evidence is something else.
        return [candidate for candidate in candidates if candidate.likeliest.evidence]
    plausible = [candidate for candidate in candidates if candidate.likeliest.is_plausible]
    # Numbers with decimals, which are read as minutes, may as well be charges.
    whole = [candidate for candidate in plausible if (form := candidate.likeliest.format) and form.unit != "minutes"]
    return whole or plausible or candidates


def _order_columns(candidates: list[_Candidate]) -> list[_Candidate]:
    """Order columns by length, but put those that contradict the calls' times last if another agrees with them.

    Otherwise a ``plan_minutes`` of 500 would make the true ``billsec`` look short enough to be ringing.
    """
    possible = [candidate for candidate in candidates if not candidate.likeliest.exceeds_times]
    if not any(candidate.likeliest.evidence for candidate in possible):
        return _order_by_length(candidates)
    return _order_by_length(possible) + [candidate for candidate in candidates if candidate.likeliest.exceeds_times]


def _order_by_length(candidates: list[_Candidate]) -> list[_Candidate]:
    """Put the shortest durations first: longer ones include ringing, or were rounded up for billing.

    Columns with only the ringing go last. Of Yate's ``duration`` 67, ``billtime`` 60 and ``ringtime`` 6, 60 is right.
    """
    if len(candidates) < 2:
        return candidates
    sources = [candidate.likeliest for candidate in candidates]
    largest_total_ms = max(source.total_ms for source in sources)

    def rank(candidate: _Candidate) -> tuple[bool, bool, int]:
        source = candidate.likeliest
        # Unanswered calls have no talk time, but they do have a ringing time.
        longer = (other for other in sources if other.total_ms > source.total_ms)
        is_ringing = source.empty_rows == 0 and any(other.empty_rows > 1 for other in longer)
        is_too_short = source.total_ms < largest_total_ms * TALK_SHARE_MIN
        return is_ringing, is_too_short, source.total_ms

    return sorted(candidates, key=rank)


def _is_in_other_zone(spans: Sequence[int | None], source: TalkSource) -> bool:
    """Return whether the rests are so large, e.g. an hour, that the end must be in another time zone."""
    rests = [span - talk for span, talk in zip(spans, source.durations_ms, strict=False) if span and talk is not None]
    return bool(rests) and abs(median(rests)) > TIME_ZONE_MS_MIN


def other_units(sources: Sequence[TalkSource]) -> Iterator[TalkSource]:
    """Yield the other units in which the column of the first source would be plausible."""
    first = sources[0]
    allows_rare_units = not first.is_plausible or first.unit_option == "milliseconds"
    for source in sources[1:]:
        if source.column is not first.column:
            continue
        is_in_use = source.format is not None and source.format.unit in UNITS_IN_USE
        is_likely = (is_in_use or allows_rare_units) and source.is_plausible
        if is_likely or (source.unit_option == "minutes" and _has_hundredths(source)):
            yield source


def _has_hundredths(source: TalkSource) -> bool:
    """Return whether a column has numbers with two decimals, as minutes usually do and seconds hardly ever."""
    # The decimals are evidence, so the average call may last up to 80 minutes instead of the usual 20.
    is_believable = source.mean_ms <= 4 * USUAL_MEAN_MS_MAX
    return is_believable and bool(source.column and source.column.mostly(_HUNDREDTHS.fullmatch))


def other_columns(sources: Sequence[TalkSource], *, is_unnamed: bool = False) -> Iterator[RivalColumn]:
    """Yield the columns, other than that of the first source, that could have the talk time.

    Args:
        sources: the file's sources, with the one that is used first.
        is_unnamed: no name shows that the first has durations, so it may as well be a delay or a packet count.
    """
    first = sources[0]
    for source in sources[1:]:
        if not source.is_usual or source.column is first.column:
            continue
        # Unless the unit is known, shorter values may be longer times in another unit.
        may_be_longer = is_unnamed and not source.has_known_unit and _is_larger_as_written(source, first)
        if source.mean_ms >= TALK_SHARE_MIN * first.mean_ms or may_be_longer:
            used_ms = [duration or 0 for duration in first.durations_ms]
            rival_ms = [duration or 0 for duration in source.durations_ms]
            # Rounding explains a second, and one row in fifty may be odd.
            shorter_rows = sum(rival < used - 1000 for used, rival in zip(used_ms, rival_ms, strict=True))
            is_longer = shorter_rows <= len(used_ms) // 50 and (not is_unnamed or _adds_only_ringing(used_ms, rival_ms))
            yield RivalColumn(source, is_longer)


def _is_larger_as_written(source: TalkSource, first: TalkSource) -> bool:
    """Return whether a source's figures are larger than those of the first, if their units are ignored."""
    unit_ms = UNIT_MS.get(source.unit_option, 0)
    first_unit_ms = UNIT_MS.get(first.unit_option, 0)
    return bool(unit_ms and first_unit_ms) and source.mean_ms / unit_ms > first.mean_ms / first_unit_ms


def _adds_only_ringing(used_ms: Sequence[int], rival_ms: Sequence[int]) -> bool:
    """Return whether the second durations exceed the first by no more than ringing, however long the calls are.

    In a switch's file without a header, the first may be a set-up delay, which is also shorter than the talk time. But
    the excess over a delay grows with the call, so the longest third of the calls is compared with the shortest.
    """
    shortest_first = sorted(range(len(rival_ms)), key=lambda row: rival_ms[row])
    excesses = [rival_ms[row] - used_ms[row] for row in shortest_first if used_ms[row]]
    if sum(excess <= RINGING_MS_MAX for excess in excesses) < FITTING_SHARE * len(excesses):
        return False
    third = len(excesses) // 3
    if third < DISTINCT_DURATIONS_MIN:
        return True
    return median(excesses[-third:]) <= 2 * median(excesses[:third]) + RINGING_SPREAD_MS
