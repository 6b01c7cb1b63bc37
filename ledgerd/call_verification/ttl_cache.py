"""A bounded cache whose entries expire.

Hundreds of thousands of calls are in such caches at a time. Python's garbage collector stops all threads while it looks
at objects such as tuples, so a time and a key are kept as one bytes object.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

RECHECK_MS: Final = 300_000
"""Entries with a longer life are looked at this often: most are removed long before they expire."""
_TIME_BYTES: Final = 8


def join_time_and_key(time_ms: int, key: bytes) -> bytes:
    """Return a time and a key as one bytes object; these sort by time."""
    return time_ms.to_bytes(_TIME_BYTES) + key


def time_of(entry: bytes) -> int:
    """Return the time from the result of ``join_time_and_key``."""
    return int.from_bytes(entry[:_TIME_BYTES])


def key_of(entry: bytes) -> bytes:
    """Return the key from the result of ``join_time_and_key``."""
    return entry[_TIME_BYTES:]


class TTLCache[T]:
    """Maps keys to values that expire. All times are those of a monotonic clock.

    Attributes:
        get: returns the value of a key, or None; the dictionary's own method, because each call needs it twenty times.
    """

    def __init__(self, entries_max: int) -> None:
        """entries_max: if there are more, the entry whose expiry would be checked next is removed."""
        self._entries_max = entries_max
        self._values: dict[bytes, T] = {}
        self.get: Callable[[bytes], T | None] = self._values.get
        self._until: dict[bytes, int] = {}
        self._checks: list[bytes] = []
        """A heap of ``join_time_and_key`` keys: when to check whether they have expired."""

    def __len__(self) -> int:
        return len(self._values)

    def items(self) -> dict[bytes, T]:
        """Return a copy of all entries."""
        return dict(self._values)

    def put(self, key: bytes, value: T, until_ms: int) -> None:
        """Add or replace an entry that expires at ``until_ms``."""
        self._values[key] = value
        self._set_expiry(key, until_ms)
        while len(self._values) > self._entries_max:
            self.pop(key_of(heappop(self._checks)))

    def set_expiry(self, key: bytes, until_ms: int) -> None:
        """Change when an entry expires, if it exists."""
        if key in self._values:
            self._set_expiry(key, until_ms)

    def _set_expiry(self, key: bytes, until_ms: int) -> None:
        before_ms = self._until.get(key)
        self._until[key] = until_ms
        if before_ms is None or until_ms < before_ms:
            heappush(self._checks, join_time_and_key(until_ms, key))

    def pop(self, key: bytes) -> T | None:
        """Remove an entry and return its value, or None."""
        self._until.pop(key, None)
        return self._values.pop(key, None)

    def expire(self, now_ms: int) -> None:
        """Remove all entries that have expired."""
        while self._checks and time_of(self._checks[0]) <= now_ms:
            key = key_of(heappop(self._checks))
            until_ms = self._until.get(key, 0)
            if until_ms > now_ms:
                heappush(self._checks, join_time_and_key(min(until_ms, now_ms + RECHECK_MS), key))
            else:
                self.pop(key)
