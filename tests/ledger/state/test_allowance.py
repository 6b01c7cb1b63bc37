"""Members' daily allowances, and blocks that exceed them."""

import pytest
from msgspec.structs import replace

from ledger.block import Block, SealedHeader
from ledger.codec import encode
from ledger.errors import InvalidBlock
from ledger.genesis import chain_id_of
from ledger.state.agreements import EncryptedMessage, Mailbox
from ledger.state.allowance import BlockUsage, allowance_of, usage_of
from ledger.state.governance_payloads import Approval
from ledger.state.protocol_versions import TransactionContext, apply_non_record_payload
from ledger.state.record_index import Overlay, RecordIndex, RecordsOnBranch
from ledger.state.state import State, genesis_state
from ledger.state.transition import BodyBuilder, apply_block, genesis_chain, make_header
from ledger.state.validation import CheckedTransaction, check_transaction
from ledger.state_entries import AllowanceEntry, DailyUsageEntry, Proposal, ProposalAction
from ledger.storage.store import MemoryStore
from ledger.transaction import Kind, make_transaction
from ledger.util.time_units import DAY_MS
from tests.ledger.ledger_samples import (
    GENESIS,
    GENESIS_MS,
    NODE_KEYS,
    NOW_MS,
    PARAMETERS,
    SUBMIT_KEY,
    NoRules,
    make_record,
)

THIRD = replace(GENESIS, version=3)
CHAIN_ID = chain_id_of(THIRD)
STATE = genesis_state(THIRD)
DAY = NOW_MS // DAY_MS
SLOT = (NOW_MS - GENESIS_MS) // PARAMETERS.slot_ms
ALBA, BORA = (NODE_KEYS[name].public_key for name in ("alba", "bora"))
WITH_MAILBOXES = apply_non_record_payload(
    apply_non_record_payload(
        STATE, Kind.MAILBOX, Mailbox(ALBA), TransactionContext("alba", bytes(32), 1, NOW_MS, CHAIN_ID)
    ),
    Kind.MAILBOX,
    Mailbox(BORA),
    TransactionContext("bora", bytes(32), 1, NOW_MS, CHAIN_ID),
)


class ThirdRules(NoRules):
    """Rules of a chain at version 3."""

    version = 3


def letter(number: int, size: int) -> CheckedTransaction:
    """Return a letter from ``alba`` to ``bora``."""
    raw = encode(
        make_transaction(
            [encode(EncryptedMessage("bora", ALBA, BORA, bytes(size)))],
            key=SUBMIT_KEY,
            member_id="alba",
            chain_id=CHAIN_ID,
            created_ms=NOW_MS + number,
            expires_ms=NOW_MS + 3_600_000,
            kind=Kind.LETTER,
        )
    )
    return check_transaction(raw, chain_id=CHAIN_ID, key_of=STATE.keys.get, rules=ThirdRules())


def builder_on(state: State) -> BodyBuilder:
    return BodyBuilder(state, 1, NOW_MS, RecordsOnBranch(RecordIndex(MemoryStore()), [Overlay()]), lambda _tx_id: [])


def used(state: State, other_bytes: int) -> State:
    """Return a state with the smallest allowance for all, of which ``alba`` has used some."""
    return state.changed(
        {("allowance", ""): AllowanceEntry(10), ("usage", "alba"): DailyUsageEntry(DAY, 0, other_bytes)}
    )


def test_a_block_has_no_room_beyond_the_allowance_of_a_member() -> None:
    first, second = letter(1, 1_000), letter(2, 1_000)
    state = used(WITH_MAILBOXES, 500_000 - first.size - second.size)
    builder = builder_on(state)
    for tx in (first, second):
        assert builder.fits(tx)
        builder.add(tx)
    assert not builder.fits(letter(3, 1))
    assert builder.state_after().entries_of("usage")["alba"] == DailyUsageEntry(DAY, 0, 500_000)


def test_transactions_added_in_one_step_count_as_those_added_one_by_one() -> None:
    """Transactions use the same allowance whether added together or singly. Otherwise nodes' states would differ."""
    txs = []
    for number in (1, 2):
        items = [encode(make_record(number))]
        times = {"created_ms": NOW_MS, "expires_ms": NOW_MS + 3_600_000}
        raw = encode(make_transaction(items, key=SUBMIT_KEY, member_id="alba", chain_id=CHAIN_ID, **times))
        txs.append(check_transaction(raw, chain_id=CHAIN_ID, key_of=STATE.keys.get, rules=ThirdRules()))
    together, one_by_one = builder_on(STATE), builder_on(STATE)
    assert together.add_small_transactions(txs)
    for tx in txs:
        one_by_one.add(tx)
    for builder in (together, one_by_one):
        assert builder.state_after().entries_of("usage") == {
            "alba": DailyUsageEntry(DAY, sum(tx.size for tx in txs), 0)
        }


def test_others_refuse_a_block_over_the_allowance(monkeypatch: pytest.MonkeyPatch) -> None:
    """A block that exceeds a member's daily allowance by one byte is invalid, and one that reaches it is valid."""
    tx = letter(1, 1_000)
    for begin, is_good in ((500_000 - tx.size, True), (500_001 - tx.size, False)):
        state = used(WITH_MAILBOXES, begin)
        parent = genesis_chain(THIRD, state)
        with monkeypatch.context() as patched:
            patched.setattr(BlockUsage, "fits", lambda *_: True)
            builder = builder_on(state)
            builder.add(tx)
        header = make_header(parent, SLOT, bytes(20), builder, None)
        block = Block(SealedHeader(header, bytes(64), None), builder.body)
        seen = RecordsOnBranch(RecordIndex(MemoryStore()), [Overlay()])
        if is_good:
            after = apply_block(parent, state, block, [tx], NOW_MS, seen, lambda _tx_id: [])
            assert usage_of(after.state, "alba", NOW_MS).other_bytes == 500_000
            continue
        with pytest.raises(InvalidBlock, match="daily allowance"):
            apply_block(parent, state, block, [tx], NOW_MS, seen, lambda _tx_id: [])


@pytest.mark.parametrize("version", [1, 2])
def test_earlier_versions_have_no_allowance(version: int) -> None:
    """Earlier protocol versions enforce no allowance and record no usage, even if the state has an allowance entry."""
    state = genesis_state(replace(GENESIS, version=version)).changed({("allowance", ""): AllowanceEntry(10)})
    usage, tx = BlockUsage(state, NOW_MS), letter(1, 60_000)
    for _ in range(10):
        assert usage.fits(tx.envelope, tx.size)
        usage.add(tx.envelope, tx.size)
    assert usage.add_to_state(state) is state


def test_a_day_ends_at_midnight_by_the_time_of_blocks() -> None:
    state = used(STATE, 7)
    midnight_ms = (DAY + 1) * DAY_MS
    assert usage_of(state, "alba", midnight_ms - 1) == DailyUsageEntry(DAY, 0, 7)
    assert usage_of(state, "alba", midnight_ms) == DailyUsageEntry(DAY + 1, 0, 0)
    assert usage_of(state, "bora", NOW_MS) == DailyUsageEntry(DAY, 0, 0)


def vote(state: State, proposal: Proposal) -> State:
    """Return the state after three of four members want something."""
    proposal_id = b"\x01" * 32
    state = apply_non_record_payload(
        state, Kind.PROPOSE, proposal, TransactionContext("alba", proposal_id, 1, NOW_MS, CHAIN_ID)
    )
    for member in ("bora", "cima"):
        place = TransactionContext(member, bytes(32), 1, NOW_MS, CHAIN_ID)
        state = apply_non_record_payload(state, Kind.APPROVE, Approval(proposal_id), place)
    return state


def test_proposals_set_the_default_and_per_member_allowance() -> None:
    assert allowance_of(STATE, "alba") == 20_000_000_000
    until_ms = NOW_MS + DAY_MS
    state = vote(STATE, Proposal(ProposalAction.ALLOWANCE, None, 100, [], 0, until_ms))
    state = vote(state, Proposal(ProposalAction.ALLOWANCE, "dora", 7_000, [], 0, until_ms))
    assert [allowance_of(state, name) // 1_000_000 for name in ("alba", "dora")] == [100, 7_000]
    removed = vote(state, Proposal(ProposalAction.REMOVE, "dora", 0, [], 0, until_ms))
    assert allowance_of(removed, "dora") // 1_000_000 == 100


def test_removed_member_leaves_no_usage() -> None:
    """A removed member has no usage entry, even if the block that removes it contains one of its transactions."""
    usage, tx = BlockUsage(STATE, NOW_MS), letter(1, 1)
    usage.add(tx.envelope, tx.size)
    state = used(STATE, 1)
    assert list(usage.add_to_state(state).entries_of("usage")) == ["alba"]
    without = vote(state, Proposal(ProposalAction.REMOVE, "alba", 0, [], 0, NOW_MS + 1))
    assert "alba" not in without.members
    assert usage.add_to_state(without).entries_of("usage") == {}
