"""The energy of a month, or of several, by group: the modelled figures, and the metered one.

A carrier's groups are its customers, from the sums of its traffic. A node's are grid zones, from its records table.

Source: docs/reference/energy.md, "The monthly report".
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from ledgerd.base.runtime.count_format import format_count
from ledgerd.governance.levels.meter_readings import MeterReading

MJ_PER_WH: Final = 3_600_000
UG_PER_G: Final = 1_000_000
_MG_WH_PER_G_KWH: Final = 1_000_000
_PARTS: Final = {
    "own_servers_metered": "own_servers_metered_allocated",
    "own_servers": "own_servers_estimated",
    "networks_and_devices": "networks_and_devices_estimated",
    "undivided": "undivided_estimated",
}
"""The fields of ``EnergySums``, and their names in a spreadsheet."""


class Footprint(msgspec.Struct, frozen=True):
    """An amount of electricity, and its emissions."""

    energy_wh: float
    co2e_g: float


class EnergyByMethod(msgspec.Struct, frozen=True):
    """The estimated energy of the calls for which it was calculated in one way."""

    method: str
    boundary: str
    grid_zone: str
    intensity_table: str
    answered: int
    energy_wh: float
    co2e_g: float
    device_class: str
    """The assumed end device; empty for calls that release 1.3 recorded."""
    server_wh: float | None
    """With ``server_co2e_g``, the part of the carrier's own servers; null for calls that release 1.3 recorded."""
    server_co2e_g: float | None

    @classmethod
    def of_sums(cls, name: str, answered: int, energy_mj: int, co2_ug: int, server_mj: int) -> EnergyByMethod:
        """Return the energy of some calls. name: as in ``LegFacts.energy_method``."""
        method, boundary, zone, intensities, *device = name.split(",")
        # All parts of a call have the same grid.
        server_co2_ug = round(co2_ug * server_mj / energy_mj) if energy_mj else 0
        return cls(
            method=method,
            boundary=boundary,
            grid_zone=zone,
            intensity_table=intensities,
            answered=answered,
            energy_wh=round(energy_mj / MJ_PER_WH, 6),
            co2e_g=co2_ug / UG_PER_G,
            device_class=device[0] if device else "",
            server_wh=round(server_mj / MJ_PER_WH, 6) if device else None,
            server_co2e_g=server_co2_ug / UG_PER_G if device else None,
        )

    def describe(self) -> str:
        """Return these figures and their method as a sentence."""
        method = ", ".join(
            filter(None, (self.method, self.boundary, self.grid_zone, self.intensity_table, self.device_class))
        )
        servers = "" if self.server_wh is None else f", of which own servers {self.server_wh} Wh"
        return f"Energy: {self.energy_wh} Wh by {method}, estimated{servers}."


class EnergySums(msgspec.Struct, frozen=True, kw_only=True):
    """The energy of some calls. A part is null if no call has it."""

    answered: int
    seconds: int
    own_servers_metered: Footprint | None
    """The meter reading, or the share of it."""
    own_servers: Footprint | None
    """An estimate of the same."""
    networks_and_devices: Footprint | None
    """An estimate."""
    undivided: Footprint | None
    """An estimate of both together, for calls that release 1.3 recorded."""


class MonthTotal(msgspec.Struct, frozen=True):
    """One month of a member's report."""

    month: str
    reading: MeterReading | None
    total: EnergySums


class GroupSums(NamedTuple):
    """The calls of one group whose energy was calculated in one way. ``method``: empty for those without energy."""

    group: str
    method: str
    seconds: int
    answered: int
    energy_mj: int
    co2_ug: int
    server_mj: int


class MonthEnergy(NamedTuple):
    """The figures of a report. The group with the most minutes is first."""

    total: EnergySums
    groups: dict[str, EnergySums]
    methods: list[EnergyByMethod]
    left_out: list[str]
    sums: list[GroupSums]


def month_energy(rows: list[GroupSums], reading: MeterReading | None, *, is_by_zone: bool = False) -> MonthEnergy:
    """Return the energy of a month. Its reading is allocated by minutes, or else belongs to the zone that it names."""
    by_group = defaultdict[str, list[GroupSums]](list)
    for row in rows:
        by_group[row.group].append(row)
    shares_wh: dict[str, int] = {}
    if reading is not None and is_by_zone:
        shares_wh = {reading.grid_zone: reading.wh}
    elif reading is not None:
        shares_wh = allocate(reading.wh, {name: sum(row.seconds for row in own) for name, own in by_group.items()})

    def metered(wh: int | None) -> Footprint | None:
        if wh is None or reading is None:
            return None
        return Footprint(wh, wh * reading.intensity_mg_per_kwh / _MG_WH_PER_G_KWH)

    groups = {name: _energy_of(by_group[name], metered(shares_wh.get(name))) for name in [*by_group, *shares_wh]}
    left_out = _find_calls_without_energy(rows)
    if reading is not None and reading.wh and not shares_wh:
        left_out.append("The metered energy is not allocated, because the month has no minutes.")
    total = _energy_of(rows, metered(None if reading is None else reading.wh))
    return MonthEnergy(total, _by_minutes(groups), _by_method(rows), left_out, rows)


def add_months(months: Sequence[MonthEnergy]) -> MonthEnergy:
    """Return the energy of several months. Each reading stays allocated by the minutes of its own month."""
    names = sorted({name for month in months for name in month.groups})
    groups = {name: _add_energies([month.groups[name] for month in months if name in month.groups]) for name in names}
    rows = [row for month in months for row in month.sums]
    total = _add_energies([month.total for month in months])
    return MonthEnergy(total, _by_minutes(groups), _by_method(rows), _find_calls_without_energy(rows), rows)


def describe_meter_gaps(without_reading: Sequence[str], unallocated: Sequence[str] = ()) -> list[str]:
    """Return sentences on the months that have no reading, and on those with one but without minutes."""
    gaps = (
        ("The metered total excludes these months, which have no reading", without_reading),
        ("The readings of these months are in the total, but are not allocated for lack of minutes", unallocated),
    )
    return [f"{text}: {', '.join(months)}." for text, months in gaps if months]


def _by_minutes(groups: Mapping[str, EnergySums]) -> dict[str, EnergySums]:
    return dict(sorted(groups.items(), key=lambda group: -group[1].seconds))


def _add_energies(energies: Sequence[EnergySums]) -> EnergySums:
    def add_part(name: str) -> Footprint | None:
        return _add((part.energy_wh, part.co2e_g) for each in energies if (part := getattr(each, name)) is not None)

    return EnergySums(
        answered=sum(each.answered for each in energies),
        seconds=sum(each.seconds for each in energies),
        **{name: add_part(name) for name in _PARTS},
    )


def _find_calls_without_energy(rows: Sequence[GroupSums]) -> list[str]:
    calls = sum(row.answered for row in rows if not row.method)
    text = f"The estimates exclude {format_count(calls, 'answered call')} recorded without an energy figure."
    return [text] if calls else []


def allocate(total: int, weights: Mapping[str, int]) -> dict[str, int]:
    """Divide a total in proportion, so that the shares add up to it; none if all weights are 0."""
    if not (whole := sum(weights.values())):
        return {}
    shares = {name: total * weight // whole for name, weight in weights.items()}
    by_remainder = sorted(weights, key=lambda name: (-(total * weights[name] % whole), name))
    for name in by_remainder[: total - sum(shares.values())]:
        shares[name] += 1
    return shares


def _by_method(rows: Sequence[GroupSums]) -> list[EnergyByMethod]:
    methods = []
    for name in sorted({row.method for row in rows} - {""}):
        figures = [(row.answered, row.energy_mj, row.co2_ug, row.server_mj) for row in rows if row.method == name]
        methods.append(EnergyByMethod.of_sums(name, *map(sum, zip(*figures, strict=True))))
    return methods


def _energy_of(rows: Sequence[GroupSums], metered: Footprint | None) -> EnergySums:
    methods = _by_method(rows)
    divided = [(each, each.server_wh, each.server_co2e_g or 0) for each in methods if each.server_wh is not None]
    return EnergySums(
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


def energy_table(
    title: str, groups: Iterable[tuple[str, EnergySums]], notes: str
) -> tuple[list[str], list[list[object]]]:
    """Return the columns of a spreadsheet, and a row for each group. The first row also has the notes."""
    columns = [f"{name}_{unit}" for name in _PARTS.values() for unit in ("wh", "co2e_g")]
    rows = list[list[object]]()
    for group, sums in groups:
        parts = (getattr(sums, name) for name in _PARTS)
        figures = [value for part in parts for value in ((part.energy_wh, part.co2e_g) if part else (None, None))]
        rows.append([group, sums.answered, sums.seconds, *figures, "" if rows else notes])
    return [title, "answered", "seconds", *columns, "notes_on_all_rows"], rows


def months_table(
    title: str, months: Mapping[str, MonthEnergy], total: EnergySums, notes: str
) -> tuple[list[str], list[list[object]]]:
    """Return the same with a row for each month and group, and a last one with the total."""
    # A month without calls has a row too, because it may have a reading.
    labelled = [
        (month, group) for month, energy in months.items() for group in (energy.groups or {"": energy.total}).items()
    ]
    labelled.append(("total", ("", total)))
    columns, rows = energy_table(title, [group for _, group in labelled], notes)
    return ["month", *columns], [[month, *row] for (month, _), row in zip(labelled, rows, strict=True)]
