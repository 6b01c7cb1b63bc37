"""Writes headings and rows of text in any script on A4 pages."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, cast

from ledgerd.base.runtime.fonts import BUNDLED, FAMILY, LATIN, cover_text, find_fonts, open_pdf

if TYPE_CHECKING:
    from fpdf import FPDF

MARGIN_MM: Final = 18
WIDTH_MM: Final = 174
LINE_HEIGHT: Final = 0.48
"""Line height in mm for each point of the font size."""
PADDING_MM: Final = 1.4
GAP_MM: Final = 3
"""The distance that text which is aligned left keeps from the next column."""
FOOT_MM: Final = 10
"""The distance of a footer from the lower edge."""
FOOTER_SIZE: Final = 7
INK = (23, 32, 43)
SOFT = (86, 97, 110)
RULE = (205, 208, 203)
GOOD = (11, 93, 76)
WARN = (160, 33, 29)

Column = tuple[float, Literal["L", "R"]]
"""Width in mm, and alignment."""
_FULL: Final[Sequence[Column]] = ((WIDTH_MM, "L"),)


@contextmanager
def open_page(names: Iterable[str], texts: Iterable[str], user_fonts: Sequence[Path], label: str) -> Iterator[Page]:
    """Yield a document without pages. Raises ConfigError if no font has the letters of the names.

    texts: all others that users have written. They must not prevent the document, and are escaped instead.
    label: the footer of each page, with its number.
    """
    required, optional = ("".join(sorted(text for text in own if not _is_latin(text))) for own in (names, texts))
    find_fonts(required, user_fonts)
    unprintable = {char for char in optional if not char.isprintable()} - LATIN - {"\n"}
    fonts, missing = cover_text(required + "".join(set(optional) - unprintable), user_fonts)
    escapes = {ord(char): char.encode("unicode_escape").decode() for char in unprintable | missing}
    with open_pdf(fonts) as file:
        yield Page(file, escapes, label, has_bundled_font=fonts[:1] == [BUNDLED])


class Page:
    """The present page of a document.

    Attributes:
        file: the document.
    """

    def __init__(self, file: FPDF, escapes: dict[int, str], label: str, *, has_bundled_font: bool) -> None:
        self.file = file
        self._escapes = escapes
        self._label = label
        self._has_bundled_font = has_bundled_font
        file.set_margins(MARGIN_MM, MARGIN_MM)
        file.c_margin = 0
        file.set_draw_color(*RULE)

    def begin(self, small_print: Sequence[str] = ()) -> None:
        """Begin a page, and write its footer."""
        file = self.file
        file.add_page()
        file.set_auto_page_break(auto=False)
        text = "\n".join([*small_print, f"{self._label}, page {file.page_no()}"]).translate(self._escapes)
        lines_mm = sum(self._write(line, _FULL[0], FOOTER_SIZE, is_dry=True) for line in text.split("\n"))
        height_mm = FOOT_MM + 2 * PADDING_MM + lines_mm
        file.set_y(-height_mm)
        file.line(MARGIN_MM, file.get_y(), MARGIN_MM + WIDTH_MM, file.get_y())
        self.row([text], size=FOOTER_SIZE, colour=SOFT)
        file.set_auto_page_break(auto=True, margin=height_mm + GAP_MM)
        file.set_y(MARGIN_MM)

    def heading(self, text: str) -> None:
        """Write a heading, on a new page if little would fit below it."""
        self.file.ln(6)
        if self.file.will_page_break(24):
            self.begin()
        self.row([text], size=11, is_bold=True)

    def row(
        self,
        cells: Sequence[str],
        columns: Sequence[Column] = _FULL,
        *,
        size: int = 9,
        is_bold: bool = False,
        colour: tuple[int, int, int] = INK,
        has_rule: bool = False,
        header: Sequence[str] = (),
    ) -> None:
        """Write cells side by side. Each line of a cell may be in another script.

        header: written before them if they need a new page.
        """
        file = self.file

        def write(text: str, column: Column, *, is_dry: bool) -> float:
            width_mm, align = column
            width_mm -= GAP_MM if align == "L" and len(columns) > 1 else 0
            return self._write(text, (width_mm, align), size, is_bold=is_bold, is_dry=is_dry)

        texts = [cell.translate(self._escapes).split("\n") for cell in cells]
        height_mm = 2 * PADDING_MM + max(
            sum(write(text, column, is_dry=True) for text in cell) for cell, column in zip(texts, columns, strict=True)
        )
        if file.will_page_break(height_mm):
            self.begin()
            if header:
                self.row(header, columns, size=8, colour=SOFT, has_rule=True)
        top_mm = file.get_y()
        left_mm = float(MARGIN_MM)
        file.set_text_color(*colour)
        for cell, column in zip(texts, columns, strict=True):
            file.set_xy(left_mm, top_mm + PADDING_MM)
            for text in cell:
                write(text, column, is_dry=False)
            left_mm += column[0]
        file.set_y(top_mm + height_mm - (0 if has_rule else PADDING_MM))
        if has_rule:
            file.line(MARGIN_MM, file.get_y(), MARGIN_MM + WIDTH_MM, file.get_y())

    def _write(self, text: str, column: Column, size: int, *, is_bold: bool = False, is_dry: bool) -> float:
        """Write or only measure a text without line breaks; return its height."""
        file = self.file
        width_mm, align = column
        line_mm = size * LINE_HEIGHT
        is_latin = _is_latin(text)
        file.set_text_shaping(use_shaping_engine=not is_latin)
        if is_latin or self._has_bundled_font:
            file.set_font(FAMILY if self._has_bundled_font else "helvetica", style="B" if is_bold else "", size=size)
        else:
            file.set_font(FAMILY, size=size)
        # Breaking a text into lines takes far longer than writing it.
        if is_latin and file.get_string_width(text) <= width_mm:
            if not is_dry:
                file.cell(width_mm, line_mm, text, align=align, new_x="LEFT", new_y="NEXT")
            return line_mm
        lines = file.multi_cell(width_mm, line_mm, text, align=align, dry_run=is_dry, output="LINES", new_x="LEFT")
        return line_mm * len(cast("list[str]", lines))


def _is_latin(text: str) -> bool:
    return set(text) - {"\n"} <= LATIN
