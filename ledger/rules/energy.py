"""Rules on energy and carbon: each figure must follow from the record's quantities and a factor in a fixed table."""

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Final

from ledger.cdr import CallRecord, DeviceClass, Energy, EnergyBoundary, EnergyMethod, StreamDevice
from ledger.models.carbon import MJ_MG_PER_UG
from ledger.models.energy import (
    DEVICE_POWER_MW,
    NETWORK_COEFFICIENTS,
    PUE_MILLI_MAX,
    PUE_MILLI_MIN,
    device_bounds_mj,
)
from ledger.models.rounding import divide_half_up
from ledger.models.tables import INTENSITY_MG_PER_KWH
from ledger.rules.base import RuleContext, RuleModule, Violation
from ledger.rules.figure_formatting import format_milli

_NAME: Final = "energy"
_NO_DEVICE: Final = DeviceClass.NONE
_METERED: Final = EnergyMethod.METERED


def _network_coefficients() -> dict[int, dict[int, tuple[int, int, int]]]:
    """Return the coefficients by method and boundary. Nested, they are looked up without a tuple for each record."""
    coefficients_of: dict[int, dict[int, tuple[int, int, int]]] = {}
    for (method, boundary), coefficients in NETWORK_COEFFICIENTS.items():
        coefficients_of.setdefault(method, {})[boundary] = coefficients
    return coefficients_of


def _intensities(context: RuleContext) -> dict[str, dict[str, int]]:
    """Return the carbon intensities that the chain allows, by table and zone."""
    zones_of: dict[str, dict[str, int]] = {table: {} for table in context.carbon_tables}
    for (table, zone), mg_per_kwh in INTENSITY_MG_PER_KWH.items():
        if table in zones_of:
            zones_of[table][zone] = mg_per_kwh
    return zones_of


class _Rules:
    """The rules with the parameters of one chain."""

    def __init__(self, parameters: Mapping[str, int], context: RuleContext) -> None:
        self.pue_max = parameters["pue_milli_max"]
        self.power_mw_of = dict(DEVICE_POWER_MW)
        self.coefficients_of = _network_coefficients()
        self.zones_of = _intensities(context)

    def check(self, records: Iterable[CallRecord]) -> Violation | None:
        for record in records:
            energy = record.energy
            if energy is None:
                continue
            end_ms = record.end_ms
            answer_ms = record.answer_ms
            talk_ms = end_ms - answer_ms if answer_ms else 0
            device_mj = energy.device_mj
            network_mj = energy.network_mj
            server_mj = energy.server_mj
            pue_milli = energy.pue_milli
            # Written out from ledger.models.energy and .carbon: this runs for every record.
            total_mj = device_mj + network_mj
            if server_mj:
                total_mj += (server_mj * pue_milli + 500) // 1000
            device_class = energy.device_class
            if not total_mj and talk_ms and device_class != _NO_DEVICE:
                return _missing_energy_violation(energy, talk_ms)
            # These are the bounds of ``device_bounds_mj``, compared without a division.
            least_mw, most_mw = self.power_mw_of[device_class]
            device_uj = 1000 * device_mj
            if not least_mw * talk_ms - 1000 < device_uj < most_mw * (end_ms - record.setup_ms) + 1000:
                return _device_violation(record, energy, talk_ms)
            method = energy.method
            if method != _METERED:
                try:
                    per_octet, per_ms, divisor = self.coefficients_of[method][energy.boundary]
                except KeyError:
                    return _boundary_violation(energy)
                expected_mj = per_octet * (record.octets_sent + record.octets_received)
                if per_ms:
                    expected_mj += per_ms * talk_ms
                expected_mj = divide_half_up(expected_mj, divisor)
                if network_mj != expected_mj:
                    return _network_violation(record, energy, talk_ms, expected_mj)
            if not PUE_MILLI_MIN <= pue_milli <= self.pue_max:
                return _pue_violation(energy, self.pue_max)
            intensity = energy.intensity_mg_per_kwh
            try:
                is_intensity = intensity == self.zones_of[energy.intensity_table][energy.grid_zone]
            except KeyError:
                is_intensity = False
            if not is_intensity:
                return _intensity_violation(energy, self.zones_of)
            expected_ug = divide_half_up(total_mj * intensity, MJ_MG_PER_UG)
            if energy.co2_ug != expected_ug:
                return _co2_violation(energy, total_mj, expected_ug)
        return None


def _missing_energy_violation(energy: Energy, talk_ms: int) -> Violation:
    least_mw, _ = DEVICE_POWER_MW[energy.device_class]
    name = _device_name(energy)
    return Violation(
        f"{_NAME}/none",
        "energy.device_mj",
        0,
        "> 0 mJ in total",
        (
            f"The call lasted {talk_ms} ms on a device of class {name}, but used 0 mJ: report the device's "
            f"energy (at least {least_mw} mW for {name}), or set the class to 'none' if the device belongs "
            "to another carrier"
        ),
    )


def _device_violation(record: CallRecord, energy: Energy, talk_ms: int) -> Violation:
    duration_ms = record.end_ms - record.setup_ms
    least_mj, _ = device_bounds_mj(energy.device_class, talk_ms)
    _, most_mj = device_bounds_mj(energy.device_class, duration_ms)
    return Violation(
        f"{_NAME}/device",
        "energy.device_mj",
        energy.device_mj,
        f"{least_mj}..{most_mj} mJ",
        (
            f"The device used {energy.device_mj} mJ, but class {_device_name(energy)} allows {least_mj} to "
            f"{most_mj} mJ for a call of {duration_ms} ms with {talk_ms} ms of talk time: check the "
            "device class, its power and the call's timestamps"
        ),
    )


def _boundary_violation(energy: Energy) -> Violation:
    method = EnergyMethod(energy.method).name.lower()
    known = " or ".join(
        EnergyBoundary(boundary).name.lower() for of, boundary in NETWORK_COEFFICIENTS if of == energy.method
    )
    actual = EnergyBoundary(energy.boundary).name.lower()
    return Violation(
        f"{_NAME}/boundary",
        "energy.boundary",
        actual,
        known,
        (
            f"Table network-1 has no factor for method {method} with boundary {actual}, only with {known}: "
            "check which factor was used"
        ),
    )


def _network_violation(record: CallRecord, energy: Energy, talk_ms: int, expected_mj: int) -> Violation:
    octets = record.octets_sent + record.octets_received
    return Violation(
        f"{_NAME}/network",
        "energy.network_mj",
        energy.network_mj,
        expected_mj,
        (
            f"The network used {energy.network_mj} mJ, but method {EnergyMethod(energy.method).name.lower()} "
            f"with boundary {EnergyBoundary(energy.boundary).name.lower()} gives {expected_mj} mJ for "
            f"{octets} octets and {talk_ms} ms of talk time: check the method, and whether octets or times "
            "were changed afterwards"
        ),
    )


def _pue_violation(energy: Energy, pue_max: int) -> Violation:
    return Violation(
        f"{_NAME}/pue",
        "energy.pue_milli",
        energy.pue_milli,
        f"{PUE_MILLI_MIN}..{pue_max}",
        (
            f"PUE is {format_milli(energy.pue_milli)}, but must be between {format_milli(PUE_MILLI_MIN)} "
            f"and {format_milli(pue_max)}: report total facility power divided by server power, "
            "multiplied by 1000"
        ),
    )


def _table_violation(energy: Energy, tables: Iterable[str]) -> Violation:
    known = " or ".join(sorted(tables))
    return Violation(
        f"{_NAME}/table",
        "energy.intensity_table",
        energy.intensity_table,
        known or "a pinned table",
        f"This chain does not accept carbon intensities from table {energy.intensity_table}, "
        + (f"only from {known}" if known else "because it has no pinned tables")
        + ": check the agent's energy profile",
    )


def _intensity_violation(energy: Energy, zones_of: Mapping[str, Mapping[str, int]]) -> Violation:
    if energy.intensity_table not in zones_of:
        return _table_violation(energy, zones_of)
    expected = zones_of[energy.intensity_table].get(energy.grid_zone)
    if expected is None:
        return Violation(
            f"{_NAME}/zone",
            "energy.grid_zone",
            energy.grid_zone,
            f"a zone listed in table {energy.intensity_table}",
            (
                f"Table {energy.intensity_table} has no grid zone {energy.grid_zone}: use an ISO 3166 code "
                "such as GB or US-CA"
            ),
        )
    return Violation(
        f"{_NAME}/intensity",
        "energy.intensity_mg_per_kwh",
        energy.intensity_mg_per_kwh,
        expected,
        (
            f"The carbon intensity is {energy.intensity_mg_per_kwh} mg/kWh, but table "
            f"{energy.intensity_table} has {expected} mg/kWh for {energy.grid_zone}: check the zone and the "
            "year of the table"
        ),
    )


def _co2_violation(energy: Energy, total_mj: int, expected_ug: int) -> Violation:
    return Violation(
        f"{_NAME}/co2",
        "energy.co2_ug",
        energy.co2_ug,
        expected_ug,
        (
            f"The CO2 is {energy.co2_ug} ug, but {total_mj} mJ (device + network + server x PUE) at "
            f"{energy.intensity_mg_per_kwh} mg/kWh give {expected_ug} ug: check whether a value was changed "
            "afterwards, and that the result was rounded half up"
        ),
    )


def _device_name(energy: Energy) -> str:
    return StreamDevice(energy.device_class).name.lower()


MODULE: Final = RuleModule(
    name=_NAME,
    version=1,
    reads=("setup_ms", "answer_ms", "end_ms", "octets_sent", "octets_received", "energy"),
    tables=("network-1",),
    defaults=MappingProxyType({"pue_milli_max": PUE_MILLI_MAX}),
    rules=MappingProxyType(
        {
            "none": "A call with talk time and an end device (any class except none) must report non-zero energy.",
            "device": (
                "Device energy is at least the class's minimum power times the talk time (rounded down), "
                "and at most its maximum power times the time from setup to end (rounded up). It is 0 "
                "for class none."
            ),
            "boundary": (
                "Table network-1 must have a factor for the method and boundary, unless the method is metered."
            ),
            "network": (
                "Network energy equals the method's factor applied to the octets in both directions and "
                "the talk time. Metered values are accepted as reported."
            ),
            "pue": "PUE is between 1.000 and pue_milli_max / 1000.",
            "table": "The carbon intensity table must be one of the chain's pinned tables, which share a carbon basis.",
            "zone": "The grid zone must be listed in the table.",
            "intensity": "The carbon intensity equals the table's value for the zone.",
            "co2": (
                "CO2 is exactly (device + network + round(server x PUE)) x intensity / 3,600,000, rounded half up."
            ),
        }
    ),
    compile_check=lambda parameters, context: _Rules(parameters, context).check,
    since=1,
)
"""These rules as a module that a chain can use."""
