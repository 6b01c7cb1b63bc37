"""Service levels, and the form in which the chain stores one as a flag rule.

Source: docs/spec/rules.md, "Service levels".
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from decimal import Decimal
from functools import lru_cache
from typing import Final, NamedTuple

from ledger.codec import decode, encode
from ledger.errors import EncodingError, FieldError
from ledger.rules.written_rule_compiler import FIELDS, RuleNode, field_names, parse_rule
from ledger.state_entries import RuleEffect, WrittenRule
from ledger.texts import Setting, Text
from ledgerd.remote.rule_translation import ANSWERED, QUANTITIES, translate_rule
from ledgerd.remote.rule_words import rule_text, zeroed_figure_sentences

PPM: Final = 1_000_000
PPM_PER_PERCENT: Final = 10_000
NAME_CHARACTERS_MAX: Final = 52
"""Leaves room for the longest limit in the name of the rule."""
NO_STREAMS: Final = 'service != "streaming"'
HAS_ENERGY: Final = QUANTITIES["carbon"].presence
HAS_QUALITY_OR_ENERGY: Final = f"({QUANTITIES['mos'].presence} or {HAS_ENERGY})"
_UNMEASURED_TITLES: Final = {
    parse_rule(HAS_QUALITY_OR_ENERGY): "neither quality nor energy figures",
    parse_rule(HAS_ENERGY): "no energy figures",
}
"""The conditions that can end the definition of covered calls, each with what the records have that it leaves out."""
_RULE_NAME: Final = re.compile(r"(?P<name>.+)\.max-(?P<percent>(?:0|[1-9][0-9]?)(?:\.[0-9]{0,3}[1-9])?)")
_OUTCOME_WORDS: Final = frozenset({"answered", "attempts", "failed", "answer_ms", "sip_code"})
"""A condition with one of these words says itself whether it means answered calls."""


class Level(NamedTuple):
    """The greatest share of bad calls among a member's covered calls in a month.

    Attributes:
        covered, bad: conditions in the chain's grammar, each of which is evaluated by itself.
    """

    name: str
    max_ppm: int
    covered: str
    bad: str

    def to_rule(self) -> WrittenRule:
        """Return the flag rule that stores the level."""
        name = f"{self.name}.max-{_percent_digits(self.max_ppm)}"
        return WrittenRule(name, RuleEffect.FLAG, f"({self.covered}) and ({self.bad})")


def format_limit(max_ppm: int) -> str:
    """Return a level's limit exactly, e.g. ``0.5 %``."""
    return f"{_percent_digits(max_ppm)} %"


def _percent_digits(ppm: int) -> str:
    return f"{Decimal(ppm) / PPM_PER_PERCENT:f}"


def is_reserved_name(rule_name: str) -> bool:
    """Return whether a rule's name has the form of a level's."""
    return _RULE_NAME.fullmatch(rule_name) is not None


@lru_cache(maxsize=256)
def level_of(rule: WrittenRule) -> Level | None:
    """Return the level that a valid rule stores; None unless its name, verdict and text all have the form."""
    name = _RULE_NAME.fullmatch(rule.name)
    if name is None or rule.verdict is not RuleEffect.FLAG or rule.text[:1] + rule.text[-1:] != "()":
        return None
    inner = rule.text[1:-1]
    # At most one place can leave two whole conditions, because parentheses and quotes must be balanced in each.
    for separator in re.finditer(r"\) and \(", inner):
        conditions = inner[: separator.start()], inner[separator.end() :]
        if all(map(_is_condition, conditions)):
            return Level(name["name"], int(Decimal(name["percent"]) * PPM_PER_PERCENT), *conditions)
    return None


def _is_condition(text: str) -> bool:
    try:
        parse_rule(text)
    except FieldError:
        return False
    return True


def levels_in(rules: Iterable[WrittenRule]) -> list[Level]:
    """Return the levels among some rules, by name. Of several with one name, only the strictest is a level."""
    by_name: dict[str, Level] = {}
    for level in sorted(filter(None, map(level_of, rules))):
        by_name.setdefault(level.name, level)
    return list(by_name.values())


def split_coverage(covered: str) -> tuple[RuleNode, RuleNode | None]:
    """Return the calls that a level is about, and the test for measurements that they must pass too, if any."""
    root = parse_rule(covered)
    if root.sign == "and" and root.parts[1] in _UNMEASURED_TITLES:
        return root.parts[0], root.parts[1]
    return root, None


def explain_level(level: Level) -> list[str]:
    """Return a level in words: its limit, the covered calls, the bad ones, and what is easy to overlook."""
    scope, measured = split_coverage(level.covered)
    lacks_streams = scope.sign == "and" and scope.parts[1] == parse_rule(NO_STREAMS)
    bad = parse_rule(level.bad)
    sentences = [
        f"At most {format_limit(level.max_ppm)} of a member's covered calls in a month (UTC) may be bad.",
        f"A call is covered if {rule_text(scope.parts[0] if lacks_streams else scope)}.",
        f"A covered call is bad if {rule_text(bad)}.",
    ]
    if lacks_streams:
        sentences.append("Streaming sessions are not covered.")
    if measured is not None:
        sentences.append(
            f"Records with {_UNMEASURED_TITLES[measured]}, such as the second record of a transit call, "
            "are not covered. They are reported as unmeasured."
        )
    return sentences + zeroed_figure_sentences([*field_names(scope), *field_names(bad)])


def parse_limit(text: str) -> int:
    """Return a percentage in parts per million. Raises FieldError. The sign is required, as 0.02 could mean 2 %."""
    match = re.fullmatch(r"([0-9]{1,2}(?:\.[0-9]{1,4})?) ?%", text.strip())
    if match is None:
        raise FieldError("invalid share", where="max", expected="0% to 99.9999%, e.g. 2% or 0.5%", actual=text)
    return int(Decimal(match[1]) * PPM_PER_PERCENT)


def make_level(name: str, bad: str, max_ppm: int, of: str = "", *, is_own_chain: bool = False) -> Level:
    """Return the level that a user means. Raises FieldError, whose ``where`` is ``name``, ``bad`` or ``of``.

    bad, of: conditions with ordinary names and units. is_own_chain: the level is for a carrier's own chain.
    """
    if not re.fullmatch(rf"[a-z0-9][a-z0-9._-]{{0,{NAME_CHARACTERS_MAX - 1}}}", name):
        expected = f"up to {NAME_CHARACTERS_MAX} lower-case letters, digits, dots, underscores and hyphens"
        raise FieldError("invalid level name", where="name", expected=expected, actual=name)
    if is_reserved_name(name):
        raise FieldError("a level's name must not contain its limit", where="name", actual=name)
    test = _translate(bad, "bad")
    parts = {path.partition(".")[0] for path in field_names(parse_rule(test))}
    covered = _scope(of, bad)
    if "energy" in parts and is_own_chain:
        # There, the second record of a transit call repeats the quality of the first.
        covered += f" and {HAS_ENERGY}"
    elif parts & {"quality", "levels", "energy"}:
        covered += f" and {HAS_QUALITY_OR_ENERGY}"
    level = Level(name, max_ppm, covered, _or_missing(test))
    try:
        parse_rule(decode(encode(level.to_rule()), WrittenRule).text)
    except EncodingError as error:
        what = f"the level is too complex for one rule of the chain: {error.what}"
        raise FieldError(what, where="bad", hint="Split it into two levels") from None
    return level


def _translate(text: str, where: str) -> str:
    try:
        return translate_rule(text).strip()
    except FieldError as error:
        raise FieldError.from_error(error, where=where) from None


def _scope(of: str, bad: str) -> str:
    """Return the condition for the calls that a level is about. Raises FieldError if they could never be bad."""
    conditions = []
    if not _words(of) & _OUTCOME_WORDS:
        if _words(bad) & (_OUTCOME_WORDS - {"answer_ms"}):
            hint = Text(
                "Specify the calls that it covers: ", Setting("of", "attempts"), ", or ", Setting("of", "answered")
            )
            raise FieldError("the level tests a call's outcome, but covers only answered calls", where="of", hint=hint)
        conditions.append(ANSWERED)
    if of:
        text = _translate(of, "of")
        # The translation of a duration already begins with this test.
        conditions = [] if text.startswith(f"({ANSWERED} and ") and _is_comparison_only(of) else conditions
        conditions.append(f"({text})" if parse_rule(text).sign == "or" else text)
    if not _words(of) & {"streaming", "stream"}:
        if _words(bad) & {"streaming", "stream"}:
            hint = Text("Add ", Setting("of", 'service == "streaming"'))
            raise FieldError("the level tests streaming sessions, but does not cover them", where="of", hint=hint)
        conditions.append(NO_STREAMS)
    return " and ".join(conditions)


def _words(text: str) -> set[str]:
    return set(re.findall(r"[a-z_]+", text))


def _is_comparison_only(text: str) -> bool:
    return not _words(text) & {"and", "or", "not"}


def _or_missing(test: str) -> str:
    """Return a condition that also matches each record which lacks a field that ``test`` compares."""
    root = parse_rule(test)
    optional = [path for path in dict.fromkeys(_compared_fields(root)) if FIELDS[path].optional_parts]
    presences = []
    for quantity in QUANTITIES.values():
        paths = field_names(parse_rule(quantity.presence))
        if set(paths) <= set(optional):
            presences.append(quantity.presence)
            optional = [path for path in optional if path not in paths]
    presences += [f"has({path})" for path in optional]
    alternatives = list(_alternatives(root))
    missing = [f"not {presence}" for presence in presences if parse_rule(f"not {presence}") not in alternatives]
    return " or ".join([*missing, test])


def _compared_fields(node: RuleNode) -> Iterator[str]:
    if node.sign == "field":
        yield str(node.value)
    elif node.sign != "has":
        for part in node.parts:
            yield from _compared_fields(part)


def _alternatives(node: RuleNode) -> Iterator[RuleNode]:
    if node.sign != "or":
        yield node
        return
    for part in node.parts:
        yield from _alternatives(part)
