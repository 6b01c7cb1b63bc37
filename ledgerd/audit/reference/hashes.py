"""Second, independent implementation of the audit: hashes, keys, signatures, and trees of RFC 6962.

Source: docs/spec/protocol.md, "Hashes, keys, signatures".
"""

from collections.abc import Sequence
from functools import cache, lru_cache
from hashlib import sha256
from typing import Any

import ecdsa

from ledgerd.audit.reference.wire import encode

ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The order of P-256."""
PRIME = 2**256 - 2**224 + 2**192 + 2**96 - 1
"""The prime of the field over which P-256 is defined."""


def tagged_hash(tag: str, value: Any) -> bytes:
    """Return the protocol's hash ``H(tag, value)``; the tag says what kind of value is hashed."""
    return sha256(_hash_prefix(tag) + encode(value)).digest()


@cache
def _hash_prefix(tag: str) -> bytes:
    return b"ledgerd/" + tag.encode() + b"/1\0"


def key_id_of(public_key: bytes) -> bytes:
    """Return the 20-byte id of a public key."""
    return tagged_hash("key", public_key)[:20]


def vote_hash(chain_id: bytes, link: Any) -> bytes:
    """Return the hash that a producer signs to vote for a block.

    link: height and id of that block (the target), and of the earlier block with a certificate that the vote names
    (the source).
    """
    return tagged_hash("vote", [chain_id, link.s_height, link.s_id, link.t_height, link.t_id])


@lru_cache(maxsize=1024)
def load_key(public_key: bytes) -> Any:
    """Decode a compressed public key to a point on P-256, None if it is invalid."""
    if len(public_key) != 33 or public_key[0] not in {2, 3} or int.from_bytes(public_key[1:]) >= PRIME:
        return None
    try:
        key = ecdsa.VerifyingKey.from_string(public_key, curve=ecdsa.NIST256p, valid_encodings=("compressed",))
    except ecdsa.errors.MalformedPointError:
        return None
    # As a generator, a point gets a table of its multiples, which saves time because most keys sign often.
    at = key.pubkey.point
    point = ecdsa.ellipticcurve.PointJacobi(at.curve(), at.x(), at.y(), 1, ORDER, generator=True)
    return ecdsa.VerifyingKey.from_public_point(point, curve=ecdsa.NIST256p)


def is_signature_valid(public_key: bytes, digest: bytes, signature: bytes) -> bool:
    """Return whether ``signature``, ``r || s`` with low s, is by ``public_key`` over ``digest``."""
    key = load_key(public_key)
    r = int.from_bytes(signature[:32])
    s = int.from_bytes(signature[32:])
    if key is None or len(signature) != 64 or not 0 < r < ORDER or not 0 < s <= (ORDER - 1) // 2:
        return False
    try:
        return bool(key.verify_digest(signature, digest))
    except ecdsa.BadSignatureError, TypeError:
        # TypeError: the points add up to infinity, which has no x. The owner of a key can make such signatures.
        return False


# -- Merkle trees of RFC 6962 --------------------------------------------------------------------------------------


def leaf_hash(data: bytes) -> bytes:
    """Return the hash of a Merkle tree's leaf with the contents ``data``."""
    return sha256(b"\0" + data).digest()


def node_hash(left: bytes, right: bytes) -> bytes:
    """Return the hash of the node above two subtrees, from their hashes."""
    return sha256(b"\1" + left + right).digest()


def merkle_root(items: Sequence[bytes]) -> bytes:
    """Return the root of the Merkle tree whose leaves have the contents ``items``."""
    level = [leaf_hash(item) for item in items]
    while len(level) > 1:
        # The last node of a level moves up unchanged if it has no sibling.
        above = [node_hash(left, right) for left, right in zip(level[::2], level[1::2], strict=False)]
        level = above + level[2 * len(above) :]
    return level[0] if level else sha256(b"").digest()


class GrowingMerkleTree:
    """A growing Merkle tree (RFC 9162). It keeps only the roots of its complete subtrees, the largest first."""

    def __init__(self) -> None:
        self.roots: list[tuple[int, bytes]] = []

    def append(self, data: bytes) -> None:
        """Add a leaf."""
        size = 1
        root = leaf_hash(data)
        while self.roots and self.roots[-1][0] == size:
            root = node_hash(self.roots.pop()[1], root)
            size *= 2
        self.roots.append((size, root))

    def root(self) -> bytes:
        """Return the root over all leaves."""
        if not self.roots:
            return sha256(b"").digest()
        root = self.roots[-1][1]
        for _, left in reversed(self.roots[:-1]):
            root = node_hash(left, root)
        return root


def root_by_path(data: bytes, index: int, size: int, path: Sequence[bytes]) -> bytes | None:
    """Return the Merkle root that follows from a leaf and its inclusion proof; None if the proof's length is wrong.

    data: the leaf's contents. index: its position in the tree. size: the tree's number of leaves. path: the proof.
    """
    if not 0 <= index < size:
        return None
    root = leaf_hash(data)
    last = size - 1
    hashes = list(path)
    while last:
        # The last node of a level moves up unchanged if it has no sibling.
        if index % 2 or index < last:
            if not hashes:
                return None
            sibling = hashes.pop(0)
            root = node_hash(sibling, root) if index % 2 else node_hash(root, sibling)
        index = index // 2
        last = last // 2
    return None if hashes else root
