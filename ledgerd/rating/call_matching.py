"""Finds out which calls of two carriers are the same call.

Calls are paired by Call-ID, then by called number and time, after the clock offset was removed. If several calls fit,
those two are paired that are each other's best match by time, talk time, ringing time and caller. The remaining calls
are compared again by the last digits of their numbers, and with more tolerance for time if everything else agrees.

The results are SQL tables: ``pair`` has the row numbers ``ours`` and ``theirs`` of each pair, and ``is_odd`` if the two
calls may differ. ``ours_twice`` and ``theirs_twice`` have the rows that repeat another row.
"""

from itertools import product
from typing import TYPE_CHECKING, Final

from ledgerd.base.tables.phone_numbers import LAST_DIGITS
from ledgerd.base.tables.sql import render_sql
from ledgerd.pairs.clock_fit import ClockOffset
from ledgerd.pairs.tolerances import (
    BUSY_CALLS,
    CLOCK_OFFSETS_MAX,
    DUPLICATE_MS,
    RINGING_MS_MAX,
    RINGING_SCORE_MAX,
    RINGING_TOLERANCE_MS,
    SIMULTANEOUS_CALLS_MAX,
    TALK_SCORE_MAX,
    TIME_SCORE,
    TIME_SCORE_MAX,
    UNANSWERED_TOLERANCE_MS,
)
from ledgerd.rating.clock_offset import measure_offset_of_unmatched_calls

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

PAIRING_ROUNDS_MAX: Final = 12
"""Rounds in which calls choose their best match; nearly all pairs are found in the first."""
ROW_BITS: Final = 32
"""A score and a row number are packed into one integer, which halves the time to find the minimum."""
ROW_MASK: Final = (1 << ROW_BITS) - 1
CALLER_SCORE: Final = 3_000
"""Mismatch score if the calling numbers differ."""
DUPLICATE_LENGTH_MS: Final = 100
"""Tolerance for the talk and ringing times of repeated rows without a Call-ID."""
_IS_EQUAL_EXCEPT_TIME: Final = f"""(a.answer_ms IS NULL) = (b.answer_ms IS NULL)
    AND abs(a.talk_ms - b.talk_ms) <= {DUPLICATE_MS}
    AND coalesce(abs(a.rang_ms - b.rang_ms) <= {RINGING_TOLERANCE_MS},
        a.talk_ms > 0 OR abs(a.moment - b.moment) <= {UNANSWERED_TOLERANCE_MS})"""
"""SQL condition: the calls ``a`` and ``b`` agree in everything but their start."""


def remove_duplicates(db: DuckDBPyConnection, side: str) -> None:
    """Move rows that repeat a call from the table ``side``, such as ``ours``, to another table, ``ours_twice``.

    Two rows repeat a call if Call-ID, numbers, trunks and times are equal. The row with the longest talk time stays, so
    partial records must have been joined.

    Rows without a Call-ID must also have the same duration. If the file has only whole seconds, such rows may be two
    calls, so both stay. ``remove_remaining_duplicates`` removes one later if the other carrier has only one such call.
    """
    names = ("start_ms", "answer_ms", "call_key", "caller", "trunks", "length")
    same = " AND ".join(f"likely.{name} IS NOT DISTINCT FROM same.{name}" for name in names)
    found = db.execute(f"SELECT bool_and(coalesce(start_ms, answer_ms) % 1000 = 0) FROM {side}").fetchone()
    where = "call_key IS NOT NULL" if found == (True,) else "TRUE"
    # Compare hashes first: nearly every row has its own, so that few rows have to be compared in full.
    length = "CASE WHEN call_key IS NULL THEN talk_ms + coalesce(rang_ms, 0) END"
    call_hash = f"hash(number, start_ms, answer_ms, call_key, caller, trunks, {length})"
    db.execute(f"""
        CREATE TABLE {side}_twice AS
        WITH likely AS MATERIALIZED (
            SELECT *, {length} AS length FROM {side}
            WHERE {call_hash} IN (SELECT {call_hash} FROM {side} WHERE {where} GROUP BY 1 HAVING count(*) > 1)
        ),
        same AS (
            SELECT number, {", ".join(names)}, arg_max(row, talk_ms * {1 << ROW_BITS} - row) AS kept
            FROM likely GROUP BY ALL HAVING count(*) > 1
        )
        SELECT likely.* EXCLUDE (length) FROM likely JOIN same ON likely.number = same.number AND {same}
        WHERE row <> kept
    """)
    _delete_duplicates(db, side)


def remove_remaining_duplicates(db: DuckDBPyConnection, side: str) -> None:
    """Remove unmatched calls that repeat another call of the same file, up to 2 seconds apart.

    side: ``ours`` or ``theirs``. The calls are moved from the table ``ours`` to ``ours_twice``, and deleted from
    ``alone_ours``, the table of our unmatched calls; likewise for ``theirs``.
    """
    begun = "coalesce(b.start_ms, b.answer_ms)"
    db.execute(f"""
        INSERT INTO {side}_twice
        WITH alone AS (
                SELECT {side}.*, coalesce(start_ms, answer_ms) AS begun FROM {side} SEMI JOIN alone_{side} USING (row)
                QUALIFY count(*) OVER (PARTITION BY number, begun // {DUPLICATE_MS}) <= {SIMULTANEOUS_CALLS_MAX}
            ),
            near AS (SELECT *, unnest([begun // {DUPLICATE_MS} + place for place in [-1, 0, 1]]) AS slot FROM alone)
        SELECT DISTINCT ON (a.row) a.* EXCLUDE (begun, slot)
        FROM near a JOIN {side} b ON b.number = a.number AND {begun} // {DUPLICATE_MS} = a.slot
        WHERE (b.row < a.row OR b.row NOT IN (SELECT row FROM alone_{side}))
            AND abs(a.begun - {begun}) <= {DUPLICATE_MS}
            AND a.call_key IS NOT DISTINCT FROM b.call_key AND a.caller IS NOT DISTINCT FROM b.caller
            AND a.trunks = b.trunks AND (a.answer_ms IS NULL) = (b.answer_ms IS NULL)
            AND (a.call_key IS NOT NULL OR abs(a.talk_ms - b.talk_ms) <= {DUPLICATE_LENGTH_MS}
                AND coalesce(abs(a.rang_ms - b.rang_ms) <= {DUPLICATE_LENGTH_MS}, TRUE))
    """)
    _delete_duplicates(db, side)
    db.execute(f"DELETE FROM alone_{side} WHERE row IN (SELECT row FROM {side}_twice)")


def _delete_duplicates(db: DuckDBPyConnection, side: str) -> None:
    """Delete the rows from the table ``side``, such as ``ours``, that are also in ``ours_twice``."""
    if db.execute(f"SELECT count(*) FROM {side}_twice").fetchone() != (0,):
        db.execute(f"DELETE FROM {side} WHERE row IN (SELECT row FROM {side}_twice)")


def difference_reason_sql(talk_ms: int, is_same_number: str, is_timed_out: str = "FALSE") -> str:
    """Return SQL for the reason why the paired calls ``a`` and ``b`` differ; it is null if they agree.

    talk_ms: tolerance for the talk time. is_same_number: SQL condition: both went to the same number;
    null if that is unknown. is_timed_out: SQL condition: a timer ended one of them, because its BYE was lost.
    """
    return render_sql(t"""CASE WHEN (a.answer_ms IS NULL) <> (b.answer_ms IS NULL) THEN 'answered'
        WHEN abs(a.talk_ms - b.talk_ms) > {talk_ms} THEN CASE WHEN {is_timed_out:sql} THEN 'time-out' ELSE 'talk' END
        WHEN NOT ({is_same_number:sql}) THEN 'called number' END""")


def match_calls(
    db: DuckDBPyConnection,
    ours: str,
    theirs: str,
    clocks: ClockOffset,
    reason_sql: str = "NULL",
    *,
    are_phone_numbers: bool = True,
) -> None:
    """Find out which calls of two tables are the same call.

    This creates the table ``pair``, and the tables ``alone_ours`` and ``alone_theirs`` with the unmatched calls.

    reason_sql: SQL of the reason why two calls differ, null if they agree; pairs with a reason are marked ``is_odd``.
    are_phone_numbers: the column ``number`` has telephone numbers, which both carriers may write differently; otherwise
    it has hashes, which must be equal.
    """
    db.execute("CREATE TABLE pair (ours BIGINT, theirs BIGINT, is_odd BOOLEAN)")
    columns = f"""row, number, call_key, talk_ms, rang_ms, answer_ms, caller, {clocks.moment} AS recorded"""
    their_moment = clocks.to_our_clock_sql("recorded")
    db.execute(f"""CREATE OR REPLACE TEMP VIEW a AS SELECT {columns}, recorded AS moment FROM {ours};
        CREATE OR REPLACE TEMP VIEW b AS SELECT {columns}, {their_moment} AS moment FROM {theirs}""")
    _pair_best_matches(db, "a JOIN b ON a.call_key = b.call_key", clocks.spread_ms, reason_sql)
    for view, mine in (("a", "ours"), ("b", "theirs")):
        db.execute(f"""CREATE OR REPLACE TEMP TABLE alone_{mine} AS FROM {view} ANTI JOIN pair ON pair.{mine} = row;
            DROP VIEW {view}""")
    digits = f"a.number % {LAST_DIGITS} = b.number % {LAST_DIGITS}" if are_phone_numbers else "a.number = b.number"
    is_alike = render_sql(
        t"{digits:sql} AND (abs(a.moment - b.moment) <= {clocks.near_ms} OR {_IS_EQUAL_EXCEPT_TIME:sql})"
    )
    key = f"number % {LAST_DIGITS}" if are_phone_numbers else "number"
    has_crowds = _pair_bursts(db, key, clocks.near_ms, reason_sql)
    for _ in range(CLOCK_OFFSETS_MAX):
        _pair_by_time(db, "a.number = b.number", clocks.near_ms, clocks.spread_ms, reason_sql)
        for shift in (1, -1, 0) if clocks.has_jumps else ():
            db.execute(f"UPDATE alone_theirs SET moment = {clocks.to_our_clock_sql('recorded', shift)}")
            if shift:
                _pair_by_time(db, "a.number = b.number", clocks.near_ms, clocks.spread_ms, reason_sql)
        _pair_by_time(db, is_alike, clocks.far_ms, clocks.spread_ms, reason_sql)
        rest = measure_offset_of_unmatched_calls(db, clocks)
        if rest is None:
            break
        clocks = rest
        db.execute(f"UPDATE alone_theirs SET moment = {clocks.to_our_clock_sql('recorded')}")
    _pair_by_time(
        db,
        f"a.number = b.number AND ({_is_answered_on_one_side_sql(max(clocks.near_ms, UNANSWERED_TOLERANCE_MS))})",
        RINGING_MS_MAX,
        RINGING_MS_MAX,
        reason_sql,
    )
    for side in ("ours", "theirs") if has_crowds else ():
        db.execute(f"INSERT INTO alone_{side} FROM crowd_{side}; DROP TABLE crowd_{side}")


def _pair_bursts(db: DuckDBPyConnection, key: str, near_ms: int, reason_sql: str) -> bool:
    """Pair the calls to numbers that have many at once, as a dialler or a television vote makes them.

    Such calls are sorted and paired in order: first those that agree in everything, then those that agree in less. If
    a crowd is left on one side, it is moved to the table ``crowd_ours`` or ``crowd_theirs``, and the result is True.

    key: SQL of the part of the number that both carriers write alike.
    """
    db.execute(
        render_sql(t"""CREATE OR REPLACE TEMP TABLE busy AS SELECT DISTINCT {key:sql} AS digits FROM alone_ours
        GROUP BY digits, moment // {near_ms} HAVING count(*) > {BUSY_CALLS}""")
    )
    if db.execute("SELECT count(*) FROM busy").fetchone() == (0,):
        return False
    is_busy = f"{key} IN (FROM busy)"
    talk = "(talk_ms + 500) // 1000"
    is_odd = f"({reason_sql}) IS NOT NULL OR a.number IS DISTINCT FROM b.number"
    steps = [(f"caller, {talk}, rang_ms // 1000", 0), (f"caller, {talk}", 0)]
    steps += [(same, SIMULTANEOUS_CALLS_MAX) for same in ("caller", talk, "NULL")]
    # Two calls that a border between slots separates are in the same slot once the borders are moved.
    for (same, calls_min), shift_ms in product(steps, (0, near_ms // 2)):
        ranked = render_sql(t"""(SELECT *, hash({key:sql}, (moment + {shift_ms}) // {near_ms}, {same:sql}) AS lot,
            count(*) OVER (PARTITION BY {key:sql}, (moment + {shift_ms}) // {near_ms}) AS calls,
            row_number() OVER (PARTITION BY lot ORDER BY talk_ms, moment, row) AS place
            FROM alone_{{}} WHERE {is_busy:sql})""")
        db.execute(f"""INSERT INTO pair SELECT a.row, b.row, {is_odd}
                FROM {ranked.format("ours")} a JOIN {ranked.format("theirs")} b USING (lot, place)
                WHERE greatest(a.calls, b.calls) > {max(calls_min, BUSY_CALLS)};
            DELETE FROM alone_ours WHERE row IN (SELECT ours FROM pair);
            DELETE FROM alone_theirs WHERE row IN (SELECT theirs FROM pair)""")
    for side in ("ours", "theirs"):
        db.execute(
            render_sql(t"""CREATE OR REPLACE TEMP TABLE crowd_{side:sql} AS FROM alone_{side:sql} WHERE {is_busy:sql}
                QUALIFY count(*) OVER (PARTITION BY {key:sql}, moment // {near_ms}) > {SIMULTANEOUS_CALLS_MAX};
            DELETE FROM alone_{side:sql} WHERE row IN (SELECT row FROM crowd_{side:sql})""")
        )
    return True


def _is_answered_on_one_side_sql(near_ms: int) -> str:
    """Return the SQL condition: one carrier has an unanswered call, and the other an answered call without ringing.

    The answer must be in the time during which the unanswered call rang. near_ms: tolerance for this time.
    """
    sides = (("a", "b"), ("b", "a"))
    return " OR ".join(
        render_sql(t"""{rang:name}.answer_ms IS NULL AND {answered:name}.answer_ms IS NOT NULL
            AND coalesce({answered:name}.rang_ms, 0) = 0 AND {answered:name}.moment - {rang:name}.moment
                BETWEEN {-near_ms} AND coalesce({rang:name}.rang_ms, 0) + {near_ms}""")
        for rang, answered in sides
    )


def _pair_by_time(db: DuckDBPyConnection, condition_sql: str, far_ms: int, spread_ms: int, reason_sql: str) -> None:
    """Pair the unmatched calls that meet a condition and start at most ``far_ms`` apart.

    spread_ms: how much the two carriers' times of one call usually differ. reason_sql: as in ``match_calls``.
    """
    # DuckDB finds calls with equal slots by hash, which is much faster than comparing times.
    slots = [t"moment // {far_ms} + {place}" for place in (-1, 0, 1)]
    others = render_sql(t"(SELECT *, unnest([{slots}]) AS slot FROM alone_theirs)")
    near = render_sql(t"a.moment // {far_ms} = b.slot AND abs(a.moment - b.moment) <= {far_ms}")
    if _pair_best_matches(db, f"alone_ours a JOIN {others} b ON {condition_sql} AND {near}", spread_ms, reason_sql):
        for mine in ("ours", "theirs"):
            db.execute(f"DELETE FROM alone_{mine} WHERE row IN (SELECT {mine} FROM pair)")


def _mismatch_score_sql(spread_ms: int) -> str:
    """Return the SQL of an integer that is larger the more the calls ``a`` and ``b`` differ.

    spread_ms: how much the two carriers' times of one call usually differ.
    """
    score = t"""CAST(least(coalesce(abs(a.moment - b.moment) * {TIME_SCORE} // {spread_ms}, 0), {TIME_SCORE_MAX})
        + CASE WHEN (a.answer_ms IS NULL) <> (b.answer_ms IS NULL) THEN {TALK_SCORE_MAX}
            ELSE least(abs(a.talk_ms - b.talk_ms) * 2, {TALK_SCORE_MAX}) END
        + coalesce(least(abs(a.rang_ms - b.rang_ms) * 2, {RINGING_SCORE_MAX}), 0)
        + coalesce(a.caller <> b.caller, FALSE)::INT * {CALLER_SCORE} AS BIGINT)"""
    return render_sql(score)


def _pair_best_matches(db: DuckDBPyConnection, join_sql: str, spread_ms: int, reason_sql: str) -> int:
    """Pair the calls ``a`` and ``b`` of a join that are each other's best match; return the number of pairs."""
    is_odd = f"({reason_sql}) IS NOT NULL OR a.number IS DISTINCT FROM b.number"
    db.execute(f"""CREATE TEMP TABLE likely AS SELECT a.row AS ours, b.row AS theirs,
        {_mismatch_score_sql(spread_ms)} << 1 | ({is_odd})::BIGINT AS apart FROM {join_sql}""")
    total = 0
    for _ in range(PAIRING_ROUNDS_MAX):
        db.execute(f"""
            CREATE OR REPLACE TEMP TABLE chosen AS
            WITH mine AS (SELECT ours, min(apart << {ROW_BITS} | theirs) AS best FROM likely GROUP BY ours),
            yours AS (SELECT theirs, min(apart << {ROW_BITS} | ours) AS best FROM likely GROUP BY theirs)
            SELECT ours, theirs, (mine.best >> {ROW_BITS}) & 1 = 1 AS is_odd
            FROM mine JOIN yours ON mine.best & {ROW_MASK} = theirs AND yours.best & {ROW_MASK} = ours
        """)
        (count,) = db.execute("INSERT INTO pair FROM chosen").fetchone() or (0,)
        (left,) = db.execute("SELECT count(*) FROM likely").fetchone() or (0,)
        total += count
        if count in {0, left}:
            break
        db.execute("""CREATE OR REPLACE TEMP TABLE likely AS SELECT * FROM likely
            WHERE ours NOT IN (SELECT ours FROM chosen) AND theirs NOT IN (SELECT theirs FROM chosen)""")
    db.execute("DROP TABLE likely; DROP TABLE IF EXISTS chosen")
    return total
