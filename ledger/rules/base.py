"""Defines a rule module, and the violation that it returns for a record which contradicts itself.

A rule module has a name, a version, the fields and tables that it reads, and parameters with defaults. For each chain
it is compiled to a function, which checks many records in one call and allocates nothing while they are valid. The
behaviour of a released version is fixed by its conformance vectors; another result needs a new version.

Source: docs/spec/rules.md.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from ledger.cdr import CallRecord
from ledger.errors import RuleViolation


class Violation(NamedTuple):
    """Why a record is refused: facts for programs, and a sentence for a billing analyst."""

    rule: str
    """Module and rule, as ``docs/spec/rules.md`` lists it: ``call-shape/answer-before-setup``."""
    field: str
    """Path of the wrong field. If fields contradict each other, it is the one that is computed from the others."""
    value: int | str | None
    """The value in the record."""
    bound: int | str
    """The correct value, or its limit."""
    message: str
    """One sentence, no trailing full stop."""

    def to_error(self, *, where: str = "") -> RuleViolation:
        """Return the violation as an error to raise; ``where`` names the record in it."""
        path = f"{where}.{self.field}" if where else self.field
        actual = "null" if self.value is None else self.value
        return RuleViolation(self.message, rule=self.rule, where=path, expected=self.bound, actual=actual)


Check = Callable[[Iterable[CallRecord]], Violation | None]
"""A compiled rule module: checks records, and returns the first violation of the first invalid one, or None. Records
without the fields that the module is about are valid.
"""


@dataclass(frozen=True, slots=True)
class RuleContext:
    """The properties of a chain, besides rule parameters, that affect the result of its rules."""

    carbon_tables: frozenset[str]
    """Ids of the carbon intensity tables that the chain uses."""


@dataclass(frozen=True, slots=True)
class RuleModule:
    """One released version of a group of rules, such as the limits of voice quality."""

    name: str
    version: int
    reads: tuple[str, ...]
    """Paths of the fields its verdict depends on."""
    tables: tuple[str, ...]
    """Ids of the tables its verdict depends on; a chain that uses the module pins them."""
    defaults: Mapping[str, int]
    """Default values of the parameters, by name."""
    rules: Mapping[str, str]
    """A description of each rule, by the name of the rule without the module's name."""
    compile_check: Callable[[Mapping[str, int], RuleContext], Check]
    """Returns the function that checks records, for given parameters and properties of the chain."""
    since: int
    """The first protocol version whose new chains pin the module. Every release that speaks it must have the module."""
