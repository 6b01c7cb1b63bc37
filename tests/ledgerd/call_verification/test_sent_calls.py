"""Whether this carrier's own calls arrived, by both carriers' words."""

import pytest

from ledgerd.call_verification.alarms import ALTERED, LONGER, NOT_ANSWERED, NOT_ARRIVED
from ledgerd.call_verification.announcements import RINGING_MS
from ledgerd.call_verification.arrived_calls import SAME_CALLER_MAX, ArrivedCalls
from ledgerd.call_verification.messages import (
    CallAnnouncement,
    CallArrival,
    CallConfirmation,
    CallEnd,
    ForwardedCall,
    Verdict,
)
from ledgerd.call_verification.numbers import call_id_hash_of
from ledgerd.call_verification.sent_calls import (
    ANSWERED_CALL_TTL_MS,
    ARRIVAL_MS,
    FORWARDED_MAX,
    REPEAT_BATCH_SIZE,
    REPEAT_MS,
    SentCall,
    SentCalls,
)

ID = bytes(range(16))
WALL_MS = 1_798_761_600_000


def sent(at_ms: int = 0, **more: int) -> SentCalls:
    """Return calls with one to bravo."""
    calls = SentCalls(**more)
    calls.add(ID, SentCall("bravo", "442071838750", "4930901820", "1@a", "trunk-7", at_ms))
    return calls


def kinds(calls: SentCalls, now_ms: int) -> list[str]:
    return [suspicion.kind for suspicion in calls.take_missing_arrivals(now_ms=now_ms)]


def test_answered_and_never_arrived():
    calls = sent()
    assert calls.on_call_answered(ID, now_ms=4_000) is None
    assert kinds(calls, 4_000 + ARRIVAL_MS - 1) == []
    (found,) = calls.take_missing_arrivals(now_ms=4_000 + ARRIVAL_MS)
    assert (found.kind, found.announcement_id, found.call.route) == (NOT_ARRIVED, ID, "trunk-7")
    assert kinds(calls, 60_000) == []


@pytest.mark.parametrize("arrives_ms", [100, 4_500])
def test_a_call_that_arrived_is_no_cause_for_alarm_even_if_the_news_is_late(arrives_ms):
    calls = sent()
    if arrives_ms < 4_000:
        calls.on_arrival_report("bravo", CallArrival(ID, Verdict.ANNOUNCED, WALL_MS), now_ms=arrives_ms)
    calls.on_call_answered(ID, now_ms=4_000)
    calls.on_arrival_report("bravo", CallArrival(ID, Verdict.ANNOUNCED, WALL_MS), now_ms=arrives_ms)
    assert kinds(calls, 60_000) == []


def test_only_the_callees_carrier_can_say_that_a_call_arrived():
    calls = sent()
    calls.on_arrival_report("mallory", CallArrival(ID, Verdict.ANNOUNCED, WALL_MS), now_ms=100)
    assert calls.on_end_report("mallory", CallEnd(ID, WALL_MS, WALL_MS + 1, 200), now_ms=100) is None
    calls.on_call_answered(ID, now_ms=4_000)
    assert kinds(calls, 60_000) == [NOT_ARRIVED]


def test_altered_arrival_raises_an_alarm_and_does_not_count_as_arrived():
    calls = sent()
    found = calls.on_arrival_report("bravo", CallArrival(ID, Verdict.ALTERED, WALL_MS), now_ms=100)
    assert found is not None
    assert found.kind == ALTERED
    calls.on_call_answered(ID, now_ms=4_000)
    assert kinds(calls, 60_000) == [NOT_ARRIVED]


def test_short_call_that_never_arrived_raises_an_alarm_after_it_ends():
    calls = sent()
    calls.on_call_answered(ID, now_ms=4_000)
    assert calls.on_call_ended(ID, now_ms=4_500) is None
    assert kinds(calls, 6_000) == [NOT_ARRIVED]


@pytest.mark.parametrize("is_answer_first", [True, False])
def test_call_answered_only_on_the_callers_side_raises_an_alarm(is_answer_first):
    calls = sent()
    found = [calls.on_call_answered(ID, now_ms=4_000)] if is_answer_first else []
    found.append(calls.on_end_report("bravo", CallEnd(ID, 0, WALL_MS, 487), now_ms=5_000))
    if not is_answer_first:
        assert calls.on_call_answered(ID, now_ms=5_100) is None
        found += calls.take_missing_arrivals(now_ms=5_100 + ARRIVAL_MS)
    assert [one.kind for one in found if one is not None] == [NOT_ANSWERED]


@pytest.mark.parametrize(
    ("talked_ms", "kind"), [(61_000, None), (55_001, None), (55_000, None), (54_999, LONGER), (0, LONGER)]
)
@pytest.mark.parametrize("is_here_first", [True, False])
def test_talk_time_over_5_s_longer_than_the_callees_raises_an_alarm(talked_ms, kind, is_here_first):
    calls = sent()
    calls.on_call_answered(ID, now_ms=10_000)
    there = CallEnd(ID, WALL_MS, WALL_MS + talked_ms, 200)
    if is_here_first:
        found = [calls.on_call_ended(ID, now_ms=70_000), calls.on_end_report("bravo", there, now_ms=70_100)]
    else:
        found = [calls.on_end_report("bravo", there, now_ms=69_900), calls.on_call_ended(ID, now_ms=70_000)]
    assert [one.kind for one in found if one is not None] == ([kind] if kind else [])
    assert len(calls) == 0


def test_ringing_and_answered_calls_expire():
    calls = sent()
    assert kinds(calls, RINGING_MS - 1) == []
    assert len(calls) == 1
    assert kinds(calls, RINGING_MS) == []
    assert len(calls) == 0
    calls = sent()
    calls.on_call_answered(ID, now_ms=10)
    kinds(calls, ANSWERED_CALL_TTL_MS)
    assert len(calls) == 1
    kinds(calls, ANSWERED_CALL_TTL_MS + 10)
    assert len(calls) == 0


def test_oldest_call_is_evicted_when_the_table_is_full():
    calls = sent(calls_max=2)
    for number in (1, 2):
        calls.add(number.to_bytes(16), SentCall("bravo", "", "", "", "", number))
    assert [calls.get(one) is None for one in (ID, (1).to_bytes(16), (2).to_bytes(16))] == [True, False, False]


def test_the_callers_carrier_is_told_once_that_a_call_came_and_once_how_it_ended():
    calls = ArrivedCalls()
    assert calls.add(ID, "alfa", is_altered=True, now_ms=0)
    assert not calls.add(ID, "alfa", is_altered=True, now_ms=0)
    assert calls.add(ID, "alfa", is_altered=False, now_ms=0)
    assert not calls.add(ID, "alfa", is_altered=False, now_ms=0)
    assert calls.on_call_answered(ID, now_ms=5, wall_ms=WALL_MS)
    # Another way, on which it rang as well.
    assert calls.on_call_ended(ID, 487, now_ms=6, wall_ms=WALL_MS + 1) is None
    assert ID in calls
    assert calls.on_call_ended(ID, 200, now_ms=9, wall_ms=WALL_MS + 4) == (
        "alfa",
        CallEnd(ID, WALL_MS, WALL_MS + 4, 200),
    )
    assert calls.on_call_ended(ID, 200, now_ms=9, wall_ms=WALL_MS + 4) is None
    assert not calls.on_call_answered(ID, now_ms=5, wall_ms=WALL_MS)
    calls.add(ID, "alfa", is_altered=False, now_ms=0)
    calls.expire(RINGING_MS)
    assert len(calls) == 0


def test_a_call_that_is_there_is_known_by_its_callers_number():
    calls, caller, ids = ArrivedCalls(), "442071838750", [bytes([number]) * 16 for number in range(SAME_CALLER_MAX + 2)]
    for one in ids:
        calls.add(one, "alfa", is_altered=False, now_ms=0, caller=caller)
    assert calls.latest_call_from(caller, "alfa") == ids[-1]
    assert calls.latest_call_from(caller, "bravo") == calls.latest_call_from("442071838751", "alfa") == b""
    calls.on_call_ended(ids[-1], 200, now_ms=1, wall_ms=WALL_MS)
    assert calls.latest_call_from(caller, "alfa") == ids[-2]
    calls.expire(RINGING_MS)
    assert calls.latest_call_from(caller, "alfa") == b""


def test_altered_call_raises_one_alarm_however_often_it_is_reported():
    calls = sent()
    told = [calls.on_arrival_report("bravo", CallArrival(ID, Verdict.ALTERED, WALL_MS), now_ms=100) for _ in range(3)]
    assert [one is not None for one in told] == [True, False, False]


def test_forwarding_cannot_overwrite_another_call_or_exhaust_memory():
    calls, other = sent(), bytes(16)
    calls.add(other, SentCall("charlie", "442071838750", "33142685300", "2@a", "", 0))
    assert not calls.on_call_forwarded("bravo", ForwardedCall(ID, other, "390667891"), "bravo", now_ms=1)
    assert not calls.on_call_forwarded("bravo", ForwardedCall(ID, ID, "390667891"), "bravo", now_ms=1)
    call = calls.get(other)
    assert call is not None
    assert call.member_id == "charlie"
    # It forwards to itself, and that once more, and so on.
    ids, number = [ID], 0
    while ids and number < 1_000:
        one = ids.pop()
        for _ in range(FORWARDED_MAX + 1):
            number += 1
            onward = number.to_bytes(16)
            if calls.on_call_forwarded("bravo", ForwardedCall(one, onward, "4930901821"), "bravo", now_ms=1):
                ids.append(onward)
    assert len(calls) < 100


def test_a_clock_that_is_set_during_a_call_does_not_change_how_long_it_was():
    arrived = ArrivedCalls()
    arrived.add(ID, "alfa", is_altered=False, now_ms=0)
    arrived.on_call_answered(ID, now_ms=1_000, wall_ms=WALL_MS)
    told = arrived.on_call_ended(ID, 200, now_ms=61_000, wall_ms=WALL_MS - 3_600_000)
    assert told is not None
    assert (told[1].answer_ms, told[1].end_ms) == (WALL_MS, WALL_MS + 60_000)


@pytest.mark.parametrize(("sip_code", "mismatch"), [(200, None), (0, NOT_ANSWERED), (486, NOT_ANSWERED)])
def test_a_short_call_is_no_false_answer_if_the_report_of_its_end_overtakes_that_of_the_answer(sip_code, mismatch):
    calls, arrived = sent(), ArrivedCalls()
    calls.on_call_answered(ID, now_ms=1_000)
    calls.on_call_ended(ID, now_ms=1_020)
    arrived.add(ID, "alfa", is_altered=False, now_ms=0)
    _, end = arrived.on_call_ended(ID, sip_code, now_ms=1_020, wall_ms=WALL_MS)
    found = calls.on_end_report("bravo", end, now_ms=1_100)
    assert (found and found.kind) == mismatch


@pytest.mark.parametrize("is_one_report", [True, False])
def test_call_answered_on_a_second_route_raises_no_alarm(is_one_report):
    calls = sent()
    first, failed = CallArrival(ID, Verdict.ANNOUNCED, WALL_MS), CallEnd(ID, 0, WALL_MS + 50, 503)
    second = CallArrival(ID, Verdict.ANNOUNCED, WALL_MS + 90)
    calls.on_arrival_report("bravo", first, now_ms=100)
    if is_one_report:
        calls.on_arrival_report("bravo", second, now_ms=100)
        found = [calls.on_end_report("bravo", failed, now_ms=100), calls.on_call_answered(ID, now_ms=200)]
    else:
        found = [calls.on_end_report("bravo", failed, now_ms=100), calls.on_call_answered(ID, now_ms=200)]
        calls.on_arrival_report("bravo", second, now_ms=300)
    found += calls.take_missing_arrivals(now_ms=10_000)
    found.append(calls.on_end_report("bravo", CallEnd(ID, WALL_MS + 100, WALL_MS + 60_100, 200), now_ms=60_200))
    found.append(calls.on_call_ended(ID, now_ms=60_200))
    assert [one for one in found if one is not None] == []
    assert len(calls) == 0


def repeated(calls: SentCalls, now_ms: int) -> list[tuple[str, bytes]]:
    return [(member_id, one) for member_id, one, _ in calls.take_due_announcements(now_ms=now_ms)]


def test_announcement_is_repeated_until_the_call_is_answered():
    calls, onward = sent(), bytes(16)
    assert repeated(calls, REPEAT_MS - 1) == []
    assert [repeated(calls, time_ms) for time_ms in (REPEAT_MS, REPEAT_MS + 250, 2 * REPEAT_MS)] == [
        [("bravo", ID)],
        [],
        [("bravo", ID)],
    ]
    assert calls.on_call_forwarded("bravo", ForwardedCall(ID, onward, "33142685300"), "charlie", now_ms=2 * REPEAT_MS)
    both = calls.take_due_announcements(now_ms=3 * REPEAT_MS)
    assert [call.make_announcement(one, 7) for _, one, call in both] == [
        CallAnnouncement(ID, "442071838750", "4930901820", call_id_hash_of("1@a"), 7),
        CallConfirmation(onward),
    ]
    calls.on_call_answered(ID, now_ms=3 * REPEAT_MS)
    assert repeated(calls, 4 * REPEAT_MS) == []


def test_restarted_node_is_sent_all_ringing_calls():
    calls = sent(at_ms=1)
    for number in range(REPEAT_BATCH_SIZE + 9):
        calls.add(number.to_bytes(15), SentCall("bravo", "442071838750", "4930901820", "", "", 2))
    calls.add(b"other", SentCall("charlie", "442071838750", "33142685300", "", "", 2))
    calls.on_node_restarted("bravo", now_ms=100)
    assert [len(repeated(calls, 101)) for _ in range(3)] == [REPEAT_BATCH_SIZE, 10, 0]
    calls.on_node_restarted("bravo", now_ms=200)
    for number in range(REPEAT_BATCH_SIZE + 9):
        calls.on_call_ended(number.to_bytes(15), now_ms=201)
    calls.on_call_ended(ID, now_ms=201)
    assert repeated(calls, 202) == []


def test_unannounced_call_raises_no_alarm():
    calls = sent()
    calls.on_announcement_failed(ID)
    assert repeated(calls, REPEAT_MS) == [("bravo", ID)]
    calls.on_call_answered(ID, now_ms=REPEAT_MS + 1)
    assert kinds(calls, 60_000) == []
