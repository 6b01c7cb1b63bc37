"""Checking a supplier's call file against its account, beside ``ledgerctl compare`` with an export of our calls."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal
from math import ceil
from pathlib import Path
from typing import Any, Final

from harness.reference_carrier.model import price_of
from harness.reference_carrier.partners import make_partners
from harness.reference_carrier.traffic import Call

from benchmarks.billing.carrier_pair import until
from benchmarks.billing.wholesale_service import DAYS_WITH_ONE_DECK, SHAPE, WholesaleService, installed
from benchmarks.report import Figure
from benchmarks.rigs.processes import run_python
from benchmarks.scale import sized

CALLS: Final = sized(2_000_000, 30)
BATCH_CALLS: Final = 100_000
ONE_SUPPLIER: Final = replace(SHAPE, partners=2, days=DAYS_WITH_ONE_DECK)


def run() -> list[Figure]:
    """Record answered calls from one customer to one supplier, and check a file that has all of them."""
    partners = [replace(partner, trunks=partner.trunks[:1]) for partner in make_partners(ONE_SUPPLIER)]
    with installed(ONE_SUPPLIER, partners) as service:
        calls = list(map(_as_answered, service.traffic.history(CALLS)))
        with service.running():
            for first in range(0, CALLS, BATCH_CALLS):
                service.post(calls[first : first + BATCH_CALLS])
                service.wait_until_priced()
            folder, tariff = service.carrier.path.parent, calls[0].supplier
            amount = _write_calls(folder / "theirs.csv", [call for call in service.calls if call.talk_ms])
            service.wait_until_quiet()
            before_s = service.cpu_s()
            result = _check(service, tariff.partner.name, folder / "theirs.csv")
            check_s = service.cpu_s() - before_s
        if not result["check"] or abs(Decimal(result["check"]["amount_ours"]) - amount) > Decimal("0.005"):
            raise RuntimeError(f"expected an amount of {amount}, got {result}")
        _write_calls(folder / "ours.csv", service.calls)
        (folder / "deck.csv").write_text(next(tariff.decks()).text)
        files = ["--ours=ours.csv", "--theirs=theirs.csv", "--prices=deck.csv"]
        compare_s = run_python(["-m", "ledgerd.cli.ledgerctl", "compare", *files], folder).cpu_s
    return [
        Figure("wholesale_file_s", f"CPU time to check a supplier's file of {CALLS:,} calls", check_s, "s"),
        Figure("wholesale_file_ratio", "over ledgerctl compare", check_s / compare_s, "", target=3, at_most=True),
    ]


def _as_answered(call: Call) -> Call:
    return call._replace(talk_ms=call.talk_ms or 10 * call.ring_ms, sip_code=200)


def _write_calls(path: Path, calls: Sequence[Call]) -> Decimal:
    """Write a call file, and return its total."""
    total = Decimal(0)
    with path.open("w") as file:
        file.write("answer_time,caller,called,duration,amount\n")
        for call in calls:
            answer = datetime.fromtimestamp((call.setup_ms + call.ring_ms) // 1000, UTC)
            price = price_of(call, call.supplier) if call.talk_ms else 0
            file.write(f"{answer.isoformat()},+{call.caller},+{call.called},{ceil(call.talk_ms / 1000)},{price}\n")
            total += price
    return total


def _check(service: WholesaleService, partner: str, path: Path) -> Any:
    """Upload a file as the page does, and return the result of its check."""
    api = service.api
    upload = api.post(f"/v1/uploads?name={path.name}", path.read_bytes(), content_type="application/octet-stream")
    address = f"/v1/uploads/{upload['id']}"
    service.request("POST", f"{address}/invoice-checks/{partner}-own", {"partner": partner})
    until(lambda: api.get(address)["progress"] is None)
    if (state := api.get(address))["error"]:
        raise RuntimeError(state["error"])
    return state["result"]
