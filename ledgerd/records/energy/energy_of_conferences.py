"""Calculates the energy of a conference by its topology: mesh, MCU or SFU.

Source: docs/reference/energy.md, "Conferences".
"""

from typing import NamedTuple

from ledger.cdr import Conference, ConferenceTopology, EnergyBoundary, EnergyMethod
from ledger.models import energy
from ledger.models.media_limits import count_streams_in
from ledgerd.records.energy.energy_defaults import PUE_MILLI_DEFAULT


class ConferenceEnergy(NamedTuple):
    """The energy of a whole conference.

    End devices are not included, because they use the same energy in every topology.
    """

    topology: ConferenceTopology
    sent: int
    """The number of streams that each participant sends."""
    received: int
    network_mj: int
    server_mj: int
    """The energy of the conference server in millijoules, with the default PUE."""


def conference_energy(
    conference: Conference, *, stream_octets: int, duration_s: int, server_mw: int
) -> ConferenceEnergy:
    """Return the energy of a conference in which everybody sends all the time.

    stream_octets: payload of one stream. server_mw: the server's power for each participant; ignored for a mesh.
    """
    sent, received = count_streams_in(conference)
    octets = (sent + received) * stream_octets
    # The same method and boundary as in the record of each participant.
    own_mj = energy.network_mj(EnergyMethod.POWER_MARGINAL, EnergyBoundary.CORE_ACCESS_CPE, octets, duration_s * 1000)
    has_server = conference.topology is not ConferenceTopology.MESH
    server_mj = energy.device_energy_mj(server_mw, duration_s * 1000) if has_server else 0
    return ConferenceEnergy(
        conference.topology,
        sent,
        received,
        conference.participants * own_mj,
        conference.participants * energy.total_mj(0, 0, server_mj, PUE_MILLI_DEFAULT),
    )
