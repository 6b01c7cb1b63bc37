"""``ledgerctl energy``: shows how the energy of calls is estimated, and compares server locations by carbon emissions.

Source: docs/reference/energy.md.
"""

from collections.abc import Sequence
from typing import Annotated, Final, NamedTuple

import typer

from ledger.cdr import Conference, ConferenceTopology, DeviceClass
from ledger.errors import ConfigError
from ledger.models.carbon import carbon_basis_of
from ledger.models.tables import BASES, INTENSITY_MG_PER_KWH
from ledgerd.cli.common.command_groups import command_group
from ledgerd.cli.common.options import Json, warn_unused_options
from ledgerd.cli.common.output import print_json, print_line, print_rows
from ledgerd.cli.ctl.site_energy import country, metered, report
from ledgerd.governance.levels.energy_sources import BASIS_SCOPES
from ledgerd.records.energy.carbon_routing import (
    CODEC_DEFAULT,
    DURATION_S_MAX,
    SERVER_MW_MAX,
    TypicalCall,
    dispatcher_list,
    parse_pop,
    payload_octets,
    rank_pops,
)
from ledgerd.records.energy.energy_defaults import DEVICES, PHONE_FEATURES, phone_power_mw
from ledgerd.records.energy.energy_of_conferences import conference_energy

energy_app = command_group("Set your country, report your energy, and compare locations by carbon emissions.")
for _command in (country, report, metered):
    energy_app.command()(_command)


class _Unit(NamedTuple):
    """A unit of energy or carbon, for display."""

    name: str
    size: int
    decimals: int

    def format_value(self, value: int) -> str:
        """Return a value as text in this unit. value: in the smallest unit, mJ or ug."""
        return f"{value / self.size:.{self.decimals}f}"


_ENERGY_UNITS: Final = (_Unit("MJ", 10**9, 3), _Unit("kJ", 10**6, 3), _Unit("J", 1000, 1), _Unit("mJ", 1, 0))
_CARBON_UNITS: Final = (
    _Unit("kg CO2e", 10**9, 3),
    _Unit("g CO2e", 10**6, 3),
    _Unit("mg CO2e", 1000, 3),
    _Unit("ug CO2e", 1, 0),
)

Basis = Annotated[str, typer.Option("--basis", help="Carbon basis of the chain: lifecycle or direct.")]


@energy_app.command()
def defaults(as_json: Json = False) -> None:
    """Show the default power consumption of each device class."""
    rows = [
        {
            "device_class": device_class.name.lower(),
            "device_mw": default.power_mw,
            "network_method": default.network_method.name.lower(),
            "boundary": default.boundary.name.lower(),
            "year": default.year,
            "source": default.source,
        }
        for device_class, default in DEVICES.items()
    ]
    print_rows(rows, as_json=as_json)


@energy_app.command()
def phone(
    feature: Annotated[
        list[str] | None, typer.Option("--feature", help="A feature, such as gigabit; may be repeated.")
    ] = None,
    conference: Annotated[bool, typer.Option("--conference", help="Use the allowance for a conference phone.")] = False,
    as_json: Json = False,
) -> None:
    """Show the ENERGY STAR power allowance for a phone with these features. Without --feature, list all features.

    Example: ledgerctl energy phone --feature gigabit --feature proxy
    """
    device_class = DeviceClass.CONFERENCE if conference else DeviceClass.PHONE
    base = {"feature": "-", "mW": DEVICES[device_class].power_mw, "for": "base allowance"}
    names = list(PHONE_FEATURES) if feature is None else feature
    total_mw = phone_power_mw(device_class, feature or [])
    rows = [base] + [{"feature": name, "mW": PHONE_FEATURES[name][0], "for": PHONE_FEATURES[name][1]} for name in names]
    if feature is not None:
        rows.append({"feature": "-", "mW": total_mw, "for": "total"})
    print_rows(rows, as_json=as_json)


@energy_app.command()
def zones(basis: Basis = "lifecycle", as_json: Json = False) -> None:
    """Show the grid zones with their carbon intensity, cleanest first."""
    _check_basis(basis)
    rows = [
        {"zone": zone, "mg_per_kwh": intensity, "table": table_id, "basis": basis}
        for (table_id, zone), intensity in sorted(INTENSITY_MG_PER_KWH.items(), key=lambda item: (item[1], item[0]))
        if carbon_basis_of(table_id) == basis
    ]
    print_rows(rows, as_json=as_json)


@energy_app.command()
def pops(
    pop: Annotated[list[str], typer.Option("--pop", help="NAME=ZONE[,PUE[,SIP-URI]]; repeat for each location.")],
    server_mw: Annotated[
        int, typer.Option(help="Server power per call in milliwatts: total power divided by concurrent calls.")
    ],
    duration: Annotated[int, typer.Option("--duration", help="Call duration in seconds.")] = 180,
    codec: Annotated[str, typer.Option(help="RTP name of the codec.")] = CODEC_DEFAULT,
    basis: Basis = "lifecycle",
    dispatcher: Annotated[
        int, typer.Option(help="Print a Kamailio dispatcher.list with this set ID.", show_default=False)
    ] = -1,
    as_json: Json = False,
) -> None:
    """Compare server locations by carbon emissions per call.

    Example: ledgerctl energy pops --pop london=GB,1.3 --pop oslo=NO,1.1 --server-mw 45
    """
    _check_basis(basis)
    if dispatcher >= 0:
        warn_unused_options("a dispatcher.list has a fixed format", {"--json": as_json})
    ranked = rank_pops([parse_pop(text) for text in pop], TypicalCall(server_mw, duration, codec), basis)
    if dispatcher >= 0:
        typer.echo(dispatcher_list(ranked, dispatcher), nl=False)
    elif as_json:
        print_json([one._asdict() for one in ranked])
    else:
        joules = _choose_unit([one.energy_mj for one in ranked], _ENERGY_UNITS)
        grams = _choose_unit([one.co2_ug for one in ranked], _CARBON_UNITS)
        rows = [
            {
                "place": one.name,
                "zone": one.grid_zone,
                "PUE": f"{one.pue_milli / 1000:.3g}",
                "mg/kWh": one.intensity_mg_per_kwh,
                "table": one.table_id,
                joules.name: joules.format_value(one.energy_mj),
                grams.name: grams.format_value(one.co2_ug),
            }
            for one in ranked
        ]
        print_rows(rows)
        print_line(f"carbon basis: {basis}, {BASIS_SCOPES[basis]}")


@energy_app.command()
def conference(
    participants: Annotated[int, typer.Option(min=2, max=65_535, help="Number of participants.")],
    duration: Annotated[
        int, typer.Option("--duration", min=1, max=DURATION_S_MAX, help="Conference duration in seconds.")
    ] = 3_600,
    codec: Annotated[str, typer.Option(help="RTP name of the codec.")] = CODEC_DEFAULT,
    kbps: Annotated[
        int, typer.Option(min=0, max=1_000_000, help="Bit rate of each stream in kbit/s. [default: the codec's]")
    ] = 0,
    mcu_mw: Annotated[
        int,
        typer.Option(min=0, max=SERVER_MW_MAX, help="Power that a mixing server uses per participant, in milliwatts."),
    ] = 0,
    sfu_mw: Annotated[
        int,
        typer.Option(
            min=0, max=SERVER_MW_MAX, help="Power that a forwarding server uses per participant, in milliwatts."
        ),
    ] = 0,
    as_json: Json = False,
) -> None:
    """Compare the energy of a conference by topology: mesh, MCU and SFU.

    Example: ledgerctl energy conference --participants 6 --kbps 1500
    """
    octets = kbps * 125 * duration if kbps else payload_octets(codec, duration) // 2
    power_mw = {ConferenceTopology.MESH: 0, ConferenceTopology.MCU: mcu_mw, ConferenceTopology.SFU: sfu_mw}
    found = [
        conference_energy(
            Conference(topology, participants), stream_octets=octets, duration_s=duration, server_mw=server_mw
        )
        for topology, server_mw in power_mw.items()
    ]
    if as_json:
        print_json([{**one._asdict(), "topology": one.topology.name.lower()} for one in found])
        return
    unit = _choose_unit([one.network_mj for one in found], _ENERGY_UNITS)
    rows = [
        {
            "topology": one.topology.name.lower(),
            "streams sent": one.sent,
            "received": one.received,
            f"network, {unit.name}": unit.format_value(one.network_mj),
            # No figure was given, which is not the same as 0.
            f"servers, {unit.name}": unit.format_value(one.server_mj) if one.server_mj else None,
        }
        for one in found
    ]
    print_rows(rows)


def _choose_unit(values: Sequence[int], units: Sequence[_Unit]) -> _Unit:
    """Return the largest unit in which every value of a column is at least 1; if there is none, the smallest unit."""
    return next((unit for unit in units if min(values) >= unit.size), units[-1])


def _check_basis(basis: str) -> None:
    if basis not in BASES:
        raise ConfigError("unknown carbon basis", where="--basis", expected=" or ".join(BASES), actual=basis)
