"""The blocks that a node knows on all branches, and the keys, voting sets and transactions on them.

Source: docs/spec/protocol.md, "Transaction".
"""

from collections.abc import Callable, Collection, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress

from consensus.recovery import restore_tree
from consensus.rows import read_block, read_final_id
from consensus.tree import BlockNode
from consensus.votes import VoteGuard
from ledger.block import Block
from ledger.crypto import PrivateKey
from ledger.errors import EncodingError, InvalidTransaction, UnusableTransaction
from ledger.genesis import Genesis
from ledger.state.record_index import RecordIndex
from ledger.state.state import State
from ledger.state.validation import CheckedTransaction, KeyOf
from ledger.state_entries import KeyEntry, Producer
from ledger.storage.store import Store

CheckUnder = Callable[[bytes, KeyOf, State | None], CheckedTransaction]
"""Checks an encoded transaction before it is in a block. Arguments: the transaction, a function that returns keys by
their ids, and a state, which determines the rules. Without a state, only the rules that all chains have are checked:
the result can then not be used to build or validate a block.
"""


class KnownChain:
    """The chain as one node knows it, on all branches.

    Attributes:
        tree: the final block and all known blocks above it.
        head: the latest block of the best branch.
        final: the latest block that is final according to the store. The tree's root may be a later block, which has
            just become final and is not written to disk as such yet.
        index: the record keys and transaction ids in final blocks, by which duplicates are found.
        guard: the limits for this node's next votes and blocks, so that they contradict none of its earlier ones.
    """

    def __init__(
        self,
        genesis: Genesis,
        store: Store,
        keys: Mapping[bytes, PrivateKey],
        check: CheckUnder,
        check_version: Callable[[int, int], None],
    ) -> None:
        """keys: this node's own, by key id.

        check_version: gets the chain's protocol version and the final height; raises ProgramTooOld if the program does
            not support that version.
        """
        self.genesis = genesis
        self.tree = restore_tree(genesis, store, check_version)
        self.head: BlockNode = self.tree.root
        self.final: BlockNode = self.tree.root
        self.chain_id = self.tree.root.chain.chain_id
        self.index = RecordIndex(store, self.final.height)
        self.guard = VoteGuard()
        self._store = store
        self._keys = keys
        self._check = check

    # -- producers and votes -----------------------------------------------------------------------------------------

    @property
    def producers(self) -> list[Producer]:
        """Return the producers of the present epoch, by rank."""
        return self.head.chain.state.epoch.seats

    @property
    def quorum(self) -> int:
        """Return how many votes of the current voting set certify a block."""
        return self.head.next_voting[0].quorum

    @property
    def ids_of_own_keys(self) -> Collection[bytes]:
        """Return the ids of this node's keys; empty for an observer."""
        return self._keys.keys()

    @property
    def is_in_office(self) -> bool:
        """Return whether this node is a producer in the present epoch, or votes on the next block."""
        office = [*self.producers, *(p for voting_set in self.head.next_voting for p in voting_set.producers)]
        return any(producer.key_id in self._keys for producer in office)

    def is_voter(self, key_id: bytes) -> bool:
        """Return whether the votes of a key count for the next block."""
        return any(p.key_id == key_id for voting_set in self.head.next_voting for p in voting_set.producers)

    def is_quorum(self, key_ids: AbstractSet[bytes]) -> bool:
        """Return whether these keys are a quorum of every voting set that must sign the next block."""
        return all(voting_set.is_quorum(key_ids) for voting_set in self.head.next_voting)

    def slot_at(self, now_ms: int) -> int:
        """Return the slot at the time ``now_ms``; negative before genesis."""
        return (now_ms - self.genesis.genesis_time_ms) // self.genesis.parameters.slot_ms

    # -- blocks ------------------------------------------------------------------------------------------------------

    def block(self, block_id: bytes) -> Block | None:
        """Return a block from the tree or, once final, from the store; None if this node lacks it."""
        node = self.tree.get(block_id) or self.tree.made_final.get(block_id)
        return node.block if node is not None else read_block(self._store, block_id)

    def block_id_at(self, height: int) -> bytes | None:
        """Return the id of the block at ``height`` on the best branch; None if the branch is shorter."""
        if height == 0:
            return self.chain_id
        if height <= self.tree.root.height:
            made_final = (node.block_id for node in self.tree.made_final.values() if node.height == height)
            return next(made_final, None) or read_final_id(self._store, height)
        return next((node.block_id for node in self.head.branch() if node.height == height), None)

    def final_height(self, tx_id: bytes) -> int | None:
        """Return the height of the final block that contains a transaction; None if no final block does."""
        return self.index.height_of(tx_id)

    def unfinal_height(self, tx_id: bytes) -> int | None:
        """Return the height of the block that contains a transaction and is not final yet; None if there is none.

        Only the best branch is searched.
        """
        above = (node for node in self.head.branch() if node is not self.tree.root)
        return next((node.height for node in above if tx_id in node.overlay.tx_ids), None)

    # -- keys and transactions ---------------------------------------------------------------------------------------

    def key_entry(self, key_id: bytes) -> KeyEntry | None:
        """Return a key by its id, from the best branch or else another one; None if no branch has it."""
        entry = self.head.chain.state.keys.get(key_id)
        if entry is not None:
            return entry
        found = (tip.chain.state.keys.get(key_id) for tip in self.tree.tips())
        return next((entry for entry in found if entry is not None), None)

    def check_transaction(self, raw: bytes, state: State | None = None) -> CheckedTransaction:
        """Check a transaction before it is in a block, by the present rules or by those of another ``state``.

        Raises InvalidTransaction, EncodingError or UnusableTransaction.
        """
        return self._check_with_any_key(raw, self.head.chain.state if state is None else state)

    def check_block_transaction(self, raw: bytes) -> CheckedTransaction:
        """Check a transaction that a received block contains, and that may follow other rules than the present ones.

        It must follow the present rules, or at least those that all chains have. The rules of its block are applied
        later, when the block is validated. Raises the same errors as ``check_transaction``.
        """
        try:
            return self.check_transaction(raw)
        except InvalidTransaction, EncodingError:
            return self._check_with_any_key(raw, None)

    def _check_with_any_key(self, raw: bytes, state: State | None) -> CheckedTransaction:
        try:
            return self._check(raw, self.key_entry, state)
        except UnusableTransaction:
            # Branches may disagree whose a key is, or on its roles: it is enough if one of them allows it.
            for keys in {id(keys): keys for tip in self.tree.tips() if (keys := tip.chain.state.keys)}.values():
                with suppress(UnusableTransaction):
                    return self._check(raw, keys.get, state)
            raise
