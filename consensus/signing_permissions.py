"""Decides which keys of this node may sign now, and remembers what all keys have signed, to report it to peers.

Source: docs/spec/consensus.md, "After a start".
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from consensus.known_chain import KnownChain
from consensus.reported_times import ReportedTimes
from consensus.restart_guard import ChainStatus, PeerReport, RestartGuard, SigningStatus, SigningWait
from consensus.rows import (
    SigningWaitRow,
    read_final_id,
    read_header,
    read_signing_wait,
    signing_wait_key,
    vote_guard_key,
)
from consensus.votes import Link, SignatureCheck, VoteGuard, VotingSet, digest_of, link_of
from ledger.block import Certificate, SealedHeader, Vote, bitmap_indexes, block_id_of
from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.errors import InvalidBlock, InvalidVote
from ledger.genesis import Role
from ledger.state_entries import KeyStatus
from ledger.storage.store import Store

LATE_HEARTBEATS = 2
"""If the last block seems older than this many heartbeats, this node's clock may be ahead.

Even an idle chain has a block in each heartbeat.
"""
RECALL_BLOCKS = 256
"""Number of final blocks that are searched after a start for the latest signatures of each key."""


class LatestSignaturesByKey:
    """The highest vote and the latest header that each key has signed; every signature was verified.

    A peer that lost its record of votes gets a report of its own signatures. Nobody else can make these, so a false
    report cannot keep the peer from signing. After a restart, the latest signatures are read from the stored blocks.
    """

    def __init__(self) -> None:
        self._votes: dict[bytes, tuple[Link, bytes]] = {}
        self._headers: dict[bytes, SealedHeader] = {}

    def vote_of(self, key_id: bytes) -> Vote | None:
        """Return the vote of a key with the highest target, which also has the highest source (V2)."""
        found = self._votes.get(key_id)
        return Vote(*found[0].source, *found[0].target, key_id, found[1]) if found else None

    def header_of(self, key_id: bytes) -> SealedHeader | None:
        """Return the header of the latest slot that a key has sealed, without its certificate."""
        return self._headers.get(key_id)

    def add_vote(self, link: Link, key_id: bytes, signature: bytes) -> None:
        """Remember a vote if it is the highest of its key."""
        found = self._votes.get(key_id)
        if found is None or found[0].target.height < link.target.height:
            self._votes[key_id] = (link, signature)

    def add_certificate(self, certificate: Certificate, sets: Sequence[VotingSet]) -> None:
        """Remember the votes in a valid certificate, except those of voting sets that are not in ``sets``."""
        link = link_of(certificate)
        known = {voting_set.set_id: voting_set for voting_set in sets}
        for part in certificate.parts:
            if part.set_id in known:
                producers = known[part.set_id].producers
                for index, signature in zip(bitmap_indexes(part.signers), part.signatures, strict=True):
                    self.add_vote(link, producers[index].key_id, signature)

    def add_header(self, sealed: SealedHeader) -> None:
        """Remember a header if it is the latest of its producer."""
        key_id = sealed.header.producer_key_id
        found = self._headers.get(key_id)
        if found is None or found.header.slot < sealed.header.slot:
            self._headers[key_id] = SealedHeader(sealed.header, sealed.signature, None)


class SigningPermissions:
    """Decides when this node's keys may sign, and prevents signatures that contradict those that peers have seen.

    Attributes:
        restart_guard: decides for each key whether it may sign.
        latest: the latest signatures of every key.
    """

    def __init__(
        self,
        chain: KnownChain,
        store: Store,
        keys: Mapping[bytes, PrivateKey],
        set_guard: Callable[[VoteGuard], None],
        put: Callable[[bytes, bytes | None], None],
        is_valid: SignatureCheck,
        *,
        is_cautious: bool,
    ) -> None:
        """Read from the store which of this node's keys may not sign yet, and the latest signatures of all keys.

        keys: of this node, by key id.
        set_guard: sets new limits for later votes and blocks. They are on disk before anything else is sent.
        put: adds a row to write.
        is_cautious: False lets every key sign at once, without reports of peers: for a store that never loses its
        record of votes.
        """
        self.restart_guard = RestartGuard(chain.genesis.parameters.epoch_slots)
        self.latest = LatestSignaturesByKey()
        self._times = ReportedTimes(keys.keys(), chain.genesis.parameters.slot_ms)
        self._chain = chain
        self._keys = keys
        self._set_guard = set_guard
        self._put = put
        self._is_valid = is_valid
        self._is_cautious = is_cautious
        for key_id in keys:
            status = read_status(store, key_id) if is_cautious else SigningStatus.ALLOWED
            self.restart_guard.add_key(key_id, status)
            if status is SigningStatus.NEW:
                # From now on the store has a record of the key: while it waits for a seat, it will not wait again.
                self._write_status(key_id)
                set_guard(chain.guard)
        if is_cautious:
            self._read_recent_signatures(store)

    # -- signatures seen ---------------------------------------------------------------------------------------------

    def add_vote(self, link: Link, key_id: bytes, signature: bytes) -> None:
        """Remember a verified vote; if one of this node's keys signed it, check that the node has a record of it."""
        if not self._is_cautious:
            return
        self.latest.add_vote(link, key_id, signature)
        if key_id in self._keys:
            self._note_own_signature(key_id, VoteGuard().after_vote(link))

    def add_certificate(self, certificate: Certificate, sets: Sequence[VotingSet]) -> None:
        """Note the votes in a valid certificate; ``sets``: the voting sets that may have signed it."""
        if not self._is_cautious:
            return
        self.latest.add_certificate(certificate, sets)
        for key_id in self._keys:
            vote = self.latest.vote_of(key_id)
            if vote is not None:
                self._note_own_signature(key_id, VoteGuard().after_vote(link_of(vote)))

    def add_header(self, sealed: SealedHeader) -> None:
        """Remember a verified header; if one of this node's keys signed it, check that the node has a record of it."""
        if not self._is_cautious:
            return
        self.latest.add_header(sealed)
        if sealed.header.producer_key_id in self._keys:
            self._note_own_signature(sealed.header.producer_key_id, VoteGuard().after_seal(sealed.header.slot))

    def receive_report(
        self,
        peer_key_id: bytes,
        report: PeerReport,
        votes: Iterable[Vote],
        headers: Iterable[SealedHeader],
        *,
        slot: int,
    ) -> None:
        """Process a peer's report of the votes and headers it has seen of this node's keys; ``slot``: the current one.

        Raises InvalidVote or InvalidBlock for a signature that is not ours; the report does not count then.
        """
        for vote in votes:
            # [IGNORE] The reported vote is by a key of this node, and goes beyond what this node knows that key to have
            # signed
            if self._is_worth_verifying(vote.key_id, VoteGuard().after_vote(link_of(vote))):
                self._check_vote(vote)
                self.add_vote(link_of(vote), vote.key_id, vote.signature)
        for sealed in headers:
            if self._is_worth_verifying(sealed.header.producer_key_id, VoteGuard().after_seal(sealed.header.slot)):
                self._check_header(sealed)
                self.add_header(sealed)
        entry = self._chain.head.chain.state.keys.get(peer_key_id)
        member_id = entry.member_id if entry else ""
        self.restart_guard.receive_report(peer_key_id, report, member_id=member_id)
        self._times.add(member_id or peer_key_id, peer_slot=report.slot, own_slot=slot)
        self.update_waits(slot)

    def latest_signatures_of(self, key_ids: Iterable[bytes]) -> tuple[list[Vote], list[SealedHeader]]:
        """Return the latest votes and headers of these keys, the highest first, for a report to their owner."""
        ids = list(key_ids)
        votes = [vote for key_id in ids if (vote := self.latest.vote_of(key_id)) is not None]
        headers = [sealed for key_id in ids if (sealed := self.latest.header_of(key_id)) is not None]
        votes.sort(key=lambda vote: -vote.t_height)
        headers.sort(key=lambda sealed: -sealed.header.slot)
        return votes, headers

    # -- permission --------------------------------------------------------------------------------------------------

    def update_waits(self, slot: int) -> None:
        """Let the keys whose wait is over in ``slot`` sign again.

        A key whose record of votes is missing or outdated may from now on sign only for higher blocks than the present
        ones, and only in later slots.
        """
        chain = self._status(slot)
        justified_height = self._chain.head.finality.justified.height
        with_record = {
            key_id for key_id in self._keys if self.restart_guard.status(key_id) is SigningStatus.AWAITING_REPORTS
        }
        for key_id in self.restart_guard.update_waits(chain):
            if key_id not in with_record:
                # The key may only vote for blocks above the present ones, with no source below the justified block. It
                # may only seal in later slots than before. An unconfirmed time may be far ahead, and must not block the
                # key.
                next_slot = (slot if self.is_time_confirmed(slot) else self._chain.head.slot) + 1
                beyond = VoteGuard(chain.head_height + 1, max(justified_height, chain.final_height), next_slot)
                self._set_guard(self._chain.guard.combined_with(beyond))
                self._write_status(key_id)

    def may_vote(self, key_id: bytes) -> bool:
        """Tell whether a key of this node may vote."""
        return self.restart_guard.may_vote(key_id)

    def may_seal(self, key_id: bytes, slot: int) -> bool:
        """Return whether a key of this node may seal in ``slot``: the current one by its clock, or the next."""
        return self.restart_guard.may_seal(key_id, slot) and self.is_time_confirmed(slot)

    def is_time_confirmed(self, slot: int) -> bool:
        """Return whether ``slot`` is within two heartbeats of the head, or near the time that other voters report.

        A sole voter has nobody to ask, and neither has an engine that works without reports.
        """
        head = self._chain.head
        is_near_head = slot <= max(head.slot, 0) + LATE_HEARTBEATS * head.chain.state.parameters.heartbeat_slots
        is_exempt = not self._is_cautious or self.is_sole_voter
        return is_near_head or is_exempt or self._times.confirms(slot, head.next_voting)

    @property
    def is_sole_voter(self) -> bool:
        """Whether no other node votes on the next block."""
        return self._times.is_sole_voter(self._chain.head.next_voting)

    def longest_wait(self, slot: int) -> SigningWait:
        """Return why this node's keys may not sign yet."""
        return self.restart_guard.longest_wait(self._status(slot))

    # -- inside ------------------------------------------------------------------------------------------------------

    def _status(self, slot: int) -> ChainStatus:
        head = self._chain.head
        final = self._chain.final
        state = head.chain.state
        is_waiting = not all(map(self.may_vote, self._keys))
        # This runs in every slot, and the node keys matter only during a wait.
        keys = state.keys.items() if is_waiting else ()
        nodes = [key_id for key_id, key in keys if key.roles & Role.NODE and key.standing is not KeyStatus.REVOKED]
        heartbeat_slots = state.parameters.heartbeat_slots
        return ChainStatus(
            slot=slot,
            head_height=head.height,
            final_height=final.height,
            final_slot=final.slot,
            sets=head.next_voting,
            node_keys=nodes,
            heartbeat_slots=heartbeat_slots,
        )

    def _read_recent_signatures(self, store: Store) -> None:
        """Remember the signatures in the last final blocks."""
        final = self._chain.final
        for height in range(max(1, final.height - RECALL_BLOCKS + 1), final.height + 1):
            block_id = read_final_id(store, height)
            sealed = None if block_id is None else read_header(store, block_id)
            if sealed is not None:
                self.add_header(sealed)
                if sealed.certificate is not None:
                    # On the final chain, a set id identifies exactly one voting set.
                    self.add_certificate(sealed.certificate, final.next_voting)

    def _is_worth_verifying(self, key_id: bytes, proven: VoteGuard) -> bool:
        """Return whether a signature, if valid, would change the status or limits of one of this node's keys.

        proven: the limits that this signature sets for later ones.
        """
        if key_id not in self._keys:
            return False
        return self.restart_guard.status(key_id) is SigningStatus.NEW or not self._chain.guard.covers(proven)

    def _note_own_signature(self, key_id: bytes, proven: VoteGuard) -> None:
        """Process a verified signature by one of this node's keys, of which it may have no record.

        proven: the limits that this signature sets for later ones.
        """
        is_beyond_record = not self._chain.guard.covers(proven)
        if self.restart_guard.note_signature(key_id, is_beyond_record=is_beyond_record):
            self._write_status(key_id)
        if is_beyond_record:
            self._set_guard(self._chain.guard.combined_with(proven))

    def _write_status(self, key_id: bytes) -> None:
        """Store why a key may not sign yet, so that this is known after a restart."""
        status = self.restart_guard.status(key_id)
        is_waiting = status not in {SigningStatus.AWAITING_REPORTS, SigningStatus.ALLOWED}
        if self._is_cautious:
            self._put(signing_wait_key(key_id), encode(SigningWaitRow(status.value)) if is_waiting else None)

    def _check_vote(self, vote: Vote) -> None:
        # [REJECT] The reported vote is signed by this node's key
        digest = digest_of(self._chain.chain_id, link_of(vote))
        if not self._is_valid(self._keys[vote.key_id].public_key, digest, vote.signature):
            raise InvalidVote("the signature is not from this node's key", where="seen.votes", actual=vote.signature)

    def _check_header(self, sealed: SealedHeader) -> None:
        header = sealed.header
        # [REJECT] The reported header is of this chain, and is signed by this node's key
        is_ours = self._is_valid(self._keys[header.producer_key_id].public_key, block_id_of(header), sealed.signature)
        if header.chain_id != self._chain.chain_id or not is_ours:
            raise InvalidBlock(
                "the signature is not from this node's key", where="seen.headers", actual=sealed.signature
            )


def read_status(store: Store, key_id: bytes) -> SigningStatus:
    """Return the status of a key after a start, from the rows of the store."""
    row = read_signing_wait(store, key_id)
    if row is not None:
        return SigningStatus(row.standing)
    return SigningStatus.AWAITING_REPORTS if store.get(vote_guard_key(key_id)) is not None else SigningStatus.NEW
