"""Computes the carbon footprint of a call in micrograms of CO2 equivalent, with integers.

The carbon intensity of a grid is either over the life cycle of its power plants (``lifecycle``) or only what they emit
(``direct``). A chain uses one of the two and accepts no tables of the other, since their figures cannot be added.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from ledger.models.energy import total_mj
from ledger.models.rounding import divide_half_up
from ledger.models.tables import INTENSITY_MG_PER_KWH, TABLES

MJ_MG_PER_UG: Final = 3_600_000
"""Divisor for millijoules x mg/kWh that gives micrograms, since 1 kWh is 3.6e9 mJ and 1 mg is 1000 ug."""


class PointOfPresence(NamedTuple):
    """A site through which a call could be routed, with its electricity supply."""

    name: str
    grid_zone: str
    pue_milli: int


def co2_ug(energy_mj: int, intensity_mg_per_kwh: int) -> int:
    """Return the CO2 equivalent of an energy in micrograms: 1,080,000 mJ at 384,400 mg/kWh are 115,320 ug."""
    return divide_half_up(energy_mj * intensity_mg_per_kwh, MJ_MG_PER_UG)


def intensity_mg_per_kwh(table_id: str, grid_zone: str) -> int | None:
    """Return the carbon intensity of a grid zone in mg/kWh from the table ``table_id``; None if it lacks the zone."""
    return INTENSITY_MG_PER_KWH.get((table_id, grid_zone))


def carbon_basis_of(table_id: str) -> str | None:
    """Return the basis of a carbon table, ``lifecycle`` or ``direct``; None if it is unknown or not about carbon."""
    table = TABLES.get(table_id)
    return table.basis if table is not None and table.basis != "none" else None


def rank_by_carbon(
    places: Iterable[PointOfPresence], table_ids: Sequence[str], *, network_mj: int, server_mj: int
) -> list[tuple[int, PointOfPresence]]:
    """Rank the sites that could carry a call by its CO2, least first; return ``(co2_ug, place)`` for each.

    table_ids: tables of one carbon basis; the first that has a place's zone gives its intensity.
    network_mj, server_mj: energy of the call, >= 0; the server's part is multiplied by the place's PUE. The energy of
    end devices is left out, because it is the same for every place. Places whose zone is in no table are left out too:
    unknown is not zero. Places with equal figures are in alphabetical order.
    """
    ranked = []
    for place in places:
        known = (intensity_mg_per_kwh(table_id, place.grid_zone) for table_id in table_ids)
        intensity = next((found for found in known if found is not None), None)
        if intensity is not None:
            energy_mj = total_mj(0, network_mj, server_mj, place.pue_milli)
            ranked.append((co2_ug(energy_mj, intensity), place))
    return sorted(ranked)
