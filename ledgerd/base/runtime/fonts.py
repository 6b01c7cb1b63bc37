"""Finds fonts on this machine for texts in any script.

PDF readers have Latin letters themselves. The program contains no fonts for other scripts, because they would be larger
than itself.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting, Text

LATIN: Final = frozenset(chr(code) for code in (*range(0x20, 0x7F), *range(0xA0, 0x100)))
"""Letters that PDF readers can show without a font in the file."""
FONT_PACKAGES: Final = "fonts-dejavu-core, fonts-noto-core or fonts-noto-cjk"
FONT_EXTENSIONS: Final = frozenset({".ttf", ".otf", ".ttc"})


class Font(NamedTuple):
    """A font in a file."""

    path: Path
    number: int
    """Position in a file with several fonts."""


def font_folders() -> list[Path]:
    """Return the system's folders for fonts."""
    home = Path(os.environ.get("HOME", "/"))
    if sys.platform == "darwin":
        return [home / "Library/Fonts", Path("/Library/Fonts"), Path("/System/Library/Fonts")]
    data = Path(os.environ.get("XDG_DATA_HOME") or home / ".local/share")
    return [data / "fonts", home / ".fonts", Path("/usr/local/share/fonts"), Path("/usr/share/fonts")]


def find_fonts(text: str, user_fonts: Iterable[Path] = (), folders: Iterable[Path] | None = None) -> list[Font]:
    """Return fonts that together have all letters of a text; none if it has only Latin letters.

    user_fonts: the user's font files, which are searched before those of the system. Raises ConfigError if a letter is
    in none of the fonts.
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
    wanted, found = set(map(ord, letters_of_text)), list[Font]()
    for font, letters in _read_fonts([*user_fonts, *_font_files(font_folders() if folders is None else folders)]):
        if wanted & letters:
            found.append(font)
            wanted -= letters
        if not wanted:
            break
    return found, set(map(chr, wanted))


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
        except (OSError, TTLibError, KeyError, AssertionError):
            continue
        for number, letters in enumerate(tables):
            yield Font(path, number), letters
