"""Default power and network figures for energy calculations, by device class and grid zone.

Each figure has a year and a source; docs/reference/energy.md lists them. All can be replaced by measured values. No
published figure applies to other operators' servers, so ``SITE_ASSUMPTIONS`` has a round one.
"""

from collections.abc import Container, Mapping, Sequence
from typing import Final, NamedTuple

from ledger.cdr import DeviceClass, EnergyBoundary, EnergyMethod
from ledger.errors import ConfigError
from ledger.models import carbon
from ledger.models.tables import INTENSITY_MG_PER_KWH, NETWORK_FACTORS
from ledgerd.records.energy.energy_profile import EnergyProfile

_BOAVIZTA: Final = "Boavizta API 2.5.0, archetype of user terminals: average"
_ENERGY_STAR: Final = "ENERGY STAR telephony 3.0: base allowance, partial-on"
_FIXED: Final = (EnergyMethod.POWER_MARGINAL, EnergyBoundary.CORE_ACCESS_CPE)
_MOBILE: Final = (EnergyMethod.POWER_MARGINAL, EnergyBoundary.MOBILE)

SERVER_MW_DEFAULT: Final = 0
"""A call's share of the servers' power in milliwatts: 0, because it is unknown until the operator measures it."""

PUE_MILLI_DEFAULT: Final = 2_000
"""Power usage effectiveness of a standard data centre, as The Green Grid classifies them. It applies only to servers.
"""

SITE_ASSUMPTIONS: Final[Mapping[str, str | int]] = {
    "device_class": "smartphone",
    "network_method": "power_attributed",
    "boundary": "core",
    "server_mw": 100,
    "pue_milli": PUE_MILLI_DEFAULT,
}
"""The table ``[energy]`` of a carrier that has only named its country. Each part depends on the duration, so calls
without packet counters have it too. The servers' share is that of a 200 W machine with 2,000 calls."""
SITE_BASIS: Final = "lifecycle"
"""The carbon basis of a carrier's own chain."""
_METHOD_NAMES: Final = {
    EnergyMethod.AVERAGE_KWH_GB: "average energy per gigabyte",
    EnergyMethod.POWER_MARGINAL: "additional power that a call causes",
    EnergyMethod.POWER_ATTRIBUTED: "a share of the total power",
    EnergyMethod.METERED: "metered",
}
_BOUNDARY_NAMES: Final = {
    EnergyBoundary.CORE: "in the core network",
    EnergyBoundary.CORE_ACCESS: "in the core and access networks",
    EnergyBoundary.CORE_ACCESS_CPE: "in the core and access networks and the customer's router",
    EnergyBoundary.MOBILE: "in a mobile network",
}


class DeviceDefault(NamedTuple):
    """Default figures of one class of end device."""

    power_mw: int
    """Power during a call."""
    network_method: EnergyMethod
    boundary: EnergyBoundary
    year: int
    source: str


DEVICES: Final[Mapping[DeviceClass, DeviceDefault]] = {
    DeviceClass.NONE: DeviceDefault(0, EnergyMethod.POWER_MARGINAL, EnergyBoundary.CORE, 2020, "a trunk has no device"),
    DeviceClass.PHONE: DeviceDefault(2_000, *_FIXED, 2014, f"{_ENERGY_STAR}, VoIP telephone"),
    DeviceClass.SMARTPHONE: DeviceDefault(1_000, *_MOBILE, 2025, f"{_BOAVIZTA}, smartphone"),
    DeviceClass.LAPTOP: DeviceDefault(75_000, *_FIXED, 2025, f"{_BOAVIZTA}, professional laptop"),
    DeviceClass.DESKTOP: DeviceDefault(175_000, *_FIXED, 2025, f"{_BOAVIZTA}, professional desktop"),
    DeviceClass.CONFERENCE: DeviceDefault(2_500, *_FIXED, 2014, f"{_ENERGY_STAR}, conference telephone"),
}
"""Default figures by device class. The factors of the network are those of table ``network-1`` (Malmodin 2020)."""

PHONE_CLASSES: Final = (DeviceClass.PHONE, DeviceClass.CONFERENCE)
PHONE_FEATURES: Final[Mapping[str, tuple[int, str]]] = {
    "gigabit": (1_000, "a Gigabit Ethernet port"),
    "handset": (300, "an additional handset; repeat for each one"),
    "proxy": (300, "a network proxy, which answers for the phone while it sleeps"),
    "proxy-wake": (500, "a network proxy that can also wake the phone; replaces proxy"),
}
"""Additional power that ENERGY STAR telephony 3.0 allows for features: milliwatts, and a description."""


def phone_power_mw(device_class: DeviceClass, features: Sequence[str]) -> int:
    """Return the milliwatts that ENERGY STAR allows a telephone with these features. Raises ConfigError."""
    if device_class not in PHONE_CLASSES:
        expected = " or ".join(each.name.lower() for each in PHONE_CLASSES)
        actual = device_class.name.lower()
        raise ConfigError("features apply only to telephones", where="device_class", expected=expected, actual=actual)
    for feature in features:
        if feature not in PHONE_FEATURES:
            expected = ", ".join(PHONE_FEATURES)
            raise ConfigError("unknown feature", where="device_features", expected=expected, actual=feature)
        if feature != "handset" and features.count(feature) > 1:
            raise ConfigError("duplicate feature", where="device_features", actual=feature)
    if {"proxy", "proxy-wake"} <= set(features):
        raise ConfigError("proxy and proxy-wake are mutually exclusive", where="device_features")
    return DEVICES[device_class].power_mw + sum(PHONE_FEATURES[feature][0] for feature in features)


TABLES_BY_BASIS: Final[Mapping[str, tuple[str, ...]]] = {
    "lifecycle": ("ember-2026", "ember-us-2026"),
    "direct": ("egrid-2023", "desnz-2025"),
}
"""Tables of carbon intensity by a chain's carbon basis. The first table that has a zone is used."""


def find_intensity_table(grid_zone: str, carbon_basis: str, pinned: Container[str] | None = None) -> str | None:
    """Return the id of the newest table with the carbon intensity of ``grid_zone``; None if there is none.

    pinned: the tables that a chain allows; None: all.
    """
    tables = [each for each in TABLES_BY_BASIS.get(carbon_basis, ()) if pinned is None or each in pinned]
    return next((each for each in tables if carbon.intensity_mg_per_kwh(each, grid_zone) is not None), None)


def site_zones() -> list[str]:
    """Return the countries and states whose carbon intensity is known."""
    return sorted({zone for table, zone in INTENSITY_MG_PER_KWH if table in TABLES_BY_BASIS[SITE_BASIS]})


def describe_assumptions(profile: EnergyProfile) -> list[str]:
    """Return a sentence on each input of a call's energy and CO2e."""
    factor = NETWORK_FACTORS[profile.network_method, profile.boundary]
    network = [
        f"{factor.base_mw / 1000:g} W per call" if factor.base_mw else "",
        f"{factor.nj_per_bit / 1000:g} W per Mbit/s" if factor.nj_per_bit else "",
        f"{factor.mwh_per_gb / 1000:g} Wh per GB" if factor.mwh_per_gb else "",
    ]
    method = f"{_METHOD_NAMES[profile.network_method]} {_BOUNDARY_NAMES[profile.boundary]}"
    is_assumed = profile.server_mw == SITE_ASSUMPTIONS["server_mw"]
    basis = " The default of 0.1 W is an assumption, not a measured or published figure." if is_assumed else ""
    device = (
        f"one {profile.device_class.name.lower()} at {profile.device_mw / 1000:g} W" if profile.device_mw else "none"
    )
    grams = (carbon.intensity_mg_per_kwh(profile.intensity_table, profile.grid_zone) or 0) / 1000
    return [
        f"Own servers: {profile.server_mw / 1000:g} W per call, with a PUE of {profile.pue_milli / 1000:g}.{basis}",
        f"Network: {' plus '.join(filter(None, network))} ({method}).",
        f"Device: {device}.",
        f"Grid, for all three: {profile.grid_zone}, {grams:.0f} g CO2e per kWh ({profile.intensity_table}).",
    ]


def zone_or_country(grid_zone: str, carbon_basis: str, pinned: Container[str] | None = None) -> str:
    """Return ``grid_zone``, or its country if the tables of ``carbon_basis`` only have a value for the country."""
    country = grid_zone.partition("-")[0]
    has_own = find_intensity_table(grid_zone, carbon_basis, pinned) is not None
    return grid_zone if has_own or find_intensity_table(country, carbon_basis, pinned) is None else country


def carbon_table_of(grid_zone: str, carbon_basis: str, pinned: Container[str] | None = None) -> str:
    """Return the id of the preferred table with a carbon intensity for ``grid_zone``. Raises ConfigError if none has.

    pinned: the tables that the chain allows; None: all.
    """
    table_id = find_intensity_table(grid_zone, carbon_basis, pinned)
    if table_id is not None:
        return table_id
    raise ConfigError(
        "no carbon intensity for this zone",
        where="grid_zone",
        expected=f"a zone in a {carbon_basis} table: {', '.join(TABLES_BY_BASIS.get(carbon_basis, ())) or 'none'}",
        actual=grid_zone,
        hint="See ledgerctl energy zones",
    )
