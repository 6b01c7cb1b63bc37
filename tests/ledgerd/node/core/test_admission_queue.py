"""Short transactions are validated in batches, and each gets its own result."""

import asyncio
from itertools import count
from types import SimpleNamespace

import pytest
from msgspec import structs

from ledger.codec import decode, encode
from ledger.errors import BadSignature
from ledger.rules.ruleset import RuleSet
from ledger.state import validation
from ledger.transaction import Transaction, tx_id_of
from ledgerd.base.runtime.clock import now_ms
from ledgerd.node.core import admission_queue
from ledgerd.node.core.submissions import Overloaded
from ledgerd.node.service.node import Node
from ledgerd.node.simulator.sim_chain import make_record, producer_key
from p2p import limits
from p2p.inventory_entries import ReceivedTransaction
from p2p.links import LinkState
from p2p.messages import Transactions
from tests.kits.waiting import WAIT_S, until
from tests.ledgerd.node.core.driver_kit import Place

COUNT = 40
SPOILT = 7


@pytest.fixture
def raws() -> list[bytes]:
    """Return transactions of two members, of which one has the signature of its neighbour."""
    place = Place()
    made = [place.transaction(call, member=call % 2)[1] for call in range(COUNT)]
    good, other = decode(made[SPOILT], Transaction), decode(made[SPOILT + 2], Transaction)
    made[SPOILT] = encode(structs.replace(good, signature=other.signature))
    return made


def node_of(raws: list[bytes]) -> Node:
    """Return a node of their chain."""
    node = Place().node()
    assert node.chain_id == decode(raws[0], Transaction).envelope.chain_id
    return node


async def test_bad_signature_in_a_batch_affects_no_other_submitter(raws: list[bytes]) -> None:
    node = node_of(raws)
    waiting = [node.driver.submit(raw) for raw in raws]
    node.start()
    answers = await asyncio.wait_for(asyncio.gather(*waiting, return_exceptions=True), WAIT_S)
    await node.stop()
    assert isinstance(answers.pop(SPOILT), BadSignature)
    assert answers == [True] * (COUNT - 1)
    assert len(node.engine.pool) == COUNT - 1


async def test_submissions_are_refused_while_earlier_ones_wait_for_full_links(raws, monkeypatch) -> None:
    monkeypatch.setattr(limits, "BACKLOG_BYTES_MAX", 0)
    monkeypatch.setattr(limits, "BACKLOG_SHORT_BYTES_MAX", len(raws[0]))
    node = node_of(raws)
    link = LinkState(full_ms=2_000)
    monkeypatch.setattr(node.driver, "link_state", lambda _peer: link)
    node.driver.peer_up(producer_key(1).key_id)
    node.start()
    assert [await node.driver.submit(raw) for raw in raws[:2]] == [True, True]
    assert node.is_busy
    with pytest.raises(Overloaded, match="links to the other members are full"):
        await node.driver.submit(raws[2])
    # A repeated submission is still acknowledged.
    assert not await node.driver.submit(raws[0])
    link = LinkState()
    assert await node.driver.submit(raws[2])
    await node.stop()


async def test_peer_is_penalised_for_the_forged_transaction(raws: list[bytes]) -> None:
    node, peer = node_of(raws), producer_key(1).key_id
    node.driver.peer_up(peer)
    node.driver.receive(peer, Transactions(raws))
    node.start()
    await until(lambda: len(node.engine.pool) == COUNT - 1 and bool(node.counters.rejected))
    await node.stop()
    assert node.counters.rejected == {BadSignature.code: 1}


async def test_small_write_is_filled_up_with_waiting_transactions(
    raws: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admission_queue, "CHECK_BUDGET_S", 60)
    monkeypatch.setattr(admission_queue, "GROUP_MAX", COUNT // 2)
    node = node_of(raws)
    desk, waiting = node.driver._admission_queue, [node.driver.submit(raw) for raw in raws]
    assert desk.check_next()
    passed = len(desk.checked)
    assert 0 < passed < COUNT - 1
    monkeypatch.setattr(admission_queue, "SMALL_WRITE_BYTES", 1)
    await desk.fill_next_write()
    assert len(desk.checked) == passed, "it is large enough"
    monkeypatch.setattr(admission_queue, "SMALL_WRITE_BYTES", 64 * 1024)
    await desk.fill_next_write()
    assert len(desk.checked) == COUNT - 1
    assert [future.done() for future in waiting].count(True) == 1, "the one that was refused"


async def test_the_oldest_is_checked_first_whoever_sent_it(raws: list[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a busy node accepts more from its submitters than its peers can check."""
    monkeypatch.setattr(admission_queue, "GROUP_MAX", 1)
    monkeypatch.setattr(admission_queue, "steady_ms", lambda: 50)
    queue = node_of(raws).driver._admission_queue
    early, late = received(raws[0], since_ms=40), received(raws[1], since_ms=60)
    queue.submit(raws[2])
    queue.receive(early)
    queue.receive(late)
    for _ in range(3):
        assert queue.check_next()
    assert [one.raw for one in queue.checked] == [raws[0], raws[2], raws[1]]


async def test_peers_cannot_keep_submissions_waiting(raws: list[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission_queue, "GROUP_MAX", 1)
    monkeypatch.setattr(admission_queue, "RECEIVED_GROUPS_MAX", 3)
    queue = node_of(raws).driver._admission_queue
    for raw in raws[:5]:
        queue.receive(received(raw, since_ms=0))
    queue.submit(raws[5])
    for _ in range(4):
        assert queue.check_next()
    assert [one.raw for one in queue.checked] == [*raws[:3], raws[5]]


async def test_transactions_needed_by_a_block_are_checked_first(
    raws: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admission_queue, "GROUP_MAX", 1)
    node = node_of(raws)
    queue, needed = node.driver._admission_queue, received(raws[4], since_ms=9)
    for raw in raws[:4]:
        queue.receive(received(raw, since_ms=0))
    queue.receive(needed)
    node.driver.gossip._inventory.request_missing([needed.tx_id], [], now_ms=0, delay_ms=1)
    queue.put_needed_first()
    for _ in range(2):
        assert queue.check_next()
    assert [raws.index(one.raw) for one in queue.checked] == [4, 0]


async def test_a_large_transaction_that_python_checks_holds_up_no_other_work(raws, monkeypatch) -> None:
    """Each turn applies the rules to a chunk of its records, and a submission need not wait for the last one."""
    monkeypatch.setattr(validation, "summarise_if_valid", lambda *_: None)
    items = [encode(make_record(call, now_ms())) for call in range(100, 700)]
    large = Place().world.pack(1, items, now_ms())
    queue, counts, are_all_valid = node_of(raws).driver._admission_queue, [], RuleSet.are_all_valid

    def counted(rules, records):
        counts[-1] += len(records)
        return are_all_valid(rules, records)

    monkeypatch.setattr(RuleSet, "are_all_valid", counted)
    queue.receive(received(large, since_ms=0))
    queue.submit(raws[0])
    for _ in range(20):
        counts.append(0)
        queue.check_next()
    assert (max(counts), sum(counts)) == (validation.CHUNK_RECORDS, len(items) + 1)
    assert [one.raw for one in queue.checked] == [raws[0], large]


async def test_a_peer_with_costly_transactions_holds_up_no_other_peer(raws, monkeypatch) -> None:
    """Peers share the time for checks, so another's backlog of cheap transactions waits for only one costly one."""
    monkeypatch.setattr(validation, "summarise_if_valid", lambda *_: None)
    monkeypatch.setattr(admission_queue, "GROUP_MAX", 1)
    # Each turn takes a second, and a large transaction has eight.
    monkeypatch.setattr(admission_queue, "time", SimpleNamespace(monotonic=count().__next__))
    items = [encode(make_record(call, now_ms())) for call in range(100, 1_300)]
    costly = [Place().world.pack(1, items[first : first + 400], now_ms()) for first in (0, 400, 800)]
    queue = node_of(raws).driver._admission_queue
    for raw in costly:
        queue.receive(received(raw, since_ms=0))
    cheap = raws[SPOILT + 1 : SPOILT + 13]
    for raw in cheap:
        queue.receive(received(raw, since_ms=1)._replace(sender=producer_key(2).key_id))
    while queue.check_next():
        pass
    assert [one.raw for one in queue.checked] == [costly[0], *cheap[:8], costly[1], *cheap[8:], costly[2]]


def received(raw: bytes, *, since_ms: int) -> ReceivedTransaction:
    """Return a transaction as it comes from a peer."""
    return ReceivedTransaction(raw, producer_key(1).key_id, tx_id_of(decode(raw, Transaction).envelope), since_ms)
