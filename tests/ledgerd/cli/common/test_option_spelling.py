"""Errors name an option the way the user gave it."""

import msgspec
import pytest
from typer.testing import CliRunner

from ledger.errors import ConfigError
from ledger.texts import Command, Setting, Text
from ledgerd.base.http.errors import problem_of
from ledgerd.cli import ledgerctl
from ledgerd.cli.agent import agent
from ledgerd.remote.api_client import response_fault


@pytest.mark.parametrize("given", ["--url", "--node", "LEDGERCTL_URL"])
def test_an_invalid_node_url_is_reported_under_the_name_that_set_it(given):
    arguments = [f"{given}=ftp://127.0.0.1"] if given.startswith("--") else []
    done = CliRunner().invoke(ledgerctl.app, ["show", "head", *arguments], env={"LEDGERCTL_URL": "ftp://127.0.0.1"})
    assert str(done.exception).startswith(f"{given}: ")


@pytest.mark.parametrize("origin", ["--member-secret", "LEDGER_AGENT_MEMBER_SECRET", "agent.toml: member_secret"])
def test_an_error_at_startup_names_where_the_option_was_set(origin, tmp_path, monkeypatch):
    def refuse(*_):
        raise ConfigError("unusable", where="--member-secret, --spool")

    monkeypatch.setattr("ledgerd.agent.program.ledger_agent.run_agent", refuse)
    monkeypatch.setattr("ledgerd.base.runtime.logs.set_up_logs", lambda *_: None)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "agent.toml").write_text('member_secret = "secret"\n')
    arguments = [origin, "secret"] if origin.startswith("--") else []
    environment = {origin: "secret"} if origin.isupper() else {}
    done = CliRunner().invoke(agent.app, ["run", "--config", "agent.toml", *arguments], env=environment)
    assert str(done.exception) == f"{origin}, --spool: unusable"


def test_an_invalid_choice_is_refused_with_the_valid_ones():
    output = CliRunner().invoke(ledgerctl.app, ["trunks", "one-sided", "maybe"]).output
    assert "'POLICY': 'maybe' is not one of 'ask', 'own'" in output


@pytest.mark.parametrize(
    ("hint", "shown"),
    [
        (Text("Use ", Setting("reference", "G 1; $x")), "Use --reference 'G 1; $x'"),
        (Text("Use ", Setting("first_month"), " or ", Setting("unknown", "1")), "Use --from or unknown=1"),
        (Text("Set ", Setting("currency"), Text(" or run ", Command("ls"))), "Set currency or run ls"),
    ],
)
def test_a_hint_of_the_service_names_the_options_of_the_command(hint, shown, monkeypatch):
    def refuse(*_, **__):
        raise response_fault(400, msgspec.json.encode(problem_of(ConfigError("refused", hint=hint))), "the service")

    monkeypatch.setattr("ledgerd.cli.carrier.books.post", refuse)
    words = "books monthly-fee beta 25 --issued-by us --from 2027-01 --reference trunk"
    assert CliRunner().invoke(ledgerctl.app, words).exception.hint == shown
