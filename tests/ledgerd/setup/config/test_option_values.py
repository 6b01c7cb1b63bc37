"""Addresses and networks in options, as an operator writes them."""

import pytest

from ledger.errors import ConfigError
from ledgerd.setup.config.options import NodeConfig, load_config


def test_proxies_are_addresses_and_networks() -> None:
    found = load_config({"trusted_proxies": "192.0.2.7, 10.0.0.0/8,2001:db8::1"}, {}).trusted_proxies
    assert [str(one) for one in found] == ["192.0.2.7/32", "10.0.0.0/8", "2001:db8::1/128"]
    assert [str(one) for one in NodeConfig().trusted_proxies] == ["127.0.0.0/8", "::1/128"]
    assert load_config({"trusted_proxies": ""}, {}).trusted_proxies == ()


@pytest.mark.parametrize("text", ["proxy.example", "10.0.0.1/8", "192.0.2.7:443"])
def test_invalid_address_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="invalid address") as caught:
        load_config({}, {"LEDGERD_TRUSTED_PROXIES": text})
    assert caught.value.where == "LEDGERD_TRUSTED_PROXIES"
