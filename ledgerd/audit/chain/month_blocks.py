"""Determines which blocks can contain the calls of a month. No I/O.

A block accepts no call that ends more than two slots ahead, and ``call-shape`` none that ends before its setup. That
gives the first block. The last is the one in which the retention cutoff passes the month, because the cutoff never
moves back. The state has only the present cutoff, so earlier ones are computed from the record window.

Source: docs/audit/audit.md, "Check a single month".
"""

import re
from bisect import bisect_left
from calendar import monthrange, timegm
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ledger.block import Header
from ledger.genesis import Genesis
from ledger.state.daily_record_digests import AHEAD_SLOTS, CALL_MS_MAX, SINCE_VERSION
from ledger.state.transition import block_time_ms
from ledger.state_entries import ProtocolEntry
from ledger.util.time_units import DAY_MS

MONTH_PATTERN: Final = r"[1-9][0-9]{3}-(0[1-9]|1[0-2])"
WINDOW_MS_MAX: Final = 366 * DAY_MS
"""The upper bound of ``Parameters.record_window_ms``."""


def is_month(text: str) -> bool:
    """Return whether a text has the form YYYY-MM."""
    return re.fullmatch(MONTH_PATTERN, text) is not None


def month_span_ms(text: str) -> tuple[int, int]:
    """Return the start of a month and of the next one."""
    year, month = map(int, text.split("-"))
    begin_ms = timegm((year, month, 1, 0, 0, 0)) * 1_000
    return begin_ms, begin_ms + monthrange(year, month)[1] * DAY_MS


def has_call_shape(genesis: Genesis) -> bool:
    """Return whether a chain began with the rule that a call cannot end before its setup."""
    return any(pin.module == "call-shape" for pin in genesis.rules.modules)


@dataclass(frozen=True, slots=True)
class MonthBounds:
    """Tells from a block's header whether the calls of a month can be before or after it.

    Attributes:
        month: YYYY-MM, in UTC.
        protocol: the chain's decisions, at or after every block that is examined; None at protocol version 1.
        window_ms: the record window since the last of these decisions.
    """

    genesis: Genesis
    month: str
    protocol: ProtocolEntry | None
    window_ms: int

    def is_too_early(self, header: Header) -> bool:
        """Return whether neither this block nor an earlier one can contain a call of the month."""
        latest_ms = block_time_ms(self.genesis, header.slot) + AHEAD_SLOTS * self.genesis.parameters.slot_ms
        return has_call_shape(self.genesis) and latest_ms < month_span_ms(self.month)[0]

    def is_closed_by(self, header: Header) -> bool:
        """Return whether no block after this one can contain a call of the month."""
        if header.version < SINCE_VERSION:
            return False
        cutoff_ms = block_time_ms(self.genesis, header.slot) - self._longest_window_ms(header.height) - CALL_MS_MAX
        return cutoff_ms >= month_span_ms(self.month)[1]

    def find_heights(self, header_at: Callable[[int], Header | None], final_height: int) -> range:
        """Return the heights to read, by binary search; they end at ``final_height`` if the month is still open.

        header_at: returns None for a block before those that the node has.
        """

        def has_begun(height: int) -> bool:
            header = header_at(height)
            return header is not None and not self.is_too_early(header)

        def is_closed(height: int) -> bool:
            header = header_at(height)
            return header is not None and self.is_closed_by(header)

        heights = range(final_height + 1)
        first = bisect_left(heights, True, lo=1, key=has_begun)
        last = bisect_left(heights, True, lo=first, key=is_closed)
        return heights[first : last + 1]

    def _longest_window_ms(self, height: int) -> int:
        """Return the longest record window that can have been in force at a block."""
        if self.protocol is None or height > self.protocol.height:
            return self.window_ms
        if self.protocol.decisions == 1 and height < self.protocol.height:
            return self.genesis.parameters.record_window_ms
        return WINDOW_MS_MAX
