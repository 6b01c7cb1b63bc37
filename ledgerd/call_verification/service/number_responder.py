"""Answers other members' questions whether a call that shows a number of this member is genuine.

The other members refuse a call as forged only if the answer denies it.

Source: docs/spec/protocol.md, "Calls".
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from ledger.storage.durable_files import is_present
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.call_verification.lookup_limits import STATUS_PER_S, LookupLimits
from ledgerd.call_verification.messages import (
    ConfirmationStatus,
    NumberAnswer,
    NumberAnswers,
    NumberQuestion,
    NumberQuestions,
)
from ledgerd.call_verification.number_status import NumberStatus
from ledgerd.call_verification.numbers import callee_tag_of
from ledgerd.call_verification.sent_calls import SentCalls
from ledgerd.call_verification.ttl_cache import TTLCache, join_time_and_key, key_of, time_of

RESPONSE_TIMEOUT_S: Final = 4.0
"""After this time, an answer is no longer sent, because nobody waits for it."""
RESTART_MS: Final = 60_000
"""How long a node denies no call after a restart.

The node no longer knows the calls that it sent before the restart. Somebody may be forwarding one of them.
"""
MARK: Final = "calls-served"
"""Name of an empty file in the data directory. If it exists, a node has run there before."""
ASKED_MS: Final = 30_000
"""How long a question about an unknown call is remembered, in case a proxy announces the call late."""
ASKED_MAX: Final = 50_000
ANSWERING_MAX: Final = 1_000
"""Maximum number of messages that are answered at the same time.

Further messages are dropped. Their senders get no answer, and so refuse no call.
"""


async def _no_status(_digits: str) -> NumberStatus | None:
    """Return None for each number: the default, with which no call is denied."""
    return None


def _call_key(caller: str, callee_tag: int) -> bytes:
    return f"{caller}>{callee_tag}".encode()


class NumberResponder:
    """Answers whether a call that shows one of this carrier's numbers is genuine.

    The answer depends on the status of the number (such as ported or roaming), and on the calls that this node's
    proxies send.

    Attributes:
        find_status: returns the status of a number, None if unknown.
        denies_from_ms: time by the monotonic clock before which no call is denied.
        limits: limits how many numbers other members may ask about.
    """

    def __init__(
        self,
        sent: SentCalls,
        may_lack_calls: Callable[[], Awaitable[bool]],
        serves: Callable[[str], bool],
        member_id: Callable[[], str | None] = lambda: None,
    ) -> None:
        """may_lack_calls: returns whether proxies may have sent calls that are not in ``sent``.

        serves: returns whether the chain says that this member serves a number. member_id: returns this node's member.
        """
        self.find_status: Callable[[str], Awaitable[NumberStatus | None]] = _no_status
        self.denies_from_ms = 0
        self.limits = LookupLimits(STATUS_PER_S)
        self._member_id = member_id
        self._sent = sent
        self._may_lack_calls = may_lack_calls
        self._serves = serves
        self._tasks: set[asyncio.Task[None]] = set()
        self._asked: TTLCache[bytes] = TTLCache(ASKED_MAX)
        """By caller and callee tag of an unknown call: ``join_time_and_key`` of its first question and the sender."""

    @property
    def has_statuses(self) -> bool:
        """Whether there is a source of number statuses, without which no call is ever denied."""
        return self.find_status is not _no_status

    def on_call_sent(self, caller: str, callee: str) -> int | None:
        """Return how many milliseconds ago a member asked about a call that is announced only now; None if none did."""
        self._asked.expire(steady_ms())
        asked = self._asked.pop(_call_key(caller, callee_tag_of(callee))) if len(self._asked) else None
        if asked is None:
            return None
        sender = key_of(asked).decode()
        asked_ms = time_of(asked)
        # Otherwise late announcements would use up the limit, and forged calls would pass.
        self.limits.refund(sender, caller)
        return steady_ms() - asked_ms

    def suspend_denials_after_restart(self, data: Path) -> None:
        """Deny no calls for the next minute if a node has run before with this data directory, and so has restarted."""
        mark = data / MARK
        self.denies_from_ms = steady_ms() + (RESTART_MS if is_present(mark) else 0)
        with suppress(OSError):
            mark.touch()

    def receive(self, sender: str, message: NumberQuestions, reply: Callable[[NumberAnswers], object]) -> None:
        """Answer another node's questions by calling ``reply``, as soon as all answers are known."""
        if len(self._tasks) >= ANSWERING_MAX:
            return

        async def respond() -> None:
            answers = await self.answer(sender, message.questions)
            if answers:
                reply(NumberAnswers(message.request_id, answers))

        task = asyncio.get_running_loop().create_task(respond())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def answer(self, sender: str, questions: list[NumberQuestion]) -> list[NumberAnswer]:
        """Return the answers to a member's questions; none if they are not known within ``RESPONSE_TIMEOUT_S``.

        Beyond the member's limit, the answer is ``unknown``, so that no call is refused.
        """
        asked = dict.fromkeys(question.number for question in questions)
        numbers = [number for number in asked if self._count_question(sender, number)]
        self._remember_unknown_calls(sender, questions)
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                statuses = await asyncio.gather(*(self.find_status(number) for number in numbers))
                by_number = dict(zip(numbers, statuses, strict=True))
                answers = [self._answer_question(sender, question, by_number) for question in questions]
                if all(answer.statement is ConfirmationStatus.CONFIRMED for answer in answers):
                    return answers
                # [order] Then all calls that proxies have sent by now are known.
                is_late = await self._may_lack_calls()
        except TimeoutError:
            return []
        # A call that has ended during the wait stays confirmed.
        return [
            answer
            if answer.statement is ConfirmationStatus.CONFIRMED
            else self._answer_question(sender, question, by_number, is_late=is_late)
            for question, answer in zip(questions, answers, strict=True)
        ]

    def _remember_unknown_calls(self, sender: str, questions: list[NumberQuestion]) -> None:
        time_ms = steady_ms()
        self._asked.expire(time_ms)
        for question in questions:
            key = _call_key(question.number, question.callee_tag)
            if self._asked.get(key) is None and not self._sent.find_ringing_call(question.number, question.callee_tag):
                self._asked.put(key, join_time_and_key(time_ms, sender.encode()), time_ms + ASKED_MS)

    def _count_question(self, sender: str, number: str) -> bool:
        """Count a question, each number once a minute; log it and return False if the member has reached its limit."""
        time_ms = steady_ms()
        if (
            sender == self._member_id()
            or self.limits.is_charged(sender, number, now_ms=time_ms)
            or self.limits.count_lookup(sender, number, now_ms=time_ms)
        ):
            return True
        hint = "the member is either enumerating your numbers or receiving many calls that spoof them"
        get_log("calls").warning("number status: limit reached", member_id=sender, hint=hint)
        return False

    def _answer_question(
        self,
        sender: str,
        question: NumberQuestion,
        statuses: dict[str, NumberStatus | None],
        *,
        is_late: bool = True,
    ) -> NumberAnswer:
        """Return the answer by what is known now. statuses: of the numbers that are within the member's limit."""
        if question.number not in statuses:
            return NumberAnswer(ConfirmationStatus.UNKNOWN, None)
        answer = self._judge_call(sender, question, statuses[question.number], is_late=is_late)
        if answer.statement is ConfirmationStatus.CONFIRMED:
            # Every call from a ported number is asked about, and these must not use up the limit.
            self.limits.refund(sender, question.number)
        return answer

    def _judge_call(
        self, sender: str, question: NumberQuestion, status: NumberStatus | None, *, is_late: bool
    ) -> NumberAnswer:
        number = question.number
        callee_tag = question.callee_tag
        if not self._serves(number):
            return NumberAnswer(ConfirmationStatus.UNKNOWN, None)
        if status is not None and question.announced_by in status.members:
            return NumberAnswer(ConfirmationStatus.CONFIRMED, None)
        announcement_id = self._sent.find_ringing_call(number, callee_tag)
        own = self._sent.get(announcement_id)
        if own is not None:
            self._sent.add_arrival_member(announcement_id, sender)
            # Whoever forwards a call has announced it.
            return NumberAnswer(ConfirmationStatus.CONFIRMED, None if own.came_from else announcement_id)
        if status is not None and not status.is_exclusive:
            return NumberAnswer(ConfirmationStatus.ELSEWHERE, None)
        asked = self._asked.get(_call_key(number, callee_tag))
        if (
            status is None
            or is_late
            or steady_ms() < self.denies_from_ms
            # It was announced during the wait, and is already answered or has ended.
            or asked is None
            or self._sent.may_have_sent(number, callee_tag, member_id=sender, arrived_ms=time_of(asked))
        ):
            return NumberAnswer(ConfirmationStatus.UNKNOWN, None)
        return NumberAnswer(ConfirmationStatus.DENIED, None)
