"""What a running development node logs at the level ``debug``, and that it logs nothing private."""

import json
import re
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest
from harness.local_processes import stop_all

from ledgerd import Client
from ledgerd.setup.cluster import make_cluster
from tests.integration.cluster_kit import WarmNode, post, wall_ms
from tests.integration.development_node import development_node
from tests.integration.typing_desk import CALL_ID, CALLER, cdr_of
from tests.kits.waiting import wait_until

pytestmark = pytest.mark.xdist_group("cluster")


def use(url: str, token: str) -> None:
    """Submit a call, one with a fault, and ask for some other things that are refused."""
    with Client(url, token=token) as ledger:
        (one,) = ledger.submit([json.loads(cdr_of(CALL_ID))], path="/v1/ingest/kamailio")
        ledger.wait_for(one, "final")
        broken = {**json.loads(cdr_of(CALL_ID)), "sip_code": CALLER}
        (refused,) = ledger.submit([broken], path="/v1/ingest/kamailio")
        assert refused.outcome == "refused"
    wrong = {"Authorization": f"Bearer {token}x"}
    requests = (
        urllib.request.Request(f"{url}/v1/records/find", b"{}", wrong),
        urllib.request.Request(f"{url}/v1/numbers/%2B442071838750"),
        urllib.request.Request(f"{url}/v1/records?%2B442071838750=1"),
        urllib.request.Request(f"{url}/%2B442071838750"),
    )
    assert [status_of(request) for request in requests] == [401, 200, 400, 404]


def status_of(request: urllib.request.Request) -> int:
    """Return the status of the answer to a request."""
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def events_in(log: Path) -> list[dict[str, Any]]:
    """Return the events of a log."""
    return [json.loads(line) for line in log.read_text().splitlines() if line.startswith("{")]


def test_requests_blocks_and_refusals_are_in_the_log(tmp_path: Path) -> None:
    with development_node(tmp_path, level="debug") as (url, token, log):
        use(url, token)
    events = [one for one in events_in(log) if one["level"] == "debug"]
    requests = [one for one in events if one["event"] == "request answered"]
    answers = [(one["method"], one["route"], one["status"]) for one in requests]
    assert ("POST", "/v1/ingest/kamailio", 201) in answers
    assert answers[-4:] == [
        ("POST", "/v1/records/find", 401),
        ("GET", "/v1/numbers/{number}", 200),
        ("GET", "/v1/records", 400),
        ("GET", "none", 404),
    ]
    assert all(0 <= one["duration_ms"] < 60_000 for one in requests)
    blocks = [one for one in events if one["event"] == "block sealed"]
    assert [one["height"] for one in blocks] == list(range(1, len(blocks) + 1))
    assert sum(one["records"] for one in blocks) == 1
    (record,) = [one for one in events if one["event"] == "record refused"]
    assert (record["code"], record["field"]) == ("field", "sip_code")
    refused = [one for one in events if one["event"] == "request refused"]
    assert [one["code"] for one in refused] == ["unauthorized", "field"]
    written = "".join(json.dumps(one) for one in events)
    assert [word for word in (CALLER.lstrip("+"), CALL_ID, token, "alpha.example") if word in written] == []


def test_none_of_it_is_logged_at_the_level_info(tmp_path: Path) -> None:
    with development_node(tmp_path) as (url, token, log):
        use(url, token)
    events = events_in(log)
    assert "ready" in {one["event"] for one in events}
    assert [one for one in events if one["level"] == "debug"] == []


def test_a_block_of_another_node_is_logged_as_accepted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LEDGERD_LOG_LEVEL", "debug")
    cluster = make_cluster(tmp_path, ["alpha", "beta"], genesis_time_ms=wall_ms(), observers=["beta"])
    nodes = producer, observer = [WarmNode(place) for place in cluster.nodes]
    try:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()
        post(producer, "/v1/ingest/kamailio", cdr_of(CALL_ID))
        wait_until("the observer has the block", lambda: "block accepted" in observer.log.read_text())
    finally:
        stop_all(nodes)
    sealed, accepted = (
        {one["id"]: one["records"] for one in events_in(node.log) if one["event"] == event}
        for node, event in ((producer, "block sealed"), (observer, "block accepted"))
    )
    assert accepted.items() <= sealed.items()
    assert 1 in accepted.values()


def test_proxy_requests_are_logged_without_phone_numbers(tmp_path: Path) -> None:
    with development_node(tmp_path, "--calls-api", "127.0.0.1:0", level="debug") as (_url, token, log):
        wait_until("proxies can ask", lambda: re.search(r"calls http://\S+\n", log.read_text()))
        (address,) = re.findall(r"calls (http://\S+)\n", log.read_text())
        right, wrong = {"Authorization": f"Bearer {token}"}, {"Authorization": "Bearer 1"}
        asked = f"{address}/v1/calls/verdict?caller=%2B442071838750&callee=%2B12025550123"
        assert status_of(urllib.request.Request(asked, headers=right)) == 200
        assert status_of(urllib.request.Request(asked, headers=wrong)) == 401
        assert status_of(urllib.request.Request(f"{address}/v1/calls/442071838750/ended", headers=right)) == 400
        wait_until("the last one is in the log", lambda: "{id}/ended" in log.read_text())
    events = [one for one in events_in(log) if one["part"] == "calls" and one["level"] == "debug"]
    assert [one.get("route") or one["code"] for one in events] == [
        "/v1/calls/verdict",
        "unauthorized",
        "encoding",
        "/v1/calls/{id}/ended",
    ]
    assert "442071838750" not in json.dumps(events)
