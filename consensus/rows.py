"""The rows that the engine keeps in the store: their keys, their contents, and how they are read.

Source: docs/spec/protocol.md, "Storage".
"""

from typing import Annotated

from msgspec import Meta

from consensus.tree import BlockNode
from consensus.votes import VoteGuard
from consensus.voting_set_proof import VotingProof, prove_voting_sets
from ledger import merkle
from ledger.block import Block, BodyItem, Certificate, SealedHeader
from ledger.codec import Bytes32, Count, TimeMs, Wire, decode, encode
from ledger.errors import EncodingError, StoreDamaged
from ledger.state.governance_payloads import Evidence
from ledger.state.state import State
from ledger.state_entries import Producers
from ledger.storage.store import KeySpace, Store, StoreView, height_key, space_range

FINAL_POINT = KeySpace.META.value + b"final"
BEST_CERTIFICATE = KeySpace.META.value + b"certificate"
FINAL_CERTIFICATE = KeySpace.META.value + b"final-certificate"
"""The certificate that made the final block final: an audit needs it, even if later blocks are certified."""
SET_CHANGE_PREFIX = KeySpace.META.value + b"set-change/"
"""Beginning of the keys of proofs: number of a voting set (8 bytes) -> the proof that it follows the one before."""
WAIT_PREFIX = KeySpace.META.value + b"wait/"
EVIDENCE_PREFIX = KeySpace.META.value + b"evidence/"
"""Id of a key (20 bytes) -> evidence against it, until its member is ejected or the matter is settled."""
DROPPED = KeySpace.META.value + b"dropped"
UNFINAL_PREFIX = KeySpace.META.value + b"unfinal/"
HISTORY_LEAVES = 1024
"""Leaves (block ids) of the history tree under each stored root; smaller subtrees are computed when needed. A year of
one-second blocks has 31,000 roots, 1 MB."""
ROOTS_PREFIX = KeySpace.META.value + b"history/"
"""Number of a subtree of HISTORY_LEAVES leaves from the left (8 bytes) -> its root."""
BEGINNING_PREFIX = KeySpace.META.value + b"history-beginning/"
"""Level (8 bytes) -> the hash at that level of the Merkle path from genesis to the first stored root. With this path, a
node that joined by a snapshot proves that its history begins with genesis."""
JOINING = KeySpace.META.value + b"joining"
"""Present while a snapshot is fetched: the store has no complete chain yet."""
JOINING_DAY_PREFIX = KeySpace.META.value + b"joining-day/"
"""Name of a day of the record index -> its entry in the state, once its rows are complete and verified."""
JOINED = KeySpace.META.value + b"joined"
JOINED_BASE = KeySpace.META.value + b"joined-base"
BACKFILL = KeySpace.META.value + b"backfill"


class SigningWaitRow(Wire, frozen=True):
    """The reason why a key of this node may not sign yet; the row is deleted once the key may sign."""

    standing: Annotated[str, Meta(pattern="^(new|lost|old)$")]
    """A value of ``consensus.restart_guard.SigningStatus``."""


class VotingSetRow(Wire, frozen=True):
    """A voting set, as a part of ``FinalPoint``."""

    set_id: Count
    producers: Producers


class VotableBlockRow(Wire, frozen=True):
    """A block that can still be certified: source and target of votes for it, and the voting sets that must sign."""

    s_height: Count
    s_id: Bytes32
    t_height: Count
    t_id: Bytes32
    set_ids: list[Count]
    """The ids of these voting sets, which are in ``FinalPoint.sets``."""


class FinalPoint(Wire, frozen=True):
    """The properties of the final block that the engine needs and that are not in its header."""

    height: Count
    block_id: Bytes32
    slot_after: Count
    """The slot of the block plus one; 0 for genesis."""
    history_size: Count
    history: list[Bytes32]
    """Roots of the complete subtrees in the Merkle tree over the ids of all blocks, this one included."""
    justified_height: Count
    justified_id: Bytes32
    branch_final_height: Count
    branch_final_id: Bytes32
    last_records_height: Count
    set_ids: list[Count]
    """The voting sets that had to sign the block; those for its children are in its state."""
    below: list[VotableBlockRow]
    """Its ancestors for which a later block may still contain a certificate."""
    sets: list[VotingSetRow]
    """Every voting set whose id is named above, ascending."""

    def frontier(self) -> merkle.Frontier:
        """Return the Merkle tree over the ids of all blocks up to this one, to which later ones can be appended."""
        return merkle.Frontier(self.history_size, tuple(self.history))


class AuditStartRow(Wire, frozen=True):
    """The final block of the snapshot by which this node joined. An audit of its store begins there."""

    proof: VotingProof
    """Proves that the block is final."""
    state: list[tuple[bytes, bytes]]
    """The state after that block, as rows of this store."""


class DroppedBlocksRow(Wire, frozen=True):
    """The heights of final blocks that are only in the archive, except for their headers."""

    floor: Count
    """Blocks below this height are deleted here."""
    swept: Count
    """From this height on, a crash may have left rows to delete."""


class JoinedSnapshotRow(Wire, frozen=True):
    """Height and time of the snapshot with which this index began. A backfill to the first block deletes this row."""

    height: Count
    at_ms: TimeMs
    """When the node joined, by its clock."""


class BackfillRow(Wire, frozen=True):
    """How far the blocks up to that of the snapshot have been fetched; see ``consensus.held_blocks.HeldBlocks``."""

    first_height: Count
    goal_height: Count


def read_audit_start(store: Store) -> AuditStartRow | None:
    """Return the block at which an audit of this store begins; None if the node did not join by a snapshot."""
    data = store.get(JOINED_BASE)
    return None if data is None else decode_row(data, AuditStartRow, "snapshot's base block")


def history_root_key(index: int) -> bytes:
    """Return the key of the row with the Merkle root over the ids of HISTORY_LEAVES consecutive blocks.

    index: number of this group of blocks; group 0 begins with genesis.
    """
    return ROOTS_PREFIX + index.to_bytes(8)


def history_subtree_key(level: int) -> bytes:
    """Return the key of the row with the Merkle root over the ids of the blocks from 2^level to 2^(level + 1) - 1."""
    return BEGINNING_PREFIX + level.to_bytes(8)


def read_joined_snapshot(store: Store) -> JoinedSnapshotRow | None:
    """Return the snapshot by which this node joined; None if it has had every block."""
    data = store.get(JOINED)
    return None if data is None else decode_row(data, JoinedSnapshotRow, "snapshot metadata")


def read_dropped_blocks(store: Store | StoreView) -> DroppedBlocksRow:
    """Return the heights of the final blocks that were deleted here, because they are in the archive."""
    data = store.get(DROPPED)
    return DroppedBlocksRow(0, 0) if data is None else decode_row(data, DroppedBlocksRow, "range of archived blocks")


def unfinal_block_rows(block_id: bytes, block: Block) -> list[tuple[bytes, bytes | None]]:
    """Return the rows to write for a valid block that is not final yet."""
    height = block.sealed.header.height
    return [
        (KeySpace.HEADER.value + block_id, encode(block.sealed)),
        (KeySpace.BODY_LIST.value + block_id, encode(block.body)),
        (UNFINAL_PREFIX + height.to_bytes(8) + block_id, b""),
    ]


def final_block_rows(height: int, block_id: bytes) -> list[tuple[bytes, bytes | None]]:
    """Return the rows to write when a stored block becomes final."""
    return [(height_key(height), block_id), (UNFINAL_PREFIX + height.to_bytes(8) + block_id, None)]


def abandoned_block_rows(height: int, block_id: bytes) -> list[tuple[bytes, bytes | None]]:
    """Return the rows to delete for a block on an abandoned branch."""
    return [
        (KeySpace.HEADER.value + block_id, None),
        (KeySpace.BODY_LIST.value + block_id, None),
        (UNFINAL_PREFIX + height.to_bytes(8) + block_id, None),
    ]


def read_block(store: Store, block_id: bytes) -> Block | None:
    """Return a stored block; None if the store lacks it. Raises StoreDamaged for bytes that are no block."""
    sealed = store.get(KeySpace.HEADER.value + block_id)
    body = store.get(KeySpace.BODY_LIST.value + block_id)
    if sealed is None or body is None:
        return None
    try:
        return Block(decode(sealed, SealedHeader), decode(body, list[BodyItem]))
    except EncodingError as error:
        raise _damaged(f"block {block_id.hex()}", error) from None


def read_final_id(store: Store, height: int) -> bytes | None:
    """Return the id of the final block at ``height`` (1 and up); None if the store has none."""
    return store.get(height_key(height))


def read_final_point(store: Store) -> FinalPoint | None:
    """Return the stored properties of the final block; None if the store has only genesis."""
    data = store.get(FINAL_POINT)
    return None if data is None else decode_row(data, FinalPoint, "latest final block")


def read_best_certificate(store: Store) -> Certificate | None:
    """Return the certificate for the highest block, whether it is in a block already or not; None if there is none."""
    data = store.get(BEST_CERTIFICATE)
    return None if data is None else decode_row(data, Certificate, "certificate")


def read_vote_guard(store: Store) -> VoteGuard:
    """Return the limits that keep this node's next votes and blocks from contradicting its earlier ones.

    They are the strictest of all keys that were used with this store.
    """
    guards = []
    for key, _ in store.scan(*space_range(KeySpace.VOTE)):
        data = store.get(key)
        if data is not None:
            guards.append(decode_row(data, VoteGuard, "vote guard"))
    return VoteGuard(
        max((guard.next_target for guard in guards), default=0),
        max((guard.max_source for guard in guards), default=0),
        max((guard.next_slot for guard in guards), default=0),
    )


def read_unfinal_ids(store: Store) -> list[bytes]:
    """Return the ids of stored blocks that are not final, lowest first."""
    rows = store.scan(UNFINAL_PREFIX, UNFINAL_PREFIX + b"\xff" * 41)
    return [key[len(UNFINAL_PREFIX) + 8 :] for key, _ in rows]


def voting_set_change_key(set_id: int) -> bytes:
    """Return the key of the row with the proof that voting set ``set_id`` (1 and up) follows the one before."""
    return SET_CHANGE_PREFIX + set_id.to_bytes(8)


def voting_set_change_rows(old: State, node: BlockNode, certificate: Certificate) -> list[tuple[bytes, bytes | None]]:
    """Return the row to write if the final block ``node`` begins a change of the voting set, else an empty list.

    The row has the proof of the new set, for clients that follow the chain without its blocks.
    old: the state after the previous final block. certificate: the one that made ``node`` final.
    """
    state = node.chain.state
    if state.voting.pending is None or node.block is None or old.voting == state.voting:
        return []
    proof = prove_voting_sets(node.block.sealed.header, state, certificate)
    return [(voting_set_change_key(state.voting.set_id + 1), encode(proof))]


def read_voting_set_changes(store: Store) -> list[VotingProof]:
    """Return the proof of each change of the voting set, in order."""
    rows = store.scan(SET_CHANGE_PREFIX, SET_CHANGE_PREFIX + b"\xff" * 9)
    return [decode_row(value, VotingProof, "proof of a voting set change") for _, value in rows]


def read_signing_wait(store: Store, key_id: bytes) -> SigningWaitRow | None:
    """Return why a key was not allowed to sign when the node stopped; None if it was allowed to."""
    data = store.get(signing_wait_key(key_id))
    return None if data is None else decode_row(data, SigningWaitRow, "signing suspension state")


def read_header(store: Store, block_id: bytes) -> SealedHeader | None:
    """Return the header of a block; None if the store lacks it."""
    data = store.get(KeySpace.HEADER.value + block_id)
    return None if data is None else decode_row(data, SealedHeader, f"header {block_id.hex()}")


def signing_wait_rows(store: Store) -> list[tuple[bytes, bytes | None]]:
    """Return the rows to write into a restored backup, so that its keys do not sign before that is safe."""
    old = encode(SigningWaitRow("old"))
    return [(signing_wait_key(key[1:]), old) for key, _ in store.scan(*space_range(KeySpace.VOTE))]


def signing_wait_key(key_id: bytes) -> bytes:
    """Return the key of the row that says why a producer key may not sign yet."""
    return WAIT_PREFIX + key_id


def evidence_key(key_id: bytes) -> bytes:
    """Return the key of the row with the evidence against a producer key."""
    return EVIDENCE_PREFIX + key_id


def read_evidence(store: Store) -> dict[bytes, Evidence]:
    """Return the stored evidence, by the id of the accused key."""
    rows = store.scan(EVIDENCE_PREFIX, EVIDENCE_PREFIX + b"\xff" * 21)
    return {key[len(EVIDENCE_PREFIX) :]: decode_row(value, Evidence, "evidence") for key, value in rows}


def vote_guard_key(key_id: bytes) -> bytes:
    """Return the key of the row with the limits (``VoteGuard``) for the next signatures of a producer key."""
    return KeySpace.VOTE.value + key_id


def decode_row[T](data: bytes, kind: type[T], what: str) -> T:
    """Decode the value of a row. Raises StoreDamaged, which names ``what`` the row contains."""
    try:
        return decode(data, kind)
    except EncodingError as error:
        raise _damaged(what, error) from None


def _damaged(what: str, error: EncodingError) -> StoreDamaged:
    return StoreDamaged(
        f"cannot read the {what} from disk: {error}",
        hint="Restore the data directory from a backup, or move it aside and let the node sync from its peers",
    )
