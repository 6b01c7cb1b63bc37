"""Each row of a growing table is stored once, despite database and agent failures."""

import random
import sqlite3
import tempfile
from bisect import insort
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledgerd.agent.sources import followed_table
from ledgerd.agent.sources.followed_table import TableFollower
from ledgerd.agent.sources.table_progress import RowTally, TableProgress
from ledgerd.agent.sources.table_reconciliation import Reconciliation, segment_of
from ledgerd.cdr.databases.call_table import CallTable, KeyColumn, KeyedRow
from ledgerd.cdr.databases.known_tables import KNOWN_TABLES

TABLE = CallTable("calls", ("call", "end"), KeyColumn("id", is_numbered=True), "", None, ("end",))
PAGE = 7


class Table:
    """The rows of a table, as its transactions and its owner leave them; reads like ``TableReader``."""

    def __init__(self) -> None:
        self.rows: dict[int, tuple[str, str | None]] = {}
        self.open: list[dict[int, tuple[str, str | None]]] = []
        self.next_id = 1
        self.calls = 0

    def begin(self, count: int, *, is_over: bool) -> None:
        """Write rows that nobody sees yet."""
        written = {}
        for _ in range(count):
            self.calls += 1
            written[self.next_id] = (f"call-{self.calls}", "over" if is_over else None)
            self.next_id += 1
        self.open.append(written)

    def commit(self, place: int) -> None:
        if self.open:
            self.rows |= self.open.pop(place % len(self.open))

    def hang_up(self) -> None:
        """End all calls that go on."""
        self.rows = {number: (name, "over") for number, (name, _) in self.rows.items()}

    def restore(self, kept: int) -> None:
        """Lose the newest rows, and give their numbers to the next ones."""
        self.open = []
        self.rows = {number: row for number, row in self.rows.items() if number <= kept}
        self.next_id = max(self.rows, default=0) + 1

    def read_page(self, first: str, limit: int = PAGE) -> list[KeyedRow]:
        found = sorted(number for number in self.rows if number >= int(first or 0))
        return self._keyed(found[:limit])

    def last_rows(self, limit: int) -> list[KeyedRow]:
        return self._keyed(sorted(self.rows)[-limit:])

    def rows_with_keys(self, keys: Sequence[str]) -> list[KeyedRow]:
        return self._keyed([int(key) for key in keys if int(key) in self.rows])

    def first_key_since(self, day: str) -> str:
        return ""

    def _keyed(self, numbers: Sequence[int]) -> list[KeyedRow]:
        return [KeyedRow(str(number), self.rows[number]) for number in numbers]


@pytest.fixture(autouse=True, scope="module")
def short_pages() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(followed_table, "PAGE_ROWS", PAGE)
        yield


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("begin"), st.integers(1, 20)),
        st.tuples(st.just("begin running"), st.integers(1, 3)),
        st.tuples(st.just("commit"), st.integers(0, 5)),
        st.tuples(st.just("read"), st.integers(0, 40)),
        st.tuples(st.just("crash"), st.integers(0, 300)),
        st.tuples(st.just("hang up"), st.just(0)),
        st.tuples(st.just("restore"), st.integers(0, 60)),
    ),
    max_size=40,
)


@settings(max_examples=25)
@given(steps=STEPS)
def test_each_row_is_stored_once(steps: list[tuple[str, int]]) -> None:
    table, stored, now_s = Table(), [], 1_800_000_000
    with tempfile.TemporaryDirectory() as folder:

        def opened() -> TableFollower:
            return TableFollower(table, TABLE, TableProgress(Path(folder) / "state", "calls"), begin="start")  # type: ignore[arg-type]

        def read(followed: TableFollower, *, is_crash: bool = False) -> None:
            for _ in range(200):
                batch = followed.next_batch(now_s)
                if is_crash:
                    return
                stored.extend(row.cells[0] for row in batch.rows)
                followed.save(batch, now_s)
                if not (batch.rows or batch.has_more or batch.back):
                    return

        followed = opened()
        for step, number in [*steps, ("hang up", 0), *[("commit", 0)] * 40, ("hang up", 0)]:
            if step.startswith("begin"):
                table.begin(number, is_over=step == "begin")
            elif step == "commit":
                table.commit(number)
            elif step == "hang up":
                table.hang_up()
            elif step == "restore":
                table.restore(number)
            else:
                now_s += number
                read(followed, is_crash=step == "crash")
            if step == "crash":
                followed.close()
                followed = opened()
        # What came late is found at the latest by an agent that starts.
        for _ in range(2):
            followed.close()
            followed, now_s = opened(), now_s + 10
            read(followed)
        followed.close()
    assert {name for name, _ in table.rows.values()} <= set(stored)
    assert len(stored) == len(set(stored))


def test_starting_at_the_end_reads_only_rows_committed_later(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also one that was being written when the agent began."""
    monkeypatch.setattr(followed_table, "REREAD_BY_NUMBER_S", dict.fromkeys(followed_table.REREAD_BY_NUMBER_S, 0))
    table = Table()
    table.begin(5, is_over=True)
    table.begin(1, is_over=True)
    table.begin(3, is_over=True)
    table.commit(0)
    table.commit(1)
    followed = TableFollower(table, TABLE, TableProgress(tmp_path / "state", "calls"), begin="end")  # type: ignore[arg-type]
    assert followed.next_batch(1_800_000_000).rows == []
    table.commit(0)
    table.begin(1, is_over=True)
    table.commit(0)
    found: list[str | None] = []
    for _ in range(5):
        batch = followed.next_batch(1_800_000_001)
        found += [row.cells[0] for row in batch.rows]
        followed.save(batch, 1_800_000_001)
    assert sorted(map(str, found)) == ["call-10", "call-6"]
    followed.close()


def test_the_order_of_rows_does_not_matter(tmp_path: Path) -> None:
    """A hundred transactions that overlap, read while they end."""
    table, chance, stored = Table(), random.Random(3), []
    followed = TableFollower(table, TABLE, TableProgress(tmp_path / "state", "calls"), begin="start")  # type: ignore[arg-type]
    for second in range(100):
        table.begin(chance.randrange(1, 9), is_over=True)
        if chance.random() < 0.8:
            table.commit(chance.randrange(9))
        batch = followed.next_batch(1_800_000_000 + second)
        stored += [row.cells[0] for row in batch.rows]
        followed.save(batch, 1_800_000_000 + second)
    followed.close()
    assert len(stored) == len(set(stored)) > 100
    # An agent that starts looks for late rows at once.
    followed = TableFollower(table, TABLE, TableProgress(tmp_path / "state", "calls"), begin="start")  # type: ignore[arg-type]
    for _ in range(1_000):
        batch = followed.next_batch(1_800_000_100)
        stored += [row.cells[0] for row in batch.rows]
        followed.save(batch, 1_800_000_100)
        if not (batch.rows or batch.has_more or batch.back):
            break
    followed.close()
    assert sorted(map(str, stored)) == sorted(name for name, _ in table.rows.values())


def test_late_rows_are_found_in_a_table_that_has_new_rows_at_every_look(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(followed_table, "REREAD_BY_NUMBER_S", dict.fromkeys(followed_table.REREAD_BY_NUMBER_S, 0))
    table, stored = Table(), []
    followed = TableFollower(table, TABLE, TableProgress(tmp_path / "state", "calls"), begin="start")  # type: ignore[arg-type]
    table.begin(1, is_over=True)
    for second in range(8):
        table.begin(1, is_over=True)
        table.commit(-1)
        if second == 3:
            table.commit(0)
        batch = followed.next_batch(1_800_000_000 + second)
        stored += [row.cells[0] for row in batch.rows]
        followed.save(batch, 1_800_000_000 + second)
    followed.close()
    assert "call-1" in stored


def test_rows_are_still_recognised_when_a_preset_reads_more_columns(tmp_path: Path) -> None:
    """Otherwise an upgrade would read a day of rows again, and each would conflict with its record."""
    freepbx = next(known for known in KNOWN_TABLES if known.source == "freepbx")
    table, counts = Table(), []
    table.begin(3, is_over=True)
    table.commit(0)
    for columns in (TABLE.columns, (*TABLE.columns, "linkedid")):
        table.rows = {number: (*row, "1.0")[: len(columns)] for number, row in table.rows.items()}  # type: ignore[misc]
        described = replace(TABLE, columns=columns, known=freepbx)
        followed = TableFollower(table, described, TableProgress(tmp_path / "state", "calls"), begin="start")  # type: ignore[arg-type]
        batch = followed.next_batch(1_800_000_000)
        followed.save(batch, 1_800_000_000)
        followed.close()
        counts.append(len(batch.rows))
    assert counts == [3, 0]


class TimedTable:
    """A table that is ordered by the start of its calls; reads like ``TableReader``."""

    def __init__(self) -> None:
        self.rows: list[KeyedRow] = []

    def add(self, time_s: int, name: str) -> None:
        insort(self.rows, KeyedRow(f"{datetime.fromtimestamp(time_s, UTC):%F %T}", (name, "over")))

    def read_page(self, first: str) -> list[KeyedRow]:
        return [row for row in self.rows if row.key >= first][:PAGE]

    def last_rows(self, limit: int) -> list[KeyedRow]:
        return self.rows[-limit:]

    def next_key(self, first: str) -> str | None:
        return next((row.key for row in self.read_page(first)), None)

    def count_between(self, first: str, end: str) -> int:
        return sum(first <= row.key < end for row in self.rows)

    def pages_between(self, first: str, end: str) -> Iterator[list[KeyedRow]]:
        yield [row for row in self.rows if first <= row.key < end]


class TimedReader:
    """An agent that starts, reads and reconciles a ``TimedTable``, and stops."""

    described = replace(TABLE, key=KeyColumn("start", is_numbered=False))

    def __init__(self, path: Path, begin: str = "start") -> None:
        self.table, self.path, self.begin, self.stored = TimedTable(), path, begin, Counter[str | None]()

    def run(self, now_s: int) -> Reconciliation:
        followed = TableFollower(self.table, self.described, TableProgress(self.path, "calls"), begin=self.begin)  # type: ignore[arg-type]
        late, is_busy = 0, True
        while is_busy or followed.reconciliation is None:
            is_busy = False
            for read in (followed.next_batch, followed.reconcile):
                batch = read(now_s)
                self.stored.update(row.cells[0] for row in batch.rows)
                hours = Counter(segment_of(self.described, row.key) for row in batch.rows)
                followed.save(batch, now_s, {hour: RowTally(count) for hour, count in hours.items()})
                late += batch.late
                if is_busy := bool(batch.has_more or batch.back):
                    break
        followed.close()
        return replace(followed.reconciliation, late=late)

    def fill(self, hours: range) -> None:
        """Add three calls an hour, and read them every fourth hour."""
        for hour in hours:
            for number in range(3):
                self.table.add(START_S + 3600 * hour + number, f"{hour}-{number}")
            if hour % 4 == 3:
                self.run(START_S + 3600 * (hour + 1))

    def count_remembered(self) -> int:
        with closing(sqlite3.connect(self.path)) as db:
            return db.execute("SELECT COUNT(*) FROM seen").fetchone()[0]


START_S = 1_800_000_000
REMEMBERED_MAX = 3 * (28 + 1 + 4)
"""The rows of the longest reread, of the hour in which it begins, and of one run."""


def test_rows_are_forgotten_only_after_the_longest_reread_and_late_ones_are_still_stored(tmp_path: Path) -> None:
    """Neither a busy nor an idle table is stored twice. A late row repeats only its own hour."""
    reader = TimedReader(tmp_path / "state")
    reader.fill(range(72))
    assert 3 * 28 <= reader.count_remembered() <= REMEMBERED_MAX
    after_pause_s = START_S + 3600 * 150
    reader.table.add(START_S + 3600 * 50 + 9, "long call")
    assert reader.run(after_pause_s).late == 0
    assert (len(reader.stored), reader.stored.total()) == (217, 217)

    reader.table.add(START_S + 3600 * 5 + 9, "late")
    for late in (1, 0):
        result = reader.run(after_pause_s + 7200)
        assert (result.rows, result.recorded, result.removed, result.late) == (218, 218, 0, late)
    assert (reader.stored["late"], reader.stored - Counter(set(reader.stored))) == (1, {"5-0": 1, "5-1": 1, "5-2": 1})


def test_rows_that_were_skipped_at_the_start_are_not_stored_with_a_late_one(tmp_path: Path) -> None:
    """``begin=end`` holds even when the hour of those rows is read again days later."""
    reader = TimedReader(tmp_path / "state", begin="end")
    reader.table.add(START_S - 60, "test call")
    reader.run(START_S)
    reader.fill(range(40))
    reader.table.add(START_S - 30, "late")
    reader.run(START_S + 3600 * 41)
    assert (reader.stored["test call"], reader.stored["late"], reader.stored.total()) == (0, 1, 121)


def test_rows_that_an_earlier_release_has_read_are_recognised_until_they_are_old(tmp_path: Path) -> None:
    """Release 1.7 did not store their segments."""
    reader = TimedReader(tmp_path / "state")
    reader.fill(range(8))
    with closing(sqlite3.connect(reader.path)) as db:
        db.executescript("DROP INDEX seen_by_segment; ALTER TABLE seen DROP COLUMN segment")
    reader.fill(range(8, 48))
    assert (set(reader.stored.values()), reader.count_remembered() <= REMEMBERED_MAX) == ({1}, True)


def test_positions_outlast_a_jump_of_the_clock_but_expire_once_the_new_time_lasts(tmp_path):
    day_s = 86_400
    with closing(TableProgress(tmp_path / "state", "calls")) as progress:

        def days_kept_after(day):
            progress.save(day * day_s, read={}, mark=(str(day), b"row"))
            progress.purge(day * day_s, before="0", newest="0")
            return [position.at_s // day_s for position in progress.positions()]

        days_kept_after(1_000)
        days_kept_after(1_001)
        assert days_kept_after(1_366) == [1_366, 1_001, 1_000]
        assert days_kept_after(1_367) == [1_367, 1_366]


class NumberedTable(TimedTable):
    """The same with row numbers, which count the seconds."""

    def add(self, time_s: int, name: str) -> None:
        insort(self.rows, KeyedRow(str(time_s), (name, "over")))

    def rows_with_keys(self, keys: Sequence[str]) -> list[KeyedRow]:
        return [row for row in self.rows if row.key in keys]


def test_old_numbered_rows_are_not_stored_again_when_the_platform_prunes_its_table(tmp_path: Path) -> None:
    """A row that appears among the forgotten ones is still found."""
    reader = TimedReader(tmp_path / "state")
    reader.table, reader.described = NumberedTable(), TABLE
    reader.fill(range(72))
    assert reader.count_remembered() < 3 * 40
    del reader.table.rows[:2]
    assert (reader.run(START_S + 3600 * 200).removed, reader.stored.total()) == (2, 216)
    reader.table.add(START_S + 3600 * 10 + 9, "late")
    assert (reader.run(START_S + 3600 * 201).late, reader.stored["late"]) == (1, 1)
