"""The manual, the help and the hints name only commands that the help lists."""

from __future__ import annotations

import ast
import re

import pytest

from tests.interface.helps import visible_helps
from tests.interface.snapshot import all_commands
from tests.project_files import ROOT, named, tracked_files

MAY_NAME_HIDDEN = {"docs/operate/release-notes.md", "docs/operate/earlier-upgrades.md"}
"""Pages about earlier releases."""
EXCEPTIONS = {
    ("docs/operate/separate-services.md", "ledger-settle transit"),  # separate services have no Traffic page
}
RELEASED_LOG_EVENT = "import the rest with ledger-agent feed"


@pytest.fixture(scope="module")
def commands():
    return dict(all_commands())


@pytest.fixture(scope="module")
def find_hidden(commands):
    """Return a function that finds the hidden spellings in a text."""
    hidden = [words for words, command in commands.items() if command.hidden]
    # Prose also names a subcommand without its program, in backquotes.
    short = [f"`{words.partition(' ')[2]}" for words in hidden if words.count(" ") > 1]
    pattern = re.compile(rf"(?:{'|'.join(map(re.escape, hidden + short))})(?![\w-])")
    return lambda text: pattern.findall(" ".join(text.split()).replace(RELEASED_LOG_EVENT, ""))


def messages_of(source):
    """Return the strings of a module, without its docstrings."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    constants = (node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
    return " | ".join(value for value in constants if isinstance(value, str))


def test_hidden_spellings_are_found(find_hidden):
    text = "Run ledger-agent\n  dead list, `trunks assign` or ledgerctl books statement, not ledger-agent run."
    assert find_hidden(text) == ["ledger-agent dead", "`trunks assign", "ledgerctl books statement"]


def test_the_manual_uses_no_hidden_spelling(find_hidden):
    pages = [path for path in tracked_files() if named(path).startswith(("README.md", "docs/", "examples/README"))]
    texts = {named(path): path.read_text() for path in pages if path.suffix != ".png"}
    used = {(name, words) for name in texts.keys() - MAY_NAME_HIDDEN for words in find_hidden(texts[name])}
    assert used == EXCEPTIONS


def test_no_hint_uses_a_hidden_spelling(find_hidden):
    used = []
    for path in (ROOT / "ledgerd").rglob("*"):
        if path.suffix in {".py", ".js", ".html"} and "ledger" in (text := path.read_text()):
            is_module = path.suffix == ".py" and find_hidden(text.replace('"', " ").replace(" f ", " "))
            used += [(named(path), words) for words in find_hidden(messages_of(text) if is_module else text)]
    assert used == []


def test_no_visible_help_uses_a_hidden_spelling(commands, find_hidden):
    used = {words: spellings for words, text in visible_helps(commands).items() if (spellings := find_hidden(text))}
    assert used == {}


@pytest.mark.parametrize("program", ["ledger-agent", "ledger-settle"])
def test_ledgerctl_has_the_commands_of_the_separate_services_with_all_options(commands, program):
    def flags(words):
        return {flag for parameter in commands[words].params for flag in parameter.opts}

    replaced = ("run", "balance", "files", "copy", "traffic", "transit", "rates send")
    names = [words.removeprefix(f"{program} ") for words in commands if words.startswith(f"{program} ")]
    mounted = [name for name in names if not f"{name} ".startswith(tuple(f"{each} " for each in replaced))]
    assert len(mounted) > 20
    assert [name for name in mounted if flags(f"{program} {name}") - flags(f"ledgerctl {name}")] == []
