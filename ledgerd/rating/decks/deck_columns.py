"""Chooses the columns of a rate deck by their names, their cells, and how they agree with each other.

A name proposes a column, and its cells must fit. A field that no name proposes gets the column whose cells fit it.
Wherever another choice is plausible, it is recorded as a ``ColumnDoubt``, so that its cost can be shown.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from itertools import pairwise
from typing import Final, NamedTuple

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledgerd.base.tables.amounts import CURRENCY, CURRENCY_SIGNS
from ledgerd.base.tables.column_names import find_columns, guess_columns, split_column_name
from ledgerd.rating.decks.calling_codes import calling_codes
from ledgerd.rating.decks.column_names import DECK_COLUMNS, PLAIN_END_COLUMNS, is_follow_name
from ledgerd.rating.decks.destination_names import country_codes_of
from ledgerd.rating.decks.increments import parse_durations
from ledgerd.rating.decks.price_conditions import CONDITION_KINDS, CONDITION_WORDS, FALLBACK_CONDITIONS
from ledgerd.rating.decks.row_validity import is_date_or_open

NO_COLUMN: Final = "none"
"""As in ``--price-columns fee=none``: the deck has no column for this field."""
FITTING_SHARE: Final = 0.8
"""A column has a kind of value if this share of its cells have it; the rest may be titles, totals or mistakes."""
USUAL_SECONDS: Final = frozenset({0, 1, 2, 3, 5, 6, 10, 12, 15, 18, 20, 24, 30, 45, 60, 90, 120, 180})
"""The values of minimums and increments."""

_CONDITION_FIELDS: Final = tuple(name for kind in CONDITION_KINDS for name in kind)
_MONEY: Final = re.compile(r"(?:[A-Za-z]{1,4} ?)?[^0-9A-Za-z]{0,3}\s*[0-9.,]*[0-9](?:[eE]-?[0-9]+)?\s*[^0-9]{0,10}")
_MONEY_OR_MISTAKE: Final = re.compile(rf"{_MONEY.pattern}|[0-9OoIl]+[.,][0-9OoIl]+|#[A-Z/0]+[!?]")
"""Also matches 0.O5 and #REF!, so that the cell is reported, and not the whole column ignored."""
_DECIMAL: Final = re.compile(r"[.,](?:[0-9]{2}|[1-9])")
_PREFIXES: Final = re.compile(r"[+'(]?[0-9][0-9 ,;/|()+-]*(?:\.0)?|[0-9]+ to [0-9]+")
_DATE: Final = re.compile(r"[0-9]{1,4}([./-])(?:[0-9]{1,2}|[A-Za-z]{3})\1[0-9]{2,4}(?:[ T].*)?")
_AREA_NAME: Final = re.compile(
    r"(?:(?:city|area) )*(?:city|area|ndc|breakouts?|sub|national destination) ?(?:codes?|prefix\w*)?(?: s)?|"
    "ortsvorwahl"
)
_CODE_NAME: Final = re.compile(r"code|prefix|dial|\b(?:idd|ndc|npa|nxx|digits)\b|vorwahl")
_CHANGE: Final = re.compile(
    r"(?:in|de)creased?|no change|unchanged|new(?: code)?|deleted?|removed?|closed|blocked", re.IGNORECASE
)
_ZONE_CELL: Final = re.compile(
    r"(?:UTC|GMT) ?(?:[+-][0-9:]+)?|[A-Z]{1,2}[ESD]T|(?:Europe|America|Asia|Africa|Australia)/\w+"
)
_CLOCK: Final = re.compile(r"[0-9]{1,2}:[0-9]{2}(?!.*[0-9]{4})")
_CLOCK_TIME: Final = re.compile(r"(?:[01]?[0-9]|2[0-4])(?::[0-5][0-9]){1,2}")
_TIME_OF_DAY: Final = re.compile(rf"{_CLOCK.pattern}.*|[0-9]{{1,2}}[.h]?[0-9]{{2}}|0\.[0-9]+")
NOT_CHARGED: Final = re.compile(
    r"\b(?:buy\w*|old|prev\w*|former|last|change\w*|diff\w*|delta|margin|markup|vat|tax|asr|acd|pdd|sms|weight|pvt|"
    r"internal|lat\w*|lon\w*)\b"
)
"""Names of amounts that are not part of a call's charge."""
FREE_SECONDS: Final = re.compile(
    r"\b(?:free|frei|gratu?i|grace|inclu|allowance|bonus|un(?:billed|charged)|no[nt]? (?:bill|charg))"
)
NOT_SECONDS: Final = re.compile(r"\b(?:id|priority|weight|tier|level|capacity|channels|length|quality|buy\w*)\b")


class ColumnDoubt(NamedTuple):
    """A choice of columns that may be wrong."""

    assumed: str
    """The choice, for the user: ``column 4 is the connection fee``."""
    other: Mapping[str, str]
    """The other choice, as for ``--price-columns``."""
    confirm: Mapping[str, str]
    """The choice that was made, in the same form."""


class DeckColumns:
    """The columns of a rate deck.

    Attributes:
        candidates: for each field, such as ``rate``, the indexes of its columns, the most likely first.
        doubts: the choices that may be wrong.
        doubted: the columns that they concern.
    """

    def __init__(
        self, names: Sequence[str], rows: Sequence[Sequence[str]], user_columns: Mapping[str, str], where: str
    ) -> None:
        """Choose the columns by a sample of rows. Raises InputError if there are no prefixes or no rates."""
        self._names = names
        self._rows = rows
        self._given = set(user_columns)
        self._cells = [[row[column] for row in rows if row[column]] for column in range(len(names))]
        named = {field: name for field, name in user_columns.items() if name.lower() != NO_COLUMN}
        self.candidates = find_columns(names, DECK_COLUMNS, named, where, Text("Check ", Setting("price_columns")))
        for field in user_columns.keys() - named.keys():
            self.candidates.pop(field, None)
        self.doubts: list[ColumnDoubt] = []
        self.doubted: set[int] = set()
        self._drop_unfitting()
        self._choose_prefix()
        self._fill("status", _CHANGE.fullmatch)
        self._choose_changed_rate()
        self._choose_rate()
        self._choose_missing_condition()
        for fields, what in ((("prefix",), "prefix"), (("rate", *_CONDITION_FIELDS), "rate")):
            if self.candidates.keys().isdisjoint(fields):
                hint = Text(
                    "Specify it with ",
                    Setting("price_columns", key=fields[0]),
                    otherwise="Check the column's name and its cells",
                )
                actual = ", ".join(filter(None, names))
                raise InputError(f"no {what} column found", where=where, actual=actual, hint=hint)
        self._choose_area_code()
        self._choose_country_code()
        self._choose_increments()
        self._choose_fee()
        self._choose_date()
        self._choose_time()
        self._fill("currency", lambda cell: bool(CURRENCY.fullmatch(cell)) or cell in CURRENCY_SIGNS)
        self._fill("destination", lambda cell: sum(map(str.isalpha, cell)) > 1)

    # -- cells ---------------------------------------------------------------------------------------------------------

    def _share(self, column: int, fits: Callable[[str], object]) -> float:
        cells = self._cells[column]
        return sum(map(bool, map(fits, cells))) / len(cells) if cells else 0.0

    def _unclaimed(self, fits: Callable[[str], object]) -> list[int]:
        """Return the columns that no field has, and whose cells fit."""
        claimed = {column for columns in self.candidates.values() for column in columns}
        columns = range(len(self._names))
        return [column for column in columns if column not in claimed and self._share(column, fits) >= FITTING_SHARE]

    def _amount_columns(self) -> list[int]:
        """Return the unclaimed columns with amounts that may be charged."""
        return [
            column
            for column in self._unclaimed(_MONEY.fullmatch)
            if self._share(column, _DECIMAL.search) and not NOT_CHARGED.search(split_column_name(self._names[column]))
        ]

    def _keep(self, field: str, fits: Callable[[int], object]) -> None:
        if field not in self._given and (columns := self.candidates.pop(field, None)):
            self.candidates |= {field: kept} if (kept := list(filter(fits, columns))) else {}

    def _fill(self, field: str, fits: Callable[[str], object]) -> None:
        if field not in self.candidates and field not in self._given and (columns := self._unclaimed(fits)):
            self.candidates[field] = [max(columns, key=lambda column: self._share(column, country_codes_of))]

    def _drop_unfitting(self) -> None:
        """Drop the columns whose cells contradict their name."""
        self._keep("prefix", lambda column: self._share(column, _PREFIXES.match) > 1 / 2 or not self._cells[column])
        self._keep(
            "destination", lambda column: self._share(column, _PREFIXES.fullmatch) < 1 / 2 and self._cells[column]
        )
        # A notice that only closes codes may have no figure at all.
        has_status = "status" in self.candidates
        rates = [column for column in self.candidates.get("rate", ()) if self._share(column, _MONEY.fullmatch)]
        self._keep("rate", lambda column: column in rates or (has_status and not rates and not self._cells[column]))
        self._keep("next_rate", lambda column: self._share(column, _MONEY_OR_MISTAKE.fullmatch))
        for field in (*_CONDITION_FIELDS, "surcharge", "minimum_charge"):
            self._keep(field, lambda column: self._share(column, _MONEY_OR_MISTAKE.fullmatch) >= FITTING_SHARE)
        for field in ("minimum", "increment", "grace", "unit"):
            self._keep(field, lambda column: self._share(column, parse_durations))
        self._keep("country", lambda column: self._share(column, re.compile(r"\+?[0-9]{1,4}(\.0+)?").fullmatch) == 1)
        self._keep("valid_from", lambda column: self._share(column, _CLOCK.match) < FITTING_SHARE)
        self._keep("valid_to", self._may_have_ends)
        for date, time in (("valid_from", "from_time"), ("valid_to", "to_time")):
            dated = [column for column in self.candidates.get(time, ()) if self._share(column, _DATE.fullmatch)]
            if dated and date not in self._given:
                self.candidates.setdefault(date, dated)
            self._keep(time, lambda column: self._share(column, _TIME_OF_DAY.fullmatch))
            if date not in self.candidates:
                self.candidates.pop(time, None)
        # "Price/min" is a rate, and not a minimum.
        self._keep("minimum_charge", lambda column: [column] != self.candidates.get("rate", [])[:1])

    def _may_have_ends(self, column: int) -> bool:
        """Return whether a column has only dates, or a name so plain that any other cell is reported as a mistake."""
        is_first = column == guess_columns(self._names, DECK_COLUMNS)["valid_to"][0]
        is_plain = is_first and guess_columns([self._names[column]], PLAIN_END_COLUMNS)
        return bool(is_plain) or all(map(is_date_or_open, self._cells[column]))

    # -- prefixes ------------------------------------------------------------------------------------------------------

    def _choose_prefix(self) -> None:
        if "prefix" in self.candidates:
            self.candidates["prefix"].sort(key=lambda column: column in self.candidates.get("country", ()))
            return
        columns = [column for column in self._unclaimed(_PREFIXES.fullmatch) if self._may_have_prefixes(column)]
        columns.sort(key=lambda column: (-round(self._agreement(column), 1), -len(set(self._cells[column]))))
        if columns := columns or self.candidates.pop("country", []):
            self.candidates["prefix"] = columns[:1]
        if len(columns) > 1 and self._agreement(columns[0]) < 1 / 2 and not self._has_seconds(columns[1]):
            self._doubt(columns[0], "contains the prefixes", {"prefix": self._names[columns[1]]})

    def _is_counter(self, column: int) -> bool:
        numbers = [int(cell) for cell in self._cells[column] if cell.isdecimal()]
        return len(numbers) > 2 and numbers[0] <= 1 and all(b == a + 1 for a, b in pairwise(numbers))

    def _may_have_prefixes(self, column: int) -> bool:
        is_other = self._share(column, re.compile(rf"0?[.,][0-9]+|{_DATE.pattern}").fullmatch) > 0
        return not self._is_counter(column) and not is_other

    def _agreement(self, column: int) -> float:
        """Return the share of rows in which the column begins with the code of a country that the row names."""
        agreeing = 0
        for row in self._rows:
            codes = tuple(code for cell in row if cell[:1].isalpha() for code in country_codes_of(cell))
            agreeing += _digits(row[column]).startswith(codes)
        return agreeing / len(self._rows)

    def _choose_area_code(self) -> None:
        """Join a column of area codes to one of country codes, even if that is simply called Prefix or Code."""
        areas = [
            column
            for column, name in enumerate(self._names)
            if _AREA_NAME.fullmatch(split_column_name(name)) and self._share(column, _PREFIXES.match) > 1 / 2
        ]
        if not areas or not self._given.isdisjoint({"prefix", "country"}):
            return
        area = areas[0]
        prefixes = self.candidates["prefix"]
        if area == prefixes[0] and "country" in self.candidates:
            return
        named = [column for column in self._unclaimed(_PREFIXES.fullmatch) if is_code_name(self._names[column])]
        leads = [*prefixes, *(column for column in named if self._agreement(column) >= 1 / 2)]
        lead = next((column for column in leads if column not in areas), None)
        if lead is not None and _are_country_codes([(row[lead], row[area]) for row in self._rows]):
            self.candidates |= {"country": [lead], "prefix": [area]}

    def _choose_country_code(self) -> None:
        """Decide whether a prefix is in two columns, the country code and the area code."""
        prefix = self.candidates["prefix"][0]
        self._keep("country", lambda column: column != prefix)
        if "country" not in self.candidates and self._given.isdisjoint({"prefix", "country"}):
            cells = self._cells[prefix]
            is_country = len(set(cells)) < len(cells) and all(len(_digits(cell)) <= 3 for cell in cells)
            if is_country and prefix + 1 in self._unclaimed(_PREFIXES.fullmatch) and not self._has_seconds(prefix + 1):
                self.candidates |= {"country": [prefix], "prefix": [prefix + 1]}
                prefix += 1
        rows = [row for row in self._rows if _digits(row[prefix])]
        # The prefixes may include the country code already.
        self._keep(
            "country", lambda at: not rows or not all(_digits(r[prefix]).startswith(_digits(r[at])) for r in rows)
        )

    # -- amounts and increments ----------------------------------------------------------------------------------------

    def _choose_changed_rate(self) -> None:
        """Of two unnamed columns of amounts, take the one for the rate that rises and falls as the statuses say."""
        columns = [column for column in self._amount_columns() if is_unnamed(self._names[column])]
        if "status" not in self.candidates or "rate" in self.candidates or len(columns) != 2:
            return
        is_second_new = set[bool]()
        for row in self._rows:
            status = row[self.candidates["status"][0]].lower()
            if "creas" in status and all(re.fullmatch(r"[0-9]+(?:[.,][0-9]+)?", row[column]) for column in columns):
                first, second = (Decimal(row[column].replace(",", ".")) for column in columns)
                is_second_new.add((second > first) == status.startswith("in"))
        is_mostly_equal = 2 * sum(row[columns[0]] == row[columns[1]] for row in self._rows) >= len(self._rows)
        if len(is_second_new) == 1 and is_mostly_equal:
            old, new = columns if is_second_new.pop() else columns[::-1]
            self.candidates |= {"rate": [new], "old_rate": [old]}

    def _choose_missing_condition(self) -> None:
        """Take a further column of rates for the third of three conditions, such as the unknown jurisdiction."""
        kind = max(CONDITION_KINDS, key=lambda names: len(self.candidates.keys() & names))
        missing = [name for name in kind if name not in self.candidates]
        if len(missing) != 1:
            return
        # Rates depend on one kind of condition, so "Other rate" beside two jurisdictions is not about origins.
        for name in set(_CONDITION_FIELDS).difference(kind, self._given):
            self.candidates.pop(name, None)
        (condition,) = missing
        used = {self.candidates[name][0] for name in kind if name != condition}
        # A general rate is already applied if the missing condition has no other to fall back on.
        rates = self.candidates.get("rate", []) if condition in FALLBACK_CONDITIONS else []
        rates = [column for column in rates if not is_follow_name(self._names[column])]
        unnamed = [column for column in self._amount_columns() if is_unnamed(self._names[column])]
        further = [column for column in (*rates, *unnamed) if column not in used and self._is_varied(column)]
        if further and condition not in self._given:
            self.candidates[condition] = further[:1]
            self._doubt(further[0], f"is the rate {CONDITION_WORDS[condition]}", {condition: NO_COLUMN})

    def _choose_rate(self) -> None:
        if not self.candidates.keys().isdisjoint(_CONDITION_FIELDS) or "rate" in self._given:
            return
        is_named = "rate" in self.candidates
        others = {column for field, columns in self.candidates.items() if field != "rate" for column in columns}
        if not is_named and "next_rate" in self.candidates:
            self.candidates["rate"] = self.candidates.pop("next_rate")
        elif not is_named and (columns := self._amount_columns()):
            # Rates vary by destination more than fees do.
            self.candidates["rate"] = [max(columns, key=lambda column: len(set(self._cells[column])))]
        rates = [column for column in self.candidates.get("rate", ()) if column not in others]
        if is_named and rates:
            # The same amount in all rows is a fee rather than the rate, whatever it is called.
            self.candidates["rate"] = [
                c for c in self.candidates["rate"] if self._is_varied(c) or c not in rates or c == rates[0]
            ]
        for rival in (rates[1:] if is_named else self._amount_columns())[:2]:
            if self._cells[rival] != self._cells[self.candidates["rate"][0]] and self._is_rival_rate(rival):
                self._doubt(self.candidates["rate"][0], "contains the rates", {"rate": self._names[rival]})

    def _is_varied(self, column: int) -> bool:
        return len(set(self._cells[column])) > 1 or len(self._rows) == 1

    def _is_rival_rate(self, column: int) -> bool:
        name = self._names[column]
        return self._is_varied(column) and not (NOT_CHARGED.search(split_column_name(name)) or is_follow_name(name))

    def _choose_fee(self) -> None:
        """Take a further column of amounts for the connection fee if it has no name, and doubt it in any case."""
        if "fee" in self.candidates or "fee" in self._given:
            return
        rates = guess_columns(self._names, DECK_COLUMNS).get("rate", ())
        columns = [column for column in self._amount_columns() if self._share(column, _is_not_zero)]
        columns = [column for column in columns if column not in rates or not is_follow_name(self._names[column])]
        for column in [column for column in columns if column not in rates or not self._is_varied(column)][:2]:
            if is_unnamed(self._names[column]) and "fee" not in self.candidates:
                self.candidates["fee"] = [column]
                self._doubt(column, "is a connection fee", {"fee": NO_COLUMN})
            else:
                self._doubt(column, "is not charged", {"fee": self._names[column]})

    def _has_seconds(self, column: int) -> bool:
        return self._share(column, _is_usual_seconds) == 1 and not self._is_counter(column)

    def _choose_increments(self) -> None:
        if not self._given.isdisjoint({"minimum", "increment"}):
            return
        missing = [field for field in ("minimum", "increment") if field not in self.candidates]
        if pairs := self._unclaimed(lambda cell: _is_usual_seconds(cell) and len(parse_durations(cell) or ()) > 1):
            self.candidates |= {"increment": pairs[:1]} if len(missing) == 2 else {}
            return
        named = [column for field in ("minimum", "increment") for column in self.candidates.get(field, ())[:1]]
        if any(len(parse_durations(cell) or ()) > 1 for column in named for cell in set(self._cells[column])):
            return
        columns = [
            column
            for column in self._unclaimed(_is_usual_seconds)
            if self._has_seconds(column)
            and not self._share(column, _DECIMAL.search)
            and self._share(column, _is_not_zero) > 1 / 2
            and not NOT_SECONDS.search(split_column_name(self._names[column]))
            and not FREE_SECONDS.search(split_column_name(self._names[column]))
        ]
        # A column of ones may be a flag, and a minimum is at least as long as the increment.
        columns.sort(key=lambda column: -sum(sum(parse_durations(cell) or ()) for cell in self._cells[column]))
        chosen = dict(zip(missing[-len(columns) :], columns, strict=False))
        self.candidates |= {field: [column] for field, column in chosen.items()}
        if len(chosen) == 1:
            ((field, column),) = chosen.items()
            other = {field: NO_COLUMN} | ({"minimum": self._names[column]} if len(missing) == 2 else {})
            self._doubt(column, f"is the billing {field}", other)

    def _choose_date(self) -> None:
        """Take an unnamed column of dates for the effective date if prefixes repeat, or rows announce changes."""
        if "valid_from" in self.candidates or "valid_from" in self._given:
            return
        columns = self._unclaimed(_DATE.fullmatch)
        prefixes = self._cells[self.candidates["prefix"][0]]
        has_repeats = "country" not in self.candidates and len(set(prefixes)) < len(prefixes)
        if columns and (has_repeats or (len(columns) == 1 and "old_rate" in self.candidates)):
            self.candidates["valid_from"] = columns[:1]
        elif columns:
            self._doubt(columns[0], "is not an effective date", {"valid_from": self._names[columns[0]]})

    def _choose_time(self) -> None:
        """Take times of day beside a column of dates for their time, whatever they are called."""
        for date, time in (("valid_from", "from_time"), ("valid_to", "to_time")):
            if date in self.candidates and time not in self.candidates and time not in self._given:
                beside = self.candidates[date][0] + 1
                if beside in self._unclaimed(_CLOCK.match):
                    self.candidates[time] = [beside]
        # "Zone" usually names a destination, but not after a date and with cells such as EST.
        last = self.candidates.get("from_time") or self.candidates.get("valid_from")
        if last and "timezone" not in {*self.candidates, *self._given} and last[0] + 1 < len(self._names):
            beside = last[0] + 1
            if self._share(beside, _ZONE_CELL.fullmatch) >= FITTING_SHARE:
                self._keep("destination", lambda column: column != beside)
                self.candidates["timezone"] = [beside]

    def _doubt(self, column: int, assumed: str, other: Mapping[str, str]) -> None:
        name = self._names[column]
        self.doubted.add(column)
        field = next(iter(other))
        confirm = {field: self._names[self.candidates[field][0]] if field in self.candidates else NO_COLUMN}
        self.doubts.append(ColumnDoubt(f"{name if is_unnamed(name) else f'column {name}'} {assumed}", other, confirm))


def _digits(cell: str) -> str:
    return re.sub(r"\.0$|\D", "", cell).removeprefix("00")


def _are_country_codes(pairs: Sequence[tuple[str, str]]) -> bool:
    """Return whether the cells beside area codes are mostly country codes, and none includes its area code already."""
    if any(re.search(r"[0-9] ?[,;/|] ?[0-9]", cell) for cell, _ in pairs):
        return False
    codes = [(_digits(cell), _digits(area)) for cell, area in pairs if _digits(area)]
    # Decks also count codes such as 1876 or 8816 as a country's.
    others = [(code, area) for code, area in codes if code not in calling_codes()]
    return 2 * len(others) <= len(codes) and not any(code.endswith(area) for code, area in others)


def is_code_name(name: str) -> bool:
    """Return whether a column's name suggests dial codes or a part of them."""
    words = split_column_name(name)
    return bool(_CODE_NAME.search(words) or _AREA_NAME.fullmatch(words))


def is_unnamed(name: str) -> bool:
    """Return whether a column has only its number for a name."""
    return bool(re.fullmatch(r"column [0-9]+", name))


def _is_not_zero(cell: str) -> bool:
    return bool(re.search("[1-9]", cell))


def _is_usual_seconds(cell: str) -> bool:
    seconds = parse_durations(cell)
    if not seconds or _DATE.fullmatch(cell) or _CLOCK_TIME.fullmatch(cell):
        return False
    return USUAL_SECONDS.issuperset(seconds) and seconds[-2:] == sorted(seconds[-2:], reverse=True)
