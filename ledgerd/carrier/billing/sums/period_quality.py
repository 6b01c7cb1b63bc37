"""Sums the voice quality and the emissions of a partner's calls in a period, for its statement."""

from decimal import Decimal
from typing import Final

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.call_quality import POOR_MILLI
from ledgerd.carrier.billing.postings.lines import count_calls
from ledgerd.carrier.billing.sums.account_calls import read_calendar
from ledgerd.rating.periods import Days

_UG_PER_G: Final = 10**6
# Only a call's first record has its energy. That is not the customer's if the customer was added or corrected later.
_CO2_OF_OTHER_SIDES: Final = f"""WITH lacking AS (
        SELECT transit_key FROM {{legs}} WHERE partner = $1 AND start_ms >= $2 AND start_ms < $3 AND talk_ms > 0
            AND direction = 'incoming' AND facts.co2_ug IS NULL
    )
    SELECT count(*), coalesce(sum(co2_ug), 0) FROM lacking JOIN (
        SELECT transit_key, min(facts.co2_ug) AS co2_ug FROM {{legs}}
        WHERE facts.co2_ug IS NOT NULL AND start_ms BETWEEN $2 - {2 * DAY_MS} AND $3 + {2 * DAY_MS}
            AND transit_key IN (FROM lacking) GROUP BY ALL
    ) USING (transit_key)"""


def describe_period_quality(tables: DatabaseReader, partner: str, days: Days) -> list[str]:
    """Return sentences on each MOS scale, and on CO2e. Calls that were dropped since do not count."""
    calendar = read_calendar(tables, partner)
    from_ms = calendar.start_ms(days[0])
    until_ms = calendar.start_ms(days[1] + 1)
    rows = tables.fetch_rows(
        f"""SELECT facts.mos_scale, count(facts.mos_milli), sum(facts.mos_milli),
                count(*) FILTER (facts.mos_milli < {POOR_MILLI}), count(facts.co2_ug), sum(facts.co2_ug)
            FROM {tables.legs_sql} WHERE partner = ? AND start_ms >= ? AND start_ms < ? AND talk_ms > 0
            GROUP BY ALL ORDER BY 2 DESC, 1""",
        [partner, from_ms, until_ms],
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
    query = _CO2_OF_OTHER_SIDES.format(legs=tables.legs_sql)
    ((other_calls, other_ug),) = tables.fetch_rows(query, [partner, from_ms, until_ms])
    if modelled := other_calls + sum(row[4] for row in rows):
        grams = Decimal(other_ug + sum(row[5] or 0 for row in rows)) / _UG_PER_G
        sentences.append(f"Estimated greenhouse gas emissions: {grams:,.2f} g CO2e for {count_calls(modelled)}.")
    return sentences
