"""Computes the energy and carbon of calls and streaming sessions, as a carrier has configured it."""

from dataclasses import dataclass
from functools import lru_cache

from ledger.cdr import CO2_UG_MAX, ENERGY_MJ_MAX, DeviceClass, Energy, EnergyBoundary, EnergyMethod
from ledger.errors import ConfigError
from ledger.models import carbon, energy
from ledger.models.tables import NETWORK_FACTORS


@dataclass(frozen=True, slots=True)
class EnergyProfile:
    """A carrier's settings for computing energy and carbon. Raises ConfigError for impossible values."""

    device_class: DeviceClass
    """Class of the end device; NONE if the leg ends at a trunk."""
    device_mw: int
    """Power of the device during a call in milliwatts, within the bounds of its class; 0 for NONE."""
    network_method: EnergyMethod
    boundary: EnergyBoundary
    server_mw: int
    """A call's share of the servers' power in milliwatts, without the data centre's overhead (PUE)."""
    pue_milli: int
    """Power usage effectiveness x 1000, from 1000 to 3000."""
    grid_zone: str
    intensity_table: str

    def __post_init__(self) -> None:
        least_mw, most_mw = energy.DEVICE_POWER_MW.get(self.device_class, (0, -1))
        if not least_mw <= self.device_mw <= most_mw:
            expected = f"{least_mw} to {most_mw} mW for {self.device_class.name}"
            raise ConfigError(
                "power is out of range for the device class",
                where="device_mw",
                expected=expected,
                actual=self.device_mw,
            )
        if (self.network_method, self.boundary) not in NETWORK_FACTORS:
            known = ", ".join(f"{method.name} {boundary.name}" for method, boundary in NETWORK_FACTORS)
            actual = f"{self.network_method.name} {self.boundary.name}"
            raise ConfigError(
                "no network energy factor for this method and boundary", where="boundary", expected=known, actual=actual
            )
        if self.server_mw < 0:
            raise ConfigError("power must not be negative", where="server_mw", actual=self.server_mw)
        if not energy.PUE_MILLI_MIN <= self.pue_milli <= energy.PUE_MILLI_MAX:
            expected = f"{energy.PUE_MILLI_MIN} to {energy.PUE_MILLI_MAX}"
            raise ConfigError("PUE is out of range", where="pue_milli", expected=expected, actual=self.pue_milli)
        if carbon.intensity_mg_per_kwh(self.intensity_table, self.grid_zone) is None:
            where = f"{self.intensity_table} {self.grid_zone}"
            raise ConfigError(
                "no carbon intensity for this zone",
                where="grid_zone",
                expected="a zone listed in the table",
                actual=where,
            )

    def energy_of(
        self,
        duration_ms: int,
        octets: int,
        warnings: list[str],
        *,
        device_mw: int | None = None,
        boundary: EnergyBoundary | None = None,
    ) -> Energy | None:
        """Return energy and CO2 of a call or session; None, with a warning, if they are too large for a record.

        The energy of devices and servers is computed from the duration, that of the network from duration and octets by
        the profile's ``network_method``. octets: payload of both directions. device_mw, boundary: the device's power,
        and the part of the network that is included; None: as in the profile.
        """
        if self.server_mw > energy.SERVER_MW_MAX:
            warnings.append(
                f"energy left out: {self.server_mw} mW is more than a whole server uses; specify the power per call"
            )
            return None
        boundary = self.boundary if boundary is None else boundary
        if not duration_ms and not octets:
            return _energy_of_no_call(self, boundary)
        device_mw = self.device_mw if device_mw is None else device_mw
        return _compute_energy(self, duration_ms, octets, device_mw, boundary, warnings)


def _compute_energy(
    profile: EnergyProfile, duration_ms: int, octets: int, device_mw: int, boundary: EnergyBoundary, warnings: list[str]
) -> Energy | None:
    device_mj = energy.device_energy_mj(device_mw, duration_ms)
    network_mj = energy.network_mj(profile.network_method, boundary, octets, duration_ms)
    server_mj = energy.device_energy_mj(profile.server_mw, duration_ms)
    intensity = carbon.intensity_mg_per_kwh(profile.intensity_table, profile.grid_zone) or 0
    co2_ug = carbon.co2_ug(energy.total_mj(device_mj, network_mj, server_mj, profile.pue_milli), intensity)
    most_mj = max(device_mj, network_mj, server_mj)
    if most_mj > ENERGY_MJ_MAX or co2_ug > CO2_UG_MAX:
        # Only calls of weeks or years reach these limits: their end was never noticed.
        warnings.append(f"energy left out: {most_mj} mJ and {co2_ug} ug of CO2 exceed the limits of a record")
        return None
    return Energy(
        method=profile.network_method,
        boundary=boundary,
        device_class=profile.device_class,
        device_mj=device_mj,
        network_mj=network_mj,
        server_mj=server_mj,
        pue_milli=profile.pue_milli,
        grid_zone=profile.grid_zone,
        intensity_mg_per_kwh=intensity,
        intensity_table=profile.intensity_table,
        co2_ug=co2_ug,
    )


@lru_cache(maxsize=16)
def _energy_of_no_call(profile: EnergyProfile, boundary: EnergyBoundary) -> Energy | None:
    """Return the energy without talk time and media, which is that of most unanswered calls."""
    return _compute_energy(profile, 0, 0, 0, boundary, [])
