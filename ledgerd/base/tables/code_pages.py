"""Finds the encodings in which a text without a byte order mark may be written.

charset-normalizer judges the bytes. A short text often fits several code pages equally well, as ``Genève`` and
``Genčve`` do, so all of them are returned, and the readers ask the user if that changes a name.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from ledgerd.base.tables.guesses import Alternative, Guess

CODE_PAGES: Final = {
    "cp1252": "Western European", "cp1250": "Central European", "cp1251": "Cyrillic", "cp932": "Japanese",
    "gb18030": "Chinese",
}  # fmt: skip
"""The documented code pages. Of several that fit equally well, the first is used."""
ENCODING: Final = "encoding"
"""The subject of the question."""
CHAOS_MARGIN: Final = 0.2
"""A reading that charset-normalizer finds messier than the best by more than this is ruled out."""
_LATIN_LETTER: Final = "[\u00c0-\u00d6\u00d8-\u00f6\u00f8-\u017f]"
_MISSPELLING: Final = re.compile(
    # Two scripts in one word.
    "[A-Za-z][\u0400-\u04ff]|[\u0400-\u04ff][A-Za-z]|[a-z][\u3400-\u9fff]|[A-Za-z][\u3400-\u9fff][a-z]|"
    "(?<![\u3040-\u9fff])[\u3400-\u9fff][a-z]{2}|[\uff61-\uff9f][a-z0-9]|[a-z][\uff61-\uff9f]|"
    # Words of nothing but accented letters, signs within a word, and characters for private use.
    f"(?<![A-Za-z]){_LATIN_LETTER}{{3}}(?![A-Za-z])|{_LATIN_LETTER}{{5}}|"
    "[A-Za-z][\u00a1-\u00ac\u00af\u00b1\u00b3\u00b5\u00b6\u00b8\u00b9\u00bc-\u00bf][a-z]|[\ue000-\uf8ff]|"
    "[\u0192\u201a\u201e\u2020\u2021\u2030\u2039\u203a][^\x00-\x7f]"
)


def find_encodings(data: bytes, allowed: Sequence[str]) -> list[str]:
    """Return those of some encodings in which a text is plausible, in their order."""
    from charset_normalizer import from_bytes

    matches = from_bytes(
        data, cp_isolation=list(allowed), threshold=1.0, preemptive_behaviour=False, enable_fallback=False
    )
    # Its measure is a share of the whole text, in which a few names among figures count for little.
    misspellings = [_count_misspellings(str(match), match.encoding) for match in matches]
    readable = [match for match, count in zip(matches, misspellings, strict=True) if count == min(misspellings)]
    least_chaos = min((match.chaos for match in readable), default=0)
    likely = [match for match in readable if match.chaos <= least_chaos + CHAOS_MARGIN]
    return [name for name in allowed if any(name in match.could_be_from_charset for match in likely)]


def _count_misspellings(text: str, encoding: str) -> int:
    count = len(_MISSPELLING.findall(text))
    if encoding == "gb18030":
        # Nearly any two bytes are a Chinese character, but ordinary text has mostly the common ones.
        characters = [character for character in text if not character.isascii()]
        count += 2 * sum(not character.encode("gb2312", "ignore") for character in characters) > len(characters)
    return count


def spelling_guesses(file: str, pages: Sequence[str], names: Iterable[str]) -> Iterator[Guess]:
    """Yield a question if a file's other possible code pages spell a name differently. pages: the used one first."""
    used, *others = pages
    examples = dict[str, tuple[str, str]]()
    for name in names:
        data = name.encode(used, "replace")
        for page in others:
            if (spelling := data.decode(page, "replace")) != name:
                examples.setdefault(page, (name, spelling))
        if len(examples) == len(others):
            break
    if examples:
        shown = ", ".join(dict.fromkeys(f'"{name[:60]}"' for name, _ in examples.values()))
        alternatives = tuple(
            Alternative(f'it is {CODE_PAGES[page]}, with "{spelling[:60]}"', {"encoding": page})
            for page, (_, spelling) in examples.items()
        )
        rivals = " or ".join(f'"{spelling[:60]}"' for _, spelling in examples.values())
        reading = f"{file} is read as {CODE_PAGES[used]} text, with the name {shown} and not {rivals}"
        yield Guess(ENCODING, reading, alternatives, confirm={"encoding": used})
