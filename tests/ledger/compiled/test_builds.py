"""Only a complete build of exactly the installed source is used."""

import re
import shutil
import subprocess
import sys
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import Annotated

import pytest
from msgspec import Meta

from ledger import compiled, view_generator
from ledger.batch_crypto import sha256_each
from ledger.compiled import SOURCES, STAMP
from tests.kits.project_files import ROOT
from tests.ledger.compiled.kit import needs_compiled

REPORT = """
import sys
from ledger.compiled import load_compiled, why_uncompiled
print(why_uncompiled(), load_compiled("rounding") is None, "ledger.compiled.hashes" in sys.modules)
"""


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """A copy of the build and its source."""
    shutil.copytree(
        ROOT / "ledger", tmp_path / "ledger", ignore=shutil.ignore_patterns("__pycache__", "*.json", "*.csv")
    )
    (tmp_path / SOURCES["rows"]).parent.mkdir(parents=True)
    shutil.copy(ROOT / SOURCES["rows"], tmp_path / SOURCES["rows"])
    return tmp_path


def report(tree: Path) -> str:
    command = [sys.executable, "-S", "-B", "-c", REPORT]
    return subprocess.run(command, cwd=tree, capture_output=True, text=True, check=True).stdout.strip()


@needs_compiled
def test_a_stale_or_incomplete_build_is_not_even_imported(tree: Path) -> None:
    assert report(tree) == "False True"
    source = tree / SOURCES["energy"]
    original = source.read_bytes()
    source.write_bytes(original.replace(b"!= expected_ug", b"<= expected_ug"))
    assert report(tree) == "the source has changed since it was compiled True False"
    source.write_bytes(original)
    next(tree.glob("ledger/compiled/limits.*.so")).unlink()
    assert report(tree) == "compiled modules are missing, or are for another version of Python True False"
    (tree / "ledger" / "compiled" / STAMP).unlink()
    assert report(tree) == "the source was not compiled when it was installed True False"


def test_the_digest_changes_with_every_input_of_a_build(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compiled, "DIRECTORY", tree / "ledger" / "compiled")
    # The modules from which ledger.cdr takes the types of fields, the generator, and all that is in the package.
    types = ["ledger/cdr.py", "ledger/codec.py", "ledger/streaming_session.py", "ledger/view_generator.py"]
    inputs = {*(tree / name for name in [*SOURCES.values(), *types]), *tree.glob("ledger/compiled/*.p[xy]*")}
    digests = {compiled.source_digest()}
    for path in inputs:
        path.write_bytes(path.read_bytes() + b"\n")
        digests.add(compiled.source_digest())
    assert len(digests) == len(inputs) + 1


def test_declarations_narrow_no_integer_and_hold_no_code() -> None:
    """A shorter or unsigned type would cut off values silently, and code would be a second implementation."""
    for name, source in SOURCES.items():
        if source.endswith(".py"):
            text = re.sub("#.*", "", (compiled.DIRECTORY / f"{name}.pxd").read_text()).replace("long long", "")
            assert not re.findall(r"\b(?:u?int|u?long|short|char|unsigned|float|double|noexcept|inline)\b", text), name


@pytest.mark.parametrize(
    "hint",
    [int, float, list[int], Annotated[int, Meta(ge=0, le=9, multiple_of=3)], Annotated[bytes, Meta(max_length=9)]],
)
def test_no_view_is_generated_for_a_field_that_the_reader_would_not_check(hint: object) -> None:
    with pytest.raises(TypeError, match="views cannot have"):
        view_generator._read_value(hint, [])


@needs_compiled
def test_the_batch_of_hashes_equals_hashlib() -> None:
    random = Random(1)
    values = [random.choice([bytes, bytearray, memoryview])(random.randbytes(size)) for size in range(200)]
    for prefix, size in ((b"", 32), (b"\0", 32), (bytes(100), 16)):
        assert sha256_each(prefix, iter(values), size) == [sha256(prefix + value).digest()[:size] for value in values]
