"""Second, independent implementation of the audit: decisions on rules and parameters, and written rules.

Source: docs/spec/protocol.md, "Decisions", "Written rules".
"""

import operator
import re
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from ledgerd.audit.reference.hashes import is_signature_valid, tagged_hash
from ledgerd.audit.reference.state import GOVERN, State
from ledgerd.audit.reference.structs import CALL_RECORD, PROTOCOL_ENTRY, WRITTEN_ENTRY
from ledgerd.audit.reference.wire import COUNT_MAX, Choice, Maybe, Number, Refused, Struct, Text, expect

AMEND = 8
"""The kind of transactions that contain decisions."""


def check_amendment(amendment: Any) -> None:
    """Check a decision, as far as this is possible without the chain's state. Raises Refused."""
    decision = amendment.decision
    if decision.last_epoch < decision.first_epoch:
        raise Refused("decision.last_epoch", "must not be below first_epoch")
    if decision.rules is not None:
        place = "decision.rules"
        _check_ascending([pin.module for pin in decision.rules.modules], f"{place}.modules")
        for pin in decision.rules.modules:
            _check_ascending(
                [parameter.name for parameter in pin.parameters], f"{place}.modules.{pin.module}.parameters"
            )
        _check_ascending([pin.table_id for pin in decision.rules.tables], f"{place}.tables")
    if decision.written is not None:
        check_written_rules(decision.written, decision.version, "decision.written")
    _check_ascending([consent.key_id for consent in amendment.consents], "consents.key_id")


def _check_ascending(names: list[Any], place: str) -> None:
    if names != sorted(set(names)):
        raise Refused(place, "must be strictly ascending")


def apply_amendment(state: State, amendment: Any, chain_id: bytes, height: int) -> None:
    """Apply a decision to the state in the block at ``height``. Raises Refused."""
    decision = amendment.decision
    protocol = state.protocol
    parameters = state.parameters
    expect("decision.number", decision.number, protocol.decisions + 1)
    if decision.version < protocol.version:
        raise Refused("decision.version", "the protocol version cannot be lowered")
    if decision.parameters is not None:
        expect("decision.parameters.slot_ms", decision.parameters.slot_ms, parameters.slot_ms)
        expect("decision.parameters.epoch_slots", decision.parameters.epoch_slots, parameters.epoch_slots)
    if not decision.first_epoch <= state.entries["epoch",].epoch <= decision.last_epoch:
        raise Refused("decision.first_epoch", "the decision is not valid in this epoch")
    digest = tagged_hash("decision", [chain_id, decision])
    owners = {key.member_id: key for key in _approving_keys(state, amendment)}
    weights = {key[1]: entry.weight for key, entry in state.scan("member")}
    if 3 * sum(weights[name] for name in owners) < 2 * sum(weights.values()):
        raise Refused("consents", "the approving members hold less than two thirds of the total weight")
    for index, consent in enumerate(amendment.consents):
        key = state.get("key", consent.key_id)
        is_active = key is not None and state.is_active(consent.key_id, key.member_id, GOVERN)
        if not is_active or not is_signature_valid(key.public_key, digest, consent.signature):
            raise Refused(f"consents[{index}]", "the signature is not from an active govern key")
    state.put(("protocol",), PROTOCOL_ENTRY(decision.version, decision.number, height))
    if decision.parameters is not None:
        state.put(("parameters",), decision.parameters)
    if decision.rules is not None:
        state.put(("rules",), decision.rules)
    if decision.written is not None:
        state.put(("written",), WRITTEN_ENTRY(decision.written) if decision.written else None)


def _approving_keys(state: State, amendment: Any) -> list[Any]:
    """Return the active keys of the members that approved a decision."""
    entries = [(consent.key_id, state.get("key", consent.key_id)) for consent in amendment.consents]
    return [key for key_id, key in entries if key is not None and state.is_active(key_id, key.member_id, GOVERN)]


WORDS = re.compile(r'"[^"]*"|[a-z][a-z0-9_.]*|[0-9][0-9_]*|[=!<>]=|//|[-+*%<>()]| +|.')
NUMBER = re.compile(r"(0|[1-9](_?[0-9])*)\Z")
OPERATORS_MAX = 50
NESTING_MAX = 20
VALUE_MAX = 2**127 - 1
HAS_SINCE = 5
COMPARISONS: dict[str, Callable[[Any, Any], bool]] = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
SUMS: dict[str, Callable[[Any, Any], int]] = {"+": operator.add, "-": operator.sub}
PRODUCTS: dict[str, Callable[[Any, Any], int]] = {
    "*": operator.mul,
    "//": operator.floordiv,
    "%": operator.mod,
}
TRUTH = "truth"
NUMERIC = "number"
NAMED = "named"
TEXT = "text"


class Expression(NamedTuple):
    """A part of a written rule, with its type.

    Attributes:
        value: returns the value of the expression for a record.
        largest: the largest absolute value that the expression can have.
    """

    kind: str
    value: Callable[[Any], Any]
    largest: int = 0
    literal: Any = None
    """The value, if the expression is a number or text written in the rule."""
    field: Any = None
    """The field's type, if the expression is a field of the record whose values are names or texts."""


def combine_expressions(
    apply: Callable[[Any, Any], Any], a: Callable[[Any], Any], b: Callable[[Any], Any]
) -> Callable[[Any], Any]:
    """Return a function that evaluates two expressions for a record, and applies an operator to their values."""
    return lambda record: apply(a(record), b(record))


def field_type(path: str) -> Any:
    """Return the type of a record's field, None if a rule may not name it."""
    is_of_streams = path.startswith("stream.") or path == "energy.device_class"
    kind: Any = CALL_RECORD.kinds[2 if is_of_streams else 0][1]
    for name in path.split("."):
        kind = kind.kind if isinstance(kind, Maybe) else kind
        if not isinstance(kind, Struct) or name not in kind.fields:
            return None
        kind = kind.fields[name]
    kind = kind.kind if isinstance(kind, Maybe) else kind
    is_good = isinstance(kind, Number | Choice | Text) and path != "version"
    return kind if is_good else None


def value_at(record: Any, path: str) -> Any:
    """Return the value of a record's field, None if it is absent."""
    for name in path.split("."):
        record = getattr(record, name, None)
    return record


def has_all(record: Any, paths: Iterable[str]) -> bool:
    """Return whether a record has all of these fields."""
    return all(value_at(record, path) is not None for path in paths)


class RuleParser:
    """Parses a written rule, and evaluates it for records. Raises Refused for an invalid rule."""

    def __init__(self, text: str) -> None:
        self.tokens: list[str] = [word for word in WORDS.findall(text) if word.strip(" ")]
        self.position = self.operators = self.nesting = 0
        self.fields: list[str] = []
        self.mentions: list[str] = []
        self.may_be_missing: set[str] = set()
        rule = self.parse_or()
        if self.position < len(self.tokens) or rule.kind != TRUTH or not self.fields:
            raise Refused("text", "invalid rule")
        self._rule = rule

    def is_true(self, record: Any) -> bool:
        """Return whether the rule is true for a record; False if the record lacks a field that no ``has`` names."""
        return has_all(record, set(self.fields) - self.may_be_missing) and bool(self._rule.value(record))

    def accept(self, *tokens: str, counts: bool = True) -> str | None:
        """Return the next token and advance if it is one of ``tokens``, else return None.

        counts: count the token as an operator. A rule may have at most OPERATORS_MAX of them.
        """
        if self.position == len(self.tokens) or self.tokens[self.position] not in tokens:
            return None
        self.position += 1
        self.operators += counts
        if self.operators > OPERATORS_MAX:
            raise Refused("text", "too many operators")
        return self.tokens[self.position - 1]

    def check_type(self, part: Expression, kind: str) -> Expression:
        """Return the expression ``part`` if it is of type ``kind``. Raises Refused for another type."""
        if part.kind != kind:
            raise Refused("text", f"expected a {kind}")
        return part

    def parse_or(self) -> Expression:
        """Parse an ``or`` expression."""
        left = self.parse_and()
        while self.accept("or"):
            a = self.check_type(left, TRUTH).value
            b = self.check_type(self.parse_and(), TRUTH).value
            left = Expression(TRUTH, combine_expressions(operator.or_, a, b))
        return left

    def parse_and(self) -> Expression:
        """Parse an ``and`` expression."""
        left = self.parse_not()
        while self.accept("and"):
            a = self.check_type(left, TRUTH).value
            b = self.check_type(self.parse_not(), TRUTH).value
            left = Expression(TRUTH, combine_expressions(operator.and_, a, b))
        return left

    def parse_not(self) -> Expression:
        """Parse a ``not`` expression."""
        if not self.accept("not"):
            return self.parse_comparison()
        part = self.check_type(self.parse_not(), TRUTH)
        return Expression(TRUTH, lambda record: not part.value(record))

    def parse_comparison(self) -> Expression:
        """Parse a comparison, or a single operand."""
        first_mention = len(self.mentions)
        left = self.parse_operators(SUMS, lambda: self.parse_operators(PRODUCTS, self.parse_unary_minus))
        sign = self.accept(*COMPARISONS)
        if sign is None:
            return left
        right = self.parse_operators(SUMS, lambda: self.parse_operators(PRODUCTS, self.parse_unary_minus))
        compare = COMPARISONS[sign]
        paths = self.mentions[first_mention:]
        if left.kind == NAMED and sign in {"==", "!="}:
            text = self.check_type(right, TEXT).literal
            if isinstance(left.field, Choice):
                if text not in left.field.names:
                    raise Refused("text", "unknown name")
                text = left.field.low + left.field.names.index(text)
            return Expression(TRUTH, lambda record: has_all(record, paths) and compare(left.value(record), text))
        self.check_type(left, NUMERIC)
        self.check_type(right, NUMERIC)
        comparison = combine_expressions(compare, left.value, right.value)
        return Expression(TRUTH, lambda record: has_all(record, paths) and comparison(record))

    def parse_operators(
        self, signs: dict[str, Callable[[Any, Any], int]], part: Callable[[], Expression]
    ) -> Expression:
        """Parse operators of equal precedence, from left to right."""
        left = part()
        while sign := self.accept(*signs):
            right = self.check_type(part(), NUMERIC)
            self.check_type(left, NUMERIC)
            if sign in {"//", "%"} and not right.literal:
                raise Refused("text", "the divisor must be a positive constant")
            largest = left.largest * right.largest if sign == "*" else left.largest + right.largest
            largest = max(left.largest, right.largest) if sign in {"//", "%"} else largest
            if largest > VALUE_MAX:
                raise Refused("text", "too large")
            left = Expression(NUMERIC, combine_expressions(signs[sign], left.value, right.value), largest)
        return left

    def parse_unary_minus(self) -> Expression:
        """Parse an operand with an optional minus sign."""
        if not self.accept("-"):
            return self.parse_operand()
        part = self.check_type(self.parse_unary_minus(), NUMERIC)
        return Expression(NUMERIC, lambda record: -part.value(record), part.largest)

    def parse_operand(self) -> Expression:
        """Parse a number, text, field, ``has``, or expression in parentheses."""
        if self.accept("has"):
            return self.parse_has()
        if self.accept("(", counts=False):
            self.nesting += 1
            part = self.parse_or() if self.nesting <= NESTING_MAX else None
            if part is None or not self.accept(")", counts=False):
                raise Refused("text", "parentheses")
            self.nesting -= 1
            return part
        word = self.tokens[self.position] if self.position < len(self.tokens) else ""
        self.position += 1
        if word.startswith('"') and len(word) > 1:
            return Expression(TEXT, lambda _record: None, literal=word[1:-1])
        if NUMBER.match(word) and int(word) <= COUNT_MAX:
            return Expression(NUMERIC, lambda _record: int(word), int(word), int(word))
        kind = self.mention(word)
        is_number = isinstance(kind, Number) and not isinstance(kind, Choice)
        return Expression(NUMERIC if is_number else NAMED, lambda record: value_at(record, word), COUNT_MAX, field=kind)

    def parse_has(self) -> Expression:
        """Parse the field in parentheses that follows ``has``."""
        following = self.tokens[self.position : self.position + 3]
        if following[::2] != ["(", ")"]:
            raise Refused("text", "has must be followed by a field in parentheses")
        self.position += 3
        path = following[1]
        self.mention(path)
        self.may_be_missing.add(path)
        return Expression(TRUTH, lambda record: has_all(record, [path]))

    def mention(self, word: str) -> Any:
        """Note that the rule names a field, and return its type. Raises Refused if there is no such field."""
        kind = field_type(word) if word else None
        if kind is None:
            raise Refused("text", "the rule must refer to a record field")
        if word not in self.fields:
            self.fields.append(word)
        self.mentions.append(word)
        return kind


def check_written_rules(rules: list[Any], version: int, place: str) -> None:
    """Check the syntax and limits of written rules at a protocol version. Raises Refused."""
    names = [rule.name for rule in rules]
    if names != sorted(set(names)):
        raise Refused(f"{place}.name", "must be strictly ascending")
    for index, rule in enumerate(rules):
        try:
            parsed = RuleParser(rule.text)
        except Refused as error:
            raise error.within(f"{place}[{index}]") from None
        if parsed.may_be_missing and version < HAS_SINCE:
            raise Refused(f"{place}[{index}].text", f"has requires version {HAS_SINCE}")


def make_written_rules_check(rules: list[Any]) -> Callable[[Any], None]:
    """Return a function that checks a record with the written rules, and raises Refused if one rejects it."""
    parsed = [RuleParser(rule.text) for rule in rules if rule.verdict == 1]

    def check(record: Any) -> None:
        for rule in parsed:
            if rule.is_true(record):
                raise Refused(rule.fields[0], "rejected by a custom rule")

    return check
