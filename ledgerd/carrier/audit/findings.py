"""Collects what an audit finds: problems, counts, and whatever it could not check."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import Final, Literal

import msgspec

Check = Literal[
    "chains",
    "rows",
    "legs",
    "prices",
    "sums",
    "statements",
    "billing",
    "accounts",
    "books",
    "checkpoints",
    "export",
    "evidence",
    "age",
]
LISTED_MAX: Final = 20
"""How many problems of each check are listed. All are counted."""
_CHECKS_OF_DATABASE: Final[frozenset[Check]] = frozenset({"legs", "prices", "sums", "billing"})


class Problem(msgspec.Struct, frozen=True):
    """A stored value that does not follow from the others."""

    check: Check
    where: str
    what: str
    expected: str = ""
    actual: str = ""

    def __str__(self) -> str:
        values = [f"{name} {value}" for name, value in (("expected", self.expected), ("found", self.actual)) if value]
        return f"{self.where}: {self.what}" + (f" ({', '.join(values)})" if values else "")


class Findings:
    """The results of all checks.

    Attributes:
        problems: the first ones of each check.
        problem_counts: of all problems, by check.
        undecided: why there is no verdict.
        counts: calls and rows that need no action, by description.
        unchecked: what could not be checked, with the number of items; 0 if they are not counted.
        unchecked_amounts: what these items amount to, by currency.
        outdated: the partners whose latest changes the settlement database has not applied yet.
    """

    def __init__(self) -> None:
        self.problems = list[Problem]()
        self.problem_counts = Counter[Check]()
        self.undecided = list[str]()
        self.outdated = set[str]()
        self.counts = Counter[str]()
        self.unchecked = Counter[str]()
        self.unchecked_amounts = defaultdict[str, Counter[str]](Counter)

    def fail(
        self, check: Check, where: str, what: str, *, expected: object = "", actual: object = "", partner: str = ""
    ) -> None:
        """Add a problem. partner: whose calls it is about."""
        if partner in self.outdated and check in _CHECKS_OF_DATABASE:
            self.withhold_verdict(
                f"the settlement database has not applied the latest changes of the account with {partner}, and "
                "differs from it. Run the service until it has, and audit again"
            )
            return
        self.problem_counts[check] += 1
        if self.problem_counts[check] <= LISTED_MAX:
            self.problems.append(Problem(check, where, what, str(expected), str(actual)))

    def wants_details(self, check: Check) -> bool:
        """Return whether another problem of a check would be listed."""
        return self.problem_counts[check] < LISTED_MAX

    def withhold_verdict(self, reason: str) -> None:
        """Note that something essential cannot be checked, so that the audit does not pass."""
        if reason not in self.undecided:
            self.undecided.append(reason)

    def count(self, what: str, number: int) -> None:
        """Add to a count, unless there is nothing to add."""
        if number:
            self.counts[what] += number

    def skip(self, what: str, number: int | None = None, amounts: Mapping[str, int] | None = None) -> None:
        """Note something that was not checked. number: of such items, if they are counted. amounts: by currency."""
        if number != 0:
            self.unchecked[what] += number or 0
            self.unchecked_amounts[what].update(amounts)
