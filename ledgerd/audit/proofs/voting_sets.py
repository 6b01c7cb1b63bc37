"""Verifies which producers were entitled to vote, by the proofs of all changes of the voting set since genesis.

Source: docs/spec/consensus.md, "Changing the voting set".
"""

from consensus.election import founding_state
from consensus.epochs import voting_sets
from consensus.votes import VotingSet
from consensus.voting_set_proof import VotingProof, check_voting_proof
from ledger.errors import InvalidProof
from ledger.genesis import Genesis


def genesis_voting_set(genesis: Genesis) -> VotingSet:
    """Return the voting set of genesis."""
    return voting_sets(founding_state(genesis))[0]


def check_final_block(proof: VotingProof, trusted: VotingSet, chain_id: bytes, *, where: str) -> VotingSet | None:
    """Check that the voting set ``trusted`` made a block final; return the next set if a change is pending, else None.

    where: the name of the proof, for errors. Raises InvalidProof.
    """
    try:
        return check_voting_proof(proof, trusted, chain_id)
    except InvalidProof as error:
        # All errors of the state proof are about its siblings.
        field = "siblings" if error.where in {"root", "path", "siblings"} else error.where
        raise InvalidProof.from_error(error, where=f"{where}.{field}") from None


def check_set_change(proof: VotingProof, trusted: VotingSet, chain_id: bytes, *, where: str) -> VotingSet:
    """Verify the proof of a change of the voting set; return the set that follows ``trusted``. Raises InvalidProof."""
    pending = check_final_block(proof, trusted, chain_id, where=where)
    # [REJECT] The proof's state has a pending change of the voting set
    if pending is None:
        raise InvalidProof(
            "the proof does not show a voting set change",
            where=f"{where}.voting.pending",
            expected="the next voting set",
        )
    return pending
