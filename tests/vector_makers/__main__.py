"""Write the test vectors in tests/vectors, or with --check compare them with what would be written.

One function makes one file: decorate it with ``@vectors("name.json")``, and return what json can write.
Nothing in it may depend on the time, the machine or chance.
"""

import argparse
import json
import sys
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Any

from ledger import merkle
from ledger.state import state_tree
from tests.p2p.message_vectors import message_vectors
from tests.vector_makers import (
    agreement_vectors,
    allowance_vectors,
    anchor_vectors,
    call_vectors,
    governance_vectors,
    horizon_vectors,
    ledger_vectors,
    number_vectors,
    receipt_vectors,
    record_vectors,
)

ROOT = Path(__file__).resolve().parents[2]
FILES: dict[str, Callable[[], dict[str, Any]]] = {
    **ledger_vectors.MAKERS,
    **record_vectors.MAKERS,
    **governance_vectors.MAKERS,
    **agreement_vectors.MAKERS,
    **allowance_vectors.MAKERS,
    **number_vectors.MAKERS,
    **anchor_vectors.MAKERS,
    **call_vectors.MAKERS,
    **horizon_vectors.MAKERS,
    **receipt_vectors.MAKERS,
}


def vectors(name: str) -> Callable[[Callable[[], dict[str, Any]]], Callable[[], dict[str, Any]]]:
    """Register the maker of one file."""

    def register(make: Callable[[], dict[str, Any]]) -> Callable[[], dict[str, Any]]:
        FILES[name] = make
        return make

    return register


@vectors("merkle.json")
def make_merkle() -> dict[str, Any]:
    # The first eight are the leaves of the well-known tree in the tests of Certificate Transparency.
    known = [
        "",
        "00",
        "10",
        "2021",
        "3031",
        "40414243",
        "5051525354555657",
        "606162636465666768696a6b6c6d6e6f",
    ]
    leaves = [bytes.fromhex(text) for text in known] + [b"leaf %d" % i for i in range(8, 13)]
    hashes = [merkle.leaf_hash(leaf) for leaf in leaves]
    sizes = range(len(leaves) + 1)

    def subtree_root(first: int, end: int) -> bytes:
        return merkle.root(hashes[first:end])

    return {
        "about": "RFC 6962 trees over the first `size` of `leaves`: root of each size; inclusion proofs (path "
        "from the leaf upwards) and consistency proofs (in the order of RFC 6962, section 2.1.2).",
        "leaves": [leaf.hex() for leaf in leaves],
        "leaf_hashes": [leaf.hex() for leaf in hashes],
        "roots": [{"size": size, "root": merkle.root(hashes[:size]).hex()} for size in sizes],
        "inclusion": [
            {
                "index": index,
                "size": size,
                "path": [node.hex() for node in merkle.inclusion_proof(hashes[:size], index)],
            }
            for size in sizes
            for index in range(size)
        ],
        "consistency": [
            {
                "old_size": old,
                "new_size": new,
                "path": [node.hex() for node in merkle.consistency_proof(subtree_root, old, new)],
            }
            for new in sizes
            for old in range(1, new + 1)
        ],
    }


@vectors("state_tree.json")
def make_state_tree() -> dict[str, Any]:
    def proof(tree: state_tree.StateTree, path: bytes) -> dict[str, Any]:
        value, made = tree.get(path), tree.prove(path)
        return {
            "path": path.hex(),
            "value": None if value is None else value.hex(),
            "siblings": [sibling.hex() for sibling in made.siblings],
            "other_path": made.other_path.hex(),
            "other_value": made.other_value.hex(),
        }

    paths = [sha256(b"entry %d" % i).digest() for i in range(8)]
    # Two that part at the last bit, and one that parts from both in the middle.
    paths += [paths[0][:31] + bytes([paths[0][31] ^ 1]), paths[0][:16] + bytes(16)]
    steps = [(path, b"value %d" % i) for i, path in enumerate(paths)]
    steps += [(paths[3], b""), *((path, None) for path in paths)]
    tree = state_tree.StateTree.empty()
    cases = []
    for path, value in steps:
        tree = tree.delete(path) if value is None else tree.set(path, value)
        cases.append(
            {
                "path": path.hex(),
                "value": None if value is None else value.hex(),
                "root": tree.root.hex(),
                "proofs": [proof(tree, asked) for asked in (path, sha256(b"absent").digest())],
            }
        )
    return {
        "about": "A sparse Merkle tree, empty at first. Each step sets `value` at `path` (null: deletes it) and "
        "gives the root after it and proofs under that root: `value` null is a proof of absence, which ends at "
        "another entry (`other_path`, `other_value`) or, where these are empty, at nothing; siblings come from "
        "the root downwards.",
        "steps": cases,
    }


@vectors("messages.json")
def make_messages() -> dict[str, Any]:
    return message_vectors()


def main() -> int:
    parser = argparse.ArgumentParser(prog="./scripts/make-vectors", description=__doc__)
    parser.add_argument("--check", action="store_true", help="write nothing; exit with 1 where a file differs")
    check = parser.parse_args().check
    directory = ROOT / "tests" / "vectors"
    directory.mkdir(exist_ok=True)
    stale = []
    for name, make in sorted(FILES.items()):
        path = directory / name
        text = json.dumps(make(), indent=1) + "\n"
        if path.exists() and path.read_text(encoding="ascii") == text:
            continue
        stale.append(name)
        if not check:
            path.write_text(text, encoding="ascii")
    verb = "differs from" if check else "written to"
    for name in stale:
        print(f"{name}: {verb} tests/vectors", file=sys.stderr if check else sys.stdout)
    return 1 if check and stale else 0


if __name__ == "__main__":
    raise SystemExit(main())
