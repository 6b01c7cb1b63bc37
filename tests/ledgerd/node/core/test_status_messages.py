"""Status messages tell a peer what its key has been seen to sign."""

import pytest

from consensus.engine import Engine
from consensus.restart_guard import SigningStatus
from ledger.block import Block, SealedHeader, Vote
from ledger.errors import InvalidVote
from ledger.storage.store import MemoryStore, WriteBatch
from ledgerd.node.core.status_messages import SignatureReports
from ledgerd.node.simulator.sim_chain import GENESIS_MS, SLOT_MS, SimChain, producer_key
from p2p.messages import Seen
from tests.ledgerd.node.core.monitoring.kit import make_engine

PEER = producer_key(1).key_id


def run_two(engine: Engine, peer: Engine, slots: int) -> list[Vote | Block]:
    """Let two of four run, without finality; return what ``peer`` signed."""
    signed: list[Vote | Block] = []
    for slot in range(slots):
        for one, other in ((engine, peer), (peer, engine)):
            one.signing.restart_guard.add_key(next(iter(one.ids_of_own_keys)), SigningStatus.ALLOWED)
            one.handle_timer(now_ms=GENESIS_MS + slot * SLOT_MS)
            for message in one.take_ready().messages:
                signed += [message] if one is peer else []
                if isinstance(message, Block):
                    other.receive_block(message, now_ms=GENESIS_MS + slot * SLOT_MS)
                else:
                    other.receive_vote(message, now_ms=GENESIS_MS + slot * SLOT_MS)
    return signed


def test_peer_recovers_its_signing_position_from_a_report() -> None:
    engine, peer = make_engine(0), make_engine(1)
    # A heartbeat gives them something to sign.
    signed = run_two(engine, peer, 70)
    vote = max((m for m in signed if isinstance(m, Vote)), key=lambda vote: vote.t_height)
    sealed = max((m.sealed for m in signed if isinstance(m, Block)), key=lambda sealed: sealed.header.slot)
    seen = SignatureReports(engine).make_report(PEER, -7)
    assert (seen.final_height, seen.skew_ms, seen.votes) == (0, -7, [vote])
    assert seen.headers == [SealedHeader(sealed.header, sealed.signature, None)]
    again = make_engine(1)
    SignatureReports(again).receive_report(producer_key(0).key_id, seen)
    assert again.signing.restart_guard.status(PEER) is SigningStatus.RECORD_LOST
    assert (again.guard.next_target, again.guard.next_slot) == (vote.t_height + 1, sealed.header.slot + 1)


def test_report_for_an_unknown_peer_contains_no_votes() -> None:
    assert SignatureReports(make_engine()).make_report(bytes(20), None).votes == []


def test_forged_vote_of_ours_is_invalid() -> None:
    vote = Vote(0, bytes(32), 9, bytes(32), producer_key(0).key_id, bytes(64))
    with pytest.raises(InvalidVote):
        SignatureReports(make_engine()).receive_report(PEER, Seen(0, GENESIS_MS, None, [vote], []))


def test_restart_with_an_intact_signing_record_writes_nothing() -> None:
    world, store = SimChain(4), MemoryStore()
    first = Engine(world.genesis, store, key=producer_key(0), check=world.check, is_cautious=True)
    store.write(WriteBatch(list(first.take_ready().puts), []))
    again = Engine(world.genesis, store, key=producer_key(0), check=world.check, is_cautious=True)
    for number in (1, 2):
        SignatureReports(again).receive_report(producer_key(number).key_id, Seen(0, GENESIS_MS, None, [], []))
    store.write(WriteBatch(list(again.take_ready().puts), []))
    third = Engine(world.genesis, store, key=producer_key(0), check=world.check, is_cautious=True)
    assert third.take_ready().puts == []
