"""Sums the rows of a statement's table of calls, for its PDF and for its table of destinations.

Source: docs/settle/own-statements.md, "The PDF".
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from decimal import Decimal
from functools import cache
from typing import NamedTuple

import msgspec

from ledgerd.audit.statements import files
from ledgerd.base.tables.workbooks import unescape_formula
from ledgerd.rating.money import format_price, to_call_units
from ledgerd.rating.schedule.billed_duration import Durations, billed_seconds


class ChargeKey(NamedTuple):
    """What the calls of a row have in common."""

    charged_by: str
    currency: str
    product: str
    destination: str
    rate: str
    """For a minute; empty if the calls have none, or the closing stored no rates."""


@dataclass(slots=True)
class ChargeSums:
    """The exact totals of a row."""

    calls: int = 0
    seconds: int = 0
    units: int = 0
    added_seconds: int = 0
    """The billed seconds less the actual ones. Stored totals may lack this."""

    def add(self, calls: int, seconds: int, units: int, added_seconds: int = 0) -> None:
        """Add some calls. units: their price in 10^-4 of the currency."""
        self.calls += calls
        self.seconds += seconds
        self.units += units
        self.added_seconds += added_seconds


class RowGroup(NamedTuple):
    """The cells that some rows of the table of calls have in common."""

    period: str
    charged_by: str
    currency: str
    destination: str
    rate_ids: str
    is_call: bool
    """False for an adjustment."""


class StatementTotals(msgspec.Struct, frozen=True):
    """What a closing stores, so that no document has to read the calls again."""

    charges: list[tuple[ChargeKey, ChargeSums]]
    """Of the statement's own period."""
    destinations: list[list[str]]
    """The rows of ``destinations.csv``."""


def make_totals(groups: Mapping[RowGroup, ChargeSums], rates: Mapping[str, files.Row], period: str) -> StatementTotals:
    """Return the totals of the statement for a period. rates: by ID."""
    charges = defaultdict[ChargeKey, ChargeSums](ChargeSums)
    destinations = defaultdict[tuple[str, str, str], ChargeSums](ChargeSums)
    for group, sums in groups.items():
        destination = group.destination if group.is_call else "(adjustments)"
        destinations[group.charged_by, group.currency, destination].add(sums.calls, sums.seconds, sums.units)
        if group.period == period:
            rate = _first_rate(group.rate_ids, rates)
            product = unescape_formula(rate.get("product", ""))
            name = unescape_formula(group.destination or rate.get("prefix", ""))
            key = ChargeKey(group.charged_by, group.currency, product, name, rate.get("rate", ""))
            charges[key].add(sums.calls, sums.seconds, sums.units, sums.added_seconds)
    rows = [
        [*names, str(sums.calls), str(sums.seconds), format_price(sums.units)] for names, sums in destinations.items()
    ]
    return StatementTotals(sorted(charges.items()), sorted(rows))


def sum_rows(rows: Iterable[files.Row], rates: Mapping[str, files.Row]) -> dict[RowGroup, ChargeSums]:
    """Return the sums of a stored table of calls. rates: by ID."""

    @cache
    def find_durations(rate_ids: str) -> Durations | None:
        return durations_of(_first_rate(rate_ids, rates))

    sums = defaultdict[RowGroup, ChargeSums](ChargeSums)
    for row in rows:
        # The closing stored no rates.
        rate_ids = row.get("rate_ids", "")
        is_call = row["kind"] != files.ADJUSTMENT
        group = RowGroup(row["period"], row["charged_by"], row["currency"], row["destination"], rate_ids, is_call)
        seconds = int(row["seconds"])
        units = to_call_units(Decimal(row["price"] or 0))
        sums[group].add(is_call, seconds, units, added_seconds(find_durations(rate_ids), seconds))
    return sums


def _first_rate(rate_ids: str, rates: Mapping[str, files.Row]) -> files.Row:
    """Return one of the rates that give a call the same price; an empty row if it has none."""
    return next((rates[rate_id] for rate_id in rate_ids.split()), {})


def durations_of(rate: files.Row) -> Durations | None:
    """Return the durations in a row of the table of rates; None for an empty row."""
    return Durations._make(int(rate[name]) for name in Durations._fields) if rate else None


def added_seconds(durations: Durations | None, seconds: int) -> int:
    """Return the seconds that a rate bills for a call, less its duration. durations: None if the rate is unknown."""
    return 0 if durations is None else billed_seconds(durations, seconds) - seconds
