"""Real wholesale calls through Kamailio into ``ledgerd serve``: every account and answer ratio equals the model."""

from __future__ import annotations

import json
import shutil
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from ledgerd.cli.settle import settle
from tests.carrier_kit import make_carrier
from tests.integration.proxy_kit import NEEDS_PROGRAMS
from tests.integration.sip.wholesale_kit import RING_MS, calls_placed
from tests.integration.sip.wholesale_model import CUSTOMERS, GATEWAYS, Account, Trunk, expected_accounts
from tests.service_kit import Served, serving

pytestmark = [
    *NEEDS_PROGRAMS,
    pytest.mark.skipif(not shutil.which("sipp"), reason="Debian packages missing: sip-tester"),
]


def run(program, *words: object) -> str:
    result = CliRunner().invoke(program.app, [str(word) for word in words], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


def declare(trunk: Trunk, folder: Path) -> None:
    """Add a trunk with its rates, and with its partner unless it is that partner's second product."""
    name = f"{trunk.partner}-{trunk.product or 'standard'}"
    direction, prices = ("incoming", "--prices") if trunk in CUSTOMERS else ("outgoing", "--their-prices")
    deck = folder / f"{name}.csv"
    deck.write_text(trunk.deck())
    if trunk.product:
        today = datetime.now(UTC).date()
        run(ledgerctl, "partner", "rates", trunk.partner, prices, deck, "--product", trunk.product, "--from", today)
    else:
        run(ledgerctl, "partner", "add", trunk.partner, prices, deck)
    options = {"partner": trunk.partner, "direction": direction, "product": trunk.product, "address": trunk.address}
    options |= {"tech-prefix": trunk.tech_prefix, "number-format": trunk.number_format}
    run(
        ledgerctl,
        "trunks",
        "add",
        options.pop("partner"),
        name,
        *(f"--{option}={value}" for option, value in options.items() if value),
    )


def read_account(service: Served, partner: str, days: set[object]) -> Account:
    total = service.get(f"/chains/{partner}-own/v1/records/figures")["total"]
    lines = [line for day in days for line in json.loads(run(settle, "traffic", partner, day, "--json"))["lines"]]
    return Account(total["records"], total["answered"], sum(Decimal(line["ours"]["amount"]) for line in lines))


async def test_accounts_of_five_customers_and_two_suppliers_equal_the_model(tmp_path: Path, monkeypatch) -> None:
    carrier, expected, days = make_carrier(tmp_path, "alpha"), expected_accounts(), {datetime.now(UTC).date()}
    monkeypatch.setenv("LEDGERD_HOME", str(carrier.path))
    (carrier.path / "agent.toml").write_text('region = "DE"\n')

    with serving(carrier) as service:
        for trunk in (*CUSTOMERS, *GATEWAYS):
            declare(trunk, tmp_path)
        token = carrier.platform_token.read_text().strip()
        async with calls_placed(tmp_path, f"{carrier.agent_url}/v1/ingest/kamailio", token):
            days.add(datetime.now(UTC).date())
            # After a timeout, the comparison below shows what differs.
            with suppress(AssertionError):
                service.until(lambda: all(read_account(service, name, days) == expected[name] for name in expected))
        assert {partner: read_account(service, partner, days) for partner in expected} == expected
        for partner in expected:
            records = service.get(f"/chains/{partner}-own/v1/records?limit=1000")["records"]
            assert min(record["answer_ms"] - record["setup_ms"] for record in records if record["answer_ms"]) >= RING_MS
        assert service.request("GET", "/healthz", base=carrier.agent_url)[1]["dead_letters"] == 0
