"""A clock that is wrong by an hour to ten years locks no producer, and asking for a confirmed time halts no chain."""

import pytest

from consensus.signing_permissions import SigningPermissions
from ledger.util.time_units import DAY_MS
from ledgerd.node.simulator.cluster import ALL_FAULTS, Simulation, run_plan
from ledgerd.node.simulator.plan import draw_plan
from ledgerd.node.simulator.schedules import LONG_SLOTS
from ledgerd.node.simulator.sim_chain import GENESIS_MS, HEARTBEAT_SLOTS, SLOT_MS, producer_key

YEAR_MS = 365 * DAY_MS
BUSY_SLOTS = 15
LATE_SLOT = BUSY_SLOTS + 4 * HEARTBEAT_SLOTS
"""By this slot, the head of a chain that stopped after BUSY_SLOTS is over two heartbeats old."""


def violation_with_far_jumps(seed: int, producers: int) -> str | None:
    return run_plan(draw_plan(seed, producers, ALL_FAULTS, slots=LONG_SLOTS, peering=True, far_jumps=True)).violation


def busy_cluster(producers: int) -> Simulation:
    """Return a cluster with real peers that has finalised records until BUSY_SLOTS."""
    simulation = Simulation(draw_plan(1, producers, frozenset(), slots=0, peering=True))
    simulation.start()
    simulation.schedule_transactions(0, BUSY_SLOTS - 4)
    simulation.run_until(BUSY_SLOTS)
    assert max(simulation.watch.final) > 5
    return simulation


def assert_all_seal_and_finalise(simulation: Simulation, slot: int) -> None:
    before = max(simulation.watch.final)
    slot += simulation.wait_until_all_seal(slot)
    simulation.schedule_transactions(slot, 20)
    simulation.run_until(slot + 30)
    assert min(node.engine.final.height for node in simulation.nodes if node.engine) > before + 10


@pytest.fixture(params=["upgraded", "beside 1.7"])
def first_node_release(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the first node seal as release 1.7 does, which asks for no confirmed time once it may vote."""
    may_seal = SigningPermissions.may_seal

    def may_seal_by_release(self: SigningPermissions, key_id: bytes, slot: int) -> bool:
        is_exempt = key_id == producer_key(0).key_id and self.may_vote(key_id)
        return is_exempt or may_seal(self, key_id, slot)

    if request.param == "beside 1.7":
        monkeypatch.setattr(SigningPermissions, "may_seal", may_seal_by_release)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("producers", [2, 3, 4])
def test_every_producer_seals_within_a_minute_after_far_jumps(producers: int, seed: int) -> None:
    assert violation_with_far_jumps(seed, producers) is None


def test_new_key_is_not_locked_by_peers_whose_clocks_are_further_ahead() -> None:
    """Seed 214 found a guard that was raised to the earliest of several wrong times when the key's wait ended."""
    assert violation_with_far_jumps(214, 4) is None


def test_drop_of_duplicates_is_judged_by_final_blocks_that_a_crash_left_unreported() -> None:
    assert violation_with_far_jumps(407, 2) is None


def test_simulator_finds_a_producer_that_seals_at_an_unconfirmed_time(monkeypatch: pytest.MonkeyPatch) -> None:
    def may_seal(self: SigningPermissions, key_id: bytes, slot: int) -> bool:
        return self.restart_guard.may_seal(key_id, slot)

    monkeypatch.setattr(SigningPermissions, "may_seal", may_seal)
    violations = (violation_with_far_jumps(seed, 2) or "" for seed in range(20))
    assert any("has not sealed within 60 slots" in violation for violation in violations)


def test_two_clocks_that_are_ahead_by_different_times_confirm_neither() -> None:
    simulation = busy_cluster(2)
    for node, jump_ms in zip(simulation.nodes, (DAY_MS, YEAR_MS), strict=True):
        node.jump_clock(jump_ms)
    simulation.run_until(BUSY_SLOTS + 20)
    simulation.end_faults()
    assert_all_seal_and_finalise(simulation, BUSY_SLOTS + 20)


def test_wrong_time_that_a_stopped_peer_reported_confirms_no_later_jump() -> None:
    simulation = busy_cluster(2)
    first, second = simulation.nodes
    second.jump_clock(YEAR_MS)
    simulation.run_until(BUSY_SLOTS + 7)
    second.stop()
    first.jump_clock(YEAR_MS)
    simulation.run_until(BUSY_SLOTS + 20)
    simulation.end_faults()
    assert_all_seal_and_finalise(simulation, BUSY_SLOTS + 20)


@pytest.mark.usefixtures("first_node_release")
@pytest.mark.parametrize("groups", [[0, 1], [0, 1, 1], [0, 0, 1, 1], [0, 1, 2, 3]], ids=str)
def test_chain_resumes_after_a_long_partition(groups: list[int]) -> None:
    simulation = busy_cluster(len(groups))
    simulation.network.groups = dict(enumerate(groups))
    # Each side first seals heartbeats, until it has as many unfinal blocks as it may.
    end_slot = 20 * HEARTBEAT_SLOTS
    simulation.run_until(end_slot)
    last = simulation.nodes[-1].engine
    assert last is not None
    assert last.head.slot < end_slot - 2 * HEARTBEAT_SLOTS
    simulation.end_faults()
    assert_all_seal_and_finalise(simulation, end_slot)


@pytest.mark.usefixtures("first_node_release")
@pytest.mark.parametrize(("producers", "returning"), [(2, 2), (4, 4), (4, 3)])
def test_chain_resumes_after_a_long_stop(producers: int, returning: int) -> None:
    simulation = busy_cluster(producers)
    for node in simulation.nodes:
        node.stop()
    simulation.run_until(LATE_SLOT)
    simulation.honest = simulation.nodes[:returning]
    for node in simulation.honest:
        node.start()
    assert_all_seal_and_finalise(simulation, LATE_SLOT)


@pytest.mark.usefixtures("first_node_release")
@pytest.mark.parametrize("producers", [2, 4])
def test_chain_follows_a_step_of_all_clocks(producers: int) -> None:
    simulation = busy_cluster(producers)
    for number, node in enumerate(simulation.nodes):
        node.jump_clock(YEAR_MS)
        simulation.run_until(BUSY_SLOTS + 2 * (number + 1))
    simulation.run_until(LATE_SLOT)
    for node in simulation.nodes:
        assert node.engine is not None
        assert node.now_ms - (GENESIS_MS + node.engine.final.slot * SLOT_MS) < 3 * HEARTBEAT_SLOTS * SLOT_MS
