"""Decides which column of a table on a supplier's invoice has the amounts, the minutes, the destinations and so on.

Names are not enough: a header may be missing or in any language, and ``Price`` may be a rate or an amount. So columns
are also judged by their cells, and by how they agree with each other. ``InvoiceTable`` then reads the rows.

Terms:

- A *column* is named by its index. A *field* is what it can mean: ``amount`` (what a line charges), ``rate`` (the price
  of a minute), ``talk`` (the duration), ``calls`` (their number), ``destination`` (Germany Mobile), ``prefix`` (the
  first digits of that destination's numbers, 4917), ``number``, ``currency``, ``valid_from`` or ``valid_to``.
- A field is *given* if the user has chosen its column. A column is *named* if it is given or its header suggests a
  field, and *free* while no field has it.
- A *reading* is one column taken as durations in one unit. ``10:00`` has two: ten minutes, and ten hours.
- *Actual* minutes are how long the calls lasted. *Billed* minutes are their sum after each call was rounded up.
- A *time band* is a part of the week with its own rate, such as peak hours.

The constructor takes these steps, each among the columns that are still free:

1. ``_apply_names`` assigns the given columns, and looks up the other headers.
2. ``_choose_texts`` finds the currency, the dates, the telephone number and the destination.
3. ``_choose_prefix`` finds digits that begin with the code of the country beside them.
4. ``_choose_figures`` looks for minutes times rate equal to an amount. Failing that, it goes by name and position.
5. ``_add_band_amounts`` adds the amounts of other time bands.

Example, from an invoice without a header::

    1;Germany;4,50;0,30;0:15:00
    2;France;8,20;0,40;0:20:30

Column 0 only counts the rows, and column 1 names countries. 15 minutes at 0.30 cost 4.50, so column 2 has the amounts,
column 3 the rates and column 4 the durations.

Invariants:

- There is a column of amounts, or the constructor raises. Every other field is optional.
- Arithmetic has to hold only in most rows, because the check exists to find the supplier's mistakes.
- Only the invoice is consulted. If several readings remain in ``minutes``, ``LineCheck`` decides by the calls.

Tests:

- tests/ledgerd/file_checks/invoices/test_invoice_file.py has small layouts, including the example.
- tests/ledgerd/file_checks/invoices/test_misleading_layouts.py has time bands, fees and discounts.
- tests/ledgerd/file_checks/invoices/test_generated_invoices.py combines conventions at random.
"""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from functools import cache, partial
from itertools import chain, pairwise, permutations, product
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
from ledgerd.rating.decks.price_marks import ColumnMarks, detect_rate_unit

SAMPLE_ROWS: Final = 200
"""Number of rows, spread over the table, by which columns are recognised."""
AGREEING_SHARE: Final = 0.6
"""Columns agree if they do in this share of the rows; the others may be wrong, which is what the check is for."""
CLOSE_SHARE: Final = 0.05
"""Columns of durations whose totals are this close may both seem to give the amounts."""
NUMBER_COLUMNS_MAX: Final = 8
"""Number of unnamed columns that are tried as minutes, rate and amount."""
UNITS_S: Final = {"minutes": 60, "seconds": 1, "hours": 3_600}
"""The number of seconds in each unit, in the order in which the units are tried."""
SUM_TOLERANCE: Final = Decimal("0.011")
"""Two rounded amounts may differ from their rounded sum by a cent."""

_UNIT_NAMES: Final = {
    "minutes": re.compile(r"min(?:s|ut\w*)?\b|мин|perc\b"),
    "seconds": re.compile(r"\bse[ckg](?:s|o\w*|u\w*)?\b|billsec|\bs$|сек"),
    "hours": re.compile(r"\b(?:hours?|hrs?|std|stunden|heures|horas)\b"),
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
_MONEY: Final = re.compile(r"[.,][0-9]{1,2}\b|[.,][0-9]{4}|\b0[.,][0-9]|[€$£]")
"""Matches a currency sign, or decimals that cannot be a group of thousands."""
_DECIMALS: Final = re.compile(r"[.,][0-9]")
_DECIMALS_WITH_UNIT: Final = re.compile(r"[0-9][.,][0-9]+ ?[^\W\d]")
_ENDS_IN_CENTS: Final = re.compile(r"[0-9][.,][0-9]{2}\W*$")


class AmountTerm(NamedTuple):
    """A column that is part of a line's amount, as in ``Usage+Fees - Discount``."""

    name: str
    sign: int
    """This is 1 if the column is added, and -1 if it is subtracted."""


class MinutesReading(NamedTuple):
    """The durations of a table, read from one of its columns in one unit."""

    column: int
    unit: str
    seconds: Sequence[Decimal | None]
    """The duration in each row of the table, or None where the cell has none."""
    step_s: Decimal
    """The precision of the figures in seconds: 6 for minutes with one decimal."""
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
        """Choose the columns. Raises InputError if there are no amounts.

        Args:
            names: the header of each column.
            rows: the cells, with one for each column in every row.
            given: the header that the user chose for a field, or ``NO_COLUMN`` to leave the field unread.
            where: the invoice's name, for errors.
        """
        self.names = names
        self._rows = rows
        self._given = given
        self._apply_names(where)

        items = [at for at, row in enumerate(rows) if sum(map(bool, row)) > 1 and not any(map(is_total, row))]
        self._sample = (items or list(range(len(rows))))[:: len(items) // SAMPLE_ROWS + 1]
        """The indexes of the rows by which columns are judged. Headings and totals are left out if possible."""
        self.numbers = cache(self._read_numbers)
        self.rate_factor = Decimal(1)
        self.rival_amounts = list[int]()
        self.is_product = False
        self._minutes_if_no_calls: list[MinutesReading] = []
        """The readings of the column that was taken for the number of calls, which ``drop_calls`` restores."""

        self._choose_texts()
        self._choose_prefix()
        self.minutes = self._choose_figures()
        if "amount" not in self.chosen:
            hint = Text("Specify it with ", Setting("invoice_columns", key="amount"))
            raise InputError("no amount column found", where=where, actual=", ".join(filter(None, names)), hint=hint)
        self._add_band_amounts()
        self.labels = self._free(_has_words)

    def _apply_names(self, where: str) -> None:
        """Assign the columns that the user gave, and note which fields the other headers suggest."""
        hint = Text("Check ", Setting("invoice_columns"))
        find = partial(find_columns, self.names, INVOICE_COLUMNS, where=where, hint=hint)
        headers = {field: name for field, name in self._given.items() if name.lower() != NO_COLUMN}

        # If the amount is given as a sum, its first term counts as the column of amounts.
        terms = _split_sum(headers.get("amount", ""), self.names)
        if terms:
            headers["amount"] = terms[0].name
        self.added_amounts: list[int] = []
        self.deducted_amounts: list[int] = []
        for term in terms[1:]:
            column = find({"amount": term.name})["amount"][0]
            if term.sign > 0:
                self.added_amounts.append(column)
            else:
                self.deducted_amounts.append(column)

        switched_off = self._given.keys() - headers.keys()
        self._named: dict[str, list[int]] = find(headers) | {field: [] for field in switched_off}
        """The named columns of each field, the most likely first."""
        self.chosen: dict[str, int] = {field: self._named[field][0] for field in headers if field != "talk"}

    def amounts(self) -> list[Decimal | None]:
        """Return the amount of each row, summed over all its terms; None where no term has a figure."""
        columns = [self.money(column) for column in (self.chosen["amount"], *self.added_amounts)]
        for column in self.deducted_amounts:
            negated = [value and -value for value in self.money(column)]
            columns.append(negated)
        amounts = []
        for row in zip(*columns, strict=True):
            figures = [value for value in row if value is not None]
            amounts.append(sum(figures, Decimal(0)) if figures else None)
        return amounts

    def money(self, column: int) -> list[Decimal | None]:
        """Return the amount or rate in each row of a column; None if a cell has none, or states another unit."""
        marks = ColumnMarks.of(self.names[column], self._cells(column))
        cells = (row[column] for row in self._rows)
        numbers = zip(self.numbers(column), cells, strict=True)
        return [None if number is None or marks.has_other_unit(cell) else number for number, cell in numbers]

    def amount_terms(self) -> list[AmountTerm]:
        """Return the columns that make up the amounts."""
        added = [AmountTerm(self.names[column], 1) for column in (self.chosen["amount"], *self.added_amounts)]
        return added + [AmountTerm(self.names[column], -1) for column in self.deducted_amounts]

    def unused_amounts(self) -> list[int]:
        """Return the columns that look like money and are not read, such as ``Origin levy`` beside ``Amount``."""
        if "amount" in self._given:
            return []
        money = [column for column in self._free() if self._is_numeric(column) and self._share(column, _MONEY.search)]
        return [column for column in money if self.is_named("amount", column) or self._is_unnamed(column)]

    def find_gross_amounts(self) -> int | None:
        """Return the column whose name and figures show the amounts with tax, if there is one."""
        named = (column for column in self._free() if _WITH_TAX.search(split_column_name(self.names[column])))
        return next((column for column in named if self._has_tax(self.chosen["amount"], column)), None)

    def has_figures(self, column: int) -> bool:
        """Return whether the items have amounts, counts or durations in a column."""
        return self._is_numeric(column) or any(reading.column == column for reading in self.minutes)

    # -- cells ---------------------------------------------------------------------------------------------------------

    def _cells(self, column: int) -> list[str]:
        """Return a column's cells in the sample, except those that are empty or only a dash."""
        return [self._rows[at][column] for at in self._sample if self._rows[at][column].strip("-\u2013")]

    def _share(self, column: int, fits: Callable[[str], object]) -> float:
        """Return the share of a column's sampled cells that pass a test, from 0 to 1."""
        cells = self._cells(column)
        return sum(map(bool, map(fits, cells))) / len(cells) if cells else 0.0

    def _read_numbers(self, column: int) -> list[Decimal | None]:
        """Return the number in each row of a column."""
        cells = [row[column] for row in self._rows]
        separator = detect_decimal_separator(cells)
        if not any(re.search(r"[.,](?![0-9]{3}(?![0-9]))", cell) for cell in cells):
            # 1,234 alone is ambiguous, and the other columns show the convention.
            sampled_cells = chain.from_iterable(self._rows[at] for at in self._sample)
            figures = [cell for cell in sampled_cells if _ENDS_IN_CENTS.search(cell) and not find_dates(cell)]
            separator = detect_decimal_separator(figures) if figures else separator
        return read_amounts(cells, separator)

    def _values(self, column: int) -> list[Decimal]:
        """Return a column's numbers in the sample."""
        return [value for at in self._sample if (value := self.numbers(column)[at]) is not None]

    def _is_numeric(self, column: int) -> bool:
        """Return whether most cells of a column are numbers, and not percentages."""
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
        """Return the free columns that may say what a line is for, by its date, prefix or telephone number.

        Few cells need to fit, because labels such as ``Number rental`` and ``VAT 20%`` stand in the same column.
        """
        return [
            column
            for column in self._free(lambda cell: fits(cell) or _has_words(cell))
            if self._share(column, fits) > 1 / 4
        ]

    def _is_unnamed(self, column: int) -> bool:
        return not any(column in columns for columns in self._named.values())

    def _unchosen(self, columns: Sequence[int]) -> list[int]:
        return [column for column in columns if column not in self.chosen.values()]

    def _candidates(self, field: str, free: Sequence[int]) -> list[int]:
        """Return those of the columns ``free`` whose name suggests a field."""
        return [column for column in self._named.get(field, ()) if column in free]

    def _choose(self, field: str, columns: Sequence[int]) -> None:
        """Give a field the first of some columns, unless the user or an earlier step has decided it."""
        if columns and field not in self._given:
            self.chosen.setdefault(field, columns[0])

    # -- words, dates and prefixes -------------------------------------------------------------------------------------

    def _choose_texts(self) -> None:
        """Choose the currency, the first and last day, the telephone number and the destination."""
        self._choose("currency", self._free(lambda cell: CURRENCY.fullmatch(cell) or cell in CURRENCY_SIGNS))

        # Only the dates of the calls count. Without names, the first is the start, and its right neighbour the end.
        dates = self._keys(_is_date)
        dates = [column for column in dates if not re.search("invoice|due|issue|rechnung", self.names[column].lower())]
        self._choose("valid_to", self._candidates("valid_to", dates))
        self._choose("valid_from", self._candidates("valid_from", dates) or self._unchosen(dates))
        if "valid_from" in self.chosen:
            self._choose("valid_to", [column for column in dates if column == self.chosen["valid_from"] + 1])

        # A telephone number is of use only if it tells the lines apart.
        numbers = [
            column for column in self._keys(_PHONE_NUMBER.fullmatch) if column not in self._named.get("talk", ())
        ]
        parties = [*self._candidates("number", self._keys(str.isdecimal)), *numbers]
        self._choose("number", [column for column in parties if len(set(self._cells(column))) > 1])

        # Cells that name countries outweigh a header. Of several columns, the most varied is the most specific.
        words = self._free(_has_words)
        named = self._candidates("destination", words)
        if not any(self._share(column, country_codes_of) for column in named):
            named = [column for column in words if self._share(column, country_codes_of) > 1 / 2] or named or words
        self._choose("destination", sorted(named, key=lambda column: -len(set(self._cells(column)))))

    def _choose_prefix(self) -> None:
        """Choose the column of prefixes, whose cells alone look like numbers of calls or of rows."""
        free = self._keys(_PREFIXES.fullmatch)
        named = self._candidates("prefix", free)
        codes_by_row = {at: codes for at in self._sample if (codes := _country_codes_in(self._rows[at]))}
        has_several_countries = len(set(codes_by_row.values())) > 1
        for column in (*named, *free):
            if codes_by_row:
                # 4917 agrees with "Germany Mobile", because Germany's code is 49. One country may agree by chance.
                agreeing = sum(
                    self._rows[at][column].lstrip("+0").startswith(codes) for at, codes in codes_by_row.items()
                )
                if agreeing < AGREEING_SHARE * len(codes_by_row):
                    continue
                is_evident = self._is_unnamed(column) and has_several_countries
            else:
                # If nothing else says what the lines are for, the first column probably does.
                is_only_key = column == 0 and self.chosen.keys().isdisjoint({"destination", "number", "valid_from"})
                is_evident = is_only_key and self._is_unnamed(column) and not self._is_counter(column)
            if column in named or is_evident:
                self._choose("prefix", [column])

    def _is_counter(self, column: int) -> bool:
        """Return whether a column only numbers the rows."""
        values = self._values(column)
        stays_within_rows = len(values) > 1 and values[0] <= 1 and values[-1] <= len(self._rows)
        return stays_within_rows and all(below > above for above, below in pairwise(values))

    # -- amounts, rates and minutes ------------------------------------------------------------------------------------

    def _choose_figures(self) -> list[MinutesReading]:
        """Choose the amount, the rate and the number of calls, and return the possible readings of the minutes.

        ``amounts``, ``rates`` and ``readings`` are the candidates for "minutes times rate is the amount". They are
        collected first, and do not shrink as ``chosen`` is filled, in this order:

        1. ``_find_product`` sets the amount and the rate if some candidates agree. Their reading is ``confirmed``.
        2. ``_choose`` sets those two if they are still open. It never replaces a choice.
        3. ``_choose_calls`` takes the number of calls from the remaining columns.
        """
        # Collect the candidates. A column without a known name is one for every field.
        numeric = [column for column in self._free() if self._is_numeric(column)]
        named_columns = set[int]()
        for field in ("amount", "rate", "talk", "calls", "prefix"):
            named_columns.update(self._named.get(field, ()))
        unnamed = [column for column in numeric if column not in named_columns and not self._is_counter(column)]
        unnamed = unnamed[-NUMBER_COLUMNS_MAX:]
        named_talks = self._unchosen(self._named.get("talk", ()))
        readings = self._minutes_candidates(named_talks, numeric, unnamed)
        amounts = self._amount_candidates(numeric, unnamed)
        named_rates = self._candidates("rate", numeric)
        rates = [self.chosen["rate"]] if "rate" in self.chosen else [*named_rates, *unnamed]

        # Let arithmetic decide. "Usage" is named like the minutes, but may be the charge for them.
        usage_columns = [
            column for column in named_talks if column in numeric and "usage" in self.names[column].lower()
        ]
        possible_products = amounts if "amount" in self._given else [*amounts, *usage_columns]
        is_rate_switched_off = self._named.get("rate") == []
        confirmed = self._find_product(possible_products, [] if is_rate_switched_off else rates, readings)

        # What is still open goes to its likeliest candidate. "Peak cost" is a rate only if it gave the amount.
        self._choose("amount", amounts)
        clear_rates = [column for column in named_rates if not _COST.search(split_column_name(self.names[column]))]
        self._choose("rate", [column for column in clear_rates if column != self.chosen.get("amount")])
        if confirmed is None and "rate" in self.chosen:
            self.rate_factor = self._rate_factors(self.chosen["rate"])[0]
        possible_counts = [column for column in numeric if confirmed is None or column != confirmed.column]
        self._choose_calls(possible_counts, unnamed, readings)

        # Keep the alternatives, for the calls or the user to decide.
        if confirmed:
            if "amount" not in self._given:
                self._consider_later_amounts(numeric, confirmed)
            return [confirmed._replace(is_certain=True)]
        if "amount" not in self._given:
            self.rival_amounts = [column for column in amounts[1:3] if self._is_rival_amount(column)]
        self._minutes_if_no_calls = [reading for reading in readings if reading.column == self.chosen.get("calls")]
        return self._sort_minutes([reading for reading in readings if reading.column not in self.chosen.values()])

    def _minutes_candidates(
        self, named: Sequence[int], numeric: Sequence[int], unnamed: Sequence[int]
    ) -> list[MinutesReading]:
        """Return every reading of every column that may have the durations."""
        # "Total (dur.)" is named like an amount, but its cells are durations.
        clocks = [
            column
            for column in self._free(_clock_seconds)
            if not self.is_named("talk", column) and column not in numeric
        ]
        columns = named if "talk" in self._given else [*named, *clocks, *unnamed]
        readings = list(chain.from_iterable(map(self._read_minutes, columns)))
        # Under "Date,Time,Number,Length", the time 14:10 looks as much like a duration as the length 10:00.
        durations = [reading for reading in readings if not self._is_time_of_day(reading.column)]
        return self._add_time_bands(durations if durations and "talk" not in self._given else readings)

    def _choose_calls(self, numeric: Sequence[int], unnamed: Sequence[int], readings: Sequence[MinutesReading]) -> None:
        """Choose a column of whole numbers as the number of calls, preferably a named one."""
        whole = [column for column in self._unchosen(numeric) if _are_whole(self._values(column))]
        self._choose("calls", self._candidates("calls", whole))
        possible_minutes = set(self._unchosen([reading.column for reading in readings]))
        for column in whole:
            leaves_column_for_minutes = bool(possible_minutes - {column})
            # 15.00 is whole, but a count is not written with decimals.
            if column in unnamed and leaves_column_for_minutes and _decimals(self._values(column)) <= 0:
                self._choose("calls", [column])

    def _is_time_of_day(self, column: int) -> bool:
        """Return whether a column has the times that belong to the dates on its left."""
        is_after_date = column - 1 in {self.chosen.get("valid_from"), self.chosen.get("valid_to")}
        is_named_so = _DURATION.search(split_column_name(self.names[column]))
        return is_after_date and not is_named_so and self._share(column, _TIME_OF_DAY.fullmatch) == 1

    def _consider_later_amounts(self, numeric: Sequence[int], minutes: MinutesReading) -> None:
        """Deal with the amounts to the right of the one that is minutes times rate.

        ``Setup charge`` after ``Usage charge`` has the fees for connecting the calls, and is added. ``Net amount``
        after ``Amount,Discount`` may be what is really owed, and becomes a rival about which the user is asked.
        """
        to_the_right = [column for column in numeric if column > self.chosen["amount"] and column != minutes.column]
        later = list(filter(self._is_rival_amount, to_the_right))
        fees = [column for column in later if _FEES.search(self.names[column]) and self._grows_with_calls(column)]
        # ``_add_band_amounts`` runs later, and replaces this list if the amount is that of a time band.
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
        # Fees of 0.05, 0.10 and 0.15 for 1, 2 and 3 calls vary less per call than per line.
        fees_per_call = {fee / calls for fee, calls in pairs if fee and calls}
        fees_per_line = {fee for fee, calls in pairs if fee and calls}
        return len(fees_per_call) < len(fees_per_line)

    def _amount_candidates(self, numeric: Sequence[int], unnamed: Sequence[int]) -> list[int]:
        """Return the columns that may have the amounts without tax, the most likely first."""
        if "amount" in self.chosen:
            return [self.chosen["amount"]]
        if named := self._candidates("amount", numeric):
            rates = self._named.get("rate", ())
            # "Price" may be a rate; an unnamed column to its right is then the amount.
            later = [column for column in unnamed if named[0] in rates and column > named[0]]
            return sorted([*named, *later], key=lambda column: bool(_FEES.search(self.names[column])))

        # Without a name, prefer the rightmost column with decimals. But of 4.50, 0.90 and 5.40 under
        # "Veroton,Vero,Verollinen", the last two are the tax and the gross amount.
        from_right = unnamed[::-1]
        candidates = [column for column in from_right if self._share(column, _DECIMALS.search)] or from_right
        taxed = set[int]()
        for net, tax, gross in permutations(candidates, 3):
            if net < tax and self._is_sum(net, tax, gross):
                taxed |= {tax, gross}
        taxed |= {gross for net, gross in permutations(candidates, 2) if self._has_tax(net, gross)}
        return [column for column in candidates if column not in taxed]

    def _agree(self, columns: Sequence[Sequence[Decimal | None]], holds: Callable[..., bool]) -> bool:
        """Return whether a relation holds in most rows that have a figure other than 0 in all of the columns."""
        outcomes = []
        for at in self._sample:
            figures = [column[at] for column in columns]
            if all(figures):
                outcomes.append(holds(*figures))
        return bool(outcomes) and sum(outcomes) >= AGREEING_SHARE * len(outcomes)

    def _is_sum(self, *columns: int) -> bool:
        """Return whether the last of three columns is the sum of the other two."""
        figures = [self.numbers(column) for column in columns]
        return self._agree(figures, lambda first, second, total: abs(first + second - total) <= SUM_TOLERANCE)

    def _has_tax(self, net: int, gross: int) -> bool:
        """Return whether ``gross`` is to the right of ``net``, and adds one percentage, between 2 and 30, to it."""
        ratio = sum(self._values(gross), Decimal(0)) / (sum(self._values(net)) or 1)
        may_be_tax = net < gross and 1.02 < ratio < 1.3
        figures = [self.numbers(net), self.numbers(gross)]
        return may_be_tax and self._agree(figures, lambda before, after: abs(before * ratio - after) < Decimal("0.015"))

    def _is_rival_amount(self, column: int) -> bool:
        """Return whether a column may have the net amounts instead of the chosen one, and would change the result."""
        amount = self.chosen["amount"]
        if column in self.chosen.values():
            return False
        restates_amount = self._values(column) == self._values(amount) or self._has_tax(amount, column)
        name = split_column_name(self.names[column])
        mentions_tax = re.search(r"vat|tax|mwst|tva|iva|btw", name) or _NOT_NET.search(name)
        is_amount_final = "total" in self.names[amount].lower()
        return not (restates_amount or mentions_tax or is_amount_final)

    def _rate_factors(self, column: int) -> list[Decimal]:
        """Return the possible values of ``rate_factor``. Rates that state no other unit may still be in cents."""
        unit = detect_rate_unit(self.names[column], self._cells(column))
        stated = Decimal(60) / (unit.seconds or 60) / (100 if unit.is_in_cents else 1)
        return [stated] if stated != 1 else [stated, Decimal("0.01")]

    def _find_product(
        self, amounts: Sequence[int], rates: Sequence[int], readings: Sequence[MinutesReading]
    ) -> MinutesReading | None:
        """Choose the amount and the rate if they agree with some minutes, and return these minutes."""
        # Actual minutes that are nearly the billed ones give the amounts nearly as well.
        ordered = sorted(
            self._sort_minutes(readings),
            key=lambda reading: self.find_rounded_up(reading, readings, CLOSE_SHARE) is not None,
        )
        for amount, rate, reading in product(amounts, rates, ordered):
            if len({amount, rate, reading.column}) < 3 or self._is_swapped(rate, reading):
                continue
            for factor in self._rate_factors(rate):
                if self._gives_amounts(reading, rate, factor, amount):
                    self.chosen |= {"amount": amount, "rate": rate}
                    self.rate_factor = factor
                    return reading
        return None

    def _gives_amounts(self, reading: MinutesReading, rate_column: int, factor: Decimal, amount_column: int) -> bool:
        """Return whether minutes times rate is the amount, to within 1 % and the rounding to cents."""
        scale = factor / 60 * self.amount_divisor(amount_column)

        def is_product(seconds: Decimal, rate: Decimal, amount: Decimal) -> bool:
            return abs(abs(seconds * rate * scale) - abs(amount)) <= abs(amount) / 100 + Decimal("0.006")

        rates = self.numbers(rate_column)
        rows = zip(reading.seconds, rates, strict=True)
        total = sum((seconds * rate * scale for seconds, rate in rows if seconds and rate), Decimal(0))
        # Tiny products would agree through the tolerance alone.
        is_significant = total > Decimal("0.05")
        return is_significant and self._agree([reading.seconds, rates, self.numbers(amount_column)], is_product)

    def _is_swapped(self, rate: int, reading: MinutesReading) -> bool:
        """Return whether two unnamed columns are taken the wrong way round, which their product cannot show.

        Of 15.0 and 0.30, the rate is the one with more decimals, or else the smaller one.
        """
        is_either_named = self.is_named("rate", rate) or self.is_named("talk", reading.column)
        if is_either_named or not self._is_numeric(reading.column):
            return False
        rates = self._values(rate)
        minutes = self._values(reading.column)
        return (-_decimals(rates), median(rates)) > (-_decimals(minutes), median(minutes))

    def amount_divisor(self, column: int) -> int:
        """Return 100 if a column's amounts are in cents, otherwise 1."""
        return 100 if detect_rate_unit(self.names[column], self._cells(column)).is_in_cents else 1

    def _read_minutes(self, column: int) -> Iterator[MinutesReading]:
        """Yield a reading for each unit in which a column may have durations."""
        cells = [row[column] for row in self._rows]
        name = split_column_name(self.names[column])
        is_clock = self._share(column, _clock_seconds) > 1 / 2 and not self._share(column, _DECIMALS_WITH_UNIT.search)
        if is_clock:
            seconds = [_clock_seconds(cell) for cell in cells]
            shows_seconds = any(":" in cell or "s" in cell for cell in cells)
            step_s = Decimal(1 if shows_seconds else 60)
            if all(cell.count(":") == 1 for cell in self._cells(column)):
                yield MinutesReading(column, "minutes:seconds", seconds, step_s, is_certain=False)
                as_hours = [value and value * 60 for value in seconds]
                yield MinutesReading(column, "hours:minutes", as_hours, Decimal(60), is_certain=False)
            else:
                yield MinutesReading(column, "hours:minutes:seconds", seconds, step_s, is_certain=True)
        elif self._is_numeric(column):
            # The unit may be stated in the header, or after the first figure.
            stated = [unit for unit, pattern in _UNIT_NAMES.items() if pattern.search(name)][:1]
            stated = stated or list(filter(None, [_find_unit_in_cell(self._cells(column)[0])]))
            step = Decimal(1).scaleb(-max(_decimals(self._values(column)), 0))
            own_units = [_find_unit_in_cell(cell) for cell in cells]
            for unit in stated or UNITS_S:
                values = zip(self.numbers(column), own_units, strict=True)
                seconds = [value and value * UNITS_S[own or unit] for value, own in values]
                yield MinutesReading(column, unit, seconds, max(step * UNITS_S[unit], Decimal(1)), bool(stated))

    def _add_time_bands(self, readings: list[MinutesReading]) -> list[MinutesReading]:
        """Return the readings, with sums in place of columns such as ``Peak minutes`` and ``Off-peak minutes``."""
        named = [reading for reading in readings if self.is_named("talk", reading.column)]
        bands = [reading for reading in named if _TIME_BAND.search(self.names[reading.column].lower())]
        if len({band.column for band in bands}) < 2:
            return readings
        sums = []
        # The first band has a reading for each possible unit, and each of these gets a sum.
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
        # This replaces any column of fees from ``_consider_later_amounts``, even if there is no other band.
        self.added_amounts = [
            column
            for column in self._free()
            if _TIME_BAND.search(self.names[column].lower()) and without_band(column) == without_band(amount)
        ]
        if self.added_amounts:
            self.rival_amounts = [column for column in self.rival_amounts if column not in self.added_amounts]
            # The rate and the calls of one band do not describe the sum.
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
            rows = [
                (talk, billed) for at in self._sample if (talk := actual.seconds[at]) and (billed := other.seconds[at])
            ]
            excess = float(sum(billed - talk for talk, billed in rows))
            total = float(sum(talk for talk, _ in rows))
            is_slightly_longer = other.unit == actual.unit and 0 < excess <= share * total
            if is_slightly_longer and all(abs(billed) >= abs(talk) for talk, billed in rows):
                return other
        return None

    def is_quantity(self, column: int) -> bool:
        """Return whether a column may count anything, as ``Qty`` has minutes in one line and rentals in the next."""
        name = self.names[column]
        has_reading = any(reading.column == column for reading in self.minutes)
        if has_reading and _UNIT_NAMES["minutes"].search(name.lower()):
            return False
        return bool(_QUANTITY.search(split_column_name(name))) or not self.is_named("talk", column)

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


def _split_sum(text: str, names: Sequence[str]) -> list[AmountTerm]:
    """Return the names and signs in a sum such as ``Usage+Fees - Discount``; none if the text names one column."""
    if not text or normalize_column_name(text) in map(normalize_column_name, names):
        return []
    parts = ["+", *_OPERATOR.split(text)]
    return [AmountTerm(name, 1 if sign == "+" else -1) for sign, name in zip(parts[::2], parts[1::2], strict=True)]


def _country_codes_in(row: Sequence[str]) -> tuple[str, ...]:
    """Return the calling codes of the countries that a row names."""
    return tuple(chain.from_iterable(country_codes_of(cell) for cell in row if _has_words(cell)))


def _is_date(cell: str) -> bool:
    """Return whether a cell has a date or a period, and no description."""
    dates = find_dates(cell) if len(cell) < 60 else ()
    return (
        bool(dates)
        and len(dates[0].label) <= len("wednesday, ")
        and not mentions_calls(cell)
        and not country_codes_of(cell)
    )


def _find_unit_in_cell(cell: str) -> str:
    """Return the key of ``UNITS_S`` that follows the number in a cell; empty if there is none."""
    word = cell.lower().lstrip("0123456789., -")
    return next((unit for unit, pattern in _UNIT_NAMES.items() if pattern.search(word)), "") if word else ""


def _has_words(cell: str) -> bool:
    return sum(map(str.isalpha, cell)) > 1 and read_amount(cell, ".") is None and _clock_seconds(cell) is None


def _clock_seconds(cell: str) -> Decimal | None:
    """Return the seconds in a duration with colons or units, such as ``12:34:56`` or ``5m 3s``."""
    if not re.search(r"[0-9]:[0-9]|[0-9] ?[hms]", cell):
        return None
    milliseconds = parse_duration_ms(re.sub(r"(?<=[0-9]),(?=[0-9]{3}:)", "", cell.lstrip("-")), is_clock=True)
    return None if milliseconds is None else Decimal(-milliseconds if cell.startswith("-") else milliseconds) / 1000


def _are_whole(values: Sequence[Decimal]) -> bool:
    return all(value == int(value) for value in values)


def _decimals(values: Sequence[Decimal]) -> int:
    """Return the most decimal places with which any of the values is written."""
    return max((-int(value.as_tuple().exponent) for value in values), default=0)
