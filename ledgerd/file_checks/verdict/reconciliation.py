"""Accounts for every row of a file: each is counted under exactly one heading."""

from dataclasses import dataclass
from typing import Any, Final, NamedTuple

RATED: Final = "rated"
NOT_ANSWERED: Final = "not answered"
INBOUND: Final = "inbound"
INTERNAL: Final = "internal"
OTHER_TRUNK: Final = "other trunk"
OUTSIDE_PERIOD: Final = "outside the period"
REPEATED: Final = "repeated"
JOINED: Final = "joined"
"""A partial record whose duration is in another row of its call."""
UNREADABLE: Final = "unreadable"
WITHOUT_RATE: Final = "without a rate"
CALL_KINDS: Final = (
    RATED, NOT_ANSWERED, INBOUND, INTERNAL, OTHER_TRUNK, OUTSIDE_PERIOD, REPEATED, JOINED, UNREADABLE, WITHOUT_RATE,
)  # fmt: skip
"""The headings for the rows of a call file, in the order of a report."""


class Part(NamedTuple):
    """The rows under one heading."""

    kind: str
    rows: int
    seconds: int
    """Their duration; each call is rounded up to whole seconds."""


@dataclass(frozen=True, slots=True)
class Reconciliation:
    """What became of the rows of a file.

    Attributes:
        file: its name.
        rows: the number of rows read, counted independently of the parts.
    """

    file: str
    rows: int
    parts: tuple[Part, ...]

    def __post_init__(self) -> None:
        if sum(part.rows for part in self.parts) != self.rows:
            raise AssertionError(f"{self.file}: {self.rows} rows were read, but {self.parts} are accounted for")

    @property
    def seconds(self) -> int:
        """Return the duration of all rows."""
        return sum(part.seconds for part in self.parts)

    def part(self, kind: str) -> Part:
        """Return the rows under a heading."""
        return next((part for part in self.parts if part.kind == kind), Part(kind, 0, 0))

    def to_json(self) -> dict[str, Any]:
        """Return the reconciliation for ``--json``."""
        parts = {part.kind.replace(" ", "_"): {"rows": part.rows, "seconds": part.seconds} for part in self.parts}
        return {"file": self.file, "rows": self.rows, "seconds": self.seconds, **parts}
