"""Reads call files and a price list into a temporary database, and prices the calls.

For each file, the database has a table with its calls (``call_table``) and one with their prices (``rating``).
"""

import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledger.util.closable import Closable
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.column_names import column_hint
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.phone_numbers import EXTENSION_DIGITS_MAX
from ledgerd.base.tables.sql import open_duckdb, render_sql
from ledgerd.base.tables.table_file import Files, as_file_list, refuse_long_lines
from ledgerd.base.tables.time_columns import format_utc
from ledgerd.file_checks.calls.call_file import CallFile
from ledgerd.file_checks.calls.call_selection import exclude_calls, select_own_calls, selection_sql
from ledgerd.file_checks.calls.call_table import CallTable, load_call_table
from ledgerd.file_checks.calls.doubts import find_doubts
from ledgerd.file_checks.calls.long_calls import join_long_calls
from ledgerd.file_checks.calls.numbering import country_of
from ledgerd.file_checks.calls.products import PRODUCT_COLUMN, assign_products
from ledgerd.file_checks.calls.time_zones import ZONE_MS_MAX, zone_guesses
from ledgerd.file_checks.verdict.assumptions import MATERIAL_SHARE, SECONDS, Totals
from ledgerd.file_checks.verdict.choices import Choices, add_options
from ledgerd.file_checks.verdict.progress import report_progress
from ledgerd.file_checks.verdict.reconciliation import (
    CALL_KINDS,
    INTERNAL,
    NOT_ANSWERED,
    OUTSIDE_PERIOD,
    RATED,
    REPEATED,
    WITHOUT_RATE,
    Part,
    Reconciliation,
)
from ledgerd.rating.call_matching import remove_duplicates
from ledgerd.rating.decks.deck_choices import BY_LRN, NONE
from ledgerd.rating.decks.price_conditions import HOURS, PriceListConditions, condition_name_sql
from ledgerd.rating.decks.price_list import PriceList, read_deck
from ledgerd.rating.decks.price_table import create_price_list_table
from ledgerd.rating.decks.rate_table import RateTable
from ledgerd.rating.decks.sql_rating import price_calls

if TYPE_CHECKING:
    from ledgerd.base.tables.file_reading import FileReading

RATING_BY_LRN: Final = "rating by LRN"
_IS_NORTH_AMERICAN: Final = "number // 10000000000 = 1"
PORTED_RATE_FACTOR: Final = 20
"""A ported number may cost this many times the average rate."""
DECK_COUNTRIES_MAX: Final = 10
"""A deck with more countries than this does not suggest where calls were dialled."""
EXPECTED_COUNTRIES_MAX: Final = 30
MEMORY_MIB: Final = 3_000
"""Default memory limit of DuckDB; half of the machine's memory if that is less."""


class PricedFiles(Closable):
    """Reads and prices the calls of one or two carriers. Close it to delete the temporary files.

    Attributes:
        db: the DuckDB database.
        country: the calling code of our national numbers, given or recognised; empty if there is none.
        price_list: describes the price list; without a currency and prices if there is none.
        sides: the table of calls of each file, by ``ours`` and ``theirs``.
        conditions: the conditions on which prices depend, such as the hour.
        has_callers: prices depend on the caller's number.
        calls_by_condition: for each file, the number of calls that meet each price condition.
    """

    def __init__(
        self,
        files: Mapping[str, Files],
        price_list: Files | None,
        choices: Choices,
        *,
        has_details: bool = False,
        countries: tuple[str, ...] = (),
        as_1_9: bool = False,
    ) -> None:
        """Read and price the calls of each side. Raises ConfigError that names the file, column or line.

        has_details: also store each call's rate, billed seconds and whole caller number.
        countries: the calling codes of the countries that an invoice names.
        as_1_9: see ``CallFile``.
        """
        import duckdb

        self.choices = choices.checked()
        self._has_details = has_details
        self._as_1_9 = as_1_9
        self._invoiced_countries = countries
        self._guesses: list[Guess] = []
        self._has_period = False
        self._agreed_conditions: PriceListConditions | None = None
        self._zone_offset_ms = 0
        self._folder = Path(tempfile.mkdtemp(prefix="ledger-settle-"))
        self.db = open_duckdb(
            memory_mib=self.choices.memory_mib or _default_memory_mib(),
            threads=os.cpu_count() or 1,
            spill_directory=self._folder / "spill",
        )
        try:
            with refuse_long_lines():
                self._load_and_price(files, price_list)
        except duckdb.OutOfMemoryException as error:
            self.close()
            raise ConfigError(
                "not enough memory",
                where=Setting("memory_mib"),
                actual=error,
                hint="Raise the memory limit",
                reason="conflict",
            ) from None
        except duckdb.IOException as error:
            self.close()
            raise ConfigError(
                "cannot read the input files, or there is no space for temporary files",
                where=str(self._folder),
                actual=error,
            ) from None
        except BaseException:
            self.close()
            raise

    def _load_and_price(self, files: Mapping[str, Files], price_list: Files | None) -> None:
        choices = self.choices
        report_progress("Detecting the columns")
        opened = {}
        for name, paths in files.items():
            with columns_of_role(name):
                opened[name] = CallFile(
                    self.db, name, paths, self.new_temporary_folder(name), choices, as_1_9=self._as_1_9
                )
        extras = self._choose_columns(opened)
        self.price_list = PriceList("", (), ()) if price_list is None else self._load_deck(price_list, opened["ours"])
        expected = cache(self._expected_countries)
        for file in opened.values():
            file.choose_numbering(next((other for other in opened.values() if other is not file), None), expected)
        self.country = opened["ours"].numbering.plan.country
        self.has_callers = not set(self.price_list.conditions) <= set(HOURS)
        for name, condition in selection_sql(list(opened.values()), choices.where).items():
            extras[name]["is_selected"] = condition
        our_columns = {column.name: column.sql for column in opened["ours"].sample.columns}
        self._has_products = self._agreed_conditions is not None and PRODUCT_COLUMN in our_columns
        if self._has_products:
            extras["ours"]["product"] = our_columns[PRODUCT_COLUMN]
        report_progress("Reading the calls")
        self.sides: dict[str, CallTable] = {}
        for name, file in opened.items():
            with columns_of_role(name):
                has_callers = self.has_callers or self._has_details
                self.sides[name] = load_call_table(self.db, file, extras[name], has_callers=has_callers)
        report_progress("Matching and rating the calls" if len(opened) > 1 else "Rating the calls")
        self._prepare_calls()
        self._price()

    def _expected_countries(self) -> list[str]:
        """Return the calling codes that the currency, the invoice and the deck suggest, the likeliest first."""
        from phonenumbers import country_code_for_region, region_code_for_country_code

        listed = []
        if self.price_list.lengths:
            query = "SELECT DISTINCT left(prefix::VARCHAR, 3) FROM price_list ORDER BY 1"
            starts = (start for (start,) in self.db.execute(query).fetchall() if start and start.isdecimal())
            listed = list(dict.fromkeys(filter(None, (country_of(int(start)) for start in starts))))
        # The code of a national currency begins with that of its country; dollars are used everywhere.
        home = [str(country_code_for_region(self.price_list.currency[:2]))] if self.price_list.currency else []
        named = [*self._invoiced_countries, *(listed if len(listed) <= DECK_COUNTRIES_MAX else ())]
        ordered = [*(code for code in home if code in named), *named, *(code for code in home if code in listed)]
        # Codes such as 882 belong to no country, so that nobody dials their numbers in national format.
        countries = (code for code in ordered if region_code_for_country_code(int(code)).isalpha())
        return list(dict.fromkeys(countries))[:EXPECTED_COUNTRIES_MAX]

    def _load_deck(self, price_list: Files, ours: CallFile) -> PriceList:
        if isinstance(table := as_file_list(price_list)[0], RateTable):
            self._agreed_conditions = table.terms().conditions
            return table.load(self.db)
        choices = self.choices
        if NONE in choices.strip_prefix and not choices.deck_prefix:
            # Numbers that keep their tech prefix match only codes that keep it too.
            choices = add_options(choices, {"deck_prefix": NONE})
        folder = self.new_temporary_folder("price_list")
        with columns_of_role("price"):
            deck = read_deck(self.db, price_list, folder, choices, time_range=ours.time_range)
        create_price_list_table(self.db, deck.full_decks)
        return deck

    def _choose_columns(self, opened: Mapping[str, CallFile]) -> dict[str, dict[str, str]]:
        """Make the last choices among columns; return the SQL of further values to read from each file, by name."""
        return {name: {} for name in opened}

    def _prepare_calls(self) -> None:
        """Leave out the rows that are repeated or not the supplier's, before the calls are priced."""
        for name, side in self.sides.items():
            self._guesses += select_own_calls(self.db, side, self.choices.direction, self.choices.where)
            self._guesses += join_long_calls(self.db, side)
            remove_duplicates(self.db, name)

    def _price(self) -> None:
        deck = self.price_list
        is_by_lrn = self._choose_rated_number()
        self.conditions = self._agreed_conditions or deck.price_conditions(self.choices.holiday, self.choices.timezone)
        condition = condition_name_sql(self.db, self.conditions, rules=deck.caller_rules)
        # A number without its country code would be rated as one of another country.
        dialled = "CASE WHEN NOT is_national THEN number END"
        number = f"coalesce(CASE WHEN {_IS_NORTH_AMERICAN} THEN lrn END, {dialled})" if is_by_lrn else dialled
        if self._has_products:
            number = assign_products(self.db, number, has_theirs="theirs" in self.sides)
        self.calls_by_condition = {
            name: price_calls(self.db, name, deck, condition, has_details=self._needs_details(name), number=number)
            for name in self.sides
        }

    def _needs_details(self, _side: str) -> bool:
        return self._has_details

    def _choose_rated_number(self) -> bool:
        """Return whether calls are rated by their location routing number. Raises ConfigError if no file has it."""
        having = [name for name, side in self.sides.items() if "lrn" in side.file.columns]
        choice = self.choices.rate_by
        is_stated = self.price_list.rate_by == BY_LRN
        if choice == "lrn" and not having:
            raise ConfigError(
                "no call file has an LRN column", where=Setting("rate_by"), hint=column_hint("lrn"), reason="conflict"
            )
        if not choice and is_stated and not having:
            reading = "the rate deck uses LRNs, but no call file has an LRN column, so ported numbers may be misrated"
            column = Setting("columns", key="lrn")
            confirm = Setting("rate_by", "number")
            advice = Text("specify the column with ", column, ", or confirm with ", confirm)
            self._guesses.append(Guess(RATING_BY_LRN, reading, advice=advice))
        elif not choice and is_stated:
            self._guesses.append(Guess(RATING_BY_LRN, "calls are rated by LRN", evidence="the rate deck specifies it"))
        elif not choice and having and self.price_list.lengths and not self.price_list.rate_by:
            other = Alternative("the supplier rates by LRN", {"rate_by": "lrn"})
            reading = "calls are rated by the dialled number"
            self._guesses.append(Guess(RATING_BY_LRN, reading, (other,), confirm={"rate_by": "number"}))
        if not having or not (choice == "lrn" if choice else is_stated):
            return False
        for name in self.sides.keys() - having:
            self._copy_routing_numbers(having[0], name)
        return True

    def _copy_routing_numbers(self, source: str, name: str) -> None:
        """Give the calls of a file without LRNs those that the other file has for the same numbers."""
        self.db.execute(f"""ALTER TABLE {name} ADD COLUMN lrn BIGINT;
            UPDATE {name} SET lrn = ported.lrn
            FROM (SELECT number, mode(lrn) AS lrn FROM {source} GROUP BY number) ported
            WHERE ported.number = {name}.number""")
        is_unknown = f"{_IS_NORTH_AMERICAN} AND number NOT IN (SELECT number FROM {source})"
        count, talk_ms, total_ms = self.first_row(f"""SELECT count(*) FILTER ({is_unknown}),
            sum(talk_ms) FILTER ({is_unknown}), sum(talk_ms) FROM {name} WHERE talk_ms > 0""")
        if count and talk_ms * PORTED_RATE_FACTOR > MATERIAL_SHARE * total_ms:
            calls = f"{format_count(count, 'call')} found only in {self.sides[name].file.file}"
            self._guesses.append(Guess(RATING_BY_LRN, f"the LRN is unknown for {calls}, so the dialled number is used"))

    # -- results -----------------------------------------------------------------------------------------------------

    def restrict_to_period(self, start_ms: int, end_ms: int) -> None:
        """Leave out the calls that were answered, or else began, before ``start_ms`` or from ``end_ms`` on."""
        self._has_period = True
        self._exclude_outside(is_outside := render_sql(t"NOT BETWEEN {start_ms} AND {end_ms - 1}"))
        if "ours" in self.sides:
            # Our calls without a number, such as sensitive ones, cast doubt only on their own period.
            self.db.execute(f"""UPDATE ours_excluded SET kind = '{OUTSIDE_PERIOD}', why = NULL
                WHERE numberless_call_ms {is_outside}""")
        for name in self.sides:
            self.db.execute(f"DELETE FROM {name}_price WHERE row IN (SELECT row FROM {name}_excluded)")

    def _exclude_outside(self, is_outside: str) -> None:
        for name in self.sides:
            rows = f"SELECT row FROM {name} WHERE coalesce(answer_ms, start_ms) {is_outside}"
            exclude_calls(self.db, name, OUTSIDE_PERIOD, rows)

    def reconciliations(self) -> list[Reconciliation]:
        """Return what became of the rows of each call file."""
        reconciliations = []
        for name, side in self.sides.items():
            # Calls to extensions are still here if the file has no others.
            extensions = f"SELECT row FROM {name} WHERE number < {10**EXTENSION_DIGITS_MAX}"
            is_internal = f"row IN ({extensions})" if self.price_list.lengths else "FALSE"
            rows = self.db.execute(f"""SELECT kind, count(*), coalesce(sum(seconds), 0) FROM (
                SELECT CASE WHEN price IS NOT NULL THEN '{RATED}' WHEN {is_internal} THEN '{INTERNAL}'
                    ELSE '{WITHOUT_RATE}' END AS kind, seconds FROM {name}_price
                UNION ALL SELECT '{NOT_ANSWERED}', 0 FROM {name} WHERE answer_ms IS NULL
                UNION ALL SELECT '{REPEATED}', (talk_ms + 999) // 1000 FROM {name}_twice
                UNION ALL SELECT kind, seconds FROM {name}_excluded) GROUP BY kind""").fetchall()
            parts = {row[0]: Part(*row) for row in rows}
            ordered = tuple(parts.get(kind, Part(kind, 0, 0)) for kind in CALL_KINDS)
            reconciliations.append(Reconciliation(side.file.file, side.rows, ordered))
        return reconciliations

    def guesses(self) -> list[Guess]:
        """Return the choices between plausible readings that were made, and the doubts that cannot be priced."""
        files = {name: side.file for name, side in self.sides.items()}
        guesses = [*(guess for file in files.values() for guess in file.guesses()), *self._guesses]
        has_rate_change = self._has_rate_change()
        if has_rate_change or self._has_period or not set(self.price_list.conditions).isdisjoint(HOURS):
            guesses += zone_guesses(files, self.choices, self._zone_offset_ms, has_rate_change=has_rate_change)
        if self.has_callers and not any("caller" in file.columns for file in files.values()):
            reading = "the rates depend on the caller, but no call file contains caller numbers"
            advice = Text("specify the column with ", Setting("columns", key="caller"))
            guesses.append(Guess("callers", reading, advice=advice))
        return [*guesses, *filter(self._concerns_calls, self.price_list.guesses), *find_doubts(self)]

    def _concerns_calls(self, guess: Guess) -> bool:
        """Return whether a guess about the deck may change the price of a call in any file."""
        if not guess.prefixes:
            return True
        pattern = f"^({'|'.join(guess.prefixes)})"
        is_concerned = render_sql(t"talk_ms > 0 AND (is_national OR regexp_matches(number::VARCHAR, {pattern}))")
        return any(self.first_row(f"SELECT count(*) FROM {side} WHERE {is_concerned}")[0] for side in self.sides)

    def _has_rate_change(self) -> bool:
        """Return whether a rate begins or ends during the calls, in any time zone."""
        first, last = self.first_row("SELECT min(answer_ms), max(answer_ms) FROM ours")
        if first is None or not self.price_list.lengths:
            return False
        near = render_sql(t"BETWEEN {first - ZONE_MS_MAX} AND {last + ZONE_MS_MAX}")
        return bool(self.first_row(f"SELECT count(*) FROM price_list WHERE from_ms {near} OR until_ms {near}")[0])

    def totals(self) -> Totals:
        """Return the results that a guess may move."""
        column, noun = ("price", "amount") if self.price_list.lengths else ("seconds", "duration")
        amounts = {
            f"{name.removesuffix('s')} {noun}": self.first_row(f"SELECT coalesce(sum({column}), 0) FROM {name}_price")[
                0
            ]
            for name in self.sides
        }
        return Totals(amounts, self.price_list.currency if self.price_list.lengths else SECONDS)

    def readings(self) -> list[FileReading]:
        """Return how each call file and rate deck was read."""
        return [*(side.file.reading() for side in self.sides.values()), *self.price_list.readings]

    def new_temporary_folder(self, name: str) -> Path:
        """Return a new folder for temporary files."""
        return Path(tempfile.mkdtemp(prefix=name, dir=self._folder))

    @property
    def title(self) -> str:
        """Return a title with the names of the files and the days of the calls."""
        begun = "coalesce(start_ms, answer_ms)"
        names = " and ".join(side.file.file for side in self.sides.values())
        first, last = self.first_row(f"SELECT min({begun}), max({begun}) FROM ours")
        if first is None:
            return names
        first_day = format_utc(first)[:10]
        last_day = format_utc(last)[:10]
        days = f"on {first_day}" if first_day == last_day else f"from {first_day} to {last_day}"
        return f"{names}: calls {days}"

    def first_row(self, query: str) -> Any:
        """Return the first row of a query's result."""
        return self.db.execute(query).fetchone()

    def close(self) -> None:
        """Delete the temporary files; calling it again does nothing."""
        self.db.close()
        shutil.rmtree(self._folder, ignore_errors=True)


def rate_calls(ours: Files, price_list: Files, choices: Choices, *, countries: tuple[str, ...] = ()) -> PricedFiles:
    """Read and rate our calls alone, with each call's rate and billed seconds. Close the result. Raises ConfigError."""
    return PricedFiles({"ours": ours}, price_list, choices, has_details=True, countries=countries)


@contextmanager
def columns_of_role(role: str) -> Iterator[None]:
    """Make the hints of errors in the ``with`` block name the columns of one role, such as ``ours_columns``."""
    try:
        yield
    except ConfigError as error:
        error.replace_hint(error.hint_text.with_setting_renamed("columns", f"{role}_columns"))
        raise


def _default_memory_mib() -> int:
    """Return the default memory for DuckDB: at most half of the machine's."""
    return min(MEMORY_MIB, (os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")) >> 21)
