"""Types that all fraud detectors use: the calls that they see, their findings, and tables for baselines."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from ledger.util.caches import drop_oldest

SURPRISE_MIN: Final = 6.0
"""Least result of ``surprise`` for an alarm: one in a million, or one false alarm in some days for 10,000 customers."""
EXAMPLES_MAX: Final = 5


class ObservedCall(msgspec.Struct, gc=False):
    """An outgoing call, as fraud detectors see it.

    Times are those of the wall clock; 0 if the event has not happened.
    """

    call_id: str
    caller: str
    callee: str
    line: str
    """Keyed hash of the caller, for baselines."""
    country: str
    """Country code of the callee, see ``ledgerd.call_verification.fraud.countries.country_code_of``."""
    is_abroad: bool
    begun_ms: int
    answered_ms: int = 0
    ended_ms: int = 0

    @property
    def talk_ms(self) -> int:
        """Return the time from the answer to the end of a call; 0 if it was not answered."""
        return self.ended_ms - self.answered_ms if self.answered_ms else 0


class FraudFinding(NamedTuple):
    """Likely fraud that a detector has found."""

    kind: str
    caller: str
    """The customer; empty if there are many."""
    callees: str
    """First digits of the called numbers."""
    seen: int
    """The number that ``what`` describes, such as 12 for ``customers called in a day``."""
    usual: float
    """The usual value of ``seen`` in the same time."""
    what: str
    calls: tuple[str, ...]
    """Call-IDs of examples."""

    @property
    def why(self) -> str:
        """What is unusual, in words."""
        return f"{self.seen} {self.what} (usually {self.usual:.1f})"


class LRUTable[T]:
    """A bounded table that makes entries when they are first needed, and removes the least recently used."""

    def __init__(self, make: Callable[[], T], entries_max: int) -> None:
        self._make = make
        self._entries_max = entries_max
        self._entries: OrderedDict[str, T] = OrderedDict()

    def __len__(self) -> int:
        return len(self._entries)

    def entries(self) -> dict[str, T]:
        """Return a copy of all entries, the least recently used first."""
        return dict(self._entries)

    def restore(self, entries: dict[str, T]) -> None:
        """Replace all entries."""
        self._entries = OrderedDict(list(entries.items())[-self._entries_max :])

    def __getitem__(self, name: str) -> T:
        found = self._entries.get(name)
        if found is None:
            found = self._entries[name] = self._make()
            drop_oldest(self._entries, self._entries_max)
        else:
            self._entries.move_to_end(name)
        return found


def add_example(calls: tuple[str, ...], call_id: str) -> tuple[str, ...]:
    """Return ``calls`` with a Call-ID added at the end, and without the oldest if there are too many."""
    return (*calls[-EXAMPLES_MAX + 1 :], call_id)
