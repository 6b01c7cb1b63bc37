"""Creates the directories of a carrier and its partners, using only modules that release 1.1.0 has too."""

from pathlib import Path
from typing import Final

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.creation import create_carrier
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings, ChainKeys, ChainSettings
from ledgerd.carrier.mediation.trunks.trunks_file import write_trunks
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.setup.founding import Founder, make_genesis
from ledgerd.setup.free_ports import HOST, free_ports

HUB: Final = "hub"
"""The name of the carrier, and of its directory."""


def make_carriers(folder: Path, partners: int) -> list[Carrier]:
    """Return the hub and its partners, each of which has a chain with it."""
    names = [HUB, *(f"partner-{number}" for number in range(partners))]
    addresses = iter(f"{HOST}:{port}" for port in free_ports(3 * len(names)))
    carriers = []
    for name, listen, api, agent in zip(names, addresses, addresses, addresses, strict=True):
        settings = CarrierSettings(name=name, endpoint=f"wss://{listen}", listen=listen, api=api, agent_listen=agent)
        carriers.append(create_carrier(folder / name, settings))
    hub = carriers[0]
    for number, partner in enumerate(carriers[1:]):
        keys = {hub: ChainKeys.generate(), partner: ChainKeys.generate()}
        founders = [
            Founder(each.name, 100, own.node.public_key, own.submit.public_key, each.read_govern_public_key())
            for each, own in keys.items()
        ]
        genesis = make_genesis(f"hub-{partner.name}", founders, genesis_time_ms=now_ms())
        for one, other in ((hub, partner), (partner, hub)):
            one.add_chain(other.name, genesis, keys[one], ChainSettings(peers=[other.settings.endpoint]))
        write_trunks(hub, partner.name, [Trunk("address", f"192.0.2.{number}")])
    return carriers
