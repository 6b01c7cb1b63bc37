"""Reads the rows of a price list, whatever its columns are called.

The result is the SQL table ``deck_row``, with a row for each prefix, price and condition (see
``price_conditions`` and ``deck_rows``).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import InputError
from ledgerd.base.tables.amount_grammar import find_unit_letters
from ledgerd.base.tables.amount_sql import amount_sql
from ledgerd.base.tables.amounts import CURRENCY_SIGNS
from ledgerd.base.tables.column_names import column_hint, normalize_column_name, split_column_name
from ledgerd.base.tables.file_reading import ColumnReading
from ledgerd.base.tables.sql import quote_sql
from ledgerd.rating.decks.column_names import FOLLOW_FIELDS, NEW_WORDS, closest_names, describe_field, is_follow_name
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.deck_rows import has_deck_rows
from ledgerd.rating.decks.increments import (
    PER_SECOND,
    RateUnit,
    find_stated_unit,
    parse_durations,
    read_increment,
)
from ledgerd.rating.decks.peak_hours import find_peak_hours
from ledgerd.rating.decks.prefix_ranges import expand_range
from ledgerd.rating.decks.price_conditions import (
    CALLERS_FROM,
    CONDITION_KINDS,
    CONDITION_WORDS,
    FALLBACK_CONDITIONS,
    country_code_sql,
)
from ledgerd.rating.decks.row_places import describe_lines
from ledgerd.rating.decks.row_validity import DateOptions, RowValidity
from ledgerd.rating.decks.spaced_codes import CodeKind, resolve_spaces
from ledgerd.rating.decks.stated_terms import StatedTerms
from ledgerd.rating.decks.thousands_separators import single_prefix_pattern
from ledgerd.rating.money import RATE_PLACES

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.base.tables.table_file import TableFile

FOREVER_MS: Final = 2**62
TERMS_MAX: Final = 1_000
"""Maximum number of different combinations of increment and unit in a deck."""
PENCE_MIN: Final = 0.5
"""In a column named ppm, a median from this on is pence per minute, and a lower one a price per minute."""

_CENT_CELL: Final = re.compile(r"[0-9.,]+ ?(?:c|ct|cts|cents?|p|pence|¢)", re.IGNORECASE)
_FIRST_RATE: Final = re.compile(r"init(?:ial|rate|price|cost)|first|(?:price|rate)1(?![0-9])")
"""Finds the name of a rate that applies only to the minimum duration."""
_PPM: Final = re.compile(r"\bpp[mc]\b", re.IGNORECASE)
_ORIGIN: Final = r"\b(from|origin[a-z]*|callers?|cli)\b.{0,12}\b"
_FROM: Final = (
    ("no_number", r"\b(invalid|without|missing|unknown|no)( valid| a)* (cli|a.?number|number|caller|origin)\b"),
    ("outside", rf"{_ORIGIN}((outside|non|not|extra|rest of)[ -]*(the )?(europe|eea|eer|eu|world)|row)\b"),
    ("inside", rf"{_ORIGIN}(europe|eea|eer|eu)\b"),
)
"""The condition of a price, and the words of a row that show it."""
_ORIGIN_COLUMN: Final = re.compile("origin|caller", re.IGNORECASE)
_ANY_ORIGIN: Final = r"\W*|n/?a|none|row|(all|any|default|standard|base|general|other|rest of)\b.*"
_STATES_CURRENCY: Final = re.compile(r"\bcurrency\b|\b(?:rates|prices) (?:\w+ ){0,2}in\b", re.IGNORECASE)
_IN_MINUTES: Final = re.compile(r"\((?:in )?min\w*\.?\)|\bminutes\b", re.IGNORECASE)
_SINGLE_TERMS: Final = frozenset({"fee", "minimum_charge", "included"})
_DESCRIBED_FIELDS: Final = (
    "country", "destination", "fee", "minimum_charge", "minimum", "increment", "grace", "included", "surcharge",
    "valid_from", "from_time", "valid_to", "to_time", "timezone", "status",
)  # fmt: skip


class PriceColumns(NamedTuple):
    """The columns that belong to one price, by field (see ``DECK_COLUMNS``). A row may have several prices."""

    rate: str
    condition: str = ""
    """The calls that have this price; empty: all others."""
    fee: str = "fee"
    minimum: str = "minimum"
    increment: str = "increment"
    is_next: bool = False
    """Whether this price is valid from the date in the row, and the row's other prices only until that date."""


class PriceListReader:
    """Finds the columns of a price list, and reads its rows.

    Attributes:
        unit: the unit of the rates.
        increment: the increment of rows that have none; None if the user states none.
        uses_default_increment: some rows have no increment of their own.
        currency_texts: the texts that may name the currency of the rates, the most reliable first.
        conditions: all conditions that prices have, such as ``weekend``.
        region: words of the list that name the region of callers.
        undated_next_rate: the name of a column of later rates that is not applied, because nothing dates it.
        is_ppm_a_price: the rates are headed ppm, but are too low to be pence.
        has_surcharge: prices for callers from other regions include a surcharge.
    """

    def __init__(
        self,
        db: DuckDBPyConnection,
        sheet: TableFile,
        candidates: dict[str, list[int]],
        *,
        choices: DeckChoices,
        dates: DateOptions | None = None,
    ) -> None:
        """Prepare to read the table ``price_list_text``.

        candidates: for each field, such as ``rate``, its columns, the most likely first.
        """
        self._db = db
        self.sheet = sheet
        self._found = candidates
        terms = choices.deck_terms()
        self.stated = StatedTerms(sheet)
        self.validity = RowValidity(db, sheet, candidates, stated=self.stated, options=dates or DateOptions())
        self.undated_next_rate = ""
        in_name = find_peak_hours(self.column_name("day"))
        self.peak_hours = in_name or terms.peak_hours or next(iter(self.stated.peak_hours), None)
        self._unit_letters: dict[int, str] = {}
        self.has_surcharge = False
        self._country = candidates.get("country", [None])[0]
        self._resolve_spaces()
        self._constants = self._find_constant_columns()
        self._given_unit = terms.unit
        self.increment = terms.increment
        if "next_rate" in choices.price_columns:
            self._take_next_rate_as_follow_rate()
        self._prices = self._find_prices()
        self.is_ppm_a_price = self._is_ppm_a_price()
        self.unit = self._unit_of(self._prices[0].rate)
        rate = self._prices[0].rate
        first_cell = self._sample_cells(candidates[rate][0])[:1]
        texts = [self.column_name(rate), *first_cell, " ".join(sheet.names)]
        labelled = [text for text, _ in self.stated.sentences if _STATES_CURRENCY.search(text)]
        self.currency_texts = [*map(self._without_ppm, texts), *labelled, " ".join(sheet.above)]
        self.uses_default_increment = False
        rows = [] if any(price.condition for price in self._prices) else self._row_conditions()
        self._has_row_conditions = bool(rows)
        self.conditions = [*(price.condition for price in self._prices if price.condition), *rows]
        self.region = (
            " ".join([*map(split_column_name, sheet.names), *self._origin_samples()]) if self.conditions else ""
        )

    def used_columns(self) -> set[int]:
        """Return the numbers of the columns that were read, or are known to have no prices."""
        facts = {fact for price in self._prices for fact in (price.rate, price.fee, price.minimum, price.increment)}
        facts |= {self.follow_field(price.rate) for price in self._prices}
        others = set(self._found) - {
            "rate",
            "surcharge",
            "next_rate",
            *(name for kind in CONDITION_KINDS for name in kind),
        }
        places = {self._found[fact][0] for fact in facts if fact in self._found}
        # Of several columns for one of these terms, only the first is applied.
        places |= {place for fact in others for place in self._found[fact][: 1 if fact in _SINGLE_TERMS else None]}
        return places | self._surcharge_columns()

    def _surcharge_columns(self) -> set[int]:
        return {self._found["surcharge"][0]} if self.has_surcharge else set()

    def column_of(self, fact: str) -> int | None:
        """Return the number of the column for a field; None if there is none."""
        return self._found[fact][0] if fact in self._found else None

    def column_name(self, fact: str) -> str:
        """Return the name of the column for a field, such as ``rate``; empty if there is none."""
        return self.sheet.names[self._found[fact][0]] if fact in self._found else ""

    def cells_of(self, fact: str) -> list[str]:
        """Return the first cells of a field's column."""
        return self._sample_cells(self._found[fact][0]) if fact in self._found else []

    # -- columns of prices ---------------------------------------------------------------------------------------------

    def rate_fields(self) -> list[str]:
        """Return the fields whose rates are applied, without those that only follow the minimum duration."""
        return list(dict.fromkeys(price.rate for price in self._prices))

    def follow_field(self, fact: str) -> str:
        """Return the field of the rate that replaces another after the minimum duration; empty if there is none."""
        if self._has_first_rate():
            return "next_rate"
        follow = FOLLOW_FIELDS.get(fact, "")
        return follow if follow in self._found and not self._prices[-1].is_next else ""

    def accepts_follow_rate(self, fact: str) -> bool:
        """Return whether a field of rates could still be given a rate for the time after the minimum duration."""
        return not (self.follow_field(fact) or self._prices[-1].is_next)

    def _take_next_rate_as_follow_rate(self) -> None:
        """Pair the column that the user named as ``next_rate`` with a rate, if the names show that it follows one."""
        if not (name := self.column_name("next_rate")):
            return
        rates = {self.column_name(fact): fact for fact in FOLLOW_FIELDS if fact in self._found}
        siblings = closest_names(name, rates)
        if (
            len(siblings) == 1
            and is_follow_name(name)
            and (follow := FOLLOW_FIELDS[rates[siblings[0]]]) not in self._found
        ):
            self._found[follow] = self._found.pop("next_rate")

    def _find_prices(self) -> list[PriceColumns]:
        """Return the columns of each price that a row has. A row may have prices for several conditions or dates."""
        found = self._found
        for kind in CONDITION_KINDS:
            special = [PriceColumns(name, name) for name in kind if name in found]
            has_general = "rate" in found and all(found[price.rate][0] != found["rate"][0] for price in special)
            if special:
                is_complete = all(name in found or FALLBACK_CONDITIONS.get(name) in found for name in kind)
                return [*([PriceColumns("rate")] if has_general and not is_complete else []), *special]
        current = [place for place in found.get("rate", ()) if place not in found.get("next_rate", ())]
        if "next_rate" in found and current:
            found["rate"] = current
            if _FIRST_RATE.search(normalize_column_name(self.column_name("rate"))):
                return [PriceColumns("rate")]
            if "valid_from" not in found and not self._has_new_rate():
                self.undated_next_rate = self.column_name("next_rate")
                del found["next_rate"]
                return [PriceColumns("rate")]
            fee = "next_fee" if "next_fee" in found else "fee"
            later = PriceColumns("next_rate", fee=fee, minimum="next_minimum", increment="next_increment", is_next=True)
            return [PriceColumns("rate"), later]
        if "surcharge" in found and any(re.search("[1-9]", cell) for cell in self._sample_cells(found["surcharge"][0])):
            self.has_surcharge = True
            return [PriceColumns("rate"), PriceColumns("rate", "outside"), PriceColumns("rate", "no_number")]
        return [PriceColumns("rate")]

    def _has_new_rate(self) -> bool:
        """Return whether the later rate is called new, so that it applies even in a row without a date."""
        return bool(re.search(NEW_WORDS, self.column_name("next_rate"), re.IGNORECASE))

    def _is_ppm_a_price(self) -> bool:
        rate = self._prices[0].rate
        if not _PPM.search(self.column_name(rate)):
            return False
        if self._given_unit:
            return not self._given_unit.is_in_cents
        query = f"SELECT median(nullif({self._price_sql(rate)}, 0)) < {PENCE_MIN} FROM price_list_text"
        return self._db.execute(query).fetchone() == (True,)

    def _without_ppm(self, name: str) -> str:
        return _PPM.sub("per minute", name) if self.is_ppm_a_price else name

    def rounding_decimals(self) -> list[int]:
        """Return the different numbers of decimals to which rows say that a call's charge is rounded."""
        cells = self._sample_cells(self._found["decimals"][0]) if "decimals" in self._found else []
        return sorted({int(cell) for cell in cells if re.fullmatch("[0-9]{1,2}", cell)})

    def _sample_cells(self, column: int) -> list[str]:
        rows = self._db.execute(
            f"SELECT trim(c{column}) FROM price_list_text WHERE trim(c{column}) <> '' LIMIT 200"
        ).fetchall()
        return [row[0] for row in rows]

    # -- rows ---------------------------------------------------------------------------------------------------------

    def load_rows(self, number: int = 0) -> None:
        """Add the list to the table ``deck_row``, a row for each prefix. Raises InputError.

        number: index among several lists.
        """
        self._check_cells()
        self._expand_ranges()
        for price in self._prices:
            target = "INSERT INTO deck_row" if has_deck_rows(self._db) else "CREATE TABLE deck_row AS"
            self._db.execute(f"{target} {self._rows_sql(price, number)}")
        # The price in a row that closes a code applied until then.
        closing = f"part = {number} AND action = 'close' AND rate IS NOT NULL AND until_ms > 0"
        self._db.execute(f"""INSERT INTO deck_row
                SELECT * REPLACE ('prior' AS action, 0 AS from_ms, from_ms AS until_ms) FROM deck_row WHERE {closing};
            UPDATE deck_row SET rate = NULL, first_rate = NULL WHERE {closing}""")
        # That of a disabled row never applies. The row closes its code, unless another one has a rate for it.
        self._db.execute(f"""UPDATE deck_row own SET until_ms = 0 WHERE action = 'disable' AND EXISTS (
                FROM deck_row other WHERE other.action = 'rate' AND other.part = {number} AND other.prefix = own.prefix
                    AND other.condition = own.condition AND other.until_ms > own.from_ms);
            UPDATE deck_row SET action = 'close', rate = NULL, first_rate = NULL WHERE action = 'disable'""")

    def _codes_sql(self, more: str = "") -> str:
        """Return a query with a row for each prefix or range: ``line``, ``first``, ``last``, and ``more``."""
        country = "''" if self._country is None else f"regexp_replace(c{self._country}, '^00|\\.0+$|[^0-9]', '', 'g')"
        # 44.0 is how a spreadsheet writes a prefix.
        begin = "regexp_replace(split_part(code, '-', 1), '^00|\\.0{1,2}$|[^0-9]', '', 'g')"
        low = f"CASE WHEN {is_plain_number_sql('code')} THEN code ELSE {begin} END"
        high = "regexp_replace(split_part(code, '-', 2), '^00([0-9]{3})|[^0-9]', '\\1', 'g')"
        # 4420-29 ends at 4429.
        high = (
            f"CASE WHEN length({high}) < length({begin}) THEN left({begin}, -length({high})) || {high} ELSE {high} END"
        )
        one = "'1' || " if self._lacks_country_code() else ""
        return f"""SELECT * EXCLUDE (country, code), {one}country || {low} AS first,
                CASE WHEN contains(rtrim(code, '-'), '-') THEN {one}country || {high} END AS last
            FROM (SELECT rowid + {self.sheet.head_lines + 1} AS line, {country} AS country,
                unnest({self._prefixes_sql()}) AS code, {more} FROM price_list_text)"""

    def _expand_ranges(self) -> None:
        """Create the table ``prefix_range`` with the prefixes of each range. Raises InputError for an invalid one."""
        query = f"SELECT count(*) FROM price_list_text WHERE regexp_matches({self._column_sql('prefix')}, '-|to')"
        ranges = []
        if self._db.execute(query).fetchone() != (0,):
            # A note below the table may have figures and the word "to".
            is_note = f"""regexp_matches({self._column_sql("prefix")}, '\\pL{{3}}')
                AND coalesce({self._column_sql(self._prices[0].rate)}, '') = '' AS is_note"""
            query = f"""SELECT first, last, min(line) FROM ({self._codes_sql(is_note)})
                WHERE last <> '' AND NOT is_note GROUP BY ALL ORDER BY 3"""
            ranges = self._db.execute(query).fetchall()
        rows = []
        for first, last, line in ranges:
            try:
                rows.append(" ".join([first, last, *expand_range(first, last)]))
            except ValueError as error:
                where = describe_lines(self._db, self.sheet, line)
                expected = "e.g. 4470-4479"
                raise InputError("invalid prefix range", where=where, expected=expected, actual=error) from None
        self._db.execute(
            """CREATE OR REPLACE TEMP TABLE prefix_range AS SELECT cells[1] AS first, cells[2] AS last,
                cells[3:] AS prefixes FROM (SELECT string_split(unnest(string_split(?, ',')), ' ') AS cells)""",
            [",".join(rows)],
        )

    def _rows_sql(self, price: PriceColumns, number: int) -> str:
        has_surcharge = self.has_surcharge and price.condition
        surcharge = f" + coalesce({self._amount_sql('surcharge')}, 0)" if has_surcharge else ""
        rate = self._amount_sql(price.rate) + surcharge
        first_rate = "CAST(NULL AS BIGINT)"
        if follow := self.follow_field(price.rate):
            first_rate = rate
            rate = self._amount_sql(follow) + surcharge
            first_rate = f"nullif({first_rate}, {rate})" if self.unit.seconds else first_rate
        action, from_ms, until_ms = self._validity_sql(price, number)
        cells = f"""coalesce(trim({self._column_sql("destination")}), '') AS destination,
            {self._currency_sql()} AS currency, trim({self._column_sql(price.rate)}) AS rate_text, {action} AS action,
            CASE WHEN action <> 'block' THEN {rate} END AS unit_rate, {first_rate} AS first_unit_rate,
            {self._amount_sql(price.fee)} AS fee, {self._minimum_charge_sql()} AS least,
            coalesce(try_cast({self._column_sql("included")} AS INTEGER), 0) AS included_s,
            {self._terms_sql(price)} AS terms,
            CAST({from_ms} AS BIGINT) AS from_ms, CAST({until_ms} AS BIGINT) AS until_ms,
            {self._condition_sql(price)} AS condition"""
        per_minute = "(CAST({0} AS HUGEINT) * 120 + terms[{1}]) // (2 * terms[{1}])"
        return f"""
            SELECT * EXCLUDE (first, last, prefixes, terms, unit_rate, first_unit_rate),
                terms[1] AS minimum_s, terms[2] AS increment_s, terms[3] AS grace_s, terms[4] > 0 AS has_increment,
                terms[4] > 1 AS has_own_increment,
                CAST({per_minute.format("unit_rate", 5)} AS BIGINT) AS rate,
                CAST({per_minute.format("first_unit_rate", 6)} AS BIGINT) AS first_rate,
                CAST(unnest(coalesce(prefixes, [first])) AS VARCHAR) AS prefix, {number} AS part
            FROM ({self._codes_sql(cells)}) LEFT JOIN prefix_range USING (first, last) WHERE first <> ''"""

    def _column_sql(self, fact: str) -> str:
        if fact not in self._found:
            return "CAST(NULL AS VARCHAR)"
        place = self._found[fact][0]
        return self._constants.get(place, f"c{place}")

    def _resolve_spaces(self) -> None:
        destination = f"c{self._found['destination'][0]}" if "destination" in self._found else "''"
        kinds: dict[str, CodeKind] = {
            "prefix": "called" if self._country is None else "area",
            "origin_prefix": "caller",
        }
        for fact, kind in kinds.items():
            if fact in self._found:
                where = f"{self.sheet.name}, column {self.column_name(fact)}"
                resolve_spaces(self._db, f"c{self._found[fact][0]}", kind=kind, destination=destination, where=where)

    def _find_constant_columns(self) -> dict[int, str]:
        """Return the columns that have the same text in all rows, such as the currency, each with this text in SQL.

        Queries contain this text instead of the column: DuckDB then evaluates patterns only once, and not for each row.
        """
        places = sorted({place for found in self._found.values() for place in found})
        ends = ", ".join(f"min(c{place}), max(c{place}), count(c{place}) = count(*)" for place in places)
        values = self._db.execute(f"SELECT {ends} FROM price_list_text").fetchone() or ()
        columns = zip(places, values[::3], values[1::3], values[2::3], strict=True)
        return {
            place: f"CAST({quote_sql(least)} AS VARCHAR)"
            for place, least, most, is_full in columns
            if is_full and least is not None and least == most
        }

    def _prefixes_sql(self) -> str:
        """Return the SQL expression that splits a cell into its prefixes and ranges."""
        prefix = self._column_sql("prefix")
        if self._has_joined_codes(prefix):
            # Other rows of such a column may still have ranges, such as 4477-4479.
            is_joined = (
                f"{country_code_sql(f'ltrim({prefix}, chr(43))')} = split_part(ltrim({prefix}, chr(43)), '-', 1)"
            )
            prefix = f"CASE WHEN {is_joined} THEN replace({prefix}, '-', '') ELSE {prefix} END"
        parted = f"regexp_replace({prefix}, '\\s*-\\s*|\\s+to\\s+', '-', 'g')"
        listed = f"list_filter(regexp_split_to_array({parted}, '[,;/|\\s]+'), lambda one: one <> '')"
        # Nearly all cells have only digits, which is tested first because that is fast.
        where = f"{self.sheet.name}, column {self.column_name('prefix')}"
        one = single_prefix_pattern(self._db, prefix, where, is_international=self._country is None)
        grouped = f"WHEN regexp_full_match(trim({prefix}), '{one}') THEN [regexp_replace({prefix}, '[ ,]', '', 'g')]"
        codes = f"CASE WHEN {is_plain_number_sql(prefix)} THEN [{prefix}] {grouped if one else ''} ELSE {listed} END"
        # With a column of country codes, a row without area code has the price for the whole country.
        return (
            codes
            if self._country is None
            else f"CASE WHEN coalesce(trim({prefix}), '') = '' THEN [''] ELSE {codes} END"
        )

    def _has_joined_codes(self, prefix: str) -> bool:
        """Return whether dashes join country and area codes, as in 1-876, and not the two ends of a range."""
        from phonenumbers import COUNTRY_CODE_TO_REGION_CODE as KNOWN

        rows = self._db.execute(f"""SELECT DISTINCT trim({prefix}) FROM price_list_text
            WHERE regexp_full_match(trim({prefix}), '\\+?[0-9]+(-[0-9]+)+') LIMIT 1000""").fetchall()
        codes = [row[0].lstrip("+").split("-") for row in rows]
        return any(
            int(code[0]) in KNOWN and (len(code) > 2 or len(code[0]) != len(code[1]) or code[0] > code[1])
            for code in codes
        )

    def _lacks_country_code(self) -> bool:
        """Return whether area codes of North America lack the leading 1."""
        name = split_column_name(self.column_name("prefix"))
        is_american = "npa" in name or "nxx" in name or "intrastate" in self.conditions
        digits = [re.sub(r"\D", "", cell) for cell in self._sample_cells(self._found["prefix"][0])]
        return is_american and bool(digits) and all(code[:1] not in {"", "0", "1"} for code in digits)

    def _currency_sql(self) -> str:
        """Return the SQL of a currency code; signs such as € are converted."""
        text = f"replace(upper(trim({self._column_sql('currency')})), 'GBX', 'GBP')"
        signs = " ".join(f"WHEN '{sign}' THEN '{name}'" for sign, name in CURRENCY_SIGNS.items())
        return f"CASE {text} {signs} ELSE coalesce(nullif(regexp_replace({text}, '[^A-Z]', '', 'g'), ''), {text}) END"

    # -- amounts ------------------------------------------------------------------------------------------------------

    def _price_sql(self, fact: str) -> str:
        """Return the SQL of the number in a field's cell; null if it has none."""
        column = self._found[fact][0]
        if column not in self._unit_letters:
            self._unit_letters[column] = find_unit_letters(self._sample_cells(column))
        return amount_sql(self._column_sql(fact), letters=self._unit_letters[column])

    def _amount_sql(self, fact: str) -> str:
        """Return the SQL of an amount in 10^-8 of the currency, from a text with any decimal separator."""
        if fact not in self._found:
            return "CAST(0 AS BIGINT)"
        wide = f"CAST({self._price_sql(fact)} AS DECIMAL(38, {RATE_PLACES}))"
        factor = 10**RATE_PLACES // (100 if self._unit_of(fact).is_in_cents else 1)
        amount = f"CAST(round({wide} * {factor}) AS BIGINT)"
        return f"coalesce({amount}, 0)" if "fee" in fact else amount

    def _check_cells(self) -> None:
        """Raise InputError for a mistyped prefix, and for an unreadable fee that would otherwise count as none."""
        prefix = self._column_sql("prefix")
        # Digits, and no letters other than those that look like 0 or 1, or that stand alone between digits.
        has_lookalike = f"regexp_full_match({prefix}, '[^A-Za-z]*(([OoIl]|[0-9][A-Za-z][0-9])[^A-Za-z]*)+')"
        is_mistyped = f"{has_lookalike} AND regexp_matches({prefix}, '[0-9]')"
        self._refuse_cells("prefix", is_mistyped, "invalid prefix", "e.g. 4420")
        is_rate_row = rf"regexp_matches({prefix}, '^\W*[0-9]')"
        if "included" in self._found:
            is_invalid = f"NOT regexp_full_match(trim({self._column_sql('included')}), '([0-9]{{1,6}}([.]0+)?)?')"
            self._refuse_cells("included", f"{is_invalid} AND {is_rate_row}", "invalid number of seconds", "e.g. 30")
        facts = {"minimum_charge", "next_rate", *FOLLOW_FIELDS.values(), *(price.fee for price in self._prices)}
        for fact in sorted((facts | {"surcharge"} if self.has_surcharge else facts) & self._found.keys()):
            cell = self._column_sql(fact)
            is_unreadable = f"{self._price_sql(fact)} IS NULL AND regexp_matches({cell}, '[0-9]|^#')"
            if fact != "surcharge":
                is_unreadable = f"({is_unreadable} OR {self._price_sql(fact)} < 0)"
            self._refuse_cells(fact, f"{is_unreadable} AND {is_rate_row}", "invalid price", "e.g. 0.0042")

    def _refuse_cells(self, fact: str, condition: str, what: str, expected: str) -> None:
        """Raise InputError with a field's cell in the first row that meets an SQL condition."""
        query = f"SELECT rowid, {self._column_sql(fact)} FROM price_list_text WHERE {condition} ORDER BY rowid LIMIT 1"
        if (bad := self._db.execute(query).fetchone()) is not None:
            line = bad[0] + self.sheet.head_lines + 1
            where = describe_lines(self._db, self.sheet, line, column=self.column_name(fact))
            raise InputError(what, where=where, expected=expected, actual=bad[1])

    def _unit_of(self, fact: str) -> RateUnit:
        """Return the unit of a field's amounts: as given, or as its name, its cells or the text above the table say."""
        stated = detect_rate_unit(self._without_ppm(self.column_name(fact)), self._sample_cells(self._found[fact][0]))
        above = next(iter(self.stated.units), RateUnit())
        currencies = self._sample_cells(self._found["currency"][0])[:1] if "currency" in self._found else []
        is_pence = any(cell == "GBp" or find_stated_unit(cell).is_in_cents for cell in currencies)
        is_rate = "fee" not in fact and fact != "minimum_charge"
        if self._given_unit is not None:
            return self._given_unit if is_rate else RateUnit(60, stated.is_in_cents or self._given_unit.is_in_cents)
        seconds = stated.seconds if stated.seconds != 60 or "min" in self.column_name(fact).lower() else above.seconds
        return RateUnit(seconds, stated.is_in_cents or above.is_in_cents or is_pence)

    def unit_note(self) -> str:
        """Return the sentence that gave the rates a unit which their column does not show; empty if there is none."""
        rate = self._prices[0].rate
        shown = detect_rate_unit(self._without_ppm(self.column_name(rate)), self._sample_cells(self._found[rate][0]))
        return "" if self._given_unit or shown == self.unit else next(iter(self.stated.units.values()), "")

    def is_unit_assumed(self) -> bool:
        """Return whether neither the user nor the deck says that the rates are whole currency units per minute."""
        is_named = re.search("min", self._without_ppm(self.column_name(self._prices[0].rate)), re.IGNORECASE)
        return self.unit == RateUnit() and not (
            self._given_unit or is_named or self.stated.units or "unit" in self._found
        )

    def describe_columns(self) -> tuple[ColumnReading, ...]:
        """Return which columns were read, and in which units."""
        columns = [ColumnReading("prefix", "prefix", self.column_name("prefix"))]
        for price in self._prices:
            seconds, is_in_cents = self._unit_of(price.rate)
            time = {60: "per minute", 0: "per increment"}.get(seconds, f"per {seconds} s")
            time = f"per {self.column_name('unit')}" if "unit" in self._found and not self._given_unit else time
            which = f" {CONDITION_WORDS[price.condition]}" if price.condition else " later" if price.is_next else ""
            if self._prices[-1].is_next and self._has_new_rate():
                which = "" if price.is_next else " before the change"
            unit = f"in cents {time}" if is_in_cents else time
            columns.append(ColumnReading(price.rate, f"rate{which}", self.column_name(price.rate), unit))
            if follow := self.follow_field(price.rate):
                label = f"rate{which} after the minimum duration"
                columns.append(ColumnReading(follow, label, self.column_name(follow)))
        formats = dict.fromkeys(("valid_from", "valid_to"), self.validity.describe_zone())
        columns += [
            ColumnReading(fact, describe_field(fact), self.column_name(fact), formats.get(fact, ""))
            for fact in _DESCRIBED_FIELDS
            if fact in self._found
        ]
        further_ends = self._found.get("valid_to", [])[1:]
        columns += [
            ColumnReading("valid_to", describe_field("valid_to"), self.sheet.names[place]) for place in further_ends
        ]
        if self.increment and {"minimum", "increment"}.isdisjoint(self._found):
            columns.append(ColumnReading("increment", "increment", "", str(self.increment)))
        return tuple(dict.fromkeys(columns))

    def describe_further_columns(self) -> tuple[ColumnReading, ...]:
        """Return the columns that state the currency and unit of the rates."""
        facts = ("currency",) if self._given_unit else ("currency", "unit")
        return tuple(ColumnReading(fact, fact, self.column_name(fact)) for fact in facts if fact in self._found)

    def _has_first_rate(self) -> bool:
        """Return whether the minimum billed time has another price per minute than the time after it."""
        return (
            "next_rate" in self._found and not any(price.is_next for price in self._prices) and len(self._prices) == 1
        )

    def _minimum_charge_sql(self) -> str:
        """Return the SQL of the minimum price of a call; null if its column has whole numbers, which are seconds."""
        if "minimum_charge" not in self._found or self.has_minimum_seconds():
            return "CAST(NULL AS BIGINT)"
        return self._amount_sql("minimum_charge")

    def has_minimum_seconds(self) -> bool:
        """Return whether the column for the minimum charge has whole numbers, which are taken for seconds."""
        is_money = find_stated_unit(self.column_name("minimum_charge")).is_in_cents
        return not is_money and all(cell.isdecimal() for cell in self._sample_cells(self._found["minimum_charge"][0]))

    def _terms_sql(self, price: PriceColumns) -> str:
        """Return the SQL of a row's terms, as ``_read_terms`` lists them. Raises InputError for unreadable ones."""
        least, step = (
            own if own in self._found else usual
            for own, usual in ((price.minimum, "minimum"), (price.increment, "increment"))
        )
        if least not in self._found and "minimum_charge" in self._found and self.has_minimum_seconds():
            least = "minimum_charge"
        cells = [f"coalesce({self._column_sql(fact)}, '')" for fact in (least, step, "grace", "unit")]
        key = " || '|' || ".join(cells)
        rows = self._db.execute(f"""SELECT {key}, [{", ".join(cells)}], min(rowid) FROM price_list_text
            WHERE regexp_matches({self._column_sql(price.rate)}, '[0-9]') GROUP BY ALL ORDER BY 3
            LIMIT {TERMS_MAX + 1}""").fetchall()
        if len(rows) > TERMS_MAX:
            hint = column_hint("increment")
            raise InputError("too many different increments", self.sheet.name, f"at most {TERMS_MAX}", hint=hint)
        terms = {}
        for text, texts, row in rows:
            try:
                terms[text] = self._read_terms(*texts)
            except ValueError as error:
                where = describe_lines(self._db, self.sheet, row + self.sheet.head_lines + 1)
                raise InputError("invalid increment", where=where, expected="e.g. 60 or 30/6", actual=error) from None
        default = next(iter(terms.values())) if terms else self._read_terms("", "", "", "")
        cases = " ".join(f"WHEN {quote_sql(text)} THEN {values}" for text, values in terms.items() if values != default)
        return f"CASE {key} {cases} ELSE {default} END" if cases else str(default)

    def _read_terms(self, minimum: str, step: str, grace: str, unit: str) -> list[int]:
        """Return the terms in the cells of a row. Raises ValueError with a cell that cannot be read.

        They are the minimum, the step, the grace period, the increment's source (0: none, 1: the user, 2: the row),
        and the seconds that the rate and the first rate pay for.
        """
        # A column may state its unit once: "Increment (minutes)".
        minimum, step = (
            f"{cell} min" if cell.isdecimal() and _IN_MINUTES.search(self.column_name(fact)) else cell
            for fact, cell in (("minimum", minimum), ("increment", step))
        )
        own = read_increment(minimum, step)
        self.uses_default_increment |= own is None
        stated = own or self.increment
        increment = stated or PER_SECOND
        grace_s = max([increment.grace_s, *(parse_durations(grace) or ())])
        own_unit = [] if self._given_unit else parse_durations(unit) or []
        unit_s = next(filter(None, own_unit), self.unit.seconds)
        paid_s = [unit_s or increment.step_s, unit_s or increment.minimum_s or increment.step_s]
        return [increment.minimum_s, increment.step_s, grace_s, (stated is not None) + (own is not None), *paid_s]

    # -- conditions and validity --------------------------------------------------------------------------------------

    def _condition_sql(self, price: PriceColumns) -> str:
        """Return the SQL of a price's condition, which is known from the column's name or from words in the row."""
        if price.condition or not self._has_row_conditions:
            return f"'{price.condition}'"
        if "origin_prefix" in self._found:
            return self._origin_codes_sql()
        cases = " ".join(
            f"WHEN regexp_matches({self._origin_text_sql()}, '{pattern}') THEN '{name}'" for name, pattern in _FROM
        )
        return f"CASE {cases} ELSE '' END"

    def _row_conditions(self) -> list[str]:
        """Return all conditions that are named in rows, and not by columns."""
        if "origin_prefix" in self._found:
            found = self._db.execute(f"SELECT DISTINCT {self._origin_codes_sql()} FROM price_list_text").fetchall()
            # A rate for callers from one country takes precedence over one for a list that includes it.
            return sorted((name for (name,) in found if name), key=lambda name: (name.count(","), name))
        matches = [f"count(*) FILTER (regexp_matches({self._origin_text_sql()}, '{pattern}'))" for _, pattern in _FROM]
        counts = self._db.execute(f"SELECT {', '.join(matches)} FROM price_list_text").fetchone() or ()
        return [name for (name, _), count in zip(_FROM, counts, strict=True) if count]

    def _origin_codes_sql(self) -> str:
        """Return the SQL of the condition ``from CODES``, made from the column with the callers' prefixes.

        The condition is empty in rows without such prefixes.
        """
        called = f"regexp_replace({self._column_sql('prefix')}, '^0+|[^0-9]', '', 'g')"
        text = f"lower(trim({self._column_sql('origin_prefix')}))"
        codes = f"array_to_string(regexp_extract_all({text}, '[0-9]+'), ',')"
        return f"""CASE WHEN {text} IN ('local', 'domestic', 'national')
                THEN '{CALLERS_FROM}' || {country_code_sql(called)}
            WHEN regexp_matches({text}, '[0-9]') THEN '{CALLERS_FROM}' || {codes} ELSE '' END"""

    def unknown_origins(self) -> list[str]:
        """Return some names in a column of origins that lead to no condition."""
        named = (place for place in self._found.get("origin", ()) if _ORIGIN_COLUMN.match(self.sheet.names[place]))
        if (column := next(named, None)) is None:
            return []
        rows = self._db.execute(f"""SELECT DISTINCT trim(c{column}) FROM price_list_text
            WHERE {self._condition_sql(self._prices[0])} = '' AND regexp_matches({self._column_sql("prefix")}, '[0-9]')
                AND NOT regexp_full_match(trim(c{column}), '{_ANY_ORIGIN}', 'i') ORDER BY 1 LIMIT 3""").fetchall()
        return [name for (name,) in rows]

    def _origin_samples(self) -> list[str]:
        """Return texts of some rows whose price is for certain callers."""
        if not self._has_row_conditions or "origin_prefix" in self._found:
            return []
        pattern = "|".join(pattern for _, pattern in _FROM)
        query = f"""SELECT {self._origin_text_sql()} AS words FROM price_list_text
            WHERE regexp_matches(words, '{pattern}') LIMIT 100"""
        return [row[0] for row in self._db.execute(query).fetchall()]

    def _origin_text_sql(self) -> str:
        """Return the SQL of the texts in a row that may name the callers' region."""
        places = dict.fromkeys([*self._found.get("destination", ())[:1], *self._found.get("origin", ())])
        texts = [
            f"'from ' || c{place}" if split_column_name(self.sheet.names[place]).startswith("origin") else f"c{place}"
            for place in places
        ]
        return f"lower(concat_ws(' ', '', {', '.join(texts)}))" if texts else "''"

    def _validity_sql(self, price: PriceColumns, number: int) -> tuple[str, str, str]:
        """Return the SQL of a price's action, and of its start and end, which may refer to ``action``.

        A price that does not apply ends at 0.
        """
        validity = self.validity
        has_two_rates = self._prices[-1].is_next
        is_closed = validity.is_closed_sql()
        is_blocked = validity.is_blocked_sql()
        # The date in a title matters once there is an earlier rate, in this file or in another.
        stated_ms = validity.effective_ms
        start = f"coalesce({validity.start_sql}, {stated_ms if number or has_two_rates else 0})"
        action = f"""CASE WHEN {validity.is_disabled_sql()} THEN 'disable' WHEN {is_closed} THEN 'close'
            WHEN {is_blocked} THEN 'block' ELSE 'rate' END"""
        closing = f"coalesce({validity.end_sql}, {validity.start_sql}, {stated_ms})"
        disabling = f"coalesce({validity.start_sql}, {stated_ms})"
        from_ms = f"CASE action WHEN 'close' THEN {closing} WHEN 'disable' THEN {disabling} ELSE {start} END"
        until_ms = f"coalesce(CASE WHEN action NOT IN ('close', 'disable') THEN {validity.end_sql} END, {FOREVER_MS})"
        if has_two_rates:
            has_next = f"{self._amount_sql('next_rate')} IS NOT NULL AND ({start} > 0 OR {self._has_new_rate()})"
            changes = f"({has_next} OR {is_blocked}) AND NOT {is_closed}"
            if price.is_next:
                until_ms = f"CASE WHEN {changes} THEN {until_ms} ELSE 0 END"
            else:
                action = f"CASE WHEN {changes} THEN 'prior' ELSE {action} END"
                from_ms = f"CASE WHEN action = 'prior' THEN 0 ELSE {from_ms} END"
                until_ms = f"CASE WHEN action = 'prior' THEN {start} ELSE {until_ms} END"
        return action, from_ms, f"CASE WHEN {validity.is_inbound_sql()} THEN 0 ELSE {until_ms} END"


def detect_rate_unit(name: str, cells: Sequence[str]) -> RateUnit:
    """Return the unit of a column's rates, as its name and its cells show it."""
    unit = find_stated_unit(name)
    return unit._replace(is_in_cents=True) if cells and all(map(_CENT_CELL.fullmatch, cells)) else unit


def is_plain_number_sql(text: str) -> str:
    """Return the SQL condition for a text that has only digits and no leading 0."""
    return f"coalesce(regexp_full_match({text}, '[1-9][0-9]*'), FALSE)"
