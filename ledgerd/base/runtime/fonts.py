"""Finds fonts for texts in any script, and adds them to a PDF.

PDF readers have Western European letters themselves, and a dependency has a font for most other alphabets. Chinese,
Japanese, Korean and some other scripts need an installed font.
"""

import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from io import BytesIO
from itertools import chain
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting, Text

if TYPE_CHECKING:
    from fpdf import FPDF

LATIN: Final = frozenset(chr(code) for code in (*range(0x20, 0x7F), *range(0xA0, 0x100)))
"""Letters that PDF readers can show without a font in the file."""
FONT_PACKAGES: Final = "fonts-noto-core or fonts-noto-cjk"
FONT_EXTENSIONS: Final = frozenset({".ttf", ".otf", ".ttc"})
FAMILY: Final = "text"
"""The name of a document's first font. It is bold only if it is the bundled one."""
_BUNDLED_STYLES: Final = {"": "figo", "B": "figbo"}


class Font(NamedTuple):
    """A font in a file."""

    path: Path | None
    """None for the bundled font."""
    number: int
    """Position in a file with several fonts."""


BUNDLED: Final = Font(None, 0)


def font_folders() -> list[Path]:
    """Return the system's folders for fonts."""
    home = Path(os.environ.get("HOME", "/"))
    if sys.platform == "darwin":
        return [home / "Library/Fonts", Path("/Library/Fonts"), Path("/System/Library/Fonts")]
    data = Path(os.environ.get("XDG_DATA_HOME") or home / ".local/share")
    return [data / "fonts", home / ".fonts", Path("/usr/local/share/fonts"), Path("/usr/share/fonts")]


def find_fonts(text: str, user_fonts: Iterable[Path] = (), folders: Iterable[Path] | None = None) -> list[Font]:
    """Return fonts that together have all letters of a text; none if it has only Latin letters.

    user_fonts: the user's font files, which are searched first. Raises ConfigError if a letter is in none of the fonts.
    """
    found, missing = cover_text(text, user_fonts, folders)
    if not missing:
        return found
    letters_left = "".join(sorted(missing))[:20]
    raise ConfigError(
        "no installed font supports these characters",
        where=Setting("pdf"),
        actual=letters_left,
        hint=Text(
            "Specify a font with ",
            Setting("font", "FILE"),
            f", or install {FONT_PACKAGES}",
            otherwise=f"Ask the operator to install {FONT_PACKAGES}",
        ),
    )


def cover_text(
    text: str, user_fonts: Iterable[Path] = (), folders: Iterable[Path] | None = None
) -> tuple[list[Font], set[str]]:
    """Return fonts as ``find_fonts`` does, and the letters that none of them has."""
    letters_of_text = {letter for letter in text if not letter.isspace()}
    if letters_of_text <= LATIN:
        return [], set()
    wanted = set(map(ord, letters_of_text))
    found = list[Font]()
    installed = _font_files(font_folders() if folders is None else folders)
    for font, letters in chain(_read_fonts(user_fonts), [(BUNDLED, _bundled_letters())], _read_fonts(installed)):
        if wanted & letters:
            found.append(font)
            wanted -= letters
        if not wanted:
            break
    return found, set(map(chr, wanted))


def warn_of_missing_font(text: str) -> list[str]:
    """Return a warning if documents cannot show a name or address."""
    _, missing = cover_text(text)
    letters = "".join(sorted(missing))[:20]
    advice = f"Ask your operator to install {FONT_PACKAGES}, or use Latin letters."
    return [f"Statements cannot show “{letters}”, because no installed font supports them. {advice}"] if missing else []


@contextmanager
def open_pdf(fonts: Sequence[Font]) -> Iterator[FPDF]:
    """Yield an empty A4 document. The first font is its FAMILY, and the others supply the letters that it lacks."""
    from fpdf import FPDF
    from pymupdf_fonts import myfont

    file = FPDF(format="A4")
    # By default, {nb} in any text is replaced by the number of pages.
    file.alias_nb_pages("")
    families = [f"{FAMILY}{number or ''}" for number in range(len(fonts))]
    # The library reads fonts only from files, and does so until the document is complete.
    with TemporaryDirectory(prefix="ledgerd-fonts-") as folder:
        for family, font in zip(families, fonts, strict=True):
            if font.path is not None:
                file.add_font(family, fname=font.path, collection_font_number=font.number)
                continue
            for style, name in _BUNDLED_STYLES.items():
                (path := Path(folder, f"{name}.ttf")).write_bytes(myfont(name))
                file.add_font(family, style, path)
        file.set_fallback_fonts(families[1:], exact_match=False)
        yield file


@cache
def _bundled_letters() -> set[int]:
    from fontTools.ttLib import TTFont
    from pymupdf_fonts import myfont

    return set(TTFont(BytesIO(myfont(_BUNDLED_STYLES[""])), lazy=True).getBestCmap())


def _font_files(folders: Iterable[Path]) -> Iterator[Path]:
    """Yield font files, regular ones first."""
    found = [path for folder in folders for path in folder.rglob("*") if path.suffix.lower() in FONT_EXTENSIONS]
    words = ("bold", "italic", "oblique", "light", "black", "thin", "mono", "condensed", "serif")
    yield from sorted(found, key=lambda path: (sum(word in path.name.lower() for word in words), path.name))


def _read_fonts(paths: Iterable[Path]) -> Iterator[tuple[Font, set[int]]]:
    """Yield each font with its letters; unreadable files are skipped."""
    from fontTools.ttLib import TTCollection, TTFont, TTLibError

    for path in paths:
        try:
            with path.open("rb") as file:
                is_collection = file.read(4) == b"ttcf"
                file.seek(0)
                fonts = TTCollection(file).fonts if is_collection else [TTFont(file, lazy=True)]
                tables = [set(font.getBestCmap() or ()) for font in fonts]
        except OSError, TTLibError, KeyError, AssertionError:
            continue
        for number, letters in enumerate(tables):
            yield Font(path, number), letters
