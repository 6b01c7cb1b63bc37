"""Second, independent implementation of the audit: checks transactions, finds duplicates, and adds up a block's totals.

Source: docs/spec/protocol.md, "Transaction", "Record identity", "Governance", "Erasures", "Block".
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from ledgerd.audit.reference.agreements import (
    AGREEMENT,
    DISPUTE,
    LETTER,
    MAILBOX,
    STATEMENT,
    apply_agreement,
    apply_dispute_step,
    apply_statement,
    check_keys,
    check_settlement_fields,
    messages_fit_in_block,
)
from ledgerd.audit.reference.anchors import ANCHOR, apply_anchor, check_ranges
from ledgerd.audit.reference.daily_counts import Allowances, add_counted_records, drop_old_days, earliest_setup_minute
from ledgerd.audit.reference.decisions import AMEND, apply_amendment, check_amendment
from ledgerd.audit.reference.hashes import is_signature_valid, key_id_of, load_key, merkle_root, tagged_hash, vote_hash
from ledgerd.audit.reference.phone_numbers import ANNOUNCING, GRANT, POINTS, WARNING, apply_numbers, check_prefix_order
from ledgerd.audit.reference.quality import SIMPLIFIED
from ledgerd.audit.reference.state import GOVERN, NODE, SUBMIT, State, apply_governance
from ledgerd.audit.reference.structs import CALL_RECORD, MOS_TOTAL, PAYLOADS, TOTALS, TRANSACTION
from ledgerd.audit.reference.wire import Refused, decode, encode

CheckRecord = Callable[[Any], None]
"""Raises Refused for a record that violates a rule; ``where`` is the field."""
TRANSACTION_BYTES_MAX = 524_288
LIFETIME_MS_MAX = 86_400_000
MINUTE_MS = 60_000
EDGE_MS = 5_000
SIMPLIFIED_SINCE = 3
"""The first version of the protocol with the quality method ``simplified``."""


class RecordSummary(NamedTuple):
    """The fields of a record that are needed to recognise duplicates and to add up the block's totals."""

    key: bytes
    setup_ms: int
    end_ms: int
    amounts: tuple[int, ...]
    """Talk time, octets, device, network and server energy, CO2, in the order of the totals."""
    mos: tuple[int, int, int] | None
    """Method, kind and value of the MOS, in thousandths; None if the record has no quality."""


class CheckedTransaction(NamedTuple):
    """A valid transaction, with a RecordSummary for each of its records, or with its payload if it has no records."""

    tx_id: bytes
    envelope: Any
    size: int
    entries: list[RecordSummary]
    payload: Any


def signing_role_of(kind: int) -> int:
    """Return the role of the keys that may sign a kind of transaction."""
    if kind in {1, ERASURE, LETTER, STATEMENT, DISPUTE, WARNING, ANCHOR}:
        return SUBMIT
    return NODE if kind in {7, AMEND} else GOVERN


def is_kind_allowed(kind: int, version: int) -> bool:
    """Return whether a kind of transaction is allowed on a chain with this protocol version."""
    return kind in {1, *PAYLOADS} and version >= (4 if kind == ANCHOR else 2 if kind > AMEND else 1)


def check_transaction(data: bytes, state: State, chain_id: bytes, check_record: CheckRecord) -> CheckedTransaction:
    """Check a transaction on its own: format, records, and signature by a key in ``state``. Raises Refused.

    state: the state before the transaction's block.
    """
    if len(data) > TRANSACTION_BYTES_MAX:
        raise Refused("transaction", "too large")
    envelope, signature, items = decode(data, TRANSACTION)
    if envelope.chain_id != chain_id:
        raise Refused("envelope.chain_id", "the transaction belongs to a different chain")
    if not is_kind_allowed(envelope.kind, state.protocol.version):
        raise Refused("envelope.kind", "this transaction kind is not enabled on this chain")
    if not 1 <= envelope.expires_ms - envelope.created_ms <= LIFETIME_MS_MAX:
        raise Refused("envelope.expires_ms", "invalid transaction lifetime")
    if envelope.item_count != len(items):
        raise Refused("envelope.item_count", "wrong number of items")
    if envelope.items_root != merkle_root(items):
        raise Refused("envelope.items_root", "the root does not match the items")
    key = state.get("key", envelope.key_id)
    if key is None or key.member_id != envelope.member_id or not key.roles & signing_role_of(envelope.kind):
        raise Refused("envelope.key_id", "the key does not belong to the member, or lacks the required role")
    tx_id = tagged_hash("tx", envelope)
    if not is_signature_valid(key.public_key, tx_id, signature):
        raise Refused("signature", "invalid signature")
    if envelope.kind != 1:
        payload = read_payload(envelope.kind, items, chain_id, state.protocol.version)
        return CheckedTransaction(tx_id, envelope, len(data), [], payload)
    entries = read_records(envelope.member_id, items, check_record, state.protocol.version)
    return CheckedTransaction(tx_id, envelope, len(data), entries, None)


# -- records -------------------------------------------------------------------------------------------------------


def read_records(member_id: str, items: list[bytes], check_record: CheckRecord, version: int) -> list[RecordSummary]:
    """Return the entries of a transaction's records, after checking sizes, encoding and rules. Raises Refused."""
    for index, item in enumerate(items):
        if len(item) > 1_024:
            raise Refused(f"items[{index}]", "the record is too large")
    kind = CALL_RECORD.up_to(version)
    records = [decode(item, kind, f"items[{index}]") for index, item in enumerate(items)]
    for index, record in enumerate(records):
        if version < SIMPLIFIED_SINCE and record.quality and record.quality.method == SIMPLIFIED:
            raise Refused(f"items[{index}].quality.method", "protocol/method")
        try:
            check_record(record)
        except Refused as error:
            raise error.within(f"items[{index}]") from None
    return [summarize_record(member_id, record) for record in records]


def summarize_record(member_id: str, record: Any) -> RecordSummary:
    """Return the fields of a record that are needed to recognise duplicates and to add up the block's totals."""
    key = tagged_hash("record", [member_id, record.call_commitment, record.leg])[:16]
    energy = record.energy
    quality = record.quality
    answer_ms = record.answer_ms
    end_ms = record.end_ms
    talk_ms = end_ms - answer_ms if 0 < answer_ms < end_ms else 0
    octets = record.octets_sent + record.octets_received
    if energy:
        server_mj = (2 * energy.server_mj * energy.pue_milli + 1000) // 2000
        amounts = talk_ms, octets, energy.device_mj, energy.network_mj, server_mj, energy.co2_ug
    else:
        amounts = talk_ms, octets, 0, 0, 0, 0
    mos = (quality.method, quality.kind, quality.mean.mos_milli) if quality else None
    return RecordSummary(key, record.setup_ms, end_ms, amounts, mos)


class DuplicateFinder:
    """All records and transactions so far, to recognise duplicates. It needs about 100 bytes for each record."""

    def __init__(self) -> None:
        self.minutes: dict[int, set[bytes]] = {}
        self.tx_ids: set[bytes] = set()

    def add(self, entry: RecordSummary) -> bool:
        """Add a record unless it is a duplicate (its call and leg were recorded before); return whether it is one."""
        minute, offset = divmod(entry.setup_ms, MINUTE_MS)
        keys = self.minutes.setdefault(minute, set())
        if entry.key in keys:
            return True
        if offset < EDGE_MS and entry.key in self.minutes.get(minute - 1, ()):
            return True
        if offset >= MINUTE_MS - EDGE_MS and entry.key in self.minutes.get(minute + 1, ()):
            return True
        keys.add(entry.key)
        return False


def make_bitmap(flags: list[bool]) -> bytes:
    """Return a bitmap that marks the duplicates among a transaction's records; empty if there are none.

    flags: for each record, whether it is a duplicate.
    """
    bits = sum(1 << index for index, flag in enumerate(flags) if flag)
    return bits.to_bytes((len(flags) + 7) // 8, "little") if bits else b""


class BlockTotals:
    """Adds up the totals of a block."""

    def __init__(self) -> None:
        self.records = self.void = 0
        self.amounts = [0] * 6
        self.mos: dict[tuple[int, int], list[int]] = {}

    def add(self, entries: list[RecordSummary]) -> None:
        """Add the records of a transaction to the totals; ``entries`` has no duplicates."""
        self.records += len(entries)
        self.amounts = [sum(column) for column in zip(self.amounts, *(entry.amounts for entry in entries), strict=True)]
        for entry in entries:
            if entry.mos:
                method, kind, mos_milli = entry.mos
                self.mos.setdefault((method, kind), []).append(mos_milli)

    def totals(self) -> Any:
        """Return the totals in the form of the block header."""
        mos = [MOS_TOTAL(*pair, len(all_), sum(all_), min(all_)) for pair, all_ in sorted(self.mos.items())]
        return TOTALS(self.records, self.void, *self.amounts, mos)


# -- without records -----------------------------------------------------------------------------------------------


def read_payload(kind: int, items: list[bytes], chain_id: bytes, version: int = 1) -> Any:
    """Decode and check the payload of a transaction without records, such as a proposal. Raises Refused."""
    if len(items) != 1:
        raise Refused("items", "must have exactly one item")
    try:
        payload = decode(items[0], PAYLOADS[kind])
    except Refused as error:
        raise error if error.where else Refused(PAYLOADS[kind].name, error.what) from None
    if kind == 2:
        _check_key_changes(payload.changes)
    elif kind == 4:
        names = [part.candidate_id for part in payload.parts]
        if names != sorted(set(names)):
            raise Refused("parts.candidate_id", "must be strictly ascending")
    elif kind == 5:
        _check_proposal(payload, version)
    elif kind == 7:
        _check_evidence(payload, chain_id, version)
    elif kind == AMEND:
        check_amendment(payload)
    elif kind == ERASURE:
        check_erasures(payload)
    elif kind in {AGREEMENT, MAILBOX}:
        check_keys(kind, payload)
    elif kind in {STATEMENT, DISPUTE}:
        check_settlement_fields(kind, payload)
    elif kind in {GRANT, ANNOUNCING, POINTS}:
        check_prefix_order(kind, payload)
    elif kind == ANCHOR:
        check_ranges(payload)
    return payload


def _check_key_changes(changes: list[Any]) -> None:
    for index, change in enumerate(changes):
        is_given = change.public_key is not None, change.roles > 0, change.key_id is not None
        if is_given != ((True, True, False), (True, False, True), (False, False, True))[change.operation - 1]:
            raise Refused(f"changes[{index}]", "invalid fields for this operation")
        if change.public_key is not None and load_key(change.public_key) is None:
            raise Refused(f"changes[{index}].public_key", "invalid P-256 public key")


def _check_proposal(proposal: Any, version: int) -> None:
    is_given = proposal.member_id is not None, proposal.weight > 0, len(proposal.keys) > 0, proposal.seats > 0
    expected = {1: (True, True, True, False), 2: (True, True, False, False), 5: (False, False, False, True)}
    expected[6] = is_given[0], True, False, False
    if is_given != expected.get(proposal.action, (True, False, False, False)):
        raise Refused("proposal", "invalid fields for this action")
    if proposal.action == 6 and proposal.weight < 10:
        raise Refused("proposal.weight", "the allowance is too small")
    for index, key in enumerate(proposal.keys):
        if load_key(key.public_key) is None:
            raise Refused(f"proposal.keys[{index}].public_key", "invalid P-256 public key")
    if len({key.public_key for key in proposal.keys}) != len(proposal.keys):
        raise Refused("proposal.keys", "duplicate key")
    if proposal.keys and not any(key.roles & GOVERN for key in proposal.keys):
        raise Refused("proposal.keys", "a key with the govern role is required")
    if proposal.action == 6 and version < 3:
        raise Refused("proposal.action", "this transaction kind is not enabled on this chain")


def _check_evidence(evidence: Any, chain_id: bytes, version: int) -> None:
    for index, signed in enumerate(evidence.headers):
        if signed.header.version > version:
            raise Refused(f"headers[{index}].header.version", "unsupported protocol version for this chain")
    if load_key(evidence.public_key) is None:
        raise Refused("public_key", "invalid P-256 public key")
    if {len(evidence.votes), len(evidence.headers)} != {0, 2}:
        raise Refused("evidence", "evidence must be two votes or two headers")
    first, second = evidence.votes or evidence.headers
    if encode(first) >= encode(second):
        raise Refused("votes" if evidence.votes else "headers", "the messages must be sorted by their encoding")
    if evidence.votes:
        low, high = sorted((first, second), key=lambda vote: int(vote.t_height))
        is_fault = low[:4] != high[:4] and (low.t_height == high.t_height or high.s_height < low.s_height)
        signed = [(vote.key_id, vote_hash(chain_id, vote), vote.signature) for vote in (first, second)]
    else:
        is_fault = first.header.slot == second.header.slot and first.header != second.header
        signed = [(s.header.producer_key_id, tagged_hash("header", s.header), s.signature) for s in (first, second)]
    if not is_fault:
        raise Refused("evidence", "the two messages do not contradict each other")
    if any(header.header.chain_id != chain_id for header in evidence.headers):
        raise Refused("headers.header.chain_id", "the evidence belongs to a different chain")
    for key_id, digest, signature in signed:
        if key_id != key_id_of(evidence.public_key) or not is_signature_valid(evidence.public_key, digest, signature):
            raise Refused("evidence", "the message was not signed by the accused key")


def apply_transaction(state: State, tx: CheckedTransaction, height: int, time_ms: int) -> None:
    """Apply a transaction without records to the state; ``time_ms``: of the block. Raises Refused."""
    kind = tx.envelope.kind
    payload = tx.payload
    if kind == AMEND:
        apply_amendment(state, payload, tx.envelope.chain_id, height)
    elif kind == ERASURE:
        check_erasure_times(payload, time_ms)
    elif kind in {AGREEMENT, LETTER, MAILBOX}:
        apply_agreement(state, tx.envelope, payload, time_ms)
    elif kind == STATEMENT:
        apply_statement(state, tx.envelope.member_id, payload, time_ms)
    elif kind == DISPUTE:
        apply_dispute_step(state, tx.envelope, tx.tx_id, payload, time_ms)
    elif kind in {GRANT, ANNOUNCING, POINTS, WARNING}:
        apply_numbers(state, tx.envelope, payload, time_ms)
    elif kind == ANCHOR:
        apply_anchor(state, tx.envelope.member_id, payload)
    else:
        apply_governance(state, tx.envelope, tx.tx_id, payload, height, time_ms)


# -- in a block ----------------------------------------------------------------------------------------------------


class BlockApplier:
    """Applies the transactions of a block to the state, and checks limits and duplicates.

    begin: the state before these transactions. The transactions change this object.
    """

    def __init__(self, begin: State, height: int, time_ms: int, index: DuplicateFinder) -> None:
        drop_old_days(begin, height, time_ms)
        self.state = begin
        self.before = begin.read_only_copy()
        self.height = height
        self.time_ms = time_ms
        self.index = index
        self.allowances = Allowances(self.before, time_ms)
        self.sums = BlockTotals()
        self.count = self.records = self.bytes = self.payloads = 0
        self.letters: list[str] = []
        self.members: dict[tuple[str, bool], list[int]] = {}
        self.counted: dict[int, list[bytes]] = {}
        self.spent: list[Any] = []

    def add(self, tx: CheckedTransaction, void_bitmap: bytes) -> None:
        """Apply the next transaction. Raises Refused if the block may not contain it.

        void_bitmap: which of its records are duplicates, by the block. Refused is also raised if that is wrong.
        """
        self._check_limits(tx)
        has_decided = self.state.protocol.decisions != self.before.protocol.decisions
        if has_decided or (tx.envelope.kind == AMEND and self.count > 1):
            raise Refused("envelope.kind", "a decision must be the only transaction in its block")
        self._check_at_block_time(tx)
        if tx.tx_id in self.index.tx_ids:
            raise Refused("tx_id", "the transaction is already in the chain")
        self.index.tx_ids.add(tx.tx_id)
        if tx.payload is not None:
            apply_transaction(self.state, tx, self.height, self.time_ms)
        flags = [self.index.add(entry) for entry in tx.entries]
        if flags and all(flags):
            raise Refused("tx_id", "all records in the transaction are duplicates")
        counting = [entry for entry, is_void in zip(tx.entries, flags, strict=True) if not is_void]
        self.sums.add(counting)
        self.sums.void += len(flags) - len(counting)
        for entry in counting:
            self.counted.setdefault(entry.setup_ms // MINUTE_MS, []).append(entry.key)
        if tx.payload is not None:
            self.spent.append((tx.tx_id, tx.envelope.expires_ms))
        if make_bitmap(flags) != void_bitmap:
            raise Refused("void_bitmap", "the wrong records are marked as duplicates")

    def write_counts(self) -> None:
        """Write the block's counted records and each member's used allowance to the state."""
        add_counted_records(self.state, self.height, self.time_ms, self.counted, self.spent)
        self.allowances.write_to(self.state)

    def _check_limits(self, tx: CheckedTransaction) -> None:
        """Check that the block may contain one more transaction, by its limits in total and for each member."""
        limits = self.before.parameters
        is_payload = tx.payload is not None
        # Numbers of transactions, records and bytes from one member. Transactions without records have their own.
        sums = self.members.setdefault((tx.envelope.member_id, is_payload), [0, 0, 0])
        self.count += 1
        sums[0] += 1
        sums[1] += len(tx.entries)
        sums[2] += tx.size
        self.payloads += is_payload
        self.records += len(tx.entries)
        self.bytes += tx.size
        is_over = self.records > limits.block_records_max or self.bytes > limits.block_bytes_max
        if is_payload:
            self.letters += [tx.envelope.member_id] * (tx.envelope.kind == LETTER)
            is_over = is_over or self.payloads > 64 or sums[0] > 8 or not messages_fit_in_block(self.letters)
        else:
            is_over = is_over or sums[1] > limits.block_records_max * limits.member_share_milli // 1000
            is_over = is_over or sums[2] > limits.block_bytes_max * limits.member_share_milli // 1000
        if is_over:
            raise Refused("", "exceeds the block's total or per-member limit")
        is_submitted = signing_role_of(tx.envelope.kind) == SUBMIT
        self.allowances.add(tx.envelope.member_id, tx.size, is_records=not is_payload, is_submitted=is_submitted)

    def _check_at_block_time(self, tx: CheckedTransaction) -> None:
        envelope = tx.envelope
        limits = self.before.parameters
        time_ms = self.time_ms
        latest = time_ms + 2 * limits.slot_ms
        if not self.before.is_active(envelope.key_id, envelope.member_id, signing_role_of(envelope.kind)):
            raise Refused("envelope.key_id", "the key is not an active key of the member, or lacks the required role")
        if tx.size > limits.block_bytes_max * limits.member_share_milli // 1000:
            raise Refused("items", "the transaction exceeds the per-member block size limit")
        if envelope.expires_ms <= time_ms:
            raise Refused("envelope.expires_ms", "expired")
        if envelope.created_ms > latest:
            raise Refused("envelope.created_ms", "the transaction's creation time is in the future")
        ends = [entry.end_ms for entry in tx.entries]
        if ends and min(ends) < time_ms - limits.record_window_ms:
            raise Refused("end_ms", "a record is too old")
        if ends and max(ends) > latest:
            raise Refused("end_ms", "a record ends in the future")
        if any(entry.setup_ms // MINUTE_MS < earliest_setup_minute(self.before) for entry in tx.entries):
            raise Refused("setup_ms", "a call was set up before the retention cutoff")


ERASURE = 9
"""The kind of transactions that report erasures."""
DAY_MS = 86_400_000


def check_erasures(payload: Any) -> None:
    """Check a member's report on the private fields that it has erased, as far as possible without the chain's state.

    Raises Refused.
    """
    for index, erased in enumerate(payload.erased):
        place = f"erased[{index}]"
        if erased.last_month < erased.first_month:
            raise Refused(f"{place}.last_month", "the end is before the start")
        by_request = erased.rule == "request"
        if by_request and not erased.first_month.endswith("-01"):
            raise Refused(f"{place}.first_month", "must be the first month of a year")
        if by_request and not erased.last_month.endswith("-12"):
            raise Refused(f"{place}.last_month", "must be the last month of a year")
        digits = str(erased.records)
        digits_kept = 1 if by_request else 2
        if len(digits) < 3 or digits[digits_kept:].strip("0") or (by_request and digits[0] != "1"):
            raise Refused(f"{place}.records", "must be rounded")
        if erased.day_ms % DAY_MS:
            raise Refused(f"{place}.day_ms", "must be the start of a day")


def check_erasure_times(payload: Any, time_ms: int) -> None:
    """Check that a member's report on erased private fields names no day after its block's time. Raises Refused."""
    for index, erased in enumerate(payload.erased):
        if erased.day_ms > time_ms:
            raise Refused(f"erased[{index}].day_ms", "must not be after the block's time")
