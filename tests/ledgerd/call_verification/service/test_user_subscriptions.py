"""Users are told of calls to their number, and of no others; proxies are told what they refuse."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from ledger.number_entries import NumberRangeEntry
from ledger.state.state import EMPTY_STATE
from ledgerd.base.http.errors import Overloaded, TooManyRequests
from ledgerd.call_verification.messages import CallAnnouncement, CallEnd, CallMessage, PlacedCall, Verdict
from ledgerd.call_verification.numbering import Numbering
from ledgerd.call_verification.service import user_decisions, user_subscriptions
from ledgerd.call_verification.service.call_verification import USER_POLL_INTERVAL_MS, CallVerification
from ledgerd.call_verification.service.user_decisions import UNDECIDED_MS
from ledgerd.call_verification.service.user_subscriptions import FLOOD_CALLS, SAME_NUMBER_MAX, UserSubscriptions

ANNA, BERT, CALLER = "442071838750", "442071838751", "4930901820"
KEY = b"key of anna"


def announced(number: int, callee: str = ANNA) -> CallAnnouncement:
    return CallAnnouncement(number.to_bytes(16), CALLER, callee, bytes(16), 0)


async def test_subscriber_receives_call_events_and_can_refuse_a_call():
    lines = UserSubscriptions({ANNA: KEY, BERT: b"key of bert"}.get)
    lines.subscribe(1, ANNA, KEY, False)
    for message in (announced(1), announced(2, BERT), announced(1)):
        lines.on_call_announced("bravo", message)
    one, two = announced(1).announcement_id, announced(2).announcement_id
    assert not lines.is_deciding(one)
    assert lines.record_decision(one, True)
    assert lines.record_decision(one, False)
    assert lines.on_call_arrived(one, ANNA, Verdict.ANNOUNCED, is_refused=False)
    assert lines.on_call_arrived(one, ANNA, Verdict.ANNOUNCED, is_refused=False)
    assert not lines.on_call_arrived(one, BERT, Verdict.ALTERED, is_refused=False)
    assert not lines.on_call_arrived(two, BERT, Verdict.ANNOUNCED, is_refused=False)
    assert not lines.record_decision(two, True)
    lines.on_call_ended(CallEnd(one, 0, 9, 603))
    events = [await lines.next_event(1) or {} for _ in range(3)]
    assert [(event["event"], event["id"]) for event in events] == [
        (name, one.hex()) for name in ("call", "arrived", "ended")
    ]
    assert (events[0]["caller"], events[0]["carrier"], events[1]["refused"]) == (f"+{CALLER}", "bravo", True)
    lines.unsubscribe(1)
    assert await lines.next_event(1) is None


async def test_a_call_that_rings_can_still_be_refused(monkeypatch: pytest.MonkeyPatch):
    desk = OwnNode().desk
    desk.subscriptions.subscribe(2, ANNA, KEY, False)
    for number in (1, 2, 3):
        desk.on_message("bravo", announced(number))
        asked = desk.incoming_call(f"+{CALLER}", f"+{ANNA}", f"{number}@b", announced(number).announcement_id)
        answer = await desk.verdict(asked)
        assert (answer.is_refused, answer.again_ms) == (False, USER_POLL_INTERVAL_MS)
    one, two, three = (announced(number).announcement_id for number in (1, 2, 3))
    assert desk.subscriptions.record_decision(one, True)
    asked = desk.incoming_call(f"+{CALLER}", f"+{ANNA}", "1@b", one)
    answer = await desk.verdict(asked)
    assert (answer.is_refused, answer.again_ms) == (True, 0)
    # One that was answered, and one that has rung for too long.
    assert desk.on_call_answered(two)
    assert not desk.subscriptions.record_decision(two, True)
    later_ms = user_decisions.steady_ms() + UNDECIDED_MS
    monkeypatch.setattr(user_decisions, "steady_ms", lambda: later_ms)
    assert not desk.subscriptions.record_decision(three, True)
    answer = await desk.verdict(desk.incoming_call(f"+{CALLER}", f"+{ANNA}", "3@b", three))
    assert (answer.is_refused, answer.again_ms) == (False, 0)


async def test_wait_for_a_screening_decision_is_bounded(monkeypatch: pytest.MonkeyPatch):
    time_ms = 1_000
    monkeypatch.setattr(user_subscriptions, "steady_ms", lambda: time_ms)
    lines = UserSubscriptions({ANNA: KEY}.get)
    lines.subscribe(3, ANNA, KEY, True)
    lines.on_call_announced("bravo", announced(1))
    one = announced(1).announcement_id
    assert lines.is_deciding(one)
    waiting = asyncio.create_task(lines.wait_for_decision(one))
    await asyncio.sleep(0)
    assert lines.record_decision(one, True)
    await waiting
    lines.on_call_announced("bravo", announced(2))
    time_ms += user_subscriptions.SCREENING_MS
    assert not lines.is_deciding(announced(2).announcement_id)


async def test_a_stream_ends_when_another_key_is_registered(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(user_subscriptions, "CHECK_S", 0.01)
    keys = {ANNA: KEY}
    lines = UserSubscriptions(keys.get)
    lines.subscribe(4, ANNA, KEY, False)
    keys[ANNA] = b"another key"
    lines.on_call_announced("bravo", announced(1))
    assert [await lines.next_event(4) for _ in range(2)] == [{"event": "replaced"}, None]


async def test_streams_are_bounded():
    lines = UserSubscriptions({ANNA: KEY}.get)
    for number in range(SAME_NUMBER_MAX):
        lines.subscribe(number, ANNA, KEY, False)
    with pytest.raises(Overloaded):
        lines.subscribe(6, ANNA, KEY, False)
    lines.unsubscribe(0)
    lines.subscribe(7, ANNA, KEY, False)


async def test_a_flood_of_calls_to_one_number_takes_no_room_from_others():
    lines = UserSubscriptions({ANNA: KEY, BERT: b"key of bert"}.get)
    lines.subscribe(8, ANNA, KEY, False)
    lines.subscribe(9, BERT, b"key of bert", False)
    for number in range(10 * FLOOD_CALLS):
        lines.on_call_announced("bravo", announced(number))
    lines.on_call_announced("bravo", announced(1 << 20, BERT))
    assert len(lines._calls) == FLOOD_CALLS + 1
    assert lines.find_call(announced(1 << 20).announcement_id, is_caller=False) is not None


class OwnNode:
    """One of two nodes of a carrier, for what they tell each other."""

    def __init__(self) -> None:
        subscriptions = UserSubscriptions({ANNA: KEY}.get)
        self.desk = CallVerification(
            self,  # type: ignore[arg-type]
            lambda: "alfa",
            lambda: Numbering(EMPTY_STATE),
            subscriptions=subscriptions,
        )
        self.desk.subscriptions.decisions.send = lambda message: self.send("alfa", message)
        self.other = self

    def expected_answer_ms(self, _member_id: str) -> int:
        return 0

    def send(self, member_id: str, message: CallMessage) -> bool:
        if member_id == "alfa" and self.other is not self:
            self.other.desk.on_message("alfa", message)
        return True


async def test_user_decision_reaches_every_node_and_survives_a_restart(tmp_path: Path):
    one, other = OwnNode(), OwnNode()
    one.other, other.other = other, one
    await other.desk.subscriptions.decisions.load(tmp_path)
    one.desk.subscriptions.subscribe(10, ANNA, KEY, True)
    for node in (one, other):
        node.desk.on_message("bravo", announced(1))
    call_id = announced(1).announcement_id
    assert other.desk.subscriptions.is_deciding(call_id)
    assert one.desk.subscriptions.record_decision(call_id, True)
    assert not other.desk.subscriptions.is_deciding(call_id)
    answer = await other.desk.verdict(other.desk.incoming_call(f"+{CALLER}", f"+{ANNA}", "1@b"))
    assert answer.is_refused
    assert not one.desk.subscriptions.record_decision(call_id, True)
    other.desk.on_call_ended(call_id, 603)
    events = [await one.desk.subscriptions.next_event(10) or {} for _ in range(3)]
    assert [event["event"] for event in events] == ["call", "arrived", "ended"]
    assert events[1]["refused"]
    # And after a restart.
    assert other.desk.subscriptions.decisions._saving is not None
    await other.desk.subscriptions.decisions._saving
    assert ANNA.encode() not in (tmp_path / user_decisions.FILE).read_bytes()
    again = OwnNode()
    await again.desk.subscriptions.decisions.load(tmp_path)
    again.desk.on_message("bravo", announced(1))
    asked = again.desk.incoming_call(f"+{CALLER}", f"+{ANNA}", "1@b")
    assert (await again.desk.verdict(asked)).is_refused
    assert not again.desk.subscriptions.on_call_arrived(call_id, BERT, Verdict.ALTERED, is_refused=False)


BRITAIN = Numbering(EMPTY_STATE.changed({("range", "44"): NumberRangeEntry("alfa", 0, None)}))


def two_nodes() -> tuple[OwnNode, OwnNode]:
    """Return two nodes of the carrier that serves Britain's numbers."""
    one, other = OwnNode(), OwnNode()
    one.other, other.other = other, one
    for node in (one, other):
        node.desk.numbering = lambda: BRITAIN
    return one, other


async def events_of(node: OwnNode, number: int, count: int) -> list[dict[str, Any]]:
    return [await node.desk.subscriptions.next_event(number) or {} for _ in range(count)]


async def test_subscriber_is_notified_of_calls_placed_through_another_node():
    one, other = two_nodes()
    other.desk.subscriptions.subscribe(20, ANNA, KEY, False)
    call_id = one.desk.announce(f"+{ANNA}", f"+{CALLER}", "1@a", is_withheld=True).call_handle
    assert one.desk.announce(f"+{CALLER}", f"+{BERT}", "2@a").call_handle
    one.desk.on_call_answered(call_id)
    one.desk.on_call_ended(call_id, 200)
    placed, ended = await events_of(other, 20, 2)
    assert (placed["event"], placed["id"], placed["callee"], placed["carrier"]) == (
        "placed",
        call_id.hex(),
        f"+{CALLER}",
        None,
    )
    assert (ended["event"], ended["id"], ended["sip_code"]) == ("ended", call_id.hex(), 200)
    assert 0 < ended["answer_ms"] <= ended["end_ms"]
    call = other.desk.subscriptions.find_call(call_id, is_caller=True)
    assert call is not None
    assert call.public_key == KEY
    assert other.desk.subscriptions.find_call(call_id, is_caller=False) is None


async def test_a_caller_does_not_learn_where_a_called_customer_forwards_to():
    node, _ = two_nodes()
    node.desk.subscriptions.subscribe(21, ANNA, KEY, False)
    first = node.desk.announce(f"+{ANNA}", f"+{BERT}", "1@a").call_handle
    asked = node.desk.incoming_call(f"+{ANNA}", f"+{BERT}", "1@a", first)
    assert (await node.desk.verdict(asked)).assessment.verdict is Verdict.ANNOUNCED
    # Bert's telephone system begins another call, which still shows Anna's number.
    node.desk.announce(f"+{ANNA}", f"+{CALLER}", "2@pbx")
    node.desk.on_call_ended(first, 487)
    later = node.desk.announce(f"+{ANNA}", f"+{CALLER}", "3@a").call_handle
    events = await events_of(node, 21, 3)
    assert [(event["event"], event["id"]) for event in events] == [
        ("placed", first.hex()),
        ("ended", first.hex()),
        ("placed", later.hex()),
    ]


async def test_both_ends_of_a_call_within_a_carrier_have_one_record_each():
    lines = UserSubscriptions({ANNA: KEY, BERT: b"key of bert"}.get)
    lines.subscribe(22, BERT, b"key of bert", False)
    one = announced(1).announcement_id
    assert lines.on_call_placed(PlacedCall(one, ANNA, BERT, "alfa"))
    lines.on_call_announced("alfa", CallAnnouncement(one, ANNA, BERT, bytes(16), 0))
    keys = [call.public_key for side in (True, False) if (call := lines.find_call(one, side)) is not None]
    assert keys == [KEY, b"key of bert"]
    for is_caller in (True, False):
        assert lines.reserve_record(one, is_caller, b"first")
        assert not lines.reserve_record(one, is_caller, b"second")
        lines.end_record_reservation(one, is_caller, False)
        # The first was refused.
        assert lines.reserve_record(one, is_caller, b"second")
        lines.end_record_reservation(one, is_caller, True)
        assert lines.reserve_record(one, is_caller, b"second")
        lines.end_record_reservation(one, is_caller, False)
        assert not lines.reserve_record(one, is_caller, b"third")


async def test_calls_and_records_per_number_are_limited(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(user_subscriptions, "steady_ms", lambda: 1_000_000)
    monkeypatch.setattr(user_subscriptions, "RECORDS_BURST_MAX", 2)
    lines = UserSubscriptions({ANNA: KEY, BERT: b"key of bert"}.get)
    placed = [
        lines.on_call_placed(PlacedCall(number.to_bytes(16), ANNA, CALLER, None)) for number in range(FLOOD_CALLS + 2)
    ]
    assert placed == [True] * FLOOD_CALLS + [False] * 2
    assert lines.on_call_placed(PlacedCall((1 << 20).to_bytes(16), BERT, CALLER, None))
    for number in range(2):
        assert lines.reserve_record(number.to_bytes(16), True, b"mine")
    with pytest.raises(TooManyRequests):
        lines.reserve_record((2).to_bytes(16), True, b"mine")
    assert lines.reserve_record((1 << 20).to_bytes(16), True, b"of bert")


async def test_snapshot_has_the_calls_of_a_gap_but_none_of_an_earlier_user(monkeypatch: pytest.MonkeyPatch):
    keys = {ANNA: KEY}
    lines = UserSubscriptions(keys.get)

    async def snapshot():
        lines.subscribe(1, ANNA, keys[ANNA], False, wants_states=True)
        event = await lines.next_event(1)
        lines.unsubscribe(1)
        return [(int(call["id"], 16), call["declined"], call["sip_code"]) for call in event["calls"]]

    assert await snapshot() == []
    for number in (1, 2):
        lines.on_call_announced("bravo", announced(number))
    lines.record_decision(announced(1).announcement_id, True)
    lines.on_call_ended(CallEnd(announced(1).announcement_id, 0, 9, 603))
    later_ms = user_subscriptions.steady_ms() + user_subscriptions.RESUME_MS
    monkeypatch.setattr(user_subscriptions, "steady_ms", lambda: later_ms)
    lines.on_call_announced("bravo", announced(3))
    assert await snapshot() == [(1, True, 603), (2, False, 0)]
    keys[ANNA] = b"key of the next user"
    assert await snapshot() == []


async def test_stream_of_states_ends_instead_of_dropping_one():
    lines = UserSubscriptions({ANNA: KEY}.get)
    lines.subscribe(1, ANNA, KEY, False, wants_states=True)
    for number in range(FLOOD_CALLS):
        lines.on_call_announced("bravo", announced(number))
        lines.on_call_ended(CallEnd(announced(number).announcement_id, 0, 9, 487))
    assert await lines.next_event(1) is None


def test_only_a_late_announcement_of_a_ringing_call_keeps_its_id():
    desk = OwnNode().desk

    def announce(call_id, **options):
        return desk.announce(f"+{CALLER}", f"+{ANNA}", call_id, **options).call_handle

    first = announce("1@a")
    assert announce("1@a", is_late=True) == first
    assert announce("2@a", is_late=True) != first
    # A caller repeats its Call-ID after a challenge, whose end may be reported later.
    assert announce("1@a") != first
