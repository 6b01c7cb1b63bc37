"""An index from hashes to positions in an append-only source, with constant memory and start-up time.

The newest entries, the *tail*, are in memory. When the tail is full it is written as an immutable file, a run
(``index_runs``). Neighbouring runs of similar size are merged, a few pages with each commit, so a billion entries are
in at most eight runs and a lookup reads one page of each.

The index is derived data: it is written only after its source is durable, and whatever is missing, damaged or does not
match the source is rebuilt from the source. So it needs no log of its own, and backups leave it out.

Source: docs/adr/0057.
"""

import re
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from ledger.errors import StoreError
from ledger.storage.durable_files import store_error_of, sync_directory
from ledgerd.records.vault.index_runs import (
    MARK_BYTES,
    POSITION_BYTES,
    DamagedRun,
    Run,
    home_pages_for,
    merge_chunks,
    read_run,
    write_run,
)

TAIL_POSITIONS_MAX: Final = 32_768
"""Size at which the tail is written as a run. It then takes 6 MB."""
CLOSING_POSITIONS_MIN: Final = 256
"""A shorter tail is not written when the index is closed, because it is read again within a millisecond."""
REBUILD_POSITIONS: Final = 131_072
"""Number of positions in each run that is rebuilt from the source."""
NOTIFY_POSITIONS_MIN: Final = 1_000_000
"""Number of missing positions from which the operator is told about a rebuild."""
SIZE_RATIO: Final = 4
"""A run is merged with the next newer one unless it is more than this many times as large."""
MERGED_PER_ADDED: Final = 64
"""Number of entries that each merge in progress copies for each new entry."""
LOOKUP_KEYS_MAX: Final = 4_096
"""Number of keys whose pages are in memory at once."""

_mark_of: Final[Callable[[bytes], bytes]] = itemgetter(slice(-MARK_BYTES, None))

Notify = Callable[[str], None]
"""Is called with a sentence about work that takes long, for the operator."""


class IndexSource(Protocol):
    """Items with hashes as keys, at positions that count from 1. Items may be deleted, but positions are not reused."""

    def last_position(self) -> int:
        """Return the last position that was used, 0 if none."""

    def keys_between(self, first: int, last: int) -> Iterable[tuple[int, bytes]]:
        """Return the position and key of each item from ``first`` to ``last``, inclusive."""

    def anchor_at(self, position: int) -> bytes:
        """Return up to 16 bytes that identify the item at a position and reveal nobody; empty if it was deleted."""


class _Merge(NamedTuple):
    """A merge in progress."""

    older: Run
    newer: Run
    result: Run
    steps: Generator[int]


class HashIndex:
    """Finds the positions of keys. It is loaded on first use. Needs the vault's lock; methods raise StoreError.

    Attributes:
        last: the last position in the index, once it is loaded.
    """

    def __init__(self, directory: Path, name: str, source: IndexSource, notify: Notify) -> None:
        """name: its files are ``index-NAME.FIRST-LAST`` in ``directory``."""
        self._directory = directory
        self._name = name
        self._source = source
        self._notify = notify
        self._is_loaded = False
        self._runs: list[Run] = []
        """Oldest first; together they cover the positions from 1 without gaps."""
        self._merges: list[_Merge] = []
        self._tail: dict[bytes, tuple[int, ...]] = {}
        self.last = 0
        self._merge_budget = 0

    def load(self) -> None:
        """Open the runs, and index what the source has beyond them; do nothing if that is done."""
        with self._converted_errors():
            while not self._is_loaded:
                try:
                    self._open_runs()
                    self._catch_up()
                    self._is_loaded = True
                except DamagedRun as damage:
                    self._discard(damage)

    def find(self, keys: Collection[bytes]) -> list[tuple[int, bytes]]:
        """Return position and key for every item with one of ``keys``.

        The result may include positions of deleted items and, very rarely, of other keys: the caller has to compare.
        """
        self.load()
        by_mark: dict[bytes, tuple[bytes, ...]] = dict(zip(map(_mark_of, keys), zip(keys), strict=True))
        if len(by_mark) < len(keys):
            by_mark = dict.fromkeys(by_mark, ())
            for key in dict.fromkeys(keys):
                by_mark[_mark_of(key)] += (key,)
        with self._converted_errors():
            try:
                matches = self._find_marks(list(by_mark))
            except DamagedRun as damage:
                self._discard(damage)
                self.load()
                matches = self._find_marks(list(by_mark))
        return [(position, key) for position, mark in matches for key in by_mark[mark]]

    def prepare_to_add(self) -> None:
        """Write a full tail and continue merging. Call it before writing to the source, because ``add`` cannot fail."""
        self.load()
        with self._converted_errors():
            if self.last - self._covered >= TAIL_POSITIONS_MAX:
                self._write_tail()
            budget = self._merge_budget
            self._merge_budget = 0
            try:
                self._merge(budget)
            except DamagedRun as damage:
                self._discard(damage)
                self.load()
            except OSError:
                # Usually a full disk. Unmerged runs only slow lookups down, so the merge starts again later.
                self._abandon_merges()

    def add(self, keys: Sequence[bytes], last: int) -> None:
        """Add the keys that the source has durably stored at consecutive positions up to ``last``."""
        positions = range(last + 1 - len(keys), last + 1)
        new = dict(zip(map(_mark_of, keys), zip(positions), strict=True))
        if len(new) == len(keys) and self._tail.keys().isdisjoint(new):
            self._tail |= new
        else:
            self._add_to_tail(zip(positions, keys, strict=True))
        self.last = last
        self._merge_budget += MERGED_PER_ADDED * len(keys)

    def erase(self, positions: Collection[int]) -> None:
        """Remove all traces of the items at ``positions``, durably. Call it before deleting them from the source.

        Runs are rewritten, not patched, because a gap in their sorted entries would reveal a part of the hash.
        """
        self._unload()
        with self._converted_errors():
            self._open_runs()
            for run in self._runs:
                erased = {at.to_bytes(POSITION_BYTES) for at in positions if run.first <= at <= run.last}
                if erased:
                    _rewrite_without(run, erased)
            sync_directory(self._directory)

    def delete(self) -> None:
        """Delete the whole index, durably."""
        self._unload()
        with self._converted_errors():
            for path in self._files():
                path.unlink()
            sync_directory(self._directory)

    def close(self) -> None:
        """Write the tail, so that the next use need not read it from the source. The index can be used again."""
        if self._is_loaded and self.last - self._covered >= CLOSING_POSITIONS_MIN:
            with suppress(OSError, StoreError, DamagedRun):
                self._write_tail()
                self._merge(self._merge_budget + TAIL_POSITIONS_MAX)
        self._unload()

    @property
    def _covered(self) -> int:
        return self._runs[-1].last if self._runs else 0

    def _find_marks(self, marks: list[bytes]) -> list[tuple[int, bytes]]:
        matches = []
        for start in range(0, len(marks) if self._runs else 0, LOOKUP_KEYS_MAX):
            some = marks[start : start + LOOKUP_KEYS_MAX]
            numbers = list(map(int.from_bytes, some))
            for run in self._runs:
                matches += run.find(some, numbers)
        tail = self._tail
        return matches + [(position, mark) for mark in filter(tail.__contains__, marks) for position in tail[mark]]

    def _add_to_tail(self, items: Iterable[tuple[int, bytes]]) -> None:
        tail = self._tail
        for position, key in items:
            mark = _mark_of(key)
            tail[mark] = (*tail[mark], position) if mark in tail else (position,)

    def _write_tail(self) -> None:
        entries = [mark + at.to_bytes(POSITION_BYTES) for mark, positions in self._tail.items() for at in positions]
        self._append_run(entries, self.last)
        self._tail = {}

    def _append_run(self, entries: list[bytes], last: int) -> None:
        run = self._describe_run(self._covered + 1, last, len(entries), self._source.anchor_at(last))
        _complete(write_run(run, [sorted(entries)]))
        self._runs.append(run)

    def _describe_run(self, first: int, last: int, entries: int, anchor: bytes) -> Run:
        path = self._directory / f"index-{self._name}.{first}-{last}"
        return Run(path, first, last, entries, home_pages_for(entries), anchor)

    def _merge(self, budget: int | None) -> None:
        """Let each merge that is due copy about ``budget`` entries; with None, finish all of them."""
        waiting: list[_Merge] = []
        while budget != 0 and (merge := self._next_merge(waiting)) is not None:
            copied = 0
            for count in merge.steps:
                copied += count
                if budget is not None and copied > budget:
                    waiting.append(merge)
                    break
            else:
                # A crash here leaves the merged run beside its parts, which ``_open_runs`` deletes.
                self._merges.remove(merge)
                at = self._runs.index(merge.older)
                self._runs[at : at + 2] = [merge.result]
                merge.older.path.unlink()
                merge.newer.path.unlink()

    def _next_merge(self, waiting: list[_Merge]) -> _Merge | None:
        """Return a merge in progress that is not in ``waiting``, or start the smallest one that is due."""
        if (running := next((merge for merge in self._merges if merge not in waiting), None)) is not None:
            return running
        busy = {run for merge in self._merges for run in (merge.older, merge.newer)}
        for older, newer in zip(self._runs[-2::-1], self._runs[::-1], strict=False):
            if older.entries <= SIZE_RATIO * newer.entries and busy.isdisjoint((older, newer)):
                result = self._describe_run(older.first, newer.last, older.entries + newer.entries, newer.anchor)
                steps = write_run(result, merge_chunks(older.chunks(), newer.chunks()))
                self._merges.append(_Merge(older, newer, result, steps))
                return self._merges[-1]
        return None

    def _abandon_merges(self) -> None:
        while self._merges:
            with suppress(OSError):
                self._merges.pop().steps.close()

    def _unload(self) -> None:
        self._abandon_merges()
        self._is_loaded = False
        self._runs = []
        self._tail = {}
        self._merge_budget = 0

    def _discard(self, damage: DamagedRun) -> None:
        self._notify(f"vault index is damaged: rebuilding {damage.path.name}")
        self._unload()
        damage.path.unlink(missing_ok=True)

    def _files(self) -> list[Path]:
        return list(self._directory.glob(f"index-{self._name}.*"))

    def _open_runs(self) -> None:
        """Open the runs that match the source and cover it from position 1 without a gap; delete all other files."""
        self._unload()
        self.last = self._source.last_position()
        ranges = {path: re.fullmatch(r"\.([0-9]+)-([0-9]+)", path.suffix) for path in self._files()}
        named = [(int(match[1]), int(match[2]), path) for path, match in ranges.items() if match]
        for first, last, path in sorted(named, key=lambda item: (item[0], -item[1])):
            if first == self._covered + 1 and first <= last <= self.last:
                with suppress(DamagedRun):
                    run = read_run(path, first, last)
                    if self._source.anchor_at(last) in {run.anchor, b""}:
                        self._runs.append(run)
        for path in ranges.keys() - {run.path for run in self._runs}:
            path.unlink()

    def _catch_up(self) -> None:
        """Index the positions after the last run. An interrupted rebuild continues from its last run."""
        if (missing := self.last - self._covered) >= NOTIFY_POSITIONS_MIN:
            self._notify(f"building vault index {self._name}: {missing:,} entries, about 3 s per million")
        # A full tail and one more commit are read without writing, so that a vault on a full disk still opens.
        while self.last - self._covered > 2 * TAIL_POSITIONS_MAX:
            last = min(self._covered + REBUILD_POSITIONS, self.last)
            items = self._source.keys_between(self._covered + 1, last)
            self._append_run([_mark_of(key) + at.to_bytes(POSITION_BYTES) for at, key in items], last)
            self._merge(None)
        self._add_to_tail(self._source.keys_between(self._covered + 1, self.last))

    @contextmanager
    def _converted_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise store_error_of(error, self._directory) from None
        except DamagedRun as damage:
            hint = "Check the disk"
            raise StoreError(
                "the vault index is still damaged after a rebuild", where=str(damage.path), hint=hint
            ) from None


def _rewrite_without(run: Run, erased: set[bytes]) -> None:
    """Replace a run by one without the entries at these encoded positions; delete it if it is damaged."""

    def remaining() -> Iterator[list[bytes]]:
        return ([entry for entry in chunk if entry[MARK_BYTES:] not in erased] for chunk in run.chunks())

    try:
        _complete(write_run(replace(run, entries=sum(map(len, remaining()))), remaining()))
    except DamagedRun:
        run.path.unlink(missing_ok=True)


def _complete(steps: Iterator[int]) -> None:
    for _ in steps:
        pass
