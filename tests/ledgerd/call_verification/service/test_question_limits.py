"""A member cannot list another's numbers, and real calls do not use up its limits."""

from collections import Counter

import pytest

from ledgerd.call_verification.lookup_limits import BURST_MAX, STATUS_PER_S
from ledgerd.call_verification.messages import ConfirmationStatus, NumberQuestion
from ledgerd.call_verification.number_status import NumberStatus
from ledgerd.call_verification.sent_calls import SentCalls
from ledgerd.call_verification.service import number_responder
from ledgerd.call_verification.service.call_verification import CallVerification
from ledgerd.call_verification.service.number_responder import NumberResponder
from tests.integration.node.api.calls.calls_kit import Wire
from tests.ledgerd.call_verification.service.kit import ANNA, BEN, NUMBERS

NUMBERS_ASKED = [f"44207946{number:04}" for number in range(BURST_MAX + 200)]


async def test_only_a_call_that_arrives_as_announced_is_refunded():
    desks, arrivals = {}, []
    for name in ("alfa", "bravo"):
        desks[name] = CallVerification(
            Wire(name, desks), lambda name=name: name, lambda: NUMBERS, on_arrival=lambda *call: arrivals.append(call)
        )
    alfa, bravo = desks["alfa"], desks["bravo"]
    handle = bravo.announce(BEN, ANNA, "1@bravo").call_handle
    await alfa.verdict(alfa.incoming_call(BEN, "+442079460999", "1@bravo", handle))
    assert arrivals == []
    for _ in range(2):
        await alfa.verdict(alfa.incoming_call(BEN, ANNA, "1@bravo", handle))
    assert arrivals == [("bravo", ANNA[1:])]


@pytest.fixture
def responder(monkeypatch):
    async def is_late():
        return False

    async def ported(_digits):
        return NumberStatus(is_exclusive=False, members=frozenset({"charlie"}))

    monkeypatch.setattr(number_responder, "steady_ms", lambda: 0)
    made = NumberResponder(SentCalls(), is_late, lambda _digits: True, lambda: "alfa")
    made.find_status = ported
    return made


async def statements(responder, sender, numbers, announced_by=None):
    questions = [NumberQuestion(number, 0, announced_by) for number in numbers]
    batches = [await responder.answer(sender, questions[at : at + 32]) for at in range(0, len(questions), 32)]
    return Counter(answer.statement for batch in batches for answer in batch)


async def test_status_of_numbers_cannot_be_listed(responder, monkeypatch):
    told, withheld = ConfirmationStatus.ELSEWHERE, ConfirmationStatus.UNKNOWN
    assert await statements(responder, "bravo", NUMBERS_ASKED) == {told: BURST_MAX, withheld: 200}
    assert responder.limits.refused == 200
    assert await statements(responder, "bravo", NUMBERS_ASKED[BURST_MAX:], "charlie") == {withheld: 200}
    assert await statements(responder, "charlie", NUMBERS_ASKED[BURST_MAX:]) == {told: 200}
    monkeypatch.setattr(number_responder, "steady_ms", lambda: 1_000)
    assert (await statements(responder, "bravo", NUMBERS_ASKED[BURST_MAX:]))[told] == STATUS_PER_S


async def test_honest_questions_do_not_use_up_the_limit(responder):
    """Calls from ported numbers, a flood of forged calls from one number, and the carrier's own questions."""
    await statements(responder, "bravo", NUMBERS_ASKED, "charlie")
    await statements(responder, "bravo", NUMBERS_ASKED[:1] * 40 * BURST_MAX)
    await statements(responder, "alfa", NUMBERS_ASKED)
    assert responder.limits.refused == 0
