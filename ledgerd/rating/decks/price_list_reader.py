"""Converts the text of a price list into rows with uniform prefixes, amounts, increments and dates.

A price list, or *rate deck*, says what a carrier charges for calls to numbers that begin with each *prefix*. The input
is the DuckDB table ``price_list_text``, with the text columns ``c0``, ``c1`` and so on. The output is the table
``deck_row`` (see ``deck_rows``). Decks are large, so Python decides how to read each column, and SQL converts the rows.

Terms:

- A *field* is the meaning of a column, such as ``rate`` or ``fee``. ``DeckColumns`` has found the *candidates*: the
  columns that may contain each field. The first is read.
- A *price* (``PriceColumns``) is a rate with its fee per call and its increment. A row may have several, for different
  dates or *conditions*, such as weekends or callers from outside Europe (see ``price_conditions``).
- An *increment* of 30/6 bills a *minimum* of 30 s, and then in *steps* of 6 s. Calls within a *grace* period are free.
- A *first rate* applies to the minimum, and a *follow rate* to the time after it.
- The field ``next_rate`` is either a follow rate or the rate from a later date. ``_find_prices`` decides which.
- A *unit* says for how many seconds a rate pays, and whether it is in cents.
- A row's *action* is ``rate``, ``block`` (calls have no rate), ``close`` (a shorter prefix applies) or ``prior`` (the
  rate before a change). A fifth, ``disable``, exists only within ``load_rows``.

Steps:

1. The constructor decides which prices a row has, and finds their unit and conditions.
2. ``load_rows`` rejects mistyped cells, and expands ranges of prefixes.
3. It runs ``_rows_sql`` for each price. The other ``*_sql`` methods supply the parts of that query.
4. It resolves the rows that close or disable a prefix.
5. ``deck_guesses`` and the ``describe_*`` methods then tell the user what was assumed.

Example. Under ``prefix,Rate,Next rate,Effective date``, the row ``49,0.02,0.05,2026-12-11`` has two prices. It becomes
two rows for the prefix 49: a ``prior`` rate of 2,000,000 until 11 December, and a ``rate`` of 5,000,000 from then on.

Invariants: amounts in ``deck_row`` are integers in 10^-8 of the currency, and rates are per minute, whatever the deck's
unit. An unreadable fee is an error that names its line if it has a digit or begins with ``#``, as ``0.O5`` does. Other
text counts as no fee, and ``unused_columns`` asks about it unless it is a word such as ``n/a``.

Tests: tests/ledgerd/rating/decks/test_price_list.py, and test_price_conditions.py, test_deck_terms.py,
test_deck_reading.py, test_further_rates.py and test_ended_codes.py beside it.
"""

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import InputError
from ledgerd.base.tables.amount_grammar import find_unit_letters
from ledgerd.base.tables.amount_sql import amount_sql
from ledgerd.base.tables.amounts import CURRENCY_SIGNS, find_currency
from ledgerd.base.tables.column_names import column_hint, normalize_column_name, split_column_name
from ledgerd.base.tables.file_reading import ColumnReading
from ledgerd.base.tables.sql import render_sql
from ledgerd.rating.decks.codes.code_cells import (
    CodeKind,
    note_marked_codes,
    refuse_partial_codes,
    remove_service_codes,
    resolve_spaces,
    spell_out_codes,
)
from ledgerd.rating.decks.codes.total_rows import remove_total_rows
from ledgerd.rating.decks.column_names import (
    FOLLOW_FIELDS,
    NEW_WORDS,
    closest_names,
    describe_field,
    is_billable_unit,
    is_follow_name,
)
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
from ledgerd.rating.decks.price_marks import detect_rate_unit, find_usual_words, read_marks
from ledgerd.rating.decks.row_places import describe_lines
from ledgerd.rating.decks.row_validity import DateOptions, RowValidity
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

_FIRST_RATE: Final = re.compile(r"init(?:ial|rate|price|cost)|first|(?:price|rate)1(?![0-9])")
"""Finds the name of a rate that applies only to the minimum duration, such as "initial_rate" or "Price 1"."""
_PPM: Final = re.compile(r"\bpp[mc]\b", re.IGNORECASE)
_ORIGIN: Final = r"\b(from|origin[a-z]*|callers?|cli)\b.{0,12}\b"
_ORIGIN_PATTERNS: Final = (
    ("no_number", r"\b(invalid|without|missing|unknown|no)( valid| a)* (cli|a.?number|number|caller|origin)\b"),
    ("outside", rf"{_ORIGIN}((outside|non|not|extra|rest of)[ -]*(the )?(europe|eea|eer|eu|world)|row)\b"),
    ("inside", rf"{_ORIGIN}(europe|eea|eer|eu)\b"),
)
"""The pattern for each condition on the caller. They match the origins "Invalid CLI", "Rest of World" and "EEA"."""
_ORIGIN_COLUMN: Final = re.compile("origin|caller", re.IGNORECASE)
_ANY_ORIGIN: Final = r"\W*|n/?a|none|row|(all|any|default|standard|base|general|other|rest of)\b.*"
"""Matches the origins that stand for all remaining callers. "ROW" is the rest of the world."""
_STATES_CURRENCY: Final = re.compile(r"\bcurrency\b|\b(?:rates|prices) (?:\w+ ){0,2}in\b", re.IGNORECASE)
_IN_MINUTES: Final = re.compile(r"\((?:in )?min\w*\.?\)|\bminutes\b", re.IGNORECASE)
_PRICE_FIELDS: Final = frozenset(
    {"rate", "surcharge", "next_rate", "next_fee", "next_minimum", "next_increment", *FOLLOW_FIELDS.values()}
).union(*CONDITION_KINDS)
"""These apply only if a price has them."""
_JOINT_FIELDS: Final = frozenset({"status", "valid_to", "origin"})
"""All candidates for these are read."""
_DESCRIBED_FIELDS: Final = (
    "country", "destination", "fee", "minimum_charge", "minimum", "increment", "grace", "included", "surcharge",
    "valid_from", "from_time", "valid_to", "to_time", "timezone", "status",
)  # fmt: skip


class PriceColumns(NamedTuple):
    """The columns that belong to one price, by field (see ``DECK_COLUMNS``). A row may have several prices."""

    rate: str
    condition: str = ""
    """The condition under which this price applies; empty for the price of all other calls."""
    fee: str = "fee"
    minimum: str = "minimum"
    increment: str = "increment"
    is_next: bool = False
    """Whether this price is valid from the date in the row, and the row's other prices only until that date."""


class _Terms(NamedTuple):
    """How a row bills durations. In SQL, this is the list ``terms``, which ``_term_sql`` indexes."""

    minimum_s: int
    step_s: int
    grace_s: int
    source: int
    """Where the increment comes from: ``_BY_DEFAULT``, ``_BY_USER`` or ``_BY_ROW``."""
    rate_unit_s: int
    """The number of seconds for which the rate pays."""
    first_rate_unit_s: int
    """The number of seconds for which the first rate pays."""


_BY_DEFAULT: Final = 0
_BY_USER: Final = 1
_BY_ROW: Final = 2


class PriceListReader:
    """Reads the rows of one price list.

    Attributes:
        stated: What the free text around the table says.
        given_fields: The fields whose column the user has chosen.
        validity: The reader of the rows' dates and statuses.
        unit: The unit of the rates.
        increment: The increment of rows that have none; None if the user states none.
        uses_default_increment: Whether some rows have no increment of their own. ``load_rows`` sets it.
        currency_texts: The texts that may name the currency of the rates, the most reliable first.
        conditions: All conditions that prices have, such as ``weekend``.
        region: The headings and cells that may name the callers' region, joined into one text.
        undated_next_rate: The name of a column of later rates that is not applied, because nothing dates it.
        left_out: Notes on the rows with totals or service codes. ``load_rows`` completes it.
        is_ppm_a_price: Whether the heading "ppm" means price per minute, and not pence per minute.
        has_surcharge: Whether prices for callers from other regions include a surcharge.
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

        ``candidates`` has the indexes of each field's columns, the most likely first. The reader may change it.
        """
        self._db = db
        self.sheet = sheet
        self._candidates = candidates
        self.given_fields = set(choices.price_columns)
        terms = choices.deck_terms()
        self.stated = StatedTerms(sheet)
        self.validity = RowValidity(db, sheet, candidates, stated=self.stated, options=dates or DateOptions())
        self.undated_next_rate = ""
        hours_in_heading = find_peak_hours(self.column_name("day"))
        self.peak_hours = hours_in_heading or terms.peak_hours or next(iter(self.stated.peak_hours), None)
        self._unit_letters: dict[int, str] = {}
        self.has_surcharge = False
        self._country = candidates.get("country", [None])[0]
        self._destination = f"c{candidates['destination'][0]}" if "destination" in candidates else "NULL::VARCHAR"
        self.left_out = remove_total_rows(
            db, sheet, column=f"c{candidates['prefix'][0]}", destination=self._destination
        )
        self._spell_out_codes()
        self._constants = self._find_constant_columns()
        self._given_unit = terms.unit
        self.increment = terms.increment

        # The unit, the currency and the conditions all depend on which columns have the prices.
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

        column_conditions = [price.condition for price in self._prices if price.condition]
        row_conditions = [] if column_conditions else self._row_conditions()
        self._has_row_conditions = bool(row_conditions)
        self.conditions = column_conditions or row_conditions
        self.region = (
            " ".join([*map(split_column_name, sheet.names), *self._origin_samples()]) if self.conditions else ""
        )
        self._used = self._find_used_columns()

    def used_columns(self) -> set[int]:
        """Return the numbers of the columns that are applied."""
        return set(self._used)

    def _find_used_columns(self) -> set[int]:
        """Of several candidates for a field, only the first is applied, unless all are read together."""
        applied = {"surcharge"} if self.has_surcharge else set()
        for price in self._prices:
            applied |= {price.rate, price.fee, price.minimum, price.increment, self.follow_field(price.rate)}
        applied |= self._candidates.keys() - _PRICE_FIELDS
        # A cell such as 60/1 is both the minimum and the increment, so the other column has no effect.
        for field, other in (("increment", "minimum"), ("minimum", "increment")):
            if self._has_pairs(field):
                applied.discard(other)
                break
        if not self._has_row_conditions:
            applied.discard("origin")
        used = set[int]()
        for field in applied & self._candidates.keys():
            columns = self._candidates[field]
            used.update(columns if field in _JOINT_FIELDS else columns[:1])
        return used

    def _has_pairs(self, field: str) -> bool:
        """Return whether every row with a rate has several durations in a field."""
        if field not in self._candidates:
            return False
        query = f"""SELECT DISTINCT coalesce({self._column_sql(field)}, '') FROM price_list_text
            WHERE regexp_matches({self._column_sql(self._prices[0].rate)}, '[0-9]') LIMIT {TERMS_MAX}"""
        return all(len(parse_durations(cell) or ()) > 1 for (cell,) in self._db.execute(query).fetchall())

    def column_of(self, field: str) -> int | None:
        """Return the number of the column for a field; None if there is none."""
        return self._candidates[field][0] if field in self._candidates else None

    def column_name(self, field: str) -> str:
        """Return the name of the column for a field, such as ``rate``; empty if there is none."""
        return self.sheet.names[self._candidates[field][0]] if field in self._candidates else ""

    def cells_of(self, field: str) -> list[str]:
        """Return the first cells of a field's column."""
        return self._sample_cells(self._candidates[field][0]) if field in self._candidates else []

    # -- columns of prices ---------------------------------------------------------------------------------------------

    def rate_fields(self) -> list[str]:
        """Return the fields whose rates are applied, without those that only follow the minimum duration."""
        return list(dict.fromkeys(price.rate for price in self._prices))

    def follow_field(self, field: str) -> str:
        """Return the field of the rate that replaces another after the minimum duration; empty if there is none."""
        if self._has_first_rate():
            return "next_rate"
        follow = FOLLOW_FIELDS.get(field, "")
        return follow if follow in self._candidates and not self._prices[-1].is_next else ""

    def accepts_follow_rate(self, field: str) -> bool:
        """Return whether a field of rates could still be given a rate for the time after the minimum duration."""
        return not (self.follow_field(field) or self._prices[-1].is_next)

    def _take_next_rate_as_follow_rate(self) -> None:
        """Pair the column that the user named as ``next_rate`` with a rate, if the names show that it follows one.

        In a Sipwise deck, ``onpeak_follow_rate`` follows ``onpeak_init_rate``, and not ``offpeak_init_rate``.
        """
        if not (name := self.column_name("next_rate")):
            return
        rates = {self.column_name(field): field for field in FOLLOW_FIELDS if field in self._candidates}
        siblings = closest_names(name, rates)
        if len(siblings) != 1 or not is_follow_name(name):
            return
        follow = FOLLOW_FIELDS[rates[siblings[0]]]
        if follow not in self._candidates:
            self._candidates[follow] = self._candidates.pop("next_rate")

    def _find_prices(self) -> list[PriceColumns]:
        """Return the columns of each price that a row has. A row may have prices for several conditions or dates."""
        if prices := self._find_conditional_prices() or self._find_prices_with_next_rate():
            return prices
        # In "prefix,rate,surcharge", callers from outside the region or without a valid number pay both amounts.
        if any(re.search("[1-9]", cell) for cell in self.cells_of("surcharge")):
            self.has_surcharge = True
            return [PriceColumns("rate"), PriceColumns("rate", "outside"), PriceColumns("rate", "no_number")]
        return [PriceColumns("rate")]

    def _find_conditional_prices(self) -> list[PriceColumns]:
        """Return the prices of a deck with columns for conditions, such as ``Day,Evening,Weekend``; else nothing."""
        candidates = self._candidates
        for kind in CONDITION_KINDS:
            prices = [PriceColumns(rate=name, condition=name) for name in kind if name in candidates]
            if not prices:
                continue
            # In "Rate,Weekend", the general rate is needed for the rest of the week.
            conditional_columns = {self.column_of(price.rate) for price in prices}
            has_general_rate = "rate" in candidates and self.column_of("rate") not in conditional_columns
            covers_all_calls = all(name in candidates or FALLBACK_CONDITIONS.get(name) in candidates for name in kind)
            return [PriceColumns("rate"), *prices] if has_general_rate and not covers_all_calls else prices
        return []

    def _find_prices_with_next_rate(self) -> list[PriceColumns]:
        """Return the prices of a deck with both a rate and a next rate, and narrow their candidates; else nothing.

        The result determines what ``next_rate`` means to the other methods:

        - A follow rate: there is one price, and the field stays a candidate. ``_has_first_rate`` tests for this.
        - A later rate: there are two prices. ``self._prices[-1].is_next`` tests for this.
        - Nothing, for lack of a date: there is one price, and the field is removed from the candidates.
        """
        candidates = self._candidates
        current = [column for column in candidates.get("rate", ()) if column not in candidates.get("next_rate", ())]
        if "next_rate" not in candidates or not current:
            return []
        candidates["rate"] = current
        # "initial_rate,next_rate" is one price, whose next rate follows the minimum duration.
        if _FIRST_RATE.search(normalize_column_name(self.column_name("rate"))):
            return [PriceColumns("rate")]
        # A later rate needs a date, unless it is called new, as in "Old Price,New Price".
        if "valid_from" not in candidates and not self._has_new_rate():
            self.undated_next_rate = self.column_name("next_rate")
            del candidates["next_rate"]
            return [PriceColumns("rate")]
        fee = "next_fee" if "next_fee" in candidates else "fee"
        later = PriceColumns("next_rate", fee=fee, minimum="next_minimum", increment="next_increment", is_next=True)
        return [PriceColumns("rate"), later]

    def _has_new_rate(self) -> bool:
        """Return whether the later rate is called new, so that it applies even in a row without a date."""
        return bool(re.search(NEW_WORDS, self.column_name("next_rate"), re.IGNORECASE))

    def _is_ppm_a_price(self) -> bool:
        """Return whether "ppm" in the heading means price per minute. A rate of 1 under "Day PPM" is in pence."""
        rate = self._prices[0].rate
        if not _PPM.search(self.column_name(rate)):
            return False
        if self._given_unit:
            return not self._given_unit.is_in_cents
        query = f"SELECT median(nullif({self._price_sql(rate)}, 0)) < {PENCE_MIN} FROM price_list_text"
        return self._db.execute(query).fetchone() == (True,)

    def _without_ppm(self, name: str) -> str:
        """Return a text without a "ppm" that would wrongly be read as pence."""
        return _PPM.sub("per minute", name) if self.is_ppm_a_price else name

    def rounding_decimals(self) -> list[int]:
        """Return the different numbers of decimals to which rows say that a call's charge is rounded."""
        cells = self.cells_of("decimals")
        return sorted({int(cell) for cell in cells if re.fullmatch("[0-9]{1,2}", cell)})

    def _sample_cells(self, column: int) -> list[str]:
        rows = self._db.execute(
            f"SELECT trim(c{column}) FROM price_list_text WHERE trim(c{column}) <> '' LIMIT 200"
        ).fetchall()
        return [row[0] for row in rows]

    # -- rows ---------------------------------------------------------------------------------------------------------

    def load_rows(self, number: int = 0) -> None:
        """Add the list to the table ``deck_row``, a row for each prefix. Raises InputError.

        ``number`` is the index of this list among the deck's files, which is stored as ``part``.
        """
        self._check_cells()
        prefix = f"c{self._candidates['prefix'][0]}"
        rates = f"concat({', '.join(map(self._column_sql, self.rate_fields()))})"
        self.left_out += remove_service_codes(self._db, self.sheet, column=prefix, rate=rates)
        self._constants.pop(self._candidates["prefix"][0], None)
        is_priced = f"(regexp_matches({rates}, '[0-9]') OR trim({self._column_sql('status')}) <> '')"
        kind = self._prefix_kind()
        refuse_partial_codes(
            self._db, self.sheet, prefix, kind=kind, destination=self._destination, is_priced=is_priced
        )
        self._expand_ranges()
        for price in self._prices:
            target = "INSERT INTO deck_row" if has_deck_rows(self._db) else "CREATE TABLE deck_row AS"
            self._db.execute(f"{target} {self._rows_sql(price, number)}")
        # The price in a row that closes a code applied until then.
        closing = f"part = {number} AND action = 'close' AND rate IS NOT NULL AND until_ms > 0"
        self._db.execute(f"""INSERT INTO deck_row
                SELECT * REPLACE ('prior' AS action, 0 AS from_ms, from_ms AS until_ms) FROM deck_row WHERE {closing};
            UPDATE deck_row SET rate = NULL, first_rate = NULL WHERE {closing}""")
        # The price of a disabled row never applies. The row closes its code, unless another one has a rate for it.
        self._db.execute(f"""UPDATE deck_row own SET until_ms = 0 WHERE action = 'disable' AND EXISTS (
                FROM deck_row other WHERE other.action = 'rate' AND other.part = {number} AND other.prefix = own.prefix
                    AND other.condition = own.condition AND other.until_ms > own.from_ms);
            UPDATE deck_row SET action = 'close', rate = NULL, first_rate = NULL WHERE action = 'disable'""")

    def _codes_sql(self, more: str = "") -> str:
        """Return a query with a row for each prefix or range.

        Its columns are the ``line`` in the file, the ``first`` prefix, the ``last`` one (null unless it is a range),
        and the SQL expressions in ``more``.
        """
        country = "''" if self._country is None else f"regexp_replace(c{self._country}, '^00|\\.0+$|[^0-9]', '', 'g')"
        # 44.0 is how a spreadsheet writes a prefix.
        begin = "regexp_replace(split_part(code, '-', 1), '^00|\\.0{1,2}$|[^0-9]', '', 'g')"
        low = f"CASE WHEN {is_plain_number_sql('code')} THEN code ELSE {begin} END"
        high = "regexp_replace(split_part(code, '-', 2), '^00([0-9]{3})|[^0-9]', '\\1', 'g')"
        # 4420-29 ends at 4429.
        high = (
            f"CASE WHEN length({high}) < length({begin}) THEN left({begin}, -length({high})) || {high} ELSE {high} END"
        )
        leading_1 = "'1' || " if self._lacks_country_code() else ""
        return f"""SELECT * EXCLUDE (country, code), {leading_1}country || {low} AS first,
                CASE WHEN contains(rtrim(code, '-'), '-') THEN {leading_1}country || {high} END AS last
            FROM (SELECT rowid + {self.sheet.head_lines + 1} AS line, {country} AS country,
                unnest({self._prefixes_sql()}) AS code, {more} FROM price_list_text)"""

    def _expand_ranges(self) -> None:
        """Create the table ``prefix_range`` with the prefixes of each range. Raises InputError for an invalid one."""
        query = f"SELECT count(*) FROM price_list_text WHERE regexp_matches({self._column_sql('prefix')}, '-')"
        ranges = []
        if self._db.execute(query).fetchone() != (0,):
            # A note below the table may have figures and dashes.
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
        # All ranges are passed as one text: "FIRST LAST PREFIX PREFIX ...", with commas between the ranges.
        self._db.execute(
            """CREATE OR REPLACE TEMP TABLE prefix_range AS SELECT cells[1] AS first, cells[2] AS last,
                cells[3:] AS prefixes FROM (SELECT string_split(unnest(string_split(?, ',')), ' ') AS cells)""",
            [",".join(rows)],
        )

    def _rows_sql(self, price: PriceColumns, number: int) -> str:
        """Return the query that makes the rows of ``deck_row`` for one price.

        Its parts come from several methods, and refer to each other by these SQL names:

        - ``action`` is named in ``cells``. The start and end from ``_validity_sql`` read it.
        - ``terms`` is the list from ``_terms_sql``. ``_term_sql`` reads its items.
        - ``unit_rate`` and ``first_unit_rate`` are for the deck's unit of time. The outer query makes them per minute.
        - ``first`` and ``last`` are the ends of a range, from ``_codes_sql``.
        - ``prefixes`` lists that range, and comes from the table that ``_expand_ranges`` creates.
        """
        has_surcharge = self.has_surcharge and price.condition
        surcharge = f" + coalesce({self._amount_sql('surcharge')}, 0)" if has_surcharge else ""
        rate = self._amount_sql(price.rate) + surcharge
        first_rate = "CAST(NULL AS BIGINT)"
        if follow := self.follow_field(price.rate):
            first_rate = rate
            rate = self._amount_sql(follow) + surcharge
            # An equal first rate is redundant, unless rates are per increment: minimum and step may differ.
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
        return f"""
            SELECT * EXCLUDE (first, last, prefixes, terms, unit_rate, first_unit_rate),
                {_term_sql("minimum_s")} AS minimum_s, {_term_sql("step_s")} AS increment_s,
                {_term_sql("grace_s")} AS grace_s, {_term_sql("source")} <> {_BY_DEFAULT} AS has_increment,
                {_term_sql("source")} = {_BY_ROW} AS has_own_increment,
                {_per_minute_sql("unit_rate", _term_sql("rate_unit_s"))} AS rate,
                {_per_minute_sql("first_unit_rate", _term_sql("first_rate_unit_s"))} AS first_rate,
                CAST(unnest(coalesce(prefixes, [first])) AS VARCHAR) AS prefix, {number} AS part
            FROM ({self._codes_sql(cells)}) LEFT JOIN prefix_range USING (first, last) WHERE first <> ''"""

    def _column_sql(self, field: str) -> str:
        """Return the SQL of a field's cell; null if the deck has no such column."""
        if field not in self._candidates:
            return "CAST(NULL AS VARCHAR)"
        place = self._candidates[field][0]
        return self._constants.get(place, f"c{place}")

    def _prefix_kind(self) -> CodeKind:
        return "called" if self._country is None else "area"

    def _spell_out_codes(self) -> None:
        """Rewrite the codes as plain lists. Spaces may group digits ("+44 7700") or separate codes ("+4420 +4421")."""
        for field in self._candidates.keys() & {"prefix", "country"}:
            note_marked_codes(self._db, self.sheet, f"c{self._candidates[field][0]}")
        kinds: dict[str, CodeKind] = {"prefix": self._prefix_kind(), "origin_prefix": "caller"}
        for field, kind in kinds.items():
            if field in self._candidates:
                column = f"c{self._candidates[field][0]}"
                where = f"{self.sheet.name}, column {self.column_name(field)}"
                spell_out_codes(self._db, column, kind=kind)
                resolve_spaces(self._db, column, kind=kind, destination=self._destination, where=where)

    def _find_constant_columns(self) -> dict[int, str]:
        """Return the columns that have the same text in all rows, such as the currency, each with this text in SQL.

        Queries contain this text instead of the column: DuckDB then evaluates patterns only once, and not for each row.
        """
        places = sorted(set[int]().union(*self._candidates.values()))
        ends = ", ".join(f"min(c{place}), max(c{place}), count(c{place}) = count(*)" for place in places)
        values = self._db.execute(f"SELECT {ends} FROM price_list_text").fetchone() or ()
        columns = zip(places, values[::3], values[1::3], values[2::3], strict=True)
        return {
            place: render_sql(t"CAST({least} AS VARCHAR)")
            for place, least, most, is_full in columns
            if is_full and least is not None and least == most
        }

    def _prefixes_sql(self) -> str:
        """Return the SQL expression that splits a cell into its prefixes and ranges."""
        prefix = self._column_sql("prefix")
        if self._has_joined_codes(prefix):
            # Other rows of such a column may still have ranges, such as 4477-4479.
            unsigned = f"ltrim({prefix}, '+')"
            is_joined = f"{country_code_sql(unsigned)} = split_part({unsigned}, '-', 1)"
            prefix = f"CASE WHEN {is_joined} THEN replace({prefix}, '-', '') ELSE {prefix} END"
        parted = f"regexp_replace({prefix}, '\\s*-\\s*', '-', 'g')"
        listed = f"list_filter(regexp_split_to_array({parted}, '[,;/|\\s]+'), lambda item: item <> '')"
        # A spreadsheet may have grouped the digits of a single prefix, as in "4,477".
        where = f"{self.sheet.name}, column {self.column_name('prefix')}"
        when_grouped = ""
        if pattern := single_prefix_pattern(self._db, prefix, where, is_international=self._country is None):
            ungrouped = f"regexp_replace({prefix}, '[ ,]', '', 'g')"
            when_grouped = f"WHEN regexp_full_match(trim({prefix}), '{pattern}') THEN [{ungrouped}]"
        # Nearly all cells have only digits, which is tested first because that is fast.
        codes = f"CASE WHEN {is_plain_number_sql(prefix)} THEN [{prefix}] {when_grouped} ELSE {listed} END"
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
        for (cell,) in rows:
            first, second, *further = cell.lstrip("+").split("-")
            # 351-353 may be a range, but 49-30 and 1-876 are not.
            may_be_range = not further and len(first) == len(second) and first <= second
            if int(first) in KNOWN and not may_be_range:
                return True
        return False

    def _lacks_country_code(self) -> bool:
        """Return whether North American prefixes lack the country code 1, as 212 does under the heading "npanxx".

        NPA is the area code, which never begins with 0 or 1, and NXX is the exchange.
        """
        name = split_column_name(self.column_name("prefix"))
        is_american = "npa" in name or "nxx" in name or "intrastate" in self.conditions
        digits = [re.sub(r"\D", "", cell) for cell in self.cells_of("prefix")]
        return is_american and bool(digits) and all(code[:1] not in {"", "0", "1"} for code in digits)

    def _currency_sql(self) -> str:
        """Return the SQL of a currency code; signs such as € are converted."""
        text = f"replace(upper(trim({self._column_sql('currency')})), 'GBX', 'GBP')"
        signs = " ".join(f"WHEN '{sign}' THEN '{name}'" for sign, name in CURRENCY_SIGNS.items())
        return f"CASE {text} {signs} ELSE coalesce(nullif(regexp_replace({text}, '[^A-Z]', '', 'g'), ''), {text}) END"

    # -- amounts ------------------------------------------------------------------------------------------------------

    def _price_sql(self, field: str) -> str:
        """Return the SQL of the number in a field's cell; null if it has none."""
        column = self._candidates[field][0]
        if column not in self._unit_letters:
            self._unit_letters[column] = find_unit_letters(self._sample_cells(column))
        return amount_sql(self._column_sql(field), letters=self._unit_letters[column])

    def _amount_sql(self, field: str) -> str:
        """Return the SQL of an amount in 10^-8 of the currency, from a text with any decimal separator."""
        if field not in self._candidates:
            return "CAST(0 AS BIGINT)"
        wide = f"CAST({self._price_sql(field)} AS DECIMAL(38, {RATE_PLACES}))"
        factor = 10**RATE_PLACES // (100 if self._unit_of(field).is_in_cents else 1)
        amount = f"CAST(round({wide} * {factor}) AS BIGINT)"
        return f"coalesce({amount}, 0)" if "fee" in field else amount

    def _check_cells(self) -> None:
        """Raise InputError for a mistyped prefix, and for an unreadable fee that would otherwise count as none."""
        prefix = self._column_sql("prefix")
        # These are typing errors such as "4O7", "l212" and "4x7": each letter looks like 0 or 1, or stands alone
        # between digits. Cells with other letters may be titles or notes.
        has_lookalike = f"regexp_full_match({prefix}, '[^A-Za-z]*(([OoIl]|[0-9][A-Za-z][0-9])[^A-Za-z]*)+')"
        is_mistyped = f"{has_lookalike} AND regexp_matches({prefix}, '[0-9]')"
        self._refuse_cells("prefix", is_mistyped, "invalid prefix", "e.g. 4420")
        is_rate_row = rf"regexp_matches({prefix}, '^\W*[0-9]')"
        if self._country is not None:
            is_list = f"regexp_matches(c{self._country}, '[0-9] *[,;/|&] *[+0-9]')"
            self._refuse_cells("country", f"{is_list} AND {is_rate_row}", "invalid country code", "e.g. 44")
        if "included" in self._candidates:
            is_invalid = f"NOT regexp_full_match(trim({self._column_sql('included')}), '([0-9]{{1,6}}([.]0+)?)?')"
            self._refuse_cells("included", f"{is_invalid} AND {is_rate_row}", "invalid number of seconds", "e.g. 30")
        fields = {"minimum_charge", "next_rate", *FOLLOW_FIELDS.values(), *(price.fee for price in self._prices)}
        if self.has_surcharge:
            fields.add("surcharge")
        # "0.O5", "#REF!" and "-0.05" are errors, but an empty cell is not. Only a surcharge may be negative.
        for field in sorted(fields & self._candidates.keys()):
            cell = self._column_sql(field)
            is_unreadable = f"{self._price_sql(field)} IS NULL AND regexp_matches({cell}, '[0-9]|^#')"
            if field != "surcharge":
                is_unreadable = f"({is_unreadable} OR {self._price_sql(field)} < 0)"
            self._refuse_cells(field, f"{is_unreadable} AND {is_rate_row}", "invalid price", "e.g. 0.0042")
        for field in dict.fromkeys([*self.rate_fields(), *sorted(fields & self._candidates.keys())]):
            self._check_marks(field, is_rate_row)

    def _check_marks(self, field: str, is_rate_row: str) -> None:
        """Raise InputError for a price that states another currency or unit than it is read in, or a condition."""
        cell = self._column_sql(field)
        # Prices that differ only in their digits have the same marks.
        rows = self._db.execute(f"""SELECT min(rowid), arg_min({cell}, rowid), coalesce({self._currency_sql()}, ''),
                coalesce({self._column_sql("unit")}, '') FROM price_list_text
            WHERE regexp_matches({cell}, '[^0-9., -]') AND {self._price_sql(field)} > 0 AND {is_rate_row}
            GROUP BY regexp_replace({cell}, '[0-9]', '', 'g'), 3, 4 ORDER BY 1""").fetchall()
        usual_words = find_usual_words(self.cells_of(field)) if rows else ()
        for row, text, row_currency, row_unit in rows:
            marks = read_marks(text)
            # If nothing else names the deck's currency, the first price that does so decides.
            if marks.currency and not self._stated_currency():
                self.currency_texts.append(text)
            currency = row_currency if re.fullmatch("[A-Z]{3}", row_currency) else self._stated_currency()
            unit = self._unit_of(field)
            unit = unit._replace(seconds=next(filter(None, parse_durations(row_unit) or ()), unit.seconds))
            # The user may override the unit of a whole column, but not that of some of its cells.
            units = [unit, self._unit_in_column(field)] if self._given_unit else [unit]
            if not marks.fits_currency(currency):
                what = "the price is in another currency"
                expected = currency
            elif not any(marks.fits_unit(each, is_per_call=_is_per_call(field)) for each in units):
                what = "the price has a different unit from its column"
                expected = "the same unit in all rows"
            elif marks.word not in usual_words:
                what = "invalid price"
                expected = "e.g. 0.0042"
            else:
                continue
            where = describe_lines(
                self._db, self.sheet, row + self.sheet.head_lines + 1, column=self.column_name(field)
            )
            raise InputError(what, where=where, expected=expected, actual=text)

    def _stated_currency(self) -> str:
        """Return the currency that the deck names outside a column of currencies, or ``$``; empty if it names none."""
        return next(filter(None, (find_currency(text, dollar="$") for text in self.currency_texts)), "")

    def _refuse_cells(self, field: str, condition: str, what: str, expected: str) -> None:
        """Raise InputError with a field's cell in the first row that meets an SQL condition."""
        query = f"SELECT rowid, {self._column_sql(field)} FROM price_list_text WHERE {condition} ORDER BY rowid LIMIT 1"
        if (bad := self._db.execute(query).fetchone()) is not None:
            line = bad[0] + self.sheet.head_lines + 1
            where = describe_lines(self._db, self.sheet, line, column=self.column_name(field))
            raise InputError(what, where=where, expected=expected, actual=bad[1])

    def _unit_of(self, field: str) -> RateUnit:
        """Return the unit of a field's amounts.

        The user's choice comes first, then the column ("Price per 6 sec", or cells such as "2.0c"), and then a note
        ("All prices in pence per minute").
        """
        in_column = self._unit_in_column(field)
        if self._given_unit is not None:
            fee_unit = RateUnit(60, in_column.is_in_cents or self._given_unit.is_in_cents)
            return fee_unit if _is_per_call(field) else self._given_unit
        in_note = next(iter(self.stated.units), RateUnit())
        # 60 s is also the default, so it overrides a note only if the heading mentions minutes.
        column_states_time = in_column.seconds != 60 or "min" in self.column_name(field).lower()
        seconds = in_column.seconds if column_states_time else in_note.seconds
        is_pence = any(cell == "GBp" or find_stated_unit(cell).is_in_cents for cell in self.cells_of("currency")[:1])
        return RateUnit(seconds, in_column.is_in_cents or in_note.is_in_cents or is_pence)

    def _unit_in_column(self, field: str) -> RateUnit:
        name = self._without_ppm(self.column_name(field))
        unit = detect_rate_unit(name, self.cells_of(field))
        states_time = unit.seconds != 60 or "min" in name.lower() or self.stated.units
        is_per_unit = field == "rate" and not states_time and is_billable_unit(self.column_name("increment"))
        return unit._replace(seconds=0) if is_per_unit else unit

    def unit_note(self) -> str:
        """Return the sentence that gave the rates a unit which their column does not show; empty if there is none."""
        shown = self._unit_in_column(self._prices[0].rate)
        return "" if self._given_unit or shown == self.unit else next(iter(self.stated.units.values()), "")

    def is_unit_assumed(self) -> bool:
        """Return whether neither the user nor the deck says that the rates are whole currency units per minute."""
        is_named = re.search("min", self._without_ppm(self.column_name(self._prices[0].rate)), re.IGNORECASE)
        is_stated = self._given_unit or is_named or self.stated.units or "unit" in self._candidates
        return self.unit == RateUnit() and not is_stated

    def describe_columns(self) -> tuple[ColumnReading, ...]:
        """Return which columns were read, and in which units."""
        columns = [ColumnReading("prefix", "prefix", self.column_name("prefix"))]
        for price in self._prices:
            label = self._describe_price(price)
            unit = self._describe_unit(price.rate)
            columns.append(ColumnReading(price.rate, label, self.column_name(price.rate), unit))
            if follow := self.follow_field(price.rate):
                columns.append(ColumnReading(follow, f"{label} after the minimum duration", self.column_name(follow)))
        formats = dict.fromkeys(("valid_from", "valid_to"), self.validity.describe_zone())
        columns += [
            ColumnReading(field, describe_field(field), self.column_name(field), formats.get(field, ""))
            for field in _DESCRIBED_FIELDS
            if field in self._candidates
        ]
        further_ends = self._candidates.get("valid_to", [])[1:]
        columns += [
            ColumnReading("valid_to", describe_field("valid_to"), self.sheet.names[place]) for place in further_ends
        ]
        if self.increment and {"minimum", "increment"}.isdisjoint(self._candidates):
            columns.append(ColumnReading("increment", "increment", "", str(self.increment)))
        return tuple(dict.fromkeys(columns))

    def _describe_price(self, price: PriceColumns) -> str:
        if self._prices[-1].is_next and self._has_new_rate():
            return "rate" if price.is_next else "rate before the change"
        if price.condition:
            return f"rate {CONDITION_WORDS[price.condition]}"
        return "rate later" if price.is_next else "rate"

    def _describe_unit(self, field: str) -> str:
        seconds, is_in_cents = self._unit_of(field)
        if "unit" in self._candidates and not self._given_unit:
            time = f"per {self.column_name('unit')}"
        else:
            time = {60: "per minute", 0: "per increment"}.get(seconds, f"per {seconds} s")
        return f"in cents {time}" if is_in_cents else time

    def describe_further_columns(self) -> tuple[ColumnReading, ...]:
        """Return the columns that state the currency and unit of the rates."""
        fields = ("currency",) if self._given_unit else ("currency", "unit")
        return tuple(
            ColumnReading(field, field, self.column_name(field)) for field in fields if field in self._candidates
        )

    def _has_first_rate(self) -> bool:
        """Return whether the minimum billed time has another price per minute than the time after it.

        This covers only a ``next_rate`` that is a follow rate. ``follow_field`` also knows the ``FOLLOW_FIELDS``.
        """
        return (
            "next_rate" in self._candidates
            and not any(price.is_next for price in self._prices)
            and len(self._prices) == 1
        )

    def _minimum_charge_sql(self) -> str:
        """Return the SQL of the minimum price of a call; null if its column has whole numbers, which are seconds."""
        if "minimum_charge" not in self._candidates or self.has_minimum_seconds():
            return "CAST(NULL AS BIGINT)"
        return self._amount_sql("minimum_charge")

    def has_minimum_seconds(self) -> bool:
        """Return whether the column for the minimum charge has whole numbers, which are taken for seconds."""
        is_money = find_stated_unit(self.column_name("minimum_charge")).is_in_cents
        return not is_money and all(
            cell.isdecimal() for cell in self._sample_cells(self._candidates["minimum_charge"][0])
        )

    def _terms_sql(self, price: PriceColumns) -> str:
        """Return the SQL of a row's ``_Terms``. Raises InputError for unreadable ones.

        Increments have many spellings ("60/1", "60+1", "1 min/1 s"), but one deck uses few. So Python parses each
        distinct combination of cells once, and a CASE expression looks up the result.
        """
        minimum = price.minimum if price.minimum in self._candidates else "minimum"
        step = price.increment if price.increment in self._candidates else "increment"
        if minimum not in self._candidates and "minimum_charge" in self._candidates and self.has_minimum_seconds():
            minimum = "minimum_charge"
        cells = [f"coalesce({self._column_sql(field)}, '')" for field in (minimum, step, "grace", "unit")]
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
                terms[text] = list(self._read_terms(*texts))
            except ValueError as error:
                where = describe_lines(self._db, self.sheet, row + self.sheet.head_lines + 1)
                raise InputError("invalid increment", where=where, expected="e.g. 60 or 30/6", actual=error) from None
        default = next(iter(terms.values())) if terms else list(self._read_terms("", "", "", ""))
        cases = " ".join(
            render_sql(t"WHEN {text} THEN [{values}]") for text, values in terms.items() if values != default
        )
        return render_sql(t"CASE {key:sql} {cases:sql} ELSE [{default}] END" if cases else t"[{default}]")

    def _read_terms(self, minimum: str, step: str, grace: str, unit: str) -> _Terms:
        """Return the terms in the cells of a row. Raises ValueError with a cell that cannot be read."""
        row_increment = read_increment(
            self._with_time_unit("minimum", minimum), self._with_time_unit("increment", step)
        )
        if row_increment is None:
            self.uses_default_increment = True
            source = _BY_DEFAULT if self.increment is None else _BY_USER
        else:
            source = _BY_ROW
        increment = row_increment or self.increment or PER_SECOND
        grace_s = max([increment.grace_s, *(parse_durations(grace) or ())])
        # A row may have its own unit, such as "6s" under "RateUnit". A unit of 0 s means per increment.
        row_units_s = [] if self._given_unit else parse_durations(unit) or []
        unit_s = next(filter(None, row_units_s), self.unit.seconds)
        return _Terms(
            minimum_s=increment.minimum_s,
            step_s=increment.step_s,
            grace_s=grace_s,
            source=source,
            rate_unit_s=unit_s or increment.step_s,
            first_rate_unit_s=unit_s or increment.minimum_s or increment.step_s,
        )

    def _with_time_unit(self, field: str, cell: str) -> str:
        """Return a duration with the unit that only its heading states, as in "Increment (minutes)"."""
        return f"{cell} min" if cell.isdecimal() and _IN_MINUTES.search(self.column_name(field)) else cell

    # -- conditions and validity --------------------------------------------------------------------------------------

    def _condition_sql(self, price: PriceColumns) -> str:
        """Return the SQL of a price's condition, which is known from the column's name or from words in the row."""
        if price.condition or not self._has_row_conditions:
            return render_sql(t"{price.condition}")
        if "origin_prefix" in self._candidates:
            return self._origin_codes_sql()
        cases = " ".join(
            f"WHEN regexp_matches({self._origin_text_sql()}, '{pattern}') THEN '{name}'"
            for name, pattern in _ORIGIN_PATTERNS
        )
        return f"CASE {cases} ELSE '' END"

    def _row_conditions(self) -> list[str]:
        """Return all conditions that are named in rows, and not by columns."""
        if "origin_prefix" in self._candidates:
            rows = self._db.execute(f"SELECT DISTINCT {self._origin_codes_sql()} FROM price_list_text").fetchall()
            # A rate for callers from one country takes precedence over one for a list that includes it.
            return sorted((name for (name,) in rows if name), key=lambda name: (name.count(","), name))
        matches = [
            f"count(*) FILTER (regexp_matches({self._origin_text_sql()}, '{pattern}'))"
            for _, pattern in _ORIGIN_PATTERNS
        ]
        counts = self._db.execute(f"SELECT {', '.join(matches)} FROM price_list_text").fetchone() or ()
        return [name for (name, _), count in zip(_ORIGIN_PATTERNS, counts, strict=True) if count]

    def _origin_codes_sql(self) -> str:
        """Return the SQL of the condition ``from CODES``, made from the column with the callers' prefixes.

        The cell "31,32,33" becomes ``from 31,32,33``, and "local" in a row for 4930 becomes ``from 49``. The condition
        is empty in rows without such prefixes.
        """
        called = f"regexp_replace({self._column_sql('prefix')}, '^0+|[^0-9]', '', 'g')"
        text = f"lower(trim({self._column_sql('origin_prefix')}))"
        codes = f"array_to_string(regexp_extract_all({text}, '[0-9]+'), ',')"
        return f"""CASE WHEN {text} IN ('local', 'domestic', 'national')
                THEN '{CALLERS_FROM}' || {country_code_sql(called)}
            WHEN regexp_matches({text}, '[0-9]') THEN '{CALLERS_FROM}' || {codes} ELSE '' END"""

    def unknown_origins(self) -> list[str]:
        """Return some names in a column of origins that lead to no condition."""
        named = (place for place in self._candidates.get("origin", ()) if _ORIGIN_COLUMN.match(self.sheet.names[place]))
        if (column := next(named, None)) is None:
            return []
        rows = self._db.execute(f"""SELECT DISTINCT trim(c{column}) FROM price_list_text
            WHERE {self._condition_sql(self._prices[0])} = '' AND regexp_matches({self._column_sql("prefix")}, '[0-9]')
                AND NOT regexp_full_match(trim(c{column}), '{_ANY_ORIGIN}', 'i') ORDER BY 1 LIMIT 3""").fetchall()
        return [name for (name,) in rows]

    def _origin_samples(self) -> list[str]:
        """Return texts of some rows whose price is for certain callers."""
        if not self._has_row_conditions or "origin_prefix" in self._candidates:
            return []
        pattern = "|".join(pattern for _, pattern in _ORIGIN_PATTERNS)
        query = f"""SELECT {self._origin_text_sql()} AS words FROM price_list_text
            WHERE regexp_matches(words, '{pattern}') LIMIT 100"""
        return [row[0] for row in self._db.execute(query).fetchall()]

    def _origin_text_sql(self) -> str:
        """Return the SQL of the texts in a row that may name the callers' region."""
        places = dict.fromkeys([*self._candidates.get("destination", ())[:1], *self._candidates.get("origin", ())])
        texts = [
            f"'from ' || c{place}" if split_column_name(self.sheet.names[place]).startswith("origin") else f"c{place}"
            for place in places
        ]
        return f"lower(concat_ws(' ', '', {', '.join(texts)}))" if texts else "''"

    def _validity_sql(self, price: PriceColumns, number: int) -> tuple[str, str, str]:
        """Return the SQL of a price's action, and of its start and end, which may refer to ``action``.

        That is the SQL name which ``_rows_sql`` gives to the first result, so it includes the change to ``prior``
        below. A price that does not apply ends at 0. The first case that fits a row decides::

            the row                      action    starts at             ends at
            is disabled                  disable   its start             never
            is closed                    close     its end, else start   never
            is blocked                   block     its start             its end
            any other                    rate      its start             its end

        In a deck with a later rate, a row that has one or is blocked, and is not closed, becomes two: the current price
        is ``prior`` until the row's start, and the later price follows the table. Other rows have only the current one.
        """
        validity = self.validity
        has_two_rates = self._prices[-1].is_next
        is_closed = validity.is_closed_sql()
        is_blocked = validity.is_blocked_sql()
        # The date in a title matters once there is an earlier rate, in this file or in another.
        stated_ms = validity.effective_ms
        start = render_sql(t"coalesce({validity.start_sql:sql}, {stated_ms if number or has_two_rates else 0})")
        action = f"""CASE WHEN {validity.is_disabled_sql()} THEN 'disable' WHEN {is_closed} THEN 'close'
            WHEN {is_blocked} THEN 'block' ELSE 'rate' END"""
        closing = render_sql(t"coalesce({validity.end_sql:sql}, {validity.start_sql:sql}, {stated_ms})")
        disabling = render_sql(t"coalesce({validity.start_sql:sql}, {stated_ms})")
        from_ms = f"CASE action WHEN 'close' THEN {closing} WHEN 'disable' THEN {disabling} ELSE {start} END"
        until_ms = f"coalesce(CASE WHEN action NOT IN ('close', 'disable') THEN {validity.end_sql} END, {FOREVER_MS})"
        if has_two_rates:
            # If a row announces a change, its current price becomes the prior one and ends at the row's date.
            # Otherwise, as in "49,0.02,,2026-12-01", the current price applies and the next one does not.
            has_next = f"{self._amount_sql('next_rate')} IS NOT NULL AND ({start} > 0 OR {self._has_new_rate()})"
            changes = f"({has_next} OR {is_blocked}) AND NOT {is_closed}"
            if price.is_next:
                until_ms = f"CASE WHEN {changes} THEN {until_ms} ELSE 0 END"
            else:
                action = f"CASE WHEN {changes} THEN 'prior' ELSE {action} END"
                from_ms = f"CASE WHEN action = 'prior' THEN 0 ELSE {from_ms} END"
                until_ms = f"CASE WHEN action = 'prior' THEN {start} ELSE {until_ms} END"
        return action, from_ms, f"CASE WHEN {validity.is_inbound_sql()} THEN 0 ELSE {until_ms} END"


def _is_per_call(field: str) -> bool:
    return "fee" in field or field == "minimum_charge"


def _term_sql(name: str) -> str:
    """Return the SQL of a field of ``_Terms``. Lists in SQL count from 1."""
    return f"terms[{_Terms._fields.index(name) + 1}]"


def _per_minute_sql(rate: str, unit_s: str) -> str:
    """Return the SQL of ``rate * 60 / unit_s``, rounded half up in integer arithmetic."""
    return f"CAST((CAST({rate} AS HUGEINT) * 120 + {unit_s}) // (2 * {unit_s}) AS BIGINT)"


def is_plain_number_sql(text: str) -> str:
    """Return the SQL condition for a text that has only digits and no leading 0."""
    return f"coalesce(regexp_full_match({text}, '[1-9][0-9]*'), FALSE)"
