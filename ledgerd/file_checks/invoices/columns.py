"""Chooses the columns of a table on an invoice by their names, their cells, and how they agree with each other.

Minutes times rate gives the amount, net plus tax gives gross, and a prefix begins with the code of the country that is
named beside it. Which column has the minutes, and in which unit, may stay open: the calls then decide.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from functools import cache, partial
from itertools import pairwise, permutations, product
from statistics import median
from typing import Final, NamedTuple

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledgerd.base.tables.amounts import CURRENCY, CURRENCY_SIGNS, detect_decimal_separator, read_amount, read_amounts
from ledgerd.base.tables.column_names import find_columns, normalize_column_name, split_column_name
from ledgerd.base.tables.durations import parse_duration_ms
from ledgerd.file_checks.invoices.billing_period import find_dates
from ledgerd.file_checks.invoices.column_names import INVOICE_COLUMNS
from ledgerd.file_checks.invoices.line_kinds import is_total, mentions_calls
from ledgerd.rating.decks.deck_columns import NO_COLUMN
from ledgerd.rating.decks.destination_names import country_codes_of
from ledgerd.rating.decks.price_list_reader import detect_rate_unit

SAMPLE_ROWS: Final = 200
"""Number of rows, spread over the table, by which columns are recognised."""
AGREEING_SHARE: Final = 0.6
"""Columns agree if they do in this share of the rows; the others may be wrong, which is what the check is for."""
CLOSE_SHARE: Final = 0.05
"""Columns of durations whose totals are this close may both seem to give the amounts."""
NUMBER_COLUMNS_MAX: Final = 8
"""Number of unnamed columns that are tried as minutes, rate and amount."""
UNITS_S: Final = {"minutes": 60, "seconds": 1, "hours": 3_600}

_UNIT_NAMES: Final = {
    "minutes": re.compile(r"min(?:s|ut\w*)?\b|мин|perc\b"),
    "seconds": re.compile(r"\bse[ckg](?:s|o\w*|u\w*)?\b|billsec|\bs$|сек"),
    "hours": re.compile(r"\b(?:hours|hrs|stunden|heures|horas)\b"),
}
_PHONE_NUMBER: Final = re.compile(r"'?\+?[0-9() ]{1,6}(?:[ -]?[0-9]){8,14}")
_PREFIXES: Final = re.compile(r"\+?[0-9][0-9 ,;/|+-]*")
_TIME_OF_DAY: Final = re.compile(r"(?:[01]?[0-9]|2[0-3]):[0-5][0-9](?::[0-5][0-9])?(?: ?[AaPp][Mm])?")
_DURATION: Final = re.compile(r"dur|dauer|min|sec|talk|bill|charg|length|total")
_ACTUAL: Final = re.compile(r"\b(?:actual|real|raw|talk|used|conversation|effective|reel\w*|tats\w*)\b")
_BILLED: Final = re.compile(r"\b(?:bill|charg|rated|round|factur|fattur|abgerech|berech|verrech|tarif|getakt)")
_QUANTITY: Final = re.compile(r"\b(?:quantit\w*|qty|menge|anzahl|cantidad|aantal|units|count)\b")
_COST: Final = re.compile(r"^(?!.*\b(?:per|unit|min)).*\b(?:cost|charge)")
_TIME_BAND: Final = re.compile(r"peak|\bday|evening|night|weekend")
_BAND_WORDS: Final = re.compile(r"(?:off ?)?peak|\bday(?:time)?|evening|night|weekend")
_FEES: Final = re.compile(r"set[ -]?up|connect|flagfall|verbindungs(?:geb|entg)|tablissement|scatt", re.IGNORECASE)
_OPERATOR: Final = re.compile(r"(\+| - )")
_WITH_TAX: Final = re.compile(r"\b(?:in[ck]l?\w*(?: (?:vat|tax|gst|mwst|ust|btw|iva)|$)|gross|brutto|ttc)")
_NOT_NET: Final = re.compile(r"\b(?:in[ck]l\w*|gross|brutto\w*|ttc)\b")


class MinutesReading(NamedTuple):
    """The durations of a table, read from one of its columns in one unit."""

    column: int
    unit: str
    seconds: Sequence[Decimal | None]
    """For each row."""
    step_s: Decimal
    """The precision of the figures."""
    is_certain: bool
    """The name, the cells or the rates show that these are durations in this unit."""


class InvoiceColumns:
    """The columns of a table.

    Attributes:
        chosen: the column of each field, such as ``amount``, except for the minutes.
        minutes: the possible readings of the durations, the most likely first.
        labels: the other columns with words, which may name a line's country or kind.
        rival_amounts: other columns that may have the amounts.
        added_amounts: columns that belong to the amount: other time bands, connection fees, or what the user named.
        deducted_amounts: columns that the user subtracts from the amount.
        is_product: the amounts were chosen because they are minutes times rate.
        rate_factor: converts the rates to whole units of the currency per minute.
    """

    def __init__(
        self, names: Sequence[str], rows: Sequence[Sequence[str]], given: Mapping[str, str], where: str
    ) -> None:
        """Choose the columns. given: those that the user named. Raises ConfigError if there are no amounts."""
        self.names = names
        self._rows = rows
        self._given = given
        named = {field: name for field, name in given.items() if name.lower() != NO_COLUMN}
        terms = _split_sum(named.get("amount", ""), names)
        named |= {"amount": terms[0][0]} if terms else {}
        find = partial(
            find_columns, names, INVOICE_COLUMNS, where=where, hint=Text("Check ", Setting("invoice_columns"))
        )
        further = [(find({"amount": name})["amount"][0], sign) for name, sign in terms[1:]]
        self.added_amounts = [column for column, sign in further if sign > 0]
        self.deducted_amounts = [column for column, sign in further if sign < 0]
        self._named = find(named)
        self._named |= {field: [] for field in given.keys() - named.keys()}
        items = [at for at, row in enumerate(rows) if sum(map(bool, row)) > 1 and not any(map(is_total, row))]
        self._sample = (items or list(range(len(rows))))[:: len(items) // SAMPLE_ROWS + 1]
        self.chosen = {field: self._named[field][0] for field in named if field != "talk"}
        self.numbers = cache(self._read_numbers)
        self.rate_factor = Decimal(1)
        self.rival_amounts = list[int]()
        self.is_product = False
        self._minutes_if_no_calls: list[MinutesReading] = []
        self._choose_texts()
        self._choose_prefix()
        self.minutes = self._choose_figures()
        if "amount" not in self.chosen:
            hint = Text("Specify it with ", Setting("invoice_columns", key="amount"))
            raise InputError("no amount column found", where=where, actual=", ".join(filter(None, names)), hint=hint)
        self._add_band_amounts()
        self.labels = self._free(_has_words)

    def amounts(self) -> list[Decimal | None]:
        """Return the amount of each row."""
        columns = [self.numbers(column) for column in (self.chosen["amount"], *self.added_amounts)]
        columns += [[value and -value for value in self.numbers(column)] for column in self.deducted_amounts]
        rows = ([value for value in row if value is not None] for row in zip(*columns, strict=True))
        return [sum(values, Decimal(0)) if values else None for values in rows]

    def amount_terms(self) -> list[tuple[str, int]]:
        """Return the names of the columns that make up the amounts, each with its sign."""
        added = [(self.names[column], 1) for column in (self.chosen["amount"], *self.added_amounts)]
        return added + [(self.names[column], -1) for column in self.deducted_amounts]

    def unused_amounts(self) -> list[int]:
        """Return the columns that look like money and are not read; none if the user has named the amounts."""
        return [
            column
            for column in (() if "amount" in self._given else self._free())
            if self._is_numeric(column)
            and self._share(column, re.compile(r"[.,][0-9]{1,2}\b|[.,][0-9]{4}|\b0[.,][0-9]|[€$£]").search)
            and (self.is_named("amount", column) or not any(column in named for named in self._named.values()))
        ]

    def find_gross_amounts(self) -> int | None:
        """Return the column whose name and figures show the amounts with tax, if there is one."""
        named = (column for column in self._free() if _WITH_TAX.search(split_column_name(self.names[column])))
        return next((column for column in named if self._has_tax(self.chosen["amount"], column)), None)

    def has_figures(self, column: int) -> bool:
        """Return whether the items have amounts, counts or durations in a column."""
        return self._is_numeric(column) or any(reading.column == column for reading in self.minutes)

    # -- cells ---------------------------------------------------------------------------------------------------------

    def _cells(self, column: int) -> list[str]:
        return [self._rows[at][column] for at in self._sample if self._rows[at][column].strip("-\u2013")]

    def _share(self, column: int, fits: Callable[[str], object]) -> float:
        cells = self._cells(column)
        return sum(map(bool, map(fits, cells))) / len(cells) if cells else 0.0

    def _read_numbers(self, column: int) -> list[Decimal | None]:
        """Return the number in each row of a column."""
        cells = [row[column] for row in self._rows]
        separator = detect_decimal_separator(cells)
        if not any(re.search(r"[.,](?![0-9]{3}(?![0-9]))", cell) for cell in cells):
            # 1,234 alone is ambiguous, and the other columns show the convention.
            figures = [
                cell for at in self._sample for cell in self._rows[at] if re.search(r"[0-9][.,][0-9]{2}\W*$", cell)
            ]
            figures = [cell for cell in figures if not find_dates(cell)]
            separator = detect_decimal_separator(figures) if figures else separator
        return read_amounts(cells, separator)

    def _values(self, column: int) -> list[Decimal]:
        return [value for at in self._sample if (value := self.numbers(column)[at]) is not None]

    def _is_numeric(self, column: int) -> bool:
        if self.names[column].endswith("%") and column not in self._named.get("amount", ()):
            return False
        # A label such as "VAT 20 %" may stand among the amounts.
        is_percentage = self._share(column, lambda cell: "%" in cell) > 1 / 2
        return len(self._values(column)) > len(self._cells(column)) / 2 and not is_percentage

    def _free(self, fits: Callable[[str], object] = bool) -> list[int]:
        """Return the columns that no field has, and most of whose cells fit."""
        taken = {*self.chosen.values(), *(self._named["talk"] if "talk" in self._given else ())}
        taken |= {*self.added_amounts, *self.deducted_amounts}
        return [
            column for column in range(len(self.names)) if column not in taken and self._share(column, fits) > 1 / 2
        ]

    def _keys(self, fits: Callable[[str], object]) -> list[int]:
        """Return the free columns whose cells fit, apart from the names of other charges that stand among them."""
        return [
            column
            for column in self._free(lambda cell: fits(cell) or _has_words(cell))
            if self._share(column, fits) > 1 / 4
        ]

    def _candidates(self, field: str, free: Sequence[int]) -> list[int]:
        """Return those of the columns ``free`` whose name suggests a field."""
        return [column for column in self._named.get(field, ()) if column in free]

    def _choose(self, field: str, columns: Sequence[int]) -> None:
        if columns and field not in self._given:
            self.chosen.setdefault(field, columns[0])

    # -- words, dates and prefixes -------------------------------------------------------------------------------------

    def _choose_texts(self) -> None:
        self._choose("currency", self._free(lambda cell: CURRENCY.fullmatch(cell) or cell in CURRENCY_SIGNS))
        dates = self._keys(_is_date)
        dates = [column for column in dates if not re.search("invoice|due|issue|rechnung", self.names[column].lower())]
        self._choose("valid_to", self._candidates("valid_to", dates))
        self._choose(
            "valid_from", self._candidates("valid_from", dates) or [c for c in dates if c not in self.chosen.values()]
        )
        self._choose("valid_to", [column for column in dates if column == self.chosen.get("valid_from", -2) + 1])
        numbers = [
            column for column in self._keys(_PHONE_NUMBER.fullmatch) if column not in self._named.get("talk", ())
        ]
        parties = [*self._candidates("number", self._keys(str.isdecimal)), *numbers]
        self._choose("number", [column for column in parties if len(set(self._cells(column))) > 1])
        words = self._free(_has_words)
        named = self._candidates("destination", words)
        if not any(self._share(column, country_codes_of) for column in named):
            named = [column for column in words if self._share(column, country_codes_of) > 1 / 2] or named or words
        self._choose("destination", sorted(named, key=lambda column: -len(set(self._cells(column)))))

    def _choose_prefix(self) -> None:
        free = self._keys(_PREFIXES.fullmatch)
        named = self._candidates("prefix", free)
        rows = [self._rows[at] for at in self._sample]
        codes = [tuple(code for cell in row if _has_words(cell) for code in country_codes_of(cell)) for row in rows]
        known = [(row, code) for row, code in zip(rows, codes, strict=True) if code]
        for column in (*named, *free):
            agreeing = sum(row[column].lstrip("+0").startswith(code) for row, code in known)
            is_alone = column == 0 and self.chosen.keys().isdisjoint({"destination", "number", "valid_from"})
            is_unclaimed = not any(column in columns for columns in self._named.values())
            if (
                known
                and agreeing >= AGREEING_SHARE * len(known)
                and (column in named or (is_unclaimed and len({code for _, code in known}) > 1))
            ) or (not known and (column in named or (is_alone and is_unclaimed and not self._is_counter(column)))):
                self._choose("prefix", [column])

    def _is_counter(self, column: int) -> bool:
        values = self._values(column)
        return (
            len(values) > 1
            and values[0] <= 1
            and all(b > a for a, b in pairwise(values))
            and values[-1] <= len(self._rows)
        )

    # -- amounts, rates and minutes ------------------------------------------------------------------------------------

    def _choose_figures(self) -> list[MinutesReading]:
        """Choose the amount, the rate and the number of calls, and return the possible readings of the minutes."""
        numeric = [column for column in self._free() if self._is_numeric(column)]
        claimed = {
            column for field in ("amount", "rate", "talk", "calls", "prefix") for column in self._named.get(field, ())
        }
        unnamed = [column for column in numeric if column not in claimed and not self._is_counter(column)]
        unnamed = unnamed[-NUMBER_COLUMNS_MAX:]
        # "Total (dur.)" is named like an amount, but its cells are durations.
        clocks = [c for c in self._free(_clock_seconds) if not self.is_named("talk", c) and c not in numeric]
        named_talks = [column for column in self._named.get("talk", ()) if column not in self.chosen.values()]
        talks = named_talks if "talk" in self._given else [*named_talks, *clocks, *unnamed]
        readings = [reading for column in talks for reading in self._read_minutes(column)]
        durations = [reading for reading in readings if not self._is_time_of_day(reading.column)]
        readings = self._add_time_bands(durations if durations and "talk" not in self._given else readings)
        amounts = self._amount_candidates(numeric, unnamed)
        rates = [self.chosen["rate"]] if "rate" in self.chosen else [*self._candidates("rate", numeric), *unnamed]
        # "Usage" may be the charge for the minutes, and not the minutes.
        usage = [c for c in named_talks if c in numeric and "usage" in self.names[c].lower()]
        products = amounts if "amount" in self._given else [*amounts, *usage]
        confirmed = self._find_product(products, [] if self._named.get("rate") == [] else rates, readings)
        self._choose("amount", amounts)
        # "Peak cost" is a rate only if it gives the amount.
        unconfirmed = [
            c for c in self._candidates("rate", numeric) if not _COST.search(split_column_name(self.names[c]))
        ]
        self._choose("rate", [column for column in unconfirmed if column != self.chosen.get("amount")])
        if confirmed is None and "rate" in self.chosen:
            self.rate_factor = self._rate_factors(self.chosen["rate"])[0]
        whole = [
            c
            for c in numeric
            if all(value == int(value) for value in self._values(c)) and c not in self.chosen.values()
        ]
        whole = [column for column in whole if not (confirmed and column == confirmed.column)]
        others = [
            column
            for column in whole
            if column in unnamed and any(r.column != column for r in readings if r.column not in self.chosen.values())
        ]
        self._choose(
            "calls", self._candidates("calls", whole) or [c for c in others if _decimals(self._values(c)) <= 0]
        )
        self._minutes_if_no_calls = [r for r in readings if r.column == self.chosen.get("calls") and not confirmed]
        readings = [reading for reading in readings if reading.column not in self.chosen.values()]
        if confirmed is None and "amount" not in self._given:
            self.rival_amounts = [column for column in amounts[1:3] if self._is_rival_amount(column)]
        elif confirmed and "amount" not in self._given:
            self._consider_later_amounts(numeric, confirmed)
        return [confirmed._replace(is_certain=True)] if confirmed else self._sort_minutes(readings)

    def _is_time_of_day(self, column: int) -> bool:
        """Return whether a column has the times that belong to the dates on its left."""
        is_after_date = column - 1 in {self.chosen.get("valid_from"), self.chosen.get("valid_to")}
        is_named_so = _DURATION.search(split_column_name(self.names[column]))
        return is_after_date and not is_named_so and self._share(column, _TIME_OF_DAY.fullmatch) == 1

    def _consider_later_amounts(self, numeric: Sequence[int], minutes: MinutesReading) -> None:
        """Deal with the amounts to the right of minutes times rate: connection fees, or the amount after a discount."""
        later = [c for c in numeric if c > self.chosen["amount"] and c != minutes.column and self._is_rival_amount(c)]
        fees = [column for column in later if _FEES.search(self.names[column]) and self._grows_with_calls(column)]
        self.added_amounts = fees[:1]
        self.is_product = True
        self.rival_amounts = [
            column
            for column in self._candidates("amount", later)[:2]
            if column not in fees and not (fees and self._is_sum(self.chosen["amount"], fees[0], column))
        ]

    def _grows_with_calls(self, column: int) -> bool:
        """Return whether a column has the fees of all calls of a line, and not the fee of one."""
        if "calls" not in self.chosen:
            return False
        pairs = [(self.numbers(column)[at], self.numbers(self.chosen["calls"])[at]) for at in self._sample]
        each = {fee / calls for fee, calls in pairs if fee and calls}
        return len(each) < len({fee for fee, calls in pairs if fee and calls})

    def _amount_candidates(self, numeric: Sequence[int], unnamed: Sequence[int]) -> list[int]:
        """Return the columns that may have the amounts without tax, the most likely first."""
        if "amount" in self.chosen:
            return [self.chosen["amount"]]
        if named := self._candidates("amount", numeric):
            rates = self._named.get("rate", ())
            # "Price" may be a rate; an unnamed column to its right is then the amount.
            later = [column for column in unnamed if named[0] in rates and column > named[0]]
            return sorted([*named, *later], key=lambda column: bool(_FEES.search(self.names[column])))
        decimals = [c for c in reversed(unnamed) if self._share(c, re.compile(r"[.,][0-9]").search)] or unnamed[::-1]
        taxed = {
            column
            for net, tax, gross in permutations(decimals, 3)
            if net < tax and self._is_sum(net, tax, gross)
            for column in (tax, gross)
        }
        taxed |= {gross for net, gross in permutations(decimals, 2) if self._has_tax(net, gross)}
        return [column for column in decimals if column not in taxed]

    def _agree(self, columns: Sequence[Sequence[Decimal | None]], holds: Callable[..., bool]) -> bool:
        """Return whether a relation holds in most rows that have a figure in all of the columns."""
        rows = [values for at in self._sample if all(values := [column[at] for column in columns])]
        return bool(rows) and sum(holds(*values) for values in rows) >= AGREEING_SHARE * len(rows)

    def _is_sum(self, *columns: int) -> bool:
        return self._agree(
            [self.numbers(column) for column in columns], lambda a, b, c: abs(a + b - c) <= Decimal("0.011")
        )

    def _has_tax(self, net: int, gross: int) -> bool:
        """Return whether a column is the one to its left with a percentage added."""
        ratio = sum(self._values(gross), Decimal(0)) / (sum(self._values(net)) or 1)
        columns = [self.numbers(net), self.numbers(gross)]
        return (
            net < gross
            and 1.02 < ratio < 1.3
            and self._agree(columns, lambda a, b: abs(a * ratio - b) < Decimal("0.015"))
        )

    def _is_rival_amount(self, column: int) -> bool:
        amount = self.chosen["amount"]
        if (
            column in self.chosen.values()
            or self._values(column) == self._values(amount)
            or self._has_tax(amount, column)
        ):
            return False
        name = split_column_name(self.names[column])
        return (
            not re.search(r"vat|tax|mwst|tva|iva|btw", name)
            and not _NOT_NET.search(name)
            and "total" not in self.names[amount].lower()
        )

    def _rate_factors(self, column: int) -> list[Decimal]:
        unit = detect_rate_unit(self.names[column], self._cells(column))
        stated = Decimal(60) / (unit.seconds or 60) / (100 if unit.is_in_cents else 1)
        return [stated] if stated != 1 else [stated, Decimal("0.01")]

    def _find_product(
        self, amounts: Sequence[int], rates: Sequence[int], readings: Sequence[MinutesReading]
    ) -> MinutesReading | None:
        """Choose the amount and the rate if they agree with some minutes, and return these minutes."""
        # Actual minutes that are nearly the billed ones give the amounts nearly as well.
        ordered = sorted(
            self._sort_minutes(readings), key=lambda one: self.find_rounded_up(one, readings, CLOSE_SHARE) is not None
        )
        for amount, rate, reading in product(amounts, rates, ordered):
            if len({amount, rate, reading.column}) < 3 or self._is_swapped(rate, reading):
                continue
            for factor in self._rate_factors(rate):
                scale = factor / 60 * self.amount_divisor(amount)
                columns = [reading.seconds, self.numbers(rate), self.numbers(amount)]
                total = sum((s * r * scale for s, r in zip(*columns[:2], strict=True) if s and r), Decimal(0))
                if total > Decimal("0.05") and self._agree(
                    columns,
                    lambda s, r, a, scale=scale: abs(abs(s * r * scale) - abs(a)) <= abs(a) / 100 + Decimal("0.006"),
                ):
                    self.chosen |= {"amount": amount, "rate": rate}
                    self.rate_factor = factor
                    return reading
        return None

    def _is_swapped(self, rate: int, reading: MinutesReading) -> bool:
        """Return whether two unnamed columns are taken the wrong way round: a rate is smaller, or has more decimals."""
        if (
            rate in self._named.get("rate", ())
            or reading.column in self._named.get("talk", ())
            or not self._is_numeric(reading.column)
        ):
            return False
        rates = self._values(rate)
        minutes = self._values(reading.column)
        return (-_decimals(rates), median(rates)) > (-_decimals(minutes), median(minutes))

    def amount_divisor(self, column: int) -> int:
        """Return 100 if a column's amounts are in cents, otherwise 1."""
        return 100 if detect_rate_unit(self.names[column], self._cells(column)).is_in_cents else 1

    def _read_minutes(self, column: int) -> Iterator[MinutesReading]:
        cells = [row[column] for row in self._rows]
        name = split_column_name(self.names[column])
        if self._share(column, _clock_seconds) > 1 / 2 and not self._share(
            column, re.compile(r"[0-9][.,][0-9]+ ?[^\W\d]").search
        ):
            seconds = [_clock_seconds(cell) for cell in cells]
            is_short = all(cell.count(":") == 1 for cell in self._cells(column))
            yield MinutesReading(
                column,
                "minutes:seconds" if is_short else "hours:minutes:seconds",
                seconds,
                Decimal(60 if not any(":" in cell or "s" in cell for cell in cells) else 1),
                not is_short,
            )
            if is_short:
                yield MinutesReading(
                    column, "hours:minutes", [s and s * 60 for s in seconds], Decimal(60), is_certain=False
                )
        elif self._is_numeric(column):
            text = f"{name} {self._cells(column)[0].lower().lstrip('0123456789., ')}".strip()
            stated = [unit for unit, pattern in _UNIT_NAMES.items() if pattern.search(text)][:1]
            step = Decimal(1).scaleb(-max(_decimals(self._values(column)), 0))
            for unit in stated or UNITS_S:
                seconds = [value and value * UNITS_S[unit] for value in self.numbers(column)]
                yield MinutesReading(column, unit, seconds, max(step * UNITS_S[unit], Decimal(1)), bool(stated))

    def _add_time_bands(self, readings: list[MinutesReading]) -> list[MinutesReading]:
        """Return the readings, with the sums in place of separate columns for peak and off-peak hours."""
        bands = [
            one
            for one in readings
            if _TIME_BAND.search(self.names[one.column].lower()) and self.is_named("talk", one.column)
        ]
        if len({band.column for band in bands}) < 2:
            return readings
        sums = []
        for first in (band for band in bands if band.column == bands[0].column):
            rows = zip(*(band.seconds for band in bands if band.unit == first.unit), strict=True)
            seconds = [sum(filter(None, row), Decimal(0)) or None for row in rows]
            sums.append(
                first._replace(
                    seconds=seconds, step_s=2 * first.step_s, unit=f"{first.unit}, summed over all time bands"
                )
            )
        return [*(reading for reading in readings if reading not in bands), *sums]

    def _add_band_amounts(self) -> None:
        """Add the amounts of the other time bands if the chosen column has only one, as ``Peak charge`` does."""

        def without_band(column: int) -> list[str]:
            return _BAND_WORDS.sub("", split_column_name(self.names[column])).split()

        amount = self.chosen["amount"]
        if "amount" in self._given or not _TIME_BAND.search(self.names[amount].lower()):
            return
        self.added_amounts = [
            column
            for column in self._free()
            if _TIME_BAND.search(self.names[column].lower()) and without_band(column) == without_band(amount)
        ]
        if self.added_amounts:
            self.rival_amounts = [column for column in self.rival_amounts if column not in self.added_amounts]
            self.chosen.pop("rate", None)
            if "calls" in self.chosen and _TIME_BAND.search(self.names[self.chosen["calls"]].lower()):
                del self.chosen["calls"]

    def _sort_minutes(self, readings: Sequence[MinutesReading]) -> list[MinutesReading]:
        """Return the readings with the billed durations first, and without the actual ones if both are named."""
        names = {reading.column: split_column_name(self.names[reading.column]) for reading in readings}
        if billed := [
            reading
            for reading in readings
            if _BILLED.search(names[reading.column]) and reading.column in self._named.get("talk", ())
        ]:
            return billed
        # Beside figures that are evidently durations, whole numbers under an unknown name are counts.
        if any(reading.is_certain for reading in readings):
            readings = sorted(readings, key=self._may_be_count)
        return sorted(readings, key=lambda reading: bool(_ACTUAL.search(names[reading.column])))

    def _may_be_count(self, reading: MinutesReading) -> bool:
        is_whole = self._is_numeric(reading.column) and _decimals(self._values(reading.column)) <= 0
        return is_whole and not reading.is_certain and not self.is_named("talk", reading.column)

    def drop_calls(self) -> None:
        """Stop reading a column as numbers of calls; it may then have the durations."""
        del self.chosen["calls"]
        self.minutes += self._minutes_if_no_calls

    def find_rounded_up(
        self, actual: MinutesReading, readings: Sequence[MinutesReading], share: float
    ) -> MinutesReading | None:
        """Return a reading whose durations are never shorter than ``actual``, and at most a share longer in total."""
        for other in readings:
            rows = [(a, b) for at in self._sample if (a := actual.seconds[at]) and (b := other.seconds[at])]
            excess = float(sum(b - a for a, b in rows))
            total = float(sum(a for a, _ in rows))
            if other.unit == actual.unit and all(abs(b) >= abs(a) for a, b in rows) and 0 < excess <= share * total:
                return other
        return None

    def is_quantity(self, column: int) -> bool:
        """Return whether a column may count anything: minutes in one line, messages or numbers in the next."""
        return not any(
            reading.column == column and _UNIT_NAMES["minutes"].search(self.names[column].lower())
            for reading in self.minutes
        ) and (
            bool(_QUANTITY.search(split_column_name(self.names[column]))) or column not in self._named.get("talk", ())
        )

    def is_named(self, field: str, column: int) -> bool:
        """Return whether the name of a column suggests a field."""
        return column in self._named.get(field, ())

    @property
    def includes_tax(self) -> bool:
        """Return whether the name of the amounts says that they include tax."""
        return bool(_NOT_NET.search(split_column_name(self.names[self.chosen["amount"]])))


def join_names(terms: Sequence[tuple[str, int]]) -> str:
    """Return the names of columns, each with its sign, as ``--invoice-columns amount=`` takes their sum."""
    return "".join(f"{'+' if sign > 0 else ' - '}{_OPERATOR.sub(' ', name)}" for name, sign in terms)[1:]


def _split_sum(text: str, names: Sequence[str]) -> list[tuple[str, int]]:
    """Return the names and signs in a sum such as ``Usage+Fees - Discount``; none if the text names one column."""
    if not text or normalize_column_name(text) in map(normalize_column_name, names):
        return []
    parts = ["+", *_OPERATOR.split(text)]
    return [(name, 1 if sign == "+" else -1) for sign, name in zip(parts[::2], parts[1::2], strict=True)]


def _is_date(cell: str) -> bool:
    """Return whether a cell has a date or a period, and no description."""
    dates = find_dates(cell) if len(cell) < 60 else ()
    return (
        bool(dates)
        and len(dates[0].label) <= len("wednesday, ")
        and not mentions_calls(cell)
        and not country_codes_of(cell)
    )


def _has_words(cell: str) -> bool:
    return sum(map(str.isalpha, cell)) > 1 and read_amount(cell, ".") is None and _clock_seconds(cell) is None


def _clock_seconds(cell: str) -> Decimal | None:
    """Return the seconds in a duration with colons or units, such as ``12:34:56`` or ``5m 3s``."""
    if not re.search(r"[0-9]:[0-9]|[0-9] ?[hms]", cell):
        return None
    milliseconds = parse_duration_ms(re.sub(r"(?<=[0-9]),(?=[0-9]{3}:)", "", cell.lstrip("-")), is_clock=True)
    return None if milliseconds is None else Decimal(-milliseconds if cell.startswith("-") else milliseconds) / 1000


def _decimals(values: Sequence[Decimal]) -> int:
    return max((-int(value.as_tuple().exponent) for value in values), default=0)
