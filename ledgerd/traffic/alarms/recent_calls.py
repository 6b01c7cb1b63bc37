"""Gives the detectors the attempts that they read. Those of the last hours are kept until their legs change."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ledger.util.time_units import HOUR_MS
from ledgerd.traffic.alarms.findings import RECENT_MS
from ledgerd.traffic.leg_reader import STEP_LEGS, LegReader, Span, copy_sql, files_sql
from ledgerd.traffic.legs import NO_CALLS
from ledgerd.traffic.stamps import Stamp, latest_run, read_stamps

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

_GAP_LEGS_MAX: Final = 20_000
"""Pairing so many legs costs as much as beginning another step."""


class RecentCalls:
    """The temporary files that spare each check the pairing of a whole day's legs. One thread at a time may use it."""

    def __init__(self, folder: Path) -> None:
        """folder: is created when needed. The caller deletes it."""
        self._folder = folder
        self._stamps: dict[Span, dict[str, Stamp]] = {}

    @contextmanager
    def source(self, legs: LegReader) -> Iterator[LegCalls]:
        """Yield the calls for one check. Raises StoreError."""
        try:
            with ExitStack() as stack:
                yield LegCalls(legs, self, stack)
        except BaseException:
            # A file may be damaged.
            self._stamps = {hour: {} for hour in self._stamps}
            raise

    def read(self, legs: LegReader, db: DuckDBPyConnection, span: Span) -> tuple[str, int]:
        """Return a subquery with the attempts of some whole hours, and how many legs had to be paired."""
        stamps, sizes = defaultdict[Span, dict[str, Stamp]](dict), Counter[Span]()
        read = span.with_margin
        for chain, by_hour in legs.read_chains(read, lambda _, tables: read_stamps(tables, read.condition, 0)).items():
            for hour, stamp in by_hour.items():
                stamps[hour][chain] = stamp
                sizes[hour] += stamp.legs
        wanted = {hour: own for hour, own in stamps.items() if span.contains(hour) and sizes[hour]}
        for hour in [hour for hour, own in self._stamps.items() if own != wanted.get(hour)]:
            del self._stamps[hour]
            self._path_of(hour).unlink(missing_ok=True)
        self._folder.mkdir(mode=0o700, exist_ok=True)
        outdated = {hour for hour in wanted if hour not in self._stamps or not self._path_of(hour).exists()}
        paired = sum(sizes[hour] for hour in outdated)
        while outdated:
            run = latest_run(outdated, sizes, legs_max=STEP_LEGS, gap_legs_max=_GAP_LEGS_MAX)
            calls = legs.calls_sql(run)
            for hour in [hour for hour in outdated if run.contains(hour)]:
                db.execute(copy_sql(f"FROM {calls} WHERE {hour.condition}", self._path_of(hour)))
                self._stamps[hour] = wanted[hour]
                outdated.remove(hour)
        return files_sql(list(map(self._path_of, sorted(wanted)))) if wanted else NO_CALLS, paired

    def _path_of(self, hour: Span) -> Path:
        return self._folder / str(hour.from_ms // HOUR_MS)


class LegCalls:
    """A ``CallSource`` for one check.

    Attributes:
        paired_legs: how many recent legs it had to pair.
    """

    def __init__(self, legs: LegReader, recent: RecentCalls, stack: ExitStack) -> None:
        self._legs, self._recent, self._stack = legs, recent, stack
        self._db: DuckDBPyConnection | None = None
        self._from_ms: int | None = None
        self.paired_legs = 0

    def count_legs(self, from_ms: int, until_ms: int) -> tuple[int, int]:
        """Return the number of legs that began in a period, and of those with a price."""
        return self._legs.count_legs(Span(from_ms, until_ms))

    def load(self, from_ms: int, now_ms: int) -> None:
        """Make the table ``call`` have the attempts from some time until now."""
        if self._from_ms is not None and self._from_ms <= from_ms:
            return
        recent = Span((now_ms - RECENT_MS) // HOUR_MS * HOUR_MS, (now_ms // HOUR_MS + 1) * HOUR_MS)
        calls, paired = self._recent.read(self._legs, self._connect(), recent)
        if from_ms < recent.from_ms:
            calls = f"{self._legs.calls_sql(Span(from_ms, recent.from_ms))} UNION ALL FROM {calls}"
        self._connect().execute(f"CREATE OR REPLACE VIEW call AS FROM {calls}")
        self._from_ms, self.paired_legs = from_ms, self.paired_legs + paired

    def fetch_rows(self, query: str, values: Sequence[Any] = ()) -> Sequence[Any]:
        """Return the result of a query."""
        self._legs.before_step()
        return self._connect().execute(query, values).fetchall()

    def _connect(self) -> DuckDBPyConnection:
        if self._db is None:
            self._db = self._stack.enter_context(self._legs.working())
        return self._db
