"""The reference carrier in ``ledgerd serve``: from its transit CDRs to accounts that equal the model."""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Sequence
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

from harness.reference_carrier.installation import add_partner, read_balances
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import REGION, Shape, make_partners
from harness.reference_carrier.traffic import Cdr, Traffic

from benchmarks.carrier_directories import make_carriers
from benchmarks.carrier_pair import WAIT_S, until
from benchmarks.partners import POST_CALLS, serving
from benchmarks.processes import rss_bytes, tree_cpu_s
from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from ledgerd.agent.intake.file_feed import AgentConnection
from ledgerd.carrier.directory import Carrier
from ledgerd.remote import Client

CALLS: Final = sized(100_000, 30)
SHAPE: Final = Shape(
    today=datetime.now(UTC).date(),
    partners=scaled(20, 2),
    with_ledgerd=0,
    days=scaled(11, 1),
    prefixes=sized(50_000, 300),
    us_rows=sized(200_000, 12),
)
POLL_S: Final = scaled(3.0, 0.2)


def run() -> list[Figure]:
    """Post the calls in a burst, and wait until each account has the model's amounts."""
    partners = make_partners(SHAPE)
    traffic = Traffic(SHAPE, partners)
    calls = traffic.history(CALLS)
    model, cdrs = Model(calls), list(traffic.arrivals(calls))
    expected = {partner.name: model.balances(partner) for partner in partners}
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        (hub,) = make_carriers(Path(directory), 0)
        hub.agent_config.write_text(f'region = "{REGION}"\n')
        api = Client(hub.api_url, hub.read_admin_token(), timeout_s=WAIT_S)
        request = partial(_request, api)
        with serving(hub):
            for partner in partners:
                add_partner(request, SHAPE, partner)
            until(lambda: _has_started(api, len(partners)))
        empty_bytes = _stored_bytes(hub)
        with serving(hub) as pid:
            until(lambda: _has_started(api, len(partners)), POLL_S / 3)
            start_s, began_s = tree_cpu_s(pid), time.monotonic()
            _post(hub, cdrs)
            until(lambda: _is_recorded(api.get("/v1/chains"), len(cdrs)), POLL_S)
            until(lambda: all(read_balances(request, each) == expected[each.name] for each in partners), POLL_S)
            cpu_s, took_s, megabytes = tree_cpu_s(pid) - start_s, time.monotonic() - began_s, rss_bytes(pid) / 1e6
            threads = len(list(Path(f"/proc/{pid}/task").iterdir()))
        added_bytes = _stored_bytes(hub) - empty_bytes
    label = f"the reference carrier with {len(partners)} partners"
    return [
        Figure("wholesale_calls_per_s", f"{label}, from a transit call to its accounts", CALLS / took_s, "/s"),
        Figure("wholesale_call_us", "its CPU time for a call", 1e6 * cpu_s / CALLS, "us"),
        Figure("wholesale_call_bytes", "what it stores for a call", added_bytes / CALLS, "bytes"),
        Figure("wholesale_rss_mb", "its memory", megabytes, "MB"),
        Figure("wholesale_threads", "its threads", threads, ""),
        Figure("wholesale_start_s", "its CPU time to start", start_s, "s"),
    ]


def _has_started(api: Client, partners: int) -> bool:
    money, accounts = api.get("/v1/money"), sum(bool(chain["agreements"]) for chain in api.get("/v1/chains")["chains"])
    return accounts == partners and not (money["loading"] or money["updating"] or money["problems"])


def _stored_bytes(hub: Carrier) -> int:
    """Return the size of the directory, without the spools through which calls only pass."""
    files = (file for file in hub.path.rglob("*") if file.is_file())
    return sum(file.stat().st_size for file in files if "agent" not in file.parts or "vault" in file.parts)


def _request(api: Client, method: str, path: str, body: object) -> Any:
    return (
        api.get(path) if method == "GET" else api.post(path, json.dumps(body).encode(), content_type="application/json")
    )


def _post(hub: Carrier, cdrs: Sequence[Cdr]) -> None:
    with closing(AgentConnection(hub.agent_url, "kamailio", hub.read_admin_token())) as post:
        for first in range(0, len(cdrs), POST_CALLS):
            answer = post(json.dumps(cdrs[first : first + POST_CALLS]).encode(), "application/json")
            if answer.status != HTTPStatus.ACCEPTED:
                raise RuntimeError(f"the intake responded with {answer}")


def _is_recorded(status: Any, cdrs: int) -> bool:
    is_routed = status["calls"]["delivered"] + status["calls"]["repeated"] == cdrs
    return is_routed and not any(chain["backlog"] for chain in status["chains"])
