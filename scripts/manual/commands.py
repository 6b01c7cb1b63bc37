"""The reference of the commands, from the definitions that also make ``--help``."""

import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import typer

from manual.markup import table, to_markdown

PROGRAMS = {
    "ledgerd": "ledgerd.cli.ledgerd",
    "ledgerctl": "ledgerd.cli.ledgerctl",
    "ledger-agent": "ledgerd.cli.agent.agent",
    "ledger-settle": "ledgerd.cli.settle.settle",
    "ledger-verify": "ledgerd.cli.verify.verify",
}
VERBATIM = "\b"
"""Begins a paragraph of a help text whose lines are not to be joined."""


def program_page(program: str, page: Path) -> str:
    """Return the page of a program, with a section for each of its commands."""
    command = typer.main.get_command(import_module(PROGRAMS[program]).app)
    context = typer.Context(command, info_name=program, **command.context_settings)
    return "\n\n".join(_describe(context, [program], page)) + "\n"


def _describe(context: typer.Context, words: list[str], page: Path) -> Iterator[str]:
    command = context.command
    yield f"{'#' * len(words)} {' '.join(words)}"
    yield f"```text\n{' '.join([*words, *command.collect_usage_pieces(context)])}\n```"
    yield from _paragraphs(command.help, page)
    for title, rows in command.help_sections(context).items():
        cells = [(f"`{name}`", to_markdown(text, page)) for name, text in rows if not name.endswith("--help")]
        yield table((title.partition(" (")[0].lower(), "meaning"), cells)
    yield from _paragraphs(command.epilog, page)
    for example in command.examples:
        yield f"Example:\n\n```text\n{example}\n```"
    for name, child in getattr(command, "commands", {}).items():
        if not child.hidden:
            yield from _describe(typer.Context(child, parent=context, info_name=name), [*words, name], page)


def _paragraphs(text: str | None, page: Path) -> Iterator[str]:
    for paragraph in re.split(r"\n\s*\n", (text or "").partition("\f")[0]):
        if paragraph.lstrip(" \n").startswith(VERBATIM):
            yield f"```text\n{paragraph.partition(VERBATIM)[2].strip(chr(10))}\n```"
        else:
            yield to_markdown(paragraph, page)
