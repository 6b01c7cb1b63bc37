"""Sealed messages: each opens once, for whom it is for, and no nonce comes twice."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.call_verification.message_encryption import (
    CONTENT_BYTES_MAX,
    LATE_MS,
    WINDOW,
    DropReason,
    MessageDecryptor,
    MessageEncryptor,
    UndecryptableError,
)
from p2p import limits

KEY = bytes(32)
NOW_MS = 1_780_000_000_000


def fault_of(opener: MessageDecryptor, number: int, text: bytes, now_ms: int = NOW_MS) -> DropReason | None:
    try:
        opener.decrypt(number, text, now_ms=now_ms)
    except UndecryptableError as error:
        return error.fault
    return None


@given(st.binary(max_size=CONTENT_BYTES_MAX))
def test_encryption_round_trips(content: bytes) -> None:
    number, text = MessageEncryptor(KEY).encrypt(content, now_ms=NOW_MS)
    assert limits.SEALED_BYTES_MIN <= len(text) <= limits.SEALED_BYTES_MAX
    assert MessageDecryptor(KEY).decrypt(number, text, now_ms=NOW_MS) == (content, 0)


def test_message_length_reveals_nothing_about_the_call() -> None:
    sealer = MessageEncryptor(KEY)
    assert len({len(sealer.encrypt(bytes(length), now_ms=NOW_MS)[1]) for length in range(119)}) == 1
    with pytest.raises(ValueError):
        sealer.encrypt(bytes(CONTENT_BYTES_MAX + 1), now_ms=NOW_MS)


@given(st.lists(st.integers(0, 40), max_size=120))
def test_each_message_opens_once_in_whatever_order(order: list[int]) -> None:
    sealer, opener = MessageEncryptor(KEY), MessageDecryptor(KEY)
    sealed = [sealer.encrypt(b"%d" % n, now_ms=NOW_MS) for n in range(41)]
    assert [number for number, _ in sealed] == list(range(41))
    opened: list[int] = []
    for n in order:
        highest = max(opened, default=-1)
        if n in opened:
            assert fault_of(opener, *sealed[n]) is DropReason.REPLAYED
            continue
        content, missed = opener.decrypt(*sealed[n], now_ms=NOW_MS)
        assert (content, missed) == (b"%d" % n, max(0, n - highest - 1))
        opened.append(n)


def test_sequence_numbers_below_the_window_are_dropped_as_replays() -> None:
    sealer, opener = MessageEncryptor(KEY), MessageDecryptor(KEY)
    sealed = [sealer.encrypt(b"", now_ms=NOW_MS) for _ in range(2 * WINDOW + 1)]
    opener.decrypt(*sealed[WINDOW], now_ms=NOW_MS)
    assert (fault_of(opener, *sealed[0]), fault_of(opener, *sealed[1])) == (DropReason.REPLAYED, None)
    assert opener.decrypt(*sealed[2 * WINDOW], now_ms=NOW_MS).missed == WINDOW - 1
    assert [fault_of(opener, *sealed[n]) for n in (WINDOW, WINDOW + 1, WINDOW + 1)] == [
        DropReason.REPLAYED,
        None,
        DropReason.REPLAYED,
    ]


@given(st.data())
def test_tampered_message_does_not_decrypt(data: st.DataObject) -> None:
    """Nor does it keep the genuine message from being opened."""
    number, text = MessageEncryptor(KEY).encrypt(b"call", now_ms=NOW_MS)
    opener, at = MessageDecryptor(KEY), data.draw(st.integers(0, len(text) - 1))
    changed = text[:at] + bytes([text[at] ^ data.draw(st.integers(1, 255))]) + text[at + 1 :]
    assert fault_of(opener, number, changed) is DropReason.FORGED
    assert fault_of(opener, number + data.draw(st.integers(1, 2**62)), text) is DropReason.FORGED
    assert fault_of(MessageDecryptor(b"\1" * 32), number, text) is DropReason.FORGED
    assert fault_of(opener, number, text) is None


@pytest.mark.parametrize(("after_ms", "fault"), [(0, None), (LATE_MS, None), (LATE_MS + 1, DropReason.LATE)])
def test_late_messages_are_dropped(after_ms: int, fault: DropReason | None) -> None:
    sealed = MessageEncryptor(KEY).encrypt(b"call", now_ms=NOW_MS)
    assert fault_of(MessageDecryptor(KEY), *sealed, NOW_MS + after_ms) is fault
    assert fault_of(MessageDecryptor(KEY), *sealed, NOW_MS - after_ms) is fault
