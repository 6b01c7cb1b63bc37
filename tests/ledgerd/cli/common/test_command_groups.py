"""What ``--help`` says of each command of a group: a whole sentence, wherever it is cut by the width."""

import pytest
import typer
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl, ledgerd
from ledgerd.cli.agent import agent
from ledgerd.cli.settle import settle
from ledgerd.cli.verify import verify

GROUPS = [
    (ledgerctl.app, []),
    *((ledgerctl.app, [name]) for name in ("key", "candidate", "propose", "token", "genesis", "network", "show")),
    *((ledgerctl.app, [name]) for name in ("witness", "energy")),
    (ledgerd.app, []),
    (agent.app, []),
    *((ledgerctl.app, [name]) for name in ("dead", "vault", "map")),
]


@pytest.mark.parametrize(("app", "group"), GROUPS, ids=lambda each: "-".join(each) if isinstance(each, list) else "")
def test_command_summaries_in_help_are_not_truncated(app, group: list[str]) -> None:  # type: ignore[no-untyped-def]
    done = CliRunner().invoke(app, [*group, "--help"], env={"COLUMNS": "80"})
    listed = done.output.partition(":\n")[2].partition("Options:")[0]
    assert (done.exit_code, bool(listed), "..." in listed) == (0, True, False)
    assert listed.rstrip().endswith(".")


@pytest.mark.parametrize("app", [ledgerctl.app, agent.app])
def test_every_command_that_is_listed_can_be_loaded(app) -> None:  # type: ignore[no-untyped-def]
    commands = typer.main.get_command(app).commands  # type: ignore[attr-defined]
    assert [name for name, command in commands.items() if command.name != name or not command.help] == []


def command_paths(command, path=()):
    yield path
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from command_paths(subcommand, (*path, name))


@pytest.mark.parametrize(
    "program", [ledgerctl, ledgerd, agent, settle, verify], ids=lambda module: module.__name__.rpartition(".")[2]
)
def test_every_command_accepts_h_for_help(program, capsys):
    command = typer.main.get_command(program.app)
    for path in command_paths(command):
        with pytest.raises(SystemExit) as stopped:
            command.main([*path, "-h"], prog_name="ledgerd")
        usage = " ".join(["usage: ledgerd", *path])
        assert (stopped.value.code, capsys.readouterr().out.lower()[: len(usage)]) == (0, usage)


def test_each_option_of_ledgerd_is_in_exactly_one_section_of_its_help():
    listed = [name for names in ledgerd.OPTION_SECTIONS.values() for name in names.split()]
    parameters = [parameter.name for parameter in typer.main.get_command(ledgerd.app).params]
    assert sorted(listed) == sorted([*parameters, "help"])
    assert "\nStorage:\n  --retention " in CliRunner().invoke(ledgerd.app, ["--help"]).output
