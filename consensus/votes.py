"""Counts votes, makes certificates from them, and derives which blocks are final.

A *vote* is for one block, the *target*. It also names a *source*: the highest earlier block for which the target's own
chain carries a certificate. The two blocks are called a *link*. A *certificate* is the signatures of a quorum on one
link. Genesis is *justified*, and so is every block that has a certificate and a justified source. A justified block is
*final* once its direct child is certified by a link from it.

For example, with four producers, of which three are a quorum::

    three votes for the link    certify    and make final
    6 -> 7                      block 7    block 6
    7 -> 9                      block 9    nothing, because 9 is not the direct child of 7
    9 -> 10                     block 10   block 9, and with it blocks 7 and 8

A voter cannot choose the source. All honest votes for a block therefore have the same link, and quorums do not split.

Two conflicting blocks are never both final while fewer than a third of the producers break the promises of
``VoteGuard``; docs/spec/consensus.md, "Why it is safe", has the proof. The guard must therefore survive a crash.
``VotePool`` is only in memory, and producers send their votes again while a block is not final.

In the fields of a vote or certificate, ``s_`` stands for the source and ``t_`` for the target.

Source: docs/spec/consensus.md, "Quorum" and "Votes, certificates, finality".
"""

from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import NamedTuple

from ledger.block import Certificate, CertificatePart, Vote, bitmap_indexes, void_bitmap, vote_digest
from ledger.codec import INT_MAX, Count, Wire
from ledger.crypto import is_valid_signature
from ledger.errors import InvalidVote
from ledger.state_entries import Producer

FAULT_TOLERANT_MIN = 4
"""With fewer producers a chain runs but tolerates no fault."""
VOTES_PER_PRODUCER_MAX = 256
"""The most votes that are kept of one producer. The oldest is dropped first; an honest producer needs a handful."""
TARGET_AHEAD_MAX = 20_000
"""Votes for blocks that are more than this many heights above the final one are not kept."""

SignatureCheck = Callable[[bytes, bytes, bytes], bool]
"""Tells whether a signature is by a public key over a digest: (public_key, digest, signature)."""


def faults_tolerated(producers: int) -> int:
    """Return ``f = (n - 1) // 3``: how many of ``producers`` may be faulty in any way."""
    return (producers - 1) // 3


def quorum_of(producers: int) -> int:
    """Return how many of ``producers`` are a quorum: more than two thirds. Any two quorums share an honest one."""
    return 2 * producers // 3 + 1


class Checkpoint(NamedTuple):
    """The height and id of a block, by which votes name it."""

    height: int
    block_id: bytes


class Link(NamedTuple):
    """The two blocks that a vote names: the target is the block that it is for, the source an earlier certified one."""

    source: Checkpoint
    target: Checkpoint


class BranchFinality(NamedTuple):
    """The highest justified and the highest final block of a branch, as the certificates in its blocks prove.

    Attributes:
        justified: The highest certified block. Votes for the latest block of the branch must name it as their source.
        final: The highest final block.
    """

    justified: Checkpoint
    final: Checkpoint

    def with_certificate_on(self, link: Link) -> BranchFinality:
        """Return the highest certified and final blocks after one more certificate: that of the votes for ``link``."""
        return BranchFinality(link.target, link.source if makes_final(link) else self.final)


def makes_final(link: Link) -> bool:
    """Tell whether a certificate on ``link`` makes its source final: the target is one height above the source."""
    return link.target.height == link.source.height + 1


@dataclass(frozen=True, slots=True)
class VotingSet:
    """The producers that vote on a block; a quorum of them certifies it.

    Attributes:
        set_id: The number of the set. It is 0 in genesis, and grows by one with each change.
        producers: The voters, ordered by rank. A certificate's bitmap of signers follows this order.
    """

    set_id: int
    producers: tuple[Producer, ...]

    @property
    def quorum(self) -> int:
        """Return how many signatures of the set certify a block."""
        return quorum_of(len(self.producers))

    def is_quorum(self, key_ids: AbstractSet[bytes]) -> bool:
        """Tell whether a quorum of the set is among ``key_ids``."""
        return sum(producer.key_id in key_ids for producer in self.producers) >= self.quorum


class VoteGuard(Wire, frozen=True):
    """The limits for a producer's next votes and blocks, so that none contradicts its earlier ones.

    New limits are written to disk before the vote or block that sets them is sent.

    The producer makes three promises:

    - V1: each vote has a higher target than the one before.
    - V2: no vote has a lower source than an earlier one.
    - V3: each block is sealed in a later slot than the one before.

    Each field holds the lowest value that is still allowed, so a guard of zeros allows everything (ADR 0004).
    """

    next_target: Count = 0
    """The lowest height of a target block for which the producer may still vote (V1)."""
    max_source: Count = 0
    """The highest source that the producer has named so far, and so the lowest that it may still name (V2)."""
    next_slot: Count = 0
    """The lowest slot in which the producer may still seal a block (V3)."""

    def may_vote(self, link: Link) -> bool:
        """Return whether a vote for ``link`` contradicts no earlier vote (V1 and V2)."""
        return link.target.height >= self.next_target and link.source.height >= self.max_source

    def covers(self, other: VoteGuard) -> bool:
        """Return whether these limits are at least as strict as ``other``."""
        return self.combined_with(other) == self

    def combined_with(self, other: VoteGuard) -> VoteGuard:
        """Return the stricter limits of both."""
        return VoteGuard(
            max(self.next_target, other.next_target),
            max(self.max_source, other.max_source),
            max(self.next_slot, other.next_slot),
        )

    def after_vote(self, link: Link) -> VoteGuard:
        """Return the limits after a vote for ``link``."""
        next_target = min(link.target.height + 1, INT_MAX)
        return VoteGuard(next_target, max(self.max_source, link.source.height), self.next_slot)

    def after_seal(self, slot: int) -> VoteGuard:
        """Return the limits after a block was sealed in ``slot``."""
        return VoteGuard(self.next_target, self.max_source, min(slot + 1, INT_MAX))


def link_of(vote: Vote | Certificate) -> Link:
    """Return source and target of a vote or certificate."""
    return Link(Checkpoint(vote.s_height, vote.s_id), Checkpoint(vote.t_height, vote.t_id))


def digest_of(chain_id: bytes, link: Link) -> bytes:
    """Return the digest that a producer signs to vote for ``link``."""
    return vote_digest(chain_id, *link.source, *link.target)


class VotePool:
    """Collects verified votes for blocks above the final one, and makes certificates from them."""

    def __init__(self, chain_id: bytes, is_valid: SignatureCheck = is_valid_signature) -> None:
        self._chain_id = chain_id
        self._is_valid = is_valid
        self._signatures_by_link: dict[Link, dict[bytes, bytes]] = {}
        """The signatures on each link, by key id."""
        self._links_by_key: dict[bytes, list[Link]] = {}
        """The links that each key has voted for, the oldest vote first."""

    def is_full_for(self, key_id: bytes) -> bool:
        """Tell whether the pool holds so many votes of ``key_id`` that another one would drop the oldest."""
        return len(self._links_by_key.get(key_id, ())) >= VOTES_PER_PRODUCER_MAX

    def add(self, vote: Vote, public_key: bytes) -> bool:
        """Add a vote; return False if the pool has it already. Raises InvalidVote for a wrong signature."""
        link = link_of(vote)
        if self.signature(link, vote.key_id) is not None:
            return False

        # [REJECT] The vote is signed by its producer
        if not self._is_valid(public_key, digest_of(self._chain_id, link), vote.signature):
            raise InvalidVote("invalid signature", where="signature", actual=vote.signature)

        self._signatures_by_link.setdefault(link, {})[vote.key_id] = vote.signature
        links = self._links_by_key.setdefault(vote.key_id, [])
        links.append(link)

        # A faulty producer can sign any number of votes, but pushes out only its own.
        if len(links) > VOTES_PER_PRODUCER_MAX:
            oldest = links.pop(0)
            del self._signatures_by_link[oldest][vote.key_id]
            if not self._signatures_by_link[oldest]:
                del self._signatures_by_link[oldest]
        return True

    def certificate(self, link: Link, sets: Sequence[VotingSet]) -> Certificate | None:
        """Return the certificate for the block ``link.target``; None until a quorum of every set has voted for it.

        Only votes that also name the source block of ``link`` count. There are two ``sets`` while the voting set is
        changing, and otherwise one.
        """
        votes = self._signatures_by_link.get(link, {})
        parts = []
        for voting_set in sets:
            voted = [rank for rank, producer in enumerate(voting_set.producers) if producer.key_id in votes]
            # A valid certificate has exactly a quorum of signatures, so further votes are left out.
            signers = voted[: voting_set.quorum]
            if len(signers) < voting_set.quorum:
                return None

            signatures = [votes[voting_set.producers[rank].key_id] for rank in signers]
            # The bitmap of signers has the same format as that of a transaction's void records.
            bitmap = void_bitmap(signers, len(voting_set.producers))
            parts.append(CertificatePart(voting_set.set_id, bitmap, signatures))
        return Certificate(*link.source, *link.target, parts)

    def signature(self, link: Link, key_id: bytes) -> bytes | None:
        """Return the verified signature on the vote of ``key_id`` for ``link``; None if there is no such vote."""
        return self._signatures_by_link.get(link, {}).get(key_id)

    def voters(self, link: Link) -> AbstractSet[bytes]:
        """Return the ids of the keys that have voted for ``link``."""
        return self._signatures_by_link.get(link, {}).keys()

    def prune(self, final_height: int) -> None:
        """Drop votes for targets at or below the final block."""
        self._signatures_by_link = {
            link: votes for link, votes in self._signatures_by_link.items() if link.target.height > final_height
        }
        for key_id, links in self._links_by_key.items():
            self._links_by_key[key_id] = [link for link in links if link.target.height > final_height]


def check_certificate(
    certificate: Certificate,
    sets: Sequence[VotingSet],
    chain_id: bytes,
    verified_signature: Callable[[Link, bytes], bytes | None] = lambda _link, _key: None,
    is_valid: SignatureCheck = is_valid_signature,
) -> None:
    """Raise InvalidVote unless ``certificate`` has valid signatures by a quorum of each of ``sets``, in their order.

    ``verified_signature`` is given a link and a key id. It returns the signature of that vote if this node has verified
    it before, and otherwise None. A signature that it returns is not verified again.
    """
    link = link_of(certificate)
    digest = digest_of(chain_id, link)

    # [REJECT] The certificate's target is above its source
    if link.target.height <= link.source.height:
        raise InvalidVote(
            "the vote's target block must be higher than its source block",
            where="t_height",
            expected=f"> {link.source.height}",
        )

    # [REJECT] The certificate has a part for each voting set that must sign
    if [part.set_id for part in certificate.parts] != [voting_set.set_id for voting_set in sets]:
        raise InvalidVote(
            "the certificate was signed by the wrong voting sets",
            where="parts",
            expected=[voting_set.set_id for voting_set in sets],
            actual=[part.set_id for part in certificate.parts],
        )

    for part, voting_set in zip(certificate.parts, sets, strict=True):
        signers = bitmap_indexes(part.signers)
        size = len(voting_set.producers)

        # [REJECT] The bitmap has one bit for each producer of the set, rounded up to whole bytes
        has_wrong_length = len(part.signers) != (size + 7) // 8
        if has_wrong_length or (signers and signers[-1] >= size):
            raise InvalidVote(
                "the bitmap does not match the size of the voting set",
                where="parts.signers",
                expected=f"{size} producers",
            )

        # [REJECT] The part has exactly a quorum of signers, with one signature each
        if len(signers) != voting_set.quorum or len(part.signatures) != len(signers):
            raise InvalidVote(
                "the certificate does not have a quorum of signatures",
                where="parts.signers",
                expected=voting_set.quorum,
                actual=len(signers),
            )

        for index, signature in zip(signers, part.signatures, strict=True):
            producer = voting_set.producers[index]
            if verified_signature(link, producer.key_id) == signature:
                continue
            # [REJECT] Every signature is valid
            if not is_valid(producer.public_key, digest, signature):
                raise InvalidVote("invalid signature", where="parts.signatures", actual=signature)
