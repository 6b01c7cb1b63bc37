"""Looks up record keys of the final chain, in bounded memory and at a cost that does not grow with their minute.

Each setup minute is in one of three forms:

- a set in memory, while blocks keep adding to it;
- pages on disk (``ledger.state.record_pages``), once a busy minute has left memory; the latest keep a filter there;
- only the rows that its blocks wrote, if it has few keys or has no pages, as after a snapshot.

Python hashes byte strings with a secret of the process, so nobody can choose record keys that collide.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from itertools import chain

from ledger.state.record_pages import KEY_BYTES, GetRow, KeyFilter, PagedMinute, Row, has_key, split_keys

PAGED_KEYS_MIN = 4_096
"""A minute with this many keys is busy: it is paged when it leaves memory, or when a late record needs it."""
FILLING_KEYS_MIN = 250
"""A lookup of this many keys shows that a minute is still filling, as after a restart. Paging it now would give each
further key a row of its own."""
KEYS_MAX = 2_000_000
"""Most keys in sets: about 200 MB, three minutes at a billion calls a day."""
IDLE_KEYS_MAX = 200_000
"""Above this many keys in sets, idle minutes leave memory."""
IDLE_BLOCKS = 2
BUSY_IDLE_BLOCKS = 120
"""A minute is idle if more blocks than this have become final since it was used. Paging cannot be undone, so a busy
minute has the higher limit."""
MINUTES_MAX = 50_000
"""Most sets: somebody may report calls of scattered times, and most minutes are then empty."""
DIRECTORY_BYTES_MAX = 16 << 20
"""Greatest total size of the directories of pages in memory."""
FILTERS_MAX = 240
FILTER_BYTES_MAX = 48 << 20
"""Greatest number and total size of filters: half an hour at a billion calls a day, in which nearly all calls end."""
NEW_PAGES_BYTES_MAX = 32 << 20
"""Most keys, in bytes, that lookups page between two writes. Beyond that, they search the rows of a minute."""
SEARCHED_KEYS_MAX = 8
"""For more keys than this, splitting a row is faster than searching it for each."""


class FinalKeys:
    """The record keys of the final chain, by setup minute."""

    def __init__(self, rows_of: Callable[[int], Iterable[bytes]], get: GetRow) -> None:
        """rows_of: returns the joined keys that blocks wrote for a minute. get: returns a row of the pages."""
        self._rows_of = rows_of
        self._get = get
        self._blocks = 0
        self._sets: OrderedDict[int, set[bytes]] = OrderedDict()
        self._used_at: dict[int, int] = {}
        self._keys_in_sets = 0
        self._directories: OrderedDict[int, PagedMinute] = OrderedDict()
        self._directory_bytes = 0
        self._filters: dict[int, KeyFilter] = {}
        self._new_pages: dict[int, PagedMinute] = {}
        """Pages that ``add`` has not returned yet."""
        self._unwritten_pages: dict[int, PagedMinute] = {}
        self._unwritten_keys: dict[int, list[AbstractSet[bytes]]] = {}

    def find(self, minute: int, keys: AbstractSet[bytes]) -> AbstractSet[bytes]:
        """Return those of ``keys`` that have counted for a call set up in ``minute``. Raises StoreError."""
        held = self._sets.get(minute)
        if (key_filter := self._filters.get(minute)) is not None:
            keys = set(key_filter.candidates(keys))
            if not keys:
                return keys
        if held is None and self._pages_of(minute) is None:
            held = self._load(minute, is_filling=len(keys) >= FILLING_KEYS_MIN)
        if held is not None:
            self._touch(minute)
            return keys & held
        pages = self._pages_of(minute)
        known = self._search_rows(minute, keys) if pages is None else pages.find(keys, self._get)
        return known.union(*(keys & added for added in self._unwritten_keys.get(minute, ())))

    def add(self, minutes: Mapping[int, AbstractSet[bytes]]) -> list[Row]:
        """Add the keys of the next final block; return the rows of pages to write with the block's own rows."""
        self._blocks += 1
        rows: list[Row] = []
        for minute, keys in minutes.items():
            self._unwritten_keys.setdefault(minute, []).append(keys)
            if (held := self._sets.get(minute)) is not None:
                self._keys_in_sets -= len(held)
                held |= keys
                self._keys_in_sets += len(held)
                self._touch(minute)
            elif (pages := self._pages_of(minute)) is not None:
                rows += pages.rows_for_later(keys)
                if minute in self._filters:
                    self._filters[minute].add(keys)
        self._evict_sets()
        for pages in self._new_pages.values():
            rows += pages.rows()
        self._unwritten_pages |= self._new_pages
        self._new_pages = {}
        return rows

    def written(self) -> None:
        """Note that the rows of all added blocks, and those that ``add`` returned, are on disk."""
        self._unwritten_keys.clear()
        self._unwritten_pages.clear()

    def _touch(self, minute: int) -> None:
        self._sets.move_to_end(minute)
        self._used_at[minute] = self._blocks

    def _pages_of(self, minute: int) -> PagedMinute | None:
        pages = self._new_pages.get(minute) or self._unwritten_pages.get(minute)
        if pages is not None:
            return pages
        pages = self._directories.get(minute)
        if pages is not None:
            self._directories.move_to_end(minute)
            return pages
        pages = PagedMinute.read(minute, self._get)
        if pages is not None:
            self._directories[minute] = pages
            self._directory_bytes += pages.directory_bytes
            while self._directory_bytes > DIRECTORY_BYTES_MAX:
                self._directory_bytes -= self._directories.popitem(last=False)[1].directory_bytes
        return pages

    def _load(self, minute: int, *, is_filling: bool) -> set[bytes] | None:
        """Read a minute without pages, if memory allows: return its keys as a set, or page it if it is busy."""
        room = NEW_PAGES_BYTES_MAX - sum(len(pages.unwritten) for pages in self._new_pages.values())
        rows = []
        size = 0
        for row in self._rows_of(minute):
            rows.append(row)
            size += len(row)
            if size > max(room, PAGED_KEYS_MIN * KEY_BYTES):
                return None
        is_busy = size >= PAGED_KEYS_MIN * KEY_BYTES
        if not is_busy and size and self._keys_in_sets >= KEYS_MAX:
            return None
        keys = set(chain(*map(split_keys, rows), *self._unwritten_keys.get(minute, ())))
        if is_busy and not (is_filling and self._keys_in_sets + len(keys) <= KEYS_MAX):
            self._page(minute, keys)
            return None
        self._sets[minute] = keys
        self._keys_in_sets += len(keys)
        return keys

    def _search_rows(self, minute: int, keys: AbstractSet[bytes]) -> set[bytes]:
        known: set[bytes] = set()
        for row in self._rows_of(minute):
            if len(keys) <= SEARCHED_KEYS_MAX:
                known.update(key for key in keys if has_key(row, key))
            else:
                known.update(keys & set(split_keys(row)))
        return known

    def _evict_sets(self) -> None:
        """Take minutes out of memory until the limits hold: idle ones first, then the earliest."""
        idle = []
        keys = self._keys_in_sets
        minutes = len(self._sets)
        for minute, held in self._sets.items():
            unused = self._blocks - self._used_at[minute]
            if minutes <= MINUTES_MAX and (keys <= IDLE_KEYS_MAX or unused <= IDLE_BLOCKS):
                break
            if len(held) < PAGED_KEYS_MIN or unused > BUSY_IDLE_BLOCKS:
                idle.append(minute)
                keys = keys - len(held)
                minutes = minutes - 1
        for minute in idle:
            self._evict(minute)
        if self._keys_in_sets > KEYS_MAX:
            # Most calls end within minutes, so the earliest minute gets the fewest further keys.
            for minute in sorted(self._sets):
                self._evict(minute)
                if self._keys_in_sets <= KEYS_MAX:
                    break

    def _evict(self, minute: int) -> None:
        held = self._sets.pop(minute)
        del self._used_at[minute]
        self._keys_in_sets -= len(held)
        if len(held) >= PAGED_KEYS_MIN:
            self._page(minute, held)

    def _page(self, minute: int, keys: AbstractSet[bytes]) -> None:
        """Sort all keys of a minute into pages, and keep a filter of them if the minute is among the latest."""
        self._new_pages[minute] = PagedMinute.from_keys(minute, keys)
        filters = self._filters
        filters[minute] = KeyFilter(keys)
        excess = sum(len(key_filter.cells) for key_filter in filters.values()) - FILTER_BYTES_MAX
        while excess > 0 or len(filters) > FILTERS_MAX:
            excess -= len(filters.pop(min(filters)).cells)
