"""The guesses that a reader makes where a file allows several readings, and the settings that decide them."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

OptionValue = str | tuple[str, ...] | dict[str, str]
_NO_OPTIONS: Final[Mapping[str, OptionValue]] = MappingProxyType({})


class Alternative(NamedTuple):
    """Another plausible reading, and the settings that select it."""

    reading: str
    """Completes "If ...": ``they are in minutes``."""
    options: Mapping[str, OptionValue]


class Guess(NamedTuple):
    """A choice between readings that the user did not make.

    With ``evidence``, the files settle it. Otherwise its alternatives are priced. With neither, it is a doubt that
    cannot be priced, and makes the result provisional.
    """

    subject: str
    """What was chosen, such as ``time zone``."""
    reading: str
    """A clause: ``durations in ours.csv are read as seconds``."""
    alternatives: tuple[Alternative, ...] = ()
    evidence: str = ""
    """Completes "because ..."."""
    confirm: Mapping[str, OptionValue] = _NO_OPTIONS
    """The settings that state the reading that was chosen."""


def option_name(field: str) -> str:
    """Return the option for a field of ``Choices``: ``--strip-prefix`` for ``strip_prefix``."""
    return "--" + field.replace("_", "-")


def format_options(options: Mapping[str, OptionValue]) -> str:
    """Return fields of ``Choices`` as they are typed on a command line: ``--country 1``."""
    words = []
    for field, value in options.items():
        values = [f"{key}={name}" for key, name in value.items()] if isinstance(value, dict) else value
        for text in [values] if isinstance(values, str) else values:
            words += [option_name(field), shlex.quote(text)]
    return " ".join(words)
