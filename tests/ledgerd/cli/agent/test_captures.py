"""A packet capture is read wherever a file of CDRs is: docs/connect/hep.md."""

import gzip
import json
import time
import tomllib
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledgerd.agent.sources.watched_files import FolderSettings, WatchedFolder
from ledgerd.agent.sources.watches import DocumentSample
from ledgerd.base.runtime.clock import format_time
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cli import ledgerctl
from ledgerd.cli.ledgerctl import app
from tests.ledgerd.cdr.captures.capture_kit import call_with_audio, capture_of, read_capture

START_MS = int(time.time() - 3600) * 1000
CAPTURE = capture_of(*call_with_audio(START_MS))


@pytest.fixture
def capture(tmp_path: Path) -> Path:
    (tmp_path / "calls.pcap").write_bytes(CAPTURE)
    return tmp_path / "calls.pcap"


def test_check_shows_the_calls_and_accounts_for_the_packets(capture: Path) -> None:
    done = CliRunner().invoke(app, ["check", "-"], input=gzip.compress(CAPTURE))
    assert done.exit_code == 0, done.output
    for text in ("read as pcap", "4.41", "SIP messages", "1 calls, 0 refused"):
        assert text in done.output
    wrong = CliRunner().invoke(app, ["check", str(capture), "--source", "asterisk"])
    assert "the file is a packet capture" in wrong.output + str(wrong.exception)


def test_check_shows_calls_that_are_too_old_for_a_chain() -> None:
    done = CliRunner().invoke(app, ["check", "-", "--json"], input=capture_of(*call_with_audio(1_105_725_000_000)))
    call, _, note = map(json.loads, done.output.splitlines())
    assert (done.exit_code, call["record"]["sip_code"], "too old" in note["capture"]) == (0, 200, True)


def test_connect_watches_the_directory_of_a_capture(capture: Path) -> None:
    config = capture.with_name("agent.toml")
    done = CliRunner().invoke(app, ["connect", str(capture), "--config", str(config)])
    assert done.exit_code == 0, done.output
    watch = {"source": "pcap", "directory": str(capture.parent), "pattern": "*.pcap"}
    assert tomllib.loads(config.read_text())["watch"] == {"pcap": watch}


async def test_watched_directory_skips_calls_truncated_by_a_damaged_capture(capture: Path) -> None:
    sip, _, _ = call_with_audio(START_MS + 60_000)
    capture.with_name("damaged.pcap").write_bytes(
        capture_of(call_with_audio(START_MS + 30_000)[0], sip[:-2]) + b"\xff" * 99
    )
    sample, adapter = DocumentSample(), Adapters().by_name["pcap"]
    await WatchedFolder(
        FolderSettings("c", "pcap", capture.parent, settle_s=0),
        adapter,
        sample.keep,
        steady_ms=int,
        directory=capture.with_name("watch"),
    ).poll()
    calls = [adapter.parse(one.document) for one in sample.found if one.fault is None]
    assert [round((call.end_ms - call.answer_ms) / 1000) for call in calls] == [10, 10]
    assert ["damaged" in one.fault.what for one in sample.found if one.fault] == [True]


def test_a_capture_is_compared_with_a_partners_file(capture: Path) -> None:
    (call,), _ = read_capture(CAPTURE)
    numbers = ",".join(party[4:].partition("@")[0] for party in (call.caller, call.callee))
    theirs, summary = capture.with_name("theirs.csv"), capture.with_name("summary.json")
    theirs.write_text(f"start,caller,called,seconds\n{format_time(call.answer_ms)},{numbers},70\n")
    done = CliRunner().invoke(
        ledgerctl.app, ["compare", "--ours", str(capture), "--theirs", str(theirs), "--json", str(summary)]
    )
    assert done.exit_code == 0, done.output
    figures = json.loads(summary.read_text())
    assert (figures["differs"], figures["only_ours"], figures["only_theirs"], figures["seconds_theirs"]) == (
        1,
        0,
        0,
        70,
    )
    assert figures["seconds_ours"] in {10, 11}


@pytest.mark.parametrize("has_bye", [True, False])
def test_uncertain_calls_are_in_the_notes_of_a_comparison(has_bye: bool, capture: Path) -> None:
    sip, *audio = call_with_audio(START_MS)
    capture.write_bytes(capture_of(sip if has_bye else sip[:-2], *audio))
    summary = capture.with_name("summary.json")
    words = ["compare", "--ours", str(capture), "--theirs", str(capture), "--json", str(summary)]
    done = CliRunner().invoke(ledgerctl.app, words)
    assert done.exit_code == 0, done.output
    for text in (done.stdout, " ".join(json.loads(summary.read_text())["notes"])):
        assert ("calls.pcap: calls whose record is uncertain" in text) is not has_bye
