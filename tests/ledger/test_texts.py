"""Messages name settings and commands as data wherever a page can show them."""

import ast
import pickle
import re
from pathlib import Path

from ledger.errors import ConfigError, InputError
from ledger.texts import Command, Setting, Text

ROOT = Path(__file__).parents[2]
SHOWN_ON_PAGES = (
    "ledgerd/carrier/service/account_api",
    "ledgerd/carrier/billing",
    "ledgerd/carrier/settlement",
    "ledgerd/file_checks",
    "ledgerd/rating",
    "ledgerd/base/tables",
)
"""Packages of which a page may show any message."""
HINTS_SHOWN_ON_PAGES = (
    "ledger",
    "ledgerd/node/api",
    "ledgerd/call_verification",
    "ledgerd/base/http",
    "ledgerd/node/core",
    "ledgerd/governance",
    "ledgerd/remote",
)
"""Packages whose hints reach the explorer in problem documents."""
ONLY_IN_TERMINALS = {
    "ledgerd/node/api/phone_proxy.py",
    "ledgerd/node/core/node_keys.py",
    "ledgerd/governance/decisions.py",
    "ledgerd/governance/levels/audit_counter.py",
    "ledgerd/remote/witness.py",
}
"""Their errors stop a program's start, or come from commands."""
COMMAND_OR_OPTION = re.compile(
    r"(?<![\w`-])--[a-z]|(?<!`)\b(?:ledgerctl|ledger-(?:agent|settle|verify)|systemctl) [a-z]"
)


def bare_texts(node):
    """Yield the string literals below a node, except for docstrings and those within a Setting or a Command."""
    is_docstring = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    is_data = isinstance(node, ast.Call) and ast.unparse(node.func) in {"Setting", "Command"}
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif isinstance(node, ast.Call) and ast.unparse(node.func) == "Advice":
        # Its command is a field of its own, which pages address to the operator.
        for text_or_remedy in node.args[:2]:
            yield from bare_texts(text_or_remedy)
    elif not is_docstring and not is_data:
        for child in ast.iter_child_nodes(node):
            yield from bare_texts(child)


def hints(tree):
    for node in ast.walk(tree):
        is_argument = isinstance(node, ast.keyword) and node.arg == "hint"
        if is_argument or (isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "hint"):
            yield node.value


def modules(packages):
    for path in (path for package in packages for path in (ROOT / package).rglob("*.py")):
        name, source = path.relative_to(ROOT).as_posix(), path.read_text()
        if name not in ONLY_IN_TERMINALS and COMMAND_OR_OPTION.search(source):
            yield name, ast.parse(source)


def test_no_message_for_pages_spells_out_an_option_or_command():
    sample = ast.parse('f(hint="Use --dates", other=Text("Run ", Command("ledgerctl status")))')
    assert [text for hint in hints(sample) for text in bare_texts(hint)] == ["Use --dates"]
    assert list(bare_texts(sample)) == ["Use --dates", "Run "]

    texts = [(name, text) for name, tree in modules(SHOWN_ON_PAGES) for text in bare_texts(tree)]
    texts += [
        (name, text)
        for name, tree in modules(HINTS_SHOWN_ON_PAGES)
        for hint in hints(tree)
        for text in bare_texts(hint)
    ]
    assert [(name, text) for name, text in texts if COMMAND_OR_OPTION.search(text)] == []


def test_settings_are_worded_as_they_are_typed():
    settings = [
        Setting("strip_prefix"),
        Setting("first_day", "2027-01-01", option="--from"),
        Setting("columns", key="called"),
        Setting("columns", "B Number", key="called"),
    ]
    typed = "--strip-prefix --from 2027-01-01 --columns called=NAME --columns 'called=B Number'"
    assert str(Text.join(" ", settings)) == typed


def test_only_the_clause_that_a_reader_cannot_follow_is_replaced():
    country, font = Setting("country"), Setting("font")
    text = Text("Set ", country, Text(" or ", font), Text(", or run ", Command("x"), otherwise=", or ask"))
    assert str(text) == "Set --country or --font, or run x"
    assert list(text.without_terminal(lambda setting: setting == country)) == ["Set ", country, "", ", or ask"]
    assert text.plain() == ""


def test_copies_of_an_error_keep_its_data():
    error = ConfigError("missing", where=Setting("country"), hint=Text("Use ", Setting("dates")), reason="required")
    for copy in (InputError.from_error(error), pickle.loads(pickle.dumps(error))):
        assert (copy.setting, copy.reason, copy.hint_text) == (error.setting, "required", error.hint_text)
        assert copy.sentence() == "--country: missing. Use --dates"
