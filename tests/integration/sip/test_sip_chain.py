"""A SIP call through Kamailio and rtpengine becomes final on four nodes, is audited and gets a receipt."""

import json
import urllib.request
from pathlib import Path

import pytest
from harness.local_processes import LocalNode, stop_all
from harness.warm_start import run_program

from tests.integration.cluster_kit import get, running_cluster
from tests.integration.sip.kit import needs_programs, run_lab, worst_observer
from tests.kits.waiting import wait_until


def records_of(node: LocalNode, *, token: str = "") -> list[dict]:
    """Return every final record of a node, private part included where the token is its owner's."""
    records = []
    for height in range(1, get(node, "/v1/status")["final"]["height"] + 1):
        for item in get(node, f"/v1/blocks/{height}")["transactions"]:
            count = get(node, f"/v1/transactions/{item['tx_id']}")["envelope"]["item_count"]
            for index in range(count):
                request = urllib.request.Request(f"{node.place.url}/v1/records/{item['tx_id']}/{index}")
                if token:
                    request.add_header("Authorization", f"Bearer {token}")
                with urllib.request.urlopen(request, timeout=30) as response:
                    records.append(json.load(response))
    return records


@pytest.mark.system
@needs_programs
def test_real_calls_are_on_the_chain_with_rtpengines_mos(tmp_path: Path) -> None:
    """Answered, busy, cancelled and without RTCP: each call's record is final on all nodes, MOS as rtpengine said."""
    with running_cluster(tmp_path / "net") as (_cluster, nodes):
        alpha = nodes[0]
        lab = run_lab(tmp_path, "--ingest-url", f"{alpha.place.url}/v1/ingest/kamailio", "--token", alpha.place.token)
        calls = {call["call_id"]: call for call in lab["calls"]}
        assert {call["kind"] for call in lab["calls"]} >= {"answered", "busy", "cancelled", "without-rtcp"}

        def own() -> dict[str, dict]:
            records = records_of(alpha, token=alpha.place.token)
            return {record["private"]["call_id"]["value"]: record for record in records}

        wait_until("every call is final", lambda: own().keys() == calls.keys(), 30)
        by_call = own()
        for call_id, call in calls.items():
            record = by_call[call_id]["record"]
            if call["kind"] == "answered":
                quality = record["quality"]
                assert quality["method"] == "rtpengine_10"
                assert (quality["observer"], quality["mean"]["mos_milli"]) == worst_observer(call["rtpengine"])
            else:
                assert record["quality"] is None
            assert record["sip_code"] == {"busy": 486, "cancelled": 487}.get(call["kind"], 200)
        public = [{k: v for k, v in record.items() if k != "private"} for record in by_call.values()]
        lowest = max(record["promise"]["height"] for record in public)
        for node in nodes[1:]:
            wait_until("others have them", lambda node=node: get(node, "/v1/status")["final"]["height"] >= lowest)
            others = records_of(node)
            assert [r["record"] for r in others] == [by_call_id["record"] for by_call_id in records_of(alpha)]
            assert not any("private" in record for record in others)
        stop_all(nodes)
        for node in nodes:
            audit = run_program(
                "ledgerd.cli.verify.verify", "chain", node.place.data, "--genesis", tmp_path / "net/genesis.json"
            )
            assert audit.returncode == 0, audit.stdout + audit.stderr
