"""Record validation in C always agrees with Python's, because a difference would fork the chain."""

from __future__ import annotations

from random import Random
from typing import Any

import msgpack
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledger import merkle
from ledger.cdr import QualityMethod, Service, record_key_prefix
from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, LedgerError
from ledger.genesis import VERSION_NEWEST, RuleParameter, RuleSetPin
from ledger.models import emodel, rtpengine10_mos
from ledger.rules import record_checks_in_c
from ledger.rules.ruleset import MODULES, RuleSet, default_rule_set_pin
from ledger.rules.written_rule_compiler import FIELDS
from ledger.state.validation import (
    CheckedTransaction,
    begin_check,
    check_together,
    check_transaction,
)
from ledger.state_entries import RuleEffect, WrittenRule
from ledger.transaction import LIFETIME_MS_MAX, Kind
from tests.ledger.ledger_samples import CHAIN_ID, NODE_KEYS, NOW_MS, STATE, plain, respelled, summary_of
from tests.ledger.record_samples import good_record, nearby
from tests.ledger.rules.kit import IN_PYTHON, RULES, sign_items
from tests.ledgerd.audit.reference.records import QUALITY, changed_record, vector_records

pytestmark = pytest.mark.skipif(not record_checks_in_c.IS_NATIVE, reason="no C compiler, or no headers of OpenSSL")
WITH_STREAMS = RuleSet(default_rule_set_pin("lifecycle", 2), carbon_basis="lifecycle", version=2)
NEWEST = RuleSet(default_rule_set_pin("lifecycle", VERSION_NEWEST), carbon_basis="lifecycle", version=VERSION_NEWEST)
RANDOMS = st.randoms(use_true_random=True)
METHODS = [None, *QualityMethod]


def natively(items: list[bytes], rules: RuleSet = RULES) -> Any:
    """Return what the native half makes of items; None where it leaves them to Python."""
    raw = b"".join(msgpack.packb(item) for item in items)
    root = merkle.root_of(items)
    return record_checks_in_c.check_records_in_c(
        rules.plan,
        raw,
        0,
        len(items),
        root=root,
        key_prefix=record_key_prefix("alba"),  # type: ignore[arg-type]
    )


def in_python(items: list[bytes], rules: RuleSet = RULES) -> Any:
    """Return the same of Python's check; None where it refuses them."""
    try:
        tally = summary_of(items, rules)
    except LedgerError:
        return None
    totals = tally.totals
    sums = totals.talk_ms, totals.octets, totals.device_mj, totals.network_mj, totals.server_mj, totals.co2_ug
    mos = [(m.method, m.kind, m.count, m.sum_milli, m.minimum_milli) for m in totals.mos]
    minutes = tuple((m.minute, m.keys, m.near_previous, m.near_next) for m in tally.minutes)
    return sums, mos, minutes, tally.has_repeats, tally.first_end_ms, tally.last_end_ms, tally.is_urgent


@settings(max_examples=150, deadline=None)
@given(RANDOMS, st.sampled_from(METHODS))
def test_good_records_and_those_next_to_them(random: Random, method: QualityMethod | None) -> None:
    record = good_record(random, method)
    items = [encode(record)]
    changed = plain(record)
    for _ in range(3):
        changed = nearby(random, changed)
        try:
            fields = b"".join(msgpack.packb(field) for field in changed)
        except OverflowError:
            continue
        items.append(b"\xdc\x00" + bytes([len(changed)]) + fields)
    for item in items:
        assert natively([item]) == in_python([item])
        assert natively([item], NEWEST) == in_python([item], NEWEST)


@pytest.mark.parametrize("method", METHODS)
def test_c_module_accepts_typical_records(method: QualityMethod | None) -> None:
    """The C module accepts most typical records itself. If it left all to Python, their agreement would be trivial."""
    taken = sum(natively([encode(good_record(Random(seed), method))], NEWEST) is not None for seed in range(50))
    # G.107.1 and G.107.2 can rate no codec that ships.
    assert taken >= 40 if method not in {QualityMethod.G107_1, QualityMethod.G107_2} else taken == 0


@pytest.mark.parametrize("method", METHODS)
def test_c_and_python_agree_on_non_canonical_and_corrupt_records(method: QualityMethod | None) -> None:
    item = encode(record := good_record(Random(3), method))
    others = [item[:size] for size in range(1, len(item))] + [item + b"\0", item + item]
    others += respelled(plain(record))
    for at in range(len(item)):
        others += [item[:at] + bytes([item[at] ^ flipped]) + item[at + 1 :] for flipped in (1, 0x80, 0x0F)]
    assert not [other.hex() for other in others if natively([other]) != in_python([other])]


def changed_rules(**parameters: int) -> RuleSet:
    """Return the released rules with other parameters."""
    pin = default_rule_set_pin("lifecycle", VERSION_NEWEST)
    modules = [
        msgspec.structs.replace(
            module,
            parameters=[
                RuleParameter(name, parameters[name])
                for name in sorted(parameters)
                if name in MODULES[module.module, module.version].defaults
            ],
        )
        for module in pin.modules
    ]
    return RuleSet(RuleSetPin(modules, pin.tables), carbon_basis="lifecycle", version=VERSION_NEWEST)


def test_every_r_has_the_same_mos() -> None:
    """C and Python derive the same MOS from every R: C accepts Python's value with the tolerance set to zero."""
    rules = changed_rules(mos_of_r_slack_milli=0)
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
        assert not items or natively(items, rules) is not None


def calls() -> list[Any]:
    """Return the conformance vectors of all modules but for those of streams, which are left to Python."""
    return [record for record in vector_records() if record[0] < 3]


def test_records_of_streams_are_left_to_python() -> None:
    items = [encode(record) for record in vector_records() if record[0] == 3]
    assert any(in_python([item], WITH_STREAMS) for item in items)
    assert not any(natively([item], WITH_STREAMS) for item in items)
    assert natively([encode(good_record(Random(1)))], WITH_STREAMS) is not None


def test_c_and_python_agree_on_the_conformance_vectors() -> None:
    items = [encode(record) for record in calls()]
    for rules in (RULES, NEWEST):
        verdicts = [natively([item], rules) for item in items]
        assert verdicts == [in_python([item], rules) for item in items]
        assert None in verdicts
        assert any(verdicts)


@settings(max_examples=60, deadline=None)
@given(RANDOMS, st.sampled_from([0, 1, 50, 10_000, record_checks_in_c.PARAMETER_MAX]))
def test_other_parameters(random: Random, value: int) -> None:
    names = [name for module in MODULES.values() for name in module.defaults]
    rules = changed_rules(**dict.fromkeys(random.sample(names, 3), value))
    items = [encode(changed_record(random, random.choice(calls()))) for _ in range(20)]
    assert [natively([item], rules) for item in items] == [in_python([item], rules) for item in items]


@settings(max_examples=60, deadline=None)
@given(RANDOMS, st.integers(1, 40), st.booleans())
def test_what_many_records_come_to(random: Random, count: int, is_urgent: bool) -> None:
    """C and Python give the same summary of a batch: keys by minute, duplicates, totals, end times and urgency."""
    records = [good_record(random, random.choice([None, QualityMethod.MEASURED])) for _ in range(count)]
    if is_urgent:
        records = [msgspec.structs.replace(record, service=Service.EMERGENCY) for record in records]
    items = [encode(record) for record in records]
    if random.random() < 0.3:
        items.append(random.choice(items))
    assert natively(items) == in_python(items)


def outcome(raw: bytes, rules: Any) -> Any:
    """Return the summary of a transaction, or what is said against it."""
    try:
        return check_transaction(raw, chain_id=CHAIN_ID, key_of=STATE.keys.get, rules=rules)
    except LedgerError as error:
        return type(error), error.where, error.sentence()


def test_c_and_python_report_each_fault_alike() -> None:
    items = [encode(good_record(Random(seed))) for seed in range(3)]
    good = encode(sign_items(items))
    assert isinstance(outcome(good, RULES), CheckedTransaction)
    others = [good, good + b"\0", *(good[:size] for size in range(0, len(good), 7))]
    others += [good[:at] + bytes([good[at] ^ flipped]) + good[at + 1 :] for at in range(300) for flipped in (1, 0x80)]
    others += [encode(sign_items(items, **changes)) for changes in ENVELOPES]
    others += [encode(sign_items([*items, bad])) for bad in (b"\xc1", items[0][:-1], items[0] + b"\0", bytes(1025))]
    expected = [outcome(other, IN_PYTHON) for other in others]
    for other, one in zip(others, expected, strict=True):
        assert outcome(other, RULES) == one, other.hex()
    together = check_together(
        others,
        chain_id=CHAIN_ID,
        key_of=STATE.keys.get,
        rules=RULES,
    )
    assert together == [one if isinstance(one, CheckedTransaction) else None for one in expected]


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


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(RANDOMS, st.sampled_from(METHODS), st.lists(st.sampled_from(sorted(FIELDS)), min_size=1, max_size=3))
def test_written_rules_give_the_same_verdict_on_every_fast_path(random, method, paths) -> None:
    records = [good_record(random, method) for _ in range(3)]

    def condition(path: str) -> str:
        value = records[0]
        for name in path.split("."):
            value = getattr(value, name, None)
        names = {number: name for name, number in (FIELDS[path].names or {}).items()}
        if names or FIELDS[path].is_text:
            text = names.get(value, next(iter(names.values()))) if names else value
            return f'{path} {random.choice(["==", "!="])} "{text}"'
        return f"{path} {random.choice(['==', '<', '>'])} {max(value or 0, 0)}"

    written = [WrittenRule(f"r{n}", RuleEffect.REFUSE, condition(path)) for n, path in enumerate(paths)]
    pin = default_rule_set_pin("lifecycle", VERSION_NEWEST)
    rules = RuleSet(pin, carbon_basis="lifecycle", version=VERSION_NEWEST, written=written)
    items = [*map(encode, records)]
    is_fast = natively(items, NEWEST) is not None and rules.are_all_valid(records)
    assert natively(items, rules) == (in_python(items, rules) if is_fast else None)
    raw, arguments = encode(sign_items(items)), {"chain_id": CHAIN_ID, "key_of": STATE.keys.get, "rules": rules}
    assert (begin_check(raw, **arguments).finish() is not None) == is_fast
    (together,) = check_together([raw], **arguments)
    assert (together is not None) == is_fast


def test_rules_that_only_python_knows_have_no_plan() -> None:
    pin = default_rule_set_pin("lifecycle")
    assert RuleSet(pin, carbon_basis="lifecycle", version=2).plan is not None
    assert changed_rules(packet_slack=record_checks_in_c.PARAMETER_MAX + 1).plan is None
    without_times = [module for module in pin.modules if module.module != "call-shape"]
    assert RuleSet(RuleSetPin(without_times, pin.tables), carbon_basis="lifecycle").plan is None
    assert record_checks_in_c.compile_rules_for_c({("call-shape", 2): {}}, (), version=1) is None


def test_c_module_that_accepts_invalid_input_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledger.rules.ruleset.accepts_record", lambda _plan, _record: True)
    with pytest.raises(ConfigError, match="failed its self-test"):
        RULES.run_conformance_vectors()
