"""Follows a database table as it grows, so that no row is missed and few are read twice.

Rows are read in the order of an index. Some appear late: their transaction took longer than others, or the table is
ordered by the start of calls, and a long call is written when it ends. So the newest part of the table is read again
now and then, a short part often and a long one rarely, and rows that were read before are ignored. A row of a call that
goes on is read again until the call has ended. Rows that are later still are found by ``table_reconciliation``.

If the newest row is gone, or its number belongs to another row, the database was restored or the table emptied. Reading
then continues after the last row that is unchanged.

Source: docs/connect/databases.md, "Outages and late changes".
"""

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from types import MappingProxyType
from typing import Final

from ledger.util.time_units import DAY_MS
from ledgerd.agent.sources.table_progress import MARK_INTERVAL_S, History, ReadPosition, RowTally, TableProgress
from ledgerd.agent.sources.table_reconciliation import Reconciliation, TableReconciler, segment_of
from ledgerd.cdr.databases.call_table import PAGE_ROWS, CallTable, KeyedRow, TableReader
from ledgerd.cdr.databases.session import Row

REREAD_BY_NUMBER_S: Final = {60: 6, 600: 60, 3600: 360}
"""How often rows are read again if a table numbers them, by their age: those of the last 60 seconds every 6 seconds,
and so on. The longest period exceeds the duration of any transaction."""
REREAD_BY_TIME_S: Final = {60: 1, 600: 10, 7200: 120, 100_000: 1667}
"""How often the newest rows are read again if a table is ordered by the start of calls: those of the last 60 seconds
every second, and so on. So a call of an hour is found at most two minutes after its end. The longest period exceeds the
duration of any call."""
REMEMBERED_S: Final = max(*REREAD_BY_NUMBER_S, *REREAD_BY_TIME_S)
"""How far back from the newest row the others are recognised: as far as the longest reread."""
PURGE_INTERVAL_S: Final = 60
REREAD_BUDGET_S: Final = 0.2
"""The most seconds that are spent on reading rows again before the next look for new rows."""
UNFINISHED_S: Final = 5
"""The interval at which the row of a call that goes on is read again."""
UNFINISHED_MAX_S: Final = 86_400
"""The time after which the row of a call is stored even if it still has no end of the call."""
ZONE_OFFSET_MAX: Final = timedelta(hours=14)
"""The greatest offset of a time zone. A row that is further in the future has a wrong time, and is not used as
a position."""
RECENT_ROWS: Final = 10_000
"""When reading begins, open transactions of the database may still add rows among this many of the newest ones."""
USUAL_HISTORY_MS: Final = 35 * DAY_MS
"""The record window of a chain, unless its members have chosen another."""


def find_start_day(begin: str, now_s: int, history_ms: int = USUAL_HISTORY_MS) -> str:
    """Return the first day whose calls are wanted; empty if all are.

    begin: as in ``DatabaseAddress``. history_ms: the age of the oldest calls that can be recorded.
    """
    if begin == "start":
        return ""
    if begin not in {"", "end"}:
        return date.fromisoformat(begin).isoformat()
    today = datetime.fromtimestamp(now_s, UTC).date()
    # With ``end``, the day is only needed if the table is empty or was replaced.
    day = today - timedelta(days=1 if begin == "end" else history_ms // DAY_MS - 1)
    return day.isoformat()


@dataclass(slots=True)
class RowBatch:
    """Rows to be stored next, and the progress to be saved after that."""

    rows: list[KeyedRow] = field(default_factory=list)
    passed: list[str] = field(default_factory=list)
    """The keys of new rows that are not stored, such as failed attempts of an answered call."""
    read: dict[bytes, str] = field(default_factory=dict)
    """The checksums of ``rows``, and of other rows that need not be read again, each with its segment."""
    waiting: list[tuple[bytes, str, int]] = field(default_factory=list)
    """Rows that have to wait, as their call goes on: checksum, key, and the time at which the row is read again."""
    gone: list[bytes] = field(default_factory=list)
    """The checksums of waiting rows that the table does not have any more, because they were changed or deleted."""
    mark: tuple[str, bytes] | None = None
    """Key and checksum of the newest row that was read; None if it is the same as before."""
    back: str | None = None
    """The key from which the next batch goes on reading rows again; None if all of them were read again."""
    has_more: bool = False
    is_rereading_next: bool = False
    """The next batch looks for late rows instead of new ones."""
    late: int = 0
    """How many of the rows only a reconciliation could find."""


class TableFollower:
    """Reads the new rows of a table.

    Attributes:
        table: the table that is read.
        is_at_end: the last look for new rows has reached the newest one.
    """

    def __init__(
        self,
        reader: TableReader,
        table: CallTable,
        state: TableProgress,
        *,
        begin: str = "",
        delay_s: int = 0,
        choose: Callable[[Sequence[KeyedRow]], list[KeyedRow]] = list,
    ) -> None:
        """begin: as in ``DatabaseAddress``. delay_s: how long rows wait before they are stored.

        choose: gets the rows that have waited for ``delay_s``, and returns those that have to be stored.
        """
        self.table = table
        self.is_at_end = False
        self._reader = reader
        self._state = state
        self._begin = begin
        self._ends = [place for place, name in enumerate(table.columns) if name in table.ends]
        self._time_place = table.columns.index(table.time) if table.time in table.columns else None
        self._delay_s = delay_s
        self._choose = choose
        self._parts_s = REREAD_BY_NUMBER_S if table.key.is_numbered else REREAD_BY_TIME_S
        self._due_s = dict.fromkeys(self._parts_s, 0.0)
        self._back: str | None = None
        """The key from which the newest part of the table is being read again; None if it is not."""
        self._is_caught_up = False
        self._purged_s = 0
        self._is_rereading_next = False
        self._order = table.key.order
        unchecked = table.known.unchecked if table.known is not None else ()
        self._checked = [place for place, name in enumerate(table.columns) if name.lower() not in unchecked]
        self._reconciler = TableReconciler(reader, table, state)
        self._page_to_reconcile: list[KeyedRow] | None = None

    @property
    def reconciliation(self) -> Reconciliation | None:
        """Return the result of the last reconciliation, None before the first."""
        return self._reconciler.result

    def next_batch(self, now_s: int) -> RowBatch:
        """Return the next rows that were not read yet. Raises DatabaseFailed."""
        if self._state.is_new:
            self._choose_start(now_s)
        if self._is_rereading_next:
            return self._read_late_rows(RowBatch(), now_s)
        state = self._state
        page = self._reader.read_page(state.key)
        if state.key and self.table.key.is_numbered and not self._is_last_row_unchanged(page[:1]):
            self._return_to_known_row(now_s)
            page = self._reader.read_page(state.key)
        batch = self._select_new_rows(page, now_s)
        newest = self._newest_row(page, now_s)
        if newest is not None and newest.key != state.key:
            batch.mark = newest.key, self._checksum(newest.cells)
        batch.back = self._back
        batch.has_more = len(page) >= PAGE_ROWS and batch.mark is not None
        self.is_at_end = not batch.has_more
        if not (batch.has_more or batch.read):
            return self._read_late_rows(batch, now_s)
        # A busy table has new rows at every look, and late rows must still get their turn.
        batch.is_rereading_next = not batch.has_more
        batch.has_more = True
        return batch

    def reconcile(self, now_s: int) -> RowBatch:
        """Continue the reconciliation if one is due, and return unread rows that it finds. Raises DatabaseFailed."""
        until_s = time.monotonic() + REREAD_BUDGET_S
        while time.monotonic() < until_s:
            # A page is kept until none of its rows is unread, because storing them may fail.
            page = self._page_to_reconcile or self._reconciler.next_page(now_s)
            if page is None:
                break
            batch = self._select_new_rows(page, now_s)
            self._page_to_reconcile = page if batch.read or batch.waiting else None
            if self._page_to_reconcile:
                reread = self._order(self._start_of_part(max(self._parts_s), now_s) or "")
                batch.late = self._reconciler.count_late(sum(self._order(row.key) < reread for row in batch.rows))
                batch.back = self._back
                batch.has_more = True
                return batch
        return RowBatch(back=self._back)

    def save(self, batch: RowBatch, now_s: int, tallies: Mapping[str, RowTally] = MappingProxyType({})) -> None:
        """Save that the rows of a batch were read. Call it once they are stored: unsaved rows are read again.

        tallies: what became of the rows, by segment.
        """
        if batch.read or batch.waiting or batch.gone or batch.mark:
            self._state.save(
                now_s, read=batch.read, waiting=batch.waiting, gone=batch.gone, mark=batch.mark, tallies=tallies
            )
            if now_s - self._purged_s >= PURGE_INTERVAL_S:
                self._purged_s = now_s
                self._purge(now_s)
        self._back = batch.back
        self._is_rereading_next = batch.is_rereading_next

    def count_unread(self) -> int:
        """Return how many rows come after the newest one that was read."""
        return self._reader.count_after(self._state.key)

    def close(self) -> None:
        """Close the file that lists the rows read."""
        self._state.close()

    def _purge(self, now_s: int) -> None:
        """Forget the rows that no reread reaches. Their age is counted from the newest row, as a table may be idle."""
        state = self._state
        if self.table.key.is_numbered:
            marks = list(state.positions())
            start = next((mark.key for mark in marks if mark.at_s <= marks[0].at_s - REMEMBERED_S), "")
            start = min(start, state.key, key=self._order)
        else:
            start = _subtract_seconds(state.key, REMEMBERED_S)
        state.purge(now_s, before=segment_of(self.table, start or "0"), newest=segment_of(self.table, state.key or "0"))

    # -- where to begin ----------------------------------------------------------------------------------------------

    def _choose_start(self, now_s: int) -> None:
        """Choose where reading begins, when a table is read for the first time."""
        recent = self._reader.last_rows(RECENT_ROWS)
        if self._begin != "end" or not recent:
            first = self._start_key(now_s)
            if not recent or self._order(first) <= self._order(recent[-1].key):
                self._start_at(first, recent, now_s)
                return
        # Existing rows are not read, except for those of calls that go on.
        self._start_at(recent[0].key if len(recent) == RECENT_ROWS else "", recent, now_s)
        rows = {self._checksum(row.cells): row for row in recent}
        waiting = [(row, found.key, now_s) for row, found in rows.items() if not self._is_call_over(found.cells)]
        read = dict.fromkeys(rows.keys() - {row for row, _, _ in waiting})
        mark = recent[-1].key, self._checksum(recent[-1].cells)
        self._state.save(now_s, read=read, waiting=waiting, mark=mark)

    def _start_at(self, first: str, recent: Sequence[KeyedRow], now_s: int) -> None:
        """Begin reading at the key ``first``.

        recent: the newest rows of the table. This part is read again later, because open transactions may still add
        rows there.
        """
        back = recent[0].key if len(recent) == RECENT_ROWS else ""
        # It is unknown which row is at this position.
        mark = ReadPosition(now_s - 2 * max(REREAD_BY_NUMBER_S), max(first, back, key=self._order), b"")
        self._state.begin_at_key(
            first, mark, History(find_start_day(self._begin, now_s), recent[-1].key if recent else "")
        )

    def _start_key(self, now_s: int) -> str:
        day = find_start_day(self._begin, now_s)
        return self._reader.first_key_since(day) if day else ""

    def _is_history(self, row: KeyedRow) -> bool:
        """Return whether a row is from before the first day, although its number is higher than a wanted row's."""
        before_day, last_key = self._state.history
        if self._time_place is None or not self.table.key.is_numbered or self._order(row.key) > self._order(last_key):
            return False
        call_time = row.cells[self._time_place]
        return call_time is not None and call_time < before_day

    def _is_last_row_unchanged(self, first: Sequence[KeyedRow]) -> bool:
        """Return whether the newest row that was read is still in the table, unchanged; True if none was read."""
        state = self._state
        if not state.has_read:
            return True
        row = self._checksum(first[0].cells) if first and first[0].key == state.key else None
        return row is not None and (not state.unread([row]) or state.waiting_since(row) is not None)

    def _return_to_known_row(self, now_s: int) -> None:
        """Continue after the last row that is unchanged, or at the start of the table."""
        for mark in self._state.positions():
            there = self._reader.rows_with_keys([mark.key]) if mark.row else []
            if any(self._checksum(row.cells) == mark.row for row in there):
                self._state.return_to(mark)
                return
        self._start_at(self._start_key(now_s), self._reader.last_rows(RECENT_ROWS), now_s)

    def _newest_row(self, page: Sequence[KeyedRow], now_s: int) -> KeyedRow | None:
        """Return the newest row of a page, but none whose time is in the future; None if there is no such row."""
        if self.table.key.is_numbered:
            return page[-1] if page else None
        latest = (datetime.fromtimestamp(now_s, UTC) + ZONE_OFFSET_MAX).strftime("%Y-%m-%d %H:%M:%S")
        return next((row for row in reversed(page) if row.key <= latest), None)

    # -- rows --------------------------------------------------------------------------------------------------------

    def _select_new_rows(self, page: Sequence[KeyedRow], now_s: int, *, is_due: bool = False) -> RowBatch:
        """Return the rows of a page that can be stored now, and those that have to wait for the end of their call.

        is_due: the rows were already waiting, and it is time to look at them again.
        """
        batch = RowBatch()
        by_sum = {self._checksum(row.cells): row for row in page}
        unread = self._state.unread(by_sum)
        due: list[tuple[bytes, KeyedRow]] = []
        for row, found in by_sum.items():
            if row not in unread:
                continue
            since_s = self._state.waiting_since(row)
            if since_s is None and self._is_history(found):
                batch.read[row] = segment_of(self.table, found.key)
                batch.passed.append(found.key)
                continue
            waited_s = now_s - since_s if since_s is not None else 0
            if self._delay_s:
                is_over = waited_s >= self._delay_s
                next_s = now_s - waited_s + self._delay_s
            else:
                is_over = self._is_call_over(found.cells) or waited_s > UNFINISHED_MAX_S
                next_s = now_s + UNFINISHED_S
            if is_over:
                due.append((row, found))
            elif since_s is None or is_due:
                batch.waiting.append((row, found.key, next_s))
        if due:
            batch.read |= {row: segment_of(self.table, found.key) for row, found in due}
            batch.rows = self._choose([found for _, found in due])
            chosen = set(batch.rows)
            batch.passed += [found.key for _, found in due if found not in chosen]
        return batch

    def _checksum(self, cells: Row) -> bytes:
        return self._state.checksum([cells[place] for place in self._checked])

    def _is_call_over(self, cells: Row) -> bool:
        return not self._ends or any(cells[place] for place in self._ends)

    def _read_late_rows(self, batch: RowBatch, now_s: int) -> RowBatch:
        """Return rows that appeared late, or whose call has ended since they were read.

        batch: the result of looking for new rows, which found none to store. Its progress and its rows that have to
        wait are added to the result.
        """
        waiting = self._state.due_row_checksums(now_s, PAGE_ROWS)
        if waiting:
            page = self._reader.rows_with_keys(sorted({key for key, _ in waiting}))
            again = self._select_new_rows(page, now_s, is_due=True)
            there = {self._checksum(row.cells) for row in page}
            again.gone = [row for _, row in waiting if row not in there]
            again.back = self._back
            again.has_more = len(waiting) >= PAGE_ROWS
        else:
            again = RowBatch()
            back = self._back or self._find_reread_start(now_s)
            until_s = time.monotonic() + REREAD_BUDGET_S
            while back is not None and not (again.read or again.waiting) and time.monotonic() < until_s:
                # A reread that a backlog has interrupted may have been overtaken by the forgetting.
                page = self._reader.read_page(
                    max(back, self._state.first, self._state.forgotten_before, key=self._order)
                )
                again = self._select_new_rows(page, now_s)
                back = page[-1].key if len(page) >= PAGE_ROWS else None
            again.back = back
        again.mark = batch.mark
        again.waiting += batch.waiting
        return again

    def _find_reread_start(self, now_s: int) -> str | None:
        """Return the key from which the newest part is read again, None if that is not due.

        When the agent starts, the longest part is read again, because rows may have appeared late while the agent did
        not run. Its length is counted back from the last row that was read before the agent stopped.
        """
        clock_s = time.monotonic()
        due = [part_s for part_s in self._parts_s if clock_s >= self._due_s[part_s]]
        if not due or not self._state.key:
            return None
        for part_s in due:
            self._due_s[part_s] = clock_s + self._parts_s[part_s]
        start = self._start_of_part(due[-1], now_s)
        self._is_caught_up |= start is not None
        return start

    def _start_of_part(self, part_s: int, now_s: int) -> str | None:
        """Return the key at which the rows of the last ``part_s`` seconds begin, None if it is unknown."""
        if not self.table.key.is_numbered:
            return _subtract_seconds(self._state.key, part_s)
        marks = list(self._state.positions())
        if not marks:
            return None
        until_s = (now_s if self._is_caught_up else marks[0].at_s) - part_s - MARK_INTERVAL_S
        return next((mark.key for mark in marks if mark.at_s <= until_s), marks[-1].key)


def _subtract_seconds(key: str, seconds: int) -> str:
    """Return a database's time as text, ``seconds`` earlier; empty if it is no time."""
    try:
        return (datetime.fromisoformat(key) - timedelta(seconds=seconds)).isoformat(" ")
    except ValueError, OverflowError:
        return ""
