"""The compiled rules agree with their source on every record, because a difference would fork the chain."""

import shutil
from collections import Counter
from collections.abc import Iterator
from random import Random
from typing import Any

import msgpack
import pytest
from msgspec.structs import replace

from ledger.cdr import (
    RECORD_TYPES,
    CallRecord,
    Conference,
    ConferenceRecord,
    ConferenceTopology,
    QualityMethod,
    Service,
    StreamRecord,
    read_record,
    read_records,
)
from ledger.codec import INT_MAX, encode
from ledger.compiled import load_compiled, why_uncompiled
from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, LedgerError
from ledger.genesis import VERSION_NEWEST, RuleParameter, RuleSetPin
from ledger.models import emodel, rtpengine10_mos
from ledger.models.rounding import divide_half_up
from ledger.models.tables import CODECS
from ledger.record_summary import RecordSummary, summarise
from ledger.rules import levels, ruleset
from ledger.rules.ruleset import MODULES, RuleSet, default_rule_set_pin
from ledger.rules.written_rule_compiler import FIELDS, field_value
from ledger.state.validation import CheckedTransaction, check_records, check_transaction, summarise_if_valid
from ledger.state_entries import RuleEffect, WrittenRule
from ledger.transaction import LIFETIME_MS_MAX, Kind
from tests.ledger.compiled.kit import needs_compiled
from tests.ledger.ledger_samples import CHAIN_ID, NODE_KEYS, NOW_MS, STATE, plain, respelled
from tests.ledger.record_samples import good_record, nearby
from tests.ledger.rules.kit import IN_PYTHON, RULES, sign_items
from tests.ledgerd.audit.reference.records import QUALITY, changed_record, vector_records

VERSIONS = range(1, VERSION_NEWEST + 1)
METHODS = [None, *QualityMethod]
PARAMETERS = [name for module in MODULES.values() for name in module.defaults]


def rules_with(version: int = VERSION_NEWEST, written: Any = (), without: str = "", **parameters: int) -> RuleSet:
    """Return the released rules of a protocol version, with other parameters or without a module."""
    pin = default_rule_set_pin("lifecycle", version)
    modules = []
    for module in pin.modules:
        own = sorted(parameters.keys() & MODULES[module.module, module.version].defaults.keys())
        if module.module != without:
            modules.append(replace(module, parameters=[RuleParameter(name, parameters[name]) for name in own]))
    return RuleSet(RuleSetPin(modules, pin.tables), carbon_basis="lifecycle", version=version, written=written)


NEWEST = rules_with()


def compiled(items: list[bytes], rules: RuleSet = NEWEST) -> RecordSummary | None:
    return summarise_if_valid("alba", items, rules)


def uncompiled(items: list[bytes], rules: RuleSet = NEWEST) -> RecordSummary | None:
    try:
        return summarise("alba", check_records(items, rules))
    except LedgerError:
        return None


def compare(item: bytes, rules: RuleSet) -> str:
    """Assert that both read and judge a record alike, and return what became of it."""
    views = load_compiled("views")
    try:
        (record,) = read_records([item], rules.version)
    except LedgerError:
        with pytest.raises((views.Unreadable, LedgerError)):
            views.read_views([item], rules.version)
        return "malformed"
    # A text of 32 characters has another header, and is the name of no table.
    if isinstance(record, StreamRecord) or (record.energy and len(record.energy.intensity_table) == 32):
        assert compiled([item], rules) is None
        return "no view"
    (view,) = views.read_views([item], rules.version)
    assert view == record
    try:
        violation = next(filter(None, (check([view]) for check in rules.view_checks)), None)
    except OverflowError:
        assert compiled([item], rules) is None
        return "overflow"
    assert violation == rules.check_record(record), item.hex()
    assert compiled([item], rules) == uncompiled([item], rules), item.hex()
    return violation.rule if violation else "valid"


def any_call(random: Random, method: QualityMethod | None) -> CallRecord:
    record = good_record(random, method)
    if random.random() < 0.8:
        return record
    fields = [getattr(record, name) for name in CallRecord.__struct_fields__[1:]]
    conference = Conference(random.choice(list(ConferenceTopology)), random.choice([1, 2, 3, 65_535]))
    return ConferenceRecord(4, *fields, random.randbytes(40), conference)


def calls_and_neighbours(random: Random, count: int) -> Iterator[bytes]:
    """Yield good records, and after each three that differ from it more and more."""
    for number in range(count):
        changed = plain(any_call(random, METHODS[number % len(METHODS)]))
        for _ in range(4):
            if not any(isinstance(value, int) and value < -(2**63) for value in leaves(changed)):
                yield msgpack.packb(changed)
            changed = nearby(random, changed)


def leaves(value: Any) -> Iterator[Any]:
    for part in value:
        yield from leaves(part) if isinstance(part, list) else [part]


@pytest.mark.skipif(not shutil.which("gcc"), reason="no C compiler")
def test_a_machine_with_a_compiler_runs_the_compiled_rules() -> None:
    """Otherwise a mistake in a declaration would only make the programs slower, and skip these tests."""
    assert why_uncompiled() == ""
    assert {type(check.__self__).__module__.rpartition(".")[0] for check in NEWEST.view_checks} == {"ledger.compiled"}


@needs_compiled
@pytest.mark.parametrize("version", VERSIONS)
def test_generated_records_get_the_same_verdict_and_summary(version: int) -> None:
    rules = rules_with(version)
    outcomes = Counter(compare(item, rules) for item in calls_and_neighbours(Random(version), 300))
    assert outcomes["valid"] > 150
    assert outcomes["malformed"] > 150
    assert len(outcomes) > 15


@needs_compiled
@pytest.mark.parametrize("version", VERSIONS)
def test_conformance_vectors_get_the_same_verdict(version: int) -> None:
    rules = rules_with(version)
    outcomes = {compare(encode(record), rules) for record in vector_records()}
    assert {"valid", "energy/co2", "levels/burst", "voice-quality/reading"} <= outcomes
    assert ("no view" in outcomes) == (version > 1)


@needs_compiled
@pytest.mark.parametrize("method", METHODS)
def test_the_compiled_rules_confirm_typical_records(method: QualityMethod | None) -> None:
    """If they left all records to the source, their agreement with it would be trivial."""
    confirmed = sum(compiled([encode(good_record(Random(seed), method))]) is not None for seed in range(50))
    # G.107.1 and G.107.2 can rate no codec that ships.
    assert confirmed >= 40 if method not in {QualityMethod.G107_1, QualityMethod.G107_2} else confirmed == 0


@needs_compiled
@pytest.mark.parametrize("method", [None, QualityMethod.G107, QualityMethod.RTPENGINE_13])
def test_non_canonical_and_corrupt_records_get_the_same_verdict(method: QualityMethod | None) -> None:
    random = Random(3)
    record = next(record for _ in range(99) if (record := good_record(random, method)).levels and record.energy)
    item = encode(record)
    others = [item[:size] for size in range(1, len(item))] + [item + b"\0", item + item, *respelled(plain(record))]
    assert {compare(other, NEWEST) for other in others} == {"malformed"}
    for at in range(len(item)):
        for flipped in (1, 0x80, 0x0F, 0x1C):
            compare(item[:at] + bytes([item[at] ^ flipped]) + item[at + 1 :], NEWEST)


@needs_compiled
def test_every_r_has_the_same_mos() -> None:
    """The compiled rules accept the MOS that the source derives from each R, with the tolerance set to zero."""
    rules = rules_with(mos_of_r_slack_milli=0, without="limits")
    record = next(
        plain(record)
        for seed in range(99)
        if (record := good_record(Random(seed), QualityMethod.RTPENGINE_10)).quality
        and record.quality.worst == record.quality.best
    )
    quality = record[QUALITY]
    for start in range(0, emodel.R0_MILLI, 1_000):
        items = []
        for r_milli in range(start, start + 1_000):
            mos_milli = emodel.mos_milli(r_milli)
            if mos_milli <= rtpengine10_mos.MOS_MILLI_MAX:
                quality[5], quality[11][0] = r_milli, mos_milli
                items.append(encode(record))
        assert not items or compiled(items, rules) is not None


@needs_compiled
@pytest.mark.parametrize("value", [0, 1, 50, 10_000, 10**9, 2**52, INT_MAX // 1000 + 1, INT_MAX])
def test_other_parameters_give_the_same_verdicts(value: int) -> None:
    random = Random(value)
    vectors = [record for record in vector_records() if record[0] != 3]
    for name in PARAMETERS:
        rules = rules_with(**{name: value})
        if rules.view_checks is None:
            assert 1000 * value > INT_MAX
            continue
        changed = [encode(changed_record(random, random.choice(vectors))) for _ in range(10)]
        for item in [*changed, *calls_and_neighbours(random, len(METHODS))]:
            compare(item, rules)


@needs_compiled
@pytest.mark.parametrize("name", ["call-shape", "energy", "voice-quality"])
def test_a_chain_without_a_module_gives_the_same_verdicts(name: str) -> None:
    """The other modules then get values that this one refuses, such as calls that end before they begin."""
    rules = rules_with(without=name)
    assert "valid" in {compare(item, rules) for item in calls_and_neighbours(Random(name), 300)}


def outcome(raw: bytes, rules: Any) -> Any:
    """Return the summary of a transaction, or what is said against it."""
    try:
        return check_transaction(raw, chain_id=CHAIN_ID, key_of=STATE.keys.get, rules=rules)
    except LedgerError as error:
        return type(error), error.where, error.sentence()


@needs_compiled
def test_a_call_that_overflows_g107_is_judged_exactly() -> None:
    record = next(record for seed in range(99) if (record := good_record(Random(seed), QualityMethod.G107)).quality)
    lost, expected = 40_000, 100_000
    codec = CODECS[record.codec]
    r_milli, mos_milli = emodel.rate(codec.ie_milli, codec.bpl_milli, lost, expected, 1, 0)
    mean = replace(record.quality.mean, mos_milli=mos_milli, loss_ppm=divide_half_up(10**6 * lost, expected))
    counters = {"packets_expected": expected, "packets_lost": lost, "packets_discarded": 0, "loss_events": 1}
    quality = replace(record.quality, one_way_us=0, mean=mean, worst=None, best=None, **counters)
    outcomes = []
    for claimed_milli in (r_milli, r_milli + 1):
        item = encode(
            replace(record, packets_received=expected - lost, quality=replace(quality, r_milli=claimed_milli))
        )
        assert compare(item, RULES) == "overflow"
        outcomes.append(outcome(encode(sign_items([item])), RULES))
    assert outcomes[0].totals.records == 1
    assert outcomes[1][1] == "items[0].quality.r_milli"


@needs_compiled
def test_a_parameter_that_overflows_leaves_valid_records_valid() -> None:
    raw = encode(sign_items([encode(good_record(Random(1), QualityMethod.MEASURED))]))
    assert rules_with(delay_ms_max=INT_MAX).view_checks is None
    for name in PARAMETERS:
        assert outcome(raw, rules_with(**{name: INT_MAX})).totals == outcome(raw, NEWEST).totals


@needs_compiled
@pytest.mark.parametrize("is_urgent", [False, True])
def test_many_records_have_the_same_summary(is_urgent: bool) -> None:
    """Both give the same keys by minute, duplicates, totals, end times and urgency."""
    random = Random(5)
    for count in range(1, 41):
        methods = random.choices([None, QualityMethod.MEASURED, QualityMethod.FREESWITCH], k=count)
        records = [record for method in methods if not NEWEST.check_record(record := any_call(random, method))]
        if is_urgent:
            records = [replace(record, service=Service.EMERGENCY) for record in records]
        items = [encode(record) for record in [good_record(random), *records][is_urgent and bool(records) :]]
        if count % 3 == 0:
            items.append(random.choice(items))
        assert compiled(items) == uncompiled(items) is not None


ENVELOPES: list[dict[str, Any]] = [
    {"chain_id": bytes(32)},
    {"member_id": "bora"},
    {"member_id": "x" * 32},
    {"key": NODE_KEYS["alba"]},
    {"key": PrivateKey.from_seed(b"nobody")},
    {"expires_ms": NOW_MS},
    {"expires_ms": NOW_MS + LIFETIME_MS_MAX + 1},
    {"kind": Kind.KEY},
    {"kind": Kind.LETTER},
]


@needs_compiled
def test_each_fault_of_a_transaction_has_the_same_reason() -> None:
    items = [encode(good_record(Random(seed))) for seed in range(3)]
    good = encode(sign_items(items))
    assert isinstance(outcome(good, RULES), CheckedTransaction)
    others = [good, good + b"\0", *(encode(sign_items(items, **changes)) for changes in ENVELOPES)]
    bad_items = [b"\xc1", items[0][:-1], items[0] + b"\0", bytes(1025), *calls_and_neighbours(Random(1), 40)]
    others += [encode(sign_items([*items, bad])) for bad in bad_items]
    for other in others:
        assert outcome(other, RULES) == outcome(other, IN_PYTHON), other.hex()


@needs_compiled
def test_written_rules_on_every_field_give_the_same_verdict() -> None:
    random = Random(7)
    outcomes = set()
    for path in sorted(FIELDS):
        records = [any_call(random, method) for method in METHODS]
        value = field_value(random.choice(records), path)
        names = {number: name for name, number in (FIELDS[path].names or {}).items()}
        if names or FIELDS[path].is_text:
            text = names.get(value, next(iter(names.values()))) if names else value
            condition = f'{path} {random.choice(["==", "!="])} "{text}"'
        else:
            condition = f"{path} {random.choice(['==', '<', '>'])} {max(value or 0, 0)}"
        rules = rules_with(written=[WrittenRule("ours", RuleEffect.REFUSE, condition)])
        outcomes |= {compare(encode(record), rules) for record in records}
    assert {"valid", "written/ours"} <= outcomes


@needs_compiled
def test_a_view_is_an_instance_of_its_records_types() -> None:
    for item in calls_and_neighbours(Random(2), 30):
        if compare(item, NEWEST) == "valid":
            (view,) = load_compiled("views").read_views([item], VERSION_NEWEST)
            kinds = RECORD_TYPES.values()
            assert [isinstance(view, kind) for kind in kinds] == [isinstance(read_record(item), kind) for kind in kinds]


@needs_compiled
def test_a_rule_module_without_a_compiled_copy_checks_the_views(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new module needs no declarations to be applied."""
    monkeypatch.setattr(ruleset, "SOURCES", {})
    rules = rules_with()
    assert levels.__name__ in {type(check.__self__).__module__ for check in rules.view_checks}
    assert {"valid", "levels/burst"} <= {compare(encode(record), rules) for record in vector_records()}


@needs_compiled
def test_a_node_does_not_start_if_the_compiled_rules_accept_an_invalid_vector(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ruleset, "_compile_for_views", lambda *_: lambda _views: None)
    with pytest.raises(ConfigError, match="failed its self-test"):
        RULES.run_conformance_vectors()
