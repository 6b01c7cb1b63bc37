"""Samples and helpers that several test files share."""

import re
import shlex

from tests.kits.manual import read_page

GUIDE = "\n".join(read_page(page) for page in ("light-client", "transparency-log"))


def commands_of(section: str) -> list[tuple[list[str], list[str]]]:
    """Return the commands in a section of the guide, each with the lines that it is said to print."""
    text = GUIDE.split(f"\n## {section}\n")[1].split("\n## ")[0]
    found: list[tuple[list[str], list[str]]] = []
    for line in "\n".join(re.findall(r"```console\n(.*?)```", text, flags=re.DOTALL)).splitlines():
        if line.startswith("$ "):
            found.append((shlex.split(line[2:]), []))
        else:
            found[-1][1].append(line)
    return found
