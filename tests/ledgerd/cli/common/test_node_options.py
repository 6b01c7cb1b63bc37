"""Every command that asks a node takes the same options for whom to ask and whom to trust."""

from collections.abc import Iterator
from typing import Any

import pytest
import typer.main

from ledgerd.cli.common.options import choose_urls
from ledgerd.cli.ledgerctl import app


def commands(group: Any, path: str = "") -> Iterator[tuple[str, set[str]]]:
    """Yield each command with its options."""
    for name, command in group.commands.items():
        if hasattr(command, "commands"):
            yield from commands(command, f"{path}{name} ")
        else:
            yield path + name, {option for parameter in command.params for option in parameter.opts}


COMMANDS = dict(commands(typer.main.get_command(app)))


def test_node_and_trust_options_have_the_same_names_everywhere() -> None:
    asking = {name for name, options in COMMANDS.items() if options & {"--url", "--node", "--ca-file", "urls"}}
    assert asking >= {"status", "doctor", "follow", "tail", "show head", "records", "delegate", "submit-transaction"}
    assert [name for name in asking if not {"--url", "--node", "--ca-file"} <= COMMANDS[name]] == []


def test_node_urls_come_from_options_then_environment_then_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LEDGERCTL_URL", "http://c http://d")
    assert choose_urls(["http://a"], ["http://b"]) == ["http://a", "http://b"]
    assert choose_urls(None, None) == ["http://c", "http://d"]
    monkeypatch.delenv("LEDGERCTL_URL")
    assert choose_urls([], None) == ["http://127.0.0.1:8080"]
