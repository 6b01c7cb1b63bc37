"""Keeps the times of the answered calls that expired on unassigned trunks, so that they still stop the closing.

A call is forgotten once a CDR of it arrives again, and never because of its age.

Source: docs/operate/trunks.md, "Calls that need a decision".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from ledger.util.time_units import QUARTER_HOUR_MS
from ledgerd.cdr.identity.same_call import EXPORT_DURATION_TOLERANCE_MS, NEAR_MS, START_TOLERANCE_MS

NAME_BYTES: Final = 4
"""Enough to tell apart the calls of one moment, and too few to identify a number."""
SCHEMA: Final = """CREATE TABLE IF NOT EXISTS expired_call (
    setup_ms INTEGER, name BLOB,  -- the beginning of its name in held_call
    end_ms INTEGER, seconds INTEGER,
    PRIMARY KEY (setup_ms, name)
) WITHOUT ROWID"""
# A file with only one time may have the setup or the answer, which gives it the right start or the right end.
_SAME_TIMES: Final = f"""DELETE FROM expired_call WHERE (setup_ms, name) = (
    SELECT setup_ms, name FROM expired_call
    WHERE setup_ms BETWEEN :setup_ms - {NEAR_MS} AND :setup_ms + {NEAR_MS}
        AND abs(seconds - :seconds) <= {EXPORT_DURATION_TOLERANCE_MS // 1000}
        AND min(abs(setup_ms - :setup_ms), abs(end_ms - :end_ms)) <= {START_TOLERANCE_MS}
    ORDER BY abs(setup_ms - :setup_ms) LIMIT 1)"""  # noqa: S608 - constants


class Arrival(NamedTuple):
    """An answered call that the router has read."""

    setup_ms: int
    end_ms: int
    seconds: int
    name: bytes
    """As in ``held_call``."""
    is_new: bool
    """False if it was held, or only repeats another call."""


class ExpiredGroup(NamedTuple):
    """The expired calls of a quarter of an hour."""

    slot_ms: int
    calls: int
    seconds: int


def keep_expired(db: sqlite3.Connection, call: int) -> None:
    """Keep the times of a held call that is about to expire, in the open transaction of ``db``."""
    insert = """INSERT OR IGNORE INTO expired_call
        SELECT setup_ms, substr(name, 1, ?), end_ms, seconds FROM held_call WHERE number = ? AND seconds > 0"""
    db.execute(insert, (NAME_BYTES, call))


def forget_resent(db: sqlite3.Connection, arrivals_between: Callable[[int, int], Iterator[Arrival]]) -> None:
    """Forget one expired call for each CDR that describes one, in the open transaction of ``db``.

    arrivals_between: yields the calls of a step that were set up within a span of time.
    """
    span = "SELECT (SELECT min(setup_ms) FROM expired_call), (SELECT max(setup_ms) FROM expired_call)"
    first_ms, last_ms = db.execute(span).fetchone()
    if first_ms is None:
        return
    same_cdr, others = "DELETE FROM expired_call WHERE setup_ms = ? AND name = ?", []
    for call in arrivals_between(first_ms - NEAR_MS, last_ms + NEAR_MS):
        is_same_cdr = db.execute(same_cdr, (call.setup_ms, call.name[:NAME_BYTES])).rowcount
        if call.is_new and not is_same_cdr:
            others.append(call._asdict())
    db.executemany(_SAME_TIMES, others)


def select_expired(db: sqlite3.Connection, from_ms: int, until_ms: int) -> list[ExpiredGroup]:
    """Return the expired calls that were set up within a span of time."""
    query = """SELECT setup_ms / :slot * :slot AS slot, count(*), sum(seconds) FROM expired_call
        WHERE setup_ms >= :from AND setup_ms < :until GROUP BY slot"""
    rows = db.execute(query, {"slot": QUARTER_HOUR_MS, "from": from_ms, "until": until_ms})
    return list(map(ExpiredGroup._make, rows))
