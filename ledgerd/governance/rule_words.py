"""Explains a written rule in words: its condition, and what happens to calls that lack its fields."""

from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet
from typing import Final

from ledger.rules.written_rule_compiler import FIELDS, RuleNode, field_names, parse_rule, tested_fields
from ledgerd.governance.rule_translation import (
    ANSWERED,
    ATTEMPTS,
    FAILED,
    PER_MINUTE,
    QUANTITIES,
    UNITS,
    format_value,
    per_minute_comparison,
)

VERDICT_WORDS: Final = {"refuse": "refused", "flag": "flagged"}
"""The word for what happens to calls that match a written rule, by the rule's verdict."""
_ZEROED: Final = {"loss_ppm": "A loss", "jitter_us": "Jitter", "rtt_us": "A delay"}
"""The figures of a quality reading for which a record cannot say "unknown", each as the subject of a sentence."""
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
_PRECEDENCE: Final = {"or": 1, "and": 2, "not": 3, "*": 6, "//": 6, "%": 6, "+": 5, "-": 5}
"""The precedence of each operator: the highest is evaluated first. Comparisons are not listed; theirs is 4."""
_CONDITION_WORDS: Final = {
    parse_rule(ANSWERED): ("it was answered", "it was not answered"),
    parse_rule(ATTEMPTS): ("it was attempted", "it was not attempted"),
    parse_rule(FAILED): ("it failed in the network, as NER counts", "it was answered or ended by a user"),
}
"""The words for each named condition, and for its opposite."""
_BY_EXPRESSION: Final = {parse_rule(f"{each.expression} > 0").parts[0]: each for each in QUANTITIES.values()}
_BY_PRESENCE: Final = {parse_rule(each.presence): each for each in QUANTITIES.values()}
_NAMES: Final = {"energy.device_mj": "energy"} | {each.expression: name for name, each in QUANTITIES.items()}
_PART_TITLES: Final = {"quality": "quality figures", "energy": "energy figures"}


def rule_in_words(text: str, verdict: str) -> str:
    """Return a valid rule as a sentence without a full stop; ``verdict``: ``refuse`` or ``flag``."""
    return f"A call is {VERDICT_WORDS[verdict]} if {rule_text(parse_rule(text))}"


def rule_text(node: RuleNode) -> str:
    """Return the condition of a rule in words, with ordinary names and units where there are any."""
    if phrase := _phrase(node):
        return phrase
    if node.sign == "field":
        return str(node.value)
    if node.sign in {"number", "text"}:
        return f"{node.value:,}" if isinstance(node.value, int) else f'"{node.value}"'
    if len(node.parts) == 1:
        return f"{'not' if node.sign == 'not' else 'minus'} {_operand_text(node, node.parts[0])}"
    left, right = node.parts
    if node.is_condition and right.sign == "number" and (quantity := _BY_EXPRESSION.get(left)):
        return f"its {quantity.title} {_SIGNS[node.sign]} {format_value(int(right.value), quantity.units)}"
    named = FIELDS[str(left.value)].names if left.sign == "field" else None
    if named is not None and isinstance(right.value, int):
        return f"{left.value} {_SIGNS[node.sign]} {next(name for name, n in named.items() if n == right.value)}"
    words = f"{_operand_text(node, left)} {_SIGNS[node.sign]} {_operand_text(node, right)}"
    is_time = node.is_condition and right.sign == "number" and _is_duration(left)
    if is_time and right.value and int(right.value) % 1_000 == 0:
        return f"{words} ({format_value(int(right.value), UNITS['_ms'])})"
    return words


def _phrase(node: RuleNode) -> str:
    """Return the words for a named condition, for having a field, or for the opposite; empty for other conditions."""
    if words := _per_minute_phrase(node):
        return words
    is_negated = node.sign == "not"
    condition = node.parts[0] if is_negated else node
    if condition in _CONDITION_WORDS:
        return _CONDITION_WORDS[condition][is_negated]
    if quantity := _BY_PRESENCE.get(condition):
        return f"its {quantity.title} is {'missing' if is_negated else 'reported'}"
    if condition.sign == "has":
        return f"{condition.parts[0].value} is {'missing' if is_negated else 'reported'}"
    return ""


def _per_minute_phrase(node: RuleNode) -> str:
    """Return the words for a comparison with a limit for each minute; empty for other conditions."""
    comparison = node.parts[-1] if node.sign == "and" else node
    if comparison.sign not in {"<", "<=", ">", ">="}:
        return ""
    quantity = _BY_EXPRESSION.get(comparison.parts[0])
    limit = comparison.parts[1]
    while limit.parts:
        limit = limit.parts[0]
    if quantity is None or quantity not in PER_MINUTE.values() or limit.sign != "number":
        return ""
    if node != parse_rule(per_minute_comparison(quantity, comparison.sign, int(limit.value))):
        return ""
    return f"its {quantity.title} {_SIGNS[comparison.sign]} {format_value(int(limit.value), quantity.units)} per minute"


def _operand_text(whole: RuleNode, part: RuleNode) -> str:
    if not part.parts or _phrase(part) or (part.sign == whole.sign and whole.sign in {"and", "or"}):
        return rule_text(part)
    # Readers do not know that "and" binds more tightly than "or".
    is_loose = part.sign == "and" or _PRECEDENCE.get(part.sign, 4) <= _PRECEDENCE.get(whole.sign, 4)
    is_unclear = whole.sign == "not"
    return f"({rule_text(part)})" if is_loose or is_unclear else rule_text(part)


def _is_duration(node: RuleNode) -> bool:
    """Return whether an expression is a difference of two times."""
    return node.sign == "-" and all(str(part.value).endswith("_ms") for part in node.parts)


def rule_consequences(text: str, verdict: str) -> list[str]:
    """Return sentences on the effects of a valid rule that are easy to overlook."""
    root = parse_rule(text)
    fields = field_names(root)
    sentences = [*missing_part_sentences(root, VERDICT_WORDS[verdict])]
    sentences += zeroed_figure_sentences(fields)
    if tested := [path for path in fields if path in tested_fields(root) and path.rpartition(".")[2] in _ZEROED]:
        sentences.append(f"So has({_NAMES.get(tested[0], tested[0])}) does not show that it was measured.")
    if any(path.startswith("energy.") for path in fields):
        sentences.append("The second record of a transit call has no energy figures, because the first has them all.")
    if verdict == "refuse":
        sentences.append("A refused call is not recorded, so it cannot be billed: it becomes a dead letter.")
    return sentences


def zeroed_figure_sentences(fields: Iterable[str]) -> list[str]:
    """Return a sentence for each of some fields that is 0 if it was not measured."""
    figures = {path.rpartition(".")[2] for path in fields if path.startswith("quality.")}
    return [f"{name} that was not measured is recorded as 0." for key, name in _ZEROED.items() if key in figures]


def missing_part_sentences(root: RuleNode, effect: str) -> Iterator[str]:
    """Yield what happens to a call without each optional part of a record that the rule uses."""
    fields = field_names(root)
    tested = tested_fields(root)
    for part in dict.fromkeys(part for path in fields for part in FIELDS[path].optional_parts):
        subject = f"A call without {_PART_TITLES.get(part, part)}"
        missing = [path for path in fields if part in FIELDS[path].optional_parts]
        if untested := [path for path in missing if path not in tested]:
            name = _NAMES.get(untested[0], untested[0])
            yield f"{subject} is never {effect}, because the rule uses {name} without has({name})."
            continue
        rest = _without_fields(root, set(missing))
        if isinstance(rest, bool):
            required = [path for path in fields if path not in tested]
            condition = " if it has the rule's other fields" if rest and required else ""
            yield f"{subject} is {'always' if rest else 'never'} {effect}{condition}."
        else:
            yield f"{subject} is {effect} if {rule_text(rest)}."


def _without_fields(node: RuleNode, missing: AbstractSet[str]) -> RuleNode | bool:
    """Return what remains of a condition for a record that lacks some fields, or its value if nothing does."""
    if node.sign not in {"and", "or", "not"}:
        return node if missing.isdisjoint(field_names(node)) else False
    parts = [_without_fields(part, missing) for part in node.parts]
    remaining = tuple(part for part in parts if isinstance(part, RuleNode))
    if len(remaining) == len(parts):
        return RuleNode(node.sign, remaining)
    if node.sign == "not":
        return not parts[0]
    deciding_value = node.sign == "or"
    if deciding_value in parts:
        return deciding_value
    return remaining[0] if remaining else not deciding_value
