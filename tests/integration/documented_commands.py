"""The commands that the documents say to type, and those of them that cannot be typed in a test."""

import re
import textwrap
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).parents[2]
TYPED: Final = (
    r"ledger[\w-]*|cat|cd|cp|curl|export|install|mkdir|openssl|python[\d.]*|sed|tail|test|xargs|\$EDITOR|[A-Z_]+=.*"
)
"""Programs that tests may run, by how a line begins."""
OTHERS: Final = (
    r"\./\S+|\.venv/\S+|\.|(apt|pip|npm|dnf|yum|apk|brew|conda)[\w-]*|git|make|docker|podman|kubectl|helm|sudo|su|systemctl"
    r"|journalctl|useradd|usermod|chmod|chown|ln|mv|rm|ls|find|grep|awk|jq|tar|gzip|echo|printf|for|while|if|kill\w*"
    r"|wget|ssh|scp|sftp|rsync|ip|ss|df|du|date|chronyc|crontab|pytest|duckdb|psql|sqlite3|nginx|kafka-\S+|prometheus|promtool"
    r"|kamailio|kamcmd|opensips|asterisk|fs_cli"
)
"""What else people type. Blocks without a line of either kind show files, answers and drawings."""
SETTLEMENT_COMMAND: Final = (
    r"ledger-settle |ledgerctl (account|agreement|arbiter|compare|copy-database|correction|differences|dispute|note"
    r"|statement (agree|review|send|show))\b"
)
"""The commands that need two carriers with an agreement, or their files."""
COMMAND: Final = re.compile(rf"^(\$ )?(?:{TYPED}|{OTHERS})(?:\s|$)", re.MULTILINE)
LOGICAL_LINE: Final = re.compile(
    r"^.*<<'?(?P<end>\w+).*\n(?s:.*?)^(?P=end)$|^(?:.*(?:[\\|]|; do)\n)*.*\S.*$",
    re.MULTILINE,
)
BLOCK: Final = re.compile(
    r"^(?P<heading>#+ .*)$"
    r"|^(?P<margin> *)```(?P<language>[\w-]*)\n(?P<fenced>(?s:.*?))^ *```$"
    r"|(?<=\n\n)(?P<indented>(?: {4}.*\n|\n(?= {4}))+)",
    re.MULTILINE,
)


class Block(NamedTuple):
    """Commands that follow one another in a document.

    Attributes:
        section: the heading above it.
        commands: what is typed.
        answer: what the document says is printed, as far as it stands in the same block.
    """

    page: str
    section: str
    commands: str
    answer: str


def logical_lines(commands: str) -> list[str]:
    """Return commands one by one, each with the lines that continue it."""
    return [match[0] for match in LOGICAL_LINE.finditer(commands)]


def pages() -> list[str]:
    """Return the documents for users, by their places in the project's folder."""
    found = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
    return [str(path.relative_to(ROOT)) for path in found]


def blocks_of(page: str) -> list[Block]:
    """Return the blocks of a document in which there are commands."""
    found, section = [], ""
    for match in BLOCK.finditer((ROOT / page).read_text()):
        if match["heading"]:
            section = match["heading"].lstrip("# ")
            continue
        text = textwrap.dedent(match["fenced"] or match["indented"] or "")
        if match["language"] in {None, "", "sh", "console"} and COMMAND.search(text):
            found.append(Block(page, section, *_parts_of(text)))
    return found


def _parts_of(text: str) -> tuple[str, str]:
    """Return the commands and the answers of a block."""
    lines = text.rstrip().splitlines()
    if any(line.startswith("$ ") for line in lines):
        typed = [line[2:] for line in lines if line.startswith("$ ")]
        return "\n".join(typed), "\n".join(line for line in lines if not line.startswith("$ "))
    commands, separator, answer = text.rstrip().partition('\n{"status"')
    return commands.rstrip(), f'{{"status"{answer}' if separator else ""
