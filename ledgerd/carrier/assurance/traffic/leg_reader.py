"""Reads attempts from the legs of all chains, for one request.

Each chain's database is open in its own instance of DuckDB, so rows pass between them in temporary files. Legs are
paired in yet another instance, where they cannot take the memory that billing needs.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from heapq import nlargest
from itertools import count, pairwise
from pathlib import Path
from threading import Lock
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.assurance.traffic.instances import Workspace
from ledgerd.carrier.assurance.traffic.legs import ATTEMPTS, LEG_COLUMNS, NO_CALLS
from ledgerd.carrier.assurance.traffic.spellings import Spellings
from ledgerd.carrier.billing.legs.bulk_insert import create_table
from ledgerd.carrier.billing.legs.call_database import FOREVER_MS, DatabaseReader
from ledgerd.carrier.billing.legs.damaged_database import first_line
from ledgerd.rating.periods import Days

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

STEP_LEGS: Final = 200_000
"""About so many legs are paired at once."""
SLOT_MS: Final = 10 * MINUTE_MS
"""An attempt depends only on the legs that began in its own slot of time, or in an adjacent one."""
_NO_SEEDS: Final = "(SELECT NULL::BIGINT AS start_ms, NULL::BIGINT AS block LIMIT 0)"
_LEGS_PER_SEED: Final = 2
_OPTIMISED_LEGS_MIN: Final = 20_000
"""For fewer legs, optimising the query takes longer than it saves."""
_RANGES_MAX: Final = 24
_GAP_SLOTS_MIN: Final = 36
"""Skipping a shorter time saves less than it costs to begin another range."""
_FILE_OPTIONS: Final = "FORMAT parquet, COMPRESSION uncompressed, WRITE_BLOOM_FILTER false"
_PAIRING: Final = Lock()
"""Steps take turns, which limits their memory."""


class Span(NamedTuple):
    """The calls that began at or after one time, and before another."""

    from_ms: int
    until_ms: int

    @classmethod
    def of_days(cls, days: Days) -> Span:
        """Return some days in UTC."""
        return cls(days[0] * DAY_MS, (days[1] + 1) * DAY_MS)

    @property
    def condition(self) -> str:
        """The span in SQL."""
        return f"start_ms >= {self.from_ms:d} AND start_ms < {self.until_ms:d}"

    @property
    def with_margin(self) -> Span:
        """The span of the legs on which these calls depend."""
        return Span(self.from_ms - SLOT_MS, self.until_ms + SLOT_MS)

    def contains(self, other: Span) -> bool:
        """Return whether all of another span is in this one."""
        return self.from_ms <= other.from_ms and other.until_ms <= self.until_ms

    def overlaps(self, other: Span) -> bool:
        """Return whether some of another span is in this one."""
        return self.from_ms < other.until_ms and other.from_ms < self.until_ms

    def within(self, other: Span) -> Span:
        """Return the part that is also in another span."""
        return Span(max(self.from_ms, other.from_ms), min(self.until_ms, other.until_ms))


class _Step(NamedTuple):
    """What is paired at once."""

    calls: Span
    legs: list[Span]
    seeds: str
    """A subquery of their starts and blocks; empty if all legs are read."""
    has_blocks: bool


class Source(NamedTuple):
    """The database of a chain."""

    open: Callable[[], AbstractContextManager[DatabaseReader]]
    """Returns a snapshot."""
    edition: Hashable
    """Differs after legs were changed or removed; None while the chain is catching up or being read again."""
    version: Hashable
    """Differs after legs were added."""
    until_ms: int = FOREVER_MS
    """All its legs began before this time."""

    @contextmanager
    def reading(self, chain: str) -> Iterator[DatabaseReader]:
        """Yield a snapshot. Raises StoreError."""
        import duckdb

        try:
            with self.open() as tables:
                yield tables
        except duckdb.Error as error:
            raise StoreError(f"cannot read the settlement database: {first_line(error)}", where=chain) from None


Sources = Mapping[str, Source | None]
"""By chain; None while its database cannot be read."""


def read_until_ms(tables: DatabaseReader) -> int:
    """Return a time before which all legs of a chain began."""
    return int(tables.fetch_rows(f"SELECT coalesce(max(start_ms), 0) + 1 FROM {tables.legs_sql}")[0][0])


def current_sources(sources: Sources) -> dict[str, Source]:
    """Return the chains that have all their legs."""
    return {chain: source for chain, source in sources.items() if source is not None and source.edition is not None}


class LegReader:
    """Pairs the legs that a request needs. Its methods raise StoreError.

    A ``seed`` is a condition on ``DatabaseReader.legs_sql``, which limits the work. The result then has the attempts
    with a leg that meets it, and their failovers. It also has others, which may lack a side.
    """

    def __init__(
        self,
        sources: Sources,
        spellings: Spellings,
        *,
        workspace: Workspace,
        folder: Callable[[], Path],
        before_step: Callable[[], None],
    ) -> None:
        """Prepare to read.

        Args:
            sources: the chains.
            spellings: is given any new names of destinations.
            workspace: where the legs are paired.
            folder: returns the directory for temporary files, which the caller deletes after the request.
            before_step: may raise an error to end a long request.
        """
        self._sources = {chain: source for chain, source in sources.items() if source is not None}
        self.spellings = spellings
        self._folder = folder
        self.before_step = before_step
        self._numbers = count()
        self._working = workspace.cursor

    def _read_chains[T](self, span: Span, read: Callable[[str, DatabaseReader], T]) -> dict[str, T]:
        """Return ``read(chain, tables)`` for each chain that may have legs in a span."""
        results = {}
        for chain, source in self._sources.items():
            if span.from_ms < source.until_ms:
                with source.reading(chain) as tables:
                    results[chain] = read(chain, tables)
        return results

    def count_legs(self, span: Span) -> tuple[int, int]:
        """Return the number of legs, and of those that have a price, on the chains that have all their legs."""
        by_chain = self._query([span], lambda _, legs: f"SELECT count(*), count(price) FROM {legs}")
        rows = [by_chain[chain] for chain in by_chain.keys() & current_sources(self._sources).keys()]
        return sum(own[0][0] for own in rows), sum(own[0][1] for own in rows)

    def find(self, span: Span, condition_of: Callable[[str], str]) -> str:
        """Return a subquery with ``start_ms`` and ``block`` of the legs that meet their chain's condition."""
        files = self._export(
            [span], lambda chain, legs: f"SELECT start_ms, facts.block FROM {legs} WHERE {condition_of(chain)}"
        )
        return files_sql(files) if files else _NO_SEEDS

    def share(self, db: DuckDBPyConnection, query: str) -> str:
        """Return a subquery by which any instance of DuckDB can read the result of a query."""
        db.execute(copy_sql(query, file := self._new_path()))
        return files_sql([file])

    def calls_sql(self, span: Span, seed: str = "") -> str:
        """Return a subquery with the attempts of a span, without their records. Any instance of DuckDB can read it."""
        return self.calls_around(span, self._find_seeds(span, seed))

    def calls_around(self, span: Span, seeds: str, *, with_records: bool = False) -> str:
        """Do the same for seeds such as ``find`` returns. Where the block is NULL, loose attempts may be wrong."""
        files = [self._pair(step, with_records=with_records) for step in reversed(self._plan(span, seeds))]
        return files_sql(files) if files else NO_CALLS

    def latest_first(self, span: Span, seed: str = "") -> Iterator[str]:
        """Yield such subqueries for the parts of a span, with the records. Each is read only when it is needed."""
        for step in self._plan(span, self._find_seeds(span, seed)):
            yield files_sql([self._pair(step, with_records=True)])

    def _find_seeds(self, span: Span, seed: str) -> str:
        return seed and self.find(span.with_margin, lambda _: seed)

    def _plan(self, span: Span, seeds: str) -> list[_Step]:
        """Return the steps in which to read a span, the latest first. seeds: empty for all legs."""
        slot_sql = f"start_ms // {SLOT_MS}"
        sizes = Counter[int]()
        has_blocks = False
        if not seeds:
            by_chain = self._query([span], lambda _, legs: f"SELECT {slot_sql}, count(*) FROM {legs} GROUP BY 1")
            for rows in by_chain.values():
                sizes.update(dict(rows))
        else:
            with self._working() as db:
                rows = db.execute(f"SELECT {slot_sql}, count(*), count(block) FROM {seeds} GROUP BY 1").fetchall()
            sizes.update({slot: _LEGS_PER_SEED * legs for slot, legs, _ in rows})
            has_blocks = any(blocks for _, _, blocks in rows)
            # A failover begins after the call whose leg is the seed, and a call before its outgoing leg.
            sizes.update(dict.fromkeys((slot + step for slot in list(sizes) for step in (-1, 1)), 0))
        steps = []
        for slots in _split(sizes):
            calls = Span(slots[0] * SLOT_MS, (slots[-1] + 1) * SLOT_MS).within(span)
            if calls.from_ms < calls.until_ms:
                steps.append(_Step(calls, _ranges_of(slots) if seeds else [calls.with_margin], seeds, has_blocks))
        return steps

    def _pair(self, step: _Step, *, with_records: bool) -> Path:
        """Write the attempts of a step to a file."""
        result = self._new_path()

        def legs_of(chain: str, legs: str) -> str:
            record = render_sql(t"{chain} AS chain, place AS record") if with_records else "'' AS chain, '' AS record"
            return f"SELECT {record}, {LEG_COLUMNS} FROM {legs} WHERE {chosen}"

        with _PAIRING:
            self.before_step()
            chosen = self._choose_near_seeds(step) if step.seeds else "true"
            files = self._export(step.legs, legs_of)
            with self._working() as db:
                if files:
                    legs = files_sql(files)
                    db.execute(f"CREATE TEMP TABLE leg AS SELECT row_number() OVER () AS number, * FROM {legs}")
                    is_small = db.fetchall()[0][0] < _OPTIMISED_LEGS_MIN
                    self._respell(db)
                    if is_small:
                        db.execute("PRAGMA disable_optimizer")
                db.execute(copy_sql(f"FROM ({ATTEMPTS if files else NO_CALLS}) WHERE {step.calls.condition}", result))
        for file in files:
            file.unlink()
        return result

    def _choose_near_seeds(self, step: _Step) -> str:
        """Return the condition for the legs that may belong to the same calls as the seeds, or compete for them.

        Legs of separate CDRs are related by the block of their number, and those of one CDR by their start.
        """
        seeds = f"(FROM {step.seeds} WHERE {step.calls.with_margin.condition})"
        slots = f"(SELECT block, start_ms // {SLOT_MS} + unnest([-1, 0, 1]) AS slot FROM {seeds})"

        def near(_: str, legs: str) -> str:
            own = f"(SELECT start_ms, facts.block, start_ms // {SLOT_MS} AS slot FROM {legs})"
            return f"SELECT start_ms FROM {own} leg SEMI JOIN {slots} near USING (block, slot)"

        files = self._export(step.legs, near) if step.has_blocks else []
        sources = [seeds, files_sql(files)] if files else [seeds]
        return f"start_ms IN ({' UNION ALL '.join(f'SELECT start_ms FROM {source}' for source in sources)})"

    def _respell(self, db: DuckDBPyConnection) -> None:
        """Give each destination in the table ``leg`` one name. For a new one, customers' decks take precedence."""
        query = "SELECT name FROM leg WHERE name <> '' GROUP BY 1 ORDER BY count_if(direction = 'incoming') DESC, 1"
        if respelt := self.spellings.add([name for (name,) in db.execute(query).fetchall()]):
            rows = [{"written": written, "shown": shown} for written, shown in respelt.items()]
            create_table(db, "spelling", {"written": "VARCHAR", "shown": "VARCHAR"}, rows)
            db.execute("UPDATE leg SET name = shown FROM spelling WHERE name = written")

    def _export(self, spans: Sequence[Span], query_of: Callable[[str, str], str]) -> list[Path]:
        """Write the result of ``_query`` to a file for each chain, and return the files that have rows."""
        files = {chain: self._new_path() for chain in self._sources}
        results = self._query(spans, lambda chain, legs: copy_sql(query_of(chain, legs), files[chain]))
        return [files[chain] for chain, ((rows,),) in results.items() if rows]

    def _query(self, spans: Sequence[Span], query_of: Callable[[str, str], str]) -> dict[str, list[Any]]:
        """Return the result of a query by chain. query_of: takes the chain, and a subquery of its legs in the spans."""

        def fetch(chain: str, tables: DatabaseReader) -> list[Any]:
            # DuckDB skips the rows outside a single range, but not those outside several.
            legs = " UNION ALL ".join(f"FROM {tables.legs_sql} WHERE {span.condition}" for span in spans)
            return tables.fetch_rows(query_of(chain, f"({legs})"))

        return self._read_chains(min(spans), fetch)

    def _new_path(self) -> Path:
        return self._folder() / str(next(self._numbers))


def _split(sizes: Mapping[int, int]) -> Iterator[list[int]]:
    """Yield slots in groups of about ``STEP_LEGS``, the latest group first. sizes: the legs by slot."""
    slots = list[int]()
    total = 0
    for slot in sorted(sizes, reverse=True):
        if total and total + sizes[slot] > STEP_LEGS:
            yield slots[::-1]
            slots = []
            total = 0
        slots.append(slot)
        total += sizes[slot]
    if slots:
        yield slots[::-1]


def _ranges_of(slots: Sequence[int]) -> list[Span]:
    """Return separate spans that cover some sorted slots and their margins, but not the longest gaps between them."""
    gaps = nlargest(_RANGES_MAX - 1, pairwise(slots), key=lambda gap: gap[1] - gap[0])
    edges = [slots[0], *sorted(slot for gap in gaps if gap[1] - gap[0] >= _GAP_SLOTS_MIN for slot in gap), slots[-1]]
    return [
        Span(first * SLOT_MS, (last + 1) * SLOT_MS).with_margin
        for first, last in zip(edges[::2], edges[1::2], strict=True)
    ]


def copy_sql(query: str, file: Path) -> str:
    """Return the statement that writes the result of a query to a temporary file."""
    return render_sql(t"COPY ({query:sql}) TO {file} ({_FILE_OPTIONS:sql})")


def files_sql(files: Sequence[Path]) -> str:
    """Return the SQL for the rows of such files."""
    return render_sql(t"read_parquet([{files}], hive_partitioning = false)")
