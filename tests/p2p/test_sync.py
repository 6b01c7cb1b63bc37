"""Sync fetches headers first from several peers, tolerates dishonest ones, and reports its true progress."""

import heapq
import itertools
import random
from collections import Counter

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from consensus.engine_output import MessageVerdict
from ledger.block import BodyItem, block_id_of
from ledger.errors import InvalidBlock, LedgerError, PeerError, StoreDamaged
from p2p import limits
from p2p.gossip import Gossip
from p2p.messages import (
    Announce,
    Begins,
    BlockBody,
    Bodies,
    GetBodies,
    GetHeaders,
    Headers,
    MissingType,
    NotFound,
    Status,
)
from p2p.sync import Sync, SyncStatus, is_for_sync
from tests.p2p.gossip_network import CHAIN, block_of, transaction

A, B, C = (bytes([n]) * 20 for n in (0xA, 0xB, 0xC))


def chain_of(length, *, transactions=0, salt=0, below=()):
    """Return blocks linked from genesis (or above ``below``), each naming some transactions."""
    blocks = list(below)
    for height in range(len(blocks) + 1, length + 1):
        parent_id = block_id_of(blocks[-1].sealed.header) if blocks else CHAIN
        ids = [transaction(1_000 * height + n)[0] for n in range(transactions)]
        blocks.append(block_of(ids, height, parent_id, slot=2 * height + salt))
    return blocks


def id_of(block):
    return block_id_of(block.sealed.header)


class Chain:
    """A chain view over a list of blocks; the last ``unfinal`` are not final."""

    def __init__(self, blocks=(), *, unfinal=2, transactions=()):
        self.blocks = list(blocks)
        self.unfinal = unfinal
        self.store = dict(transactions)
        self.bad_headers = set()

    def status(self):
        head = len(self.blocks)
        final = max(0, head - self.unfinal)
        return Status(head, self.block_id_at(head), head, final, final, self.block_id_at(final), "carrier-a", "test/1")

    def has_block(self, block_id):
        return block_id == CHAIN or self.block(block_id) is not None

    def header(self, block_id):
        block = self.block(block_id)
        return block.sealed if block else None

    def has_transaction(self, tx_id):
        return tx_id in self.store

    def block(self, block_id):
        return next((block for block in self.blocks if id_of(block) == block_id), None)

    def block_id_at(self, height):
        if height == 0:
            return CHAIN
        return id_of(self.blocks[height - 1]) if height <= len(self.blocks) else None

    def check_header(self, sealed):
        if block_id_of(sealed.header) in self.bad_headers:
            raise InvalidBlock("not signed by a producer")
        return True


class Bench:
    """One sync under a test's direct control."""

    def __init__(self, chain, *peers):
        self.chain = chain
        self.wanted = []
        self.sync = Sync(chain, request_transactions=self.want)
        for peer in peers:
            self.sync.peer_up(peer, now_ms=0)
        self.sync.take_ready()

    def want(self, tx_ids, holders, *, now_ms):
        self.wanted.append((list(tx_ids), list(holders)))

    def receive(self, message, sender, now_ms=0):
        return self.sync.receive(message, sender, now_ms=now_ms)

    def hear(self, blocks, *senders, now_ms=0):
        for sender in senders:
            self.receive(Chain(blocks).status(), sender, now_ms)

    def sends(self):
        return self.sync.take_ready().sends

    def timer(self, now_ms):
        self.sync.handle_timer(now_ms=now_ms)


def headers_of(blocks):
    return Headers([block.sealed for block in blocks])


def bodies_of(blocks):
    return Bodies([BlockBody(id_of(block), block.body) for block in blocks])


def test_status_is_alone_until_a_peer_reports_and_then_in_step():
    """The state is ``alone`` while no connected peer has sent its status, and ``in step`` if no peer is ahead."""
    blocks = chain_of(3)
    bench = Bench(Chain(blocks))
    assert bench.sync.status() == SyncStatus("alone", 0, 3, 0)
    bench.sync.peer_up(A, now_ms=0)
    assert bench.sync.status() == SyncStatus("alone", 0, 3, 0)
    bench.hear(blocks, A)
    assert bench.sync.status() == SyncStatus("in step", 0, 3, 1)
    bench.sync.peer_down(A, now_ms=0)
    assert bench.sync.status().state == "alone"


def test_new_peer_gets_our_status_at_once_and_periodically():
    """A peer is sent our status when it connects, and then every STATUS_INTERVAL_MS."""
    bench = Bench(Chain(chain_of(3)))
    bench.sync.peer_up(A, now_ms=0)
    assert bench.sends() == [(A, bench.chain.status())]
    assert bench.sync.next_timer_ms() == limits.STATUS_INTERVAL_MS
    bench.timer(limits.STATUS_INTERVAL_MS)
    assert bench.sends() == [(A, bench.chain.status())]


def test_headers_then_bodies_then_transactions():
    """Sync fetches headers, then bodies, then transactions, and delivers the blocks in order."""
    blocks = chain_of(5, transactions=1)
    chain = Chain(blocks[:1], unfinal=0)
    bench = Bench(chain, A, B)
    bench.hear(blocks, A)
    assert bench.sync.status() == SyncStatus("syncing", 4, 5, 1)
    assert bench.sends() == [(A, GetHeaders(2, limits.HEADERS_MAX))]
    assert bench.receive(headers_of(blocks[1:]), A) is MessageVerdict.ACCEPT
    assert bench.sends() == [(A, GetBodies([id_of(block) for block in blocks[1:]]))]
    bench.receive(bodies_of(blocks[1:]), A)
    ids = [block.body[0].tx_id for block in blocks[1:]]
    assert bench.wanted == [([tx_id], [A]) for tx_id in ids]
    bench.sync.transactions_stored(ids[1:], now_ms=0)
    assert bench.sync.take_ready().blocks == []
    bench.sync.transactions_stored(ids[:1], now_ms=0)
    assert bench.sync.take_ready().blocks == [(block, A) for block in blocks[1:]]
    chain.blocks = blocks
    assert bench.sync.status() == SyncStatus("in step", 0, 5, 1)


def test_blocks_already_stored_are_not_fetched():
    """Sync requests the headers above the final block, but only the bodies that the node lacks."""
    blocks = chain_of(9)
    bench = Bench(Chain(blocks[:5], unfinal=3), A)
    bench.hear(blocks, A)
    assert bench.sends() == [(A, GetHeaders(3, limits.HEADERS_MAX))]
    bench.receive(headers_of(blocks[2:]), A)
    assert bench.sends() == [(A, GetBodies([id_of(block) for block in blocks[5:]]))]


def test_bodies_come_from_several_peers():
    """Bodies are requested in ranges from all peers whose chains are long enough."""
    blocks = chain_of(80)
    bench = Bench(Chain(), A, B, C)
    bench.hear(blocks, A, B)
    bench.hear(blocks[:70], C)
    leader, request = bench.sends()[0]
    assert request == GetHeaders(1, limits.HEADERS_MAX)
    bench.receive(headers_of(blocks), leader)
    ids = [id_of(block) for block in blocks]
    assert bench.sends() == [
        (A, GetBodies(ids[:32])),
        (B, GetBodies(ids[32:64])),
        (C, GetBodies(ids[64:70])),
        (A, GetBodies(ids[70:])),
    ]


def test_a_partial_answer_is_continued():
    """Bodies that did not fit in a response are requested again."""
    blocks = chain_of(4)
    bench = Bench(Chain(), A)
    bench.hear(blocks, A)
    bench.receive(headers_of(blocks), A)
    bench.sends()
    bench.receive(bodies_of(blocks[:1]), A)
    assert bench.sends() == [(A, GetBodies([id_of(block) for block in blocks[1:]]))]


def test_a_slow_peer_is_replaced():
    """A request for headers or bodies that times out goes to another peer."""
    blocks = chain_of(4)
    bench = Bench(Chain(), A, B)
    bench.hear(blocks, A, B)
    leader = bench.sends()[0][0]
    other = A if leader == B else B
    bench.timer(limits.SYNC_TIMEOUT_MS)
    assert (other, GetHeaders(1, limits.HEADERS_MAX)) in bench.sends()
    assert bench.receive(headers_of(blocks), leader, limits.SYNC_TIMEOUT_MS) is MessageVerdict.IGNORE
    bench.receive(headers_of(blocks), other, limits.SYNC_TIMEOUT_MS)
    request = GetBodies([id_of(block) for block in blocks])
    assert bench.sends() == [(other, request)]
    bench.timer(limits.SYNC_TIMEOUT_MS + limits.SYNC_COOL_OFF_MS)
    assert (leader, request) in bench.sends()


def test_a_lost_peer_is_replaced():
    """When a peer disconnects, its requests for headers or bodies go to another peer."""
    blocks = chain_of(4)
    bench = Bench(Chain(), A, B, C)
    bench.hear(blocks, A, B, C)
    assert bench.sends() == [(A, GetHeaders(1, limits.HEADERS_MAX))]
    bench.sync.peer_down(A, now_ms=0)
    assert bench.sends() == [(C, GetHeaders(1, limits.HEADERS_MAX))]
    bench.receive(headers_of(blocks), C)
    request = GetBodies([id_of(block) for block in blocks])
    assert bench.sends() == [(B, request)]
    bench.sync.peer_down(B, now_ms=0)
    assert bench.sends() == [(C, request)]
    bench.sync.peer_down(C, now_ms=0)
    assert bench.sync.status().state == "alone"


def lie(name, blocks):
    """Return the message of a lying peer, and who was asked what before."""
    other = chain_of(4, salt=1)
    return {
        "another height": headers_of(blocks[1:]),
        "no link within": headers_of([blocks[0], other[1]]),
        "nothing below its final height": Headers([]),
        "too many": headers_of(chain_of(limits.HEADERS_MAX + 1)),
        "another body": Bodies([BlockBody(id_of(blocks[0]), [BodyItem(bytes(32), b"")])]),
        "a longer body": Bodies([BlockBody(id_of(blocks[0]), [])]),
    }[name]


@pytest.mark.parametrize("name", ["another height", "no link within", "nothing below its final height", "too many"])
def test_invalid_headers_are_rejected_and_requested_elsewhere(name):
    """[REJECT] Invalid headers raise PeerError, and are requested from another peer."""
    blocks = chain_of(4, transactions=1)
    bench = Bench(Chain(), A, B)
    bench.hear(blocks, A, B)
    leader = bench.sends()[0][0]
    with pytest.raises(PeerError):
        bench.receive(lie(name, blocks), leader)
    assert bench.sends() == [(A if leader == B else B, GetHeaders(1, limits.HEADERS_MAX))]


@pytest.mark.parametrize("name", ["another body", "a longer body"])
def test_invalid_bodies_are_rejected_and_requested_elsewhere(name):
    """[REJECT] Invalid bodies raise PeerError, and are requested from another peer."""
    blocks = chain_of(4, transactions=1)
    bench = Bench(Chain(), A, B)
    bench.hear(blocks, A, B)
    leader = bench.sends()[0][0]
    bench.receive(headers_of(blocks), leader)
    assert bench.sends() == [(A, GetBodies([id_of(block) for block in blocks]))]
    with pytest.raises(PeerError):
        bench.receive(lie(name, blocks), A)
    assert (B, GetBodies([id_of(block) for block in blocks])) in bench.sends()


def test_a_late_answer_with_bodies_is_used_and_is_no_fault():
    """Bodies that arrive after the timeout are used without a penalty, and the peer's next request stays open."""
    blocks = chain_of(2 * limits.BODIES_MAX)
    first, second = blocks[: limits.BODIES_MAX], blocks[limits.BODIES_MAX :]
    bench = Bench(Chain(), A)
    bench.hear(blocks, A)
    bench.receive(headers_of(blocks), A)
    bench.timer(limits.SYNC_TIMEOUT_MS)
    bench.receive(bodies_of(first), A)
    assert bench.sends()[-1] == (A, GetBodies([id_of(block) for block in second]))
    assert bench.receive(bodies_of(first), A) is MessageVerdict.IGNORE
    assert bench.receive(bodies_of(chain_of(1, salt=1)), A) is MessageVerdict.IGNORE
    assert bench.sends() == []
    assert bench.receive(bodies_of(second), A) is MessageVerdict.ACCEPT


@pytest.mark.parametrize("late", ["empty", "another height", "another branch"])
def test_late_answers_with_headers_are_no_fault_however_many_are_missing(late):
    blocks = chain_of(9)
    bench = Bench(Chain(blocks[:3], unfinal=0), A)
    bench.hear(blocks, A)
    requests = bench.sends()
    while sum(isinstance(message, GetHeaders) for _, message in requests) < 3:
        now_ms = bench.sync.next_timer_ms()
        bench.timer(now_ms)
        requests += bench.sends()
    answers = {"empty": [], "another height": blocks, "another branch": chain_of(9, salt=1)[3:]}
    for _ in range(2):
        bench.receive(headers_of(answers[late]), A, now_ms)
    assert not bench.sync.take_ready().blocks


def test_a_status_that_overtakes_the_answer_is_not_held_against_the_peer():
    ours = chain_of(3)
    bench = Bench(Chain(ours, unfinal=0), A)
    bench.receive(Chain(chain_of(9, salt=1), unfinal=9).status(), A)
    bench.hear(chain_of(12), A)
    assert bench.receive(headers_of(chain_of(9, salt=1)[3:]), A) is MessageVerdict.ACCEPT


def test_a_current_peer_has_several_requests_for_bodies_open():
    blocks = chain_of(4 * limits.BODIES_MAX)
    bench = Bench(Chain())
    bench.sync.peer_up(A, now_ms=0)
    bench.hear(blocks, A)
    bench.sends()
    bench.receive(headers_of(blocks), A)
    assert [type(message) for _, message in bench.sends()] == [GetBodies] * limits.SYNC_BODY_REQUESTS_MAX


def test_a_header_without_a_producers_signature():
    """[REJECT] If a header fails the engine's check, the error reaches the caller."""
    blocks = chain_of(4)
    chain = Chain()
    chain.bad_headers = {id_of(blocks[2])}
    bench = Bench(chain, A)
    bench.hear(blocks, A)
    with pytest.raises(InvalidBlock):
        bench.receive(headers_of(blocks), A)
    assert bench.sync.status() == SyncStatus("syncing", 4, 4, 1)


def test_conflicting_final_block_is_rejected():
    """[REJECT] A node does not follow a peer whose final block conflicts with its own."""
    ours, theirs = chain_of(3), chain_of(9, salt=1)
    bench = Bench(Chain(ours, unfinal=0), A)
    bench.hear(theirs, A)
    assert bench.sends() == [(A, GetHeaders(4, limits.HEADERS_MAX))]
    with pytest.raises(PeerError, match="the peer's final block conflicts with ours"):
        bench.receive(headers_of(theirs[3:]), A)


def test_conflicting_non_final_branch_is_not_penalised():
    """[IGNORE] A peer on a conflicting branch that is not final is not penalised: it may lack the certificate."""
    ours, theirs = chain_of(3), chain_of(9, salt=1)
    bench = Bench(Chain(ours, unfinal=0), A)
    bench.receive(Chain(theirs, unfinal=9).status(), A)
    bench.sends()
    assert bench.receive(headers_of(theirs[3:]), A) is MessageVerdict.ACCEPT
    assert bench.sync.take_ready() == type(bench.sync.take_ready())([], [])


def test_download_restarts_when_the_leader_switches_branch(monkeypatch):
    """[IGNORE] If the peer that supplies headers changes branch, the download restarts above our final block."""
    monkeypatch.setattr(limits, "SYNC_WINDOW_BLOCKS", 4)
    monkeypatch.setattr(limits, "HEADERS_MAX", 2)
    blocks, other = chain_of(9), chain_of(9, salt=1)
    bench = Bench(Chain(), A)
    bench.hear(blocks, A)
    assert bench.sends() == [(A, GetHeaders(1, 2))]
    bench.receive(headers_of(blocks[:2]), A)
    assert bench.sends() == [(A, GetHeaders(3, 2)), (A, GetBodies([id_of(block) for block in blocks[:2]]))]
    bench.receive(headers_of(other[2:4]), A)
    assert bench.sends() == [(A, GetHeaders(1, 2))]
    bench.receive(headers_of(other[:2]), A)
    assert bench.sends()[1] == (A, GetBodies([id_of(block) for block in other[:2]]))


def test_unsolicited_response_is_ignored():
    """[IGNORE] An unsolicited response is not penalised, because it may merely be late."""
    blocks = chain_of(4)
    bench = Bench(Chain(), A)
    for message in (headers_of(blocks), bodies_of(blocks), NotFound(MissingType.BODY, [id_of(blocks[0])])):
        assert bench.receive(message, A) is MessageVerdict.IGNORE
        assert bench.receive(message, B) is MessageVerdict.IGNORE
    assert bench.receive(Announce([bytes(32)]), A) is MessageVerdict.IGNORE


def test_not_found_sends_the_request_to_another_peer():
    """After ``NotFound``, bodies are requested from another peer."""
    blocks = chain_of(4)
    bench = Bench(Chain(), A, B)
    bench.hear(blocks, B, A)
    bench.receive(headers_of(blocks), bench.sends()[0][0])
    ids = [id_of(block) for block in blocks]
    assert bench.sends() == [(A, GetBodies(ids))]
    assert bench.sync._download.leader == B
    bench.receive(NotFound(MissingType.BODY, ids), A)
    assert bench.sends() == [(B, GetBodies(ids))]


def test_a_single_block_ahead_is_left_to_gossip_for_a_while():
    """A single missing block is fetched only after SYNC_GRACE_MS, because gossip is probably delivering it."""
    blocks = chain_of(4)
    bench = Bench(Chain(blocks[:3]), A)
    bench.hear(blocks[:3], A)
    bench.hear(blocks, A)
    assert (bench.sends(), bench.sync.status().state) == ([], "in step")
    assert bench.sync.next_timer_ms() == limits.SYNC_GRACE_MS
    bench.timer(limits.SYNC_GRACE_MS)
    assert bench.sends() == [(A, GetHeaders(2, limits.HEADERS_MAX))]


def test_a_single_block_that_a_new_peer_has_is_fetched_at_once():
    """A single block that a new peer is ahead by is fetched at once.

    It was gossiped before this node connected, and sealing without it would start a fork.
    """
    blocks = chain_of(4)
    bench = Bench(Chain(blocks[:3]), A)
    bench.hear(blocks, A)
    assert bench.sends() == [(A, GetHeaders(2, limits.HEADERS_MAX))]


def test_a_lower_branch_is_not_followed():
    """A peer's shorter branch is not fetched, and leaves no timer running."""
    bench = Bench(Chain(chain_of(5), unfinal=5), A)
    bench.receive(Chain(chain_of(3, salt=1), unfinal=3).status(), A)
    bench.timer(limits.SYNC_GRACE_MS)
    assert bench.sends() == []
    assert bench.sync.next_timer_ms() == limits.STATUS_INTERVAL_MS


def test_block_with_an_unknown_parent_starts_sync_immediately():
    """A block with an unknown parent shows that its sender is ahead, so sync starts at once."""
    blocks = chain_of(9)
    bench = Bench(Chain(blocks[:3], unfinal=0), A)
    bench.hear(blocks[:3], A)
    bench.sync.note_unknown_parent(blocks[8], A, now_ms=5)
    assert bench.sends() == [(A, GetHeaders(4, limits.HEADERS_MAX))]
    assert bench.sync.status() == SyncStatus("syncing", 6, 9, 1)
    # A sender that is not connected is not asked.
    bench.sync.note_unknown_parent(blocks[8], B, now_ms=5)
    assert (bench.sends(), bench.sync.status()) == ([], SyncStatus("syncing", 6, 9, 1))


def test_unknown_parent_on_a_fork_starts_sync_only_at_our_height():
    """A block of an unknown branch starts sync only if it is at least as high as our head.

    Equal height must suffice, or two branches that grow at the same rate would never converge.
    """
    blocks, other = chain_of(9), chain_of(9, salt=1)
    bench = Bench(Chain(blocks[:8], unfinal=8), A)
    bench.receive(Chain(blocks[:8], unfinal=8).status(), A)
    bench.sync.note_unknown_parent(other[6], A, now_ms=5)
    assert bench.sends() == []
    bench.sync.note_unknown_parent(other[7], A, now_ms=5)
    assert bench.sends() == [(A, GetHeaders(1, limits.HEADERS_MAX))]


def test_competing_branch_of_equal_height_is_fetched_after_a_delay():
    """An unknown head at our height is fetched after a delay, so that all nodes choose among the same branches."""
    blocks, other = chain_of(5), chain_of(5, salt=1)
    bench = Bench(Chain(blocks, unfinal=5), A)
    bench.hear(blocks, A)
    bench.receive(Chain(other, unfinal=5).status(), A)
    assert bench.sends() == []
    bench.timer(limits.SYNC_GRACE_MS)
    assert bench.sends() == [(A, GetHeaders(1, limits.HEADERS_MAX))]


def test_a_refused_block_is_not_fetched_again():
    """[REJECT] Headers are rejected if they include a block that the engine has refused."""
    blocks = chain_of(4)
    bench = Bench(Chain(), A, B)
    bench.hear(blocks, A, B)
    leader = bench.sends()[0][0]
    bench.receive(headers_of(blocks), leader)
    bench.receive(bodies_of(blocks), A)
    assert len(bench.sync.take_ready().blocks) == 4
    bench.sync.block_refused(blocks[0], now_ms=0)
    later = limits.SYNC_GRACE_MS
    bench.timer(later)
    (other, request), *_ = bench.sends()
    assert request == GetHeaders(1, limits.HEADERS_MAX)
    with pytest.raises(PeerError, match="rejected earlier"):
        bench.receive(headers_of(blocks), other, later)


def test_stalled_transactions_are_requested_from_all_peers():
    """While sync is stalled, the next block's transactions are requested from all peers every SYNC_STALL_MS."""
    blocks = chain_of(4, transactions=1)
    bench = Bench(Chain(), A, B)
    bench.hear(blocks, A)
    bench.hear([], B)
    bench.receive(headers_of(blocks), A)
    bench.receive(bodies_of(blocks), A)
    bench.wanted.clear()
    bench.timer(limits.SYNC_STALL_MS)
    bench.timer(2 * limits.SYNC_STALL_MS)
    assert bench.wanted == 2 * [([blocks[0].body[0].tx_id], [A, B])]


def test_unverifiable_data_is_requested_again():
    """A refused transaction is requested again when keys change, once when its block is next, and on each stall."""
    blocks = chain_of(4, transactions=1)
    ids = [block.body[0].tx_id for block in blocks]
    chain = Chain()
    bench = Bench(chain, A)
    bench.hear(blocks, A)
    bench.receive(headers_of(blocks), A)
    bench.receive(bodies_of(blocks), A)
    assert [wanted for wanted, _ in bench.wanted] == [[tx_id] for tx_id in ids]
    bench.wanted.clear()
    bench.sync.transaction_refused(ids[1])
    bench.sync.transaction_refused(ids[3])
    bench.sync.transaction_refused(bytes(32))
    bench.sync.keys_changed(now_ms=0)
    assert bench.wanted == [([ids[1]], [A]), ([ids[3]], [A])]
    bench.wanted.clear()
    bench.sync.keys_changed(now_ms=0)
    assert bench.wanted == []
    bench.sync.transaction_refused(ids[1])
    bench.sync.transactions_stored(ids[:1], now_ms=0)
    # The first block is handed on, and it is the second one's turn.
    assert bench.sync.take_ready().blocks == [(blocks[0], A)]
    assert bench.wanted == [([ids[1]], [A])]
    bench.wanted.clear()
    bench.sync.transaction_refused(ids[1])
    bench.timer(1)
    assert bench.wanted == []
    bench.timer(limits.SYNC_STALL_MS)
    assert bench.wanted == [([ids[1]], [A])]
    bench.wanted.clear()
    bench.sync.keys_changed(now_ms=limits.SYNC_STALL_MS)
    assert bench.wanted == [([ids[1]], [A])]
    bench.sync.transactions_stored(ids[1:], now_ms=limits.SYNC_STALL_MS)
    assert [block for block, _ in bench.sync.take_ready().blocks] == blocks[1:]


def test_prefetched_data_is_bounded(monkeypatch):
    """Sync limits the numbers of headers and transactions that it requests ahead."""
    monkeypatch.setattr(limits, "SYNC_WINDOW_BLOCKS", 8)
    monkeypatch.setattr(limits, "SYNC_TRANSACTIONS_WANTED_MAX", 3)
    blocks = chain_of(20, transactions=2)
    bench = Bench(Chain(), A)
    bench.hear(blocks, A)
    assert bench.sends() == [(A, GetHeaders(1, 8))]
    bench.receive(headers_of(blocks[:8]), A)
    assert bench.sends() == [(A, GetBodies([id_of(block) for block in blocks[:8]]))]
    bench.receive(bodies_of(blocks[:8]), A)
    assert (bench.sends(), len(bench.wanted)) == ([], 2)
    bench.sync.transactions_stored([item.tx_id for block in blocks[:2] for item in block.body], now_ms=0)
    assert len(bench.wanted) == 4


def test_bodies_held_ahead_are_bounded(monkeypatch):
    """No more bodies are requested while those held exceed SYNC_WINDOW_BYTES."""
    monkeypatch.setattr(limits, "SYNC_WINDOW_BYTES", 100)
    monkeypatch.setattr(limits, "BODIES_MAX", 2)
    blocks = chain_of(8, transactions=2)
    bench = Bench(Chain(), A)
    bench.hear(blocks, A)
    bench.receive(headers_of(blocks), A)
    assert bench.sends()[1] == (A, GetBodies([id_of(block) for block in blocks[:2]]))
    bench.receive(bodies_of(blocks[:2]), A)
    assert bench.sends() == []


def test_responses_are_limited_by_chain_height_and_size(monkeypatch):
    """A response ends at the chain's head or at its size limit, and missing bodies are reported with ``NotFound``."""
    blocks = chain_of(5, transactions=1)
    bench = Bench(Chain(blocks), A)
    bench.receive(GetHeaders(4, 100), A)
    bench.receive(GetHeaders(9, 1), A)
    bench.receive(GetBodies([id_of(blocks[0]), bytes(32)]), A)
    assert bench.sends() == [
        (A, headers_of(blocks[3:])),
        (A, Headers([])),
        (A, NotFound(MissingType.BODY, [bytes(32)])),
        (A, bodies_of(blocks[:1])),
    ]
    monkeypatch.setattr(limits, "HEADERS_BYTES_MAX", 10)
    monkeypatch.setattr(limits, "BODIES_BYTES_MAX", 10)
    bench.receive(GetHeaders(1, 5), A)
    bench.receive(GetBodies([id_of(block) for block in blocks]), A)
    assert bench.sends() == [(A, headers_of(blocks[:1])), (A, bodies_of(blocks[:1]))]


def test_is_for_sync_distinguishes_sync_from_gossip_messages():
    """Each message goes to either sync or gossip. For ``NotFound``, the type of the missing item decides."""
    block = chain_of(1)[0]
    messages = [
        headers_of([]),
        NotFound(MissingType.BODY, [bytes(32)]),
        NotFound(MissingType.TRANSACTION, [bytes(32)]),
        block,
    ]
    assert [is_for_sync(message) for message in messages] == [True, True, False, False]


class Node:
    """A gossip and a sync over a chain of fake blocks; ``twist`` changes what it sends."""

    def __init__(self, name, network, blocks, twist=None):
        self.name = name
        self.network = network
        self.twist = twist
        self.chain = FastChain(blocks)
        self.served = Counter()
        self.rejected = Counter()
        self.gaps = []
        store = self.chain.store
        self.gossip = Gossip(
            own_key_id=name, is_producer=lambda key_id: True, is_quorum=lambda stored_by: len(stored_by) >= 3,
            has_transaction=store.__contains__, read_transaction=store.get, read_block=self.chain.block,
            check_header=lambda sealed: True,
        )  # fmt: skip
        self.sync = Sync(self.chain, request_transactions=self.gossip.request_transactions)

    def receive(self, message, sender):
        now_ms = self.network.now_ms
        part = self.sync if is_for_sync(message) else self.gossip
        try:
            part.receive(message, sender, now_ms=now_ms)
        except LedgerError as error:
            self.rejected[sender] += 1
            self.gossip.penalise(sender, error.sentence(), now_ms=now_ms)
        self.pump()

    def pump(self):
        now_ms = self.network.now_ms
        for _ in range(10_000):
            gossip, sync = self.gossip.take_ready(), self.sync.take_ready()
            self.gaps += [] if sync.gap is None else [sync.gap]
            for peer, message in gossip.sends + sync.sends:
                twisted = self.twist(message) if self.twist else message
                if twisted is not None:
                    self.served[type(twisted).__name__] += 1
                    self.network.send(self.name, peer, twisted)
            if gossip.transactions:
                self.chain.store.update((r.tx_id, r.raw) for r in gossip.transactions)
                ids = [r.tx_id for r in gossip.transactions]
                self.gossip.transactions_stored(ids, own=False, now_ms=now_ms)
                self.sync.transactions_stored(ids, now_ms=now_ms)
            for block, _ in sync.blocks:
                assert all(item.tx_id in self.chain.store for item in block.body)
                self.chain.append(block)
            if not (gossip.transactions or sync.blocks):
                return
        raise AssertionError("the node does not come to rest")


class FastChain(Chain):
    """The same with an index."""

    def __init__(self, blocks):
        super().__init__()
        self.index = {}
        for block in blocks:
            self.append(block)

    def append(self, block):
        if id_of(block) not in self.index:
            assert block.sealed.header.parent_id == self.block_id_at(len(self.blocks))
            self.index[id_of(block)] = block
            self.blocks.append(block)

    def block(self, block_id):
        return self.index.get(block_id)


class Network:
    """Delay and reorder between links, never within one."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.now_ms = 0
        self.queue = []
        self.order = itertools.count()
        self.nodes = {}
        self.last = {}
        self.lags = {}
        """By sender and kind of message, how much longer it is under way."""

    def add(self, name, blocks, twist=None):
        self.nodes[name] = Node(name, self, blocks, twist)
        return self.nodes[name]

    def connect(self, a, b):
        for one, other in ((a, b), (b, a)):
            one.gossip.peer_up(other.name, other.name, now_ms=self.now_ms)
            one.sync.peer_up(other.name, now_ms=self.now_ms)
            one.pump()

    def send(self, sender, receiver, message):
        way_ms = self.random.randint(1, 20) + self.lags.get((sender, type(message)), 0)
        at = max(self.now_ms + way_ms, self.last.get((sender, receiver), 0))
        self.last[sender, receiver] = at
        heapq.heappush(self.queue, (at, next(self.order), sender, receiver, message))

    def run(self, done, for_ms=300_000):
        """Run until ``done()``; tell whether it came to that."""
        while self.now_ms < for_ms and not done():
            timers = [
                (at, node.name)
                for node in self.nodes.values()
                for at in (node.gossip.next_timer_ms(), node.sync.next_timer_ms())
                if at is not None
            ]
            due = min(timers, default=(for_ms, b""))
            if self.queue and self.queue[0][0] <= due[0]:
                at, _, sender, receiver, message = heapq.heappop(self.queue)
                self.now_ms = max(self.now_ms, at)
                self.nodes[receiver].receive(message, sender)
            else:
                self.now_ms = max(self.now_ms, due[0])
                for node in self.nodes.values():
                    node.gossip.handle_timer(now_ms=self.now_ms)
                    node.sync.handle_timer(now_ms=self.now_ms)
                    node.pump()
        return done()


@pytest.fixture(scope="module")
def thousand():
    """A thousand blocks of one transaction, and the transactions."""
    numbers = [1_000 * height for height in range(1, 1_001)]
    return chain_of(1_000, transactions=1), dict(transaction(number) for number in numbers)


def cluster(thousand, *twists, seed=0, lags=()):
    """Return a network of one node without blocks and one with all for each of ``twists``."""
    blocks, store = thousand
    network = Network(seed)
    network.lags.update(lags)
    late = network.add(b"\xff" * 20, [])
    for n, twist in enumerate(twists):
        node = network.add(bytes([n]) * 20, blocks, twist)
        node.chain.store.update(store)
        network.connect(late, node)
    return network, late


def test_a_thousand_blocks_sync_from_three_peers(thousand):
    """A node fetches 1,000 blocks using all three peers, and reports its progress correctly throughout."""
    network, late = cluster(thousand, None, None, None)
    seen = set()

    def done():
        status = late.sync.status()
        seen.add(status.state)
        assert status.behind_blocks == max(0, status.target_height - len(late.chain.blocks))
        return len(late.chain.blocks) == 1_000

    assert network.run(done)
    assert late.chain.blocks == thousand[0]
    assert late.sync.status() == SyncStatus("in step", 0, 1_000, 3)
    assert seen <= {"alone", "syncing", "in step"}
    for name, node in network.nodes.items():
        if name != late.name:
            assert node.served["Bodies"] > 0
            assert node.served["Transactions"] > 0
    assert late.rejected == Counter()


@pytest.mark.parametrize("peers", [1, 3])
@pytest.mark.parametrize("kind", ["TRANSACTIONS_BYTES_MAX", "BODIES_BYTES_MAX"])
def test_truncated_responses_are_continued_without_waiting_for_a_timer(monkeypatch, kind, peers):
    """When a size limit truncates a response, the rest is requested without waiting for a timer."""
    blocks = chain_of(40, transactions=24)
    store = dict(transaction(1_000 * height + n) for height in range(1, 41) for n in range(24))
    monkeypatch.setattr(limits, kind, 1_000)
    network, late = cluster((blocks, store), *[None] * peers)
    assert network.run(lambda: len(late.chain.blocks) == 40)
    assert late.rejected == Counter()
    answers = sum((node.served for node in network.nodes.values() if node is not late), Counter())
    assert answers["Transactions" if kind.startswith("T") else "Bodies"] >= 40
    # A way takes 20 ms at most, an answer two; headers come before bodies, and those before transactions.
    assert network.now_ms <= 40 * (answers["Transactions"] + answers["Bodies"] + answers["Headers"])


def bad_link(message):
    if isinstance(message, Headers) and len(message.headers) > 1:
        return Headers([*message.headers[:1], *message.headers[2:]])
    return message


def bad_body(message):
    if isinstance(message, Bodies):
        return Bodies([BlockBody(body.block_id, [*body.items, *body.items]) for body in message.bodies])
    return message


def boaster(message):
    if isinstance(message, Status):
        return Status(10**9, bytes(32), 10**9, 10**9, 10**9, bytes(32), "liar", "x")
    return message


def silent(message):
    return message if isinstance(message, Status) else None


def one_header(message):
    return Headers(message.headers[:1]) if isinstance(message, Headers) else message


def one_body(message):
    return Bodies(message.bodies[:1]) if isinstance(message, Bodies) else message


@pytest.mark.parametrize("place", range(3))
@pytest.mark.parametrize(("kind", "twist"), [(Headers, one_header), (Bodies, one_body)])
def test_slow_peer_does_not_hold_back_sync(thousand, place, kind, twist):
    """A peer that answers just before each timeout does not stall sync if other peers have the blocks."""
    twists = [None] * 3
    twists[place] = twist
    network, late = cluster(thousand, *twists)
    network.lags[bytes([place]) * 20, kind] = limits.SYNC_TIMEOUT_MS - 100
    assert network.run(lambda: len(late.chain.blocks) == 1_000, for_ms=60_000)


@pytest.mark.parametrize("gives_bodies", [False, True])
def test_fabricated_chain_does_not_hold_back_sync(thousand, gives_bodies):
    """A longer, fabricated chain does not stall sync.

    Producers that this node does not know yet could have sealed it, so only its unavailable contents expose it.
    """
    made_up = []
    for height in range(1, 1_101):
        parent_id = id_of(made_up[-1]) if made_up else CHAIN
        made_up.append(block_of([transaction(10**7 + height)[0]], height, parent_id, slot=2 * height + 1))
    bodies = {id_of(block): BlockBody(id_of(block), block.body) for block in made_up}

    def twist(message):
        match message:
            case Status():
                return Status(1_100, id_of(made_up[-1]), 2_201, 1_099, 0, CHAIN, "carrier-b", "liar/1")
            case Headers():
                return headers_of(made_up[: limits.HEADERS_MAX])
            case NotFound(what=MissingType.BODY):
                return Bodies([bodies[block_id] for block_id in message.ids]) if gives_bodies else None
        return message

    # The liar is heard first, so that it is asked first.
    lags = {(bytes([honest]) * 20, Status): 100 for honest in (0, 2)}
    network, late = cluster(thousand, None, twist, None, lags=lags)
    # One that has nothing either cannot say what it lacks.
    network.connect(late, network.add(b"\xfe" * 20, []))
    assert network.run(lambda: len(late.chain.blocks) == 1_000, for_ms=60_000)
    assert network.nodes[bytes([1]) * 20].served["Headers"] > 0


@pytest.fixture
def damaged(monkeypatch):
    """Let something in the middle of a node's chain be damaged: a header, a block's body or a transaction's."""

    def damage(node, kind, number=150):
        block = node.chain.blocks[number]
        key = block.body[0].tx_id if kind == "read_transaction" else id_of(block)
        part = node.gossip._inventory._sender if kind == "read_transaction" else node.chain
        name = "_read_transaction" if kind == "read_transaction" else kind
        read = getattr(part, name)
        if kind == "block":
            # Header and body are rows of their own.
            monkeypatch.setattr(node.chain, "header", lambda block_id: node.chain.index[block_id].sealed)

        def read_or_fail(asked):
            if asked == key:
                raise StoreDamaged("not what was written")
            return read(asked)

        monkeypatch.setattr(part, name, read_or_fail)

    return damage


DAMAGES = pytest.mark.parametrize("kind", ["header", "block", "read_transaction"])


@DAMAGES
@pytest.mark.parametrize("place", range(3))
def test_peer_with_a_damaged_store_does_not_hold_back_sync(thousand, damaged, kind, place):
    """Data that a peer cannot read is fetched from other peers, and that peer is not penalised."""
    network, late = cluster(thousand, None, None, None)
    damaged(network.nodes[bytes([place]) * 20], kind)
    assert network.run(lambda: len(late.chain.blocks) == 1_000, for_ms=20_000)
    assert late.rejected == Counter()


@DAMAGES
def test_requests_to_a_sole_damaged_peer_are_throttled(thousand, damaged, kind):
    """If the only peer has a damaged store, sync takes blocks before the damage, and then retries at a limited rate."""
    network, late = cluster(thousand, None)
    peer = network.nodes[bytes(20)]
    damaged(peer, kind)
    assert not network.run(lambda: len(late.chain.blocks) > 150, for_ms=60_000)
    assert len(late.chain.blocks) >= 64
    assert peer.served["Headers"] <= 40
    # A header that is not there is no gap: it may be a lie that there is one.
    assert late.gaps == ([] if kind == "header" else [151])


LIARS = [bad_link, bad_body, boaster, silent]


@pytest.mark.parametrize("liar", LIARS)
def test_sync_completes_despite_a_dishonest_peer(thousand, liar):
    """Sync completes although its first peer is faulty. Invalid responses are penalised, and silence is not."""
    network, late = cluster(thousand, liar)
    assert network.run(lambda: late.sync.peer_status(bytes(20)) is not None)
    for n in (1, 2):
        honest = network.add(bytes([n]) * 20, thousand[0])
        honest.chain.store.update(thousand[1])
        network.connect(late, honest)
    assert network.run(lambda: len(late.chain.blocks) == 1_000 and bool(late.rejected or liar is silent))
    assert set(late.rejected) == (set() if liar is silent else {bytes(20)})


@settings(max_examples=25, deadline=None)
@example([silent, silent, silent], 0, 3, 0)
@given(
    st.lists(st.sampled_from([None, *LIARS]), max_size=3), st.integers(0, 999), st.integers(3, 60), st.integers(0, 9)
)
def test_one_honest_peer_is_enough(twists, seed, length, skip):
    """Sync completes if one peer is honest, whatever the others send."""
    blocks = chain_of(length, transactions=2)
    store = dict(transaction(1_000 * height + n) for height in range(1, length + 1) for n in range(2))
    network, late = cluster((blocks, store), *twists, None, seed=seed)
    for block in blocks[: min(skip, length)]:
        late.chain.append(block)
    assert network.run(lambda: len(late.chain.blocks) == length)


def test_one_dishonest_peer_does_not_make_a_node_report_missing_blocks():
    """A height that a peer has failed to supply no longer affects the sync status, however often it is claimed.

    Otherwise one peer could make load balancers avoid every honest node.
    """
    blocks = chain_of(3)
    bench = Bench(Chain(blocks), A, B)
    bench.hear(blocks, B)
    lie = chain_of(3, salt=1)[-1]
    claimed = Status(2**40, id_of(lie), 2**40, 3, 1, id_of(blocks[0]), "carrier-a", "liar/1")
    bench.receive(claimed, A)
    assert bench.sync.status().state == "syncing"
    bench.receive(Headers([]), A)
    for now_ms in (0, 5_000, 60_000):
        bench.receive(claimed, A, now_ms)
        bench.receive(Headers([]), A, now_ms)
        assert bench.sync.status() == SyncStatus("in step", 0, 3, 2)


def test_snapshot_peer_is_not_asked_for_blocks_it_lacks():
    """A node that began from a snapshot announces its first height, and is not asked for earlier blocks.

    A peer that asks anyway gets no response, so that it asks elsewhere.
    """
    blocks = chain_of(9)
    late = Sync(Chain(blocks), request_transactions=lambda *_, **__: None, first_height=6)
    late.peer_up(A, now_ms=0)
    late.peer_up(B, now_ms=0)
    assert [(peer, message) for peer, message in late.take_ready().sends if isinstance(message, Begins)] == [
        (A, Begins(6)),
        (B, Begins(6)),
    ]
    late.receive(GetHeaders(5, 3), B, now_ms=0)
    assert late.take_ready().sends == []
    late.receive(GetHeaders(6, 3), B, now_ms=0)
    assert late.take_ready().sends == [(B, headers_of(blocks[5:8]))]

    bench = Bench(Chain(blocks[:3]), A, B)
    bench.receive(Begins(6), A)
    bench.hear(blocks, A)
    ready = bench.sync.take_ready()
    assert (ready.sends, ready.gap) == ([], 2)
    bench.hear(blocks, B)
    assert [peer for peer, message in bench.sends() if isinstance(message, GetHeaders)] == [B]


def test_damaged_header_does_not_penalise_an_honest_peer():
    """A node with a damaged header never sends an empty list of headers, for which it would be penalised and banned."""
    blocks = chain_of(9)
    giver, taker = Bench(Chain(blocks), B), Bench(Chain(blocks[:2], unfinal=0), A)
    read = giver.chain.header

    def header(block_id):
        if block_id == id_of(blocks[4]):
            raise StoreDamaged("a header is damaged")
        return read(block_id)

    giver.chain.header = header
    taker.hear(blocks, A)
    answers = []
    for now_ms in range(0, 60_000, 1_000):
        taker.timer(now_ms)
        for _, message in taker.sends():
            if isinstance(message, GetHeaders):
                giver.receive(message, B, now_ms)
        for _, message in giver.sends():
            if isinstance(message, Headers):
                answers.append(len(message.headers))
                taker.receive(message, A, now_ms)
    assert answers
    assert set(answers) == {2}
