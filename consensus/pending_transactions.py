"""Puts pending transactions into new blocks, and drops those that no block can contain.

Source: docs/spec/consensus.md, "Pending transactions".
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import suppress
from itertools import islice
from typing import Final, Protocol

from consensus.engine_output import EngineOutput, TransactionDropped
from consensus.transaction_pool import TransactionPool, signer_of
from ledger.codec import decode_noncanonical
from ledger.errors import EncodingError, InvalidTransaction, LedgerError, StoreDamaged, UnusableTransaction
from ledger.state.allowance import BlockUsage
from ledger.state.block_eligibility import check_for_block
from ledger.state.decision import Decision, SignedDecision
from ledger.state.duplicates import has_only_duplicates
from ledger.state.record_index import RecordIndex, RecordsOnBranch
from ledger.state.state import State
from ledger.state.transition import BodyBuilder, NoRoomInBlock
from ledger.state.validation import CheckedTransaction
from ledger.storage.store import KeySpace, Store, space_range
from ledger.transaction import Kind, Transaction

PENDING: Final = KeySpace.PENDING.value
"""First byte of the keys of pending transactions."""
NEVER: Final = 1 << 63
"""Later than any transaction expires."""
PAYLOAD_FAILURES_MAX = 32
"""After so many failures to add a member's transactions without records to a block, no more of them are tried.

Each try costs up to a millisecond. Those signed by a submit key are counted separately, as in the pool."""
RECHECKED_RECORDS_MAX = 20_000
"""Most records to check again in one slot after the rules changed: this takes about 0.2 s. The others wait for the next
slot."""
REVIEW_AFTER_SLOTS = 4
"""A transaction is reviewed once it has been pending for this many slots. Most are final by then, and cost nothing."""
REVIEWED_TRANSACTIONS_MAX = 5_000
REVIEWED_RECORDS_MAX = 100_000
"""Most transactions and records to review in one slot: about 50 ms. The others are first in the next slot."""


type SpreadCheck = Callable[[bytes, int], bool]
"""Returns whether a transaction, given by its id and size, has reached enough producers to be sealed."""


class TransactionChecks(Protocol):
    """Checks encoded transactions from the store; see ``consensus.known_chain.KnownChain``."""

    def check_transaction(self, raw: bytes, state: State | None = None) -> CheckedTransaction:
        """Check a transaction by the rules of ``state``; None: by the present rules."""

    def check_block_transaction(self, raw: bytes) -> CheckedTransaction:
        """Check a transaction that a received block contains, by the present rules or those that all chains have."""


class PendingTransactions:
    """Keeps the pool of pending transactions up to date, and puts transactions from it into new blocks.

    After a change of the rules, pending transactions are checked again. Transactions that no block can contain any more
    are dropped.

    Attributes:
        pool: the transactions themselves.
        new_spread_check: returns the check for the transactions of one block. By default, all may be sealed.
    """

    def __init__(self, store: Store, index: RecordIndex, checks: TransactionChecks, output: EngineOutput) -> None:
        self.pool = TransactionPool()
        self.new_spread_check: Callable[[], SpreadCheck] = lambda: _is_always_spread
        self._store = store
        self._index = index
        self._checks = checks
        self._output = output
        self._next_expiry_ms = NEVER
        """No pending transaction expires before this time."""
        self._refused: set[bytes] = set()
        """Transactions that the rules on the best branch refuse."""
        self._arrived: list[bytes] = []
        """Transactions that arrived since the last review."""
        self._recent: deque[tuple[int, list[bytes]]] = deque()
        """Transactions that are too new to be reviewed, by slot, with the time of the review after their arrival."""
        self._overdue: dict[bytes, int] = {}
        """All older transactions in the order of their next review, each with the time since which it waits."""
        self._blocked: set[bytes] = set()
        """Overdue transactions that do not wait for the producers, because no block could contain them now."""

    def __contains__(self, tx_id: bytes) -> bool:
        # The body of a final transaction may have been archived and dropped: nobody needs to send it again.
        return tx_id in self.pool or self._store.has_body(tx_id) or self._index.height_of(tx_id) is not None

    def add(self, tx: CheckedTransaction) -> None:
        """Add a transaction, unless it is final already."""
        if self._index.height_of(tx.tx_id) is None and tx.tx_id not in self.pool:
            self.pool.add(tx)
            self._arrived.append(tx.tx_id)
            self._next_expiry_ms = min(self._next_expiry_ms, tx.envelope.expires_ms)

    def restore(self) -> None:
        """Add the pending transactions of the store, except for those that no longer fit the chain."""
        for key, _ in self._store.scan(*space_range(KeySpace.PENDING)):
            raw = self._store.body(key[1:])
            if raw is not None:
                with suppress(UnusableTransaction):
                    self.add(self._checks.check_block_transaction(raw))

    def transaction(self, tx_id: bytes, state: State) -> CheckedTransaction:
        """Return a transaction from the pool or, after a restart or on another branch, from disk.

        state: determines the rules. Raises InvalidTransaction or EncodingError if the transaction breaks them, and
        UnusableTransaction if it is final already.
        """
        tx = self.pool.get(tx_id)
        if tx is not None and tx.is_checked_for(state):
            return tx
        raw = self._store.body(tx_id)
        if raw is None and self._index.height_of(tx_id) is not None:
            raise UnusableTransaction("the transaction is already in the chain", where="tx_id", actual=tx_id)
        if raw is None:
            raise LedgerError("some of the block's transactions are missing", where="body", actual=tx_id)
        checked = self._checks.check_transaction(raw, state)
        if tx is None:
            self.add(checked)
        return checked

    def read_items(self, tx_id: bytes) -> list[bytes]:
        """Return the encoded records of a stored transaction. Raises StoreDamaged if it is missing."""
        raw = self._store.body(tx_id)
        if raw is None:
            raise StoreDamaged("the transaction is missing from the store", where=f"transaction {tx_id.hex()}")
        return decode_noncanonical(raw, Transaction).items

    def fill_body(self, builder: BodyBuilder, may_put_into_force: Callable[[Decision], bool] = lambda _: False) -> None:
        """Add pending transactions to the body of the next block, as many as fit.

        Emergency calls come first, then the oldest.

        may_put_into_force: tells whether a decision may take effect; if one may, the block holds nothing else.
        """
        if self._add_decision(builder, may_put_into_force):
            return
        failed: Counter[tuple[str, bool]] = Counter()
        candidates = self._transactions_valid_for(builder.state, builder.seen.unfinal_transactions())
        for tx, error in builder.add_all(
            candidates, lambda tx: tx.payload is None or failed[signer_of(tx)] < PAYLOAD_FAILURES_MAX
        ):
            # Failures of a revoked key are not counted, so that a thief of the key cannot use up the member's tries.
            if tx.payload is not None and not isinstance(error, NoRoomInBlock) and error.where != "envelope.key_id":
                failed[signer_of(tx)] += 1

    def _add_decision(self, builder: BodyBuilder, may_put_into_force: Callable[[Decision], bool]) -> bool:
        """Add a decision that can take effect to the body; return whether there was one."""
        for tx in self.pool.decision_transactions:
            assert isinstance(tx.payload, SignedDecision)
            if may_put_into_force(tx.payload.decision):
                with suppress(UnusableTransaction, InvalidTransaction, EncodingError):
                    builder.add(self.transaction(tx.tx_id, builder.state))
                    return True
        return False

    def _transactions_valid_for(self, state: State, unfinal: set[bytes]) -> Iterator[CheckedTransaction]:
        """Yield the transactions that may be put into the next block, in the order for blocks.

        They follow the rules of ``state``; after a change of rules, some are checked again. Those in ``unfinal`` are
        left out: they are in earlier blocks already. So are ordinary records that too few producers have yet.
        """
        left = RECHECKED_RECORDS_MAX
        is_spread = self.new_spread_check()
        for tx in self.pool.in_block_order(unfinal | self._refused):
            if tx.envelope.kind is Kind.AMEND:
                continue
            is_ordinary = tx.payload is None and not tx.is_urgent
            if is_ordinary and not is_spread(tx.tx_id, tx.size):
                continue
            if tx.is_checked_for(state):
                yield tx
            elif left > 0:
                left -= max(tx.record_count, 1)
                if (checked := self._check_again(tx, state)) is not None:
                    yield checked

    def _check_again(self, tx: CheckedTransaction, state: State) -> CheckedTransaction | None:
        """Check a transaction by the changed rules of ``state``; None if they refuse it or its body is missing."""
        raw = None if tx.tx_id in self._refused else self._store.body(tx.tx_id)
        if raw is None:
            return None
        try:
            checked = self._checks.check_transaction(raw, state)
        except UnusableTransaction, InvalidTransaction, EncodingError:
            self._refused.add(tx.tx_id)
            return None
        self.pool.replace(checked)
        return checked

    # -- review ------------------------------------------------------------------------------------------------------

    @property
    def waiting_since_ms(self) -> int | None:
        """Return since when the producers have left a transaction pending that could be final; None if there is none.

        A transaction counts once it is overdue, see REVIEW_AFTER_SLOTS.
        """
        return min((at_ms for tx_id, at_ms in self._overdue.items() if tx_id not in self._blocked), default=None)

    def review(self, state: State, unfinal: AbstractSet[bytes], *, now_ms: int, are_rules_final: bool) -> None:
        """Drop overdue transactions that no block can ever contain, and note which of the others one could contain now.

        Every node calls this once in each slot, whether it seals blocks or not.

        state: after the latest block of the best branch. unfinal: the transactions in that branch's unfinal blocks.
        are_rules_final: whether the rules of ``state`` are certain to be those of the next block.
        """
        self._note_overdue(now_ms)
        final = RecordsOnBranch(self._index, [])
        usage = BlockUsage(state, now_ms)
        left = REVIEWED_RECORDS_MAX
        for tx_id in list(islice(self._overdue, REVIEWED_TRANSACTIONS_MAX)):
            if left <= 0:
                break
            tx = self.pool.get(tx_id)
            assert tx is not None
            since_ms = self._overdue.pop(tx_id)
            self._overdue[tx_id] = now_ms if tx_id in self._blocked else since_ms
            self._blocked.discard(tx_id)
            if tx_id in unfinal:
                continue
            left -= tx.record_count
            if not tx.is_checked_for(state) and tx.envelope.kind is not Kind.AMEND:
                left -= tx.record_count * (REVIEWED_RECORDS_MAX // RECHECKED_RECORDS_MAX)
                tx = self._check_again(tx, state) or tx
            if has_only_duplicates(tx, final, self.read_items):
                self._drop(tx_id, "void")
            elif are_rules_final and tx_id in self._refused:
                self._drop(tx_id, "refused")
            elif not _could_be_sealed(tx, state, usage, now_ms):
                self._blocked.add(tx_id)

    def _note_overdue(self, now_ms: int) -> None:
        """Begin a new slot: mark the transactions that arrived REVIEW_AFTER_SLOTS ago and are still pending."""
        self._recent.append((now_ms, self._arrived))
        self._arrived = []
        if len(self._recent) >= REVIEW_AFTER_SLOTS:
            since_ms, tx_ids = self._recent.popleft()
            for tx_id in filter(self.pool.__contains__, tx_ids):
                self._overdue.setdefault(tx_id, since_ms)

    def forget_refusals(self) -> None:
        """Forget which transactions the rules refuse, because the best branch now has other rules."""
        self._refused.clear()

    # -- removal -----------------------------------------------------------------------------------------------------

    def remove_final(self, tx_ids: Iterable[bytes]) -> None:
        """Remove transactions that became final."""
        for tx_id in tx_ids:
            self.pool.remove(tx_id)
            self._forget(tx_id)

    def drop_expired(self, now_ms: int, is_included: Callable[[bytes], bool]) -> None:
        """Drop transactions that have expired, except for those in a block that is not final yet."""
        if now_ms < self._next_expiry_ms:
            return
        for tx_id in [tx.tx_id for tx in self.pool if tx.envelope.expires_ms <= now_ms]:
            if not is_included(tx_id):
                self._drop(tx_id, "expired")
        self._next_expiry_ms = min((tx.envelope.expires_ms for tx in self.pool), default=NEVER)

    def _drop(self, tx_id: bytes, reason: str) -> None:
        self.pool.drop(tx_id)
        self._forget(tx_id)
        self._output.report(TransactionDropped(tx_id, reason))

    def _forget(self, tx_id: bytes) -> None:
        self._refused.discard(tx_id)
        if self._overdue.pop(tx_id, None) is not None:
            self._blocked.discard(tx_id)
        self._output.put(PENDING + tx_id, None)


def _is_always_spread(_tx_id: bytes, _size: int) -> bool:
    return True


def _could_be_sealed(tx: CheckedTransaction, state: State, usage: BlockUsage, now_ms: int) -> bool:
    """Return whether a transaction has records, and a block after ``state`` could contain it now.

    A transaction without records may wait for something else, such as a decision for its epoch.
    """
    try:
        check_for_block(tx, state, now_ms)
    except UnusableTransaction:
        return False
    return tx.payload is None and usage.fits(tx.envelope, tx.size)
