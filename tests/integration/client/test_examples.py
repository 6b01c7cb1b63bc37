"""The programs in examples/ work, in order, with one development node."""

import csv
import json
import os
import re
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path

import pytest

from ledgerd import Client
from tests.integration.development_node import development_node
from tests.integration.typing_desk import cdr_of
from tests.kits.project_files import ROOT
from tests.kits.waiting import wait_until

pytestmark = [pytest.mark.xdist_group("cluster"), pytest.mark.usefixtures("token_for_reading")]

EXAMPLES = ROOT / "examples"
LINES_MAX = 40
WITHOUT_NODE = ("verify_receipt.py", "blocks.py", "own_rule.py")


class Folder:
    """Where the examples are run: with a CSV file, the chain's genesis file and the receipt of a call."""

    def __init__(self, folder: Path, url: str, token: str) -> None:
        self.folder = folder
        self.environment = {**os.environ, "LEDGERCTL_URL": url, "LEDGERCTL_TOKEN": token}
        self.submitted = ""
        """What ``submit_csv.py`` printed first."""

    def run(self, name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run an example to its end; those that need no node know of none."""
        environment = dict(os.environ) if name in WITHOUT_NODE else self.environment
        command = [sys.executable, "-W", "error", str(EXAMPLES / name), *arguments]
        return subprocess.run(
            command, cwd=self.folder, env=environment, capture_output=True, text=True, timeout=60, check=False
        )

    def printed(self, name: str, *arguments: str) -> str:
        """Return what an example prints that ends well."""
        done = self.run(name, *arguments)
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Folder]:
    home = tmp_path_factory.mktemp("examples")
    calls = [json.loads(cdr_of(f"{number}@10.0.0.5")) for number in range(3)]
    calls[2]["end_time"] = "soon"
    with (home / "calls.csv").open("w", newline="") as file:
        writer = csv.DictWriter(file, calls[0])
        writer.writeheader()
        writer.writerows(calls)
    with development_node(home) as (url, token, _log):
        (home / "genesis.json").write_bytes((home / "data" / "dev" / "genesis.json").read_bytes())
        found = Folder(home, url, token)
        found.submitted = found.printed("submit_csv.py", "calls.csv")
        with Client(url, genesis=home / "genesis.json") as ledger:
            next(event for event in ledger.events(after=0) if event["event"] == "final" and event["totals"]["records"])
            (call, *_) = ledger.records()
            ledger.receipt(call.tx_id, call.index).save(home / "receipt.json")
        yield found


def test_csv_example_submits_rows_and_reports_each_outcome(folder: Folder) -> None:
    assert re.fullmatch(r"line 2: stored\nline 3: stored\nline 4: refused: end_time: .*\n", folder.submitted)
    again = folder.printed("submit_csv.py", "calls.csv")
    assert again.startswith("line 2: already stored\nline 3: already stored\nline 4: refused: ")


def test_follow_example_prints_the_first_block(folder: Folder) -> None:
    command = [sys.executable, str(EXAMPLES / "follow.py")]
    with subprocess.Popen(command, env=folder.environment, stdout=subprocess.PIPE, text=True) as following:
        assert following.stdout is not None
        try:
            assert re.fullmatch(r"block 1: \d records\n", following.stdout.readline())
        finally:
            following.terminate()


def test_a_table_that_lost_its_last_row_is_filled_again(folder: Folder) -> None:
    def cursors() -> list[str]:
        with suppress(sqlite3.Error), closing(sqlite3.connect(folder.folder / "calls.sqlite")) as db:
            return [cursor for (cursor,) in db.execute("SELECT cursor FROM call")]
        return []

    with Client(folder.environment["LEDGERCTL_URL"], folder.environment["LEDGERCTL_TOKEN"]) as ledger:
        expected = [call.cursor for call in islice(ledger.follow_records(), 2)]
    command = [sys.executable, str(EXAMPLES / "fill_table.py"), "calls.sqlite"]
    for _ in range(2):
        with subprocess.Popen(command, cwd=folder.folder, env=folder.environment) as filling:
            try:
                wait_until("the table is full", lambda: len(cursors()) >= 2)
            finally:
                filling.kill()
        assert cursors() == expected
        with closing(sqlite3.connect(folder.folder / "calls.sqlite")) as db, db:
            db.execute("DELETE FROM call WHERE rowid > 1")


def test_records_are_copied_into_a_database(folder: Folder) -> None:
    for _ in range(2):
        assert folder.printed("export_duckdb.py", "calls.duckdb") == "dev: 2 calls, total duration 120.0 s\n"


def test_a_receipt_is_verified_without_a_node(folder: Folder) -> None:
    assert re.fullmatch(
        r"valid: record \d .* by dev .*\n", folder.printed("verify_receipt.py", "receipt.json", "genesis.json")
    )
    text = (folder.folder / "receipt.json").read_text()
    (folder.folder / "forged.json").write_text(text.replace('"sip_code":200', '"sip_code":486'))
    forged = folder.run("verify_receipt.py", "forged.json", "genesis.json")
    assert (forged.returncode, forged.stdout, forged.stderr[:10]) == (1, "", "not valid:")


def test_a_block_is_sealed_and_checked(folder: Folder) -> None:
    assert re.fullmatch(r"valid: ACCEPT\nhash: [0-9a-f]{64}\n", folder.printed("blocks.py"))


def test_a_rule_refuses_the_longer_call(folder: Folder) -> None:
    printed = folder.printed("own_rule.py")
    assert re.fullmatch(r"3 hours: valid\n5 hours: refused, .*\"four-hours\".*\n", printed)


def test_examples_are_short_and_all_run() -> None:
    lines = {path.name: len(path.read_text().splitlines()) for path in EXAMPLES.glob("*.py")}
    assert {name: count for name, count in lines.items() if count > LINES_MAX} == {}
    assert [name for name in lines if f'"{name}"' not in Path(__file__).read_text()] == []
