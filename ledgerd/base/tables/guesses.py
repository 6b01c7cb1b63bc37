"""The guesses that a reader makes where a file allows several readings, and the settings that decide them."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from ledger.texts import Setting, Text

OptionValue = str | tuple[str, ...] | dict[str, str]
_NO_OPTIONS: Final[Mapping[str, OptionValue]] = {}
"""Not a read-only proxy, which cannot be pickled: workers send guesses to their parent."""


class Alternative(NamedTuple):
    """Another plausible reading, and the settings that select it."""

    reading: str
    """Completes "If ...": ``they are in minutes``."""
    options: Mapping[str, OptionValue]
    contradicts_file: bool = False
    """The file states something else, so only the user can choose this."""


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
    advice: Text | None = None
    """How to resolve a doubt that has no alternatives."""
    is_default: bool = False
    """The reading is likely enough that a stored deck's calls can be closed without an answer."""
    prefixes: tuple[str, ...] = ()
    """It concerns only the calls to these prefixes; empty if it may concern any."""

    def statement(self) -> Text:
        """Return the reading with its advice."""
        return Text(self.reading) if self.advice is None else with_advice(self.reading, self.advice)


def with_advice(statement: str, advice: Text) -> Text:
    """Return a statement, followed by advice for the readers who have the settings that it names."""
    return Text(statement, Text(": ", *advice.parts, otherwise=advice.otherwise and f": {advice.otherwise}"))


def settings_text(options: Mapping[str, OptionValue]) -> Text:
    """Return settings with their values, as part of a message: ``--country 1`` in a terminal."""
    settings = list[Setting]()
    for name, value in options.items():
        if isinstance(value, dict):
            settings += [Setting(name, column, key=field) for field, column in value.items()]
        else:
            settings += [Setting(name, item) for item in ([value] if isinstance(value, str) else value)]
    return Text.join(" ", settings)
