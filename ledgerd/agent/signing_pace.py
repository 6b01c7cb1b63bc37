"""Decides when the agent signs a partly filled transaction. No I/O.

Every node stores about 400 bytes for a transaction, besides its records. While calls keep coming, the agent therefore
collects records until shortly before a slot. The first call after a pause has nothing to wait for, and an idle chain
seals it at once, so it is signed at once.

Source: docs/connect/agent.md, "What delivery promises".
"""

from typing import Final

from ledger.genesis import Genesis

LEAD_MS: Final = 200
"""The time before a slot in which a transaction is built, synced and sent to that slot's producer."""
INTERVAL_MS: Final = 1_000
"""The shortest time between two partly filled transactions, on a chain with shorter slots."""
PAUSE_MS: Final = INTERVAL_MS
"""A pause lasts a slot and this long, so that despite its extra transaction, there is at most one a second."""


class SigningPace:
    """Schedules partly filled transactions. Times are in UTC milliseconds, by the node's clock."""

    def __init__(self, genesis: Genesis) -> None:
        self._slot_ms = genesis.parameters.slot_ms
        self._first_ms = genesis.genesis_time_ms - LEAD_MS
        self._last_ms = 0

    def due_ms(self, now_ms: int) -> int:
        """Return when to sign the records that are waiting."""
        if now_ms - self._last_ms >= self._slot_ms + PAUSE_MS:
            return now_ms
        # The rest of a burst must not wait longer because its first record was signed at once.
        was_before_slot = (self._last_ms - self._first_ms) % self._slot_ms == 0
        interval_ms = INTERVAL_MS if was_before_slot else 1
        # If the clock was set back, the last transaction seems to be in the future.
        earliest_ms = max(now_ms, min(self._last_ms, now_ms) + interval_ms)
        return earliest_ms + (self._first_ms - earliest_ms) % self._slot_ms

    def note_signed(self, due_ms: int) -> None:
        """Start the interval. It runs from the time that was due, or a small delay would skip the next slot."""
        self._last_ms = due_ms
