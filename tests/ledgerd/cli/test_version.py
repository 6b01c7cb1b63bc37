"""``--version`` works for every command, without its otherwise required arguments."""

import subprocess
from importlib.metadata import version
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledgerd.base.runtime import program_version as module
from ledgerd.base.runtime.program_version import program_version
from ledgerd.cli import ledgerctl, ledgerd
from ledgerd.cli.agent import agent
from ledgerd.cli.settle import settle
from ledgerd.cli.verify import verify
from tests.kits.project_files import ROOT


@pytest.mark.parametrize("command", [ledgerd, ledgerctl, agent, verify, settle])
def test_every_command_prints_its_version(command) -> None:  # type: ignore[no-untyped-def]
    done = CliRunner().invoke(command.app, ["--version"], prog_name="any-of-them")
    assert (done.exit_code, done.output) == (0, f"any-of-them {program_version()}\n")


def test_the_version_names_the_commit(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    program_version.cache_clear()
    git = ["git", "-C", str(ROOT), "rev-parse", "--short=10", "HEAD"]
    head = subprocess.run(git, capture_output=True, text=True, check=False).stdout.strip()
    assert program_version() == version("ledgerd") + (f"+{head}" if head else "")
    # A release has neither a repository nor git.
    monkeypatch.setattr(module, "_PACKAGE", tmp_path)
    (tmp_path / "commit.txt").write_text("1a2b3c4d5e6f7a8b9c0d\n")
    program_version.cache_clear()
    assert program_version() == f"{version('ledgerd')}+1a2b3c4d5e"
    program_version.cache_clear()
