"""Finds the pages of the manual by name, in whichever section they are."""

from __future__ import annotations

from pathlib import Path

DOCS = Path(__file__).parents[1] / "docs"


def page_path(name: str) -> Path:
    """Return the path of a page, given as ``agent`` or ``agent.md``."""
    (path,) = DOCS.glob(f"*/{name.removesuffix('.md')}.md")
    return path


def read_page(name: str) -> str:
    return page_path(name).read_text()
