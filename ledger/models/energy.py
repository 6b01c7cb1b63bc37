"""Computes the energy of a call in millijoules, with integers.

``total = device + network + round(server x PUE)``. Published figures for the network differ by more than a
thousandfold for the same minute, because they answer different questions. So the method is part of every
record:

- ``average_kwh_gb``: the energy of whole networks divided by their traffic. Good for sums over a year;
  far too much for a voice call, which sends little for a long time.
- ``power_marginal``: how much more a running network uses for additional traffic.
- ``power_attributed``: the same, plus the constant power of the line during the call.
- ``metered``: somebody measured it.

The boundary says which parts of the network are included: the core, the access network, the customer's router, or a
mobile network (``ledger.cdr.EnergyBoundary``). Not every method has a figure for every boundary
(``tables/network_factors.csv``).
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from ledger.cdr import DeviceClass, EnergyBoundary, EnergyMethod, StreamDevice
from ledger.models.rounding import divide_half_up
from ledger.models.tables import NETWORK_FACTORS, NetworkFactor

MJ_PER_MWH: Final = 3_600
"""1 mWh (milliwatt-hour) is 3.6 J."""

OCTETS_PER_GB: Final = 1_000_000_000

PUE_MILLI_MIN: Final = 1_000
PUE_MILLI_MAX: Final = 3_000
"""Greatest PUE x 1000. PUE is power usage effectiveness: what a data centre draws for each watt that its servers
draw."""

DEVICE_POWER_MW: Final[Mapping[int, tuple[int, int]]] = MappingProxyType(
    {
        DeviceClass.NONE: (0, 0),
        DeviceClass.PHONE: (500, 10_000),
        DeviceClass.SMARTPHONE: (500, 3_000),
        DeviceClass.LAPTOP: (50_000, 100_000),
        DeviceClass.DESKTOP: (100_000, 450_000),
        DeviceClass.CONFERENCE: (500, 12_950),
        StreamDevice.TELEVISION: (17_000, 1_200_000),
        StreamDevice.TABLET: (5_000, 10_000),
    }
)
"""Least and most power in milliwatts of each class of end device, also of those of streams; NONE on trunk legs.

Computers, smartphones, tablets and televisions: Boavizta's archetypes. Telephones: from idle up to what they draw with
display and ports in use; a conference telephone at most what IEEE 802.3af gives a powered device.
"""


def device_energy_mj(power_mw: int, duration_ms: int) -> int:
    """Return the energy in millijoules of a device with ``power_mw`` milliwatts over ``duration_ms`` milliseconds."""
    return divide_half_up(power_mw * duration_ms, 1000)


def device_bounds_mj(device_class: int, duration_ms: int) -> tuple[int, int]:
    """Return the least and the most energy in millijoules that a class of device uses in ``duration_ms``.

    The least is rounded down and the most up, so that a correct value is between them however it was rounded.
    Raises KeyError for a class that is not in ``DEVICE_POWER_MW``.
    """
    least_mw, most_mw = DEVICE_POWER_MW[device_class]
    return least_mw * duration_ms // 1000, -(-most_mw * duration_ms // 1000)


def network_coefficients(factor: NetworkFactor) -> tuple[int, int, int]:
    """Return ``(per_octet, per_ms, divisor)``: energy in mJ is (per_octet x octets + per_ms x ms) / divisor.

    All methods have this form, so that rules need not distinguish them.
    """
    if factor.mwh_per_gb:
        return factor.mwh_per_gb * MJ_PER_MWH, 0, OCTETS_PER_GB
    # nJ/bit x 8 x octets are nanojoules; milliwatts x milliseconds are microjoules.
    return 8 * factor.nj_per_bit, 1000 * factor.base_mw, 1_000_000


NETWORK_COEFFICIENTS: Final[Mapping[tuple[EnergyMethod, EnergyBoundary], tuple[int, int, int]]] = MappingProxyType(
    {key: network_coefficients(factor) for key, factor in NETWORK_FACTORS.items()}
)
"""The result of ``network_coefficients`` for each method and boundary that has a factor."""


def network_mj(method: EnergyMethod, boundary: EnergyBoundary, octets: int, duration_ms: int) -> int:
    """Return the energy of the network in millijoules, by the method and boundary that a record names.

    octets: both directions together. duration_ms: talk time, 0 for a call that was not answered.
    Raises KeyError where the tables have no such method and boundary (``metered`` never has).
    """
    per_octet, per_ms, divisor = NETWORK_COEFFICIENTS[method, boundary]
    return (per_octet * octets + per_ms * duration_ms + (divisor >> 1)) // divisor


SERVER_MW_MAX: Final = 2_300_000
"""Most power that one server can draw through its usual inlet, IEC 60320 C14: 10 A at 230 V."""

_LINE_MW: Final = {
    boundary: max(factor.base_mw for (_, of), factor in NETWORK_FACTORS.items() if of == boundary)
    for boundary in EnergyBoundary
}
METERED_MAX: Final[Mapping[int, tuple[int, int]]] = MappingProxyType(
    {
        boundary: (
            # No method has an idle power for CORE_ACCESS, so that of CORE_ACCESS_CPE, which includes it, is used.
            _LINE_MW[EnergyBoundary.CORE_ACCESS_CPE if boundary is EnergyBoundary.CORE_ACCESS else boundary],
            max(
                # 1 mWh is 3.6 J, and a GB 10^9 octets.
                max(8 * factor.nj_per_bit, factor.mwh_per_gb * 36 // 10)
                for (_, of), factor in NETWORK_FACTORS.items()
                if of == boundary
            ),
        )
        for boundary in EnergyBoundary
    }
)
"""The greatest published figures for each boundary: milliwatts of a line, and nanojoules of an octet."""


def metered_mj_max(boundary: int, octets: int, duration_ms: int) -> int:
    """Return the most network energy in millijoules that a measured value may have.

    This is twice the greatest published figure, because published figures are averages and some equipment uses more.
    boundary: an ``EnergyBoundary``, the parts of the network that the value includes. octets: both directions together.
    duration_ms: >= 0.
    """
    line_mw, nj_per_octet = METERED_MAX[boundary]
    return 2 * (1000 * line_mw * duration_ms + nj_per_octet * octets) // 1_000_000


def total_mj(device_mj: int, network_mj: int, server_mj: int, pue_milli: int) -> int:
    """Return the total energy of a call in millijoules: devices + network + servers x PUE.

    device_mj, network_mj, server_mj: >= 0. pue_milli: 1000 x PUE, 1000 to 3000.
    """
    return device_mj + network_mj + (server_mj * pue_milli + 500) // 1000
