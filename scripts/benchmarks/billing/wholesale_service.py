"""The reference carrier in a ``ledgerd serve`` of its own, and what the ``wholesale`` parts measure of it."""

import json
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from http import HTTPStatus
from importlib.util import find_spec
from itertools import batched, islice
from math import ceil
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

from harness.reference_carrier.installation import add_partner, read_balances
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import REGION, Partner, Shape
from harness.reference_carrier.traffic import Call, Traffic

from benchmarks.billing.carrier_directories import HUB, make_carriers
from benchmarks.billing.carrier_pair import WAIT_S, until
from benchmarks.billing.partners import POST_CALLS, serving, serving_here
from benchmarks.rigs.processes import tree_cpu_s
from benchmarks.scale import scaled, sized
from ledger.util.time_units import HOUR_MS
from ledgerd.agent.sources.file_feed import AgentConnection
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.remote import Client

CALLS: Final = sized(100_000, 30)
CALLS_PER_S: Final = scaled(350, 10)
WARM_UP_CALLS: Final = scaled(2_000, 10)
"""They create the files and tables, and load the code, which is not a cost of further calls."""
SHAPE: Final = Shape(
    today=datetime.now(UTC).date(),
    partners=scaled(20, 3),
    with_ledgerd=0,
    days=scaled(11, 1),
    prefixes=sized(50_000, 300),
    us_rows=sized(200_000, 12),
)
DAYS_WITH_ONE_DECK: Final = scaled(4, 1)
POLL_S: Final = scaled(3.0, 0.2)
QUIET_S: Final = scaled(20.0, 0.2)
QUIET_SHARE: Final = 0.1
IMPORT_DRAWS: Final = 50
"""The most calls that are drawn for each row of an export."""
EXPORT_HEADER: Final = "Call-ID,Setup Time,Answer Time,Calling Number,Called Number,Billsec,Orig IP,Term IP\n"


class WholesaleService:
    """Runs the service, and sends it calls.

    Attributes:
        calls: all that it was sent.
        send: delivers CDRs; by default, over HTTP.
        pid: of the running service.
        start_s: the CPU time from its latest start until it had read all accounts.
    """

    ROUTED_FATES: tuple[str, ...] = ("delivered", "repeated")
    """What may become of a CDR."""

    def __init__(self, folder: Path, shape: Shape, partners: Sequence[Partner]) -> None:
        """Open the carrier in a directory. If there is none, set it up with all its partners and decks."""
        is_new = not (folder / HUB).exists()
        self.carrier = make_carriers(folder, 0)[0] if is_new else Carrier.open(folder / HUB)
        self.api = Client(self.carrier.api_url, self.carrier.read_admin_token(), timeout_s=WAIT_S)
        self.traffic, self.pid, self.start_s = Traffic(shape, partners), 0, 0.0
        self._partners, self.calls, self._cdrs = partners, list[Call](), 0
        self.send: Callable[[Sequence[bytes]], None] = self._post_cdrs
        if is_new:
            self._install(shape)

    def _install(self, shape: Shape) -> None:
        self.carrier.agent_config.write_text(f'region = "{REGION}"\n')
        # A worker process for each of hundreds of decks would take longer than the measurements.
        with patch(f"{_deck_reader_module()}.SMALL_TEXT_BYTES", 1 << 20), serving_here([self.carrier]):
            until(lambda: self.api.get("/v1/chains"))
            self._add_partners(shape)
            until(self.has_started)
            self._warm_up()

    def _add_partners(self, shape: Shape) -> None:
        for partner in self._partners:
            add_partner(self.request, shape, partner)

    def _warm_up(self) -> None:
        self.post(self.recent_calls(WARM_UP_CALLS))
        self.wait_until_priced()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the service. Before it stops, every period of every account must equal the model."""
        with serving(self.carrier) as self.pid:
            until(self.has_started, POLL_S / 3)
            self.start_s = self.cpu_s()
            yield
            model = Model(self.calls)
            expected = [model.balances(partner) for partner in self._partners]
            until(lambda: [read_balances(self.request, partner) for partner in self._partners] == expected, POLL_S)

    def cpu_s(self) -> float:
        """Return the CPU time of the service and its child processes so far."""
        return tree_cpu_s(self.pid)

    def threads(self) -> int:
        """Return the number of the service's threads."""
        return len(list(Path(f"/proc/{self.pid}/task").iterdir()))

    def stored_bytes(self) -> int:
        """Return the size of the directory, without the spools through which calls only pass."""
        files = (file for file in self.carrier.path.rglob("*") if file.is_file())
        return sum(file.stat().st_size for file in files if "agent" not in file.parts or "vault" in file.parts)

    def vault_bytes(self) -> tuple[int, int]:
        """Return the size of the chains' vaults, and of the router's, which has only what recognises repeated CDRs."""
        chains, router = (self.carrier.path.glob(f"{folder}/vault/*") for folder in ("chains/*/data", "agent"))
        return sum(file.stat().st_size for file in chains), sum(file.stat().st_size for file in router)

    def request(self, method: str, path: str, body: object) -> Any:
        """Send a request to the API, and return its response."""
        if method == "GET":
            return self.api.get(path)
        return self.api.post(path, json.dumps(body).encode(), content_type="application/json")

    def recent_calls(self, count: int) -> list[Call]:
        """Return calls at the carrier's usual rate, which began so long ago that all have ended.

        A few calls on many past days would mostly measure the summing of each partner's days.
        """
        last_ms = now_ms() - HOUR_MS
        return [self.traffic.call_at(last_ms - 1_000 * left // CALLS_PER_S) for left in reversed(range(count))]

    def measure_call_us(self, batches: Sequence[Sequence[Call]], interval_s: float = 0) -> float:
        """Post one batch in each interval; return the CPU time for a call, until all are priced."""
        before_s, began_s = self.cpu_s(), time.monotonic()
        for number, calls in enumerate(batches):
            time.sleep(max(0, began_s + number * interval_s - time.monotonic()))
            self.post(calls)
        self.wait_until_priced()
        return max(1e6 * (self.cpu_s() - before_s) / sum(map(len, batches)), 1.0)

    def measure_import_us(self, count: int) -> float:
        """Import an export of earlier calls; return the CPU time for a call, until all are priced.

        The export has one number for each call, so it has no failovers, and no trunks that need a prefix or a port.
        """
        last_ms = now_ms() - 2 * HOUR_MS
        drawn = (self.traffic.call_at(last_ms - 1_000 * back // CALLS_PER_S) for back in range(IMPORT_DRAWS * count))
        calls = [call._replace(refused_by=None) for call in islice(filter(_has_plain_trunks, drawn), count)][::-1]
        export, before_s = EXPORT_HEADER + "".join(map(_export_row, calls)), self.cpu_s()
        upload = self.api.post("/v1/uploads?name=calls.csv", export.encode(), content_type="application/octet-stream")
        self.request("POST", f"/v1/uploads/{upload['id']}/import", {"choices": {"timezone": "UTC"}})
        self.calls += calls
        self._cdrs += len(calls)
        self.wait_until_priced()
        return 1e6 * (self.cpu_s() - before_s) / len(calls)

    def post(self, calls: Sequence[Call]) -> None:
        """Post the CDRs of calls, some of them late or twice."""
        cdrs = list(self.traffic.arrivals(calls))
        self.send([json.dumps(cdr).encode() for cdr in cdrs])
        self.calls += calls
        self._cdrs += len(cdrs)

    def _post_cdrs(self, cdrs: Sequence[bytes]) -> None:
        with closing(AgentConnection(self.carrier.agent_url, "kamailio", self.carrier.read_admin_token())) as post:
            for batch in batched(cdrs, POST_CALLS, strict=False):
                answer = post(b"[%b]" % b", ".join(batch), "application/json")
                if answer.status != HTTPStatus.ACCEPTED:
                    raise RuntimeError(f"the intake responded with {answer}")

    def wait_until_priced(self, poll_s: float = POLL_S) -> None:
        """Wait until both sides of each answered call are in an account."""
        until(self._is_recorded, poll_s)
        sides = 2 * sum(call.talk_ms > 0 for call in self.calls)
        until(lambda: self._priced_sides() == sides, poll_s)

    def wait_until_quiet(self, quiet_s: float = QUIET_S) -> None:
        """Wait for the work that follows pricing, such as summing past days, so that the next figure is without it."""

        def is_quiet() -> bool:
            before_s = self.cpu_s()
            time.sleep(quiet_s)
            return self.cpu_s() - before_s < QUIET_SHARE * quiet_s

        until(is_quiet)

    def _priced_sides(self) -> int:
        days = self.api.get("/v1/reconciliation")["days"]
        return sum(day["outcomes"].get("to_be_billed", {}).get("calls", 0) for day in days)

    def _is_recorded(self) -> bool:
        status = self.api.get("/v1/chains")
        is_routed = sum(status["calls"][fate] for fate in self.ROUTED_FATES) == self._cdrs
        return is_routed and not any(chain["backlog"] for chain in status["chains"])

    def has_started(self) -> bool:
        """Return whether the service has read all accounts."""
        money, chains = self.api.get("/v1/money"), self.api.get("/v1/chains")["chains"]
        accounts = sum(bool(chain["agreements"]) for chain in chains)
        return accounts == len(self._partners) and not (money["loading"] or money["updating"] or money["problems"])


@contextmanager
def installed(shape: Shape, partners: Sequence[Partner]) -> Iterator[WholesaleService]:
    """Yield a stopped service in a temporary directory."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        yield WholesaleService(Path(directory), shape, partners)


def _has_plain_trunks(call: Call) -> bool:
    return not any(tariff.trunk.tech_prefix or tariff.trunk.port for tariff in (call.customer, call.supplier))


def _export_row(call: Call) -> str:
    setup, answer = (
        f"{datetime.fromtimestamp(time_ms // 1000, UTC):%F %T}"
        for time_ms in (call.setup_ms, call.setup_ms + call.ring_ms)
    )
    times = f"{setup},{answer if call.talk_ms else ''}"
    addresses = f"{call.customer.trunk.address},{call.supplier.trunk.address}"
    return f"{call.call_id},{times},+{call.caller},+{call.called},{ceil(call.talk_ms / 1000)},{addresses}\n"


def _deck_reader_module() -> str:
    """Return the module that decides which decks are read in the service. Release 1.3 has another."""
    present = "ledgerd.base.runtime.limited_worker"
    return present if find_spec(present) else "ledgerd.rating.schedule.deck_worker"
