"""Chooses the code page in which a caller's name enters the identity of its row.

An identity must never change, or a second import would bill its call again. So this rule is part of the stored format,
and does not depend on the code page in which the file is read and shown, which the user may correct.
"""

import codecs
import re
from collections.abc import Callable
from typing import Final

from ledgerd.base.tables.table_file import TableFile

SAMPLE_BYTES: Final = 1 << 16
_HIGH_RUN: Final = re.compile(rb"[\x80-\xff]+")
_CENTRAL_LETTER: Final = re.compile(rb"[A-Za-z][\xb3\xb9\xbe\xbf\x9d\x9f][a-z]")


def identity_speller(sheet: TableFile) -> Callable[[str], str]:
    """Return a function that converts a cell to its spelling in an identity."""
    if not sheet.code_pages:
        return str
    page = sheet.code_pages[0]
    with sheet.path.open(encoding="utf-8", errors="replace", newline="") as text:
        identity_page = _identity_page(text.read(SAMPLE_BYTES).encode(page, "replace")[:SAMPLE_BYTES])
    return lambda cell: cell if cell.isascii() else cell.encode(page, "replace").decode(identity_page, "replace")


def _identity_page(data: bytes) -> str:
    runs = _HIGH_RUN.findall(data)
    high = b"".join(runs)
    if not high or 2 * sum(len(run) for run in runs if len(run) > 2) < len(high):
        return "cp1250" if _CENTRAL_LETTER.search(data) else "cp1252"
    if sum(byte >= 0xC0 for byte in high) > 0.9 * len(high):
        return "cp1251"
    name = "cp932" if sum(byte < 0xA0 for byte in high) > len(high) / 4 else "gb18030"
    try:
        codecs.getincrementaldecoder(name)().decode(data)
    except UnicodeDecodeError:
        return "cp1252"
    return name
