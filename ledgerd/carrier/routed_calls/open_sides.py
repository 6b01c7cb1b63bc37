"""The sides of held, answered calls that need a person's decision, with the money at stake.

Source: docs/operate/trunks.md, "Calls that need a decision".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from ledger.util.time_units import QUARTER_HOUR_MS
from ledgerd.carrier.routed_calls.quotes import Quote
from ledgerd.intake.cdr.platforms.leg_direction import INCOMING, OUTGOING

Problem = Literal["no_customer", "no_supplier", "number_format"]
NUMBER_FORMAT: Final = "number_format"
PROBLEM_AT: Final[dict[str, Problem]] = {INCOMING: "no_customer", OUTGOING: "no_supplier"}
"""By the side at which a call has nobody."""
KEPT_NAME_BYTES: Final = 4
"""Enough to tell apart the expired calls of one moment, and too few to identify a number."""

_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS open_side (
        call INTEGER NOT NULL,          -- its number in held_call
        setup_ms INTEGER NOT NULL,
        seconds INTEGER NOT NULL,
        problem TEXT NOT NULL,
        partner TEXT NOT NULL,
        units INTEGER NOT NULL,
        currency TEXT NOT NULL,
        PRIMARY KEY (call, problem, partner)
    ) WITHOUT ROWID""",
    """CREATE TRIGGER IF NOT EXISTS held_call_deleted AFTER DELETE ON held_call
        BEGIN DELETE FROM open_side WHERE call = old.number; END""",
    """CREATE TABLE IF NOT EXISTS unheld_side (
        setup_ms INTEGER, seconds INTEGER, partner TEXT,
        call INTEGER,                   -- the number that it had in held_call; 0 if that was lost
        problem TEXT, units INTEGER, currency TEXT, is_one_sided INTEGER,
        PRIMARY KEY (setup_ms, seconds, partner, call)
    ) WITHOUT ROWID""",
    """CREATE TABLE IF NOT EXISTS expired_call (
        setup_ms INTEGER,
        name BLOB,                      -- the beginning of the one that it had in held_call
        end_ms INTEGER, seconds INTEGER,
        PRIMARY KEY (setup_ms, name)
    ) WITHOUT ROWID""",
)


class OpenSide(NamedTuple):
    """A side of a call that is in no account."""

    problem: Problem
    partner: str
    """The one whose number is in doubt; otherwise the one at the call's known side."""
    price: Quote | None = None
    """With that partner; of a number in doubt, under its dearest reading."""
    is_one_sided: bool = False
    """As in ``Route``."""


class OpenSideGroup(NamedTuple):
    """The open sides of a quarter of an hour that have the same problem and partner."""

    slot_ms: int
    problem: Problem
    partner: str
    currency: str
    """Empty if they have no price."""
    calls: int
    seconds: int
    units: int
    is_one_sided: bool = False
    """As in ``Route``. Set only for held calls."""


def create_side_tables(db: sqlite3.Connection) -> None:
    """Create or upgrade the tables, in the open transaction of ``db``."""
    for statement in _SCHEMA:
        db.execute(statement)
    if db.execute("SELECT 1 FROM pragma_table_info('open_side') WHERE name = 'is_one_sided'").fetchone() is None:
        db.execute("ALTER TABLE open_side ADD COLUMN is_one_sided INTEGER NOT NULL DEFAULT 0")
        # Examining the held calls again fills in this column.
        db.execute("DELETE FROM routing WHERE name = 'assignments'")


def save_open_sides(
    db: sqlite3.Connection, call: int, sides: Sequence[OpenSide], *, setup_ms: int, seconds: int
) -> None:
    """Replace the open sides of a held call, in the open transaction of ``db``."""
    db.execute("DELETE FROM open_side WHERE call = ?", (call,))
    rows = [
        (call, setup_ms, seconds, side.problem, side.partner, *(side.price or Quote(0, ""))[:2], side.is_one_sided)
        for side in sides
    ]
    db.executemany("INSERT OR IGNORE INTO open_side VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)


def keep_open_sides(db: sqlite3.Connection, call: int) -> None:
    """Keep the unknown side of a held call that is about to expire, in the open transaction of ``db``."""
    db.execute(
        """INSERT OR IGNORE INTO unheld_side
        SELECT setup_ms, seconds, partner, call, problem, units, currency, is_one_sided
        FROM open_side WHERE call = ? AND problem != ?""",
        (call, NUMBER_FORMAT),
    )


def keep_times(db: sqlite3.Connection, call: int) -> None:
    """Keep the times of an answered call that is about to expire without a partner, in the open transaction."""
    insert = """INSERT OR IGNORE INTO expired_call
        SELECT setup_ms, substr(name, 1, ?), end_ms, seconds FROM held_call WHERE number = ? AND seconds > 0"""
    db.execute(insert, (KEPT_NAME_BYTES, call))


def has_unknown_side(db: sqlite3.Connection, call: int) -> bool:
    """Return whether a held call has a partner at one side, and an unassigned trunk at the other."""
    query = "SELECT 1 FROM open_side WHERE call = ? AND problem != ?"
    return db.execute(query, (call, NUMBER_FORMAT)).fetchone() is not None


def select_open_sides(db: sqlite3.Connection, from_ms: int, until_ms: int) -> list[OpenSideGroup]:
    """Return the open sides of the calls that were set up within a span of time."""
    query = """SELECT setup_ms / :slot * :slot AS slot, problem, partner, currency, count(*), sum(seconds), sum(units),
            is_one_sided
        FROM open_side WHERE setup_ms >= :from AND setup_ms < :until
        GROUP BY slot, problem, partner, currency, is_one_sided"""
    rows = db.execute(query, {"slot": QUARTER_HOUR_MS, "from": from_ms, "until": until_ms})
    return [OpenSideGroup(*row) for row in rows]
