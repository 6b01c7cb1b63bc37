"""The carrier's directory: how it is created, found, read and changed."""

import pytest

from ledger.errors import ConfigError, StoreError
from ledgerd.base.http.certificates import read_certificate
from ledgerd.carrier.installation import creation
from ledgerd.carrier.installation.directory import Carrier, CarrierSettings, ChainKeys
from tests.kits.carrier_kit import make_carrier, make_chain, two_carriers


def test_a_new_directory_is_private_and_is_found_by_the_environment(tmp_path, monkeypatch):
    made = make_carrier(tmp_path, "alpha", api="0.0.0.0:8000", node={"region": "GB"})
    monkeypatch.setenv("LEDGERD_HOME", str(made.path))
    found = Carrier.open()
    assert (made.settings, "http://127.0.0.1:8000") == (found.settings, found.api_url)
    assert [file for file in (made.path, *made.path.rglob("*")) if file.stat().st_mode & 0o077] == []
    read_certificate(found.tls_certificate, found.tls_key)


def test_existing_files_are_never_overwritten(tmp_path):
    key = make_carrier(tmp_path, "alpha").govern_key
    before = key.read_bytes()
    with pytest.raises(ConfigError, match="already initialised"):
        make_carrier(tmp_path, "alpha")
    key.with_name("carrier.toml").unlink()
    with pytest.raises(ConfigError, match="not empty"):
        make_carrier(tmp_path, "alpha")
    assert before == key.read_bytes()


@pytest.mark.parametrize("failing", ["govern.pub", "carrier.toml"])
def test_an_interrupted_creation_can_be_repeated(tmp_path, monkeypatch, failing):
    write = creation.replace_file

    def fail(path, data):
        if path.name == failing:
            raise OSError(28, "No space left on device")
        write(path, data)

    with monkeypatch.context() as patch, pytest.raises(StoreError):
        patch.setattr(creation, "replace_file", fail)
        creation.create_carrier(tmp_path, CarrierSettings(name="alpha"))
    creation.create_carrier(tmp_path, CarrierSettings(name="alpha"))
    assert Carrier.open(tmp_path).name == "alpha"


def test_a_chain_must_be_named_once_there_are_several(tmp_path):
    with_beta, _ = two_carriers(tmp_path)
    alpha = with_beta.carrier
    assert alpha.chain().name == "beta"
    with_gamma, _ = make_chain(alpha, make_carrier(tmp_path, "gamma"))
    with pytest.raises(ConfigError, match=r"--chain is required.*beta \| gamma"):
        alpha.chain()
    with pytest.raises(ConfigError, match="no such chain"):
        alpha.chain("../beta")
    with pytest.raises(ConfigError, match="already exists"):
        alpha.add_chain("gamma", with_gamma.read_genesis(), ChainKeys.generate(), with_gamma.read_settings())


def test_an_endpoint_can_be_added_as_it_is_written_for_init(tmp_path):
    carrier = make_carrier(tmp_path, "alpha")
    carrier.settings_file.write_text('name = "alpha"\nendpoint = "ledger.alpha.example"\n')
    assert Carrier.open(carrier.path).settings.endpoint == "wss://ledger.alpha.example:9090"
    carrier.settings_file.write_text('name = "alpha"\nendpoint = "no host"\n')
    with pytest.raises(ConfigError, match="invalid endpoint"):
        Carrier.open(carrier.path)
