"""Keeps the single legs that have no counterpart yet, because lost legs of both directions cancel out in the counts.

A leg is paired on arrival only with one that ends with it. The rest are compared more loosely when a period is closed.
Doing that on arrival would let a leg take the counterpart of the next call, and that one the next.

Source: docs/operate/trunks.md, "Calls with only one side".
"""

from __future__ import annotations

import sqlite3
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from ledgerd.cdr.identity.same_call import EXPORT_DURATION_TOLERANCE_MS, NEAR_MS, START_TOLERANCE_MS
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING

LEGS_MAX: Final = 200_000
"""A period with more unpaired legs has sources whose times differ, and only its counts are compared."""
OPPOSITE: Final = {INCOMING: OUTGOING, OUTGOING: INCOMING}
_TOLERANCE_S: Final = EXPORT_DURATION_TOLERANCE_MS // 1000
_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS unpaired_leg (
        end_ms INTEGER, direction TEXT, setup_ms INTEGER, seconds INTEGER,
        partner TEXT    -- empty unless it needs another CDR
    )""",
    "CREATE INDEX IF NOT EXISTS unpaired_leg_end ON unpaired_leg (end_ms)",
)
_PAIR: Final = f"""DELETE FROM unpaired_leg WHERE rowid = (
    SELECT rowid FROM unpaired_leg
    WHERE end_ms BETWEEN :end_ms - {START_TOLERANCE_MS} AND :end_ms + {START_TOLERANCE_MS}
        AND direction != :direction AND abs(seconds - :seconds) <= {_TOLERANCE_S}
    LIMIT 1)"""  # noqa: S608 - constants
_NAME_PARTNER: Final = """UPDATE unpaired_leg SET partner = :partner WHERE rowid = (
    SELECT rowid FROM unpaired_leg
    WHERE (end_ms, direction, setup_ms, seconds, partner) = (:end_ms, :direction, :setup_ms, :seconds, '') LIMIT 1)"""


class SingleLeg(NamedTuple):
    """A row of the table."""

    end_ms: int
    direction: str
    setup_ms: int
    seconds: int
    partner: str = ""


def create_table(db: sqlite3.Connection) -> None:
    """Create the table in the open transaction of ``db``."""
    for statement in _SCHEMA:
        db.execute(statement)


def add_leg(db: sqlite3.Connection, leg: SingleLeg) -> None:
    """Pair a leg, or keep it, in the open transaction of ``db``."""
    if not db.execute(_PAIR, leg._asdict()).rowcount:
        db.execute("INSERT INTO unpaired_leg VALUES (?, ?, ?, ?, ?)", leg)


def name_partner(db: sqlite3.Connection, leg: SingleLeg) -> None:
    """Note that a leg that was added before needs another CDR, in the open transaction of ``db``."""
    db.execute(_NAME_PARTNER, leg._asdict())


def select_unpaired(db: sqlite3.Connection, from_ms: int, until_ms: int) -> list[SingleLeg]:
    """Return the legs that ended within a span, and share neither their end nor their duration with an opposite one."""
    query = "SELECT * FROM unpaired_leg WHERE end_ms BETWEEN ? AND ? LIMIT ?"
    legs = list(map(SingleLeg._make, db.execute(query, (from_ms, until_ms, LEGS_MAX + 1))))
    if len(legs) > LEGS_MAX:
        return []
    # An announcement lengthens one leg, and a wrong clock moves one.
    by_end = list(_without_pairs(legs, lambda leg: leg.end_ms, NEAR_MS))
    return list(_without_pairs(by_end, lambda leg: leg.seconds, _TOLERANCE_S))


def _without_pairs(legs: Sequence[SingleLeg], value: Callable[[SingleLeg], int], tolerance: int) -> Iterator[SingleLeg]:
    """Pair as many opposite legs as possible whose values are within a tolerance, and yield the others."""
    incoming, outgoing = (sorted((leg for leg in legs if leg.direction == side), key=value) for side in OPPOSITE)
    first_free = 0
    for leg in incoming:
        first_near = bisect_left(outgoing, value(leg) - tolerance, lo=first_free, key=value)
        yield from outgoing[first_free:first_near]
        has_pair = first_near < len(outgoing) and value(outgoing[first_near]) <= value(leg) + tolerance
        first_free = first_near + has_pair
        if not has_pair:
            yield leg
    yield from outgoing[first_free:]
