"""Who costs the driver time for nothing is read later; who brings something is not."""

from dataclasses import dataclass

import pytest

from consensus.engine_output import MessageVerdict
from ledger.block import Block
from ledgerd.node.core import inbox as inbox_module
from ledgerd.node.core.inbox import Inbox
from p2p import limits
from p2p.messages import Announce, GetTransactions, Message
from p2p.peer_scores import WastedTime
from tests.p2p.gossip_network import CHAIN, block_of

PEER, OTHER = b"\x01" * 20, b"\x02" * 20
NEWS = Announce([bytes(32)])
BLOCK: Block = block_of([bytes(32)], 1, CHAIN, slot=1)
LONG_MS = 2 * limits.WASTED_BURST_MS


@dataclass
class Clock:
    """The processor's time."""

    now_ms: int = 0

    def thread_time_ns(self) -> int:
        return self.now_ms * 1_000_000


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(inbox_module, "time", clock)
    monkeypatch.setattr(inbox_module, "steady_ms", lambda: 0)
    return clock


def handle(inbox: Inbox, clock: Clock, message: Message, verdict: MessageVerdict, took_ms: int = LONG_MS) -> None:
    """Let a message come from PEER and take its time."""
    inbox.put(message, PEER, 0)
    for _ in inbox.take():
        clock.now_ms += took_ms
        inbox.verdict = verdict


def pauses(inbox: Inbox, peer: bytes = PEER) -> bool:
    """Tell whether a peer is read later."""
    pause = inbox.put(NEWS, peer, 0)
    if pause is not None:
        pause.close()  # type: ignore[attr-defined]
    list(inbox.take())
    return pause is not None


def test_peer_that_sends_useless_messages_is_paused(clock: Clock) -> None:
    inbox = Inbox(WastedTime())
    handle(inbox, clock, NEWS, MessageVerdict.ACCEPT)
    assert not pauses(inbox)
    handle(inbox, clock, NEWS, MessageVerdict.IGNORE)
    assert pauses(inbox)
    assert not pauses(inbox, OTHER)


def test_time_spent_answering_a_peer_counts_at_a_reduced_rate(clock: Clock) -> None:
    """An honest peer that catches up asks for everything there is."""
    inbox = Inbox(WastedTime())
    question = GetTransactions([bytes(32)])
    handle(inbox, clock, question, MessageVerdict.ACCEPT)
    assert not pauses(inbox)
    handle(inbox, clock, question, MessageVerdict.ACCEPT, limits.ANSWERS_DIVISOR * LONG_MS)
    assert pauses(inbox)


def test_flood_of_cheap_requests_pauses_the_peer(clock: Clock) -> None:
    """Each costs a turn: a member that asked for what took no time used most of a core."""
    inbox = Inbox(WastedTime())
    question = GetTransactions([bytes(32)])
    for _ in range(limits.WASTED_BURST_MS * 1_000 * limits.ANSWERS_DIVISOR // inbox_module.REQUEST_US + 1):
        handle(inbox, clock, question, MessageVerdict.ACCEPT, took_ms=0)
    assert pauses(inbox)


@pytest.mark.parametrize("is_useful", [True, False])
def test_time_spent_on_a_block_counts_only_if_the_block_is_useless(clock: Clock, is_useful: bool) -> None:
    """Sixty thousand final transactions in one that is too old: to look for them takes half a second."""
    inbox = Inbox(WastedTime())
    handle(inbox, clock, BLOCK, MessageVerdict.ACCEPT)
    assert not pauses(inbox)
    with inbox.measure(PEER, BLOCK) as work:
        work.is_useful = is_useful
    assert pauses(inbox) is not is_useful
