"""Authenticates two nodes to each other at the start of a connection. Uses no network, clock or random numbers.

Both sides send a hello at once, answer the other's hello with a signed proof, and verify the other's proof. The
signature covers the side, against reflection; both nonces, against replay; and under TLS the fingerprints of the
certificates, against a man in the middle.

Source: docs/spec/protocol.md, "Peering".
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum

from ledger.codec import encode
from ledger.crypto import PrivateKey, hash_of, is_valid_signature, key_id_of
from ledger.errors import EncodingError, PeerError, SignerUnavailable
from ledger.state_entries import KeyEntry
from ledger.util.caches import drop_oldest
from p2p import limits
from p2p.messages import VERSIONS, Close, Hello, Proof, decode_message, encode_message

UNKNOWN_KEY = "no member has this node key"
NONCE_BYTES = 32


class Side(IntEnum):
    """The two sides of a connection."""

    DIALLER = 0
    ACCEPTOR = 1

    @property
    def other(self) -> Side:
        """The opposite side."""
        return Side(1 - self)


class SelfDialError(PeerError):
    """The node dialled itself: the address is not dialled again."""


class RefusedError(PeerError):
    """The other side closed the connection with the message ``close``, before it had proved its key."""

    close: Close


@dataclass(frozen=True, slots=True)
class AuthenticatedPeer:
    """A peer that has proved its key in the handshake.

    Attributes:
        key_id: id of its node key (20 bytes).
        member_id: the member that owns the key; empty if the key is not known yet.
        endpoint: the address that it announces; may be empty.
        host: the host at the other end of the connection.
        is_direct: False if the connection runs in a tunnel through another peer.
    """

    key_id: bytes
    member_id: str
    endpoint: str
    host: str = ""
    is_direct: bool = True


def accept_no_key(_key_id: bytes) -> bool:
    """Return False for every key. Used if no other function is given to decide which keys are accepted."""
    return False


class NonceMemory:
    """Remembers the last ``limits.NONCES_MAX`` nonces, to detect a replayed hello."""

    def __init__(self) -> None:
        self._seen: OrderedDict[bytes, None] = OrderedDict()

    def is_new(self, nonce: bytes) -> bool:
        """Remember ``nonce``; return whether it was new."""
        if nonce in self._seen:
            return False
        self._seen[nonce] = None
        drop_oldest(self._seen, limits.NONCES_MAX)
        return True


def proof_digest(side: Side, dialler: bytes, acceptor: bytes, fingerprints: Sequence[bytes]) -> bytes:
    """Return the hash that ``side`` signs in its proof: of both hellos and the fingerprints of the TLS certificates."""
    return hash_of("hello", (int(side), dialler, acceptor, list(fingerprints)))


class Handshake:
    """One side of a handshake.

    Send ``start()``, then pass every frame to ``receive`` and send what it returns, until ``peer`` is set. Any fault of
    the other side raises PeerError, whose text may be sent in a Close message.

    accepts_unknown_key: returns whether to accept a peer although this node does not know its key. A node that is far
    behind needs this, because it does not know the keys of new members yet.

    Attributes:
        peer: the authenticated peer; None before its proof is verified.
    """

    def __init__(
        self,
        side: Side,
        *,
        key: PrivateKey,
        chain_id: bytes,
        nonce: bytes,
        node_key: Callable[[bytes], KeyEntry | None],
        nonces: NonceMemory,
        endpoint: str = "",
        fingerprints: Sequence[bytes] = (),
        accepts_unknown_key: Callable[[bytes], bool] = accept_no_key,
    ) -> None:
        self.peer: AuthenticatedPeer | None = None
        self._accepts_unknown_key = accepts_unknown_key
        self._side = side
        self._key = key
        self._hello = Hello(chain_id, list(VERSIONS), key.public_key, nonce, endpoint)
        self._node_key = node_key
        self._nonces = nonces
        self._fingerprints = tuple(fingerprints)
        self._peer_hello: Hello | None = None
        self._member_id = ""
        nonces.is_new(nonce)

    def start(self) -> bytes:
        """Return the frame to send first."""
        return encode_message(self._hello)

    def receive(self, frame: bytes) -> bytes | None:
        """Process the next frame from the other side; return the frame to send next, None if there is none.

        Raises PeerError for every fault of the other side, and for its Close message.
        """
        message = self._decode(frame)
        if isinstance(message, Close):
            error = RefusedError(f"the other side closed the connection: {message.reason}", where="handshake")
            error.close = message
            raise error
        if self.peer is not None:
            raise PeerError("the handshake is already complete", where="handshake")
        if self._peer_hello is None:
            # [REJECT] The first message is a hello.
            if not isinstance(message, Hello):
                raise _peer_error(
                    "unexpected handshake message", "hello", expected="Hello", actual=type(message).__name__
                )
            self._check_hello(message)
            self._peer_hello = message
            return None if self._key.is_external else self.make_proof()
        # [REJECT] The second message is a proof.
        if not isinstance(message, Proof):
            raise _peer_error("unexpected handshake message", "proof", expected="Proof", actual=type(message).__name__)
        self._check_proof(message, self._peer_hello)
        return None

    def make_proof(self) -> bytes:
        """Return the answer to the other side's hello. It changes nothing, so it may run in another thread.

        ``receive`` leaves this to its caller if a device has the key. Raises PeerError if that does not sign.
        """
        try:
            return encode_message(Proof(self._key.sign(self._digest(self._side))))
        except SignerUnavailable:
            raise PeerError("this node's key cannot sign at present", where="handshake") from None

    def _decode(self, frame: bytes) -> object:
        # [REJECT] Before authentication, only short messages of three types are decoded.
        if len(frame) > limits.HANDSHAKE_FRAME_BYTES_MAX:
            raise _peer_error(
                "the frame is too large",
                "frame",
                expected=f"at most {limits.HANDSHAKE_FRAME_BYTES_MAX} bytes",
                actual=len(frame),
            )
        if frame[:1] not in (b"\x01", b"\x02", b"\x03"):
            raise _peer_error(
                "unexpected handshake message", "frame", expected="Hello, Proof or Close", actual=frame[:1]
            )
        try:
            return decode_message(frame)
        except EncodingError as error:
            raise PeerError.from_error(error, where=f"handshake.{error.where}") from None

    def _check_hello(self, hello: Hello) -> None:
        # [REJECT] Both nodes are on the same chain.
        if hello.chain_id != self._hello.chain_id:
            raise _peer_error(
                "the nodes are on different chains",
                "hello.chain_id",
                expected=self._hello.chain_id.hex(),
                actual=hello.chain_id.hex(),
                hint="The two genesis files differ",
            )
        # [REJECT] The nodes have a peering version in common.
        if not set(VERSIONS) & set(hello.versions):
            is_older = max(hello.versions) < min(VERSIONS)
            raise _peer_error(
                "no common protocol version",
                "hello.versions",
                expected=list(VERSIONS),
                actual=hello.versions,
                hint="The peer needs release 1.6 or later" if is_older else "Upgrade this node to the peer's release",
            )
        # [REJECT] The node did not dial itself.
        if hello.public_key == self._key.public_key:
            raise SelfDialError("both sides use the same node key", where="handshake.hello.public_key")
        # [REJECT] The peer's nonce has not been used before.
        if not self._nonces.is_new(hello.nonce):
            raise _peer_error("the nonce was used before", "hello.nonce", actual=hello.nonce)
        # [REJECT] The peer's key is a node key that is active or belongs to a current producer. An unknown key also
        # passes if ``accepts_unknown_key`` allows it.
        key_id = key_id_of(hello.public_key)
        entry = self._node_key(key_id)
        if entry is None and self._accepts_unknown_key(key_id):
            return
        if entry is None or entry.public_key != hello.public_key:
            raise _peer_error(
                UNKNOWN_KEY,
                "hello.public_key",
                actual=f"key id {key_id.hex()}",
                hint=(
                    "The key must have the node role, and must be active or belong to a current producer at "
                    "this node's height"
                ),
            )
        self._member_id = entry.member_id

    def _check_proof(self, proof: Proof, hello: Hello) -> None:
        # [REJECT] The proof is signed by the key in the peer's hello.
        if not is_valid_signature(hello.public_key, self._digest(self._side.other), proof.signature):
            raise _peer_error(
                "invalid handshake proof",
                "proof.signature",
                expected=(
                    "a signature over both Hello messages and the TLS fingerprints, made with the key in the Hello"
                ),
            )
        self.peer = AuthenticatedPeer(key_id_of(hello.public_key), self._member_id, hello.endpoint)

    def _digest(self, side: Side) -> bytes:
        assert self._peer_hello is not None or side is self._side
        ours = encode(self._hello)
        theirs = encode(self._peer_hello)
        dialler, acceptor = (ours, theirs) if self._side is Side.DIALLER else (theirs, ours)
        return proof_digest(side, dialler, acceptor, self._fingerprints)


def _peer_error(what: str, where: str, *, expected: object = "", actual: object = "", hint: str = "") -> PeerError:
    return PeerError(what, where=f"handshake.{where}", expected=expected, actual=actual, hint=hint)
