"""Finds the legs that repeat an earlier one of their account, and so are not billed."""

from __future__ import annotations

from collections.abc import Sequence

from ledgerd.billing.legs.call_database import CallDatabase
from ledgerd.billing.legs.duplicates import is_other_number
from ledgerd.billing.legs.leg import Leg


def find_repeated_legs(
    tables: CallDatabase, legs: Sequence[Leg], last_id: int, time_ms: int, *, is_rereading: bool
) -> set[int]:
    """Return the indexes of those new legs that are repeats. Raises sqlite3.Error, duckdb.Error."""
    if not legs:
        return set()
    repeats = tables.duplicates.find(legs, last_id + len(legs), time_ms, is_reread=is_rereading)
    return {index for index, doubts in repeats.items() if not is_other_number(doubts, legs[index].minutes)}
