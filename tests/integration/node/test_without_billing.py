"""A standalone node loads no billing until it is asked for it, and then answers as if it had always had the routes."""

import json
import subprocess
import sys
import time
import urllib.error
import urllib.request

import pytest

from tests.kits.waiting import WAIT_S, wait_until

ABOVE_THE_NODE = ("ledgerd.carrier", "ledgerd.rating", "ledgerd.file_checks")
PROGRAM = """
import os, sys, threading
def list_modules():
    while os.read(0, 1):
        print(*list(sys.modules), flush=True)
threading.Thread(target=list_modules, daemon=True).start()
from ledgerd.commands import ledgerd
ledgerd()
"""
"""Runs ``ledgerd``, and prints its modules for each byte on standard input."""


class WatchedNode:
    def __init__(self, process):
        self._process = process
        _, self.url, _, self.token = process.stdout.readline().split()
        _, self.agent_url = process.stdout.readline().split()

    def loaded_billing(self):
        print(file=self._process.stdin, flush=True)
        modules = self._process.stdout.readline().split()
        assert "ledgerd.node.core.driver" in modules
        return [name for name in modules if name.startswith(ABOVE_THE_NODE)]

    def request(self, path, method="GET"):
        request = urllib.request.Request(self.url + path, method=method)
        try:
            response = urllib.request.urlopen(request, timeout=WAIT_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, response.read().decode()


@pytest.fixture
def node(tmp_path):
    command = [sys.executable, "-c", PROGRAM, "--dev", "--data", tmp_path / "data", "--agent-spool", tmp_path / "spool"]
    for option in ("--api", "--listen", "--agent-listen"):
        command += [option, "127.0.0.1:0"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield WatchedNode(process)
        finally:
            process.terminate()


def test_calls_are_recorded_and_read_without_billing(node):
    now_s = int(time.time())
    cdr = {"from_tag": "1", "sip_code": "200", "start_time": str(now_s - 65), "end_time": str(now_s - 5)}
    headers = {"Authorization": f"Bearer {node.token}", "Content-Type": "application/json"}
    for url in (node.url, node.agent_url):
        body = json.dumps(cdr | {"call_id": url}).encode()
        urllib.request.urlopen(
            urllib.request.Request(f"{url}/v1/ingest/kamailio", body, headers), timeout=WAIT_S
        ).close()
    wait_until("both calls are final", lambda: len(json.loads(node.request("/v1/records")[1])["records"]) == 2)
    for path in (
        "/",
        "/metrics",
        "/v1/status",
        "/v1/search?q=abcdef0123",
        "/v1/letters",
        "/v1/disputes",
        "/v1/erasures",
    ):
        assert node.request(path)[0] == 200, path
    assert node.request("/v1/settlements")[0] == 404
    assert node.loaded_billing() == []

    assert "/v1/settlement/balances" in json.loads(node.request("/openapi.json")[1])["paths"]
    assert node.loaded_billing() != []


def test_the_routes_of_settlement_are_checked_and_counted_like_others(node):
    for method, path, expected_status, expected_text in (
        ("POST", "/v1/settlement/balances", 503, "settlement is not enabled"),
        ("GET", "/v1/settlement?period=2027-01", 503, "settlement is not enabled"),
        ("GET", "/v1/settlement?periode=2027-01", 400, "periode"),
        ("DELETE", "/v1/settlement", 405, "GET, HEAD"),
        ("GET", "/v1/settlement/nothing", 404, "no such route"),
        ("POST", "/v1/ingest/freeswitch", 401, "a token is required"),
        ("GET", "/v1/ingest/kamailio", 405, "POST"),
        ("GET", "/metrics", 200, '"/v1/settlement/balances"'),
    ):
        status, text = node.request(path, method)
        assert (status, expected_text in text) == (expected_status, True), (path, text)
