"""What a called user and the alarms say about a call if a node reads its proxy's reports late."""

import asyncio
from itertools import product

import pytest

from ledgerd.call_verification.registrations import UserLocation
from ledgerd.call_verification.sent_calls import ARRIVAL_MS, REPEAT_MS
from ledgerd.call_verification.service import call_verification, direct_calls, mismatch_alarms, user_subscriptions
from ledgerd.call_verification.service.call_verification import CallVerification
from ledgerd.call_verification.service.user_subscriptions import UserSubscriptions
from tests.integration.node.api.calls.calls_kit import ALFA, BRAVO, NUMBERS, Wire
from tests.kits.waiting import until

BEGAN_MS, TALK_MS, STALL_MS = 1_798_761_600_000, 20_000, 7_000


class Carriers:
    """A user at alfa calls a user at bravo, who listens."""

    def __init__(self, monkeypatch):
        self.now_ms, self.alarms, self.nodes = BEGAN_MS, [], {}
        for module, clock in product((call_verification, direct_calls, user_subscriptions), ("now_ms", "steady_ms")):
            monkeypatch.setattr(module, clock, lambda: self.now_ms)
        monkeypatch.setattr(mismatch_alarms, "REPORT_S", 0)
        for name in ("alfa", "bravo"):
            self.nodes[name] = CallVerification(
                Wire(name, self.nodes),
                lambda name=name: name,
                lambda: NUMBERS,
                raise_alarm=self.alarms.append,
                subscriptions=UserSubscriptions(lambda _digits: b"key"),
            )
        self.alfa, self.bravo = self.nodes.values()
        self.bravo.subscriptions.subscribe(1, BRAVO[1:], b"key", is_screening=False)

    async def let_pass(self, ms):
        self.now_ms += ms
        for node in self.nodes.values():
            node.do_periodic_work()
        await asyncio.sleep(0.01)


@pytest.fixture
def carriers(monkeypatch):
    return Carriers(monkeypatch)


@pytest.mark.parametrize("is_direct", [True, False])
@pytest.mark.parametrize(("answer_delay_ms", "end_delay_ms"), list(product((0, STALL_MS), repeat=2)))
async def test_both_users_get_the_duration_that_the_proxy_measured(carriers, is_direct, answer_delay_ms, end_delay_ms):
    alfa, bravo = carriers.alfa, carriers.bravo
    call = alfa.announce(ALFA, BRAVO, "call", is_located=is_direct).call_handle
    if not is_direct:
        await bravo.verdict(bravo.incoming_call(ALFA, BRAVO, "call", call))
    reporting = [alfa] if is_direct else [alfa, bravo]
    await carriers.let_pass(answer_delay_ms)
    for node in reporting:
        node.on_call_answered(call)
    await carriers.let_pass(TALK_MS - answer_delay_ms + end_delay_ms)
    for node in reporting:
        node.on_call_ended(call, 200, TALK_MS)
    await carriers.let_pass(ARRIVAL_MS)
    answer_ms = BEGAN_MS + min(answer_delay_ms, end_delay_ms)
    for node, is_caller in ((alfa, True), (bravo, False)):
        end = node.subscriptions.find_call(call, is_caller).end
        assert (end.answer_ms, end.end_ms) == (answer_ms, answer_ms + TALK_MS)
    assert carriers.alarms == []


@pytest.mark.parametrize(("is_located", "alarms"), [(True, []), (False, ["call-not-arrived"])])
async def test_call_to_a_users_address_need_not_arrive_at_a_proxy(carriers, is_located, alarms):
    carriers.alfa.on_call_answered(carriers.alfa.announce(ALFA, BRAVO, "call", is_located=is_located).call_handle)
    await carriers.let_pass(ARRIVAL_MS)
    await until(lambda: is_located or carriers.alarms)
    assert [alarm.kind for alarm in carriers.alarms] == alarms


@pytest.mark.parametrize("is_roaming", [True, False])
@pytest.mark.parametrize("has_arrived", [True, False])
async def test_alarm_waits_for_a_stalled_node_of_the_callee(carriers, monkeypatch, has_arrived, is_roaming):
    """After the stall, the node answers the question first, and reports the arrival with its next batch."""
    alfa, bravo = carriers.alfa, carriers.bravo
    callee = BRAVO
    if is_roaming:  # Alfa serves the number, and answers at once. The user is registered at bravo.
        callee = f"{ALFA[:-1]}1"
        monkeypatch.setattr(alfa, "_locate_user", lambda _number: UserLocation("sip:a@bravo", "bravo", 1 << 50, True))
    ask, answered = alfa.messenger.ask, set()

    def ask_then_report(member_id, question, on_answer):
        def answer_then_report(answer):
            on_answer(answer)
            carriers.nodes[member_id].do_periodic_work()
            answered.add(member_id)

        ask(member_id, question, answer_then_report)

    monkeypatch.setattr(alfa.messenger, "ask", ask_then_report)
    alfa.messenger.is_hanging = True
    call = alfa.announce(ALFA, callee, "call").call_handle
    alfa.on_call_answered(call)
    await carriers.let_pass(ARRIVAL_MS)
    await carriers.let_pass(STALL_MS)
    assert carriers.alarms == []

    if has_arrived:
        await bravo.verdict(bravo.incoming_call(ALFA, callee, "call", call))
    (answer_question,) = alfa.messenger.waiting
    answer_question()
    await until(lambda: answered == ({"alfa", "bravo"} if is_roaming else {"bravo"}))
    await carriers.let_pass(0)
    assert [alarm.kind for alarm in carriers.alarms] == ([] if has_arrived else ["call-not-arrived"])


@pytest.mark.parametrize("is_rerouted", [True, False])
@pytest.mark.parametrize("is_first_lost", [True, False])
async def test_user_is_told_if_a_call_takes_the_default_route(carriers, is_rerouted, is_first_lost):
    carriers.alfa.messenger.is_cut = is_first_lost
    call = carriers.alfa.announce(ALFA, BRAVO, "call", is_rerouted=is_rerouted).call_handle
    carriers.alfa.messenger.is_cut = False
    await carriers.let_pass(REPEAT_MS if is_first_lost else 0)
    carriers.bravo.subscriptions.on_call_rerouted("charlie", call)
    heard = carriers.bravo.subscriptions.find_call(call, is_caller=False)
    assert (heard.is_rerouted, heard.has_arrived) == (is_rerouted, False)
