"""What ``ledgerctl check`` and ``connect`` show in a terminal, and the time zone that ``connect`` writes."""

import sys
import time
import tomllib
from datetime import UTC, datetime
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cli.agent.check import convert_and_print, trial_settings
from ledgerd.cli.ledgerctl import app
from ledgerd.setup.config.options import load_agent_config
from tests.ledgerd.cdr.captures.capture_kit import capture_of
from tests.ledgerd.cdr.captures.impaired_calls import OPUS, Script, Way

START_S = int(time.time()) - 86_400


@pytest.mark.parametrize("columns", [80, 100, 120])
def test_preview_fits_the_terminal_and_names_faults(columns: int, tmp_path: Path, capsys, monkeypatch) -> None:
    faults = ({"to_callee": Way(outage=(0, 9))}, {"to_caller": Way(outage=(2, 5))}, {"codec": OPUS})
    scripts = [
        Script(seconds=9, start_ms=1000 * (START_S + 20 * number) + 123, name=str(number), **fault)
        for number, fault in enumerate(faults)
    ]
    capture = tmp_path / "calls.pcap"
    capture.write_bytes(capture_of(*(script.sip + script.rtp() for script in scripts)))
    monkeypatch.setenv("COLUMNS", str(columns))
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    trial = trial_settings(load_agent_config({}, {}, None))
    convert_and_print(str(capture), lambda _: ("pcap", Adapters().by_name["pcap"]), trial, 10, as_json=False)
    _, table, remarks, _ = capsys.readouterr().out.split("\n\n")
    for text in ("+442079460101", "+12125550142", "1.00", "one-way", "dead", "4.44", "estimate"):
        assert text in table
    assert "audio: line 2: dead air: no audio reached the caller for 3 s" in remarks


@pytest.mark.parametrize(("ahead_s", "zone"), [(3600, "Etc/GMT-1"), (19_800, "Asia/"), (0, "UTC")])
def test_connect_writes_the_time_zone_that_the_call_ids_imply(ahead_s: int, zone: str, tmp_path: Path) -> None:
    times = [f"{datetime.fromtimestamp(START_S + ahead_s + at_s, UTC):%Y-%m-%d %H:%M:%S}" for at_s in (0, 5, 65)]
    cells = ["", "+442079460101", "+12125550142", "default", "", "PJSIP/a-01", "PJSIP/b-02", "Dial", "", *times]
    cells += ["65", "60", "ANSWERED", "DOCUMENTATION", f"{START_S}.1", ""]
    (tmp_path / "Master.csv").write_text(",".join(f'"{cell}"' for cell in cells) + "\n")
    config = tmp_path / "agent.toml"
    words = ["connect", str(tmp_path / "Master.csv"), "--config", str(config), "--yes"]
    insisted = CliRunner().invoke(app, [*words, "--timezone", "Asia/Tokyo"])
    assert "the IDs of 1 of 1 calls contradict the configured zone" in insisted.output
    done = CliRunner().invoke(app, words, env={"TZ": "Asia/Tokyo"})
    assert done.exit_code == 0, done.output
    written = tomllib.loads(config.read_text())["sources"]["asterisk"]["timezone"]
    assert (written.startswith(zone), written != "Asia/Tokyo") == (True, True)
    assert f"so they are read as {written}" in done.output
    assert ("not recorded" in done.output, "configured time zone" in done.output) == (False, False)
