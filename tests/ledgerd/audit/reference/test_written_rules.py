"""Rules that members write: both implementations take the same texts, and find the same of every record."""

import json
from contextlib import nullcontext
from pathlib import Path
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.cdr import CallRecord, read_record, record_type_of_json
from ledger.codec import decode, encode
from ledger.errors import FieldError
from ledger.readable_json import from_readable
from ledger.rules.ruleset import read_vectors
from ledger.rules.written_rule_compiler import (
    FIELDS,
    check_written_rules,
    compile_written_rule,
)
from ledger.state_entries import RuleEffect, WrittenRule
from ledgerd.audit.reference.decisions import RuleParser
from ledgerd.audit.reference.decisions import check_written_rules as check_rules_there
from ledgerd.audit.reference.structs import CALL_RECORD
from ledgerd.audit.reference.wire import Refused
from ledgerd.audit.reference.wire import decode as decode_there
from tests.ledgerd.audit.reference.records import array_of, changed_record, vector_records

VECTORS = json.loads((Path(__file__).parents[3] / "vectors" / "written_rules.json").read_text())
RECORDS = vector_records()
NUMBER_FIELDS = [name for name, field in FIELDS.items() if not field.names and not field.is_text]
WORDS = (
    *(
        "has",
        "has(",
        "and",
        "or",
        "not",
        "==",
        "!=",
        "<",
        "<=",
        ">",
        ">=",
        "+",
        "-",
        "*",
        "//",
        "%",
        "(",
        ")",
        " ",
        "  ",
    ),
    *(
        "0",
        "1",
        "007",
        "14_400_000",
        "1__0",
        str(2**63 - 1),
        str(2**63),
        '"voice"',
        '"transit"',
        '""',
        '"',
        "=",
        "!",
        ".",
    ),
    *FIELDS,
    *("version", "party_commitment", "quality", "quality.mean", "energy.grid_zone.x", "Service"),
)


def taken_here(text: str) -> Any:
    try:
        return compile_written_rule(WrittenRule("r", RuleEffect.REFUSE, text))
    except FieldError:
        return None


def taken_there(text: str) -> RuleParser | None:
    try:
        return RuleParser(text)
    except Refused:
        return None


def agree(text: str, records: list[bytes]) -> bool:
    """Hold both against each other on a text; tell whether it is a rule."""
    here, there = taken_here(text), taken_there(text)
    assert (here is None) == (there is None), text
    if here is None or there is None:
        return False
    for raw in records:
        violation = here([read_record(raw)])
        record = decode_there(raw, CALL_RECORD)
        assert (violation is not None) == there.is_true(record), (text, record)
        assert violation is None or violation.field == there.fields[0]
    return True


class Writer:
    """Writes rules by chance, most of them good."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng

    def truth(self, depth: int) -> str:
        how = self.rng.randrange(8) if depth else 5
        if how > 5:
            # The same field is tested and compared, as in rules that people write.
            name = self.rng.choice(NUMBER_FIELDS)
            comparison = f"{name} {self.rng.choice(('<', '!=', '>='))} {self.number(depth - 1)}"
            return (
                f"({self.rng.choice(('', 'not '))}has({name}) {self.rng.choice(('and', 'or', 'or not'))} {comparison})"
            )
        if how < 2:
            return f"{self.truth(depth - 1)} {self.rng.choice(('and', 'or'))} {self.truth(depth - 1)}"
        if how == 2:
            return f"not {self.truth(depth - 1)}"
        if how == 3:
            return f"({self.truth(depth - 1)})"
        if how == 4:
            named = [(name, field) for name, field in FIELDS.items() if field.names]
            name, field = self.rng.choice(named)
            return f'{name} {self.rng.choice(("==", "!="))} "{self.rng.choice([*(field.names or ()), "other"][:9])}"'
        sign = self.rng.choice(("==", "!=", "<", "<=", ">", ">="))
        return f"{self.number(depth)} {sign} {self.number(depth)}"

    def number(self, depth: int) -> str:
        how = self.rng.randrange(7) if depth else self.rng.randrange(2)
        if how == 0:
            return str(self.rng.choice((0, 1, 2, 7, 200, 1_000, 60_000, 2**40, 2**63 - 1)))
        if how < 4:
            return self.rng.choice(NUMBER_FIELDS)
        if how == 4:
            return f"-{self.number(depth - 1)}"
        if how == 5:
            return f"({self.number(depth - 1)})"
        return f"{self.number(depth - 1)}{self.rng.choice(('+', ' - ', '*', '//', ' % '))}{self.number(depth - 1)}"


@given(st.integers(0, 2**40))
def test_both_agree_on_rules_and_records(seed: int) -> None:
    rng = Random(seed)
    records = []
    for record in rng.sample(RECORDS, 3):
        changed = encode(changed_record(rng, record))
        records += [encode(record)] + ([changed] if is_record(changed) else [])
    for _ in range(5):
        agree(Writer(rng).truth(rng.randrange(5)), records)


def is_record(raw: bytes) -> bool:
    try:
        read_record(raw)
    except Exception:
        return False
    return True


def test_stream_rules_do_not_match_call_records() -> None:
    call = next(record for record in RECORDS if record[0] == 1)
    document = json.loads(read_vectors("streaming", 1))["base"]
    stream = array_of(from_readable(document, record_type_of_json(document)))
    for text, is_true in (
        ("stream.stalls.count == 1", True),
        ("stream.quality.audio_milli > 5_000 or stream.played_ms > 0", True),
        ('stream.content == "live" or not service == "streaming"', False),
    ):
        here = taken_here(text)
        assert [here([read_record(encode(record))]) is not None for record in (call, stream)] == [False, is_true]
        assert agree(text, [encode(call), encode(stream)])
    assert agree('energy.device_class == "television"', [])


@given(st.lists(st.sampled_from(WORDS), max_size=14), st.sampled_from(["", " "]))
def test_both_take_the_same_texts(words: list[str], between: str) -> None:
    agree(between.join(words), [])


def test_over_a_third_of_randomly_generated_rules_are_valid() -> None:
    assert sum(agree(Writer(Random(seed)).truth(2), []) for seed in range(300)) > 100


def made(changes: dict[str, Any]) -> bytes:
    record = json.loads(json.dumps(VECTORS["base"]))
    for path, value in changes.items():
        *parents, last = path.split(".")
        place = record
        for name in parents:
            place = place[name]
        place[last] = value
    return encode(from_readable(record, CallRecord))


@pytest.mark.parametrize("case", VECTORS["rules"], ids=lambda case: case["text"][:60])
def test_implementations_evaluate_rules_as_the_vectors_specify(case: dict[str, Any]) -> None:
    for changes, is_true in case["records"]:
        raw = made(changes)
        there = taken_there(case["text"])
        assert there is not None
        assert (taken_here(case["text"])([decode(raw, CallRecord)]) is not None) == is_true
        assert there.is_true(decode_there(raw, CALL_RECORD)) == is_true


@pytest.mark.parametrize("text", VECTORS["refused"])
def test_implementations_refuse_invalid_rule_texts(text: str) -> None:
    assert (taken_here(text), taken_there(text)) == (None, None)


@pytest.mark.parametrize(("version", "is_valid"), [(2, False), (4, False), (5, True)])
def test_has_is_invalid_below_version_5(version: int, is_valid: bool) -> None:
    rules = [WrittenRule("r", RuleEffect.FLAG, "sip_code > 0 and not has(energy.co2_ug)")]
    with nullcontext() if is_valid else pytest.raises(FieldError, match="requires protocol version 5"):
        check_written_rules(rules, version)
    with nullcontext() if is_valid else pytest.raises(Refused):
        check_rules_there(rules, version, "written")
