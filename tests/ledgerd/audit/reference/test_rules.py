"""Both implementations of the rules report the same rule and field for any record."""

import re
import shutil
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledger.cdr import (
    RECORD_TYPES,
    CallRecord,
    Conference,
    ConferenceRecord,
    ConferenceTopology,
    QualityMethod,
    read_record,
    read_records,
)
from ledger.codec import encode
from ledger.errors import EncodingError
from ledger.genesis import VERSION_NEWEST, RuleParameter, RulePin, RuleSetPin, TablePin
from ledger.models import emodel, emodel_wide, rtpengine10_mos, rtpengine13_mos
from ledger.models.tables import TABLES
from ledger.rules.ruleset import MODULES, RuleSet, default_rule_set_pin
from ledgerd.audit.reference import quality as reference_quality
from ledgerd.audit.reference import rules as reference_rules
from ledgerd.audit.reference import structs
from ledgerd.audit.reference.rules import PinnedTables, load_tables, make_rules_check, run_vectors
from ledgerd.audit.reference.transactions import read_records as reference_records
from ledgerd.audit.reference.wire import Refused, Unusable
from ledgerd.audit.reference.wire import decode as reference_decode
from tests.ledger.record_samples import good_record
from tests.ledger.rules.record_strategies import RATED, calls, energy_records
from tests.ledger.stream_samples import good_stream
from tests.ledgerd.audit.reference.records import Record, array_of, changed_record, vector_records

BASIS = {basis: default_rule_set_pin(basis, VERSION_NEWEST) for basis in ("lifecycle", "direct")}


def as_read(pin: RuleSetPin) -> Any:
    """Return a rule set as the reference reads it."""
    return reference_decode(encode(pin), structs.RULE_SET_PIN)


def compare(record: Record, pin: RuleSetPin, rules: RuleSet, tables: PinnedTables) -> str | None:
    """Hold both implementations against each other; return the rule they name, or ``bounds``."""
    expected = main_verdict(record, rules)
    assert reference_verdict(record, pin, tables)[1] == expected[1], record
    if expected[0] != "bounds":
        assert reference_verdict(record, pin, tables)[0] == expected[0], record
    return expected[0] or None


def main_verdict(record: Record, rules: RuleSet) -> tuple[str, str]:
    """Return the rule, or ``bounds``, and the field that the project's own rules name; nothing where all holds."""
    try:
        found = rules.check_record(read_record(encode(record)))
    except EncodingError as error:
        return "bounds", "" if error.where in {kind.__name__ for kind in RECORD_TYPES.values()} else error.where
    return ("", "") if found is None else (found.rule, found.field)


def reference_verdict(record: Record, pin: RuleSetPin, tables: PinnedTables) -> tuple[str, str]:
    """Return the rule, or what else is wrong, and the field that the reference names; nothing where all holds."""
    try:
        make_rules_check(as_read(pin), tables)(reference_decode(encode(record), structs.CALL_RECORD))
    except Refused as refused:
        return refused.what, refused.where
    return "", ""


def both(pin: RuleSetPin, basis: str) -> tuple[RuleSetPin, RuleSet, PinnedTables]:
    return pin, RuleSet(pin, carbon_basis=basis), load_tables(as_read(pin), basis)


LIFECYCLE = both(BASIS["lifecycle"], "lifecycle")


@pytest.mark.parametrize("basis", BASIS)
def test_implementations_agree_on_the_conformance_vectors(basis: str) -> None:
    pin, rules, _ = both(BASIS[basis], basis)
    assert run_vectors(as_read(pin)) == rules.run_conformance_vectors()


def test_every_table_has_the_pinned_hash() -> None:
    for table in TABLES.values():
        carbon_basis = "direct" if table.basis == "direct" else "lifecycle"
        pin = RuleSetPin([], [TablePin(table.table_id, table.table_hash)])
        load_tables(as_read(pin), carbon_basis)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_implementations_agree_on_mutated_records(seed: int) -> None:
    """Each of many changed records is refused by both for the same rule and field, or by neither."""
    rng = Random(seed)
    counts = Counter(compare(changed_record(rng, rng.choice(vector_records())), *LIFECYCLE) for _ in range(3_000))
    assert counts[None] > 100
    assert len(counts) > 25


def test_every_rule_is_reached() -> None:
    """The same, until each rule was named at least once, by either."""
    named = {f"{module.name}/{rule}" for module in MODULES.values() for rule in module.rules}
    found = {compare(record, *LIFECYCLE) for record in vector_records()}
    assert named - found == set()


def test_specification_lists_the_fields_that_each_rule_reports() -> None:
    text = (Path(__file__).parents[4] / "docs" / "spec" / "rules.md").read_text(encoding="utf-8")
    section = text.partition("| rule | field |")[2].partition("\n\n")[0]
    fields_of: dict[str, set[str]] = {}
    for row in section.splitlines()[2:]:
        names, fields = (re.findall("`([^`]+)`", cell) for cell in row.strip("|").split("|"))
        module = names[0].partition("/")[0]
        for name in names if "/" in names[0] else MODULES[module, 1].rules:
            fields_of[f"{module}/{name.removeprefix(f'{module}/')}"] = set(fields)
    assert set(fields_of) == {f"{module.name}/{rule}" for module in MODULES.values() for rule in module.rules}
    for record in vector_records():
        rule, field = main_verdict(record, LIFECYCLE[1])
        assert not rule or field in fields_of[rule], rule


def test_both_refuse_a_method_that_the_chain_does_not_have_yet() -> None:
    """They refuse it when they read the record, before any rule is checked."""
    item = encode(good_record(Random(1), QualityMethod.SIMPLIFIED))
    assert len(read_records([item], 3)) == 1
    assert len(reference_records("alpha", [item], lambda _record: None, 3)) == 1
    with pytest.raises(EncodingError) as caught:
        read_records([item], 2, where="items")
    with pytest.raises(Refused) as refused:
        reference_records("alpha", [item], lambda _record: None, 2)
    assert caught.value.where == refused.value.where == "items[0].quality.method"


@pytest.mark.parametrize(
    ("topology", "streams"), [(ConferenceTopology.MESH, 3), (ConferenceTopology.MCU, 1), (ConferenceTopology.SFU, 1)]
)
def test_both_count_a_packet_slack_for_each_stream_that_is_sent(topology: ConferenceTopology, streams: int) -> None:
    fields = {
        name: getattr(good_record(Random(1), QualityMethod.MEASURED), name) for name in CallRecord.__struct_fields__
    }
    times = {"setup_ms": 1_767_225_600_000, "answer_ms": 0, "end_ms": 1_767_225_700_000}
    fields |= times | {"version": 4, "codec": 3, "quality": None, "levels": None, "energy": None}
    fields |= {"octets_sent": 0, "packets_received": 0, "octets_received": 0}
    # 100 s with 20 ms each, a slack of 2, and 200 ppm.
    for more, expected in ((0, None), (1, "call-shape/too-many-packets")):
        record = ConferenceRecord(
            **fields | {"packets_sent": streams * (5_000 + 2 + 1) + more},
            link=bytes(40),
            conference=Conference(topology, 4),
        )
        assert compare(record, *LIFECYCLE) == expected


@given(st.one_of(calls(), RATED, energy_records()))
def test_model_output_passes_the_rules(record: CallRecord) -> None:
    assert compare(array_of(record), *LIFECYCLE) is None


@pytest.mark.slow
@settings(max_examples=200)
@given(st.one_of(RATED, energy_records()), st.randoms(use_true_random=False))
def test_what_the_models_made_and_was_changed(record: CallRecord, rng: Random) -> None:
    compare(changed_record(rng, array_of(record)), *LIFECYCLE)


@settings(max_examples=150)
@given(st.randoms(use_true_random=True))
def test_sessions_of_streaming_and_those_next_to_them(rng: Random) -> None:
    """Whatever was watched gets the same MOS from both, and what was changed afterwards the same verdict."""
    record = array_of(good_stream(rng))
    assert compare(record, *LIFECYCLE) is None, record
    for _ in range(4):
        compare(changed_record(rng, record), *LIFECYCLE)


@settings(max_examples=15)
@given(st.data())
def test_other_rule_sets(data: st.DataObject) -> None:
    """Modules left out, other parameters, another basis."""
    basis = data.draw(st.sampled_from(sorted(BASIS)))
    modules = []
    for one in data.draw(st.lists(st.sampled_from(BASIS[basis].modules), unique_by=lambda m: m.module)):
        defaults = MODULES[one.module, one.version].defaults
        chosen = data.draw(st.dictionaries(st.sampled_from(sorted(defaults)), st.integers(0, 20_000)))
        parameters = [RuleParameter(name, value) for name, value in sorted(chosen.items())]
        modules.append(RulePin(one.module, one.version, one.vectors_sha256, parameters))
    chain = both(RuleSetPin(sorted(modules, key=lambda m: m.module), BASIS[basis].tables), basis)
    rng = data.draw(st.randoms(use_true_random=False))
    for _ in range(40):
        compare(changed_record(rng, rng.choice(vector_records())), *chain)


# -- formulas, where records seldom get to -----------------------------------------------------------------------------

WIDE = {reference_quality.G107_1: emodel_wide.WIDEBAND, reference_quality.G107_2: emodel_wide.FULLBAND}
U32 = st.integers(0, 2**32 - 1)
READING = st.builds(
    structs.READING.row,
    mos_milli=st.just(1_000),
    rtt_us=U32,
    jitter_us=U32,
    loss_ppm=st.integers(0, 10**6),
    at_ms=st.just(0),
)


@given(st.data())
def test_the_e_models(data: st.DataObject) -> None:
    """Of wider bands as well, of which no codec has values yet."""
    ie, bpl = data.draw(st.integers(0, 80_000)), data.draw(st.integers(1, 60_000))
    expected = data.draw(st.integers(1, 10**6))
    lost = data.draw(st.integers(0, expected))
    events = data.draw(st.integers(1, lost)) if lost else 0
    one_way_us = data.draw(st.integers(0, 2_000_000))
    codec = reference_quality.Codec(20_000, ie, bpl, "N", "A")
    rest = dict.fromkeys(structs.QUALITY.fields)
    counts = {"packets_expected": expected, "packets_lost": lost, "loss_events": events, "one_way_us": one_way_us}
    quality = structs.QUALITY.row(**{**rest, **counts})
    given_ = {"lost": lost, "expected": expected, "loss_events": events, "one_way_us": one_way_us}
    idd = LIFECYCLE[2].quality.idd_milli
    assert reference_quality.rate_by_emodel(reference_quality.G107, codec, quality, idd) == emodel.rate(
        ie, bpl, **given_
    )
    for method, scale in WIDE.items():
        assert reference_quality.rate_by_emodel(method, codec, quality, idd) == emodel_wide.rate(
            scale, ie, bpl, **given_
        )


def test_delay_alone_takes_r_to_nothing_and_not_below() -> None:
    """A poor codec and half a second of delay, without a packet lost, once gave an R of -0.001."""
    assert emodel.rate(65_537, 1_000, lost=0, expected=1, loss_events=0, one_way_us=450_408) == (0, 1_000)


@given(READING)
def test_the_formulas_of_rtpengine(reading: Any) -> None:
    given_ = reading.rtt_us, reading.jitter_us, reading.loss_ppm
    idd = LIFECYCLE[2].quality.idd_milli
    assert reference_quality.mos_by_rtpengine_10(reading) == rtpengine10_mos.mos_milli(*given_)
    assert reference_quality.mos_by_rtpengine_13(reading, 1, idd) == rtpengine13_mos.mos_milli(*given_)
    assert reference_quality.mos_by_rtpengine_13(reading, 4, idd) == rtpengine13_mos.mos_milli(*given_, fullband=True)


# -- rules that are not those of the document --------------------------------------------------------------------------


def pin_with(**changes: Any) -> Any:
    """Return the pin with the first module changed."""
    pin = BASIS["lifecycle"]
    module = msgspec.structs.replace(pin.modules[0], **changes)
    return as_read(RuleSetPin([module, *pin.modules[1:]], pin.tables))


@pytest.mark.parametrize(
    "pin",
    [
        pin_with(module="call-shop"),
        pin_with(version=2),
        pin_with(vectors_sha256=bytes(32)),
        pin_with(parameters=[RuleParameter("packet_slick", 1)]),
        as_read(RuleSetPin(BASIS["lifecycle"].modules, BASIS["lifecycle"].tables[1:])),
        as_read(RuleSetPin([], [TablePin("ember-2026", bytes(32))])),
        as_read(RuleSetPin([], [TablePin("ember-2027", bytes(32))])),
        as_read(RuleSetPin([], [TablePin("egrid-2023", TABLES["egrid-2023"].table_hash)])),
    ],
)
def test_pin_of_unknown_rules_is_refused(pin: Any) -> None:
    with pytest.raises(Unusable):
        load_tables(pin, "lifecycle")


def test_a_table_or_vector_that_was_changed(tmp_path: Path) -> None:
    pin = as_read(BASIS["lifecycle"])
    data = Path(shutil.copytree(reference_rules.DATA, tmp_path / "data", ignore=shutil.ignore_patterns("*.py", "__*")))
    load_tables(pin, "lifecycle", data=data)
    table = data / "models" / "tables" / "grid_ember.csv"
    table.write_text(table.read_text().replace("ember-2026,AT,2025,116910", "ember-2026,AT,2025,116911"))
    with pytest.raises(Unusable, match="ember-2026"):
        load_tables(pin, "lifecycle", data=data)
    vectors = data / "rules" / "vectors" / "levels-1.json"
    vectors.write_text(vectors.read_text().replace('"expected": "levels/level"', '"expected": "levels/period"'))
    with pytest.raises(Unusable, match="levels"):
        run_vectors(pin, data=data)
