"""The sides of held, answered calls that need a person's decision, with the money at stake.

Source: docs/operate/trunks.md, "Calls that need a decision".
"""

import sqlite3
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from ledger.util.time_units import QUARTER_HOUR_MS
from ledgerd.carrier.mediation.routed_calls.quotes import Quote
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING

Problem = Literal["no_customer", "no_supplier", "number_format"]
NUMBER_FORMAT: Final = "number_format"
PROBLEM_AT: Final[dict[str, Problem]] = {INCOMING: "no_customer", OUTGOING: "no_supplier"}
"""By the side at which a call has nobody."""
KEPT_NAME_BYTES: Final = 4
"""Enough to tell apart the expired calls of one moment, and too few to identify a number."""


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
