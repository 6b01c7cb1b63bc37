"""Adds up, for each reason, how much the balance by our records differs from the balance by the partner's.

Source: docs/operate/settlement-service.md, "In the browser".
"""

from collections.abc import Sequence
from decimal import Decimal
from itertools import groupby
from typing import Any, Final

import msgspec

from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.sums.account_calls import HAS_CLOCK_OFFSET, period_sql
from ledgerd.carrier.billing.sums.billing_totals import CHARGES_SQL, Balance, make_balances
from ledgerd.rating.currencies import iso_places
from ledgerd.rating.money import round_to_total, to_call_units
from ledgerd.rating.periods import Days
from ledgerd.rating.schedule.rates import INCOMING

REASON_SQL: Final = f"""CASE WHEN outcome = 'differs' THEN why WHEN outcome <> 'matched' THEN outcome
    WHEN price_ours IS NOT DISTINCT FROM price_theirs THEN ''
    WHEN {HAS_CLOCK_OFFSET} OR seconds_ours = seconds_theirs THEN 'clock' ELSE 'tolerated' END"""
"""SQL of the reason why a call differs. ``tolerated``: the terms allow the difference, but the prices are not equal.
``clock``: the calls match, but have different prices at the times of the two records."""
GAIN_SQL: Final = f"CASE direction WHEN '{INCOMING}' THEN -worth ELSE worth END"
"""SQL of how much more is owed to us for a call by our record than by the partner's."""


class ReasonTotal(msgspec.Struct, frozen=True):
    """The part of the difference between two balances that is attributed to one reason."""

    reason: str
    calls: int
    unpriced: int
    """Number of calls counted as zero because the price of a record is not known yet."""
    amount: str
    """The amount owed to you according to your records, minus the amount according to the partner's."""


class PeriodBalance(msgspec.Struct, frozen=True):
    """The balance for a period according to each carrier's records, and the reasons for the difference."""

    partner: str
    currency: str
    """Empty for calls without a price."""
    ours: Balance
    theirs: Balance
    difference: str
    """``owed_to_us`` in your records minus that in the partner's records. Equals the sum of the reasons."""
    reasons: list[ReasonTotal]


def read_balances_by_partner(tables: DatabaseReader, days: Days, partner: str = "") -> list[PeriodBalance]:
    """Return the balances of a period by partner and currency. partner: empty for all."""
    unpriced = " OR ".join(f"(seconds_{side} > 0 AND price_{side} IS NULL)" for side in ("ours", "theirs"))
    rows = tables.fetch_rows(
        f"""SELECT partner, coalesce(currency, '') AS money, {REASON_SQL} AS reason, count(*),
                count(*) FILTER (outcome <> 'duplicate' AND ({unpriced})), {CHARGES_SQL}
            FROM book.call_row WHERE {period_sql(tables, partner, days)}
            GROUP BY partner, money, reason ORDER BY partner, money, reason""",
        [],
    )
    return [_make_period_balance(*key, list(found)) for key, found in groupby(rows, key=lambda row: (row[0], row[1]))]


def _make_period_balance(partner: str, currency: str, rows: Sequence[Sequence[Any]]) -> PeriodBalance:
    """Return the balance with one partner in one currency, by our records and by theirs, and why they differ.

    rows: the totals of the calls with each reason for a difference.
    """
    sums = [[to_call_units(amount) for amount in row[5:]] for row in rows]
    ours, theirs = make_balances(currency, [sum(column) for column in zip(*sums, strict=True)])
    difference = str(Decimal(ours.owed_to_us) - Decimal(theirs.owed_to_us))
    parts = round_to_total(
        [we - they - (we2 - they2) for we, they, we2, they2 in sums], difference, iso_places(currency)
    )
    reasons = [
        ReasonTotal(reason, calls, unpriced, amount)
        for (_, _, reason, calls, unpriced, *_), amount in zip(rows, parts, strict=True)
        if reason
    ]
    return PeriodBalance(partner, currency, ours, theirs, difference, reasons)
