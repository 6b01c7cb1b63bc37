"""Stores other carriers' advance notices of calls (announcements), and finds the one for a call that arrives.

An announcement expires after a minute, so the caller's carrier repeats it until the call is answered. Announcements are
stored as bytes objects, which the garbage collector does not examine; a million of them take half a gibibyte. Those of
a few seconds are kept together in a bucket, which expires as a whole.

Proxies on the way may give a call a new Call-ID or remove headers. So an announcement is found by its id, which is in a
header of the INVITE, by the Call-ID, or by caller and callee.

Source: docs/spec/protocol.md, "Calls".
"""

from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from ledgerd.call_verification.messages import CallAnnouncement
from ledgerd.call_verification.numbers import CALL_ID_HASH_BYTES, NO_CALL_ID, WITHHELD
from ledgerd.call_verification.ttl_cache import TTLCache

ID_BYTES: Final = 16
LIFETIME_MS: Final = 60_000
RINGING_MS: Final = 300_000
"""Longest time that a call can ring; proxies give up after three minutes (RFC 3261, timer C)."""
BUCKET_MS: Final = 4_000
MEMBER_MAX: Final = 250_000
"""Maximum number of announcements of one member: enough for 4,000 calls a second to this carrier."""
TOTAL_MAX: Final = 1_000_000
"""Maximum number of announcements, after which only members with less than an equal share may add more."""
SAME_KEY_MAX: Final = 32
"""Maximum number of announcements in one bucket with the same numbers, or the same Call-ID."""
CONFIRMED_MAX: Final = 50_000
EXPIRY_BATCH_SIZE: Final = 4
"""Expired entries that are freed with each new announcement: freeing all at once would take milliseconds."""

MayConfirm = Callable[[str, str], bool]
"""Returns whether a member may say that calls from a number (digits) are genuine."""

_CALL_ID_AT: Final = 2
_PAIR_AT: Final = _CALL_ID_AT + CALL_ID_HASH_BYTES


class IncomingCall(msgspec.Struct, frozen=True, gc=False):
    """A call that arrives at this carrier, as described by the proxy that received it."""

    caller: str | None
    """Digits of the number that the phone shows; empty if withheld; None if it is not a number."""
    callee: str | None
    call_id_hash: bytes = NO_CALL_ID
    announcement_id: bytes = b""
    """The announcement id from the header of the INVITE; empty if the header was removed on the way."""
    is_emergency: bool = False
    """An emergency call is never refused, and no carrier is asked about it."""
    asserted: str = ""
    """The caller's number as asserted by the networks on the way, if the phone shows another one."""
    identity: str = ""
    """The header ``Identity`` of the INVITE."""


class Match(msgspec.Struct, frozen=True, gc=False):
    """The announcement (advance notice from another carrier) that was found for a call that arrives."""

    announcement_id: bytes
    member_id: str
    """The member that announced the call."""
    caller: str
    """The caller's number as announced."""
    is_altered: bool
    """Caller or callee are not those that were announced."""
    confirmed_by: frozenset[str]
    """Other members that have confirmed the call."""
    is_shared: bool
    """The announcement has matched a call before: the same call on another route, or one with the same numbers."""


NOBODY: Final = frozenset[str]()


def _any_member_may_confirm(_member_id: str, _caller: str) -> bool:
    """Return True: by default, every member may confirm calls from every number."""
    return True


class _Bucket:
    """Announcements that were received in the same ``BUCKET_MS`` milliseconds, and expire together."""

    __slots__ = ("answered", "arrived", "begins_ms", "by_call_id", "by_id", "by_pair", "counts", "until_ms")

    def __init__(self, begins_ms: int) -> None:
        self.begins_ms = begins_ms
        self.until_ms = begins_ms + LIFETIME_MS
        self.by_id: dict[bytes, bytes] = {}
        """Id -> number of the member, hash of the Call-ID, and caller and callee."""
        self.by_pair: dict[bytes, bytes] = {}
        """Caller and callee -> concatenated ids."""
        self.by_call_id: dict[bytes, bytes] = {}
        """Hash of the Call-ID, as announced and as arrived -> concatenated ids."""
        self.arrived: dict[bytes, bytes] = {}
        """Id of a call that has arrived -> concatenated hashes of its Call-IDs."""
        self.answered: set[bytes] = set()
        self.counts: dict[int, int] = {}
        """Number of a member -> how many of its announcements are in this bucket."""

    def add_to_index(self, index: dict[bytes, bytes], key: bytes, announcement_id: bytes) -> None:
        """Add an announcement's id to an index under ``key``.

        If ``SAME_KEY_MAX`` ids are there already, the oldest id of the member that has most of them is dropped.
        """
        ids = index.get(key, b"")
        if len(ids) >= SAME_KEY_MAX * ID_BYTES:
            each = split_ids(ids)
            senders = [self.by_id[one][:_CALL_ID_AT] for one in each]
            del each[senders.index(max(senders, key=senders.count))]
            ids = b"".join(each)
        index[key] = ids + announcement_id if ids else announcement_id

    def is_still_possible(self, announcement_id: bytes, call_id_hash: bytes) -> bool:
        """Return whether a call that arrives may be the announced one.

        Until the announced call is answered, the result is True. After that, it is only True for a Call-ID with which
        the announced call has arrived: then a proxy asks about the same call again.
        """
        return announcement_id not in self.answered or (
            call_id_hash != NO_CALL_ID and call_id_hash in split_ids(self.arrived.get(announcement_id, b""))
        )

    def move_to(self, other: _Bucket, announcement_id: bytes) -> None:
        """Move a repeated announcement to another bucket, which expires later."""
        entry = self.by_id.pop(announcement_id)
        arrived = self.arrived.pop(announcement_id, b"")
        other.by_id[announcement_id] = entry
        if arrived:
            other.arrived[announcement_id] = arrived
        if announcement_id in self.answered:
            self.answered.discard(announcement_id)
            other.answered.add(announcement_id)
        pair = entry[_PAIR_AT:]
        call_ids = {entry[_CALL_ID_AT:_PAIR_AT], *split_ids(arrived)} - {NO_CALL_ID}
        indexes = [(self.by_pair, other.by_pair, pair)]
        indexes += [(self.by_call_id, other.by_call_id, call_id) for call_id in call_ids]
        for ours, theirs, key in indexes:
            ids = b"".join(one for one in split_ids(ours.pop(key, b"")) if one != announcement_id)
            if ids:
                ours[key] = ids
            other.add_to_index(theirs, key, announcement_id)
        number = int.from_bytes(entry[:_CALL_ID_AT])
        self.counts[number] -= 1
        if not self.counts[number]:
            del self.counts[number]
        other.counts[number] = other.counts.get(number, 0) + 1


class Announcements:
    """The advance notices of calls (announcements) from other members. All times are those of a monotonic clock."""

    def __init__(self, *, member_max: int = MEMBER_MAX, total_max: int = TOTAL_MAX) -> None:
        self._member_max = member_max
        self._total_max = total_max
        self._buckets: list[_Bucket] = []
        """The newest first."""
        self._expiry_ms = 0
        """When the next bucket expires."""
        self._expired: list[dict[bytes, bytes]] = []
        """Dictionaries of expired buckets, whose entries are being freed."""
        self._members: list[str] = []
        self._numbers: dict[str, int] = {}
        self._counts: dict[int, int] = {}
        self._total = 0
        self._confirmed: TTLCache[frozenset[str]] = TTLCache(CONFIRMED_MAX)

    def __len__(self) -> int:
        return self._total

    def add(self, member_id: str, message: CallAnnouncement, *, now_ms: int) -> bool:
        """Store an announcement, or keep a repeated one for another minute.

        Returns False if the member has too many announcements, or if another member has already used the id.
        """
        self.expire(now_ms)
        known = self._bucket_of(message.announcement_id)
        if known is not None:
            return self._renew(member_id, message.announcement_id, known, now_ms)
        number = self._numbers.get(member_id)
        if number is None:
            number = self._numbers[member_id] = len(self._members)
            self._members.append(member_id)
        own = self._counts.get(number, 0)
        if own >= self._member_max or (self._total >= self._total_max <= own * len(self._counts)):
            return False
        bucket = self._newest_bucket(now_ms)
        pair = f"{message.caller}>{message.callee}".encode("ascii")
        bucket.by_id[message.announcement_id] = number.to_bytes(_CALL_ID_AT) + message.sip_call + pair
        bucket.add_to_index(bucket.by_pair, pair, message.announcement_id)
        if message.sip_call != NO_CALL_ID:
            bucket.add_to_index(bucket.by_call_id, message.sip_call, message.announcement_id)
        bucket.counts[number] = bucket.counts.get(number, 0) + 1
        self._counts[number] = own + 1
        self._total += 1
        return True

    def _renew(self, member_id: str, announcement_id: bytes, bucket: _Bucket, now_ms: int) -> bool:
        """Keep a repeated announcement for another minute; return False if another member has sent it first."""
        if self._members[int.from_bytes(bucket.by_id[announcement_id][:_CALL_ID_AT])] != member_id:
            return False
        newest = self._newest_bucket(now_ms)
        if bucket is not newest:
            bucket.move_to(newest, announcement_id)
        return True

    def _newest_bucket(self, now_ms: int) -> _Bucket:
        if not self._buckets or now_ms >= self._buckets[0].begins_ms + BUCKET_MS:
            self._buckets.insert(0, _Bucket(now_ms))
            self._expiry_ms = min(bucket.until_ms for bucket in self._buckets)
        return self._buckets[0]

    def __contains__(self, announcement_id: bytes) -> bool:
        return self._bucket_of(announcement_id) is not None

    def extend_expiry(self) -> None:
        """Keep all present announcements for as long as a call can ring, instead of a minute.

        Called when another node is lost or has restarted: it no longer repeats its announcements, although its calls
        may still be ringing.
        """
        for bucket in self._buckets:
            bucket.until_ms = bucket.begins_ms + RINGING_MS
        self._expiry_ms = min((bucket.until_ms for bucket in self._buckets), default=0)

    def find(
        self, call: IncomingCall, *, now_ms: int, may_confirm: MayConfirm = _any_member_may_confirm
    ) -> Match | None:
        """Return the announcement of a call that arrives, or None if there is none.

        The same call may arrive on several routes, and each proxy may ask several times. All these requests find the
        same announcement until the call is answered. After a call has arrived as announced, its announcement is also
        found for another callee, because the call may have been forwarded.

        may_confirm: returns whether a member may confirm calls from a number. Announcements of members that may are
        preferred.
        """
        self.expire(now_ms)
        named = self._find_by_ids(call)
        first = self._quick_match(call, named)
        if first is not None and may_confirm(first.member_id, first.caller):
            return first
        likely = (self._make_match(*each) for each in named if _have_similar_numbers(*each, call))
        for matches in (self._find_by_numbers(call, named), likely):
            other = None
            for match in matches:
                if any(may_confirm(name, match.caller) for name in (match.member_id, *match.confirmed_by)):
                    return match
                other = other or match
            if other is not None:
                return other
        return self._make_match(*named[0], is_altered=True) if named else None

    def mark_arrived(self, announcement_id: bytes, call_id_hash: bytes) -> None:
        """Record that an announced call has arrived with this Call-ID."""
        bucket = self._bucket_of(announcement_id)
        if bucket is None:
            return
        arrived = bucket.arrived.get(announcement_id, b"")
        if call_id_hash not in split_ids(arrived) and len(arrived) < SAME_KEY_MAX * ID_BYTES:
            bucket.arrived[announcement_id] = arrived + call_id_hash
        if call_id_hash != NO_CALL_ID and announcement_id not in split_ids(bucket.by_call_id.get(call_id_hash, b"")):
            # A proxy that asks again about this Call-ID has the same call.
            bucket.add_to_index(bucket.by_call_id, call_id_hash, announcement_id)

    def mark_answered(self, announcement_id: bytes) -> None:
        """Record that a call was answered: another call with the same numbers needs an announcement of its own."""
        bucket = self._bucket_of(announcement_id)
        if bucket is not None:
            bucket.answered.add(announcement_id)

    def add_confirmation(self, member_id: str, announcement_id: bytes, *, now_ms: int) -> None:
        """Record that a member confirms a call that another one has announced, or is about to announce.

        Whether the confirming member serves the caller's number is checked later.
        """
        self._confirmed.expire(now_ms)
        known = self._confirmed.get(announcement_id) or NOBODY
        self._confirmed.put(announcement_id, known | {member_id}, now_ms + RINGING_MS)

    def expire(self, now_ms: int, entries: int = EXPIRY_BATCH_SIZE) -> None:
        """Remove expired announcements, and free some of their memory: up to ``entries`` entries of each dictionary."""
        if now_ms < self._expiry_ms and not self._expired:
            return
        for bucket in [bucket for bucket in self._buckets if now_ms >= bucket.until_ms]:
            self._buckets.remove(bucket)
            self._expiry_ms = min((bucket.until_ms for bucket in self._buckets), default=0)
            self._expired += [bucket.by_id, bucket.by_pair, bucket.by_call_id, bucket.arrived]
            for number, count in bucket.counts.items():
                self._total -= count
                self._counts[number] -= count
                if not self._counts[number]:
                    del self._counts[number]
        for one in self._expired:
            for _ in range(min(entries, len(one))):
                one.popitem()
        if self._expired and not any(self._expired):
            self._expired.clear()

    def _find_by_ids(self, call: IncomingCall) -> list[tuple[_Bucket, bytes]]:
        """Return the announcement whose id the call carries, followed by those with the same Call-ID."""
        found = []
        call_id_hash = call.call_id_hash
        if call.announcement_id:
            bucket = self._bucket_of(call.announcement_id)
            if bucket is not None and bucket.is_still_possible(call.announcement_id, call_id_hash):
                found.append((bucket, call.announcement_id))
        if call_id_hash != NO_CALL_ID:
            for bucket in self._buckets:
                if call_id_hash in bucket.by_call_id:
                    ids = split_ids(bucket.by_call_id[call_id_hash])
                    found += [(bucket, one) for one in ids if bucket.is_still_possible(one, call_id_hash)]
        return found

    def _quick_match(self, call: IncomingCall, named: list[tuple[_Bucket, bytes]]) -> Match | None:
        """Return the match for a call if a single lookup finds it, as for most calls; None if more has to be searched.

        named: the announcements with the same id or Call-ID.
        """
        pair = f"{call.caller}>{call.callee}".encode("ascii", "replace")
        if named:
            bucket, one = named[0]
            return self._make_match(bucket, one) if bucket.by_id[one][_PAIR_AT:] == pair else None
        for bucket in reversed(self._buckets) if call.caller else ():
            if pair in bucket.by_pair:
                one = bucket.by_pair[pair][:ID_BYTES]
                return None if one in bucket.arrived else self._make_match(bucket, one)
        return None

    def _find_by_numbers(self, call: IncomingCall, named: list[tuple[_Bucket, bytes]]) -> Iterator[Match]:
        """Yield the announcements with a call's caller and callee, first those in ``named`` (same id or Call-ID)."""
        pair = f"{call.caller}>{call.callee}".encode("ascii", "replace")
        for bucket, one in named:
            if bucket.by_id[one][_PAIR_AT:] == pair:
                yield self._make_match(bucket, one)
        if call.caller:
            for bucket, one in self._entries_of_pair(pair):
                yield self._make_match(bucket, one, is_shared=one in bucket.arrived)

    def _entries_of_pair(self, pair: bytes) -> Iterator[tuple[_Bucket, bytes]]:
        """Yield the announcements with the caller and callee in ``pair``, except those whose calls were answered.

        First come calls that have not arrived, the oldest first; then calls that ring, the newest first.
        """
        arrived = []
        for bucket in [bucket for bucket in reversed(self._buckets) if pair in bucket.by_pair]:
            for one in split_ids(bucket.by_pair[pair]):
                if one not in bucket.arrived:
                    yield bucket, one
                elif one not in bucket.answered:
                    arrived.append((bucket, one))
        yield from reversed(arrived)

    def _bucket_of(self, announcement_id: bytes) -> _Bucket | None:
        for bucket in self._buckets:
            if announcement_id in bucket.by_id:
                return bucket
        return None

    def _make_match(
        self, bucket: _Bucket, announcement_id: bytes, *, is_altered: bool = False, is_shared: bool = False
    ) -> Match:
        entry = bucket.by_id[announcement_id]
        caller = entry[_PAIR_AT:].partition(b">")[0].decode("ascii")
        member_id = self._members[int.from_bytes(entry[:_CALL_ID_AT])]
        confirmed_by = self._confirmed.get(announcement_id) or NOBODY
        return Match(announcement_id, member_id, caller, is_altered, confirmed_by, is_shared)


def split_ids(ids: bytes) -> list[bytes]:
    """Split concatenated ids into a list."""
    if len(ids) <= ID_BYTES:
        return [ids] if ids else []
    return [ids[at : at + ID_BYTES] for at in range(0, len(ids), ID_BYTES)]


def _have_similar_numbers(bucket: _Bucket, announcement_id: bytes, call: IncomingCall) -> bool:
    """Return whether a call's numbers may be those of an announcement that has the same id or Call-ID.

    A network on the way may withhold the caller's number or add it, or write a number so that it is not recognised.
    """
    caller, _, callee = bucket.by_id[announcement_id][_PAIR_AT:].decode("ascii").partition(">")
    is_caller = call.caller is None or WITHHELD in (caller, call.caller) or call.caller == caller
    is_callee = call.callee is None or call.callee == callee or announcement_id in bucket.arrived
    return is_caller and is_callee
