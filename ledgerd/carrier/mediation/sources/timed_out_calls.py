"""Remembers the answered calls that a proxy's timer ended, as after a lost BYE. Their durations may be far too long.

Source: docs/settle/closing.md, "Notices".
"""

import sqlite3
from collections.abc import Iterable
from typing import NamedTuple

from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.cdr.platforms.hangup_causes import TIMER_EXPIRED
from ledgerd.records.vault.vault import Vault


class TimedOutCall(NamedTuple):
    """One side of such a call."""

    setup_ms: int
    seconds: int
    partner: str


class TimedOutCalls:
    """The table in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    @staticmethod
    def save(db: sqlite3.Connection, file: int, calls: Iterable[RoutedCall]) -> None:
        """Add those of a step's calls that a timer ended."""
        for routed in calls:
            if routed.call is not None and routed.call.q850_cause == TIMER_EXPIRED and routed.seconds:
                partners = {partner for delivery in routed.delivered for partner in delivery.partners}
                if routed.is_repeat:
                    partners -= routed.repeated_for
                rows = [(routed.setup_ms, routed.seconds, partner, file) for partner in partners]
                db.executemany("INSERT OR IGNORE INTO timed_out_call VALUES (?, ?, ?, ?)", rows)

    def read(self, partner: str, from_ms: int, until_ms: int) -> list[TimedOutCall]:
        """Return a partner's calls that were set up within a span, the earliest first."""
        query = """SELECT setup_ms, seconds, partner FROM timed_out_call
            WHERE setup_ms >= ? AND setup_ms < ? AND partner = ? ORDER BY setup_ms"""
        with self._vault.read_connection() as db:
            return list(map(TimedOutCall._make, db.execute(query, (from_ms, until_ms, partner))))
