"""The rules accept the models' output, reject altered values, and each has conformance vectors."""

import ast
import json
from functools import partial
from pathlib import Path

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st
from msgspec.structs import astuple, replace

from ledger.cdr import (
    AudioBand,
    CallRecord,
    QualityMethod,
    Reading,
    record_type_of_json,
)
from ledger.codec import decode, encode
from ledger.errors import RuleViolation
from ledger.genesis import VERSION_NEWEST
from ledger.models import emodel, emodel_wide, freeswitch_mos
from ledger.models.tables import Codec
from ledger.rules import figure_formatting, mos_method_rules, ruleset
from ledger.rules.base import Violation
from ledger.rules.ruleset import MODULES, RuleSet, default_rule_set_pin, read_vectors, run_vectors
from tests.ledger.rules.record_strategies import (
    RATED,
    SETUP_MS,
    calls,
    energy_records,
    freeswitch_records,
    g107_records,
    quality_of,
    rtpengine_records,
)

ROOT = Path(__file__).resolve().parents[3]
NEWEST = RuleSet(default_rule_set_pin("lifecycle", VERSION_NEWEST), carbon_basis="lifecycle")
RULES = RuleSet(default_rule_set_pin("lifecycle", 2), carbon_basis="lifecycle")
"""Without ``limits``, which refuse much of what other rules refuse, too."""


def verdict(record, rules=RULES):
    """Return the rule that refuses ``record`` after a way over the wire, or None."""
    violation = rules.check_record(decode(encode(record), CallRecord))
    return violation and violation.rule


@given(st.one_of(calls(), RATED, energy_records()))
def test_model_output_passes_the_rules(record):
    assert verdict(record) is None
    assert verdict(record, NEWEST) is None


@given(g107_records(), st.integers(-2_000, 2_000).filter(bool), st.sampled_from(["r_milli", "mos_milli"]))
def test_another_g107_figure_fails(record, change, field):
    quality = record.quality
    if field == "r_milli":
        assume(0 <= quality.r_milli + change <= 148_000)
        changed = replace(quality, r_milli=quality.r_milli + change)
        allowed = {"voice-quality/r-factor", "voice-quality/r-range"}
    else:
        assume(1_000 <= quality.mean.mos_milli + change <= 5_000)
        changed = replace(quality, mean=replace(quality.mean, mos_milli=quality.mean.mos_milli + change))
        allowed = {"voice-quality/mos", "voice-quality/mos-range"}
    assert verdict(replace(record, quality=changed)) in allowed


@given(rtpengine_records(), st.integers(101, 3_000), st.sampled_from([-1, 1]), st.sampled_from(["worst", "best"]))
def test_another_rtpengine_reading_fails(record, change, sign, which):
    reading = getattr(record.quality, which)
    assume(1_000 <= reading.mos_milli + sign * change <= 5_000)
    changed = replace(record.quality, **{which: replace(reading, mos_milli=reading.mos_milli + sign * change)})
    assert verdict(replace(record, quality=changed)) in {
        "voice-quality/reading",
        "voice-quality/order",
        "voice-quality/mos-range",
    }


@given(freeswitch_records(), st.integers(1, 99))
def test_another_r_of_freeswitch_fails(record, other):
    """A changed R is rejected, unless it is a whole number whose MOS is within 0.01 of the recorded one."""
    mos_milli = record.quality.mean.mos_milli
    assume(abs(emodel.mos_milli(1000 * other) - mos_milli) > freeswitch_mos.STEP_MILLI)
    assert verdict(replace(record, quality=replace(record.quality, r_milli=1000 * other))) == "voice-quality/mos-of-r"
    assert verdict(replace(record, quality=replace(record.quality, r_milli=1000 * other + 1))) == "voice-quality/r-step"


@pytest.mark.parametrize(
    ("scale", "method", "band"),
    [
        (emodel_wide.WIDEBAND, QualityMethod.G107_1, AudioBand.WIDEBAND),
        (emodel_wide.FULLBAND, QualityMethod.G107_2, AudioBand.FULLBAND),
    ],
)
def test_wider_models_are_recomputed_exactly(monkeypatch, scale, method, band):
    """Wideband and fullband ratings must match the model exactly. The test adds a codec that these models rate."""
    letter = {AudioBand.WIDEBAND: "W", AudioBand.FULLBAND: "F"}[band]
    codec = Codec(900, "wide", "plc", 20_000, 12_000, 15_000, 0, 16_000, letter, "A")
    monkeypatch.setattr(mos_method_rules, "CODECS", {900: codec})
    model = mos_method_rules._emodel(method, "G.107.x", band, letter, partial(emodel_wide.rate, scale))
    check = mos_method_rules._EmodelRules(model).check
    one = {"lost": 30, "expected": 3_000, "loss_events": 30, "one_way_us": 150_000}
    r_milli, mos_milli = emodel_wide.rate(scale, 12_000, 15_000, **one)
    quality = quality_of(method, Reading(mos_milli, 0, 0, 10_000, 0), 3_000, 30, r_milli)
    quality = replace(quality, band=band, loss_events=30, one_way_us=150_000)
    base = json.loads(read_vectors("call-shape", 1))["base"]
    call = ruleset.from_readable({**base, "codec": 900, "packets_received": 2_970}, CallRecord)
    assert check(call, quality) is None
    assert check(call, replace(quality, r_milli=r_milli + 1)).rule == "voice-quality/r-factor"
    better = replace(quality, mean=replace(quality.mean, mos_milli=mos_milli + 1))
    assert check(call, better).rule == "voice-quality/mos"
    assert check(call, replace(quality, one_way_us=150_100)).rule == "voice-quality/r-factor"
    narrow = check(call, replace(quality, band=AudioBand.NARROWBAND))
    assert (narrow.rule, narrow.field, narrow.bound) == ("voice-quality/unratable", "quality.band", band.name.lower())
    bursts = check(call, replace(quality, loss_events=3))
    assert (bursts.rule, bursts.field) == ("voice-quality/unratable", "quality.loss_events")
    assert "does not support burst loss" in bursts.message
    ceiling_milli = model.ceilings_milli[900]
    best = Reading(ceiling_milli + 1, 0, 0, 0, 0)
    assert check(call, replace(quality, best=best)).bound == f"<= {ceiling_milli}"


@given(energy_records(), st.integers(1, 10**6), st.sampled_from(["network_mj", "intensity_mg_per_kwh", "co2_ug"]))
def test_another_energy_figure_fails(record, change, field):
    changed = replace(record.energy, **{field: getattr(record.energy, field) + change})
    rules = {"network_mj": "energy/network", "intensity_mg_per_kwh": "energy/intensity", "co2_ug": "energy/co2"}
    assert rules[field] == verdict(replace(record, energy=changed))


@given(calls(), st.integers(1, 10**6))
def test_times_out_of_order_fail(call, ms):
    assert verdict(replace(call, end_ms=SETUP_MS - ms)) == "call-shape/end-before-setup"
    assert verdict(replace(call, answer_ms=SETUP_MS - ms)) == "call-shape/answer-before-setup"
    assert verdict(replace(call, answer_ms=call.end_ms + ms)) == "call-shape/answer-after-end"


@given(st.data())
def test_no_record_crashes_the_rules(data):
    """The rules return a verdict, and never raise, for any combination of extreme integers."""
    record = data.draw(st.one_of(RATED, energy_records()))
    extremes = [0, 1, 2**32 - 1, 2**63 - 1]
    names = ("packets_sent", "packets_received", "octets_sent", "octets_received")
    record = replace(record, **{name: data.draw(st.sampled_from(extremes)) for name in names})
    if record.quality:
        counters = ("packets_expected", "packets_lost", "packets_discarded", "loss_events")
        chosen = {name: data.draw(st.sampled_from(extremes)) for name in counters}
        one_way_us = data.draw(st.sampled_from([None, 0, 2_000_001, 2**32 - 1]))
        record = replace(record, quality=replace(record.quality, one_way_us=one_way_us, **chosen))
    if record.energy:
        amounts = ("device_mj", "network_mj", "server_mj", "co2_ug")
        chosen = {name: data.draw(st.sampled_from(extremes)) for name in amounts}
        record = replace(record, energy=replace(record.energy, pue_milli=data.draw(st.integers(0, 99_999)), **chosen))
    violation = NEWEST.check_record(record)
    assert violation is None or isinstance(violation, Violation)


@pytest.mark.parametrize("module", MODULES.values(), ids=lambda module: module.name)
def test_conformance_vectors_hold(module):
    assert run_vectors(module) >= 2 * len(module.rules)


@pytest.mark.parametrize("module", MODULES.values(), ids=lambda module: module.name)
def test_every_rule_has_a_vector_that_it_refuses(module):
    cases = json.loads(read_vectors(module.name, module.version))["cases"]
    assert {None, *(f"{module.name}/{rule}" for rule in module.rules)} == {case["expected"] for case in cases}
    assert len(cases) == len({case["name"] for case in cases})


@pytest.mark.parametrize(
    ("version", "added"),
    [(1, set()), (2, {"streaming"}), *((version, {"streaming", "limits"}) for version in (3, 4, 5))],
)
def test_new_chains_of_a_released_version_pin_only_what_its_first_release_has(version, added):
    expected = {(name, 1) for name in {"call-shape", "energy", "levels", "voice-quality"} | added}
    assert {(pin.module, pin.version) for pin in default_rule_set_pin("lifecycle", version).modules} == expected


def cases_of(module):
    """Return each conformance vector of a module with its record, and what the rules of its time say about that."""
    document = json.loads(read_vectors(module.name, module.version))
    rules = RuleSet(default_rule_set_pin("lifecycle", module.since), carbon_basis="lifecycle")
    for case in document["cases"]:
        made = ruleset._with_values_at(document["base"], case["set"])
        record = ruleset.from_readable(made, record_type_of_json(made))
        yield case, record, rules.check_record(record)


def figures_of(field, value, record):
    """Return how a person may write the value of a field: as it is, in its greater unit, or how far times are apart."""
    if isinstance(value, str):
        return {value}
    if value is None:
        return {"missing", "unknown"}
    if field in {"answer_ms", "end_ms"}:
        return {str(abs(value - other)) for other in (record.setup_ms, record.end_ms)}
    return {
        str(value),
        figure_formatting.format_milli(value),
        figure_formatting.format_percent(value),
        figure_formatting.format_ms(value),
    }


@pytest.mark.parametrize("module", MODULES.values(), ids=lambda module: module.name)
def test_violation_messages_give_the_value_and_a_remedy(module):
    """A violation's message has the form ``fault with its value: remedy``, in at most 320 characters."""
    for _, record, violation in cases_of(module):
        if violation is not None:
            wrong, _, remedy = violation.message.partition(": ")
            told = wrong.replace(",", " ").split() if isinstance(violation.value, str) else wrong
            assert any(figure in told for figure in figures_of(violation.field, violation.value, record)), wrong
            assert len(remedy.split()) >= 4, violation.message
            assert len(violation.message) <= 320, violation.message


@pytest.mark.parametrize("module", MODULES.values(), ids=lambda module: module.name)
def test_violations_say_field_value_and_bound(module):
    for case, record, violation in cases_of(module):
        if case["expected"] is None:
            assert violation is None, case["name"]
            continue
        place = record
        for name in violation.field.split("."):
            place = getattr(place, name)
        if isinstance(place, list):
            assert violation.value in astuple(place[0]), case["name"]
        else:
            assert violation.value == (place.name.lower() if hasattr(place, "name") else place), case["name"]
        assert violation.message
        assert not violation.message.endswith(".")
        error = violation.to_error(where="items.3")
        assert isinstance(error, RuleViolation)
        assert (error.rule, error.where) == (violation.rule, f"items.3.{violation.field}")
        assert error.expected == str(violation.bound)


def test_every_rule_parameter_and_table_is_documented():
    text = (ROOT / "docs" / "spec" / "rules.md").read_text(encoding="utf-8")
    for module in MODULES.values():
        assert f"## `{module.name}`" in text
        for rule, demand in module.rules.items():
            # Rules stand in other tables of the document as well, without what they demand.
            begin = f"| `{module.name}/{rule}` | {demand} | "
            row = next((row for row in text.splitlines() if row.startswith(begin)), "")
            reason = row.removeprefix(begin).removesuffix(" |")
            assert reason.endswith("."), rule
            assert not reason.startswith("|"), rule
        for name, value in module.defaults.items():
            assert f"| `{name}` | {value} |" in text, name
        for table in module.tables:
            assert f"`{table}`" in text, table


def test_rules_hold_no_floating_point():
    for path in sorted((ROOT / "ledger" / "rules").glob("*.py")):
        for node in ast.walk(ast.parse(path.read_text())):
            assert not (isinstance(node, ast.Constant) and isinstance(node.value, float)), path
            assert not (isinstance(node, ast.BinOp) and isinstance(node.op, ast.Div)), path
