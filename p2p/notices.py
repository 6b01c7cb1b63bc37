"""Stores notices: data that members publish to all nodes for at most an hour, such as registrations. Does no I/O.

New notices are forwarded from peer to peer. Peers also compare digests and request what they lack, so that a node that
connects later gets all notices.

Source: docs/spec/protocol.md, "Notices".
"""

from collections.abc import Callable, Mapping
from itertools import batched, chain, islice

from ledger.crypto import hash_of, verify
from ledger.errors import PeerError
from ledger.genesis import MEMBERS_MAX
from p2p import limits
from p2p.call_messages import (
    DIGEST_BYTES,
    GROUPS,
    GetNotices,
    MemberNoticeDigests,
    MemberNoticeGroups,
    Notice,
    NoticeDigests,
    Notices,
)
from p2p.peer_scores import PeerId
from p2p.rate_limit import RateLimit


def notice_digest(chain_id: bytes, notice: Notice) -> bytes:
    """Return the hash that a node signs to publish a notice for its member."""
    return hash_of("notice", (chain_id, notice.key_id, notice.name, notice.from_ms, notice.until_ms, notice.raw))


class _MemberNotices:
    """The data that one member has published, in groups whose digests are compared with those of peers."""

    __slots__ = ("allowed", "asked_ms", "digests", "groups", "used")

    def __init__(self) -> None:
        self.groups: list[dict[bytes, Notice]] = [{} for _ in range(GROUPS)]
        self.digests = [0] * GROUPS
        self.used = 0
        self.allowed = RateLimit(limits.NOTICES_BURST_MAX, limits.NOTICES_PER_S, 1_000)
        self.asked_ms: dict[int, int] = {}

    @property
    def count(self) -> int:
        """Return the number of notices."""
        return sum(map(len, self.groups))

    def find(self, name: bytes) -> Notice | None:
        """Return a notice by its name."""
        return self.groups[name[0] % GROUPS].get(name)

    def put(self, notice: Notice) -> None:
        """Add a notice, or replace the one with the same name."""
        self.remove(notice.name)
        number = notice.name[0] % GROUPS
        self.groups[number][notice.name] = notice
        self.digests[number] ^= _digest_of(notice)
        self.used += _size_of(notice)

    def remove(self, name: bytes) -> None:
        """Remove a notice by its name."""
        number = name[0] % GROUPS
        notice = self.groups[number].pop(name, None)
        if notice is not None:
            self.digests[number] ^= _digest_of(notice)
            self.used -= _size_of(notice)

    def has_room(self, notice: Notice, share: int) -> bool:
        """Return whether a notice fits into the member's share of bytes."""
        known = self.find(notice.name)
        return self.used - (_size_of(known) if known is not None else 0) + _size_of(notice) <= share

    def encoded_digests(self) -> bytes:
        """Return the digests of all groups of notices as bytes, to be sent to peers."""
        return b"".join(digest.to_bytes(DIGEST_BYTES) for digest in self.digests)


class NoticeStore:
    """Stores the notices of all members, such as registrations of users, and exchanges them with peers.

    node_key: returns member and public key by the id of a node key, or None.
    members: returns the chain's members by id; the more there are, the less each may publish.
    """

    def __init__(
        self,
        chain_id: bytes,
        node_key: Callable[[bytes], tuple[str, bytes] | None],
        members: Callable[[], Mapping[str, object]],
    ) -> None:
        self._chain_id = chain_id
        self._node_key = node_key
        self._members = members
        self._by_member: dict[str, _MemberNotices] = {}
        self._missing: dict[PeerId, dict[tuple[str, int], tuple[int, int]]] = {}
        """By peer: the groups of which it has other notices than this node. For each member and group: the peer's
        digest and about how many notices the group has."""
        self._coming: dict[PeerId, int] = {}
        """By peer: how many requested notices may still arrive."""
        self._answers: dict[PeerId, RateLimit] = {}
        self._comparisons: dict[PeerId, RateLimit] = {}
        self._turn = 0

    def __len__(self) -> int:
        return sum(own.count for own in self._by_member.values())

    def peer_up(self, peer_id: PeerId) -> None:
        """Add a peer that has connected."""
        self._answers[peer_id] = RateLimit(limits.NOTICE_ANSWERS_BURST_MAX, 1, 1_000)
        self._comparisons[peer_id] = RateLimit(2, 1, limits.NOTICE_DIGESTS_MIN_MS)

    def peer_down(self, peer_id: PeerId) -> None:
        """Remove a peer that has disconnected."""
        self._answers.pop(peer_id, None)
        self._comparisons.pop(peer_id, None)
        self._missing.pop(peer_id, None)
        self._coming.pop(peer_id, None)

    # -- notices -----------------------------------------------------------------------------------------------------

    def publish(self, notice: Notice, member_id: str) -> bool:
        """Add a notice of this node; return False if its member has published too much."""
        own = self._by_member.setdefault(member_id, _MemberNotices())
        if not own.has_room(notice, self._bytes_per_member()):
            return False
        own.put(notice)
        return True

    def find(self, member_id: str, name: bytes) -> Notice | None:
        """Return a member's notice by its name."""
        own = self._by_member.get(member_id)
        return None if own is None else own.find(name)

    def receive(self, message: Notices, sender: PeerId, *, now_ms: int, wall_ms: int) -> list[tuple[str, Notice]]:
        """Add notices; return the new ones with their members. Raises LedgerError for an invalid one."""
        new = []
        for notice in message.notices:
            member_id = self._add_if_new(notice, sender if message.is_answer else None, now_ms=now_ms, wall_ms=wall_ms)
            if member_id is not None:
                new.append((member_id, notice))
        return new

    def _add_if_new(self, notice: Notice, asked: PeerId | None, *, now_ms: int, wall_ms: int) -> str | None:
        """Add a notice if it is new, and return its member's id; return None if the notice is ignored.

        asked: the peer that sent the notice as an answer; None if the notice was forwarded.
        """
        # [REJECT] The notice is valid for at most an hour.
        if not notice.from_ms <= notice.until_ms <= notice.from_ms + limits.NOTICE_LIFE_MS_MAX:
            raise PeerError(
                "the notice's lifetime exceeds the limit",
                where="notices.until_ms",
                actual=notice.until_ms - notice.from_ms,
            )
        # [IGNORE] The notice has not expired, and does not come from a clock that is far ahead.
        if notice.until_ms <= wall_ms or notice.from_ms > wall_ms + limits.CARD_AHEAD_MS_MAX:
            return None
        # [IGNORE] The notice's node key is known here.
        node = self._node_key(notice.key_id)
        if node is None:
            return None
        member_id, public_key = node
        own = self._by_member.setdefault(member_id, _MemberNotices())
        # [IGNORE] The notice is newer than the one that is stored under its name.
        known = own.find(notice.name)
        if known is not None and _sort_key(known) >= _sort_key(notice):
            return None
        # [IGNORE] The member stays within its share of the memory, and within its rate of notices.
        if not own.has_room(notice, self._bytes_per_member()) or not self._is_within_rate(asked, own, now_ms=now_ms):
            return None
        # [REJECT] The notice is signed by its node key.
        verify(public_key, notice_digest(self._chain_id, notice), notice.signature, where="notices.signature")
        own.put(notice)
        return member_id

    def _is_within_rate(self, asked: PeerId | None, own: _MemberNotices, *, now_ms: int) -> bool:
        """Return whether a notice may be processed now under the rate limit, which does not apply to requested ones."""
        if asked is not None and self._coming.get(asked, 0) > 0:
            self._coming[asked] -= 1
            return True
        return own.allowed.take(now_ms=now_ms)

    def _bytes_per_member(self) -> int:
        """Return how many bytes the notices of one member may take."""
        return min(limits.NOTICES_BYTES_PER_MEMBER, limits.NOTICES_BYTES_MAX // max(1, len(self._members())))

    def expire(self, *, wall_ms: int) -> None:
        """Remove expired notices, and those of nodes whose keys are no longer valid.

        Each call checks only one group of notices, the next one in turn.
        """
        self._turn = (self._turn + 1) % GROUPS
        for member_id, own in self._by_member.items():
            group = own.groups[self._turn].values()
            gone = {
                key_id
                for key_id in {notice.key_id for notice in group}
                if (node := self._node_key(key_id)) is None or node[0] != member_id
            }
            for name in [notice.name for notice in group if notice.until_ms <= wall_ms or notice.key_id in gone]:
                own.remove(name)

    # -- synchronisation with peers ---------------------------------------------------------------------------------

    def digests(self) -> NoticeDigests:
        """Return a message with the digests of all notices, which peers compare with theirs."""
        said = [
            MemberNoticeDigests(member_id, own.count, own.encoded_digests())
            for member_id, own in sorted(self._by_member.items())
            if own.used
        ]
        return NoticeDigests(said[:MEMBERS_MAX])

    def receive_digests(self, message: NoticeDigests, sender: PeerId, *, now_ms: int) -> None:
        """Compare the digests of a peer with ours, to find the notices that are missing here."""
        heard = self._comparisons.get(sender)
        # [IGNORE] The peer is connected, and stays within its rate limit for ``NoticeDigests`` messages.
        if heard is None or not heard.take(now_ms=now_ms):
            return
        members = self._members()
        missing = self._missing.setdefault(sender, {})
        missing.clear()
        for said in message.members:
            # [IGNORE] The digest is of a known member.
            if said.member_id not in members:
                continue
            own = self._by_member.setdefault(said.member_id, _MemberNotices())
            if own.encoded_digests() == said.digests:
                continue
            for number, ours in enumerate(own.digests):
                theirs = int.from_bytes(said.digests[number * DIGEST_BYTES : (number + 1) * DIGEST_BYTES])
                if theirs not in {0, ours}:
                    missing[said.member_id, number] = (theirs, said.count // GROUPS + 1)

    def requests(self, *, now_ms: int) -> list[tuple[PeerId, GetNotices]]:
        """Return the requests to send now for missing notices, about ``limits.NOTICES_WANTED`` in all.

        Each group of notices is requested from only one peer at a time.
        """
        found = []
        waiting = [(peer_id, missing) for peer_id, missing in self._missing.items() if missing]
        for peer_id, missing in waiting:
            room = limits.NOTICES_WANTED // len(waiting)
            groups = dict[str, list[int]]()
            for (member_id, number), (digest, count) in list(missing.items()):
                own = self._by_member[member_id]
                if own.digests[number] == digest:
                    del missing[member_id, number]
                elif now_ms - own.asked_ms.get(number, 0) >= limits.NOTICES_RETRY_MS:
                    del missing[member_id, number]
                    own.asked_ms[number] = now_ms
                    groups.setdefault(member_id, []).append(number)
                    room -= count
                    if room <= 0:
                        break
            if groups:
                self._coming[peer_id] = limits.NOTICES_WANTED
                found.append((peer_id, GetNotices([MemberNoticeGroups(*each) for each in groups.items()])))
        return found

    def answer(self, message: GetNotices, sender: PeerId, *, now_ms: int) -> list[Notices]:
        """Return the notices that a peer requests; an empty list if the peer sends too many requests."""
        answers = self._answers.get(sender)
        if answers is None or not answers.take(now_ms=now_ms):
            return []
        wanted = dict.fromkeys((asked.member_id, number) for asked in message.members for number in asked.groups)
        groups = (
            self._by_member[member_id].groups[number].values()
            for member_id, number in wanted
            if member_id in self._by_member
        )
        every = list(islice(chain.from_iterable(groups), 2 * limits.NOTICES_WANTED))
        most = limits.NOTICES_MAX
        return [Notices(list(batch), 1) for batch in batched(every, most, strict=False)]


def _digest_of(notice: Notice) -> int:
    return int.from_bytes(notice.signature[:DIGEST_BYTES])


def _sort_key(notice: Notice) -> tuple[int, bytes]:
    """Return a key for sorting notices: time, then signature. So all nodes agree which one is the latest."""
    return notice.from_ms, notice.signature


def _size_of(notice: Notice) -> int:
    return len(notice.raw) + limits.NOTICE_OVERHEAD_BYTES
