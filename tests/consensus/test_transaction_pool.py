"""The pool selects pending transactions for blocks, and keeps duplicates until their records are final."""

import pytest
from msgspec.structs import replace

from consensus import pending_transactions, transaction_pool
from consensus.engine_output import EngineOutput, TransactionDropped
from consensus.pending_transactions import PAYLOAD_FAILURES_MAX, REVIEW_AFTER_SLOTS, PendingTransactions
from ledger.cdr import Service
from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.number_entries import WarningReason
from ledger.state.governance_payloads import Approval, CandidateChange, Payload
from ledger.state.numbering import WarningChange
from ledger.state.record_index import Overlay, RecordIndex, RecordsOnBranch
from ledger.state.state import State, genesis_state
from ledger.state.transition import BodyBuilder
from ledger.state.validation import CheckedTransaction
from ledger.state_entries import KeyEntry, KeyStatus
from ledger.storage.store import KeySpace, MemoryStore, WriteBatch
from ledger.transaction import Kind
from ledgerd.node.simulator.rule_change import make_decision_payload, make_strict_rules_decision
from ledgerd.node.simulator.sim_chain import STRICT_RULES, SimChain, govern_key, make_record, producer_key, submit_key
from tests.consensus.bench_kit import time_of


class Desk:
    """Pending transactions over an empty chain."""

    def __init__(self) -> None:
        self.world = SimChain(4)
        self.store = MemoryStore()
        self.output = EngineOutput()
        self.index = RecordIndex(self.store)
        self.pending = PendingTransactions(self.store, self.index, self, self.output)

    def check_transaction(self, raw: bytes, state: State | None = None) -> CheckedTransaction:
        return self.world.check(raw, under=state)

    def check_block_transaction(self, raw: bytes) -> CheckedTransaction:
        return self.world.check(raw)

    def add(self, calls: list[int], member: int = 0, lifetime_ms: int = 60_000, made_ms: int = 0) -> CheckedTransaction:
        now_ms = time_of(0) + made_ms
        return self._take(self.world.make_transaction(member, calls, now_ms=now_ms, lifetime_ms=lifetime_ms))

    def add_emergency(self, call: int, member: int = 0) -> CheckedTransaction:
        record = replace(make_record(call, time_of(0)), service=Service.EMERGENCY)
        return self._take(self.world.pack(member, [encode(record)], time_of(0)))

    def _take(self, raw: bytes) -> CheckedTransaction:
        tx = self.world.check(raw)
        self.store.write(WriteBatch([(KeySpace.PENDING.value + tx.tx_id, b"")], [(tx.tx_id, raw)]))
        self.pending.add(tx)
        return tx

    def govern(self, member: int, kind: Kind, payload: Payload) -> CheckedTransaction:
        return self._take(self.world.make_governance_transaction(member, kind, payload, now_ms=time_of(0)))

    def builder(self, *overlays: Overlay) -> BodyBuilder:
        seen = RecordsOnBranch(self.index, list(overlays))
        return BodyBuilder(genesis_state(self.world.genesis), 1, time_of(1), seen, self.pending.read_items)

    def make_final(self, builder: BodyBuilder) -> None:
        self.store.write(WriteBatch(self.index.add(1, builder.seen.overlay), []))
        self.pending.remove_final(item.tx_id for item in builder.body)

    def review(self, unfinal=frozenset(), slots=REVIEW_AFTER_SLOTS) -> None:
        for slot in range(slots):
            self.pending.review(genesis_state(self.world.genesis), unfinal, now_ms=time_of(slot), are_rules_final=True)

    def dropped(self) -> list[tuple[bytes, str]]:
        return [(e.tx_id, e.reason) for e in self.output.take().events if isinstance(e, TransactionDropped)]


def test_block_is_filled_with_the_oldest_transactions_first() -> None:
    desk = Desk()
    txs = [desk.add([n], member=n % 4) for n in range(6)]
    builder = desk.builder()
    desk.pending.fill_body(builder)
    assert [item.tx_id for item in builder.body] == [tx.tx_id for tx in txs]


def test_a_duplicate_is_dropped_only_once_its_records_are_final() -> None:
    desk = Desk()
    first, second = desk.add([1]), desk.add([1], made_ms=1)
    builder = desk.builder()
    desk.pending.fill_body(builder)
    assert [item.tx_id for item in builder.body] == [first.tx_id]
    desk.review(unfinal={first.tx_id})
    assert desk.dropped() == []
    desk.make_final(builder)
    desk.review()
    assert desk.dropped() == [(second.tx_id, "void")]


def test_a_reorg_gives_a_void_transaction_another_chance() -> None:
    desk = Desk()
    first, second = desk.add([1]), desk.add([1], made_ms=1)
    desk.pending.fill_body(desk.builder())
    desk.review(unfinal={first.tx_id})
    assert desk.dropped() == []
    desk.pending.remove_final([first.tx_id])
    builder = desk.builder()
    desk.pending.fill_body(builder)
    assert [item.tx_id for item in builder.body] == [second.tx_id]


def test_transaction_already_on_the_branch_is_skipped_but_not_dropped() -> None:
    desk = Desk()
    tx = desk.add([1])
    first = desk.builder()
    desk.pending.fill_body(first)
    builder = desk.builder(first.seen.overlay)
    desk.pending.fill_body(builder)
    assert builder.body == []
    desk.review(unfinal={tx.tx_id})
    assert desk.dropped() == []


def test_a_backlog_of_duplicates_is_dropped_over_several_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pending_transactions, "REVIEWED_TRANSACTIONS_MAX", 2)
    desk = Desk()
    desk.add([1])
    builder = desk.builder()
    desk.pending.fill_body(builder)
    desk.make_final(builder)
    new = [desk.add([call]) for call in (2, 3, 4)]
    duplicates = [desk.add([1], made_ms=n) for n in (1, 2, 3)]
    desk.review(slots=REVIEW_AFTER_SLOTS + 2)
    assert desk.dropped() == [(tx.tx_id, "void") for tx in duplicates]
    assert list(desk.pending.pool) == new


@pytest.mark.parametrize("are_rules_final", [False, True])
def test_transactions_refused_by_new_rules_are_dropped_at_finality(are_rules_final: bool) -> None:
    desk = Desk()
    tx = desk.add([1])
    strict = genesis_state(desk.world.genesis).changed({("rules",): STRICT_RULES})
    for slot in range(REVIEW_AFTER_SLOTS):
        desk.pending.review(strict, set(), now_ms=time_of(slot), are_rules_final=are_rules_final)
    assert desk.dropped() == [(tx.tx_id, "refused")] * are_rules_final
    assert desk.pending.waiting_since_ms is None


def test_a_decision_that_was_checked_under_other_rules_is_checked_again() -> None:
    desk = Desk()
    state = genesis_state(desk.world.genesis)
    amendment = make_decision_payload(desk.world.chain_id, make_strict_rules_decision(state.parameters, 0), range(4))
    raw = desk.world.make_governance_transaction(0, Kind.AMEND, amendment, now_ms=time_of(0), key=producer_key(0))
    tx = desk.world.check(raw, under=state.changed({("rules",): STRICT_RULES}))
    desk.store.write(WriteBatch(bodies=[(tx.tx_id, raw)]))
    desk.pending.add(tx)
    builder = desk.builder()
    desk.pending.fill_body(builder, lambda _decision: True)
    assert [item.tx_id for item in builder.body] == [tx.tx_id]


def test_rechecks_per_slot_are_limited_after_a_rule_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pending_transactions, "RECHECKED_RECORDS_MAX", 3)
    desk = Desk()
    for call in range(6):
        desk.add([call])
    read: list[bytes] = []
    body = desk.store.body
    monkeypatch.setattr(desk.store, "body", lambda tx_id: (read.append(tx_id), body(tx_id))[1])
    state = genesis_state(desk.world.genesis).changed({("rules",): STRICT_RULES})
    builder = BodyBuilder(state, 1, time_of(1), RecordsOnBranch(desk.index, []), desk.pending.read_items)
    desk.pending.fill_body(builder)
    assert len(read) == 3


def test_transactions_expire_on_time_unless_included_in_a_block() -> None:
    desk = Desk()
    late, early = desk.add([1], lifetime_ms=5_000), desk.add([2], lifetime_ms=2_000)
    desk.pending.drop_expired(time_of(0) + 1_999, lambda _: False)
    assert desk.dropped() == []
    desk.pending.drop_expired(time_of(9), lambda tx_id: tx_id == early.tx_id)
    assert desk.dropped() == [(late.tx_id, "expired")]
    desk.pending.drop_expired(time_of(9), lambda _: False)
    assert desk.dropped() == [(early.tx_id, "expired")]


def test_restore_loads_only_unfinal_transactions() -> None:
    desk = Desk()
    kept, final = desk.add([1]), desk.add([2])
    held = Overlay()
    held.tx_ids.add(final.tx_id)
    desk.store.write(WriteBatch(desk.index.add(1, held), []))
    again = PendingTransactions(desk.store, RecordIndex(desk.store), desk, EngineOutput())
    again.restore()
    assert [tx.tx_id for tx in again.pool] == [kept.tx_id]
    assert again.pool.records == 1


def test_a_transaction_expires_while_others_come_and_become_final() -> None:
    desk = Desk()
    waiting = desk.add([1000], lifetime_ms=5_000)
    for number in range(100):
        tx = desk.add([number], lifetime_ms=60_000)
        desk.pending.remove_final([tx.tx_id])
        desk.pending.drop_expired(time_of(0) + 4_999, lambda _tx_id: False)
    assert desk.dropped() == []
    desk.pending.drop_expired(time_of(0) + 5_000, lambda _tx_id: False)
    assert desk.dropped() == [(waiting.tx_id, "expired")]


def test_members_failing_changes_do_not_block_other_transactions(monkeypatch: pytest.MonkeyPatch) -> None:
    """A producer tries only PAYLOAD_FAILURES_MAX failing changes per member, since each attempt copies state."""
    desk = Desk()
    for n in range(PAYLOAD_FAILURES_MAX + 8):
        desk.govern(1, Kind.APPROVE, Approval(bytes([n]) * 32))
    records = desk.add([1], member=1)
    other = desk.govern(2, Kind.CANDIDATE, CandidateChange(None))
    builder = desk.builder()
    tried: list[bytes] = []
    add = builder.add
    monkeypatch.setattr(builder, "add", lambda tx: (tried.append(tx.tx_id), add(tx))[1])
    desk.pending.fill_body(builder)
    assert [item.tx_id for item in builder.body] == [records.tx_id, other.tx_id]
    assert len(tried) == PAYLOAD_FAILURES_MAX + 2


def test_stolen_expired_key_does_not_block_its_member() -> None:
    desk = Desk()
    stolen, fresh = govern_key(1), PrivateKey.from_seed(b"govern anew")
    begin = genesis_state(desk.world.genesis)
    entry = begin.keys[stolen.key_id]
    new = KeyEntry(entry.member_id, fresh.public_key, entry.roles, KeyStatus.ACTIVE)
    ended = KeyEntry(entry.member_id, entry.public_key, entry.roles, KeyStatus.REVOKED)
    state = begin.changed({("key", stolen.key_id): ended, ("key", fresh.key_id): new})
    for n in range(PAYLOAD_FAILURES_MAX):
        desk.govern(1, Kind.APPROVE, Approval(bytes([n]) * 32))
    raw = desk.world.make_governance_transaction(1, Kind.CANDIDATE, CandidateChange(None), now_ms=time_of(0), key=fresh)
    own = desk.world.check(raw, state.keys.get)
    desk.pending.add(own)
    builder = BodyBuilder(state, 1, time_of(1), RecordsOnBranch(desk.index, []), desk.pending.read_items)
    desk.pending.fill_body(builder)
    assert [item.tx_id for item in builder.body] == [own.tx_id]


def test_stolen_submit_key_cannot_block_governance(monkeypatch: pytest.MonkeyPatch) -> None:
    """A submit key has its own limits in the pool and in sealing, so it cannot crowd out the governance key."""
    monkeypatch.setattr(transaction_pool, "POOL_MEMBER_PAYLOADS_MAX", PAYLOAD_FAILURES_MAX)
    desk = Desk()
    desk.world = SimChain(4, version=3)
    nothing = WarningChange("44", WarningReason.FORGED, None)
    for n in range(PAYLOAD_FAILURES_MAX):
        raw = desk.world.make_governance_transaction(1, Kind.WARNING, nothing, now_ms=time_of(0) - n, key=submit_key(1))
        flood = desk._take(raw)
    assert not desk.pending.pool.has_room_for(flood)
    own = desk.world.check(
        desk.world.make_governance_transaction(1, Kind.CANDIDATE, CandidateChange(None), now_ms=time_of(0))
    )
    assert desk.pending.pool.has_room_for(own)
    desk.pending.add(own)
    builder = desk.builder()
    desk.pending.fill_body(builder)
    assert [item.tx_id for item in builder.body] == [own.tx_id]


def test_emergency_calls_are_sealed_first_up_to_a_limit_per_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transaction_pool, "POOL_MEMBER_URGENT_MAX", 2)
    desk = Desk()
    ordinary = [desk.add([n], member=n % 4) for n in range(6)]
    urgent = [desk.add_emergency(10 + n, member=1) for n in range(3)]
    later = desk.add([20])
    builder = desk.builder()
    desk.pending.fill_body(builder)
    # One member does not keep the others waiting with more than its share of them.
    in_order = [*urgent[:2], *ordinary, urgent[2], later]
    assert [item.tx_id for item in builder.body] == [tx.tx_id for tx in in_order]
    # Once those are final, there is room for others.
    desk.pending.remove_final([tx.tx_id for tx in urgent[:2]])
    last = desk.add_emergency(30, member=1)
    assert desk.pending.pool.in_block_order(set())[0] is last


def test_a_full_pool_has_room_for_emergency_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transaction_pool, "POOL_TRANSACTIONS_MAX", 4)
    desk = Desk()
    first = desk.add([1])
    desk.add([2])
    assert not desk.pending.pool.has_room_for(first)
    assert desk.pending.pool.has_room_for(desk.add_emergency(3))


def test_members_that_do_not_exist_take_no_memory() -> None:
    """Asking the pool about a member allocates nothing, because the name comes from an unverified transaction."""
    pool = Desk().pending.pool
    for number in range(100):
        assert pool.has_room_for_records_of(f"nobody-{number}")
        assert pool.bytes_of(f"nobody-{number}", is_records=True) == 0
    assert not pool._shares
