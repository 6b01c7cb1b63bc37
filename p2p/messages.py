"""The messages between nodes. Each is sent as one frame: a type byte and the canonical MessagePack of one struct.

Decoding is strict, and limits sizes first; it returns a message or raises EncodingError, whatever the bytes.
Transactions are raw bytes here, as signed and stored.

Source: docs/spec/protocol.md, "Peering".
"""

from enum import IntEnum
from typing import Annotated, Any, get_args

from msgspec import Meta

from consensus.snapshot_reader import Section
from consensus.voting_set_proof import VotingProof
from ledger.block import BLOCK_TRANSACTIONS_MAX, Block, BodyItem, BodyItems, SealedHeader, Vote
from ledger.codec import U16, Bytes16, Bytes20, Bytes32, Bytes33, Bytes64, Count, MemberId, TimeMs, Wire, decode, encode
from ledger.errors import EncodingError, FieldError
from ledger.genesis import MEMBERS_MAX, Endpoint
from ledger.state.decision import Decision, KeySignature
from ledger.transaction import TRANSACTION_BYTES_MAX
from p2p import limits
from p2p.call_messages import CallFrame, Cards, GetNotices, NoticeDigests, Notices, Reaches, Sealed

VERSIONS = (5,)
"""Supported versions of the peering. Releases from 1.6 speak version 5."""

Text = Annotated[
    str,
    Meta(pattern=rf"^[ -~]{{0,{limits.CLOSE_REASON_CHARACTERS_MAX}}}\Z", max_length=limits.CLOSE_REASON_CHARACTERS_MAX),
]
Agent = Annotated[
    str, Meta(pattern=rf"^[!-~]{{0,{limits.AGENT_CHARACTERS_MAX}}}\Z", max_length=limits.AGENT_CHARACTERS_MAX)
]
SkewMs = Annotated[int, Meta(ge=-(2**42), le=2**42)]
Ids = Annotated[list[Bytes32], Meta(min_length=1, max_length=limits.ANNOUNCE_IDS_MAX)]
RowKey = Annotated[bytes, Meta(max_length=limits.SNAPSHOT_KEY_BYTES_MAX)]
TunnelData = Annotated[bytes, Meta(max_length=limits.FRAME_BYTES_MAX)]
Digest = Annotated[bytes, Meta(min_length=limits.DIGEST_BYTES, max_length=limits.DIGEST_BYTES)]
Digests = Annotated[list[Digest], Meta(min_length=1, max_length=limits.VOTES_MAX)]
Raw = Annotated[bytes, Meta(min_length=1, max_length=TRANSACTION_BYTES_MAX)]


class Hello(Wire, frozen=True):
    """The first message of both sides."""

    chain_id: Bytes32
    versions: Annotated[list[U16], Meta(min_length=1, max_length=limits.VERSIONS_MAX)]
    """Supported protocol versions; the highest common one is used."""
    public_key: Bytes33
    """A node key of a member."""
    nonce: Bytes32
    """Random: the other side signs it."""
    endpoint: Endpoint
    """The address of the sender; may be empty."""


class Proof(Wire, frozen=True):
    """The second message of both sides: proves the key of the hello."""

    signature: Bytes64
    """Over ``H("hello", [side, hello of the dialler, hello of the acceptor, TLS fingerprints])``."""


class CloseCode(IntEnum):
    """Reason for closing a connection."""

    SHUTDOWN = 1
    """The sender shuts down."""
    HANDSHAKE = 2
    """The handshake failed; ``reason`` has the details."""
    DUPLICATE = 3
    """Another connection between the two is kept."""
    FAULT = 4
    """The receiver violated the protocol."""
    BANNED = 5
    """The receiver is banned for too many violations."""
    BUSY = 6
    """No room for another peer."""
    SLOW = 7
    """The receiver was too slow."""


class Close(Wire, frozen=True):
    """The last message of a connection, with the reason."""

    code: CloseCode
    reason: Text


class Piece(Wire, frozen=True):
    """The next part of a large frame. Other frames may be sent between the pieces."""

    data: Annotated[bytes, Meta(min_length=1, max_length=limits.PIECE_BYTES_MAX)]
    is_last: Annotated[int, Meta(ge=0, le=1)]
    """1 if the frame is complete with this piece."""
    full_ms: Count
    """For how long the link has not kept up with the sender; 0 if it does. It is only shown to the operator."""


class Status(Wire, frozen=True):
    """Heights of the sender's chain; sent when a connection begins, and then every few seconds."""

    head_height: Count
    head_id: Bytes32
    head_slot: Count
    justified_height: Count
    final_height: Count
    final_id: Bytes32
    member_id: MemberId
    agent: Agent
    """Program and version, as ``ledgerd/0.1.0``."""


class Seen(Wire, frozen=True):
    """The sender's clock, and the latest votes and headers it has seen of the receiver's keys; sent every few seconds.

    A node that lost its record of signed votes, or restored an old one, learns from this what it has signed already.
    """

    final_height: Count
    """Height of the sender's final block. The receiver must reach this height before it signs."""
    now_ms: TimeMs
    """The sender's clock."""
    skew_ms: SkewMs | None
    """By how many milliseconds the receiver's clock seemed ahead, transfer time included; null before its first
    message."""
    votes: Annotated[list[Vote], Meta(max_length=limits.SEEN_KEYS_MAX)]
    """The highest vote seen of each node key of the receiver's member."""
    headers: Annotated[list[SealedHeader], Meta(max_length=limits.SEEN_KEYS_MAX)]
    """The header of the latest block that each of these keys has signed, without its certificate."""


class DecisionConsents(Wire, frozen=True):
    """A change of the rules, with the signatures of members that agree to it."""

    decision: Decision
    consents: Annotated[list[KeySignature], Meta(max_length=MEMBERS_MAX)]
    """Signatures of members that agree, as far as the sender has them; see ``SignedDecision.consents``."""
    withdrawals: Annotated[list[KeySignature], Meta(max_length=MEMBERS_MAX)]
    """By keys that withdrew their consent; ascending by key id."""
    is_able: Annotated[int, Meta(ge=0, le=1)]
    """1 if the sender's program supports the decision."""


class Decisions(Wire, frozen=True):
    """All proposed changes of the rules that the sender knows; sent when a connection begins, and after changes."""

    wanted: Annotated[list[DecisionConsents], Meta(max_length=limits.DECISIONS_MAX)]


class PeerAddress(Wire, frozen=True):
    """The address of a peer, unverified."""

    key_id: Bytes20
    endpoint: Endpoint


class Peers(Wire, frozen=True):
    """Addresses of peers that the sender knows."""

    addresses: Annotated[list[PeerAddress], Meta(max_length=limits.PEER_ADDRESSES_MAX)]


class Neighbours(Wire, frozen=True):
    """The nodes to which the sender is connected directly; sent when a connection begins, and after every change."""

    key_ids: Annotated[list[Bytes20], Meta(max_length=limits.PEERS_MAX)]


class Transactions(Wire, frozen=True):
    """Encoded transactions, pushed or requested."""

    raws: Annotated[list[Raw], Meta(min_length=1, max_length=limits.TRANSACTIONS_MAX)]


class Announce(Wire, frozen=True):
    """Ids of transactions that the sender has checked, and sends on request."""

    tx_ids: Ids


class GetTransactions(Wire, frozen=True):
    """Requests transactions; answered by one Transactions with as many as fit, and NotFound for missing ones."""

    tx_ids: Annotated[list[Bytes32], Meta(min_length=1, max_length=limits.TRANSACTIONS_MAX)]


class Stored(Wire, frozen=True):
    """Ids of transactions that the sender has stored on disk."""

    tx_ids: Ids


class GetBlock(Wire, frozen=True):
    """Requests a block by its id; answered by Block or NotFound."""

    block_id: Bytes32


class Votes(Wire, frozen=True):
    """Votes, new or forwarded."""

    votes: Annotated[list[Vote], Meta(min_length=1, max_length=limits.VOTES_MAX)]


class Have(Wire, frozen=True):
    """Digests of blocks and votes that the sender has checked, and sends on request."""

    digests: Digests


class Want(Wire, frozen=True):
    """Requests blocks and votes that the receiver has offered; answered by Block and Votes."""

    digests: Digests


class GetHeaders(Wire, frozen=True):
    """Requests headers of the receiver's best chain, ascending."""

    from_height: Annotated[int, Meta(ge=1, le=2**62)]
    count: Annotated[int, Meta(ge=1, le=limits.HEADERS_MAX)]


class Headers(Wire, frozen=True):
    """Consecutive headers with their certificates; fewer than requested at the end of the chain or if large."""

    headers: Annotated[list[SealedHeader], Meta(max_length=limits.HEADERS_MAX)]


class GetBodies(Wire, frozen=True):
    """Requests block bodies (lists of transaction ids); answered by Bodies with as many as fit, or NotFound."""

    block_ids: Annotated[list[Bytes32], Meta(min_length=1, max_length=limits.BODIES_MAX)]


class BlockBody(Wire, frozen=True):
    """The body of one block: the ids of its transactions, with marks for duplicate records."""

    block_id: Bytes32
    items: Annotated[list[BodyItem], Meta(max_length=BLOCK_TRANSACTIONS_MAX)]


class Bodies(Wire, frozen=True):
    """The requested bodies."""

    bodies: Annotated[list[BlockBody], Meta(min_length=1, max_length=limits.BODIES_MAX)]


class MissingType(IntEnum):
    """Type of the missing data in a NotFound message."""

    TRANSACTION = 1
    BLOCK = 2
    BODY = 3


class NotFound(Wire, frozen=True):
    """Ids of requested data that the sender does not have; the receiver must not penalise it."""

    what: MissingType
    ids: Ids


class GetSnapshot(Wire, frozen=True):
    """Requests a snapshot; answered by Snapshot or NoSnapshot."""

    from_height: Count
    """The lowest useful height."""


class Snapshot(Wire, frozen=True):
    """The final block of a snapshot, against which all its parts are verified."""

    proof: VotingProof
    """Proves that the block is final, and who votes on its children."""
    sealed: SealedHeader
    body: BodyItems


class SnapshotRefusal(IntEnum):
    """Why a node does not send a snapshot or a part of it."""

    NEVER = 1
    """The sender cannot make snapshots of this chain; ``reason`` has the details."""
    LATER = 2
    """The sender is busy, or has not reached the height yet: retry later."""
    GONE = 3
    """The snapshot has expired: request a new one."""


class NoSnapshot(Wire, frozen=True):
    """Answer of a node that does not send the requested snapshot or part; the receiver must not penalise it."""

    why: SnapshotRefusal
    reason: Text


class GetPart(Wire, frozen=True):
    """Requests rows of a snapshot; answered by SnapshotPart or NoSnapshot."""

    block_id: Bytes32
    """Id of the final block of the snapshot."""
    section: Section
    start: RowKey
    """The lowest key of the requested rows; there may be no row with exactly this key."""
    offset: Count
    """How many bytes of the first row's value to leave out, because they were received before."""


class Row(Wire, frozen=True):
    """A row of a snapshot: the key and value of a row in the sender's store."""

    key: RowKey
    value: bytes


class SnapshotPart(Wire, frozen=True):
    """The requested rows, in order of keys."""

    rows: Annotated[list[Row], Meta(max_length=limits.SNAPSHOT_ROWS_MAX)]
    left: Count
    """Bytes of the last value that did not fit."""
    is_last: Annotated[int, Meta(ge=0, le=1)]
    """1 if these are the last rows of the section."""


class Begins(Wire, frozen=True):
    """Height of the sender's lowest block, if it began with a snapshot; sent on connecting, and after changes."""

    height: Count


class TunnelStep(IntEnum):
    """What a message in a tunnel does."""

    OPEN = 1
    """It begins the tunnel, with the dialler's ephemeral key."""
    DATA = 2
    """The acceptor's first has its ephemeral key; all others have an encrypted frame."""
    CLOSE = 3
    UNREACHABLE = 4
    """From the relay itself: it is not connected to the other end."""


class Relay(Wire, frozen=True):
    """Asks the receiver to pass a step of a tunnel on to its peer ``target``."""

    target: Bytes20
    tunnel_id: Bytes16
    step: TunnelStep
    data: TunnelData


class Relayed(Wire, frozen=True):
    """A step of a tunnel that the sender has received from its peer ``source``."""

    source: Bytes20
    tunnel_id: Bytes16
    step: TunnelStep
    data: TunnelData


Message = (
    Hello
    | Proof
    | Close
    | Relay
    | Relayed
    | Piece
    | Status
    | Peers
    | Neighbours
    | Seen
    | Decisions
    | Transactions
    | Announce
    | GetTransactions
    | Stored
    | Block
    | GetBlock
    | Votes
    | Have
    | Want
    | GetHeaders
    | Headers
    | GetBodies
    | Bodies
    | NotFound
    | GetSnapshot
    | Snapshot
    | NoSnapshot
    | GetPart
    | SnapshotPart
    | Begins
    | CallFrame
)
"""Every type of message. A block is sent as ``ledger.block.Block``, without a type of its own."""

Request = GetTransactions | GetBlock | GetHeaders | GetBodies | GetSnapshot | GetPart
"""Requests whose answers are much larger than the request."""

TYPE_BYTES: dict[type[Any], int] = {
    Hello: 1,
    Proof: 2,
    Close: 3,
    Relay: 4,
    Relayed: 5,
    Piece: 6,
    Status: 16,
    Peers: 17,
    Seen: 18,
    Decisions: 19,
    Neighbours: 20,
    Transactions: 32,
    Announce: 33,
    GetTransactions: 34,
    Stored: 35,
    Block: 48,
    GetBlock: 49,
    Votes: 50,
    Have: 51,
    Want: 52,
    GetHeaders: 64,
    Headers: 65,
    GetBodies: 66,
    Bodies: 67,
    NotFound: 80,
    GetSnapshot: 96,
    Snapshot: 97,
    NoSnapshot: 98,
    GetPart: 99,
    SnapshotPart: 100,
    Begins: 101,
    Cards: 112,
    Reaches: 113,
    Sealed: 114,
    Notices: 115,
    NoticeDigests: 116,
    GetNotices: 117,
}
"""The first byte of a frame."""

_KINDS = {number: kind for kind, number in TYPE_BYTES.items()}
_PREFIXES = {kind: bytes([number]) for kind, number in TYPE_BYTES.items()}
assert set(TYPE_BYTES) == set(get_args(Message))


def encode_message(message: Message) -> bytes:
    """Encode a message to a frame: its type byte, then canonical MessagePack."""
    return _PREFIXES[type(message)] + encode(message)


def decode_message(frame: bytes) -> Message:
    """Return the message in a frame.

    Raises EncodingError for an empty, oversized or unknown frame, FieldError naming the field for a wrong type or
    bound, NonCanonicalEncoding for another encoding; nothing else, whatever the bytes.
    """
    if not frame:
        raise EncodingError("empty frame", where="frame", expected="a type byte and a body")
    if len(frame) > limits.FRAME_BYTES_MAX:
        raise EncodingError(
            "the frame is too large",
            where="frame",
            expected=f"at most {limits.FRAME_BYTES_MAX} bytes",
            actual=len(frame),
        )
    kind = _KINDS.get(frame[0])
    if kind is None:
        raise FieldError("unknown message type", where="frame.type", actual=frame[0])
    message: Message = decode(frame[1:], kind)
    return message


def printable(text: str) -> str:
    """Return ``text`` with only printable ASCII, cut to the limit for the reason in a Close message."""
    clean = "".join(c if " " <= c <= "~" else "?" for c in text)
    most = limits.CLOSE_REASON_CHARACTERS_MAX
    return clean if len(clean) <= most else clean[: most - 3] + "..."


def close_message(code: CloseCode, reason: str) -> Close:
    """Return a Close message. ``reason`` may be any text; it is shortened, and limited to ASCII."""
    return Close(code, printable(reason))
