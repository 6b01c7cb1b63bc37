"""Two carriers' whole services in this process, driven only through their ports, files and commands.

In real time, blocks and polls are ten times as frequent as usual. Calls are of past days, so their periods have ended.
"""

import asyncio
import base64
import copy
import json
import shutil
import threading
import time
import urllib.request
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from decimal import Decimal
from types import SimpleNamespace

import msgspec
from harness.virtual_clock import current_clock
from typer.testing import CliRunner

from ledgerd.agent.dead_letters.queue import DeadLetterQueue, corrected_document_event
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.app.main import THREADS_MAX, serve_carrier
from ledgerd.carrier.audit.audit import audit_carrier
from ledgerd.carrier.audit.text_report import describe_report
from ledgerd.carrier.installation.directory import Carrier, ChainKeys, ChainSettings
from ledgerd.carrier.mediation.trunks.trunks_file import write_trunks
from ledgerd.carrier.upgrades.service_conversions import ServiceConversions
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cli import ledgerctl
from ledgerd.setup.founding import DEFAULT_PARAMETERS, Founder, make_genesis
from ledgerd.setup.free_ports import reserve_port
from tests.integration.service.billing_model import NAMES
from tests.kits.carrier_kit import FAST, make_carrier
from tests.kits.service_kit import Served
from tests.kits.waiting import WAIT_S, wait_until

OWN_ADDRESS = "10.0.0.1"
PARAMETERS = msgspec.structs.replace(FAST, slot_ms=100, heartbeat_slots=600)
INTERVALS = {
    "ledgerd.carrier.mediation.router.router.COLLECT_S": 0.05,
    "ledgerd.agent.dead_letter_handler.RETRY_POLL_INTERVAL_S": 0.1,
    "ledgerd.agent.delivery.rules_monitor.STARTUP_POLL_S": 0.1,
    "ledgerd.agent.sources.watches.POLL_INTERVAL_S": 0.1,
    "ledgerd.carrier.service.chain_runner.POLL_S": 0.1,
    "ledgerd.carrier.service.chain_settings.SETTLEMENT_POLL_S": 0.5,
    "ledgerd.carrier.service.carrier_service.POLL_S": 0.1,
    "ledgerd.carrier.service.settlement_service.RETRY_DELAY_S": 0.2,
    "ledgerd.governance.governance.POLL_S": 0.1,
    "ledgerd.base.runtime.commit_pace.INTERVAL_S": 0.5,
    "ledgerd.carrier.service.account_api.page_service.KEEP_FACTOR": 0,
}


def speed_up(monkeypatch):
    """Shorten the services' intervals, and the slots of the chains for partners without ledgerd.

    This is for tests that need real time, such as those with a browser. On a virtual machine, it changes nothing.
    """
    if current_clock() is not None:
        return
    for name, value in INTERVALS.items():
        monkeypatch.setattr(name, value)
    parameters = msgspec.structs.replace(PARAMETERS, heartbeat_slots=20, epoch_slots=30)
    monkeypatch.setattr("ledgerd.carrier.service.own_chain.PARAMETERS", parameters)


class RefusedError(Exception):
    pass


def until(read, is_so=bool, expected="another"):
    """Return the first result that meets a condition. A request may be refused while a service starts."""
    result = None

    def is_met():
        nonlocal result
        try:
            return is_so(result := read())
        except RefusedError as error:
            result = error
            return False

    wait_until(lambda: f"expected {expected}, but the last result was {result}", is_met, pause_max_s=0.2)
    return result


def until_equal(read, expected):
    until(read, lambda result: result == expected, expected)


async def drop_tls_connections():
    """Do what the end of a process does: asyncio keeps a closed TLS connection until the peer confirms the closure."""
    for transport in list(asyncio.get_running_loop()._transports.values()):
        if isinstance(transport.get_protocol(), asyncio.sslproto.SSLProtocol):
            transport.abort()
    await asyncio.sleep(0)


def cents_from_alpha(payments):
    return sum(int(Decimal(each["amount"]) * 100) * (1 if each["pays"] == "alpha" else -1) for each in payments)


class Service:
    """One carrier."""

    def __init__(self, folder, name):
        self.name, self.partner = name, NAMES[name == NAMES[0]]
        self.carrier = make_carrier(folder, name, settlement={"wait": 1})
        self.chain, self.inbox = self.partner, folder / f"{name}-inbox"
        self.inbox.mkdir()
        self.carrier.agent_config.write_text(
            f'[watch.files]\nsource = "kamailio"\ndirectory = "{self.inbox}"\npattern = "*.json"\n'
        )
        write_trunks(self.carrier, name, [Trunk("address", OWN_ADDRESS)])
        self._http, self._thread = Served(self.carrier, None, None), None

    def continue_in(self, path):
        """Use a directory that another process has made. The reservations of its ports have ended with that."""
        self.carrier = Carrier.open(path)
        self._http, settings = Served(self.carrier, None, None), self.carrier.settings
        for address in (settings.listen, settings.api, settings.agent_listen):
            reserve_port(int(address.rpartition(":")[2]))

    def start(self):
        self.launch().result(WAIT_S)

    def launch(self):
        """Return a future that is done once the service is ready."""
        started, self._stop = Future(), Future()

        async def serve():
            loop, stop = asyncio.get_running_loop(), asyncio.Event()
            loop.set_default_executor(ThreadPoolExecutor(THREADS_MAX))
            self._stop.set_result(lambda: loop.call_soon_threadsafe(stop.set))
            try:
                await serve_carrier(self.carrier, ServiceConversions(), stop, started.set_result)
            except Exception as error:
                if started.done():
                    raise
                started.set_exception(error)
            finally:
                await drop_tls_connections()

        self._thread = threading.Thread(target=lambda: asyncio.run(serve()), daemon=True)
        self._thread.start()
        return started

    def stop(self):
        if self._thread is not None:
            with suppress(RuntimeError):  # It ends by itself when a standby takes over.
                self._stop.result(WAIT_S)()
            self._thread.join(WAIT_S)
        self._thread = None

    def request(self, method, path, body=None, **more):
        status, answer = self._http.request(method, path, body, **more)
        if status >= 300:
            raise RefusedError(f"{status} {answer}")
        return answer

    def settlement(self, path, body=None):
        return self.request("POST" if body else "GET", f"/chains/{self.chain}/v1/settlement{path}", body)

    def command(self, *words):
        result = CliRunner().invoke(ledgerctl.app, [*map(str, words), "--home", str(self.carrier.path)])
        assert result.exit_code == 0, (result.output, result.exception)
        return result.output

    def set_trunks(self, trunks):
        self.request("PUT", f"/v1/trunks/{self.partner}", {"trunks": trunks})

    def cdr(self, call, address, *, ahead_s=0, **fields):
        ends = (OWN_ADDRESS, address) if call.sender == self.name else (address, OWN_ADDRESS)
        start_s = call.start_s + ahead_s
        return {
            "call_id": call.call_id,
            "from_tag": call.tag,
            "setup_time": f"{start_s:.3f}",
            "start_time": f"{start_s + 2:.3f}",
            "end_time": f"{start_s + 2 + call.seconds:.3f}",
            "sip_code": "200",
            "from": "sip:+33199001234@example.com",
            "to": f"sip:+{call.called}@example.com",
            "src_ip": ends[0],
            "dst_ip": ends[1],
        } | fields

    def send(self, cdrs, intake="agent"):
        """Send CDRs to the agent's port, to the chain's API, or into the watched directory."""
        if intake == "file":
            staged = self.inbox / "staged"
            staged.write_text("".join(json.dumps(cdr) + "\n" for cdr in cdrs))
            file = staged.rename(self.inbox / f"{time.monotonic_ns()}.json")
            return until(lambda: not file.exists())
        if intake == "api":
            return until(lambda: self.request("POST", f"/chains/{self.chain}/v1/ingest/kamailio", cdrs))
        return self.post_to_agent("kamailio", cdrs)

    def post_cdrs(self, cdrs, platform="kamailio"):
        """Post any number of CDRs to the agent's port, which must accept them."""
        cdrs = list(cdrs)
        for first in range(0, len(cdrs), 500):
            status, answer = self.post_to_agent(platform, cdrs[first : first + 500])
            assert status == 202, answer

    def post_to_agent(self, platform, cdrs):
        token = self.carrier.platform_token.read_text().strip()
        return self._http.request("POST", f"/v1/ingest/{platform}", cdrs, token=token, base=self.carrier.agent_url)

    def upload(self, text, name="calls.csv"):
        token = self.carrier.read_admin_token()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/octet-stream"}
        request = urllib.request.Request(f"{self.carrier.api_url}/v1/uploads?name={name}", text.encode(), headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return f"/v1/uploads/{json.load(response)['id']}"

    def run_job(self, upload, job, **body):
        self.request("POST", f"{upload}/{job}", body)
        state = until(lambda: self.request("GET", upload), lambda state: state["progress"] is None)
        assert state["error"] == ""
        return state["result"]

    def retry_dead_letters(self, corrected):
        """Retry the intake's dead letters. corrected: returns the right CDR for a Call-ID."""
        letters = DeadLetterQueue(self.carrier.spool)
        documents = {letter.id: json.dumps(corrected(json.loads(letter.data)["call_id"])) for letter in letters}
        letters.add([corrected_document_event(id_, text.encode(), time_ms=now_ms()) for id_, text in documents.items()])
        letters.close()

    def outcomes(self, query=""):
        """Return the reconciliation's calls and seconds by outcome, after checking that each day adds up."""
        totals = {}
        for day in self.request("GET", f"/v1/reconciliation{query}")["days"]:
            parts = {**day["outcomes"], "remainder": day["remainder"]}
            for unit in ("calls", "seconds"):
                assert sum(part[unit] for part in parts.values()) == day["received"][unit]
            for outcome, size in parts.items():
                name = "in_account" if outcome in {"billed", "to_be_billed", "closed_chain"} else outcome
                calls, seconds = totals.get(name, (0, 0))
                totals[name] = calls + abs(size["calls"]), seconds + abs(size["seconds"])
        return {name: size for name, size in totals.items() if any(size)}

    def account(self):
        """Return in cents what alpha pays by the agreed statements, and by all else; None while calls are waiting."""
        (account,) = self.settlement("/accounts")["accounts"]
        if any(gap["kind"] in {"waiting", "unread"} for gap in account["gaps"]):
            return None
        agreed, rest = (
            cents_from_alpha(each for row in account["periods"] if row["state"] in states for each in row["payments"])
            for states in ({"agreed"}, {"running", "due", "sent", "received"})
        )
        adjustments = [
            {"amount": line["amount"], "pays": NAMES[line["charged_by"] == "alpha"]} for line in account["adjustments"]
        ]
        return SimpleNamespace(agreed=agreed, open=rest + cents_from_alpha(adjustments), notes=account["notes"])

    def total(self):
        return (account := self.account()) and account.agreed + account.open

    def review(self, period):
        """Return the review of a period, once no call is waiting."""

        def is_read(review):
            return not any(obstacle["code"] in {"waiting", "unread"} for obstacle in review["obstacles"])

        return until(lambda: self.settlement(f"/statements/{self.partner}/{period}"), is_read)

    def sign(self, period, step, **accepted):
        return self.settlement("/balances", {"partner": self.partner, "period": str(period), "step": step, **accepted})

    def audit(self):
        """Stop the service, and return the report of an audit, which must pass."""
        self.stop()
        report = audit_carrier(self.carrier.path)
        assert report.ok, "\n".join(describe_report(report))
        return report

    def rebuild(self):
        self.stop()
        for file in self.carrier.chains_path.glob("*/settlement/calls.duckdb*"):
            file.unlink()
        self.start()

    def back_up(self):
        self.stop()
        shutil.copytree(self.carrier.path, self.carrier.path.with_suffix(".backup"))
        self.start()

    def restore(self):
        """Put back all but the node's store, after whose restore the node would not sign for two minutes."""
        self.stop()
        backup, chain = self.carrier.path.with_suffix(".backup"), f"chains/{self.chain}"
        for part in ("agent", f"{chain}/agent", f"{chain}/data/vault", f"{chain}/settlement"):
            shutil.rmtree(self.carrier.path / part)
            (backup / part).rename(self.carrier.path / part)
        shutil.rmtree(backup)
        self.start()


class TwoServices:
    def __init__(self, folder, monkeypatch, partner=NAMES[1]):
        if current_clock() is None:
            for name, value in INTERVALS.items():
                monkeypatch.setattr(name, value)
        self.folder = folder
        self.both = self.alpha, self.beta = [Service(folder, name) for name in (NAMES[0], partner)]
        self.alpha.partner = partner
        self.found_chain("")

    def __enter__(self):
        for one in self.both:
            one.start()
        return self

    def __exit__(self, *_):
        with ThreadPoolExecutor() as threads:
            list(threads.map(Service.stop, self.both))

    def with_partner(self, name):
        """Return alpha and a further partner, on a new chain. The caller starts and stops that partner."""
        pair = copy.copy(self)
        pair.both = pair.alpha, pair.beta = copy.copy(self.alpha), Service(self.folder, name)
        pair.alpha.partner = name
        pair.found_chain("")
        return pair

    def found_chain(self, suffix):
        keys = {one: ChainKeys.generate() for one in self.both}
        founders = [
            Founder(one.name, 100, own.node.public_key, own.submit.public_key, one.carrier.read_govern_public_key())
            for one, own in keys.items()
        ]
        parameters = PARAMETERS if current_clock() is None else DEFAULT_PARAMETERS
        genesis = make_genesis(f"pair{suffix}", founders, genesis_time_ms=now_ms(), parameters=parameters)
        for one, other in (self.both, self.both[::-1]):
            one.chain = other.name + suffix
            one.carrier.add_chain(one.chain, genesis, keys[one], ChainSettings(peers=[other.carrier.settings.endpoint]))

    def agree(self, deck, **terms):
        """Agree on a deck for both directions; return the first day."""
        file = {"name": "rates.csv", "data": base64.b64encode(deck.encode()).decode()}
        return self.agree_on({"partner": self.beta.name, "prices": file, "their_prices": file, "terms": terms})

    def agree_on(self, request):
        if not until(lambda: self.beta.settlement("/agreements"))["has_mailbox"]:
            self.beta.settlement("/mailbox", {"browser_key": None})
        until(lambda: self.alpha.settlement("/agreements")["partners"][0]["has_mailbox"])
        offer = self.alpha.settlement("/agreements", request)["offer"]
        until(lambda: self.beta.settlement(f"/agreements/alpha/{offer['id']}"))
        self.beta.settlement(f"/agreements/alpha/{offer['id']}", {"step": "accept"})
        until(
            lambda: self.alpha.settlement(f"/agreements/{self.beta.name}/{offer['id']}")["offer"]["state"] == "agreed"
        )
        return offer["first_day"]

    def settle(self, sender, period, **accepted):
        """Send and approve a statement, accepting what both may; return what alpha pays by it."""
        approver = self.both[sender is self.alpha]
        sender.review(period)
        sender.sign(period, "send", **accepted)
        seen = until(lambda: approver.review(period), lambda review: review["state"] == "received")
        approver.sign(period, "agree", **accepted)
        until(lambda: sender.review(period)["state"] == "agreed")
        return cents_from_alpha(seen["payments"])
