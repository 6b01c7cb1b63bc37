"""Reduces the reason for a dead letter to its cause, which is the same for all CDRs with the same fault."""

import re
from typing import Final

_POSITION: Final = re.compile(
    r"\b(?:line|row|entry) [\d,]+: |\[\d+\]| \(byte \d+\)|^record\.\w+: (?=the call )|^HTTP \d+: "
)
_DETAILS: Final = re.compile(r" \((?:expected|found) |(?<!e\.g)\. ")
_VALUE: Final = re.compile(r"""(?<!\w)(["']).*?\1|[^\s(]*(?:\d{3}|[0-9a-f]{16}|[@/])[^\s):,]*""")
REASON_CHARACTERS_MAX: Final = 300


def cause_of(reason: str) -> str:
    """Return a reason without its position, its hint, and the values, which may be personal data."""
    problem = _DETAILS.split(reason[:REASON_CHARACTERS_MAX], maxsplit=1)[0]
    return _VALUE.sub("…", _POSITION.sub("", problem))
