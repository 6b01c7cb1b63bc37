"""Converts help texts and docstrings to Markdown."""

import os
import re
from collections.abc import Iterable, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"

PAGE_MENTION = re.compile(r'\b(docs/[\w/-]+\.md)(?:, "([^"]+)")?')
"""How code refers to the manual: a path, optionally with a section in quotes."""
CODE_SPAN = re.compile(r"(`[^`]*`)")
FLAG = re.compile(r"(?<![\w-])--[a-z][\w-]*")


def anchor_of(heading: str) -> str:
    """Return the anchor of a heading, as repository browsers make it."""
    return re.sub(r"[^\w -]", "", heading.strip().lower()).replace(" ", "-")


def to_markdown(text: str, page: Path) -> str:
    """Return plain text as Markdown for a table cell on ``page``. Code spans stay; mentions of pages become links."""

    def link(mention: re.Match[str]) -> str:
        target, section = ROOT / mention[1], mention[2]
        title = section or target.read_text().partition("\n")[0].removeprefix("# ")
        return f"[{title}]({os.path.relpath(target, page.parent)}{'#' + anchor_of(section) if section else ''})"

    parts = CODE_SPAN.split(" ".join(text.replace("``", "`").split()))
    for index in range(0, len(parts), 2):
        escaped = re.sub(r"([*\[\]])", r"\\\1", parts[index]).replace("<", "&lt;")
        parts[index] = PAGE_MENTION.sub(link, FLAG.sub(r"`\g<0>`", escaped))
    return "".join(parts).replace("|", r"\|")


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table, or nothing if it has no rows."""
    lines = [f"| {' | '.join(row)} |\n" for row in rows]
    return f"| {' | '.join(header)} |\n{'|---' * len(header)}|\n{''.join(lines)}" if lines else ""
