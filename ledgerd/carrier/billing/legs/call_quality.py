"""Sums up the voice quality of calls by partner, trunk and destination, from our own records.

Source: docs/operate/settlement-service.md, "In the browser".
"""

from collections import defaultdict
from collections.abc import Iterable
from itertools import groupby
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.base.schemas.types import choices
from ledgerd.carrier.billing.legs.bulk_insert import json_rows
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.cdr.platforms.quality.heard_audio import AudioFault
from ledgerd.rating.periods import Days, format_period

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

POOR_MILLI: Final = 3_600
"""Calls with a lower MOS x 1000 count as poor: many users are dissatisfied (ITU-T G.107, Annex B)."""
GROUPS_MAX: Final = 10
"""Number of partners, of trunks and of destinations that are shown, those with the most rated calls."""
_OWN_SIDE: Final = ";own side"
"""Follows the scale in the table, as an ``AudioFault`` does."""
_UTC_DAY: Final = f"start_ms // {DAY_MS}"
_COLUMNS: Final = {"day": "BIGINT"} | dict.fromkeys(("partner", "trunk", "destination", "scale"), "VARCHAR")
_COLUMNS.update(dict.fromkeys(("calls", "mos_milli", "poor"), "BIGINT"))


class DayQuality(msgspec.Struct, frozen=True):
    """The mean voice quality of a day's calls that have a MOS."""

    day: str
    """In the account's time zone."""
    calls: int
    mos_milli: int
    """Mean MOS x 1000, rounded down."""


class CallQuality(msgspec.Struct, frozen=True):
    """The voice quality of calls with a partner, over a trunk or to a destination, on one MOS scale."""

    by: Annotated[str, choices("partner", "trunk", "destination")]
    partner: str
    name: str
    scale: str
    """Method, kind and band of the MOS, such as ``g107,cq,narrowband``."""
    calls: int
    mos_milli: int
    poor: int
    """Calls with a MOS below 3.6."""
    days: list[DayQuality]
    one_way: int
    """Calls in which one side heard nothing."""
    dead_air: int
    """Other calls whose audio stopped for several seconds."""
    whole_call: int
    """Calls whose MOS is that of the whole call, because their CDRs do not show the partner's own side."""


class Score(NamedTuple):
    """The MOS of one of our records, with what it is summed by."""

    start_ms: int
    partner: str
    trunk: str | None
    destination: str | None
    scale: str
    mos_milli: int
    mos_gain_milli: int | None = None
    """As in ``CallRoute``."""


def add_quality(db: DuckDBPyConnection, records: Iterable[Score]) -> None:
    """Add the MOS of our own new records to the sums in the table ``quality``."""
    scores = defaultdict[tuple[int, str, str, str, str], list[int]](list)
    for score in records:
        is_own_side = score.mos_gain_milli is not None and ";" not in score.scale
        scale = score.scale + _OWN_SIDE if is_own_side else score.scale
        key = score.start_ms // DAY_MS, score.partner, score.trunk or "", score.destination or "", scale
        scores[key].append(score.mos_milli + (score.mos_gain_milli or 0))
    if not scores:
        return
    rows = [(*key, len(each), sum(each), sum(mos < POOR_MILLI for mos in each)) for key, each in scores.items()]
    with json_rows(_COLUMNS, [dict(zip(_COLUMNS, row, strict=True)) for row in rows]) as source:
        db.execute(merge_quality_sql(f"FROM {source}"))


def merge_quality_sql(query: str) -> str:
    """Return the statement that adds rows to the sums. The index of a primary key would be ten times their size."""
    return f"""MERGE INTO book.quality AS old USING ({query}) AS new USING (day, partner, trunk, destination, scale)
        WHEN MATCHED THEN UPDATE
            SET calls = old.calls + new.calls, mos_milli = old.mos_milli + new.mos_milli, poor = old.poor + new.poor
        WHEN NOT MATCHED THEN INSERT"""


def read_call_quality(
    tables: DatabaseReader, days: Days, partner: str = "", day_sql: str = _UTC_DAY
) -> list[CallQuality]:
    """Return the voice quality of a period by partner, by trunk and by destination, the most calls first.

    day_sql: the SQL of a call's billing day, from ``partner`` and ``billed_ms``.
    """
    sums = _billing_day_sums_sql(tables, days, day_sql)
    return [
        one
        for by in ("partner", "trunk", "destination")
        for one in _read_quality_by_column(tables, sums, days=days, partner=partner, by=by)
    ]


def _billing_day_sums_sql(tables: DatabaseReader, days: Days, day_sql: str) -> str:
    """Return a subquery of the table ``quality``, whose days are in UTC, with rows that move calls to billing days.

    Legs do not record audio faults, so those stay on their days in UTC.
    """
    return f"""(FROM book.quality UNION ALL BY NAME
        SELECT if(sign > 0, billing_day, {_UTC_DAY}) AS day, partner, trunk, destination,
            facts.mos_scale || if(facts.mos_gain_milli IS NULL, '', '{_OWN_SIDE}') AS scale,
            sign AS calls, sign * score AS mos_milli, sign * (score < {POOR_MILLI})::INTEGER AS poor
        FROM (
            SELECT *, {day_sql} AS billing_day, facts.mos_milli::BIGINT + coalesce(facts.mos_gain_milli, 0) AS score
            FROM (SELECT partner, trunk, destination, facts, start_ms, start_ms AS billed_ms FROM {tables.legs_sql})
            WHERE start_ms >= {(days[0] - 1) * DAY_MS} AND start_ms < {(days[1] + 2) * DAY_MS}
        ), (VALUES (1), (-1)) AS signs (sign)
        WHERE billing_day <> {_UTC_DAY} AND facts.mos_milli > 0)"""


def _read_quality_by_column(
    tables: DatabaseReader, source: str, *, days: Days, partner: str, by: str
) -> list[CallQuality]:
    """Return the voice quality of a period for each value of a column. by: such as ``trunk``."""
    rows = tables.fetch_rows(
        f"""SELECT partner, {by} AS name, split_part(scale, ';', 1) AS own_scale, day, sum(calls), sum(mos_milli),
                sum(poor), sum(calls * ends_with(scale, ?)::INTEGER), sum(calls * ends_with(scale, ?)::INTEGER),
                sum(calls * (NOT ends_with(scale, ?))::INTEGER)
            FROM {source} WHERE day BETWEEN ? AND ? AND (? = '' OR partner = ?) AND {by} <> ''
            GROUP BY partner, name, own_scale, day ORDER BY partner, name, own_scale, day""",
        [AudioFault.ONE_WAY.value, AudioFault.DEAD_AIR.value, _OWN_SIDE, *days, partner, partner],
    )
    found = []
    for (who, name, scale), each in groupby(rows, key=lambda row: row[:3]):
        sums = [tuple(map(int, row[3:])) for row in each]
        calls, mos, poor, *special = (sum(row[at] for row in sums) for at in range(1, 7))
        daily = [
            DayQuality(format_period((day, day)), count, total // count) for day, count, total, *_ in sums if count > 0
        ]
        if calls > 0:
            one_way, dead_air, whole_call = (min(max(count, 0), calls) for count in special)
            found.append(
                CallQuality(
                    by=by,
                    partner=who,
                    name=name,
                    scale=scale,
                    calls=calls,
                    mos_milli=mos // calls,
                    poor=poor,
                    days=daily,
                    one_way=one_way,
                    dead_air=dead_air,
                    whole_call=whole_call,
                )
            )
    return sorted(found, key=lambda one: (-one.calls, one.partner, one.name))[:GROUPS_MAX]
