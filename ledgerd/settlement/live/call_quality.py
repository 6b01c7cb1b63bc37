"""Sums up the voice quality of calls by partner, trunk and destination, from our own records.

Source: docs/operate/settlement-service.md, "In the browser".
"""

from __future__ import annotations

from itertools import groupby
from typing import Final

import msgspec

from ledger.time_units import DAY_MS
from ledgerd.settlement.live.call_database import DatabaseReader
from ledgerd.settlement.periods import Days, format_period

POOR_MILLI: Final = 3_600
"""Calls with a lower MOS x 1000 count as poor: many users are dissatisfied (ITU-T G.107, Annex B)."""
GROUPS_MAX: Final = 10
"""Number of partners, of trunks and of destinations that are shown, those with the most rated calls."""
ADD_QUALITY_SQL: Final = f"""INSERT INTO book.quality
    SELECT start_ms // {DAY_MS}, partner, coalesce(trunk, ''), coalesce(destination, ''), mos_scale, count(*),
        sum(mos_milli), count(*) FILTER (mos_milli < {POOR_MILLI})
    FROM fresh WHERE is_ours AND mos_milli > 0 GROUP BY ALL
    ON CONFLICT DO UPDATE SET calls = calls + excluded.calls, mos_milli = mos_milli + excluded.mos_milli,
        poor = poor + excluded.poor"""
"""SQL that adds the new records in the table ``fresh`` to the sums in ``quality``."""


class DayQuality(msgspec.Struct, frozen=True):
    """The mean voice quality of a day's calls that have a MOS."""

    day: str
    calls: int
    mos_milli: int
    """Mean MOS x 1000, rounded down."""


class CallQuality(msgspec.Struct, frozen=True):
    """The voice quality of calls with a partner, over a trunk or to a destination, on one MOS scale."""

    by: str
    """``partner``, ``trunk`` or ``destination``."""
    partner: str
    name: str
    scale: str
    """Method, kind and band of the MOS, such as ``g107,cq,narrowband``."""
    calls: int
    mos_milli: int
    poor: int
    """Calls with a MOS below 3.6."""
    days: list[DayQuality]


def read_call_quality(tables: DatabaseReader, days: Days, partner: str = "") -> list[CallQuality]:
    """Return the voice quality of a period by partner, by trunk and by destination, the most calls first."""
    return [
        one for by in ("partner", "trunk", "destination") for one in _read_quality_by_column(tables, days, partner, by)
    ]


def _read_quality_by_column(tables: DatabaseReader, days: Days, partner: str, by: str) -> list[CallQuality]:
    """Return the voice quality of a period for each value of a column. by: such as ``trunk``."""
    rows = tables.fetch_rows(
        f"""SELECT partner, {by} AS name, scale, day, sum(calls), sum(mos_milli), sum(poor)
            FROM book.quality WHERE day BETWEEN ? AND ? AND (? = '' OR partner = ?) AND {by} <> ''
            GROUP BY partner, name, scale, day ORDER BY partner, name, scale, day""",
        [*days, partner, partner],
    )
    found = []
    for (who, name, scale), each in groupby(rows, key=lambda row: row[:3]):
        sums = [(day, int(calls), int(mos), int(poor)) for *_, day, calls, mos, poor in each]
        calls, mos, poor = (sum(row[at] for row in sums) for at in (1, 2, 3))
        daily = [DayQuality(format_period((day, day)), count, total // count) for day, count, total, _ in sums]
        found.append(CallQuality(by, who, name, scale, calls, mos // calls, poor, daily))
    return sorted(found, key=lambda one: (-one.calls, one.partner, one.name))[:GROUPS_MAX]
