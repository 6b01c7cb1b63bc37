"""Describes proposals and decisions in words, for those who sign them."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from ledger.crypto import key_id_of
from ledger.genesis import Role
from ledger.readable_json import from_readable
from ledger.state_entries import WrittenRule
from ledgerd.base.runtime.count_format import format_count
from ledgerd.governance.rule_words import VERDICT_WORDS, rule_consequences, rule_in_words
from ledgerd.governance.service_level import Level, explain_level, format_limit, level_of

ROLE_WORDS: Final = {Role.NODE: "node", Role.SUBMIT: "submit", Role.GOVERN: "governance"}


def level_in_json(rule: dict[str, Any]) -> Level | None:
    """Return the level that a rule in a node's answer stores; None for any other rule."""
    return level_of(from_readable(rule, WrittenRule))


def describe_rule_consequences(decision: dict[str, Any], in_force: dict[str, Any]) -> list[str]:
    """Return the rules and levels that a decision adds or changes, in words."""
    sentences = []
    for rule in decision["written"] or ():
        if rule in in_force["written"]:
            continue
        if level := level_in_json(rule):
            limit, *details = explain_level(level)
            sentences += [f"{level.name}: {limit}", *details]
        else:
            sentences.append(f"{rule_in_words(rule['text'], rule['verdict'])}.")
            sentences += rule_consequences(rule["text"], rule["verdict"])
    return sentences


def rule_sentence(rule: dict[str, Any]) -> str:
    """Return a written rule, or the level that it stores, as a sentence."""
    if level := level_in_json(rule):
        return f"level {level.name}: at most {format_limit(level.max_ppm)} of covered calls may be bad"
    return f"rule {rule['name']}: a call is {VERDICT_WORDS[rule['verdict']]} if {rule['text']}"


def describe_proposal(proposal: dict[str, Any]) -> str:
    """Return a sentence on the effect of a proposal."""
    action = proposal["action"]
    member = proposal["member_id"]
    if action == "admit":
        return f"admit {member} with weight {proposal['weight']} and {format_count(len(proposal['keys']), 'key')}"
    if action == "reweigh":
        return f"set the weight of {member} to {proposal['weight']}"
    if action == "allowance":
        return f"allow {member or 'every member'} to add {proposal['weight']:,} MB a day"
    if action == "seats":
        return f"set the number of seats to {proposal['seats']}"
    return f"{action} {member}"


def describe_keys(proposal: dict[str, Any]) -> list[str]:
    """Return a line for each key that a proposal admits, with what its .pub file has and the key's ID."""
    lines = []
    for key in proposal["keys"]:
        roles = " and ".join(name for role, name in ROLE_WORDS.items() if key["roles"] & role)
        key_id = key_id_of(bytes.fromhex(key["public_key"])).hex()
        lines.append(f"{roles} key {key['public_key']} (ID {key_id})")
    return lines


def describe_changes(decision: dict[str, Any], in_force: dict[str, Any]) -> list[str]:
    """Return the changes that a decision makes, as lines of text; ``in_force``: the answer of ``/v1/decisions``."""
    return [*_changes(decision, in_force)] or ["no change from the rules in force"]


def _changes(decision: dict[str, Any], in_force: dict[str, Any]) -> Iterator[str]:
    version = decision["version"]
    parameters = decision["parameters"]
    rules = decision["rules"]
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
        yield from _written_changes(in_force["written"], decision["written"])


def _written_changes(before: list[dict[str, Any]], after: list[dict[str, Any]]) -> Iterator[str]:
    added_levels = {level.name for rule in after if rule not in before and (level := level_in_json(rule))}
    for name, old, new in _differences(*({rule["name"]: rule for rule in rules} for rules in (before, after))):
        old_level = old and level_in_json(old)
        if new is not None:
            yield rule_sentence(new)
        elif not old_level:
            yield f"rule {name}: removed"
        elif old_level.name in added_levels:
            yield f"level {old_level.name}: the limit of {format_limit(old_level.max_ppm)} ends"
        else:
            yield f"level {old_level.name}: removed"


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
