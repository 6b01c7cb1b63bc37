"""Takes a decision apart into its single changes, so that decisions can be compared and merged.

A decision has the complete new rules and the chain's next number, so only one of the open ones can take effect.

Source: docs/operate/members.md, "Several changes at once".
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from msgspec.structs import asdict, replace

from ledger.codec import decode
from ledger.genesis import Parameters, RuleSetPin
from ledger.readable_json import from_readable
from ledger.state.decision import Decision
from ledger.state_entries import WrittenRule


class Subject(NamedTuple):
    """One thing that a decision can change."""

    kind: str
    name: str = ""


VERSION: Final = Subject("protocol version")
BUILT_IN: Final = Subject("built-in rules")
PARAMETER: Final = "parameter"
RULE: Final = "rule"
Changes = Mapping[Subject, Any]
"""The new value of each subject that changes; None for a written rule that is removed."""


class ChainRules(NamedTuple):
    """Everything that decisions can change."""

    version: int
    parameters: Parameters
    pin: RuleSetPin
    written: list[WrittenRule]

    @classmethod
    def in_force(cls, state: dict[str, Any]) -> ChainRules:
        """Return the rules in a node's answer to ``/v1/decisions``."""
        return cls(
            version=state["protocol"]["version"],
            parameters=from_readable(state["parameters"], Parameters),
            pin=from_readable(state["rules"], RuleSetPin),
            written=[from_readable(rule, WrittenRule) for rule in state["written"]],
        )

    def changes_of(self, decision: Decision) -> Changes:
        """Return what a decision changes in these rules."""
        after = ChainRules(
            version=decision.version,
            parameters=decision.parameters or self.parameters,
            pin=decision.rules or self.pin,
            written=self.written if decision.written is None else decision.written,
        ).by_subject()
        before = self.by_subject()
        return {subject: after.get(subject) for subject in before | after if before.get(subject) != after.get(subject)}

    def changed(self, changes: Changes) -> ChainRules:
        """Return these rules after some changes."""
        values = {**self.by_subject(), **changes}
        parameters = {subject.name: value for subject, value in values.items() if subject.kind == PARAMETER}
        return ChainRules(
            version=max(self.version, values[VERSION]),
            parameters=replace(self.parameters, **parameters),
            pin=values[BUILT_IN],
            written=[values[subject] for subject in sorted(values) if subject.kind == RULE and values[subject]],
        )

    def by_subject(self) -> dict[Subject, Any]:
        """Return the value of each subject."""
        return {
            VERSION: self.version,
            BUILT_IN: self.pin,
            **{Subject(PARAMETER, name): value for name, value in asdict(self.parameters).items()},
            **{Subject(RULE, rule.name): rule for rule in self.written},
        }


def contains_changes(rules: ChainRules, whole: Decision, part: Decision) -> bool:
    """Return whether one decision makes all the changes of another; ``rules``: those in force."""
    after = rules.changed(rules.changes_of(whole))
    return after.changed(rules.changes_of(part)) == after


def decision_of(entry: dict[str, Any]) -> Decision:
    """Return the decision of an entry in a node's answer to ``/v1/decisions``. Raises EncodingError."""
    return decode(bytes.fromhex(entry["encoded"]), Decision)
