"""Finds the pages of the manual by name, in whichever section they are."""

import re
import shlex
from functools import cache
from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"


def page_path(name: str) -> Path:
    """Return the path of a page, given as ``agent`` or ``agent.md``."""
    (path,) = DOCS.glob(f"*/{name.removesuffix('.md')}.md")
    return path


def read_page(name: str) -> str:
    return page_path(name).read_text()


def read_section(name: str, title: str) -> str:
    """Return the text below a heading of a page, with its subsections."""
    _, level, text = re.split(rf"\n(##+) {re.escape(title)}\n", read_page(name), maxsplit=1)
    return re.split(rf"\n#{{2,{len(level)}}} ", text)[0]


@cache
def read_metrics_page() -> str:
    """Return the page on metrics as the site has it, with its tables."""
    from manual.metrics import with_metric_tables

    return with_metric_tables(read_page("metrics"), page_path("metrics"))


def commands_of(text: str) -> list[list[str]]:
    """Return the ledgerctl commands in the code of a document, words as a shell splits them."""
    code = "\n".join(line[4:] for line in text.splitlines() if line.startswith("    "))
    lines = code.replace("\\\n", " ").splitlines()
    return [shlex.split(line, comments=True) for line in lines if line.strip().startswith("ledgerctl ")]
