"""No command leaves out in silence what an option asks for: it does that, or says that it does not."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner, Result

from ledger.errors import ConfigError
from ledgerd.cli import ledgerctl
from ledgerd.cli.agent import agent
from ledgerd.cli.settle import settle
from ledgerd.cli.verify import verify
from ledgerd.remote import Client

PROGRAMS = {
    "ledgerctl": ledgerctl.app,
    "ledger-agent": agent.app,
    "ledger-settle": settle.app,
    "ledger-verify": verify.app,
}
KEYS = "--submit-key a.pem --member-secret secret"


def run(line: str) -> Result:
    program, *words = line.split()
    app: typer.Typer = PROGRAMS[program]
    return CliRunner().invoke(app, words)


@pytest.mark.parametrize(
    ("line", "where"),
    [
        ("ledgerctl records --receipt receipt.json", "--receipt"),
        ("ledger-verify http://127.0.0.1:1 http://127.0.0.1:2 --compare --reference", "--reference"),
        ("ledger-verify export.bin --reference --key log+1234+key", "--key"),
        ("ledger-verify http://127.0.0.1:1 --since 7:00 --archive old", "--archive"),
    ],
)
def test_option_that_would_be_ignored_is_refused(line: str, where: str, tmp_path: Path, monkeypatch) -> None:
    """Before anything is read, asked or written."""
    monkeypatch.chdir(tmp_path)
    refused = run(line).exception
    assert isinstance(refused, ConfigError), refused
    assert refused.where == where
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("line", "option"),
    [
        ("ledgerctl keygen node.pem --secret --log", "--log"),
        ("ledgerctl keygen node.pem --genesis genesis.json", "--genesis"),
        ("ledgerctl export calls.csv --format jsonl", "--format"),
        ("ledgerctl energy pops --pop fra=DE --server-mw 50 --dispatcher 1 --json", "--json"),
        ("ledgerctl approve 1234 --key govern.pem --dry-run --out approval", "--out"),
        ("ledger-agent feed kamailio --token-file token", "--token-file"),
        ("ledger-settle files --ours a.csv --theirs b.csv --price-columns rate=Price", "--price-columns"),
        ("ledger-settle files --ours a.csv --theirs b.csv --currency EUR", "--currency"),
        ("ledger-settle arbiter evidence.json --comment late", "--comment"),
        ("ledger-settle arbiter evidence.json --out mine.json", "--out"),
        (f"ledger-settle balance show bravo 2027-01 --name alfa=Alfa {KEYS}", "--name"),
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
