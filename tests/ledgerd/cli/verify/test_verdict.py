"""The report is that of the last run, however it ended, and ``--max-age`` fails an old chain."""

import json
import os
import signal
import stat

import pytest

from ledgerd.cli.verify import subcommands, verdict
from tests.ledgerd.audit.conftest import data_dir, genesis, original
from tests.ledgerd.cli.verify.test_verify import export, genesis_file, member, run

__all__ = ["data_dir", "export", "genesis", "genesis_file", "member", "original", "run"]
pytestmark = pytest.mark.usefixtures("member")

HEAD_MS = 1_790_000_053_000
"""2026-09-21T14:14:13Z, the time of the chain's last block."""


@pytest.fixture
def report(run, export, tmp_path):
    path = tmp_path / "report.json"
    assert run("chain", export, "--json", path)[0] == 0
    assert read(path)["ok"] is True
    return path


@pytest.fixture
def damaged(export, tmp_path):
    path = tmp_path / "damaged.export"
    path.write_bytes(export.read_bytes()[:60] + b"\xff" + export.read_bytes()[61:])
    return path


def read(path):
    return json.loads(path.read_bytes())


@pytest.mark.parametrize(
    "words",
    [
        ["chain", "DAMAGED"],
        ["DAMAGED"],
        ["chain", "missing.export"],
        ["chain", "EXPORT", "--genesis", "missing.json"],
        ["chain", "EXPORT", "--jobs", "0"],
        ["chain", "EXPORT", "--no-such-option"],
        ["EXPORT", "--no-such-option"],
        ["chain", "EXPORT", "--max-age", "soon"],
        ["chain", "EXPORT", "--save-checkpoint", "missing/far.json"],
        ["rule", "EXPORT", "mos <"],
        ["carrier", "missing.backup"],
        ["receipt", "EXPORT"],
    ],
    ids=" ".join,
)
def test_every_failure_replaces_the_report_with_its_status_and_time(run, export, damaged, report, words):
    status, _, _ = run(*({"EXPORT": export, "DAMAGED": damaged}.get(word, word) for word in words), f"--json={report}")
    document = read(report)
    assert (status > 0, document["ok"], document["exit_status"]) == (True, False, status)
    assert document["message"]
    assert document["checked_at"].endswith("Z")


def test_sigterm_replaces_the_report(run, export, report, monkeypatch):
    monkeypatch.setattr(subcommands, "run_audit", lambda *_, **__: os.kill(os.getpid(), signal.SIGTERM))
    assert run("chain", export, "--json", report)[0] == 2
    assert (read(report)["ok"], read(report)["message"]) == (False, "interrupted")


def test_failed_report_that_was_the_input_keeps_its_block(run, export, damaged, report, original):
    for target, expected in ((damaged, 1), ("missing.export", 2), (damaged, 1)):
        assert run("chain", target, "--since", report, "--json", report)[0] == expected
        assert (read(report)["ok"], read(report)["last_good"]["head_id"]) == (False, original.head.final_id.hex())
    assert run("chain", export, "--since", report, "--json", report)[0] == 0
    assert "last_good" not in read(report)


def test_kept_block_must_still_be_on_the_chain(run, export, damaged, report):
    report.write_text(json.dumps(read(report) | {"height": 15}))
    run("chain", damaged, "--since", report, "--json", report)
    assert "the chain is truncated" in run("chain", export, "--since", report, "--json", report)[1]


def test_no_other_input_is_replaced_by_a_report(run, export, genesis_file, tmp_path):
    checkpoint = tmp_path / "far.json"
    run("chain", export, "--save-checkpoint", checkpoint)
    before = checkpoint.read_bytes(), genesis_file.read_bytes()
    assert run("chain", export, "--since", checkpoint, "--json", checkpoint)[0] == 2
    assert run("chain", export, "--genesis", genesis_file, "--json", genesis_file)[0] == 2
    assert run("chain", export, "--genesis", genesis_file, "--json", genesis_file, "--jobs", "0")[0] == 2
    assert (checkpoint.read_bytes(), genesis_file.read_bytes()) == before


def test_report_is_replaced_behind_its_link_and_keeps_its_mode(run, damaged, report, tmp_path):
    (link := tmp_path / "latest.json").symlink_to(report)
    report.chmod(0o640)
    with report.open("rb") as reader:
        run("chain", damaged, "--json", link)
        assert json.load(reader)["ok"] is True
    assert (link.is_symlink(), read(report)["ok"], stat.S_IMODE(report.stat().st_mode)) == (True, False, 0o640)


def test_report_can_go_to_a_pipe(run, export):
    reader, writer = os.pipe()
    assert run("chain", export, "--json", f"/dev/fd/{writer}")[0] == 0
    os.close(writer)
    with os.fdopen(reader) as pipe:
        assert json.load(pipe)["height"] == 14


@pytest.mark.parametrize("words", [["chain"], ["reference"], ["rule"]], ids=str)
@pytest.mark.parametrize(("age_ms", "expected"), [(3_600_000 - 1_000, 0), (3_600_000 + 1_000, 1)])
def test_max_age_fails_only_a_chain_that_is_older(run, export, monkeypatch, words, age_ms, expected):
    monkeypatch.setattr(verdict, "now_ms", lambda: HEAD_MS + age_ms)
    status, out, _ = run(*words, export, *["has(mos)"] * (words == ["rule"]), "--max-age", "60m")
    assert (status, "dated 2026-09-21T14:14:13Z, more than 60m ago" in out) == (expected, bool(expected))
