"""Merkle trees with sums: the root has the totals of all calls, and a proof shows that a call is part of them.

A proof contains the sums of neighbouring nodes. To hide the duration and price of other calls, each call is split into
two leaves at random, and the leaves are sorted by digest. Sums are never negative, so no leaf can reduce a total.

Source: docs/spec/protocol.md, "Statements".
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from struct import Struct
from typing import Annotated, Final, Literal

from msgspec import Meta

from ledger.batch_crypto import sha256_each
from ledger.codec import INT_MAX, Bytes32, Count, Wire
from ledger.errors import InvalidProof

STEPS_MAX: Final = 64
_LEAF, _NODE = b"\x00", b"\x01"
_SUMS: Final = Struct(">QQQ")


class SumNode(Wire, frozen=True):
    """A leaf or the root of a subtree: its digest, and the number, seconds and price of its calls."""

    digest: Bytes32
    calls: Count
    seconds: Count
    amount: Count


class PathStep(Wire, frozen=True):
    """A step of an inclusion proof: the neighbouring node, and whether it is on the left."""

    is_left: Literal[0, 1]
    node: SumNode


Path = Annotated[list[PathStep], Meta(max_length=STEPS_MAX)]
"""The steps of an inclusion proof, from the leaf to the root."""

EMPTY: Final = SumNode(bytes(32), 0, 0, 0)
"""The root of a tree without leaves."""


def make_leaves(contents: Sequence[bytes], sums: Sequence[tuple[int, int, int]]) -> list[SumNode]:
    """Return a leaf for each of ``contents``, sorted by digest. sums: calls, seconds and amount of each leaf."""
    packed = [_SUMS.pack(*each) + data for each, data in zip(sums, contents, strict=True)]
    digests = sha256_each(_LEAF, packed, 32)
    leaves = [SumNode(digest, *each) for digest, each in zip(digests, sums, strict=True)]
    return sorted(leaves, key=lambda leaf: leaf.digest)


def root_of(nodes: Sequence[SumNode]) -> SumNode:
    """Return the root of the tree above some leaves, or above the roots of smaller trees, in the given order.

    Nodes without calls (EMPTY) are skipped.
    """
    level = [node for node in nodes if node != EMPTY]
    while len(level) > 1:
        level = _parent_level(level)
    return level[0] if level else EMPTY


def path_of(nodes: Sequence[SumNode], index: int) -> list[PathStep]:
    """Return the path from ``nodes[index]`` to ``root_of(nodes)``, for a proof that the node is in the tree."""
    path = list[PathStep]()
    level = [node for node in nodes if node != EMPTY]
    index -= sum(node == EMPTY for node in nodes[:index])
    while len(level) > 1:
        sibling = index ^ 1
        if sibling < len(level):
            path.append(PathStep(1 if sibling < index else 0, level[sibling]))
        level, index = _parent_level(level), index >> 1
    return path


def root_from_path(node: SumNode, path: Sequence[PathStep]) -> SumNode:
    """Calculate the root from a leaf and its path. Raises InvalidProof if the sums are too large."""
    for step in path:
        left, right = (step.node, node) if step.is_left else (node, step.node)
        calls, seconds, amount = (left.calls + right.calls, left.seconds + right.seconds, left.amount + right.amount)
        if max(calls, seconds, amount) > INT_MAX:
            raise InvalidProof("its sums are too large", where="path", expected=f"<= {INT_MAX}")
        node = SumNode(sha256(_NODE + _pack_node(left) + _pack_node(right)).digest(), calls, seconds, amount)
    return node


def _parent_level(level: Sequence[SumNode]) -> list[SumNode]:
    """Return the next level of the tree, with a parent for each two nodes.

    If the number of nodes is odd, the last one is moved to the next level unchanged.
    """
    nodes = iter(level)
    pairs = list(zip(nodes, nodes, strict=False))
    digests = sha256_each(_NODE, [_pack_node(left) + _pack_node(right) for left, right in pairs], 32)
    parents = [
        SumNode(digest, left.calls + right.calls, left.seconds + right.seconds, left.amount + right.amount)
        for digest, (left, right) in zip(digests, pairs, strict=True)
    ]
    return parents + list(level[2 * len(pairs) :])


def _pack_node(node: SumNode) -> bytes:
    return node.digest + _SUMS.pack(node.calls, node.seconds, node.amount)
