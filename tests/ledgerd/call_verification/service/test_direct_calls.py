"""Reports on calls that go straight to a user's phone, and the tickets that outlast a restart."""

import pytest

from ledgerd.call_verification.messages import (
    CallAnnouncement,
    CallArrival,
    CallDecision,
    CallEnd,
    UserDecision,
    Verdict,
)
from ledgerd.call_verification.numbers import NO_CALL_ID
from ledgerd.call_verification.service import direct_calls
from ledgerd.call_verification.service.direct_calls import DirectCalls
from ledgerd.call_verification.service.user_subscriptions import UserCall, UserSubscriptions
from ledgerd.node.api.calls.call_tickets import make_ticket, read_ticket

ID, KEY, SECRET = b"i" * 16, b"k" * 33, b"s" * 32
CALLER, CALLEE = "442079460101", "493023125101"
ARRIVAL, END = CallArrival(ID, Verdict.ANNOUNCED, 1), CallEnd(ID, 1, 2, 200)
ANNOUNCEMENT = CallAnnouncement(ID, CALLER, CALLEE, NO_CALL_ID, 1)


async def announced_by(member_id):
    """Return the callee's side of a call, and the messages that it sends."""
    subscriptions, sent = UserSubscriptions(lambda _digits: KEY), []
    direct = DirectCalls(subscriptions, lambda *message: sent.append(message), {CALLER: "alpha"}.get)
    subscriptions.subscribe(1, CALLEE, KEY, is_screening=False)
    subscriptions.on_call_announced(member_id, ANNOUNCEMENT)
    await subscriptions.next_event(1)
    return subscriptions, direct, sent


@pytest.mark.parametrize(("member_id", "verdict"), [("alpha", "announced"), ("gamma", "unknown")])
async def test_member_confirms_only_its_own_numbers(member_id, verdict):
    subscriptions, direct, _ = await announced_by(member_id)
    assert direct.on_report(member_id, ARRIVAL)
    assert (await subscriptions.next_event(1))["verdict"] == verdict


async def test_reports_count_only_from_the_announcing_member_until_a_proxy_sees_the_call():
    subscriptions, direct, sent = await announced_by("alpha")
    assert not direct.on_report("gamma", END)
    assert direct.on_report("alpha", ARRIVAL)
    subscriptions.on_call_arrived(ID, CALLEE, Verdict.CONTRADICTED, is_refused=False)
    assert [(await subscriptions.next_event(1))["verdict"] for _ in range(2)] == ["announced", "contradicted"]
    assert not direct.on_report("alpha", END)
    assert subscriptions.record_decision(ID, is_refused=True)
    assert sent == []


def test_only_the_callees_carrier_can_refuse_a_call():
    direct = DirectCalls(UserSubscriptions(), lambda *_: None, lambda _digits: None)
    direct.add("beta", ANNOUNCEMENT)
    for member_id, is_refused in (("gamma", False), ("beta", True)):
        direct.on_decision(member_id, UserDecision(ID, CALLEE, CallDecision.REFUSED))
        assert direct.on_call_ringing(ID)[0] is is_refused


def test_arrival_and_end_are_repeated_in_case_they_are_lost(monkeypatch):
    sent = []
    direct = DirectCalls(UserSubscriptions(), lambda _member_id, message: sent.append(message), lambda _digits: None)
    for second in range(60):
        monkeypatch.setattr(direct_calls, "steady_ms", lambda second=second: 1000 * second)
        if second == 0:
            direct.add("beta", ANNOUNCEMENT)
        if second == 5:
            direct.on_call_ended(ID, 487)
        direct.on_call_ringing(ID)
        direct.repeat_ends()
    assert [type(message) for message in sent] == [CallArrival, CallAnnouncement, CallArrival] + [CallEnd] * (
        1 + direct_calls.END_REPEATS
    )
    assert sent[3] == sent[-1]


def test_ticket_is_valid_only_for_its_carrier_call_and_end():
    call = UserCall(CALLEE, CALLER, KEY, 5)
    ticket = make_ticket(SECRET, ID, call, is_caller=False)
    assert read_ticket(SECRET, ID, ticket, is_caller=False) == call
    assert read_ticket(SECRET, ID, ticket, is_caller=True) is None
    assert read_ticket(SECRET, bytes(16), ticket, is_caller=False) is None
    assert read_ticket(b"other", ID, ticket, is_caller=False) is None
    for damaged in ("", "zz", ticket[:-2] + "06"):
        assert read_ticket(SECRET, ID, damaged, is_caller=False) is None


def test_forgotten_call_is_restored_only_after_a_proxy_has_reported_its_end():
    subscriptions, call = UserSubscriptions(), UserCall(CALLEE, CALLER, KEY, 5)
    assert not subscriptions.restore_call(ID, is_caller=False, call=call)
    subscriptions.on_unknown_call_ended(ID, 200)
    assert subscriptions.restore_call(ID, is_caller=False, call=call)
    assert subscriptions.reserve_record(ID, is_caller=False, commitment=b"first")
    assert subscriptions.restore_call(ID, is_caller=False, call=UserCall(CALLEE, CALLER, KEY, 5))
    assert not subscriptions.reserve_record(ID, is_caller=False, commitment=b"second")
