"""docs/opensips: the configuration is one that OpenSIPS 3.2 to 3.6 all know, and makes what the adapter reads."""

import json
import re
from pathlib import Path

import pytest

from ledgerd.cdr.platforms.opensips import make_opensips
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from tests.kits.manual import read_section
from tests.ledgerd.cdr.field_names import note_fields

ROOT = Path(__file__).parents[3]
FIXTURES = Path(__file__).parents[1] / "fixtures" / "opensips"
CALLS = (ROOT / "docs" / "opensips" / "calls.cfg").read_text()
INCLUDE = (ROOT / "docs" / "opensips" / "ledger.cfg").read_text()
CONFIG = (ROOT / "docs" / "opensips" / "opensips.cfg").read_text() + INCLUDE
DOCUMENT = (ROOT / "docs" / "connect" / "opensips.md").read_text()
FIELDS = read_section("cdr-fields", "OpenSIPS")
MODULES = json.loads(Path(__file__).with_name("opensips_modules.json").read_text())
"""What each module exports in all of 3.2.19, 3.3.10, 3.4.18, 3.5.9 and 3.6.8: names taken from their sources."""
EVENTS = [json.loads(line) for line in (FIXTURES / "events.jsonl").read_bytes().splitlines()]
RECORDED = (FIXTURES / "cdrs.jsonl").read_bytes().splitlines()

SCRIPT = re.sub(r"(?m)^\s*#.*$", "", CONFIG)
BOTH = re.sub(r"(?m)^\s*#.*$", "", CONFIG.replace("# [CALLS] ", "") + CALLS)
"""With what calls.cfg adds."""
WRITTEN_FOR_SIDES = {
    name + suffix for name in re.findall(r"\$json\(ledger_side/(\w+)\) =", INCLUDE) for suffix in ("_a", "_b")
} - {"codec_a", "codec_b"}
WRITTEN = set(re.findall(r"\$json\(ledger_call/(\w+)\) =", INCLUDE)) - {"time_us"} | WRITTEN_FOR_SIDES
"""The members of a call's line."""
WORDS = {"route", "if", "while", "exit", "return", "async", "launch", "xlog"}
CORE_VARIABLES = {
    *("avp", "ai", "ci", "cs", "du", "ft", "fu", "fU", "hdr", "hdrcnt", "ml", "param"),
    *("rb", "rr", "rs", "ru", "rU", "si", "sp", "tt", "tu", "tU", "var", "ou", "Ts", "TS"),
}
"""Variables of the core that the script may use; all are older than 3.2."""


def exported(kind: str, script: str) -> set[str]:
    """Return the names of one kind that are there with the modules that a configuration loads."""
    loaded = {*re.findall(r'^loadmodule "(\w+)\.so"', script, re.MULTILINE), "core"}
    assert loaded <= MODULES.keys()
    return {name for module in loaded for name in MODULES[module].get(kind, [])}


@pytest.mark.parametrize("script", [SCRIPT, BOTH], ids=["alone", "with calls.cfg"])
def test_script_uses_only_names_known_to_every_release(script: str) -> None:
    parameters = re.findall(r'^modparam\("(\w+)", "(\w+)"', script, re.MULTILINE)
    assert len(parameters) > 8
    assert [pair for pair in parameters if pair[1] not in MODULES[pair[0]]["parameters"]] == []
    called = set(re.findall(r"(?<![\w$(])([a-z_]+)\(", script)) - {"modparam"}
    assert {"raise_event", "subscribe_event", "create_dialog"} <= called
    assert called - exported("functions", script) - WORDS == set()
    variables = set(re.findall(r"\$\(?(?:<reply>|<request>)?(\w+)", script))
    assert variables - exported("variables", script) == CORE_VARIABLES & variables


@pytest.mark.parametrize("script", [SCRIPT, BOTH], ids=["alone", "with calls.cfg"])
def test_every_called_route_is_defined_once(script: str) -> None:
    there = re.findall(r"^route\[(\w+)\]", script, re.MULTILINE)
    named = re.findall(r"(?<!_)route\((\w+)", script)
    named += re.findall(r"^ *(?:async|launch)\(.*\), ([A-Z_]+)", script, re.MULTILINE)
    assert set(named) <= set(there)
    assert len(there) == len(set(there))


def test_the_document_activates_the_lines_for_calls() -> None:
    assert "sed -i 's/# \\[CALLS\\] //' /etc/opensips/opensips.cfg" in DOCUMENT
    assert CONFIG.count("# [CALLS] ") == 5


def test_include_uses_only_prefixed_names_and_sets_only_the_files_format() -> None:
    code = re.sub(r"(?m)^\s*#.*$", "", INCLUDE)
    names = set(re.findall(r'(?:\b(?:var|avp|dlg_val|json)\(|route[\[(]|_dlg_value\(")(\w+)', code))
    assert len(names) > 40
    assert {name for name in names if not name.startswith(("ledger_", "LEDGER_"))} == set()
    assert set(re.findall(r'modparam\("(\w+)"', code)) == {"event_flatstore"}
    assert re.findall(r"(?m)^\w+ *=.*", code) == []


def test_every_member_that_is_read_is_written() -> None:
    for name in ("call", "bye", "attempt"):
        read = set(re.findall(rf"\$json\(ledger_{name}/(\w+)\)", INCLUDE))
        assert read == set(re.findall(rf"\$json\(ledger_{name}/(\w+)\) =[^=]", INCLUDE))
    assert {"ledger_announcement", "ledger_leg"} <= set(re.findall(r"\$dlg_val\((\w+)\) =", CALLS))


def calls(body: bytes) -> list[SourceCall]:
    adapter = make_opensips({})
    return [adapter.parse(document) for document in adapter.split(body)[0]]


@pytest.mark.parametrize("index", range(len(EVENTS)))
def test_script_output_matches_the_native_event(index: int) -> None:
    """It says as much as OpenSIPS's own notification, whose null members are left out."""
    event = EVENTS[index]
    document = {name: event["params"].get(name) for name in WRITTEN}
    written = json.dumps({name: value for name, value in document.items() if value is not None}).encode()
    (made,), (whole,) = calls(written), calls(json.dumps(event).encode())
    made.raw = whole.raw = ""
    assert made == whole


def test_real_opensips_output_is_parsed() -> None:
    """A run of the lab: a busy number, a caller who gave up, one call without RTCP and two with it."""
    found = calls(b"\n".join(RECORDED))
    assert [call.sip_code for call in found] == [486, 487, 200, 200, 200]
    assert [bool(call.qualities) for call in found] == [False, False, False, True, True]
    assert {call.codec for call in found if call.answer_ms} == {"PCMA"}
    assert all(call.caller_octets == 160 * (call.caller_packets or 0) > 0 for call in found if call.answer_ms)
    for line in RECORDED:
        assert set(json.loads(line)) <= WRITTEN


def test_flatstore_delimiter_is_a_tab() -> None:
    """event_flatstore of 3.6 puts a blank where a value has its delimiter; JSON has no tab that is not escaped."""
    (delimiter,) = re.findall(r'"event_flatstore", "delimiter", "([^"]+)"', SCRIPT)
    assert delimiter == r"\t"


def test_opensips_and_logrotate_use_the_same_file() -> None:
    """OpenSIPS writes it, and logrotate moves it and says so by OpenSIPS's fifo."""
    (file,) = re.findall(r'"flatstore:(/[^"]+)"', SCRIPT)
    (fifo,) = re.findall(r'"fifo_name", "([^"]+)"', SCRIPT)
    (moved,) = re.findall(r"^(/\S+) \{\n    weekly$", DOCUMENT, re.MULTILINE)
    ((told, through),) = re.findall(r"echo '::(\{.*\})' > (\S+)$", DOCUMENT, re.MULTILINE)
    command = json.loads(told)
    assert (moved, through, command["params"]) == (file, fifo, [file])
    assert command["method"] in MODULES["event_flatstore"]["commands"]


def test_every_field_is_documented(monkeypatch: pytest.MonkeyPatch) -> None:
    found = note_fields(monkeypatch)
    calls(b"\n".join(json.dumps(event).encode() for event in EVENTS))
    looked_for = {name.removeprefix("params.") for name in found}
    first = " ".join(line.split("|")[1] for line in FIELDS.splitlines() if line.startswith("|"))
    assert len(looked_for) > 25
    assert looked_for - set(re.findall(r"`([a-z0-9_]+)`", first)) == set()
