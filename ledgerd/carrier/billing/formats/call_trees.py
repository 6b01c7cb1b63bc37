"""Builds the Merkle trees of a statement's calls in bounded memory.

The leaves of a tree are sorted by digest. Those that do not fit into memory are written to a temporary file in sorted
runs, 112 bytes for each call. Digests are spread evenly, so equal ranges of them can be read back one at a time.

Source: docs/spec/protocol.md, "Statements".
"""

import os
import tempfile
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import IO, Final, NamedTuple

from ledger.errors import StoreError
from ledgerd.carrier.billing.formats.sum_tree import (
    EMPTY,
    NODE_BYTES,
    CallRow,
    PathStep,
    SumNode,
    call_leaves,
    pack_node,
    path_of,
    root_of,
    sort_nodes,
    unpack_node,
)

LEAVES_IN_MEMORY: Final = 2**19
CHUNK_LEAVES: Final = 2**12
"""A power of two, so that each chunk of sorted leaves is a subtree. Only its root is kept."""
_PREFIXES: Final = 2**64
"""Number of values of a digest's first 8 bytes."""


class ProvenCall(NamedTuple):
    """A call, and the paths from its two leaves to the root of its carrier's total."""

    row: CallRow
    paths: list[list[PathStep]]


class CallTrees(NamedTuple):
    """The root of each carrier's calls in the order of their names, and the calls that were asked for."""

    totals: list[SumNode]
    proven: list[ProvenCall]


def build_call_trees(
    batches: Iterable[list[CallRow]],
    secrets: Sequence[bytes],
    directory: Path | None,
    wanted: Collection[str] = (),
    *,
    known_roots: Mapping[int, SumNode] | None = None,
) -> CallTrees:
    """Return the trees of some calls, which may come in any order. Raises StoreError.

    secrets: of each day. directory: for the temporary file. wanted: the records of calls to prove.
    known_roots: of the trees whose calls are not in the batches.
    """
    keys = [secret for secret in secrets for _ in range(2)]
    rows = list[CallRow]()
    try:
        with tempfile.TemporaryFile(prefix="statement-", dir=directory) as file:
            leaves = _LeafStore(file, len(keys))
            for batch in batches:
                leaves.add(call_leaves(keys, batch))
                rows += [row for row in batch if row[1] in wanted] if wanted else ()
            pairs = [call_leaves(keys, [row])[row[0]] for row in rows]
            paths: list[dict[bytes, list[PathStep]]] = [{} for _ in keys]
            for row, pair in zip(rows, pairs, strict=True):
                paths[row[0]] |= {pair[:NODE_BYTES]: [], pair[NODE_BYTES:]: []}
            roots = [_find_root(leaves.read_sorted(tree), paths[tree]) for tree in range(len(keys))]
    except OSError as error:
        where = str(directory or tempfile.gettempdir())
        hint = "A statement needs 112 bytes of free space per call"
        raise StoreError(f"cannot write a temporary file: {error.strerror}", where=where, hint=hint) from None
    for tree, root in (known_roots or {}).items():
        roots[tree] = pack_node(root)
    totals = []
    for side in (0, 1):
        trees = [tree for tree in range(side, len(keys), 2) if roots[tree] != pack_node(EMPTY)]
        days = b"".join(roots[tree] for tree in trees)
        totals.append(unpack_node(root_of(days)))
        for index, tree in enumerate(trees):
            for path in paths[tree].values():
                path.extend(path_of(days, index))
    proven = [
        ProvenCall(row, [paths[row[0]][leaf] for leaf in (pair[:NODE_BYTES], pair[NODE_BYTES:])])
        for row, pair in zip(rows, pairs, strict=True)
    ]
    return CallTrees(totals, proven)


def _find_root(parts: Iterable[bytes], paths: dict[bytes, list[PathStep]]) -> bytes:
    """Return the root above sorted leaves, and fill in the paths of the leaves in ``paths``."""
    roots = bytearray()
    pending = sorted(paths, reverse=True)
    chunk_of = dict[bytes, int]()
    for chunk in _chunks(parts):
        while pending and pending[-1] <= chunk[-NODE_BYTES:]:
            leaf = pending.pop()
            index = bisect_left(range(len(chunk) // NODE_BYTES), leaf, key=partial(_node_at, chunk))
            paths[leaf] += path_of(chunk, index)
            chunk_of[leaf] = len(roots) // NODE_BYTES
        roots += root_of(chunk)
    above = {index: path_of(bytes(roots), index) for index in set(chunk_of.values())}
    for leaf, index in chunk_of.items():
        paths[leaf] += above[index]
    return root_of(bytes(roots))


def _node_at(nodes: bytes, index: int) -> bytes:
    return nodes[index * NODE_BYTES : (index + 1) * NODE_BYTES]


def _chunks(parts: Iterable[bytes]) -> Iterator[bytes]:
    size = CHUNK_LEAVES * NODE_BYTES
    rest = b""
    for part in parts:
        at = size - len(rest)
        rest += part[:at]
        while len(rest) == size:
            yield rest
            rest = part[at : at + size]
            at = at + size
    if rest:
        yield rest


class _LeafStore:
    """Collects the leaves of several trees, and returns those of each in order."""

    def __init__(self, file: IO[bytes], trees: int) -> None:
        self._file = file
        self._unwritten: list[list[bytes]] = [[] for _ in range(trees)]
        self._unwritten_bytes = 0
        self._runs: list[list[range]] = [[] for _ in range(trees)]
        """For each tree, the offsets in the file of the leaves of each run."""

    def add(self, leaves: Sequence[bytes]) -> None:
        """Add leaves to each tree."""
        for parts, part in zip(self._unwritten, leaves, strict=True):
            parts.append(part)
            self._unwritten_bytes += len(part)
        if self._unwritten_bytes >= LEAVES_IN_MEMORY * NODE_BYTES:
            for parts, runs in zip(self._unwritten, self._runs, strict=True):
                if run := sort_nodes(b"".join(parts)):
                    runs.append(range(self._file.tell(), self._file.tell() + len(run), NODE_BYTES))
                    self._file.write(run)
                parts.clear()
            self._file.flush()
            self._unwritten_bytes = 0

    def read_sorted(self, tree: int) -> Iterator[bytes]:
        """Yield the leaves of a tree in order, in parts."""
        unwritten = sort_nodes(b"".join(self._unwritten[tree]))
        sources: list[tuple[Callable[[int, int], bytes], range]] = [
            (lambda size, at: unwritten[at : at + size], range(0, len(unwritten), NODE_BYTES)),
            *((partial(os.pread, self._file.fileno()), run) for run in self._runs[tree]),
        ]
        count = sum(len(run) for _, run in sources) // LEAVES_IN_MEMORY + 1
        for number in range(1, count + 1):
            parts = []
            for index, (read, run) in enumerate(sources):
                end = _count_below(read, run, _PREFIXES * number // count)
                parts.append(read(end * NODE_BYTES, run.start))
                sources[index] = read, run[end:]
            yield sort_nodes(b"".join(parts))


def _count_below(read: Callable[[int, int], bytes], run: range, prefix: int) -> int:
    """Return how many leaves of a run have a digest that begins with a smaller number than ``prefix``."""
    return bisect_left(run, prefix, key=lambda at: int.from_bytes(read(8, at)))
