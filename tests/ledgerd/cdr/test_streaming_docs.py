"""The page on streaming: its documents and configurations are read as it says, and it names what the code reads."""

import json
import re
import tomllib
from pathlib import Path

import pytest

from ledgerd.agent.program.ledger_agent import read_join_timeouts
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.platforms.streaming import logs as streaming_logs
from ledgerd.cdr.platforms.streaming.player_reports import NAMES, make_player
from tests.kits.manual import read_section
from tests.ledgerd.cdr.documents import split_documents

ROOT = Path(__file__).parents[3]
DOCUMENT = (ROOT / "docs" / "connect" / "streaming.md").read_text()


def between(begin: str, end: str) -> str:
    return DOCUMENT.split(begin, 1)[1].split(end, 1)[0]


def test_documented_session_example_is_parsed():
    text = between("cat > session.json <<END\n", "   END")
    text = re.sub(r"\$\(cat /proc/[^)]*\)", "6e2f", re.sub(r"\$\(date [^)]*\)", "2026-11-24T10:00:00Z", text))
    call = make_player({}).parse(text.encode())
    assert (call.call_id, call.caller, call.stream.figures.played_ms, call.notes) == (
        "6e2f", "anna@example.com", 300_000, (),
    )  # fmt: skip


@pytest.mark.parametrize("text", [between("cat > streaming.toml <<'END'\n", "   END"), between("```toml\n", "```")])
def test_documented_configurations_are_valid(text):
    sources = tomllib.loads(text)["sources"]
    Adapters(sources)
    assert read_join_timeouts(sources).report_wait_ms("cmcd") == sources["cmcd"]["join_wait_s"] * 1000


def test_default_join_wait_matches_the_document():
    assert read_join_timeouts({}).report_wait_ms("cmcd") == streaming_logs.JOIN_WAIT_S * 1000
    assert f"`join_wait_s` (default {streaming_logs.JOIN_WAIT_S})" in DOCUMENT


def test_every_member_is_documented():
    table = read_section("voice-metrics", "Player reports")
    first = " ".join(line.split("|")[1] for line in table.splitlines() if line.startswith("|"))
    assert set(re.findall(r"`(\w+)`", first)) == {*NAMES, "IGen", "I11", "I13", "I23"}


def test_documented_error_message_matches_the_program():
    assert streaming_logs.NO_SESSION.startswith("the player sends no session ID")
    assert "`the player sends no session ID`" in DOCUMENT


def test_the_log_format_is_read():
    """nginx fills in the variables of the format in the document."""
    form = "".join(re.findall(r"'([^']*)'", between("log_format streaming ", ";")))
    values = {
        "remote_addr": "192.0.2.1", "remote_user": "-", "time_local": "24/Nov/2026:10:00:00 +0000", "status": "200",
        "request": "GET /a?CMCD=ot%3Dv%2Csid%3D%22a%22 HTTP/1.1", "body_bytes_sent": "7", "http_referer": "-",
        "http_user_agent": "curl", "msec": "1795514400.512",
    }  # fmt: skip
    (document,) = split_documents(
        streaming_logs.make_cmcd({}), re.sub(r"\$(\w+)", lambda name: values[name[1]], form).encode()
    )[0]
    assert json.loads(document)["first_ms"] == 1_795_514_400_512
