"""Finds proofs that a producer broke the rules: two messages signed by one key that contradict each other.

A vote names a source and a target block. Each vote of an honest producer has a higher target than its previous vote,
and no lower source (rules V1 and V2). Two votes that break these rules are the proof. The remembered votes of a key
never contradict each other. So a new vote is compared with only two of them: the one with the next lower target, and
the one with the same or the next higher target.

Source: docs/spec/consensus.md, "Faults and evidence".
"""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, field

from consensus.block_checks import check_sealed_header
from consensus.engine_output import EngineOutput, FaultProven
from consensus.epochs import producer_at
from consensus.rows import evidence_key, read_evidence, read_final_id, read_header
from consensus.tree import BlockNode, BlockTree
from consensus.votes import SignatureCheck, digest_of, link_of
from ledger.block import SealedHeader, Vote, bitmap_indexes
from ledger.codec import encode
from ledger.crypto import key_id_of
from ledger.errors import InvalidVote, UnusableTransaction
from ledger.state.governance import find_accused_member
from ledger.state.governance_payloads import Evidence, SignedHeader, is_vote_fault
from ledger.state.state import State
from ledger.state.transition import ChainState
from ledger.state.validation import KeyOf
from ledger.storage.store import Store
from ledger.util.caches import drop_oldest

VOTES_REMEMBERED = 1_024
"""Maximum number of votes to remember of one key. Beyond it, the vote for the lowest block is dropped.

If more than half of the votes are for blocks above the final one, the vote for the highest block is dropped instead.
Otherwise a faulty producer could displace its earlier votes by votes for blocks far ahead.
"""
HEADERS_REMEMBERED = 64
"""Headers remembered of one key, of its latest slots."""
KEYS_REMEMBERED = 256
"""Keys whose messages are remembered, ten times the producers; the least recently used is dropped first."""


@dataclass(slots=True)
class _SignedMessages:
    """The remembered votes and headers of one key.

    Attributes:
        votes: ascending by the height of the target; the heights of their sources never decrease.
        headers: by slot.
    """

    public_key: bytes
    votes: list[Vote] = field(default_factory=list)
    headers: dict[int, SignedHeader] = field(default_factory=dict)


class FaultFinder:
    """Remembers the verified votes and headers of each key, and finds two that contradict each other.

    Attributes:
        final_height: height of the latest final block.
    """

    def __init__(self) -> None:
        self.final_height = 0
        self._keys: OrderedDict[bytes, _SignedMessages] = OrderedDict()

    def add_vote(self, vote: Vote, public_key: bytes) -> Evidence | None:
        """Remember a verified vote; return evidence if it contradicts an earlier one."""
        votes = self._messages_of(vote.key_id, public_key).votes
        index = bisect_left(votes, vote.t_height, key=_target)
        rival = _contradicting_neighbour(votes, index, vote)
        if rival is not None:
            return make_vote_evidence(public_key, rival, vote)
        if index == len(votes) or votes[index].t_height != vote.t_height:
            votes.insert(index, vote)
        if len(votes) > VOTES_REMEMBERED:
            is_far_ahead = votes[VOTES_REMEMBERED // 2].t_height > self.final_height
            votes.pop(-1 if is_far_ahead else 0)
        return None

    def double_signing_key(self, vote: Vote) -> bytes | None:
        """Return the public key of a vote's producer if the vote contradicts a remembered one, else None."""
        signed = self._keys.get(vote.key_id)
        if signed is None:
            return None
        index = bisect_left(signed.votes, vote.t_height, key=_target)
        return signed.public_key if _contradicting_neighbour(signed.votes, index, vote) is not None else None

    def add_header(self, signed_header: SignedHeader, public_key: bytes) -> Evidence | None:
        """Remember a verified header; return evidence if it contradicts an earlier one."""
        header = signed_header.header
        headers = self._messages_of(header.producer_key_id, public_key).headers
        other = headers.setdefault(header.slot, signed_header)
        if other.header != header:
            return Evidence(public_key, [], sorted((other, signed_header), key=encode))
        if len(headers) > HEADERS_REMEMBERED:
            del headers[min(headers)]
        return None

    def header_of(self, key_id: bytes, slot: int) -> SignedHeader | None:
        """Return the header that a key has signed for a slot; None if none is remembered."""
        signed = self._keys.get(key_id)
        return signed.headers.get(slot) if signed is not None else None

    def _messages_of(self, key_id: bytes, public_key: bytes) -> _SignedMessages:
        """Return the remembered messages of a key; if there are too many keys, forget the least recently used one."""
        signed = self._keys.pop(key_id, None) or _SignedMessages(public_key)
        self._keys[key_id] = signed
        drop_oldest(self._keys, KEYS_REMEMBERED)
        return signed


class DoubleSigningEvidence:
    """Keeps the evidence against producers that this node has found, until they are ejected.

    Attributes:
        kept: evidence by the id of the accused key, one for each key; also in the store.
    """

    def __init__(
        self, store: Store, output: EngineOutput, final: ChainState, *, key_of: KeyOf, is_valid: SignatureCheck
    ) -> None:
        """Load the evidence in the store.

        final: the chain after the final block. key_of: returns the entry of a key by its id, if any branch has it.
        """
        self.kept: dict[bytes, Evidence] = read_evidence(store)
        self._finder = FaultFinder()
        self._store = store
        self._chain_id = final.chain_id
        self._is_valid = is_valid
        self._key_of = key_of
        self._output = output
        self._final = final.state

    def add_vote(self, vote: Vote, public_key: bytes) -> None:
        """Check whether a verified vote contradicts an earlier vote of the same key; if so, keep both as evidence."""
        self._keep_evidence(self._finder.add_vote(vote, public_key))

    def check_late_vote(self, vote: Vote) -> None:
        """Check whether a vote that came too late to count contradicts an earlier vote of the same key.

        The signature is verified only if there is a contradiction. Raises InvalidVote if the signature is wrong.
        """
        public_key = self._finder.double_signing_key(vote)
        if public_key is None or vote.key_id in self.kept:
            return
        # [REJECT] The vote is signed by its voter
        if not self._is_valid(public_key, digest_of(self._chain_id, link_of(vote)), vote.signature):
            raise InvalidVote("invalid signature", where="signature", actual=vote.signature)
        self.add_vote(vote, public_key)

    def add_block(self, node: BlockNode, tree: BlockTree) -> None:
        """Look for double signing in a valid block, and keep what is found as evidence.

        The block's header and the votes in its certificate are compared with what the same keys signed earlier.
        """
        assert node.block is not None
        self.add_header(node.block.sealed, producer_at(node.schedule, node.slot).public_key)
        certificate = node.block.sealed.certificate
        votable = tree.votable_at(node, certificate.t_height) if certificate is not None else None
        if certificate is None or votable is None:
            return
        for part, voting_set in zip(certificate.parts, votable.voting, strict=True):
            for index, signature in zip(bitmap_indexes(part.signers), part.signatures, strict=True):
                producer = voting_set.producers[index]
                vote = Vote(*votable.link.source, *votable.link.target, producer.key_id, signature)
                self.add_vote(vote, producer.public_key)

    def add_header(self, sealed: SealedHeader, public_key: bytes) -> None:
        """Check whether a producer has signed another header for the same slot; if so, keep both as evidence.

        Two headers are a fault even if one of the blocks is invalid.
        """
        self._keep_evidence(self._finder.add_header(SignedHeader(sealed.header, sealed.signature), public_key))

    def check_late_header(self, sealed: SealedHeader) -> None:
        """Check whether the producer of a header that came too late to count sealed another block in the same slot.

        If so, both headers are kept as evidence. Raises InvalidBlock if the header is invalid.
        """
        header = sealed.header
        rival = self._finder.header_of(header.producer_key_id, header.slot) or self._final_header(header.height)
        key = self._key_of(header.producer_key_id)
        if rival is None or key is None or header.producer_key_id in self.kept:
            return
        other = rival.header
        if other == header or (other.slot, other.producer_key_id) != (header.slot, header.producer_key_id):
            return
        check_sealed_header(sealed, key.public_key, self._chain_id, self._is_valid)
        self._finder.add_header(rival, key.public_key)
        self.add_header(sealed, key.public_key)

    def drop_settled(self, final: State, height: int) -> None:
        """Drop evidence that can eject nobody any more; ``final``: the state after the final block at ``height``."""
        self._final = final
        self._finder.final_height = height
        for key_id in [key_id for key_id, evidence in self.kept.items() if is_settled(final, evidence)]:
            del self.kept[key_id]
            self._output.put(evidence_key(key_id), None)

    def _keep_evidence(self, evidence: Evidence | None) -> None:
        if evidence is None:
            return
        key_id = key_id_of(evidence.public_key)
        if key_id in self.kept or is_settled(self._final, evidence):
            return
        key = self._key_of(key_id)
        self.kept[key_id] = evidence
        self._output.put(evidence_key(key_id), encode(evidence))
        self._output.report(FaultProven(key.member_id if key else "", evidence))

    def _final_header(self, height: int) -> SignedHeader | None:
        block_id = read_final_id(self._store, height)
        sealed = read_header(self._store, block_id) if block_id is not None else None
        return SignedHeader(sealed.header, sealed.signature) if sealed is not None else None


def is_settled(state: State, evidence: Evidence) -> bool:
    """Return whether evidence can eject nobody any more: the member was ejected, readmitted since, or has left."""
    if key_id_of(evidence.public_key) not in state.keys:
        # Its key was admitted on a branch that is not final yet.
        return False
    try:
        find_accused_member(state, evidence)
    except UnusableTransaction:
        return True
    return False


def make_vote_evidence(public_key: bytes, a: Vote, b: Vote) -> Evidence:
    """Return the evidence that consists of two contradicting votes."""
    return Evidence(public_key, sorted((a, b), key=encode), [])


def _target(vote: Vote) -> int:
    return vote.t_height


def _contradicting_neighbour(votes: Sequence[Vote], index: int, vote: Vote) -> Vote | None:
    """Compare a vote with the two that have the nearest targets; return one that contradicts it, None if neither does.

    votes: sorted by target. index: the position in ``votes`` at which ``vote`` would be inserted.
    """
    return next((other for other in votes[max(0, index - 1) : index + 1] if is_vote_fault(other, vote)), None)
