"""The record keys of a busy setup minute, sorted into pages, so that one key can be looked up without reading the rest.

A minute is paged once. Keys that count later get a row each.

Source: docs/spec/protocol.md, "Storage".
"""

import struct
from bisect import bisect_left
from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from typing import Final

from ledger.batch_crypto import mark_cells, sorted_row
from ledger.errors import StoreDamaged
from ledger.storage.store import KeySpace

KEY_BYTES: Final = 16
PAGE_BYTES: Final = 250 * KEY_BYTES
"""Size of a page: just below that of a block of LevelDB."""
PAGES_HEIGHT: Final = KeySpace.RECORD_PAGE.value + b"\xff" * 5
"""Key of the row with the height up to which the pages are complete. It is last, so it is also deleted last."""

RESYNC: Final = "Move the data directory aside and let the node sync from its peers"

_DIRECTORY = b"\x00"
_PAGE = b"\x01"
_LATER_KEY = b"\x02"
_MASKS: Final = bytes([byte for byte in range(256) if byte.bit_count() == 3] * 5)[:256]
"""The bits that a key sets in its cell of a KeyFilter, by the first byte of its hash."""

Row = tuple[bytes, bytes | None]
GetRow = Callable[[bytes], bytes | None]


def split_keys(row: bytes) -> tuple[bytes, ...]:
    """Split a row of joined record keys into single keys of KEY_BYTES each."""
    return struct.unpack(f"{KEY_BYTES}s" * (len(row) // KEY_BYTES), row)


def has_key(row: bytes, key: bytes) -> bool:
    """Return whether ``key`` is one of the keys that are joined in ``row``."""
    offset = row.find(key)
    while offset > 0 and offset % KEY_BYTES:
        offset = row.find(key, offset + 1)
    return offset >= 0


class KeyFilter:
    """A Bloom filter of the keys of one minute, which spares the disk about 97 of 100 lookups of new keys.

    It uses Python's hash of byte strings, which has a secret of the process, and is therefore never stored.
    """

    __slots__ = ("cells",)

    def __init__(self, keys: AbstractSet[bytes]) -> None:
        self.cells = bytearray(2 * len(keys) + 1)
        self.add(keys)

    def add(self, keys: Iterable[bytes]) -> None:
        """Add keys."""
        mark_cells(self.cells, _MASKS, keys)

    def candidates(self, keys: Iterable[bytes]) -> list[bytes]:
        """Return those of ``keys`` that may have been added."""
        cells = self.cells
        size = len(self.cells)
        masks = _MASKS
        return [key for key in keys if not masks[(number := hash(key)) >> 56] & ~cells[number % size]]


class PagedMinute:
    """The directory of one minute's pages: the last key of each page.

    Attributes:
        unwritten: the pages, joined, until they are on disk; then empty.
    """

    __slots__ = ("_last_keys", "_prefix", "unwritten")

    def __init__(self, minute: int, last_keys: bytes, unwritten: bytes = b"") -> None:
        self._prefix = pages_key(minute)
        self._last_keys = last_keys
        self.unwritten = unwritten

    @classmethod
    def from_keys(cls, minute: int, keys: AbstractSet[bytes]) -> PagedMinute:
        """Sort all keys of a minute into pages; there must be at least one."""
        joined = sorted_row(keys)
        ends = (min(start + PAGE_BYTES, len(joined)) for start in range(0, len(joined), PAGE_BYTES))
        return cls(minute, b"".join(joined[end - KEY_BYTES : end] for end in ends), joined)

    @classmethod
    def read(cls, minute: int, get: GetRow) -> PagedMinute | None:
        """Return the directory of a minute from the store; None if the minute has no pages."""
        last_keys = get(pages_key(minute) + _DIRECTORY)
        return None if last_keys is None else cls(minute, last_keys)

    @property
    def directory_bytes(self) -> int:
        """Return the size of the directory in memory."""
        return len(self._last_keys)

    def rows(self) -> list[Row]:
        """Return the rows to write for a minute that was just paged."""
        pages = range(len(self._last_keys) // KEY_BYTES)
        return [(self._prefix + _DIRECTORY, self._last_keys), *((self._page_key(n), self._slice(n)) for n in pages)]

    def rows_for_later(self, keys: Iterable[bytes]) -> list[Row]:
        """Return the rows to write for keys that counted after the minute was paged."""
        prefix = self._prefix + _LATER_KEY
        return [(prefix + key, b"") for key in keys]

    def find(self, keys: Iterable[bytes], get: GetRow) -> set[bytes]:
        """Return those of ``keys`` that are in a page or have a row of their own."""
        last_keys = self._last_keys
        later = self._prefix + _LATER_KEY
        offsets = range(0, len(last_keys), KEY_BYTES)
        known = set()
        number = -1
        page = b""
        for key in sorted(keys):
            if not page or key > page[-KEY_BYTES:]:
                number = bisect_left(offsets, key, max(number, 0), key=lambda at: last_keys[at : at + KEY_BYTES])
                page = self._read_page(number, get) if number < len(offsets) else b""
            if has_key(page, key) or get(later + key) is not None:
                known.add(key)
        return known

    def _read_page(self, number: int, get: GetRow) -> bytes:
        page = self._slice(number) if self.unwritten else get(self._page_key(number))
        if not page or page[-KEY_BYTES:] != self._last_keys[number * KEY_BYTES : (number + 1) * KEY_BYTES]:
            raise StoreDamaged(
                "a page of record keys is missing or does not match the page index",
                where=f"minute {int.from_bytes(self._prefix[1:])}",
                hint=RESYNC,
            )
        return page

    def _slice(self, number: int) -> bytes:
        return self.unwritten[number * PAGE_BYTES : (number + 1) * PAGE_BYTES]

    def _page_key(self, number: int) -> bytes:
        return self._prefix + _PAGE + number.to_bytes(4)


def pages_key(minute: int) -> bytes:
    """Return how the keys of all rows of a minute's pages begin."""
    return KeySpace.RECORD_PAGE.value + minute.to_bytes(4)
