"""A real ``ledgerd --dev`` on fixed ports, which can be killed and started again, also as another release."""

import json
import subprocess
import urllib.error
import urllib.request
from collections import Counter
from contextlib import suppress
from http.client import HTTPException

from harness.earlier_releases import python_of
from harness.warm_start import start_speaking

from ledger.commitment import party_commitment
from ledgerd.base.runtime.clock import now_ms
from ledgerd.node.api.ingest.record_parsing import parse_private_part
from tests.kits.carrier_kit import free_addresses
from tests.kits.waiting import WAIT_S, wait_until

KAMAILIO = "/v1/ingest/kamailio"
ASYNC = {"Prefer": "respond-async"}
END_S = now_ms() // 1000 - 10


def cdr(number, **fields):
    return {
        "call_id": f"call-{number}@host.test",
        "from_tag": "f",
        "from": f"sip:+44207946{number:04}@host.test",
        "to": "sip:+4930901820@host.test",
        "start_time": f"{END_S - 60}.500",
        "end_time": f"{END_S}.250",
        "sip_code": "200",
    } | fields


class RecordingNode:
    """Use it as a context, which kills the process at its end."""

    def __init__(self, directory, *options):
        listen, api, agent = free_addresses(3)
        self.data = directory / "data"
        self.api = f"http://{api}"
        self.agent_address = agent
        self.options = ["--dev", "--data", self.data, "--listen", listen, "--api", api, *options]
        self.log = directory / "node.log"
        self.process = None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def start(self, *options, release=None):
        """release: the folder in which an earlier one is installed."""
        arguments = [*map(str, self.options), *map(str, options)]
        with self.log.open("ab") as log:
            if release is None:
                self.process = start_speaking("ledgerd.cli.ledgerd", *arguments, log=log)
            else:
                command = [python_of(release), release / ".venv/bin/ledgerd", *arguments]
                self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True, cwd=release)
        words = self.process.stdout.readline().split()
        assert words, self.log.read_text()
        self.token = words[3]
        return self

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait(WAIT_S)
            self.process.stdout.close()
            self.process = None

    def ask(self, path, body=None, *, url="", headers=None):
        """Return the status and the body, decoded if it is JSON; status 0 if there is no answer."""
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        defaults = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        request = urllib.request.Request((url or self.api) + path, data, defaults | (headers or {}))
        try:
            try:
                answer = urllib.request.urlopen(request, timeout=WAIT_S)
            except urllib.error.HTTPError as error:
                answer = error
            with answer:
                text = answer.read().decode()
        except OSError, HTTPException:
            return 0, None
        with suppress(ValueError):
            return answer.status, json.loads(text)
        return answer.status, text

    def get(self, path):
        status, body = self.ask(path)
        assert status == 200, body
        return body

    def wait_until_drained(self):
        def is_drained():
            status = self.get("/v1/status")
            are_read = all(source["state"] == "current" for source in status["agent"].get("watch_states", ()))
            return are_read and not status["agent"]["backlog"] and not status["pool_records"]

        wait_until(self.log.read_text, is_drained)

    def final_records(self):
        """Return every record in a final block, with its status and private fields."""
        heights = range(1, self.get("/v1/head")["final"]["height"] + 1)
        tx_ids = [item["tx_id"] for height in heights for item in self.get(f"/v1/blocks/{height}")["transactions"]]
        sizes = {tx_id: len(self.get(f"/v1/transactions/{tx_id}")["records"]) for tx_id in tx_ids}
        return [self.get(f"/v1/records/{tx_id}/{index}") for tx_id, size in sizes.items() for index in range(size)]


def calls_of(records):
    """Return how often each Call-ID is among the records."""
    return Counter(record["private"]["call_id"]["value"] for record in records)


def matches_private_fields(record):
    return party_commitment(parse_private_part(record["private"])).hex() == record["record"]["party_commitment"]
