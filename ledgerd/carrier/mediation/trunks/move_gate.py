"""Whether calls are between two accounts, so that an amount might have one of them twice or not at all.

Source: docs/settle/balances.md, "Correct your trunks".
"""

import asyncio
import time
from typing import Final

from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.tasks import wait_for_event

STALLED_MS: Final = 60_000
"""Moves that make no progress for this long are shown as they are, with their task."""
WAIT_S: Final = 20.0
"""How long a reader waits for a move."""
POLL_S: Final = 0.1
MOVING: Final = "calls are being moved between accounts"


class MoveGate:
    """Closed while a move is under way. It starts closed, because a move may have been interrupted.

    Attributes:
        closings: how often it has been closed since.
    """

    def __init__(self) -> None:
        self._opened = asyncio.Event()
        self._progress_ms = steady_ms()
        self.closings = 0

    @property
    def is_open(self) -> bool:
        """Whether amounts may be read."""
        return self._opened.is_set()

    def close(self) -> None:
        """Note that a move is about to begin."""
        self._opened.clear()
        self._progress_ms = steady_ms()
        self.closings = self.closings + 1

    def note_round(self, *, is_under_way: bool, has_progressed: bool) -> None:
        """Open, unless a round of completing moves has left some that will soon change an account."""
        if has_progressed:
            self._progress_ms = steady_ms()
        if not is_under_way or steady_ms() - self._progress_ms >= STALLED_MS:
            self._opened.set()

    def wait_in_thread(self) -> int | None:
        """Block until it is open, and return ``closings`` at that moment; None if it stays closed."""
        deadline_ms = steady_ms() + 1000 * WAIT_S
        while steady_ms() < deadline_ms:
            # In this order, a move that begins in between shows in the count.
            closings = self.closings
            if self.is_open:
                return closings
            time.sleep(POLL_S)
        return None

    async def wait(self) -> bool:
        """Return whether it is open, after waiting for that if necessary."""
        await wait_for_event(self._opened, WAIT_S)
        return self.is_open
