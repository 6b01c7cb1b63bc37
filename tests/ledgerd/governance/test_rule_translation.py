"""A rule in ordinary names and units means the same to its author, the ledger and the reference verifier."""

import operator
from collections.abc import Callable
from fractions import Fraction
from random import Random
from typing import Any, NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.cdr import read_record
from ledger.errors import FieldError
from ledger.rules.written_rule_compiler import parse_rule
from ledgerd.audit.reference.structs import CALL_RECORD
from ledgerd.audit.reference.wire import decode
from ledgerd.governance.rule_translation import translate_rule
from ledgerd.governance.rule_words import rule_text
from tests.ledgerd.audit.reference.test_written_rules import VECTORS, Writer, made, taken_here, taken_there

SIGNS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge, "==": operator.eq, "!=": operator.ne}
VALUES = {
    "duration": ("s", ["0", "10", "10.5", "90"]),
    "mos": ("", ["1", "3.599", "3.6", "4.4"]),
    "loss": ("%", ["0", "0.5", "2"]),
    "jitter": ("ms", ["0.25", "30"]),
    "delay": (" ms", ["0", "150", "300"]),
    "energy": ("Wh", ["0.5", "0.75", "2"]),
    "carbon": ("g", ["0.1", "1"]),
    "pue": ("", ["1", "1.5", "2"]),
}
Call = dict[str, Any]


class Condition(NamedTuple):
    """A text, and what its author means by it."""

    text: str
    is_true: Callable[[Call], bool]


def random_call(rng: Random) -> tuple[Call, bytes]:
    """Return a call in its user's units, and its record."""
    call: Call = {name: Fraction(rng.choice(values)) for name, (_, values) in VALUES.items()}
    call["answered"] = rng.random() < 0.7
    start_ms = VECTORS["base"]["answer_ms"]
    server_mj = 1_000
    changes = {
        "answer_ms": start_ms if call["answered"] else 0,
        "end_ms": start_ms + int(call["duration"] * 1_000),
        "quality.mean.mos_milli": int(call["mos"] * 1_000),
        "quality.mean.loss_ppm": int(call["loss"] / 100 * 10**6),
        "quality.mean.jitter_us": int(call["jitter"] * 1_000),
        "quality.mean.rtt_us": int(call["delay"] * 1_000),
        "energy": {
            "method": "metered",
            "boundary": "core",
            "device_class": "phone",
            "device_mj": int(call["energy"] * 3_600 * 1_000 - server_mj * call["pue"] - 7),
            "network_mj": 7,
            "server_mj": server_mj,
            "pue_milli": int(call["pue"] * 1_000),
            "grid_zone": "GB",
            "intensity_mg_per_kwh": 1,
            "intensity_table": "any",
            "co2_ug": int(call["carbon"] * 10**6),
        },
    }
    if not call["answered"]:
        call["duration"] = 0
    for part, names in (("quality", ("mos", "loss", "jitter", "delay")), ("energy", ("energy", "carbon", "pue"))):
        if rng.random() < 0.3:
            changes[part] = None
            call |= dict.fromkeys(names)
    return call, made(changes)


def random_condition(rng: Random, names: list[str], depth: int) -> Condition:
    kind = rng.randrange(7) if depth else rng.randrange(4)
    name = rng.choice(names)
    if kind == 0:
        return Condition("answered", lambda call: call["answered"])
    if kind == 1 and name != "duration":
        return Condition(f"has({name})", lambda call: call[name] is not None)
    if kind <= 3:
        unit, values = VALUES[name]
        value = rng.choice(values)
        sign, compare = rng.choice([*SIGNS.items()])
        if kind == 2:
            text = f"{value}{unit} {sign} {name.upper()}"
            return Condition(text, lambda call: call[name] is not None and compare(Fraction(value), call[name]))
        text = f"{name} {sign} {value}{unit}"
        return Condition(text, lambda call: call[name] is not None and compare(call[name], Fraction(value)))
    left = random_condition(rng, names, depth - 1)
    if kind == 4:
        return Condition(f"not {left.text}", lambda call: not left.is_true(call))
    right = random_condition(rng, names, depth - 1)
    if kind == 5:
        return Condition(f"({left.text} and {right.text})", lambda call: left.is_true(call) and right.is_true(call))
    return Condition(f"({left.text} or {right.text})", lambda call: left.is_true(call) or right.is_true(call))


@given(st.integers(0, 2**40))
def test_author_ledger_and_reference_verifier_agree(seed: int) -> None:
    rng = Random(seed)
    calls = [random_call(rng) for _ in range(8)]
    for _ in range(5):
        names = rng.sample([*VALUES], 2)
        # Energy has four fields, so that a longer rule would exceed the limit of characters.
        condition = random_condition(rng, names, 1 if "energy" in names else 2)
        text = translate_rule(condition.text)
        assert rule_text(parse_rule(text))
        typed = condition.text.lower()
        tested = {name for name in names if f"has({name})" in typed}
        if "energy" in tested:
            tested.add("pue")
        required = {name for name in names if name in typed} - tested
        here = taken_here(text)
        there = taken_there(text)
        assert there is not None
        for call, raw in calls:
            expected = all(call[name] is not None for name in required) and condition.is_true(call)
            assert (here([read_record(raw)]) is not None) == expected, (condition.text, call)
            assert there.is_true(decode(raw, CALL_RECORD)) == expected, (condition.text, call)


@given(st.integers(0, 2**40))
def test_rule_in_the_chains_grammar_is_unchanged(seed: int) -> None:
    text = Writer(Random(seed)).truth(2)
    if taken_here(text) is not None and len(text) <= 500:
        assert translate_rule(text) == text


@pytest.mark.parametrize(
    ("text", "translated"),
    [
        ("end_ms - setup_ms > 1.5 h", "end_ms - setup_ms > 5_400_000"),
        (
            "quality.worst.loss_ppm > 2% and codec %2 == 7 % (3)",
            "quality.worst.loss_ppm > 20_000 and codec %2 == 7 % (3)",
        ),
        ('energy.grid_zone == "mos < 3s"', 'energy.grid_zone == "mos < 3s"'),
        ("not answered and duration > 1s", "not answer_ms > 0 and (answer_ms > 0 and end_ms - answer_ms > 1_000)"),
        ("loss > 0", "quality.mean.loss_ppm > 0"),
    ],
)
def test_units_are_converted_and_other_text_is_kept(text: str, translated: str) -> None:
    assert translate_rule(text) == translated


@pytest.mark.parametrize(
    ("text", "what"),
    [
        ("mos < 3100", "MOS must be between 1 and 5"),
        ("pue > 1500", "PUE must be between 0 and 8"),
        ("mos < 3.6001", "precise only to 0.001"),
        ("mos < 3s", "must not have a unit"),
        ("loss > 2", "the unit must be %"),
        ("duration > 10", "the unit must be ms, s, min, h or d"),
        ("mos < 3 + 1", "must be compared with a single number"),
        ("2 * 3 > mos", "must be compared with a single number"),
        ("answered + 1 > 0", "a condition by itself"),
        ("sip_code > 3s", "fields that all have one unit"),
        ("quality.mean.mos_milli < 3.6", "syntax error"),
        ("mos < " + 5_000 * "9", "too long"),
    ],
)
def test_number_that_could_be_misunderstood_is_an_error(text: str, what: str) -> None:
    with pytest.raises(FieldError, match=what):
        translate_rule(text)
