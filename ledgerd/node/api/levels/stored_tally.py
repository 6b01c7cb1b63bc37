"""Keeps the counts for one pair of conditions in the node's store, with the blocks that they cover.

One write has the range and every month that changed, so a crash leaves the counts of an earlier range. The first row
has the checksum of each month's. If anything is missing or does not match, the blocks are counted again.
"""

from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final
from zlib import crc32

import msgspec

from ledger.codec import encode
from ledger.errors import StoreDamaged
from ledger.storage.store import KeySpace, Store
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.governance.levels.counting_loop import PERIOD_MS, Conditions
from ledgerd.governance.levels.tally import Cell, MonthTally, Tally, add_columns

PREFIX: Final = KeySpace.META.value + b"tally/1/"
RECENT_MS: Final = 3 * DAY_MS + HOUR_MS
EXACT_MS: Final = 7 * HOUR_MS
"""Older periods are merged into whole hours, as only the longest window of the alerts includes them."""


class _RangeRow(msgspec.Struct, array_like=True):
    from_height: int
    to_height: int
    to_time_ms: int
    checksums: dict[str, int]
    recent: list[tuple[tuple[str, int], list[int]]]


class _MonthRow(msgspec.Struct, array_like=True):
    cells: list[tuple[Cell, list[int]]]
    examples: dict[str, list[str]]


@dataclass(slots=True)
class StoredTally:
    """The counts of exactly the blocks from ``from_height`` to ``to_height``."""

    conditions: Conditions
    from_height: int
    to_height: int
    to_time_ms: int
    tally: Tally = field(default_factory=Tally)
    checksums: dict[str, int] = field(default_factory=dict)
    unsaved_months: set[str] = field(default_factory=set)
    saved_heights: tuple[int, int] | None = None

    @property
    def is_saved(self) -> bool:
        """Return whether the store has these counts."""
        return self.saved_heights == (self.from_height, self.to_height)

    def add(self, heights: range, time_ms: int, tally: Tally) -> None:
        """Add the counts of the blocks directly before or after the range. time_ms: of the last of them."""
        is_earlier = heights.stop == self.from_height
        if is_earlier:
            self.from_height = heights.start
        else:
            assert heights.start == self.to_height + 1
            self.to_height = heights[-1]
            self.to_time_ms = time_ms
        self.tally.add(tally, is_earlier=is_earlier)
        self.unsaved_months |= tally.months.keys()

    def rows(self) -> list[tuple[bytes, bytes]]:
        """Return the rows to write together. JSON is used because sums can exceed 64 bits."""
        self._merge_old_periods()
        key = _key_of(self.conditions)
        rows = []
        for month in self.unsaved_months:
            tally = self.tally.months[month]
            data = msgspec.json.encode(_MonthRow(list(tally.cells.items()), tally.examples))
            self.checksums[month] = crc32(data)
            rows.append((key + month.encode(), data))
        recent = list(self.tally.recent.items())
        head = _RangeRow(self.from_height, self.to_height, self.to_time_ms, self.checksums, recent)
        return [*rows, (key, msgspec.json.encode(head))]

    def mark_saved(self) -> None:
        """Note that the result of ``rows`` has been written."""
        self.unsaved_months.clear()
        self.saved_heights = self.from_height, self.to_height

    def _merge_old_periods(self) -> None:
        recent: dict[tuple[str, int], list[int]] = {}
        for (member_id, period), columns in self.tally.recent.items():
            age_ms = self.to_time_ms - period * PERIOD_MS
            if age_ms <= RECENT_MS:
                key = member_id, period if age_ms <= EXACT_MS else period - period % (HOUR_MS // PERIOD_MS)
                recent[key] = add_columns([recent.get(key, ()), columns])
        self.tally.recent = recent


def read_tally(store: Store, conditions: Conditions) -> StoredTally | None:
    """Return the stored counts for a pair of conditions; None if there are none, or they are incomplete."""
    key = _key_of(conditions)
    try:
        head = msgspec.json.decode(store.get(key) or b"", type=_RangeRow)
        tally = Tally(recent=dict(head.recent))
        for month, checksum in head.checksums.items():
            data = store.get(key + month.encode()) or b""
            if crc32(data) != checksum:
                return None
            row = msgspec.json.decode(data, type=_MonthRow)
            tally.months[month] = MonthTally(dict(row.cells), row.examples)
    except msgspec.DecodeError, StoreDamaged:
        return None
    stored = StoredTally(conditions, head.from_height, head.to_height, head.to_time_ms, tally, head.checksums)
    stored.mark_saved()
    return stored


def _key_of(conditions: Conditions) -> bytes:
    return PREFIX + sha256(encode(list(conditions))).digest()
