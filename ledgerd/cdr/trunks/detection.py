"""Detects the tech prefixes and number formats in a sample of dialled numbers, for a person to confirm.

Source: docs/operate/trunks.md, "Start from your traffic".
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from ledgerd.base.tables.whole_numbers import find_whole_numbers
from ledgerd.cdr.numbers import PREFIX_DIGITS_MAX
from ledgerd.cdr.trunks.number_formats import (
    EXIT_CODES,
    INTERNATIONAL,
    NATIONAL,
    POSSIBLE,
    SEPARATED_PREFIX,
    VALID,
    Reading,
    fit_of,
    has_possible_length,
    read_as,
    region_of,
)

PLANS_MAX: Final = 12
COUNTRIES_MAX: Final = 3
"""The national formats of this many of the most called countries are tried too."""
PREFIXED_NUMBERS_MIN: Final = 3
"""Fewer numbers than this may fit a prefix by accident."""
_POINTS: Final = {POSSIBLE: 1, VALID: 3}
_CONFIRMED_POINTS: Final = _POINTS[VALID] * PREFIXED_NUMBERS_MIN
"""For a reading that the call's other side confirms, or whose prefix ends with a separator."""


class DialPlan(NamedTuple):
    """How some numbers were dialled."""

    tech_prefix: str
    number_format: str
    """Empty if none fits."""


def detect_plans(numbers: Mapping[str, str], regions: Sequence[str]) -> dict[DialPlan, list[str]]:
    """Return the plans that explain dial strings, each with those that it explains. No two have the same prefix.

    numbers: for each dial string, the international number at its call's other side; empty if that is unknown.
    regions: the countries whose national formats are tried.
    """
    called = Counter(filter(None, map(region_of, numbers.values())))
    countries = dict.fromkeys(filter(None, [*regions, *(region for region, _ in called.most_common(COUNTRIES_MAX))]))
    formats = [INTERNATIONAL, *EXIT_CODES, *(NATIONAL + country for country in countries)]
    points = {dialled: _points_of(dialled, known, formats) for dialled, known in numbers.items()}
    _drop_chance_prefixes(points)
    by_prefix: dict[str, tuple[str, list[str]]] = {}
    for _ in range(PLANS_MAX):
        totals = sum(points.values(), Counter[DialPlan]())
        credible = [plan for plan, total in totals.items() if not plan.tech_prefix or total >= _CONFIRMED_POINTS]
        if not credible:
            break
        best = min(credible, key=lambda plan: (-totals[plan], len(plan.tech_prefix), formats.index(plan.number_format)))
        explained = [dialled for dialled, own in points.items() if _explains(best, dialled, own)]
        by_prefix.setdefault(best.tech_prefix, (best.number_format, []))[1].extend(explained)
        points = {dialled: own for dialled, own in points.items() if dialled not in explained}
        for own in points.values():
            del own[best]
    by_prefix.setdefault("", ("", []))[1].extend(points)
    return {DialPlan(prefix, name): explained for prefix, (name, explained) in by_prefix.items() if explained}


def _drop_chance_prefixes(points: Mapping[str, Counter[DialPlan]]) -> None:
    """If most numbers are valid as they stand, let only those that are much too long suggest a tech prefix.

    That prefix must also make most of the numbers that begin with it valid. A prefix that a separator or the call's
    other side confirms is no guess, and stays.
    """
    unmarked = [dialled for dialled in points if not SEPARATED_PREFIX.match(dialled)]
    whole = find_whole_numbers(unmarked, lambda digits: fit_of(digits) == VALID)
    if not whole:
        return
    suspects = {dialled for dialled in set(unmarked) - whole if not has_possible_length(dialled.removeprefix("+"))}
    repairs = Counter(plan for dialled in suspects for plan, own in points[dialled].items() if own >= _POINTS[VALID])
    credible = {
        plan
        for plan, repaired in repairs.items()
        if 2 * repaired > sum(dialled.removeprefix("+").startswith(plan.tech_prefix) for dialled in unmarked)
    }
    for dialled in unmarked:
        guesses = [plan for plan, score in points[dialled].items() if plan.tech_prefix and score < _CONFIRMED_POINTS]
        for plan in guesses:
            if dialled not in suspects or plan not in credible:
                del points[dialled][plan]


def _explains(plan: DialPlan, dialled: str, points: Counter[DialPlan]) -> bool:
    if plan.tech_prefix:
        return dialled.removeprefix("+").startswith(plan.tech_prefix)
    return points[plan] > 0 and points[plan] == max(points.values())


def _points_of(dialled: str, known: str, formats: Sequence[str]) -> Counter[DialPlan]:
    separated = SEPARATED_PREFIX.match(dialled)
    digits = dialled.removeprefix("+")
    prefixes = (
        [separated[0].removeprefix("+")] if separated else [digits[:size] for size in range(PREFIX_DIGITS_MAX + 1)]
    )
    # A leading zero is more likely an exit code or a national prefix than the start of a tech prefix.
    as_written = (read_as(dialled, number_format) for number_format in formats if dialled.startswith("0"))
    if any(reading is not None and reading.fit >= POSSIBLE for reading in as_written):
        prefixes = [""]
    points = Counter[DialPlan]()
    shortest_prefixes = dict[str, str]()
    for prefix in prefixes:
        rest = digits.removeprefix(prefix) if prefix else dialled
        for reading in filter(None, (read_as(rest, number_format) for number_format in formats)):
            # The 00 of 770200 is an exit code, and the 49 of 770249 a country code.
            if shortest_prefixes.setdefault(reading.number, prefix) == prefix:
                is_confirmed = reading.number == known or (separated is not None and reading.fit == VALID)
                points[DialPlan(prefix, reading.number_format)] = (
                    _CONFIRMED_POINTS if is_confirmed else _by_fit(reading, rest)
                )
    return +points


def _by_fit(reading: Reading, written: str) -> int:
    # Many numbers are national by chance behind a part of their prefix, such as the 77 of 7702.
    is_national = reading.number_format.startswith(NATIONAL) and not written.endswith(reading.number[1:])
    return _POINTS.get(reading.fit, 0) - is_national
