"""``ledger-settle run`` and ``differences``: rejected input, and how partners' text is printed."""

from pathlib import Path
from types import SimpleNamespace

import duckdb
import pytest
from typer.testing import CliRunner

from ledger.errors import ConfigError, StoreError
from ledgerd.carrier.billing.legs.call_database import FILE_NAME
from ledgerd.carrier.service.account_api.database_socket import DatabaseRequest, request_database
from ledgerd.cli import ledgerctl
from ledgerd.cli.settle.run import _print_differences
from ledgerd.cli.settle.settle import app


@pytest.mark.parametrize("is_first", [True, False])
def test_control_characters_in_differences_are_escaped(capsys: pytest.CaptureFixture[str], is_first: bool) -> None:
    names = ("why", "direction", "prefix", "seconds_ours", "seconds_theirs", "worth", "currency")
    row = dict.fromkeys(names) | {"start": "2027-01-04T09:12:41Z", "partner": "bravo", "outcome": "only-ours"}
    _print_differences([{**row, "destination": "France\x9b2J"}], as_json=False, is_first=is_first)
    assert "France\\x9b2J" in capsys.readouterr().out


def test_database_without_tables_gets_a_readable_error(tmp_path: Path) -> None:
    duckdb.connect(str(tmp_path / FILE_NAME)).close()
    with pytest.raises(StoreError, match="cannot open the settlement database"):
        request_database(tmp_path, DatabaseRequest())


def test_unknown_log_level_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    levels: list[str] = []
    monkeypatch.setattr("ledgerd.base.runtime.logs.set_up_logs", lambda level, _form: levels.append(level))
    # Without keys it ends before it asks a node.
    keys = ["--submit-key", str(tmp_path / "none"), "--member-secret", str(tmp_path / "none")]
    assert CliRunner().invoke(app, ["run", *keys, "--log-level", "loud"]).exit_code == 2
    assert isinstance(CliRunner().invoke(app, ["run", *keys, "--log-level", "ERROR"]).exception, ConfigError)
    assert levels == ["error"]


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (["--webhook-file", "{hook}"], "invalid webhook URL"),
        (["--alert-over", "much"], "invalid amount"),
        (["--metrics", "everywhere"], "invalid address"),
    ],
)
def test_alert_options_are_validated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: list[str], said: str
) -> None:
    monkeypatch.setattr("ledgerd.base.runtime.logs.set_up_logs", lambda *_: None)
    hook = tmp_path / "hook"
    hook.write_text("chat.example.net/hooks/x")
    keys = ["--submit-key", str(tmp_path / "none"), "--member-secret", str(tmp_path / "none")]
    found = CliRunner().invoke(app, ["run", *keys, *(option.format(hook=hook) for option in options)])
    assert isinstance(found.exception, ConfigError)
    assert said in str(found.exception)


def test_options_without_effect_get_a_warning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.base.runtime.logs.set_up_logs", lambda *_: None)
    token = tmp_path / "token"
    token.write_text("lt_x")
    keys = ["--submit-key", str(tmp_path / "none"), "--member-secret", str(tmp_path / "none")]
    idle = ["--tolerance", "5.00", "--agent-token-file", str(token)]
    said = CliRunner().invoke(app, ["run", *keys, *idle]).stderr.splitlines()
    assert said == [
        "--tolerance has no effect: it only applies with --balances",
        "--agent-token-file has no effect: it only applies with --agent",
    ]
    used = ["--balances", "day", "--agent", "http://127.0.0.1:1"]
    assert CliRunner().invoke(app, ["run", *keys, *idle, *used]).stderr == ""


def test_differences_takes_the_partner_as_an_argument(tmp_path, monkeypatch):
    partners = []

    def answer(_folder, request):
        partners.append(request.partner)
        return SimpleNamespace(differences=[], time_ms=0, incomplete="")

    monkeypatch.setattr("ledgerd.carrier.service.account_api.database_socket.request_database", answer)
    assert CliRunner().invoke(ledgerctl.app, ["differences", "beta", "--folder", str(tmp_path)]).exit_code == 0
    assert partners == ["beta"]
