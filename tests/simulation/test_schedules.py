"""Under faults, whole clusters keep every invariant, and they recover once the faults end."""

import os
from pathlib import Path

import msgspec
import pytest

from ledgerd.node.simulator.cluster import ALL_FAULTS, Fault, Simulation, run_plan
from ledgerd.node.simulator.node import SimNode
from ledgerd.node.simulator.plan import Plan, draw_plan
from ledgerd.node.simulator.schedules import MIX, ScheduleSelection
from ledgerd.node.simulator.sim_chain import GENESIS_MS, SLOT_MS

PLANS = Path(__file__).parent / "plans"
FRESH = int(os.environ.get("SIMULATION_SEED") or 1_000_000)
"""The first of the seeds that no other test uses; set SIMULATION_SEED to try others. A failure names the seed."""


def outcome(
    seed: int, producers: int, faults: frozenset[Fault], *, peering: bool = False, extra_members: int = 0
) -> tuple[int, str | None]:
    """Return the seed, so that a failure shows it, and what went wrong."""
    return seed, run_plan(draw_plan(seed, producers, faults, peering=peering, extra_members=extra_members)).violation


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("fault", sorted(Fault, key=lambda fault: fault.value), ids=lambda fault: fault.value)
def test_four_nodes_bear_each_fault(fault: Fault, seed: int) -> None:
    assert outcome(seed, 4, frozenset({fault})) == (seed, None)


@pytest.mark.parametrize("fault", sorted(Fault, key=lambda fault: fault.value), ids=lambda fault: fault.value)
def test_real_gossip_and_sync_bear_each_fault(fault: Fault) -> None:
    assert outcome(1, 4, frozenset({fault}), peering=True) == (1, None)


@pytest.mark.parametrize("seed", range(6))
def test_real_gossip_and_sync_bear_all_faults_at_once(seed: int) -> None:
    assert outcome(seed, 4, ALL_FAULTS, peering=True) == (seed, None)


@pytest.mark.parametrize("seed", range(1))
def test_seven_nodes_with_real_gossip_and_sync(seed: int) -> None:
    assert outcome(seed, 7, ALL_FAULTS, peering=True) == (seed, None)


@pytest.mark.parametrize("seed", range(20))
def test_four_nodes_bear_all_faults_at_once(seed: int) -> None:
    assert outcome(seed, 4, ALL_FAULTS) == (seed, None)


@pytest.mark.parametrize("fault", sorted(Fault, key=lambda fault: fault.value), ids=lambda fault: fault.value)
def test_seven_nodes_bear_each_fault(fault: Fault) -> None:
    assert outcome(1, 7, frozenset({fault})) == (1, None)


@pytest.mark.parametrize("seed", range(4))
def test_seven_nodes_bear_all_faults_at_once(seed: int) -> None:
    assert outcome(seed, 7, ALL_FAULTS) == (seed, None)


@pytest.mark.parametrize("fault", sorted(Fault, key=lambda fault: fault.value), ids=lambda fault: fault.value)
def test_elections_and_set_changes_under_each_fault(fault: Fault) -> None:
    assert outcome(1, 4, frozenset({fault}), extra_members=1) == (1, None)


@pytest.mark.parametrize("seed", range(12))
def test_elections_and_set_changes_under_all_faults_at_once(seed: int) -> None:
    assert outcome(seed, 4, ALL_FAULTS, extra_members=1) == (seed, None)


@pytest.mark.parametrize("seed", range(3))
def test_replacing_the_whole_producer_set_tolerates_all_faults(seed: int) -> None:
    assert outcome(seed, 4, ALL_FAULTS, extra_members=4) == (seed, None)


@pytest.mark.parametrize("seed", range(2))
def test_elections_and_set_changes_with_real_gossip_and_sync(seed: int) -> None:
    assert outcome(seed, 4, ALL_FAULTS, extra_members=1, peering=True) == (seed, None)


@pytest.mark.parametrize("seed", range(12))
def test_other_rules_under_all_faults_at_once(seed: int) -> None:
    assert (seed, run_plan(draw_plan(seed, 4, ALL_FAULTS, rule_change=True)).violation) == (seed, None)


@pytest.mark.parametrize("seed", range(3))
def test_other_rules_with_real_gossip_and_sync(seed: int) -> None:
    assert (seed, run_plan(draw_plan(seed, 4, ALL_FAULTS, rule_change=True, peering=True)).violation) == (seed, None)


@pytest.mark.parametrize("seed", range(8))
def test_allowances_under_all_faults_at_once(seed: int) -> None:
    assert (seed, run_plan(draw_plan(seed, 4, ALL_FAULTS, allowances=True, peering=seed == 7)).violation) == (
        seed,
        None,
    )


@pytest.mark.parametrize("seed", range(6))
def test_old_blocks_archived_and_dropped_under_all_faults_at_once(seed: int) -> None:
    assert (seed, ScheduleSelection(archiving=True).run(seed).violation) == (seed, None)


@pytest.mark.parametrize("number", range(10))
def test_fresh_seeds_violate_no_invariant(number: int) -> None:
    """A failure names the seed; it then becomes a test of its own."""
    seed = FRESH + number
    assert (seed, ScheduleSelection().run(seed).violation) == (seed, None)


def test_void_records_of_a_branch_that_lost_are_not_forgotten() -> None:
    """Seed 2 found a transaction dropped as void although the block it repeated had been abandoned."""
    assert outcome(2, 4, frozenset({Fault.PARTITION})) == (2, None)


@pytest.mark.parametrize("file", sorted(PLANS.glob("*.json")), ids=lambda file: file.stem)
def test_saved_regression_plans_violate_no_invariant(file: Path) -> None:
    """What ``--save`` kept of a violation, cut down; the name says what it was."""
    assert run_plan(msgspec.json.decode(file.read_bytes(), type=Plan)).violation is None


@pytest.mark.parametrize("peering", [False, True])
def test_same_seed_same_transcript(peering: bool) -> None:
    runs = [run_plan(draw_plan(5, 4, ALL_FAULTS, peering=peering)) for _ in range(2)]
    assert runs[0].lines == runs[1].lines
    assert runs[0].digest == runs[1].digest
    assert run_plan(draw_plan(6, 4, ALL_FAULTS, peering=peering)).digest != runs[0].digest


def quiet_cluster(producers: int) -> Simulation:
    """Return a started cluster with good weather and no traffic."""
    simulation = Simulation(draw_plan(1, producers, frozenset(), slots=0, peering=False))
    simulation.start()
    return simulation


@pytest.mark.parametrize("producers", [1, 2, 4, 7])
def test_finality_within_a_quarter_slot_after_the_next_block(producers: int) -> None:
    simulation = quiet_cluster(producers)
    simulation.schedule_transactions(0, 20)
    simulation.run_until(28)
    watch = simulation.watch
    sealed_ms = {}
    assert max(watch.final) >= 18
    for line in simulation.transcript.lines:
        if " seals slot " in line:
            words = line.split()
            sealed_ms[int(words[words.index("height") + 1])] = GENESIS_MS + int(words[4]) * SLOT_MS
    delays = [watch.final_at_ms[h] - sealed_ms[h] for h in watch.final if h]
    assert max(delays) <= 1_250
    assert simulation.has_recovered()


def test_idle_chain_produces_only_heartbeat_blocks() -> None:
    simulation = quiet_cluster(4)
    simulation.schedule_transactions(0, 2)
    simulation.run_until(8)
    rest = [node.engine.head.height for node in simulation.nodes if node.engine]
    assert simulation.has_recovered()
    simulation.run_until(30)
    assert [node.engine.head.height for node in simulation.nodes if node.engine] == rest
    simulation.run_until(70)
    beats = [node.engine.head.height for node in simulation.nodes if node.engine]
    assert beats == [height + 2 for height in rest]


def test_two_partitions_heal_to_one_chain() -> None:
    simulation = quiet_cluster(4)
    simulation.schedule_transactions(0, 60)
    simulation.run_until(10)
    before = max(simulation.watch.final)
    simulation.network.groups = {0: 0, 1: 0, 2: 1, 3: 1}
    simulation.run_until(50)
    heads = {node.engine.head.block_id for node in simulation.nodes if node.engine}
    assert len(heads) == 2
    assert max(simulation.watch.final) <= before + 2
    simulation.end_faults()
    simulation.run_until(80)
    assert simulation.has_recovered()
    assert len({node.engine.head.block_id for node in simulation.nodes if node.engine}) == 1
    assert simulation.watch.find_lost_transactions(simulation.honest) == []


def test_majority_side_of_a_partition_continues() -> None:
    simulation = quiet_cluster(4)
    simulation.schedule_transactions(0, 40)
    simulation.network.groups = {3: 1}
    simulation.run_until(50)
    finals = [node.engine.final.height for node in simulation.nodes if node.engine]
    assert min(finals[:3]) >= 20
    assert finals[3] == 0


@pytest.mark.parametrize("points", range(0, 30, 2))
def test_cluster_recovers_from_a_crash_at_any_point(points: int) -> None:
    """Each node in turn is struck at this point of its steps, and comes back without help."""
    simulation = quiet_cluster(4)
    simulation.schedule_transactions(0, 28)
    for turn, node in enumerate(simulation.nodes):
        simulation.run_until(3 + 5 * turn)
        node.crash_after = points
    simulation.run_until(28)
    simulation.end_faults()
    simulation.run_until(44)
    assert simulation.crashes == 4
    assert simulation.has_recovered()


def test_a_node_that_was_off_catches_up() -> None:
    simulation = quiet_cluster(4)
    simulation.schedule_transactions(0, 200)
    simulation.run_until(3)
    away: SimNode = simulation.nodes[2]
    away.starts += 1
    away.engine = None
    simulation.run_until(210)
    away.start()
    assert away.engine is not None
    assert max(simulation.watch.final) - away.engine.final.height > 100
    simulation.run_until(230)
    assert simulation.has_recovered()


def test_a_sole_voter_passes_every_type_of_schedule() -> None:
    """No peer reports the final blocks that it wrote just before a crash, and some types need a second node."""
    selection = ScheduleSelection(producers=1)
    seeds = range(sum(shape.share for shape in MIX))
    assert [seed for seed in seeds if selection.run(seed).violation] == []
