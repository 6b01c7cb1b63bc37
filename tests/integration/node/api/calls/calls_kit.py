"""Two nodes with call verification, connected in this process."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from ledger.number_entries import NumberRangeEntry, WarnedPrefix, WarningReason, WarningsEntry
from ledger.state.state import EMPTY_STATE
from ledgerd.call_verification.messages import CallMessage, NumberQuestion, NumberQuestions
from ledgerd.call_verification.number_status import NumberStatus
from ledgerd.call_verification.numbering import Numbering
from ledgerd.call_verification.question_batches import NO_OBJECTION, OnAnswer
from ledgerd.call_verification.service.call_verification import CallVerification
from ledgerd.node.api.calls.call_endpoints import CallEndpoints
from ledgerd.node.service.call_process import CallServer

ALFA, BRAVO, CHARLIE, NOBODY = "+442071838750", "+4930901820", "+33142685300", "+390667891"
NUMBERS = Numbering(
    EMPTY_STATE.changed(
        {
            ("range", "44"): NumberRangeEntry("alfa", 1, None),
            ("range", "49"): NumberRangeEntry("bravo", 0, None),
            ("range", "33"): NumberRangeEntry("charlie", 0, None),
            ("warning", "bravo"): WarningsEntry([WarnedPrefix("44", WarningReason.FORGED, 1 << 50)]),
        }
    )
)


class Wire:
    """Carries messages between desks at once, unless it is cut."""

    def __init__(self, member_id: str, desks: dict[str, CallVerification]) -> None:
        self.member_id, self.desks, self.is_cut = member_id, desks, False
        self.is_hanging = False
        self.waiting: list[Callable[[], None]] = []
        """Who asked while the other nodes hung."""

    def send(self, member_id: str, message: CallMessage) -> bool:
        if self.is_cut or member_id not in self.desks:
            return False
        self.desks[member_id].on_message(self.member_id, message)
        return True

    def has_all_messages(self, member_id: str) -> bool:
        return not self.is_cut and member_id in self.desks

    def ask(self, member_id: str, question: NumberQuestion, on_answer: OnAnswer) -> None:
        def ask_now() -> None:
            message = NumberQuestions(1, [question])
            responder.receive(self.member_id, message, lambda reply: on_answer(reply.answers[0]))

        if member_id == self.member_id:
            on_answer(NO_OBJECTION)
            return
        responder = self.desks[member_id].responder
        if self.is_hanging:
            self.waiting.append(ask_now)
        elif not self.is_cut:
            ask_now()

    def expected_answer_ms(self, _member_id: str) -> int:
        return 0 if self.is_cut else 80


async def exclusive(_digits: str) -> NumberStatus:
    """Every number can only call through its carrier."""
    return NumberStatus(is_exclusive=True)


@asynccontextmanager
async def serving_calls(endpoints: CallEndpoints) -> AsyncIterator[int]:
    """Serve proxies; yield the port."""
    server = CallServer(endpoints)
    try:
        yield await server.start("127.0.0.1", 0)
    finally:
        await server.close(1.0)
