"""Asking all nodes of a member about numbers."""

from ledgerd.call_verification.messages import (
    QUESTIONS_MAX,
    ConfirmationStatus,
    NumberAnswer,
    NumberAnswers,
    NumberQuestion,
    NumberQuestions,
)
from ledgerd.call_verification.question_batches import DEFAULT_LATENCY_MS, STALE_MS, WAITING_MS, QuestionBatches

ONE, TWO = b"1", b"2"
QUESTION = NumberQuestion("442079460101", 7, None)
DENIED, UNKNOWN, OWN = (
    NumberAnswer(ConfirmationStatus.DENIED, None),
    NumberAnswer(ConfirmationStatus.UNKNOWN, None),
    NumberAnswer(ConfirmationStatus.CONFIRMED, bytes(16)),
)


def answered(sent: NumberQuestions | None, *answers: NumberAnswer) -> NumberAnswers:
    assert sent is not None
    return NumberAnswers(sent.request_id, list(answers))


def test_a_call_is_denied_only_if_all_nodes_of_the_member_deny_it():
    for first, second, counts in ((DENIED, DENIED, DENIED), (DENIED, UNKNOWN, UNKNOWN), (OWN, DENIED, OWN)):
        rounds, heard = QuestionBatches(), list[NumberAnswer]()
        rounds.ask("alfa", QUESTION, heard.append, now_ms=0)
        sent = rounds.next_batch("alfa", [ONE, TWO], now_ms=0)
        rounds.receive("alfa", ONE, answered(sent, first), now_ms=1)
        rounds.receive("alfa", ONE, answered(sent, second), now_ms=1)
        rounds.receive("alfa", b"3", answered(sent, second), now_ms=1)
        assert heard == []
        rounds.receive("alfa", TWO, answered(sent, second), now_ms=80)
        assert heard == [counts]
        assert rounds.expected_answer_ms("alfa") == 80


def test_questions_are_batched_while_a_batch_is_outstanding():
    rounds, heard = QuestionBatches(), list[NumberAnswer]()
    rounds.ask("alfa", QUESTION, heard.append, now_ms=0)
    first = rounds.next_batch("alfa", [ONE], now_ms=0)
    for _ in range(QUESTIONS_MAX - 1):
        rounds.ask("alfa", QUESTION, heard.append, now_ms=1)
        assert rounds.next_batch("alfa", [ONE], now_ms=1) is None
    for _ in range(2):
        rounds.ask("alfa", QUESTION, heard.append, now_ms=1)
    # A full batch does not wait for the answer to the last.
    second = rounds.next_batch("alfa", [ONE], now_ms=1)
    rounds.receive("alfa", ONE, answered(first, DENIED), now_ms=2)
    rounds.receive("alfa", ONE, answered(second, *[UNKNOWN] * QUESTIONS_MAX), now_ms=3)
    assert heard == [DENIED] + [UNKNOWN] * QUESTIONS_MAX
    assert rounds.members_with_questions() == ["alfa"]


def test_unanswered_batch_expires_and_does_not_block_later_questions():
    rounds, heard = QuestionBatches(), list[NumberAnswer]()
    rounds.ask("alfa", QUESTION, heard.append, now_ms=0)
    assert rounds.expected_answer_ms("alfa") == DEFAULT_LATENCY_MS
    old = rounds.next_batch("alfa", [ONE], now_ms=0)
    rounds.ask("alfa", QUESTION, heard.append, now_ms=1)
    assert rounds.next_batch("alfa", [ONE], now_ms=STALE_MS - 1) is None
    assert rounds.next_batch("alfa", [ONE], now_ms=STALE_MS) is not None
    # What nobody waits for any more is not sent.
    rounds.ask("alfa", QUESTION, heard.append, now_ms=STALE_MS)
    assert rounds.next_batch("alfa", [ONE], now_ms=STALE_MS + WAITING_MS) is None
    rounds.receive("alfa", ONE, answered(old, DENIED), now_ms=STALE_MS + WAITING_MS)
    assert heard == []
