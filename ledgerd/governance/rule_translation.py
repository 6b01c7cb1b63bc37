"""Translates a rule with ordinary names and units, such as ``mos < 3.6``, into the chain's integer grammar.

Source: docs/spec/rules.md, "Names and units".
"""

import re
from collections.abc import Mapping, Sequence
from difflib import get_close_matches
from fractions import Fraction
from typing import Final, NamedTuple

from ledger.cdr import PUE_MILLI_MAX
from ledger.codec import decode, encode
from ledger.errors import EncodingError, FieldError
from ledger.rules.written_rule_compiler import FIELDS, parse_rule
from ledger.state_entries import RuleEffect, WrittenRule
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS

TEXT_CHARACTERS_MAX: Final = 1_000
UNITS: Final[Mapping[str, Mapping[str, int]]] = {
    "_ms": {"ms": 1, "s": 1_000, "min": MINUTE_MS, "h": HOUR_MS, "d": DAY_MS},
    "_us": {"us": 1, "ms": 1_000, "s": 1_000_000},
    "_ppm": {"%": 10_000},
    "_mj": {"mJ": 1, "J": 1_000, "mWh": 3_600, "Wh": 3_600_000, "kWh": 3_600_000_000},
    "_ug": {"ug": 1, "mg": 1_000, "g": 1_000_000, "kg": 1_000_000_000},
}
"""For each ending of a field's name, the value of each unit in that field, ascending."""
THOUSANDTHS: Final = {"": 1_000}


class Quantity(NamedTuple):
    """Something about a call that has an ordinary name."""

    title: str
    expression: str
    """Its value in the chain's grammar."""
    units: Mapping[str, int]
    limits: tuple[int, int] | None = None
    """The values that it can have, to catch a number in the wrong scale."""

    @property
    def presence(self) -> str:
        """Return the condition that a record has it, which names each of its fields."""
        tests = [f"has({word})" for word in re.findall(r"[a-z][\w.]*", self.expression)]
        return tests[0] if len(tests) == 1 else f"({' and '.join(tests)})"


ANSWERED: Final = "answer_ms > 0"
DURATION: Final = Quantity("time from answer to end", "end_ms - answer_ms", UNITS["_ms"])
QUANTITIES: Final[Mapping[str, Quantity]] = {
    "duration": DURATION,
    "mos": Quantity("MOS", "quality.mean.mos_milli", THOUSANDTHS, (1_000, 5_000)),
    "loss": Quantity("packet loss", "quality.mean.loss_ppm", UNITS["_ppm"], (0, 1_000_000)),
    "jitter": Quantity("jitter", "quality.mean.jitter_us", UNITS["_us"]),
    "delay": Quantity("round-trip delay", "quality.mean.rtt_us", UNITS["_us"]),
    "energy": Quantity(
        "energy use",
        "energy.device_mj + energy.network_mj + (energy.server_mj * energy.pue_milli + 500) // 1_000",
        UNITS["_mj"],
    ),
    "carbon": Quantity("carbon footprint", "energy.co2_ug", UNITS["_ug"]),
    "pue": Quantity("PUE", "energy.pue_milli", THOUSANDTHS, (0, PUE_MILLI_MAX)),
}
PER_MINUTE: Final[Mapping[str, Quantity]] = {f"{name}_per_minute": QUANTITIES[name] for name in ("energy", "carbon")}
"""The quantities that can be compared with a limit for each minute from answer to end."""
ATTEMPTS: Final = "setup_ms >= 0"
FAILED: Final = (
    "(answer_ms == 0 and (q850_cause < 16 or q850_cause > 21)"
    " and not ((q850_cause == 0 or q850_cause == 31 or q850_cause == 127)"
    " and (sip_code == 480 or sip_code == 486 or sip_code == 487 or sip_code == 600 or sip_code == 603)))"
)
"""An attempt that was neither answered nor ended by a user, as NER counts."""
CONDITIONS: Final = {"answered": ANSWERED, "attempts": ATTEMPTS, "failed": FAILED}
"""The names that are conditions by themselves."""
_NAMED: Final = {**QUANTITIES, **PER_MINUTE}

# A % before a number or a parenthesis is the remainder.
_TOKEN: Final = re.compile(
    r'"[^"]*"|[A-Za-z_][\w.]*|[=!<>]=|'
    r"(?P<number>[0-9](?:_?[0-9])*(?:\.[0-9]+)?)"
    r"(?: *(?P<unit>%(?! *[0-9(])|(?!(?:and|or|not|AND|OR)\b)[A-Za-z]+\b))?|\S",
    re.ASCII,
)
_MIRRORED: Final = {"<": ">", "<=": ">=", ">": "<", ">=": "<=", "==": "==", "!=": "!="}
_KEYWORDS: Final = ("and", "or", "not")
_SYNTAX_HINT: Final = 'For the syntax and fields, see docs/spec/rules.md, "Written rules"'
_WRONG_OPERATORS: Final = {"=": "==", "&&": "and", "||": "or", "!": "not", "/": "//", "'": '"'}
"""Operators of other languages, each with the operator that rules use instead."""


def translate_rule(text: str) -> str:
    """Return a rule in the chain's grammar, checked as every node does. A rule in that grammar is returned unchanged.

    Raises FieldError with what to do about a mistake.
    """
    if len(text) > TEXT_CHARACTERS_MAX:
        raise FieldError("the rule is too long", where="text", expected=f"at most {TEXT_CHARACTERS_MAX:,} characters")
    _check_words(text)
    translated = text
    try:
        translated = _Translator(text).translate()
        decode(encode(WrittenRule("rule", RuleEffect.FLAG, translated)), WrittenRule)
        parse_rule(translated)
    except EncodingError as error:
        hint = error.hint or _SYNTAX_HINT
        what = error.what if translated == text else f"{error.what}, in the translation {translated!r}"
        raise FieldError.from_error(error, what=what, hint=hint) from None
    return translated


def _check_words(text: str) -> None:
    """Raise FieldError for a wrong operator, an unknown name, a decimal comma or a missing parenthesis."""
    bare = re.sub('"[^"]*"', "", text)
    if wrong := re.search(r"&&|\|\||(?<![=!<>])=(?!=)|!(?!=)|(?<!/)/(?!/)|'", bare):
        hint = f"Write {_WRONG_OPERATORS[wrong[0]]} instead of {wrong[0]}"
        raise FieldError("invalid operator", where="text", actual=wrong[0], hint=hint)
    if number := re.search(r"[0-9]+,[0-9]+", bare):
        raise FieldError("invalid number", where="text", actual=number[0], hint="Use a decimal point, and no comma")
    if bare.count("(") != bare.count(")"):
        raise FieldError("the parentheses are not balanced", where="text", hint="Add the missing parenthesis")
    known = (*_KEYWORDS, "has", *CONDITIONS, *_NAMED, *FIELDS)
    for word in (token[0] for token in _TOKEN.finditer(bare)):
        if word[0].isalpha() and word not in known and word.lower() not in _NAMED:
            close = get_close_matches(word.lower(), known, n=1, cutoff=0.75)
            hint = (
                f"Write {close[0]} instead of {word}"
                if close
                else f"Use one of {', '.join([*_NAMED, *CONDITIONS])}. {_SYNTAX_HINT}"
            )
            raise FieldError("unknown name", where="text", actual=word, hint=hint)


class _Translator:
    """Replaces the names and units of one rule, and leaves the rest of its text as it is."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._tokens = list(_TOKEN.finditer(text))

    def translate(self) -> str:
        """Return the text with all replacements. Raises FieldError."""
        pieces = []
        copied = index = 0
        while index < len(self._tokens):
            count, replacement = self._translate_at(index)
            pieces += [self._text[copied : self._tokens[index].start()], replacement]
            index += count
            copied = self._tokens[index - 1].end()
        return "".join([*pieces, self._text[copied:]])

    def _word(self, index: int) -> str:
        return self._tokens[index][0] if 0 <= index < len(self._tokens) else ""

    def _quantity(self, index: int) -> Quantity | None:
        return _NAMED.get(self._word(index).lower())

    def _is_number(self, index: int) -> bool:
        return index < len(self._tokens) and self._tokens[index]["number"] is not None

    def _stands_alone(self, index: int, count: int) -> bool:
        """Return whether some tokens are a whole condition, and not an operand of arithmetic."""
        return self._word(index - 1) in {"", "(", *_KEYWORDS} and self._word(index + count) in {"", ")", "and", "or"}

    def _error(self, index: int, what: str, hint: str = "") -> FieldError:
        place = self._tokens[index].start()
        actual = f"at character {place + 1}: {self._text[place : place + 20]!r}"
        return FieldError(what, where="text", actual=actual, hint=hint)

    def _translate_at(self, index: int) -> tuple[int, str]:
        """Return how many tokens to replace from ``index`` on, and with what."""
        word = self._word(index)
        sign = self._word(index + 1)
        last = self._quantity(index + 2)
        if word == "has" and sign == "(" and last and self._word(index + 3) == ")":
            return 4, ANSWERED if last is DURATION else last.presence
        is_comparison = sign in _MIRRORED and self._stands_alone(index, 3)
        if self._quantity(index):
            if not is_comparison or not self._is_number(index + 2):
                hint = 'For arithmetic, use the fields in docs/spec/rules.md, "Names and units"'
                raise self._error(index, f"{word} must be compared with a single number", hint)
            return 3, self._compare(index, word, sign, index + 2)
        if last and is_comparison and self._is_number(index):
            return 3, self._compare(index, self._word(index + 2), _MIRRORED[sign], index)
        if word in CONDITIONS:
            if not self._stands_alone(index, 1):
                raise self._error(index, f"{word} is a condition by itself", f"Write {word}, or not {word}")
            return 1, CONDITIONS[word]
        if self._tokens[index]["unit"]:
            return 1, f"{self._value(index, self._units_around(index)):_}"
        return 1, word

    def _compare(self, index: int, name: str, sign: str, number_index: int) -> str:
        """Return the comparison of a quantity with a number, which begins at the token ``index``."""
        quantity = _NAMED[name.lower()]
        value = self._value(number_index, quantity.units)
        if name.lower() in PER_MINUTE:
            if sign in {"==", "!="}:
                raise self._error(index, f"{name} must be compared using <, <=, > or >=")
            return per_minute_comparison(quantity, sign, value)
        if quantity.limits and not quantity.limits[0] <= value <= quantity.limits[1]:
            low, high = (format_value(limit, quantity.units) for limit in quantity.limits)
            raise self._error(number_index, f"{quantity.title} must be between {low} and {high}")
        comparison = f"{quantity.expression} {sign} {value:_}"
        before = [self._word(index - distance) for distance in (3, 2, 1)]
        if quantity is not DURATION or (before[1:] == ["answered", "and"] and before[0] != "not"):
            return comparison
        # An unanswered call has a duration of 0, although its answer_ms makes it seem to have lasted since 1970.
        if _is_true_of_zero(sign, value):
            return f"(not {ANSWERED} or {comparison})"
        return f"({ANSWERED} and {comparison})"

    def _units_around(self, index: int) -> Mapping[str, int]:
        """Return the units of the record fields in the comparison that contains a token."""
        words: list[str] = []
        for step in (-1, 1):
            place = index + step
            while self._word(place) not in {"", *_KEYWORDS}:
                words.append(self._word(place))
                place += step
        for word in words:
            if word.lower() in _NAMED:
                return _NAMED[word.lower()].units
        endings = {word[word.rfind("_") :] for word in words if word in FIELDS}
        if len(endings) != 1 or not endings <= UNITS.keys():
            raise self._error(index, "a number with a unit must be compared with fields that all have one unit")
        return UNITS[endings.pop()]

    def _value(self, index: int, units: Mapping[str, int]) -> int:
        """Return the number at a token as an integer in a field's own unit."""
        token = self._tokens[index]
        number = Fraction(token["number"].replace("_", ""))
        unit = token["unit"] or ""
        if not number and not unit:
            return 0
        if unit not in units:
            what = "this number must not have a unit" if "" in units else f"the unit must be {_alternatives([*units])}"
            raise self._error(index, what)
        value = number * units[unit]
        if value.denominator != 1:
            raise self._error(index, f"records are precise only to {format_value(1, units)}")
        return value.numerator


def per_minute_comparison(quantity: Quantity, sign: str, limit: int) -> str:
    """Return the comparison of a quantity with a limit for each minute, which is false for an unanswered call."""
    # Multiplying the quantity instead could overflow. With this rounding, the integer comparison is exact.
    product = f"{limit:_} * ({DURATION.expression})"
    dividend = product if sign in {">", "<="} else f"({product} + {MINUTE_MS - 1:_})"
    return f"({ANSWERED} and {quantity.expression} {sign} {dividend} // {MINUTE_MS:_})"


def _is_true_of_zero(sign: str, value: int) -> bool:
    return sign in ({"<", "<=", "!="} if value else {"<=", ">=", "=="})


def _alternatives(names: Sequence[str]) -> str:
    return " or ".join(filter(None, [", ".join(names[:-1]), names[-1]]))


def format_value(value: int, units: Mapping[str, int]) -> str:
    """Return a field's value exactly: in the largest unit of which it is a multiple, else in the smallest."""
    whole = [unit for unit, size in units.items() if value and value % size == 0]
    unit = whole[-1] if whole else next(iter(units))
    integer, rest = divmod(value, units[unit])
    decimals = f".{10_000 * rest // units[unit]:04}".rstrip(".0")
    return f"{integer:,}{decimals} {unit}".rstrip()
