"""Whether calls are between two accounts, so that an amount might have one of them twice or not at all.

Source: docs/settle/balances.md, "Correct your trunks".
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from ledgerd.runtime.clock import steady_ms

STALLED_MS: Final = 60_000
"""Moves that make no progress for this long are shown as they are, with their task."""


class MoveGate:
    """Closed while a move is under way. It starts closed, because a move may have been interrupted.

    Attributes:
        closings: how often it has been closed since.
    """

    def __init__(self) -> None:
        self._opened, self._progress_ms = asyncio.Event(), steady_ms()
        self.closings = 0

    @property
    def is_open(self) -> bool:
        """Whether amounts may be read."""
        return self._opened.is_set()

    def close(self) -> None:
        """Note that a move is about to begin."""
        self._opened.clear()
        self._progress_ms, self.closings = steady_ms(), self.closings + 1

    def note_round(self, *, is_under_way: bool, has_progressed: bool) -> None:
        """Open, unless a round of completing moves has left some that will soon change an account."""
        if has_progressed:
            self._progress_ms = steady_ms()
        if not is_under_way or steady_ms() - self._progress_ms >= STALLED_MS:
            self._opened.set()

    async def wait(self, timeout_s: float) -> bool:
        """Return whether it is open, after waiting for that if necessary."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._opened.wait()
        return self.is_open
