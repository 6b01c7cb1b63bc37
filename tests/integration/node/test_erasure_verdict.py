"""``erase --verify`` ends with 0 only if no file of a node has the number."""

import re
import shutil
import sqlite3
from contextlib import closing

import pytest
from harness.warm_start import run_program

from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent
from tests.integration.node.joined_kit import JoinedNode
from tests.integration.node.recording_kit import cdr
from tests.integration.node.test_node_commands import files_with, lines_of
from tests.kits.waiting import wait_until

NUMBER = "+442079460001"


@pytest.fixture
def node(tmp_path):
    with JoinedNode(tmp_path) as joined:
        yield joined.start()


@pytest.mark.parametrize("is_stored_as_typed", [False, True])
def test_reason_of_a_released_hold_does_not_keep_the_number(node, is_stored_as_typed):
    node.succeed("feed", "kamailio", stdin=lines_of(cdr(1)))
    node.wait_for_records(1)
    node.kill()
    options = "--by", "Ann", "--vault", node.home / "data/vault", "--member-secret", node.home / "secret"
    hold = "hold", "--subject", NUMBER, "--reason", f"Complaint by {NUMBER}"
    for words in (hold, ("release", "1", "--spool", node.home / "data/spool")):
        done = run_program("ledgerd.cli.ledgerctl", "vault", *words, *options)
        assert done.returncode == 0, done.stderr
    if is_stored_as_typed:
        with closing(sqlite3.connect(node.home / "data/vault/vault.sqlite")) as db, db:
            db.execute("UPDATE hold SET reason = ?", (f"Complaint by {NUMBER}",))
    node.succeed("erase", NUMBER, "--reason", "a letter")
    assert (node.ctl("erase", NUMBER, "--verify").returncode, files_with(node.home, NUMBER[1:])) == (0, [])


def test_closed_letters_leave_the_disk_and_fail_the_verdict_until_then(node):
    node.succeed("feed", "kamailio", stdin=lines_of(cdr(2, duration="60")))
    node.succeed("sources", "answer", "kamailio", "talk")
    wait_until("the answered CDR is gone", lambda: "letters.jsonl" not in files_with(node.home, "442079460002"))
    node.ctl("feed", "kamailio", stdin=lines_of(cdr(1, end_time="unknown"), cdr(3, end_time="unknown")))
    node.kill()
    first, second = re.findall(r"\b[0-9a-f]{16}\b", node.succeed("dead", "list"))
    node.succeed("dead", "drop", second)
    assert files_with(node.home, "442079460003") == []

    with closing(DeadLetterQueue(node.home / "data/spool")) as letters:
        letters.add([QueueEvent("dropped", first, 1)])
    assert node.ctl("erase", NUMBER, "--verify").returncode == 1
    node.ctl("erase", NUMBER, "--reason", "a letter")
    assert (node.ctl("erase", NUMBER, "--verify").returncode, files_with(node.home, NUMBER[1:])) == (0, [])


def test_national_number_and_missing_data_fail_the_verdict(node):
    node.succeed("feed", "kamailio", stdin=lines_of(cdr(1, **{"from": "sip:02079460001@192.0.2.7"})))
    node.wait_for_records(1)
    assert "in national form" in (done := node.ctl("erase", NUMBER, "--verify")).stdout
    assert done.returncode == 1
    node.kill()
    config = node.home / "node.toml"
    config.write_text(config.read_text().replace('region = ""', 'region = "GB"'))
    node.succeed("erase", NUMBER, "--reason", "a letter from +44 7700 900123")
    node.succeed("erase", NUMBER, "--verify")
    assert files_with(node.home, "900123") == []

    shutil.rmtree(node.home / "data")
    assert node.ctl("erase", NUMBER, "--verify").returncode == 1
