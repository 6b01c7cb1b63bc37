"""Parsing messages, and cutting streams into them."""

import pytest

from ledgerd.cdr.sip import framing
from ledgerd.cdr.sip.framing import Framer
from ledgerd.cdr.sip.messages import MessageParser

BODY = b"SIP/2.0 200 OK\r\n\r\n"
HEAD = b"NOTIFY sip:a SIP/2.0\r\nv: SIP/2.0/TCP a;branch=1\r\ni: x\r\nCSeq: 1 NOTIFY\r\nl: %d\r\n\r\n" % len(BODY)
NEXT = b"PRACK sip:a SIP/2.0\r\nCall-ID: y\r\nCSeq: 2 PRACK\r\n\r\n"


def frame(*segments: bytes) -> tuple[list[bytes], int]:
    framer: Framer[None] = Framer()
    messages = [message for segment in segments for message in framer.feed("stream", segment, None, 0)]
    return [data for data, _ in messages + framer.flush_expired(60_000)], framer.invalid


def test_stream_may_be_cut_at_any_byte() -> None:
    message = HEAD + b"x" * len(BODY)
    stream = b"\r\n\r\n" + message + NEXT + b"\r\n"
    for at in range(len(stream)):
        assert frame(stream[:at], stream[at:]) == ([message, NEXT], 0)
    assert frame(*(bytes([byte]) for byte in stream)) == ([message, NEXT], 0)


def test_body_is_not_mistaken_for_a_message() -> None:
    assert frame(HEAD + BODY + NEXT) == ([HEAD + BODY, NEXT], 0)


@pytest.mark.parametrize(
    ("segments", "expected"),
    [
        ((HEAD[30:], NEXT), ([NEXT], 1)),
        ((HEAD[:40], NEXT), ([NEXT], 1)),
        ((HEAD[:22] + NEXT,), ([NEXT], 1)),
        ((HEAD, NEXT), ([HEAD, NEXT], 0)),
        ((HEAD,), ([HEAD], 0)),
        ((NEXT[:40], NEXT[:40], NEXT[40:]), ([NEXT], 0)),
        ((b"x" * 40_000, b"y" * 40_000, NEXT), ([NEXT], 1)),
    ],
    ids=["start lost", "end lost", "broken off", "body lost", "body never sent", "segment repeated", "not SIP"],
)
def test_framer_recovers_from_incomplete_or_invalid_segments(
    segments: tuple[bytes, ...], expected: tuple[list[bytes], int]
) -> None:
    assert frame(*segments) == expected


def test_incomplete_messages_have_a_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(framing, "PENDING_BYTES_MAX", 10_000)
    framer: Framer[None] = Framer()
    for stream in range(100):
        framer.feed(stream, NEXT[:22] + b"x" * 1_500, None, 0)
    assert framer.invalid == 96


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        ('"Lovelace, Ada" <sip:ada@ims.example>, <tel:+442079460190>', "tel:+442079460190"),
        ("<tel:+44-20-7946-0190>, <sip:ada@ims.example>", "tel:+44-20-7946-0190"),
        ("<sip:234150999999999@ims.example>\r\nP-Asserted-Identity: tel:+442079460190", "tel:+442079460190"),
        (
            "<sip:1ada@ims.example>,\r\n <sip:02079460190@ims.example;user=phone>",
            "sip:02079460190@ims.example;user=phone",
        ),
        ("<sip:ada@ims.example>", "sip:ada@ims.example"),
    ],
)
def test_asserted_identity_is_the_telephone_number(header: str, expected: str) -> None:
    message = MessageParser().parse(NEXT[:-2] + f"P-Asserted-Identity: {header}\r\n\r\n".encode())
    assert message is not None
    assert message.asserted_identity() == expected


def test_long_call_ids_stay_distinct() -> None:
    messages = [MessageParser().parse(NEXT.replace(b": y", b": " + b"y" * 50_000 + end)) for end in (b"1", b"2")]
    assert len({message.call_id for message in messages}) == 2
    assert {len(message.call_id) for message in messages} == {256}
