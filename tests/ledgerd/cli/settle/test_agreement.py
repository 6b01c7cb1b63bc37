"""How ``ledgerctl agreement`` shows and saves offers, and which dates it accepts."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from ledger.errors import ConfigError
from ledger.partner_references import ReferenceSecret
from ledger.state_entries import AgreementEntry, DisputeRules, OverdueOutcome
from ledgerd.carrier.settlement.messages.key_store import KeyStore
from ledgerd.cli.ledgerctl import app
from ledgerd.cli.settle.agreement import SettlementOptions

RULES = DisputeRules(30, OverdueOutcome.DROPPED, None)
AGREED = AgreementEntry(2, 20_000, None, b"\x02" * 32, [b"\x02" * 33] * 2, RULES)


def test_mailbox_and_end_commands_support_json_output(monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands that change something take ``--json`` as those that show something do."""
    ended = replace(AGREED, last_day=20_100)
    member = SimpleNamespace(member_id="alfa", publish_mailbox_key=lambda: True, end_agreement=lambda _other: ended)
    monkeypatch.setattr(SettlementOptions, "open_shared", lambda *_, signs: member)

    def run(*words: str) -> str:
        keys = ["--submit-key", "submit.pem", "--member-secret", "secret"]
        return CliRunner().invoke(app, ["agreement", *words, *keys]).stdout

    assert json.loads(run("mailbox", "--json")) == {"member_id": "alfa", "is_new": True}
    told = json.loads(run("end", "bravo", "--json"))
    assert (told["with"], told["agreement"]["last_day"]) == ("bravo", 20_100)
    assert run("end", "bravo") == "Agreement 2 with bravo ended; its last day is 2025-01-12.\n"


def test_forget_refuses_to_delete_future_keys_of_an_active_agreement(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("00" * 32)
    book = KeyStore(tmp_path, bytes(32))
    options = ["--submit-key", "none.pem", "--member-secret", str(secret), "--folder", str(tmp_path)]
    forget = ["agreement", "forget", "--before", "2098-01-01", *options]
    going_on = ReferenceSecret("bravo", 1, 20_000, None, bytes(32))
    book.write_reference_keys([going_on])
    refused = CliRunner().invoke(app, forget)
    assert isinstance(refused.exception, ConfigError)
    assert "while there is an agreement with bravo" in str(refused.exception)
    assert book.read_reference_keys() == [going_on]

    book.write_reference_keys([going_on, replace(going_on, number=2, day=20_001, last_day=20_002)])
    assert "Could not check whether" in CliRunner().invoke(app, [*forget, "--dry-run"]).output
    book.write_reference_keys([])
    assert "All calls on these days are settled" in CliRunner().invoke(app, [*forget, "--dry-run"]).output
