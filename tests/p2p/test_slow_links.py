"""Gossip among current peers: what is pushed, requested, forwarded and sealed, depending on their links."""

from collections import defaultdict

import pytest

from p2p import limits
from p2p.forwarding import digest_of
from p2p.gossip import Gossip
from p2p.links import LinkState
from p2p.messages import (
    Announce,
    GetTransactions,
    Have,
    Neighbours,
    Stored,
    Transactions,
    Votes,
    Want,
)
from tests.p2p.gossip_network import KEY, block_of, transaction, vote_of

A, B, C = (bytes([n]) * 20 for n in (0xA, 0xB, 0xC))
VOTER = vote_of(1).key_id
LARGE = 100_000
SLOW = LinkState(bytes_per_s=50_000)


class Bench:
    """One of four producers, connected to some of the others."""

    def __init__(self, *peers):
        self.store = {}
        self.links = defaultdict(LinkState)
        self.gossip = Gossip(
            own_key_id=b"\xee" * 20,
            is_producer=lambda key_id: True,
            is_quorum=lambda stored_by: len(stored_by) >= 3,
            has_transaction=self.store.__contains__,
            read_transaction=self.store.get,
            read_block=lambda block_id: None,
            check_header=lambda sealed: True,
            link_of=self.links.__getitem__,
        )
        for peer in peers:
            self.gossip.peer_up(peer, peer, now_ms=0)
        self.gossip.take_ready()

    def receive(self, message, sender, now_ms=0):
        self.gossip.receive(message, sender, now_ms=now_ms)

    def sends(self, now_ms=None):
        if now_ms is not None:
            self.gossip.handle_timer(now_ms=now_ms)
        return self.gossip.take_ready().sends

    def submit(self, *pairs):
        self.store.update(pairs)
        self.gossip.transactions_stored([tx_id for tx_id, _ in pairs], own=True, now_ms=0)

    def sealable(self, *pairs, now_ms=0):
        admits = self.gossip.seal_filter(now_ms=now_ms).admits
        return [admits(tx_id, len(raw)) for tx_id, raw in pairs]


def test_a_slow_link_gets_ids_in_place_of_pushes_except_for_short_transactions():
    bench = Bench(A, B)
    bench.links[B] = SLOW
    first, second, short = transaction(1, LARGE), transaction(2, LARGE), transaction(3)
    bench.submit(first, second, short)
    assert bench.sends() == [
        (A, Transactions([first[1], second[1], short[1]])),
        (B, Transactions([first[1]])),
        (B, Transactions([short[1]])),
        (B, Stored([second[0]])),
    ]


def test_an_answer_has_what_the_link_sends_in_a_second():
    bench = Bench(A)
    bench.links[A] = LinkState(bytes_per_s=250_000)
    bench.store.update(transaction(number, LARGE) for number in range(5))
    bench.receive(GetTransactions(list(bench.store)), A)
    assert bench.sends() == [(A, Transactions(list(bench.store.values())[:2]))]


def test_requests_are_concurrent_and_a_new_block_gets_the_reserved_one():
    bench = Bench(A)
    ids = [number.to_bytes(32) for number in range(1_000)]
    bench.receive(Announce(ids), A)
    assert [len(request.tx_ids) for _, request in bench.sends()] == [64] * limits.PULL_REQUESTS_MAX
    bench.receive(block_of([ids[-1]]), A)
    assert bench.sends() == [(A, GetTransactions([ids[-1]]))]


def test_a_request_is_not_repeated_while_its_answer_arrives():
    bench = Bench(A, B)
    for peer in (A, B):
        bench.receive(Announce([b"\x01" * 32]), peer)
    assert bench.sends() == [(A, GetTransactions([b"\x01" * 32]))]
    for period in range(1, 4):
        bench.links[A] = LinkState(received_bytes=period * 100_000)
        assert bench.sends(period * limits.PULL_TIMEOUT_MS) == []
    assert bench.sends(4 * limits.PULL_TIMEOUT_MS) == [(B, GetTransactions([b"\x01" * 32]))]


def test_a_trickling_peer_cannot_hold_up_a_block():
    bench = Bench(A, B, C)
    bench.receive(Announce([b"\x01" * 32]), A)
    bench.receive(block_of([b"\x01" * 32]), A)
    bench.sends()
    assert bench.sends(limits.BLOCK_RETRY_MS) == [(B, GetTransactions([b"\x01" * 32]))]
    bench.links[A] = bench.links[B] = LinkState(received_bytes=100_000)
    assert bench.sends(3 * limits.BLOCK_RETRY_MS) == []


def test_a_push_that_crosses_a_request_is_not_taken_for_its_answer():
    bench = Bench(A)
    asked, also_asked, other = (transaction(number) for number in range(3))
    bench.receive(Announce([asked[0], also_asked[0]]), A)
    bench.sends()
    bench.receive(Transactions([asked[1], other[1]]), A)
    assert bench.sends() == []


def test_a_transaction_is_announced_only_to_peers_that_are_not_connected_to_its_source():
    bench = Bench(A, B, C)
    bench.receive(Neighbours([A]), B)
    tx_id, raw = transaction(1)
    bench.receive(Transactions([raw]), A)
    bench.gossip.transactions_stored([tx_id], own=False, now_ms=0)
    bench.sends()
    assert bench.sends(100) == [(C, Announce([tx_id]))]


def test_neighbours_are_the_direct_peers():
    bench = Bench(A)
    bench.gossip.peer_up(B, B, now_ms=0)
    assert bench.sends() == [(A, Neighbours([A, B])), (B, Neighbours([A, B]))]
    bench.gossip.peer_up(C, C, now_ms=0, is_direct=False)
    assert bench.sends() == [(peer, Neighbours([A, B])) for peer in (A, B, C)]
    bench.gossip.peer_down(A, now_ms=0)
    assert bench.sends() == [(B, Neighbours([B])), (C, Neighbours([B]))]


@pytest.mark.parametrize("kind", ["vote", "block"])
def test_peers_of_the_signer_get_a_digest_and_the_message_once_on_request(kind):
    bench = Bench(A, B, C)
    bench.receive(Neighbours([VOTER, KEY.key_id]), B)
    signed = vote_of(1) if kind == "vote" else block_of([])
    message = Votes([signed]) if kind == "vote" else signed
    bench.receive(message, A)
    (bench.gossip.vote_accepted if kind == "vote" else bench.gossip.block_accepted)(signed, A, now_ms=0)
    assert bench.sends(limits.BUNDLE_DELAY_MS) == [(C, message)]
    assert bench.sends(limits.OFFER_DELAY_MS) == [(B, Have([digest_of(signed)]))]
    for _ in range(2):
        bench.receive(Want([digest_of(signed)]), B)
    assert bench.sends() == [(B, message)]


def test_a_second_vote_or_block_of_one_signer_is_requested_from_every_peer_that_offers_it():
    """A signer's second vote or block is requested from every peer that offers it, so that equivocation is detected."""
    bench = Bench(A, B)
    bench.receive(Votes([vote_of(1)]), A)
    bench.receive(block_of([]), A)
    conflicting = [digest_of(vote_of(2)), digest_of(block_of([], slot=9))]
    for peer in (A, B):
        bench.receive(Have([digest_of(vote_of(1)), digest_of(block_of([])), *conflicting]), peer)
    assert bench.sends() == [(A, Want(conflicting)), (B, Want(conflicting))]


def test_a_block_whose_copy_was_refused_is_requested_again():
    bench = Bench(A, B)
    block = block_of([])
    bench.receive(block, A)
    bench.gossip.forget_block(block)
    bench.receive(Have([digest_of(block)]), B)
    assert bench.sends() == [(B, Want([digest_of(block)]))]


@pytest.mark.parametrize(("peers", "confirming"), [((A, B, C), (A, B)), ((A,), (A,))], ids=["quorum", "all connected"])
def test_a_large_transaction_is_sealed_once_it_is_confirmed(peers, confirming):
    bench = Bench(*peers)
    large = transaction(1, limits.SEAL_UNCONFIRMED_SPARSE_BYTES_MAX)
    bench.submit(large)
    for peer in confirming:
        assert bench.sealable(large) == [False]
        bench.receive(Stored([large[0]]), peer)
    assert bench.gossip.take_ready().is_confirmed
    assert bench.sealable(large) == [True]


def test_a_few_short_transactions_are_sealed_without_confirmation():
    bench = Bench(A, B)
    pairs = [transaction(number, limits.SEAL_UNCONFIRMED_BYTES_MAX // 3) for number in range(3)]
    bench.submit(*pairs)
    assert bench.sealable(*pairs) == [True, True, False]
    assert bench.sealable(*pairs, now_ms=limits.SEAL_WAIT_MS) == [True, True, True]


def test_nothing_unconfirmed_is_sealed_while_a_producer_that_lacks_it_catches_up():
    bench = Bench(A, B)
    first, second = transaction(1), transaction(2)
    bench.submit(first, second)
    bench.links[A] = LinkState(full_ms=2_000)
    assert bench.sealable(first, now_ms=10_000) == [False]
    assert bench.sealable(first, now_ms=limits.SEAL_WAIT_MS_MAX) == [True]
    bench.links[A] = LinkState()
    # It fetches its backlog from another node.
    bench.receive(Stored([second[0]]), A, now_ms=10_000)
    assert bench.sealable(first, second, now_ms=10_000) == [False, True]
    assert bench.sealable(first, now_ms=10_000 + limits.CATCHING_UP_MS) == [True]


def test_a_producer_whose_own_link_is_full_seals_a_small_block_for_a_while(monkeypatch):
    monkeypatch.setattr(limits, "SEAL_FULL_LINK_TRANSACTIONS_MAX", 2)
    bench = Bench(A, B)
    pairs = [transaction(number) for number in range(3)]
    bench.submit(*pairs)
    for peer in (A, B):
        assert bench.sealable(*pairs, now_ms=500) == [True, True, True]
        bench.receive(Stored([tx_id for tx_id, _ in pairs]), peer, now_ms=500)
        bench.links[peer] = LinkState(full_ms=2_000)
    assert bench.sealable(*pairs, now_ms=500) == [True, True, False]
    assert bench.sealable(*pairs, now_ms=500 + limits.SEAL_WAIT_MS) == [True, True, True]
