"""Makes and reads the signed notes in which a node publishes a final block as the checkpoint of a transparency log.

The leaves of the log's Merkle tree are the ids of all blocks before the published one, so the tree's size is that
block's height, and its root the block's ``history_root``. One signature line has the votes that made the block final,
so a note can be checked with the genesis instead of the node's log key.

Source: docs/audit/transparency-log.md.
"""

from typing import Final

from consensus.voting_set_proof import VotingProof
from ledger.codec import decode, encode
from ledger.errors import EncodingError, LedgerError
from ledgerd.audit.transparency_log.signed_notes import (
    LogKey,
    Note,
    NoteSignature,
    TreeHead,
    note_key_id,
    parse_tree_head,
)

FINALITY: Final = b"\xffledgerd/final/1"
"""Type of the signature line that contains the quorum's certificate. The byte 0xff begins types without a registered
number."""


def log_name_of(chain_id: bytes) -> str:
    """Return the name of a chain's log: the first line of its notes, and the name of the keys that sign them."""
    return f"ledgerd/{chain_id.hex()}"


def tree_head_of(proof: VotingProof) -> TreeHead:
    """Return what a note states of a final block: its height as the tree's size, its ``history_root`` as the root."""
    header = proof.header
    return TreeHead(log_name_of(header.chain_id), header.height, header.history_root)


def make_note(proof: VotingProof, key: LogKey) -> Note:
    """Return the signed note that publishes a final block in the transparency log.

    It has two signature lines: one by the node's log key, one with the votes that made the block final.
    """
    head = tree_head_of(proof)
    text = head.to_text()
    return Note(text, (key.sign(text, head.origin), finality_signature(proof)))


def finality_signature(proof: VotingProof) -> NoteSignature:
    """Return the line of a note that proves its block final. Programs that do not know such signatures ignore it."""
    chain_id = proof.header.chain_id
    return NoteSignature(log_name_of(chain_id), _finality_key_id(chain_id), encode(proof))


def finality_proof_in(note: Note, chain_id: bytes) -> VotingProof | None:
    """Return the proof in a note that its block is final, without verifying it; None if the note has none.

    Raises EncodingError if the proof cannot be decoded, or is for another block than the note.
    """
    for signature in note.signatures:
        if (signature.name, signature.key_id) != (log_name_of(chain_id), _finality_key_id(chain_id)):
            continue
        try:
            proof = decode(signature.body, VotingProof)
        except LedgerError as error:
            raise EncodingError(f"cannot read the note's proof: {error}", where="note") from None
        # [REJECT] The proof is of the block that the note names
        if tree_head_of(proof) != parse_tree_head(note.text):
            actual = f"height {proof.header.height}, root {proof.header.history_root.hex()}"
            raise EncodingError("the note's proof is for a different tree head", where="note", actual=actual)
        return proof
    return None


def _finality_key_id(chain_id: bytes) -> bytes:
    return note_key_id(log_name_of(chain_id), FINALITY, chain_id)
