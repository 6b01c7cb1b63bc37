"""The published vectors equal the generator's output, and their proofs verify."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from ledger import merkle
from ledger.state.state_tree import EMPTY_HASH, StateProof, verify_state_proof

ROOT = Path(__file__).parents[2]


def load(name: str) -> dict[str, Any]:
    loaded: dict[str, Any] = json.loads((ROOT / "tests" / "vectors" / name).read_text())
    return loaded


@pytest.mark.slow
def test_vector_files_match_the_generator_output() -> None:
    command = [sys.executable, "-m", "tests.vector_makers", "--check"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_merkle_proof_vectors_verify() -> None:
    vectors = load("merkle.json")
    hashes = [bytes.fromhex(text) for text in vectors["leaf_hashes"]]
    assert [merkle.leaf_hash(bytes.fromhex(text)) for text in vectors["leaves"]] == hashes
    roots = {case["size"]: bytes.fromhex(case["root"]) for case in vectors["roots"]}
    assert roots[8].hex() == "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328"
    for case in vectors["inclusion"]:
        path = [bytes.fromhex(text) for text in case["path"]]
        index, size = case["index"], case["size"]
        merkle.verify_inclusion(hashes[index], index, size, path, roots[size])
    for case in vectors["consistency"]:
        path = [bytes.fromhex(text) for text in case["path"]]
        old, new = case["old_size"], case["new_size"]
        merkle.verify_consistency(old, new, roots[old], roots[new], path)


def test_state_tree_proof_vectors_verify() -> None:
    steps = load("state_tree.json")["steps"]
    for step in steps:
        for proof in step["proofs"]:
            verify_state_proof(
                bytes.fromhex(step["root"]),
                bytes.fromhex(proof["path"]),
                None if proof["value"] is None else bytes.fromhex(proof["value"]),
                StateProof(
                    tuple(bytes.fromhex(text) for text in proof["siblings"]),
                    bytes.fromhex(proof["other_path"]),
                    bytes.fromhex(proof["other_value"]),
                ),
            )
    assert bytes.fromhex(steps[-1]["root"]) == EMPTY_HASH
