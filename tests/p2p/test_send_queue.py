"""Every queued message arrives whole and once, and a vote is written before any bulk."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import PeerError
from p2p import limits
from p2p.links import Deadline
from p2p.messages import Piece, Stored, Transactions, Votes, decode_message, encode_message
from p2p.send_queue import PieceAssembler, SendQueue, lane_of
from tests.p2p.gossip_network import vote_of

VOTE = Votes([vote_of(1)])
LARGE = Transactions([bytes(100_000)])
MESSAGES = st.one_of(
    st.builds(lambda number: Votes([vote_of(number)]), st.integers(1, 99)),
    st.builds(lambda size, byte: Transactions([bytes([byte]) * size]), st.integers(1, 40_000), st.integers(0, 255)),
    st.builds(lambda count: Stored([bytes(32)] * count), st.integers(1, 400)),
)


def put(queue, *messages, now_ms=0):
    for message in messages:
        queue.put(message, encode_message(message), now_ms=now_ms)


@given(st.lists(MESSAGES | st.integers(-1, 30_000), max_size=30))
def test_messages_arrive_once_and_in_the_order_of_their_lane(steps):
    """Every message arrives once, and in order within its lane, however little room the socket has.

    Each of ``steps`` is a message to queue, or the socket's free space when the next frame is taken.
    """
    queue = SendQueue()
    assembler = PieceAssembler()
    arrived = []

    def take(room):
        frame = queue.take(room=room, now_ms=0)
        if frame is not None and isinstance(piece := decode_message(frame), Piece):
            assert len(piece.data) <= max(room, limits.PIECE_BYTES_MIN)
            frame = assembler.add(piece, now_ms=0)
        if frame is not None:
            arrived.append(decode_message(frame))

    for step in steps:
        take(step) if isinstance(step, int) else put(queue, step)
    while len(queue):
        take(1)
    assert queue.size == 0

    def lane(message):
        return lane_of(message, len(encode_message(message)))

    assert sorted(arrived, key=lane) == sorted((step for step in steps if not isinstance(step, int)), key=lane)


def test_a_vote_goes_between_the_pieces_of_bulk_even_without_room():
    queue = SendQueue()
    put(queue, LARGE)
    assert isinstance(decode_message(queue.take(room=1, now_ms=0)), Piece)
    put(queue, VOTE)
    assert decode_message(queue.take(room=0, now_ms=0)) == VOTE
    assert queue.take(room=0, now_ms=0) is None


def test_short_and_long_bulk_take_turns():
    queue = SendQueue()
    put(queue, LARGE, *[Transactions([b"call"])] * 3)
    kinds = [type(decode_message(queue.take(room=1, now_ms=0))) for _ in range(6)]
    assert kinds == [Transactions, Piece] * 3


def test_a_link_is_full_while_bulk_keeps_waiting_and_the_receiver_learns_it():
    queue = SendQueue()
    assembler = PieceAssembler()
    put(queue, LARGE, now_ms=1_000)
    assert queue.full_ms(now_ms=1_000 + limits.LINK_FULL_WAIT_MS - 1) == 0
    assembler.add(decode_message(queue.take(room=1, now_ms=7_000)), now_ms=50)
    assert assembler.full_ms(now_ms=60) == 6_000
    queue.take(room=1_000_000, now_ms=7_000)
    assert queue.full_ms(now_ms=8_000) == 7_000
    assert queue.full_ms(now_ms=7_000 + limits.LINK_FULL_PAUSE_MS) == 0
    assert assembler.full_ms(now_ms=50 + limits.LINK_FULL_PAUSE_MS) == 0


def test_pieces_beyond_the_size_of_a_frame_are_rejected():
    assembler = PieceAssembler()
    piece = Piece(bytes(limits.FRAME_BYTES_MAX // 2), 0, 0)
    assert [assembler.add(piece, now_ms=0) for _ in range(2)] == [None, None]
    with pytest.raises(PeerError, match="too large"):
        assembler.add(Piece(b"\x00", 1, 0), now_ms=0)


@pytest.mark.parametrize(
    ("bytes_per_timeout", "missed_ms"),
    [(0, 3_000), (limits.PROGRESS_BYTES_MIN - 1, 3_000), (limits.PROGRESS_BYTES_MIN, limits.ANSWER_MS_MAX)],
)
def test_a_deadline_follows_progress_up_to_a_limit(bytes_per_timeout, missed_ms):
    deadline = Deadline(3_000, now_ms=0, received_bytes=500)
    received_bytes = 500 + bytes_per_timeout
    assert not deadline.is_missed(now_ms=2_999, received_bytes=500)
    while not deadline.is_missed(now_ms=deadline.due_ms, received_bytes=received_bytes):
        received_bytes += bytes_per_timeout
    assert deadline.due_ms == missed_ms
