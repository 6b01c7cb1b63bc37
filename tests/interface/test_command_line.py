"""The help shows only present names and working examples, and released command lines are still accepted."""

import json
import re
import shlex
from pathlib import Path

import pytest
import typer

from ledgerd.cli.common.command_groups import Command
from ledgerd.cli.ledgerctl import LedgerctlCommands
from tests.interface.helps import visible_helps
from tests.interface.snapshot import all_commands

RELEASED = json.loads((Path(__file__).parent / "released.json").read_text())


@pytest.fixture(scope="module")
def commands():
    return dict(all_commands())


@pytest.fixture(scope="module")
def helps(commands):
    return visible_helps(commands)


@pytest.fixture
def parse(commands, monkeypatch, tmp_path):
    """Return a function that gives a line to its program, and returns the function and values that it would run."""
    monkeypatch.chdir(tmp_path)
    calls = []
    monkeypatch.setattr(Command, "invoke", lambda self, ctx: calls.append((self.callback.__name__, ctx.params)))
    monkeypatch.setattr("ledgerd.cli.ledgerd._run", lambda context, *_: calls.append(("run", context.params)))
    monkeypatch.setattr("ledgerd.cli.ledgerd.sys.exit", lambda _: None)

    def parse_line(line):
        program, *arguments = shlex.split(line.partition(" < ")[0])
        commands[program].main(arguments, prog_name=program, standalone_mode=False)
        return calls.pop() if calls else None

    return parse_line


def test_every_example_parses(helps, parse):
    examples = {
        (words, line.strip())
        for words, text in helps.items()
        for line in "".join(re.findall(r"\nExamples?:\n(.*)", text, re.DOTALL)).splitlines()
    }
    assert len(examples) > 90
    for words, line in sorted(examples):
        assert line.startswith(words)
        assert parse(line), line
    assert [words for words, text in helps.items() if "Example: " in text] == []


def test_the_help_of_every_everyday_command_ends_with_an_example(commands, helps):
    for_experts = {"Calls", "Blocks", "Governance", "Keys and files", "Ending a chain"}
    names = [
        name for title, section in LedgerctlCommands.sections.items() if title not in for_experts for name in section
    ]
    names += ["token", "restore"]
    everyday = ("ledger-settle ", "ledger-verify ", "ledgerd serve", *(f"ledgerctl {name} " for name in names))
    leaves = [words for words in helps if f"{words} ".startswith(everyday) and not hasattr(commands[words], "commands")]
    assert [words for words in leaves if not helps[words].splitlines()[-1].startswith(f"  {words}")] == []


def test_no_command_or_option_is_hidden(commands):
    hidden = [words for words, each in commands.items() if each.hidden]
    hidden += [
        (words, one.name) for words, each in commands.items() for one in each.params if getattr(one, "hidden", 0)
    ]
    assert hidden == []


def test_the_first_screen_of_the_help_has_the_everyday_commands(helps):
    first_screen = helps["ledgerctl"].splitlines()[:24]
    listed = {line.split()[0] for line in first_screen if line.startswith("  ")}
    assert listed >= LedgerctlCommands.sections["Everyday commands"].keys() >= {"node", "status", "records"}


def test_ledgerctl_lists_each_of_its_commands_once(helps):
    listed = [f"ledgerctl {name}" for section in LedgerctlCommands.sections.values() for name in section]
    assert sorted(listed) == sorted(words for words in helps if re.fullmatch(r"ledgerctl \S+", words))


def test_no_help_shows_a_python_type_or_a_former_name(helps):
    types = r"<(list|str|path|int|float|\w*\|)|^Usage: .*\{|<=x|x>="
    former = r"--words|--for-arbiter|--govern-key|ledger-settle (balance|files|copy )|dispute decide"
    assert [words for words, text in helps.items() if re.search(f"{types}|{former}", text)] == []
    assert [words for words, text in helps.items() if re.search(r"--key\b", text)] == ["ledgerd"]


def test_connection_options_stand_apart(helps):
    own, _, connection = helps["ledgerctl dispute accept"].partition("\nConnection options")
    assert re.findall(r"^  (-[\w-]+)", own, re.MULTILINE) == ["--amount", "--comment", "--json", "-h"]
    assert len(re.findall(r"^  --", connection, re.MULTILINE)) == 10


def test_a_partner_is_always_the_first_argument(helps):
    usages = [text.partition("\n\n")[0] for text in helps.values()]
    assert [usage for usage in usages if "PARTNER" in usage and not re.search(r"S\]\s+\[?PARTNER", usage)] == []
    assert [words for words, text in helps.items() if re.search(r"--partner\b", text)] == []


def test_every_released_command_accepts_its_options_and_arguments(parse):
    refused = []
    for name, parts in RELEASED.items():
        if not name.startswith("command "):
            continue
        options = [part + "1" * part.endswith("=") for part in parts if re.fullmatch(r"-[\w-]+=?", part)]
        arguments = ["1" for part in parts if part.startswith("argument")]
        line = " ".join([name.removeprefix("command "), *arguments, *options])
        try:
            parse(line)
        except typer.BadParameter:
            pass  # Values are checked only after all names have been recognised.
        except Exception as error:  # typer does not export its usage errors
            if type(error).__name__ != "NoArgsIsHelpError":
                refused.append((line, str(error)))
    assert refused == []
