"""The handshake: both sides prove membership, or the connection ends with a reason."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.errors import PeerError
from p2p import limits
from p2p.handshake import AuthenticatedPeer, Handshake, NonceMemory, Side, proof_digest
from p2p.messages import CloseCode, Hello, Proof, Status, close_message, decode_message, encode_message
from tests.p2p.kit import CHAIN, ENTRIES, KEYS, side

STRANGER = PrivateKey.from_seed(b"stranger")


def pair(**changes):
    """Return a dialler and an acceptor, the acceptor changed."""
    return side(Side.DIALLER), side(Side.ACCEPTOR, **changes)


def run(a, b):
    """Exchange frames in lock-step until both are done."""
    hello_a, hello_b = a.start(), b.start()
    proof_b, proof_a = b.receive(hello_a), a.receive(hello_b)
    assert (b.receive(proof_a), a.receive(proof_b)) == (None, None)


def refusal(handshake, *frames):
    """Return the PeerError that the last of ``frames`` raises."""
    for frame in frames[:-1]:
        handshake.receive(frame)
    with pytest.raises(PeerError) as raised:
        handshake.receive(frames[-1])
    assert handshake.peer is None
    return raised.value


def test_two_members_authenticate_each_other():
    """After a handshake, each side knows the other's key, member and endpoint."""
    a, b = pair(endpoint="ws://127.0.0.1:9090")
    run(a, b)
    assert a.peer == AuthenticatedPeer(KEYS["carrier-b"].key_id, "carrier-b", "ws://127.0.0.1:9090")
    assert b.peer == AuthenticatedPeer(KEYS["carrier-a"].key_id, "carrier-a", "")


def test_handshake_succeeds_in_any_frame_order():
    """The order in which the frames cross does not matter."""
    a, b = pair()
    proof_b = b.receive(a.start())
    proof_a = a.receive(b.start())
    a.receive(proof_b)
    b.receive(proof_a)
    assert (a.peer.member_id, b.peer.member_id) == ("carrier-b", "carrier-a")


def test_chain_mismatch_is_refused_with_both_chain_ids():
    """A peer on another chain is refused with both chain ids, so that operators can see whose genesis file differs."""
    a, b = pair(chain_id=b"\x02" * 32)
    error = refusal(a, b.start())
    assert (error.where, error.expected, error.actual) == ("handshake.hello.chain_id", "01" * 32, "02" * 32)


def test_unknown_key_is_refused():
    """A peer whose key belongs to no member is refused."""
    a, b = pair(key=STRANGER)
    error = refusal(a, b.start())
    assert (error.where, error.actual) == ("handshake.hello.public_key", f"key id {STRANGER.key_id.hex()}")


@pytest.mark.parametrize(("offered", "hint"), [([7, 9], "Upgrade this node"), ([1, 2, 3, 4], "needs release 1.6")])
def test_peer_without_a_common_version_is_refused(offered, hint):
    """The error lists both sides' versions, and says which side must upgrade."""
    hello = encode_message(Hello(CHAIN, offered, KEYS["carrier-b"].public_key, bytes(32), ""))
    error = refusal(side(Side.DIALLER), hello)
    assert (error.where, error.expected, error.actual) == ("handshake.hello.versions", "[5]", str(offered))
    assert hint in str(error)


@pytest.mark.parametrize("offered", [[5], [1, 2, 3, 4, 5], [5, 6]])
def test_a_peer_may_offer_further_versions(offered: list[int]) -> None:
    key, asked = KEYS["carrier-b"], side(Side.DIALLER)
    hello = encode_message(Hello(CHAIN, offered, key.public_key, bytes(32), ""))
    asked.start()
    asked.receive(hello)
    digest = proof_digest(Side.ACCEPTOR, encode(asked._hello), hello[1:], [])
    asked.receive(encode_message(Proof(key.sign(digest))))
    assert asked.peer is not None


def test_connection_to_self_is_refused():
    """A peer that uses this node's own key is refused."""
    a, b = pair(key=KEYS["carrier-a"])
    assert refusal(a, b.start()).what == "both sides use the same node key"


def test_reflected_hello_is_refused():
    """A node refuses its own hello if a peer sends it back."""
    a = side(Side.DIALLER)
    assert refusal(a, a.start()).where == "handshake.hello.public_key"


def test_replayed_nonce_is_refused():
    """A hello whose nonce was seen on an earlier connection is refused."""
    nonces = NonceMemory()
    b = side(Side.ACCEPTOR)
    side(Side.DIALLER, nonces=nonces).receive(b.start())
    error = refusal(side(Side.DIALLER, nonces=nonces, nonce=b"\x09" * 32), b.start())
    assert (error.what, error.where) == ("the nonce was used before", "handshake.hello.nonce")


def test_nonce_memory_is_bounded():
    """At most NONCES_MAX nonces are remembered, and the oldest is evicted first."""
    nonces = NonceMemory()
    assert all(nonces.is_new(n.to_bytes(32)) for n in range(limits.NONCES_MAX + 1))
    assert (nonces.is_new((1).to_bytes(32)), nonces.is_new((0).to_bytes(32))) == (False, True)


def test_a_proof_by_another_key():
    """A proof must be signed with the key in the peer's hello."""
    a, b = pair()
    proof = encode_message(Proof(STRANGER.sign(bytes(32))))
    assert refusal(a, b.start(), proof).where == "handshake.proof.signature"


def test_reflected_proof_is_refused():
    """A node refuses its own proof if a peer sends it back, although it covers the same hellos."""
    a, b = pair()
    ours = a.receive(b.start())
    with pytest.raises(PeerError) as raised:
        a.receive(ours)
    assert raised.value.where == "handshake.proof.signature"


def test_a_proof_of_an_earlier_connection():
    """A proof from an earlier connection is refused, because it does not cover the new nonce."""
    a, b = pair()
    old = b.receive(a.start())
    again = side(Side.DIALLER, nonce=b"\x07" * 32)
    assert refusal(again, b.start(), old).where == "handshake.proof.signature"


def test_mismatched_tls_certificate_is_refused():
    """Over TLS, a proof is refused unless both sides see the same certificate."""
    a, b = side(Side.DIALLER, fingerprints=[b"\x01" * 32]), side(Side.ACCEPTOR, fingerprints=[b"\x02" * 32])
    proof = b.receive(a.start())
    assert refusal(a, b.start(), proof).where == "handshake.proof.signature"


@pytest.mark.parametrize(
    ("frames", "what"),
    [
        ([encode_message(Proof(bytes(64)))], "unexpected handshake message"),
        ([encode_message(Status(0, bytes(32), 0, 0, 0, bytes(32), "a", ""))], "unexpected handshake message"),
        ([b""], "unexpected handshake message"),
        ([b"\x01" + bytes(limits.HANDSHAKE_FRAME_BYTES_MAX)], "the frame is too large"),
        ([encode_message(close_message(CloseCode.BUSY, "full"))], "the other side closed the connection: full"),
    ],
)
def test_first_frame_must_be_a_hello_within_the_size_limit(frames, what):
    """The first frame is refused unless it is a hello within the size limit."""
    assert refusal(side(Side.DIALLER), *frames).what == what


def test_second_hello_is_refused():
    """Only a proof may follow the hello."""
    a, b = pair()
    other = side(Side.ACCEPTOR, nonce=b"\x08" * 32)
    assert refusal(a, b.start(), other.start()).expected == "Proof"


def test_frame_after_a_completed_handshake_is_refused():
    """A completed handshake refuses further frames."""
    a, b = pair()
    run(a, b)
    with pytest.raises(PeerError, match="the handshake is already complete"):
        a.receive(b.start())


def test_every_refusal_fits_a_close():
    """The reason for a chain mismatch, with both chain ids, fits in a ``Close`` message without truncation."""
    a, b = pair(chain_id=b"\x02" * 32)
    reason = refusal(a, b.start()).sentence()
    assert decode_message(encode_message(close_message(CloseCode.HANDSHAKE, reason))).reason == reason


@given(st.lists(st.binary(max_size=1_100) | st.binary(max_size=200).map(lambda b: b"\x01" + b), max_size=3))
def test_arbitrary_frames(frames):
    """Arbitrary frames never authenticate a peer, and raise only PeerError."""
    handshake = side(Side.ACCEPTOR)
    for frame in frames:
        with pytest.raises(PeerError):
            handshake.receive(frame)
    assert handshake.peer is None


def test_unknown_key_is_accepted_only_if_explicitly_allowed():
    """An explicitly allowed unknown key is authenticated without a member id. Other unknown keys are refused."""
    known = {}
    a = Handshake(
        Side.DIALLER, key=KEYS["carrier-a"], chain_id=CHAIN, nonce=b"\x01" * 32, node_key=known.get,
        nonces=NonceMemory(), accepts_unknown_key=lambda key_id: key_id == STRANGER.key_id,
    )  # fmt: skip
    b = side(Side.ACCEPTOR, STRANGER)
    run(a, b)
    assert a.peer == AuthenticatedPeer(STRANGER.key_id, "", "")
    a = Handshake(
        Side.DIALLER, key=KEYS["carrier-a"], chain_id=CHAIN, nonce=b"\x03" * 32, node_key=known.get,
        nonces=NonceMemory(), accepts_unknown_key=lambda key_id: key_id == STRANGER.key_id,
    )  # fmt: skip
    assert "no member has this node key" in refusal(a, side(Side.ACCEPTOR).start()).what


def test_allowed_unknown_key_still_needs_a_valid_proof():
    a = Handshake(
        Side.DIALLER, key=KEYS["carrier-a"], chain_id=CHAIN, nonce=b"\x01" * 32, node_key=ENTRIES.get,
        nonces=NonceMemory(), accepts_unknown_key=lambda key_id: key_id == STRANGER.key_id,
    )  # fmt: skip
    hello = side(Side.ACCEPTOR, STRANGER).start()
    assert "proof" in refusal(a, hello, encode_message(Proof(bytes(64)))).where
