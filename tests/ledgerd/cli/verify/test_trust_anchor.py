"""``ledger-verify`` gives a verdict only if the genesis comes from the auditor."""

import json
import shutil
from pathlib import Path

import pytest
import typer

from ledger.genesis import Genesis, chain_id_of, genesis_to_json
from ledgerd.cli.verify.verify import app
from tests.ledgerd.audit.conftest import data_dir, genesis, original
from tests.ledgerd.cli.verify.test_verify import Run, export, genesis_file, receipt, run

__all__ = ["data_dir", "export", "genesis", "genesis_file", "original", "receipt", "run"]

OTHER_ID = "5a" * 32


@pytest.fixture(params=["export", "directory", "reference", "rule", "broken promise", "receipt"])
def audit(
    request: pytest.FixtureRequest, export: Path, receipt: Path, data_dir: Path, genesis_file: Path, tmp_path: Path
) -> tuple[list[object], int]:
    """Return a command whose target has come with its genesis, and its exit status if that is trusted."""
    shutil.copy(genesis_file, tmp_path / "genesis.json")
    commands: dict[str, list[object]] = {
        "export": ["chain", export],
        "directory": ["chain", shutil.copytree(data_dir, tmp_path / "copy")],
        "reference": ["reference", export],
        "rule": ["rule", export, "mos < 3.6"],
        "broken promise": ["rule", export, "sip_code == 200", "--max-share", "1%"],
        "receipt": ["receipt", receipt],
    }
    return commands[request.param], int(request.param == "broken promise")


def test_verdict_needs_an_anchor(
    run: Run, audit: tuple[list[object], int], genesis: Genesis, genesis_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A target cannot vouch for itself, and each kind of anchor gives the same verdict."""
    command, anchored_status = audit
    status, out, err = run(*command, "--json", "report.json")
    report = json.loads(Path("report.json").read_text())
    assert (status, report["exit_status"], report["ok"], "OK" in out + err) == (2, 2, False, False)
    assert "add --chain-id or --genesis" in err
    assert report["not_checked"][0]["what"].startswith("Which chain this is")

    verdict = run(*command, "--genesis", genesis_file)[:2]
    assert verdict[0] == anchored_status
    assert run(*command, "--chain-id", chain_id_of(genesis).hex().upper())[:2] == verdict
    assert run(*command, "--chain-id", OTHER_ID)[0] != 0

    home = Path("own").absolute()
    home.mkdir()
    (home / "node.toml").write_text('genesis = "ours.json"\n')
    monkeypatch.setenv("LEDGERD_HOME", str(home))
    assert run(*command)[0] == 2
    (home / "ours.json").write_bytes(genesis_to_json(genesis))
    assert run(*command)[:2] == verdict


def test_other_chain_fails(run: Run, export: Path, genesis_file: Path) -> None:
    for options in ([], ["--genesis", genesis_file]):
        status, out, _ = run("chain", export, "--chain-id", OTHER_ID, "--json", "report.json", *options)
        assert (status, json.loads(Path("report.json").read_text())["exit_status"]) == (1, 1)
        assert out.startswith("NOT OK: chain_id: this is a different chain")


@pytest.mark.parametrize("text", ["", "5a5a5a5a", "x" * 64])
def test_incomplete_chain_id_is_refused(run: Run, export: Path, text: str) -> None:
    status, _, err = run("chain", export, "--chain-id", text)
    assert (status, "invalid chain ID" in err) == (2, True)


def test_damage_is_reported_without_an_anchor(run: Run, export: Path) -> None:
    export.write_bytes(export.read_bytes()[:-200])
    status, out, _ = run("chain", export)
    assert (status, out.startswith("NOT OK")) == (1, True)


def test_audit_without_a_verdict_leaves_nothing_to_rely_on(run: Run, export: Path, genesis_file: Path) -> None:
    assert run("chain", export, "--save-checkpoint", "far.json")[0] == 2
    assert not Path("far.json").exists()
    assert run("rule", export, "mos < 3.6", "--json", "report.json")[0] == 2
    status, _, err = run("chain", export, "--genesis", genesis_file, "--since", "report.json")
    assert (status, "from a failed audit" in err) == (2, True)


def test_every_command_with_a_genesis_takes_a_chain_id() -> None:
    for command in typer.main.get_group(app).commands.values():
        names = {parameter.name for parameter in command.params}
        assert ("genesis" in names) == ("chain_id" in names), command.name
