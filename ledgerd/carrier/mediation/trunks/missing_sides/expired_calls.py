"""Keeps the task for the answered calls that expired on unassigned trunks, of which ``keep_times`` has left the times.

A call is forgotten once a CDR of it arrives again, and never because of its age.

Source: docs/operate/trunks.md, "Calls that need a decision".
"""

import sqlite3
from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import QUARTER_HOUR_MS
from ledgerd.carrier.mediation.duplicates.same_call import EXPORT_DURATION_TOLERANCE_MS, NEAR_MS, START_TOLERANCE_MS
from ledgerd.carrier.mediation.routed_calls.held_calls import REPEATED, RoutedCall, name_of_held
from ledgerd.carrier.mediation.routed_calls.open_sides import KEPT_NAME_BYTES
from ledgerd.records.vault.vault import Vault

_SPAN: Final = "SELECT (SELECT min(setup_ms) FROM expired_call), (SELECT max(setup_ms) FROM expired_call)"
_SAME_CDR: Final = "DELETE FROM expired_call WHERE setup_ms = ? AND name = ?"
# A file with only one time may have the setup or the answer, which gives it the right start or the right end.
_SAME_TIMES: Final = f"""DELETE FROM expired_call WHERE (setup_ms, name) = (
    SELECT setup_ms, name FROM expired_call
    WHERE setup_ms BETWEEN :setup_ms - {NEAR_MS} AND :setup_ms + {NEAR_MS}
        AND abs(seconds - :seconds) <= {EXPORT_DURATION_TOLERANCE_MS // 1000}
        AND min(abs(setup_ms - :setup_ms), abs(end_ms - :end_ms)) <= {START_TOLERANCE_MS}
    ORDER BY abs(setup_ms - :setup_ms) LIMIT 1)"""  # noqa: S608 - constants


class ExpiredGroup(NamedTuple):
    """The expired calls of a quarter of an hour."""

    slot_ms: int
    calls: int
    seconds: int


class ExpiredCalls:
    """The expired calls in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    def read(self, from_ms: int, until_ms: int) -> list[ExpiredGroup]:
        """Return the calls that were set up within a span of time."""
        query = """SELECT setup_ms / :slot * :slot AS slot, count(*), sum(seconds) FROM expired_call
            WHERE setup_ms >= :from AND setup_ms < :until GROUP BY slot"""
        with self._vault.read_connection() as db:
            rows = db.execute(query, {"slot": QUARTER_HOUR_MS, "from": from_ms, "until": until_ms})
            return list(map(ExpiredGroup._make, rows))

    def resolve(self, db: sqlite3.Connection, calls: Iterable[RoutedCall], carrier: str) -> None:
        """Forget one call for each CDR of a step that describes one, in the open transaction of ``db``."""
        first_ms, last_ms = db.execute(_SPAN).fetchone()
        of_other_sources = []
        for call in calls if first_ms is not None else ():
            if not call.seconds or call.is_unreadable or not first_ms - NEAR_MS <= call.setup_ms <= last_ms + NEAR_MS:
                continue
            name = name_of_held(self._vault, msgspec.msgpack.encode(call.documents))[:KEPT_NAME_BYTES]
            is_same_cdr = db.execute(_SAME_CDR, (call.setup_ms, name)).rowcount
            is_known = call.number or call.is_held_twice or call.state(carrier) == REPEATED
            if not (is_same_cdr or is_known):
                of_other_sources.append({"setup_ms": call.setup_ms, "end_ms": call.end_ms, "seconds": call.seconds})
        db.executemany(_SAME_TIMES, of_other_sources)
