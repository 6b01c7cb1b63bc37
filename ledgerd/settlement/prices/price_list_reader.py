"""Reads the rows of a price list, whatever its columns are called.

The result is the SQL table ``price_list_row``, with a row for each prefix, price and condition (see
``price_conditions``). The rate is null if calls to the prefix are blocked.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import ConfigError
from ledger.partner_references import DAY_MS
from ledgerd.settlement.file_formats.thousands_separators import single_prefix_pattern
from ledgerd.settlement.money import RATE_PLACES
from ledgerd.settlement.prices.price_conditions import (
    CALLERS_FROM,
    CONDITION_KINDS,
    CONDITION_WORDS,
    FALLBACK_CONDITIONS,
    country_code_sql,
)
from ledgerd.tables.amounts import CURRENCY_SIGNS
from ledgerd.tables.column_names import normalize_column_name, split_column_name
from ledgerd.tables.time_columns import MONTH_FIRST, NO_TIME, AmbiguousDateError, mixed_time_sql

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

    from ledgerd.tables.table_file import TableFile

FOR_EVER_MS: Final = 2**62
DATES_MAX: Final = 10_000
"""Number of different dates that are read to detect their format."""
_MONEY: Final = re.compile(r"\s*[^0-9A-Za-z]{0,3}\s*[0-9]*[.,]?[0-9]+\s*(?:[^0-9]{0,8})")
_DATELESS: Final = "CAST(0 AS BIGINT)"

_CENTS: Final = re.compile(
    r"\b(cents?|cts?|pence|penny|ppm|centimes?|p ?/ ?min|p per min)\b|\((p|c)\)|¢", re.IGNORECASE
)
_CENT_CELL: Final = re.compile(r"[0-9.,]+ ?(?:c|ct|cts|cents?|p|pence|¢)", re.IGNORECASE)
_PER_SECONDS: Final = re.compile(
    r"(?:\b(?:per|a|pro|je)|(?<![0-9 ]) ?/) ?([0-9]*) ?(?:s|secs?|seconds?|sekunden?)\b", re.IGNORECASE
)
"""Words in column names that show that a price is for a number of seconds. ``1/6 s`` is a billing increment."""

_OTHER_TIMES: Final = re.compile(r"hour|stunde|heure|\b10+\b", re.IGNORECASE)
"""Words in column names that show that a price may not be for a minute."""
_STEPS: Final = re.compile(r"(?<![0-9/])[0-9]{1,3}/[0-9]{1,3}(?![0-9/])")
"""Billing increments such as 60/60; dates have more parts."""
_DELETED: Final = "delet.*|remov.*|discontinu.*|withdrawn|closed|expired|inactive|disabled"
_BLOCKED: Final = "block.*|barred|suspend.*|not available|unavailable|no route|reject.*"
_ORIGIN: Final = r"\b(from|origin[a-z]*|callers?|cli)\b.{0,12}\b"
_FROM: Final = (
    ("no_number", r"\b(invalid|without|missing|unknown|no)( valid| a)* (cli|a.?number|number|caller|origin)\b"),
    ("outside", rf"{_ORIGIN}((outside|non|not|extra|rest of)[ -]*(the )?(europe|eea|eer|eu|world)|row)\b"),
    ("inside", rf"{_ORIGIN}(europe|eea|eer|eu)\b"),
)
"""The condition of a price, and the words of a row that show it."""


class PriceColumns(NamedTuple):
    """The columns that belong to one price, by field (see ``PRICE_COLUMNS``). A row may have several prices."""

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
        notes: assumptions that the user should check, one sentence each.
        description: the columns that were used, for the user.
        conditions: all conditions that prices have, such as ``weekend``.
        region: words of the list that name the region of callers.
        has_surcharge: prices for callers from other regions include a surcharge.
    """

    def __init__(
        self,
        db: DuckDBPyConnection,
        sheet: TableFile,
        candidates: dict[str, list[int]],
        dates: str,
        time_range: Callable[[], tuple[int, int]] | None = None,
    ) -> None:
        """Find the columns of the table ``price_list_text``. Raises ConfigError.

        candidates: for each field, such as ``rate``, the columns that may have it. time_range: returns when the first
        and last call began.
        """
        self._db = db
        self.sheet = sheet
        self._dates = dates
        self._time_range = time_range
        self._found = candidates
        self.has_surcharge = False
        self._constants = self._find_constant_columns()
        # A column "destination" may have names or prefixes.
        candidates["prefix"].sort(key=lambda place: not self._has_prefixes(place))
        candidates["destination"] = [
            place for place in candidates.get("destination", ()) if place != candidates["prefix"][0]
        ]
        if not candidates["destination"]:
            del candidates["destination"]
        numbers = [place for place in candidates.get("country", []) if self._has_country_codes(place)]
        self._country = next((place for place in numbers if place != candidates["prefix"][0]), None)
        # A column "price/min" is a price per minute, and not a minimum.
        candidates["minimum_charge"] = [
            place for place in candidates.get("minimum_charge", ()) if [place] != candidates.get("rate", [])[:1]
        ]
        self._prices = self._find_prices()
        if any(price.rate not in candidates for price in self._prices):
            names = ", ".join(filter(None, sheet.names))
            hint = "Name it: --columns rate=NAME"
            raise ConfigError("no column with prices", where=sheet.name, actual=names[:400], hint=hint)
        rows = [] if any(price.condition for price in self._prices) else self._row_conditions()
        self._has_row_conditions = bool(rows)
        self.conditions = [*(price.condition for price in self._prices if price.condition), *rows]
        self.region = (
            " ".join([*map(split_column_name, sheet.names), *self._origin_samples()]) if self.conditions else ""
        )
        self.description = self._describe_columns()
        self.notes = self._find_assumptions()

    def used_columns(self) -> set[int]:
        """Return the numbers of the columns that were read, or are known to have no prices."""
        facts = {fact for price in self._prices for fact in (price.rate, price.fee, price.minimum, price.increment)}
        others = set(self._found) - {
            "rate",
            "surcharge",
            "next_rate",
            *(name for kind in CONDITION_KINDS for name in kind),
        }
        places = {self._found[fact][0] for fact in facts if fact in self._found}
        return places | {place for fact in others for place in self._found[fact]} | self._surcharge_columns()

    def _surcharge_columns(self) -> set[int]:
        return {self._found["surcharge"][0]} if self.has_surcharge else set()

    def column_name(self, fact: str) -> str:
        """Return the name of the column for a field, such as ``rate``; empty if there is none."""
        return self.sheet.names[self._found[fact][0]] if fact in self._found else ""

    # -- columns of prices ---------------------------------------------------------------------------------------------

    def _find_prices(self) -> list[PriceColumns]:
        """Return the columns of each price that a row has. A row may have prices for several conditions or dates."""
        found = self._found
        for fact in [*(name for kind in CONDITION_KINDS for name in kind), "surcharge", "next_rate", "minimum_charge"]:
            found[fact] = [place for place in found.get(fact, ()) if self._has_money(place)]
            if not found[fact]:
                del found[fact]
        for kind in CONDITION_KINDS:
            special = [PriceColumns(name, name) for name in kind if name in found]
            has_general = "rate" in found and all(found[price.rate][0] != found["rate"][0] for price in special)
            if special:
                is_complete = all(name in found or FALLBACK_CONDITIONS.get(name) in found for name in kind)
                return [*([PriceColumns("rate")] if has_general and not is_complete else []), *special]
        current = [place for place in found.get("rate", ()) if place not in found.get("next_rate", ())]
        if "next_rate" in found and current:
            found["rate"] = current
            if normalize_column_name(self.column_name("rate")) in {"initialrate", "rateinitial"}:
                return [PriceColumns("rate")]
            later = PriceColumns("next_rate", "", "next_fee", "next_minimum", "next_increment", is_next=True)
            return [PriceColumns("rate"), later]
        if "surcharge" in found and any(re.search("[1-9]", cell) for cell in self._sample_cells(found["surcharge"][0])):
            self.has_surcharge = True
            return [PriceColumns("rate"), PriceColumns("rate", "outside"), PriceColumns("rate", "no_number")]
        return [PriceColumns("rate")]

    def _has_money(self, column: int) -> bool:
        cells = self._sample_cells(column)
        return bool(cells) and sum(bool(_MONEY.fullmatch(cell)) for cell in cells) >= 0.8 * len(cells)

    def _has_prefixes(self, column: int) -> bool:
        """Return whether a column has prefixes: digits and no words."""
        cells = self._sample_cells(column)
        return (
            sum(bool(re.search(r"\d", cell)) and not re.search(r"[^\W\d_]{3}", cell) for cell in cells) > len(cells) / 2
        )

    def _sample_cells(self, column: int) -> list[str]:
        rows = self._db.execute(
            f"SELECT trim(c{column}) FROM price_list_text WHERE trim(c{column}) <> '' LIMIT 200"
        ).fetchall()
        return [row[0] for row in rows]

    # -- rows ---------------------------------------------------------------------------------------------------------

    def load_rows(self, number: int = 0) -> None:
        """Add the list to the table ``price_list_row``, a row for each prefix. number: index among several lists."""
        for price in self._prices:
            query = self._rows_sql(price, number)
            is_first = self._db.execute(
                "SELECT count(*) FROM duckdb_tables() WHERE table_name = 'price_list_row'"
            ).fetchone()
            self._db.execute(
                f"CREATE TABLE price_list_row AS {query}" if is_first == (0,) else f"INSERT INTO price_list_row {query}"
            )

    def _rows_sql(self, price: PriceColumns, number: int) -> str:
        country = "''" if self._country is None else f"regexp_replace(c{self._country}, '\\.0+$|[^0-9]', '', 'g')"
        # 44.0 is how a spreadsheet writes a prefix.
        begin = "regexp_replace(split_part(code, '-', 1), '^00|\\.0{1,2}$|[^0-9]', '', 'g')"
        low = f"CASE WHEN {is_plain_number_sql('code')} THEN code ELSE {begin} END"
        high = "regexp_replace(split_part(code, '-', 2), '[^0-9]', '', 'g')"
        # 4420-29 ends at 4429.
        high = (
            f"CASE WHEN length({high}) < length({begin}) THEN left({begin}, -length({high})) || {high} ELSE {high} END"
        )
        between = "range(CAST(first AS BIGINT), CAST(last AS BIGINT) + 1)"
        prefixes = f"""CASE WHEN length(last) = length(first)
            THEN list_transform({between}, lambda one: CAST(one AS VARCHAR)) ELSE [CAST(first AS VARCHAR)] END"""
        rate = self._amount_sql(price.rate)
        if self.has_surcharge and price.condition:
            rate = f"{rate} + coalesce({self._amount_sql('surcharge')}, 0)"
        first_rate = self._amount_sql(price.rate) if self._has_first_rate() else "CAST(NULL AS BIGINT)"
        if self._has_first_rate():
            rate = self._amount_sql("next_rate")
        is_deleted, is_blocked = self._is_deleted_and_blocked_sql()
        from_ms, until_ms = self._validity_sql(price, is_deleted)
        one = "'1' || " if self._lacks_country_code() else ""
        return f"""
            WITH cells AS (
                SELECT rowid + {self.sheet.head_lines + 1} AS line, {country} AS country,
                    unnest({self._prefixes_sql()}) AS code,
                    {self._column_sql("destination")} AS destination, {self._currency_sql()} AS currency,
                    trim({self._column_sql(price.rate)}) AS rate_text, {is_blocked} AS is_blocked,
                    CASE WHEN {is_blocked} THEN NULL ELSE {rate} END AS rate, {first_rate} AS first_rate,
                    {self._amount_sql(price.fee)} AS fee, {self._minimum_charge_sql()} AS least,
                    {self._increments_sql(price)},
                    {from_ms} AS from_ms, {until_ms} AS until_ms, {self._condition_sql(price)} AS condition
                FROM price_list_text
            ),
            ends AS (
                SELECT *, {one}country || {low} AS first,
                    CASE WHEN contains(code, '-') THEN {one}country || {high} END AS last
                FROM cells
            )
            SELECT * EXCLUDE (country, code, first, last), CAST(unnest({prefixes}) AS VARCHAR) AS prefix,
                {number} AS part
            FROM ends WHERE first <> ''"""

    def _column_sql(self, fact: str) -> str:
        if fact not in self._found:
            return "CAST(NULL AS VARCHAR)"
        place = self._found[fact][0]
        return self._constants.get(place, f"c{place}")

    def _find_constant_columns(self) -> dict[int, str]:
        """Return the columns that have the same text in all rows, such as the currency, each with this text in SQL.

        Queries contain this text instead of the column: DuckDB then evaluates patterns only once, and not for each row.
        """
        places = sorted({place for found in self._found.values() for place in found})
        ends = ", ".join(f"min(c{place}), max(c{place}), count(c{place}) = count(*)" for place in places)
        values = self._db.execute(f"SELECT {ends} FROM price_list_text").fetchone() or ()
        columns = zip(places, values[::3], values[1::3], values[2::3], strict=True)
        return {
            place: f"CAST('{least.replace(chr(39), 2 * chr(39))}' AS VARCHAR)"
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
        codes = f"""CASE WHEN {is_plain_number_sql(prefix)} THEN [{prefix}]
            WHEN regexp_full_match(trim({prefix}), '{one}') THEN [regexp_replace({prefix}, '[ ,]', '', 'g')]
            ELSE {listed} END"""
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
        text = f"upper(trim({self._column_sql('currency')}))"
        signs = " ".join(f"WHEN '{sign}' THEN '{name}'" for sign, name in CURRENCY_SIGNS.items())
        return f"CASE {text} {signs} ELSE coalesce(nullif(regexp_replace({text}, '[^A-Z]', '', 'g'), ''), {text}) END"

    def _has_country_codes(self, column: int) -> bool:
        rows = self._db.execute(
            f"SELECT c{column} FROM price_list_text WHERE trim(c{column}) <> '' LIMIT 100"
        ).fetchall()
        return bool(rows) and all(re.fullmatch(r"\+?[0-9]{1,4}(\.0+)?", row[0].strip()) for row in rows)

    # -- amounts ------------------------------------------------------------------------------------------------------

    def _amount_sql(self, fact: str) -> str:
        """Return the SQL of an amount in 10^-8 of the currency, from a text with any decimal separator."""
        if fact not in self._found:
            return "CAST(0 AS BIGINT)"
        decimal = f"DECIMAL(18, {RATE_PLACES})"
        # A cell such as #DIV/0! has no price, although it has a digit.
        text = f"regexp_replace({self._column_sql(fact)}, '^#.*', '-')"
        # Remove words such as EUR or cents, but keep the E of 2E-2.
        text = f"regexp_replace({text}, '[a-zA-Z]{{2,}}|[a-zA-Z]([^0-9-]|$)', '\\1', 'g')"
        text = f"regexp_replace({text}, '[^0-9.,eE-]', '', 'g')"
        plain = f"""CASE WHEN regexp_matches({text}, '[.].*,') THEN replace(replace({text}, '.', ''), ',', '.')
            WHEN contains({text}, '.') THEN replace({text}, ',', '') ELSE replace({text}, ',', '.') END"""
        # Try the text as it is first: most cells are numbers already.
        number = f"coalesce(try_cast({self._column_sql(fact)} AS {decimal}), try_cast({plain} AS {decimal}))"
        minute, cents = self._detect_price_unit(fact)
        wide = f"CAST({number} AS DECIMAL(38, {RATE_PLACES}))"
        amount = f"CAST(round({wide} * {10**RATE_PLACES * minute // cents}) AS BIGINT)"
        return f"coalesce({amount}, 0)" if "fee" in fact else amount

    def _detect_price_unit(self, fact: str) -> tuple[int, int]:
        """Return the factor and divisor of ``detect_price_unit`` for the column of a field, such as ``rate``."""
        is_of_call = fact in {"fee", "next_fee", "minimum_charge"}
        return detect_price_unit(
            self.column_name(fact), self._sample_cells(self._found[fact][0]), is_of_call=is_of_call
        )

    def _describe_columns(self) -> str:
        """Return which columns have the prices, and in which units, for the user."""
        parts = [f"prefix = {self.column_name('prefix')}"]
        for price in self._prices:
            minute, cents = self._detect_price_unit(price.rate)
            time = "a minute" if minute == 1 else f"for {60 // minute} s"
            money = "price in hundredths of the currency" if cents > 1 else "price"
            which = f", {CONDITION_WORDS[price.condition]}," if price.condition else " later" if price.is_next else ""
            parts.append(f"{money} {time}{which} = {self.column_name(price.rate)}")
        facts = ("fee", "minimum_charge", "minimum", "increment", "surcharge", "valid_from", "valid_to", "status")
        parts += [f"{fact.replace('_', ' ')} = {self.column_name(fact)}" for fact in facts if fact in self._found]
        return f"{Path(self.sheet.name).name}: {', '.join(dict.fromkeys(parts))}"

    def _find_assumptions(self) -> list[str]:
        """Return notes on assumptions, and on terms above the table, that the user should check."""
        notes = []
        if self.has_surcharge:
            name = self.column_name("surcharge")
            notes.append(
                f"{name} is taken for a price a minute that callers from other regions pay in addition; "
                f"if it is a price for each call, name it: --price-columns fee={name}"
            )
        notes += [
            f"{self.column_name(price.rate)} is taken for a price a minute"
            for price in self._prices
            if _OTHER_TIMES.search(self.column_name(price.rate))
        ]
        has_steps = not {"minimum", "increment"}.isdisjoint(self._found)
        if line := next((line for line in self.sheet.above if _STEPS.search(line) and not has_steps), ""):
            notes.append(
                f"a line above the price list is not applied: {line}. Write such steps into a column Increment"
            )
        return notes

    def _has_first_rate(self) -> bool:
        """Return whether the minimum billed time has another price per minute than the time after it."""
        return (
            "next_rate" in self._found and not any(price.is_next for price in self._prices) and len(self._prices) == 1
        )

    def _minimum_charge_sql(self) -> str:
        """Return the SQL of the minimum price of a call; null if its column has whole numbers, which are seconds."""
        if "minimum_charge" not in self._found or self._has_minimum_seconds():
            return "CAST(NULL AS BIGINT)"
        return self._amount_sql("minimum_charge")

    def _has_minimum_seconds(self) -> bool:
        is_money = _CENTS.search(self.column_name("minimum_charge"))
        return not is_money and all(cell.isdecimal() for cell in self._sample_cells(self._found["minimum_charge"][0]))

    def _increments_sql(self, price: PriceColumns) -> str:
        """Return the SQL of the minimum billed time and the billing increment; ``30/6`` in one column is both."""
        least, step = (
            own if own in self._found else usual
            for own, usual in ((price.minimum, "minimum"), (price.increment, "increment"))
        )
        if least not in self._found and "minimum_charge" in self._found and self._has_minimum_seconds():
            least = "minimum_charge"
        minimum, increment = self._column_sql(least), self._column_sql(step)
        both = increment if step in self._found else minimum
        first = f"try_cast(regexp_extract({both}, '^\\s*([0-9]+)[a-z]*\\s*[/+-]', 1) AS INTEGER)"
        unit = _unit_seconds_sql(both)
        # A minimum of 30 says nothing about the time after it, which then counts by the second; 30/6 does.
        mark, usual = ("", unit) if step in self._found else ("[/+-]\\s*", "1")
        second = f"try_cast(regexp_extract({both}, '{mark}([0-9]+)(?:\\.0+)?[ a-zA-Z.]*$', 1) AS INTEGER)"
        alone = f"try_cast(regexp_extract({minimum}, '^\\s*([0-9]+)', 1) AS INTEGER) * {_unit_seconds_sql(minimum)}"
        each = f"greatest(coalesce({second} * {unit}, {usual}), 1)"
        return f"coalesce({first} * {unit}, {alone}, {each}) AS minimum_s, {each} AS increment_s"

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
            return sorted(name for (name,) in found if name)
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
            f"{chr(39)}from {chr(39)} || c{place}"
            if split_column_name(self.sheet.names[place]).startswith("origin")
            else f"c{place}"
            for place in places
        ]
        return f"lower(concat_ws(' ', '', {', '.join(texts)}))" if texts else "''"

    def _is_deleted_and_blocked_sql(self) -> tuple[str, str]:
        """Return two SQL conditions: a price was deleted from the list, and calls to the prefix are blocked."""
        deleted, blocked = ["FALSE"], ["FALSE"]
        for place in self._found.get("status", ()):
            text, name = f"lower(trim(c{place}))", split_column_name(self.sheet.names[place])
            if re.search("reject|block", name):
                blocked.append(f"coalesce({text} IN ('true', 'yes', 't', 'y', '1'), FALSE)")
            elif re.search("enabled|active", name):
                deleted.append(f"coalesce({text} IN ('false', 'no', 'f', 'n', '0'), FALSE)")
            deleted.append(f"coalesce(regexp_full_match({text}, '{_DELETED}'), FALSE)")
            blocked.append(f"coalesce(regexp_full_match({text}, '{_BLOCKED}'), FALSE)")
        return f"({' OR '.join(deleted)})", f"({' OR '.join(blocked)})"

    def _validity_sql(self, price: PriceColumns, is_deleted: str) -> tuple[str, str]:
        """Return the SQL of the first and the last time at which a price is valid."""
        from_ms, until_ms = self._date_sql("valid_from", _DATELESS), self._date_sql("valid_to", str(FOR_EVER_MS))
        if is_deleted != "(FALSE)":
            # The date of a deleted price is the day on which it ends.
            from_ms, until_ms = (
                f"CASE WHEN {is_deleted} THEN 0 ELSE {from_ms} END",
                f"CASE WHEN {is_deleted} THEN {from_ms} ELSE {until_ms} END",
            )
        if not any(each.is_next for each in self._prices):
            return from_ms, until_ms
        has_next = f"{self._amount_sql('next_rate')} IS NOT NULL AND {from_ms} > 0"
        if price.is_next:
            return from_ms, f"CASE WHEN {has_next} THEN {until_ms} ELSE 0 END"
        return (
            f"CASE WHEN {has_next} THEN 0 ELSE {from_ms} END",
            f"CASE WHEN {has_next} THEN {from_ms} ELSE {until_ms} END",
        )

    def _date_sql(self, fact: str, unknown: str) -> str:
        if fact not in self._found:
            return unknown
        place = self._found[fact][0]
        rows = self._db.execute(
            f"SELECT DISTINCT c{place} FROM price_list_text WHERE c{place} IS NOT NULL LIMIT {DATES_MAX}"
        ).fetchall()
        where = f"{self.sheet.name}, column {self.sheet.names[place]}"
        time = self._date_parser([row[0] for row in rows], where)(f"trim(c{place})")
        bad = self._db.execute(f"""SELECT rowid, c{place} FROM price_list_text WHERE {time} IS NULL
            AND NOT regexp_full_match(trim(c{place}), '{NO_TIME}', 'i') AND trim(c{place}) <> '' LIMIT 1""").fetchone()
        if bad is not None:
            line = bad[0] + self.sheet.head_lines + 1
            raise ConfigError("not a date", where=f"{where}, line {line}", expected="2026-12-31", actual=bad[1])
        if fact == "valid_to":
            # The price is still valid on the last day.
            time = f"{time} + CASE WHEN contains(c{place}, ':') THEN 0 ELSE {DAY_MS} END"
        return f"coalesce({time}, {unknown})"

    def _date_parser(self, texts: list[str], where: str) -> Callable[[str], str]:
        """Return a function that converts the SQL of a text to the SQL of its date, in the format of ``texts``.

        The texts may not show whether the day or the month comes first. In a list with prices by US state, the month
        does. If all dates are before or after the calls in both cases, the order does not matter. Otherwise, raises
        AmbiguousDateError.
        """
        try:
            return mixed_time_sql(texts, where, self._dates)
        except AmbiguousDateError as error:
            is_american = "intrastate" in self._found
            if not is_american and (self._time_range is None or not error.is_outside_period(*self._time_range())):
                raise
            return mixed_time_sql(texts, where, MONTH_FIRST)


def detect_price_unit(name: str, cells: Sequence[str], *, is_of_call: bool) -> tuple[int, int]:
    """Return a factor and a divisor that convert the prices of a column to prices per minute in the currency.

    The factor is 60 for prices per second, the divisor 100 for prices in cents; otherwise they are 1. The column's name
    and cells show the unit. is_of_call: the prices are per call, so that the factor is 1.
    """
    name = name.replace("_", " ")
    is_in_cents = _CENTS.search(name) or (cells and all(_CENT_CELL.fullmatch(cell) for cell in cells))
    seconds = None if is_of_call else _PER_SECONDS.search(name)
    length = int(seconds[1] or 1) if seconds else 60
    return 60 // length if 0 < length < 60 else 1, 100 if is_in_cents else 1


def _unit_seconds_sql(text: str) -> str:
    """Return the SQL of the seconds in the unit of a billing increment: 60 if it is in minutes, otherwise 1."""
    return f"CASE WHEN contains(lower({text}), 'min') THEN 60 ELSE 1 END"


def is_plain_number_sql(text: str) -> str:
    """Return the SQL condition for a text that has only digits and no leading 0."""
    return f"coalesce(regexp_full_match({text}, '[1-9][0-9]*'), FALSE)"
