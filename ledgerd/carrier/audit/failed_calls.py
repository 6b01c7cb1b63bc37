"""Compares the legs of unanswered calls with their records by a checksum for each account and day.

Most legs are of such calls, and have no price. Only the days whose checksums differ are then joined call by call.
"""

# ruff: noqa: S608 - the SQL is made of constants

from typing import Final

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.duplicates import DUPLICATE_MS
from ledgerd.carrier.audit.record_rows import INCOMING, OUTGOING
from ledgerd.carrier.audit.workspace import Workspace

# A record next to midnight may be the twin of a duplicate on the other day.
_IS_WITHIN_DAY: Final = f"start_ms % {DAY_MS} BETWEEN {DUPLICATE_MS} AND {DAY_MS - DUPLICATE_MS - 1}"
_IS_FAILED_RECORD: Final = f"answer_ms IS NULL AND {_IS_WITHIN_DAY}"
_IS_FAILED_LEG: Final = f"""outcome IN ('matched', 'duplicate') AND recorded_ring_ms IS NULL AND recorded_talk_ms = 0
    AND corrected_talk_ms IS NULL AND shift_ms IS NULL AND is_corrected IS NOT TRUE AND coalesce(price, 0) = 0
    AND direction IN ('{INCOMING}', '{OUTGOING}') AND {_IS_WITHIN_DAY}"""
_DAY: Final = f"partner, start_ms // {DAY_MS}"
_EQUAL_DAYS: Final = f"""CREATE TABLE equal_day AS SELECT partner, day FROM (
    SELECT {_DAY} AS day, count(*),
        sum(hash(place, start_ms, coalesce(mos_milli, 0), coalesce(energy_mj, 0), coalesce(co2_ug, 0)))
    FROM record JOIN account USING (partner)
    WHERE {_IS_FAILED_RECORD} GROUP BY ALL
    HAVING bool_and(height <= read_height AND start_ms >= keys_from_ms AND key NOT IN (SELECT key FROM change))
    INTERSECT SELECT {_DAY}, count(*), sum(hash(tx || '/' || index, start_ms,
        coalesce(facts.mos_milli, 0)::BIGINT, coalesce(facts.energy_mj, 0)::BIGINT, coalesce(facts.co2_ug, 0)::BIGINT))
    FROM book.leg WHERE {_IS_FAILED_LEG} AND {{is_read}} GROUP BY ALL
)"""
_IS_EQUAL_DAY: Final = f"({_DAY}) IN (SELECT (partner, day) FROM equal_day)"
IS_OTHER_RECORD: Final = f"({_IS_FAILED_RECORD} AND {_IS_EQUAL_DAY}) IS NOT TRUE"
IS_OTHER_LEG: Final = f"({_IS_FAILED_LEG} AND {_IS_EQUAL_DAY}) IS NOT TRUE"
"""With the previous one, the conditions on ``record`` and ``book.leg`` for what still has to be compared."""


def compare_failed_calls(work: Workspace, is_read: str) -> None:
    """Create the table ``equal_day`` from ``record``, ``change`` and ``account``. is_read: a condition on the legs."""
    work.db.execute(_EQUAL_DAYS.format(is_read=is_read))
