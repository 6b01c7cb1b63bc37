"""Writes the record keys of a snapshot as they arrive, and verifies them against the state day by day.

The state has a digest of each day's record keys, computed block by block. But the rows arrive minute by minute, so a
day can be verified only when all its rows are on disk. A verified day is kept even if the transfer of the snapshot
fails: the next transfer continues after it. Busy minutes are sorted into pages as they arrive, so that the node never
has to search their rows for a late record.

Source: docs/spec/protocol.md, "Counted days".
"""

from array import array
from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import chain, groupby
from typing import Final

from consensus.rows import JOINING_DAY_PREFIX
from ledger.codec import encode
from ledger.errors import InvalidProof
from ledger.state.daily_record_digests import DAY_MINUTES, NOTHING_COUNTED, update_counted_days
from ledger.state.final_keys import KEYS_MAX, PAGED_KEYS_MIN
from ledger.state.record_pages import KEY_BYTES, PAGES_HEIGHT, PagedMinute, Row, pages_key, split_keys
from ledger.state.state import State
from ledger.state_entries import DailyRecordDigest
from ledger.storage.store import KeySpace, Store, WriteBatch, record_keys_key

_MINUTE_BITS: Final = 11
"""Bits that hold any minute of a day."""
_END: Final = b"\xff" * 4
"""Greater than the key of any row, because keys begin with the minute of the calls' setup."""


def read_complete_days(store: Store) -> dict[bytes, bytes]:
    """Return the rows that mark the days whose record keys a joining node has already received in full."""
    return dict(store.scan(JOINING_DAY_PREFIX, JOINING_DAY_PREFIX + b"\xff" * 5))


class ReceivedRecordKeys:
    """Receives the record keys of a snapshot: those of every day that the state after its final block lists.

    Attributes:
        start: the lowest key of the rows that are still needed.
        records: number of received keys. records_in_all: number of all keys, according to the state.
    """

    def __init__(self, store: Store, state: State, height: int) -> None:
        """Find the days that are already complete in the store. Raises StoreError.

        state: after the final block. height: of that block.
        """
        self._store = store
        self._height = height
        self._days: Mapping[bytes, DailyRecordDigest] = state.entries_of("counted")
        marks = read_complete_days(store)
        complete = {name for name, day in self._days.items() if marks.get(JOINING_DAY_PREFIX + name) == encode(day)}
        self._wanted = self._days.keys() - complete
        self._places: dict[bytes, array[int]] = {}
        """Of each day that is not checked yet, the positions of its rows; see ``row_sort_number``."""
        self.records = sum(self._days[name].records for name in complete)
        self.records_in_all = sum(day.records for day in self._days.values())
        self._is_cleared = False
        self._keys_by_minute: Counter[int] = Counter()
        """Numbers of received keys in the minutes that are not paged yet."""
        self._begin_day(b"")

    def _clear(self) -> None:
        """Delete the rows of all days that are not complete."""
        self._is_cleared = True
        complete = self._days.keys() - self._wanted
        gone = [key for key in read_complete_days(self._store) if key.removeprefix(JOINING_DAY_PREFIX) not in complete]
        if gone:
            self._store.write(WriteBatch([(key, None) for key in gone]))
        starts = [int.from_bytes(name) * DAY_MINUTES for name in sorted(complete)]
        ends = [start + DAY_MINUTES for start in starts]
        for first, end in zip([0, *ends], [*starts, int.from_bytes(_END)], strict=True):
            self._store.drop_range(record_keys_key(first), record_keys_key(end))
            self._store.drop_range(pages_key(first), pages_key(end))
        if self._store.get(PAGES_HEIGHT) is not None:
            self._store.write(WriteBatch([self._pages_height_row]))

    def _begin_day(self, name: bytes) -> None:
        """Expect the rows of the day ``name`` next; ``_END`` if there are no more days."""
        self._day = name
        self._taken = 0
        wanted = min((other for other in self._wanted if other >= name), default=None)
        self.start = _END if wanted is None else _first_row_key(wanted)[1:]

    def receive_row(self, key: bytes, value: bytes) -> list[tuple[bytes, bytes | None]]:
        """Check a received row, and return the rows to write for it. Raises InvalidProof if it is wrong."""
        minute = int.from_bytes(key[:4])
        height = int.from_bytes(key[4:])
        name = (minute // DAY_MINUTES).to_bytes(4)
        if name != self._day:
            self._begin_day(name)
        day = self._days.get(name)
        self._taken += len(value) // KEY_BYTES
        # [REJECT] The row is of a block up to the final one, and its day has no more records than the state counts
        if len(key) != 12 or height > self._height or day is None or self._taken > day.records:
            raise InvalidProof(
                "invalid snapshot: it contains unexpected record keys", where="snapshot.records", actual=key
            )
        # [REJECT] The row consists of one or more whole record keys
        if not value or len(value) % KEY_BYTES:
            raise InvalidProof("a row of record keys is truncated", where="snapshot.records", actual=key)
        if name not in self._wanted:
            return []
        self._places.setdefault(name, array("Q")).append(row_sort_number(minute, height))
        self.records += len(value) // KEY_BYTES
        self._keys_by_minute[minute] += len(value) // KEY_BYTES
        return [(KeySpace.RECORD.value + key, value)]

    def check_complete(self) -> None:
        """Check that no rows are missing, after the last one. Raises InvalidProof."""
        self._begin_day(_END)
        # [REJECT] The snapshot has as many record keys as its state counts
        if self.records != self.records_in_all:
            raise InvalidProof("records are missing", where="snapshot.records", expected=self.records_in_all)

    def write(self, puts: list[tuple[bytes, bytes | None]]) -> None:
        """Write rows; verify each day that is complete with them, and mark it. Raises InvalidProof, StoreError."""
        if not self._is_cleared:
            self._clear()
        if puts:
            self._store.write(WriteBatch(puts))
        self._page_complete_minutes()
        for name in [name for name in self._places if name < self._day]:
            verify_day(self._store, name, self._places.pop(name), self._days[name])
            self._store.write(WriteBatch([(JOINING_DAY_PREFIX + name, encode(self._days[name]))]))

    @property
    def _pages_height_row(self) -> Row:
        return PAGES_HEIGHT, self._height.to_bytes(8)

    def _page_complete_minutes(self) -> None:
        """Write the pages of the busy minutes whose rows are all stored."""
        minutes = [*self._keys_by_minute]
        if minutes and (minutes[-1] // DAY_MINUTES).to_bytes(4) == self._day:
            minutes.pop()
        for minute in minutes:
            # The upper limit bounds the memory that a peer can make this node use before the day is verified.
            if PAGED_KEYS_MIN <= self._keys_by_minute.pop(minute) <= KEYS_MAX:
                rows = self._store.scan(record_keys_key(minute), record_keys_key(minute + 1))
                keys = set(chain.from_iterable(split_keys(row) for _, row in rows))
                self._store.write(WriteBatch([*PagedMinute.from_keys(minute, keys).rows(), self._pages_height_row]))


def row_sort_number(minute: int, height: int) -> int:
    """Return a number by which the rows of one day's record keys sort: first by block height, then by minute."""
    return (height << _MINUTE_BITS) | minute % DAY_MINUTES


def verify_day(store: Store, name: bytes, places: Iterable[int], expected: DailyRecordDigest) -> None:
    """Verify that the stored rows of a day have all its record keys and no others. Raises InvalidProof, StoreError.

    places: the ``row_sort_number`` of each row. expected: the entry of the day in the state.
    """
    minute = int.from_bytes(name) * DAY_MINUTES
    found = {name: NOTHING_COUNTED}
    for height, group in groupby(sorted(places), lambda place: place >> _MINUTE_BITS):
        minutes = [minute + (place & (1 << _MINUTE_BITS) - 1) for place in group]
        rows = [(m, store.get(record_keys_key(m, height.to_bytes(8))) or b"") for m in minutes]
        found = update_counted_days(found, height, rows)
    # [REJECT] The day's record keys have the count and the digest that the state has for that day
    if found[name] != expected:
        raise InvalidProof(
            "invalid snapshot: its record keys do not match its chain state", where="records", actual=name
        )


def _first_row_key(name: bytes) -> bytes:
    """Return the first key of the rows of a day."""
    return record_keys_key(int.from_bytes(name) * DAY_MINUTES)
