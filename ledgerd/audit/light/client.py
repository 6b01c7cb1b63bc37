"""A light client: follows the final blocks by headers, certificates and changes of the voting set alone.

It trusts the genesis, or a checkpoint that it wrote itself. It accepts a block as final if a quorum of the producers
signed votes for it, and if the final block that it knew before is an ancestor. It does not check what blocks contain.

Source: docs/audit/light-client.md, "Following a chain".
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, Literal

import msgspec

from consensus.votes import Checkpoint, VotingSet
from consensus.voting_set_proof import VotingProof
from ledger import merkle
from ledger.block import Header, SealedHeader, block_id_of, certificate_hash, genesis_block_id
from ledger.codec import Bytes32, Wire
from ledger.errors import InvalidProof, LedgerError
from ledger.genesis import Genesis, chain_id_of
from ledger.readable_json import from_readable, parse_json, to_readable
from ledgerd.audit.proofs.voting_sets import check_final_block, check_set_change, genesis_voting_set

HEADERS_MAX: Final = 128
"""Maximum number of headers in an answer. With 21 producers they are about 800 KB of JSON."""
SET_CHANGES_MAX: Final = 32
"""Maximum number of changes of the voting set in an answer. With 21 producers they are about 500 KB of JSON."""
SETS_KEPT_MAX: Final = 1_024
"""Number of recent voting sets that a client remembers, to identify producers that voted twice."""


class LightSource(ABC):
    """A node from which a light client requests proofs. Any answer may be false."""

    name: str
    """The address, for messages."""

    @abstractmethod
    def final(self) -> VotingProof | None:
        """Return the proof of the last final block, None if the node has only genesis."""

    @abstractmethod
    def set_changes(self, after: int) -> list[VotingProof]:
        """Return the proofs of changes of the voting set after set number ``after``, at most SET_CHANGES_MAX."""

    @abstractmethod
    def headers(self, first: int, count: int) -> list[SealedHeader]:
        """Return at most ``count`` headers (up to HEADERS_MAX) of the node's chain, from height ``first`` on."""

    @abstractmethod
    def history(self, height: int, size: int) -> list[bytes]:
        """Return the Merkle proof that the block at ``height`` is an ancestor of the final block at height ``size``."""

    @abstractmethod
    def consistency(self, old_size: int, new_size: int) -> list[bytes]:
        """Return the Merkle proof that no block was replaced while the chain grew.

        old_size, new_size: the number of blocks before and after, including genesis.
        """


class LightCheckpoint(Wire, frozen=True):
    """The state from which a light client continues. It must be the client's own, because it is trusted."""

    version: Literal[1]
    chain_id: Bytes32
    final: VotingProof
    """The last final block and the trusted voting set."""


class LightClient:
    """Knows the last final block of a chain and the voting set for the next ones, and verifies proofs with them.

    Attributes:
        trusted: the voting set whose votes the next proof must have.
        final: the proof of the last final block; None for genesis.
        sets: recent voting sets by number.
    """

    def __init__(self, genesis: Genesis, checkpoint: LightCheckpoint | None = None) -> None:
        """Begin at genesis or at a checkpoint. Raises InvalidProof for an invalid checkpoint."""
        self.chain_id = chain_id_of(genesis)
        self.trusted = genesis_voting_set(genesis)
        self.sets: dict[int, VotingSet] = {}
        self.final: VotingProof | None = None
        if checkpoint is not None:
            if checkpoint.chain_id != self.chain_id:
                raise InvalidProof(
                    "the proof is for a different chain", where="checkpoint.chain_id", actual=checkpoint.chain_id
                )
            voting = checkpoint.final.voting
            self.trusted = VotingSet(voting.set_id, tuple(voting.producers))
            with _add_height_to_errors(checkpoint.final.header):
                check_final_block(checkpoint.final, self.trusted, self.chain_id, where="checkpoint")
            self.final = checkpoint.final
        self._add_set(self.trusted)

    @property
    def point(self) -> Checkpoint:
        """Return height and id of the last final block."""
        if self.final is None:
            return Checkpoint(0, genesis_block_id(self.chain_id))
        return point_of(self.final.header)

    def checkpoint(self) -> LightCheckpoint | None:
        """Return a checkpoint to continue from; None at genesis."""
        return None if self.final is None else LightCheckpoint(1, self.chain_id, self.final)

    def member_of(self, key_id: bytes) -> str | None:
        """Return the member that votes with this key, or did so in a recent voting set; None if unknown."""
        for voting_set in reversed(self.sets.values()):
            for producer in voting_set.producers:
                if producer.key_id == key_id:
                    return producer.member_id
        return None

    def change(self, proof: VotingProof, path: Sequence[bytes] | None) -> VotingSet:
        """Verify the proof of the next change of the voting set, trust the new set from now on, and return it.

        path: the Merkle proof that the block of ``proof`` and the last final one are on the same chain: the lower is an
        ancestor of the higher. None if the lower is the parent of the higher. Raises InvalidProof, or HistoryMismatch
        if only ``path`` is wrong.
        """
        with _add_height_to_errors(proof.header):
            pending = check_set_change(proof, self.trusted, self.chain_id, where="")
        self._accept_final_block(proof, path)
        self.trusted = pending
        self._add_set(pending)
        return pending

    def advance(self, proof: VotingProof, path: Sequence[bytes] | None) -> None:
        """Verify the proof of a new final block, and remember it as the last one. path and errors: see ``change``.

        The block must not be lower than the last final one.
        """
        with _add_height_to_errors(proof.header):
            check_final_block(proof, self.trusted, self.chain_id, where="")
        # [REJECT] The proven block is not below the last final block
        if proof.header.height < self.point.height:
            expected = f">= {self.point.height}"
            raise _header_error(
                proof.header, "height", "the block is older than the last final block", expected, proof.header.height
            )
        self._accept_final_block(proof, path)

    def is_final(self, proof: VotingProof) -> bool:
        """Return whether ``proof`` has the votes that make its block final, by the present or a recent voting set."""
        voting_set = self.sets.get(proof.voting.set_id)
        try:
            if voting_set is not None:
                check_final_block(proof, voting_set, self.chain_id, where="")
        except InvalidProof:
            return False
        return voting_set is not None

    def check_page(self, before: Header | None, page: Sequence[SealedHeader], path: Sequence[bytes] | None) -> None:
        """Check that ``page`` has the headers of the final blocks that follow ``before`` (None: genesis), without gaps.

        path: the Merkle proof that the last header of ``page`` is an ancestor of the last final block; None if it is
        that block's parent. Producers' signatures are not checked, because a quorum has done so. Raises InvalidProof.
        """
        assert self.final is not None
        last = self.final.header
        for sealed in page:
            # [REJECT] The certificate has the hash that its header states
            _check_equal(sealed.header, "qc_hash", sealed.header.qc_hash, certificate_hash(sealed.certificate))
        headers = [sealed.header for sealed in page]
        point, slot = (Checkpoint(0, self.chain_id), -1) if before is None else (point_of(before), before.slot)
        for header in headers if path is not None else [*headers, last]:
            # [REJECT] Each header continues the one before, in a later slot
            _check_equal(header, "chain_id", self.chain_id, header.chain_id)
            _check_equal(header, "height", point.height + 1, header.height)
            _check_equal(header, "parent_id", point.block_id, header.parent_id)
            if header.slot <= slot:
                raise _header_error(
                    header, "slot", "the block's slot is not later than its parent's slot", f"> {slot}", header.slot
                )
            point = point_of(header)
            slot = header.slot
        # [REJECT] The last header is in the history of the final block
        if path is not None:
            check_history(point, last, path)

    def _accept_final_block(self, proof: VotingProof, path: Sequence[bytes] | None) -> None:
        """Check that a block and the last final one are on the same chain, and remember the higher one as the last."""
        last = self.final
        point = self.point
        height = proof.header.height
        if last is not None and height == point.height:
            if point_of(proof.header) != point:
                raise HistoryMismatch(last, proof, "two different blocks are final at the same height")
            return
        try:
            if last is not None and height < point.height:
                check_history(point_of(proof.header), last.header, path)
                return
            check_history(point, proof.header, path)
        except InvalidProof as error:
            if last is None:
                raise
            pair = (proof, last) if height < point.height else (last, proof)
            raise HistoryMismatch(*pair, error.what) from None
        self.final = proof

    def _add_set(self, voting_set: VotingSet) -> None:
        self.sets[voting_set.set_id] = voting_set
        while len(self.sets) > SETS_KEPT_MAX:
            del self.sets[min(self.sets)]


class HistoryMismatch(InvalidProof):
    """Raised if the lower of two final blocks is not proven to be an ancestor of the higher one."""

    def __init__(self, lower: VotingProof, higher: VotingProof, what: str) -> None:
        self.lower = lower
        self.higher = higher
        point = point_of(lower.header)
        where = f"height {higher.header.height}, field history_root"
        super().__init__(what, where=where, expected=f"block {point.height} with id {point.block_id.hex()}")


def point_of(header: Header) -> Checkpoint:
    """Return height and id of a block."""
    return Checkpoint(header.height, block_id_of(header))


def check_history(earlier: Checkpoint, later: Header, path: Sequence[bytes] | None) -> None:
    """Check that the block ``earlier`` is an ancestor of the block ``later``. Raises InvalidProof.

    path: the Merkle proof. None: ``earlier`` must be the parent of ``later``, which needs no proof.
    """
    if path is None:
        _check_equal(later, "height", earlier.height + 1, later.height)
        _check_equal(later, "parent_id", earlier.block_id, later.parent_id)
        return
    try:
        leaf = merkle.leaf_hash(earlier.block_id)
        merkle.verify_inclusion(leaf, earlier.height, later.height, path, later.history_root)
    except InvalidProof as error:
        what = f"the chain's history does not include block {earlier.height}: {error.what}"
        raise _header_error(later, "history_root", what, error.expected, error.actual) from None


# -- checkpoint files --------------------------------------------------------------------------------------------------


def checkpoint_to_json(checkpoint: LightCheckpoint) -> bytes:
    """Return a checkpoint as JSON, for a file of 4 to 14 KB."""
    return msgspec.json.encode(to_readable(checkpoint)) + b"\n"


def checkpoint_from_json(data: bytes) -> LightCheckpoint:
    """Return the checkpoint in a file. Raises EncodingError naming the field."""
    return from_readable(parse_json(data), LightCheckpoint)


# -- errors ------------------------------------------------------------------------------------------------------------


@contextmanager
def _add_height_to_errors(header: Header) -> Iterator[None]:
    """Add the height to errors that are raised while the proof of a header is checked."""
    try:
        yield
    except LedgerError as error:
        raise _header_error(header, error.where.lstrip("."), error.what, error.expected, error.actual) from None


def _check_equal(header: Header, field: str, expected: Any, actual: Any) -> None:
    if expected != actual:
        raise _header_error(header, field, "the value is inconsistent with the other headers", expected, actual)


def _header_error(header: Header, field: str, what: str, expected: object, actual: object) -> InvalidProof:
    return InvalidProof(what, where=f"height {header.height}, field {field}", expected=expected, actual=actual)
