"""Encodes, hashes and verifies data as defined by the protocol, as far as receipts need it.

Source: docs/spec/protocol.md, "Encoding", "Hashes, keys, signatures", "State".
"""

from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final

import msgspec
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import Prehashed, encode_dss_signature

CURVE_ORDER: Final = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The order of P-256."""
HASH_BYTES: Final = 32
DEPTH_MAX: Final = 256
"""Maximum number of levels of the state tree."""

encode: Final = msgspec.msgpack.encode
"""Return the canonical MessagePack of integers, byte strings, strings, nulls and lists of these."""


def hash_of(tag: str, value: Any) -> bytes:
    """Return the protocol's hash ``H(tag, value)``; the tag says what kind of value is hashed."""
    return sha256(b"ledgerd/" + tag.encode() + b"/1\0" + encode(value)).digest()


def key_id_of(public_key: bytes) -> bytes:
    """Return the id of a public key."""
    return hash_of("key", public_key)[:20]


@lru_cache(maxsize=1024)
def _load_key(public_key: bytes) -> ec.EllipticCurvePublicKey:
    if len(public_key) != 33 or public_key[0] not in {2, 3}:
        raise ValueError("invalid P-256 public key")
    return ec.EllipticCurvePublicKey.from_encoded_point(ec.SECP256R1(), public_key)


def is_signature_valid(public_key: bytes, digest: bytes, signature: bytes) -> bool:
    """Return whether ``signature``, ``r || s`` with low s, is by ``public_key`` over ``digest``."""
    r = int.from_bytes(signature[:32])
    s = int.from_bytes(signature[32:])
    if len(signature) != 64 or not 0 < r < CURVE_ORDER or not 0 < s <= (CURVE_ORDER - 1) // 2:
        return False
    try:
        _load_key(public_key).verify(encode_dss_signature(r, s), digest, ec.ECDSA(Prehashed(hashes.SHA256())))
    except InvalidSignature, ValueError:
        return False
    return True


# -- trees ---------------------------------------------------------------------------------------------------------


def _node_hash(left: bytes, right: bytes) -> bytes:
    return sha256(b"\1" + left + right).digest()


def root_by_path(data: bytes, index: int, size: int, path: Sequence[bytes]) -> bytes | None:
    """Return the Merkle root that follows from a leaf and its inclusion proof; None if the proof's length is wrong.

    data: the leaf's contents. index: its position in the tree. size: the tree's number of leaves. path: the proof.
    """
    root = sha256(b"\0" + data).digest()
    last = size - 1
    hashes_left = list(path)
    while last:
        # The last node of a level moves up unchanged if it has no sibling.
        if index % 2 or index < last:
            if not hashes_left:
                return None
            sibling = hashes_left.pop(0)
            root = _node_hash(sibling, root) if index % 2 else _node_hash(root, sibling)
        index = index // 2
        last = last // 2
    return None if hashes_left else root


def state_root(key: Sequence[Any], value: Any, siblings: Sequence[bytes]) -> bytes:
    """Return the root hash of the chain's state tree that follows from one entry and its proof.

    siblings: the proof: the sibling hashes on the path from the root down to the entry.
    """
    path = hash_of("state", key)
    root = sha256(b"\0" + path + encode(value)).digest()
    for depth in range(len(siblings) - 1, -1, -1):
        is_right = (path[depth // 8] >> (7 - depth % 8)) & 1
        root = _node_hash(siblings[depth], root) if is_right else _node_hash(root, siblings[depth])
    return root
