"""Signs checkpoints of final blocks, collects cosignatures of witnesses, and selects the checkpoint to publish.

A checkpoint says how many blocks the chain has, and the root hash over them. It is published as a signed note (C2SP).
Witnesses are independent servers that confirm with a cosignature that the chain has only grown.

Source: C2SP tlog-checkpoint, tlog-cosignature; docs/audit/transparency-log.md, "The chain as a transparency log".
"""

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Literal

from ledger.codec import Count, Wire, decode, encode
from ledger.errors import BadSignature
from ledger.storage.store import KeySpace
from ledger.util.caches import drop_oldest
from ledgerd.audit.proofs.final_block import FinalBlock
from ledgerd.audit.transparency_log.chain_notes import finality_proof_in, log_name_of, make_note
from ledgerd.audit.transparency_log.signed_notes import LogKey, Note, NoteKey, parse_note, parse_tree_head

NOTES_KEPT: Final = 64
"""Number of recent notes that are kept in memory. Cosignatures arrive within seconds, and blocks come every second.
"""
COSIGNED_PREFERRED_MS: Final = 600_000
"""How long a cosigned note is published instead of newer notes without cosignatures.

Witnesses are asked about once a minute."""
NOTES_ROW: Final = KeySpace.META.value + b"notes"
"""Key of the database row with the SavedCheckpoints. The row is not part of the consensus."""


class SavedCheckpoints(Wire, frozen=True):
    """The signed checkpoints (notes) that are saved on disk, for use after a restart."""

    version: Literal[1]
    cosigned_ms: Count
    """Time of the last cosignature, by the node's clock."""
    cosigned: bytes
    """The note that was cosigned last, with the cosignatures."""
    published: bytes
    """The note that was published last. No checkpoint with fewer blocks may be published afterwards."""


class SignedCheckpoints:
    """Signs checkpoints of final blocks as notes (a format of C2SP), and adds the cosignatures of witnesses.

    Attributes:
        key: signs the notes; None if the node does not sign any.
        witnesses: keys of the witnesses whose cosignatures are accepted.
    """

    def __init__(
        self,
        chain_id: bytes,
        key: LogKey | None,
        witnesses: Sequence[NoteKey],
        now_ms: Callable[[], int],
        write_rows: Callable[[Sequence[tuple[bytes, bytes]]], Awaitable[None]],
    ) -> None:
        """Begin without notes. write_rows: writes database rows to disk; raises StoreError."""
        self.key = key
        self.witnesses = tuple(witnesses)
        self._chain_id = chain_id
        self._origin = log_name_of(chain_id)
        self._now_ms = now_ms
        self._write_rows = write_rows
        self._notes: OrderedDict[int, Note] = OrderedDict()
        self._cosigned: Note | None = None
        self._cosigned_ms = 0
        self._published: Note | None = None
        self._cosigning = asyncio.Lock()
        self._note_while_writing: Note | None = None

    def restore(self, row: bytes, key: LogKey) -> None:
        """Load the signed checkpoints (notes) that were saved on disk before a restart.

        row: the encoded SavedCheckpoints. Cosignatures of former witnesses are left out. Raises EncodingError or
        BadSignature for notes that were not signed with ``key``; nothing is loaded then.
        """
        stored = decode(row, SavedCheckpoints)
        published = self._read_own_note(stored.published, key)
        cosigned = self._read_own_note(stored.cosigned, key)
        self._published = published
        if self._count_cosignatures(cosigned):
            self._cosigned = cosigned
            self._cosigned_ms = stored.cosigned_ms

    def newest_note(self, view: FinalBlock, key: LogKey) -> Note:
        """Return the signed checkpoint (note) of the final block, which is made at the first call for this block."""
        height = view.header.height
        if height not in self._notes:
            self._notes[height] = make_note(view.voting_proof(), key)
            drop_oldest(self._notes, NOTES_KEPT)
        return self._notes[height]

    def note_to_publish(self, view: FinalBlock, key: LogKey) -> Note:
        """Return the signed checkpoint (note) to publish: the last cosigned one if that is recent, else the newest.

        A published note is never replaced by one with fewer blocks. So a note that is cosigned only after a newer one
        was published is not published any more.
        """
        if self._note_while_writing is not None:
            return self._note_while_writing
        newest = self.newest_note(view, key)
        cosigned = self._cosigned
        is_recent = 0 <= self._now_ms() - self._cosigned_ms <= COSIGNED_PREFERRED_MS
        # Without new blocks, the cosigned note of the last one is preferred, however old it is.
        is_preferred = cosigned is not None and (is_recent or _tree_size(cosigned) >= _tree_size(newest))
        best = cosigned if cosigned is not None and is_preferred else newest
        if self._published is None or (_tree_size(best), best is cosigned) > (_tree_size(self._published), False):
            self._published = best
        return self._published

    async def cosign(self, data: bytes, view: FinalBlock, key: LogKey) -> tuple[int, int]:
        """Add cosignatures of witnesses to a signed checkpoint (note) of this node.

        data: the note with the cosignatures.
        Returns height and number of cosignatures of the latest cosigned note, after saving that note on disk.
        Raises EncodingError, StoreError, or BadSignature if this node did not sign the note or no known witness
        cosigned it. After an error, no cosignature was added.
        """
        note = parse_note(data)
        own = note.verify([key.note_key(self._origin)])
        # [REJECT] The note is signed by this node
        if not own:
            raise BadSignature(
                "the note is not signed by this node", where="note", expected=f"a signature from {self._origin}"
            )
        verified = note.verify(self.witnesses)
        # [REJECT] The note is cosigned by a witness that this node knows
        if not verified:
            expected = ", ".join(witness.to_text() for witness in self.witnesses)
            raise BadSignature("the note has no cosignature from a configured witness", where="note", expected=expected)
        async with self._cosigning:
            previous = self._cosigned
            if previous is not None and _tree_size(note) < _tree_size(previous):
                return _tree_size(previous), self._count_cosignatures(previous)
            if previous is None or _tree_size(note) > _tree_size(previous):
                signed = self._notes.get(_tree_size(note))
                # Only verified signatures are kept.
                previous = (
                    signed if signed is not None and signed.text == note.text else Note(note.text, (own[0].signature,))
                )
            cosigned = previous.with_signatures(*(signature.signature for signature in verified))
            # No other note is published during the write, so that the row names the last published one after a crash.
            self._note_while_writing = self.note_to_publish(view, key)
            try:
                now_ms = self._now_ms()
                stored = SavedCheckpoints(1, now_ms, cosigned.to_bytes(), self._note_while_writing.to_bytes())
                await self._write_rows([(NOTES_ROW, encode(stored))])
                self._cosigned = cosigned
                self._cosigned_ms = now_ms
            finally:
                self._note_while_writing = None
            return _tree_size(cosigned), self._count_cosignatures(cosigned)

    def _read_own_note(self, data: bytes, key: LogKey) -> Note:
        """Parse a signed checkpoint (note); keep only the signatures of this node and of the current witnesses.

        Raises EncodingError or BadSignature.
        """
        note = parse_note(data)
        # [REJECT] The note is signed by this node, and its proof is of the same block
        if not note.verify([key.note_key(self._origin)]):
            raise BadSignature(
                "the note is not signed by this node", where="note", expected=f"a signature from {self._origin}"
            )
        finality_proof_in(note, self._chain_id)
        own = [signature for signature in note.signatures if signature.name == self._origin]
        return Note(note.text, (*own, *(signature.signature for signature in note.verify(self.witnesses))))

    def _count_cosignatures(self, note: Note) -> int:
        return len(note.verify(self.witnesses))


def _tree_size(note: Note) -> int:
    return parse_tree_head(note.text).size
