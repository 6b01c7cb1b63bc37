"""Reads the final block of a store, and makes proofs from its state.

A store has the state of its final block only, so the voting set and the keys are proven under that block's
``state_root``.

Source: docs/audit/audit.md, "Receipts".
"""

import itertools
import threading
from dataclasses import dataclass
from typing import Final

from consensus.engine import Engine
from consensus.rows import FINAL_CERTIFICATE, read_block, read_final_point, voting_set_change_key
from consensus.voting_set_proof import VotingProof
from ledger.block import Certificate, Header, SealedHeader
from ledger.codec import decode
from ledger.crypto import tagged_hash
from ledger.errors import EncodingError, StoreDamaged
from ledger.genesis import Genesis, chain_id_of
from ledger.state.state import state_path
from ledger.state.state_tree import StateTree
from ledger.state_entries import VotingEntry
from ledger.storage.store import KeySpace, Store, space_range
from ledgerd.audit.proofs.history_tree import HistoryTree

READS_MAX: Final = 20
"""Maximum number of attempts to read a final block with its state while a node may be writing the next one."""


@dataclass(frozen=True, slots=True)
class FinalBlock:
    """A final block with its state, and the certificate with the votes that make it final."""

    block_id: bytes
    header: Header
    tree: StateTree
    certificate: Certificate

    def entry[T](self, kind: type[T], *key: str | bytes) -> T | None:
        """Return the entry of the state under ``key``, None if there is none. Raises StoreDamaged."""
        value = self.tree.get(state_path(*key))
        try:
            return None if value is None else decode(value, kind)
        except EncodingError as error:
            raise StoreDamaged(f"cannot read a state entry: {error}", where="state") from None

    def siblings(self, *key: str | bytes) -> list[bytes]:
        """Return the sibling hashes that prove an entry of the state tree, from the root downwards."""
        return list(self.tree.prove(state_path(*key)).siblings)

    def voting_proof(self) -> VotingProof:
        """Return the proof that the block is final. It includes the voting set for the blocks after it."""
        voting = self.entry(VotingEntry, "voting")
        if voting is None:
            raise StoreDamaged("the voting sets are missing", where="state")
        return VotingProof(self.header, voting, self.siblings("voting"), self.certificate)


class ProofReader:
    """Reads a store's final block, and makes proofs from it. Thread-safe.

    Attributes:
        history: the Merkle tree over the ids of the chain's final blocks.
    """

    def __init__(self, store: Store, genesis: Genesis) -> None:
        self._store = store
        self.history = HistoryTree(store, chain_id_of(genesis))
        self._lock = threading.Lock()
        self._rows: dict[bytes, bytes] = {}
        self._tree = StateTree.empty()
        self._final_block: FinalBlock | None = None

    def final_block(self) -> FinalBlock | None:
        """Return the final block with its state, None for genesis. Raises StoreDamaged."""
        problem = ""
        height = 0
        with self._lock:
            for _ in range(READS_MAX):
                point = read_final_point(self._store)
                if point is None:
                    return None
                if self._final_block is not None and self._final_block.block_id == point.block_id:
                    return self._final_block
                height = point.height
                problem, block = self._read_final_block(point.block_id)
                if block is not None:
                    self._final_block = block
                    return block
                new_point = read_final_point(self._store)
                if new_point is not None and new_point.block_id == point.block_id:
                    break
        raise StoreDamaged(problem, where=f"height {height}", hint="Audit the store with ledger-verify")

    def set_changes(self, after: int = 0, *, count: int | None = None) -> list[VotingProof]:
        """Return the proofs of changes of the voting set after set number ``after``, at most ``count``; None: all."""
        changes: list[VotingProof] = []
        for set_id in itertools.count(after + 1):
            if len(changes) == count:
                break
            row = self._store.get(voting_set_change_key(set_id))
            if row is None:
                break
            try:
                changes.append(decode(row, VotingProof))
            except EncodingError as error:
                raise StoreDamaged(
                    f"cannot read the proof of a voting set change: {error}", where=f"set {set_id}"
                ) from None
        return changes

    def _read_final_block(self, block_id: bytes) -> tuple[str, FinalBlock | None]:
        """Read the final block; return an empty text and the block, or if this fails, an error text and None.

        This fails if the store is damaged, or if a node writes the next block to it at the same time.
        """
        block = read_block(self._store, block_id)
        raw = self._store.get(FINAL_CERTIFICATE)
        if block is None:
            return "the final block is missing", None
        try:
            certificate = None if raw is None else decode(raw, Certificate)
        except EncodingError as error:
            return f"cannot read the final certificate: {error}", None
        if certificate is None or certificate.s_id != block_id:
            return "the last block has no finality proof", None
        header = block.sealed.header
        self._replace_entries(dict(self._store.scan(*space_range(KeySpace.STATE))))
        if self._tree.root != header.state_root:
            return "the state does not match the final block", None
        return "", FinalBlock(block_id, header, self._tree, certificate)

    def _replace_entries(self, rows: dict[bytes, bytes]) -> None:
        """Change the state tree in memory so that it has exactly the entries in ``rows``, the state's database rows."""
        tree = self._tree
        for key in self._rows.keys() - rows.keys():
            tree = tree.delete(_state_path_of_row(key))
        for key, value in rows.items():
            if self._rows.get(key) != value:
                tree = tree.set(_state_path_of_row(key), value)
        self._rows = rows
        self._tree = tree


def _state_path_of_row(row_key: bytes) -> bytes:
    """Return the path of an entry in the state tree. row_key: the key of its database row."""
    return tagged_hash("state", row_key[1:])


def read_headers(engine: Engine, store: Store, first: int, count: int) -> list[SealedHeader]:
    """Return at most ``count`` headers of the chain that the node follows, from height ``first`` on.

    The last of them may not be final yet. Raises StoreDamaged.
    """
    headers = []
    for height in range(first, min(first + count, engine.head.height + 1)):
        block_id = engine.block_id_at(height)
        row = None if block_id is None else store.get(KeySpace.HEADER.value + block_id)
        try:
            sealed = None if row is None else decode(row, SealedHeader)
        except EncodingError as error:
            raise StoreDamaged(f"cannot read a header: {error}", where=f"height {height}") from None
        # A block that is not final may not be on disk yet.
        if sealed is None:
            break
        headers.append(sealed)
    return headers
