"""Transaction checks give the same results whether or not a worker started them."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import suppress
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from ledger.cdr import QualityMethod
from ledger.codec import encode
from ledger.errors import RuleViolation
from ledger.genesis import chain_id_of
from ledger.rules import record_checks_in_c
from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledger.state.state import genesis_state
from ledger.state.validation import (
    CHUNK_RECORDS,
    CheckedTransaction,
    RunningCheck,
    begin_check,
    check_transaction,
    check_without_signature,
)
from ledgerd.node.core import transaction_checks
from ledgerd.node.core.transaction_checks import BYTES_MIN, TransactionChecks
from tests.ledger.ledger_samples import CHAIN_ID, NOW_MS, STATE, make_genesis, sign_records
from tests.ledger.record_samples import good_record

pytestmark = pytest.mark.skipif(not record_checks_in_c.IS_NATIVE, reason="no C compiler, or no headers of OpenSSL")
RULES = RuleSet(default_rule_set_pin("lifecycle"), carbon_basis="lifecycle", version=2)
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


def begin(raw: bytes) -> RunningCheck | None:
    return begin_check(raw, chain_id=CHAIN_ID, key_of=STATE.keys.get, rules=RULES)


def test_worker_checks_agree_with_direct_checks() -> None:
    record_checks_in_c.start_workers(2)
    raws = make_raws(40)
    begun = [begin(raw) for raw in raws]
    # Some are let go while they wait, or are under way.
    begun[::7] = [None] * len(begun[::7])
    for raw, check in zip(raws, begun, strict=True):
        expected = check_without_signature(raw, chain_id=CHAIN_ID, key_of=STATE.keys.get, rules=RULES)
        assert check is None or check.finish() == expected
    assert {check is None or check.finish() is None for check in begun[1:5]} == {True, False}


def run_ahead(monkeypatch: pytest.MonkeyPatch, cores: set[int]) -> tuple[list[int], list[int], list[int]]:
    """Check 9 transactions after their checks were started.

    Return which were started, which were checked at their turn, and which are valid.
    """
    monkeypatch.setattr(os, "sched_getaffinity", lambda _pid: cores)
    genesis = replace(make_genesis(rules=default_rule_set_pin("lifecycle", 2)), version=2)
    state, checks = genesis_state(genesis), TransactionChecks(genesis)
    raws = make_raws(6, chain_id_of(genesis))
    raws += [encode(sign_records(RECORDS[i : i + 1], chain_id=chain_id_of(genesis))) for i in range(3)]
    assert len(raws[6]) < BYTES_MIN <= len(raws[0])
    begun: list[int] = []

    def begin_one(raw: bytes, **place: Any) -> RunningCheck | None:
        begun.append(raws.index(raw))
        return begin_check(raw, **place)

    at_turn: list[int] = []

    def check_one(raw: bytes, **place: Any) -> CheckedTransaction:
        at_turn.append(raws.index(raw))
        return check_transaction(raw, **place)

    monkeypatch.setattr(transaction_checks, "begin_check", begin_one)
    monkeypatch.setattr(transaction_checks, "check_transaction", check_one)
    for _ in range(2):
        checks.start_checks(raws[:6], state.keys.get, state)
    valid = []
    for index, raw in enumerate(raws):
        with suppress(RuleViolation):
            checks.check(raw, state.keys.get, state)
            valid.append(index)
    return begun, at_turn, valid


def test_long_transactions_are_checked_by_workers_before_their_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_ahead(monkeypatch, {0, 1}) == ([0, 1, 2, 3, 4, 5], [6, 7, 8], [0, 1, 2, 3, 5, 6, 7, 8])


def test_one_core_checks_every_transaction_at_its_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_ahead(monkeypatch, {3}) == ([], list(range(9)), [0, 1, 2, 3, 5, 6, 7, 8])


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


def test_batch_check_agrees_with_single_checks() -> None:
    genesis = replace(make_genesis(rules=default_rule_set_pin("lifecycle", 2)), version=2)
    state, checks = genesis_state(genesis), TransactionChecks(genesis)
    good, bad = RECORDS[:1], [good_record(Random(0), QualityMethod.G107_1)]
    made = [sign_records(records, chain_id=chain_id_of(genesis), created_ms=NOW_MS + i)
            for i, records in enumerate([good, bad, good, good])]  # fmt: skip
    made[2] = replace(made[2], signature=made[0].signature)
    raws = [encode(one) for one in made]
    together = checks.check_together([*raws, b"no transaction"], state.keys.get, state)
    assert together == [
        checks.check(raws[0], state.keys.get, state), None, None, checks.check(raws[3], state.keys.get, state), None,
    ]  # fmt: skip


FORKING = """
import os, sys, warnings
from tests.ledgerd.node.core.test_transaction_checks import begin, make_raws
from ledger.rules.record_checks_in_c import start_workers

warnings.simplefilter("ignore")
start_workers(2)
raws = make_raws(12)
begun = [begin(raw) for raw in raws]
child = os.fork()
good = [check.finish() is not None for check in begun]
if not child:
    os._exit(0 if good == [i % 5 != 4 for i in range(12)] and begin(raws[0]).finish() else 1)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.slow
def test_forked_process_checks_transactions_without_workers() -> None:
    assert subprocess.run([sys.executable, "-c", FORKING], timeout=60, check=False).returncode == 0


FORKING_AT_REST = """
import os, signal, sys, time, warnings
from tests.ledgerd.node.core.test_transaction_checks import begin, make_raws
from ledger.rules.record_checks_in_c import start_workers

warnings.simplefilter("ignore")
start_workers(2)
raw = make_raws(1)[0]
time.sleep(0.1)  # until they wait for work
child = os.fork()
if not child:
    signal.alarm(20)
    start_workers(2)
    for _ in range(20):
        time.sleep(0.005)
        begin(raw).finish()
    os._exit(0)
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


def test_a_forked_process_may_have_workers_of_its_own() -> None:
    """Those of its parent, which are not there, are not waited for."""
    assert subprocess.run([sys.executable, "-c", FORKING_AT_REST], timeout=60, check=False).returncode == 0
