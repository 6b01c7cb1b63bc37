"""Reads the table ``[energy]`` of the configuration, which says how the energy of calls is calculated.

Source: docs/reference/configuration.md, "Energy".
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import Annotated, Any

import msgspec

from ledger.cdr import DeviceClass, EnergyBoundary, EnergyMethod
from ledger.errors import ConfigError
from ledger.genesis import RuleSetPin
from ledger.models.carbon import intensity_mg_per_kwh
from ledger.texts import Setting
from ledgerd.records.energy.energy_defaults import (
    DEVICES,
    PUE_MILLI_DEFAULT,
    SERVER_MW_DEFAULT,
    SITE_ASSUMPTIONS,
    SITE_BASIS,
    carbon_table_of,
    phone_power_mw,
    site_zones,
    zone_or_country,
)
from ledgerd.records.energy.energy_profile import EnergyProfile
from ledgerd.setup.config.option_values import convert_table, parse_list

Quantity = Annotated[int, msgspec.Meta(ge=0)]


class EnergyTable(msgspec.Struct, frozen=True):
    """The section ``[energy]`` as written. None stands for a default that depends on the device class or the chain."""

    device_class: str
    grid_zone: str
    device_mw: Quantity | None = None
    device_features: str | list[str] | None = None
    network_method: str | None = None
    boundary: str | None = None
    server_mw: Quantity = SERVER_MW_DEFAULT
    pue_milli: Quantity = PUE_MILLI_DEFAULT
    intensity_table: str | None = None


def _parse_name[E: IntEnum](kind: type[E], name: str, *, where: str) -> E:
    """Return the member of an enumeration by its name in lower case. Raises ConfigError."""
    members = {member.name.lower(): member for member in kind}
    if name not in members:
        raise ConfigError("unknown value", where=where, expected=", ".join(members), actual=name)
    return members[name]


def energy_in_country(table: Mapping[str, Any], country: str, *, where: str | Setting) -> dict[str, Any]:
    """Return a section ``[energy]`` for a country; an empty one gets the default assumptions. Raises ConfigError."""
    zone = country.strip().upper()
    if zone not in site_zones():
        expected = "an ISO code such as GB or DE, or a US state such as US-CA"
        raise ConfigError("no carbon intensity for this country", where=where, expected=expected, actual=country[:40])
    energy = {**(table or SITE_ASSUMPTIONS), "grid_zone": zone}
    if intensity_mg_per_kwh(str(energy.get("intensity_table")), zone) is None:
        energy.pop("intensity_table", None)
    parse_energy_profile(energy, carbon_basis=SITE_BASIS)
    return energy


def parse_energy_profile(
    table: Mapping[str, Any], *, carbon_basis: str, rules: RuleSetPin | None = None
) -> EnergyProfile | None:
    """Return how to calculate the energy of calls, from the section ``[energy]``; None if the section is empty.

    table: the options in that section. carbon_basis: parameter of the chain that decides on the default table of carbon
    intensities. rules: the chain's rules. If their tables lack the grid zone but have its country, the profile uses the
    country. Raises ConfigError naming the field.
    """
    if not table:
        return None
    given = convert_table(table, EnergyTable, where="energy")
    device_class = _parse_name(DeviceClass, given.device_class, where="energy.device_class")
    default = DEVICES[device_class]
    device_mw = default.power_mw
    method = default.network_method
    boundary = default.boundary
    if given.device_features is not None:
        where = "energy.device_features"
        if given.device_mw is not None:
            raise ConfigError("device_mw and device_features are mutually exclusive", where=where)
        device_mw = phone_power_mw(device_class, parse_list(given.device_features, where=where))
    if given.network_method is not None:
        method = _parse_name(EnergyMethod, given.network_method, where="energy.network_method")
    if given.boundary is not None:
        boundary = _parse_name(EnergyBoundary, given.boundary, where="energy.boundary")
    zone = given.grid_zone
    intensity_table = given.intensity_table
    if intensity_table is None:
        pinned = None if rules is None else [pin.table_id for pin in rules.tables]
        zone = zone_or_country(zone, carbon_basis, pinned)
        intensity_table = carbon_table_of(zone, carbon_basis, pinned)
    return EnergyProfile(
        device_class=device_class,
        device_mw=device_mw if given.device_mw is None else given.device_mw,
        network_method=method,
        boundary=boundary,
        server_mw=given.server_mw,
        pue_milli=given.pue_milli,
        grid_zone=zone,
        intensity_table=intensity_table,
    )
