"""CGRateS 0.10 as a rating engine: it prices each call for its customer and its supplier, and stores both."""

import csv
import json
import socket
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from decimal import Decimal
from io import BufferedRWPair
from itertools import batched
from math import ceil
from pathlib import Path
from typing import Any, Final

from harness.reference_carrier.partners import INCOMING, OUTGOING
from harness.reference_carrier.rates import Rate, Tariff
from harness.reference_carrier.traffic import CARRIER_ADDRESS, Call

from benchmarks.billing.carrier_pair import until
from benchmarks.comparisons.peer_cgrates import stor_db_of, write_configuration
from benchmarks.comparisons.peer_programs import running, until_listening
from benchmarks.comparisons.postgresql import Database
from benchmarks.rigs.processes import cpu_s

TENANT: Final = "cgrates.org"
PIPELINED_REQUESTS: Final = 50
TIMEOUT_S: Final = 600
_INTERNAL: Final = ["*internal"]
_SERVICES: Final = {
    # With the default of five decimals, it rounds the price of each second.
    "general": {"rounding_decimals": 10, "reply_timeout": f"{TIMEOUT_S}s", "log_level": 3},
    # By default, it builds over twenty indexes for each side of a call. The service finds calls only by number.
    "stor_db": {"db_type": "*internal", "string_indexed_fields": ["RunID", "Destination"]},
    "rals": {"enabled": True},
    "attributes": {"enabled": True},
    "chargers": {"enabled": True, "attributes_conns": _INTERNAL},
    "cdrs": {"enabled": True, "chargers_conns": _INTERNAL, "rals_conns": _INTERNAL},
}


class RatingEngine:
    """A connection to a running ``cgr-engine``. Methods raise RuntimeError if it refuses a request."""

    def __init__(self, stream: BufferedRWPair, pid: int, database: Database | None) -> None:
        self._stream = stream
        self._pid = pid
        self.database = database

    def request(self, method: str, arguments: Sequence[object]) -> list[Any]:
        """Call a method with each argument; return the results in any order."""
        responses = []
        for pipelined in batched(arguments, PIPELINED_REQUESTS, strict=False):
            for number, argument in enumerate(pipelined):
                self._stream.write(json.dumps({"method": method, "params": [argument], "id": number}).encode())
            self._stream.flush()
            responses += [json.loads(self._stream.readline()) for _ in pipelined]
        if errors := [response["error"] for response in responses if response["error"]]:
            raise RuntimeError(f"CGRateS refused {method}: {errors[0]}")
        return [response["result"] for response in responses]

    def is_ready(self) -> bool:
        """Return whether its services have started, which they do after the port is open."""
        try:
            return all(self.request(f"{service}.Ping", [{}]) for service in ("APIerSv1", "CDRsV1"))
        except RuntimeError:
            return False

    def cpu_s(self) -> float:
        """Return the CPU time of the engine and its database so far."""
        return cpu_s(self._pid) + (self.database.cpu_s() if self.database else 0)

    def process(self, calls: Sequence[Call]) -> None:
        """Store calls, and rate the answered ones."""
        self.request("CDRsV1.ProcessEvent", list(map(_event_of, calls)))

    def read_prices(self, direction: str) -> dict[str, Decimal]:
        """Return the stored prices of one side, by Call-ID. A database is asked directly, to show that it has them."""
        if self.database:
            rows = self.database.execute("SELECT run_id, origin_id, cost FROM cdrs")
            return {call_id: cost for run_id, call_id, cost in rows if run_id == direction}
        (cdrs,) = self.request("CDRsV1.GetCDRs", [{"RunIDs": [direction]}])
        return {cdr["OriginID"]: Decimal(str(cdr["Cost"])) for cdr in cdrs}


@contextmanager
def rating_engine(
    program: str, folder: Path, tariffs: Sequence[Tariff], database: Database | None = None
) -> Iterator[RatingEngine]:
    """Run the engine in a new directory, with the first deck of each tariff. By default, it stores CDRs in memory."""
    folder.mkdir()
    port = write_configuration(folder, _SERVICES | ({"stor_db": stor_db_of(database)} if database else {}))
    for table, rows in _tariff_plan(tariffs).items():
        with (folder / f"{table}.csv").open("w", newline="") as file:
            csv.writer(file).writerows(rows)
    with running([program, "-config_path", folder, "-logger", "*stdout"], folder / "log") as process:
        until_listening(port)
        with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as link, link.makefile("rwb") as stream:
            engine = RatingEngine(stream, process.pid, database)
            until(engine.is_ready)
            engine.request("APIerSv1.LoadTariffPlanFromFolder", [{"FolderPath": str(folder)}])
            yield engine


def _tariff_plan(tariffs: Sequence[Tariff]) -> dict[str, Sequence[Sequence[object]]]:
    """Return its tables, with a rating plan for each trunk. Prefixes with equal rates in all are one destination."""
    trunks = [tariff.trunk.name for tariff in tariffs]
    prefixes_by_rates = defaultdict[tuple[Rate | None, ...], list[str]](list)
    for prefix in sorted({prefix for tariff in tariffs for prefix in tariff.codes}):
        by_trunk = (tariff.rate(prefix, week=0) if tariff.has_code(prefix, week=0) else None for tariff in tariffs)
        prefixes_by_rates[tuple(by_trunk)].append(prefix)
    rate_ids = dict[Rate, int]()
    destination_rates = [
        (trunk, prefixes[0], rate_ids.setdefault(rate, len(rate_ids)), "*middle", 4, 0, "")
        for trunk_rates, prefixes in prefixes_by_rates.items()
        for trunk, rate in zip(trunks, trunk_rates, strict=True)
        if rate is not None
    ]
    rates = []
    for rate, rate_id in rate_ids.items():
        rates.append((rate_id, 0, rate.per_minute, "60s", f"{rate.first_s}s", "0s"))
        if rate.further_s != rate.first_s:
            rates.append((rate_id, 0, rate.per_minute, "60s", f"{rate.further_s}s", f"{rate.first_s}s"))
    return {
        "Destinations": [(prefixes[0], prefix) for prefixes in prefixes_by_rates.values() for prefix in prefixes],
        "Rates": rates,
        "DestinationRates": destination_rates,
        "RatingPlans": [(trunk, trunk, "*any", 10) for trunk in trunks],
        "RatingProfiles": [(TENANT, "call", trunk, "2000-01-01T00:00:00Z", trunk, "") for trunk in trunks],
        # Each CDR is rated twice, the second time by the plan of its outgoing trunk.
        "Chargers": [
            (TENANT, INCOMING, "", "", INCOMING, "*none", 2),
            (TENANT, OUTGOING, "", "", OUTGOING, OUTGOING, 1),
        ],
        "Attributes": [(TENANT, OUTGOING, "*chargers", "", "", "", "*req.Subject", "*variable", "~*req.Out", False, 1)],
    }


def _event_of(call: Call) -> dict[str, object]:
    event = {
        "OriginID": call.call_id,
        "OriginHost": CARRIER_ADDRESS,
        "RequestType": "*rated",
        "Account": call.caller,
        "Subject": call.customer.trunk.name,
        "Out": call.supplier.trunk.name,
        "Destination": call.called,
        "SetupTime": _format_time(call.setup_ms),
        "Usage": f"{ceil(call.talk_ms / 1000)}s",
        "DisconnectCause": str(call.sip_code),
    }
    if call.talk_ms:
        event["AnswerTime"] = _format_time(call.setup_ms + call.ring_ms)
    return {"Tenant": TENANT, "ID": call.call_id, "Flags": ["*rals" if call.talk_ms else "*rals:false"], "Event": event}


def _format_time(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%FT%TZ}"
