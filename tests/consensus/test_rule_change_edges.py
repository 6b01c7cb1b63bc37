"""A change of rules loses no valid transaction, and only a quorum can make it stop a node."""

import pytest
from msgspec.structs import replace

from consensus.engine_output import MessageVerdict
from ledger.block import block_id_of
from ledger.errors import InvalidTransaction, ProgramTooOld, StoreDamaged, UnusableTransaction
from ledger.state.record_index import RecordsOnBranch
from ledger.state.transition import BodyBuilder
from ledger.transaction import Kind
from ledgerd.node.simulator.rule_change import add_codecs
from ledgerd.node.simulator.sim_chain import producer_key
from tests.consensus.bench_kit import resign, time_of
from tests.consensus.test_rule_changes import OLD, Chain


def deciding_chain(*old: int) -> Chain:
    """Return a chain whose next block changes the rules."""
    chain = Chain(*old)
    chain.decide()
    chain.tell(0, 1, 2)
    return chain


def test_pending_transaction_that_meets_the_new_rules_becomes_final():
    """A transaction that was accepted under the old rules is checked again, and sealed in the next block."""
    chain = deciding_chain()
    records = add_codecs(chain.world.make_transaction(1, [7], now_ms=time_of(0)))
    tx_id = chain.hand_in(chain.world.pack(1, records, time_of(0)))
    for slot in range(1, 5):
        chain.run_slot(slot)
    assert {engine.final_height(tx_id) for engine in chain.engines} == {2}


def test_invalid_certificate_does_not_stop_an_old_program():
    """A node that lacks the new rules stops only if the certificate for them has valid signatures."""
    chain = deciding_chain()
    switch = chain.run_slot(1)
    certificate = chain.run_slot(2).sealed.certificate
    old = deciding_chain(OLD).engines[OLD]
    assert old.receive_block(switch, now_ms=time_of(2)) is MessageVerdict.IGNORE
    misattributed = [replace(part, signatures=part.signatures[::-1]) for part in certificate.parts]

    old.rule_changes.unsupported.check_certificate(replace(certificate, parts=misattributed))
    with pytest.raises(ProgramTooOld):
        old.rule_changes.unsupported.check_certificate(certificate)


def test_uncertified_child_of_an_unsupported_block_is_ignored():
    """A node that lacks the new rules ignores the blocks that follow them, as long as no quorum has voted for one."""
    chain = deciding_chain()
    switch = chain.run_slot(1)
    child = resign(chain.run_slot(2), keep=False, qc_hash=bytes(32))
    old = deciding_chain(OLD).engines[OLD]
    verdicts = [old.receive_block(block, now_ms=time_of(2)) for block in (switch, child)]
    assert (verdicts, old.head.height) == ([MessageVerdict.IGNORE] * 2, 0)
    assert block_id_of(child.sealed.header) in old.rule_changes.unsupported


def test_transaction_of_a_block_may_follow_the_earlier_rules():
    """A record that the new rules refuse is still fetched for a block, which may precede them on another branch."""
    chain = deciding_chain()
    raw = chain.world.make_transaction(1, [7], now_ms=time_of(0))
    tx_id = chain.observer.check_transaction(raw).tx_id
    chain.run_slot(1)
    with pytest.raises(InvalidTransaction):
        chain.observer.check_transaction(raw)
    assert chain.observer.check_block_transaction(raw).tx_id == tx_id


@pytest.mark.parametrize("order", [1, -1], ids=["decision first", "records first"])
def test_decision_shares_its_block_with_no_transaction(order):
    """A block with a decision has nothing else, so that no transaction is checked by two sets of rules."""
    chain = Chain()
    world, engine = chain.world, chain.engines[0]
    decision = world.make_governance_transaction(0, Kind.AMEND, chain.amendment, now_ms=time_of(0), key=producer_key(0))
    records = world.pack(1, add_codecs(world.make_transaction(1, [7], now_ms=time_of(0))), time_of(0))
    first, second = [engine.pending.pool.get(chain.hand_in(raw)) for raw in (decision, records)][::order]
    builder = BodyBuilder(
        engine.head.chain.state, 1, time_of(1), RecordsOnBranch(engine.index, []), engine.pending.read_items
    )
    builder.add(first)
    with pytest.raises(UnusableTransaction, match="the only transaction in its block"):
        builder.add(second)


def test_missing_transaction_is_reported_as_damage():
    """If the store lacks a transaction whose records are needed again, the node reports damage and does not guess."""
    with pytest.raises(StoreDamaged, match="missing from the store"):
        Chain().engines[0].pending.read_items(bytes(32))
