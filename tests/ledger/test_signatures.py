"""Edge cases of ECDSA, on which all nodes must agree whichever version of OpenSSL they have."""

import random

import ecdsa
import pytest
from ecdsa.ellipticcurve import PointJacobi

from ledger.crypto import HALF_ORDER, ORDER, PrivateKey, is_valid_signature

PRIME = ecdsa.NIST256p.curve.p()
G = ecdsa.NIST256p.generator
KEY = PrivateKey.from_seed(b"0")


def compressed(point: PointJacobi) -> bytes:
    return bytes([2 + point.y() % 2]) + point.x().to_bytes(32)


def signed(private: int, digest: int, nonce: int) -> bytes:
    """Return a signature made by the book, with low s."""
    r = (nonce * G).x() % ORDER
    s = pow(nonce, -1, ORDER) * (digest + r * private) % ORDER
    return r.to_bytes(32) + min(s, ORDER - s).to_bytes(32)


def test_point_addition_edge_cases() -> None:
    rng = random.Random(6)
    claims = []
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
    assert [is_valid_signature(*claim) for claim in claims] == [True, False, True, True, True, True] * 5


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


@pytest.mark.parametrize("sizes", [(31, 64), (33, 64), (0, 64), (32, 63), (32, 65), (32, 0)])
def test_digests_and_signatures_of_other_lengths_are_refused(sizes: tuple[int, int]) -> None:
    claim = (KEY.public_key, b"\1" * sizes[0], b"\1" * sizes[1])
    assert not is_valid_signature(*claim)


@pytest.mark.parametrize("key", [b"", b"\4" + b"\1" * 32, b"\2" + b"\xff" * 32, b"\2" + bytes(31) + b"\1", b"\2" * 34])
def test_an_invalid_key_verifies_nothing(key: bytes) -> None:
    assert not is_valid_signature(key, bytes(32), KEY.sign(bytes(32)))
