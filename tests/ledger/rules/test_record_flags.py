"""Suspicious but possible values are flagged instead of rejected, and ordinary calls have no flags."""

import json
from itertools import islice
from pathlib import Path
from random import Random
from typing import Any

import pytest
from harness.synthetic_records import Traffic, generate_records
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.cdr import CallRecord, record_type_of_json
from ledger.readable_json import from_readable
from ledger.rules import record_flags
from ledger.rules.record_flags import FLAGS, flags_of
from ledger.rules.ruleset import _with_values_at

ROOT = Path(__file__).resolve().parents[3]
VECTORS = json.loads((ROOT / "tests" / "vectors" / "flags.json").read_text(encoding="ascii"))
CASES = VECTORS["cases"]


def record_of(case: dict[str, Any]) -> CallRecord:
    """Return the record of a vector."""
    changed = _with_values_at(VECTORS["base"], case["set"])
    return from_readable(changed, record_type_of_json(changed))


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_vector_raises_the_expected_flags_with_actionable_messages(case):
    """Each vector raises its expected flags, and each flag gives the field, its value, the bound and a remedy."""
    record = record_of(case)
    flags = flags_of(record, distance_km=case.get("distance_km"))
    assert [flag.name for flag in flags] == case["expected"]
    for flag in flags:
        place = record
        for name in flag.field.split("."):
            place = getattr(place, name)
        assert flag.value == place
        assert flag.bound != flag.value
        # What is suspicious, with figures, and after the colon what to look at.
        wrong, _, remedy = flag.message.partition(": ")
        assert any(character.isdigit() for character in wrong), flag.message
        assert remedy.startswith(("check ", "confirm ", "use ", "rely ")), flag.message
        assert not flag.message.endswith(".")


def test_vectors_cover_every_flag_and_include_unflagged_cases():
    """The vectors have unique names, raise every flag, and include records without flags."""
    assert len({case["name"] for case in CASES}) == len(CASES)
    assert {name for case in CASES for name in case["expected"]} == set(FLAGS)
    assert sum(not case["expected"] for case in CASES) >= len(FLAGS)


def test_flags_are_returned_in_declaration_order():
    """A record's flags are returned in the order of FLAGS."""
    changes = {
        "sip_code": 486,
        "end_ms": VECTORS["base"]["end_ms"] + 86_400_000,
        "packets_received": 0,
        "quality.packets_expected": 20,
        "levels.noise_dbm0": 0,
    }
    flags = flags_of(record_of({"set": changes}), distance_km=40_000)
    names = [flag.name for flag in flags]
    assert names == [
        "code-against-answer",
        "overlong-call",
        "one-way-media",
        "octets-not-frames",
        "short-for-a-mos",
        "faster-than-light",
        "noise-above-signal",
    ]
    assert names == sorted(names, key=list(FLAGS).index)


def test_ordinary_traffic_is_not_flagged():
    """Generated ordinary calls have no flags. A flag that most records had would be useless."""
    records = list(islice(generate_records(Traffic(seed=7, start_ms=1_767_225_600_000)), 2_000))
    assert [record for record in records if flags_of(record)] == []


@given(st.data())
def test_no_record_crashes_the_flags(data):
    """Computing the flags never fails, even for a record with extreme values that break the rules."""
    record = record_of(data.draw(st.sampled_from(CASES)))
    extremes = st.sampled_from([0, 1, 999, 2**32 - 1])
    names = ("setup_ms", "answer_ms", "end_ms", "packets_sent", "packets_received", "octets_sent", "codec")
    record = replace(record, **{name: data.draw(extremes) for name in names})
    for flag in flags_of(record, distance_km=data.draw(st.none() | st.integers(0, 100_000))):
        assert flag.name in FLAGS


def test_every_flag_is_documented():
    """The specification gives each flag's meaning, why it is suspicious, and why the record may still be correct."""
    text = (ROOT / "docs" / "spec" / "rules.md").read_text(encoding="utf-8")
    rows = [row.strip("|").split(" | ") for row in text.splitlines() if row.startswith("| `")]
    documented = {row[0].strip(" `"): [cell.strip() for cell in row[1:]] for row in rows}
    for name, meaning in FLAGS.items():
        assert documented[name][0] == meaning
        assert len(documented[name]) == 3
        assert all(documented[name])


def test_fast_path_never_skips_a_record_that_has_a_flag() -> None:
    """The fast path skips only records in which the full checks find no flag."""
    chance, passed = Random(3), 0
    values = (0, 1, 160, 999, 1_000, 4_999, 5_000, 60_000, 14_400_001)
    for record in islice(generate_records(Traffic(5, 1_796_860_800_000, calls_per_hour=5_000)), 3_000):
        name = chance.choice(
            ("setup_ms", "answer_ms", "end_ms", "sip_code", "codec", "packets_sent", "octets_received")
        )
        value = chance.choice((*values, getattr(record, name) + chance.choice(values)))
        odd = replace(record, **{name: value})
        if odd.quality is not None:
            odd = replace(odd, quality=replace(odd.quality, samples=chance.choice((0, 1, odd.quality.samples))))
        for one in (record, odd):
            if record_flags._certainly_has_no_flag(one):
                passed += 1
                assert [*record_flags._flags_of_times(one), *record_flags._flags_of_media(one)] == []
                assert (
                    one.quality is None
                    or [*record_flags._flags_of_quality(one, one.quality), *record_flags._flags_of_method(one.quality)]
                    == []
                )
    assert 3_000 < passed < 5_900
