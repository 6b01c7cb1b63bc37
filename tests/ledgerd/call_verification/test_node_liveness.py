"""When the silence of a member means that it did not announce a call."""

from ledgerd.call_verification.node_liveness import ALIVE_MS, LOSS_MS, SETTLED_MS, NodeLiveness

ONE, TWO = b"1", b"2"


def test_node_is_alive_until_its_silence_times_out():
    liveness = NodeLiveness()
    assert not liveness.is_alive(ONE, now_ms=0)
    liveness.message_received(ONE, now_ms=0)
    assert liveness.is_alive(ONE, now_ms=ALIVE_MS)
    assert not liveness.is_alive(ONE, now_ms=ALIVE_MS + 1)
    liveness.retain([TWO])
    assert not liveness.is_alive(ONE, now_ms=0)


def test_messages_count_as_incomplete_just_after_a_node_appears():
    liveness = NodeLiveness()
    liveness.message_received(ONE, now_ms=0)
    assert not liveness.has_all_messages("alfa", [ONE], now_ms=SETTLED_MS - 1)
    assert liveness.has_all_messages("alfa", [ONE], now_ms=SETTLED_MS)
    # A second node of the member begins, or comes back.
    liveness.message_received(TWO, now_ms=SETTLED_MS)
    assert not liveness.has_all_messages("alfa", [ONE, TWO], now_ms=SETTLED_MS)
    back_ms = 2 * ALIVE_MS
    liveness.message_received(ONE, now_ms=back_ms)
    assert not liveness.has_all_messages("alfa", [ONE], now_ms=back_ms)


def test_lost_message_marks_its_member_as_incomplete_for_a_while():
    liveness = NodeLiveness()
    for now_ms in range(0, LOSS_MS + 20_000, 10_000):
        liveness.message_received(ONE, now_ms=now_ms)
    liveness.message_lost("alfa", now_ms=10_000)
    assert not liveness.has_all_messages("alfa", [ONE], now_ms=10_000 + LOSS_MS - 1)
    assert liveness.has_all_messages("bravo", [ONE], now_ms=10_000)
    assert liveness.has_all_messages("alfa", [ONE], now_ms=10_000 + LOSS_MS)
