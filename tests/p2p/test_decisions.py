"""Decisions are sent on connecting, when new and periodically, but only to peers that support the message."""

from collections.abc import Sequence

import pytest

from consensus.engine_output import MessageVerdict
from ledger.errors import BadSignature
from ledger.state.decision import Decision
from p2p import limits
from p2p.decisions import DecisionExchange
from p2p.messages import DecisionConsents, Decisions

A, B, C = (bytes([n]) * 20 for n in (1, 2, 3))


def wanted(number: int) -> DecisionConsents:
    """Return a decision that nobody signed."""
    return DecisionConsents(Decision(number, 2, None, None, 0, 9), [], [], 0)


class Bench:
    """An exchange, and what its node knows."""

    def __init__(self) -> None:
        self.known: list[DecisionConsents] = []
        self.exchange = DecisionExchange(lambda: self.known, self.hear)

    def hear(self, _peer: bytes, told: Sequence[DecisionConsents]) -> bool:
        if any(one.decision.number == 666 for one in told):
            raise BadSignature("not signed")
        fresh = [one for one in told if one not in self.known]
        self.known += fresh
        return bool(fresh)


def test_new_decisions_are_relayed_to_peers_then_periodically() -> None:
    bench = Bench()
    for peer in (B, C):
        bench.exchange.peer_up(peer, now_ms=100)
    assert bench.exchange.take_sends() == []
    message = Decisions([wanted(1)])
    assert bench.exchange.next_timer_ms() == 100 + limits.DECISIONS_INTERVAL_MS
    assert bench.exchange.receive(message, B, now_ms=200) is MessageVerdict.ACCEPT
    assert bench.exchange.take_sends() == []
    both = Decisions([wanted(1), wanted(2)])
    assert bench.exchange.receive(both, C, now_ms=300) is MessageVerdict.ACCEPT
    soon_ms = 200 + limits.DECISIONS_DELAY_MS
    assert bench.exchange.next_timer_ms() == soon_ms
    bench.exchange.handle_timer(now_ms=soon_ms)
    assert bench.exchange.take_sends() == [(B, both), (C, both)]
    assert bench.exchange.receive(both, C, now_ms=soon_ms) is MessageVerdict.IGNORE
    assert bench.exchange.next_timer_ms() == soon_ms + limits.DECISIONS_INTERVAL_MS
    bench.exchange.handle_timer(now_ms=soon_ms + limits.DECISIONS_INTERVAL_MS)
    assert bench.exchange.take_sends() == [(B, both), (C, both)]


def test_new_peer_gets_decisions_and_a_disconnected_peer_is_ignored() -> None:
    bench = Bench()
    bench.known = [wanted(1)]
    bench.exchange.peer_up(B, now_ms=0)
    assert bench.exchange.take_sends() == [(B, Decisions([wanted(1)]))]
    bench.exchange.peer_down(B)
    assert bench.exchange.receive(Decisions([wanted(2)]), B, now_ms=1) is MessageVerdict.IGNORE
    assert (bench.known, bench.exchange.next_timer_ms()) == ([wanted(1)], None)


def test_invalid_message_is_left_to_the_caller_to_penalise() -> None:
    bench = Bench()
    bench.exchange.peer_up(B, now_ms=0)
    with pytest.raises(BadSignature):
        bench.exchange.receive(Decisions([wanted(666)]), B, now_ms=1)
    assert bench.exchange.take_sends() == []
