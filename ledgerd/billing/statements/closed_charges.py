"""Sums the calls of a closed period by product, destination and rate, from the files that were stored when it closed.

Source: docs/settle/own-statements.md, "The PDF".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import NamedTuple

from ledgerd.audit.statements import files
from ledgerd.billing.accounts.views import StatementReview
from ledgerd.billing.journal.own_journal import OwnJournal
from ledgerd.billing.statements.closed_files import open_closed_table, read_closed_rates
from ledgerd.rating.money import round_to_total, to_call_units
from ledgerd.tables.workbooks import unescape_formula


class ChargeKey(NamedTuple):
    """What the calls of a row have in common."""

    charged_by: str
    currency: str
    product: str
    destination: str
    rate: str
    """For a minute; empty if the calls have none, or release 1.2.0 closed the period."""


class Charge(NamedTuple):
    """The amounts of one carrier in one currency add up to its line for the period's calls."""

    key: ChargeKey
    calls: int
    seconds: int
    amount: str


@dataclass(slots=True)
class _Sums:
    calls: int = 0
    seconds: int = 0
    units: int = 0


def read_closed_charges(journal: OwnJournal | None, review: StatementReview) -> list[Charge] | None:
    """Return the charges in order; None unless the statement has closed a period of an own account.

    Raises StoreError.
    """
    if journal is None or review.state != "agreed":
        return None
    rows = files.read_rows(open_closed_table(journal, "calls", review.digest))
    sums = _sum_rows((row for row in rows if row["period"] == review.period), read_closed_rates(journal, review.digest))
    charges = list[Charge]()
    for line in review.lines:
        if line.causes == ["calls"]:
            keys = sorted(key for key in sums if (key.charged_by, key.currency) == (line.charged_by, line.currency))
            places = len(line.amount.partition(".")[2])
            amounts = round_to_total([sums[key].units for key in keys], line.amount, places)
            charges += [
                Charge(key, sums[key].calls, sums[key].seconds, amount)
                for key, amount in zip(keys, amounts, strict=True)
            ]
    return charges


def _sum_rows(rows: Iterable[files.Row], rates: Mapping[str, files.Row]) -> dict[ChargeKey, _Sums]:
    by_rate = defaultdict[tuple[str, str, str, str], _Sums](_Sums)
    for row in rows:
        # Release 1.2.0 did not store the rates.
        sums = by_rate[row["charged_by"], row["currency"], row["destination"], row.get("rate_ids", "")]
        sums.calls += row["kind"] != files.ADJUSTMENT
        sums.seconds += int(row["seconds"])
        sums.units += to_call_units(Decimal(row["price"] or 0))
    by_key = defaultdict[ChargeKey, _Sums](_Sums)
    for (charged_by, currency, destination, rate_ids), part in by_rate.items():
        # Several rates have the same price for these calls.
        rate = next(_rates_in(rate_ids, rates), defaultdict(str))
        product, name = map(unescape_formula, (rate["product"], destination or rate["prefix"]))
        sums = by_key[ChargeKey(charged_by, currency, product, name, rate["rate"])]
        sums.calls += part.calls
        sums.seconds += part.seconds
        sums.units += part.units
    return by_key


def _rates_in(rate_ids: str, rates: Mapping[str, files.Row]) -> Iterator[files.Row]:
    return (rates[rate_id] for rate_id in rate_ids.split())
