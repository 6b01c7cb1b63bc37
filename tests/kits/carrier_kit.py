"""Carriers' directories with common chains, as ``ledgerctl init``, ``invite`` and ``join`` leave them."""

import os

import msgspec

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.creation import create_carrier
from ledgerd.carrier.installation.directory import CarrierSettings, ChainKeys, ChainSettings
from ledgerd.carrier.mediation.trunks.trunks_file import write_trunks
from ledgerd.cdr.trunks.assigned import trunks_in
from ledgerd.setup.founding import DEFAULT_PARAMETERS, Founder, make_genesis
from ledgerd.setup.free_ports import free_ports

FAST = msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=250)
CLOCK_VARIABLES = {name: value for name, value in os.environ.items() if name.startswith(("LD_PRELOAD", "FAKETIME"))}
"""What a command with an environment of its own needs to share the clock of a test that runs under libfaketime."""


def free_addresses(count):
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


def make_carrier(folder, name, *, dial_out=False, **settings):
    """Create the carrier ``folder/name``, with free ports on loopback."""
    listen, api, agent = free_addresses(3)
    addresses = {"endpoint": "" if dial_out else f"wss://{listen}", "listen": listen, "api": api, "agent_listen": agent}
    return create_carrier(folder / name, CarrierSettings(name=name, **addresses | settings))


def make_chain(*carriers, shared="", parameters=FAST, partners=None):
    """Give the carriers a common chain; return each one's Chain.

    shared: the name of a consortium chain. partners: for a carrier's name, its ``[partners]`` tables.
    """
    keys = {each.name: ChainKeys.generate() for each in carriers}
    founders = [
        Founder(
            each.name,
            100,
            keys[each.name].node.public_key,
            keys[each.name].submit.public_key,
            each.read_govern_public_key(),
            each.settings.endpoint,
        )
        for each in carriers
    ]
    genesis = make_genesis(shared or "-".join(sorted(keys)), founders, genesis_time_ms=now_ms(), parameters=parameters)
    chains = []
    for carrier in carriers:
        others = [each for each in carriers if each is not carrier]
        peers = [each.settings.endpoint for each in others if each.settings.endpoint]
        settings = ChainSettings(shared=bool(shared), peers=peers)
        for partner, table in (partners or {}).get(carrier.name, {}).items():
            write_trunks(carrier, partner, trunks_in(table))
        chains.append(carrier.add_chain(shared or others[0].name, genesis, keys[carrier.name], settings))
    return chains


def two_carriers(folder, **options):
    """Return alpha's and beta's Chain of a new private chain; ``chain.carrier`` is the directory."""
    return make_chain(make_carrier(folder, "alpha"), make_carrier(folder, "beta"), **options)
