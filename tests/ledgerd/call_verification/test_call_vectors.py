"""The published vectors of calls, read as another implementation would: by protocol.md, with nothing of ours."""

import json
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgpack
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import Prehashed, encode_dss_signature
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

VECTORS: dict[str, Any] = json.loads((Path(__file__).parents[2] / "vectors" / "sealed_calls.json").read_text())
CHAIN_ID = bytes.fromhex(VECTORS["chain_id"])


def point(data: bytes) -> ec.EllipticCurvePublicKey:
    return ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), data)


def check_signature(tag: str, public_key: str, fields: list[Any]) -> None:
    """Raise unless the last field signs the chain and the others."""
    digest = sha256(f"ledgerd/{tag}/1\0".encode() + msgpack.packb([CHAIN_ID, *fields[:-1]])).digest()
    r, s = int.from_bytes(fields[-1][:32], "big"), int.from_bytes(fields[-1][32:], "big")
    point(bytes.fromhex(public_key)).verify(encode_dss_signature(r, s), digest, ec.ECDSA(Prehashed(SHA256())))


def test_certificates_and_shared_secret_match_the_vectors() -> None:
    cards = [msgpack.unpackb(bytes.fromhex(one["card"])) for one in VECTORS["cards"]]
    for one, card in zip(VECTORS["cards"], cards, strict=True):
        check_signature("card", one["public_key"], card)
    for one, other in ((0, 1), (1, 0)):
        private = ec.derive_private_key(int(VECTORS["cards"][one]["private"], 16), ec.SECP256R1())
        assert private.exchange(ec.ECDH(), point(cards[other][1])).hex() == VECTORS["shared"]


@pytest.mark.parametrize("vector", VECTORS["messages"], ids=lambda vector: vector["content"][:2] or "none")
def test_encrypted_messages_match_the_vectors(vector: dict[str, Any]) -> None:
    call_keys = {card[0]: card[1] for card in (msgpack.unpackb(bytes.fromhex(c["card"])) for c in VECTORS["cards"])}
    frame = bytes.fromhex(vector["frame"])
    sender, addressee, sender_key, addressee_key, number, text = msgpack.unpackb(frame[1:])
    assert (frame[0], number, text.hex()) == (114, vector["number"], vector["text"])
    keys = call_keys[sender], call_keys[addressee]
    ids = [sha256(b"ledgerd/key/1\0" + msgpack.packb(key)).digest()[:20] for key in keys]
    assert [sender_key, addressee_key] == ids
    info = b"ledgerd/call/1/" + msgpack.packb([CHAIN_ID, sender, addressee, *keys])
    key = HKDF(SHA256(), 32, None, info).derive(bytes.fromhex(VECTORS["shared"]))
    assert key.hex() == vector["key"]
    plain = AESGCM(key).decrypt(number.to_bytes(12, "big"), text, None)
    length = int.from_bytes(plain[8:10], "big")
    assert (int.from_bytes(plain[:8], "big"), plain[10 : 10 + length].hex()) == (vector["sent_ms"], vector["content"])
    assert (len(plain) % 128, plain[10 + length :].strip(b"\0")) == (0, b"")


def test_notice_vector_has_a_valid_signature() -> None:
    check_signature("notice", VECTORS["cards"][0]["public_key"], msgpack.unpackb(bytes.fromhex(VECTORS["notice"])))
