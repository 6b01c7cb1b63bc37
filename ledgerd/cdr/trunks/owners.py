"""Finds whom a trunk that was seen in a call is assigned to."""

from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cdr.trunks.declarations import ADDRESS_FIELD
from ledgerd.cdr.trunks.matching import TrunkMatcher


def find_owner(matcher: TrunkMatcher, trunk: Trunk) -> str:
    """Return the partner, or the carrier itself, of the first rule that matches a trunk; empty if there is none."""
    if trunk.field == ADDRESS_FIELD:
        rules = matcher.rules_at(trunk.value)
        return next((rule.partner for rule in rules if rule.direction in {"", trunk.direction}), "")
    path = tuple(trunk.field.split("."))
    example = _example_of(trunk.value)
    for rule in matcher.rules:
        if any(field.path == path and field.pattern.match(example) for field in rule.fields):
            return rule.partner
    return ""


def _example_of(pattern: str) -> str:
    """Return a value that a pattern from ``trunks_of_call`` matches."""
    if pattern.endswith("-*"):
        pattern = pattern.removesuffix("*") + "00000001"
    return pattern.replace("[*]", "*").replace("[?]", "?").replace("[[]", "[")
