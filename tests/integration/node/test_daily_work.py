"""A member's daily work on a real node: following the records, a support ticket, and the nightly audit."""

import asyncio
import gzip
import json
import re
import shlex
import shutil
import subprocess
import sys
import urllib.request
from contextlib import closing
from datetime import UTC, datetime
from itertools import islice

import pytest
from harness.earlier_releases import RELEASES
from harness.warm_start import run_program

from ledger.storage.leveldb import LevelStore
from ledgerd import AsyncClient, Client, NotFound
from ledgerd.backup.restored_height import read_restored_height
from tests.integration.node.joined_kit import JoinedNode
from tests.integration.node.recording_kit import END_S, KAMAILIO, RecordingNode, cdr
from tests.kits.carrier_kit import free_addresses
from tests.kits.unpacking import install_release

CALLER = "+442079460007"
BAD = {"mos_avg": "3.597", "loss_avg": "8", "jitter_avg": "30", "rtt_avg": "120000"}


def client_of(node, *more_urls, kind=Client):
    return kind([*more_urls, node.url], (node.home / "token").read_text().strip())


def submit(node, numbers, **fields):
    with client_of(node) as client:
        results = client.submit([cdr(number, **fields) for number in numbers], path=KAMAILIO)
        assert set(client.wait_for_all(results)) == {"final"}
    return [(result.tx_id, result.index) for result in results]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """It has 60 good calls from one number, which are more than a search returns, and a bad one before them."""
    with JoinedNode(tmp_path_factory.mktemp("daily")) as joined:
        joined.start()
        (joined.bad,) = submit(joined, [7], **BAD)
        with client_of(joined) as client:
            good = [cdr(7, call_id=f"good-{number}@host.test", mos_avg="4.3") for number in range(60)]
            client.wait_for_all(client.submit(good, path=KAMAILIO))
        yield joined


def test_a_follower_gets_each_record_once_across_a_kill_of_the_node(tmp_path):
    with JoinedNode(tmp_path) as node:
        expected = submit(node.start(), range(3))
        (nobody,) = free_addresses(1)
        stream = client_of(node, f"http://{nobody}").follow_records()
        got = list(islice(stream, 2))
        node.kill()
        expected += submit(node.start(), range(3, 5))
        got += islice(stream, 3)
        assert [(each.tx_id, each.index) for each in got] == expected

        async def resume():
            async with client_of(node, kind=AsyncClient) as client:
                return await anext(client.follow_records(after=got[2].cursor))

        assert asyncio.run(resume()) == got[3]
        with pytest.raises(NotFound, match="another chain"):
            next(client_of(node).follow_records(after="0" * 16 + got[0].cursor[16:]))


def test_a_follower_is_told_where_to_resume_if_its_block_is_gone(tmp_path):
    with JoinedNode(tmp_path) as node:
        submit(node.start(), [1])
        node.succeed("backup", "node.backup")
        submit(node, [2])
        kept, lost = islice(client_of(node).follow_records(), 2)
        node.kill()
        shutil.rmtree(node.home)
        assert run_program("ledgerd.cli.ledgerctl", "restore", tmp_path / "node.backup").returncode == 0
        client = client_of(node.start())
        # The restored node seals nothing for an epoch, so this stands for a reader of another block at that height.
        with pytest.raises(NotFound, match="no longer has this block") as caught:
            next(client.follow_records(after=f"{kept.cursor.partition('.')[0]}.{lost.cursor.partition('.')[2]}"))
        assert caught.value.problem["expected"] == str(kept.height - 1)
        assert read_restored_height_of(node) in range(kept.height, lost.height)


def read_restored_height_of(node):
    node.kill()
    with closing(LevelStore(node.home / "data")) as store:
        return read_restored_height(store)


def test_a_follower_drops_the_block_for_a_node_of_release_1_9(tmp_path):
    with RecordingNode(tmp_path) as node:
        node.start(release=install_release(RELEASES["1.9.0"], tmp_path / "program"))
        assert node.ask(KAMAILIO, [cdr(1), cdr(2)])[0] == 201
        with Client(node.api, node.token) as client:
            first, second = islice(client.follow_records(), 2)
            assert next(client.follow_records(after=f"{first.cursor}.{'0' * 16}")) == second


def test_a_node_that_is_behind_the_cursor_waits(node):
    cursor = node.get("/v1/records/follow?after=now")["cursor"].split("-")[0] + "-99999"
    page = node.get(f"/v1/records/follow?after={cursor}&wait_s=1")
    assert (page["records"], page["cursor"]) == ([], cursor)


def test_the_command_prints_a_line_for_each_record(node):
    command = [sys.executable, "-m", "ledgerd.cli.ledgerctl", "records", "--follow", "--json", "--home", node.home]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        lines = [json.loads(process.stdout.readline()) for _ in range(61)]
        process.kill()
    assert (lines[0]["tx_id"], lines[0]["mos_milli"]) == (node.bad[0], 3_597)
    assert len({line["cursor"] for line in lines}) == 61


def test_pages_are_compressed_for_clients_that_ask_unless_they_have_private_fields(node):
    def ask(path, body=None):
        token = (node.home / "token").read_text().strip()
        headers = {"Authorization": f"Bearer {token}", "Accept-Encoding": "gzip", "Content-Type": "application/json"}
        with urllib.request.urlopen(urllib.request.Request(node.url + path, body, headers)) as answer:
            return answer.headers["Content-Encoding"], answer.read()

    for path in ("/v1/records", "/v1/records/follow"):
        encoding, body = ask(path)
        assert (encoding, len(json.loads(gzip.decompress(body))["records"])) == ("gzip", 61)
    assert ask("/v1/records/find", json.dumps({"number": CALLER}).encode())[0] is None


def test_a_ticket_leads_from_a_number_and_a_time_to_the_cause(node):
    setup = datetime.fromtimestamp(END_S - 60, UTC)
    day = "" if setup.date() == datetime.now(UTC).date() else "yesterday "
    found = node.succeed("records", "--number", CALLER, "--from", f"{day}{setup.hour}:{setup:%M}", "--mos-below", "3.6")
    (place,) = re.findall(r"[0-9a-f]{64}/\d+", found)
    assert place == "{}/{}".format(*node.bad)
    for table in (found, node.succeed("records", "--mos-below", "3.6")):
        assert " 3.597 " in table
    assert "no matching calls" in node.succeed("records", "--number", CALLER, "--sip", "4xx")

    summary, fields = " ".join(node.succeed("show", "record", place).split()).split("All fields:")
    cause = "loss 8 %, jitter 30 ms, round trip 120 ms"
    for text in (CALLER, "answered, 59.8 s of talk", "MOS 3.597", f"cause {cause}", "heard by"):
        assert text in summary
    assert "packets_lost not counted" in fields

    node.succeed("receipt", place, "--out", "receipt.json")
    verified = run_program(
        "ledgerd.cli.verify.verify", "receipt", "receipt.json", "--genesis", "genesis.json", folder=node.desk
    )
    assert re.search(
        r"MOS: 3\.597.*cause: loss 8 %.*energy: .*Wh, .*CO2e", verified.stdout + verified.stderr, re.DOTALL
    )


@pytest.mark.parametrize("pattern", ["+4420*", "*0007", "+44207946%", "+44 20 7946 XXXX", "+4420...", "_44.", "^44"])
def test_a_pattern_is_an_error(node, pattern):
    done = node.ctl("records", f"--number={pattern}")
    assert (done.returncode, "patterns are not supported" in done.stderr) == (1, True), done.stderr


def audit(node, *words):
    token = ("--token-file", node.home / "token")
    return run_program("ledgerd.cli.verify.verify", *words, "--genesis", "genesis.json", *token, folder=node.desk)


@pytest.mark.parametrize("command", ["chain", "consistency"])
@pytest.mark.parametrize("begins_with_failure", [False, True])
def test_one_line_audits_from_the_first_night_on(node, tmp_path, command, begins_with_failure):
    report = tmp_path / "report.json"
    files = ("--since", report, "--json", report)
    (nobody,) = free_addresses(1)
    assert audit(node, command, node.url, "--since", report).returncode == 2
    if begins_with_failure:
        assert audit(node, command, f"http://{nobody}", *files).returncode == 2
    assert audit(node, command, node.url, "--since", report, "--json", "other.json").returncode == 2

    nights = []
    for _ in range(2):
        done = audit(node, command, node.url, *files)
        is_listed = "earlier audit" in json.dumps(json.loads(report.read_text())["not_checked"])
        nights.append((done.returncode, "earlier audit" in done.stdout, is_listed))
    assert nights == [(0, True, True), (0, False, False)]

    report.write_text(json.dumps(json.loads(report.read_text()) | {"head_id": "ab" * 32}))
    assert [audit(node, command, node.url, *files).returncode for _ in range(2)] == [1, 1]


def test_the_units_command_passes(node):
    unit = run_program("ledgerd.cli.ledgerctl", "template", "ledger-audit.service").stdout
    line = re.search("ExecStart=ledger-verify (.*)", unit)[1]
    values = {
        "${NODE_URL}": node.url,
        "${GENESIS}": "genesis.json",
        "${TOKEN_FILE}": "home/token",
        "%S/ledger-audit/": "",
    }
    for name, value in values.items():
        line = line.replace(name, value)
    done = run_program("ledgerd.cli.verify.verify", *line.split(), folder=node.desk)
    assert done.returncode == 0, done.stderr


def test_an_auditor_verifies_the_exported_chain_with_the_printed_command(node, tmp_path):
    printed = node.succeed("chain-export", tmp_path / "chain.export")
    _, *words = shlex.split(printed.splitlines()[-1])
    done = run_program("ledgerd.cli.verify.verify", *words, folder=tmp_path)
    assert (done.returncode, "61 records" in done.stdout) == (0, True), done.stdout + done.stderr
    assert "chain-export" in node.ctl("audit-export", "folder").stderr


def test_submit_names_the_command_for_a_table(node):
    (node.desk / "calls.csv").write_text("Start;Duration\n2027-01-04 10:15;60\n")
    assert "ledgerctl connect FILE" in node.ctl("submit", "calls.csv").stderr
