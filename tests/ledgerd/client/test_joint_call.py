"""Calls that both ends sign, by the published vectors; their bytes are read with other libraries than the client's."""

import json
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgpack
import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import Prehashed, encode_dss_signature
from cryptography.hazmat.primitives.hashes import SHA256

from ledgerd.client.errors import InvalidReceipt
from ledgerd.client.joint_call import (
    CallSignature,
    check_certificate,
    check_signature,
    joint_call_text,
    read_joint_call,
    sign_joint_call,
)
from ledgerd.client.own_number_keys import UserKey

FOLDER = Path(__file__).parents[2] / "vectors"
VECTORS: dict[str, Any] = json.loads((FOLDER / "joint_calls.json").read_text())
CARRIER = bytes.fromhex(json.loads((FOLDER / "crypto.json").read_text())["keys"][0]["public_key"])
CHAIN_ID = bytes.fromhex(VECTORS["chain_id"])
RELEASED_BY = {"unknown": 0, "caller": 1, "callee": 2, "network": 3}


def verify(public_key: str, tag: str, fields: list[Any], signature: str) -> None:
    """Raise unless a key signed ``H(tag, fields)``, as docs/spec/protocol.md has it."""
    digest = sha256(f"ledgerd/{tag}/1\0".encode() + msgpack.packb(fields)).digest()
    r, s = int(signature[:64], 16), int(signature[64:], 16)
    point = ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), bytes.fromhex(public_key))
    point.verify(encode_dss_signature(r, s), digest, ec.ECDSA(Prehashed(SHA256())))


@pytest.mark.parametrize("vector", VECTORS["calls"], ids=["two signatures", "one"])
def test_encoding_and_signatures_match_the_test_vectors(vector: dict[str, Any]) -> None:
    call, encoded = vector["call"], bytes.fromhex(vector["encoded"])
    values: list[Any] = [list(one.values()) if isinstance(one, dict) else one for one in call.values()]
    values[0], values[7] = bytes.fromhex(call["id"]), RELEASED_BY[call["released_by"]]
    assert msgpack.packb(values) == encoded
    read = read_joint_call(vector["text"])
    assert read is not None
    assert msgspec.to_builtins(read.call) == call
    assert msgspec.to_builtins(read.signatures) == vector["signatures"]
    assert joint_call_text(read.call, read.signatures) == vector["text"]
    for signed in read.signatures:
        certificate = signed.certificate
        verify(certificate.public_key, "jointcall", [CHAIN_ID, msgpack.unpackb(encoded)], signed.signature)
        check_signature(read.call, signed, chain_id=CHAIN_ID)
        check_certificate(certificate, CARRIER, chain_id=CHAIN_ID)
        with pytest.raises(InvalidReceipt, match="was not signed with the carrier's key"):
            check_certificate(certificate, bytes.fromhex(certificate.public_key), chain_id=CHAIN_ID)
        with pytest.raises(InvalidReceipt):
            check_signature(read.call, signed, chain_id=bytes(32))


@pytest.mark.parametrize("vector", VECTORS["refused"], ids=lambda vector: vector["why"])
def test_forged_signatures_are_refused(vector: dict[str, Any]) -> None:
    read = read_joint_call(VECTORS["calls"][0]["text"])
    assert read is not None
    with pytest.raises(InvalidReceipt):
        check_signature(read.call, msgspec.convert(vector["signature"], CallSignature), chain_id=CHAIN_ID)


def test_changed_measurement_is_detected_even_if_signed_with_another_key(tmp_path: Path) -> None:
    read = read_joint_call(VECTORS["calls"][0]["text"])
    assert read is not None
    assert read.call.caller_measured is not None
    better = msgspec.structs.replace(read.call.caller_measured, packets_lost=0)
    changed = msgspec.structs.replace(read.call, caller_measured=better)
    with pytest.raises(InvalidReceipt, match="signature is missing or does not match"):
        check_signature(changed, read.signatures[0], chain_id=CHAIN_ID)
    key = UserKey.make(tmp_path / "me.pem")
    certificate = msgspec.structs.replace(read.signatures[0].certificate, public_key=key.public_key.hex())
    mine = sign_joint_call(changed, "caller", key=key, certificate=certificate, chain_id=CHAIN_ID)
    check_signature(changed, mine, chain_id=CHAIN_ID)
    # The carrier's signature is over the public key.
    with pytest.raises(InvalidReceipt, match="was not signed with the carrier's key"):
        check_certificate(certificate, CARRIER, chain_id=CHAIN_ID)


def test_unrelated_text_is_ignored_and_a_malformed_joint_call_is_refused() -> None:
    for other in ("", "{", "[]", "INVITE sip:anna@192.0.2.7 SIP/2.0", '{"call_id": "1"}', b"\xff", "[" * 100_000):
        assert read_joint_call(other) is None
    good = json.loads(VECTORS["calls"][0]["text"])["joint_call"]
    broken = [
        (good | {"version": 2}, "joint_call.version"),
        (good | {"signatures": []}, "joint_call.signatures"),
        (good | {"signatures": good["signatures"][:1] * 2}, "joint_call.signatures"),
        (good | {"call": good["call"] | {"sip_code": 700}}, "joint_call.call.sip_code"),
        (good | {"call": good["call"] | {"caller": "+442071838750"}}, "joint_call.call.caller"),
    ]
    for document, where in broken:
        with pytest.raises(InvalidReceipt) as refused:
            read_joint_call(json.dumps({"joint_call": document}))
        assert refused.value.where == where
