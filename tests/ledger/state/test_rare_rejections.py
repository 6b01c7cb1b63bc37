"""The chain rejects checkpoints, disputes and evidence that no honest program sends."""

import pytest
from msgspec.structs import replace

from ledger.cdr import call_commitments
from ledger.errors import FieldError, UnusableTransaction
from ledger.state.anchors import NO_CHECKPOINT, apply_checkpoint, checkpoint_digest
from ledger.state.governance_payloads import TransactionContext
from ledger.state_entries import CarrierCheckpoint, LogRange
from ledger.transaction import read_envelope
from tests.ledger.ledger_samples import CHAIN_ID, NOW_MS
from tests.ledger.state.test_disputes import PAIR, Course, agreed
from tests.ledger.state.test_governance_payloads import evidence, header, read

LINES = LogRange(restarts=0, first=1, last=5, time_ms=NOW_MS, digest=bytes(32))


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("previous", bytes(32)),
        ("books", replace(LINES, last=4)),
        ("books", replace(LINES, digest=b"x" * 32)),
        ("batches", replace(LINES, restarts=2, last=9)),
    ],
)
def test_checkpoint_must_extend_the_previous_one(field, value):
    """A checkpoint names its predecessor, and cannot shorten or rewrite a log without declaring one restart."""
    context = TransactionContext(PAIR[0], bytes(32), 1, NOW_MS, CHAIN_ID)
    first = CarrierCheckpoint(1, checkpoint_digest(NO_CHECKPOINT), LINES, LINES)
    second = CarrierCheckpoint(2, checkpoint_digest(first), LINES, LINES)
    state = apply_checkpoint(agreed(), first, context)
    apply_checkpoint(state, second, context)
    with pytest.raises(UnusableTransaction, match="does not extend") as caught:
        apply_checkpoint(state, replace(second, **{field: value}), context)
    assert caught.value.where == field


def test_dispute_needs_an_agreement():
    """Members that have never had an agreement cannot open a dispute."""
    with pytest.raises(UnusableTransaction, match="never had an agreement"):
        Course(agreed().changed({("agreement", *PAIR): None})).open(0)


def test_evidence_of_a_later_protocol_version_is_rejected():
    """Evidence cannot contain a header that some nodes of the chain may be unable to read."""
    later = header(3, 2)
    with pytest.raises(FieldError, match="unsupported protocol version"):
        read(evidence(header(3, 1), replace(later, header=replace(later.header, version=2))))


def test_call_id_that_is_not_unicode_is_a_field_error():
    """A Call-ID that cannot be encoded is reported as invalid input, also in a batch."""
    with pytest.raises(FieldError, match="cannot be encoded"):
        call_commitments(bytes(32), [("good", "tag", 1), ("\ud800", "tag", 1)])


def test_damaged_transaction_has_no_envelope():
    """The quick reader of envelopes returns None for bytes that are not a transaction."""
    assert read_envelope(b"\x93\xc1") is None
