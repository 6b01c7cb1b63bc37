"""The driver's guarantees under faults, with an in-memory store."""

import asyncio
import threading
from dataclasses import replace

import pytest
from msgspec import structs

from consensus import transaction_pool as pending_module
from consensus.engine_output import MessageVerdict
from consensus.rows import DROPPED, DroppedBlocksRow, vote_guard_key
from consensus.votes import VoteGuard
from ledger.block import Block, SealedHeader, Vote
from ledger.codec import encode
from ledger.errors import StoreDamaged
from ledger.state.governance import apply_non_record_payload
from ledger.state.governance_payloads import (
    CandidateChange,
    DelegationPart,
    Delegations,
    KeyChange,
    KeyChanges,
    KeyOperation,
)
from ledger.storage.store import KeySpace, MemoryStore, WriteBatch
from ledger.transaction import Kind
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.node.core import admission_queue, inbox
from ledgerd.node.core import driver as driver_module
from ledgerd.node.core.monitoring.node_status import ArchiveStatus
from ledgerd.node.core.submissions import Overloaded
from ledgerd.node.service.node import Node, TransactionStatus
from ledgerd.node.simulator.sim_chain import producer_key, submit_key
from p2p import limits
from p2p.messages import (
    GetHeaders,
    GetTransactions,
    Headers,
    MissingType,
    NotFound,
    Seen,
    Status,
    Stored,
    Transactions,
    Votes,
)
from tests.kits.waiting import WAIT_S, until
from tests.ledgerd.node.core.driver_kit import Place


class DamagedStore(MemoryStore):
    """A store whose bodies are wrong once told so."""

    is_damaged = False

    def body(self, tx_id: bytes) -> bytes | None:
        """See ``Store.body``."""
        if self.is_damaged:
            raise StoreDamaged("wrong bytes", where=tx_id.hex())
        return super().body(tx_id)


class WatchedStore(MemoryStore):
    """A store that notes the spaces of which rows were read."""

    def __init__(self) -> None:
        super().__init__()
        self.read: set[bytes] = set()

    def get(self, row_key: bytes) -> bytes | None:
        """See ``Store.get``."""
        self.read.add(row_key[:1])
        return super().get(row_key)


class SlowStore(MemoryStore):
    """A store whose writes of bodies are visible at once and return only when they may."""

    def __init__(self) -> None:
        super().__init__()
        self.may_return = threading.Event()
        self.is_visible = threading.Event()

    def write(self, batch: WriteBatch) -> None:
        """See ``Store.write``."""
        super().write(batch)
        if batch.bodies:
            self.is_visible.set()
            self.may_return.wait(20)


@pytest.fixture
def place() -> Place:
    return Place()


def test_pending_transactions_found_at_the_start_are_offered_to_peers(place: Place) -> None:
    """Only the node that crashed may have them; a node that seals no blocks could not bring them in otherwise."""
    tx_id, raw = place.transaction()
    place.keep(tx_id, raw)
    node = place.node()
    peer = producer_key(1).key_id
    node.driver.peer_up(peer)
    assert (peer, Stored([tx_id])) in node.gossip.take_ready().sends


def test_transaction_accepted_before_a_restart_is_accepted_again(place: Place) -> None:
    tx_id, raw = place.transaction()
    place.keep(tx_id, raw)
    node = place.node()
    for number in (1, 2):
        peer = producer_key(number).key_id
        node.driver.peer_up(peer)
        node.gossip.receive(Stored([tx_id]), peer, now_ms=now_ms())
    assert node.gossip.take_ready().accepted == [tx_id]


async def test_request_for_damaged_data_is_referred_elsewhere() -> None:
    """Whoever syncs asks for everything: it must not stop the node, least of all the only one that votes."""
    store = DamagedStore()
    node = Place(store=store).node()
    peer = producer_key(1).key_id
    node.driver.peer_up(peer)
    node.gossip.take_ready()
    store.is_damaged = True
    node.driver.receive(peer, GetTransactions([bytes(32)]))
    node.driver._process_messages()
    assert node.gossip.take_ready().sends == [(peer, NotFound(MissingType.TRANSACTION, [bytes(32)]))]


async def test_damage_where_the_node_decides_stops_it_and_costs_no_peer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Going on would leave a half-finished step in memory, and ban honest peers for what they sent."""
    node = Place().node()
    peer = producer_key(1).key_id
    node.driver.peer_up(peer)

    def damaged(vote: Vote, *, now_ms: int) -> None:
        raise StoreDamaged("a row of record keys is truncated", where="minute 1")

    monkeypatch.setattr(node.engine, "receive_vote", damaged)
    node.driver.receive(peer, Votes([Vote(0, bytes(32), 1, bytes(32), peer, bytes(64))]))
    await asyncio.wait_for(node.start(), WAIT_S)
    assert isinstance(node.driver.failure, StoreDamaged)
    assert node.counters.rejected == {}


async def test_remaining_messages_of_a_banned_peer_are_not_verified(place: Place) -> None:
    """Each vote costs a check of its signature: some messages full of forged ones would stop the node for seconds."""
    node = place.node()
    peer, chain_id = producer_key(1).key_id, node.chain_id
    node.driver.peer_up(peer)
    forged = [Vote(0, chain_id, 5, number.to_bytes(32), peer, bytes(64)) for number in range(limits.VOTES_MAX)]
    node.driver.receive(peer, Votes(forged))
    await node.driver._run_turn()
    assert node.counters.rejected == {"invalid-vote": limits.BAN_SCORE // limits.REJECT_SCORE}


async def test_peer_that_requests_too_fast_is_throttled(place: Place) -> None:
    """A request of some bytes is answered with up to a megabyte, and the answers of one turn are in memory together."""
    node = place.node()
    peer, other = producer_key(1).key_id, producer_key(2).key_id
    request = GetTransactions([bytes(32)])
    for _ in range(limits.REQUESTS_WAITING_MAX - 1):
        assert node.driver.receive(peer, request) is None
    until_answered = node.driver.receive(peer, request)
    assert until_answered is not None
    assert node.driver.receive(other, request) is None
    node.start()
    await asyncio.wait_for(until_answered, WAIT_S)
    assert node.driver.receive(peer, request) is None
    await node.stop()


async def test_queue_is_bounded_in_bytes_while_the_disk_is_stuck(place: Place) -> None:
    """A thousand messages alone may have four gigabytes, and peers go on pushing while no turn comes."""
    node = place.node()
    large, most = Transactions([bytes(1)]), inbox.INBOX_BYTES_MAX // limits.FRAME_BYTES_MAX
    peers = [producer_key(number).key_id for number in range(1, 4)]
    waits = [node.driver.receive(peers[number % 3], large, limits.FRAME_BYTES_MAX) for number in range(most)]
    assert waits[:-1] == [None] * (most - 1)
    node.start()
    assert waits[-1] is not None
    await asyncio.wait_for(waits[-1], WAIT_S)
    assert node.driver.receive(peers[0], large, limits.FRAME_BYTES_MAX) is None
    await node.stop()


async def test_transaction_being_written_is_reported_as_stored() -> None:
    """Whoever reads that signs the records anew."""
    store = SlowStore()
    place = Place(store=store)
    node = place.node()
    tx_id, raw = place.transaction()
    node.start()
    done = node.driver.submit(raw)
    await asyncio.to_thread(store.is_visible.wait, 10)
    assert store.has_body(tx_id)
    during = node.transaction_status(tx_id)
    store.may_return.set()
    assert await asyncio.wait_for(done, WAIT_S) is True
    await node.stop()
    assert during == TransactionStatus("stored")


async def test_finality_is_reported_only_after_it_is_written_to_disk() -> None:
    """A node's own vote may be what makes a block final: until it is written and sent, a crash could undo that."""
    place = Place(producers=1)
    tx_id, raw = place.transaction(made_ms=place.world.slot_start_ms(0))
    place.keep(tx_id, raw)
    node = place.node()
    engine = node.engine
    ready = engine.take_ready()
    for slot in range(1, 4):
        if engine.final_height(tx_id) is not None:
            break
        engine.handle_timer(now_ms=place.world.slot_start_ms(slot))
        ready = engine.take_ready()
    before = node.transaction_status(tx_id), node.status().final.height
    await node.driver._write(ready, [])
    assert before == (TransactionStatus("included", 1), 0)
    assert (node.transaction_status(tx_id), node.status().final.height) == (TransactionStatus("final", 1), 1)


def test_a_damaged_transaction_that_is_on_no_chain_is_expired(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also where the rules have changed, and might refuse it by now: else nothing would ever take its place."""
    store = DamagedStore()
    place = Place(store=store)
    node = place.node()
    tx_id, raw = place.transaction()
    store.write(WriteBatch(bodies=[(tx_id, raw)]))
    store.is_damaged = True
    state = node.state.changed({("protocol",): structs.replace(node.state.protocol, decisions=1)})
    monkeypatch.setattr(Node, "state", state)
    assert node.transaction_status(tx_id) == TransactionStatus("expired")


def test_status_shows_archived_blocks_after_archiving_is_turned_off(place: Place) -> None:
    assert place.node().status().archive is None
    place.store.write(WriteBatch([(DROPPED, encode(DroppedBlocksRow(1_024, 1_024)))]))
    assert place.node().status().archive == ArchiveStatus(1_024, "")


async def test_no_bodies_are_read_for_headers() -> None:
    """A header is some hundred bytes, a body up to 65,535 items: 256 of the largest would stop the node for seconds."""
    store, peer = WatchedStore(), producer_key(1).key_id
    place = Place(producers=1, store=store)
    node = place.node()
    for slot in range(1, 9):
        tx_id, raw = place.transaction(slot, made_ms=place.world.slot_start_ms(slot))
        place.keep(tx_id, raw)
        node.engine.add_transaction(place.world.check(raw))
        node.engine.handle_timer(now_ms=place.world.slot_start_ms(slot))
        await node.driver._write(node.engine.take_ready(), [])
    final = node.engine.final.height
    headers = [node.engine.block(node.engine.block_id_at(height) or b"") for height in range(1, final)]
    assert len(headers) > 3
    store.read.clear()
    node.sync.peer_up(peer, now_ms=0)
    # A peer that tells of an old head has it looked up as well.
    told = Status(1, node.engine.block_id_at(1) or b"", 1, 0, 0, node.chain_id, "carrier-01", "test/1")
    node.sync.receive(told, peer, now_ms=0)
    node.sync.receive(GetHeaders(1, final - 1), peer, now_ms=0)
    assert (peer, Headers([block.sealed for block in headers if block])) in node.sync.take_ready().sends
    # One that comes long after its height is final is compared with the final one.
    sealed = headers[0].sealed if headers[0] else None
    assert sealed is not None
    late = SealedHeader(structs.replace(sealed.header, tx_count=0, slot=999), sealed.signature, None)
    assert node.engine.receive_block(Block(late, []), now_ms=now_ms()) is MessageVerdict.IGNORE
    assert store.read == {KeySpace.HEIGHT.value, KeySpace.HEADER.value}


async def test_full_pool_accepts_only_transactions_named_by_blocks(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A member that pushes without end must not fill the memory of others, and must not stop the chain either."""
    monkeypatch.setattr(pending_module, "POOL_TRANSACTIONS_MAX", 1)
    node, peer = place.node(), producer_key(1).key_id
    (first, _), (pushed, _), (named, _) = pairs = [place.transaction(call) for call in range(3)]
    node.driver.peer_up(peer)
    node.start()
    node.driver.receive(peer, Transactions([pairs[0][1]]))
    await until(lambda: first in node.engine.pool)
    node.gossip.request_transactions([named], [peer], now_ms=now_ms())
    node.driver.receive(peer, Transactions([pairs[1][1], pairs[2][1]]))
    await until(lambda: named in node.engine.pool)
    await node.stop()
    assert [tx.tx_id for tx in node.engine.pool] == [first, named]
    assert not place.store.has_body(pushed)


async def test_emergency_calls_are_checked_first_and_taken_in_by_a_full_node(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pending_module, "POOL_TRANSACTIONS_MAX", 3)
    node, peer = place.node(), producer_key(1).key_id
    ordinary = [place.transaction(call) for call in range(2)]
    waiting = [node.driver.submit(raw) for _, raw in ordinary]
    own_id, own = place.emergency(10)
    done = node.driver.submit(own)
    node.driver.peer_up(peer)
    node.start()
    await asyncio.gather(*waiting, done)
    assert [tx.tx_id for tx in node.engine.pool] == [own_id, *(tx_id for tx_id, _ in ordinary)]
    assert node.engine.pool.is_full
    with pytest.raises(Overloaded):
        await node.submit_transactions([place.transaction(5)[1]])
    assert (await node.submit_transactions([place.emergency(11)[1]]))[0].error is None
    received_id, received = place.emergency(12)
    node.driver.receive(peer, Transactions([received]))
    await until(lambda: received_id in node.engine.pool)
    await node.stop()


async def test_one_member_takes_no_more_than_its_share_of_the_pool(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pending_module, "POOL_TRANSACTIONS_MAX", 4)
    node, peer = place.node(), producer_key(1).key_id
    flood = [place.transaction(call) for call in range(4)]
    other = place.transaction(9, member=2)
    node.driver.peer_up(peer)
    node.start()
    for tx_id, raw in flood[:2]:
        node.driver.receive(peer, Transactions([raw]))
        await until(lambda tx_id=tx_id: tx_id in node.engine.pool)  # type: ignore[misc]
    node.driver.receive(peer, Transactions([flood[2][1], flood[3][1], other[1]]))
    await until(lambda: other[0] in node.engine.pool)
    with pytest.raises(Overloaded):
        await node.driver.submit(place.transaction(5)[1])
    await node.stop()
    assert [tx.tx_id for tx in node.engine.pool] == [flood[0][0], flood[1][0], other[0]]


async def test_more_than_a_members_share_is_refused_before_it_is_checked(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    """To check it costs a hundred times as much, and who insists sends it again and again."""
    monkeypatch.setattr(pending_module, "POOL_TRANSACTIONS_MAX", 2)
    node, peer = place.node(), producer_key(1).key_id
    node.driver.peer_up(peer)
    node.start()
    (kept_id, kept), more, other = place.transaction(1), place.transaction(2)[1], place.transaction(9, member=2)
    assert await node.driver.submit(kept) is True
    checked: list[bytes] = []
    check = node.driver._admission_queue._check
    monkeypatch.setattr(node.driver._admission_queue, "_check", lambda raw: checked.append(raw) or check(raw))
    for _ in range(3):
        with pytest.raises(Overloaded):
            await node.driver.submit(more)
    node.driver.receive(peer, Transactions([more, other[1]]))
    await until(lambda: other[0] in node.engine.pool)
    assert await node.driver.submit(kept) is False
    await node.stop()
    assert checked == [other[1], kept]
    assert kept_id in node.engine.pool


async def test_submission_gets_a_retry_response_when_the_queue_is_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    """A sender gives up in the end and sends the same again: it would be checked for nobody."""
    place = Place()
    node = place.node()
    now = [steady_ms()]
    monkeypatch.setattr(admission_queue, "steady_ms", lambda: now[0])
    waiting = [node.driver.submit(place.transaction(1)[1])]
    now[0] += admission_queue.SUBMISSION_WAIT_MS
    waiting.append(node.driver.submit(place.transaction(2)[1]))
    now[0] += 1
    with pytest.raises(Overloaded):
        await node.driver.submit(place.transaction(3)[1])
    waiting.append(node.driver.submit(place.emergency(4)[1]))
    node.start()
    assert await asyncio.wait_for(asyncio.gather(*waiting), WAIT_S) == [True, True, True]
    assert await asyncio.wait_for(node.driver.submit(place.transaction(3)[1]), WAIT_S) is True
    await node.stop()


async def test_transactions_of_an_expired_key_leave_the_pool(place: Place) -> None:
    node, peer = place.node(), producer_key(1).key_id
    chain = node.engine.head.chain
    ended = KeyChanges([KeyChange(KeyOperation.REVOKE, None, 0, submit_key(0).key_id)])
    state = apply_non_record_payload(
        chain.state, ended, member_id="carrier-00", tx_id=bytes(32), height=1, time_ms=now_ms()
    )
    node.engine.head.chain = replace(chain, state=state)
    node.driver.peer_up(peer)
    node.start()
    other = place.transaction(9, member=2)
    node.driver.receive(peer, Transactions([place.transaction()[1], other[1]]))
    await until(lambda: other[0] in node.engine.pool)
    await node.stop()
    assert [tx.tx_id for tx in node.engine.pool] == [other[0]]


async def test_submissions_are_bounded_while_the_disk_is_stuck(monkeypatch: pytest.MonkeyPatch) -> None:
    store = SlowStore()
    place = Place(store=store)
    node = place.node()
    raws = [place.transaction(call)[1] for call in range(4)]
    monkeypatch.setattr(admission_queue, "SUBMISSIONS_BYTES_MAX", 2 * len(raws[0]) + 9)
    waiting = [node.driver.submit(raw) for raw in raws[:2]]
    with pytest.raises(Overloaded):
        await node.driver.submit(raws[2])
    node.start()
    store.may_return.set()
    assert await asyncio.wait_for(asyncio.gather(*waiting), WAIT_S) == [True, True]
    assert await asyncio.wait_for(node.driver.submit(raws[3]), WAIT_S) is True
    await node.stop()


def test_a_clock_set_back_an_hour_stops_nothing(place: Place) -> None:
    """A clock that ran an hour ahead is set right: slots are counted from there at once, timers wait no hour."""
    node = place.node()
    begun_ms = now_ms()
    place.clock = lambda: begun_ms + 3_600_000
    node.driver._handle_timers()
    assert 0 < node.driver._engine_wait_ms() <= place.world.genesis.parameters.slot_ms
    place.clock = lambda: begun_ms
    assert node.driver._engine_wait_ms() == 0
    node.driver._handle_timers()
    assert 0 < node.driver._engine_wait_ms() <= place.world.genesis.parameters.slot_ms


def report_time(node: Node, true_ms: int, *, wall_ms: int) -> None:
    """Let the three other producers report the right time, as connected peers do every few seconds."""
    for number in (1, 2, 3):
        node.driver.seen.receive(Seen(0, true_ms, 0, [], []), producer_key(number).key_id, wall_ms=wall_ms)


def test_a_clock_set_an_hour_ahead_seals_nothing(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    """It would keep the node from sealing for an hour after it was set right."""
    node, slot_ms = place.node(), place.world.genesis.parameters.slot_ms
    begun_ms, passed_ms, set_by_ms = now_ms(), 0, 0
    monkeypatch.setattr(driver_module, "steady_ms", lambda: begun_ms + passed_ms)
    place.clock = lambda: begun_ms + passed_ms + set_by_ms
    for number in (1, 2, 3):
        peer = producer_key(number).key_id
        node.driver.peer_up(peer)
        node.driver.seen.receive(Seen(0, begun_ms, 0, [], []), peer, wall_ms=begun_ms)

    def sealed_in(slots: int) -> bool:
        nonlocal passed_ms
        before = node.engine.guard.next_slot
        for _ in range(slots):
            passed_ms += slot_ms
            node.driver._handle_timers()
            report_time(node, begun_ms + passed_ms, wall_ms=place.clock())
        return node.engine.guard.next_slot > before

    assert sealed_in(8)
    set_by_ms = 3_600_000
    assert not sealed_in(100)
    set_by_ms = 0
    assert sealed_in(100)


@pytest.mark.parametrize("minutes_alone", [0, 10])
def test_a_node_that_starts_with_its_clock_an_hour_ahead_seals_nothing(
    place: Place, monkeypatch: pytest.MonkeyPatch, minutes_alone: int
) -> None:
    """After a power cut a machine may be up before its network is, and nobody tells it the time."""
    # It has its record: it did not begin today.
    place.store.write(WriteBatch([(vote_guard_key(place.key.key_id), encode(VoteGuard()))], []))
    slot_ms, begun_ms, passed_ms = place.world.genesis.parameters.slot_ms, now_ms(), 0
    monkeypatch.setattr(driver_module, "steady_ms", lambda: begun_ms + passed_ms)
    place.clock = lambda: begun_ms + passed_ms + 3_600_000
    node = place.node()
    node.engine.head.slot = node.engine.slot_at(begun_ms)

    def pass_slots(count: int) -> None:
        nonlocal passed_ms
        for _ in range(count):
            passed_ms += slot_ms
            node.driver._handle_timers()

    node.driver._handle_timers()
    pass_slots(minutes_alone * 60_000 // slot_ms)
    for number in (1, 2, 3):
        peer = producer_key(number).key_id
        node.driver.peer_up(peer)
        told = Seen(0, begun_ms + passed_ms, None, [], [])
        node.driver.seen.receive(told, peer, wall_ms=begun_ms + passed_ms + 3_600_000)
        node.driver._handle_timers()
        # The next slot begins just now.
        pass_slots(1)
    pass_slots(100)
    assert node.driver.signing_monitor.permission(now_ms=begun_ms + passed_ms).state == "clock-off"
    assert node.engine.guard.next_slot == 0


def test_node_founded_with_a_fast_clock_seals_once_it_is_corrected(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What a new key promises not to have sealed ends with the present, not with what its own clock calls so."""
    slot_ms, begun_ms, passed_ms, ahead_ms = place.world.genesis.parameters.slot_ms, now_ms(), 0, 3_600_000
    monkeypatch.setattr(driver_module, "steady_ms", lambda: begun_ms + passed_ms)
    place.clock = lambda: begun_ms + passed_ms + ahead_ms
    node = place.node()
    for number in (1, 2, 3):
        peer = producer_key(number).key_id
        node.driver.peer_up(peer)
        node.driver.seen.receive(Seen(0, begun_ms, None, [], []), peer, wall_ms=begun_ms + ahead_ms)
    node.driver._handle_timers()
    assert node.driver.signing_monitor.permission(now_ms=begun_ms).state == "clock-off"
    ahead_ms = 0
    for _ in range(20):
        passed_ms += slot_ms
        node.driver._handle_timers()
        report_time(node, begun_ms + passed_ms, wall_ms=place.clock())
    assert node.engine.head.height > 0


async def test_inapplicable_governance_transaction_is_refused_at_once() -> None:
    """And one that is on disk already is no error, whatever became of it since."""
    place = Place(1)
    node = place.node()
    node.start()

    def signed(payload: CandidateChange | Delegations, kind: Kind) -> bytes:
        return place.world.make_governance_transaction(0, kind, payload, now_ms=now_ms())

    withdraw = signed(CandidateChange(None), Kind.CANDIDATE)
    wrong = signed(Delegations([DelegationPart("nobody", 1)]), Kind.DELEGATE)
    first, second = await node.submit_transactions([withdraw, wrong])
    assert (first.status, first.error) == ("stored", None)
    assert second.error is not None
    assert (second.status, second.error.what) == ("refused", "unknown candidate")
    await until(lambda: "carrier-00" not in node.state.candidates)
    (again,) = await node.submit_transactions([withdraw])
    assert (again.status, again.error) == ("known", None)
    await node.stop()
