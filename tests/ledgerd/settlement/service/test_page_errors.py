"""Errors on a page name no commands and no options."""

from __future__ import annotations

import ast
import re
from pathlib import Path

from ledger.errors import ConfigError
from ledgerd.settlement.service import page_errors
from ledgerd.settlement.service.page_errors import make_error_details


def test_page_error_names_fields_and_drops_command_line_hints():
    hint = "ledger-settle differences shows what differs; some calls are in a dispute already"
    details = make_error_details(ConfigError("too long", where="--words", actual="--x", hint=hint))
    assert (details.where, details.actual, details.hint) == ("comment", "--x", "Some calls are in a dispute already")


def test_hints_shown_on_pages_contain_no_commands_or_options():
    hints = [
        "x".join(part.value for part in ast.walk(node.value) if isinstance(getattr(part, "value", None), str))
        for path in Path(page_errors.__file__).parents[1].rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if (isinstance(node, ast.keyword) and node.arg == "hint")
        or (isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "hint")
    ]
    command = re.compile(r"ledger-settle|ledgerctl|systemctl|--[a-z]")
    assert any(map(command.search, hints))
    assert [hint for hint in map(page_errors.hint_for_page, hints) if command.search(hint)] == []
