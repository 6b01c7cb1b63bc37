"""Checks names that a user has written, and suggests the right one for a misspelled name."""

import difflib
from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final

from ledger.errors import FieldError

TEXT_MAX: Final = 100
"""Most characters of a user's text that are compared or shown."""


def suggest_name(text: str, known: Collection[str]) -> str:
    """Return the known name that is most similar to ``text``, or a list of all if none is similar."""
    found = difflib.get_close_matches(text.lower()[:TEXT_MAX], known, n=1)
    return found[0] if found else "one of " + ", ".join(known)


def check_names(names: Iterable[str], known: Collection[str], *, repeated: Collection[str] = ()) -> None:
    """Raise FieldError if a name is unknown or given twice.

    For an unknown name, the error suggests the most similar known one.
    repeated: names that may be given several times.
    """
    for name, count in Counter(names).items():
        if name not in known:
            expected = suggest_name(name, known) if known else "no parameters"
            raise FieldError("unknown parameter", where=name[:TEXT_MAX], expected=expected)
        if count > 1 and name not in repeated:
            raise FieldError("duplicate parameter", where=name, expected="one value")
