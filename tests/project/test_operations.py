"""Every command, parameter and error in the operators' pages exists."""

import re
from pathlib import Path
from typing import Any

import typer.main

from ledgerd.cli.ledgerctl import app as ledgerctl
from ledgerd.cli.ledgerd import app as ledgerd
from ledgerd.setup.config.options import OPTIONS, TABLES
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.kits.manual import commands_of, read_page

ROOT = Path(__file__).parents[2]
PAGES = (
    "service",
    "install",
    "join",
    "members",
    "numbers",
    "keys",
    "network",
    "configuration",
    "runbook",
    "messages",
)
TEXT = "\n".join(read_page(page) for page in PAGES)


def test_every_option_is_a_flag_of_ledgerd() -> None:
    command = typer.main.get_command(ledgerd)
    flags = {option for parameter in command.params for option in parameter.opts}
    assert {f"--{name.replace('_', '-')}" for name in OPTIONS if name not in TABLES} - flags == set()


def test_the_parameters_of_a_chain_are_explained_with_their_defaults() -> None:
    command = typer.main.get_command(ledgerctl).commands["genesis"].commands["new"]  # type: ignore[attr-defined]
    rows = dict(re.findall(r"^\| (`--.+?) \| (.+?) \| .+ \|$", TEXT, flags=re.MULTILINE))
    documented = {
        flag: default
        for flags, defaults in rows.items()
        for flag, default in zip(re.findall(r"`(--[\w-]+)`", flags), defaults.split(", "), strict=True)
    }
    actual = {
        option: str(parameter.default)
        for parameter in command.params
        for option in parameter.opts
        if option in documented
    }
    assert actual == documented
    assert int(documented["--slot-ms"]) == DEFAULT_PARAMETERS.slot_ms
    assert int(documented["--block-records"]) == DEFAULT_PARAMETERS.block_records_max


def test_commands_in_the_guide_exist() -> None:
    group = typer.main.get_command(ledgerctl)
    commands = set(group.commands)  # type: ignore[attr-defined]
    mentioned = set(re.findall(r"ledgerctl ([a-z][a-z-]*)", TEXT))
    assert mentioned - commands == set()
    assert {"keygen", "genesis", "network", "token", "status"} <= mentioned


def test_commands_in_the_guide_have_valid_options_and_arguments() -> None:
    """Every option and argument of every ledgerctl line is one that the command takes; nothing is run."""
    found = commands_of(TEXT)
    assert len(found) > 25
    for words in found:
        command: Any = typer.main.get_command(ledgerctl)
        context = command.make_context("ledgerctl", ["status"])
        name, rest = "", [word for word in words[1:] if word not in {"&", "..."}]
        while hasattr(command, "commands"):
            assert rest[0] in command.commands, words
            name, command, rest = rest[0], command.commands[rest[0]], rest[1:]
        command.make_context(name, rest, parent=context)


def test_documented_errors_appear_in_the_source() -> None:
    sources = "".join(path.read_text() for package in ("ledger", "ledgerd") for path in (ROOT / package).rglob("*.py"))
    table = TEXT.split("\n## Errors\n")[1].split("\n## ")[0]
    errors = re.findall(r"^\| (\w[^|]+?) \|", table, flags=re.MULTILINE)[1:]
    assert len(errors) > 8
    summaries = {"process N has this data directory open", "the rules, a table or vectors differ"}
    assert [error for error in errors if error not in sources and error not in summaries] == []


def test_documented_log_events_appear_in_the_source() -> None:
    sources = "".join(path.read_text() for path in (ROOT / "ledgerd").rglob("*.py"))
    table = TEXT.split("\n## Logs\n")[1]
    cells = re.findall(r"^\| `(\w+)` \| (.+?) \|", table, flags=re.MULTILINE)
    assert cells
    events = [event for _, names in cells for event in re.findall(r"`([^`]+)`", names)]
    assert [event for event in events if f'"{event}"' not in sources] == []
