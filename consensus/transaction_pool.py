"""Holds pending transactions, which are checked and on disk but not final, and limits each member's share of them.

Source: docs/spec/protocol.md, "Transaction".
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final

from ledger.genesis import Role
from ledger.state.decision import Decision, SignedDecision
from ledger.state.protocol_versions import role_of
from ledger.state.validation import CheckedTransaction
from ledger.transaction import Kind

POOL_RECORDS_MAX = 1_000_000
"""Most pending records; the key of each takes about 100 bytes of memory."""
POOL_TRANSACTIONS_MAX = 200_000
"""Most pending transactions: more than fit into three of the largest blocks. Each takes about 2 kB of memory, without
its record keys."""
POOL_MEMBER_SHARE = 2
"""One member may fill 1/POOL_MEMBER_SHARE of the pool, so that it cannot keep the records of others out."""
POOL_MEMBER_PAYLOADS_MAX = 256
"""Most pending transactions without records of one member: some may never be valid, and wait until they expire.

Those signed by a submit key are counted separately: whoever steals one cannot keep its member from governing."""
POOL_MEMBER_URGENT_MAX = 256
"""Most pending transactions of one member that have priority: 8,000 emergency calls. Further ones have none."""


def signer_of(tx: CheckedTransaction) -> tuple[str, bool]:
    """Return the id of the member that signed a transaction, and whether it signed with a submit key."""
    return tx.envelope.member_id, role_of(tx.envelope.kind) is Role.SUBMIT


@dataclass(slots=True)
class _MemberShare:
    """Number and size of one member's transactions in the pool.

    Attributes:
        urgent: number of transactions with priority.
        record_bytes, other_bytes: size of the transactions with records, and of all others.
    """

    transactions: int = 0
    records: int = 0
    urgent: int = 0
    record_bytes: int = 0
    other_bytes: int = 0


_NO_SHARE: Final = _MemberShare()
"""The share of every member without transactions in the pool. Such members get none of their own: anybody may name
members that do not exist."""


class TransactionPool:
    """Pending transactions in order of arrival; each member may fill only a share of the pool.

    Attributes:
        records: total number of records in the transactions.
    """

    def __init__(self) -> None:
        self.records = 0
        self._transactions: dict[bytes, CheckedTransaction] = {}
        self._decision_transactions: dict[bytes, CheckedTransaction] = {}
        self._urgent: dict[bytes, CheckedTransaction] = {}
        self._shares: defaultdict[str, _MemberShare] = defaultdict(_MemberShare)
        self._member_payloads: Counter[tuple[str, bool]] = Counter()
        """Number of transactions without records, by member and whether a submit key signed them."""
        self._dropped_bytes: Counter[tuple[str, bool]] = Counter()
        """Size of dropped transactions, by member and whether they contain records."""

    def __contains__(self, tx_id: bytes) -> bool:
        return tx_id in self._transactions

    def __len__(self) -> int:
        return len(self._transactions)

    def __iter__(self) -> Iterator[CheckedTransaction]:
        return iter(self._transactions.values())

    @property
    def is_full(self) -> bool:
        """Return whether the pool is full; it then accepts only transactions that a block contains."""
        return self.records >= POOL_RECORDS_MAX or len(self._transactions) >= POOL_TRANSACTIONS_MAX

    @property
    def is_crowded(self) -> bool:
        """Return whether the pool is so full that one member may have used up its share, 1/POOL_MEMBER_SHARE of it."""
        return (
            len(self._transactions) * POOL_MEMBER_SHARE >= POOL_TRANSACTIONS_MAX
            or self.records * POOL_MEMBER_SHARE >= POOL_RECORDS_MAX
        )

    def has_room_for_records_of(self, member_id: str) -> bool:
        """Tell whether a member's share has room for more records."""
        share = self._shares.get(member_id, _NO_SHARE)
        return (
            share.transactions * POOL_MEMBER_SHARE < POOL_TRANSACTIONS_MAX
            and share.records * POOL_MEMBER_SHARE < POOL_RECORDS_MAX
        )

    def has_room_for(self, tx: CheckedTransaction) -> bool:
        """Return whether the pool accepts ``tx``: it has priority, or its member's share has room."""
        if self._has_priority(tx):
            return True
        if tx.payload is not None:
            return self._member_payloads[signer_of(tx)] < POOL_MEMBER_PAYLOADS_MAX
        return self.has_room_for_records_of(tx.envelope.member_id)

    def bytes_of(self, member_id: str, *, is_records: bool) -> int:
        """Return the size of a member's transactions that are pending, or were dropped but are still on disk.

        is_records: whether to count the transactions with records, or those without.
        """
        share = self._shares.get(member_id, _NO_SHARE)
        return (share.record_bytes if is_records else share.other_bytes) + self._dropped_bytes[member_id, is_records]

    def stop_counting_dropped(self) -> None:
        """Stop counting dropped transactions in ``bytes_of``: a new day has begun, with a new allowance."""
        self._dropped_bytes.clear()

    def _has_priority(self, tx: CheckedTransaction) -> bool:
        """Return whether a new transaction is urgent, and its member does not have too many urgent ones already."""
        return tx.is_urgent and self._shares.get(tx.envelope.member_id, _NO_SHARE).urgent < POOL_MEMBER_URGENT_MAX

    def in_block_order(self, excluded: AbstractSet[bytes]) -> list[CheckedTransaction]:
        """Return all but the ``excluded`` transactions in the order for blocks: emergency calls, then by arrival."""
        urgent = [tx for tx_id, tx in self._urgent.items() if tx_id not in excluded]
        excluded = excluded | self._urgent.keys()
        return [*urgent, *(tx for tx_id, tx in self._transactions.items() if tx_id not in excluded)]

    def get(self, tx_id: bytes) -> CheckedTransaction | None:
        """Return a pending transaction by its id; None if the pool lacks it."""
        return self._transactions.get(tx_id)

    @property
    def decision_transactions(self) -> list[CheckedTransaction]:
        """Return the transactions that put a change of the rules into force."""
        return list(self._decision_transactions.values())

    @property
    def decisions(self) -> list[Decision]:
        """Return the changes of the rules that pending transactions put into force, each once."""
        found = [
            tx.payload.decision for tx in self._decision_transactions.values() if isinstance(tx.payload, SignedDecision)
        ]
        return [decision for place, decision in enumerate(found) if decision not in found[:place]]

    def replace(self, tx: CheckedTransaction) -> None:
        """Replace a pending transaction by the result of checking it again."""
        self._transactions[tx.tx_id] = tx
        if tx.tx_id in self._urgent:
            self._urgent[tx.tx_id] = tx

    def add(self, tx: CheckedTransaction) -> None:
        """Add a transaction, unless the pool has it already."""
        if tx.tx_id not in self._transactions:
            self._transactions[tx.tx_id] = tx
            self._count(tx, 1)
            if self._has_priority(tx):
                self._urgent[tx.tx_id] = tx
                self._shares[tx.envelope.member_id].urgent += 1
            if tx.envelope.kind is Kind.AMEND:
                self._decision_transactions[tx.tx_id] = tx

    def remove(self, tx_id: bytes) -> CheckedTransaction | None:
        """Remove and return a transaction; return None if the pool lacks it."""
        tx = self._transactions.pop(tx_id, None)
        if tx is not None:
            self._count(tx, -1)
            if tx.is_urgent and self._urgent.pop(tx_id, None) is not None:
                self._shares[tx.envelope.member_id].urgent -= 1
            if tx.payload is not None:
                self._decision_transactions.pop(tx_id, None)
        return tx

    def drop(self, tx_id: bytes) -> None:
        """Remove a transaction that no block can contain; its size still counts for its member, see ``bytes_of``."""
        tx = self.remove(tx_id)
        if tx is not None:
            self._dropped_bytes[tx.envelope.member_id, tx.payload is None] += tx.size

    def _count(self, tx: CheckedTransaction, sign: int) -> None:
        envelope = tx.envelope
        share = self._shares[envelope.member_id]
        share.transactions += sign
        if tx.payload is None:
            share.record_bytes += sign * tx.size
            share.records += sign * envelope.item_count
            self.records += sign * envelope.item_count
        else:
            share.other_bytes += sign * tx.size
            self._member_payloads[signer_of(tx)] += sign
