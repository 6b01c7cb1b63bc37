"""The simulator's components: saving and shrinking plans, skewed clocks and torn writes."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.votes import VoteGuard, faults_tolerated
from ledger.storage.store import KeySpace, WriteBatch
from ledgerd.node.simulator.clock import DRIFT_UNIT, NodeClock, SimClock, TooManySteps
from ledgerd.node.simulator.cluster import ALL_FAULTS, Fault, Simulation, run_plan
from ledgerd.node.simulator.coverage import CHANGES, SIZES, STATES, Coverage
from ledgerd.node.simulator.disk import Crashed, SimStore, WriteOutcome
from ledgerd.node.simulator.plan import Plan, draw_plan
from ledgerd.node.simulator.plan_events import Delay, Partition, SubmitRecords
from ledgerd.node.simulator.schedules import MIX, SHARES, ScheduleSelection, ScheduleType
from ledgerd.node.simulator.shrink import Shrinker, violation_kind
from ledgerd.node.simulator.sim_chain import GENESIS_MS, SLOT_MS

SEEDS = st.integers(0, 10**9)
ROW = KeySpace.META.value + b"row"
OTHER = KeySpace.META.value + b"other"
LUCKY_SEEDS = (131, 136, 184, 213, 226, 233, 234, 235, 239, 306, 316, 317, 319, 847)
"""These reach the states that one round of the mix misses. If they cease to, the test searches other seeds."""


@given(SEEDS, st.sampled_from(MIX))
def test_a_seed_is_a_plan(seed: int, shape: ScheduleType) -> None:
    choice = ScheduleSelection(shape.producers, shape.extra_members, shape.peering, archiving=shape.archiving)
    plan = choice.draw_plan_of(seed)
    assert plan == choice.draw_plan_of(seed)
    assert msgspec.json.decode(msgspec.json.encode(plan), type=Plan) == plan
    moments = [event.at_ms for event in plan.events]
    assert moments == sorted(moments)
    assert not moments or moments[0] >= 0
    assert plan.nodes == shape.producers + shape.extra_members
    assert len(plan.liars) <= faults_tolerated(shape.producers)
    assert shape.extra_members == 0 or len(plan.liars) <= 1


@given(SEEDS, st.sampled_from(sorted(Fault, key=lambda fault: fault.value)))
def test_only_requested_faults_are_injected(seed: int, fault: Fault) -> None:
    plan = draw_plan(seed, 4, frozenset({fault}))
    kinds = {type(event).__struct_config__.tag for event in plan.events} - {"submit"}
    assert kinds <= {fault.value}
    assert bool(plan.liars) == (fault is Fault.BYZANTINE)
    assert any(plan.skews_ms) <= (fault is Fault.SKEW)


def test_every_event_has_a_readable_description() -> None:
    plan = draw_plan(3, 4, ALL_FAULTS, slots=200, extra_members=2)
    texts = {type(event).__name__: str(event) for event in plan.events}
    assert len(texts) >= 12
    assert all(text and "object at" not in text for text in texts.values())


def test_schedule_shares_match_the_configured_mix() -> None:
    assert sum(ScheduleSelection().shares().values()) == SHARES
    assert ScheduleSelection().shares() == {shape.name: shape.share for shape in MIX}
    assert ScheduleSelection(producers=7, extra_members=0, peering=False).shares() == {
        "7 nodes, simple peers": SHARES - 16,
        "7 nodes, simple peers, allowances": 4,
        "7 nodes, simple peers, other rules": 5,
        "7 nodes, simple peers, 40 slots": 7,
    }


# -- clocks --------------------------------------------------------------------------------------------------------


@given(
    st.lists(
        st.tuples(st.integers(0, 10**6), st.integers(-5_000, 5_000), st.integers(-DRIFT_UNIT // 2, DRIFT_UNIT)),
        max_size=6,
    ),
    st.integers(0, 10**6),
)
def test_a_wrong_clock_says_when_it_will_show_a_time(changes: list[tuple[int, int, int]], ahead_ms: int) -> None:
    true = SimClock(GENESIS_MS)
    clock = NodeClock(true)
    for wait_ms, step_ms, rate in changes:
        true.run_until(true.now_ms + wait_ms)
        before = clock.now_ms
        clock.adjust(step_ms, rate)
        assert clock.now_ms == before + step_ms
    shown = clock.now_ms + ahead_ms
    due_ms = clock.true_ms(shown)
    assert due_ms >= true.now_ms
    true.run_until(due_ms)
    assert clock.now_ms >= shown


def test_fast_clock_accumulates_drift() -> None:
    true = SimClock(0)
    clock = NodeClock(true)
    clock.adjust(100, 20)
    true.run_until(10_000)
    assert (clock.offset_ms, clock.now_ms) == (300, 10_300)


def test_scheduled_callbacks_run_in_time_order() -> None:
    clock = SimClock(0)
    told: list[object] = []
    clock.call_at(20, told.append, "second")
    clock.call_at(10, lambda: clock.call_later(10, told.append, "third"))
    clock.call_at(30, told.append, "not yet")
    clock.run_until(30)
    assert (told, clock.now_ms, clock.steps) == (["second", "third"], 30, 3)


# -- disks ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fate", "kept"),
    [(WriteOutcome.LOST, (None, None)), (WriteOutcome.TORN, (None, None)), (WriteOutcome.KEPT, (b"1", b"2"))],
)
def test_batch_write_is_atomic_across_a_crash(fate: WriteOutcome, kept: tuple[bytes | None, bytes | None]) -> None:
    store = SimStore()
    store.crash_outcome = fate
    with pytest.raises(Crashed, match=fate.value):
        store.write(WriteBatch([(ROW, b"1"), (OTHER, b"2")]))
    assert bool(store.torn) == (fate is WriteOutcome.TORN)
    store.recover()
    assert (store.get(ROW), store.get(OTHER)) == kept
    assert store.torn == []
    store.write(WriteBatch([(ROW, b"3")]))
    assert store.get(ROW) == b"3"


# -- shrinking -----------------------------------------------------------------------------------------------------


def test_failing_plan_is_minimised(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(VoteGuard, "after_seal", lambda self, _slot: self)
    faults = frozenset({Fault.DELAY, Fault.CRASH})
    seeds = (16, *range(200))  # the first one is known to expose the fault
    failed = next(report for seed in seeds if (report := run_plan(draw_plan(seed, 4, faults))).violation is not None)
    shrinker = Shrinker(failed, runs_max=150)
    best = shrinker.run()
    assert best.violation is not None
    assert violation_kind(best.violation) == "V3:"
    assert len(best.plan.events) <= len(failed.plan.events) // 2
    assert shrinker.runs <= 150
    again = run_plan(msgspec.json.decode(msgspec.json.encode(best.plan), type=Plan))
    assert (again.violation, again.lines) == (best.violation, best.lines)


@pytest.mark.parametrize(
    ("violation", "kind"),
    [
        ("V1: n3 votes for height 8 after 8", "V1:"),
        ("no recovery within 40 slots after healing: 3 accepted transactions waiting; n0 final 3", "no recovery"),
        (
            "conflicting final blocks at height 6: n1 has a different block",
            "conflicting final blocks at height # # has a different block",
        ),
    ],
)
def test_violation_kind_omits_run_specific_details(violation: str, kind: str) -> None:
    assert violation_kind(violation) == kind


def test_engine_exception_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_self: VoteGuard, _link: object) -> bool:
        raise KeyError("lost")

    monkeypatch.setattr(VoteGuard, "may_vote", fail)
    report = run_plan(draw_plan(1, 4, frozenset(), slots=4))
    assert report.violation == "an engine failed: KeyError: 'lost'"
    assert any("in fail" in line for line in report.lines)


def test_endless_run_is_stopped_at_the_step_limit() -> None:
    clock = SimClock(0, steps_max=50)

    def again() -> None:
        clock.call_later(0, again)

    clock.call_at(0, again)
    with pytest.raises(TooManySteps, match="more than 50 steps"):
        clock.run_until(1)


def test_plan_beyond_the_fault_tolerance_is_refused() -> None:
    plan = draw_plan(1, 4, frozenset(), slots=2)
    with pytest.raises(
        AssertionError, match="the plan exceeds the fault tolerance: 2 dishonest producers in a set of 4"
    ):
        Simulation(msgspec.structs.replace(plan, liars=[0, 1]))


# -- what is reached -----------------------------------------------------------------------------------------------


def test_fixed_seeds_reach_every_state() -> None:
    """A simulator that never sees a set change proves nothing about them. Most are seen early; some need luck."""
    coverage, named = Coverage(), {*SIZES, *STATES, *CHANGES}
    seeds = dict.fromkeys([*range(SHARES), *LUCKY_SEEDS, *range(5 * SHARES)])
    for count, seed in enumerate(seeds, 1):  # noqa: B007 - used after the loop
        report = ScheduleSelection().run(seed)
        assert (seed, report.violation) == (seed, None)
        coverage.add(ScheduleSelection().type_of(seed).name, report.seen)
        if coverage.schedules.keys() == named:
            break
    assert coverage.schedules.keys() ^ named == set()
    assert coverage.figures()["schedules"] == {name: coverage.schedules[name] for name in [*SIZES, *STATES, *CHANGES]}
    assert coverage.total == count >= 20


def test_an_edited_plan_runs() -> None:
    events = [
        Delay(0, 900),
        SubmitRecords(500, 0, [1]),
        Partition(3 * SLOT_MS, [0, 0, 1, 1]),
        SubmitRecords(5_000, 2, [2, 3]),
    ]
    plan = msgspec.structs.replace(draw_plan(1, 4, frozenset(), slots=9), events=events)
    report = run_plan(plan)
    assert report.violation is None
    assert (report.seen["transaction submitted"], report.seen["partition without a quorum"]) == (2, 1)
    assert any(line.endswith("partition groups=[0, 0, 1, 1]") for line in report.lines)
