"""Finds the point of presence that carries a call with the least carbon, and writes a dispatcher list for Kamailio.

Only integers. Carbon intensities are from the included tables, and never downloaded.

Source: docs/reference/energy.md, "Where to carry a call".
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from ledger.cdr import EnergyBoundary, EnergyMethod
from ledger.errors import ConfigError
from ledger.models import carbon, energy
from ledger.models.carbon import PointOfPresence
from ledger.models.tables import CODECS
from ledgerd.records.energy.energy_defaults import (
    PUE_MILLI_DEFAULT,
    TABLES_BY_BASIS,
    carbon_table_of,
    find_intensity_table,
    zone_or_country,
)

POPS_MAX: Final = 1_000
DURATION_S_MAX: Final = 86_400
SERVER_MW_MAX: Final = 100_000_000
CALL_DURATION_S: Final = 180
"""Mean duration of a call, with which telephone networks are planned."""
CODEC_DEFAULT: Final = "PCMA"

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}", re.ASCII)
_PUE: Final = re.compile(r"([123])(?:\.([0-9]{1,3}))?", re.ASCII)
_URI: Final = re.compile(r"sips?:[A-Za-z0-9._~;:=\[\]-]{1,200}", re.ASCII)


@dataclass(frozen=True, slots=True)
class TypicalCall:
    """The call for which points of presence are compared. Raises ConfigError for impossible values."""

    server_mw: int
    """A call's share of the servers' power in milliwatts, without the data centre's overhead (PUE)."""
    duration_s: int = CALL_DURATION_S
    codec: str = CODEC_DEFAULT
    """Name of a codec with packets of constant size. Its packets of 20 ms are used if it has any."""

    def __post_init__(self) -> None:
        for name, value, most in (
            ("server_mw", self.server_mw, SERVER_MW_MAX),
            ("duration_s", self.duration_s, DURATION_S_MAX),
        ):
            if not 0 < value <= most:
                raise ConfigError("value out of range", where=name, expected=f"1 to {most}", actual=value)
        _ = self.octets

    @property
    def octets(self) -> int:
        """Return the RTP payload of both directions, in octets."""
        return payload_octets(self.codec, self.duration_s)


def payload_octets(codec: str, duration_s: int) -> int:
    """Return the RTP payload of both directions of a call, in octets.

    Raises ConfigError for a codec without a constant rate.
    """
    named = [row for row in CODECS.values() if row.name.lower() == codec.lower()]
    rows = [row for row in named if row.packet_us and row.payload_octets]
    if not rows:
        known = sorted({row.name for row in CODECS.values() if row.packet_us and row.payload_octets})
        raise ConfigError(
            "a constant-bitrate codec is required", where="codec", expected=", ".join(known), actual=codec
        )
    row = min(rows, key=lambda row: (row.packet_us != 20_000, row.row))
    return 2 * row.payload_octets * (duration_s * 1_000_000 // row.packet_us)


def network_co2_per_call_ug(grid_zone: str, carbon_basis: str) -> int | None:
    """Return the CO2 of a typical call's network traffic in a grid zone, in micrograms; None if no table has the zone.

    Servers are not included, because the usage of another carrier's servers is unknown. A region without a carbon
    intensity of its own, such as ``DE-BY``, gets that of its country.
    """
    zone = zone_or_country(grid_zone, carbon_basis)
    table_id = find_intensity_table(zone, carbon_basis)
    intensity = None if table_id is None else carbon.intensity_mg_per_kwh(table_id, zone)
    if intensity is None:
        return None
    octets = payload_octets(CODEC_DEFAULT, CALL_DURATION_S)
    used_mj = energy.network_mj(EnergyMethod.POWER_MARGINAL, EnergyBoundary.CORE, octets, CALL_DURATION_S * 1000)
    return carbon.co2_ug(used_mj, intensity)


class RankedPop(NamedTuple):
    """A point of presence with the energy and carbon of a call there."""

    rank: int
    """Rank, where 0 is the best."""
    name: str
    grid_zone: str
    pue_milli: int
    uri: str
    """The SIP URI to which the dispatcher sends calls; empty if none is configured."""
    table_id: str
    intensity_mg_per_kwh: int
    energy_mj: int
    co2_ug: int


@dataclass(frozen=True, slots=True)
class Pop:
    """A point of presence that could carry calls."""

    name: str
    grid_zone: str
    pue_milli: int = PUE_MILLI_DEFAULT
    uri: str = ""


def parse_pop(text: str) -> Pop:
    """Return the point of presence in ``NAME=ZONE[,PUE[,SIP-URI]]``: ``london=GB,1.3,sip:198.51.100.7:5060``.

    Raises ConfigError.
    """
    name, equals, rest = text.partition("=")
    zone, _, rest = rest.partition(",")
    pue, _, uri = rest.partition(",")
    found = _PUE.fullmatch(pue)
    pue_milli = int(found[1]) * 1000 + int((found[2] or "").ljust(3, "0")) if found else PUE_MILLI_DEFAULT
    problem = (
        not equals
        or not _NAME.fullmatch(name)
        or (pue and not found)
        or not energy.PUE_MILLI_MIN <= pue_milli <= energy.PUE_MILLI_MAX
        or (uri and not _URI.fullmatch(uri))
    )
    if problem:
        expected = "NAME=ZONE[,PUE[,SIP-URI]] with a PUE of 1.0 to 3.0, e.g. london=GB,1.3,sip:198.51.100.7:5060"
        raise ConfigError("invalid point of presence", where="pop", expected=expected, actual=text)
    return Pop(name, zone, pue_milli, uri)


def rank_pops(pops: Sequence[Pop], call: TypicalCall, carbon_basis: str) -> list[RankedPop]:
    """Return ``pops`` sorted by the carbon of ``call``, least first. End devices are not included.

    carbon_basis: ``lifecycle`` or ``direct``. Raises ConfigError for a zone without a table, a repeated name, an empty
    list, or more than POPS_MAX points of presence.
    """
    if not 1 <= len(pops) <= POPS_MAX:
        raise ConfigError(
            "wrong number of points of presence", where="pop", expected=f"1 to {POPS_MAX}", actual=len(pops)
        )
    by_name = {pop.name: pop for pop in pops}
    if len(by_name) != len(pops):
        raise ConfigError("each point of presence must have a unique name", where="pop")
    tables = {pop.name: carbon_table_of(pop.grid_zone, carbon_basis) for pop in pops}
    network_mj = energy.network_mj(
        EnergyMethod.POWER_MARGINAL, EnergyBoundary.CORE, call.octets, call.duration_s * 1000
    )
    server_mj = energy.device_energy_mj(call.server_mw, call.duration_s * 1000)
    places = [PointOfPresence(pop.name, pop.grid_zone, pop.pue_milli) for pop in pops]
    ranked = carbon.rank_by_carbon(places, TABLES_BY_BASIS[carbon_basis], network_mj=network_mj, server_mj=server_mj)
    return [
        RankedPop(
            rank=rank,
            name=place.name,
            grid_zone=place.grid_zone,
            pue_milli=place.pue_milli,
            uri=by_name[place.name].uri,
            table_id=tables[place.name],
            intensity_mg_per_kwh=carbon.intensity_mg_per_kwh(tables[place.name], place.grid_zone) or 0,
            energy_mj=energy.total_mj(0, network_mj, server_mj, place.pue_milli),
            co2_ug=co2_ug,
        )
        for rank, (co2_ug, place) in enumerate(ranked)
    ]


def dispatcher_list(ranked: Sequence[RankedPop], set_id: int) -> str:
    """Return Kamailio's ``dispatcher.list``: the point of presence with the least carbon has the highest priority.

    Use it with ``ds_select_dst(SET, "8")``, which selects by priority. Raises ConfigError if a point of presence has no
    SIP URI.
    """
    basis = carbon.carbon_basis_of(ranked[0].table_id)
    lines = [f"# setid destination flags priority attrs; least carbon ({basis}) first, {len(ranked)} places"]
    for pop in ranked:
        if not pop.uri:
            raise ConfigError("a SIP URI is required", where=f"pop {pop.name}", expected="NAME=ZONE,PUE,SIP-URI")
        attributes = f"pop={pop.name};zone={pop.grid_zone};co2_ug={pop.co2_ug}"
        lines.append(f"{set_id} {pop.uri} 0 {len(ranked) - pop.rank} {attributes}")
    return "\n".join(lines) + "\n"
