"""Generated calls whose truth is known: each record is correct or marked as uncertain, and every message is counted."""

import random
from collections.abc import Callable, Iterable

import pytest

from ledgerd.cdr.platforms.hep_cdrs import make_cdr, read_call
from ledgerd.cdr.sip.calls import Call
from ledgerd.cdr.sip.messages import number_in
from ledgerd.cdr.sip.tracker import CallTracker
from tests.ledgerd.cdr.sip.flows import (
    CUSTOMER,
    GATEWAYS,
    PBX,
    SCENARIOS,
    START_MS,
    Flow,
    Packet,
    Truth,
    cut,
    generate,
    is_server,
    mirror,
    plain,
)

SEEDS = range(20)
TOLERANCE_MS = 200
Scenario = Callable[[Flow], None]
scenarios = pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)


def track(arrivals: Iterable[tuple[int, Packet]], *, is_tcp: bool = False, is_capture: bool = False) -> list[Call]:
    """Return the calls in packets, after checking that every message is accounted for and nothing is left behind."""
    tracker = CallTracker() if is_capture else CallTracker(is_server=is_server)
    add, calls, now_ms = tracker.add_segment if is_tcp else tracker.add_datagram, [], START_MS
    for arrival_ms, packet in arrivals:
        while now_ms + 1000 <= arrival_ms:
            now_ms += 1000
            calls += tracker.pop_ended(now_ms)
        add(packet.payload, packet.source, packet.destination, time_ms=packet.time_ms, now_ms=arrival_ms)
    for power in () if is_capture else range(19):
        calls += tracker.pop_ended(now_ms + (1000 << power))
    calls += tracker.finish() if is_capture else []
    counts = tracker.counts
    assert counts.messages == counts.in_calls + counts.outside_calls + counts.unmatched + counts.late
    assert (len(tracker), tracker.pending_messages(), counts.invalid) == (0, 0, 0)
    assert not any(index for name, index in vars(tracker._open).items() if name != "_last_number")
    parsed = [read_call(make_cdr(call)) for call in calls]
    assert len({(call.call_id, call.from_tag, call.invite_cseq) for call in parsed}) == len(calls)
    assert not any(call.question for call in parsed)
    return calls


def is_true(call: Call, truth: Truth) -> bool:
    numbers = number_in(call.caller), number_in(call.request_uri or call.callee).lstrip("0")
    if (*numbers, call.sip_code) != (truth.caller[1:], truth.callee[1:], truth.sip_code):
        return False
    gap_ms = max(abs(call.answer_ms - truth.answer_ms), abs(call.end_ms - truth.end_ms))
    return not truth.answer_ms or (gap_ms <= TOLERANCE_MS and truth.ended_by in {"", call.ended_by.name})


def assert_exact(calls: list[Call], truths: list[Truth], seed: int) -> None:
    remaining = list(calls)
    for truth in truths:
        matches = [call for call in remaining if is_true(call, truth) and not call.doubts]
        assert matches, (seed, truth, calls)
        remaining.remove(matches[0])
    assert remaining == [], seed


@scenarios
@pytest.mark.parametrize("is_capture", [False, True], ids=["mirror", "capture"])
def test_duplicated_and_reordered_packets_give_correct_records(scenario: Scenario, is_capture: bool) -> None:
    for seed in SEEDS:
        flow = generate(scenario, seed)
        assert_exact(track(mirror(flow.packets, flow.rng), is_capture=is_capture), flow.truths, seed)


@scenarios
def test_arbitrary_tcp_segmentation_gives_correct_records(scenario: Scenario) -> None:
    for seed in SEEDS:
        flow = generate(scenario, seed)
        segments = [(packet.time_ms, packet) for packet in cut(flow.packets, flow.rng)]
        assert_exact(track(segments, is_tcp=True), flow.truths, seed)


@scenarios
@pytest.mark.parametrize("lost", [1, 3])
def test_records_are_correct_or_marked_uncertain_under_packet_loss(scenario: Scenario, lost: int) -> None:
    """A failed attempt may also get a record. One lost copy never loses an answered call."""
    for seed in SEEDS:
        flow = generate(scenario, seed)
        calls = track(mirror(flow.packets, flow.rng, lost=lost))
        answered = [truth for truth in flow.truths if truth.answer_ms]
        billed = [call for call in calls if call.answer_ms]
        certain = [call for call in billed if not call.doubts]
        assert len(certain) <= len(answered), seed
        assert all(any(is_true(call, truth) for truth in answered) for call in certain), (seed, flow.truths, calls)
        if lost == 1:
            assert len(billed) == len(answered), (seed, calls)


@pytest.mark.parametrize("is_capture", [False, True], ids=["mirror", "capture"])
def test_scrambled_messages_are_counted_and_give_valid_records(is_capture: bool) -> None:
    """Messages with shuffled addresses, times and identifiers; ``track`` checks the counts and the CDRs."""
    records = 0
    for seed in SEEDS:
        rng = random.Random(seed)
        flows = [Flow(random.Random(seed)) for _ in range(3)]
        for flow in flows:
            rng.choice(SCENARIOS)(flow)
        packets = [packet for flow in flows for packet in flow.packets]
        mixed = [
            packet._replace(**{name: getattr(rng.choice(packets), name)})
            for packet in packets
            for name in rng.sample(Packet._fields, 2)
        ]
        records += len(track(mirror(mixed, rng, lost=len(mixed) // 2), is_capture=is_capture))
    assert records >= len(SEEDS) // 2


def test_interleaved_calls_do_not_affect_each_other() -> None:
    rng = random.Random(1)
    flows = [generate(each, seed, START_MS + rng.randrange(5000)) for each in SCENARIOS for seed in range(100, 110)]
    calls = track(mirror([packet for flow in flows for packet in flow.packets], rng))
    assert_exact(calls, [truth for flow in flows for truth in flow.truths], 0)


@pytest.mark.parametrize("scenario", [plain, SCENARIOS[8]], ids=["proxy", "back to back"])
def test_many_calls_between_the_same_numbers_stay_apart(scenario: Scenario) -> None:
    """As in a load test."""
    flows = [Flow(random.Random(seed), START_MS + 100 * seed) for seed in range(100)]
    for flow in flows:
        flow.caller, flow.callee = flows[0].caller, flows[0].callee
        scenario(flow)
    calls = track((packet.time_ms, packet) for packet in sorted(packet for flow in flows for packet in flow.packets))
    answered = [truth for flow in flows for truth in flow.truths if truth.answer_ms]
    assert_exact([call for call in calls if call.answer_ms], answered, 0)


@pytest.mark.parametrize("is_by_callee", [False, True])
def test_a_call_ends_with_its_other_leg_if_its_own_bye_was_missed(is_by_callee: bool) -> None:
    def scenario(flow: Flow) -> None:
        inbound = flow.invite(CUSTOMER, PBX)
        behind, _ = flow.answer(flow.invite(PBX, GATEWAYS[0], headers=f"X-cid: {inbound[0].call_id}\r\n"))
        _, answer_ms = flow.answer(inbound)
        flow.wait(10, 600)
        end_ms = flow.within(behind, "BYE", step=1, back=is_by_callee)
        flow.truths.append(Truth(flow.caller, flow.callee, 200, answer_ms, end_ms))

    for seed in SEEDS:
        flow = generate(scenario, seed)
        tracker = CallTracker(is_server=is_server)
        for packet in flow.packets:
            tracker.add_datagram(
                packet.payload, packet.source, packet.destination, time_ms=packet.time_ms, now_ms=packet.time_ms
            )
        (call,) = [call for second in range(60) for call in tracker.pop_ended(flow.now_ms + 1000 * second)]
        assert is_true(call, flow.truths[0]), seed
