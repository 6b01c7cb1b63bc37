"""How long finality takes over a long way: the table in consensus.md, "Slot length and distance"; and at rest."""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from consensus.engine_output import BlockFinal, Event
from ledgerd.node.simulator.cluster import Simulation
from ledgerd.node.simulator.network import NetworkFaults
from ledgerd.node.simulator.node import SimNode
from ledgerd.node.simulator.plan import draw_plan
from ledgerd.node.simulator.plan_events import SubmitRecords
from ledgerd.node.simulator.sim_chain import GENESIS_MS, SLOT_MS

DOCUMENT = Path(__file__).parent.parent.parent / "docs" / "spec" / "consensus.md"
SLOTS = 24


def final_blocks(producers: int, way_ms: int, plan: Callable[[Simulation], None]) -> list[tuple[int, int]]:
    """Run a cluster; return for each final block when its slot began, and when it was final at the last node."""
    simulation = Simulation(draw_plan(1, producers, frozenset(), slots=0, peering=False))
    simulation.network.faults = NetworkFaults(delay_min_ms=way_ms, delay_max_ms=way_ms)
    told: dict[int, list[int]] = {}
    on_event = simulation.watch.on_event

    def note(node: SimNode, event: Event) -> None:
        if isinstance(event, BlockFinal):
            told.setdefault(event.node.slot, []).append(simulation.clock.now_ms - GENESIS_MS)
        on_event(node, event)

    simulation.watch.on_event = note  # type: ignore[method-assign]
    simulation.start()
    plan(simulation)
    simulation.run_until(SLOTS + 4)
    return [(slot * SLOT_MS, max(times_ms)) for slot, times_ms in told.items() if len(times_ms) == producers]


@pytest.mark.parametrize(("producers", "way_ms"), [(4, 10), (4, 200), (7, 50), (7, 300), (21, 150)])
def test_under_steady_load_finality_takes_two_round_trips_or_a_slot_and_one(producers: int, way_ms: int) -> None:
    """The first block is left out: the chain was at rest, so it was sealed when the transaction came."""
    blocks = final_blocks(producers, way_ms, lambda simulation: simulation.schedule_transactions(0, SLOTS))
    times_ms = [final_ms - began_ms for began_ms, final_ms in blocks[1:]]
    assert len(times_ms) >= SLOTS - 2
    assert (min(times_ms), max(times_ms)) == (4 * way_ms, SLOT_MS + 2 * way_ms)


def test_round_trip_that_just_fits_into_a_slot_takes_a_slot_and_that_round_trip() -> None:
    blocks = final_blocks(4, 490, lambda simulation: simulation.schedule_transactions(0, SLOTS))
    assert len(blocks) >= SLOTS - 1
    assert max(final_ms - began_ms for began_ms, final_ms in blocks[1:]) == SLOT_MS + 2 * 490


@pytest.mark.parametrize(
    ("way_ms", "after_ms", "took_ms"),
    [
        (10, 0, 50),
        (10, 300, 50),
        (10, 650, 50),
        # Sealed at the start of the next slot.
        (10, 670, 370),
        (10, 990, 50),
        # The next producer waits for the certificate.
        (200, 450, 1_000),
    ],
)
def test_record_on_an_idle_chain_is_final_after_five_message_delays(way_ms: int, after_ms: int, took_ms: int) -> None:
    slot = 1
    came_ms = slot * SLOT_MS + after_ms

    def submit(simulation: Simulation) -> None:
        simulation.clock.call_at(GENESIS_MS + came_ms, simulation.apply, SubmitRecords(0, 0, [1]))

    blocks = final_blocks(4, way_ms, submit)
    assert blocks[0][1] - came_ms == took_ms


def test_documented_finality_table_matches_the_formula() -> None:
    rows = re.findall(r"^\| (\d+) ms \| (.+) \|$", DOCUMENT.read_text(), flags=re.MULTILINE)
    assert len(rows) == 5
    for way, cells in rows:
        times_ms = 5 * int(way), 4 * int(way), SLOT_MS + 2 * int(way)
        assert cells.split(" | ") == [f"{time_ms / 1000:.2f} s" for time_ms in times_ms]
