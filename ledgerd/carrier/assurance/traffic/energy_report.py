"""The energy of a month, or of several, by customer: the modelled figures, and the metered one allocated by minutes.

Source: docs/reference/energy.md, "The monthly report".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.assurance.traffic.report import EnergyByMethod, Omission
from ledgerd.carrier.assurance.traffic.selection import Selection
from ledgerd.carrier.assurance.traffic.table import TrafficTable
from ledgerd.rating.periods import Days

_MG_WH_PER_G_KWH: Final = 1_000_000
_PARTS: Final = {
    "own_servers_metered": "own_servers_metered_allocated",
    "own_servers": "own_servers_estimated",
    "networks_and_devices": "networks_and_devices_estimated",
    "undivided": "undivided_estimated",
}
"""The fields of ``CustomerEnergy``, and their names in a spreadsheet."""
ESTIMATES: Final = (
    "Only the metered total is a measurement. Each customer's share of it is allocated by minutes. All other energy "
    "is estimated from each call's duration and traffic, and all CO2e from the grid's yearly average. The metered and "
    "the estimated figure for your own servers are alternatives: do not add them."
)


class Footprint(msgspec.Struct, frozen=True):
    """An amount of electricity, and its emissions."""

    energy_wh: float
    co2e_g: float


class CustomerEnergy(msgspec.Struct, frozen=True, kw_only=True):
    """The energy of one customer's calls, or of all. A part is null if no call has it."""

    customer: str
    """Empty for calls that came from no partner, and in the total."""
    answered: int
    seconds: int
    own_servers_metered: Footprint | None
    """The share of the meter reading, by minutes."""
    own_servers: Footprint | None
    """An estimate of the same."""
    networks_and_devices: Footprint | None
    """An estimate."""
    undivided: Footprint | None
    """An estimate of both together, for calls that release 1.3 recorded."""


class MonthEnergy(NamedTuple):
    """The figures of a report."""

    total: CustomerEnergy
    customers: list[CustomerEnergy]
    methods: list[EnergyByMethod]
    left_out: list[Omission]
    sums: list[_Sums]


class _Sums(NamedTuple):
    customer: str
    method: str
    seconds: int
    answered: int
    energy_mj: int
    co2_ug: int
    server_mj: int


def read_month_energy(
    table: TrafficTable, days: Days, metered_wh: int | None, intensity_mg_per_kwh: int
) -> MonthEnergy:
    """Return the energy of some days, the customer with the most minutes first."""
    query = f"""SELECT customer, energy_method, sum(seconds), sum(answered), sum(energy_mj), sum(co2_ug), sum(server_mj)
        FROM {Selection(days, {}).stored_sums_sql(table, ["customer"])} WHERE NOT is_failover
        GROUP BY ALL HAVING sum(answered) > 0 OR sum(energy_mj) > 0 ORDER BY ALL"""
    rows = list(map(_Sums._make, table.fetch_rows(query)))
    by_customer = defaultdict[str, list[_Sums]](list)
    for row in rows:
        by_customer[row.customer].append(row)
    seconds = {customer: sum(row.seconds for row in own) for customer, own in by_customer.items()}
    shares_wh = {} if metered_wh is None else allocate(metered_wh, seconds)

    def metered(wh: int | None) -> Footprint | None:
        return None if wh is None else Footprint(wh, wh * intensity_mg_per_kwh / _MG_WH_PER_G_KWH)

    customers = [_energy_of(name, own, metered(shares_wh.get(name))) for name, own in by_customer.items()]
    left_out = _find_calls_without_energy(rows)
    if metered_wh and not shares_wh:
        left_out.append(Omission("energy", "The metered energy is not allocated, because the month has no minutes."))
    customers.sort(key=lambda each: -each.seconds)
    return MonthEnergy(_energy_of("", rows, metered(metered_wh)), customers, _by_method(rows), left_out, rows)


def add_months(months: Sequence[MonthEnergy]) -> MonthEnergy:
    """Return the energy of several months. Each reading stays allocated by the minutes of its own month."""
    by_customer = defaultdict[str, list[CustomerEnergy]](list)
    for month in months:
        for each in month.customers:
            by_customer[each.customer].append(each)
    customers = [_add_energies(name, own) for name, own in sorted(by_customer.items())]
    customers.sort(key=lambda each: -each.seconds)
    rows = [row for month in months for row in month.sums]
    total = _add_energies("", [month.total for month in months])
    return MonthEnergy(total, customers, _by_method(rows), _find_calls_without_energy(rows), rows)


def _add_energies(customer: str, energies: Sequence[CustomerEnergy]) -> CustomerEnergy:
    def add_part(name: str) -> Footprint | None:
        return _add((part.energy_wh, part.co2e_g) for each in energies if (part := getattr(each, name)) is not None)

    return CustomerEnergy(
        customer=customer,
        answered=sum(each.answered for each in energies),
        seconds=sum(each.seconds for each in energies),
        **{name: add_part(name) for name in _PARTS},
    )


def _find_calls_without_energy(rows: Sequence[_Sums]) -> list[Omission]:
    calls = sum(row.answered for row in rows if not row.method)
    text = f"The estimates exclude {format_count(calls, 'answered call')} recorded without an energy figure."
    return [Omission("energy", text)] if calls else []


def allocate(total: int, weights: Mapping[str, int]) -> dict[str, int]:
    """Divide a total in proportion, so that the shares add up to it; none if all weights are 0."""
    if not (whole := sum(weights.values())):
        return {}
    shares = {name: total * weight // whole for name, weight in weights.items()}
    by_remainder = sorted(weights, key=lambda name: (-(total * weights[name] % whole), name))
    for name in by_remainder[: total - sum(shares.values())]:
        shares[name] += 1
    return shares


def _by_method(rows: Sequence[_Sums]) -> list[EnergyByMethod]:
    methods = []
    for name in sorted({row.method for row in rows} - {""}):
        figures = [(row.answered, row.energy_mj, row.co2_ug, row.server_mj) for row in rows if row.method == name]
        methods.append(EnergyByMethod.of_sums(name, *map(sum, zip(*figures, strict=True))))
    return methods


def _energy_of(customer: str, rows: Sequence[_Sums], metered: Footprint | None) -> CustomerEnergy:
    methods = _by_method(rows)
    divided = [(each, each.server_wh, each.server_co2e_g or 0) for each in methods if each.server_wh is not None]
    return CustomerEnergy(
        customer=customer,
        answered=sum(row.answered for row in rows),
        seconds=sum(row.seconds for row in rows),
        own_servers_metered=metered,
        own_servers=_add((wh, co2e_g) for _, wh, co2e_g in divided),
        networks_and_devices=_add((each.energy_wh - wh, each.co2e_g - co2e_g) for each, wh, co2e_g in divided),
        undivided=_add((each.energy_wh, each.co2e_g) for each in methods if each.server_wh is None),
    )


def _add(parts: Iterable[tuple[float, float]]) -> Footprint | None:
    sums = [round(sum(column), 6) for column in zip(*parts, strict=True)]
    return Footprint(*sums) if sums else None


def energy_table(customers: Sequence[CustomerEnergy], notes: str) -> tuple[list[str], list[list[object]]]:
    """Return the columns of a spreadsheet, and a row for each customer. The first row also has the notes."""
    columns = [f"{name}_{unit}" for name in _PARTS.values() for unit in ("wh", "co2e_g")]
    rows = list[list[object]]()
    for each in customers:
        parts = (getattr(each, name) for name in _PARTS)
        figures = [value for part in parts for value in ((part.energy_wh, part.co2e_g) if part else (None, None))]
        rows.append([each.customer, each.answered, each.seconds, *figures, "" if rows else notes])
    return ["customer", "answered", "seconds", *columns, "notes_on_all_rows"], rows


def months_table(
    months: Mapping[str, MonthEnergy], total: CustomerEnergy, notes: str
) -> tuple[list[str], list[list[object]]]:
    """Return the same with a row for each month and customer, and a last one with the total."""
    # A month without calls has a row too, because it may have a reading.
    labelled = [(month, each) for month, energy in months.items() for each in energy.customers or [energy.total]]
    labelled.append(("total", total))
    columns, rows = energy_table([each for _, each in labelled], notes)
    return ["month", *columns], [[month, *row] for (month, _), row in zip(labelled, rows, strict=True)]
