"""Derives the salts of many records from a few seeds, so that the salts of any one record can be destroyed.

Stored salts would be larger than the compressed fields. Instead, each batch of records has one random seed, the root of
a binary tree: the two halves of a node's SHA-256 hash are its children, and each leaf gives the salts of one record
(Goldreich, Goldwasser and Micali, "How to construct random functions", 1986).

A segment stores only nodes whose leaves all belong to its own records. It therefore never has the salts of a record
that is in another segment, was discarded or was erased. With those, a guess could be tested against the chain.

A *path* names a leaf below a node: in binary, it is a 1 followed by the choice of child at each level.

Source: docs/adr/0057.
"""

import secrets
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import Final

from ledger.batch_crypto import sha256_each
from ledger.commitment import PRIVATE_FIELDS

SEED_BYTES: Final = 16
SALT_BYTES: Final = 32
_CHILDREN: Final = b"salt-tree/"
_LABELS: Final = [b"salt/" + name.encode() + b"/" for name in PRIVATE_FIELDS]

Leaf = tuple[bytes, int]
"""The seed of a node, and the path from it."""
Node = tuple[bytes, int]
"""A seed, and the number of levels below it."""


def new_salts(count: int) -> tuple[list[Leaf], list[list[bytes]]]:
    """Return a leaf of a new tree for each of ``count`` records, and their salts for each of PRIVATE_FIELDS."""
    root = secrets.token_bytes(SEED_BYTES)
    height = max(count - 1, 0).bit_length()
    seeds = [root]
    for _ in range(height):
        hashes = sha256_each(_CHILDREN, seeds, 2 * SEED_BYTES)
        seeds = [child for both in hashes for child in (both[:SEED_BYTES], both[SEED_BYTES:])]
    columns = [sha256_each(label, seeds[:count], SALT_BYTES) for label in _LABELS]
    leaves = [(root, path) for path in range(1 << height, (1 << height) + count)]
    return leaves, columns


def salts_of(leaf: Leaf) -> bytes:
    """Return the salts of one record, in the order of PRIVATE_FIELDS."""
    seed, path = leaf
    for choice in f"{path:b}"[1:]:
        seed = _children_of(seed)[int(choice)]
    return b"".join([sha256(label + seed).digest() for label in _LABELS])


def prune(leaves: Sequence[Leaf]) -> tuple[list[Node], list[int]]:
    """Return the fewest nodes that give these leaves and no others, and each leaf's index in ``leaves_below``."""
    paths = defaultdict[bytes, set[int]](set)
    for seed, path in leaves:
        paths[seed].add(path)
    nodes = list[Node]()
    covered = list[Leaf]()
    for seed, own in paths.items():
        ordered = sorted(own)
        nodes += _cover(seed, 1, ordered[0].bit_length() - 1, ordered)
        covered += [(seed, path) for path in ordered]
    indexes = {leaf: index for index, leaf in enumerate(covered)}
    return nodes, [indexes[leaf] for leaf in leaves]


def leaves_below(nodes: Sequence[Node]) -> list[Leaf]:
    """Return all leaves of some nodes, in order."""
    return [(seed, path) for seed, height in nodes for path in range(1 << height, 2 << height)]


def leaf_at(nodes: Sequence[Node], index: int) -> Leaf:
    """Return one item of ``leaves_below``. Raises IndexError."""
    for seed, height in nodes:
        if index < 1 << height:
            return seed, (1 << height) + index
        index -= 1 << height
    raise IndexError(index)


def _cover(seed: bytes, prefix: int, height: int, paths: list[int]) -> Iterator[Node]:
    """Yield the nodes that give exactly the sorted ``paths``, which all begin with ``prefix``, the path of ``seed``."""
    if len(paths) == 1 << height:
        yield seed, height
    elif paths:
        left, right = _children_of(seed)
        middle = bisect_left(paths, (2 * prefix + 1) << (height - 1))
        yield from _cover(left, 2 * prefix, height - 1, paths[:middle])
        yield from _cover(right, 2 * prefix + 1, height - 1, paths[middle:])


def _children_of(seed: bytes) -> tuple[bytes, bytes]:
    both = sha256(_CHILDREN + seed).digest()
    return both[:SEED_BYTES], both[SEED_BYTES:]
