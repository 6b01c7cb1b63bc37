"""Keeps the single legs that have no counterpart yet, because lost legs of both directions cancel out in the counts.

A leg is paired on arrival only with one that agrees with it in all that both CDRs have. The rest are compared more
loosely when a period is closed. Doing that on arrival would let a leg take the counterpart of the next call, and that
one the next.

Source: docs/operate/trunks.md, "Calls with only one side".
"""

import sqlite3
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.duplicates.same_call import START_TOLERANCE_MS
from ledgerd.carrier.mediation.trunks.missing_sides.leg_matching import (
    DURATION_TOLERANCE_S,
    UNKNOWN,
    SingleLeg,
    find_unpaired,
)
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.records.vault.vault import Vault

LEGS_MAX: Final = 200_000
"""How many legs are compared at a time."""
OPPOSITE: Final = {INCOMING: OUTGOING, OUTGOING: INCOMING}
_PAIR: Final = f"""DELETE FROM unpaired_leg WHERE rowid = (
    SELECT rowid FROM unpaired_leg
    WHERE end_ms BETWEEN :end_ms - {START_TOLERANCE_MS} AND :end_ms + {START_TOLERANCE_MS}
        AND direction != :direction AND abs(seconds - :seconds) <= {DURATION_TOLERANCE_S}
        AND (called = :called OR {UNKNOWN} IN (called, :called))
        AND (caller = :caller OR {UNKNOWN} IN (caller, :caller))
        AND (bridge = :bridge OR {UNKNOWN} IN (bridge, :bridge))
    LIMIT 1)"""  # noqa: S608 - constants
_INSERT: Final = """INSERT INTO unpaired_leg
    VALUES (:end_ms, :direction, :setup_ms, :seconds, :partner, :called, :caller, :bridge)"""
_NAME_PARTNER: Final = """UPDATE unpaired_leg SET partner = :partner WHERE rowid = (
    SELECT rowid FROM unpaired_leg
    WHERE (end_ms, direction, setup_ms, seconds, partner) = (:end_ms, :direction, :setup_ms, :seconds, '') LIMIT 1)"""
_SELECT: Final = "SELECT *, rowid FROM unpaired_leg WHERE end_ms BETWEEN ? AND ? ORDER BY end_ms LIMIT ?"
_SUM: Final = f"""SELECT end_ms / {DAY_MS}, direction, partner, count(*), sum(seconds), min(setup_ms), max(setup_ms)
    FROM unpaired_leg WHERE end_ms BETWEEN ? AND ? GROUP BY 1, 2, 3"""  # noqa: S608 - a constant


class LegCount(NamedTuple):
    """Some legs that ended on one day."""

    day: int
    direction: str
    partner: str
    calls: int
    seconds: int
    first_setup_ms: int
    last_setup_ms: int


def add_leg(db: sqlite3.Connection, leg: SingleLeg) -> None:
    """Pair a leg, or keep it, in the open transaction of ``db``."""
    if not db.execute(_PAIR, values := leg._asdict()).rowcount:
        db.execute(_INSERT, values)


def name_partner(db: sqlite3.Connection, leg: SingleLeg) -> None:
    """Note that a leg that was added before needs another CDR, in the open transaction of ``db``."""
    db.execute(_NAME_PARTNER, leg._asdict())


def count_unpaired(vault: Vault, from_ms: int, until_ms: int) -> list[LegCount]:
    """Return the legs without a counterpart that ended within a span. Blocks; raises StoreError.

    Too many legs are compared in parts, whose pairs are deleted. If a part has none, all remaining legs are returned.
    """
    usual = set[str]()
    is_in_parts = False
    while True:
        with vault.read_connection() as db:
            legs = list(map(SingleLeg._make, db.execute(_SELECT, (from_ms, until_ms, LEGS_MAX))))
        unpaired = find_unpaired(legs, usual)
        # The last part is deleted too, because it may be too small to show its differences by itself.
        if is_in_parts := is_in_parts or len(legs) == LEGS_MAX:
            paired = {leg.row for leg in legs}.difference(leg.row for leg in unpaired)
            # The router may have paired a leg meanwhile, and given its number to another.
            names = [(leg.row, leg.end_ms, leg.direction) for leg in legs if leg.row in paired]
            with vault.transaction() as db:
                db.executemany("DELETE FROM unpaired_leg WHERE (rowid, end_ms, direction) = (?, ?, ?)", names)
        if len(legs) < LEGS_MAX:
            return [_count_of(leg) for leg in unpaired]
        if len(unpaired) == len(legs):
            with vault.read_connection() as db:
                return list(map(LegCount._make, db.execute(_SUM, (from_ms, until_ms))))


def _count_of(leg: SingleLeg) -> LegCount:
    return LegCount(
        day=leg.end_ms // DAY_MS,
        direction=leg.direction,
        partner=leg.partner,
        calls=1,
        seconds=leg.seconds,
        first_setup_ms=leg.setup_ms,
        last_setup_ms=leg.setup_ms,
    )
