"""Stores, for a minute, the signatures of calls that other networks leave at this carrier's call placement service.

Source: RFC 9888, 5 and 6.
"""

from collections.abc import Mapping, Sequence
from heapq import heappop, heappush
from itertools import count
from typing import Final

from ledgerd.call_verification.passports import FRESH_S, Passport

PLACED_MAX: Final = 30_000
"""Maximum number of stored signatures: enough for 500 calls a second, because each is kept for a minute."""


class PassportStore:
    """The signatures of calls (PASSporTs), by called number. All times are in seconds since 1970, as in PASSporTs."""

    def __init__(self) -> None:
        self._by_callee: dict[str, dict[str, Sequence[Passport]]] = {}
        self._ends: list[tuple[int, str, str]] = []
        """A heap with the time at which each signature is too old, the called number and the signature's name."""
        self._numbers = count(1)

    def __len__(self) -> int:
        return sum(map(len, self._by_callee.values()))

    def add(self, callee: str, passports: Sequence[Passport], now_s: float) -> str:
        """Store the signature of a call to ``callee``; return its name, the last part of its URL.

        passports: the signature, followed by the earlier signatures that it contains.
        """
        self.expire(now_s)
        if len(self._ends) >= PLACED_MAX:
            self._remove_oldest()
        name = f"ppt{next(self._numbers)}"
        self._by_callee.setdefault(callee, {})[name] = passports
        heappush(self._ends, (min(passports[0].signed_s, int(now_s)) + FRESH_S, callee, name))
        return name

    def find(self, callee: str) -> Mapping[str, Sequence[Passport]]:
        """Return the signatures of calls to a number, by name."""
        return self._by_callee.get(callee, {})

    def expire(self, now_s: float) -> None:
        """Remove all signatures that are too old."""
        while self._ends and self._ends[0][0] < now_s:
            self._remove_oldest()

    def remove(self, callee: str, name: str) -> None:
        """Remove a signature, if it is still there."""
        found = self._by_callee.get(callee, {})
        found.pop(name, None)
        if not found:
            self._by_callee.pop(callee, None)

    def _remove_oldest(self) -> None:
        _, callee, name = heappop(self._ends)
        self.remove(callee, name)
