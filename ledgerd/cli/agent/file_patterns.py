"""Chooses the patterns with which an agent watches the files that ``connect`` has previewed."""

import glob
import re
from collections.abc import Collection, Iterator, Sequence
from fnmatch import fnmatchcase
from pathlib import PurePath
from typing import Final

USUAL_PATTERNS: Final = {
    "cucm-cdr": "cdr_*",
    "cucm-cmr": "cmr_*",
    "freeswitch": "*.json",
    "freeswitch-xml": "*.xml",
    "pcap": "*.*cap*",
}
"""Patterns for the names of the files that platforms write."""


def choose_patterns(platform: str, names: Sequence[str], others: Collection[str]) -> list[str]:
    """Return patterns that match each of a platform's files once, and none of the other platforms' files."""

    def matching(pattern: str, among: Collection[str]) -> set[str]:
        return {name for name in among if fnmatchcase(name, pattern)}

    patterns = list[str]()
    left = set(names)
    while left:
        taken = {*others, *names} - left
        fitting = [each for each in _candidates(platform, min(left)) if not matching(each, taken)]
        patterns.append(max(fitting, key=lambda pattern: len(matching(pattern, left))))
        left -= matching(patterns[-1], left)
    return patterns


def _candidates(platform: str, name: str) -> Iterator[str]:
    """Yield patterns that match a name, the preferred one first. The last matches no other name."""
    usual = USUAL_PATTERNS.get(platform)
    if usual is not None and fnmatchcase(name, usual):
        yield usual
    suffix = glob.escape(PurePath(name).suffix)
    # Serial numbers and dates differ from file to file.
    beginning = glob.escape(re.split(r"[0-9.]", name, maxsplit=1)[0])
    yield from (f"*{suffix}", f"{beginning}*{suffix}", glob.escape(name))
