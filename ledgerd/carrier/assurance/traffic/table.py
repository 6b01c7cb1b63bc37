"""The database of sums. It is derived from the legs, and is replaced if it cannot be read.

..._sums     see ``sums``
past_...     see ``detectors.history_sums``; a day is either here or in ``recent_call``
recent_call  the attempts of the periods that are hours, and whether the sums have them; see ``additions``
stamp        for each chain and period, the legs that were summed; see ``stamps``
used_factor  the exchange rates by which the calls in ``loss_sums`` were chosen
spelling     the names of destinations; see ``spellings``
"""

import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, cached_property
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, Final

from ledger.errors import StoreError
from ledger.storage.durable_files import disk_errors, is_directory
from ledger.util.time_units import DAY_MS
from ledgerd.backup.installation import TRAFFIC_FILES
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.assurance.detectors.history_sums import HISTORY_SUMS, history_sql
from ledgerd.carrier.assurance.traffic.instances import MEMORY_MIB, Workspace, connect
from ledgerd.carrier.assurance.traffic.leg_reader import LegReader, Sources
from ledgerd.carrier.assurance.traffic.legs import NO_CALLS
from ledgerd.carrier.assurance.traffic.spellings import Spellings
from ledgerd.carrier.assurance.traffic.sums import SUM_TABLES, UNSUMMED, current_sql, losses_sql, moves_sql, summing_sql
from ledgerd.carrier.billing.legs.call_database import BLOCK_BYTES
from ledgerd.carrier.billing.legs.damaged_database import first_line, is_damage

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

IDLE_MEMORY_MIB: Final = 8
THREADS: Final = 2
_FACTORS: Final = "day INTEGER, revenue_currency VARCHAR, cost_currency VARCHAR, factor DOUBLE"
_SCHEMA: Final = f"""
CREATE TABLE stamp (start_ms BIGINT, until_ms BIGINT, chain VARCHAR, legs BIGINT, checksum BIGINT);
CREATE TABLE used_factor (start_ms BIGINT, {_FACTORS});
CREATE TABLE spelling (position BIGINT, name VARCHAR);
CREATE TEMP TABLE cost_factor ({_FACTORS});
CREATE TABLE recent_call AS SELECT *, false AS is_summed FROM {NO_CALLS};
{"".join(f"CREATE TABLE {name} AS {history_sql(name, NO_CALLS)};" for name in HISTORY_SUMS)}
CREATE TABLE loss_sums AS {losses_sql(NO_CALLS, 0)};
CREATE TABLE moved_sums AS {moves_sql(NO_CALLS)};
{"".join(f"CREATE TABLE {name} AS {summing_sql(name, NO_CALLS, 'false', 0)};" for name in reversed(SUM_TABLES))}
"""
_FORMAT: Final = 3_208_188_527
"""Raise it with the meaning of any column. A new release then sums all legs again, which can take hours."""


class TrafficTable:
    """Reads or changes the sums in one transaction, in one thread.

    Attributes:
        legs: for what the sums cannot answer.
    """

    def __init__(self, cursor: DuckDBPyConnection, legs: LegReader) -> None:
        self.cursor = cursor
        self.legs = legs

    def fetch_rows(self, query: str, values: Sequence[Any] | Mapping[str, Any] = ()) -> list[Any]:
        """Return the result of a query."""
        return self.cursor.execute(query, values).fetchall()

    def fetch_dicts(self, query: str, values: Sequence[Any] | Mapping[str, Any] = ()) -> list[dict[str, Any]]:
        """Return the result of a query, a dictionary for each row."""
        rows = self.fetch_rows(query, values)
        names = [column[0] for column in self.cursor.description]
        return [dict(zip(names, row, strict=True)) for row in rows]

    def sums_sql(self, name: str) -> str:
        """Return the source of a view's rows from one of ``SUM_TABLES``. The transaction must change no attempts."""
        return current_sql(name) if self._has_unsummed else name

    @cached_property
    def _has_unsummed(self) -> bool:
        return bool(self.fetch_rows(f"SELECT 1 FROM {UNSUMMED} LIMIT 1"))

    def read_days_until_ms(self) -> int:
        """Return the end of the last day that is summed as a whole. Later sums are by hour."""
        query = f"SELECT coalesce(max(until_ms), 0) FROM stamp WHERE until_ms - start_ms = {DAY_MS}"
        return int(self.fetch_rows(query)[0][0])


class TrafficDatabase:
    """The open file.

    Attributes:
        is_damaged: set when a query finds that the file has to be replaced.
    """

    def __init__(self, path: Path) -> None:
        """Open, create or replace the file. Raises StoreError."""
        import duckdb

        self.path = path
        self.is_damaged = False
        self._db = connect(f"{path}.spill", threads=THREADS)
        self._workspace = Workspace(Path(f"{path}.tmp-"))
        attach = render_sql(t"ATTACH {path} AS traffic (BLOCK_SIZE {BLOCK_BYTES})")
        with suppress(duckdb.Error):
            if self._db.execute(f"{attach}; FROM traffic.about").fetchall() == [(_FORMAT,)]:
                names = self._db.execute("SELECT name FROM traffic.spelling ORDER BY position").fetchall()
                self.spellings = Spellings(name for (name,) in names)
                return
        self._db.close()
        self._db = connect(f"{path}.spill", threads=THREADS)
        self.spellings = Spellings()
        try:
            delete_database(path)
            self._db.execute(attach)
            path.chmod(0o600)
            self._db.execute(f"USE traffic; BEGIN; {_SCHEMA} CREATE TABLE about AS SELECT {_FORMAT} AS format; COMMIT")
        except (duckdb.Error, OSError) as error:
            self._db.close()
            raise StoreError(f"cannot create the traffic database: {first_line(error)}", where=str(path)) from None

    @contextmanager
    def _reading_legs(self, sources: Sources, before_step: Callable[[], None]) -> Iterator[LegReader]:
        """Yield a reader for one request, and then delete its temporary files. Raises StoreError."""
        path = self.path
        with disk_errors(path.parent), ExitStack() as stack:

            @cache
            def folder() -> Path:
                return Path(stack.enter_context(TemporaryDirectory(prefix=f"{path.name}.tmp-", dir=path.parent)))

            yield LegReader(sources, self.spellings, workspace=self._workspace, folder=folder, before_step=before_step)

    @contextmanager
    def transaction(self, sources: Sources, before_step: Callable[[], None] = lambda: None) -> Iterator[TrafficTable]:
        """Yield the sums as they are now. Simultaneous changes must be to different periods. Raises StoreError."""
        import duckdb

        try:
            with self._reading_legs(sources, before_step) as legs, self._db.cursor() as cursor:
                yield TrafficTable(cursor.execute("USE traffic; BEGIN"), legs)
                cursor.execute("COMMIT")
        except duckdb.Error as error:
            self.is_damaged |= is_damage(error) or isinstance(error, duckdb.FatalException)
            raise StoreError(f"cannot use the traffic database: {first_line(error)}", where=str(self.path)) from None

    def release_memory(self) -> None:
        """Give back the cache. No query may be running."""
        import duckdb

        self._workspace.close()
        limits = (f"SET memory_limit = '{size}MiB'" for size in (IDLE_MEMORY_MIB, MEMORY_MIB))
        for statement in ("CHECKPOINT traffic", *limits):
            with suppress(duckdb.Error):
                self._db.execute(statement)

    def close(self) -> None:
        """Close the file."""
        self._workspace.close()
        self._db.close()


def delete_database(path: Path) -> None:
    """Delete a database that is not open, and all else that was derived from legs. Raises OSError."""
    _delete(path.parent, f"{path.name}*")
    _delete(path.parent, TRAFFIC_FILES)


def delete_temporary_files(path: Path) -> None:
    """Delete what requests and alarms have left beside a database that is not open. Raises OSError."""
    _delete(path.parent, f"{path.name}.tmp-*")


def _delete(folder: Path, pattern: str) -> None:
    for file in list(folder.glob(pattern)):
        if is_directory(file):
            shutil.rmtree(file)
        else:
            file.unlink()
