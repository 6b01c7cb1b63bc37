"""Adapts CommonMark, which repository browsers read, to Python-Markdown, which MkDocs uses.

Python-Markdown requires the content of a list item to be indented by four spaces, and a blank line where a list
interrupts a paragraph or an item follows one with several blocks. In a table, it shows the backslash before a ``|``
in a code span.
"""

import re

from markdown_it import MarkdownIt

from manual.markup import CODE_SPAN

INDENT = 4
MARKER = re.compile(r"( *)(?:[-*+]|\d+\.) +")


def adapt(text: str) -> str:
    """Return ``text`` with its lists and tables written as Python-Markdown requires."""
    lines = text.split("\n")
    shifts = [0] * len(lines)
    needs_blank_line = set()
    for token in MarkdownIt().enable("table").disable("inline").parse(text):
        if token.map is None:
            continue
        first, end = token.map
        if token.type in {"bullet_list_open", "ordered_list_open"} or (token.type == "fence" and token.level):
            needs_blank_line |= {first, end}
        elif token.type == "tr_open":
            lines[first] = CODE_SPAN.sub(lambda code: code[0].replace(r"\|", "|"), lines[first])
        elif token.type == "list_item_open" and (marker := MARKER.match(lines[first])):
            for index in range(first + 1, end):
                shifts[index] += INDENT - (marker.end() - len(marker[1]))
            if any(not line.strip() for line in lines[first:end]):
                needs_blank_line.add(end)
    return "\n".join(
        "\n" * (index in needs_blank_line) + (" " * shift + line if line.startswith(" ") else line)
        for index, (shift, line) in enumerate(zip(shifts, lines, strict=True))
    )
