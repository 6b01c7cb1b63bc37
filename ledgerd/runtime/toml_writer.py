"""Rewrites a TOML file's settings and keeps the user's comments."""

from __future__ import annotations

import tomllib
from collections.abc import Mapping, MutableMapping
from contextlib import suppress
from typing import Any

import tomlkit


def update_toml(text: str, table: Mapping[str, Any]) -> str:
    """Return a document with exactly the contents of ``table``, and the comments and layout of ``text``.

    If a document has dotted keys or scattered sections, tomlkit can fail with any exception, or move a value into the
    wrong table. The document is then written from scratch, with its comment lines first.
    """
    plain = tomlkit.dumps(table)
    wanted = tomllib.loads(plain)
    with suppress(Exception):
        document = tomlkit.parse(text)
        _update(document, document.unwrap(), wanted)
        if tomllib.loads(edited := document.as_string()) == wanted:
            return edited
    return "".join(f"{line.strip()}\n" for line in text.split("\n") if line.lstrip().startswith("#")) + plain


def _update(document: MutableMapping[str, Any], present: Mapping[str, Any], wanted: Mapping[str, Any]) -> None:
    for key in present.keys() - wanted.keys():
        del document[key]
    for key, value in wanted.items():
        if isinstance(value, dict) and isinstance(present.get(key), dict):
            _update(document[key], present[key], value)
        elif present.get(key) != value:
            document[key] = value
