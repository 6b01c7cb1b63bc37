"""Gossip delivers every transaction to every node about once, and blocks wait for their transactions."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.engine_output import MessageVerdict
from ledger.block import BodyItem, block_id_of
from ledger.errors import EncodingError, InvalidBlock, PeerError, StoreDamaged
from p2p import limits
from p2p.gossip import Gossip
from p2p.inventory_entries import raw_transaction_id, raw_transaction_ids
from p2p.messages import (
    Announce,
    GetBlock,
    GetTransactions,
    MissingType,
    Neighbours,
    NotFound,
    Status,
    Stored,
    Transactions,
    Votes,
)
from p2p.peer_scores import PenaltyScores
from tests.p2p.gossip_network import Network, block_of, transaction, vote_of

A, B, C = (bytes([n]) * 20 for n in (0xA, 0xB, 0xC))
OWN = b"\xee" * 20


class Bench:
    """One gossip under a test's direct control."""

    def __init__(self, *peers, quorum=3, check_header=lambda sealed: True):
        self.store = {}
        self.blocks = {}
        self.gossip = Gossip(
            own_key_id=OWN,
            is_producer=lambda key_id: key_id != C,
            is_quorum=lambda stored_by: len(stored_by) >= quorum,
            has_transaction=self.store.__contains__,
            read_transaction=self.store.get,
            read_block=self.blocks.get,
            check_header=check_header,
        )
        for peer in peers:
            self.gossip.peer_up(peer, peer, now_ms=0)

    def receive(self, message, sender, now_ms=0):
        return self.gossip.receive(message, sender, now_ms=now_ms)

    def timer(self, now_ms):
        self.gossip.handle_timer(now_ms=now_ms)

    def sends(self):
        """Return the messages to send, without Neighbours, which test_slow_links.py checks."""
        return [send for send in self.gossip.take_ready().sends if not isinstance(send[1], Neighbours)]

    def keep(self, *pairs, own=False, now_ms=0):
        self.store.update(pairs)
        self.gossip.transactions_stored([tx_id for tx_id, _ in pairs], own=own, now_ms=now_ms)


def test_raw_transaction_id_equals_the_transaction_id():
    """The id computed from a transaction's bytes, without decoding its items, equals its real id."""
    tx_id, raw = transaction(1)
    assert raw_transaction_id(raw) == tx_id


@pytest.mark.parametrize("raw", [b"", b"\x90", b"\x92\x01\x02", b"\x94\x01\x02\x03\x04", b"\xc1", b"\x93\x01\x02"])
def test_raw_transaction_id_rejects_malformed_input(raw):
    """Computing the id raises EncodingError unless the input is an array of three elements."""
    with pytest.raises(EncodingError):
        raw_transaction_id(raw)


@given(st.binary(max_size=100))
def test_id_of_arbitrary_bytes(raw):
    """Arbitrary bytes have an id or raise EncodingError."""
    try:
        tx_id = raw_transaction_id(raw)
    except EncodingError:
        return
    assert len(tx_id) == 32


def test_batch_id_computation_matches_single_id_computation():
    """Computing ids in a batch gives the same ids as computing them singly, and rejects malformed input."""
    raws = [transaction(number)[1] for number in range(1, 4)]
    longer = raws[0].rpartition(b"\x91\xc4\x30")[0] + b"\x92\xc4\x01\x07\xc5\x01\x00" + bytes(256)
    assert raw_transaction_ids([*raws, longer]) == [raw_transaction_id(raw) for raw in [*raws, longer]]
    for spoilt in (raws[0] + b"\x01", raws[0][:-1], b"\x92" + raws[0][1:]):
        with pytest.raises(EncodingError):
            raw_transaction_ids([raws[1], spoilt])


def test_own_transactions_are_pushed():
    """A locally submitted transaction is pushed to every peer at once, which also says that it is stored."""
    bench = Bench(A, B)
    tx_id, raw = transaction(1)
    bench.keep((tx_id, raw), own=True)
    push = Transactions([raw])
    assert sorted(bench.sends(), key=str) == sorted([(A, push), (B, push)], key=str)


def test_pushes_are_bundled_to_a_bounded_size():
    """Pushed transactions are bundled into messages of at most 1 MiB, which all peers share."""
    bench = Bench(A, B)
    pairs = [transaction(n, size=400_000) for n in range(5)]
    bench.keep(*pairs, own=True)
    pushes = [(peer, message) for peer, message in bench.sends() if isinstance(message, Transactions)]
    assert [len(message.raws) for peer, message in pushes if peer == A] == [2, 2, 1]
    assert [id(m) for p, m in pushes if p == A] == [id(m) for p, m in pushes if p == B]


def test_received_transactions_are_announced_later():
    """Received transactions are announced after a delay, in one message, to the peers not known to have them."""
    bench = Bench(A, B, C)
    pairs = [transaction(n) for n in (1, 2)]
    assert bench.receive(Transactions([raw for _, raw in pairs]), A) is MessageVerdict.ACCEPT
    assert [one[:3] for one in bench.gossip.take_ready().transactions] == [(raw, A, tx_id) for tx_id, raw in pairs]
    bench.keep(*pairs)
    ids = [tx_id for tx_id, _ in pairs]
    assert bench.sends() == [(A, Stored(ids)), (B, Stored(ids)), (C, Stored(ids))]
    bench.receive(Stored([ids[0]]), B)
    bench.timer(limits.ANNOUNCE_DELAY_MS + limits.BUNDLE_DELAY_MS)
    assert bench.sends() == [(B, Announce([ids[1]])), (C, Announce(ids))]


def test_a_body_here_is_ignored():
    """[IGNORE] A transaction is ignored if it is already being checked, pending or final."""
    bench = Bench(A, B)
    tx_id, raw = transaction(1)
    bench.receive(Transactions([raw]), A)
    assert bench.receive(Transactions([raw]), B) is MessageVerdict.IGNORE
    bench.keep((tx_id, raw))
    assert bench.receive(Transactions([raw]), B) is MessageVerdict.IGNORE
    bench.gossip.forget([tx_id])
    assert bench.receive(Transactions([raw]), B) is MessageVerdict.IGNORE
    assert len(bench.gossip.take_ready().transactions) == 1


def test_garbage_is_rejected():
    """[REJECT] A transaction must be an array of three elements."""
    with pytest.raises(EncodingError):
        Bench(A).receive(Transactions([b"\x90"]), A)


def test_an_announced_body_is_asked_of_one_peer():
    """An announced transaction is requested from one peer at a time, and from another after a timeout."""
    bench = Bench(A, B)
    bench.receive(Announce([b"\x01" * 32]), A)
    bench.receive(Announce([b"\x01" * 32]), B)
    bench.timer(0)
    assert bench.sends() == [(A, GetTransactions([b"\x01" * 32]))]
    assert bench.gossip.next_timer_ms() == limits.PULL_TIMEOUT_MS
    bench.timer(limits.PULL_TIMEOUT_MS)
    assert bench.sends() == [(B, GetTransactions([b"\x01" * 32]))]


def test_not_found_sends_the_request_to_another_peer():
    """After ``NotFound``, a transaction is requested from another peer, and not from the same one again."""
    bench = Bench(A, B)
    for peer in (A, B):
        bench.receive(Announce([b"\x01" * 32]), peer)
    bench.timer(0)
    bench.sends()
    bench.receive(NotFound(MissingType.TRANSACTION, [b"\x01" * 32, b"\x02" * 32]), A)
    assert bench.sends() == [(B, GetTransactions([b"\x01" * 32]))]
    bench.receive(NotFound(MissingType.TRANSACTION, [b"\x01" * 32]), B)
    assert (bench.sends(), bench.gossip.next_timer_ms()) == ([], None)


def test_a_partial_answer_is_continued():
    """Transactions that did not fit in a response are requested again at once."""
    bench = Bench(A)
    pairs = [transaction(n) for n in (1, 2)]
    bench.receive(Announce([tx_id for tx_id, _ in pairs]), A)
    bench.timer(0)
    assert bench.sends() == [(A, GetTransactions([tx_id for tx_id, _ in pairs]))]
    bench.receive(Transactions([pairs[0][1]]), A)
    assert bench.sends() == [(A, GetTransactions([pairs[1][0]]))]


def test_body_that_did_not_fit_is_not_a_failed_attempt():
    """Transactions cut off from the end of a response are requested again, without counting as failed requests.

    If a peer returns two at a time, later requests ask for at most three, until all have arrived.
    """
    bench = Bench(A)
    pairs = dict(transaction(n) for n in range(40))
    bench.receive(Announce(list(pairs)), A)
    bench.timer(0)
    came, asked = [], []
    while requests := bench.sends():
        for _, request in requests:
            asked.append(len(request.tx_ids))
            answer = request.tx_ids[:2]
            came += answer
            bench.receive(Transactions([pairs[tx_id] for tx_id in answer]), A)
    assert sorted(came) == sorted(pairs)
    assert (asked[0], max(asked[1:])) == (40, 3)


def test_skipped_body_is_a_failed_attempt():
    """Responses keep the requested order, so a transaction that a peer skips is requested from another peer."""
    bench = Bench(A, B)
    pairs = dict(transaction(n) for n in range(3))
    first, second, third = pairs
    for peer in (A, B):
        bench.receive(Announce(list(pairs)), peer)
    bench.timer(0)
    assert bench.sends() == [(A, GetTransactions([first, second, third]))]
    bench.receive(Transactions([pairs[second]]), A)
    assert bench.sends() == [(A, GetTransactions([third])), (B, GetTransactions([first]))]


def test_new_peer_is_sent_the_votes_found_on_disk():
    """A new peer gets the votes restored from disk. On an idle chain, it needs them to finalise the last block."""
    bench = Bench()
    bench.gossip.votes_restored([vote_of(7), vote_of(8)])
    bench.gossip.peer_up(A, A, now_ms=0)
    assert bench.sends() == [(A, Votes([vote_of(7), vote_of(8)]))]


def test_request_to_a_disconnected_peer_is_sent_to_another():
    """When a peer disconnects, its open requests go to another peer."""
    bench = Bench(A, B)
    for peer in (A, B):
        bench.receive(Announce([b"\x01" * 32]), peer)
    bench.timer(0)
    bench.sends()
    bench.gossip.peer_down(A, now_ms=1)
    assert bench.sends() == [(B, GetTransactions([b"\x01" * 32]))]
    assert bench.receive(Announce([b"\x02" * 32]), A) is MessageVerdict.IGNORE


def test_unanswered_request_is_abandoned_after_eight_attempts():
    """A transaction that never arrives is requested eight times, and then abandoned."""
    bench = Bench(A)
    bench.receive(Announce([b"\x01" * 32]), A)
    requests = 0
    while (at := bench.gossip.next_timer_ms()) is not None:
        bench.timer(at)
        requests += len(bench.sends())
    assert requests == 8


def test_unknown_id_in_a_stored_message_is_pulled_after_a_delay():
    """An unknown id in ``Stored`` is requested only after a delay, because its push may still be in transit."""
    bench = Bench(A)
    bench.receive(Stored([b"\x01" * 32]), A)
    bench.timer(limits.STORED_PULL_DELAY_MS - 1)
    assert bench.sends() == []
    bench.timer(limits.STORED_PULL_DELAY_MS)
    assert bench.sends() == [(A, GetTransactions([b"\x01" * 32]))]


def test_stored_is_bundled_when_busy():
    """The first ``Stored`` is sent at once, and those that follow shortly after are bundled."""
    bench = Bench(A)
    ids = []
    for n in range(3):
        bench.receive(Transactions([transaction(n)[1]]), A, now_ms=n)
        bench.keep(transaction(n), now_ms=n)
        ids.append(transaction(n)[0])
    assert bench.sends() == [(A, Stored(ids[:1]))]
    bench.timer(limits.BUNDLE_DELAY_MS)
    assert bench.sends() == [(A, Stored(ids[1:]))]


def test_accepted_is_a_quorum_of_producers():
    """A transaction is accepted once a quorum of producers has stored it. Repeats and non-producers do not count."""
    bench = Bench(A, B, C)
    tx_id, raw = transaction(1)
    bench.receive(Stored([tx_id]), A)
    bench.receive(Stored([tx_id]), A)
    bench.receive(Stored([tx_id]), C)
    assert bench.gossip.take_ready().accepted == []
    bench.keep((tx_id, raw), own=True)
    assert bench.gossip.take_ready().accepted == []
    bench.receive(Stored([tx_id]), B)
    assert bench.gossip.take_ready().accepted == [tx_id]
    assert bench.receive(Stored([tx_id]), B) is MessageVerdict.IGNORE


def test_requests_are_answered_in_order_and_bounded():
    """A response first lists the missing ids, and then has as many transactions as fit in one message, in order."""
    bench = Bench(A)
    pairs = [transaction(n, size=400_000) for n in range(4)]
    bench.store.update(pairs)
    bench.receive(GetTransactions([b"\x09" * 32, *(tx_id for tx_id, _ in pairs)]), A)
    assert bench.sends() == [
        (A, NotFound(MissingType.TRANSACTION, [b"\x09" * 32])),
        (A, Transactions([raw for _, raw in pairs[:2]])),
    ]


def test_damaged_data_is_not_served_to_peers():
    """A request for damaged data is answered with ``NotFound``, and does not crash the node."""
    bench = Bench(A)
    good, bad = transaction(1), transaction(2)
    bench.store.update([good])

    def read(key):
        if key == bad[0]:
            raise StoreDamaged("a stored transaction is damaged")
        return bench.store.get(key)

    inventory = bench.gossip._inventory
    inventory._sender._read_transaction = inventory._has_transaction = bench.gossip._read_block = read
    bench.receive(GetTransactions([bad[0], good[0]]), A)
    bench.receive(GetBlock(bad[0]), A)
    # What it tells after a while away may be long final here.
    assert bench.receive(Stored([bad[0]]), A) is MessageVerdict.IGNORE
    bench.timer(limits.STORED_PULL_DELAY_MS)
    assert sorted(bench.sends(), key=str) == [
        (A, NotFound(MissingType.BLOCK, [bad[0]])),
        (A, NotFound(MissingType.TRANSACTION, [bad[0]])),
        (A, Transactions([good[1]])),
    ]


def test_invalid_body_is_requested_from_another_peer():
    """An invalid copy of a transaction does not block its id: the transaction is requested from another peer."""
    bench = Bench(A, B)
    tx_id, raw = transaction(1)
    bench.receive(Announce([tx_id]), B)
    bench.receive(Transactions([raw[:-1] + b"\xff"]), A)
    bench.sends()
    bench.gossip.transaction_refused(tx_id, A, invalid=True, now_ms=0)
    assert bench.sends() == [(B, GetTransactions([tx_id]))]
    assert bench.receive(Transactions([raw]), B) is MessageVerdict.ACCEPT


def test_an_unusable_transaction_is_not_pulled_again():
    """An unusable transaction is ignored from all peers for UNUSABLE_MS, and then accepted again."""
    bench = Bench(A, B)
    tx_id, raw = transaction(1)
    bench.receive(Transactions([raw]), A)
    bench.gossip.transaction_refused(tx_id, A, invalid=False, now_ms=0)
    bench.sends()
    assert bench.receive(Announce([tx_id]), B) is MessageVerdict.IGNORE
    assert bench.receive(Transactions([raw]), B) is MessageVerdict.IGNORE
    assert bench.gossip.next_timer_ms() is None
    assert bench.receive(Transactions([raw]), B, limits.UNUSABLE_MS) is MessageVerdict.ACCEPT


def test_unusable_transaction_is_retried_after_keys_change():
    """After keys change, an unusable transaction is accepted again, and requested at once if a block needs it."""
    bench = Bench(A, B)
    (first, first_raw), (second, second_raw) = transaction(1), transaction(2)
    bench.receive(block_of([second]), A)
    for tx_id, raw in ((first, first_raw), (second, second_raw)):
        bench.receive(Transactions([raw]), A)
        bench.gossip.transaction_refused(tx_id, A, invalid=False, now_ms=0)
    bench.sends()
    bench.gossip.keys_changed(now_ms=1)
    assert bench.sends() == [(A, GetTransactions([second]))]
    assert bench.receive(Transactions([second_raw]), A) is MessageVerdict.ACCEPT
    assert bench.receive(Announce([first]), B) is MessageVerdict.ACCEPT


def test_offers_of_one_peer_are_bounded(monkeypatch):
    """[IGNORE] A peer's announcements are ignored once it has too many outstanding. Other peers are unaffected."""
    monkeypatch.setattr(limits, "OFFERS_PER_PEER_MAX", 2)
    bench = Bench(A, B)
    assert bench.receive(Announce([bytes([n]) * 32 for n in range(2)]), A) is MessageVerdict.ACCEPT
    assert bench.receive(Announce([b"\x09" * 32]), A) is MessageVerdict.IGNORE
    assert bench.receive(Announce([b"\x09" * 32]), B) is MessageVerdict.ACCEPT


def test_lookups_of_final_transactions_are_limited_per_peer(monkeypatch):
    """A peer can cause only a limited number of disk look-ups of final ids, which would delay blocks and votes."""
    monkeypatch.setattr(limits, "STALE_IDS_MAX", 3)
    bench = Bench(A, B)
    final, fresh = [transaction(n) for n in range(5)], [transaction(n) for n in range(5, 7)]
    bench.store.update(final)
    looked_up = []
    monkeypatch.setattr(
        bench.gossip._inventory, "_has_transaction", lambda tx_id: looked_up.append(tx_id) or tx_id in bench.store
    )
    ids = [tx_id for tx_id, _ in final]
    for message in (Announce(ids), Stored(ids), Transactions([raw for _, raw in final])):
        assert bench.receive(message, A) is MessageVerdict.IGNORE
    # Connecting again is no way around it.
    bench.gossip.peer_up(A, A, now_ms=0)
    bench.receive(Announce([fresh[0][0]]), A)
    assert looked_up == ids[:3]
    # Others are heard meanwhile, and so is this one on what is known.
    bench.receive(Announce([fresh[0][0]]), B)
    bench.receive(Announce([fresh[0][0]]), A)
    assert bench.gossip._inventory._entries[fresh[0][0]].holders.bit_count() == 2
    bench.receive(Announce([fresh[1][0]]), A, now_ms=limits.STALE_MS)
    assert looked_up == [*ids[:3], fresh[0][0], fresh[1][0]]


def test_unchecked_bodies_are_bounded(monkeypatch):
    """[IGNORE] A push is ignored while too many bytes await validation, and is requested once there is room."""
    monkeypatch.setattr(limits, "UNCHECKED_BYTES_MAX", 400)
    bench = Bench(A)
    (first, raw), (second, other) = transaction(1), transaction(2)
    bench.receive(Transactions([raw]), A)
    assert bench.receive(Transactions([other]), A) is MessageVerdict.IGNORE
    assert [r.tx_id for r in bench.gossip.take_ready().transactions] == [first]
    bench.keep((first, raw))
    assert (A, GetTransactions([second])) in bench.sends()


def test_one_peer_cannot_take_all_room_for_unchecked_bodies(monkeypatch):
    """While one peer's transactions wait for their checks, another's are still accepted and requested."""
    ids, raws = zip(*map(transaction, range(1, 30)), strict=True)
    size = max(map(len, raws))
    monkeypatch.setattr(limits, "UNCHECKED_BYTES_MAX", 16 * size)
    monkeypatch.setattr(limits, "UNCHECKED_PEER_BYTES_MAX", 10 * size)
    bench = Bench(A, B, C)
    bench.receive(Transactions([*raws[:20]]), A)
    bench.receive(Transactions([raws[20]]), B)
    assert [r.tx_id for r in bench.gossip.take_ready().transactions] == [*ids[:10], ids[20]]
    bench.receive(Announce([ids[21]]), C)
    bench.timer(1_000)
    assert [send for send in bench.sends() if isinstance(send[1], GetTransactions)] == [(C, GetTransactions([ids[21]]))]
    bench.keep(*zip(ids[:10], raws[:10], strict=True), now_ms=1_000)
    assert (A, GetTransactions([*ids[10:20]])) in bench.sends()
    bench.receive(Transactions([raws[22]]), A, now_ms=1_000)
    assert [r.tx_id for r in bench.gossip.take_ready().transactions] == [ids[22]]


def test_the_inventory_is_bounded(monkeypatch):
    """A full inventory evicts its oldest entry."""
    monkeypatch.setattr(limits, "INVENTORY_ENTRIES_MAX", 10)
    bench = Bench()
    for n in range(20):
        bench.keep(transaction(n), own=True)
    bench.gossip.peer_up(A, A, now_ms=0)
    assert bench.sends() == [(A, Stored([transaction(n)[0] for n in range(10, 20)]))]


def test_a_full_inventory_still_pushes_what_was_just_stored(monkeypatch):
    """A newly stored transaction is pushed even if an earlier announcement made it the oldest inventory entry."""
    monkeypatch.setattr(limits, "INVENTORY_ENTRIES_MAX", 2)
    bench = Bench(A, B)
    (first, raw), (second, other) = transaction(1), transaction(2)
    bench.receive(Announce([first, b"\x09" * 32]), A)
    bench.sends()
    bench.keep((first, raw), (second, other), own=True)
    pushed = [(peer, message) for peer, message in bench.sends() if isinstance(message, Transactions)]
    assert pushed == [(peer, Transactions([raw, other])) for peer in (A, B)]


def test_complete_block_is_delivered_and_relayed():
    """A complete block is delivered once, and relayed once to the peers not known to have it."""
    bench = Bench(A, B, C)
    block = block_of([])
    assert bench.receive(block, A) is MessageVerdict.ACCEPT
    assert bench.receive(block, B) is MessageVerdict.IGNORE
    assert bench.gossip.take_ready().blocks == [(block, A)]
    bench.gossip.block_accepted(block, A, now_ms=0)
    assert bench.sends() == [(C, block)]
    bench.gossip.block_accepted(block, A, now_ms=0)
    assert bench.sends() == []


def test_own_block_goes_to_all():
    """A block sealed by this node is sent to all peers, and ignored if it comes back."""
    bench = Bench(A, B)
    block = block_of([])
    bench.gossip.send_own_block(block)
    assert bench.sends() == [(A, block), (B, block)]
    assert bench.receive(block, A) is MessageVerdict.IGNORE


def test_a_block_waits_for_its_transactions():
    """A block is delivered only once its transactions are stored.

    Missing ones are requested after a delay, first from the block's sender and then from other peers.
    """
    bench = Bench(A, B)
    tx_id, raw = transaction(1)
    block = block_of([tx_id])
    bench.receive(block, A)
    assert bench.sends() == []
    bench.timer(limits.BLOCK_PULL_DELAY_MS)
    assert bench.sends() == [(A, GetTransactions([tx_id]))]
    bench.timer(limits.BLOCK_RETRY_MS)
    bench.receive(NotFound(MissingType.TRANSACTION, [tx_id]), A)
    assert bench.sends() == [(B, GetTransactions([tx_id]))]
    bench.receive(Transactions([raw]), B)
    assert bench.gossip.take_ready().blocks == []
    bench.keep((tx_id, raw))
    assert bench.gossip.take_ready().blocks == [(block, A)]


def test_requests_for_an_incomplete_block_back_off_exponentially():
    bench = Bench(A)
    bench.receive(block_of([b"\x01" * 32]), A)
    wanted, passed_ms = [], 0
    want = bench.gossip._inventory.request_missing
    bench.gossip._inventory.request_missing = lambda ids, *args, **kwargs: (
        wanted.append(passed_ms),
        want(ids, *args, **kwargs),
    )
    for _ in range(16):
        passed_ms += limits.BLOCK_RETRY_MS
        bench.timer(passed_ms)
    assert wanted == [1_000, 3_000, 7_000, 15_000]


def test_a_block_that_stays_incomplete_is_dropped():
    """An incomplete block is dropped after BLOCK_WAIT_MS, and can then be received again."""
    bench = Bench(A)
    block = block_of([b"\x01" * 32])
    bench.receive(block, A)
    bench.timer(limits.BLOCK_WAIT_MS - 1)
    assert bench.receive(block, A) is MessageVerdict.IGNORE
    bench.timer(limits.BLOCK_WAIT_MS)
    assert bench.receive(block, A) is MessageVerdict.ACCEPT


def test_waiting_blocks_are_bounded(monkeypatch):
    """Incomplete blocks are limited per peer and in total."""
    monkeypatch.setattr(limits, "BLOCKS_WAITING_PER_PEER_MAX", 2)
    monkeypatch.setattr(limits, "BLOCKS_WAITING_MAX", 3)
    bench = Bench(A, B)
    blocks = [block_of([b"\x01" * 32], height) for height in range(1, 6)]
    assert [bench.receive(block, A) for block in blocks[:3]] == [
        MessageVerdict.ACCEPT,
        MessageVerdict.ACCEPT,
        MessageVerdict.IGNORE,
    ]
    assert [bench.receive(block, B) for block in blocks[3:]] == [MessageVerdict.ACCEPT, MessageVerdict.ACCEPT]
    bench.gossip.transactions_stored([b"\x01" * 32], own=False, now_ms=0)
    assert len(bench.gossip.take_ready().blocks) == 3


def test_missing_transactions_of_waiting_blocks_are_bounded(monkeypatch):
    """[IGNORE] Missing transactions are limited per peer, because a block can list thousands that do not exist."""
    monkeypatch.setattr(limits, "BLOCKS_MISSING_PER_PEER_MAX", 5)
    bench = Bench(A, B)
    blocks = [block_of([transaction(10 * height + n)[0] for n in range(3)], height) for height in (1, 2, 3)]
    assert [bench.receive(block, A) for block in blocks] == [
        MessageVerdict.ACCEPT,
        MessageVerdict.IGNORE,
        MessageVerdict.IGNORE,
    ]
    assert bench.receive(blocks[1], B) is MessageVerdict.ACCEPT
    bench.keep(transaction(10))
    assert bench.receive(blocks[2], A) is MessageVerdict.ACCEPT


def test_block_with_a_wrong_transaction_count_is_rejected():
    """[REJECT] The length of a block's body must equal its ``tx_count``."""
    block = block_of([b"\x01" * 32])
    with pytest.raises(PeerError, match="length"):
        Bench(A).receive(type(block)(block.sealed, []), A)


def test_block_with_a_wrong_transaction_root_is_rejected():
    """[REJECT] A block's body must match its ``tx_root``. A correct copy is still accepted afterwards."""
    block = block_of([b"\x01" * 32])
    bench = Bench(A, B)
    with pytest.raises(InvalidBlock):
        bench.receive(type(block)(block.sealed, [BodyItem(b"\x02" * 32, b"")]), A)
    assert bench.receive(block, B) is MessageVerdict.ACCEPT


def test_an_incomplete_block_needs_a_producers_signature():
    """[REJECT] An incomplete block is held in memory only if a producer has signed it."""

    def refuse(sealed):
        raise InvalidBlock("not signed by a producer")

    bench = Bench(A, check_header=refuse)
    with pytest.raises(InvalidBlock):
        bench.receive(block_of([b"\x01" * 32]), A)
    assert bench.gossip.next_timer_ms() is None


def test_incomplete_block_of_an_unknown_key_is_ignored_until_the_key_is_known():
    """[IGNORE] A node that is behind neither holds such a block, nor remembers it as seen."""
    is_key_known = iter([False, True])
    bench = Bench(A, check_header=lambda sealed: next(is_key_known))
    block = block_of([b"\x01" * 32])
    assert bench.receive(block, A) is MessageVerdict.IGNORE
    assert bench.gossip.next_timer_ms() is None
    assert bench.receive(block, A) is MessageVerdict.ACCEPT


def test_refused_block_is_accepted_when_received_again():
    """A refused block can be received again: its id does not cover the signature, so another copy may be valid."""
    bench = Bench(A, B)
    block = block_of([])
    bench.receive(block, A)
    bench.gossip.forget_block(block)
    assert bench.receive(block, B) is MessageVerdict.ACCEPT


def test_blocks_are_given_by_id():
    """``GetBlock`` is answered with the block, or with ``NotFound``."""
    bench = Bench(A)
    block = block_of([])
    bench.blocks[block_id_of(block.sealed.header)] = block
    bench.receive(GetBlock(block_id_of(block.sealed.header)), A)
    bench.receive(GetBlock(bytes(32)), A)
    assert bench.sends() == [(A, block), (A, NotFound(MissingType.BLOCK, [bytes(32)]))]


def test_votes_are_delivered_once_and_relayed_in_bundles():
    """Each vote is delivered once, and relayed in a bundle to the peers not known to have it."""
    bench = Bench(A, B, C)
    one, two = vote_of(1), vote_of(2)
    assert bench.receive(Votes([one, two]), A) is MessageVerdict.ACCEPT
    assert bench.receive(Votes([two]), B) is MessageVerdict.IGNORE
    assert bench.gossip.take_ready().votes == [(one, A), (two, A)]
    bench.gossip.vote_accepted(one, A, now_ms=0)
    bench.gossip.vote_accepted(two, A, now_ms=1)
    bench.timer(limits.BUNDLE_DELAY_MS)
    assert bench.sends() == [(B, Votes([one])), (C, Votes([one, two]))]


def test_own_votes_are_sent_immediately():
    """This node's vote is sent without a bundling delay, and also to a peer that connects later."""
    bench = Bench(A)
    bench.gossip.send_own_vote(vote_of(1))
    assert bench.sends() == [(A, Votes([vote_of(1)]))]
    bench.gossip.peer_up(B, B, now_ms=0)
    assert bench.sends() == [(B, Votes([vote_of(1)]))]


def test_resent_own_vote_is_not_deduplicated():
    """If the engine sends its vote again, gossip does not suppress the repeat."""
    bench = Bench(A)
    bench.gossip.send_own_vote(vote_of(1))
    bench.gossip.send_own_vote(vote_of(1))
    assert bench.sends() == 2 * [(A, Votes([vote_of(1)]))]


def test_forgotten_vote_is_accepted_when_received_again():
    """A vote that gossip was told to forget is accepted when it arrives again."""
    bench = Bench(A)
    bench.receive(Votes([vote_of(1)]), A)
    bench.gossip.forget_vote(vote_of(1))
    assert bench.receive(Votes([vote_of(1)]), A) is MessageVerdict.ACCEPT


def test_others_messages_are_ignored():
    """[IGNORE] Gossip ignores the messages of the sync protocol."""
    status = Status(0, bytes(32), 0, 0, 0, bytes(32), "a", "")
    assert Bench(A).receive(status, A) is MessageVerdict.IGNORE


def test_repeated_penalties_ban_a_peer_temporarily():
    """Penalties accumulate and decay. Too many of them ban a peer for BAN_MS."""
    scores = PenaltyScores()
    for _ in range(3):
        scores.penalise(A, "a lie", now_ms=0)
    assert (scores.take_banned(), scores.is_banned(A, now_ms=0)) == ([], False)
    scores.penalise(A, "another", now_ms=limits.SCORE_DECAY_MS)
    assert scores.take_banned() == []
    scores.penalise(A, "the last", now_ms=limits.SCORE_DECAY_MS)
    assert scores.take_banned() == [(A, "the last")]
    until = limits.SCORE_DECAY_MS + limits.BAN_MS
    assert [scores.is_banned(A, now_ms=at) for at in (until - 1, until)] == [True, False]


def test_a_mesh_gets_each_body_once():
    """In a full mesh, pushes deliver each transaction once to each node, and its submitter sees it accepted."""
    network = Network(4)
    ids = [network[n].submit(*range(100 * n, 100 * n + 20)) for n in range(4)]
    network.run()
    for n in range(4):
        assert set(network[n].store) == {tx_id for part in ids for tx_id in part}
        assert set(network[n].bodies_received.values()) == {1}
        assert set(ids[n]) <= set(network[n].accepted)
    assert (network.sent["GetTransactions"], network.sent["Announce"]) == (0, 0)


def test_busy_mesh_sends_no_announcements():
    """A busy mesh needs no announcements, because each peer's ``Stored`` arrives before one is due."""
    network = Network(4)
    for n in range(100):
        network[n % 4].submit(n)
        network.run(for_ms=6)
    network.run()
    assert (network.sent["Transactions"], network.sent["Announce"]) == (300, 0)
    assert network.sent["Stored"] < 900


def test_bodies_reach_every_node_of_a_line_topology_once():
    """In a line of eight nodes, each node receives each transaction exactly once."""
    network = Network(8, links=[(n, n + 1) for n in range(7)])
    ids = network[0].submit(*range(30))
    network.run()
    assert all(set(network[n].store) == set(ids) for n in range(8))
    assert all(set(network[n].bodies_received.values()) == {1} for n in range(1, 8))


def test_a_ring_gets_each_body_about_once():
    """In a ring, each node receives each transaction once, although there are two paths to it."""
    network = Network(6, links=[(n, (n + 1) % 6) for n in range(6)])
    ids = network[0].submit(*range(30))
    network.run()
    assert all(set(network[n].store) == set(ids) for n in range(6))
    assert all(set(network[n].bodies_received.values()) == {1} for n in range(1, 6))


def test_a_reconnected_node_learns_what_it_missed():
    """A node that reconnects receives the transactions that were submitted while it was disconnected."""
    network = Network(3)
    for other in (1, 2):
        network.disconnect(network[0].name, network[other].name)
    ids = network[1].submit(*range(10))
    network.run()
    assert network[0].store == {}
    network.connect(network[0].name, network[2].name)
    network.run()
    assert set(network[0].store) == set(ids)


def test_dishonest_peer_is_banned_and_the_others_serve():
    """A peer that sends invalid copies of transactions is banned, and the valid ones still arrive from others."""
    network = Network(3)
    network[2].submit()
    pairs = [transaction(n) for n in range(5)]
    bad = [raw[:-1] + b"\xff" for _, raw in pairs]
    network[0].bad = set(bad)
    for raw in bad:
        network[0].receive(Transactions([raw]), network[1].name)
    assert network[0].banned == [(network[1].name, "bad")]
    ids = network[2].submit(*range(5))
    network.run()
    assert set(network[0].store) == set(ids)


@settings(max_examples=30, deadline=None)
@given(st.data())
def test_everything_reaches_everybody(data):
    """In any connected network, despite reordering and loss, all nodes get all transactions and the vote."""
    count = data.draw(st.integers(2, 6))
    links = [(n, data.draw(st.integers(0, n - 1))) for n in range(1, count)]
    links += data.draw(st.lists(st.sampled_from([(a, b) for b in range(count) for a in range(b)]), max_size=4))
    network = Network(count, links=set(map(tuple, map(sorted, links))), seed=data.draw(st.integers(0, 999)))
    network.lossy = data.draw(st.booleans())
    ids = []
    for n in range(count):
        ids += network[n].submit(*range(100 * n, 100 * n + data.draw(st.integers(0, 6))))
    network.run(for_ms=data.draw(st.integers(0, 100)))
    block = block_of(ids)
    network[0].store.update(transaction(100 * n + i) for n in range(count) for i in range(6))
    network[0].gossip.transactions_stored(ids, own=False, now_ms=network.now_ms)
    network[0].gossip.send_own_block(block)
    network[0].gossip.send_own_vote(vote_of(1))
    network[0].pump()
    network.run(for_ms=data.draw(st.integers(0, 3_000)))
    if network.lossy:
        # A WebSocket loses nothing but with its connection: what was lost comes after the next one.
        network.lossy = False
        for link in sorted(network.links, key=sorted):
            network.disconnect(*sorted(link))
            network.connect(*sorted(link))
    network.run()
    assert all(set(ids) <= set(node.store) for node in network.nodes.values())
    assert all(vote_of(1) in node.votes for name, node in network.nodes.items() if name != network[0].name)
