"""Follows the final blocks of a node that is not trusted, and explains contradictions.

Source: docs/audit/light-client.md, "Following a chain".
"""

from collections import OrderedDict
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from consensus.votes import VotingSet, faults_tolerated
from consensus.voting_set_proof import VotingProof
from ledger.block import Header, SealedHeader
from ledger.errors import InvalidProof, LedgerError
from ledger.readable_json import to_readable
from ledger.util.caches import drop_oldest
from ledgerd.audit.light.client import HEADERS_MAX, HistoryMismatch, LightClient, LightSource, check_history, point_of
from ledgerd.audit.light.fork import DoubleVoter, Fork, SourceHistory, certificates_in, find_double_voters, find_fork

HEADERS_SHOWN_MAX: Final = HEADERS_MAX
"""Maximum number of new headers that are read. If there are more, only the header of the last final block is read.

The skipped blocks are still proven to be ancestors of that block. With ``all_headers``, none is skipped."""
RECENT_MAX: Final = 1_024
"""Number of recent final headers to remember, with which the answers of a node that is behind are compared."""
CONFLICT_HEADERS_MAX: Final = 64
"""Number of headers, from two conflicting blocks on, whose certificates are searched for producers that voted twice."""


@dataclass(frozen=True, slots=True)
class FinalHeader:
    """A verified header of a final block."""

    header: Header


@dataclass(frozen=True, slots=True)
class SkippedHeaders:
    """A range of final blocks whose headers were not read."""

    first: int
    last: int


@dataclass(frozen=True, slots=True)
class VotingSetChange:
    """A change of the voting set, in the final block at ``height``."""

    height: int
    old: VotingSet
    new: VotingSet


ChainEvent = FinalHeader | SkippedHeaders | VotingSetChange


@dataclass(frozen=True, slots=True)
class Conflict:
    """Two different blocks at one height that are both proven final, with the evidence.

    Attributes:
        lower: the proof that one of the two blocks is final.
        other: the header of the other block.
        higher: the proof of a final block that has ``other`` as an ancestor.
        accused: producers proven to have voted for both chains.
        tolerated: number of faulty producers with which the chain is still safe.
        fork: where the two chains diverge; None if this is unknown, for example because only one node was asked.
    """

    lower: VotingProof
    other: Header
    higher: VotingProof
    accused: list[DoubleVoter]
    tolerated: int
    fork: Fork | None = None

    def to_json(self) -> dict[str, Any]:
        """Return the evidence as JSON."""
        fork = self.fork
        return {
            "height": self.lower.header.height,
            "headers": [to_readable(self.lower.header), to_readable(self.other)],
            "proofs": [to_readable(self.lower), to_readable(self.higher)],
            "accused": [
                {"member_id": each.producer.member_id, "evidence": to_readable(each.evidence)} for each in self.accused
            ],
            "first_difference": None
            if fork is None
            else {"height": fork.height, "sides": [side.to_json() for side in fork.sides]},
        }


class ConflictingHistories(InvalidProof):
    """Raised if two different blocks at one height are final: more producers are faulty than the chain tolerates."""

    code = "two-histories"

    def __init__(self, conflict: Conflict) -> None:
        self.conflict = conflict
        super().__init__(
            "two different blocks are final at the same height",
            where=f"height {conflict.lower.header.height}",
            expected=point_of(conflict.lower.header).block_id,
            actual=point_of(conflict.other).block_id,
        )


class Follower(SourceHistory):
    """Follows the final blocks of one node with a light client, and verifies every answer.

    Attributes:
        is_behind: when last asked, the node had a lower final block than the client already knows.
    """

    def __init__(self, client: LightClient, source: LightSource, *, all_headers: bool = False) -> None:
        """all_headers: read every header, also if there are many."""
        super().__init__(client, source)
        self.is_behind = False
        self._all_headers = all_headers
        self._recent: OrderedDict[int, SealedHeader] = OrderedDict()

    def poll(self) -> Iterator[ChainEvent]:
        """Ask the source for its final block; yield headers and changes of the voting set since the last call.

        Raises InvalidProof for a false answer, ConflictingHistories if two histories are final.
        """
        before = None if self.client.final is None else self.client.final.header
        is_new = yield from self._catch_up()
        if is_new:
            yield from self._read_new_headers(before)

    def catch_up(self) -> list[VotingSetChange]:
        """Advance to the source's final block without reading the headers before it.

        Returns the changes of the voting set up to that block.
        """
        return list(self._catch_up())

    def _catch_up(self) -> Generator[VotingSetChange, None, bool]:
        """Advance to the source's final block, and yield each change of the voting set up to it.

        Returns False if the source has no final block, or a lower one than the client already knows; else True.
        """
        proof = self.source.final()
        self.is_behind = (0 if proof is None else proof.header.height) < self.client.point.height
        if proof is None or self.is_behind:
            if proof is not None:
                self._check_lower_final_block(proof)
            return False
        try:
            while self.client.trusted.set_id < proof.voting.set_id:
                yield from self._follow_changes(proof.voting.set_id)
            # The changes may have led to a later block than ``proof``.
            if proof.header.height >= self.client.point.height:
                self.client.advance(proof, self._path_to(proof))
        except HistoryMismatch as error:
            self.raise_conflict(error)
        return True

    def check_history_in(self, higher: Follower) -> None:
        """Check that this node's final block is an ancestor of another node's final block.

        higher: follows the other node. Raises InvalidProof if that is not proven, ConflictingHistories if the other
        node proves that another block is final at the same height.
        """
        lower = self.client.final
        final = higher.client.final
        if lower is None or final is None:
            return
        point = point_of(lower.header)
        end = point_of(final.header)
        try:
            if point.height == end.height:
                if point != end:
                    raise HistoryMismatch(lower, final, "two different blocks are final at the same height")
            else:
                check_history(point, final.header, higher.path(point.height, end.height))
        except InvalidProof as error:
            higher.raise_conflict(HistoryMismatch(lower, final, error.what), other=self)

    # -- new final blocks ------------------------------------------------------------------------------------------

    def _follow_changes(self, set_id: int) -> Iterator[VotingSetChange]:
        """Request, verify and yield the next changes of the voting set, up to set number ``set_id``.

        One answer may not have all of them, so the caller repeats this.
        """
        old = self.client.trusted
        changes = self.source.set_changes(old.set_id)[: set_id - old.set_id]
        if not changes:
            raise InvalidProof(
                "the node reports a voting set change without a proof",
                where=f"set {old.set_id + 1}",
                expected=f"a proof signed by voting sets {old.set_id} and {old.set_id + 1}",
            )
        for proof in changes:
            old = self.client.trusted
            new = self.client.change(proof, self._path_to(proof))
            yield VotingSetChange(proof.header.height, old, new)

    def _path_to(self, proof: VotingProof) -> list[bytes] | None:
        heights = sorted((self.client.point.height, proof.header.height))
        return self.path(*heights)

    def _read_new_headers(self, before: Header | None) -> Iterator[ChainEvent]:
        """Yield the headers of the blocks after ``before`` (None: genesis), up to the last final block."""
        assert self.client.final is not None
        last = self.client.final.header
        height = 0 if before is None else before.height
        if last.height - height > HEADERS_SHOWN_MAX and not self._all_headers:
            yield SkippedHeaders(height + 1, last.height - 1)
            height = last.height - 1
        while height + 1 < last.height:
            page = self._read_page(before, height + 1, last.height)
            for sealed in page:
                self._remember(sealed)
                yield FinalHeader(sealed.header)
            before = page[-1].header
            height = height + len(page)
        if height < last.height:
            yield FinalHeader(last)

    def _read_page(self, before: Header | None, first: int, end: int) -> Sequence[SealedHeader]:
        """Return verified headers from height ``first`` on, below ``end``."""
        count = min(HEADERS_MAX, end - first)
        page = self.source.headers(first, count)
        if not 0 < len(page) <= count:
            raise InvalidProof(
                "wrong number of headers", where=f"height {first}", expected=f"1 to {count}", actual=len(page)
            )
        self.client.check_page(before, page, self.path(first + len(page) - 1, end))
        return page

    def _remember(self, sealed: SealedHeader) -> None:
        self._recent[sealed.header.height] = sealed
        drop_oldest(self._recent, RECENT_MAX)

    # -- contradictions --------------------------------------------------------------------------------------------

    def _check_lower_final_block(self, proof: VotingProof) -> None:
        """Check that the source's final block, which is below the client's, is the one that the client has there.

        If the two blocks differ, raises ConflictingHistories if both are proven final, otherwise InvalidProof.
        """
        known = self._recent.get(proof.header.height)
        final = self.client.final
        if known is not None and final is not None and known.header != proof.header:
            if self.client.is_final(proof):
                raise ConflictingHistories(self._conflict(proof, known.header, final, None))
            raise InvalidProof(
                "the node reports a different final block from the one it proved earlier",
                where=f"height {proof.header.height}, field block_id",
                expected=point_of(known.header).block_id,
                actual=point_of(proof.header).block_id,
            )

    def raise_conflict(self, error: HistoryMismatch, *, other: Follower | None = None) -> None:
        """Raise ConflictingHistories if two different blocks are final at one height; otherwise raise ``error`` itself.

        error: two final blocks, of which the lower is not proven to be an ancestor of the higher. other: the source
        that has the lower block, if it is not this one.
        """
        lower = error.lower
        higher = error.higher
        height = lower.header.height
        if height == higher.header.height:
            raise ConflictingHistories(self._conflict(lower, higher.header, higher, other)) from None
        rival = self.block_in_history(height, higher.header)
        if rival is None or rival == lower.header:
            raise error
        raise ConflictingHistories(self._conflict(lower, rival, higher, other)) from None

    def _conflict(self, lower: VotingProof, rival: Header, higher: VotingProof, other: Follower | None) -> Conflict:
        if other is not None:
            try:
                fork = find_fork(other, self)
            except LedgerError:
                # A source does not give or prove its headers: report what is proven already.
                pass
            else:
                return Conflict(lower, rival, higher, fork.accused, fork.tolerated, fork)
        height = lower.header.height
        first = [lower.certificate, *certificates_in(list(self._recent.values()))]
        second = [higher.certificate, *self.certificates(height, CONFLICT_HEADERS_MAX)]
        sets = dict(self.client.sets)
        for proof in (lower, higher):
            voting = proof.voting
            if voting.pending is not None:
                sets.setdefault(voting.set_id + 1, VotingSet(voting.set_id + 1, tuple(voting.pending.producers)))
        accused = find_double_voters(first, second, sets, self.client.chain_id)
        return Conflict(lower, rival, higher, accused, faults_tolerated(len(lower.voting.producers)))
