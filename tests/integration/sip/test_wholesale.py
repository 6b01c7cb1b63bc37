"""Real wholesale calls through Kamailio into ``ledgerd serve``: with an export that overlaps them, up to statements."""

import asyncio
import csv
import io
import json
import shutil
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from ledgerd.cli.verify import verify
from tests.integration.proxy_kit import NEEDS_PROGRAMS
from tests.integration.service.whole_way_kit import Service, until
from tests.integration.sip.wholesale_kit import RING_MS, calls_placed
from tests.integration.sip.wholesale_model import CALLS, CUSTOMERS, GATEWAYS, Account, Trunk, expected_accounts
from tests.kits.service_kit import Served, serving
from tests.virtual.machine import virtual_machine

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
        run(ledgerctl, "rates", "change", trunk.partner, prices, deck, "--product", trunk.product, "--from", today)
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
    lines = [line for day in days for line in json.loads(run(ledgerctl, "account", partner, day, "--json"))["lines"]]
    return Account(total["records"], total["answered"], sum(Decimal(line["ours"]["amount"]) for line in lines))


def export_with_a_further_call(rows: list[dict[str, object]], expected: dict[str, Account]) -> str:
    """Return the gateways' rows and that of a call whose CDR was lost, which is added to the expected accounts."""
    caller, call = next(iter(CALLS.items()))
    (row,) = (row for row in rows if row["Calling Number"] == caller)
    for trunk in (call.customer, GATEWAYS[0]):
        account = expected[trunk.partner]
        expected[trunk.partner] = Account(
            account.attempts + 1, account.answered + 1, account.amount + trunk.rate(call.number)
        )
    writer = csv.DictWriter(text := io.StringIO(), list(row))
    writer.writeheader()
    writer.writerows([row | {"Call-ID": f"lost-{row['Call-ID']}"}, *rows])
    return text.getvalue()


def check_accounts(service: Served, expected: dict[str, Account], days: set[object]) -> None:
    # After a timeout, the comparison below shows what differs.
    with suppress(AssertionError):
        service.until(lambda: all(read_account(service, name, days) == expected[name] for name in expected))
    assert {partner: read_account(service, partner, days) for partner in expected} == expected
    assert service.request("GET", "/healthz", base=service.carrier.agent_url)[1]["dead_letters"] == 0


def test_calls_and_an_export_of_them_are_billed_once_and_pass_the_audit(tmp_path: Path, monkeypatch) -> None:
    alpha, expected, days = Service(tmp_path, "alpha"), expected_accounts(), {datetime.now(UTC).date()}
    carrier = alpha.carrier
    monkeypatch.setenv("LEDGERD_HOME", str(carrier.path))
    carrier.agent_config.write_text('region = "DE"\n')

    async def place_calls(service: Served) -> list[dict[str, object]]:
        token = carrier.platform_token.read_text().strip()
        async with calls_placed(tmp_path, f"{carrier.agent_url}/v1/ingest/kamailio", token) as rows:
            days.add(datetime.now(UTC).date())
            check_accounts(service, expected, days)
        return rows

    with serving(carrier) as service:
        for trunk in (*CUSTOMERS, *GATEWAYS):
            declare(trunk, tmp_path)
        rows = asyncio.run(place_calls(service))
        for partner in expected:
            records = service.get(f"/chains/{partner}-own/v1/records?limit=1000")["records"]
            assert min(record["answer_ms"] - record["setup_ms"] for record in records if record["answer_ms"]) >= RING_MS
        upload = alpha.upload(export_with_a_further_call(rows, expected))
        report = alpha.run_job(upload, "import", choices={"timezone": "UTC", "strip_prefix": ["none"]})
        assert (report["refusal"], report["questions"], report["calls"]) == ("", [], len(rows) + 1)
        check_accounts(service, expected, days)

    period = f"{min(days)}..{max(days)}"
    with virtual_machine(at_present=True) as machine:
        machine.clock.jump(timedelta(3).total_seconds())
        alpha.start()
        try:
            for partner, account in expected.items():
                path, closing = f"/chains/{partner}-own/v1/settlement", {"period": period, "step": "send"}
                until(partial(alpha.request, "POST", f"{path}/balances", closing | {"partner": partner}))
                (payment,) = alpha.request("GET", f"{path}/statements/{partner}/{period}")["payments"]
                assert Decimal(payment["amount"]) == account.amount
                alpha.command("statement", "export", partner, period, tmp_path / f"{partner}.zip")
        finally:
            alpha.stop()
        for partner in expected:
            run(verify, "statement", tmp_path / f"{partner}.zip")
        (chain,) = carrier.stored_chains()
        run(verify, "chain", chain.path / "data", "--genesis", chain.path / "genesis.json")
