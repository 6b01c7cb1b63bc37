"""No command leaves out in silence what an option asks for: it does that, or says that it does not."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from ledger.errors import ConfigError
from ledgerd.cli import ledgerctl
from ledgerd.remote import Client

KEYS = "--submit-key a.pem --member-secret secret"


def run(line: str) -> Result:
    return CliRunner().invoke(ledgerctl.app, line.split()[1:])


def test_option_that_would_be_ignored_is_refused(tmp_path: Path, monkeypatch) -> None:
    """Before anything is read, asked or written."""
    monkeypatch.chdir(tmp_path)
    refused = run("ledgerctl records --receipt receipt.json").exception
    assert isinstance(refused, ConfigError), refused
    assert refused.where == "--receipt"
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("line", "option"),
    [
        ("ledgerctl keygen node.pem --secret --log", "--log"),
        ("ledgerctl keygen node.pem --genesis genesis.json", "--genesis"),
        ("ledgerctl export calls.csv --format jsonl", "--format"),
        ("ledgerctl energy pops --pop fra=DE --server-mw 50 --dispatcher 1 --json", "--json"),
        ("ledgerctl approve 1234 --governance-key govern.pem --dry-run --out approval", "--out"),
        ("ledgerctl feed kamailio --token-file token", "--token-file"),
        ("ledgerctl compare --ours a.csv --theirs b.csv --price-columns rate=Price", "--price-columns"),
        ("ledgerctl compare --ours a.csv --theirs b.csv --currency EUR", "--currency"),
        ("ledgerctl arbiter evidence.json --comment late", "--comment"),
        ("ledgerctl arbiter evidence.json --out mine.json", "--out"),
        (f"ledgerctl statement show bravo 2027-01 --name alfa=Alfa {KEYS}", "--name"),
    ],
)
def test_option_without_effect_gets_a_warning(line: str, option: str, tmp_path: Path, monkeypatch) -> None:
    """The command goes on: a program may have given that option for years."""
    monkeypatch.chdir(tmp_path)
    assert f"{option} has no effect: " in run(line).stderr


def test_status_asks_all_nodes_that_are_named(monkeypatch) -> None:
    """However they are named; a single one that ``--url`` names is shown without its address."""
    monkeypatch.setattr(Client, "get", lambda client, _path: {"height": int(client.url[-1])})
    both = json.loads(run("ledgerctl status http://127.0.0.1:1 --url http://127.0.0.1:2 --json").stdout)
    assert both == {"http://127.0.0.1:1": {"height": 1}, "http://127.0.0.1:2": {"height": 2}}
    assert json.loads(run("ledgerctl status --url http://127.0.0.1:3 --json").stdout) == {"height": 3}
    monkeypatch.setenv("LEDGERCTL_URL", "http://127.0.0.1:4")
    assert json.loads(run("ledgerctl status --json").stdout) == {"height": 4}
