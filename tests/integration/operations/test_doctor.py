"""``ledgerctl doctor`` with real nodes and agents, and with unrelated servers at their addresses."""

import json
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from harness.cluster_agents import add_agent
from harness.local_processes import LocalAgent
from typer.testing import CliRunner

from ledgerd.cli.ledgerctl import app
from ledgerd.doctor.findings import CHECKS
from ledgerd.remote import Client
from ledgerd.setup.cluster import Cluster
from ledgerd.setup.free_ports import free_ports
from tests.integration.cluster.kit import SkewedNode, make_final, signing
from tests.integration.cluster_kit import Feeder, WarmAgent, get, is_final, running_cluster
from tests.kits.manual import read_metrics_page
from tests.kits.metric_kit import PROMTOOL, check_with_promtool, families_of, faults_of
from tests.kits.waiting import WAIT_S, wait_until

Findings = list[dict[str, str]]


def examine(*arguments: object) -> tuple[int, Findings]:
    """Return status and findings of the command."""
    done = CliRunner().invoke(app, ["doctor", *map(str, arguments), "--json"])
    if done.exception is not None and not isinstance(done.exception, SystemExit):
        raise done.exception
    return done.exit_code, json.loads(done.stdout)["findings"]


def not_well(findings: Findings) -> set[tuple[str, str, str]]:
    """Return level, check and whom it is about of what is not well."""
    return {(each["level"], each["check"], each["about"].split()[0]) for each in findings if each["level"] != "ok"}


# -- what is no node -------------------------------------------------------------------------------------------------

Answer = tuple[int, str, bytes]
PROBLEM = b'{"type": "urn:ledgerd:problem:unknown-host", "title": "x", "detail": "not that name", "hint": "Name it"}'
FULL = {
    "status": "full", "backlog": 3, "oldest_age_ms": 400_000, "dead_letters": 2, "nodes_failing": 0,
    "version": "0.1.0", "disk_free_bytes": 7,
}  # fmt: skip
STRANGERS: dict[str, tuple[Answer, str]] = {
    "page": ((200, "text/html", b"<!doctype html><title>It works"), "received a web page (HTTP 200), not a ledgerd"),
    "login": ((401, "text/html", b"<html>"), "the server requires authentication (HTTP 401)"),
    "elsewhere": ((302, "text/plain", b""), "the server returned a redirect (HTTP 302)"),
    "other": ((200, "application/json", b'{"status": "UP"}'), "the status response does not match this release"),
    "list": ((200, "application/json", b"[]"), "received HTTP 200 with 2 bytes, not a ledgerd response"),
    "bytes": ((200, "application/json", b"\xff\x00"), "received HTTP 200 with 2 bytes, not a ledgerd response"),
    "deep": ((200, "application/json", b"[" * 100_000), "received HTTP 200 with 100000 bytes, not a ledgerd response"),
    "name": ((421, "application/problem+json", PROBLEM), "the server returned 421: not that name"),
}


@contextmanager
def serving(answer_to: Callable[[str], Answer]) -> Iterator[str]:
    """A server of HTTP that answers so; yields its address."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, kind, body = answer_to(self.path)
            self.send_response(status)
            self.send_header("Content-Type", kind)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: Any) -> None:
            """Say nothing."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.parametrize("name", STRANGERS)
def test_other_program_on_the_port_is_named(name: str) -> None:
    answer, what = STRANGERS[name]
    with serving(lambda _: answer) as url:
        status, findings = examine(url, "--timeout", "5")
    assert status == 1
    assert [(each["level"], each["check"], each["about"]) for each in findings] == [("bad", "answer", url)]
    assert findings[0]["what"].startswith(what)
    assert findings[0]["todo"]


def test_refused_and_silent_addresses_are_reported_as_no_response() -> None:
    (port,) = free_ports(1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        urls = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{silent.getsockname()[1]}"
        begun = time.monotonic()
        status, findings = examine(*urls, "--timeout", "0.3")
        assert time.monotonic() - begun < 10
    assert status == 1
    assert [each["about"] for each in findings] == list(urls)
    assert findings[0]["what"] == "no response from the node: Connection refused"
    assert findings[1]["what"].startswith("no response from the node: ")


def test_doctor_times_out_on_a_trickling_response(monkeypatch: pytest.MonkeyPatch) -> None:
    """No single wait is too long, all together are."""
    # On a busy machine, the next byte may take longer than the option allows.
    monkeypatch.setattr("ledgerd.doctor.gather.Client", lambda url, **_: Client(url, timeout_s=WAIT_S))
    stop = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as server:

        def drip() -> None:
            connection, _ = server.accept()
            with connection:
                connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
                while not stop.wait(0.05):
                    connection.sendall(b" ")

        thread = threading.Thread(target=drip)
        thread.start()
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        status, findings = examine(url, "--timeout", "0.2")
        stop.set()
        thread.join()
    assert (status, len(findings)) == (1, 1)
    assert findings[0]["what"] == "the server responds, but the checks did not finish within 1200 ms"


def test_invalid_address_is_refused() -> None:
    done = CliRunner().invoke(app, ["doctor", "127.0.0.1:8080"])
    assert "invalid API URL" in str(done.exception)


def test_agent_with_a_full_disk_is_recognised_and_its_problems_listed(tmp_path: Path) -> None:
    def answer_to(path: str) -> Answer:
        if path == "/healthz":
            return 503, "application/json", json.dumps(FULL).encode()
        if path == "/metrics":
            lines = 'ledger_agent_watch_failing{watch="cdrs"} 1.0\nledger_agent_watch_failing{watch="log"} 0.0\n'
            return 200, "text/plain", lines.encode()
        return 404, "application/problem+json", b'{"title": "Not Found", "detail": "nothing here"}'

    with serving(answer_to) as url:
        status, findings = examine(url)
    assert status == 1
    assert [(each["level"], each["what"]) for each in findings if each["check"] == "agent"] == [
        ("bad", "the agent is refusing CDRs because its disk is nearly full"),
        ("bad", "cannot read from watch.cdrs"),
        ("bad", "3 documents not final, the oldest waiting for 6 min 40 s"),
        ("warn", "2 dead letters"),
    ]


@pytest.mark.parametrize(
    ("answer", "why"),
    [((404, "text/plain", b""), "HTTP 404"), ((200, "text/plain", b"<html> 1 2 3"), "not in Prometheus format")],
)
def test_unreadable_agent_metrics_produce_a_warning(answer: Answer, why: str) -> None:
    health = {**FULL, "status": "ok", "backlog": 0, "oldest_age_ms": 0, "dead_letters": 0}

    def answer_to(path: str) -> Answer:
        return (200, "application/json", json.dumps(health).encode()) if path == "/healthz" else answer

    with serving(answer_to) as url:
        _, findings = examine(url)
    warned = [each["what"] for each in findings if each["check"] == "agent" and each["level"] == "warn"]
    assert warned == [f"the agent's metrics cannot be read ({why}), so vault and file problems are not shown here"]


# -- real nodes ------------------------------------------------------------------------------------------------------


def has_metrics_as_documented(url: str) -> None:
    """Assert that a running program tells what the conventions and the document have."""
    import urllib.request

    with urllib.request.urlopen(f"{url}/metrics", timeout=30) as response:
        scrape = response.read().decode()
    assert faults_of(scrape) == []
    assert PROMTOOL is None or check_with_promtool(scrape) == ""
    documented = read_metrics_page()
    assert [name for name in families_of(scrape) if f"| `{name}` |" not in documented] == []


def test_doctor_passes_a_healthy_network_and_reports_a_stopped_node(tmp_path: Path) -> None:
    agents: list[LocalAgent] = []

    def prepare(cluster: Cluster) -> None:
        agents.append(WarmAgent(add_agent(cluster, cluster.nodes[0])))

    with running_cluster(tmp_path / "net", prepare=prepare) as (cluster, nodes):
        (agent,) = agents
        agent.start()
        try:
            agent.wait_ready()
            feeder = Feeder(cluster)
            make_final(feeder, nodes[0], 2)
            wait_until("all may sign", lambda: {signing(node)["state"] for node in nodes} == {"clear"})
            urls = [node.place.url for node in nodes]
            everything = [*urls, agent.url, "--genesis", cluster.genesis_file]
            for _ in range(10):
                # What has just started need not have voted yet.
                status, findings = examine(*everything)
                if status == 0:
                    break
            assert (status, not_well(findings)) == (0, set())
            # Nothing is archived, backfilled or sent to Kafka here, and no proxy reports calls. There is no standby,
            # no TLS, no carrier's directory and no failed job.
            assert {each["check"] for each in findings} == set(CHECKS) - {
                "pairs",
                "certificate",
                "keys",
                "mail",
                "archive",
                "backfill",
                "billing",
                "books",
                "token",
                "calls",
                "files",
                "levels",
                "jobs",
                "routing",
                "standby",
                "worker",
                "topic",
            }
            for url in (*urls, agent.url):
                has_metrics_as_documented(url)

            nodes[3].kill()
            make_final(feeder, nodes[0], 4)
            status, findings = examine(*everything)
            assert status == 1
            wrong = not_well(findings)
            assert {("bad", "answer", urls[3]), ("bad", "votes", "delta")} <= wrong
            assert {about for level, check, about in wrong if (level, check) == ("warn", "peers")} == {
                "alpha", "beta", "gamma",
            }  # fmt: skip
            (votes,) = [each["what"] for each in findings if each["check"] == "votes"]
            assert votes.startswith("has not voted since block ")
            assert votes.endswith("; the chain tolerates no further failures")
        finally:
            agent.terminate()
            agent.wait_stopped()


def test_clock_skew_and_an_isolated_node_are_reported(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "net", slot_ms=1_000) as (cluster, nodes):
        feeder = Feeder(cluster)
        make_final(feeder, nodes[0])
        urls = [node.place.url for node in nodes]
        nodes[3].kill()
        skewed = nodes[3] = SkewedNode(nodes[3].place)
        # The doctor deducts half of the time that an answer takes, which may be seconds on a busy machine.
        skewed.skew_ms = 10_000
        skewed.start()
        skewed.wait_ready()
        wait_until("it says that its clock is off", lambda: signing(skewed)["state"] == "clock-off", 30)
        status, findings = examine(*urls)
        assert status == 1
        assert {("bad", "clock", "delta"), ("bad", "signing", "delta")} <= not_well(findings)
        assert {about for _, check, about in not_well(findings) if check == "clock"} == {"delta"}

        skewed.kill()
        text = skewed.place.config.read_text()
        elsewhere = f"127.0.0.1:{free_ports(1)[0]}"
        lines = [line for line in text.splitlines() if not line.startswith(("peers", "listen", "endpoint"))]
        lines.insert(0, f'peers = []\nlisten = "{elsewhere}"')
        skewed.place.config.write_text("\n".join(lines) + "\n")
        skewed.skew_ms = 0
        skewed.start()
        skewed.wait_ready()
        tx_id = feeder.send(nodes[0])
        assert tx_id is not None
        wait_until("the others go on", lambda: is_final(nodes[0], tx_id))
        assert (get(skewed, "/v1/status") or {})["sync"]["state"] == "alone"
        status, findings = examine(*urls, "--genesis", cluster.genesis_file)
        assert status == 1
        assert {("bad", "sync", "delta"), ("bad", "peers", "delta")} <= not_well(findings)
        assert ("bad", "proof", "delta") not in not_well(findings)
