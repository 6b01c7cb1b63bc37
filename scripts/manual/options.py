"""The tables of configuration options, from the fields of ``NodeConfig`` and ``AgentConfig``."""

import ast
import inspect
import re
from dataclasses import Field
from itertools import pairwise
from pathlib import Path
from typing import Any

from ledgerd.setup.config.options import (
    AGENT_ENVIRONMENT_PREFIX,
    ENVIRONMENT_PREFIX,
    AgentConfig,
    IntakeOptions,
    NodeConfig,
    option_fields,
    option_name,
)
from manual.markup import table, to_markdown

CHOICES = re.compile(r"^[\w-]+(?: \| [\w-]+)+")
HEADER = ("TOML key, flag, variable", "default", "meaning")


def node_options(page: Path) -> str:
    return table(HEADER, _rows(NodeConfig, ENVIRONMENT_PREFIX, page))


def agent_options(page: Path) -> str:
    """Return the agent's options. Those that a node has with the same default and meaning are only named."""
    node_rows = _rows(NodeConfig, AGENT_ENVIRONMENT_PREFIX, page)
    rows = _rows(AgentConfig, AGENT_ENVIRONMENT_PREFIX, page)
    shared = ", ".join(row[0].partition("<br>")[0] for row in rows if row in node_rows)
    own_table = table(HEADER, [row for row in rows if row not in node_rows])
    note = f"These are [as for a node](#options), but their variables begin with `{AGENT_ENVIRONMENT_PREFIX}`"
    return f"{own_table}\n{note}: {shared}.\n"


def _rows(kind: type, prefix: str, page: Path) -> list[tuple[str, str, str]]:
    """An option is described by its help, followed by the docstring below its field, if it has one."""
    details, rows = _field_docstrings(IntakeOptions) | _field_docstrings(kind), []
    for field in option_fields(kind):
        name, help_text = option_name(field.name), field.metadata["help"]
        text = f"{CHOICES.sub(_spell_choices, help_text).removesuffix('.')}." if help_text else "Only in the TOML file."
        names = [name, f"--{name.replace('_', '-')}", prefix + name.upper()] if help_text else [name]
        meaning = to_markdown(f"{text} {details.get(field.name, '')}", page)
        rows.append(("<br>".join(f"`{each}`" for each in names), to_markdown(_default(field), page), meaning))
    return rows


def _spell_choices(match: re.Match[str]) -> str:
    *others, last = (f"`{choice}`" for choice in match[0].split(" | "))
    return f"{', '.join(others)} or {last}"


def _default(field: Field[Any]) -> str:
    if field.metadata["default"]:
        return field.metadata["default"]
    if isinstance(field.default, int):
        return f"`{str(field.default).lower()}`"
    return f"`{field.default}`" if field.metadata["help"] and field.default else "none"


def _field_docstrings(kind: type) -> dict[str, str]:
    (definition,) = ast.parse(inspect.getsource(kind)).body
    return {
        field.target.id: following.value.value
        for field, following in pairwise(definition.body)
        if isinstance(field, ast.AnnAssign) and isinstance(following, ast.Expr)
    }
