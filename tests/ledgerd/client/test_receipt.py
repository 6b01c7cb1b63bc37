"""Receipts that hold, and forged ones that do not: the tables that every verifier of the project is tested with."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ledgerd import InvalidReceipt, WrongArgument, check_receipt
from ledgerd.client.genesis import read_genesis

VECTORS = Path(__file__).parents[2] / "vectors"
GOOD = json.loads((VECTORS / "receipts.json").read_bytes())
FORGED = json.loads((VECTORS / "receipt_forgeries.json").read_bytes())


@pytest.mark.parametrize("one", GOOD["receipts"], ids=lambda one: one["name"])
def test_valid_receipts_verify_with_the_expected_values(one: dict[str, Any]) -> None:
    expected = one["expected"]
    found = check_receipt(one["file"].encode(), GOOD["genesis"][one["genesis"]].encode())
    shown = {
        field["name"]: field["value"] if "value" in field else bytes.fromhex(field["value_hex"])
        for field in json.loads(one["file"]).get("revealed", [])
    }
    assert found.revealed == shown
    assert found.counts == (not expected["void"])
    names = expected.keys() - {"revealed", "void"}
    assert {name: getattr(found, name) for name in names} == {name: expected[name] for name in names}


def forged_file(forgery: dict[str, Any]) -> bytes:
    if "file" in forgery:
        return forgery["file"].encode()
    good = json.loads(FORGED["good"])
    changed = {name: value for name, value in good.items() if name not in forgery["remove"]}
    return json.dumps({**changed, **forgery["set"]}).encode()


def test_every_forgery_is_refused_at_its_step() -> None:
    genesis = FORGED["genesis"].encode()
    check_receipt(FORGED["good"].encode(), genesis)
    found = {}
    for forgery in FORGED["forgeries"]:
        try:
            found[forgery["name"]] = str(check_receipt(forged_file(forgery), genesis))
        except InvalidReceipt as error:
            found[forgery["name"]] = error.where
    assert found == {forgery["name"]: forgery["where"] for forgery in FORGED["forgeries"]}
    assert len(found) > 80


def changed(value: Any) -> Iterator[Any]:
    """Yield a JSON value with one scalar of it changed, for each of them."""
    if isinstance(value, dict | list):
        for place in value if isinstance(value, dict) else range(len(value)):
            for one in changed(value[place]):
                copy = value.copy()
                copy[place] = one
                yield copy
    elif isinstance(value, str):
        yield value[:-1] + ("1" if value[-1:] != "1" else "0")
    else:
        yield 1 if value is None else value + 1


@pytest.mark.parametrize("one", GOOD["receipts"][:7], ids=lambda one: one["name"])
def test_nothing_in_a_receipt_can_be_changed(one: dict[str, Any]) -> None:
    genesis = read_genesis(GOOD["genesis"][one["genesis"]].encode())
    files = [json.dumps(file).encode() for file in changed(json.loads(one["file"]))]
    for file in files:
        with pytest.raises(InvalidReceipt):
            check_receipt(file, genesis)
    assert len(files) > 40


@pytest.mark.parametrize(
    ("genesis", "words"),
    [
        (b"", "invalid genesis file"),
        (b"[]", "invalid genesis file"),
        (b'{"version": 1}', "missing required field"),
        ("none.json", "cannot read the file: No such file"),
    ],
)
def test_invalid_genesis_is_refused(genesis: bytes | str, words: str) -> None:
    with pytest.raises(WrongArgument, match=words):
        check_receipt(FORGED["good"].encode(), genesis)


def test_genesis_with_a_mismatched_chain_id_is_refused() -> None:
    document = json.loads(FORGED["genesis"])
    with pytest.raises(WrongArgument, match="the chain_id does not match the file's contents"):
        read_genesis(json.dumps({**document, "name": "other"}).encode())


def test_receipt_and_genesis_can_be_given_as_file_paths(tmp_path: Path) -> None:
    (tmp_path / "genesis.json").write_text(FORGED["genesis"])
    receipt = check_receipt(FORGED["good"].encode(), tmp_path / "genesis.json")
    receipt.save(tmp_path / "receipt.json")
    assert check_receipt(tmp_path / "receipt.json", str(tmp_path / "genesis.json")) == receipt
    assert "it counts" in str(receipt)
    assert len(repr(receipt)) < 3_000


@pytest.mark.parametrize("exists", [False, True])
def test_only_the_owner_can_read_a_saved_receipt_with_private_fields(tmp_path: Path, *, exists: bool) -> None:
    one = next(one for one in GOOD["receipts"] if json.loads(one["file"]).get("revealed"))
    file = tmp_path / "receipt.json"
    if exists:
        file.touch()
        file.chmod(0o644)
    check_receipt(one["file"].encode(), GOOD["genesis"][one["genesis"]].encode()).save(file)
    assert (file.stat().st_mode & 0o777, file.read_text()) == (0o600, one["file"])
