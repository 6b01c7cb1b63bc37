"""Words errors and notes for the page, where a setting is a control with a label."""

import re
from collections.abc import Mapping
from functools import cache
from typing import Final

from ledger.errors import LedgerError
from ledger.texts import Setting, Text
from ledgerd.file_checks.web.controls import FIELDS, ROLE_NAMES, Control, page_controls
from ledgerd.rating.decks.deck_columns import NO_COLUMN

_COLUMN_ROLES: Final = {"columns": "ours"} | {f"{role}_columns": role for role in ROLE_NAMES}
"""The file whose columns each setting names. The page has no lists that apply to both call files."""
_OTHER_LABELS: Final = {**ROLE_NAMES, "memory_mib": "The server's memory limit", "layout": "The profile's layout"}
IMPORT_SECTIONS: Final = {**ROLE_NAMES, "ours": "Columns"}
"""The section with each file's lists of columns on the Import page, which has only one file."""


@cache
def _controls() -> dict[str, Control]:
    return {control.field: control for control in page_controls()}


def page_text(message: str | Text, sections: Mapping[str, str] = ROLE_NAMES) -> str:
    """Return a note or a hint as a sentence for the page."""
    parts = Text(message).without_terminal(_is_on_page)
    return as_sentence("".join(part if isinstance(part, str) else _describe(part, sections) for part in parts))


def page_verdict(verdict: str) -> str:
    """Return a verdict with thousands separators in its amounts and percentages, like the rest of the page."""
    return re.sub(r"\b[0-9]{4,}(?=\.[0-9])", lambda whole: f"{int(whole[0]):,}", verdict)


def page_error(error: LedgerError, sections: Mapping[str, str] = ROLE_NAMES) -> str:
    """Return an error as sentences for the page."""
    where = _label(error.setting, sections) if error.setting else error.where
    problem = f"{where}: {error.summary()}" if where else error.summary()
    hint = page_text(error.hint_text, sections)
    return f"{as_sentence(problem)} {hint}".rstrip()


def controls_to_highlight(error: LedgerError) -> list[str]:
    """Return the settings that an error is about, or that its hint names. A column's list is ``SETTING.FIELD``."""
    parts = (error.setting, *error.hint_text.without_terminal(_is_on_page))
    return list(dict.fromkeys(_control_name(part) for part in parts if isinstance(part, Setting)))


def _is_on_page(setting: Setting) -> bool:
    return setting.name in _controls() or setting.name in _COLUMN_ROLES or setting.name in ROLE_NAMES


def _control_name(setting: Setting) -> str:
    role = _COLUMN_ROLES.get(setting.name)
    return setting.name if role is None else f"{role}_columns.{setting.key}"


def _label(setting: Setting, sections: Mapping[str, str]) -> str:
    if control := _controls().get(setting.name):
        return control.label
    role = _COLUMN_ROLES.get(setting.name)
    return sections[role] if role else _OTHER_LABELS[setting.name]


def _describe(setting: Setting, sections: Mapping[str, str]) -> str:
    if role := _COLUMN_ROLES.get(setting.name):
        return _describe_column_list(setting, role, sections[role])
    control = _controls().get(setting.name)
    if control is None:
        return f"the “{_label(setting, sections)}” box"
    if not setting.value or setting.value == "TEXT":
        return f"the “{control.label}” setting"
    return f"“{control.label}: {dict(control.values).get(setting.value, setting.value)}”"


def _describe_column_list(setting: Setting, role: str, heading: str) -> str:
    label = FIELDS[role].get(setting.key)
    section = f"under “{heading}”"
    if label is None:
        return f"the columns {section}"
    if not setting.value:
        return f"the “{label}” list {section}"
    return f"“{label}: {'No such column' if setting.value == NO_COLUMN else setting.value}” {section}"


def as_sentence(text: str) -> str:
    """Return a text with a full stop, and with a capital letter unless it begins with a file name."""
    if not text:
        return ""
    start = text[:1].upper() if re.match(r"[a-z']+(?: (?![^:,]{0,60}\.[a-z]{2,4}:)|[,:] )", text) else text[:1]
    return start + text[1:] + ("" if text.endswith((".", "?")) else ".")
