"""Finds the height at which two conflicting final chains diverge, and the producers that voted for both.

Two conflicting blocks can only be final if more producers voted for both than the chain tolerates as faulty. The first
height at which the chains differ is found by binary search. Both still have the same voting set there, so the votes in
the headers from there on identify enough of these producers.

Source: docs/audit/light-client.md, "Comparing nodes"; docs/spec/consensus.md, "Why it is safe".
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from consensus.votes import VotingSet, digest_of, faults_tolerated, link_of
from ledger.block import Certificate, Header, SealedHeader, Vote, bitmap_indexes
from ledger.codec import encode
from ledger.crypto import is_valid_signature
from ledger.errors import InvalidProof, LedgerError
from ledger.readable_json import to_readable
from ledger.state.governance_payloads import Evidence, is_vote_fault
from ledger.state_entries import Producer
from ledgerd.audit.light.client import HEADERS_MAX, LightClient, LightSource, check_history, point_of

CERTIFICATE_PAGES_MAX: Final = 8
"""Number of pages, of HEADERS_MAX headers each, whose certificates are read from each history."""


@dataclass(frozen=True, slots=True)
class ForkSide:
    """One of two conflicting chains, at the first height where their blocks differ.

    Attributes:
        header: the header of this chain's block at that height.
        path: the Merkle proof that this block is an ancestor of ``final``; None if it is the parent of ``final``, or
            ``final`` itself.
        final: the header of this chain's last final block.
    """

    header: Header
    path: list[bytes] | None
    final: Header

    def to_json(self) -> dict[str, Any]:
        """Return this side of the fork as JSON."""
        return {
            "block_id": point_of(self.header).block_id.hex(),
            "header": to_readable(self.header),
            "history_path": to_readable(self.path or []),
            "final_height": self.final.height,
        }


@dataclass(frozen=True, slots=True)
class Fork:
    """The place where two chains diverge, with the producers that voted for both.

    Attributes:
        height: the first height at which the blocks differ.
        sides: the differing blocks; first that of the chain with the lower final block.
        accused: producers proven to have voted for both chains.
        tolerated: number of faulty producers with which the chain is still safe.
    """

    height: int
    sides: tuple[ForkSide, ForkSide]
    accused: list[DoubleVoter]
    tolerated: int


def find_fork(lower: SourceHistory, higher: SourceHistory) -> Fork:
    """Return where the chains of two sources diverge, and which producers voted for both.

    Raises InvalidProof if a source cannot prove its own blocks.
    """
    same = 0
    differs = lower.client.point.height
    while differs - same > 1:
        middle = (same + differs) // 2
        if _fork_side(lower, middle).header == _fork_side(higher, middle).header:
            same = middle
        else:
            differs = middle
    sides = _fork_side(lower, differs), _fork_side(higher, differs)
    if sides[0].header == sides[1].header:
        raise InvalidProof(
            "the nodes reported conflicting histories, but returned identical headers", where=f"height {differs}"
        )
    return _find_culprits(lower, higher, differs, sides)


def known_voting_sets(history: SourceHistory) -> dict[int, VotingSet]:
    """Return the recent voting sets that a node has proven, by number; if a change is pending, also the next set."""
    sets = dict(history.client.sets)
    final = history.client.final
    if final is not None and final.voting.pending is not None:
        number = final.voting.set_id + 1
        sets.setdefault(number, VotingSet(number, tuple(final.voting.pending.producers)))
    return sets


def _fork_side(history: SourceHistory, height: int) -> ForkSide:
    """Return one side of a fork: the source's block at a height, with its proof."""
    final = history.client.final
    assert final is not None
    if height == final.header.height:
        return ForkSide(final.header, None, final.header)
    header = history.block_in_history(height, final.header)
    if header is None:
        raise InvalidProof("the node did not return this header from its own history", where=f"height {height}")
    return ForkSide(header, history.path(height, final.header.height), final.header)


def _find_culprits(lower: SourceHistory, higher: SourceHistory, height: int, sides: tuple[ForkSide, ForkSide]) -> Fork:
    lower_sets = known_voting_sets(lower)
    higher_sets = known_voting_sets(higher)
    first = _last_certificate(lower)
    second = _last_certificate(higher)
    accused: list[DoubleVoter] = []
    tolerated = 0
    for page in range(CERTIFICATE_PAGES_MAX):
        above = height + page * HEADERS_MAX
        new = lower.certificates(above, HEADERS_MAX), higher.certificates(above, HEADERS_MAX)
        first = [*first, *new[0]]
        second = [*second, *new[1]]
        if not page:
            tolerated = faults_tolerated(_voting_set_size(new[0] or first, lower_sets))
        accused = find_double_voters(first, second, lower_sets, lower.client.chain_id, other_sets=higher_sets)
        if len(accused) > tolerated or not (new[0] or new[1]):
            break
    return Fork(height, sides, accused, tolerated)


def _last_certificate(history: SourceHistory) -> list[Certificate]:
    return [] if history.client.final is None else [history.client.final.certificate]


def _voting_set_size(certificates: list[Certificate], sets: dict[int, VotingSet]) -> int:
    """Return the number of producers in the voting set that made the first certificate; 1 if the set is unknown."""
    number = min((part.set_id for part in certificates[0].parts), default=0)
    return len(sets[number].producers) if number in sets else 1


class SourceHistory:
    """Requests earlier blocks of a source's chain, and verifies that they are ancestors of its final block."""

    def __init__(self, client: LightClient, source: LightSource) -> None:
        self.client = client
        self.source = source

    def path(self, low: int, high: int) -> list[bytes] | None:
        """Request the Merkle proof that the block at height ``low`` is an ancestor of the one at height ``high``.

        Return None if it is the parent, which needs no proof.
        """
        return None if high - low <= 1 else self.source.history(low, high)

    def block_in_history(self, height: int, final: Header) -> Header | None:
        """Return the header at ``height`` in the chain that ends with the block ``final``.

        Returns None if the source does not send this header. Raises InvalidProof if it sends one, but does not prove
        that it is an ancestor of ``final``.
        """
        page = self.source.headers(height, 1)
        if not page:
            return None
        check_history(point_of(page[0].header), final, self.path(height, final.height))
        return page[0].header

    def certificates(self, height: int, count: int) -> list[Certificate]:
        """Return the certificates (votes) in ``count`` headers from ``height`` on; [] if the node does not answer."""
        try:
            return certificates_in(self.source.headers(height, count))
        except LedgerError:
            return []


def certificates_in(page: Sequence[SealedHeader]) -> list[Certificate]:
    """Return the certificates (a quorum's votes for an earlier block) that headers contain."""
    return [sealed.certificate for sealed in page if sealed.certificate is not None]


@dataclass(frozen=True, slots=True)
class DoubleVoter:
    """A producer that voted for two conflicting chains, with both votes."""

    producer: Producer
    evidence: Evidence


def find_double_voters(
    first: Iterable[Certificate],
    second: Iterable[Certificate],
    sets: Mapping[int, VotingSet],
    chain_id: bytes,
    *,
    other_sets: Mapping[int, VotingSet] | None = None,
) -> list[DoubleVoter]:
    """Return the producers that signed contradicting votes, one in each of two histories, sorted by member id.

    first, second: certificates of each history; their signatures are verified here. sets: voting sets by number.
    other_sets: the voting sets of the second history, if they differ.
    """
    first_votes = _valid_votes(first, sets, chain_id)
    second_votes = _valid_votes(second, sets if other_sets is None else other_sets, chain_id)
    double_voters: dict[str, DoubleVoter] = {}
    for key_id, (producer, votes) in first_votes.items():
        _, others = second_votes.get(key_id, (producer, {}))
        pair = next(((a, b) for a in votes.values() for b in others.values() if is_vote_fault(a, b)), None)
        if pair is not None:
            # A member that changed its key in between counts once.
            evidence = Evidence(producer.public_key, sorted(pair, key=encode), [])
            double_voters.setdefault(producer.member_id, DoubleVoter(producer, evidence))
    return [double_voters[member_id] for member_id in sorted(double_voters)]


def _valid_votes(
    certificates: Iterable[Certificate], sets: Mapping[int, VotingSet], chain_id: bytes
) -> dict[bytes, tuple[Producer, dict[bytes, Vote]]]:
    """Return the valid votes in certificates, by the voter's key id."""
    votes: dict[bytes, tuple[Producer, dict[bytes, Vote]]] = {}
    for certificate in certificates:
        link = link_of(certificate)
        digest = digest_of(chain_id, link)
        for part in certificate.parts:
            voting_set = sets.get(part.set_id)
            producers = voting_set.producers if voting_set else ()
            for index, signature in zip(bitmap_indexes(part.signers), part.signatures, strict=False):
                if index < len(producers) and is_valid_signature(producers[index].public_key, digest, signature):
                    producer = producers[index]
                    vote = Vote(*link.source, *link.target, producer.key_id, signature)
                    votes.setdefault(producer.key_id, (producer, {}))[1][encode(vote)] = vote
    return votes
