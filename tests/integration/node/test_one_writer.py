"""A plain node takes the CDRs of every platform and source, and records each call once with its private fields."""

import base64
import json
import random
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
from harness.earlier_releases import RELEASES
from harness.warm_start import run_program

from ledgerd.doctor.examine import examine
from ledgerd.doctor.findings import Level
from ledgerd.doctor.gather import gather
from tests.integration.node.recording_kit import (
    ASYNC,
    END_S,
    KAMAILIO,
    RecordingNode,
    calls_of,
    cdr,
    matches_private_fields,
)
from tests.kits.unpacking import install_release
from tests.kits.waiting import WAIT_S, wait_until

FIXTURES = Path(__file__).parents[2] / "ledgerd/fixtures"
CALLS = 240


def following(tmp_path, settings=""):
    """Return the options of a node that follows a file, and that file."""
    file = tmp_path / "unsent.jsonl"
    file.touch()
    config = tmp_path / "node.toml"
    config.write_text(f'{settings}\n[watch.unsent]\nsource = "kamailio"\nfollow = "{file}"\n')
    return ["--config", config], file


def test_calls_that_take_every_way_at_once_are_final_once_despite_kills(tmp_path):
    options, file = following(tmp_path)
    with RecordingNode(tmp_path, *options) as node:
        node.options += ["--agent-listen", node.agent_address]
        node.start()
        positions = {}

        def post(documents, **how):
            """Retry as a proxy does."""
            return wait_until("it is stored", lambda: (a := node.ask(KAMAILIO, documents, **how))[0] // 100 == 2 and a)

        def post_and_note(documents):
            results = post(documents)[1]["results"]
            positions.update((each["call_id"], result["url"]) for each, result in zip(documents, results, strict=True))

        def append(documents):
            with file.open("a") as lines:
                lines.write(json.dumps(documents) + "\n")

        ways = [
            post_and_note,
            lambda documents: [post(document) for document in documents],
            lambda documents: post(documents, headers=ASYNC),
            lambda documents: post(documents, url=f"http://{node.agent_address}"),
            append,
        ]
        chance = random.Random(1)
        with ThreadPoolExecutor(len(ways)) as pool:
            for first in range(0, CALLS, 4):
                documents = [cdr(number) for number in range(first, first + 4)]
                # The agent's builder wakes up once a second, so the direct ways begin at various times after it.
                sending = [pool.submit(way, documents) for way in chance.sample(ways[2:], 3)]
                threading.Event().wait(chance.random() / 10)
                sending += [pool.submit(way, documents) for way in ways[:2]]
                if first % 80 == 40:
                    threading.Event().wait(chance.random() / 200)
                    node.kill()
                    node.start()
                for way in sending:
                    way.result()
        node.wait_until_drained()

        records = node.final_records()
        assert calls_of(records) == {cdr(number)["call_id"]: 1 for number in range(CALLS)}
        assert all(record["promise"]["state"] == "final" and matches_private_fields(record) for record in records)
        assert positions == {
            record["private"]["call_id"]["value"]: f"/v1/records/{record['tx_id']}/{record['index']}"
            for record in records
        }
        assert node.get("/v1/status")["agent"]["dead_letters"] == 0


def test_the_calls_of_both_writers_of_a_killed_release_1_8_are_recorded(tmp_path):
    release = install_release(RELEASES["1.8.0"], tmp_path / "program")
    with RecordingNode(tmp_path, "--agent-spool", tmp_path / "spool") as node:
        node.options += ["--agent-listen", node.agent_address]
        node.start(release=release)
        for first in range(0, 40, 10):
            at_agent = [cdr(number) for number in range(first, first + 5)]
            assert node.ask(KAMAILIO, at_agent, url=f"http://{node.agent_address}")[0] == 202
            status, answer = node.ask(KAMAILIO, [cdr(number) for number in range(first + 5, first + 10)])
            assert status == 201
        node.kill()
        with closing(sqlite3.connect(node.data / "vault/vault.sqlite")) as db:
            assert db.execute("SELECT count(*) FROM packed_transaction").fetchone() == (4,)

        node.start()
        node.wait_until_drained()
        records = node.final_records()
        assert calls_of(records) == {cdr(number)["call_id"]: 1 for number in range(40)}
        assert all(map(matches_private_fields, records))
        assert node.get(answer["results"][0]["url"])["promise"]["state"] == "final"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("node")
    options, _ = following(folder, 'leg = "terminating"\nservice = "video"')
    with RecordingNode(folder, *options) as running:
        yield running.start()


def record_of(node, call_id):
    def find():
        return node.ask("/v1/records/find", {"call_id": call_id})[1]["records"]

    return wait_until(f"{call_id} has a record", find)[0]["record"]


def test_leg_and_service_apply_to_direct_and_spooled_cdrs(node):
    assert node.ask(KAMAILIO, cdr(1))[0] == 201
    assert node.ask(KAMAILIO, cdr(2), headers={"Prefer": "wait=5, Respond-Async"})[0] == 202
    assert node.ask(KAMAILIO, cdr(3, cseq=7))[0] == 201
    records = [record_of(node, cdr(number)["call_id"]) for number in (1, 2, 3)]
    assert {(record["leg"], record["service"]) for record in records} == {("terminating", "video")}


@pytest.mark.parametrize("name", ["mos", "MOS", "avg_mos", "mosScore", "rtp.mos_cq"])
def test_a_mos_under_another_name_gets_a_warning_on_both_routes(node, name):
    # The adapter caches its verdict on unknown fields, which must not end the warning.
    for number, headers in enumerate([{}, ASYNC] * 2):
        document = cdr(0, call_id=f"{name}-{number}@host.test", **{name: "4.1"})
        status, answer = node.ask(KAMAILIO, document, headers=headers)
        assert (status < 300, f"field mos_avg is missing: {name} may be" in json.dumps(answer)) == (True, True), answer
    for number, fields in enumerate([{name: "4.1", "mos_avg": "4.1"}, {name: ""}, {"mostly": "4.1", "cosmos": "1"}]):
        _, answer = node.ask(KAMAILIO, cdr(0, call_id=f"{name}-right-{number}@host.test", **fields))
        assert "mos_avg" not in json.dumps(answer)


def test_freeswitch_posts_to_the_api_with_a_password_and_its_own_parameter(node):
    document = json.loads((FIXTURES / "freeswitch-1.10.12/incoming-a.cdr.json").read_text())
    variables = document["variables"]
    shift_us = END_S * 1_000_000 - int(variables["end_uepoch"])
    for name in [name for name in variables if name.endswith("_uepoch") and variables[name] != "0"]:
        variables[name] = str(int(variables[name]) + shift_us)
    password = {"Authorization": "Basic " + base64.b64encode(f"switch:{node.token}".encode()).decode()}
    status, answer = node.ask("/v1/ingest/freeswitch?uuid=a_1", document, headers=password)
    assert (status, answer["outcome"]) == (202, "spooled")
    assert "ledger_agent_spooled_records_total 0.0" not in node.get("/metrics")
    assert node.ask("/v1/ingest/freeswitch", document, headers={"Authorization": "Bearer lt_wrong"})[0] == 401
    status, problem = node.ask("/v1/ingest/freeswtich", document)
    assert (status, "/v1/ingest/freeswitch" in problem["expected"]) == (404, True)


def test_the_doctor_and_the_metrics_report_a_dead_letter(node):
    assert node.ask(KAMAILIO, cdr(4, start_time="yesterday"), headers=ASYNC)[0] == 400
    assert "\nledger_agent_dead_letters 1.0\n" in node.get("/metrics")
    findings = examine(gather([node.api], genesis=None, timeout_s=WAIT_S))
    of_agent = {finding.what: finding.level for finding in findings if finding.check == "agent"}
    assert of_agent["1 dead letter"] is Level.WARN
    assert any(what.startswith("watch.unsent is") for what in of_agent)


def test_no_further_port_is_open_by_default(node):
    assert "agent ready" not in node.log.read_text()


def test_a_node_whose_spool_has_no_room_is_not_ready(tmp_path):
    with RecordingNode(tmp_path, "--reserve-mib", 999_999_999) as node:
        status, answer = node.start().ask("/readyz")
        assert (status, "spool" in answer["reason"]) == (503, True)
        assert node.ask(KAMAILIO, cdr(1), headers=ASYNC)[0] == 507


def test_a_source_without_a_submit_key_stops_the_start(tmp_path):
    options, _ = following(tmp_path)
    assert run_program("ledgerd.cli.ledgerctl", "keygen", tmp_path / "node.pem").returncode == 0
    keys = ["--genesis", "genesis.json", "--key", tmp_path / "node.pem", "--data", tmp_path / "data"]
    done = run_program("ledgerd.cli.ledgerd", *options, *keys, folder=Path(__file__).parents[3])
    assert (done.returncode, "--submit-key: required to record" in done.stderr) == (1, True), done.stderr


def test_a_node_starts_its_agent_once_it_is_admitted(tmp_path):
    (tmp_path / "second").mkdir()
    options, file = following(tmp_path)
    file.write_text(json.dumps(cdr(1)) + "\n")
    with RecordingNode(tmp_path) as first, RecordingNode(tmp_path / "second", *options) as second:
        first.start()
        dev = first.data / "dev"
        assert run_program("ledgerd.cli.ledgerctl", "keygen", tmp_path / "second.pem").returncode == 0
        second.start(
            *("--genesis", dev / "genesis.json", "--key", tmp_path / "second.pem", "--await-admission"),
            *("--submit-key", dev / "submit.pem", "--member-secret", dev / "secret"),
            *("--peers", f"ws://{first.options[4]}"),
        )
        assert (second.get("/v1/status")["agent"], second.ask(KAMAILIO, cdr(2), headers=ASYNC)[0]) == (None, 503)
        added = run_program(
            *("ledgerd.cli.ledgerctl", "key", "add", tmp_path / "second.pub", "--role", "node"),
            *("--governance-key", dev / "govern.pem", "--url", first.api, "--token-file", dev / "token"),
        )
        assert added.returncode == 0, added.stderr
        wait_until("it is ready", lambda: second.ask("/readyz")[0] == 200)
        assert second.ask(KAMAILIO, cdr(2))[0] == 201
        second.wait_until_drained()
        assert calls_of(second.final_records()) == {cdr(1)["call_id"]: 1, cdr(2)["call_id"]: 1}


def test_another_version_of_a_call_becomes_a_dead_letter_at_the_second_node(tmp_path):
    (tmp_path / "second").mkdir()
    with RecordingNode(tmp_path) as first, RecordingNode(tmp_path / "second") as second:
        first.start()
        dev = first.data / "dev"
        assert run_program("ledgerd.cli.ledgerctl", "keygen", tmp_path / "second.pem").returncode == 0
        added = run_program(
            *("ledgerd.cli.ledgerctl", "key", "add", tmp_path / "second.pub", "--role", "node"),
            *("--governance-key", dev / "govern.pem", "--url", first.api, "--token-file", dev / "token"),
        )
        assert added.returncode == 0, added.stderr
        second.start(
            *("--genesis", dev / "genesis.json", "--key", tmp_path / "second.pem", "--await-admission"),
            *("--submit-key", dev / "submit.pem", "--member-secret", dev / "secret"),
            *("--peers", f"ws://{first.options[4]}"),
        )
        wait_until("the second node is ready", lambda: second.ask("/readyz")[0] == 200)
        counted = [first.ask(KAMAILIO, cdr(number))[1]["url"] for number in range(5)]
        first.wait_until_drained()

        # The first transaction is void as a whole, and the second only in part.
        assert second.ask(KAMAILIO, [cdr(0, mos_avg="3.1"), cdr(1, end_time=f"{END_S}.900")])[0] == 201
        others = [cdr(2), cdr(3, start_time=f"{END_S - 64}.000"), cdr(4, sip_code="486"), cdr(5)]
        assert second.ask(KAMAILIO, others, headers=ASYNC)[0] == 202
        second.wait_until_drained()

        listed = run_program("ledgerd.cli.ledgerctl", "dead", "list", "--json", "--spool", second.data / "spool")
        assert listed.stdout.count("another agent or node has recorded this call") == 3, listed.stdout
        call_ids = [cdr(number)["call_id"] for number in range(6)]
        found = [second.ask("/v1/records/find", {"call_id": call_id})[1]["records"] for call_id in call_ids]
        assert [len(records) for records in found] == [1, 0, 1, 0, 0, 1]
        status, problem = second.ask(counted[0] + "/receipt?reveal=caller")
        assert (status, "recorded this call first" in json.dumps(problem)) == (404, True), problem
