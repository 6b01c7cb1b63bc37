"""Sends generated calls to a carrier's whole service, in this process and on virtual time, and reads its alarms."""

import base64
import json
import math
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http import HTTPStatus
from itertools import batched, count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final
from unittest.mock import patch

from harness.virtual_clock import VirtualClock
from harness.virtual_network import MemoryNetwork

from benchmarks.billing.alarm_traffic.events import Stage
from benchmarks.billing.alarm_traffic.market import COST_SHARE, DAY_S, DESTINATIONS, SUPPLIERS, Call
from benchmarks.billing.alarm_traffic.scoring import Report, deliveries
from benchmarks.billing.carrier_directories import make_carriers
from benchmarks.billing.carrier_pair import WAIT_S, until
from benchmarks.billing.partners import POST_CALLS, serving_here
from ledgerd.agent.sources.file_feed import AgentConnection
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.remote import Client

CHECK_S: Final = 50
"""Long enough for calls to be priced and checked."""
LEARNING_S: Final = 240
FAILOVER_S: Final = 0.3


def reports_of_service(stage: Stage, step_s: int) -> list[Report]:
    """Load the history, and then deliver the CDRs of each step. Between steps, the machine is as if suspended."""
    with tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as directory:
        (carrier,) = make_carriers(Path(directory), 0)
        carrier.agent_config.write_text('region = "GB"\n')
        with _virtual_machine() as clock:
            midnight_s = DAY_S * math.ceil(time.time() / DAY_S)
            clock.jump(midnight_s - time.time())
            with serving_here([carrier]):
                service = _Service(carrier, stage, origin_s=midnight_s - stage.from_s)
                for at_s, calls in deliveries(stage, step_s):
                    clock.jump(max(0, service.origin_s + at_s - time.time()))
                    service.post(calls)
                    time.sleep(LEARNING_S if at_s == stage.from_s else CHECK_S)
                    service.read_alarms(at_s)
                return service.reports


@contextmanager
def _virtual_machine() -> Iterator[VirtualClock]:
    clock = VirtualClock()
    with ExitStack() as stack:
        patches = SimpleNamespace(setattr=lambda *change: stack.enter_context(patch.object(*change)))
        clock.install(patches)
        MemoryNetwork().install(patches)
        stack.enter_context(patch("ledgerd.base.runtime.limited_worker.SMALL_TEXT_BYTES", 1 << 20))
        stack.callback(clock.stop)
        yield clock


class _Service:
    def __init__(self, carrier: Carrier, stage: Stage, origin_s: float) -> None:
        self._carrier, self.origin_s, self.reports = carrier, origin_s, list[Report]()
        self._api = Client(carrier.api_url, carrier.read_admin_token(), timeout_s=WAIT_S)
        self._serials, self._named = count(), dict[str, frozenset[str]]()
        partners = [*SUPPLIERS, *sorted({call.customer for call in stage.calls})]
        self._addresses = {name: f"192.0.2.{number}" for number, name in enumerate(partners, 1)}
        until(lambda: self._api.get("/v1/chains"))
        for name, address in self._addresses.items():
            deck = {"their_prices": _deck(COST_SHARE)} if name in SUPPLIERS else {"prices": _deck(1)}
            body = json.dumps({"partner": name, "trunks": [address], **deck}).encode()
            self._api.post("/v1/partners", body, content_type="application/json")

    def post(self, calls: Sequence[Call]) -> None:
        cdrs, token = [cdr for call in calls for cdr in self._cdrs(call)], self._carrier.read_admin_token()
        with closing(AgentConnection(self._carrier.agent_url, "kamailio", token)) as post:
            for batch in batched(cdrs, POST_CALLS, strict=False):
                answer = post(json.dumps(batch).encode(), "application/json")
                if answer.status != HTTPStatus.ACCEPTED:
                    raise RuntimeError(f"the intake responded with {answer}")

    def read_alarms(self, at_s: int) -> None:
        listed = self._api.get("/v1/alarms")
        if listed["failures"]:
            raise RuntimeError(listed["failures"])
        for alarm in listed["alarms"]:
            report = Report(at_s, alarm["event"], alarm["partner"], alarm["text"])
            earlier = self._named.get(key := f"{alarm['id']} {report.accuses}")
            report = report._replace(earlier=earlier or frozenset())
            if earlier is None or report.destinations:
                self._named[key] = report.earlier | report.destinations
                self.reports.append(report)

    def _cdrs(self, call: Call) -> Iterator[dict[str, Any]]:
        setup_s = self.origin_s + call.start_s
        common = {
            "call_id": f"call-{next(self._serials)}",
            "from_tag": "a",
            "from": "sip:+442079460001@example.com",
            "to": f"sip:+{call.called}@example.com",
            "src_ip": self._addresses[call.customer],
            "setup_time": f"{setup_s:.3f}",
        }

        def attempt(supplier: str, sip_code: int, ring_s: float, talk_s: int) -> dict[str, str]:
            times = {"start_time": f"{setup_s + ring_s:.3f}", "end_time": f"{setup_s + ring_s + talk_s:.3f}"}
            return common | times | {"dst_ip": self._addresses[supplier], "sip_code": str(sip_code)}

        if call.refused_by:
            yield attempt(call.refused_by, 503, FAILOVER_S, 0) | {"failed_attempt": "1"}
        yield attempt(call.supplier, call.sip_code, call.ring_s, call.talk_s)


def _deck(factor: float) -> dict[str, str]:
    rows = "".join(f"{each.prefix},{each.name},{factor * each.price:.5f},1/1,EUR\n" for each in DESTINATIONS)
    text = f"prefix,destination,rate,increment,currency\n{rows}"
    return {"name": "rates.csv", "data": base64.b64encode(text.encode()).decode()}
