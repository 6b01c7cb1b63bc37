"""The commands on CDRs, in the directory of a standalone node."""

import json
import shutil
import time
import tomllib

import pytest
from harness.warm_start import run_program

from ledgerd.setup.config.options import load_config
from tests.integration.node.joined_kit import JoinedNode
from tests.integration.node.recording_kit import cdr
from tests.kits.waiting import wait_until


@pytest.fixture
def node(tmp_path):
    with JoinedNode(tmp_path) as joined:
        yield joined


def lines_of(*cdrs):
    return "".join(json.dumps(each) + "\n" for each in cdrs)


def files_with(directory, text):
    return [file.name for file in directory.rglob("*") if file.is_file() and text.encode() in file.read_bytes()]


@pytest.mark.parametrize("option", ["--home", "--config"])
def test_connect_adds_a_source_that_the_node_reads_and_lists(node, option):
    file = node.desk / "cdrs.jsonl"
    file.write_text(lines_of(cdr(1), cdr(2)))
    config = node.home / "node.toml"
    before = config.read_text()
    place = node.home if option == "--home" else config
    done = run_program("ledgerd.cli.ledgerctl", "connect", file, "--region", "GB", option, place, folder=node.desk)
    assert done.returncode == 0, done.stderr
    assert f"ledgerd --config {config}\n" in done.stdout
    assert f"ledgerctl records --home {node.home}\n" in done.stdout
    assert ("systemctl restart" in done.stdout, "no energy" in done.stdout) == (False, False)
    assert set(before.splitlines()) - {'region = ""'} <= set(config.read_text().splitlines())
    assert tomllib.loads(config.read_text()).keys() - tomllib.loads(before).keys() == {"watch"}
    assert load_config({}, {}, config).region == "GB"

    assert len(node.start().wait_for_records(2)) == 2
    (watch,) = json.loads(node.succeed("sources", "list", "--json"))["watches"]
    assert watch["name"] in node.succeed("sources", "list")


def test_a_dead_letter_is_listed_corrected_and_recorded(node):
    node.start()
    fed = node.ctl("feed", "kamailio", stdin=lines_of(cdr(1), cdr(2, start_time="yesterday")))
    assert (fed.returncode, "1 are invalid" in fed.stderr) == (1, True), fed.stderr
    assert "1 dead letter" in node.succeed("sources", "list")
    (letter,) = map(json.loads, node.succeed("dead", "list", "--json").splitlines())
    node.succeed("dead", "retry", letter["id"], "--record", "-", stdin=json.dumps(cdr(2)))
    assert len(node.wait_for_records(2)) == 2
    wait_until("the dead letter is gone", lambda: "no dead letters" in node.succeed("dead", "list"))


@pytest.mark.parametrize("is_running", [True, False])
def test_erase_removes_one_person_from_the_vault_and_the_dead_letters(node, is_running):
    node.start()
    unreadable = cdr(1, call_id="other@host.test", sip_code="999")
    node.ctl("feed", "kamailio", stdin=lines_of(cdr(1), cdr(2), unreadable))
    node.wait_for_records(2)
    assert files_with(node.home, "442079460001")
    if not is_running:
        node.kill()

    assert node.ctl("erase", "+442079460001", "--verify").returncode == 1
    report = json.loads(node.succeed("erase", "+442079460001", "--reason", "letter", "--json"))
    assert [(each["place"], each["records"], each["dead_letters"]) for each in report["erased"]] == [("node", 1, 1)]
    assert "nothing is left" in node.succeed("erase", "+442079460001", "--verify")
    assert files_with(node.home, "442079460001") == []
    if not is_running:
        node.start()
    assert (len(node.find("+442079460001")), len(node.find("+442079460002"))) == (0, 1)


def test_a_backup_of_the_directory_has_the_data_that_is_kept_elsewhere(node):
    config = node.home / "node.toml"
    data = node.desk / "elsewhere"
    config.write_text(config.read_text().replace(str(node.home / "data"), str(data)))
    node.start().succeed("feed", "kamailio", stdin=lines_of(cdr(1)))
    node.wait_for_records(1)
    assert "verified" in node.succeed("backup", "node.backup")

    node.kill()
    shutil.rmtree(node.home)
    shutil.rmtree(data)
    restored = run_program("ledgerd.cli.ledgerctl", "restore", node.desk / "node.backup")
    assert restored.returncode == 0, restored.stderr
    assert len(node.start().find("+442079460001")) == 1
    assert "are marked as resent" in node.succeed("resent")
    assert "No CDRs are marked" in node.succeed("resent")


@pytest.mark.usefixtures("token_for_reading")
def test_the_report_is_signed_with_the_nodes_key_and_recounted_with_a_token(node):
    node.start().succeed("feed", "kamailio", stdin=lines_of(cdr(1)))
    (record,) = node.wait_for_records(1)
    month = time.strftime("%Y-%m", time.gmtime(record["setup_ms"] // 1_000))
    node.succeed("report", month)

    def verify(*words):
        check = ("report", f"alpha-{month}.json", "--genesis", "genesis.json")
        return run_program("ledgerd.cli.verify.verify", *check, *words, folder=node.desk)

    assert "the member's own claim" in verify().stdout
    assert "401" in verify(node.url).stderr
    recounted = verify(node.url, "--token-file", node.home / "token")
    assert (recounted.returncode, "The chain gives the same counts" in recounted.stdout) == (0, True), recounted.stderr


def test_a_command_that_needs_billing_says_so(node):
    commands = ("trunks propose", "books close 2026-12", "sources confirm 1", "dispute list", "differences beta")
    for words in map(str.split, (*commands, "copy-database copy.duckdb")):
        done = node.ctl(*words)
        assert (done.returncode, "this command needs billing" in done.stderr) == (1, True), (words, done.stderr)
