"""Whoever holds all keys but a quorum's, and any number of good receipts, makes none that a stranger takes."""

import gc
import json
import sys
from pathlib import Path

import pytest

from ledger.errors import InvalidProof
from ledger.genesis import genesis_from_json, genesis_to_json
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.audit.reference.receipts import verify_receipt_facts
from ledgerd.audit.reference.wire import Refused
from ledgerd.cli.verify.verify import main
from tests.ledgerd.audit.receipts.forgeries import FORGERIES, Kit, make_kit
from tests.ledgerd.audit.reference.agreement import signatures_remembered


@pytest.fixture(scope="module")
def kit() -> Kit:
    return make_kit()


def test_unforged_originals_are_valid(kit: Kit) -> None:
    verdict = verify_receipt(kit.text.encode(), kit.world.genesis)
    assert (verdict.set_id, verdict.void, [field.name for field in verdict.revealed]) == (2, False, ["caller"])


def test_catalogue_has_at_least_40_distinct_forgeries(kit: Kit) -> None:
    texts = {one.text(kit) for one in FORGERIES.values()}
    assert (len(FORGERIES) >= 40, len(texts)) == (True, len(FORGERIES))
    assert all(one.about.endswith(".") for one in FORGERIES.values())


@pytest.mark.parametrize("name", FORGERIES)
def test_command_refuses_a_forgery_and_names_the_failed_step(
    name: str, kit: Kit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """With the genesis file alone, and no network."""
    genesis, receipt, report = tmp_path / "genesis.json", tmp_path / "receipt.json", tmp_path / "report.json"
    genesis.write_bytes(genesis_to_json(kit.world.genesis))
    receipt.write_text(FORGERIES[name].text(kit), encoding="utf-8")
    arguments = ["ledger-verify", "receipt", receipt, "--genesis", genesis, "--json", report]
    monkeypatch.setattr(sys, "argv", list(map(str, arguments)))
    try:
        with pytest.raises(SystemExit) as caught:
            main()
    finally:
        gc.enable()
    said = capsys.readouterr().out
    assert (caught.value.code, said.startswith("NOT OK: receipt, field "), said.count("\n")) == (1, True, 1)
    found = json.loads(report.read_bytes())
    assert (found["ok"], found["field"]) == (False, FORGERIES[name].where)


def test_published_forgeries_are_refused_at_the_stated_step() -> None:
    vectors = json.loads((Path(__file__).parents[3] / "vectors" / "receipt_forgeries.json").read_text())
    genesis = genesis_from_json(vectors["genesis"].encode(), where="genesis")
    good = json.loads(vectors["good"])
    assert verify_receipt(vectors["good"].encode(), genesis).set_id == 2
    assert [case["name"] for case in vectors["forgeries"]] == list(FORGERIES)
    for case in vectors["forgeries"]:
        text = case.get("file")
        if text is None:
            text = json.dumps(
                {name: value for name, value in (good | case["set"]).items() if name not in case["remove"]}
            )
        with pytest.raises(InvalidProof) as caught:
            verify_receipt(text.encode(), genesis)
        assert caught.value.where == case["where"]


def test_the_second_implementation_refuses_them_at_the_same_step(kit: Kit) -> None:
    genesis = genesis_to_json(kit.world.genesis)
    with signatures_remembered():
        assert verify_receipt_facts(kit.text.encode(), genesis).set_id == 2
        for name, one in FORGERIES.items():
            with pytest.raises(Refused) as caught:
                verify_receipt_facts(one.text(kit).encode(), genesis)
            # It names the step, and no more of what is inside a path or a field shown.
            assert (name, caught.value.where) == (name, one.where[: len(caught.value.where)])
            assert caught.value.where
