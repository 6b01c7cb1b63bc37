"""Rewrites a TOML file's settings and keeps the user's comments."""

import re
import tomllib
from collections.abc import Mapping, MutableMapping
from contextlib import suppress
from typing import Any, Final

import tomlkit

_NEXT_SECTION: Final = re.compile(r"^(?:(?:#.*|\r?)\n)*\[", re.MULTILINE)
"""A header, with the comments and empty lines above it."""


def update_toml(text: str, table: Mapping[str, Any]) -> str:
    """Return a document with exactly the contents of ``table``, and the comments and layout of ``text``.

    If a document has dotted keys or scattered sections, tomlkit can fail with any exception, or move a value into the
    wrong table. The document is then written from scratch, with its comment lines first.
    """
    with suppress(tomllib.TOMLDecodeError):
        # tomlkit needs almost a millisecond for each section of the document.
        if tomllib.loads(extended := _add_sections(text, table)) == table:
            return extended
    plain = tomlkit.dumps(table)
    wanted = tomllib.loads(plain)
    with suppress(Exception):
        document = tomlkit.parse(text)
        _update(document, document.unwrap(), wanted)
        if tomllib.loads(edited := document.as_string()) == wanted:
            return edited
    return "".join(f"{line.strip()}\n" for line in text.split("\n") if line.lstrip().startswith("#")) + plain


def _add_sections(text: str, table: Mapping[str, Any]) -> str:
    """Insert each missing section ``[GROUP.NAME]`` after the others of its group. The caller checks the result."""
    for group, present in tomllib.loads(text).items():
        headers = list(re.finditer(rf"^\[{re.escape(group)}\.", text, re.MULTILINE))
        if not (headers and isinstance(present, dict) and isinstance(table.get(group), dict)):
            continue
        if added := {name: section for name, section in table[group].items() if name not in present}:
            following = _NEXT_SECTION.search(text, headers[-1].end())
            end = following.start() if following else len(text)
            text = f"{text[:end]}\n{tomlkit.dumps({group: added})}{text[end:]}"
    return text


def _update(document: MutableMapping[str, Any], present: Mapping[str, Any], wanted: Mapping[str, Any]) -> None:
    for key in present.keys() - wanted.keys():
        del document[key]
    for key, value in wanted.items():
        if isinstance(value, dict) and isinstance(present.get(key), dict):
            _update(document[key], present[key], value)
        elif present.get(key) != value:
            document[key] = value
