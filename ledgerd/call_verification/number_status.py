"""The status of a carrier's numbers: which can only call through it, and which are ported, shared or roaming.

Source: docs/operate/numbers.md, "Which numbers can only call through you".
"""

import csv
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from ledger.errors import ConfigError, EncodingError
from ledgerd.call_verification.prefixes import parse_digits

EXCLUSIVE: Final = "exclusive"
"""Every call from the number goes through this carrier, and every call to it arrives there."""
STATUSES: Final = (EXCLUSIVE, "ported", "shared", "roaming")
COLUMNS: Final = ("number", "status", "member")
_MEMBER: Final = re.compile(r"[a-z0-9-]{0,32}")


class NumberStatus(NamedTuple):
    """Whether a number can only call through this carrier, and which other members may send its calls."""

    is_exclusive: bool
    members: frozenset[str] = frozenset()
    """Members that the number is ported to, or shared with."""

    def merge(self, other: NumberStatus) -> NumberStatus:
        """Combine two entries for the same number, for example if it is shared with several members."""
        return NumberStatus(self.is_exclusive and other.is_exclusive, self.members | other.members)


StatusLookup = Callable[[str], NumberStatus | None]
"""Returns the status of a number by its digits, None if unknown."""


def parse_status(status: str, member: str, *, where: str) -> NumberStatus:
    """Parse a status as files, databases and HTTP services write it. Raises ConfigError."""
    word = status.strip().lower()
    name = member.strip().lower()
    if word not in STATUSES:
        raise ConfigError("invalid status", where=where, expected=", ".join(STATUSES), actual=status)
    if not _MEMBER.fullmatch(name) or (name and word == EXCLUSIVE):
        expected = "an empty member field" if word == EXCLUSIVE else "a member name, or empty"
        raise ConfigError("invalid member for this status", where=where, expected=expected, actual=member)
    return NumberStatus(word == EXCLUSIVE, frozenset({name} if name else ()))


def read_statuses(lines: Iterable[str], *, where: str) -> StatusLookup:
    """Return a function that finds the status of a number in a CSV file with a header row.

    Raises ConfigError, which names the line but no number.
    """
    text = iter(lines)
    heading = next(text, "").lstrip("\ufeff")
    delimiter = ";" if ";" in heading else ","
    names = [name.strip().lower() for name in next(csv.reader([heading], delimiter=delimiter), [])]
    if not {"number", "status"} <= set(names) <= set(COLUMNS) or len(set(names)) != len(names):
        raise ConfigError("invalid header row", where=where, expected=",".join(COLUMNS))
    found: dict[str, NumberStatus] = {}
    for line, row in enumerate(csv.reader(text, delimiter=delimiter), 2):
        if not any(map(str.strip, row)):
            continue
        place = f"{where}: line {line}"
        if len(row) > len(names):
            raise ConfigError("too many fields", where=place, expected=str(len(names)), actual=str(len(row)))
        fields = dict.fromkeys(COLUMNS, "") | dict(zip(names, row, strict=False))
        try:
            digits = parse_digits(fields["number"], where=place)
        except EncodingError as error:
            raise ConfigError(error.what, where=place, expected=error.expected) from None
        status = parse_status(fields["status"], fields["member"], where=place)
        before = found.get(digits)
        found[digits] = before.merge(status) if before is not None else status
    return longest_prefix_lookup(found)


def longest_prefix_lookup[T](values: Mapping[str, T]) -> Callable[[str], T | None]:
    """Return a function that looks up a number in ``values``, whose keys are prefixes of numbers.

    The function returns the value of the longest prefix with which the number begins, or None if no prefix fits.
    """
    lengths: Sequence[int] = sorted({len(prefix) for prefix in values}, reverse=True)

    def find(digits: str) -> T | None:
        return next((values[digits[:one]] for one in lengths if digits[:one] in values), None)

    return find
