"""Large transactions are checked in steps, with the same results."""

from random import Random

import pytest
from msgspec.structs import replace

from ledger.cdr import QualityMethod
from ledger.codec import encode
from ledger.errors import RuleViolation
from ledger.genesis import chain_id_of
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledger.state.state import genesis_state
from ledger.state.validation import (
    CHUNK_RECORDS,
)
from ledgerd.node.core import transaction_checks
from ledgerd.node.core.transaction_checks import BYTES_MIN, TransactionChecks
from tests.ledger.compiled.kit import needs_compiled
from tests.ledger.ledger_samples import CHAIN_ID, NOW_MS, make_genesis, sign_records
from tests.ledger.record_samples import good_record

RECORDS = [good_record(Random(seed), QualityMethod.G107) for seed in range(300)]


def make_raws(count: int, chain_id: bytes = CHAIN_ID) -> list[bytes]:
    """Return transactions, of which each fifth has a record that does not hold."""
    bad = good_record(Random(0), QualityMethod.G107_1)
    return [
        encode(
            sign_records(
                [*RECORDS[i:], *RECORDS[:i], *([bad] if i % 5 == 4 else [])], created_ms=NOW_MS + i, chain_id=chain_id
            )
        )
        for i in range(count)
    ]


def test_a_check_in_steps_names_the_invalid_record_without_checking_all_again(monkeypatch: pytest.MonkeyPatch) -> None:
    genesis = replace(make_genesis(rules=default_rule_set_pin("lifecycle", 2)), version=2)
    state, checks = genesis_state(genesis), TransactionChecks(genesis)
    raw = make_raws(5, chain_id_of(genesis))[4]
    checked_alone, check_record = [], RuleSet.check_record
    monkeypatch.setattr(RuleSet, "check_record", lambda *given: checked_alone.append(given) or check_record(*given))
    steps = next(count for count in range(1, 100) if checks.advance_check(raw, state.keys.get, state))
    with pytest.raises(RuleViolation) as refusal:
        checks.check(raw, state.keys.get, state)
    assert refusal.value.where.startswith(f"items[{len(RECORDS)}].")
    assert steps == len(RECORDS) // CHUNK_RECORDS + 1
    assert len(checked_alone) <= CHUNK_RECORDS


@needs_compiled
def test_the_compiled_rules_check_a_large_transaction_in_one_step(monkeypatch: pytest.MonkeyPatch) -> None:
    genesis = replace(make_genesis(rules=default_rule_set_pin("lifecycle", 2)), version=2)
    state, checks = genesis_state(genesis), TransactionChecks(genesis)
    records = [record for record in RECORDS if not record.quality or record.quality.packets_lost < 100]
    raw = encode(sign_records(records, chain_id=chain_id_of(genesis)))
    assert len(raw) >= BYTES_MIN
    assert checks.advance_check(raw, state.keys.get, state)
    monkeypatch.setattr(transaction_checks, "check_transaction", None)
    assert checks.check(raw, state.keys.get, state).record_count == len(records)
