"""Peers exchange reports on connecting and periodically, and estimate clock skew net of network delay."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.engine_output import MessageVerdict
from ledger.errors import InvalidVote
from p2p import limits
from p2p.clock_and_signature_reports import PeerReportExchange
from p2p.messages import Seen

A, B, C = (bytes([n]) * 20 for n in (1, 2, 3))
NOON_MS = 1_800_000_000_000


def seen(now_ms: int, skew_ms: int | None = None) -> Seen:
    """Return a message without signatures."""
    return Seen(0, now_ms, skew_ms, [], [])


class Bench:
    """An exchange, and what it heard."""

    def __init__(self) -> None:
        self.heard: list[tuple[bytes, Seen]] = []
        self.exchange = PeerReportExchange(
            lambda _peer, skew_ms: seen(0, skew_ms), lambda *told: self.heard.append(told)
        )


def test_peer_gets_a_report_at_once_and_periodically() -> None:
    bench = Bench()
    assert bench.exchange.next_timer_ms() is None
    bench.exchange.peer_up(A, now_ms=100)
    assert bench.exchange.take_sends() == [(A, seen(0))]
    due_ms = 100 + limits.SEEN_INTERVAL_MS
    assert bench.exchange.next_timer_ms() == due_ms
    bench.exchange.handle_timer(now_ms=due_ms - 1)
    assert bench.exchange.take_sends() == []
    bench.exchange.handle_timer(now_ms=due_ms)
    assert bench.exchange.take_sends() == [(A, seen(0))]
    assert bench.exchange.next_timer_ms() == due_ms + limits.SEEN_INTERVAL_MS


def test_the_first_word_of_a_peer_is_answered_with_how_its_clock_looks() -> None:
    bench = Bench()
    bench.exchange.peer_up(A, now_ms=0)
    bench.exchange.take_sends()
    told = seen(NOON_MS - 40)
    assert bench.exchange.receive(told, A, wall_ms=NOON_MS) is MessageVerdict.ACCEPT
    assert bench.exchange.take_sends() == [(A, seen(0, -40))]
    bench.exchange.receive(seen(NOON_MS - 30, -20), A, wall_ms=NOON_MS)
    assert bench.exchange.take_sends() == []
    assert bench.heard[0] == (A, told)


def test_report_from_a_disconnected_peer_is_ignored() -> None:
    bench = Bench()
    bench.exchange.peer_up(A, now_ms=0)
    bench.exchange.peer_down(A)
    assert bench.exchange.receive(seen(NOON_MS), A, wall_ms=NOON_MS) is MessageVerdict.IGNORE
    assert (bench.heard, bench.exchange.skews_ms, bench.exchange.next_timer_ms()) == ([], [], None)


def test_error_for_an_invalid_report_propagates_to_the_caller() -> None:
    def refuse(_peer: bytes, _message: Seen) -> None:
        raise InvalidVote("not ours")

    exchange = PeerReportExchange(lambda _peer, skew_ms: seen(0, skew_ms), refuse)
    exchange.peer_up(A, now_ms=0)
    with pytest.raises(InvalidVote):
        exchange.receive(seen(NOON_MS), A, wall_ms=NOON_MS)


def test_skews_are_sorted_and_omit_peers_without_a_report() -> None:
    bench = Bench()
    for peer in (A, B, C):
        bench.exchange.peer_up(peer, now_ms=0)
    bench.exchange.receive(seen(NOON_MS + 70), A, wall_ms=NOON_MS)
    bench.exchange.receive(seen(NOON_MS - 500), C, wall_ms=NOON_MS)
    assert bench.exchange.skews_ms == [-500, 70]


def test_skew_is_taken_from_the_least_delayed_message() -> None:
    bench = Bench()
    bench.exchange.peer_up(A, now_ms=0)
    for delay_ms in (900, 20, 400, 3_000):
        bench.exchange.receive(seen(NOON_MS - delay_ms, -20), A, wall_ms=NOON_MS)
    assert bench.exchange.skews_ms == [0]


def test_a_clock_that_was_set_back_shows_after_a_few_messages() -> None:
    bench = Bench()
    bench.exchange.peer_up(A, now_ms=0)
    for _ in range(limits.SKEW_SAMPLES):
        bench.exchange.receive(seen(NOON_MS), A, wall_ms=NOON_MS)
    for _ in range(limits.SKEW_SAMPLES):
        bench.exchange.receive(seen(NOON_MS - 600, 600), A, wall_ms=NOON_MS)
    assert bench.exchange.skews_ms == [-600]


@given(ahead_ms=st.integers(-(10**6), 10**6), way_ms=st.integers(0, 1_000), back_ms=st.integers(0, 1_000))
def test_two_sides_agree_on_their_clocks_whatever_the_way_takes(ahead_ms: int, way_ms: int, back_ms: int) -> None:
    """Both peers estimate their clock skew, with an error that depends on the asymmetry and length of the round trip.

    Half the difference between the two delays cannot be distinguished from skew. An offset that a long round trip could
    explain is not attributed to the clock, so a correct clock never seems wrong.
    """
    now_ms = NOON_MS
    near = PeerReportExchange(lambda _peer, skew_ms: seen(now_ms, skew_ms), lambda *_: None)
    far = PeerReportExchange(lambda _peer, skew_ms: seen(now_ms + ahead_ms, skew_ms), lambda *_: None)
    near.peer_up(B, now_ms=0)
    far.peer_up(A, now_ms=0)
    for _ in range(3):
        near.handle_timer(now_ms=10**9)
        sends = near.take_sends()
        now_ms += way_ms
        for _, message in sends:
            far.receive(message, A, wall_ms=now_ms + ahead_ms)
        far.handle_timer(now_ms=10**9)
        sends = [(peer, seen(now_ms + ahead_ms, message.skew_ms)) for peer, message in far.take_sends()]
        now_ms += back_ms
        for _, message in sends:
            near.receive(message, B, wall_ms=now_ms)
    rest_ms = abs(way_ms - back_ms) // 2 + 1
    doubt_ms = max(0, way_ms + back_ms - limits.SYMMETRIC_ROUND_TRIP_MS) // 2
    for skew_ms in (near.skews_ms[0], -far.skews_ms[0]):
        assert abs(skew_ms - ahead_ms) <= rest_ms + doubt_ms
        assert abs(skew_ms) <= abs(ahead_ms) + min(rest_ms, limits.SYMMETRIC_ROUND_TRIP_MS // 2 + 1)
    assert near.round_trip_ms(B) == way_ms + back_ms


@given(
    steps=st.lists(
        st.tuples(st.integers(0, 1), st.sampled_from([0, 1, -1, 24, 8_760]), st.integers(1, 25)), max_size=5
    ),
    phase_s=st.integers(0, 4),
)
def test_skew_does_not_flap_after_a_clock_is_set(steps: list[tuple[int, int, int]], phase_s: int) -> None:
    """Both peers know the true skew from the step on, whichever of them reports next."""
    wrong_ms = [0, 0]
    true_ms = NOON_MS
    sides = [
        PeerReportExchange(lambda _peer, skew_ms, side=side: seen(true_ms + wrong_ms[side], skew_ms), lambda *_: None)  # type: ignore[misc]
        for side in (0, 1)
    ]

    def exchange() -> None:
        for side in (0, 1, 0):
            sides[side].handle_timer(now_ms=true_ms)
            for _, message in sides[side].take_sends():
                assert isinstance(message, Seen)
                sides[1 - side].receive(message, A, wall_ms=true_ms + wrong_ms[1 - side])

    sides[0].peer_up(A, now_ms=true_ms)
    sides[1].peer_up(A, now_ms=true_ms - 1_000 * phase_s)
    exchange()
    for side, hours, seconds in steps:
        by_ms = 3_600_000 * hours - wrong_ms[side]
        wrong_ms[side] += by_ms
        sides[side].clock_set(by_ms)
        for _ in range(seconds):
            exchange()
            assert [one.skews_ms for one in sides] == [[wrong_ms[1] - wrong_ms[0]], [wrong_ms[0] - wrong_ms[1]]]
            true_ms += 1_000


def test_report_that_was_sent_before_our_clock_was_set_is_ignored() -> None:
    bench = Bench()
    bench.exchange.peer_up(A, now_ms=0)
    bench.exchange.receive(seen(NOON_MS, 0), A, wall_ms=NOON_MS)
    bench.exchange.clock_set(3_600_000)
    bench.exchange.receive(seen(NOON_MS, 0), A, wall_ms=NOON_MS + 3_600_000)
    assert bench.exchange.skews_ms == [-3_600_000]
