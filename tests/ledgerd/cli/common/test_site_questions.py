"""The questions that ``init`` and ``node init`` ask on a terminal."""

import tomllib
from pathlib import Path
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from ledgerd.cli.common import site_questions
from ledgerd.doctor.level_findings import findings_of_site
from ledgerd.setup.node_directory import NodeDirectory


@pytest.fixture(autouse=True)
def _in_own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def run(*words: str, typed: str = "") -> None:
    done = CliRunner().invoke(ledgerctl.app, [*words, "--home", "home"], input=typed)
    assert done.exit_code == 0, (done.output, done.exception)


@pytest.mark.parametrize(
    ("typed", "zone", "region"), [("UK\nus-ca\n\n", "US-CA", "US"), ("GB\nXX\nie\n", "GB", "IE"), ("\n\n", "", "")]
)
def test_terminal_is_asked_until_the_answers_are_valid(monkeypatch, typed: str, zone: str, region: str) -> None:
    """The country is offered as the region, and both can be left for later."""
    terminal = SimpleNamespace(isatty=lambda: True)
    monkeypatch.setattr(site_questions, "sys", SimpleNamespace(stdin=terminal, stderr=terminal))
    run("node", "init", "alpha", typed=typed)
    config = NodeDirectory(Path("home")).config
    assert (config.site_country, config.region) == (zone, region)


def test_carrier_stores_its_region() -> None:
    run("init", "alpha", "--region", "gb")
    assert tomllib.loads(Path("home/agent.toml").read_text()) == {"region": "GB"}


def test_script_is_not_asked_and_the_doctor_names_what_is_missing() -> None:
    def missing() -> list[str]:
        return [finding.what.split()[0] for finding in findings_of_site(NodeDirectory(Path("home")).config)]

    run("node", "init", "alpha")
    assert missing() == ["site_country", "region"]
    run("energy", "country", "pl")
    assert (missing(), NodeDirectory(Path("home")).config.energy["grid_zone"]) == (["region"], "PL")
