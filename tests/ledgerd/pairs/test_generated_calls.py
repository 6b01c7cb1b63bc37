"""From the CDRs of generated calls to their outcomes, against what the generator knows."""

from collections import Counter
from random import Random

import pytest
from harness.interconnect_calls import Traffic, generate_calls

from tests.ledgerd.pairs.pair_kit import START_MS, Member

CALLS = 6_000


def compare(traffic, *, has_option, seed=1, count=CALLS):
    """Return what alpha and beta saw of the calls between them, by record, and the compared calls."""
    seen = [each for call in generate_calls(traffic, seed=seed, start_ms=START_MS, count=count) for each in call]
    members = [Member(name, changes_call_ids=has_option) for name in ("alpha", "beta")]
    for member in members:
        own = [each for each in seen if each.member == member.name and each.is_recorded]
        # CDRs arrive at the end of their calls, and a tenth of them much later.
        late = Random(seed)
        own.sort(key=lambda each: each.end_ms + 1_800_000 * (late.random() < 0.1))
        member.record([each.cdr for each in own])
    between = [each for each in seen if {"alpha", "beta"} <= {each.member, each.came_from, each.went_to}]
    return between, members[0].compare(members[1])


def by_record(between):
    found = {(each.member, each.setup_ms, each.answer_ms, each.end_ms): each for each in between if each.is_recorded}
    return lambda record: found[record.member_id, record.setup_ms, record.answer_ms, record.end_ms]


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("changes_call_ids", [False, True])
def test_pairs_are_right_and_missing_calls_are_found(changes_call_ids, seed):
    traffic = Traffic(changes_call_ids=changes_call_ids, missing=0.03, longer=0.02)
    between, calls = compare(traffic, has_option=changes_call_ids, seed=seed)
    seen_of = by_record(between)
    recorded = Counter(each.call for each in between if each.is_recorded and not each.is_attempt)
    pairs = [(seen_of(call.record), seen_of(call.other), call) for call in calls if call.method]
    right = [(ours, theirs, call) for ours, theirs, call in pairs if ours.call == theirs.call]
    assert 1_000 * len(right) >= 999 * len(pairs)
    assert 1_000 * len(right) >= 999 * sum(count == 2 for count in recorded.values())
    for ours, theirs, call in right:
        is_longer = abs((ours.end_ms - ours.answer_ms) - (theirs.end_ms - theirs.answer_ms)) > 5_000
        assert (call.outcome == "differing") == (is_longer and bool(ours.answer_ms))
        assert call.sender == ("alpha" if ours.went_to == "beta" else "beta")

    missing = {each.call for each in between if not each.is_recorded}
    lone = {seen_of(call.record).call for call in calls if call.outcome == "lone"}
    assert len(missing) > 50
    assert lone <= missing
    assert 20 * len(lone) >= 19 * len(missing)


@pytest.mark.parametrize(
    ("changes_call_ids", "has_option", "step_ms"),
    [(False, False, 1), (True, True, 1), (True, False, 1), (False, False, 1_000), (True, True, 1_000)],
)
def test_honest_traffic_has_no_call_at_only_one_member(changes_call_ids, has_option, step_ms):
    traffic = Traffic(changes_call_ids=changes_call_ids, failovers=0.2, step_ms=step_ms)
    _, calls = compare(traffic, has_option=has_option, count=4_000)
    outcomes = Counter(call.reason or call.outcome for call in calls)
    assert outcomes["lone"] == outcomes["waiting"] == 0
    assert outcomes["paired" if has_option or not changes_call_ids else "call_ids"] > 2_000
    # With whole seconds, one byte of the number leaves a few calls with the wrong record.
    assert outcomes["differing"] <= (20 if changes_call_ids and step_ms > 1 else 0)


@pytest.mark.parametrize("count", [1, 2, 5, 30])
@pytest.mark.parametrize("has_option", [False, True])
def test_few_calls_with_changed_call_ids_are_not_missing(count, has_option):
    for seed in range(20):
        traffic = Traffic(per_s=0.02, changes_call_ids=True, failovers=0.3)
        _, calls = compare(traffic, has_option=has_option, seed=seed, count=count)
        assert {call.outcome for call in calls} <= {"paired", "not_compared"}, seed
