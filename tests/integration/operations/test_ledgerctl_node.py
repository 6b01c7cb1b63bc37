"""``ledgerctl`` against a running node, from the first record to its receipt."""

import json
import os
import re
import select
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec
import pytest
from harness.local_processes import LocalNode, stop_all
from harness.synthetic_records import Traffic, generate_records
from harness.warm_start import run_program, start_speaking

from ledger.commitment import make_private_part, party_commitment
from ledger.readable_json import to_readable
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.cluster_kit import WarmNode
from tests.kits.waiting import wait_until

ROOT = Path(__file__).parents[3]
pytestmark = [pytest.mark.xdist_group("cluster"), pytest.mark.usefixtures("token_for_reading")]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNode]:
    """One node that is a whole chain."""
    cluster = make_cluster(
        tmp_path_factory.mktemp("ctl") / "net",
        ["solo"],
        genesis_time_ms=time.time_ns() // 1_000_000,
        parameters=msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=200),
    )
    one = WarmNode(cluster.nodes[0])
    one.start()
    try:
        one.wait_ready()
        yield one
    finally:
        stop_all([one])


@pytest.fixture(scope="module")
def records() -> list[dict[str, Any]]:
    """The tests share a node, so each one that submits records takes others from this list."""
    start_ms = time.time_ns() // 1_000_000 - 3_600_000
    return [to_readable(record) for record in islice(generate_records(Traffic(7, start_ms)), 80)]


def ctl(node: LocalNode, *arguments: object, stdin: str = "", is_json: bool = True) -> Any:
    done = run(node, *arguments, *(["--json"] if is_json else []), stdin=stdin)
    assert (done.returncode, done.stderr.count("error")) == (0, 0), done.stderr
    return json.loads(done.stdout) if is_json else done.stdout


def run(node: LocalNode, *arguments: object, stdin: str = "", **environment: str) -> subprocess.CompletedProcess[str]:
    variables = {
        **os.environ,
        "LEDGERCTL_URL": node.place.url,
        "LEDGERCTL_TOKEN": node.place.token,
        "COLUMNS": "200",
        **environment,
    }
    return run_program("ledgerd.cli.ledgerctl", *arguments, environment=variables, stdin=stdin)


@pytest.fixture(scope="module")
def handed(node: LocalNode, records: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """What submit said of records handed in as lines on standard input, once they were final."""
    lines = "\n".join(map(json.dumps, records[:30]))
    results: list[dict[str, Any]] = ctl(node, "submit", "-", "--wait", "final", stdin=lines)
    return results


def test_submit_tells_of_each_record(handed: list[dict[str, Any]]) -> None:
    assert [(result["outcome"], result["state"]) for result in handed] == [("stored", "final")] * 30
    assert len({(result["tx_id"], result["index"]) for result in handed}) == 30


def test_resubmitted_records_are_reported_as_already_stored(
    node: LocalNode, records: list[dict[str, Any]], handed: list[dict[str, Any]], tmp_path: Path
) -> None:
    path = tmp_path / "again.json"
    path.write_text(json.dumps([{"record": record} for record in records[:2]]))
    done = run(node, "submit", path)
    places = [f"{result['tx_id']}/{result['index']}" for result in handed[:2]]
    assert done.stdout.splitlines() == [f"{n} already stored {place}" for n, place in enumerate(places, 1)]
    assert (done.returncode, done.stderr) == (0, "2 already stored\n")


def test_conflicting_record_is_refused_with_the_existing_location(
    node: LocalNode, records: list[dict[str, Any]], handed: list[dict[str, Any]], tmp_path: Path
) -> None:
    path = tmp_path / "other.json"
    path.write_text(json.dumps({"record": {**records[0], "sip_code": 299}}))
    done = run(node, "submit", path)
    place = f"/v1/records/{handed[0]['tx_id']}/{handed[0]['index']}"
    assert (done.returncode, done.stdout.rstrip().endswith(f"The existing record is at {place}")) == (1, True)


def test_a_bad_record_does_not_hold_up_the_good_ones(
    node: LocalNode, records: list[dict[str, Any]], tmp_path: Path
) -> None:
    path = tmp_path / "mixed.jsonl"
    path.write_text("\n".join(map(json.dumps, [records[30], {**records[31], "end_ms": 5}, {"setup_ms": 1}])))
    done = run(node, "submit", path)
    first, second, third = done.stdout.splitlines()
    assert first.startswith("1 stored ")
    late_ms = records[31]["setup_ms"] - 5
    assert second.startswith(f"2 refused record.end_ms: The call ended {late_ms} ms before it was set up: ")
    assert "rule call-shape/end-before-setup" in second
    assert third.startswith("3 refused record.")
    assert (done.returncode, done.stderr) == (1, "1 stored, 2 refused\n")


def test_submit_without_the_right_token(node: LocalNode, records: list[dict[str, Any]]) -> None:
    for token in ("", "lt_wrong"):
        done = run(node, "submit", "-", stdin=json.dumps(records[32]), LEDGERCTL_TOKEN=token)
        assert (done.returncode, done.stdout) == (1, "")
        assert "  where: Authorization" in done.stderr.splitlines()


def test_the_token_may_be_in_a_file(node: LocalNode, records: list[dict[str, Any]]) -> None:
    arguments = ("submit", "-", "--token-file", node.place.home / "token")
    assert run(node, *arguments, stdin=json.dumps(records[33]), LEDGERCTL_TOKEN="").returncode == 0


def test_submit_takes_kamailios_cdrs(node: LocalNode) -> None:
    now = time.time()
    cdr = {"start_time": f"{now - 10:.3f}", "end_time": f"{now - 5:.3f}", "duration": "5.000", "sip_code": "200"}
    cdr["setup_time"] = f"{now - 12:.3f}"
    cdr |= {"call_id": "a@b", "from_tag": "t1", "to_tag": "t2", "src_uri": "sip:+442071838750@x", "dst_uri": "sip:b@x"}
    done = run(node, "submit", "-", "--kamailio", stdin=json.dumps(cdr))
    assert (done.stdout.startswith("1 stored "), done.returncode) == (True, 0)
    place = done.stdout.split()[2]
    found = ctl(node, "show", "record", place)
    assert found["record"]["sip_code"] == 200
    assert found["record"]["energy"]["grid_zone"] == "GB"
    assert found["private"]["call_id"]["value"] == "a@b"
    assert "a token is required" in run(node, "show", "record", place, LEDGERCTL_TOKEN="").stderr
    reader = run(node, "token", "new", "monitor", "--role", "read", "--home", node.place.home).stdout.strip()
    show = partial(run, node, "show", "record", place, "--json", LEDGERCTL_TOKEN=reader)
    wait_until("the node knows the token", lambda: show().returncode == 0)
    assert "private" not in json.loads(show().stdout)


def test_status_reports_reachable_and_unreachable_nodes(node: LocalNode) -> None:
    status = ctl(node, "status")
    assert status["chain_name"] == "local"
    other = "http://127.0.0.1:1"
    done = run(node, "status", node.place.url, other, "--json")
    assert done.returncode == 1
    assert list(json.loads(done.stdout)) == [node.place.url]
    assert f"  where: {other}" in done.stderr.splitlines()
    summary = ctl(node, "status", is_json=False)
    assert ("in-step" in summary, "_" in summary, len(summary.splitlines()) < 20) == (True, False, True), summary
    assert "handing_on" in ctl(node, "status", "--verbose", is_json=False)
    assert run(node, "status", node.place.url, other).stdout.splitlines()[-2:] == [
        f"{node.place.url}: OK: the node is in sync.",
        f"{other}: Needs attention: the status request failed.",
    ]


def test_show_returns_each_kind_of_item_as_json(
    node: LocalNode, handed: list[dict[str, Any]], records: list[dict[str, Any]]
) -> None:
    place = handed[3]
    head = ctl(node, "show", "head")
    assert head["final"]["height"] >= 1
    found = ctl(node, "show", "record", f"{place['tx_id']}/{place['index']}")
    assert (found["record"], found["promise"]["state"]) == (records[3], "final")
    block = ctl(node, "show", "block", found["promise"]["height"])
    assert place["tx_id"] in [tx["tx_id"] for tx in block["transactions"]]
    assert ctl(node, "show", "block", block["block_id"]) == block
    assert ctl(node, "show", "tx", place["tx_id"])["envelope"]["member_id"] == "solo"
    assert [producer["member_id"] for producer in ctl(node, "producers")["producers"]] == ["solo"]
    assert ctl(node, "show", "peers") == {"peers": []}
    assert ctl(node, "show", "genesis")["chain_id"] == head["chain_id"]


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("show", "head"), "final.height"),
        (("show", "block", "1"), " records  "),
        (("producers",), "A quorum is 1 of 1; 0 may fail."),
        (("show", "peers"), "no peers"),
        (("show", "genesis"), "faults tolerated"),
    ],
)
def test_show_prints_readable_text_without_the_json_option(
    node: LocalNode, handed: list[dict[str, Any]], arguments: tuple[str, ...], words: str
) -> None:
    assert handed
    assert words in ctl(node, *arguments, is_json=False)


def test_show_prints_records_and_transactions_as_text(node: LocalNode, handed: list[dict[str, Any]]) -> None:
    tx_id = handed[0]["tx_id"]
    assert "promise.state" in ctl(node, "show", "record", f"{tx_id}/0", is_json=False)
    lines = ctl(node, "show", "tx", tx_id, is_json=False).splitlines()
    assert len(lines) > 30
    assert lines[-1].split()[1] == "yes"  # it counts


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (("block", "999999"), "there is no block at this height"),
        (("block", "xyz"), "invalid path"),
        (("tx", "../status"), "invalid path"),
        (("record", "00" * 32 + "/0"), "transaction not found"),
    ],
)
def test_missing_item_exits_with_status_one(node: LocalNode, arguments: tuple[str, ...], error: str) -> None:
    done = run(node, "show", *arguments)
    assert (done.returncode, done.stdout, done.stderr.splitlines()[0].startswith(f"error: {error}")) == (1, "", True)


def test_a_receipt_is_proven_without_the_node(node: LocalNode, handed: list[dict[str, Any]], tmp_path: Path) -> None:
    out = tmp_path / "receipt.json"
    place = f"{handed[5]['tx_id']}/{handed[5]['index']}"
    ctl(node, "receipt", place, "--out", out, is_json=False)
    assert run(node, "receipt", place, "--out", out).returncode == 1  # never over an existing file
    status, said = verify(node, out)
    assert (status, said[0].startswith("OK: "), len(said)) == (0, True, 1)


@pytest.fixture(scope="module")
def private_place(node: LocalNode, records: list[dict[str, Any]]) -> str:
    """Return the place of a final record whose private part the node has."""
    values = {"caller": "+442071838750", "callee": "sip:ben@host.test", "call_id": "a84b4c76e66710"}
    part = make_private_part(values, [bytes([i]) * 32 for i in range(7)])
    record = {**records[36], "party_commitment": party_commitment(part).hex()}
    private = {field.name: {"salt": field.salt.hex(), "value": field.value.decode()} for field in part.fields}
    document = json.dumps({"record": record, "private": private})
    [handed] = ctl(node, "submit", "-", "--wait", "final", stdin=document)
    return f"{handed['tx_id']}/{handed['index']}"


def test_receipt_reveals_only_the_requested_fields(node: LocalNode, private_place: str, tmp_path: Path) -> None:
    out = tmp_path / "receipt.json"
    assert run(node, "receipt", private_place, "--reveal", "number", "--out", out).returncode == 1
    assert run(node, "receipt", private_place, "--reveal", "caller", "--out", out, LEDGERCTL_TOKEN="").returncode == 1
    ctl(node, "receipt", private_place, "--reveal", "caller", "--out", out, is_json=False)
    status, said = verify(node, out)
    assert (status, said[1:]) == (0, ["  caller matches the record: +442071838750"])
    assert ("ben@" in out.read_text(), out.stat().st_mode & 0o777) == (False, 0o600)


def test_documented_receipt_commands_succeed(node: LocalNode, private_place: str, tmp_path: Path) -> None:
    """As docs/audit/audit.md has them, but for the one at a stopped agent: tests/ledgerd/cli/agent/test_vault.py."""
    section = re.search(
        r"^## Receipts$(.*?)^## ", (ROOT / "docs" / "audit" / "audit.md").read_text(), re.MULTILINE | re.DOTALL
    )
    assert section is not None
    commands = [shlex.split(line, comments=True) for line in re.findall(r"^\$ (.*)$", section[1], re.MULTILINE)]
    assert [command[0] for command in commands] == ["ledgerctl", "ledger-verify", "ledgerctl", "ledgerctl"]
    shutil.copy(node.place.home.parent / "genesis.json", tmp_path)
    (tmp_path / "private.token").write_text(node.place.token)
    environment = {**os.environ, "LEDGERD_HOME": str(node.place.home)}
    for program, *arguments in [*commands[:3], commands[1]]:
        module = {"ledgerctl": "ledgerd.cli.ledgerctl", "ledger-verify": "ledgerd.cli.verify.verify"}[program]
        if program == "ledgerctl":
            (tmp_path / "receipt.json").unlink(missing_ok=True)
        words = [private_place if one == "TXID/INDEX" else one for one in arguments]
        done = run_program(module, *words, folder=tmp_path, environment=environment)
        assert done.returncode == 0, done.stderr
    shown = [line.split()[0] for line in done.stdout.splitlines()]
    assert shown == ["OK:", "caller", "call_id"]


def verify(node: LocalNode, receipt: Path) -> tuple[int, list[str]]:
    """Verify a receipt with the genesis alone; return the exit status and what was said."""
    genesis = node.place.home.parent / "genesis.json"
    done = run_program("ledgerd.cli.verify.verify", "receipt", receipt, "--genesis", genesis)
    return done.returncode, done.stdout.splitlines()


def test_tail_prints_block_and_finality_events(node: LocalNode, records: list[dict[str, Any]]) -> None:
    with start_speaking("ledgerd.cli.ledgerctl", "tail", "--home", node.place.home, "--json") as tail:
        try:
            assert tail.stdout
            # It prints nothing when it has connected, so blocks are made until it reports one.
            for record in generate_records(Traffic(8, records[0]["setup_ms"])):
                assert run(node, "submit", "-", stdin=json.dumps(to_readable(record))).returncode == 0
                if select.select([tail.stdout], [], [], 1)[0]:
                    break
            assert run(node, "submit", "-", stdin=json.dumps(records[35])).returncode == 0
            events = [json.loads(tail.stdout.readline()) for _ in range(2)]
        finally:
            tail.terminate()
    assert {"block", "final"} >= {event["event"] for event in events}


def test_tail_prints_a_waiting_message_at_startup(node: LocalNode) -> None:
    """A chain at rest seals a block a minute."""
    command = [sys.executable, "-m", "ledgerd.cli.ledgerctl", "tail", "--node", node.place.url]
    command += ["--token-file", str(node.place.home / "token")]
    path = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH", "")]))
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env={**os.environ, "PYTHONPATH": path}) as tail:
        try:
            assert tail.stderr
            said = tail.stderr.readline()
        finally:
            tail.terminate()
    assert re.fullmatch(r"Block \d+ is final\. Waiting for the next one; press Ctrl-C to stop\.\n", said)


def test_follow_verifies_what_is_final(node: LocalNode, handed: list[dict[str, Any]], tmp_path: Path) -> None:
    """By proof, from the genesis file on; a second time from where the first one ended."""
    far = tmp_path / "far.json"
    asked = ["follow", node.place.url, "--genesis", str(node.place.home.parent / "genesis.json"), "--once"]
    first = run(node, *asked, "--checkpoint", far)
    assert (first.returncode, first.stderr.count("from genesis")) == (0, 1), first.stderr
    assert re.match(r"OK: final at height \d+ id [0-9a-f]{64}; voting set 0: solo$", first.stdout.splitlines()[-1])
    again = run(node, *asked, "--checkpoint", far)
    assert (again.returncode, again.stderr.count("from the checkpoint")) == (0, 1), again.stderr


def test_records_command_filters_and_lists_records(node, records, tmp_path):  # type: ignore[no-untyped-def]
    records = records[40:]
    file = tmp_path / "records.jsonl"
    file.write_text("".join(json.dumps(record) + "\n" for record in records))
    run(node, "submit", file, "--wait", "final")
    found = ctl(node, "records", "--leg", "originating", "--order", "oldest")["records"]
    wanted = {record["setup_ms"] for record in records if record["leg"] == "originating"}
    assert {record["setup_ms"] for record in found} >= wanted
    shown = ctl(node, "records", "--limit", 3, is_json=False).splitlines()
    assert (len(shown), shown[0].split()[:3]) == (4, ["set", "up", "carrier"])
    place = shown[1].split()[-1]
    assert ctl(node, "show", "record", place)["promise"]["state"] == "final"
    refused = run(node, "records", "--carrier", "sol")
    assert (refused.returncode, refused.stderr.splitlines()[:3]) == (
        1, ["error: unknown carrier", "  where: carrier", "  expected: solo"],
    )  # fmt: skip
