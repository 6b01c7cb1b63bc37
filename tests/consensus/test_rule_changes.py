"""A rule change waits for a quorum that supports it. Nodes that do not support it then stop."""

import pytest

from consensus.engine import Engine
from consensus.engine_output import MessageVerdict
from ledger.block import Block, SealedHeader, Vote, block_id_of
from ledger.errors import InvalidBlock, ProgramTooOld, UnusableTransaction
from ledger.state.decision import decision_id_of
from ledger.state.state import State
from ledger.state.validation import CheckedTransaction
from ledger.storage.store import KeySpace, WriteBatch
from ledger.transaction import Kind
from ledgerd.node.simulator.rule_change import (
    NEW_VERSION,
    SimProgram,
    add_codecs,
    make_decision_payload,
    make_strict_rules_decision,
)
from ledgerd.node.simulator.sim_chain import STRICT_RULES_ID, is_stand_in_signature, producer_key
from tests.consensus.bench_kit import Bench, time_of

OLD = 3
"""The producer whose program knows version 1 alone, where there is one."""


class Chain(Bench):
    """Four producers and an observer, of which some have an old program."""

    def __init__(self, *old: int) -> None:
        self.old = old
        super().__init__(4)
        decision = make_strict_rules_decision(self.world.genesis.parameters, 0)
        self.decision_id = decision_id_of(self.chain_id, decision)
        self.amendment = make_decision_payload(self.chain_id, decision, range(4))

    def make(self, number: int) -> Engine:
        key = producer_key(number) if number < len(self.stores) - 1 else None
        return Engine(
            self.world.genesis,
            self.stores[number],
            key=key,
            check=self.world.check_with_state,
            supported_rules=SimProgram(1 if number in self.old else NEW_VERSION),
            is_valid=is_stand_in_signature,
        )

    def decide(self, slot: int = 0) -> None:
        """Give the decision to every engine."""
        raw = self.world.make_governance_transaction(
            0, Kind.AMEND, self.amendment, now_ms=time_of(slot), key=producer_key(0)
        )
        self.hand_in(raw)

    def tell(self, *able: int) -> None:
        """Let everybody hear that these producers could follow."""
        for engine in self.engines:
            for number in able:
                engine.set_supported_decisions(producer_key(number).key_id, [self.decision_id])

    def versions(self) -> list[int]:
        return [engine.head.chain.state.protocol.version for engine in self.engines]


def test_a_decision_waits_for_a_quorum_that_can_follow() -> None:
    chain = Chain()
    chain.decide()
    chain.tell(0)
    chain.submit([1])
    first = chain.run_slot(1)
    assert first is not None
    assert (first.sealed.header.version, len(first.body)) == (1, 1)
    chain.tell(0, 1, 2)
    chain.submit([2])
    switch = chain.run_slot(2)
    assert switch is not None
    assert (switch.sealed.header.version, len(switch.body)) == (NEW_VERSION, 1)
    assert switch.sealed.header.rule_set == chain.world.founding.rule_set
    assert chain.versions() == [NEW_VERSION] * 5
    after = chain.run_slot(3)
    assert after is not None
    assert after.sealed.header.rule_set == STRICT_RULES_ID
    chain.run_slot(4)
    assert min(engine.final.height for engine in chain.engines) >= 2


def switch_of(chain: Chain, slot: int) -> Block:
    """Return the block with the decision, which nobody has yet but its producer."""
    number = chain.owner_of(slot)
    for able in range(3):
        chain.engines[number].set_supported_decisions(producer_key(able).key_id, [chain.decision_id])
    return chain.seal(slot)


def test_switch_block_is_not_the_head_until_a_quorum_supports_it() -> None:
    chain = Chain()
    chain.decide()
    switch = switch_of(chain, 1)
    observer = chain.observer
    assert observer.receive_block(switch, now_ms=time_of(1)) is MessageVerdict.ACCEPT
    assert observer.head.height == 0
    sealer = chain.owner_of(1)
    second, third, _ = (number for number in range(4) if number != sealer)
    for able in (sealer, second):
        observer.set_supported_decisions(producer_key(able).key_id, [chain.decision_id])
        assert observer.head.height == 0
    observer.set_supported_decisions(producer_key(third).key_id, [chain.decision_id])
    assert observer.head.block_id == block_id_of(switch.sealed.header)
    observer.set_supported_decisions(producer_key(third).key_id, [])
    assert observer.head.height == 0


def test_sealing_or_voting_for_a_switch_block_counts_as_support() -> None:
    """A node that follows the block no longer reports the decision, and may never have. One producer is down."""
    chain = Chain()
    chain.decide()
    switch = switch_of(chain, 1)
    voter, reporter, _ = (number for number in range(4) if number != chain.owner_of(1))
    for able in (voter, reporter):
        chain.engines[voter].set_supported_decisions(producer_key(able).key_id, [chain.decision_id])
    (vote,) = votes_for(chain, switch, range(voter, voter + 1))

    observer = chain.observer
    observer.set_supported_decisions(producer_key(reporter).key_id, [chain.decision_id])
    observer.receive_block(switch, now_ms=time_of(1))
    assert observer.head.height == 0
    observer.receive_vote(vote, now_ms=time_of(1))
    assert observer.head.block_id == block_id_of(switch.sealed.header)


def test_block_with_an_unusable_transaction_is_rejected_as_invalid(monkeypatch: pytest.MonkeyPatch) -> None:
    """A block with an unusable transaction is invalid, e.g. if the signing key exists only on another branch."""
    chain = Chain()
    chain.submit([1])
    block = chain.seal(1)

    def check(raw: bytes, state: State | None = None) -> CheckedTransaction:
        raise UnusableTransaction("no such key", where="envelope.key_id")

    observer = chain.observer
    observer.pool.remove(block.body[0].tx_id)
    monkeypatch.setattr(vars(observer.pending)["_checks"], "check_transaction", check)
    with pytest.raises(InvalidBlock) as caught:
        observer.receive_block(block, now_ms=time_of(1))
    assert caught.value.where == "body[0].envelope.key_id"


def votes_for(chain: Chain, block: Block, numbers: range) -> list[Vote]:
    """Return what producers say once they have a block and know that the others can follow."""
    votes = []
    for number in numbers:
        engine = chain.engines[number]
        engine.handle_timer(now_ms=time_of(block.sealed.header.slot))
        if engine.tree.get(block_id_of(block.sealed.header)) is None:
            engine.receive_block(block, now_ms=time_of(block.sealed.header.slot))
        votes += [message for message in chain.flush(number).messages if isinstance(message, Vote)]
    return votes


@pytest.fixture
def split() -> tuple[Chain, Block, list[Vote]]:
    """Return a chain that changes its rules without one producer: the block and the votes for it."""
    slot = next(slot for slot in range(1, 9) if Chain(OLD).owner_of(slot) != OLD)
    chain = Chain(OLD)
    chain.decide()
    for engine in chain.engines[:OLD]:
        for able in range(3):
            engine.set_supported_decisions(producer_key(able).key_id, [chain.decision_id])
    switch = chain.seal(slot)
    return chain, switch, votes_for(chain, switch, range(OLD))


def test_an_old_program_stops_once_a_quorum_has_voted(split: tuple[Chain, Block, list[Vote]]) -> None:
    chain, switch, votes = split
    old, now_ms = chain.engines[OLD], time_of(switch.sealed.header.slot)
    assert old.receive_block(switch, now_ms=now_ms) is MessageVerdict.IGNORE
    assert old.receive_block(switch, now_ms=now_ms) is MessageVerdict.IGNORE
    assert old.head.height == 0
    # The producer's own vote was flushed with its block.
    sealer = next(n for n in range(4) if producer_key(n).key_id == switch.sealed.header.producer_key_id)
    own = chain.engines[sealer]._own_votes
    puts_before = dict(chain.stores[OLD].scan(b"", b"\xff" * 64))
    with pytest.raises(ProgramTooOld, match="unsupported protocol version"):
        for vote in [*own, *votes]:
            old.receive_vote(vote, now_ms=now_ms)
    assert dict(chain.stores[OLD].scan(b"", b"\xff" * 64)) == puts_before
    # The same program comes as far as before, and stops again; the new one goes on.
    again = chain.make(OLD)
    assert again.head.height == 0
    chain.old = ()
    newer = chain.make(OLD)
    newer.set_supported_decisions(producer_key(0).key_id, [])
    assert newer.receive_block(switch, now_ms=now_ms) is MessageVerdict.ACCEPT
    for vote in [*own, *votes]:
        newer.receive_vote(vote, now_ms=now_ms)
    assert newer.head.height == 1


def test_old_program_does_not_seal_a_decision_it_does_not_support() -> None:
    """A producer does not seal a decision that its release does not support, even if the other producers do."""
    chain = Chain(OLD)
    chain.decide()
    chain.tell(0, 1, 2)
    chain.submit([1])
    block = chain.seal(next(slot for slot in range(1, 9) if chain.owner_of(slot) == OLD))
    assert (block.sealed.header.version, len(block.body)) == (1, 1)


def test_an_old_program_that_was_away_stops_at_the_certificate(split: tuple[Chain, Block, list[Vote]]) -> None:
    chain, switch, votes = split
    sealer = next(n for n in range(4) if producer_key(n).key_id == switch.sealed.header.producer_key_id)
    for number in range(OLD):
        for vote in [*chain.engines[sealer]._own_votes, *votes]:
            chain.engines[number].receive_vote(vote, now_ms=time_of(switch.sealed.header.slot))
    slot = next(s for s in range(switch.sealed.header.slot + 1, 20) if chain.owner_of_on(sealer, s) != OLD)
    number = chain.owner_of_on(sealer, slot)
    chain.engines[number].handle_timer(now_ms=time_of(slot))
    child = next(message for message in chain.flush(number).messages if isinstance(message, Block))
    assert child.sealed.certificate is not None
    old = chain.engines[OLD]
    assert old.receive_block(switch, now_ms=time_of(slot)) is MessageVerdict.IGNORE
    forged = Block(SealedHeader(child.sealed.header, bytes(64), child.sealed.certificate), child.body)
    with pytest.raises(InvalidBlock):
        old.receive_block(forged, now_ms=time_of(slot))
    with pytest.raises(ProgramTooOld):
        old.receive_block(child, now_ms=time_of(slot))


def test_old_program_refuses_data_of_a_newer_one() -> None:
    chain = Chain()
    chain.decide()
    chain.tell(0, 1, 2)
    for slot in range(1, 5):
        chain.run_slot(slot)
    assert chain.engines[0].final.chain.state.protocol.version == NEW_VERSION
    before = dict(chain.stores[0].scan(b"", b"\xff" * 64))
    chain.old = (0,)
    with pytest.raises(ProgramTooOld):
        chain.make(0)
    assert dict(chain.stores[0].scan(b"", b"\xff" * 64)) == before


def test_transaction_refused_by_new_rules_is_dropped_and_counts_when_rebuilt() -> None:
    chain = Chain()
    chain.decide()
    chain.tell(0, 1, 2)
    raw = chain.world.make_transaction(1, [7], now_ms=time_of(0))
    tx_id = chain.hand_in(raw)
    for slot in range(1, 4):
        chain.run_slot(slot)
    assert [engine.unfinal_height(tx_id) or engine.final_height(tx_id) for engine in chain.engines] == [None] * 5
    anew = chain.world.pack(1, add_codecs(raw), time_of(4))
    checked = chain.observer.check_transaction(anew)
    for engine, store in zip(chain.engines, chain.stores, strict=True):
        store.write(WriteBatch([(KeySpace.PENDING.value + checked.tx_id, b"")], [(checked.tx_id, anew)]))
        engine.add_transaction(checked)
    for slot in range(4, 8):
        chain.run_slot(slot)
    assert {engine.final_height(checked.tx_id) for engine in chain.engines} != {None}
    assert {tx_id in engine.pool for engine in chain.engines[:4]} == {False}
