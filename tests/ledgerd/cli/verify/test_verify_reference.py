"""``ledger-verify reference``: the second implementation on everything that the first reads, in the same words."""

import json
import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path
from subprocess import PIPE, Popen

import pytest
from msgspec.structs import replace

from ledger.genesis import Genesis, chain_id_of, genesis_to_json
from ledgerd.audit.reference.__main__ import main as verify_by_reference
from tests.ledgerd.audit.conftest import data_dir, genesis, original, parts
from tests.ledgerd.audit.reference.agreement import signatures_remembered
from tests.ledgerd.audit.tamper import Parts
from tests.ledgerd.cli.verify.test_verify import H, Run, export, genesis_file, ok, receipt, run

__all__ = ["data_dir", "export", "genesis", "genesis_file", "ok", "original", "parts", "receipt", "run"]


@pytest.fixture(scope="module", autouse=True)
def _quick() -> Iterator[None]:
    with signatures_remembered():
        yield


def test_valid_directory_and_export_pass(run: Run, data_dir: Path, export: Path, genesis_file: Path, ok: str) -> None:
    assert run("reference", data_dir, "--genesis", genesis_file)[:2] == (0, ok)
    assert run("reference", export, "--genesis", genesis_file)[:2] == (0, ok)


def test_an_export_with_the_genesis_it_carries(run: Run, export: Path, genesis: Genesis, ok: str) -> None:
    assert run("reference", export, "--chain-id", chain_id_of(genesis).hex())[:2] == (0, ok)


def test_export_and_genesis_can_be_read_from_pipes(run: Run, export: Path, genesis_file: Path, ok: str) -> None:
    """As the shell gives it by ``<(cat FILE)``."""
    with Popen(["cat", export], stdout=PIPE) as chain, Popen(["cat", genesis_file], stdout=PIPE) as trusted:
        assert chain.stdout is not None
        assert trusted.stdout is not None
        pipes = [f"/dev/fd/{file.fileno()}" for file in (chain.stdout, trusted.stdout)]
        assert run("reference", pipes[0], "--genesis", pipes[1])[:2] == (0, ok)


def test_valid_receipt_passes_and_a_tampered_one_fails(run: Run, receipt: Path, genesis_file: Path) -> None:
    status, out, _ = run("reference", receipt, "--genesis", genesis_file)
    assert (status, out) == run("receipt", receipt, "--genesis", genesis_file)[:2]
    assert out.startswith("OK: record 5 of transaction ")
    receipt.write_text(receipt.read_text().replace('"index":5', '"index":4'))
    status, out, _ = run("reference", receipt, "--genesis", genesis_file)
    assert (status, out.startswith("NOT OK: receipt, field item_path.root: ")) == (1, True)


def test_difference_is_reported_with_its_height_and_field(
    run: Run, parts: Parts, genesis_file: Path, tmp_path: Path, data_dir: Path
) -> None:
    original = parts.copy()
    parts.put_header(H, tx_count=7)
    path, report = tmp_path / "changed.export", tmp_path / "report.json"
    path.write_bytes(parts.to_export())
    status, out, _ = run("reference", path, "--genesis", genesis_file, "--json", report)
    assert (status, out) == (
        1,
        f"NOT OK: height {H}, field tx_count: does not match the chain: expected 2, found 7\n",
    )
    found = json.loads(report.read_bytes())
    assert (found["ok"], found["implementation"], found["height"], found["where"]) == (
        False,
        "reference",
        H,
        "tx_count",
    )
    assert found["blocks"] == H - 1
    # A directory is handed over byte for byte.
    changed = parts.to_directory(data_dir, original, tmp_path / "changed")
    assert run("reference", changed, "--genesis", genesis_file)[:2] == (status, out)


def test_export_fails_against_a_different_genesis(run: Run, export: Path, tmp_path: Path, genesis: Genesis) -> None:
    path = tmp_path / "another.json"
    path.write_bytes(genesis_to_json(replace(genesis, name="another")))
    status, out, _ = run("reference", export, "--genesis", path)
    assert (status, out) == (
        1,
        "NOT OK: height 0, field genesis: the export's genesis differs from the specified genesis file\n",
    )


def test_truncated_or_corrupted_data_is_reported_as_damaged(
    run: Run, export: Path, genesis_file: Path, data_dir: Path, tmp_path: Path
) -> None:
    export.write_bytes(export.read_bytes()[:-1])
    status, out, _ = run("reference", export, "--genesis", genesis_file)
    assert (status, out.startswith(f"NOT OK: damaged store at height 15, {export} at ")) == (1, True)
    export.write_bytes(export.read_bytes()[:40])
    assert run("reference", export, "--genesis", genesis_file)[0] == 1
    copy = Path(shutil.copytree(data_dir, tmp_path / "copy"))
    segment = copy / "segments" / "00000000.seg"
    data = bytearray(segment.read_bytes())
    data[len(data) // 2] ^= 1
    segment.write_bytes(data)
    status, out, _ = run("reference", copy, "--genesis", genesis_file)
    assert (status, out.startswith("NOT OK: damaged: ")) == (1, True)


def test_missing_file_exits_with_status_2(run: Run, tmp_path: Path, genesis_file: Path) -> None:
    assert run("reference", tmp_path / "none", "--genesis", genesis_file)[0] == 2
    assert run("reference", genesis_file, "--genesis", tmp_path / "none")[0] == 2


def test_documented_commands_succeed(
    run: Run, export: Path, receipt: Path, genesis_file: Path, ok: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """As audit-checks.md has them, in a folder with these files; scripts of the project have their own tests."""
    guide = (Path(__file__).parents[4] / "docs" / "spec" / "audit-checks.md").read_text()
    section = guide.partition("\n## A second implementation\n")[2].partition("\n## ")[0]
    commands = re.findall(r"^\$ ((?!\./scripts/)[^#\n]*)", section, flags=re.MULTILINE)
    for path, name in ((export, "chain.export"), (receipt, "receipt.json"), (genesis_file, "genesis.json")):
        Path(name).write_bytes(path.read_bytes())
    said = []
    for command in commands:
        program, *arguments = shlex.split(command)
        if program == "ledger-verify":
            status, out, _ = run(*arguments)
        else:
            assert (program, *arguments[:2]) == ("python", "-m", "ledgerd.audit.reference")
            status, out = verify_by_reference(arguments[2:]), capsys.readouterr().out
        said.append((status, out))
    assert said[:2] == [(0, ok), (0, ok)]
    assert (said[2][0], said[2][1][:13], len(said)) == (0, "OK: record 5 ", 3)
