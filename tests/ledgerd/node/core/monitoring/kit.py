"""Samples and helpers that several test files share."""

from consensus.engine import Engine
from ledger.storage.store import MemoryStore
from ledgerd.node.simulator.sim_chain import SimChain, is_stand_in_signature, producer_key


def make_engine(number: int = 0) -> Engine:
    """Return the engine of a producer of four that has just been founded."""
    world = SimChain(4)
    return Engine(
        world.genesis,
        MemoryStore(),
        key=producer_key(number),
        check=world.check,
        is_valid=is_stand_in_signature,
        is_cautious=True,
    )
