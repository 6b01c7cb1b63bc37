"""What ``ledgerctl account`` says about a chain that does not finalise blocks."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from ledgerd.carrier.billing.postings.views import Account
from ledgerd.carrier.billing.statements import account_views
from ledgerd.cli.ledgerctl import app
from ledgerd.cli.settle import balance
from ledgerd.cli.settle.agreement import SettlementOptions


@pytest.mark.parametrize(("state", "warns"), [("in-step", False), ("alone", True), ("stalled", True)])
def test_the_account_warns_that_it_lacks_calls_while_nothing_becomes_final(monkeypatch, state, warns):
    answers = {"/v1/status": {"sync": {"state": state}}, "/v1/head": {"final": {"time_ms": 1_800_000_000_000}}}
    private_chain = SimpleNamespace(signer=answers, journal_of=lambda _partner: None)
    monkeypatch.setattr(SettlementOptions, "open", lambda _at: private_chain)
    monkeypatch.setattr(balance, "open_tables", lambda *_: nullcontext())
    monkeypatch.setattr(account_views, "read_account", lambda *_: Account("beta", "month", "UTC", [], [], [], [], []))
    result = CliRunner().invoke(app, ["account", "beta", "--submit-key", "submit.pem", "--member-secret", "secret"])
    assert result.exit_code == 0
    assert ("no block has become final since 2027-01-15" in result.stdout) == warns
