"""Describes decisions and written rules in words, for those who sign them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from ledger.rules.written_rule_compiler import FIELDS, RuleNode
from ledger.util.time_units import DAY_MS, HOUR_MS

VERDICT_WORDS: Final = {"refuse": "refused", "flag": "marked"}
"""The word for what happens to calls that match a written rule, by the rule's verdict."""


def rule_sentence(rule: dict[str, Any]) -> str:
    """Return a written rule as a sentence."""
    return f"rule {rule['name']}: a call is {VERDICT_WORDS[rule['verdict']]} if {rule['text']}"


def describe_changes(decision: dict[str, Any], in_force: dict[str, Any]) -> list[str]:
    """Return the changes that a decision makes, as lines of text; ``in_force``: the answer of ``/v1/decisions``."""
    return [*_changes(decision, in_force)] or ["no change from the rules in force"]


def _changes(decision: dict[str, Any], in_force: dict[str, Any]) -> Iterator[str]:
    version, parameters, rules = decision["version"], decision["parameters"], decision["rules"]
    if version != in_force["protocol"]["version"]:
        yield f"protocol version {version} instead of {in_force['protocol']['version']}"
    if parameters is not None:
        for name, before, after in _differences(in_force["parameters"], parameters):
            yield f"{name} {after} instead of {before}"
    if rules is not None:
        for name, before, after in _differences(_by_name("module", in_force["rules"]), _by_name("module", rules)):
            yield f"module {name}: {_module_text(after)} instead of {_module_text(before)}"
        for name, before, after in _differences(_by_name("table_id", in_force["rules"]), _by_name("table_id", rules)):
            yield f"table {name}: {'removed' if after is None else 'added' if before is None else 'changed'}"
    if decision["written"] is not None:
        written = ({rule["name"]: rule for rule in rules} for rules in (in_force["written"], decision["written"]))
        for name, _, after in _differences(*written):
            yield f"rule {name}: removed" if after is None else rule_sentence(after)


def _by_name(key: str, rules: dict[str, Any]) -> dict[str, Any]:
    """Return the parts of a rule set by name: its modules if ``key`` is ``module``, its tables if it is ``table_id``.

    rules: the rule set in JSON, as nodes return it.
    """
    return {one[key]: one for one in rules["modules" if key == "module" else "tables"]}


def _module_text(pin: dict[str, Any] | None) -> str:
    if pin is None:
        return "none"
    settings = ", ".join(f"{one['name']} {one['value']}" for one in pin["parameters"])
    return f"version {pin['version']}{f' with {settings}' if settings else ''}"


def _differences(before: Mapping[str, Any], after: Mapping[str, Any]) -> Iterator[tuple[str, Any, Any]]:
    """Yield each name whose value differs, with the value before and after; None for a missing one."""
    for name in dict.fromkeys([*before, *after]):
        if before.get(name) != after.get(name):
            yield name, before.get(name), after.get(name)


_SIGNS: Final = {
    "and": "and",
    "or": "or",
    "==": "is",
    "!=": "is not",
    "<": "is below",
    "<=": "is at most",
    ">": "is above",
    ">=": "is at least",
    "+": "plus",
    "-": "less",
    "*": "times",
    "//": "divided by",
    "%": "modulo",
}
_UNITS: Final = ((DAY_MS, "d"), (HOUR_MS, "h"), (60_000, "min"), (1_000, "s"))
_PRECEDENCE: Final = {"or": 1, "and": 2, "not": 3, "*": 6, "//": 6, "%": 6, "+": 5, "-": 5}
"""The precedence of each operator: the highest is evaluated first. Comparisons are not listed; theirs is 4."""


def rule_text(node: RuleNode) -> str:
    """Return the condition of a rule in words, with long times in a readable unit."""
    if node.sign == "field":
        return str(node.value)
    if node.sign in {"number", "text"}:
        return f"{node.value:,}" if isinstance(node.value, int) else f'"{node.value}"'
    if len(node.parts) == 1:
        return f"{'not' if node.sign == 'not' else 'minus'} {_operand_text(node, node.parts[0])}"
    left, right = node.parts
    named = FIELDS[str(left.value)].names if left.sign == "field" else None
    if named is not None and isinstance(right.value, int):
        return f"{left.value} {_SIGNS[node.sign]} {next(name for name, n in named.items() if n == right.value)}"
    words = f"{_operand_text(node, left)} {_SIGNS[node.sign]} {_operand_text(node, right)}"
    is_time = node.is_condition and right.sign == "number" and _is_duration(left)
    return f"{words}{_duration(int(right.value))}" if is_time else words


def _operand_text(whole: RuleNode, part: RuleNode) -> str:
    is_loose = _PRECEDENCE.get(part.sign, 4 if part.parts else 9) <= _PRECEDENCE.get(whole.sign, 4)
    return f"({rule_text(part)})" if is_loose and part.parts else rule_text(part)


def _is_duration(node: RuleNode) -> bool:
    """Return whether an expression is a difference of two times."""
    return node.sign == "-" and all(str(part.value).endswith("_ms") for part in node.parts)


def _duration(value_ms: int) -> str:
    for size, unit in _UNITS:
        if value_ms and value_ms % size == 0:
            return f" ({value_ms // size} {unit})"
    return ""
