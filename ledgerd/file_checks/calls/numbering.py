"""Works out how the numbers of a call file were dialled: in which country, and with which tech prefix.

A call is priced by the first digits of its international number, but files often have the digits as they were dialled.
2125550100 is in New York, yet as written it would be priced as Morocco, whose country code is 212.

Terms:

- A *country* is its calling code, such as ``"44"``. The empty string means that numbers are read *as written*.
- A *national* number lacks that code: 02079460100 is +442079460100. A *local* number lacks its area code too.
- A *marked* number begins with a plus. A *bare* one begins with neither a plus nor 0, and may or may not be national.
- A *tech prefix* is digits that carriers put before a number to select an account or a route. The 9 that an office
  dials for an outside line is treated as one.
- A *plan* (``DialPlan``) is one way to read all numbers of a file.
- A number's *score* under a plan runs from ``IMPOSSIBLE`` (0) to ``CONFIRMED`` (3). It comes from the ``phonenumbers``
  library and from the *other file*, the other carrier's record of the same calls. A plan's *fit* is the mean score.
- A *rival* is a country or prefix that fits well enough to be offered to the user in a ``Guess``.

``NumberEvidence.choose`` takes these steps:

1. Start with the user's country, and those of the user's prefixes that this file has.
2. Choose the country: from the other file, else from the callers' numbers, else by trying countries.
3. Look for prefixes whose removal repairs invalid numbers, one prefix at a time.
4. If there are any, choose the country again, because step 2 saw the numbers with their prefixes.

Example. Ten numbers such as 7702442079460100 are too long for any country, so their fit is 0. Each common beginning is
tried: 7, 77, 770 and so on. Without 7702, they are valid London numbers with a fit of 2, so that is the prefix.

Invariants:

- A country or prefix is searched for only if the user has given none.
- Marked numbers never suggest a prefix, and a prefix that is plausible but not evident is offered and not removed.

Tests:

- tests/ledgerd/file_checks/calls/test_guesses.py has national numbers and the user's choices.
- tests/ledgerd/file_checks/calls/test_conventions.py dials from five countries at random.
- tests/ledgerd/cdr/trunks/test_exported_numbers.py and tests/ledgerd/base/tables/test_whole_numbers.py have
  numbers that only seem to have a prefix.
- tests/ledgerd/carrier/backoffice/imports/test_import_worker.py has the example.
"""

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
IMPOSSIBLE: Final = 0
"""The score of a number that has no country code, or a wrong length for its country."""
POSSIBLE: Final = 1
"""The score of a number that has the right length, but is in no range that its country has assigned."""
VALID: Final = 2
"""The score of a number in an assigned range."""
CONFIRMED: Final = 3
"""The score of a number that the other file has too."""
SCORED_NUMBERS: Final = 60
"""Number of numbers with which each reading is scored."""
CERTAIN_NUMBERS: Final = 5
"""Fewer numbers than this may fit a reading by accident."""
RIVAL_MARGIN: Final = 0.15
"""Fits that differ by no more than this count as equal. One number in seven that scores a point more adds that much.

A reading this close to the best is therefore plausible too, and a change of the reading must gain more.
"""
NEARLY_ALL_VALID: Final = VALID - RIVAL_MARGIN
"""A fit from here up is good, although a few numbers may be misdialled."""
SOME_VALID: Final = POSSIBLE + RIVAL_MARGIN
"""A fit from here up shows more than that the numbers have the right length."""
LONG_MARGIN: Final = 0.3
"""Long numbers are national only if they score this much better that way: in some plans nearly any number is valid."""
LONGER_PREFIX_MARGIN: Final = 0.3
"""7701 replaces 770 as a prefix only if the numbers that begin with it score this much better without all of it."""
PARTLY_CONFIRMED: Final = VALID + 2 * RIVAL_MARGIN
"""A fit above this needs the other file to have about a third of the numbers, or more."""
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
    """Return the numbers apart from those dialled without their area code, unless nearly all are that short.

    5550100 beside 4155550170 is not valid, but is no evidence against North America.
    """
    from phonenumbers import PhoneMetadata, region_code_for_country_code

    metadata = PhoneMetadata.metadata_for_region(region_code_for_country_code(int(country))) if country else None
    if metadata is None or metadata.general_desc is None:
        return numbers
    local = set(metadata.general_desc.possible_length_local_only) - set(national_lengths(country))
    complete = [digits for digits in numbers if digits[0] == "0" or len(digits) not in local]
    return complete if len(complete) >= min(CERTAIN_NUMBERS, len(numbers) / 2) else numbers


def _most_common_country(numbers: Iterable[int]) -> str:
    """Return the country of more than half of the numbers; empty if there is none."""
    counts = Counter(country_of(int(str(number)[:3])) for number in numbers)
    return next((country for country, count in counts.most_common(1) if 2 * count > counts.total()), "")


class Numbering(NamedTuple):
    """How the numbers of a file are read."""

    plan: DialPlan
    guesses: tuple[Guess, ...] = ()
    has_unmarked_numbers: bool = False
    """Some numbers do not begin with a plus."""


class _CountryTrial(NamedTuple):
    """The plan that reads some numbers as national ones of a country, and how well it fits them."""

    plan: DialPlan
    fit: float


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

        Args:
            file: the file's name, for messages.
            called: the distinct called numbers, as dialled.
            callers: the distinct numbers of the callers.
            other: returns the called numbers of the other file, if there is one.
            expected: returns the countries that the invoice, the rate deck and the currency suggest.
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
        """The other file's complete numbers, by their last seven digits, which are the same however one dials."""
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
        present = tuple(prefix for prefix in given if self._has_prefix(plan, prefix))
        plan = self._with_bare_lengths(plan._replace(prefixes=present))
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
        if not numbers:
            # Later rows may have it. It is safe to remove if it is too long to be a country code.
            return len(prefix) > 3
        as_written = self._fit(self._with_bare_lengths(plan), numbers)
        countries = (plan.country, *(() if plan.country or plan.is_literal else _countries_after(prefix, numbers)))
        plans = (self._with_bare_lengths(plan._replace(country=country, prefixes=(prefix,))) for country in countries)
        return any(self._fit(stripped, numbers) >= as_written for stripped in plans)

    def _with_bare_lengths(self, plan: DialPlan, numbers: Sequence[str] | None = None) -> DialPlan:
        """Return a plan with the lengths at which bare numbers are more likely national than not.

        In North America, 2125550100 with ten digits is national, whereas 212520123400 with twelve is in Morocco.
        """
        if not plan.country:
            return plan
        dialled = [plan.remove_prefix(digits) for digits in (self._unmarked if numbers is None else numbers)]
        lengths = []
        for length in national_lengths(plan.country):
            if length <= EXTENSION_DIGITS_MAX:
                continue
            sample = [digits for digits in dialled if len(digits) == length and digits[0] not in "0+"][:SCORED_NUMBERS]
            as_national = self._fit(DialPlan(plan.country, bare_lengths=(length,)), sample)
            as_written = self._fit(DialPlan(), sample)
            is_short = length <= NATIONAL_DIGITS_MAX
            is_national = as_national >= as_written if is_short else as_national > as_written + LONG_MARGIN
            if is_national:
                lengths.append(length)
        return plan._replace(bare_lengths=tuple(lengths), has_plain_00=self._has_plain_00(plan.country, dialled))

    def _has_plain_00(self, country: str, numbers: Sequence[str]) -> bool:
        """Return whether numbers fit better with 00 as the international prefix than with the country's own ones.

        Australia dials abroad with codes such as 0019, which is also how 00 and New York's 1917 begin.
        """
        customary = DialPlan(country)
        plain = DialPlan(country, has_plain_00=True)
        abroad = (digits for digits in numbers if digits.startswith("00"))
        differing = (digits for digits in abroad if customary.read(digits) != plain.read(digits))
        sample = list(islice(differing, SCORED_NUMBERS))
        return self._fit(plain, sample) > self._fit(customary, sample)

    def plan_for_callers(self, plan: DialPlan) -> DialPlan:
        """Return how to read the callers' numbers, given the plan for called numbers."""
        return self._with_bare_lengths(plan._replace(prefixes=()), self._callers)

    # -- country -----------------------------------------------------------------------------------------------------

    def _choose_country(self, plan: DialPlan, guesses: list[Guess]) -> DialPlan:
        """Return the plan with the country of numbers in national format, if there are any. Adds to ``guesses``.

        Fits are on the scale of scores: 1 is the right length, 2 is valid, and 3 is confirmed. The first rule that
        applies decides:

        1. If no number may be national, or the other file confirms them all as written, the plan stays.
        2. A country is taken if it beats the fit as written by more than ``RIVAL_MARGIN``, and is either the other
           file's with a fit of at least 2, or the callers' with one of nearly 1 or more. If the callers may mislead,
           theirs is only ``suggested``.
        3. Without a suggestion, the plan stays if the other file shows a country, or if nearly all numbers are valid
           as written but not as North American ones.
        4. ``_rank_countries`` decides.
        """
        # Sample the numbers that may be national. ``read`` is negative for one that lacks its country code.
        dialled = [digits for digits in map(plan.remove_prefix, self._unmarked) if digits[0] != "+"]
        bare = [digits for digits in dialled if digits[0] != "0"]
        short = [digits for digits in bare if len(digits) <= NATIONAL_DIGITS_MAX]
        with_zero = [digits for digits in dialled if digits[0] == "0" and DialPlan().read(digits) < 0]
        numbers = [*with_zero[:SCORED_NUMBERS], *short[:SCORED_NUMBERS]]
        if not numbers or min(self._scores(DialPlan(), numbers)) == CONFIRMED:
            return plan

        # Try the two countries for which there is direct evidence.
        other_country = self._country_in_other_file(numbers)
        as_written = self._fit_country("", numbers).fit
        national_callers = self._national_callers()
        # Calls abroad with 011 were dialled in North America, wherever the callers' numbers are from.
        has_011 = any(digits.startswith("011") and DialPlan().read(digits) > 0 for digits in dialled)
        is_dialled_elsewhere = has_011 and self.callers_country != "1"
        # Beside callers in national format, those with a country code may be the foreign ones.
        may_callers_mislead = bool(national_callers) or is_dialled_elsewhere
        suggested = []
        for country, fit_min, evidence in (
            (other_country, VALID, "the other file contains the same numbers with that code"),
            (self.callers_country, POSSIBLE - RIVAL_MARGIN, "they look like numbers of the callers' country"),
        ):
            if not country:
                continue
            fit = self._fit_country(country, numbers).fit
            if fit >= fit_min and fit > as_written + RIVAL_MARGIN:
                if country == other_country or not may_callers_mislead:
                    guesses.append(Guess(COUNTRY, self._describe(country, numbers[0]), evidence=evidence))
                    return self._with_bare_lengths(plan._replace(country=country))
                suggested.append(country)

        if not suggested:
            if other_country:
                # Local numbers also lack their area code; matching completes them from the other file.
                return plan
            if as_written >= NEARLY_ALL_VALID and self._fit_country("1", numbers).fit < NEARLY_ALL_VALID:
                # They are valid as written, and not because North American area codes look like country codes.
                return plan

        # Try other countries. The callers are of the same one, and may rule out some that the called numbers fit.
        numbers += national_callers[: len(numbers) // 4]
        # If most numbers have a country code without a plus, the shorter ones are unlikely to lack it.
        outside_north_america = (digits for digits in bare if digits[0] != "1")
        is_international = not with_zero and 2 * len(complete_numbers(outside_north_america)) > len(bare)
        rivals = self._rank_countries(numbers, suggested, is_international=is_international)
        guesses += self._country_guesses(rivals, numbers)
        return self._with_bare_lengths(plan._replace(country=rivals[0]))

    def _country_in_other_file(self, numbers: Sequence[str]) -> str:
        """Return the country that the other file gives these numbers; empty unless it has at least half of them."""
        completed = []
        for digits in numbers:
            counterpart = self._reference.get(int(digits[-7:]), 0)
            if str(counterpart).endswith(digits.lstrip("0")):
                completed.append(counterpart)
        return _most_common_country(completed) if 2 * len(completed) >= len(numbers) else ""

    def _national_callers(self) -> list[str]:
        """Return a sample of the callers' numbers that are neither extensions nor evidently international."""
        return [
            digits
            for digits in self._callers[:SCORED_NUMBERS]
            if len(digits.lstrip("0")) > EXTENSION_DIGITS_MAX + 1 and not complete_numbers([digits])
        ]

    def _rank_countries(self, numbers: Sequence[str], suggested: Sequence[str], *, is_international: bool) -> list[str]:
        """Return the country to use, followed by its rivals. 9175550100 is valid in New York, but also elsewhere.

        ``best`` has the countries within ``RIVAL_MARGIN`` of the best fit, in the order in which they were tried. Its
        first wins, unless no fit reaches ``SOME_VALID`` or the file ``is_international``. Then a suggested country
        wins, or else the numbers are read as written.
        """
        trials = self._fit_countries(numbers)
        fits = {country: trial.fit for country, trial in trials.items()}
        best_fit = max(fits.values())
        best = [country for country, fit in fits.items() if fit >= best_fit - RIVAL_MARGIN]
        near = [country for country in fits if country and self._fits_but_for_one_range(trials[country].plan, numbers)]
        near.sort(key=lambda country: -fits[country])
        suggested = [*suggested, *self._expected_rival(fits, best)]

        # A country that is listed twice keeps its first place.
        ranked = [best[0], *suggested, *best, *near]
        if best_fit < SOME_VALID or is_international:
            ranked = [*suggested, "", *ranked]
        return list(dict.fromkeys(ranked))

    def _fit_country(self, country: str, numbers: Sequence[str]) -> _CountryTrial:
        plan = self._with_bare_lengths(DialPlan(country), numbers)
        return _CountryTrial(plan, self._fit(plan, _without_local_numbers(country, numbers)))

    def _fit_countries(self, numbers: Sequence[str]) -> dict[str, _CountryTrial]:
        """Try the expected countries, then the usual ones, and all others unless one of those fits convincingly."""
        from phonenumbers import COUNTRY_CODE_TO_REGION_CODE

        expected = ("", self.callers_country, *self._expected())
        trials = {country: self._fit_country(country, numbers) for country in dict.fromkeys((*expected, *COUNTRIES))}
        fitting = [country for country, trial in trials.items() if trial.fit >= NEARLY_ALL_VALID]
        if any(country in expected or len(national_lengths(country)) <= USUAL_LENGTHS_MAX for country in fitting):
            return trials
        # Codes such as 882 belong to no country, and have the region "001".
        others = (str(code) for code, regions in COUNTRY_CODE_TO_REGION_CODE.items() if regions[0].isalpha())
        return trials | {country: self._fit_country(country, numbers) for country in others if country not in trials}

    def _expected_rival(self, fits: Mapping[str, float], rivals: Sequence[str]) -> list[str]:
        """Return the country that the other files suggest, if it is possible and they suggest none of the best."""
        expected = self._expected()
        if "" in rivals or set(expected) & set(rivals):
            return []
        return [country for country in expected if fits[country] >= SOME_VALID][:1]

    def _fits_but_for_one_range(self, plan: DialPlan, numbers: Sequence[str]) -> bool:
        """Return whether only one range speaks against a plan. That range may be newer than our data."""
        scores = self._scores(plan, numbers)
        unassigned = {digits[:RANGE_DIGITS] for digits, score in zip(numbers, scores, strict=True) if score < VALID}
        return min(scores) >= POSSIBLE and max(scores) >= VALID and len(unassigned) <= 1

    def _describe(self, country: str, example: str) -> str:
        reading = f"national numbers with country code {country}" if country else "written"
        return f"numbers such as {example} in {self._file} are read as {reading}"

    def _country_guesses(self, rivals: Sequence[str], numbers: Sequence[str]) -> list[Guess]:
        """Return the guess that the first of ``rivals`` is right; none if numbers can only be read as written."""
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
        """Return the plan with the prefixes without which numbers make no sense. Adds to ``guesses``.

        Each round tries the common beginnings of the invalid numbers, and drops those that fit by chance or are too
        short or too long. The best of the rest is judged by the fit of its numbers before and after its removal:

        - If the gain is *evident* (``_Gain.is_evident``), as from 0 to 2, it is removed, and the search continues.
        - If it is only *plausible* (``_prefix_guess``), as from 1 to 2, it is offered, provided that it has at least
          ``CERTAIN_NUMBERS`` numbers and that they vary. The search ends.
        - Otherwise, as from 1 to 1.5, the search ends without mentioning it.
        """
        numbers = self._unmarked[:: len(self._unmarked) // (2 * SCORED_NUMBERS) + 1]
        countries = dict.fromkeys((plan.country, *((self.callers_country, "1") if is_country_open else ())))
        # Real traffic has numbers that are a digit off. Without their first digits, they are often valid elsewhere.
        unprefixed = find_whole_numbers(set(numbers), lambda digits: _score(int(digits)) == VALID)
        for _ in range(PREFIXES_MAX):
            doubtful = [
                digits for digits, score in zip(numbers, self._scores(plan, numbers), strict=True) if score < VALID
            ]
            if len(doubtful) < 2:
                break
            gains = list[_Gain]()
            for prefix in _common_prefixes(doubtful):
                group = [digits for digits in numbers if digits.startswith(prefix)]
                further_countries = _countries_after(prefix, group) if is_country_open else ()
                for country in dict.fromkeys((*countries, *further_countries)):
                    gains.append(self._try_prefix(plan, prefix, country, group))
            gains = [gain for gain in gains if not gain.is_by_chance(doubtful, unprefixed)]
            whole = [gain for gain in gains if self._is_whole_prefix(gain, gains)]

            best = max(whole, key=_Gain.rank, default=None)
            if best is None or not (guess := self._prefix_guess(best, gains)):
                break
            guesses.append(guess)
            if not best.is_evident():
                break
            plan = self._with_bare_lengths(best.plan)
        return plan

    def _try_prefix(self, plan: DialPlan, prefix: str, country: str, group: list[str]) -> _Gain:
        """Return what is gained by removing a further prefix, and reading the rest as dialled in a country."""
        stripped = self._with_bare_lengths(DialPlan(country, prefixes=(*plan.prefixes, prefix)), group)
        stripped = _without_arbitrary_lengths(stripped)
        return _Gain(prefix, stripped, group, before=self._fit(plan, group), after=self._fit(stripped, group))

    def _is_whole_prefix(self, gain: _Gain, gains: Sequence[_Gain]) -> bool:
        """Return whether no other candidate shows that a prefix is too short or too long."""
        return not any(self._is_start_of(gain, other) or self._cuts_country_code(gain, other) for other in gains)

    def _is_start_of(self, gain: _Gain, longer: _Gain) -> bool:
        """Return whether a prefix is only what several have in common, as 770 is for 7701 and 7702."""
        is_subgroup = longer.prefix.startswith(gain.prefix) and CERTAIN_NUMBERS <= len(longer.group) < len(gain.group)
        if not is_subgroup or longer.after < NEARLY_ALL_VALID:
            return False
        # The numbers of one country may be valid in another by accident.
        countries = {country_of(longer.plan.read(digits)) for digits in longer.group}
        return len(countries) > 1 and self._fit(gain.plan, longer.group) < longer.after - LONGER_PREFIX_MARGIN

    def _cuts_country_code(self, gain: _Gain, shorter: _Gain) -> bool:
        """Return whether a prefix includes the start of a country code, as 77014 does of 7701 44 and 7701 49."""
        if not gain.prefix.startswith(shorter.prefix) or len(gain.group) >= len(shorter.group):
            return False
        return self._fit(DialPlan(prefixes=(shorter.prefix,)), shorter.group) >= max(VALID, gain.after) - RIVAL_MARGIN

    def _prefix_guess(self, best: _Gain, gains: Sequence[_Gain]) -> Guess | None:
        """Return what to tell or ask the user about the best prefix; None if it is too unlikely to mention."""
        example = f"numbers such as {best.group[0]} in {self._file}"
        strip = Alternative(f"{best.prefix} is a tech prefix", {"strip_prefix": (best.prefix,)})
        if not best.is_evident():
            is_plausible = best.after >= max(NEARLY_ALL_VALID, best.before + RIVAL_MARGIN)
            # Numbers that differ only in their last digits may all fit by the same accident.
            is_varied = len({best.plan.read(digits) // LAST_DIGITS for digits in best.group}) > 1
            guess = Guess(TECH_PREFIX, f"{example} are read as written", (strip,), confirm={"strip_prefix": (NONE,)})
            return guess if is_plausible and is_varied and len(best.group) >= CERTAIN_NUMBERS else None
        reading = f"the prefix {best.prefix} is removed from {example}"
        if best.after > VALID:
            return Guess(TECH_PREFIX, reading, evidence="the other file contains the same numbers without it")

        # Offer the prefixes that repair the same numbers about as well, but turn them into different ones.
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
    """The plan that removes the prefix."""
    group: list[str]
    """The sampled numbers that begin with the prefix."""
    before: float
    """The fit of the group while it has the prefix."""
    after: float
    """The fit of the group under ``plan``."""

    def is_evident(self) -> bool:
        """Return whether the gain is large enough to remove the prefix, and not only to offer that."""
        # Most were impossible, as 7702442079460100 is, and now some are valid.
        is_repaired = self.before < POSSIBLE / 2 and self.after >= SOME_VALID
        is_confirmed_by_other_file = self.after > PARTLY_CONFIRMED and self.before <= VALID
        return is_repaired or is_confirmed_by_other_file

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
    """Return whether digits begin with a country code, and have a length that its numbers may once have had.

    22507234567 is from before Côte d'Ivoire (225) lengthened its numbers. Its first 2 is not a tech prefix.
    """
    country = country_of(int(digits[:3])) if digits[0] != "0" else ""
    if not country:
        return False
    lengths = national_lengths(country)
    is_near = min(lengths) - LENGTHENED_DIGITS_MAX <= len(digits) - len(country) <= max(lengths) + 1
    return is_near or _WITH_MOBILE_PREFIX.fullmatch(digits) is not None


def _countries_after(prefix: str, numbers: Sequence[str]) -> Sequence[str]:
    """Return the countries to try if a prefix may be the digit for an outside line, as 9 is in 902079460100.

    A zero always follows that digit.
    """
    return COUNTRIES if len(prefix) == 1 and all(digits[1] == "0" for digits in numbers) else ()


def _common_prefixes(numbers: Sequence[str]) -> list[str]:
    """Return the most frequent beginning of each length, if at least a quarter of the numbers have it."""
    beginnings = (Counter(digits[:size] for digits in numbers) for size in range(1, PREFIX_DIGITS_MAX + 1))
    common = (counts.most_common(1)[0] for counts in beginnings)
    return [prefix for prefix, count in common if count >= max(2, len(numbers) / 4) and prefix.strip("0")]
