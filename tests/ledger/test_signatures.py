"""Every method of batch verification accepts exactly the signatures that ``is_valid_signature`` accepts."""

from __future__ import annotations

import json
import random
from hashlib import sha256
from pathlib import Path

import ecdsa
import pytest
from ecdsa.ellipticcurve import PointJacobi

from ledger import signatures
from ledger.crypto import HALF_ORDER, ORDER, PrivateKey, is_valid_signature
from ledger.signatures import SignatureToVerify, SignatureVerifier

VECTORS = json.loads((Path(__file__).parents[1] / "vectors" / "crypto.json").read_text())
PRIME = ecdsa.NIST256p.curve.p()
G = ecdsa.NIST256p.generator
KEYS = [PrivateKey.from_seed(b"%d" % number) for number in range(3)]
needs_native = pytest.mark.skipif(not signatures.IS_NATIVE, reason="no C compiler, or no headers of OpenSSL")


def compressed(point: PointJacobi) -> bytes:
    return bytes([2 + point.y() % 2]) + point.x().to_bytes(32)


def signed(private: int, digest: int, nonce: int) -> bytes:
    """Return a signature made by the book, with low s."""
    r = (nonce * G).x() % ORDER
    s = pow(nonce, -1, ORDER) * (digest + r * private) % ORDER
    return r.to_bytes(32) + min(s, ORDER - s).to_bytes(32)


def with_tables(*public_keys: bytes) -> SignatureVerifier:
    found = SignatureVerifier()
    for public_key in public_keys:
        found.make_table(public_key)
    return found


def test_each_signature_is_verified_separately_without_tables() -> None:
    digest = sha256(b"one").digest()
    claims = [(key.public_key, digest, KEYS[0].sign(digest)) for key in KEYS]
    assert SignatureVerifier().are_valid(claims) == [True, False, False]
    assert SignatureVerifier().is_valid(*claims[0])


@needs_native
def test_the_vectors_hold_with_tables() -> None:
    digest = bytes.fromhex(VECTORS["digest"])
    keys = [bytes.fromhex(key["public_key"]) for key in VECTORS["keys"]]
    good = [
        (key, digest, bytes.fromhex(signature)) for key, signature in zip(keys, VECTORS["signatures"], strict=False)
    ]
    refused = [(keys[0], digest, bytes.fromhex(one["signature"])) for one in VECTORS["refused"]]
    found = with_tables(*keys).are_valid([*good, *refused])
    assert found == [True] * len(good) + [False] * len(refused)


@needs_native
def test_bad_signature_is_found_in_a_batch() -> None:
    rng = random.Random(5)
    claims = []
    for number in range(150):
        digest, key = rng.randbytes(32), KEYS[number % 3]
        signature = bytearray(key.sign(digest))
        if number % 4 == 0:
            signature[rng.randrange(64)] ^= 1 << rng.randrange(8)
        claims.append((key.public_key, digest, bytes(signature)))
    expected = [is_valid_signature(*claim) for claim in claims]
    assert expected.count(False) == 38
    assert with_tables(*(key.public_key for key in KEYS)).are_valid(claims) == expected
    # One of three keys has no table, and the claims stay in order.
    assert with_tables(KEYS[1].public_key).are_valid(claims) == expected


@needs_native
def test_table_verification_handles_point_addition_edge_cases() -> None:
    rng = random.Random(6)
    claims: list[SignatureToVerify] = []
    for private in (1, 2, ORDER - 1, ORDER - 2, rng.randrange(3, ORDER)):
        key, nonce = compressed(private * G), rng.randrange(1, ORDER)
        r = (nonce * G).x() % ORDER
        # Both parts are the same point, each other's opposite, and the first one is none.
        for digest in (r * private % ORDER, -r * private % ORDER, 0, ORDER, ORDER + 1, 2**256 - 1):
            if digest % ORDER == -r * private % ORDER:
                signature = r.to_bytes(32) + rng.randrange(1, HALF_ORDER).to_bytes(32)
            else:
                signature = signed(private, digest, nonce)
            claims.append((key, digest.to_bytes(32), signature))
    expected = [is_valid_signature(*claim) for claim in claims]
    assert expected == [True, False, True, True, True, True] * 5
    assert with_tables(*{claim[0] for claim in claims}).are_valid(claims) == expected


@needs_native
def test_an_x_above_the_order_counts_modulo_it() -> None:
    for r in range(1, 100):
        x = r + ORDER
        square = (x**3 - 3 * x + ecdsa.NIST256p.curve.b()) % PRIME
        y = pow(square, (PRIME + 1) // 4, PRIME)
        if y * y % PRIME == square:
            break
    point = PointJacobi(ecdsa.NIST256p.curve, x, y, 1, ORDER)
    u, v = 1234567, 7654321
    key = compressed(pow(v, -1, ORDER) * (point + (ORDER - u) * G))
    s = r * pow(v, -1, ORDER) % ORDER
    if s > HALF_ORDER:
        # The opposite point has the same x.
        s = ORDER - s
    digest = (u * r * pow(v, -1, ORDER) % ORDER).to_bytes(32)
    claims = [(key, digest, number.to_bytes(32) + s.to_bytes(32)) for number in (r, r + 1, r + ORDER)]
    assert [is_valid_signature(*claim) for claim in claims] == [True, False, False]
    assert with_tables(key).are_valid(claims) == [True, False, False]


@needs_native
@pytest.mark.parametrize("sizes", [(31, 64), (33, 64), (0, 64), (32, 63), (32, 65), (32, 0)])
def test_digests_and_signatures_of_other_lengths_are_refused(sizes: tuple[int, int]) -> None:
    claim = (KEYS[0].public_key, b"\1" * sizes[0], b"\1" * sizes[1])
    assert with_tables(KEYS[0].public_key).are_valid([claim]) == [is_valid_signature(*claim)] == [False]


@needs_native
@pytest.mark.parametrize("key", [b"", b"\4" + b"\1" * 32, b"\2" + b"\xff" * 32, b"\2" + bytes(31) + b"\1", b"\2" * 34])
def test_invalid_key_gets_no_table(key: bytes) -> None:
    assert not is_valid_signature(key, bytes(32), KEYS[0].sign(bytes(32)))
    with pytest.raises(ValueError, match="point"):
        with_tables(key)


@needs_native
def test_only_frequently_used_keys_get_and_keep_a_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signatures, "SIGNATURES_BEFORE_TABLE", 4)
    monkeypatch.setattr(signatures, "SIGNATURES_PER_REVIEW", 12)
    monkeypatch.setattr(signatures, "TABLE_USES_MIN", 2)
    digest = bytes(32)
    often, seldom = ((key.public_key, digest, key.sign(digest)) for key in KEYS[:2])
    found = SignatureVerifier()
    found.are_valid([often, often, seldom, often])
    assert found.key_for_next_table() is None
    found.are_valid([often])
    assert found.key_for_next_table() == often[0]
    found.make_table(often[0])
    assert found.key_for_next_table() is None
    found.are_valid([seldom] * 6)
    assert found.key_for_next_table() == seldom[0]
    found.make_table(seldom[0])
    # The census: both signed enough, and the next finds that one signs no more.
    found.are_valid([often])
    found.are_valid([seldom] * 11)
    assert found.key_for_next_table() is None
    found.are_valid([seldom])
    found.are_valid([often] * 5)
    assert found.key_for_next_table() == often[0]
