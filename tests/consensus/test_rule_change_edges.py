"""A change of rules loses no valid transaction, and only a quorum can make it stop a node."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from consensus.engine_output import MessageVerdict
from ledger.errors import ProgramTooOld
from ledgerd.node.simulator.rule_change import add_codecs
from tests.consensus.bench_kit import time_of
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
