"""Derives from recent headers, without the blocks, which producers' votes count for a final block.

Each header has the hashes of the header before it and of its certificate. So headers that lead to a final block are
genuine, whoever sent them. A few are enough to find out which blocks can still get a certificate, and whose votes count
for them.

Source: docs/spec/protocol.md, "Snapshots".
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from consensus.epochs import ChainPosition
from consensus.tree import VotableBlock
from consensus.votes import BranchFinality, Checkpoint, Link, VotingSet, link_of, makes_final
from ledger.block import SealedHeader, block_id_of, certificate_hash
from ledger.errors import InvalidProof
from ledger.state.transition import ChainState


@dataclass(frozen=True, slots=True)
class VotingSetStart:
    """A voting set, and the height of the block in which the change to it began; 0 for the first set."""

    height: int
    voting_set: VotingSet


def check_linked(headers: Sequence[SealedHeader], final: SealedHeader) -> None:
    """Check that ``headers``, ascending, lead to ``final`` without a gap. Raises InvalidProof."""
    above = final.header
    for sealed in reversed(headers):
        # [REJECT] Each header is the parent of the one above it
        if sealed.header.height != above.height - 1 or block_id_of(sealed.header) != above.parent_id:
            raise InvalidProof("the headers do not form a chain", where="headers", expected=above.parent_id)
        above = sealed.header
    for sealed in (*headers, final):
        # [REJECT] The certificate has the hash that the header states
        if certificate_hash(sealed.certificate) != sealed.header.qc_hash:
            raise InvalidProof("the certificate does not match the header", where="headers.certificate")


def are_headers_sufficient(headers: Sequence[SealedHeader]) -> bool:
    """Return whether ``headers``, ascending up to that of a final block, are enough for ``derive_position``.

    They are enough if they begin with the first block of the chain, or if one at or below the highest certified block
    has a certificate that makes a block final. This final block determines who must vote for the blocks above.
    """
    justified: int | None = None
    for sealed in reversed(headers):
        if sealed.header.height == 1:
            return True
        if sealed.certificate is None:
            continue
        link = link_of(sealed.certificate)
        justified = link.target.height if justified is None else justified
        if sealed.header.height <= justified and makes_final(link):
            return True
    return False


def derive_position(
    chain: ChainState, headers: Sequence[SealedHeader], changes: Mapping[int, VotingSetStart]
) -> tuple[ChainPosition, tuple[VotingSet, ...], list[VotableBlock]]:
    """Return the ``ChainPosition`` of a final block, its voting sets, and its ancestors that can still be certified.

    chain: the chain after the final block. headers: the last ones up to that of the final block, as many as
    ``are_headers_sufficient`` requires. changes: every voting set that was elected up to the final block, by its id.
    """
    here = Checkpoint(0, chain.chain_id)
    finality = BranchFinality(here, here)
    last_records = 0
    found = []
    for sealed in headers:
        header = sealed.header
        voting = _sets_after(header.height - 1, finality.final.height, changes)
        if sealed.certificate is not None:
            finality = finality.with_certificate_on(link_of(sealed.certificate))
        if header.tx_count:
            last_records = header.height
        here = Checkpoint(header.height, block_id_of(header))
        found.append(VotableBlock(Link(finality.justified, here), voting))
    justified = finality.justified.height
    below = [votable for votable in found[:-1] if votable.link.target.height > justified]
    # The result must not depend on how far the headers reach.
    last_records = last_records if last_records > justified else 0
    return ChainPosition(chain, finality, last_records), found[-1].voting, below


def _sets_after(height: int, final_height: int, changes: Mapping[int, VotingSetStart]) -> tuple[VotingSet, ...]:
    """Return the voting sets that must sign a child of the block at ``height``.

    final_height: height of the highest block that is final by then.
    """
    current = max(set_id for set_id, change in changes.items() if change.height <= final_height)
    coming = changes.get(current + 1)
    sets = (changes[current].voting_set,)
    return sets if coming is None or coming.height > height else (*sets, coming.voting_set)
