"""Chooses the columns of a rate deck by their names, their cells, and how they agree with each other.

A *rate deck* is a carrier's price list. Each carrier names its columns differently, and some decks have no header.
``deck_sheet`` passes a sample of rows to ``DeckColumns``, and the result to ``PriceListReader``.

Terms:

- A *field* is the meaning of a column (see ``DECK_COLUMNS``). The ``prefix`` is the start of the called numbers, the
  ``rate`` their price per minute, and the ``fee`` a price per call. A ``minimum`` of 30 and an ``increment`` of 6, also
  written 30/6, bill at least 30 s and then in steps of 6 s.
- A *condition* limits a rate to some calls. There are three *kinds*: by the caller's origin, by jurisdiction (within or
  between US states), and by time of day. A *follow rate* applies after the minimum duration.
- A field's *candidates* are the columns that may contain it. A column is *unclaimed* if it is no field's candidate, and
  *unnamed* if it has no heading. A field is *given* if the user has chosen its column.
- A ``ColumnDoubt`` records another plausible choice, so that the user can be shown what it would cost.

Steps, whose order matters because each claims columns that a later one might take:

1. Names propose candidates, and those whose cells do not fit are dropped.
2. The prefix and the rate are chosen, by their cells if no name proposes them. A ``status`` such as "Increase"
   (``_CHANGE``) is found first, because it tells an unnamed new rate from the old one.
3. A prefix that is split into a country code and an area code gets both columns.
4. Increments, fee, dates, currency and destination are sought among the unclaimed columns.

Example. A deck without a header has the rows ``44,UK,0.06,0.02,1/1`` and ``33,FR,0.05,0.02,1/1``. Column 1 has the
prefixes. Of the two amounts, column 3 varies more, so it is the rate. Column 5 is the increment. Column 4 is taken for
the fee, with a doubt that offers ``fee=none``.

Invariants: the result has a prefix and at least one rate, and no field has an empty list of candidates.

Tests: tests/ledgerd/rating/decks/test_deck_terms.py, and test_deck_reading.py, test_ended_codes.py and
test_price_conditions.py beside it.
"""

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
from ledgerd.rating.decks.codes.code_grammar import MARK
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
"""Matches a number with an optional currency or unit, such as "Euro 0.02", "0,02 EUR" or "2E-2"."""
_MONEY_OR_MISTAKE: Final = re.compile(rf"{_MONEY.pattern}|[0-9OoIl]+[.,][0-9OoIl]+|#[A-Z/0]+[!?]")
"""Also matches 0.O5 and #REF!, so that the cell is reported, and not the whole column ignored."""
_DECIMAL: Final = re.compile(r"[.,](?:[0-9]{2}|[1-9])")
"""Finds the decimals of an amount. A lone ".0" does not count, because spreadsheets add it to whole numbers."""
_PREFIXES: Final = re.compile(rf"[+'(]?[0-9][0-9 ,;/|()+-]*(?:\.0|{MARK})?|[0-9]+ to [0-9]+")
"""Matches a prefix, a list or a range, such as "+4420", "33.0", "30(M)", "4420, 4421;33" or "4420-4421"."""
_COUNTRY_CODE: Final = re.compile(rf"\+?[0-9]{{1,4}}(?:\.0+|{MARK})?")
_DATE: Final = re.compile(r"[0-9]{1,4}([./-])(?:[0-9]{1,2}|[A-Za-z]{3})\1[0-9]{2,4}(?:[ T].*)?")
_AREA_NAME: Final = re.compile(
    r"(?:(?:city|area) )*(?:city|area|ndc|breakouts?|sub|national destination) ?(?:codes?|prefix\w*)?(?: s)?|"
    "ortsvorwahl"
)
"""Matches the words of a heading for area codes, such as "City Code", "Area Code(s)" or "NDC"."""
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
    r"internal|lat(?:a|as|itude|ency)?|lon(?:g|gitude)?)\b"
)
"""Names of amounts that are not part of a call's charge."""
FREE_SECONDS: Final = re.compile(
    r"\b(?:free|frei|gratu?i|grace|inclu|allowance|bonus|un(?:billed|charged)|no[nt]? (?:bill|charg))"
)
"""Names of durations that are not billed, such as "Free Seconds"."""
NOT_SECONDS: Final = re.compile(r"\b(?:id|priority|weight|tier|level|capacity|channels|length|quality|buy\w*)\b")
"""Names of small whole numbers that could be mistaken for increments, such as "Level"."""


class ColumnDoubt(NamedTuple):
    """A choice of columns that may be wrong."""

    assumed: str
    """The choice, for the user: ``column 4 is the connection fee``."""
    other: Mapping[str, str]
    """The other choice, as for ``--price-columns``."""
    confirm: Mapping[str, str]
    """The choice that was made, in the same form."""
    unused: str = ""
    """The name of the column, if that choice leaves it unused."""


class DeckColumns:
    """The columns of a rate deck.

    Attributes:
        candidates: The indexes of each field's columns, the most likely first.
        doubts: The choices that may be wrong.
        doubted: The indexes of the columns that the doubts concern.
    """

    def __init__(
        self, names: Sequence[str], rows: Sequence[Sequence[str]], user_columns: Mapping[str, str], where: str
    ) -> None:
        """Choose the columns by a sample of rows. Raises InputError if there are no prefixes or no rates."""
        self._names = names
        self._rows = rows
        self._given = set(user_columns)
        self._cells: list[list[str]] = []
        """The cells of each column, without the empty ones."""
        for column in range(len(names)):
            self._cells.append([row[column] for row in rows if row[column]])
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
        self._require("prefix", where)
        self._require("rate", where, substitutes=_CONDITION_FIELDS)
        self._choose_area_code()
        self._choose_country_code()
        self._choose_increments()
        self._choose_fee()
        self._choose_date()
        self._choose_time()
        self._fill("currency", lambda cell: bool(CURRENCY.fullmatch(cell)) or cell in CURRENCY_SIGNS)
        self._fill("destination", lambda cell: sum(map(str.isalpha, cell)) > 1)

    def _require(self, field: str, where: str, substitutes: Sequence[str] = ()) -> None:
        """Raise InputError unless a field or one of its substitutes has a column."""
        if self.candidates.keys().isdisjoint((field, *substitutes)):
            setting = Setting("price_columns", key=field)
            hint = Text("Specify it with ", setting, otherwise="Check the column's name and its cells")
            actual = ", ".join(filter(None, self._names))
            raise InputError(f"no {field} column found", where=where, actual=actual, hint=hint)

    # -- cells ---------------------------------------------------------------------------------------------------------

    def _share(self, column: int, fits: Callable[[str], object]) -> float:
        """Return the share of a column's non-empty cells that fit, from 0 to 1. It is truthy if any cell fits."""
        cells = self._cells[column]
        return sum(map(bool, map(fits, cells))) / len(cells) if cells else 0.0

    def _claimed(self, except_by: str = "") -> set[int]:
        """Return the columns that are candidates of any field other than ``except_by``."""
        claimed = set[int]()
        for field, columns in self.candidates.items():
            if field != except_by:
                claimed.update(columns)
        return claimed

    def _unclaimed(self, fits: Callable[[str], object]) -> list[int]:
        """Return the columns that no field has, and whose cells fit."""
        claimed = self._claimed()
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
        """Drop a field's candidates that do not fit, unless the field is given."""
        if field in self._given:
            return
        columns = self.candidates.pop(field, [])
        if kept := list(filter(fits, columns)):
            self.candidates[field] = kept

    def _is_undecided(self, field: str) -> bool:
        return field not in self.candidates and field not in self._given

    def _fill(self, field: str, fits: Callable[[str], object]) -> None:
        """Give an undecided field an unclaimed column that fits, preferably one that names countries."""
        if self._is_undecided(field) and (columns := self._unclaimed(fits)):
            self.candidates[field] = [max(columns, key=lambda column: self._share(column, country_codes_of))]

    def _drop_unfitting(self) -> None:
        """Drop the columns whose cells contradict their name."""
        # "Destination" heads names in most decks, but prefixes in those of Sipwise.
        self._keep("prefix", lambda column: self._share(column, _PREFIXES.match) > 1 / 2 or not self._cells[column])
        self._keep(
            "destination", lambda column: self._share(column, _PREFIXES.fullmatch) < 1 / 2 and self._cells[column]
        )
        # A notice that only closes codes may have no figure at all.
        has_status = "status" in self.candidates
        rates = [column for column in self.candidates.get("rate", ()) if self._share(column, _MONEY.fullmatch)]
        self._keep("rate", lambda column: column in rates or (has_status and not rates and not self._cells[column]))
        self._keep("next_rate", lambda column: self._share(column, _MONEY_OR_MISTAKE.fullmatch))
        # Columns named "day" and "evening" are not rates if they contain words.
        for field in (*_CONDITION_FIELDS, "surcharge", "minimum_charge"):
            self._keep(field, lambda column: self._share(column, _MONEY_OR_MISTAKE.fullmatch) >= FITTING_SHARE)
        for field in ("minimum", "increment", "grace", "unit"):
            self._keep(field, lambda column: self._share(column, parse_durations))
        self._keep("country", lambda column: self._share(column, _COUNTRY_CODE.fullmatch) == 1)
        self._keep("valid_from", lambda column: self._share(column, _CLOCK.match) < FITTING_SHARE)
        self._keep("valid_to", self._may_have_ends)
        for date, time in (("valid_from", "from_time"), ("valid_to", "to_time")):
            # A column that is named as a time may contain the dates. A time without a date is of no use.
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
        """Choose the column of prefixes. If no name proposes one, take the one that best fits the rows' countries.

        In the row ``1;France;33;0,01;1`` under the header ``Nr;Maa;Suunta;Rate;Step``, only 33 is the code of France.
        """
        if "prefix" in self.candidates:
            # A heading such as "Country Dial Code" may also mean the country code, so its column ranks last.
            self.candidates["prefix"].sort(key=lambda column: column in self.candidates.get("country", ()))
            return
        columns = [column for column in self._unclaimed(_PREFIXES.fullmatch) if self._may_have_prefixes(column)]
        columns.sort(key=lambda column: (-round(self._agreement(column), 1), -len(set(self._cells[column]))))
        # If there are only country codes, they are the prefixes.
        if columns := columns or self.candidates.pop("country", []):
            self.candidates["prefix"] = columns[:1]
        if len(columns) > 1 and self._agreement(columns[0]) < 1 / 2 and not self._has_seconds(columns[1]):
            self._doubt(columns[0], "contains the prefixes", {"prefix": self._names[columns[1]]})

    def _is_counter(self, column: int) -> bool:
        """Return whether a column only numbers the rows, from 0 or 1."""
        numbers = [int(cell) for cell in self._cells[column] if cell.isdecimal()]
        return len(numbers) > 2 and numbers[0] <= 1 and all(b == a + 1 for a, b in pairwise(numbers))

    def _may_have_prefixes(self, column: int) -> bool:
        has_amount_or_date = self._share(column, re.compile(rf"0?[.,][0-9]+|{_DATE.pattern}").fullmatch) > 0
        return not self._is_counter(column) and not has_amount_or_date

    def _agreement(self, column: int) -> float:
        """Return the share of rows in which the column begins with the code of a country that the row names."""
        agreeing = 0
        for row in self._rows:
            codes = list[str]()
            for cell in row:
                if cell[:1].isalpha():
                    codes += country_codes_of(cell)
            if _digits(row[column]).startswith(tuple(codes)):
                agreeing += 1
        return agreeing / len(self._rows)

    def _choose_area_code(self) -> None:
        """Join a column of area codes to one of country codes, even if that is simply called Prefix or Code.

        Under ``Code,City``, the cells ``33,6`` mean the prefix 336. Under ``Prefix,Area code``, the cells ``336,6`` are
        not joined, because the prefix is already complete.
        """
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
        code_columns = [*prefixes, *(column for column in named if self._agreement(column) >= 1 / 2)]
        country = next((column for column in code_columns if column not in areas), None)
        if country is not None and _are_country_codes([(row[country], row[area]) for row in self._rows]):
            self.candidates |= {"country": [country], "prefix": [area]}

    def _choose_country_code(self) -> None:
        """Decide whether a prefix is in two columns, the country code and the area code."""
        prefix = self.candidates["prefix"][0]
        self._keep("country", lambda column: column != prefix)
        if "country" not in self.candidates and self._given.isdisjoint({"prefix", "country"}):
            cells = self._cells[prefix]
            # Short codes that repeat are country codes if the next column has further digits.
            is_country = len(set(cells)) < len(cells) and all(len(_digits(cell)) <= 3 for cell in cells)
            if is_country and prefix + 1 in self._unclaimed(_PREFIXES.fullmatch) and not self._has_seconds(prefix + 1):
                self.candidates |= {"country": [prefix], "prefix": [prefix + 1]}
                prefix += 1
        rows = [row for row in self._rows if _digits(row[prefix])]

        def is_part_of_prefixes(country: int) -> bool:
            return bool(rows) and all(_digits(row[prefix]).startswith(_digits(row[country])) for row in rows)

        # The prefixes may include the country code already, as in "44,447" under "Country code,Prefix".
        self._keep("country", lambda column: not is_part_of_prefixes(column))

    # -- amounts and increments ----------------------------------------------------------------------------------------

    def _choose_changed_rate(self) -> None:
        """Tell the new rate from the old one by the rows' statuses, if both columns are unnamed.

        In ``United Kingdom,44,0.08,0.06,Decrease``, the new rate is 0.06. All changed rows must point to the same
        column, and at least half of the rows must have equal amounts in both.
        """
        columns = [column for column in self._amount_columns() if is_unnamed(self._names[column])]
        if "status" not in self.candidates or "rate" in self.candidates or len(columns) != 2:
            return
        is_second_new = set[bool]()
        for row in self._rows:
            status = row[self.candidates["status"][0]].lower()
            is_changed = "creas" in status  # "increase" or "decrease"
            if is_changed and all(re.fullmatch(r"[0-9]+(?:[.,][0-9]+)?", row[column]) for column in columns):
                first, second = (Decimal(row[column].replace(",", ".")) for column in columns)
                is_second_new.add((second > first) == status.startswith("in"))
        is_mostly_equal = 2 * sum(row[columns[0]] == row[columns[1]] for row in self._rows) >= len(self._rows)
        if len(is_second_new) == 1 and is_mostly_equal:
            old, new = columns if is_second_new.pop() else columns[::-1]
            self.candidates |= {"rate": [new], "old_rate": [old]}

    def _choose_missing_condition(self) -> None:
        """Take a further column of rates for the third condition of a kind, if the deck names the other two.

        In ``NPANXX,Inter,Intra,Other rate``, the last column is for calls whose jurisdiction is unknown.
        """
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
        """Choose the column of rates, and doubt it if there is a rival, as in ``Code,Rate,Cost``."""
        if not self.candidates.keys().isdisjoint(_CONDITION_FIELDS) or "rate" in self._given:
            return
        is_named = "rate" in self.candidates
        claimed_by_others = self._claimed(except_by="rate")
        if not is_named and "next_rate" in self.candidates:
            self.candidates["rate"] = self.candidates.pop("next_rate")
        elif not is_named and (columns := self._amount_columns()):
            # Rates vary by destination more than fees do.
            self.candidates["rate"] = [max(columns, key=lambda column: len(set(self._cells[column])))]
        rates = [column for column in self.candidates.get("rate", ()) if column not in claimed_by_others]
        if is_named and rates:
            # The same amount in all rows is a fee rather than the rate, whatever it is called.
            constant = {column for column in rates if column != rates[0] and not self._is_varied(column)}
            self.candidates["rate"] = [column for column in self.candidates["rate"] if column not in constant]
        rivals = rates[1:] if is_named else self._amount_columns()
        for rival in rivals[:2]:
            if self._cells[rival] != self._cells[self.candidates["rate"][0]] and self._is_rival_rate(rival):
                self._doubt(self.candidates["rate"][0], "contains the rates", {"rate": self._names[rival]})

    def _is_varied(self, column: int) -> bool:
        """Return whether a column's cells differ. With only one row, they are assumed to."""
        return len(set(self._cells[column])) > 1 or len(self._rows) == 1

    def _is_rival_rate(self, column: int) -> bool:
        name = self._names[column]
        return self._is_varied(column) and not (NOT_CHARGED.search(split_column_name(name)) or is_follow_name(name))

    def _choose_fee(self) -> None:
        """Take a further column of amounts for the connection fee if it has no name, and doubt it in any case.

        A column with an unknown name, as in ``Code,Rate,Step,Avaus``, is not charged, but is offered as the fee.
        """
        if not self._is_undecided("fee"):
            return
        rates = guess_columns(self._names, DECK_COLUMNS).get("rate", ())
        possible_fees = []
        for column in self._amount_columns():
            is_rate = column in rates and (is_follow_name(self._names[column]) or self._is_varied(column))
            if self._share(column, _is_not_zero) and not is_rate:
                possible_fees.append(column)
        for column in possible_fees[:2]:
            if is_unnamed(self._names[column]) and "fee" not in self.candidates:
                self.candidates["fee"] = [column]
                self._doubt(column, "is a connection fee", {"fee": NO_COLUMN})
            else:
                self._doubt(column, "is not charged", {"fee": self._names[column]})

    def _has_seconds(self, column: int) -> bool:
        return self._share(column, _is_usual_seconds) == 1 and not self._is_counter(column)

    def _may_have_increments(self, column: int) -> bool:
        """Return whether a column has usual durations, mostly above 0, and no name that means something else."""
        words = split_column_name(self._names[column])
        if NOT_SECONDS.search(words) or FREE_SECONDS.search(words):
            return False
        has_decimals = self._share(column, _DECIMAL.search) > 0
        return self._has_seconds(column) and not has_decimals and self._share(column, _is_not_zero) > 1 / 2

    def _total_seconds(self, column: int) -> int:
        return sum(sum(parse_durations(cell) or ()) for cell in self._cells[column])

    def _choose_increments(self) -> None:
        """Find the minimum and the increment by their cells, where no name proposes them."""
        if not self._given.isdisjoint({"minimum", "increment"}):
            return
        missing = [field for field in ("minimum", "increment") if field not in self.candidates]

        # One column may have both, such as "60/60" under the unknown name "Laskutus". No other is then needed.
        if pairs := self._unclaimed(lambda cell: _is_usual_seconds(cell) and _has_several_durations(cell)):
            if len(missing) == 2:
                self.candidates["increment"] = pairs[:1]
            return
        named = [self.candidates[field][0] for field in ("minimum", "increment") if field not in missing]
        for column in named:
            if any(map(_has_several_durations, set(self._cells[column]))):
                return

        # Otherwise each has its own column, as in "0.06,44,United Kingdom,6,30". The longest durations come first,
        # because a minimum is at least as long as the increment, and a column of ones may be a flag.
        columns = list(filter(self._may_have_increments, self._unclaimed(_is_usual_seconds)))
        columns.sort(key=self._total_seconds, reverse=True)
        # The slice keeps at most one field per column, counting from the end. So if both fields are missing, two
        # columns are the minimum and the increment, and a single one is the increment.
        chosen = dict(zip(missing[-len(columns) :], columns, strict=False))
        self.candidates |= {field: [column] for field, column in chosen.items()}
        if len(chosen) == 1:
            ((field, column),) = chosen.items()
            other = {field: NO_COLUMN} | ({"minimum": self._names[column]} if len(missing) == 2 else {})
            self._doubt(column, f"is the billing {field}", other)

    def _choose_date(self) -> None:
        """Take an unclaimed column of dates for the effective date if prefixes repeat, or rows announce changes."""
        if not self._is_undecided("valid_from"):
            return
        columns = self._unclaimed(_DATE.fullmatch)
        prefixes = self._cells[self.candidates["prefix"][0]]
        has_repeats = "country" not in self.candidates and len(set(prefixes)) < len(prefixes)
        if columns and (has_repeats or (len(columns) == 1 and "old_rate" in self.candidates)):
            self.candidates["valid_from"] = columns[:1]
        elif columns:
            self._doubt(columns[0], "is not an effective date", {"valid_from": self._names[columns[0]]})

    def _choose_time(self) -> None:
        """Take times of day beside a column of dates for their time, whatever their name, as in ``Date,At``."""
        for date, time in (("valid_from", "from_time"), ("valid_to", "to_time")):
            if date in self.candidates and self._is_undecided(time):
                beside = self.candidates[date][0] + 1
                if beside in self._unclaimed(_CLOCK.match):
                    self.candidates[time] = [beside]
        # "Zone" usually names a destination, but not after a date and with cells such as EST.
        last = self.candidates.get("from_time") or self.candidates.get("valid_from")
        if last and self._is_undecided("timezone") and last[0] + 1 < len(self._names):
            beside = last[0] + 1
            if self._share(beside, _ZONE_CELL.fullmatch) >= FITTING_SHARE:
                self._keep("destination", lambda column: column != beside)
                self.candidates["timezone"] = [beside]

    def _doubt(self, column: int, assumed: str, other: Mapping[str, str]) -> None:
        """Record a doubt about a column. The first field in ``other`` is the one whose choice is in doubt."""
        name = self._names[column]
        self.doubted.add(column)
        field = next(iter(other))
        confirm = {field: self._names[self.candidates[field][0]] if field in self.candidates else NO_COLUMN}
        reading = f"{name if is_unnamed(name) else f'column {name}'} {assumed}"
        is_unused = name in other.values() and name not in confirm.values()
        self.doubts.append(ColumnDoubt(reading, other, confirm, name if is_unused else ""))


def _digits(cell: str) -> str:
    """Return the digits of a code, without a leading 00 or the ".0" that a spreadsheet adds."""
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


def _has_several_durations(cell: str) -> bool:
    return len(parse_durations(cell) or ()) > 1


def _is_usual_seconds(cell: str) -> bool:
    """Return whether a cell looks like an increment, such as "60" or "30/6". A time such as "12:06" does not."""
    seconds = parse_durations(cell)
    if not seconds or _DATE.fullmatch(cell) or _CLOCK_TIME.fullmatch(cell):
        return False
    minimum_covers_step = len(seconds) == 1 or seconds[-2] >= seconds[-1]
    return USUAL_SECONDS.issuperset(seconds) and minimum_covers_step
