"""Reads call files and a price list into a temporary database, and prices the calls.

For each file, the database has a table with its calls (``call_table``) and one with their prices (``rating``).
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self

from ledger.errors import ConfigError
from ledgerd.settlement.call_matching import remove_duplicates
from ledgerd.settlement.comparison.call_file import CallFile, CallFileOptions
from ledgerd.settlement.comparison.call_table import CallTable, load_call_table
from ledgerd.settlement.prices.price_conditions import (
    CURRENCY_TIME_ZONES,
    HOURS,
    PriceListConditions,
    condition_name_sql,
)
from ledgerd.settlement.prices.price_list import PriceList, load_price_list
from ledgerd.settlement.prices.price_list_reader import DeckTerms
from ledgerd.settlement.prices.rating import price_calls
from ledgerd.settlement.reading.assumptions import Guess, Totals
from ledgerd.settlement.reading.choices import Choices
from ledgerd.settlement.reading.reconciliation import (
    NOT_ANSWERED,
    OUTSIDE_PERIOD,
    RATED,
    REPEATED,
    UNREADABLE,
    WITHOUT_RATE,
    Part,
    Reconciliation,
)
from ledgerd.tables.table_file import Files, refuse_long_lines
from ledgerd.tables.time_columns import AmbiguousDateError, format_utc

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

TALK_MS: Final = 2_000
"""The usual tolerance for the talk time of a call in the records of two carriers."""
MEMORY_MIB: Final = 3_000
"""Default memory limit of DuckDB; half of the machine's memory if that is less."""
DAYS_TOLERANCE: Final = timedelta(days=2)
"""The days of both files may differ by this much, because of time zones and calls past midnight."""


class PricedFiles:
    """Reads and prices the calls of one or two carriers. Close it to delete the temporary files.

    Attributes:
        db: the DuckDB database.
        price_list: describes the price list; without a currency and prices if there is none.
        sides: the table of calls of each file, by ``ours`` and ``theirs``.
        conditions: the conditions on which prices depend, such as the hour.
        has_callers: prices depend on the caller's number.
        calls_by_condition: for each file, the number of calls that meet each price condition.
    """

    def __init__(
        self, files: Mapping[str, Files], price_list: Files | None, choices: Choices, *, has_details: bool = False
    ) -> None:
        """Read and price the calls of each side. Raises ConfigError that names the file, column or line.

        has_details: also store each call's rate, billed seconds and whole caller number.
        """
        import duckdb

        self.choices, self._has_details = choices.checked(), has_details
        self.country = self.choices.country
        self._outside = dict.fromkeys(files, Part(OUTSIDE_PERIOD, 0, 0))
        self._folder = Path(tempfile.mkdtemp(prefix="ledger-settle-"))
        self.db: DuckDBPyConnection = duckdb.connect()
        try:
            with refuse_long_lines():
                self._load_and_price(files, price_list, self.choices)
        except duckdb.OutOfMemoryException as error:
            self.close()
            raise ConfigError("not enough memory", where="--memory-mib", actual=error, hint="Allow more") from None
        except duckdb.IOException as error:
            self.close()
            raise ConfigError(
                "cannot be read, or no room for temporary files", where=str(self._folder), actual=error
            ) from None
        except BaseException:
            self.close()
            raise

    def _load_and_price(self, files: Mapping[str, Files], price_list: Files | None, options: Choices) -> None:
        self.db.execute(f"""SET memory_limit = '{options.memory_mib or _default_memory_mib()}MiB'; SET TimeZone = 'UTC';
            SET threads = {os.cpu_count() or 1}; SET temp_directory = '{self._folder}/spill'""")
        opened = self._open_call_files(files)
        self._choose_columns(opened)
        self.price_list = PriceList("", (), ())
        if price_list is not None:
            with name_option_in_hints("--price-columns"):
                self.price_list = load_price_list(
                    self.db,
                    price_list,
                    self.new_temporary_folder("price_list"),
                    columns=options.price_columns,
                    currency=options.currency,
                    dates=options.dates,
                    time_range=opened["ours"].time_range,
                    terms=DeckTerms.from_choices(options),
                )
        self.has_callers = not set(self.price_list.conditions) <= set(HOURS)
        self.sides: dict[str, CallTable] = {}
        for name, file in opened.items():
            with name_option_in_hints(f"--{name}-columns"):
                self.sides[name] = load_call_table(self.db, file, has_callers=self.has_callers or self._has_details)
        self._prepare_calls(options)
        zone = options.timezone or CURRENCY_TIME_ZONES.get(self.price_list.currency, "UTC")
        self.conditions = PriceListConditions(self.price_list.conditions, self.price_list.region, zone, options.holiday)
        condition = condition_name_sql(self.db, self.conditions)
        self.calls_by_condition = {
            name: price_calls(self.db, name, self.price_list, condition, has_details=self._has_details)
            for name in self.sides
        }

    def _choose_columns(self, opened: Mapping[str, CallFile]) -> None:
        """Choose between several possible columns for the same value. By default, the most likely ones are kept."""

    def _prepare_calls(self, _options: Choices) -> None:
        """Remove repeated rows before the calls are priced. Subclasses may also correct the calls."""
        for name in self.sides:
            remove_duplicates(self.db, name)

    def _open_call_files(self, files: Mapping[str, Files]) -> dict[str, CallFile]:
        """Open the call files. If the dates of one are ambiguous, the days of the other file show how to read them."""
        found: dict[str, CallFile] = {}
        ambiguous: AmbiguousDateError | None = None
        for name, file in files.items():
            try:
                found[name] = self._open_call_file(name, file, self.choices.dates)
            except AmbiguousDateError as error:
                if ambiguous is not None:
                    raise
                ambiguous = error
        if ambiguous is not None:
            ((known, other),) = found.items()
            first, last = (datetime.fromtimestamp(time_ms / 1000, UTC).date() for time_ms in other.time_range())
            order = ambiguous.find_date_order(first - DAYS_TOLERANCE, last + DAYS_TOLERANCE)
            if not order:
                raise ambiguous
            ((name, file),) = ((name, one) for name, one in files.items() if name != known)
            found[name] = self._open_call_file(name, file, order)
        return {name: found[name] for name in files}

    def _open_call_file(self, name: str, file: Files, dates: str) -> CallFile:
        """Open one carrier's call file. name: ``ours`` or ``theirs``."""
        own = self.choices.for_side(name)
        options = CallFileOptions(dict(own.columns), own.timezone, self.choices.country, dates)
        with name_option_in_hints(f"--{name}-columns"):
            return CallFile(self.db, name, file, self.new_temporary_folder(name), options)

    def restrict_to_period(self, start_ms: int, end_ms: int) -> None:
        """Leave out the calls that were answered, or else began, before ``start_ms`` or from ``end_ms`` on."""
        for name in self.sides:
            outside = f"coalesce(answer_ms, start_ms) NOT BETWEEN {start_ms} AND {end_ms - 1}"
            sums = f"SELECT count(*), coalesce(sum((talk_ms + 999) // 1000), 0) FROM {name} WHERE {outside}"
            self._outside[name] = Part(OUTSIDE_PERIOD, *self.first_row(sums))
            self.db.execute(f"DELETE FROM {name}_price WHERE row IN (SELECT row FROM {name} WHERE {outside})")
            self.db.execute(f"DELETE FROM {name} WHERE {outside}")

    def reconciliations(self) -> list[Reconciliation]:
        """Return what became of the rows of each call file."""
        found = []
        for name, side in self.sides.items():
            sums = "SELECT count(*), coalesce(sum((talk_ms + 999) // 1000), 0) FROM"
            priced = f"SELECT count(*), coalesce(sum(seconds), 0) FROM {name}_price WHERE price"
            parts = (
                Part(RATED, *self.first_row(f"{priced} IS NOT NULL")),
                Part(NOT_ANSWERED, *self.first_row(f"{sums} {name} WHERE answer_ms IS NULL")),
                self._outside[name],
                Part(REPEATED, *self.first_row(f"{sums} {name}_twice")),
                Part(UNREADABLE, sum(side.unread.values()), 0),
                Part(WITHOUT_RATE, *self.first_row(f"{priced} IS NULL")),
            )
            found.append(Reconciliation(Path(side.sheet.name).name, side.rows, parts))
        return found

    def guesses(self) -> list[Guess]:
        """Return the choices between plausible readings that were made."""
        return list(self.price_list.guesses)

    def totals(self) -> Totals:
        """Return the results that a guess may move."""
        query = "SELECT coalesce(sum(price), 0) FROM ours_price"
        return Totals({"our amount": self.first_row(query)[0]}, self.price_list.currency)

    def new_temporary_folder(self, name: str) -> Path:
        """Return a new folder for temporary files."""
        return Path(tempfile.mkdtemp(prefix=name, dir=self._folder))

    @property
    def title(self) -> str:
        """Return a title with the names of the files and the days of the calls."""
        names = " and ".join(Path(side.sheet.name).name for side in self.sides.values())
        first, last = self.first_row("SELECT min(start_ms), max(start_ms) FROM ours")
        days = "" if first is None else " to ".join(dict.fromkeys((format_utc(first)[:10], format_utc(last)[:10])))
        return f"{names}: calls of {days}" if days else names

    def first_row(self, query: str) -> Any:
        """Return the first row of a query's result."""
        return self.db.execute(query).fetchone()

    def close(self) -> None:
        """Delete the temporary files; calling it again does nothing."""
        self.db.close()
        shutil.rmtree(self._folder, ignore_errors=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def rate_calls(ours: Files, price_list: Files, choices: Choices) -> PricedFiles:
    """Read and rate our calls alone, with each call's rate and billed seconds. Close the result. Raises ConfigError."""
    return PricedFiles({"ours": ours}, price_list, choices, has_details=True)


@contextmanager
def name_option_in_hints(option: str) -> Iterator[None]:
    """Replace ``--columns`` by ``option``, such as ``--ours-columns``, in the hints of errors.

    This applies to each ConfigError that is raised in the ``with`` block.
    """
    try:
        yield
    except ConfigError as error:
        error.hint = error.hint.replace("--columns", option)
        error.args = (error.sentence(),)
        raise


def _default_memory_mib() -> int:
    """Return the default memory for DuckDB: at most half of the machine's."""
    return min(MEMORY_MIB, os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") >> 21)
