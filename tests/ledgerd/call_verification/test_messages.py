import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import EncodingError
from ledgerd.call_verification.arrived_calls import ReportQueue
from ledgerd.call_verification.message_encryption import CONTENT_BYTES_MAX
from ledgerd.call_verification.messages import (
    QUESTIONS_MAX,
    REPORTS_MAX,
    CallAnnouncement,
    CallArrival,
    CallEnd,
    NumberQuestion,
    NumberQuestions,
    Reports,
    Verdict,
    decode_call_message,
    encode_call_message,
)
from tests.ledgerd.call_verification.kit import MESSAGES


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_messages_round_trip(message):
    assert decode_call_message(encode_call_message(message)) == message


def test_a_message_is_a_type_and_a_canonical_array():
    assert encode_call_message(MESSAGES[3]).hex() == (
        "0394c410000102030405060708090a0b0c0d0e0f00cf000001a2ce8bfb10cd01e6"
    )


@pytest.mark.parametrize("number", ["+442071838750", "0442071838750", "44", "4420718387501234", "44 20"])
def test_non_canonical_phone_number_is_refused(number):
    with pytest.raises(EncodingError):
        decode_call_message(encode_call_message(CallAnnouncement(bytes(16), number, "4930901820", bytes(16), 1)))


@given(st.binary(max_size=80))
def test_any_bytes_are_read_or_refused(data):
    try:
        message = decode_call_message(data)
    except EncodingError:
        return
    assert encode_call_message(message) == data


def test_longest_message_fits_the_encryption_limit():
    late_ms = 4_102_444_800_000
    arrived = CallArrival(bytes(16), Verdict.ALTERED, late_ms)
    ended = CallEnd(bytes(16), late_ms, late_ms, 699)
    whole = encode_call_message(Reports([arrived] * REPORTS_MAX, [ended] * REPORTS_MAX))
    question = NumberQuestion("4" * 15, 65_535, "m" * 32)
    questions = encode_call_message(NumberQuestions(2**53, [question] * QUESTIONS_MAX))
    assert max(len(whole), len(questions)) <= CONTENT_BYTES_MAX


def test_reports_go_together_in_as_few_messages_as_it_takes():
    box, ended = ReportQueue(), CallEnd(bytes(16), 0, 1, 486)
    for number in range(REPORTS_MAX + 1):
        box.add("alfa", CallArrival(number.to_bytes(16), Verdict.ANNOUNCED, 1))
    box.add("alfa", ended)
    box.add("bravo", ended)
    (first, second), (other,) = (
        [message for member_id, message in messages if member_id == name]
        for messages in [box.drain()]
        for name in ("alfa", "bravo")
    )
    assert [len(first.arrived), len(second.arrived), first.ended, second.ended] == [REPORTS_MAX, 1, [ended], []]
    assert other == Reports([], [ended])
    assert box.drain() == []
