"""Keeps the task for a call that lacks a side once its CDR is no longer held: it has expired, or was lost with a vault.

The task ends when the CDR is sent again and has both sides, or when such calls are declared to be the carrier's own.

Source: docs/operate/trunks.md, "Calls with only one side".
"""

import sqlite3
from collections.abc import Sequence
from typing import Final, NamedTuple

from ledger.util.time_units import QUARTER_HOUR_MS
from ledgerd.carrier.mediation.duplicates.same_call import EXPORT_DURATION_TOLERANCE_MS, NEAR_MS
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.mediation.routed_calls.open_sides import PROBLEM_AT, OpenSideGroup
from ledgerd.carrier.mediation.routed_calls.table import Route, RoutingTable
from ledgerd.carrier.mediation.trunks.missing_sides.expired_calls import ExpiredCalls
from ledgerd.cdr.trunks.assigned import trunks_of_call
from ledgerd.records.vault.vault import Vault

_CLOSEST: Final = """SELECT setup_ms, seconds, partner, call FROM unheld_side
    WHERE setup_ms BETWEEN :setup_ms - :apart_ms AND :setup_ms + :apart_ms AND abs(seconds - :seconds) <= :apart_s
        AND partner = :partner
    ORDER BY abs(setup_ms - :setup_ms) LIMIT 1"""


class RecoveredSide(NamedTuple):
    """An answered call that a chain has, and that the router had forgotten."""

    setup_ms: int
    seconds: int
    partner: str
    route: Route
    """By the present trunks."""
    has_other_record: bool
    """Whether the call is known to have a record with another partner."""
    is_other_cdr: bool
    """Whether that record was made from another CDR, which may have lacked this side."""


class UnheldSides:
    """The rows that ``keep_open_sides`` has added to the router's vault. Methods block, and raise StoreError.

    Attributes:
        expired: the calls that lack both sides.
    """

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self.expired = ExpiredCalls(vault)

    def read(self, table: RoutingTable, from_ms: int, until_ms: int) -> list[OpenSideGroup]:
        """Return the sides of the calls that were set up within a span of time."""
        query = """SELECT setup_ms / :slot * :slot AS slot, problem, partner, currency, count(*), sum(seconds),
                sum(units)
            FROM unheld_side WHERE setup_ms >= :from AND setup_ms < :until AND (:asks OR NOT is_one_sided)
            GROUP BY slot, problem, partner, currency"""
        values = {"slot": QUARTER_HOUR_MS, "from": from_ms, "until": until_ms, "asks": table.holds_one_sided}
        with self._vault.read_connection() as db:
            return [OpenSideGroup(*row) for row in db.execute(query, values)]

    def count_one_sided(self) -> list[tuple[str, str, int]]:
        """Return each partner and problem with the number of calls whose CDR named no other trunk."""
        query = "SELECT partner, problem, count(*) FROM unheld_side WHERE is_one_sided GROUP BY partner, problem"
        with self._vault.read_connection() as db:
            return db.execute(query).fetchall()

    def resolve(self, db: sqlite3.Connection, calls: Sequence[RoutedCall], table: RoutingTable, now_ms: int) -> None:
        """End the tasks that the calls of a step complete, in the open transaction of ``db``."""
        self.expired.resolve(db, calls, table.carrier)
        span = "SELECT (SELECT min(setup_ms) FROM unheld_side), (SELECT max(setup_ms) FROM unheld_side)"
        first_ms, last_ms = db.execute(span).fetchone()
        for routed in calls if first_ms is not None else ():
            is_known = routed.is_repeat or routed.number
            if is_known and routed.call is not None and first_ms - NEAR_MS <= routed.setup_ms <= last_ms + NEAR_MS:
                _resolve(db, routed, table.route(routed.call, trunks_of_call(routed.call), now_ms, (), ()))

    @staticmethod
    def recover(db: sqlite3.Connection, sides: Sequence[RecoveredSide]) -> None:
        """Open the tasks of forgotten calls again, in the open transaction of ``db``."""
        insert = """INSERT INTO unheld_side SELECT :setup_ms, :seconds, :partner, 0, :problem, 0, '', :is_one_sided
            WHERE NOT EXISTS (
                SELECT 1 FROM unheld_side WHERE setup_ms = :setup_ms AND seconds = :seconds AND partner = :partner)"""
        for side in sides:
            values = {"setup_ms": side.setup_ms, "seconds": side.seconds, "partner": side.partner}
            if side.route.unknown_side and not side.has_other_record:
                problem = PROBLEM_AT[side.route.unknown_side]
                db.execute(insert, values | {"problem": problem, "is_one_sided": side.route.is_one_sided})
            elif side.has_other_record and side.is_other_cdr:
                db.execute("DELETE FROM unheld_side WHERE (setup_ms, seconds, call) = (:setup_ms, :seconds, 0)", values)

    def prune(self, table: RoutingTable) -> None:
        """Forget the calls that were declared to be the carrier's own. Age alone ends no task."""
        with self._vault.transaction() as db:
            if not table.holds_one_sided:
                db.execute("DELETE FROM unheld_side WHERE is_one_sided")


def _resolve(db: sqlite3.Connection, routed: RoutedCall, present: Route) -> None:
    """End the task of a call that the router has seen before. present: its route by the present trunks alone."""
    new_partners = {partner for delivery in routed.delivered for partner in delivery.partners} - routed.repeated_for
    if new_partners and routed.is_repeat:
        # The CDR with the other side may be from another source.
        apart_ms = NEAR_MS
        apart_s = EXPORT_DURATION_TOLERANCE_MS // 1000
    elif new_partners or (len(present.routes) == 1 and not present.unknown_side):
        apart_ms = 0
        apart_s = 0
    else:
        return
    for partner in (routed.sent | routed.repeated_for) - new_partners:
        values = {"setup_ms": routed.setup_ms, "seconds": routed.seconds, "partner": partner}
        if row := db.execute(_CLOSEST, values | {"apart_ms": apart_ms, "apart_s": apart_s}).fetchone():
            db.execute("DELETE FROM unheld_side WHERE (setup_ms, seconds, partner, call) = (?, ?, ?, ?)", row)
