"""The reference verifier passes all test vectors, and agrees with the audit on valid and forged chains."""

import ast
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ledger.codec import encode
from ledger.errors import ConfigError, InvalidProof
from ledger.genesis import Genesis, genesis_from_json, genesis_to_json
from ledger.rules.ruleset import RuleSet
from ledgerd.audit.receipts.receipt import verify_receipt as audit_receipt
from ledgerd.audit.reference import verify_receipt
from ledgerd.audit.reference.__main__ import main
from ledgerd.audit.reference.wire import Unusable
from tests.ledgerd.audit.chain.test_verify import CONTENTS, END
from tests.ledgerd.audit.chains import FIVE, NEXT_KEY, NODE_KEYS, Cluster, govern, make_genesis, rules_of
from tests.ledgerd.audit.forgery import Forgery, all_variants, replay
from tests.ledgerd.audit.receipts.receipt_changes import changed, leaves, others
from tests.ledgerd.audit.reference.agreement import audited, referred, signatures_remembered
from tests.ledgerd.audit.tamper import Parts, take_apart

VARIANTS = {name: variant for name, variant in all_variants().items() if variant.field}


@pytest.fixture(scope="module", autouse=True)
def _quick() -> Iterator[None]:
    with signatures_remembered():
        yield


@pytest.fixture(scope="module")
def rules(genesis: Genesis) -> RuleSet:
    return rules_of(genesis)


@pytest.fixture(scope="module")
def governed() -> Forgery:
    genesis = make_genesis(name="governed", members=FIVE, seats=4)
    cluster = Cluster(genesis)
    govern(cluster)
    parts = take_apart(cluster.peers[0].store, genesis)
    return Forgery(parts, replay(parts, rules_of(genesis)), {k.key_id: k for k in (*NODE_KEYS.values(), NEXT_KEY)})


def test_implementations_accept_a_valid_chain(original: Parts, rules: RuleSet) -> None:
    data = original.to_export()
    assert referred(data, original.genesis) == audited(data, original.genesis, rules)
    assert referred(data, original.genesis)[0] == ("ok", 14, "")


def test_implementations_agree_on_a_chain_with_governance_changes(governed: Forgery) -> None:
    parts = governed.parts
    data = parts.to_export()
    assert referred(data, parts.genesis) == audited(data, parts.genesis, rules_of(parts.genesis))


@pytest.mark.parametrize("name", [*CONTENTS, *END])
def test_implementations_refuse_a_tampered_chain_at_the_same_place(name: str, parts: Parts, rules: RuleSet) -> None:
    (CONTENTS | END)[name][0](parts)
    data = parts.to_export()
    place, sentence = referred(data, parts.genesis)
    assert (place, sentence[:6]) == (audited(data, parts.genesis, rules)[0], "NOT OK")


@pytest.mark.parametrize("name", VARIANTS)
def test_implementations_agree_on_forged_chains(name: str, governed: Forgery) -> None:
    forged = governed.copy()
    VARIANTS[name].forge(forged)
    data = forged.parts.to_export()
    assert (
        referred(data, forged.parts.genesis)[0]
        == audited(data, forged.parts.genesis, rules_of(forged.parts.genesis))[0]
    )


def test_implementations_name_a_malformed_body_item_identically(parts: Parts, rules: RuleSet) -> None:
    """As ``body[1].tx_id``: it was ``body.[1].tx_id`` until the two disagreed."""
    body = [encode(item) for item in parts.body(9)]
    parts.put(9, body=b"\x92" + body[0] + b"\x92\x01" + body[1][35:])
    data = parts.to_export()
    assert referred(data, parts.genesis)[0] == ("not ok", 9, "body[1].tx_id")
    assert audited(data, parts.genesis, rules)[0] == ("not ok", 9, "body[1].tx_id")


def test_implementations_refuse_an_oversized_body(parts: Parts, rules: RuleSet) -> None:
    parts.put(9, body=b"\xdd\x00\x01\x00\x00" + encode(parts.body(9)[0]) * 65_536)
    data = parts.to_export()
    assert referred(data, parts.genesis)[0] == ("not ok", 9, "body") == audited(data, parts.genesis, rules)[0]


def test_implementations_agree_on_truncated_or_corrupt_exports(original: Parts, rules: RuleSet) -> None:
    data = original.to_export()
    for place in range(0, len(data), 4_999):
        flipped = bytearray(data)
        flipped[place] ^= 0x55
        for made in (data[:place], bytes(flipped), data[:place] + data[place + 1 :]):
            assert referred(made, original.genesis)[0] == audited(made, original.genesis, rules)[0]


def test_implementations_refuse_an_export_with_another_genesis(original: Parts) -> None:
    other = make_genesis(name="another")
    assert referred(original.to_export(), other)[0] == ("not ok", 0, "genesis")
    assert referred(original.to_export(), other)[0] == audited(original.to_export(), other)[0]


def test_command_verifies_exports_and_receipts_and_sets_the_exit_code(
    original: Parts, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    genesis, chain, receipt = (tmp_path / name for name in ("genesis.json", "chain.export", "receipt.json"))
    case = RECEIPTS["receipts"][0]
    chain.write_bytes(original.to_export())
    genesis.write_bytes(genesis_to_json(original.genesis))
    assert main([str(chain), str(genesis)]) == 0
    assert capsys.readouterr().out.startswith(
        "OK: 14 blocks, 110 records (26 void), 1 election, last block dated 2026-09-21T14:14:13Z, "
        "final at height 14 id "
    )
    chain.write_bytes(original.to_export()[:-1])
    assert main([str(chain), str(genesis)]) == 1
    assert capsys.readouterr().out.startswith(f"NOT OK: damaged store at height 15, {chain} at ")
    receipt.write_text(case["file"])
    genesis.write_text(RECEIPTS["genesis"][case["genesis"]])
    assert main([str(receipt), str(genesis)]) == 0
    assert capsys.readouterr().out.startswith("OK: record 5 of transaction ")
    assert main([str(chain), str(receipt)]) == 2
    assert main([str(chain)]) == 2
    assert main([str(tmp_path / "none"), str(genesis)]) == 2


VECTORS = Path(__file__).parents[3] / "vectors"
RECEIPTS = json.loads((VECTORS / "receipts.json").read_bytes())


def audited_receipt(data: bytes, genesis: Genesis) -> str:
    try:
        return audit_receipt(data, genesis).sentence()
    except InvalidProof as error:
        return error.where


def referred_receipt(data: bytes, genesis_json: bytes) -> str:
    verdict = verify_receipt(data, genesis_json)
    assert verdict.sentence[:6] == ("OK: re" if verdict.ok else "NOT OK")
    return verdict.sentence if verdict.ok else verdict.where


@pytest.mark.slow
@pytest.mark.parametrize("number", range(len(RECEIPTS["receipts"])))
def test_a_receipt_with_any_field_changed(number: int) -> None:
    case = RECEIPTS["receipts"][number]
    genesis_json = RECEIPTS["genesis"][case["genesis"]].encode()
    genesis, document = genesis_from_json(genesis_json), json.loads(case["file"])
    good = case["file"].encode()
    assert referred_receipt(good, genesis_json) == audited_receipt(good, genesis)
    # Every fourth field: which ones depends on the receipt.
    for place, path in enumerate(leaves(document)):
        if place % 4 != number % 4:
            continue
        here: Any = document
        for step in path:
            here = here[step]
        name = next(step for step in reversed(path) if isinstance(step, str))
        for value in others(here, name)[:6]:
            data = changed(document, path, value)
            found, referred = audited_receipt(data, genesis), referred_receipt(data, genesis_json)
            # Of a packed part that cannot be read, the second implementation also names the place inside.
            assert (path, value, bool(found), referred[: len(found)]) == (path, value, True, found)


def test_published_forgeries_are_refused_at_the_stated_step() -> None:
    """Each of the published ones is refused, at the place that the vectors give."""
    vectors = json.loads((VECTORS / "receipt_forgeries.json").read_bytes())
    genesis_json, good = vectors["genesis"].encode(), json.loads(vectors["good"])
    assert verify_receipt(vectors["good"].encode(), genesis_json).ok
    for case in vectors["forgeries"]:
        changed_good = good | case.get("set", {})
        made = {name: value for name, value in changed_good.items() if name not in case.get("remove", [])}
        verdict = verify_receipt((case.get("file") or json.dumps(made)).encode(), genesis_json)
        assert (case["name"], verdict.ok, verdict.where) == (case["name"], False, case["where"])
    assert len(vectors["forgeries"]) >= 40


@pytest.mark.parametrize("data", [b"", b"{", b"[]", b"{}", b'{"version":3,"version":3}', b'"\xff"', b"[" * 100_000])
def test_invalid_receipt_is_refused(data: bytes, genesis: Genesis) -> None:
    assert referred_receipt(data, genesis_to_json(genesis)) == audited_receipt(data, genesis)


@pytest.mark.parametrize(
    ("encoding", "holds"), [("utf-8-sig", True), ("utf-16", False), ("utf-16-le", False), ("utf-32-be", False)]
)
def test_a_receipt_and_a_genesis_are_utf_8(encoding: str, holds: bool) -> None:
    """Some programs guess other encodings, and some do not: a receipt would hold for the ones alone."""
    case = RECEIPTS["receipts"][0]
    genesis_text, data = RECEIPTS["genesis"][case["genesis"]], case["file"].encode(encoding)
    found = referred_receipt(data, genesis_text.encode())
    assert found == audited_receipt(data, genesis_from_json(genesis_text.encode()))
    assert found.startswith("OK: " if holds else "receipt")
    if holds:
        assert verify_receipt(data, genesis_text.encode(encoding)).ok
        return
    with pytest.raises(Unusable):
        verify_receipt(case["file"].encode(), genesis_text.encode(encoding))
    with pytest.raises(ConfigError, match="invalid JSON"):
        genesis_from_json(genesis_text.encode(encoding))


@pytest.mark.parametrize("name", ["x\nOK: it counts", "\x1b[31mred", "\ud800", "x" * 1_000])
def test_unknown_field_name_is_escaped_and_truncated_in_the_verdict(name: str) -> None:
    """Whoever makes a receipt must not write the verdict: the name of an unknown field is shown escaped, and cut."""
    case = RECEIPTS["receipts"][0]
    genesis_json = RECEIPTS["genesis"][case["genesis"]].encode()
    twice = f",{json.dumps(name)}:1,{json.dumps(name)}:2}}".encode()
    for end, what in ((f",{json.dumps(name)}:1}}".encode(), "unknown field"), (twice, "duplicate field")):
        data = case["file"].encode().rstrip()[:-1] + end
        with pytest.raises(InvalidProof) as caught:
            audit_receipt(data, genesis_from_json(genesis_json))
        verdict = verify_receipt(data, genesis_json)
        assert verdict.sentence == f"NOT OK: receipt, field {verdict.where}: {what}"
        assert caught.value.where == verdict.where == ascii(name)[1:-1][:100]


# -- nothing shared ----------------------------------------------------------------------------------------------------

PACKAGES = {"ecdsa", "msgpack"}


def test_reference_imports_no_other_project_module() -> None:
    found: dict[str, set[str]] = {}
    for path in sorted((Path(__file__).parents[4] / "ledgerd" / "audit" / "reference").glob("*.py")):
        for node in ast.walk(ast.parse(path.read_bytes())):
            names = [alias.name for alias in node.names] if isinstance(node, ast.Import) else []
            names += [node.module or "."] if isinstance(node, ast.ImportFrom) else []
            for name in names:
                found.setdefault(path.stem, set()).add(name)
    own = {f"ledgerd.audit.reference.{name}" for name in found}
    assert len(own) >= 8
    assert {name for names in found.values() for name in names - own} - PACKAGES <= sys.stdlib_module_names | {
        "collections.abc"
    }
