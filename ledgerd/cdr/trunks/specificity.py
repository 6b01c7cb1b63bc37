"""Decides between trunks that match the same side of a call.

Source: docs/operate/trunks.md, "Which trunk wins".
"""

from collections.abc import Iterable, Sequence
from typing import Final

from ledger.errors import ConfigError
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.cdr.trunks.declarations import TrunkRule

_ADDRESS_ONLY: Final = frozenset({"address"})
_CALLED_NUMBER_FIELDS: Final = frozenset({"field to", "field ruri", "field dialled"})


def most_specific(rules: Sequence[TrunkRule], carrier: str) -> list[TrunkRule]:
    """Return the trunk that wins, or several if they tie. carrier: the name of the carrier's own trunks."""
    unbeaten = [
        rule for rule in rules if not any(_outranks(other, rule, carrier) for other in rules if other is not rule)
    ]
    by_effect: dict[tuple[str, ...], TrunkRule] = {}
    for rule in unbeaten or rules:
        by_effect.setdefault((rule.partner, rule.product, rule.tech_prefix, rule.number_format), rule)
    return list(by_effect.values())


def find_tie(rule: TrunkRule, others: Iterable[TrunkRule]) -> TrunkRule | None:
    """Return a trunk that would tie with another on every call in a direction and at a time that they share."""
    for other in others:
        is_opposite = rule.direction and other.direction and rule.direction != other.direction
        is_alike = (rule.network, rule.port, rule.tech_prefix) == (other.network, other.port, other.tech_prefix)
        is_apart = is_opposite or rule.until_ms <= other.since_ms or other.until_ms <= rule.since_ms
        if is_alike and rule.fields == other.fields and not is_apart and len(most_specific([rule, other], "")) > 1:
            return other
    return None


def check_no_tie(rules: Iterable[TrunkRule], others: Sequence[TrunkRule]) -> None:
    """Raise ConfigError if one of some new rules would tie with a present one."""
    for rule in rules:
        if (tied := find_tie(rule, others)) is not None:
            hint = "Add a condition that tells them apart, such as a tech prefix or a port"
            if tied.since_ms or tied.until_ms < TIME_MS_MAX:
                hint = "Set dates that do not overlap with those of that trunk, or remove it"
            raise ConfigError(f"{tied.partner}'s trunk {tied.name} has the same conditions", hint=hint)


def _outranks(rule: TrunkRule, other: TrunkRule, carrier: str) -> bool:
    own = rule.conditions
    theirs = other.conditions
    if len(own) != len(theirs):
        return len(own) > len(theirs)
    if own == theirs and _is_within(rule, other) != _is_within(other, rule):
        return _is_within(rule, other)
    if not rule.ranks_as_declared and not other.ranks_as_declared and rule.partner != other.partner:
        return _rank_of_assignment(rule, carrier) > _rank_of_assignment(other, carrier)
    if rule.partner == other.partner and rule.ranks_as_declared != other.ranks_as_declared:
        return rule.ranks_as_declared
    if own != theirs:
        # Several trunks often share an address.
        return theirs == _ADDRESS_ONLY
    return rule.partner == other.partner and bool(rule.direction) and not other.direction


def _rank_of_assignment(rule: TrunkRule, carrier: str) -> tuple[bool, bool, bool]:
    """Rank assigned trunks: a partner's first, and of those a pattern for a tech prefix, then an address."""
    return rule.partner != carrier, bool(rule.conditions & _CALLED_NUMBER_FIELDS), rule.network is not None


def _is_within(rule: TrunkRule, other: TrunkRule) -> bool:
    """Return whether each condition of a trunk is at least as narrow as the other's, given that both match a call."""
    patterns = {field.path: field.text for field in rule.fields}
    has_narrow_fields = all(field.pattern.match(patterns.get(field.path, "")) for field in other.fields)
    network_bits, other_bits = (0 if each.network is None else each.network.prefixlen for each in (rule, other))
    return has_narrow_fields and network_bits >= other_bits and rule.tech_prefix.startswith(other.tech_prefix)
