"""A peer that wastes more than its allowance of this node's time is paused."""

from p2p import limits
from p2p.peer_scores import WastedTime

PEER, OTHER = b"\x01" * 20, b"\x02" * 20
MS = 1_000
AT_ONCE = limits.WASTED_BURST_MS * MS


def test_wasted_time_within_the_burst_allowance_causes_no_pause() -> None:
    wasted = WastedTime()
    wasted.add(PEER, AT_ONCE, now_ms=0)
    assert wasted.pause_ms(PEER, now_ms=0) == 0
    assert wasted.pause_ms(OTHER, now_ms=0) == 0


def test_wasted_time_of_a_peer_is_limited_to_its_share() -> None:
    """Beyond its burst allowance, a peer that keeps sending useless work gets at most WASTED_PERCENT of the time."""
    wasted, now_ms, cost_us = WastedTime(), 0, 0
    while now_ms < 3_600_000:
        wasted.add(PEER, 500 * MS, now_ms=now_ms)
        cost_us += 500 * MS
        assert wasted.pause_ms(OTHER, now_ms=now_ms) == 0
        now_ms += max(1, wasted.pause_ms(PEER, now_ms=now_ms))
    share = (cost_us - AT_ONCE) / (now_ms * MS)
    assert 0.99 * limits.WASTED_PERCENT <= 100 * share <= limits.WASTED_PERCENT


def test_premature_charge_is_refunded() -> None:
    wasted = WastedTime()
    wasted.add(PEER, 2 * AT_ONCE, now_ms=0)
    assert wasted.pause_ms(PEER, now_ms=0) == 100 * limits.WASTED_BURST_MS // limits.WASTED_PERCENT
    wasted.add(PEER, -2 * AT_ONCE, now_ms=0)
    assert wasted.pause_ms(PEER, now_ms=0) == 0


def test_number_of_tracked_peers_is_bounded() -> None:
    wasted = WastedTime()
    for number in range(limits.SCORED_PEERS_MAX + 1):
        wasted.add(number.to_bytes(20), 2 * AT_ONCE, now_ms=0)
    assert wasted.pause_ms(bytes(20), now_ms=0) == 0
    assert wasted.pause_ms((1).to_bytes(20), now_ms=0) > 0
