"""Applies the transactions of a block to the state and the record index, and derives the header that results.

A producer and the nodes that validate its block build the body with the same code, ``BodyBuilder.add_all``: what the
producer leaves out is exactly what a validator rejects. Validation then compares the result with the header, field by
field, and names the first difference.

Source: docs/spec/protocol.md, "Applying a block".
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from ledger import merkle
from ledger.block import (
    BLOCK_TRANSACTIONS_MAX,
    Block,
    BlockId,
    BodyItem,
    Certificate,
    Header,
    Height,
    Slot,
    Totals,
    block_id_of,
    body_root,
    certificate_hash,
    genesis_block_id,
    sum_totals,
    void_bitmap,
)
from ledger.codec import encode
from ledger.errors import InvalidBlock, UnusableTransaction
from ledger.genesis import Genesis, Parameters, chain_id_of
from ledger.state.agreements import LETTER_PREFIX, LETTERS_PER_BLOCK_MAX, LETTERS_PER_MEMBER_MAX, EncryptedMessage
from ledger.state.allowance import BlockUsage
from ledger.state.block_eligibility import BlockTransactionChecker, member_limits_in_block
from ledger.state.daily_record_digests import UsedTransaction, add_counted_records, drop_old_days
from ledger.state.disputes import STEP_PREFIX, DisputeStep, make_step_row
from ledger.state.duplicates import ReadItems, judge_records
from ledger.state.erasures import ERASURE_PREFIX, ErasureNotes, ErasureRow
from ledger.state.governance_payloads import TransactionContext
from ledger.state.protocol_versions import apply_non_record_payload
from ledger.state.record_index import Overlay, RecordsOnBranch
from ledger.state.state import State
from ledger.state.validation import CheckedTransaction
from ledger.state_entries import PAYLOADS_PER_BLOCK_MAX
from ledger.transaction import Envelope, Kind

PAYLOADS_PER_MEMBER_MAX = 8
"""Transactions without records of one member in one block, so that nobody can keep the others from governing."""

TX_BATCH_SIZE: Final = 256
"""Transactions that are added to a block in one step."""
BATCHED_TX_RECORDS_MAX: Final = 16
"""Larger transactions are added one by one: joining their record keys first would take longer."""


class NoRoomInBlock(UnusableTransaction):
    """A transaction exceeds the limits of a block, its member's share of them, or the member's daily allowance."""


@dataclass(frozen=True, slots=True)
class ChainState:
    """The chain after one block, without the record index.

    Attributes:
        history: a Merkle tree over the ids of all blocks up to and including this one.
    """

    chain_id: bytes
    height: Height
    slot: Slot
    block_id: BlockId
    state: State
    history: merkle.Frontier


def genesis_chain(genesis: Genesis, state: State) -> ChainState:
    """Return the chain at height 0; ``state``: of genesis, with the first producers."""
    chain_id = chain_id_of(genesis)
    block_id = genesis_block_id(chain_id)
    history = merkle.Frontier().append(merkle.leaf_hash(block_id))
    return ChainState(chain_id, Height(0), Slot(-1), block_id, state, history)


def block_time_ms(genesis: Genesis, slot: int) -> int:
    """Return the time of the block in a slot, which is when the slot begins. A chain has no other clock."""
    return genesis.genesis_time_ms + slot * genesis.parameters.slot_ms


def check_payload(tx: CheckedTransaction, chain: ChainState, time_ms: int) -> None:
    """Raise UnusableTransaction if a governance transaction is not valid in a block at ``time_ms`` on ``chain``.

    Nodes check this on arrival, so that the sender learns of an error at once. The result may change if other pending
    transactions get into a block first.
    """
    if tx.payload is not None:
        _after_payload(chain.state, tx, chain.height + 1, time_ms)


def _after_payload(state: State, tx: CheckedTransaction, height: int, time_ms: int) -> State:
    assert tx.payload is not None
    envelope = tx.envelope
    return apply_non_record_payload(
        state,
        envelope.kind,
        tx.payload,
        TransactionContext(envelope.member_id, tx.tx_id, height, time_ms, envelope.chain_id),
    )


def list_payload(overlay: Overlay, tx_id: bytes, member_id: str, payload: object, time_ms: int) -> None:
    """Add the row by which nodes list an erasure report, a message or a step of a dispute. Others need none."""
    if isinstance(payload, ErasureNotes):
        overlay.found_by[ERASURE_PREFIX, tx_id] = encode(ErasureRow(member_id, time_ms, payload.erased))
    elif isinstance(payload, EncryptedMessage):
        overlay.found_by[LETTER_PREFIX, tx_id] = encode((member_id, payload.member_id))
    elif isinstance(payload, DisputeStep):
        overlay.found_by[STEP_PREFIX, tx_id] = encode(make_step_row(member_id, payload, tx_id, time_ms))


class BodyBuilder:
    """Builds the body of one block, one transaction after the other, and computes the state that results.

    begin: the state before the block's transactions. seen: the records that the branch already has, to find duplicates;
    the records of this block are added to it.

    Attributes:
        state: the state with the changes by transactions without records that were added so far.
    """

    def __init__(self, begin: State, height: int, time_ms: int, seen: RecordsOnBranch, read_items: ReadItems) -> None:
        self.state = self._begin = drop_old_days(begin, height, time_ms)
        self._height = height
        self._time_ms = time_ms
        self._read_items = read_items
        self.seen = seen
        self.body: list[BodyItem] = []
        self._totals: list[Totals] = []
        self._spent: list[UsedTransaction] = []
        self._end: State | None = None
        self._room = _BlockCapacity(begin.parameters)
        self._usage = BlockUsage(self._begin, time_ms)
        self._context = BlockTransactionChecker(self._begin, time_ms)
        self._has_payloads = False

    @property
    def has_decision(self) -> bool:
        """Return whether a decision takes effect in this block, which can then have no other transaction."""
        return self.state.protocol.decisions != self._begin.protocol.decisions

    def fits(self, tx: CheckedTransaction) -> bool:
        """Return whether a transaction fits into the block, its member's share of it, and the daily allowance."""
        return self._room.fits(tx) and self._usage.fits(tx.envelope, tx.size)

    def add_all(
        self, txs: Iterable[CheckedTransaction], should_try: Callable[[CheckedTransaction], bool] = lambda _: True
    ) -> Iterator[tuple[CheckedTransaction, UnusableTransaction]]:
        """Add transactions in order, and yield each one that may not be in this block, with the reason.

        should_try: called before a transaction is added on its own; if it returns False, the transaction is skipped.
        """
        remaining = iter(txs)
        while batch := list(islice(remaining, TX_BATCH_SIZE)):
            if self.add_small_transactions(batch):
                continue
            for tx in filter(should_try, batch):
                try:
                    self.add(tx)
                except UnusableTransaction as error:
                    yield tx, error

    def add(self, tx: CheckedTransaction) -> None:
        """Add a transaction. Raises UnusableTransaction if it may not be in this block; nothing is changed then."""
        # [IGNORE] The block stays within the chain's limits, and the member within its daily allowance
        if not self.fits(tx):
            raise NoRoomInBlock(
                "the transaction exceeds the block limit, the member's share of a block, or the member's "
                "daily allowance"
            )
        # [IGNORE] A decision is the only transaction in its block
        if self.body and ((self._has_payloads and self.has_decision) or tx.envelope.kind is Kind.AMEND):
            raise UnusableTransaction("a decision must be the only transaction in its block", where="envelope.kind")
        self._context.check(tx)
        # [IGNORE] The transaction is not on this branch yet
        if self.seen.has_transaction(tx.tx_id):
            raise UnusableTransaction("the transaction is already in the chain", where="tx_id", actual=tx.tx_id)
        if tx.payload is not None:
            self._apply_payload(tx)
        void, counted, totals = judge_records(tx, self.seen, self._read_items)
        # [IGNORE] At least one of the transaction's records is not a duplicate
        if void and not totals.records:
            raise UnusableTransaction("all records in the transaction are duplicates", where="tx_id", actual=tx.tx_id)
        for minute, keys in counted:
            self.seen.overlay.add(minute, keys)
        self.seen.overlay.tx_ids.add(tx.tx_id)
        self.body.append(BodyItem(tx.tx_id, void_bitmap(void, tx.envelope.item_count)))
        self._totals.append(totals)
        self._room.take(tx)
        self._usage.add(tx.envelope, tx.size)
        self._end = None

    def add_small_transactions(self, txs: Sequence[CheckedTransaction]) -> bool:
        """Add small transactions of records in one step, if each fits and no record may be a duplicate.

        Returns True if all of them were added. Else it returns False and adds none: the caller then has to try each one
        with ``add``.
        """
        records = Counter[str]()
        sizes = Counter[str]()
        envelopes = dict[str, Envelope]()
        for tx in txs:
            envelope = tx.envelope
            if tx.payload is not None or tx.has_repeats or envelope.item_count > BATCHED_TX_RECORDS_MAX:
                return False
            envelopes[envelope.member_id] = envelope
            records[envelope.member_id] += envelope.item_count
            sizes[envelope.member_id] += tx.size
        # This fast check comes first: a producer tries all pending transactions, even once its block is full.
        if not self._room.has_room_for(len(txs), records, sizes):
            return False
        keys = _RecordKeysToCheck()
        for tx in txs:
            try:
                self._context.check(tx)
            except UnusableTransaction:
                return False
            keys.add(tx)
        tx_ids = {tx.tx_id for tx in txs}
        if (
            (self._has_payloads and self.has_decision)
            or len(tx_ids) < len(txs)
            or not all(self._usage.fits(envelope, sizes[member_id]) for member_id, envelope in envelopes.items())
            or self.seen.has_any_transaction(tx_ids)
            or not keys.are_new(records.total(), self.seen)
        ):
            return False
        for minute, some in keys.by_minute.items():
            self.seen.overlay.add(minute, some)
        self.seen.overlay.tx_ids |= tx_ids
        self.body += [BodyItem(tx.tx_id, b"") for tx in txs]
        self._totals += [tx.totals for tx in txs]
        self._room.take_records(len(txs), records, sizes)
        for member_id, envelope in envelopes.items():
            self._usage.add(envelope, sizes[member_id])
        self._end = None
        return True

    def _apply_payload(self, tx: CheckedTransaction) -> None:
        """Apply a transaction without records to the state, and add the row by which nodes find it later."""
        self.state = _after_payload(self.state, tx, self._height, self._time_ms)
        self._has_payloads = True
        self._spent.append((tx.tx_id, tx.envelope.expires_ms))
        list_payload(self.seen.overlay, tx.tx_id, tx.envelope.member_id, tx.payload, self._time_ms)

    def state_after(self) -> State:
        """Return the state after the block: ``state``, with digests of its records and the bytes that members used."""
        if self._end is None:
            state = add_counted_records(self.state, self._height, self._time_ms, self.seen.overlay, self._spent)
            self._end = self._usage.add_to_state(state)
        return self._end

    def totals(self) -> Totals:
        """Return the totals of the records in the body."""
        return sum_totals(self._totals)


class _BlockCapacity:
    """The space that is left in a block, in total and for each member."""

    def __init__(self, parameters: Parameters) -> None:
        self._records_max = parameters.block_records_max
        self._bytes_max = parameters.block_bytes_max
        self._member_records_max, self._member_bytes_max = member_limits_in_block(parameters)
        self._transactions = self._records = self._bytes = self._payloads = 0
        self._members: dict[str, tuple[int, int]] = {}
        self._member_payloads: dict[str, int] = {}
        self._letters: Counter[str] = Counter()

    def fits(self, tx: CheckedTransaction) -> bool:
        """Return whether a transaction still fits into the block, and into its member's share of the block."""
        member_id = tx.envelope.member_id
        if tx.envelope.kind is Kind.LETTER and (
            self._letters.total() >= LETTERS_PER_BLOCK_MAX or self._letters[member_id] >= LETTERS_PER_MEMBER_MAX
        ):
            return False
        if tx.payload is not None:
            return (
                self._payloads < PAYLOADS_PER_BLOCK_MAX
                and self._member_payloads.get(member_id, 0) < PAYLOADS_PER_MEMBER_MAX
                and self._transactions < BLOCK_TRANSACTIONS_MAX
                and self._bytes + tx.size <= self._bytes_max
            )
        records, size = self._members.get(member_id, (0, 0))
        count = tx.envelope.item_count
        return (
            self._transactions < BLOCK_TRANSACTIONS_MAX
            and self._records + count <= self._records_max
            and self._bytes + tx.size <= self._bytes_max
            and records + count <= self._member_records_max
            and size + tx.size <= self._member_bytes_max
        )

    def has_room_for(self, transactions: int, records: Counter[str], sizes: Counter[str]) -> bool:
        """Return whether several more transactions with records fit into the block.

        transactions: their number. records, sizes: number of records and bytes for each member.
        """
        return (
            self._transactions + transactions <= BLOCK_TRANSACTIONS_MAX
            and self._records + records.total() <= self._records_max
            and self._bytes + sizes.total() <= self._bytes_max
            and all(
                before[0] + records[member_id] <= self._member_records_max
                and before[1] + sizes[member_id] <= self._member_bytes_max
                for member_id in records
                for before in (self._members.get(member_id, (0, 0)),)
            )
        )

    def take_records(self, transactions: int, records: Counter[str], sizes: Counter[str]) -> None:
        """Subtract several transactions with records from the space that is left; arguments as in ``has_room_for``."""
        self._transactions += transactions
        self._records += records.total()
        self._bytes += sizes.total()
        for member_id in records:
            before = self._members.get(member_id, (0, 0))
            self._members[member_id] = (before[0] + records[member_id], before[1] + sizes[member_id])

    def take(self, tx: CheckedTransaction) -> None:
        """Subtract a transaction from the space that is left."""
        member_id = tx.envelope.member_id
        self._transactions += 1
        self._bytes += tx.size
        if tx.payload is not None:
            self._payloads += 1
            self._member_payloads[member_id] = self._member_payloads.get(member_id, 0) + 1
            self._letters[member_id] += tx.envelope.kind is Kind.LETTER
            return
        records, size = self._members.get(member_id, (0, 0))
        count = tx.envelope.item_count
        self._members[member_id] = (records + count, size + tx.size)
        self._records += count


class _RecordKeysToCheck:
    """The record keys of several transactions by setup minute, to look for duplicates in one step."""

    def __init__(self) -> None:
        self.by_minute: defaultdict[int, set[bytes]] = defaultdict(set)
        self._near: defaultdict[int, set[bytes]] = defaultdict(set)
        """Keys of calls close to the edge of a minute, by the neighbouring minute, which may have the same call."""

    def add(self, tx: CheckedTransaction) -> None:
        """Add the keys of a transaction."""
        for group in tx.minutes:
            self.by_minute[group.minute] |= group.keys
            if group.near_previous:
                self._near[group.minute - 1] |= group.near_previous
            if group.near_next:
                self._near[group.minute + 1] |= group.near_next

    def are_new(self, count: int, seen: RecordsOnBranch) -> bool:
        """Return whether all keys that were added are new: none was added twice, and none is in ``seen``.

        count: how many keys were added.
        """
        return (
            sum(map(len, self.by_minute.values())) == count
            and not any(seen.find(minute, keys) for minute, keys in self.by_minute.items())
            and not any(
                seen.find(minute, keys) or not keys.isdisjoint(self.by_minute.get(minute, ()))
                for minute, keys in self._near.items()
            )
        )


def make_header(
    parent: ChainState,
    slot: int,
    producer_key_id: bytes,
    builder: BodyBuilder,
    certificate: Certificate | None,
) -> Header:
    """Return the header of a new block on ``parent`` with the body of ``builder``."""
    return Header(
        version=builder.state_after().protocol.version,
        chain_id=parent.chain_id,
        height=parent.height + 1,
        slot=slot,
        parent_id=parent.block_id,
        producer_key_id=producer_key_id,
        rule_set=parent.state.rule_set,
        tx_count=len(builder.body),
        tx_root=body_root(builder.body),
        totals=builder.totals(),
        state_root=builder.state_after().tree.root,
        history_root=parent.history.root(),
        qc_hash=certificate_hash(certificate),
    )


def chain_after(parent: ChainState, header: Header, state: State) -> ChainState:
    """Return the chain after a block with ``header`` on ``parent``; ``state``: that after the block."""
    block_id = block_id_of(header)
    return ChainState(
        parent.chain_id,
        Height(header.height),
        Slot(header.slot),
        block_id,
        state,
        parent.history.append(merkle.leaf_hash(block_id)),
    )


def apply_block(
    parent: ChainState,
    begin: State,
    block: Block,
    transactions: Sequence[CheckedTransaction],
    time_ms: int,
    seen: RecordsOnBranch,
    read_items: ReadItems,
) -> ChainState:
    """Validate the contents of a block, and return the chain after it.

    begin: the state before the block's transactions, with the producers and the voting set of its slot.
    transactions: the transactions that the block's body names, in the same order. seen: the records that the branch
    already has; the records of this block are added to it.
    Raises InvalidBlock naming the first field of the header that differs. Consensus checks producer, signature and
    certificate.
    """
    builder = BodyBuilder(begin, parent.height + 1, time_ms, seen, read_items)
    _, refusal = next(builder.add_all(transactions), (None, None))
    # [REJECT] The block marks exactly the duplicate records as void
    if builder.body != block.body:
        for index, (expected, actual) in enumerate(zip(builder.body, block.body, strict=refusal is None)):
            if expected != actual:
                raise InvalidBlock(
                    "the wrong records are marked as duplicates",
                    where=f"body[{index}].void_bitmap",
                    expected=expected.void_bitmap.hex() or "none",
                    actual=actual.void_bitmap.hex() or "none",
                )
    # [REJECT] Every transaction is allowed in this block
    if refusal is not None:
        where = f"body[{len(builder.body)}]" + ("" if isinstance(refusal, NoRoomInBlock) else f".{refusal.where}")
        raise InvalidBlock.from_error(refusal, where=where)
    header = block.sealed.header
    check_header_fields(
        header, make_header(parent, header.slot, header.producer_key_id, builder, block.sealed.certificate)
    )
    return chain_after(parent, header, builder.state_after())


def check_header_fields(actual: Header, expected: Header) -> None:
    """Raise InvalidBlock naming the first field of a header that differs from the expected one."""
    for name in Header.__struct_fields__:
        found = getattr(actual, name)
        right = getattr(expected, name)
        if found != right and name == "totals":
            for part in Totals.__struct_fields__:
                _check_equal(f"totals.{part}", getattr(found, part), getattr(right, part))
        _check_equal(name, found, right)


def _check_equal(name: str, actual: object, expected: object) -> None:
    # [REJECT] Each field of the header has the value that follows from the block's contents
    if actual != expected:
        raise InvalidBlock(
            "the header does not match the block's contents", where=name, expected=expected, actual=actual
        )
