"""What ``--help`` says of each command of a group: a whole sentence, wherever it is cut by the width."""

from __future__ import annotations

import pytest
import typer
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl, ledgerd
from ledgerd.cli.agent import agent

GROUPS = [
    (ledgerctl.app, []),
    *((ledgerctl.app, [name]) for name in ("key", "candidate", "propose", "token", "genesis", "network", "show")),
    *((ledgerctl.app, [name]) for name in ("witness", "energy")),
    (ledgerd.app, []),
    (agent.app, []),
    *((agent.app, [name]) for name in ("dead", "vault", "map")),
]


@pytest.mark.parametrize(("app", "group"), GROUPS, ids=lambda each: "-".join(each) if isinstance(each, list) else "")
def test_no_command_is_described_by_half_a_sentence(app, group: list[str]) -> None:  # type: ignore[no-untyped-def]
    done = CliRunner().invoke(app, [*group, "--help"], env={"COLUMNS": "80"})
    listed = done.output.partition("Show this message and exit.\n")[2]
    assert (done.exit_code, bool(listed), "..." in listed) == (0, True, False)
    assert listed.rstrip().endswith(".")


@pytest.mark.parametrize("app", [ledgerctl.app, agent.app])
def test_every_command_that_is_listed_can_be_loaded(app) -> None:  # type: ignore[no-untyped-def]
    commands = typer.main.get_command(app).commands  # type: ignore[attr-defined]
    assert [name for name, command in commands.items() if command.name != name or not command.help] == []
