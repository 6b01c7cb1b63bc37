"""Checks that of several records of one call, exactly one is billed.

Two answered records of one carrier are of one call if they have the same Call-ID and called number, and begin close
together. Without a Call-ID, all their times must be equal.

Source: docs/adr/0060.
"""

# ruff: noqa: S608 - the SQL is made of constants

from itertools import chain
from typing import Final

from ledgerd.carrier.audit.scope import Scope, within_sql
from ledgerd.carrier.audit.workspace import Workspace

DUPLICATE_MS: Final = 2_000
"""Two records can be of one call if they begin at most this far apart."""
_WORD_SLOTS: Final = 4_096
_NEAR: Final = f"""(SELECT *, unnest([-1, 0, 1]) + start_ms // {DUPLICATE_MS} AS slot FROM copies) copy
    JOIN twins twin ON twin.partner = copy.partner AND twin.is_ours = copy.is_ours
        AND twin.start_ms // {DUPLICATE_MS} = slot AND abs(twin.start_ms - copy.start_ms) <= {DUPLICATE_MS}"""
# The twin of a duplicate is billed, or is an earlier duplicate itself.
_FALSE_DUPLICATES: Final = f"""
WITH twins AS NOT MATERIALIZED ({{records}}), copies AS (FROM twins WHERE is_duplicate AND {{is_checked}})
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
WHERE copy.{{is_in_span}} AND twin.key <> copy.key AND if(copy.call_key IS NULL,
    (twin.start_ms, twin.recorded_ring_ms, twin.recorded_talk_ms)
        = (copy.start_ms, copy.recorded_ring_ms, copy.recorded_talk_ms),
    coalesce(twin.number_key = copy.number_key, true) OR twin.number = nullif(copy.number, ''))"""


class DuplicateTimes:
    """When the legs that are marked as duplicates began, and so which records can be their twins.

    If a month was sent twice, half of its legs are duplicates. So this has one bit for each partner and DUPLICATE_MS.
    """

    def __init__(self, work: Workspace, read_ms: range) -> None:
        """read_ms: the start times of the records that will be looked up."""
        self._words = dict[tuple[str, int], int]()
        query = f"""SELECT DISTINCT partner, (start_ms - coalesce(shift_ms, 0)) // {DUPLICATE_MS} AS slot FROM book.leg
            WHERE outcome = 'duplicate'
                AND slot BETWEEN {read_ms.start // DUPLICATE_MS - 1} AND {read_ms.stop // DUPLICATE_MS + 1}"""
        for partner, slot in chain.from_iterable(work.stream(query)):
            for near in (slot - 1, slot, slot + 1):
                word, bit = divmod(near, _WORD_SLOTS)
                self._words[partner, word] = self._words.get((partner, word), 0) | (1 << bit)

    def __bool__(self) -> bool:
        return bool(self._words)

    def is_near(self, partner: str, start_ms: int) -> bool:
        """Return whether a record began close to a duplicate of its account."""
        word, bit = divmod(start_ms // DUPLICATE_MS, _WORD_SLOTS)
        return bool((self._words.get((partner, word), 0) >> bit) & 1)


def check_duplicates(work: Workspace, records: str, scope: Scope) -> None:
    """Report the duplicates that repeat no other record, and the repeats that are billed.

    Args:
        work: the database.
        records: a query of ``key``, ``partner``, ``is_ours``, ``is_duplicate``, ``is_dropped``, ``start_ms``,
            ``talk_ms``, ``recorded_ring_ms``, ``recorded_talk_ms``, ``call_key``, ``number_key`` and ``number``.
        scope: a duplicate at its edge may repeat a record that was not read.
    """
    is_in_period = within_sql("start_ms", (scope.checked[0] + 1, scope.checked[1] - 1))
    work.db.execute(f"""CREATE TABLE by_time AS
        SELECT key, partner, is_ours, is_duplicate, is_dropped, start_ms, talk_ms, recorded_ring_ms, recorded_talk_ms,
            call_key, number_key, number FROM ({records}) ORDER BY start_ms""")
    for from_ms, until_ms in work.time_spans("by_time"):
        is_in_span = f"start_ms BETWEEN {from_ms} AND {until_ms - 1}"
        near = f"FROM by_time WHERE start_ms BETWEEN {from_ms - DUPLICATE_MS} AND {until_ms + DUPLICATE_MS}"
        work.report("legs", _FALSE_DUPLICATES.format(records=near, is_checked=f"{is_in_span} AND {is_in_period}"))
        work.report("legs", _BILLED_TWICE.format(records=near, is_in_span=is_in_span))
    work.db.execute("DROP TABLE by_time")
