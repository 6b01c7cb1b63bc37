"""Calculates what two carriers owe each other in a period, from the database of ``ledger-settle run``.

The total of each direction is rounded half up to two decimals; the balance is their difference.
"""

from collections import defaultdict
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

import msgspec

from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.sums.account_calls import NAME_SQL, billable_sql, is_answered_sql
from ledgerd.rating.currencies import iso_places
from ledgerd.rating.money import format_total, round_to_total, to_call_units
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING


class CarrierTotals(msgspec.Struct, frozen=True):
    """The totals of calls by one carrier's records."""

    calls: int
    seconds: int
    units: int
    """Price of all calls in 10^-4 of the currency."""
    unpriced: int
    """Number of calls without a price."""


class DestinationLine(msgspec.Struct, frozen=True):
    """Totals of the answered calls to one destination."""

    direction: str
    """Empty for calls that only the partner recorded: their destination is unknown."""
    destination: str
    currency: str
    """Empty if no call has a price."""
    ours: CarrierTotals
    theirs: CarrierTotals


class Balance(msgspec.Struct, frozen=True):
    """The balance in one currency, according to one carrier's records."""

    currency: str
    we_charge: str
    they_charge: str
    owed_to_us: str
    """Negative if you owe the amount."""


def read_destination_lines(
    tables: DatabaseReader, partner: str, first_day: int, last_day: int
) -> list[DestinationLine]:
    """Return the totals by destination for a period. first_day, last_day: days since 1970."""
    sums = ", ".join(
        f"""count(*) FILTER ({is_answered_sql(side)}),
            coalesce(sum(seconds_{side}), 0), coalesce(sum(price_{side}), 0),
            count(*) FILTER (seconds_{side} > 0 AND price_{side} IS NULL)"""
        for side in ("ours", "theirs")
    )
    found = tables.fetch_rows(
        f"""SELECT coalesce(direction, '') AS way, {NAME_SQL} AS name,
                coalesce(currency, '') AS money, {sums}
            FROM book.call_row WHERE {billable_sql(tables, partner, (first_day, last_day))}
            GROUP BY way, name, money ORDER BY way DESC, name, money""",
        {"partner": partner},
    )
    return [DestinationLine(row[0], row[1], row[2], _make_totals(row[3:7]), _make_totals(row[7:])) for row in found]


def balances_by_currency(lines: Sequence[DestinationLine], side: str) -> list[Balance]:
    """Return the balance in each currency by the records of one carrier, ``ours`` or ``theirs``."""
    found = []
    for currency in sorted({line.currency for line in lines} - {""}):
        units = (
            sum(getattr(line, side).units for line in lines if (line.direction, line.currency) == (way, currency))
            for way in (INCOMING, OUTGOING)
        )
        found.append(make_balance(currency, *units))
    return found


def line_amounts(lines: Sequence[DestinationLine], side: str) -> list[str]:
    """Return the rounded amount of each line by the records of one carrier, ``ours`` or ``theirs``.

    The amounts of each direction and currency add up to its rounded total.
    """
    found = [""] * len(lines)
    for group in {(line.direction, line.currency) for line in lines}:
        places = [place for place, line in enumerate(lines) if (line.direction, line.currency) == group]
        units = [getattr(lines[place], side).units for place in places]
        decimals = iso_places(group[1])
        parts = [(lines[place].destination, amount) for place, amount in zip(places, units, strict=True)]
        amounts = round_by_destination(parts, format_total(sum(units), decimals))
        for place, amount in zip(places, amounts, strict=True):
            found[place] = amount
    return found


def round_by_destination(parts: Sequence[tuple[str, int]], total: str) -> list[str]:
    """Round the parts of a total so that they add up to it. Pages and documents all use this rule.

    The total is divided among the destinations first, and each destination's amount then among its parts. So a
    destination has the same amount whether or not it is listed by product and rate.

    Args:
        parts: each a destination, and an amount in 10^-4 of the currency.
        total: their rounded sum, whose decimals the results have.
    """
    decimals = len(total.partition(".")[2])
    indexes = defaultdict[str, list[int]](list)
    for index, (destination, _) in enumerate(parts):
        indexes[destination].append(index)
    groups = [indexes[destination] for destination in sorted(indexes)]
    units = [[parts[index][1] for index in group] for group in groups]
    subtotals = round_to_total(list(map(sum, units)), total, decimals)
    amounts = dict[int, str]()
    for group, exact, subtotal in zip(groups, units, subtotals, strict=True):
        amounts.update(zip(group, round_to_total(exact, subtotal, decimals), strict=True))
    return [amounts[index] for index in range(len(parts))]


CHARGES_SQL: Final = ", ".join(
    f"coalesce(sum(price_{side}) FILTER (direction = '{way}'), 0)"
    for side in ("ours", "theirs")
    for way in (INCOMING, OUTGOING)
)
"""SQL of four sums: what we charge and what the partner charges, by our records, and then both by the partner's."""


def make_balances(currency: str, charges: Sequence[int]) -> tuple[Balance, Balance]:
    """Return the balances by our records and by the partner's.

    charges: the four sums of ``CHARGES_SQL``, in 10^-4 of the currency.
    """
    return make_balance(currency, *charges[:2]), make_balance(currency, *charges[2:])


def make_balance(currency: str, incoming: int, outgoing: int) -> Balance:
    """Return the balance of two carriers. incoming, outgoing: total prices in 10^-4 of the currency."""
    we, they = (Decimal(format_total(units, iso_places(currency))) for units in (incoming, outgoing))
    return Balance(currency, str(we), str(they), str(we - they))


def _make_totals(row: Sequence[Any]) -> CarrierTotals:
    calls, seconds, amount, unpriced = row
    return CarrierTotals(calls, int(seconds), to_call_units(amount), unpriced)
