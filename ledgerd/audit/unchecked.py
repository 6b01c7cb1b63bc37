"""What a check did not examine. Every command that gives a verdict reports this in the same way.

A check lists its subjects from the configuration and the arguments. If it cannot examine a required one, it fails or
gives no verdict. Any other becomes an ``Unchecked``, which is named in the verdict's line and in ``not_checked``.

Source: docs/audit/audit.md, "What a verdict means".
"""

import re
from collections.abc import Iterable
from typing import Final

import msgspec

_EXPLANATION: Final = re.compile(r"; |, because ")


class Unchecked(msgspec.Struct, frozen=True):
    """Something that a check did not examine."""

    what: str
    """The subject. An explanation may follow it, after a semicolon or ", because"."""
    count: int | None = None
    amounts: dict[str, str] = {}
    """What these items amount to, by currency. Revenue and cost are added together."""

    @property
    def subject(self) -> str:
        """The subject with its count, but without the explanation, for the middle of a line."""
        subject = _EXPLANATION.split(self.what, maxsplit=1)[0]
        return subject[:1].lower() + subject[1:] + (f" ({self.count:,})" if self.count else "")


def name_unchecked(items: Iterable[Unchecked]) -> str:
    """Return the end of a verdict's line; empty if everything was examined."""
    subjects = "; ".join(dict.fromkeys(item.subject for item in items))
    return f"; not checked: {subjects}" if subjects else ""


def add_unchecked(verdict: str, item: Unchecked) -> str:
    """Return a verdict whose first line also names ``item``."""
    line, newline, rest = verdict.partition("\n")
    return line + (f"; {item.subject}" if "; not checked: " in line else name_unchecked([item])) + newline + rest
