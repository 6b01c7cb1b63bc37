"""Sums the voice quality and the emissions of a partner's calls in a period, for its statement."""

from __future__ import annotations

from decimal import Decimal
from typing import Final

from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.call_quality import POOR_MILLI
from ledgerd.carrier.billing.postings.lines import count_calls
from ledgerd.carrier.billing.sums.account_calls import read_calendar
from ledgerd.rating.periods import Days

_UG_PER_G: Final = 10**6


def describe_period_quality(tables: DatabaseReader, partner: str, days: Days) -> list[str]:
    """Return sentences on each MOS scale, and on CO2e. Calls that were dropped since do not count."""
    calendar = read_calendar(tables, partner)
    rows = tables.fetch_rows(
        f"""SELECT facts.mos_scale, count(facts.mos_milli), sum(facts.mos_milli),
                count(*) FILTER (facts.mos_milli < {POOR_MILLI}), count(facts.co2_ug), sum(facts.co2_ug)
            FROM {tables.legs_sql} WHERE partner = ? AND start_ms >= ? AND start_ms < ? AND talk_ms > 0
            GROUP BY ALL ORDER BY 2 DESC, 1""",
        [partner, calendar.start_ms(days[0]), calendar.start_ms(days[1] + 1)],
    )
    sentences = [
        f"Voice quality on a scale from 1 (bad) to 5 (excellent): {Decimal(mos_milli) / rated / 1000:.2f} on average "
        f"over {count_calls(rated)}, with {poor:,} rated poor (below {POOR_MILLI / 1000})."
        for _, rated, mos_milli, poor, _, _ in rows
        if rated
    ]
    if len(sentences) > 1:
        sentences.append("These groups of calls were scored by different methods, and cannot be compared.")
    if sentences:
        sentences.append("The mean opinion score (MOS) covers the whole call, not only one carrier's part of it.")
    if modelled := sum(row[4] for row in rows):
        grams = Decimal(sum(row[5] or 0 for row in rows)) / _UG_PER_G
        sentences.append(f"Estimated greenhouse gas emissions: {grams:,.2f} g CO2e for {count_calls(modelled)}.")
    return sentences
