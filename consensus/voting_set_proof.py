"""Proves which voting set is the current one, to clients that follow a chain without its blocks.

The state after a final block shows the current voting set and, while a change is pending, the next one. The certificate
that made the block final has the votes of a quorum of the current set. So a client that trusts the current set can
verify the next one.

Source: docs/spec/consensus.md, "Changing the voting set".
"""

from typing import Annotated

from msgspec import Meta

from consensus.votes import SignatureCheck, VotingSet, check_certificate
from ledger.block import Certificate, Header, block_id_of
from ledger.codec import Bytes32, Wire, encode
from ledger.crypto import is_valid_signature
from ledger.errors import InvalidProof, InvalidVote
from ledger.state.state import State, state_path
from ledger.state.state_tree import DEPTH_MAX, StateProof, verify_state_proof
from ledger.state_entries import VotingEntry


class VotingProof(Wire, frozen=True):
    """Proves whose votes certify the children of a final block."""

    header: Header
    """The header of the final block."""
    voting: VotingEntry
    """The entry ``["voting"]`` of the state after it."""
    siblings: Annotated[list[Bytes32], Meta(max_length=DEPTH_MAX)]
    """The Merkle proof of the entry: the sibling hashes from the root of the state tree down to it."""
    certificate: Certificate
    """Makes the block final: the votes of a quorum for the step from it to its child."""


def prove_voting_sets(header: Header, state: State, certificate: Certificate) -> VotingProof:
    """Return the proof of the voting sets in ``state``, the state after ``header``'s block."""
    siblings = list(state.tree.prove(state_path("voting")).siblings)
    return VotingProof(header, state.voting, siblings, certificate)


def check_voting_proof(
    proof: VotingProof, trusted: VotingSet, chain_id: bytes, *, is_valid: SignatureCheck = is_valid_signature
) -> VotingSet | None:
    """Verify that the votes of the set ``trusted`` made the block of ``proof`` final; return the next voting set.

    Returns None if no change of the voting set is pending. Raises InvalidProof whose ``where`` names the wrong part.
    """
    header = proof.header
    voting = proof.voting
    certificate = proof.certificate
    # [REJECT] The block is of this chain, and its state has the voting sets that the proof states
    if header.chain_id != chain_id:
        raise InvalidProof(
            "the proof is for a different chain", where="header.chain_id", expected=chain_id, actual=header.chain_id
        )
    tree_proof = StateProof(tuple(proof.siblings))
    verify_state_proof(header.state_root, state_path("voting"), encode(voting), tree_proof)
    # [REJECT] The block's current voting set is the trusted one
    if voting.set_id != trusted.set_id or tuple(voting.producers) != trusted.producers:
        raise InvalidProof(
            "the current voting set differs from the trusted one",
            where="voting",
            expected=trusted.set_id,
            actual=voting.set_id,
        )
    # [REJECT] The certificate is for the link from the block to one of its children
    link = (certificate.s_height, certificate.s_id, certificate.t_height)
    if link != (header.height, block_id_of(header), header.height + 1):
        raise InvalidProof(
            "the certificate does not finalise this block",
            where="certificate",
            expected=f"a link from {block_id_of(header).hex()} at {header.height} to height {header.height + 1}",
            actual=f"a link from {certificate.s_id.hex()} at {certificate.s_height} to height {certificate.t_height}",
        )
    pending = None
    if voting.pending is not None:
        pending = VotingSet(voting.set_id + 1, tuple(voting.pending.producers))
    # [REJECT] The certificate is signed by a quorum of the trusted set, and of the pending set if there is one
    try:
        check_certificate(certificate, [trusted, pending] if pending else [trusted], chain_id, is_valid=is_valid)
    except InvalidVote as error:
        raise InvalidProof.from_error(error, where=f"certificate.{error.where}") from None
    return pending
