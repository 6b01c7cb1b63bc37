"""The tree behind ``state_root``: a sparse Merkle tree over 256-bit paths, whose versions share unchanged subtrees.

Every path leads from the root by its bits, the most significant bit of the first byte first: 0 left, 1 right.

- An empty subtree has the hash of 32 zero bytes.
- A subtree that holds exactly one leaf has the hash of that leaf, ``SHA-256(00 || path || value)``, at
  whatever depth: the leaf names its whole path, so nothing is lost by leaving out the nodes on the way.
- Any other subtree has the hash ``SHA-256(01 || left || right)``.

So the root depends only on the entries, not on their order. A changed entry costs one node
for each level above it, about log2 of the number of entries. Hashes are computed only when a root or proof is
asked for: nodes that were replaced before that are never hashed.

Paths are hashes of keys, made by the caller: nobody can choose them to make the tree deep.
Source: docs/spec/protocol.md, "State".
"""

from bisect import bisect_left
from collections.abc import Mapping
from hashlib import sha256
from typing import Annotated, Final

import msgspec

from ledger.errors import InvalidProof

PATH_BYTES: Final = 32
"""Length of a path."""

DEPTH_MAX: Final = 8 * PATH_BYTES
"""Most nodes above a leaf."""

EMPTY_HASH: Final = bytes(32)
"""Hash of the subtree without entries."""

Hash = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class StateProof(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Proves which value the state tree has at a path, or that it has none there."""

    siblings: Annotated[tuple[Hash, ...], msgspec.Meta(max_length=DEPTH_MAX)]
    """Hashes of the siblings on the way to the path, from the root downwards."""
    other_path: Annotated[bytes, msgspec.Meta(max_length=PATH_BYTES)] = b""
    """If the search for the requested path ends at the entry of another path, that other path; else empty."""
    other_value: bytes = b""
    """The value at ``other_path``."""


class _Leaf:
    """A subtree with one entry."""

    __slots__ = ("_hash", "path", "value")

    def __init__(self, path: bytes, value: bytes) -> None:
        self.path = path
        self.value = value
        self._hash = b""

    def hash(self) -> bytes:
        if not self._hash:
            self._hash = leaf_hash(self.path, self.value)
        return self._hash


class _Inner:
    """A subtree with two entries or more; one side may be empty."""

    __slots__ = ("_hash", "left", "right")

    def __init__(self, left: _Node | None, right: _Node | None) -> None:
        self.left = left
        self.right = right
        self._hash = b""

    def hash(self) -> bytes:
        # The recursion is at most DEPTH_MAX calls deep, and only enters nodes made since the last root was computed.
        if not self._hash:
            self._hash = inner_hash(_hash_of(self.left), _hash_of(self.right))
        return self._hash


_Node = _Leaf | _Inner


class StateTree:
    """A map from path to value with a Merkle root. Immutable: a change returns another tree.

    Trees share their unchanged nodes, so keeping one for every recent block costs only the changes.
    """

    __slots__ = ("_top",)

    def __init__(self, top: _Node | None = None) -> None:
        self._top = top

    @classmethod
    def empty(cls) -> StateTree:
        """Return the tree without entries."""
        return cls()

    @property
    def root(self) -> bytes:
        """Return the root hash, 32 bytes: zeros for the empty tree."""
        return _hash_of(self._top)

    def get(self, path: bytes) -> bytes | None:
        """Return the value at ``path``, or None."""
        _, node = self._walk(path)
        return node.value if node is not None and node.path == path else None

    def set(self, path: bytes, value: bytes) -> StateTree:
        """Return the tree with ``value`` (may be empty) at ``path``."""
        return self.changed({path: value})

    def delete(self, path: bytes) -> StateTree:
        """Return the tree without an entry at ``path``."""
        return self.changed({path: None})

    def changed(self, changes: Mapping[bytes, bytes | None]) -> StateTree:
        """Return the tree with new values at these paths; None removes the entry."""
        for path in changes:
            _check_path(path)
        return StateTree(_change_subtree(self._top, sorted(changes.items()), 0)) if changes else self

    def prove(self, path: bytes) -> StateProof:
        """Return the proof of the value at ``path``, or that there is none; verified by ``verify_state_proof``."""
        way, found = self._walk(path)
        siblings = tuple(_hash_of(parent.left if bit else parent.right) for parent, bit in way)
        if found is None or found.path == path:
            return StateProof(siblings)
        return StateProof(siblings, found.path, found.value)

    def _walk(self, path: bytes) -> tuple[list[tuple[_Inner, int]], _Leaf | None]:
        """Return the inner nodes on the way to ``path``, each with the bit that was followed, and the leaf at the end.

        The leaf may be that of another path. It is None if the way ends at an empty subtree.
        """
        _check_path(path)
        bits = int.from_bytes(path, "big")
        way: list[tuple[_Inner, int]] = []
        node = self._top
        shift = DEPTH_MAX - 1
        while isinstance(node, _Inner):
            bit = (bits >> shift) & 1
            way.append((node, bit))
            node = node.right if bit else node.left
            shift -= 1
        return way, node


def leaf_hash(path: bytes, value: bytes) -> bytes:
    """Return the hash of a subtree with only one entry: ``value`` at ``path`` (32 bytes)."""
    return sha256(b"\x00" + path + value).digest()


def inner_hash(left: bytes, right: bytes) -> bytes:
    """Return the hash of a subtree with more than one entry, from the hashes of its halves."""
    return sha256(b"\x01" + left + right).digest()


def verify_state_proof(root: bytes, path: bytes, value: bytes | None, proof: StateProof) -> None:
    """Verify that the tree with this root has ``value`` at ``path``; None: that it has no entry there.

    Raises InvalidProof if the proof is about another path, is malformed, or leads to another root.
    """
    if len(path) != PATH_BYTES:
        raise InvalidProof("a path has the wrong length", where="path", expected=PATH_BYTES, actual=len(path))
    depth = len(proof.siblings)
    if depth > DEPTH_MAX:
        raise InvalidProof("the proof is too long", where="siblings", expected=f"<= {DEPTH_MAX}", actual=depth)
    for sibling in proof.siblings:
        if len(sibling) != len(EMPTY_HASH):
            raise InvalidProof("a hash has the wrong length", where="siblings", expected=32, actual=len(sibling))
    node = _hash_at_end(path, value, proof)
    bits = int.from_bytes(path, "big") >> (DEPTH_MAX - depth)
    for sibling in reversed(proof.siblings):
        node = inner_hash(sibling, node) if bits & 1 else inner_hash(node, sibling)
        bits >>= 1
    if node != root:
        raise InvalidProof("the proof does not match the root", where="root", expected=root, actual=node)


def _hash_at_end(path: bytes, value: bytes | None, proof: StateProof) -> bytes:
    """Return the hash of the subtree at which a proof ends. Raises InvalidProof."""
    if value is not None:
        if proof.other_path or proof.other_value:
            raise InvalidProof("the inclusion proof is for a different entry", where="other_path")
        return leaf_hash(path, value)
    if not proof.other_path:
        if proof.other_value:
            raise InvalidProof("the proof has a value but no path", where="other_value")
        return EMPTY_HASH
    if len(proof.other_path) != PATH_BYTES:
        raise InvalidProof(
            "a path has the wrong length",
            where="other_path",
            expected=PATH_BYTES,
            actual=len(proof.other_path),
        )
    if proof.other_path == path:
        raise InvalidProof("the proof of absence contains the entry itself", where="other_path")
    if _common_bits(proof.other_path, path) < len(proof.siblings):
        raise InvalidProof("the neighbouring entry is not on the proof's path", where="other_path")
    return leaf_hash(proof.other_path, proof.other_value)


def _hash_of(node: _Node | None) -> bytes:
    """Return the hash of a subtree, which may be empty."""
    return EMPTY_HASH if node is None else node.hash()


def _common_bits(a: bytes, b: bytes) -> int:
    """Return how many leading bits two paths share."""
    return DEPTH_MAX - (int.from_bytes(a, "big") ^ int.from_bytes(b, "big")).bit_length()


def _bit(path: bytes, depth: int) -> int:
    """Return the bit of ``path`` that decides between left and right at ``depth``."""
    return (path[depth >> 3] >> (7 - (depth & 7))) & 1


def _check_path(path: bytes) -> None:
    if len(path) != PATH_BYTES:
        raise ValueError(f"a path must be {PATH_BYTES} bytes long, got {len(path)}")


def _change_subtree(node: _Node | None, changes: list[tuple[bytes, bytes | None]], depth: int) -> _Node | None:
    """Return a subtree after changes to it.

    changes: new values by path, None to remove the entry; at least one, ascending by path.
    """
    if not isinstance(node, _Inner):
        if node is not None and all(path != node.path for path, _ in changes):
            changes = sorted([*changes, (node.path, node.value)])
        return _build_subtree([_Leaf(path, value) for path, value in changes if value is not None], depth)
    left = node.left
    right = node.right
    if _bit(changes[0][0], depth):
        right = _change_subtree(right, changes, depth + 1)
    elif not _bit(changes[-1][0], depth):
        left = _change_subtree(left, changes, depth + 1)
    else:
        middle = bisect_left(changes, 1, key=lambda change: _bit(change[0], depth))
        left = _change_subtree(left, changes[:middle], depth + 1)
        right = _change_subtree(right, changes[middle:], depth + 1)
    if left is None or right is None:
        # A leaf without a sibling replaces its parent node.
        only = left or right
        if only is None or isinstance(only, _Leaf):
            return only
    return _Inner(left, right)


def _build_subtree(leaves: list[_Leaf], depth: int) -> _Node | None:
    """Return the subtree at ``depth`` with these leaves, ascending by path."""
    if len(leaves) < 2:
        return leaves[0] if leaves else None
    middle = bisect_left(leaves, 1, key=lambda leaf: _bit(leaf.path, depth))
    return _Inner(_build_subtree(leaves[:middle], depth + 1), _build_subtree(leaves[middle:], depth + 1))
