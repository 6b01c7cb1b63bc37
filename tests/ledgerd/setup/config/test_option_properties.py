"""What holds for every configuration option: wrong types are refused, and secret files are checked."""

import datetime as dt
import re
from contextlib import suppress
from dataclasses import fields
from pathlib import Path

import msgspec
import pytest
from structlog.testing import capture_logs

from ledger.errors import ConfigError
from ledgerd.agent.program.agent_sources import ConfiguredSources
from ledgerd.agent.program.ledger_agent import read_join_timeouts
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter
from ledgerd.cdr.platforms.registry import ADAPTER_FACTORIES, Adapters
from ledgerd.records.partners.partner_references import parse_partners
from ledgerd.records.sensitive_calls import parse_sensitive
from ledgerd.setup.config.energy_options import EnergyTable, parse_energy_profile
from ledgerd.setup.config.option_values import parse_path
from ledgerd.setup.config.options import AgentConfig, NodeConfig, load_agent_config, secret_paths

VALUES = (
    *(True, False, 0, -1, 1 << 62, 1.5, float("nan"), "", "x", "²:²", "[", dt.date(2026, 1, 1), dt.time(1)),
    *([], ["x"], [1], [["x"]], [{}], {}, {"x": 1}, {"x": {}}, {"x": ["x"]}),
)
"""Values of every type that TOML has."""
ADAPTERS = Adapters()
WATCHES = (
    {"source": "kamailio", "directory": "in"},
    {"source": "kamailio", "follow": "calls.json"},
    {"source": "kamailio", "topic": "kafka://localhost:9092/cdrs"},
    {"database": "postgresql://agent@localhost/cdrs"},
    {"hep": "127.0.0.1:9060"},
    {"radius": "127.0.0.1:1813", "clients": "clients.conf"},
)


def keys_of(parse, table):
    """Return the keys that a table may have: the error for an unknown key lists them."""
    with pytest.raises(ConfigError) as refused:
        parse({**table, "no_such_key": "x"})
    return {*table, *re.findall(r"\w+", str(refused.value.expected))}


def assert_only_config_errors(parse, table, keys):
    crashes = []
    for key in keys:
        for value in VALUES:
            try:
                with suppress(ConfigError):
                    parse({**table, key: value})
            except Exception as error:
                crashes.append(f"{key} = {value!r}: {error!r}")
    assert crashes == []


@pytest.mark.parametrize("kind", [NodeConfig, AgentConfig])
def test_no_option_value_causes_a_traceback(kind):
    parsers = {each.name: each.metadata["parse"] for each in fields(kind)}
    assert_only_config_errors(lambda table: [parsers[key](table[key], where=key) for key in table], {}, parsers)


def test_nul_character_is_refused_at_any_depth(tmp_path):
    file = tmp_path / "agent.toml"
    file.write_text('sources.mapped.pbx.file = "a\\u0000b"')
    with pytest.raises(ConfigError, match="NUL"):
        load_agent_config({}, {}, file)


def test_no_value_in_energy_sensitive_or_partners_causes_a_traceback():
    assert_only_config_errors(
        lambda table: parse_energy_profile(table, carbon_basis="lifecycle"),
        {"device_class": "phone", "grid_zone": "GB"},
        [each.name for each in msgspec.structs.fields(EnergyTable)],
    )
    assert_only_config_errors(lambda table: parse_sensitive(table, "GB"), {}, ["numbers"])
    assert_only_config_errors(lambda table: parse_partners({"beta": table}), {}, ["address", "trunk"])


def test_wrong_type_in_energy_names_the_field():
    with pytest.raises(ConfigError) as refused:
        parse_energy_profile({"device_class": ["phone"], "grid_zone": "GB"}, carbon_basis="lifecycle")
    assert refused.value.where == "energy.device_class"
    assert "Expected `str`, got `array`" in str(refused.value)


@pytest.mark.parametrize("name", ADAPTER_FACTORIES)
def test_no_value_in_sources_causes_a_traceback(name):
    def parse(table):
        sources = {name: {"pbx": table} if name == "mapped" else table}
        read_join_timeouts(sources)
        # The other adapters take time to build, and have their own cases.
        ADAPTER_FACTORIES[name]({key: value for key, value in sources[name].items() if key != "join_wait_s"})

    assert_only_config_errors(parse, {}, {"join_wait_s", *keys_of(parse, {})})
    if name == "mapped":
        assert_only_config_errors(parse, {"preset": "freepbx"}, ["timezone"])


@pytest.mark.parametrize("table", WATCHES, ids="-".join)
def test_no_value_in_watch_causes_a_traceback(table):
    def parse(changed):
        ConfiguredSources({"calls": changed}, ADAPTERS, None)

    assert_only_config_errors(parse, table, {"settle_s", *keys_of(parse, table)})


@pytest.mark.parametrize("kind", [NodeConfig, AgentConfig])
def test_every_file_with_a_key_or_secret_is_checked(kind):
    paths = [each for each in fields(kind) if each.metadata["parse"] is parse_path]
    config = kind(**{each.name: Path(each.name) for each in paths})
    looks_secret = re.compile(r"\b(key|secret|password|the token)\b")
    expected = {Path(each.name) for each in paths if looks_secret.search(each.metadata["help"])}
    assert len(expected) >= 5
    assert expected <= set(secret_paths(config))
    assert Path("genesis") not in secret_paths(config)


def test_stir_key_is_secret_on_a_development_chain_too():
    assert Path("stir.pem") in secret_paths(NodeConfig(dev=True, stir_key=Path("stir.pem")))


@pytest.mark.parametrize(("address", "option"), [("hep", "key_file"), ("radius", "clients")])
def test_secret_file_of_a_watch_is_checked(tmp_path, address, option):
    file = tmp_path / "secret"
    file.write_text("a-shared-secret\n")
    file.chmod(0o644)
    with capture_logs() as lines:
        ConfiguredSources({"calls": {address: "127.0.0.1:0", option: str(file)}}, ADAPTERS, None)
    assert [line["path"] for line in lines] == [str(file)]


def test_own_mapping_wins_over_every_built_in_name():
    sources = {"mapped": {name: {"preset": "freepbx"} for name in ADAPTER_FACTORIES}}
    adapters = Adapters(sources)
    assert all(isinstance(adapters.by_name[name], MappedAdapter) for name in ADAPTER_FACTORIES)
    assert not any(isinstance(one, MappedAdapter) for one in (*adapters.built_in.values(), *adapters.by_kind.values()))
    assert not read_join_timeouts(sources).wait_ms
