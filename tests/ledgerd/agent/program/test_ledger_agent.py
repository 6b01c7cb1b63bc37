"""The agent's options, all of which must be documented."""

import configparser
import dataclasses
import re
import tomllib
from pathlib import Path

import pytest
from msgspec.structs import replace
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families
from structlog.testing import capture_logs

from ledger.errors import ConfigError
from ledger.genesis import MemberKey, Role
from ledger.partner_references import ReferenceSecret
from ledgerd.agent.agent import Agent
from ledgerd.agent.chain_agent import AgentSettings
from ledgerd.agent.http_api import Metrics
from ledgerd.agent.program.ledger_agent import _owner_of_submit_key, partner_references_of
from ledgerd.agent.sources.watched_files import FolderSettings, WatchedFolder
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.vault.reference_secrets import write_reference_secrets
from ledgerd.setup.config.options import (
    AGENT_ENVIRONMENT_PREFIX,
    AGENT_OPTIONS,
    Address,
    AgentConfig,
    load_agent_config,
    load_config,
)
from tests.kits.manual import read_metrics_page
from tests.ledgerd.agent.agent_kit import GENESIS, KEY, MEMBER, SECRET

DOCS = Path(__file__).parents[4] / "docs"
DOCUMENT = (DOCS / "connect/agent.md").read_text()


def test_a_flag_beats_the_environment_that_beats_the_file(tmp_path: Path) -> None:
    file = tmp_path / "agent.toml"
    file.write_text('listen = "127.0.0.1:1"\nspool = "/s"\nnodes = ["http://a:8080"]\nreserve_mib = 3\n')
    environment = {"LEDGER_AGENT_LISTEN": "127.0.0.1:2", "LEDGER_AGENT_NODES": "http://b, https://c:1/x/"}
    found = load_agent_config({"listen": "127.0.0.1:3", "spool": None}, environment, file)
    expected = AgentConfig(
        listen=Address("127.0.0.1", 3), spool=Path("/s"), nodes=("http://b", "https://c:1/x"), reserve_mib=3
    )
    assert found == expected


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_configuration_with_a_bom_or_in_utf_16_is_read(tmp_path, encoding):
    """Notepad puts an order mark in front, and writes UTF-16 where it is told Unicode."""
    files = {"agent.toml": 'member = "Telefónica"\r\nregion = "ES"\r\n', "node.toml": 'log_level = "debug"\r\n'}
    for name, text in files.items():
        (tmp_path / name).write_bytes(text.encode(encoding))
    agent = load_agent_config({}, {}, tmp_path / "agent.toml")
    assert (agent.member, agent.region) == ("Telefónica", "ES")
    assert load_config({}, {}, tmp_path / "node.toml").log_level == "debug"


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("listen", "here"),
        ("nodes", ""),
        ("nodes", "ftp://a"),
        ("nodes", "http://a,"),
        ("nodes", "http://a:x"),
        ("nodes", "http://me:secret@a"),
        ("reserve_mib", "-1"),
        ("reserve_mib", "1.5"),
        ("spool", ""),
        ("spool", "~nobody-here/spool"),
        ("log_level", "loud"),
    ],
)
def test_invalid_value_error_names_the_environment_variable(name: str, value: str) -> None:
    variable = AGENT_ENVIRONMENT_PREFIX + name.upper()
    with pytest.raises(ConfigError) as caught:
        load_agent_config({}, {variable: value})
    assert caught.value.where == variable
    assert "secret" not in caught.value.sentence()


def test_a_key_that_may_not_sign_records_is_refused_at_the_start() -> None:
    """What a key of the genesis file may do is known without a node."""
    member = GENESIS.members[0]
    for roles in (Role.GOVERN, Role.NODE | Role.GOVERN, Role.SUBMIT):
        genesis = replace(GENESIS, members=[replace(member, keys=[MemberKey(KEY.public_key, roles)])])
        if roles & Role.SUBMIT:
            assert _owner_of_submit_key(AgentConfig(), genesis, KEY.key_id) == MEMBER
            continue
        with pytest.raises(ConfigError) as caught:
            _owner_of_submit_key(AgentConfig(), genesis, KEY.key_id)
        assert (caught.value.where, "govern" in caught.value.actual) == ("--submit-key", True)


def test_an_unknown_option_is_refused(tmp_path: Path) -> None:
    (tmp_path / "agent.toml").write_text("spol = '/s'\n")
    with pytest.raises(ConfigError, match=r"agent\.toml: spol: unknown option"):
        load_agent_config({}, {}, tmp_path / "agent.toml")


async def test_every_metric_is_in_the_document(tmp_path: Path) -> None:
    settings = AgentSettings(
        tmp_path / "spool", ("http://a",), GENESIS, MEMBER, KEY, CarrierProfile(SECRET), tmp_path / "vault"
    )
    agent = Agent(settings)
    registry = CollectorRegistry()
    watched = FolderSettings("cdrs", "kamailio", tmp_path)
    folder = WatchedFolder(
        watched,
        agent.adapters.by_name["kamailio"],
        agent.intake.keep,
        steady_ms=steady_ms,
        directory=agent.directory / "watch",
    )
    registry.register(Metrics(agent, [folder]))
    families = text_string_to_metric_families(generate_latest(registry).decode())
    found = {
        family.name if family.type == "histogram" else sample.name for family in families for sample in family.samples
    }
    found |= {"ledger_agent_node_failures", "ledger_agent_watch_waiting_bytes"}
    found |= {"ledger_agent_watch_waiting_messages", "ledger_agent_watch_partitions"}
    found |= {"ledger_agent_watch_waiting_rows", "ledger_agent_watch_waiting_calls"}
    found |= {"ledger_agent_watch_packets_total", "ledger_agent_window_left_seconds"}
    found |= {"ledger_agent_watch_sip_messages_total", "ledger_agent_watch_sip_doubts_total"}
    await agent.stop()
    table = read_metrics_page().partition("\n## ledger-agent\n")[2]
    rows = re.findall(r"^\| `(ledger_agent_\w+)(?:\{[^`]*)?` \| (gauge|counter|histogram) \|", table, re.MULTILINE)
    assert sorted(name for name, _ in rows) == sorted(found)
    assert [name for name, kind in rows if (kind == "counter") != name.endswith("_total")] == []
    assert set(re.findall(r"\bledger_agent_\w+", table)) == found


def test_documented_configuration_and_systemd_unit_are_valid(tmp_path: Path) -> None:
    """What is shown of the configuration, piece by piece, makes one file."""
    toml = "\n".join(re.findall(r"```toml\n(.*?)```", DOCUMENT, re.DOTALL))
    (tmp_path / "agent.toml").write_text(toml)
    config, table = load_agent_config({}, {}, tmp_path / "agent.toml"), tomllib.loads(toml)
    assert (config.nodes, set(config.watch)) == (tuple(table["nodes"]), set(table["watch"]))
    text = (DOCS / "systemd" / "ledger-agent.service").read_text()
    unit = configparser.ConfigParser(strict=False, interpolation=None)
    unit.read_string(text)
    assert unit.sections() == ["Unit", "Service", "Install"]
    variables = re.findall(r"^Environment=LEDGER_AGENT_(\w+)=", text, re.MULTILINE)
    assert {name.lower() for name in variables} <= set(AGENT_OPTIONS)
    (added,) = re.findall(r"```ini\n(.*?)```", DOCUMENT, re.DOTALL)
    unit.read_string(added)
    assert unit.sections() == ["Unit", "Service", "Install"]


def test_documented_partners_example_loads_and_requires_a_links_file(tmp_path: Path) -> None:
    """Calls are linked for whoever there is an agreement with; without the file of links the agent does not start."""
    example = re.findall(r"```toml\n(links = .*?)```", DOCUMENT, re.DOTALL)[0]
    file, links = tmp_path / "agent.toml", tmp_path / "links"
    file.write_text(example.replace("/etc/ledger-agent/links", str(links)))
    config = load_agent_config({}, {}, file)
    write_reference_secrets(links, SECRET, [ReferenceSecret("beta", 1, 20_000, None, bytes(32))])
    made = partner_references_of(config, SECRET)
    assert made is not None
    assert ([each.member_id for each in made.partners], made.is_for_all) == (["beta"], False)
    assert [link.number for link in made.links] == [1]
    with pytest.raises(ConfigError, match="--links"):
        partner_references_of(dataclasses.replace(config, links=None), SECRET)
    assert partner_references_of(AgentConfig(), SECRET) is None
    everywhere = partner_references_of(AgentConfig(links_on="all"), SECRET)
    assert everywhere is not None
    assert everywhere.is_for_all


def test_a_partner_without_links_is_named_with_the_file(tmp_path: Path) -> None:
    """Whoever has not copied the file reads so, and not only that there is no agreement."""
    config = AgentConfig(partners={"bravo": {"trunk": "b*"}}, links=tmp_path / "links")
    with capture_logs() as logs:
        partner_references_of(config, SECRET)
        write_reference_secrets(tmp_path / "links", SECRET, [])
        partner_references_of(config, SECRET)
    file = str(tmp_path / "links")
    assert [(log["partners"], log["links"]) for log in logs] == [
        (["bravo"], f"{file} does not exist"),
        (["bravo"], file),
    ]
