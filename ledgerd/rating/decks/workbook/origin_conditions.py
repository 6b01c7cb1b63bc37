"""Replaces the labels of origins in ``deck_row`` by the conditions that calls meet.

A deck with one region and the rest of the world gets ``inside``, ``outside`` and ``no_number``, with its own codes for
the region. Any other deck gets lists of callers.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import combinations
from typing import Final, NamedTuple

from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.guesses import Guess
from ledgerd.rating.decks.price_conditions import CALLERS_FROM, INVALID_CALLERS, ORIGIN, REGIONS, region_codes
from ledgerd.rating.decks.workbook.origin_groups import INVALID_WORDS, Origin, OriginGroups, complement
from ledgerd.rating.decks.workbook.origin_prices import OriginPrices
from ledgerd.rating.decks.workbook.sheet_loader import DECK_SHEET, SheetLoader, create_table
from ledgerd.rating.decks.workbook.sheets import UnusableSheetError

INVALID_CALLER_RATE: Final = "rate for invalid callers"
"""The subject of the question for a deck that does not mention invalid callers."""
_HIGHEST: Final = re.compile(r"\b(?:highest|maximum|max|most expensive|höchste\w*)\b")


class OriginConditions(NamedTuple):
    """The conditions of a deck's rates."""

    names: tuple[str, ...]
    inside_codes: tuple[str, ...] = ()


class _PricedCode(NamedTuple):
    """What decides the conditions of a code's rates. Most codes of a deck are alike in this."""

    key: str
    example: str
    origins: Mapping[str, Origin]
    """By label."""
    dearest: str
    """The label with the highest rate."""
    lacks_general_rate: bool


class ConditionChooser:
    """Chooses the conditions for one file."""

    def __init__(self, loader: SheetLoader, groups: OriginGroups, prices: OriginPrices) -> None:
        """Prepare the table ``labelled_code``. The table ``main_code`` must have the codes of the main sheet."""
        self._loader = loader
        loader.db.execute("""CREATE OR REPLACE TEMP TABLE labelled_code AS
            SELECT *, concat_ws(' ', labels, dearest, lacks_general_rate) AS key FROM (
                SELECT prefix, list(DISTINCT condition ORDER BY condition) FILTER (condition <> '') AS labels,
                    first(condition ORDER BY rate DESC NULLS LAST, condition) AS dearest,
                    bool_and(condition <> '') AND prefix IN (FROM main_code) AS lacks_general_rate
                FROM deck_row GROUP BY prefix HAVING bool_or(condition <> ''))""")
        rows = loader.db.execute("""SELECT key, min(prefix), labels, dearest, lacks_general_rate FROM labelled_code
            GROUP BY ALL ORDER BY 2""").fetchall()
        self._codes = [
            _PricedCode(key, example, {label: prices.origins[int(label[1:])] for label in labels}, dearest, lacks)
            for key, example, labels, dearest, lacks in rows
        ]
        self._origins = list(dict.fromkeys(origin for code in self._codes for origin in code.origins.values()))
        self._groups = groups
        self._asked = set[str]()

    def apply(self) -> OriginConditions:
        """Replace the labels. Raises UnusableSheetError."""
        inside = self._find_region()
        choose = self._list_conditions if inside is None else self._region_conditions
        rows = list(dict.fromkeys((code.key, label, name) for code in self._codes for label, name in choose(code)))
        create_table(self._loader.db, "label_condition", dict.fromkeys(("key", "label", "name"), "VARCHAR"), rows)
        self._loader.db.execute("""CREATE OR REPLACE TEMP TABLE conditional_row AS
                SELECT deck_row.* REPLACE (name AS condition) FROM deck_row JOIN labelled_code USING (prefix)
                JOIN label_condition ON label_condition.key = labelled_code.key AND label = condition;
            DELETE FROM deck_row WHERE condition <> '';
            INSERT INTO deck_row BY NAME FROM conditional_row""")
        # Of two lists with the same code, the shorter one takes precedence.
        names = sorted({name for _, _, name in rows if name}, key=lambda name: (name.count(","), name))
        return OriginConditions(tuple(names), () if inside is None else _in_usual_order(inside))

    def _find_region(self) -> frozenset[str] | None:
        """Return the callers inside the region, if the deck distinguishes only them, all others and invalid ones."""
        listed = [origin for origin in self._origins if origin.codes]
        regions = {origin.codes for origin in listed} | ({origin.excluded for origin in self._origins} - {frozenset()})
        if len(regions) > 1 or any(not origin.is_region or origin.is_rest for origin in listed):
            return None
        if regions:
            return regions.pop()
        if own := self._groups.region_codes() or self._groups.unpriced_codes(()):
            return own
        if rest := next((origin for origin in self._origins if origin.is_rest), None):
            self._ask(f"the origin {rest.name} is assumed to be all callers outside the EEA")
        return frozenset(region_codes(REGIONS[0]))

    def _region_conditions(self, code: _PricedCode) -> Iterator[tuple[str, str]]:
        inside, outside, no_number = ORIGIN
        has_inside = any(origin.codes for origin in code.origins.values())
        has_outside = any(origin.is_rest for origin in code.origins.values())
        if code.lacks_general_rate and not (has_inside and has_outside):
            self._ask_about_other_callers(code)
        for label, origin in code.origins.items():
            meanings = {inside: bool(origin.codes), outside: origin.is_rest, no_number: origin.is_invalid}
            yield from ((label, name) for name, applies in meanings.items() if applies)

    def _list_conditions(self, code: _PricedCode) -> Iterator[tuple[str, str]]:
        origins = code.origins
        rests = [label for label, origin in origins.items() if origin.is_rest]
        if len(rests) > 1:
            names = " and ".join(origins[label].name for label in rests)
            raise UnusableSheetError(f"both {names} have all other callers to {code.example}")
        if code.lacks_general_rate and not rests:
            self._ask_about_other_callers(code)
        for first, second in combinations(origins.values(), 2):
            if shared := first.codes & second.codes:
                reading = f"callers who are in both {first.name} and {second.name} pay the rate of the smaller group"
                self._ask(reading, example=f"those from {min(shared)} to {code.example}")
        for label, origin in origins.items():
            codes = origin.codes | (self._rest_codes(code, origin) if origin.is_rest else set())
            if origin.is_rest and code.lacks_general_rate and not origin.excluded:
                yield label, ""
                codes = origin.codes
            if codes:
                yield label, CALLERS_FROM + ",".join(sorted(codes))
        if label := self._label_for_invalid_callers(code):
            yield label, INVALID_CALLERS

    def _rest_codes(self, code: _PricedCode, rest: Origin) -> set[str]:
        listed = {prefix for origin in code.origins.values() for prefix in origin.codes}
        if rest.excluded:
            return set(complement(listed | rest.excluded))
        priced_elsewhere = (origin for origin in self._origins if not origin.codes <= listed)
        if other := next(priced_elsewhere, None):
            reading = f"where an origin has no rate of its own, its callers pay that of {rest.name}"
            self._ask(reading, example=f"{other.name} to {code.example}")
        unpriced = frozenset() if code.lacks_general_rate else self._groups.unpriced_codes(self._origins)
        return set(complement(listed | unpriced))

    def _label_for_invalid_callers(self, code: _PricedCode) -> str:
        """Return the origin whose rate invalid callers pay; empty for the general rate."""
        if label := next((label for label, origin in code.origins.items() if origin.is_invalid), ""):
            return label
        loader = self._loader
        notes = [text for text in loader.sentences if INVALID_WORDS.search(split_column_name(text))]
        if stated := next((text for text in notes if _HIGHEST.search(text.lower())), ""):
            reading = f"{loader.file}: callers without a valid number pay the highest rate of their destination"
            loader.guesses.append(Guess(DECK_SHEET, reading, evidence=f'the deck says "{stated[:160]}"'))
            return code.dearest
        if label := next((label for label, origin in code.origins.items() if origin.is_outside), ""):
            return (
                ""
                if code.lacks_general_rate and code.origins[label] == Origin(code.origins[label].name, is_rest=True)
                else label
            )
        sheets = ", ".join(
            [
                *(s.title for s, use in loader.remarks.items() if "origin" in use),
                *sorted(s.title for s in self._groups.used),
            ]
        )
        key = "callers without a valid number pay the general rate"
        reading = f"{loader.file}: {key}, because no origin includes them ({sheets})"
        if any(origin.is_invalid for origin in self._origins):
            reading = f"{loader.file}: {key} of destinations without a rate for them, such as {code.example} ({sheets})"
        if notes:
            reading += f', although the deck says "{notes[0][:160]}"'
        other = "they pay the highest rate of their destination"
        subject = DECK_SHEET if notes else INVALID_CALLER_RATE
        answer_key = " ".join([key, *notes[:1]])
        pays_highest = loader.prefers(other, to=reading, key=answer_key, subject=subject, is_default=not notes)
        return code.dearest if pays_highest else ""

    def _ask_about_other_callers(self, code: _PricedCode) -> None:
        reading = "some codes have no general rate, so unlisted callers pay an earlier rate or that of a shorter code"
        self._ask(reading, example=code.example)

    def _ask(self, reading: str, example: str = "") -> None:
        if reading not in self._asked:
            self._asked.add(reading)
            self._loader.ask(f"{self._loader.file}: {reading}{f', e.g. {example}' if example else ''}", reading)


def _in_usual_order(codes: Iterable[str]) -> tuple[str, ...]:
    """Return the codes of a region so that a list that equals one of ours is recognised."""
    return next((own for own in map(region_codes, REGIONS) if set(own) == set(codes)), tuple(sorted(codes)))
