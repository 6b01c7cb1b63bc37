"""Writes TOML, which the standard library can only read."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any


def format_toml(table: Mapping[str, Any]) -> str:
    """Return a table as a TOML document."""
    # Unlike JSON, TOML does not allow the character DEL in a string.
    return "\n".join([*_toml_lines(table, ""), ""]).replace("\x7f", "\\u007f")


def _toml_lines(table: Mapping[str, Any], name: str) -> Iterator[str]:
    """Yield a table as TOML: its values first, then the tables within it."""
    values = {key: value for key, value in table.items() if not isinstance(value, Mapping)}
    tables = {key: value for key, value in table.items() if isinstance(value, Mapping)}
    if name and (values or not tables):
        yield from ("", f"[{name}]")
    for key, value in values.items():
        yield f"{_toml_key(key)} = {_toml_value(value)}"
    for key, value in tables.items():
        yield from _toml_lines(value, f"{name}.{_toml_key(key)}" if name else _toml_key(key))


def _toml_key(name: str) -> str:
    return name if name.isascii() and name.replace("-", "").replace("_", "").isalnum() else json.dumps(name)


def _toml_value(value: Any) -> str:
    """Return a value as TOML, which writes texts, numbers and booleans like JSON."""
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_toml_value, value))}]"
    if isinstance(value, Mapping):
        return "{ " + ", ".join(f"{_toml_key(key)} = {_toml_value(each)}" for key, each in value.items()) + " }"
    return json.dumps(value, ensure_ascii=False) if isinstance(value, str | int | float) else str(value)
