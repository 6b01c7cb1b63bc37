"""Messages between nodes for the verification of calls, sent in frames like those of ``p2p.messages``.

They are processed at once, and do not wait for messages about the chain, which may have to wait for the disk.

Source: docs/spec/protocol.md, "Calls".
"""

from typing import Annotated, Final

from msgspec import Meta

from ledger.codec import Bytes16, Bytes20, Bytes33, Bytes64, Count, MemberId, TimeMs, Wire
from ledger.genesis import MEMBERS_MAX
from p2p import limits

GROUPS: Final = 64
"""Number of groups into which a member's notices are divided, to compare them; the first byte of the name decides."""
DIGEST_BYTES: Final = 8


class CallKeyCertificate(Wire, frozen=True):
    """A certificate of a node's call key: the public key with which others encrypt messages about calls to this node.

    The node signs the certificate with its node key.

    The private key that belongs to ``call_key`` is only in the node's memory.
    """

    key_id: Bytes20
    """Id of the node key that signs."""
    call_key: Bytes33
    from_ms: TimeMs
    """When the certificate was made; only the latest one of a node is valid."""
    until_ms: TimeMs
    """When it expires. If this equals ``from_ms``, the certificate is revoked: the node has changed to another node
    key."""
    signature: Bytes64
    """By the node key, over ``H("card", [chain_id, key_id, call_key, from_ms, until_ms])``."""


class Cards(Wire, frozen=True):
    """Certificates of nodes' call keys: all that the sender has when a connection begins, then each new one."""

    cards: Annotated[list[CallKeyCertificate], Meta(min_length=1, max_length=limits.CARDS_MAX)]


class Reaches(Wire, frozen=True):
    """The peers to which the sender can forward messages; sent when a connection begins, and after changes."""

    key_ids: Annotated[list[Bytes20], Meta(max_length=limits.PEERS_MAX)]


class Sealed(Wire, frozen=True):
    """An encrypted message from one node to another, sent directly or forwarded by one peer."""

    sender: Bytes20
    """Id of the sender's node key."""
    addressee: Bytes20
    sender_key: Bytes20
    """Id of the sender's call key."""
    addressee_key: Bytes20
    number: Count
    """The nonce of the encryption, unique for these two keys."""
    text: Annotated[bytes, Meta(min_length=limits.SEALED_BYTES_MIN, max_length=limits.SEALED_BYTES_MAX)]


class Notice(Wire, frozen=True):
    """Data that a member publishes to all nodes for at most an hour, such as the registration of a user."""

    key_id: Bytes20
    """Id of the node key that signs."""
    name: Bytes16
    """A later notice of the same member and name replaces this one."""
    from_ms: TimeMs
    until_ms: TimeMs
    raw: Annotated[bytes, Meta(max_length=limits.NOTICE_BYTES_MAX)]
    signature: Bytes64
    """By the node key, over ``H("notice", [chain_id, key_id, name, from_ms, until_ms, raw])``."""


class Notices(Wire, frozen=True):
    """Data that members publish to all nodes (``Notice``): forwarded when new, or sent on request."""

    notices: Annotated[list[Notice], Meta(min_length=1, max_length=limits.NOTICES_MAX)]
    is_answer: Annotated[int, Meta(ge=0, le=1)]
    """1 if the receiver requested the notices. It does not forward them, because other nodes already have them."""


class MemberNoticeDigests(Wire, frozen=True):
    """Digests of the notices that the sender has of one member, one for each group of notices."""

    member_id: MemberId
    count: Count
    digests: Annotated[bytes, Meta(min_length=GROUPS * DIGEST_BYTES, max_length=GROUPS * DIGEST_BYTES)]
    """The digest of each group: the first 8 bytes of all its signatures, combined by exclusive or."""


class NoticeDigests(Wire, frozen=True):
    """Digests of all notices that the sender has; sent when a connection begins, and every minute."""

    members: Annotated[list[MemberNoticeDigests], Meta(max_length=MEMBERS_MAX)]


class MemberNoticeGroups(Wire, frozen=True):
    """The numbers of the groups of one member's notices that ``GetNotices`` requests."""

    member_id: MemberId
    groups: Annotated[list[Annotated[int, Meta(ge=0, lt=GROUPS)]], Meta(min_length=1, max_length=GROUPS)]


class GetNotices(Wire, frozen=True):
    """Requests data that members have published (``Notice``); answered by Notices, with as many as fit."""

    members: Annotated[list[MemberNoticeGroups], Meta(min_length=1, max_length=MEMBERS_MAX)]


CallFrame = Cards | Reaches | Sealed | Notices | NoticeDigests | GetNotices
