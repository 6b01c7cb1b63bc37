"""Writes headings and rows of text in any script on A4 pages."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, Literal, cast

from ledger.errors import ConfigError
from ledgerd.base.runtime.fonts import LATIN, find_fonts

MARGIN_MM: Final = 18
WIDTH_MM: Final = 174
LINE_HEIGHT: Final = 0.48
"""Line height in mm for each point of the font size."""
PADDING_MM: Final = 1.4
GAP_MM: Final = 3
"""The distance that text which is aligned left keeps from the next column."""
FONT_PREFIX: Final = "names"
"""Prefix for fonts that are used for text in other scripts than Latin."""
INK, SOFT, RULE, GOOD, WARN = (23, 32, 43), (86, 97, 110), (205, 208, 203), (11, 93, 76), (160, 33, 29)

Column = tuple[float, Literal["L", "R"]]
"""Width in mm, and alignment."""
_FULL: Final[Sequence[Column]] = ((WIDTH_MM, "L"),)


class Page:
    """The present page of a document.

    Attributes:
        file: the document.
    """

    def __init__(self, names: Iterable[str], texts: Iterable[str], user_fonts: Sequence[Path]) -> None:
        """Find the fonts. Raises ConfigError if none has the letters of the names.

        texts: all others that users have written. They must not prevent the document, and are escaped instead.
        """
        from fpdf import FPDF

        required, optional = ("".join(sorted(text for text in own if not _is_latin(text))) for own in (names, texts))
        self._escapes = {ord(char): _escape(char) for char in set(optional) - LATIN if not char.isprintable()}
        self._escapes.pop(ord("\n"), None)
        try:
            fonts = find_fonts(required + optional.translate(self._escapes), user_fonts)
        except ConfigError:
            fonts = find_fonts(required, user_fonts)
            self._escapes = {ord(char): _escape(char) for char in set(optional) - LATIN - {"\n", *required}}
        self.file = file = FPDF(format="A4")
        # By default, {nb} in any text is replaced by the number of pages.
        file.alias_nb_pages("")
        file.set_margins(MARGIN_MM, MARGIN_MM)
        file.c_margin = 0
        file.set_draw_color(*RULE)
        file.add_page()
        for number, font in enumerate(fonts):
            file.add_font(f"{FONT_PREFIX}{number}", fname=font.path, collection_font_number=font.number)

    def heading(self, text: str) -> None:
        """Write a heading, on a new page if little would fit below it."""
        self.file.ln(6)
        if self.file.will_page_break(24):
            self.file.add_page()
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
        file, line_mm = self.file, size * LINE_HEIGHT

        def write(text: str, column: Column, *, is_dry: bool) -> float:
            self._use_font(text, size, is_bold=is_bold)
            width_mm, align = column
            width_mm -= GAP_MM if align == "L" and len(columns) > 1 else 0
            # Breaking a text into lines takes far longer than writing it.
            if _is_latin(text) and file.get_string_width(text) <= width_mm:
                if not is_dry:
                    file.cell(width_mm, line_mm, text, align=align, new_x="LEFT", new_y="NEXT")
                return line_mm
            lines = file.multi_cell(width_mm, line_mm, text, align=align, dry_run=is_dry, output="LINES", new_x="LEFT")
            return line_mm * len(cast("list[str]", lines))

        texts = [cell.translate(self._escapes).split("\n") for cell in cells]
        height_mm = 2 * PADDING_MM + max(
            sum(write(text, column, is_dry=True) for text in cell) for cell, column in zip(texts, columns, strict=True)
        )
        if file.will_page_break(height_mm):
            file.add_page()
            if header:
                self.row(header, columns, size=8, colour=SOFT, has_rule=True)
        top_mm, left_mm = file.get_y(), float(MARGIN_MM)
        file.set_text_color(*colour)
        for cell, column in zip(texts, columns, strict=True):
            file.set_xy(left_mm, top_mm + PADDING_MM)
            for text in cell:
                write(text, column, is_dry=False)
            left_mm += column[0]
        file.set_y(top_mm + height_mm - (0 if has_rule else PADDING_MM))
        if has_rule:
            file.line(MARGIN_MM, file.get_y(), MARGIN_MM + WIDTH_MM, file.get_y())

    def _use_font(self, text: str, size: int, *, is_bold: bool) -> None:
        file = self.file
        if _is_latin(text):
            file.set_text_shaping(use_shaping_engine=False)
            file.set_font("helvetica", style="B" if is_bold else "", size=size)
        else:
            first, *others = (name for name in file.fonts if name.startswith(FONT_PREFIX))
            file.set_font(first, size=size)
            file.set_fallback_fonts(others)
            file.set_text_shaping(use_shaping_engine=True)


def _is_latin(text: str) -> bool:
    return set(text) - {"\n"} <= LATIN


def _escape(char: str) -> str:
    return char.encode("unicode_escape").decode()
