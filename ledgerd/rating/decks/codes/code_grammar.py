"""The grammar of a cell of codes, such as ``4420, 4430-39`` or ``52(55,33,81)``. No I/O.

``spell_out`` rewrites a cell as a plain list of codes and ranges, and ``is_whole`` says whether that list has a meaning
for every character. The reader of a deck keeps only the digits of each code, so it must refuse any other cell.
"""

import re
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from ledgerd.base.tables.cell_values import clean_cell
from ledgerd.rating.decks.calling_codes import calling_code_of
from ledgerd.rating.decks.prefix_ranges import expand_range

MARK: Final = r"\s*\([^0-9()]*\)"
"""A remark in brackets, as in ``30(M)``. It describes a code, and is no part of it."""
_ITALY: Final = "39"
_FULL_WIDTH: Final = {point: point - 0xFEE0 for point in range(0xFF01, 0xFF5F)} | {0x3001: ",", 0xA0: " "}
_SPELLINGS: Final = tuple(
    (re.compile(pattern, re.IGNORECASE), plain)
    for pattern, plain in (
        (MARK, ""),
        # Wildcards, and the marks around a pattern of Asterisk or a regular expression.
        (r"(?<=[0-9)\]]) ?(?:x+\b|\.\*|[*%?_!+.]+)(?=\s*(?:$|[,;/|]))", ""),
        (r"(?<=[0-9]) ?x+\b|^[_^](?=\+?[0-9])", ""),
        (r"(?<=[0-9)])\s*(?:[\u2010-\u2015\u2212~\u2026]|\.{2,3}|\sto\s)\s*(?=[+(]?[0-9])", "-"),
        (r"(?<=[0-9)]),?\s*(?:[&\r\n]|\s(?:and|or|und|et|y)\s)\s*(?=[+(]?[0-9])", ";"),
        # The trunk prefix in +44 (0)20 is not dialled from abroad, except to Italy.
        (rf"(?<=[0-9])(?<!\b{_ITALY})(?<!\b00{_ITALY}) ?\(0\) ?", ""),
    )
)
_GROUP: Final = re.compile(
    r"(?<![0-9])(?:\(\+?(?P<bracketed>[0-9]+)\)|(?P<head>[0-9]+))[ -]?"
    r"[(\[]\s*(?P<members>[0-9]+(?:\s*[,;/|-]\s*[0-9]+)+|[0-9](?=\]))\s*[)\]](?P<tail>[0-9]*)"
)
"""Several codes with a common beginning: ``52(55,33,81)`` or ``447[1-3]``."""
_SEPARATOR: Final = re.compile(r"\s*[,;/|]\s*")
_CODE: Final = re.compile(r"(?:[0-9]+[#*])?\+?(?:\(\+?[0-9]+\))?[0-9]*(?:\([0-9]+\)[0-9]*)*(?:\.00?)?")
"""Digits, perhaps after a tech prefix, partly in brackets, or with the ``.0`` of a spreadsheet."""
_THOUSANDS: Final = re.compile(r"[0-9]{1,3}(?:[.'\u2019][0-9]{3})+")
_DOTTED: Final = re.compile(r"\+?([0-9]{1,3})(?:\.[0-9]{2,})+")


def spell_out(cell: str) -> str:
    """Return a cell without marks and wildcards, with usual separators, and with each code of a group in full."""
    text = clean_cell(cell).translate(_FULL_WIDTH)
    for pattern, plain in _SPELLINGS:
        text = pattern.sub(plain, text)
    return _GROUP.sub(_spell_out_group, text).strip()


def _spell_out_group(group: re.Match[str]) -> str:
    head = group["head"] or group["bracketed"]
    before = group.string[: group.start()].rstrip("+ ")
    # In "1 242(3,4)", the beginning may be 1242 or 242.
    if before and before[-1] not in ",;/|":
        return group[0]
    codes = list[str]()
    for member in _SEPARATOR.split(group["members"]):
        first, _, last = (end.strip() for end in member.partition("-"))
        try:
            codes += expand_range(head + first, head + (last or first))
        except ValueError:
            return group[0]
    return ";".join(code + group["tail"] for code in codes)


def spell_out_dashes(cell: str) -> str:
    """Return a list of callers' codes with each range expanded, and each code such as ``1-876`` in one piece."""

    def spell(dashed: re.Match[str]) -> str:
        with suppress(ValueError):
            return ";".join(expand_range(dashed[1], dashed[2]))
        return dashed[1] + dashed[2] if _is_country(dashed[1]) else dashed[0]

    return re.sub(r"([0-9]+) ?[-(] ?([0-9]+)\)?", spell, cell)


def is_whole(cell: str) -> bool:
    """Return whether a cell from ``spell_out`` has nothing but codes and ranges."""
    return all(map(_is_code_or_range, _items(cell)))


def _items(cell: str) -> list[str]:
    return re.findall(r"[^,;/|\s]+", re.sub(r"\s*-\s*", "-", cell))


def _is_code_or_range(item: str) -> bool:
    if _THOUSANDS.fullmatch(item) or ((dotted := _DOTTED.fullmatch(item)) and _is_country(dotted[1])):
        return True
    parts = item.removesuffix("-").split("-")
    # A range has two ends. Only a code such as 1-876-555 has more parts.
    has_valid_length = len(parts) <= 2 or _is_country(parts[0].lstrip("+"))
    return has_valid_length and all(part and _CODE.fullmatch(part) for part in parts)


def is_abbreviated(cell: str, countries: Collection[str]) -> bool:
    """Return whether the later codes of a list seem to omit the beginning of the first, as in ``5255, 33, 81``.

    countries: the calling codes that the row's destination names.
    """
    codes = [re.sub(r"\D", "", item).removeprefix("00") for item in _items(cell)]
    starts = [re.sub(r"\D", "", item.partition("-")[0]).removeprefix("00") for item in _items(cell)]
    if not codes or calling_code_of(codes[0]) not in countries:
        return False
    return any(len(start) < len(codes[0]) and calling_code_of(start) not in countries for start in starts[1:])


def _is_country(digits: str) -> bool:
    return bool(digits) and calling_code_of(digits) == digits
