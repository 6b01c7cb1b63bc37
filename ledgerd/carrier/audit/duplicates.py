"""Checks that of several records of one call, exactly one is billed.

Two answered records of one carrier are of one call if they have the same Call-ID and called number, and begin close
together. Without a Call-ID, all their times must be equal.

Source: docs/adr/0060.
"""

# ruff: noqa: S608 - the SQL is made of constants

from __future__ import annotations

from typing import Final

from ledgerd.carrier.audit.scope import Scope, within_sql
from ledgerd.carrier.audit.workspace import Workspace

DUPLICATE_MS: Final = 2_000
"""Two records can be of one call if they begin at most this far apart."""
_NEAR: Final = f"""(SELECT *, unnest([-1, 0, 1]) + start_ms // {DUPLICATE_MS} AS slot FROM copies) copy
    JOIN twins twin ON twin.partner = copy.partner AND twin.is_ours = copy.is_ours
        AND twin.start_ms // {DUPLICATE_MS} = slot AND abs(twin.start_ms - copy.start_ms) <= {DUPLICATE_MS}"""
# The twin of a duplicate is billed, or is an earlier duplicate itself.
_FALSE_DUPLICATES: Final = f"""
WITH twins AS NOT MATERIALIZED ({{records}}), copies AS (FROM twins WHERE is_duplicate AND {{is_in_period}})
SELECT key, partner, fault(if(is_dropped, 'the call was dropped, but no statement has it',
    'the leg is marked as a duplicate, but no other record is of the same call')) AS found
FROM copies WHERE key NOT IN (
    SELECT copy.key FROM {_NEAR}
    WHERE (copy.is_dropped OR coalesce(twin.call_key, twin.number_key) = coalesce(copy.call_key, copy.number_key))
        AND (NOT twin.is_duplicate OR (twin.start_ms, twin.key) < (copy.start_ms, copy.key))
)"""
# The hash of a number covers its minute, so only the vault shows that it is the same in two minutes.
_BILLED_TWICE: Final = f"""
WITH billed_record AS NOT MATERIALIZED (
    SELECT *, hash(partner, is_ours, coalesce(call_key, number_key)) AS token FROM ({{records}})
    WHERE NOT is_duplicate AND talk_ms > 0 AND recorded_ring_ms IS NOT NULL
        AND coalesce(call_key, number_key) IS NOT NULL
), copies AS MATERIALIZED (
    FROM billed_record WHERE token IN (SELECT token FROM billed_record GROUP BY ALL HAVING count(*) > 1)
), twins AS (FROM copies)
SELECT DISTINCT copy.key, copy.partner, fault('the leg is billed, but so is another record of the same call') AS found
FROM {_NEAR} AND twin.token = copy.token
WHERE twin.key <> copy.key AND if(copy.call_key IS NULL,
    (twin.start_ms, twin.recorded_ring_ms, twin.recorded_talk_ms)
        = (copy.start_ms, copy.recorded_ring_ms, copy.recorded_talk_ms),
    coalesce(twin.number_key = copy.number_key, true) OR twin.number = nullif(copy.number, ''))"""


def check_duplicates(work: Workspace, records: str, scope: Scope) -> None:
    """Report the duplicates that repeat no other record, and the repeats that are billed.

    Args:
        work: the database.
        records: a query of ``key``, ``partner``, ``is_ours``, ``is_duplicate``, ``is_dropped``, ``start_ms``,
            ``talk_ms``, ``recorded_ring_ms``, ``recorded_talk_ms``, ``call_key``, ``number_key`` and ``number``.
        scope: a duplicate at its edge may repeat a record that was not read.
    """
    is_in_period = within_sql("start_ms", (scope.checked[0] + 1, scope.checked[1] - 1))
    work.report("legs", _FALSE_DUPLICATES.format(records=records, is_in_period=is_in_period))
    work.report("legs", _BILLED_TWICE.format(records=records))
