"""Reads the tables of a PDF as rows of cells.

pdfplumber supplies the words and ruled lines of each page. Its own table finder needs either complete grids or a page
with nothing but the table, and invoices have neither, so columns are found here: they are the bands in which the
numbers of the rows stand. The cells of each row are in the order of the last header above it, also on a later page.
"""

import logging
import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ledger.errors import InputError
from ledgerd.base.tables.amounts import CURRENCY, CURRENCY_SIGNS
from ledgerd.file_checks.invoices.billing_period import find_dates
from ledgerd.rating.decks.destination_names import parse_destination_name

if TYPE_CHECKING:
    from pdfplumber.page import Page

PAGES_MAX: Final = 300
SPACE_MAX: Final = 0.55
"""In font sizes: a wider gap between two words ends a cell, in a PDF that has no space characters."""
LEADING_MAX: Final = 1.75
"""In font sizes: lines that are further apart do not belong to one cell."""

_NUMBER: Final = re.compile(
    # Letters before a percentage are no currency: "VAT 15%" names a column.
    r"(?![A-Z].*%)"
    r"[-\u2212(]?(?:[A-Z]{0,3} ?[$€£¥]? ?)[-\u2212]?[0-9][0-9.,:' \u00a0\u202f\u2019]*"
    r"(?: ?(?:[^\W\d_]{1,4}\.?|[$€£%]))?[-)]?"
)
_FRACTION: Final = re.compile(r"[0-9][.,:][0-9]{2}")
_THOUSANDS: Final = re.compile(r"(?<![0-9.,:])[0-9]{1,3} [0-9]{3}(?:[.,][0-9]+)?$")


class Word(NamedTuple):
    """A word, or several that form the text of a cell on one line. Positions are in points."""

    text: str
    left: float
    right: float

    @property
    def is_number(self) -> bool:
        """Return whether this is an amount, a count or a duration."""
        return bool(_NUMBER.fullmatch(self.text))

    def overlap(self, other: Word) -> float:
        """Return the width that both share; negative: the distance between them."""
        return min(self.right, other.right) - max(self.left, other.left)


@dataclass(slots=True)
class _Line:
    """A line of text on a page."""

    page: int
    middle: float
    size: float
    font: str
    band: int
    """The number of horizontal rules above it."""
    phrases: list[Word]
    more: list[_Line] = field(default_factory=list)
    """Lines above and below that continue its cells."""

    @property
    def numbers(self) -> int:
        return sum(phrase.is_number for phrase in self.phrases)

    @property
    def is_data(self) -> bool:
        """Return whether the line has an amount, or several numbers, in cells of their own."""
        has_amount = any(phrase.is_number and _FRACTION.search(phrase.text) for phrase in self.phrases)
        return self.numbers > 1 or (has_amount and len(self.phrases) > 1)

    def distance(self, other: _Line) -> float:
        return abs(self.middle - other.middle) if self.page == other.page else inf


def is_pdf(file: Path) -> bool:
    """Return whether a file is a PDF. Raises OSError."""
    with file.open("rb") as stream:
        return b"%PDF-" in stream.read(64)


def read_pdf_rows(file: Path) -> list[tuple[int, list[str]]]:
    """Return the page and the cells of each row; text outside tables is a row too. Raises InputError."""
    lines = _read_lines(file)
    headers = [index for index in range(len(lines)) if _is_header(lines, index)]
    # Of several lines that form one header, the first begins the table.
    starts = [b for a, b in pairwise([-1, *headers]) if a < 0 or any(line.is_data for line in lines[a:b])]
    starts = [_header_start(lines, start, headers) for start in starts]
    rows: list[tuple[int, list[str]]] = []
    for start, end in pairwise([0, *starts, len(lines)]):
        if start < end:
            rows += _table_rows(lines[start:end], has_header=start in starts)
    return rows


# -- words and lines ---------------------------------------------------------------------------------------------------


def _read_lines(file: Path) -> list[_Line]:
    import pdfplumber
    from pdfminer.psexceptions import PSException
    from pdfplumber.utils.exceptions import MalformedPDFException, PdfminerException

    # pdfminer logs every irregular font and colour.
    logging.getLogger("pdfminer").setLevel(logging.CRITICAL)
    lines: list[_Line] = []
    hint = "Ask the supplier for the original PDF, or for the invoice as CSV or a spreadsheet"
    try:
        with pdfplumber.open(file) as pdf:
            if len(pdf.pages) > PAGES_MAX:
                raise InputError("too many pages", str(file), f"at most {PAGES_MAX}", len(pdf.pages), hint)
            for page in pdf.pages:
                text = list(_page_lines(page))
                if _is_scan(page, text):
                    where = f"{file}, page {page.page_number}"
                    raise InputError(
                        "the page is a scanned image, so its figures cannot be read reliably", where, hint=hint
                    )
                lines += text
                page.close()
    except (PSException, PdfminerException, MalformedPDFException, LookupError, TypeError, ValueError) as error:
        if isinstance(error.__context__, MemoryError):  # pdfplumber wraps every error
            raise error.__context__ from None
        raise InputError("the PDF is damaged or password-protected", where=str(file), hint=hint) from None
    if not lines or any("(cid:" in phrase.text for line in lines if line.is_data for phrase in line.phrases[1:]):
        raise InputError("the PDF contains no readable text", where=str(file), hint=hint)
    return lines


def _is_scan(page: Page, lines: Sequence[_Line]) -> bool:
    """Return whether a page is a picture of most of the sheet with hardly any text."""
    covered = sum(image["width"] * image["height"] for image in page.images)
    return covered > page.width * page.height / 2 and len(lines) < 3


def _page_lines(page: Page) -> Iterator[_Line]:
    upright = page.filter(lambda item: item.get("upright", True))
    # Some programs make text bold by printing it twice.
    if len({(char["text"], round(char["x0"]), round(char["top"])) for char in upright.chars}) < len(upright.chars):
        upright = upright.dedupe_chars()
    words = upright.extract_words(x_tolerance_ratio=0.12, y_tolerance=2, return_chars=True)
    spaces = {(round(char["x0"]), round(char["top"])): char["x1"] for char in upright.chars if char["text"].isspace()}
    rules = sorted({round(edge["top"]) for edge in page.horizontal_edges if edge["width"] > page.width / 20})
    rows: list[list[dict[str, Any]]] = []
    for word in sorted(words, key=lambda word: word["top"] + word["bottom"]):
        if rows and abs(word["bottom"] - rows[-1][0]["bottom"]) < 0.35 * word["height"]:
            rows[-1].append(word)
        else:
            rows.append([word])
    for row in rows:
        ordered = sorted(row, key=lambda word: word["x0"])
        first = ordered[0]
        size = ordered[0]["height"]
        middle = (first["top"] + first["bottom"]) / 2
        font = first["chars"][0]["fontname"]
        ends = [max(spaces.get((round(w["x1"]) + off, round(w["top"])), 0) for off in (-1, 0, 1)) for w in ordered]
        line = [Word(word["text"], word["x0"], word["x1"]) for word in ordered]
        phrases = _join_words(line, ends if len(spaces) > len(rows) / 4 else None, size)
        yield _Line(page.page_number, middle, size, font, bisect_left(rules, middle), phrases)


def _join_words(words: Sequence[Word], space_ends: Sequence[float] | None, size: float) -> list[Word]:
    """Join the words of a line that belong to one cell.

    space_ends: where the space character after each word ends; None if the PDF has no such characters.
    """
    phrases = [words[0]]
    for index, (before, word) in enumerate(pairwise(words)):
        gap = (word.left - before.right) / size
        last = phrases[-1]
        is_joined = gap < SPACE_MAX if space_ends is None else word.left - space_ends[index] < 0.15 * size
        # "01 Nov" looks like a number with its unit, and is followed by its year.
        if last.is_number and word.is_number and not find_dates(f"{last.text} {word.text}"):
            is_joined &= bool(_THOUSANDS.search(f"{before.text} {word.text}"))
        if is_joined:
            phrases[-1] = Word(f"{last.text} {word.text}", last.left, word.right)
        else:
            phrases.append(word)
    return _attach_currencies(phrases)


def _attach_currencies(phrases: list[Word]) -> list[Word]:
    """Join a currency sign that stands at the left edge of its cell to the amount at the right edge."""
    joined: list[Word] = []
    for phrase in phrases:
        if joined and phrase.is_number and (joined[-1].text in CURRENCY_SIGNS or CURRENCY.fullmatch(joined[-1].text)):
            joined[-1] = phrase._replace(text=f"{joined[-1].text} {phrase.text}")
        else:
            joined.append(phrase)
    return joined


# -- headers -----------------------------------------------------------------------------------------------------------


def _is_header(lines: Sequence[_Line], index: int) -> bool:
    """Return whether a line has a word above most cells of the rows that follow it closely."""
    line = lines[index]
    if line.numbers or len(line.phrases) < 2:
        return False
    below = [other for other in lines[index + 1 : index + 7] if other.page == line.page]
    first = next((other for other in below if other.is_data), None)
    if first is None or line.distance(first) > 9 * line.size:
        return False
    # The words of a long description end before the numbers begin.
    numbers = [phrase for phrase in first.phrases if phrase.is_number]
    reaches = line.phrases[-1].right > numbers[-2 if len(numbers) > 1 else -1].left - 6 * line.size
    return len(line.phrases) >= max(2, len(numbers) * 2 / 3) and reaches


def _header_start(lines: Sequence[_Line], index: int, headers: Sequence[int]) -> int:
    """Return the first line of the header that ends above the next row of data."""
    end = next(at for at in range(index, len(lines)) if lines[at].is_data)
    start = max(
        headers[bisect_left(headers, index) : bisect_left(headers, end)], key=lambda at: (len(lines[at].phrases), at)
    )
    while start and _continues_header(lines[start - 1], lines[start]):
        start -= 1
    return start


def _continues_header(line: _Line, header: _Line) -> bool:
    is_close = line.distance(header) < 1.45 * header.size and line.band == header.band and line.font == header.font
    is_narrow = all(sum(phrase.overlap(name) > 0 for name in header.phrases) <= 1 for phrase in line.phrases)
    return is_close and not line.numbers and (is_narrow or len(line.phrases) > 1) and ":" not in line.phrases[0].text


# -- tables ------------------------------------------------------------------------------------------------------------


def _table_rows(lines: Sequence[_Line], *, has_header: bool) -> Iterator[tuple[int, list[str]]]:
    """Yield the rows of a header and of everything up to the next one."""
    size = 1 if has_header else 0
    while has_header and size < len(lines) and _continues_header(lines[size], lines[size - 1]):
        size += 1
    header = lines[:size]
    body = lines[size:]
    data = [line for line in body if line.is_data]
    if not data:
        yield from ((line.page, [phrase.text for phrase in line.phrases]) for line in lines)
        return
    names = _merge_overlapping([phrase for line in header for phrase in line.phrases])
    columns = _find_columns(data, names)
    if header:
        in_order = [name.text for name in names]
        yield header[0].page, in_order if len(names) == len(columns) else _place(names, columns)
    for line in _join_wrapped(body, columns):
        parts = sorted([line, *line.more], key=lambda part: part.middle)
        phrases = [phrase for part in parts for phrase in part.phrases]
        yield line.page, _place(phrases, columns) if line.is_data else ["  ".join(phrase.text for phrase in phrases)]


def _merge_overlapping(phrases: Sequence[Word]) -> list[Word]:
    """Return one word for each band that phrases cover, from left to right, with their texts in the given order."""
    bands: list[tuple[float, float, list[int]]] = []
    for index, phrase in sorted(enumerate(phrases), key=lambda pair: pair[1].left):
        if bands and phrase.left < bands[-1][1]:
            bands[-1][2].append(index)
            bands[-1] = (bands[-1][0], max(bands[-1][1], phrase.right), bands[-1][2])
        else:
            bands.append((phrase.left, phrase.right, [index]))
    return [Word(" ".join(phrases[at].text for at in sorted(indexes)), left, right) for left, right, indexes in bands]


def _find_columns(data: Sequence[_Line], names: Sequence[Word]) -> list[Word]:
    """Return the bands of the columns: those of the fullest rows, and those that only other rows or the header use."""
    counts = Counter(line.numbers for line in data)
    fullest = max(counts, key=lambda numbers: (numbers * numbers * counts[numbers], numbers))
    columns = _merge_overlapping([phrase for line in data if line.numbers == fullest for phrase in line.phrases])
    # Justified text may leave gaps that look like columns; the header has no name for them.
    for index in reversed(range(1, len(columns)) if names and len(columns) > len(names) else ()):
        before, column = columns[index - 1 : index + 1]
        if not re.search("[0-9]", before.text + column.text) and all(column.overlap(name) < 0 for name in names):
            columns[index - 1 : index + 1] = [before._replace(right=column.right)]
    others = [phrase for line in data if line.numbers > fullest for phrase in line.phrases if phrase.is_number]
    for extra in (others, names):
        if len(columns) < len(names) or not names:
            columns += _merge_overlapping([new for new in extra if all(new.overlap(old) < 0 for old in columns)])
    return sorted(columns, key=lambda column: column.left)


def _place(phrases: Sequence[Word], columns: Sequence[Word]) -> list[str]:
    """Return the text of each column. A label that spans several columns belongs to the first."""
    cells: list[list[str]] = [[] for _ in columns]
    for phrase in phrases:
        overlaps = [phrase.overlap(column) for column in columns]
        spanned = [index for index, overlap in enumerate(overlaps) if overlap > 0]
        index = spanned[0] if spanned and not phrase.is_number else overlaps.index(max(overlaps))
        if phrase is phrases[0] and index and not phrase.is_number and len(phrases) <= 3 and len(columns) > 2:
            # The label of a total stands anywhere to the left of its amount.
            index = 0 if any(other.is_number for other in phrases) else index
        cells[index].append(phrase.text)
    return [re.sub(r"(?<=[a-z])- (?=[a-z])", "", " ".join(texts)) for texts in cells]


def _join_wrapped(body: Sequence[_Line], columns: Sequence[Word]) -> list[_Line]:
    """Attach each line that continues the text of a row to this row, and return the remaining lines."""
    steps = [a.distance(b) for a, b in pairwise(body) if a.is_data and b.is_data and a.page == b.page]
    # The lines of one cell are closer together than rows, if these are padded.
    padded = 0.87 * median(steps) if steps else 0
    in_band = Counter((line.page, line.band) for line in body if line.is_data)
    is_ruled = len(in_band) > sum(in_band.values()) * 2 / 3 and len(in_band) > 2
    rows = list[_Line]()
    loose = list[_Line]()
    for line in [*body, None]:
        if line is not None and not line.is_data:
            loose.append(line)
            continue
        # The text between two rows continues the one above, begins the one below, or stands alone.
        above = rows[-1] if rows else None
        while above and loose and (gap := _gap(above, loose[0], columns)) < inf:
            following = loose[1] if len(loose) > 1 else line
            is_nearer = following is None or gap <= loose[0].distance(following) + 1 or following.band != above.band
            if not (is_ruled or (is_nearer and gap < padded) or _is_wrapped(above, loose[0], columns)):
                break
            above.more.append(loose.pop(0))
        while line and loose and _gap(line, loose[-1], columns) < (inf if is_ruled else padded):
            line.more.append(loose.pop())
        rows += [*loose, line] if line else loose
        loose = []
    return rows


def _gap(row: _Line, line: _Line, columns: Sequence[Word]) -> float:
    """Return the distance of a line from a row; infinite if it is too far away, too wide or too large for it."""
    if any(sum(phrase.overlap(column) > 0 for column in columns) > 1 for phrase in line.phrases):
        return inf
    gap = min(map(line.distance, [row, *row.more]))
    return gap if line.band == row.band and gap <= LEADING_MAX * row.size and line.size <= 1.1 * row.size else inf


def _is_wrapped(row: _Line, line: _Line, columns: Sequence[Word]) -> bool:
    """Return whether a line that is as far from a row as the next row would be continues it, and is no heading."""
    text = line.phrases[0]
    last = max([row, *row.more], key=lambda part: part.middle)
    before = [phrase for phrase in last.phrases if not phrase.is_number and phrase.left < text.right]
    if not before or line.font != row.font or text.left < before[0].left - 1:
        return False
    if parse_destination_name(text.text).countries:
        return before[-1].text.endswith(("-", "\u2013", " to", ":", ","))
    # The first word would have stayed in the line above if it had fitted there.
    width = (text.right - text.left) * (len(text.text.split()[0]) + 1) / len(text.text)
    limit = max(column.right for column in columns if column.left <= before[-1].right)
    return before[-1].right + width > limit
