"""Asks other carriers whether they have sent certain calls, with many questions in one message.

Each node knows only the calls of its own proxies, so a call is denied only if all nodes of a member deny it.

Source: docs/spec/protocol.md, "Calls".
"""

from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ledgerd.call_verification.messages import (
    QUESTIONS_MAX,
    ConfirmationStatus,
    NumberAnswer,
    NumberAnswers,
    NumberQuestion,
    NumberQuestions,
)

DEFAULT_LATENCY_MS: Final = 100
"""Expected time until a member answers a question, if it has never answered one."""
STALE_MS: Final = 100
"""If a batch has no answer for so long, the next one is sent. A busy node delays its denials by a second or more, and
the next questions must not wait for that as well."""
WAITING_MS: Final = 4_000
"""Questions without an answer are dropped after this time, because no proxy waits longer."""
WAITING_MAX: Final = 10_000
"""Maximum number of waiting questions to one member; if there are more, the oldest are dropped."""

OnAnswer = Callable[[NumberAnswer], object]
NO_OBJECTION: Final = NumberAnswer(ConfirmationStatus.DENIED, None)
"""The weakest answer, which any other answer of a node replaces."""


class _PendingQuestion(NamedTuple):
    asked_ms: int
    question: NumberQuestion
    on_answer: OnAnswer


@dataclass(slots=True)
class _Batch:
    """Questions that were sent to all nodes of a member in one message, and the answers so far."""

    sent_ms: int
    nodes: set[bytes]
    """Nodes that have not answered yet."""
    asked: list[_PendingQuestion]
    answers: list[NumberAnswer] = field(default_factory=list)


class QuestionBatches:
    """Collects questions to other members about calls that show one of their numbers, and processes the answers.

    Further questions are collected until the member has answered, ``STALE_MS`` has passed, or they fill a message.
    All times are those of a monotonic clock.
    """

    def __init__(self) -> None:
        self._rounds: dict[int, _Batch] = {}
        """By request id."""
        self._latest: dict[str, int] = {}
        """By member: the request id of the last batch."""
        self._waiting: dict[str, deque[_PendingQuestion]] = {}
        """By member: questions for the next batch."""
        self._took_ms: dict[str, int] = {}
        """By member: how long the last answer took."""
        self._request_id = 0

    def ask(self, member_id: str, question: NumberQuestion, on_answer: OnAnswer, *, now_ms: int) -> None:
        """Add a question to the next batch; call ``on_answer`` once all nodes of the member have answered.

        If one of these nodes does not answer, ``on_answer`` is never called.
        """
        waiting = self._waiting.setdefault(member_id, deque(maxlen=WAITING_MAX))
        waiting.append(_PendingQuestion(now_ms, question, on_answer))

    def next_batch(self, member_id: str, nodes: Collection[bytes], *, now_ms: int) -> NumberQuestions | None:
        """Return the questions to send to a member's nodes now, or None.

        None means that there are no questions or no nodes, or that the last batch was sent less than ``STALE_MS`` ago
        and is not answered yet, and the next one is not full.
        """
        self._rounds = {one: sent for one, sent in self._rounds.items() if now_ms < sent.sent_ms + WAITING_MS}
        latest = self._rounds.get(self._latest.get(member_id, 0))
        waiting = self._waiting.get(member_id)
        if not waiting or not nodes:
            return None
        if latest is not None and now_ms < latest.sent_ms + STALE_MS and len(waiting) < QUESTIONS_MAX:
            return None
        while waiting and now_ms >= waiting[0].asked_ms + WAITING_MS:
            waiting.popleft()
        asked = [waiting.popleft() for _ in range(min(len(waiting), QUESTIONS_MAX))]
        if not asked:
            return None
        self._request_id += 1
        self._latest[member_id] = self._request_id
        self._rounds[self._request_id] = _Batch(now_ms, set(nodes), asked, [NO_OBJECTION] * len(asked))
        return NumberQuestions(self._request_id, [one.question for one in asked])

    def members_with_questions(self) -> list[str]:
        """Return the members for which there are questions that were not sent yet."""
        return [member_id for member_id, waiting in self._waiting.items() if waiting]

    def receive(self, member_id: str, node_id: bytes, message: NumberAnswers, *, now_ms: int) -> None:
        """Process a node's answers; if all nodes have answered, call ``on_answer`` of each question."""
        sent = self._rounds.get(message.request_id)
        if sent is None or node_id not in sent.nodes or len(message.answers) != len(sent.asked):
            return
        sent.nodes.discard(node_id)
        sent.answers = list(map(stronger_answer, sent.answers, message.answers, strict=True))
        if sent.nodes:
            return
        del self._rounds[message.request_id]
        self._took_ms[member_id] = max(1, now_ms - sent.sent_ms)
        for one, answer in zip(sent.asked, sent.answers, strict=True):
            one.on_answer(answer)

    def expected_answer_ms(self, member_id: str) -> int:
        """Return how long all nodes of a member took to answer the last time, or ``DEFAULT_LATENCY_MS``."""
        return self._took_ms.get(member_id, DEFAULT_LATENCY_MS)


def stronger_answer(one: NumberAnswer, other: NumberAnswer) -> NumberAnswer:
    """Return the answer that counts if two nodes of a member differ: that with the higher ``ConfirmationStatus``."""
    return max(one, other, key=lambda answer: answer.statement)
