"""Reads the fields of a form that a proxy posts (``caller=%2B44...&call_id=...``)."""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from typing import Final
from urllib.parse import unquote

from ledgerd.base.runtime.spelling import check_names

FORM_TYPE: Final = "application/x-www-form-urlencoded"
_FREQUENT: Final = (("+", " "), ("%2b", "+"), ("%2B", "+"), ("%3a", ":"), ("%3A", ":"), ("%40", "@"))
"""Frequent escapes in numbers and Call-IDs, and their meaning. None of them stands for ``&`` or ``=``."""


def parse_form(form: bytes, known: AbstractSet[str]) -> dict[str, str]:
    """Return the fields of a form by name. Raises FieldError for unknown and repeated ones."""
    text = form.decode("utf-8", "replace")
    # All fields at once: one by one, and by the standard library, this takes many times as long.
    for escaped, character in _FREQUENT:
        text = text.replace(escaped, character)
    fields: dict[str, str] = {}
    for part in text.split("&"):
        name, _, value = part.partition("=")
        if name not in known or name in fields:
            if not part:
                continue
            check_names(_field_names(form), known)
        fields[name] = unquote(value) if "%" in value else value
    return fields


def _field_names(form: bytes) -> list[str]:
    return [part.partition("=")[0] for part in form.decode("utf-8", "replace").split("&") if part]
