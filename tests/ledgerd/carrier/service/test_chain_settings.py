"""Invalid settings are refused with the file and the option."""

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.mediation.trunks.trunks_file import format_trunk, parse_trunk, read_trunks, write_trunks
from ledgerd.carrier.service.chain_settings import node_config, read_platform, settlement_settings
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.remote import Client
from tests.kits.carrier_kit import make_carrier, make_chain


def chain_with(folder, **settings):
    return make_chain(make_carrier(folder, "alpha", **settings), make_carrier(folder, "beta"))[0]


@pytest.mark.parametrize(
    ("node", "problem"),
    [
        ({"data": "/srv"}, "is managed by the service"),
        ({"retenshun": "1d"}, "unknown"),
        ({"retention": 7}, "retention"),
    ],
)
def test_invalid_node_options(tmp_path, node, problem):
    with pytest.raises(ConfigError, match=problem) as raised:
        node_config(chain_with(tmp_path, node=node))
    assert "carrier.toml: node." in raised.value.where


def test_a_chain_overrides_the_carrier_and_gets_the_region_of_the_platform(tmp_path):
    chain = chain_with(tmp_path, node={"rebuild": "no", "archive": "s"}, settlement={"tolerance": "1.50", "wait": 9})
    chain.settings_file.write_text('[node]\nrebuild = "keep"\n')
    chain.carrier.agent_config.write_text('region = "GB"\n')
    config = node_config(chain)
    assert (config.rebuild, config.archive, config.region) == ("keep", "s", "GB")
    settings = settlement_settings(chain, Client(chain.api_url))
    assert (settings.tolerance, settings.wait_ms) == (15_000, 9_000)


def test_the_options_of_a_separate_agent_are_refused(tmp_path):
    carrier = make_carrier(tmp_path, "alpha")
    carrier.agent_config.write_text('nodes = ["http://127.0.0.1:1"]\n')
    with pytest.raises(ConfigError, match=r"agent\.toml: nodes"):
        read_platform(carrier)


def test_trunks_are_written_as_given_and_keep_comments(tmp_path):
    carrier = make_carrier(tmp_path, "alpha")
    carrier.trunks.write_text('# from the NOC\n[partners.gamma]\ntrunk = "gamma-*"\n')
    texts = ["2001:db8::/32", 'variables.gateway=a="b"', "incoming:channel=PJSIP/beta-*", "outgoing:channel=ü"]
    write_trunks(carrier, "beta", map(parse_trunk, texts[:2]))
    write_trunks(carrier, "beta", map(parse_trunk, texts[1:]), keep=True)
    assert [format_trunk(trunk) for trunk in read_trunks(carrier)["beta"]] == texts
    write_trunks(carrier, "beta", [])
    assert read_trunks(carrier) == {"gamma": [Trunk("trunk", "gamma-*")]}
    assert carrier.trunks.read_text().startswith("# from the NOC\n")


def test_trunk_direction_is_inferred_from_the_field_name():
    found = [
        parse_trunk(f"{name}=x").direction for name in ("channel", "egress_trunk", "trunk", "dst", "outgoing:channel")
    ]
    assert found == ["incoming", "outgoing", "", "", "outgoing"]


@pytest.mark.parametrize("text", ["", "sbc.example", "10.0.0.1/8", "=x", "trunk=", "address=sbc", "incoming:10.0.0.1"])
def test_invalid_trunks_are_refused(text):
    with pytest.raises(ConfigError, match="invalid trunk"):
        parse_trunk(text)
