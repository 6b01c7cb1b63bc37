"""Both verifiers agree on a sample of mutated chains and receipts.

For more, run ``./scripts/differential --count 20000``.
"""

from collections.abc import Iterator
from pathlib import Path
from random import Random
from unittest.mock import patch

import pytest

from ledger.errors import ConfigError
from ledger.genesis import chain_id_of, genesis_from_json
from ledger.rules.ruleset import RuleSet
from ledgerd.audit.reference import chain, rules, state, transactions
from tests.ledgerd.audit.reference.agreement import audited, referred
from tests.ledgerd.audit.reference.differential import (
    audited_receipt,
    judge,
    judge_receipts,
    main,
    outcome,
    referred_receipt,
    remembering,
)
from tests.ledgerd.audit.reference.mutations import KINDS, mutant
from tests.ledgerd.audit.reference.receipt_mutations import genesis_mutant, good_receipts, receipt_mutant
from tests.ledgerd.audit.reference.worlds import world

SHARE = 60
"""Mutants of each of ``PARTS`` parts, so that several processes share them."""
PARTS = 6


@pytest.fixture(scope="module", autouse=True)
def remembered() -> Iterator[None]:
    with remembering():
        yield


@pytest.mark.slow
@pytest.mark.parametrize("part", range(PARTS))
def test_both_agree_on_mutants_of_chains(part: int) -> None:
    tally = judge(range(part * SHARE, (part + 1) * SHARE))
    assert tally.disagreements == []
    assert tally.verdicts.total() == SHARE
    # Not all for one reason, and some are good.
    assert len(tally.places) > 15
    assert sum(count for (_kind, verdict), count in tally.verdicts.items() if verdict == "ok") > 3


@pytest.mark.slow
def test_both_agree_on_mutants_of_receipts() -> None:
    tally = judge_receipts(range(200))
    assert tally.disagreements == []
    assert len(tally.places) > 15
    assert sum(count for (_kind, verdict), count in tally.verdicts.items() if verdict == "ok") > 20


def test_mutant_is_determined_by_its_seed() -> None:
    for seed in range(40):
        assert mutant(seed)[::2] == mutant(seed)[::2]
        assert receipt_mutant(seed) == receipt_mutant(seed)


def test_seed_that_forges_an_unsigned_certificate_yields_a_mutant() -> None:
    """Seed 905729 once forged such a certificate, and then could not read it."""
    assert mutant(905_729)


@pytest.mark.slow
def test_every_kind_is_drawn() -> None:
    assert {mutant(seed)[0] for seed in range(360)} == set(KINDS)


@pytest.mark.parametrize("part", range(3))
def test_both_take_the_same_genesis_files(part: int) -> None:
    """Where one says what chain it is, and has its rules, the other does; which field is wrong is not compared."""
    taken = 0
    for seed in range(part * 100, (part + 1) * 100):
        data = genesis_mutant(seed)
        mine = chain_named(data)
        assert (seed, mine) == (seed, chain_named_by_reference(data))
        taken += mine is not None
    assert 10 < taken < 90


def chain_named(data: bytes) -> str | None:
    try:
        genesis = genesis_from_json(data)
        RuleSet(genesis.rules, carbon_basis=genesis.parameters.carbon_basis)
    except ConfigError:
        return None
    return chain_id_of(genesis).hex()


def chain_named_by_reference(data: bytes) -> str | None:
    try:
        genesis = state.read_genesis(data)
        rules.load_tables(genesis.rules, genesis.parameters.carbon_basis)
    except chain.Unusable:
        return None
    return chain.tagged_hash("genesis", genesis).hex()


@pytest.mark.parametrize(("name", "shown"), [("", "''"), ("[ath", "[ath"), ("[0]", "[0]")])
def test_implementations_name_an_unknown_field_identically(name: str, shown: str) -> None:
    """Without a name, or with one like an index, its place was spelled differently until the two disagreed."""
    text, genesis_json = good_receipts()[0]
    data = text.replace('"record":{', f'"record":{{"{name}":1,').encode()
    assert audited_receipt(data, genesis_from_json(genesis_json))[0] == ("not ok", 0, f"record.{shown}")
    assert referred_receipt(data, genesis_json)[0] == ("not ok", 0, f"record.{shown}")


# -- a verifier with a fault is found out ------------------------------------------------------------------------------


FAULTS = {
    "void records": (transactions, "EDGE_MS", 0, "record_repeated"),
    "seals": (chain.Chain, "check_producer_signature", lambda *_given: None, "sealed_by_another"),
    "certificates": (chain, "check_certificate", lambda *_given: None, "certificate_changed"),
    "proposals": (state, "_check_proposal", lambda *_given: None, "deeds_added"),
}
"""What is wrong then, and which kind of mutant shows it."""


@pytest.mark.parametrize("name", FAULTS)
def test_fault_injected_into_the_reference_causes_a_disagreement(name: str) -> None:
    place, attribute, wrong, kind = FAULTS[name]
    w = world("governed")
    with patch.object(place, attribute, wrong):
        mutants = (KINDS[kind](Random(seed), w) for seed in range(200))
        assert any(outcome(audited, data, w.genesis, w.rules) != outcome(referred, data, w.genesis) for data in mutants)


def test_command_exits_zero_and_reports_no_disagreements(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert (
        main(["--count", "4", "--receipts", "2", "--seed", "7", "--jobs", "1", "--keep", str(tmp_path / "m.export")])
        == 0
    )
    assert capsys.readouterr().out.splitlines()[-1].endswith("0 disagreements")
