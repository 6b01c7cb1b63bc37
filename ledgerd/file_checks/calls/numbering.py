"""Works out how the numbers of a call file were dialled: in which country, and with which tech prefix.

Each way to read them is scored against the world's numbering plans and against the other carrier's numbers.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property, lru_cache
from itertools import islice
from statistics import fmean
from typing import Final, NamedTuple

from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.phone_numbers import (
    EXTENSION_DIGITS_MAX,
    LAST_DIGITS,
    DialPlan,
    in_present_form,
    national_lengths,
)
from ledgerd.base.tables.whole_numbers import find_whole_numbers
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.decks.deck_choices import NONE

COUNTRY: Final = "number format"
TECH_PREFIX: Final = "tech prefix"
IMPOSSIBLE, POSSIBLE, VALID, CONFIRMED = range(4)
"""Scores: a number has a wrong length for its country, the right length, is in an assigned range, is in both files."""
SCORED_NUMBERS: Final = 60
"""Number of numbers with which each reading is scored."""
CERTAIN_NUMBERS: Final = 5
"""Fewer numbers than this may fit a reading by accident."""
RIVAL_MARGIN: Final = 0.15
"""A reading whose average score is this close to the best is plausible too."""
LONG_MARGIN: Final = 0.3
"""Long numbers are national only if they score this much better that way: in some plans nearly any number is valid."""
RIVALS_MAX: Final = 3
RANGE_DIGITS: Final = 6
"""National numbers that have this many first digits in common are of one range."""
PREFIX_DIGITS_MAX: Final = 10
PREFIXES_MAX: Final = 3
E164_DIGITS_MAX: Final = 15
"""The number library also accepts longer numbers, e.g. in Germany, but a tech prefix explains them better."""
NATIONAL_DIGITS_MAX: Final = 10
"""Longer numbers without a leading zero begin with a country code."""
COUNTRIES: Final = tuple(map(str, (
    1, 44, 34, 33, 61, 91, 49, 39, 31, 43, 41, 32, 48, 46, 55, 52, 27, 353, 64, 7, 90, 351, 45, 47, 358, 420, 36, 40,
    30, 380, 81, 82, 86, 62, 63, 60, 65, 66, 84, 92, 880, 971, 966, 972, 20, 234, 254, 54, 56, 57,
)))  # fmt: skip
"""The countries that are tried first. Of several that fit equally well, the earlier one is taken."""
USUAL_LENGTHS_MAX: Final = 4
"""In a plan with more lengths than this, such as Germany's, nearly any number is valid."""
LENGTHENED_DIGITS_MAX: Final = 2
"""Countries have lengthened their numbers by up to this many digits, as Côte d'Ivoire and Benin did."""
_WITH_MOBILE_PREFIX: Final = re.compile(r"52(?:01|04[45])[0-9]{10}|549?(?=[0-9]{12}$)[0-9]{2,4}15[0-9]+")
"""Mexican and Argentine numbers that still have the digits with which they were dialled within the country."""


def country_of(number: int) -> str:
    """Return the calling code with which a number begins; empty if there is none."""
    digits = str(number)
    return next((digits[:size] for size in (1, 2, 3) if number > 0 and national_lengths(digits[:size])), "")


def has_possible_length(beginning: int, length: int) -> bool:
    """Return whether numbers that begin with certain digits, at least the country code, can have a certain length."""
    from phonenumbers import PhoneMetadata, region_code_for_country_code

    country = country_of(beginning)
    if not country:
        return False
    length = len(in_present_form(str(beginning)[:length].ljust(length, "0")))
    metadata = PhoneMetadata.metadata_for_region_or_calling_code(
        int(country), region_code_for_country_code(int(country))
    )
    freephone = metadata.toll_free.possible_length if metadata and metadata.toll_free else ()
    usual = national_lengths(country)
    return length - len(country) in (*usual, *(size for size in freephone if size > usual[0]))


@lru_cache(maxsize=16_384)
def _score(number: int) -> int:
    from phonenumbers import PhoneNumber, is_valid_number

    country = country_of(number)
    if not country or number >= 10**E164_DIGITS_MAX:
        return IMPOSSIBLE
    national = in_present_form(str(number))[len(country) :] or "0"
    if is_valid_number(PhoneNumber(int(country), int(national), italian_leading_zero=national[0] == "0")):
        return VALID
    return POSSIBLE if has_possible_length(number, len(str(number))) else IMPOSSIBLE


def complete_numbers(numbers: Iterable[str]) -> list[int]:
    """Return those of a column's numbers that evidently have their country code."""
    complete = []
    for digits in numbers:
        number = DialPlan().read(digits)
        is_long = number >= 10**NATIONAL_DIGITS_MAX and has_possible_length(int(str(number)[:3]), len(str(number)))
        if is_long or (number >= LAST_DIGITS and digits.startswith(("+", "00"))):
            complete.append(number)
    return complete


def _without_local_numbers(country: str, numbers: Sequence[str]) -> Sequence[str]:
    """Return the numbers apart from those dialled without their area code, unless nearly all are that short."""
    from phonenumbers import PhoneMetadata, region_code_for_country_code

    metadata = PhoneMetadata.metadata_for_region(region_code_for_country_code(int(country))) if country else None
    if metadata is None or metadata.general_desc is None:
        return numbers
    local = set(metadata.general_desc.possible_length_local_only) - set(national_lengths(country))
    complete = [digits for digits in numbers if digits[0] == "0" or len(digits) not in local]
    return complete if len(complete) >= min(CERTAIN_NUMBERS, len(numbers) / 2) else numbers


def _most_common_country(numbers: Iterable[int]) -> str:
    counts = Counter(country_of(int(str(number)[:3])) for number in numbers)
    return next((country for country, count in counts.most_common(1) if 2 * count > counts.total()), "")


class Numbering(NamedTuple):
    """How the numbers of a file are read."""

    plan: DialPlan
    guesses: tuple[Guess, ...] = ()
    has_unmarked_numbers: bool = False
    """Some numbers do not begin with a plus."""


class NumberEvidence:
    """The numbers of one call file, and what is known about them."""

    def __init__(
        self,
        file: str,
        *,
        called: Sequence[str],
        callers: Sequence[str],
        other: Callable[[], list[str]],
        expected: Callable[[], list[str]],
    ) -> None:
        """Collect the evidence.

        called, callers: distinct numbers as dialled. other: returns those of the other file. expected: returns the
        calling codes that the invoice, the deck and the currency suggest.
        """
        self._expected = expected
        self._file = file
        self._callers = callers
        self._other = other
        self._unmarked = [digits for digits in called if digits[0] != "+" and len(digits) > EXTENSION_DIGITS_MAX]
        self._marked = [digits for digits in called if digits[0] == "+"]

    @cached_property
    def callers_country(self) -> str:
        """Return the calling code of most callers; empty if it is unknown."""
        return _most_common_country(complete_numbers(self._callers[:SCORED_NUMBERS]))

    @cached_property
    def _reference(self) -> Mapping[int, int]:
        return {number % LAST_DIGITS: number for number in complete_numbers(self._other())}

    def _scores(self, plan: DialPlan, numbers: Iterable[str]) -> list[int]:
        read = map(plan.read, numbers)
        return [CONFIRMED if self._reference.get(number % LAST_DIGITS) == number else _score(number) for number in read]

    def _fit(self, plan: DialPlan, numbers: Sequence[str]) -> float:
        return fmean(self._scores(plan, numbers) or [IMPOSSIBLE])

    def choose(self, choices: Choices) -> Numbering:
        """Return the reading that the user's choices and the evidence give."""
        given = tuple(prefix.rstrip("#*") for prefix in choices.strip_prefix if prefix != NONE)
        country = "" if choices.country == NONE else choices.country
        plan = DialPlan(country, is_literal=choices.country == NONE)
        plan = self._with_bare_lengths(plan._replace(prefixes=tuple(p for p in given if self._has_prefix(plan, p))))
        guesses: list[Guess] = []
        if not choices.country:
            plan = self._choose_country(plan, guesses)
        if not choices.strip_prefix:
            stripped = self._choose_prefixes(plan, guesses, is_country_open=not choices.country and not plan.country)
            if stripped.prefixes and not choices.country:
                guesses = [guess for guess in guesses if guess.subject != COUNTRY]
                stripped = self._choose_country(DialPlan(prefixes=stripped.prefixes), guesses)
            plan = stripped
        return Numbering(plan, (*guesses, *self._long_number_guesses(plan)), bool(self._unmarked))

    def _long_number_guesses(self, plan: DialPlan) -> list[Guess]:
        """Doubt that long numbers are national if the callers have their country code without a plus."""
        lengths = {length for length in plan.bare_lengths if length > NATIONAL_DIGITS_MAX}
        numbers = [digits for digits in self._unmarked if len(digits) in lengths and digits[0] != "0"][:SCORED_NUMBERS]
        callers = (digits for digits in self._callers[:SCORED_NUMBERS] if digits.startswith(plan.country))
        if self._fit(DialPlan(), numbers) < POSSIBLE or not complete_numbers(callers):
            return []
        complete = Alternative("they already include a country code", {"country": NONE})
        return [Guess(COUNTRY, self._describe(plan.country, numbers[0]), (complete,))]

    def _has_prefix(self, plan: DialPlan, prefix: str) -> bool:
        """Return whether a prefix that the user gave is in this file, where 9 may as well begin India's 91."""
        numbers = [digits for digits in (*self._unmarked, *self._marked) if digits.lstrip("+").startswith(prefix)]
        numbers = numbers[:SCORED_NUMBERS]
        as_written = self._fit(self._with_bare_lengths(plan), numbers)
        countries = (plan.country, *(() if plan.country or plan.is_literal else _countries_after(prefix, numbers)))
        plans = (self._with_bare_lengths(plan._replace(country=country, prefixes=(prefix,))) for country in countries)
        return any(self._fit(stripped, numbers) >= as_written for stripped in plans) if numbers else len(prefix) > 3

    def _with_bare_lengths(self, plan: DialPlan, numbers: Sequence[str] | None = None) -> DialPlan:
        """Return a plan with the lengths at which numbers without any prefix are more likely national than not."""
        if not plan.country:
            return plan
        bare = [plan.remove_prefix(digits) for digits in (self._unmarked if numbers is None else numbers)]
        lengths = []
        for length in national_lengths(plan.country):
            same = [digits for digits in bare if len(digits) == length and digits[0] not in "0+"][:SCORED_NUMBERS]
            national = self._fit(DialPlan(plan.country, (length,)), same)
            is_short = EXTENSION_DIGITS_MAX < length <= NATIONAL_DIGITS_MAX
            abroad = self._fit(DialPlan(), same)
            if length > EXTENSION_DIGITS_MAX and (national >= abroad if is_short else national > abroad + LONG_MARGIN):
                lengths.append(length)
        return plan._replace(bare_lengths=tuple(lengths), has_plain_00=self._has_plain_00(plan.country, bare))

    def _has_plain_00(self, country: str, numbers: Sequence[str]) -> bool:
        """Return whether numbers fit better with 00 as the international prefix than with the country's own ones."""
        own = DialPlan(country)
        plain = DialPlan(country, has_plain_00=True)
        abroad = (digits for digits in numbers if digits.startswith("00"))
        differing = list(
            islice((digits for digits in abroad if own.read(digits) != plain.read(digits)), SCORED_NUMBERS)
        )
        return self._fit(plain, differing) > self._fit(own, differing)

    def plan_for_callers(self, plan: DialPlan) -> DialPlan:
        """Return how to read the callers' numbers, given the plan for called numbers."""
        return self._with_bare_lengths(plan._replace(prefixes=()), self._callers)

    # -- country -----------------------------------------------------------------------------------------------------

    def _choose_country(self, plan: DialPlan, guesses: list[Guess]) -> DialPlan:
        """Return the plan with the country of numbers in national format, if there are any. Adds to ``guesses``."""
        every = [digits for digits in map(plan.remove_prefix, self._unmarked) if digits[0] != "+"]
        bare = [digits for digits in every if digits[0] != "0"]
        short = [digits for digits in bare if len(digits) <= NATIONAL_DIGITS_MAX]
        zero = [digits for digits in every if digits[0] == "0" and DialPlan().read(digits) < 0]
        numbers = [*zero[:SCORED_NUMBERS], *short[:SCORED_NUMBERS]]
        if not numbers or min(self._scores(DialPlan(), numbers)) == CONFIRMED:
            return plan
        plans = {"": DialPlan()}

        def fit(country: str) -> float:
            plans[country] = self._with_bare_lengths(DialPlan(country), numbers)
            return self._fit(plans[country], _without_local_numbers(country, numbers))

        pairs = ((digits.lstrip("0"), self._reference.get(int(digits[-7:]), 0)) for digits in numbers)
        known = [number for digits, number in pairs if str(number).endswith(digits)]
        other_country = _most_common_country(known) if 2 * len(known) >= len(numbers) else ""
        as_written = fit("")
        callers = [
            digits
            for digits in self._callers[:SCORED_NUMBERS]
            if len(digits.lstrip("0")) > EXTENSION_DIGITS_MAX + 1 and not complete_numbers([digits])
        ]
        suggested = []
        # Calls abroad with 011 were dialled in North America, wherever the callers' numbers are from.
        has_011 = any(digits.startswith("011") and DialPlan().read(digits) > 0 for digits in every)
        is_dialled_elsewhere = has_011 and self.callers_country != "1"
        for country, least, evidence in (
            (other_country, VALID, "the other file contains the same numbers with that code"),
            (self.callers_country, POSSIBLE - RIVAL_MARGIN, "they look like numbers of the callers' country"),
        ):
            if country and fit(country) >= least and fit(country) > as_written + RIVAL_MARGIN:
                # Beside callers in national format, those with a country code may be the foreign ones.
                if country == other_country or not (callers or is_dialled_elsewhere):
                    guesses.append(Guess(COUNTRY, self._describe(country, numbers[0]), evidence=evidence))
                    return self._with_bare_lengths(plan._replace(country=country))
                suggested.append(country)
        # Local numbers also lack their area code; matching completes them from the other file.
        if not suggested and (other_country or (as_written >= VALID - RIVAL_MARGIN > fit("1"))):
            return plan
        # The callers are of the same country, and may rule out some that the called numbers fit.
        numbers += callers[: len(numbers) // 4]
        fits = self._fit_countries(fit)
        rivals = [country for country, score in fits.items() if score >= max(fits.values()) - RIVAL_MARGIN]
        near = (country for country in fits if country and self._fits_but_for_one_range(plans[country], numbers))
        suggested += self._expected_rival(fits, rivals)
        rivals = [rivals[0], *suggested, *rivals, *sorted(near, key=lambda country: -fits[country])]
        # If most numbers have a country code without a plus, the shorter ones are unlikely to lack it.
        is_international = not zero and 2 * len(complete_numbers(d for d in bare if d[0] != "1")) > len(bare)
        if max(fits.values()) < POSSIBLE + RIVAL_MARGIN or is_international:
            rivals = [*suggested, "", *rivals]
        guesses += self._country_guesses(list(dict.fromkeys(rivals)), numbers)
        return self._with_bare_lengths(plan._replace(country=rivals[0]))

    def _fit_countries(self, fit: Callable[[str], float]) -> dict[str, float]:
        """Return the score of each country, the likeliest first. All are tried unless a usual one fits well."""
        from phonenumbers import COUNTRY_CODE_TO_REGION_CODE

        expected = ("", self.callers_country, *self._expected())
        fits = {country: fit(country) for country in dict.fromkeys((*expected, *COUNTRIES))}
        fitting = [country for country, score in fits.items() if score >= VALID - RIVAL_MARGIN]
        if any(country in expected or len(national_lengths(country)) <= USUAL_LENGTHS_MAX for country in fitting):
            return fits
        others = (str(code) for code, regions in COUNTRY_CODE_TO_REGION_CODE.items() if regions[0].isalpha())
        return fits | {country: fit(country) for country in others if country not in fits}

    def _expected_rival(self, fits: Mapping[str, float], rivals: Sequence[str]) -> list[str]:
        """Return the country that the other files suggest, if it is possible and they suggest none of the best."""
        expected = self._expected()
        if "" in rivals or set(expected) & set(rivals):
            return []
        return [country for country in expected if fits[country] >= POSSIBLE + RIVAL_MARGIN][:1]

    def _fits_but_for_one_range(self, plan: DialPlan, numbers: Sequence[str]) -> bool:
        """Return whether only one range speaks against a plan. That range may be newer than our data."""
        scores = self._scores(plan, numbers)
        unassigned = {digits[:RANGE_DIGITS] for digits, score in zip(numbers, scores, strict=True) if score < VALID}
        return min(scores) >= POSSIBLE and max(scores) >= VALID and len(unassigned) <= 1

    def _describe(self, country: str, example: str) -> str:
        reading = f"national numbers with country code {country}" if country else "written"
        return f"numbers such as {example} in {self._file} are read as {reading}"

    def _country_guesses(self, rivals: Sequence[str], numbers: Sequence[str]) -> list[Guess]:
        reading = self._describe(rivals[0], numbers[0])
        if len(rivals) == 1 and len(numbers) >= CERTAIN_NUMBERS:
            return [Guess(COUNTRY, reading, evidence="they are valid in no other country")] if rivals[0] else []
        alternatives = tuple(
            Alternative(
                f"their country code is {rival}" if rival else "they already include a country code",
                {"country": rival or NONE},
            )
            for rival in rivals[1 : RIVALS_MAX + 1] or ([""] if rivals[0] else [])
        )
        return [Guess(COUNTRY, reading, alternatives, confirm={"country": rivals[0] or NONE})] if alternatives else []

    # -- tech prefixes -----------------------------------------------------------------------------------------------

    def _choose_prefixes(self, plan: DialPlan, guesses: list[Guess], *, is_country_open: bool) -> DialPlan:
        """Return the plan with the prefixes without which numbers make no sense. Adds to ``guesses``."""
        numbers = self._unmarked[:: len(self._unmarked) // (2 * SCORED_NUMBERS) + 1]
        countries = dict.fromkeys((plan.country, *((self.callers_country, "1") if is_country_open else ())))
        unprefixed = find_whole_numbers(set(numbers), lambda digits: _score(int(digits)) == VALID)
        for _ in range(PREFIXES_MAX):
            doubtful = [
                digits for digits, score in zip(numbers, self._scores(plan, numbers), strict=True) if score < VALID
            ]
            if len(doubtful) < 2:
                break
            gains = []
            for prefix in _common_prefixes(doubtful):
                group = [digits for digits in numbers if digits.startswith(prefix)]
                more = _countries_after(prefix, group) if is_country_open else ()
                for country in dict.fromkeys((*countries, *more)):
                    other = self._with_bare_lengths(DialPlan(country, prefixes=(*plan.prefixes, prefix)), group)
                    other = _without_arbitrary_lengths(other)
                    before = self._fit(plan, group)
                    after = self._fit(other, group)
                    gains.append(_Gain(prefix, other, group, before, after))
            gains = [gain for gain in gains if not gain.is_by_chance(doubtful, unprefixed)]
            whole = [
                gain
                for gain in gains
                if not any(self._is_start_of(gain, other) or self._cuts_country_code(gain, other) for other in gains)
            ]
            best = max(whole, key=_Gain.rank, default=None)
            if best is None or not (guess := self._prefix_guess(best, gains)):
                break
            guesses.append(guess)
            if not best.is_evident():
                break
            plan = self._with_bare_lengths(best.plan)
        return plan

    def _is_start_of(self, gain: _Gain, longer: _Gain) -> bool:
        """Return whether a prefix is only what several have in common, as 770 is for 7701 and 7702."""
        is_subgroup = longer.prefix.startswith(gain.prefix) and CERTAIN_NUMBERS <= len(longer.group) < len(gain.group)
        if not is_subgroup or longer.after < VALID - RIVAL_MARGIN:
            return False
        # The numbers of one country may be valid in another by accident.
        countries = {country_of(longer.plan.read(digits)) for digits in longer.group}
        return len(countries) > 1 and self._fit(gain.plan, longer.group) < longer.after - LONG_MARGIN

    def _cuts_country_code(self, gain: _Gain, shorter: _Gain) -> bool:
        """Return whether a prefix includes the start of a country code, as 77014 does of 7701 44 and 7701 49."""
        if not gain.prefix.startswith(shorter.prefix) or len(gain.group) >= len(shorter.group):
            return False
        return self._fit(DialPlan(prefixes=(shorter.prefix,)), shorter.group) >= max(VALID, gain.after) - RIVAL_MARGIN

    def _prefix_guess(self, best: _Gain, gains: Sequence[_Gain]) -> Guess | None:
        example = f"numbers such as {best.group[0]} in {self._file}"
        strip = Alternative(f"{best.prefix} is a tech prefix", {"strip_prefix": (best.prefix,)})
        if not best.is_evident():
            is_plausible = best.after >= max(VALID - RIVAL_MARGIN, best.before + RIVAL_MARGIN)
            is_varied = len({best.plan.read(digits) // 10**7 for digits in best.group}) > 1
            guess = Guess(TECH_PREFIX, f"{example} are read as written", (strip,), confirm={"strip_prefix": (NONE,)})
            return guess if is_plausible and is_varied and len(best.group) >= CERTAIN_NUMBERS else None
        reading = f"the prefix {best.prefix} is removed from {example}"
        if best.after > VALID:
            return Guess(TECH_PREFIX, reading, evidence="the other file contains the same numbers without it")
        result = best.plan.read(best.group[0])
        rivals = dict.fromkeys(
            gain.prefix
            for gain in gains
            if gain.group == best.group
            and gain.after >= best.after - RIVAL_MARGIN
            and gain.plan.read(gain.group[0]) != result
        )
        alternatives = [Alternative(f"the prefix is {rival}", {"strip_prefix": (rival,)}) for rival in rivals]
        may_be_whole = _may_be_country_code(best.prefix, best.group) or all(map(_may_be_former_number, best.group))
        if len(best.group) < CERTAIN_NUMBERS or may_be_whole:
            alternatives.append(Alternative("they have no prefix", {"strip_prefix": (NONE,)}))
        evidence = "" if alternatives else "they are not valid numbers with the prefix"
        return Guess(TECH_PREFIX, reading, tuple(alternatives[-RIVALS_MAX:]), evidence, strip.options)


class _Gain(NamedTuple):
    """How the numbers that begin with a prefix score with and without it."""

    prefix: str
    plan: DialPlan
    group: list[str]
    before: float
    after: float

    def is_evident(self) -> bool:
        is_repaired = self.before < POSSIBLE / 2 and self.after >= POSSIBLE + RIVAL_MARGIN
        return is_repaired or (self.after > VALID + 2 * RIVAL_MARGIN and self.before <= VALID)

    def is_by_chance(self, doubtful: Sequence[str], unprefixed: set[str]) -> bool:
        """Return whether most numbers that the prefix would repair need none, and no other file confirms it."""
        repaired = [digits for digits in doubtful if digits.startswith(self.prefix)]
        return self.after <= VALID and 2 * sum(digits in unprefixed for digits in repaired) > len(repaired)

    def rank(self) -> tuple[bool, float, int]:
        """Return a key that is largest for the best prefix; of equally good ones, the shortest."""
        return self.is_evident(), round((self.after - self.before) * len(self.group)), -len(self.prefix)


def _without_arbitrary_lengths(plan: DialPlan) -> DialPlan:
    """Return a plan that takes no long number for a national one, if nearly any number is valid in its country.

    Otherwise a part of a prefix fits as well as the whole: 7702 44 would be read as 770 and a German 244.
    """
    if not plan.country or len(national_lengths(plan.country)) <= USUAL_LENGTHS_MAX:
        return plan
    return plan._replace(bare_lengths=tuple(length for length in plan.bare_lengths if length <= NATIONAL_DIGITS_MAX))


def _may_be_country_code(prefix: str, numbers: Sequence[str]) -> bool:
    """Return whether a prefix may begin numbers with one digit more than their country's plan knows of."""
    country = country_of(int(prefix[:3])) if prefix[0] != "0" else ""
    return bool(country) and max(map(len, numbers)) <= len(country) + max(national_lengths(country)) + 1


def _may_be_former_number(digits: str) -> bool:
    """Return whether digits begin with a country code, and have a length that its numbers may once have had."""
    country = country_of(int(digits[:3])) if digits[0] != "0" else ""
    if not country:
        return False
    lengths = national_lengths(country)
    is_near = min(lengths) - LENGTHENED_DIGITS_MAX <= len(digits) - len(country) <= max(lengths) + 1
    return is_near or _WITH_MOBILE_PREFIX.fullmatch(digits) is not None


def _countries_after(prefix: str, numbers: Sequence[str]) -> Sequence[str]:
    """Return the countries to try if a prefix may be the digit for an outside line: a zero always follows it."""
    return COUNTRIES if len(prefix) == 1 and all(digits[1] == "0" for digits in numbers) else ()


def _common_prefixes(numbers: Sequence[str]) -> list[str]:
    """Return the most frequent beginning of each length, if at least a quarter of the numbers have it."""
    beginnings = (Counter(digits[:size] for digits in numbers) for size in range(1, PREFIX_DIGITS_MAX + 1))
    common = (counts.most_common(1)[0] for counts in beginnings)
    return [prefix for prefix, count in common if count >= max(2, len(numbers) / 4) and prefix.strip("0")]
