"""Which genesis is trusted where nobody names one: it is said, and no honest node is a liar for it."""

import shutil
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledger.genesis import chain_id_of, genesis_to_json
from ledgerd.base.runtime.keyfile import DEVELOPMENT_NAMES
from ledgerd.cli.verify import auditor_files
from ledgerd.cli.verify.auditor_files import trusted_genesis
from ledgerd.cli.verify.target_detection import load_genesis
from tests.integration.api_node import make_genesis

DEVELOPMENT = Path(__file__).parents[4] / "genesis.json"


@pytest.fixture(autouse=True)
def _here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_implicit_use_of_the_development_genesis_is_announced(capsys: pytest.CaptureFixture[str]) -> None:
    shutil.copy(DEVELOPMENT, "genesis.json")
    chain_id = chain_id_of(trusted_genesis(None)).hex()
    told = f"genesis: genesis.json; chain {chain_id}, a development chain with publicly known keys\n"
    assert capsys.readouterr().err == told
    trusted_genesis(DEVELOPMENT)
    assert capsys.readouterr().err == ""
    assert DEVELOPMENT_NAMES == auditor_files.DEVELOPMENT_NAMES


def test_node_of_another_chain_is_not_reported_as_dishonest(monkeypatch: pytest.MonkeyPatch) -> None:
    shutil.copy(DEVELOPMENT, "genesis.json")
    other = chain_id_of(make_genesis()).hex()
    monkeypatch.setattr(auditor_files, "_fetch_chain_id", {"http://silent": "", "http://other": other}.get)
    trusted_genesis(None, ["http://silent"])
    with pytest.raises(ConfigError, match="this node is on a different chain") as caught:
        trusted_genesis(None, ["http://silent", "http://other"])
    assert (caught.value.where, caught.value.actual) == ("http://other", other)
    assert "--genesis FILE" in caught.value.hint
    # Who names a file means it: then a node that is of another chain does not hold.
    Path("given.json").write_bytes(genesis_to_json(make_genesis()))
    assert trusted_genesis(Path("given.json"), ["http://other"]) == make_genesis()


@pytest.mark.parametrize("begin", ['{"version": 3, "chain_id": "%s"}', "ledgerd/%s\n20\n"], ids=["receipt", "note"])
def test_target_of_another_chain_asks_for_a_genesis_file(begin: str) -> None:
    shutil.copy(DEVELOPMENT, "genesis.json")
    target, own = Path("target"), chain_id_of(trusted_genesis(None)).hex()
    target.write_text(begin % own)
    load_genesis(None, "target", None)
    target.write_text(begin % ("5a" * 32))
    with pytest.raises(
        ConfigError, match=r"no genesis file was specified, and .*genesis\.json belongs to a different chain"
    ):
        load_genesis(None, "target", None)
    load_genesis(None, "target", Path("genesis.json"))


def test_missing_genesis_file_is_an_error() -> None:
    with pytest.raises(ConfigError, match="a genesis file is required"):
        trusted_genesis(None)
