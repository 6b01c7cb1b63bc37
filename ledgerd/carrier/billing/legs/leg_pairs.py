"""The SQL that finds the two legs of each transit call. Nearly all pair by their call's ID.

Five steps follow each other, from the strongest evidence to the weakest: ``by_id``, ``by_key``, ``by_times``,
``by_place`` and ``by_end``. Each takes the legs that the earlier ones have left, and gives the numbers ``sold`` and
``bought`` of its pairs.

Source: docs/settle/traffic.md, "What is counted".
"""

from typing import Final

from ledger.util.time_units import MINUTE_MS

PAIRING_COLUMNS: Final = """direction, start_ms, call_id, transit_key, is_corrected,
    if(tx IS NULL, NULL, hash(tx)) AS tx, index, (talk_ms + 999) // 1000 AS seconds,
    coalesce(facts.is_failover, false) AS is_failover, coalesce(facts.is_withdrawn, false) AS is_withdrawn,
    facts.span_ms, facts.sip_code, facts.post_dial_ms, facts.block"""
"""What ``pairs_sql`` reads of a leg, besides a unique ``number``, and ``is_unknown`` if it has no called number."""
TOLERANCE_MS: Final = 2_000
"""How much the ends of two legs with separate CDRs may differ, and their durations."""
SETUP_MS_MAX: Final = 3 * MINUTE_MS
"""How long after the start of a call its outgoing attempts may begin."""

_IS_CANDIDATE: Final = "NOT is_failover AND NOT is_withdrawn"
_ARE_OPPOSITE: Final = "a.direction = 'incoming' AND b.direction = 'outgoing'"
_MAY_SHARE_CDR: Final = "(a.call_id IS NULL OR b.call_id IS NULL)"
"""For legs that have not been paired by their IDs. Those of separate CDRs need a called number in common."""


def pairs_sql(*, with_shifted: bool) -> str:
    """Return common table expressions that pair the rows of ``leg``.

    The last is ``pair``. It has the numbers ``sold`` and ``bought``, and ``is_separate`` if each leg has its own CDR.
    ``single`` has the legs that may be paired in that way.

    Args:
        with_shifted: also pair the legs of one CDR whose starts differ, because a time shift has corrected one of
            them. Otherwise, only legs within ``2 * SETUP_MS_MAX`` of a leg's start can affect how it is paired.
    """
    within = "" if with_shifted else "start_ms,"
    steps = _by_id(within), _by_key(within), _by_times(), _by_place(), _by_end()
    return f"""{", ".join(steps)}, pair AS MATERIALIZED (
        SELECT *, false AS is_separate FROM (FROM by_id UNION ALL FROM by_key UNION ALL FROM by_times
            UNION ALL FROM by_place)
        UNION ALL SELECT *, true FROM by_end
    )"""


def _by_id(within: str) -> str:
    """Pair the legs of an ID that has exactly one in each direction. within: columns that both legs must share."""
    return f"""by_id AS MATERIALIZED (
        SELECT min(if(direction = 'incoming', number, NULL)) AS sold,
            min(if(direction = 'outgoing', number, NULL)) AS bought
        FROM leg WHERE {_IS_CANDIDATE} AND call_id IS NOT NULL GROUP BY {within} call_id
        HAVING count(*) = 2 AND sold IS NOT NULL AND bought IS NOT NULL
    )"""


def _by_key(within: str) -> str:
    """Pair legs with the same ID or key by their other facts, and then in the order of their records.

    A call that passes twice has one ID for four legs. Without an ID, simultaneous calls to neighbouring numbers may
    have the same key.
    """
    return f"""ranked AS MATERIALIZED (
        SELECT *, row_number() OVER (
                PARTITION BY {within} pair_key, direction
                ORDER BY span_ms DESC, sip_code, post_dial_ms, tx, index, number
            ) AS rank
        FROM (
            SELECT *, CASE WHEN call_id IS NOT NULL AND min(direction) OVER same_id <> max(direction) OVER same_id
                THEN -1 - call_id ELSE transit_key END AS pair_key
            FROM {_unpaired("leg", "by_id")}
            WHERE {_IS_CANDIDATE} WINDOW same_id AS (PARTITION BY {within} call_id))
    ), by_key AS MATERIALIZED (
        SELECT a.number AS sold, b.number AS bought FROM ranked a JOIN ranked b USING ({within} pair_key, rank)
        WHERE {_ARE_OPPOSITE}
    )"""


def _by_times() -> str:
    """Pair legs with the same start and seconds if the number of one is unknown, so that they share no key."""
    return f"""keyless AS MATERIALIZED (
        SELECT *, row_number() OVER (
                PARTITION BY start_ms, seconds, direction
                ORDER BY is_unknown DESC, call_id IS NOT NULL, tx, index, number
            ) AS turn
        FROM {_unpaired("ranked", "by_key")}
    ), by_times AS MATERIALIZED (
        SELECT a.number AS sold, b.number AS bought FROM keyless a JOIN keyless b USING (start_ms, seconds, turn)
        WHERE {_ARE_OPPOSITE} AND {_MAY_SHARE_CDR} AND (a.is_unknown OR b.is_unknown)
    )"""


def _by_place() -> str:
    """Pair neighbours in a transaction that have the same times. A translated number gives them different keys."""
    return f"""by_place AS MATERIALIZED (
        WITH rest AS MATERIALIZED (FROM {_unpaired("keyless", "by_times")})
        SELECT a.number AS sold, b.number AS bought FROM rest a JOIN rest b USING (tx, start_ms, span_ms)
        WHERE {_ARE_OPPOSITE} AND {_MAY_SHARE_CDR} AND b.index = a.index + 1
    )"""


def _by_end() -> str:
    """Pair legs with separate CDRs if each ends closest to the other, and in order if they have equal times.

    A correction changes a leg's seconds, but not its recorded end.
    """
    return f"""single AS MATERIALIZED (
        SELECT number, direction, block, start_ms, seconds, is_corrected, tx, index,
            start_ms + coalesce(span_ms, 0) AS end_ms,
            row_number() OVER (PARTITION BY block, direction, start_ms, span_ms, seconds ORDER BY tx, index) AS turn
        FROM {_unpaired("keyless", "(FROM by_times UNION ALL FROM by_place)")} WHERE block IS NOT NULL
    ), by_end AS (
        SELECT sold, bought FROM (
            SELECT a.number AS sold, b.number AS bought,
                (abs(a.end_ms - b.end_ms), abs(b.start_ms - a.start_ms), a.tx, a.index, b.tx, b.index) AS distance
            FROM (SELECT *, end_ms // {TOLERANCE_MS} + unnest([-1, 0, 1]) AS slot FROM single) a
                JOIN (SELECT *, end_ms // {TOLERANCE_MS} AS slot FROM single) b USING (block, slot, turn)
            WHERE {_ARE_OPPOSITE} AND abs(a.end_ms - b.end_ms) <= {TOLERANCE_MS}
                AND (1000 * abs(a.seconds - b.seconds) <= {TOLERANCE_MS} OR a.is_corrected OR b.is_corrected)
                AND (a.seconds > 0) = (b.seconds > 0)
                AND b.start_ms - a.start_ms BETWEEN {-TOLERANCE_MS} AND {SETUP_MS_MAX})
        QUALIFY row_number() OVER (PARTITION BY sold ORDER BY distance) = 1
            AND row_number() OVER (PARTITION BY bought ORDER BY distance) = 1
    )"""


def _unpaired(legs: str, pairs: str) -> str:
    return f"{legs} ANTI JOIN (SELECT unnest([sold, bought]) AS number FROM {pairs}) paired USING (number)"
