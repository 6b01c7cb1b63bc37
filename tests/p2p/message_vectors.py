"""An example of every peer message, and the test vectors generated from them."""

from typing import Any

from consensus.snapshot_reader import Section
from consensus.voting_set_proof import VotingProof
from ledger.block import (
    EMPTY_TOTALS,
    Block,
    BodyItem,
    Certificate,
    CertificatePart,
    Header,
    SealedHeader,
    Vote,
    body_root,
    certificate_hash,
)
from ledger.codec import ZERO32, encode
from ledger.crypto import PrivateKey
from ledger.state.decision import Decision, KeySignature
from ledger.state_entries import VotingEntry
from p2p.call_messages import (
    CallKeyCertificate,
    Cards,
    GetNotices,
    MemberNoticeDigests,
    MemberNoticeGroups,
    Notice,
    NoticeDigests,
    Notices,
    Reaches,
    Sealed,
)
from p2p.handshake import Side, proof_digest
from p2p.messages import (
    TYPE_BYTES,
    Announce,
    Begins,
    BlockBody,
    Bodies,
    Close,
    CloseCode,
    DecisionConsents,
    Decisions,
    GetBlock,
    GetBodies,
    GetHeaders,
    GetPart,
    GetSnapshot,
    GetTransactions,
    Have,
    Headers,
    Hello,
    Message,
    MissingType,
    Neighbours,
    NoSnapshot,
    NotFound,
    PeerAddress,
    Peers,
    Piece,
    Proof,
    Relay,
    Relayed,
    Row,
    Seen,
    Snapshot,
    SnapshotPart,
    SnapshotRefusal,
    Status,
    Stored,
    Transactions,
    TunnelStep,
    Votes,
    Want,
    encode_message,
)

KEY = PrivateKey.from_seed(b"message vectors")
CHAIN_ID = bytes(range(32))
IDS = [bytes([n]) * 32 for n in (1, 2)]


def example_block() -> Block:
    """Return a block of two transactions that carries a certificate; its signature is over nothing."""
    body = [BodyItem(IDS[0], b""), BodyItem(IDS[1], b"\x05")]
    certificate = Certificate(6, IDS[0], 7, IDS[1], [CertificatePart(0, b"\x07", [bytes([n]) * 64 for n in (3, 4, 5)])])
    header = Header(
        1, CHAIN_ID, 8, 300, IDS[1], KEY.key_id, ZERO32, 2, body_root(body), EMPTY_TOTALS, ZERO32, ZERO32,
        certificate_hash(certificate),
    )  # fmt: skip
    return Block(SealedHeader(header, bytes(64), certificate), body)


def example_messages() -> list[Message]:
    """Return one example of each message, in the order of their type bytes."""
    block = example_block()
    hello = Hello(CHAIN_ID, [1], KEY.public_key, bytes(32), "ws://127.0.0.1:9090")
    vote = Vote(6, IDS[0], 7, IDS[1], KEY.key_id, bytes(64))
    certificate = block.sealed.certificate
    assert certificate is not None
    proof = VotingProof(block.sealed.header, VotingEntry(0, [], None), IDS, certificate)
    return [
        hello,
        Proof(KEY.sign(proof_digest(Side.DIALLER, b"a", b"b", []))),
        Close(CloseCode.SHUTDOWN, "stopping"),
        Relay(KEY.key_id, bytes(16), TunnelStep.OPEN, bytes(32)),
        Relayed(KEY.key_id, bytes(16), TunnelStep.UNREACHABLE, b""),
        Piece(b"\x20\x91", 0, 1_500),
        Status(8, IDS[0], 300, 7, 6, IDS[1], "carrier-a", "ledgerd/0.1.0"),
        Peers([PeerAddress(KEY.key_id, "wss://node.example:9090")]),
        Seen(6, 1_780_000_000_000, -12, [vote], [SealedHeader(block.sealed.header, bytes(64), None)]),
        Decisions([DecisionConsents(Decision(1, 2, None, None, 8, 20), [KeySignature(KEY.key_id, bytes(64))], [], 1)]),
        Neighbours([KEY.key_id]),
        Transactions([b"\x93\x01\x02\x03", b"\x90"]),
        Announce(IDS),
        GetTransactions(IDS),
        Stored(IDS),
        block,
        GetBlock(IDS[0]),
        Votes([vote]),
        Have([IDS[0][:12]]),
        Want([IDS[0][:12]]),
        GetHeaders(1, 256),
        Headers([block.sealed]),
        GetBodies(IDS),
        Bodies([BlockBody(IDS[0], block.body)]),
        NotFound(MissingType.TRANSACTION, IDS),
        GetSnapshot(7),
        Snapshot(proof, block.sealed, block.body),
        NoSnapshot(SnapshotRefusal.LATER, "busy"),
        GetPart(IDS[0], Section.RECORDS, b"\x01\x02", 0),
        SnapshotPart([Row(b"\x01\x02\x03", bytes(16))], 0, 1),
        Begins(9),
        Cards([CallKeyCertificate(KEY.key_id, KEY.public_key, 1_780_000_000_000, 1_780_090_000_000, bytes(64))]),
        Reaches([KEY.key_id]),
        Sealed(KEY.key_id, bytes(20), bytes([1]) * 20, bytes([2]) * 20, 300, bytes(144)),
        Notices([Notice(KEY.key_id, bytes(16), 1_780_000_000_000, 1_780_003_600_000, b"here", bytes(64))], 0),
        NoticeDigests([MemberNoticeDigests("carrier-a", 1, bytes(512))]),
        GetNotices([MemberNoticeGroups("carrier-a", [0, 63])]),
    ]


def proof_vectors() -> list[dict[str, Any]]:
    """Return what each side signs over one pair of hellos, without TLS and with it."""
    acceptor_key = PrivateKey.from_seed(b"message vectors, acceptor")
    dialler = encode(Hello(CHAIN_ID, [1], KEY.public_key, bytes(32), ""))
    acceptor = encode(Hello(CHAIN_ID, [1, 2], acceptor_key.public_key, b"\x01" * 32, "wss://node.example:9090"))
    cases = [
        (side, key, fingerprints)
        for fingerprints in ([], [b"\xfa" * 32])
        for side, key in ((Side.DIALLER, KEY), (Side.ACCEPTOR, acceptor_key))
    ]
    return [
        {
            "side": int(side),
            "dialler_hello": dialler.hex(),
            "acceptor_hello": acceptor.hex(),
            "fingerprints": [fingerprint.hex() for fingerprint in fingerprints],
            "digest": proof_digest(side, dialler, acceptor, fingerprints).hex(),
            "frame": encode_message(Proof(key.sign(proof_digest(side, dialler, acceptor, fingerprints)))).hex(),
        }
        for side, key, fingerprints in cases
    ]


def message_vectors() -> dict[str, Any]:
    """Return the document of ``tests/vectors/messages.json``."""
    return {
        "description": "One frame of each message of the peering: a type byte and the canonical MessagePack of a fixed"
        " array (docs/spec/protocol.md, Peering). frame is hex. invalid frames must be refused by every implementation."
        " proofs: what each side signs over both hellos (digest), and its Proof, by the key in its own hello.",
        "frames": [
            {
                "message": type(message).__name__,
                "type": TYPE_BYTES[type(message)],
                "frame": encode_message(message).hex(),
            }
            for message in example_messages()
        ],
        "proofs": proof_vectors(),
        "invalid": [
            {"why": "empty", "frame": ""},
            {"why": "unknown type", "frame": "0090"},
            {"why": "type byte only", "frame": "20"},
            {"why": "no ids", "frame": "219190"},
            {"why": "an id of 31 bytes", "frame": "219191c41f" + "01" * 31},
            {"why": "a trailing byte", "frame": "219191c420" + "01" * 32 + "00"},
            {"why": "a field too many", "frame": "219291c420" + "01" * 32 + "00"},
            {"why": "a length of four bytes where one does", "frame": "2191dd00000001c420" + "01" * 32},
            {"why": "an integer of two bytes where one does", "frame": "4092cc0101"},
            {"why": "a height of 0", "frame": "40920001"},
            {"why": "a count beyond the bound", "frame": "409201cd0101"},
            {"why": "a float", "frame": "4092ca3f80000001"},
            {"why": "a control character in a reason", "frame": "039201a10a"},
        ],
    }
