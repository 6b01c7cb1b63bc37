"""Plays the reference carrier through Kafka and workers while they fail, and compares every statement.

The statements must equal both the model and those of a single process. After each fault, no statement may be free of
obstacles unless it has the model's amount. One worker has no rates, and the carrier must finally pass its audit.
"""

import argparse
import asyncio
import json
import os
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from http import HTTPStatus
from itertools import batched
from pathlib import Path
from random import Random
from typing import Any, Final

from harness.kafka_broker import KafkaBroker, why_no_broker
from harness.local_processes import LocalNode
from harness.reference_carrier.installation import add_partner, chain_path
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import REGION, Partner, Shape, make_partners
from harness.reference_carrier.traffic import Call, Traffic
from harness.stage import NotHeld, Screen, held, play
from harness.worker_machines import PARTITIONS, TOPIC, enrol_worker, ledgerctl, start_serving, watch_topic
from siplab.places import Place, places_for

from ledgerd.agent.sources.file_feed import AgentConnection
from ledgerd.carrier.audit.audit import audit_carrier
from ledgerd.carrier.audit.text_report import describe_report
from ledgerd.carrier.installation.creation import create_carrier
from ledgerd.carrier.installation.directory import CarrierSettings
from ledgerd.remote import ApiFault, Client
from ledgerd.setup.free_ports import HOST, free_ports

WORKERS: Final = 3
WITHOUT_RATES: Final = "worker-2"
FAULTS: Final = ("kill_worker", "add_worker", "cut_off_worker", "lose_disk", "restart_broker", "restart_service")
WAIT_S: Final = 300.0
POST_CDRS: Final = 500
PAUSE_MAX_S: Final = 2.0
"""A fault begins up to this long after its calls were produced, while they are being processed."""
Statement = dict[str, Any]


class WorkerChaos:
    """One run."""

    nodes: Sequence[LocalNode] = ()

    def __init__(self, folder: Path, screen: Screen, *, seed: int, faults: Sequence[str], is_small: bool) -> None:
        self._folder, self._screen, self._faults = folder, screen, faults
        self._random = Random(seed)  # noqa: S311 - faults, no secret
        self._shape = shape = Shape(
            today=datetime.now(UTC).date(),
            seed=seed,
            partners=3 if is_small else 20,
            with_ledgerd=0,
            days=4 if is_small else 11,
            prefixes=400 if is_small else 2_000,
            us_rows=60,
        )
        self._partners, self._last_day = make_partners(shape), shape.today - timedelta(3)
        self._traffic, self._wave_calls = Traffic(shape, self._partners), 150 if is_small else 2_000
        self._calls, self._cdrs = list[Call](), list[bytes]()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._places: dict[str, Place] = {}
        self._stack, self._obstructed = ExitStack(), 0

    def run(self) -> None:
        """Run all faults, and then compare. Raises NotHeld."""
        with self._stack:
            self._set_up()
            for fault in self._faults:
                self._produce()
                time.sleep(self._random.uniform(0, PAUSE_MAX_S))
                worker = self._random.choice(sorted(self._places))
                self._screen.say(fault.replace("_", " "))
                with getattr(self, f"_{fault}")(worker):
                    self._produce()
                    self._is_complete()
                self._until(self._is_complete, f"all statements are complete after {fault}")
            self._check_without_workers()
            statements = self._close()
            self._audit()
            self._screen.title(f"A single process gets the same {len(self._cdrs):,} CDRs")
            self._run_single_process()
            held("the statements equal those of a single process", self._close() == statements)
            self._screen.say(f"{len(statements)} statements agree; {self._obstructed} drafts were short, and blocked")

    def _set_up(self) -> None:
        center, *self._free_places = self._stack.enter_context(places_for(WORKERS + 2))
        self._stack.enter_context(center.inside())
        self._stack.callback(lambda: self._kill(*self._processes))
        network = "loopback addresses" if center.namespace is None else "network namespaces"
        self._screen.title(f"{WORKERS} workers on {network}, {len(self._partners)} partners, seed {self._shape.seed}")
        self._broker = KafkaBroker(self._folder, center.host)
        self._stack.callback(self._broker.kill)
        self._broker.start()
        asyncio.run(self._broker.make_topic(TOPIC, PARTITIONS))
        listen, api, agent = (
            f"{host}:{port}" for host, port in zip((center.host, HOST, HOST), free_ports(3), strict=True)
        )
        settings = CarrierSettings(name="hub", endpoint=f"wss://{listen}", listen=listen, api=api, agent_listen=agent)
        self._carrier = create_carrier(self._folder / "hub", settings)
        self._carrier.agent_config.write_text(f'region = "{REGION}"\n')
        self._api = Client(self._carrier.api_url, self._carrier.read_admin_token(), timeout_s=WAIT_S)
        self._start_service("hub")
        for partner in self._partners:
            add_partner(self._request, self._shape, partner)
        self._kill("hub")
        shutil.copytree(self._carrier.path, self._folder / "single", ignore=shutil.ignore_patterns("*.sock"))
        watch_topic(self._carrier, self._broker.address)
        self._start_service("hub")
        for number in range(WORKERS):
            self._enrol(f"worker-{number}")
        self._until(lambda: self._readers() == set(self._places), "each worker has partitions")

    @contextmanager
    def _kill_worker(self, name: str) -> Iterator[None]:
        self._kill(name)
        yield
        self._start_worker(name)

    @contextmanager
    def _add_worker(self, name: str) -> Iterator[None]:
        if not self._free_places:
            self._remove(name)
        self._enrol(f"worker-{len(self._calls)}")
        yield

    @contextmanager
    def _cut_off_worker(self, name: str) -> Iterator[None]:
        self._set_connected(name, is_connected=False)
        yield
        self._until(self._is_complete, f"the other workers take over from {name}")
        self._set_connected(name, is_connected=True)

    @contextmanager
    def _lose_disk(self, name: str) -> Iterator[None]:
        self._remove(name)
        yield
        self._enrol(name)

    @contextmanager
    def _restart_broker(self, _name: str) -> Iterator[None]:
        self._broker.kill()
        held("no statement can be closed without the broker", not self._is_complete())
        self._broker.start()
        yield

    @contextmanager
    def _restart_service(self, _name: str) -> Iterator[None]:
        self._kill("hub")
        self._start_service("hub")
        yield

    def _check_without_workers(self) -> None:
        self._screen.say("stop all workers")
        for name in self._places:
            self._until(partial(_handles_termination, self._processes[name].pid), f"{name} has started")
            self._processes[name].terminate()
        held("the workers stop cleanly", not any(self._processes[name].wait(WAIT_S) for name in self._places))
        self._produce()
        for partner in self._partners:
            obstacles = [each["text"] for each in self._review(partner)["obstacles"] if not each.get("accept")]
            held(f"unread messages block {partner.name}", any("unread message" in text for text in obstacles))
        self._start_worker(min(self._places))
        self._until(self._is_complete, "one worker reads all partitions")
        held("the service uses the workers' results", self._api.get("/v1/chains")["prepared_calls"] > 0)
        held("it uses their prices", self._api.get("/v1/chains")["prepared_legs"] > 0)

    def _audit(self) -> None:
        self._screen.say("stop the service, and audit it")
        service = self._processes.pop("hub")
        service.terminate()
        held("the service stops cleanly", service.wait(WAIT_S) == 0)
        report = audit_carrier(self._carrier.path)
        if not report.ok:
            raise NotHeld("\n".join(["the audit failed", *describe_report(report)]))
        held("the audit has checked every statement", report.statements == len(self._partners))

    def _run_single_process(self) -> None:
        self._kill(*self._processes)
        cores = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {min(cores)})
        try:
            self._start_service("single")
        finally:
            os.sched_setaffinity(0, cores)
        with closing(AgentConnection(self._carrier.agent_url, "kamailio", self._carrier.read_admin_token())) as post:
            for batch in batched(self._cdrs, POST_CDRS, strict=False):
                answer = post(b"[%b]" % b",".join(batch), "application/json")
                held("the CDRs are accepted", answer.status == HTTPStatus.ACCEPTED)
        self._until(lambda: sum(self._api.get("/v1/chains")["calls"].values()) == len(self._cdrs), "all are routed")
        self._until(self._is_complete, "the single process has all calls")
        held("it had no workers", self._api.get("/v1/chains")["prepared_calls"] == 0)

    def _produce(self) -> None:
        """Write new calls to random partitions, some of them twice, so that repeats reach different workers."""
        calls = self._traffic.history(self._wave_calls)
        cdrs = [json.dumps(cdr).encode() for cdr in self._traffic.arrivals(calls)]
        cdrs += self._random.sample(self._cdrs or cdrs, len(cdrs) // 20)
        asyncio.run(self._broker.put(TOPIC, cdrs))
        self._calls += calls
        self._cdrs += cdrs
        self._model = Model(self._calls)

    def _is_complete(self) -> bool:
        """Return whether all statements can be closed. Raises NotHeld if one can be closed with a wrong amount."""
        for partner in self._random.sample(self._partners, len(self._partners)):
            try:
                review = self._review(partner)
            except ApiFault:
                return False
            expected, shown = (
                self._model.balance(partner, self._shape.first_day, self._last_day),
                _owed(partner, review),
            )
            if review["obstacles"]:
                self._obstructed += shown != expected
                return False
            held(
                f"{partner.name} has no obstacle, and its amount {shown} equals the model's {expected}",
                shown == expected,
            )
        return True

    def _close(self) -> list[Statement]:
        """Close each partner's period; return its lines and payments, after checking that each attempt counts once."""
        statements = []
        for partner in self._partners:
            self._until(partial(self._has_all_attempts, partner), f"{partner.name} has each attempt once")
            step = {"partner": partner.name, "period": self._period, "step": "send"}
            self._request("POST", f"{chain_path(partner)}/settlement/balances", step)
            review, expected = (
                self._review(partner),
                self._model.balance(partner, self._shape.first_day, self._last_day),
            )
            held(
                f"{partner.name} is closed at {expected}",
                (review["state"], _owed(partner, review)) == ("agreed", expected),
            )
            statements.append({key: review[key] for key in ("lines", "payments")})
        return statements

    def _has_all_attempts(self, partner: Partner) -> bool:
        figures = self._api.get(f"{chain_path(partner)}/records/figures?carrier=hub")["total"]
        return (figures["records"], figures["answered"]) == (
            self._model.attempts[partner],
            self._model.answered[partner],
        )

    @property
    def _period(self) -> str:
        return f"{self._shape.first_day}..{self._last_day}"

    def _review(self, partner: Partner) -> Statement:
        return dict(self._api.get(f"{chain_path(partner)}/settlement/statements/{partner.name}/{self._period}"))

    def _readers(self) -> set[str]:
        return {worker["name"] for worker in self._api.get("/v1/chains")["workers"] if worker["partitions"]}

    def _request(self, method: str, path: str, body: object) -> Any:
        if method == "GET":
            return self._api.get(path)
        return self._api.post(path, json.dumps(body).encode(), content_type="application/json")

    def _until(self, is_so: Callable[[], object], what: str) -> None:
        deadline_s = time.monotonic() + WAIT_S
        while time.monotonic() < deadline_s:
            with suppress(ApiFault):
                if is_so():
                    return
            time.sleep(0.5)
        raise NotHeld(f"timed out waiting until {what}")

    def _start_service(self, name: str) -> None:
        self._processes[name] = start_serving(self._folder / name)
        self._until(lambda: self._api.get("/v1/chains"), "the service has started")

    def _enrol(self, name: str) -> None:
        self._places[name] = self._free_places.pop()
        with self._places[name].inside():
            enrol_worker(self._carrier, self._folder / name, with_rates=name != WITHOUT_RATES)
        self._start_worker(name)

    def _remove(self, name: str) -> None:
        self._kill(name)
        shutil.rmtree(self._folder / name)
        ledgerctl(self._carrier.path, "worker", "remove", name)
        self._free_places.append(self._places.pop(name))

    def _start_worker(self, name: str) -> None:
        with self._places[name].inside():
            self._processes[name] = start_serving(self._folder / name)

    def _set_connected(self, name: str, *, is_connected: bool) -> None:
        if self._places[name].namespace is None:
            self._processes[name].send_signal(signal.SIGCONT if is_connected else signal.SIGSTOP)
        else:
            self._places[name].set_connected(is_connected=is_connected)

    def _kill(self, *names: str) -> None:
        for process in map(self._processes.pop, names):
            process.kill()
            process.wait()


def choose_faults(seed: int, count: int) -> list[str]:
    """Return faults in a random order, each kind once before any is repeated."""
    random, faults = Random(seed), list[str]()  # noqa: S311 - faults, no secret
    while len(faults) < count:
        faults += random.sample(FAULTS, len(FAULTS))
    return faults[:count]


def _handles_termination(pid: int) -> bool:
    """Return whether a process has a handler for SIGTERM, which it lacks while it loads."""
    status = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return bool(int(status["SigCgt"], 16) >> (signal.SIGTERM - 1) & 1)


def _owed(partner: Partner, review: Statement) -> Decimal:
    amounts = (Decimal(each["amount"]) * (1 if each["pays"] == partner.name else -1) for each in review["payments"])
    return sum(amounts, Decimal(0))


def main() -> int:
    """Run it; return the status for the shell."""
    parser = argparse.ArgumentParser(prog="chaos workers", description=__doc__)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(1_000_000), help="random seed (default: random)")
    parser.add_argument("--faults", type=int, default=2 * len(FAULTS), help="number of faults (default %(default)s)")
    parser.add_argument("--small", action="store_true", help="3 partners instead of 20, and fewer calls")
    given = parser.parse_args()
    if reason := why_no_broker():
        parser.error(reason)
    faults = choose_faults(given.seed, given.faults)
    return play("chaos", partial(WorkerChaos, seed=given.seed, faults=faults, is_small=given.small), keeps_failed=True)


if __name__ == "__main__":
    raise SystemExit(main())
