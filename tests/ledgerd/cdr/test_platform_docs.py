"""The configurations in the documents of FreeSWITCH, Asterisk and OpenSIPS make what their adapters read."""

import base64
import configparser
import json
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit
from xml.etree import ElementTree as ET

import pytest

from ledger.cdr import Leg, ReleasedBy
from ledgerd.agent.sources.watched_files import parse_file_watch_settings
from ledgerd.cdr.platforms.asterisk import adapter as asterisk
from ledgerd.cdr.platforms.asterisk.adapter import make_asterisk, make_asterisk_json
from ledgerd.cdr.platforms.asterisk.hangup import SIP_AND_CAUSE
from ledgerd.cdr.platforms.freeswitch.adapter import make_freeswitch, make_freeswitch_xml
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.platforms.row_documents import read_row
from ledgerd.cdr.platforms.table_format import ASTERISK as MASTER_CSV
from ledgerd.records.partners.partner_references import announcement_id
from tests.kits.manual import read_page, read_section
from tests.ledgerd.cdr.documents import split_documents, split_rows
from tests.ledgerd.cdr.field_names import note_fields

ROOT = Path(__file__).parents[3]
FIXTURES = Path(__file__).parents[1] / "fixtures"
FREESWITCH, ASTERISK, OPENSIPS = (read_page(name) for name in ("freeswitch", "asterisk", "opensips"))
DOCUMENTS = {"freeswitch": FREESWITCH, "asterisk": ASTERISK, "opensips": OPENSIPS}
FREESWITCH_FIELDS = read_section("cdr-fields", "FreeSWITCH")
ASTERISK_FIELDS = read_section("cdr-fields", "Asterisk")
INGEST = "/v1/ingest/"

JSON_CDR_PARAMETERS = frozenset(
    [
        "auth-scheme",
        "cred",
        "delay",
        "disable-100-continue",
        "enable-cacert-check",
        "enable-ssl-verifyhost",
        "encode",
        "encode-values",
        "err-log-dir",
        "log-b-leg",
        "log-dir",
        "log-errors-to-disk",
        "log-http-and-disk",
        "prefix-a-leg",
        "queue-capacity",
        "retries",
        "rotate",
        "ssl-cacert-file",
        "ssl-cert-path",
        "ssl-key-password",
        "ssl-key-path",
        "ssl-version",
        "timeout",
        "url",
    ]
)
"""What mod_json_cdr.c of FreeSWITCH 1.10 looks for."""
XML_CDR_PARAMETERS = JSON_CDR_PARAMETERS - {"encode-values", "log-errors-to-disk", "queue-capacity"} | {"cookie-file"}
"""What mod_xml_cdr.c does."""


def blocks(document: str, language: str) -> list[str]:
    """Return the fenced blocks of one language."""
    return re.findall(rf"^```{language}\n(.*?)^```$", document, flags=re.MULTILINE | re.DOTALL)


def documented(document: str) -> set[str]:
    """Return every name in the first column of the document's tables."""
    first = [line.split("|")[1] for line in document.splitlines() if line.startswith("|")]
    return {name for cell in first for name in re.findall(r"`([A-Za-z0-9_ -]+)`", cell)}


def tables(document: str) -> Iterator[dict[str, Any]]:
    """Return the agent's configurations in a document."""
    return (tomllib.loads(block) for block in blocks(document, "toml"))


@pytest.fixture
def looked_for(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Return the set that gets the name of every field an adapter looks for."""
    return note_fields(monkeypatch)


@pytest.mark.parametrize("name", DOCUMENTS)
def test_the_agents_configuration_is_right(name):
    """Each table of sources makes adapters; each watch is of a source there is."""
    found = list(tables(DOCUMENTS[name]))
    assert found
    for table in found:
        adapters = Adapters(table.get("sources", {}))
        for key, watch in table.get("watch", {}).items():
            assert parse_file_watch_settings(key, watch).source in adapters.by_name


@pytest.mark.parametrize("name", DOCUMENTS)
def test_every_url_is_one_of_the_agents(name):
    urls = re.findall(r"http://127\.0\.0\.1:8090(/[a-z0-9/-]*)", DOCUMENTS[name])
    paths = {f"{INGEST}{adapter}" for adapter in Adapters().by_name} | {"/metrics", "/healthz"}
    assert urls or name == "asterisk"
    assert set(urls) - paths == set()


# -- FreeSWITCH --------------------------------------------------------------------------------------------------------


def parameters(block: str) -> tuple[str, dict[str, str]]:
    """Return the name of a FreeSWITCH configuration, and its parameters."""
    root = ET.fromstring(block)
    found = [(param.attrib["name"], param.attrib["value"]) for param in root.iterfind("settings/param")]
    assert len(dict(found)) == len(found)
    return root.attrib["name"], dict(found)


CONFIGURATIONS = dict(parameters(block) for block in blocks(FREESWITCH, "xml"))


@pytest.mark.parametrize(
    ("name", "known"), [("json_cdr.conf", JSON_CDR_PARAMETERS), ("xml_cdr.conf", XML_CDR_PARAMETERS)]
)
def test_freeswitch_knows_every_parameter(name, known):
    assert set(CONFIGURATIONS[name]) - known == set()


def posted(encode: str, document: bytes, plain_type: str) -> tuple[str, bytes]:
    """Return Content-Type and body as FreeSWITCH makes them with its parameter ``encode``."""
    if encode == "true":
        return "application/x-www-form-urlencoded", b"cdr=" + quote(document, safe="").encode()
    if encode == "base64":
        return "application/x-www-form-base64-encoded", b"cdr=" + base64.b64encode(document)
    return plain_type, document


def test_documented_json_cdr_settings_produce_an_accepted_post():
    settings = CONFIGURATIONS["json_cdr.conf"]
    adapter = make_freeswitch({})
    assert urlsplit(settings["url"]).path == INGEST + adapter.name
    names = {"true": "a-leg", "false": "a-leg-plain-values"}
    document = (FIXTURES / "freeswitch" / f"{names[settings['encode-values']]}.cdr.json").read_bytes().strip()
    media_type, body = posted(settings["encode"], document, "application/json")
    assert media_type in adapter.media_types
    (found,), _ = split_documents(adapter, body)
    assert adapter.parse(found).call_id == "a84b4c76e66710@192.0.2.17"


def test_documented_xml_cdr_settings_produce_an_accepted_post():
    settings = CONFIGURATIONS["xml_cdr.conf"]
    adapter = make_freeswitch_xml({})
    assert urlsplit(settings["url"]).path == INGEST + adapter.name
    media_type, body = posted(settings["encode"], (FIXTURES / "freeswitch" / "a-leg.cdr.xml").read_bytes(), "text/xml")
    assert media_type in adapter.media_types
    (found,), _ = split_documents(adapter, body)
    assert adapter.parse(found).call_id == "a84b4c76e66710@192.0.2.17"


def test_watched_directory_is_the_freeswitch_error_log_directory():
    (watch,) = (table["watch"]["freeswitch-failed"] for table in tables(FREESWITCH) if "watch" in table)
    assert watch["directory"] == CONFIGURATIONS["json_cdr.conf"]["err-log-dir"]


def test_every_variable_of_freeswitch_is_documented(looked_for):
    for file in (FIXTURES / "freeswitch").iterdir():
        adapter = make_freeswitch({}) if file.suffix == ".json" else make_freeswitch_xml({})
        for document in split_documents(adapter, file.read_bytes())[0]:
            adapter.parse(document)
    names = {name.rpartition(".")[2] for name in looked_for if not name.lower().startswith(("callstats", "call-stats"))}
    assert len(names) > 30
    assert names - documented(FREESWITCH_FIELDS) == set()


# -- Asterisk ----------------------------------------------------------------------------------------------------------


def ini(text: str) -> configparser.ConfigParser:
    """Return a configuration of Asterisk's."""
    found = configparser.ConfigParser(interpolation=None, delimiters=("=>", "="))
    found.optionxform = str  # type: ignore[assignment, method-assign]
    found.read_string(text)
    return found


CDR_CONF, CDR_CUSTOM, CDR_JSON = (ini(block) for block in blocks(ASTERISK, "ini"))
CUSTOM_OPTIONS = next(
    table["sources"]["asterisk"]
    for table in tables(ASTERISK)
    if "columns" in table.get("sources", {}).get("asterisk", {})
)


CALLS_CONF = (ROOT / "docs" / "asterisk" / "calls.conf").read_text()
CUSTOM_ROWS = FIXTURES / "asterisk" / "cdr_custom-22.csv"
ANNOUNCEMENT = "announcement"
"""Set by docs/asterisk/calls.conf."""


def test_documented_cdr_conf_gives_the_expected_master_csv_columns():
    """The switches in cdr.conf give the columns that the adapter takes their number for."""
    switches = {name for name, value in CDR_CONF["csv"].items() if value == "yes"}
    assert {"loguniqueid", "loguserfield", "newcdrcolumns", "usegmtime"} == switches
    expected = (*asterisk.COLUMNS, "uniqueid", "userfield", *asterisk.NEW_COLUMNS)
    rows = [read_row(row)[0] for row in split_rows(MASTER_CSV, (FIXTURES / "asterisk" / "Master.csv").read_bytes())]
    assert {asterisk.asterisk_column_names(row) for row in rows} == {expected}


def test_the_agents_columns_are_those_of_cdr_custom():
    written = re.findall(r"\$\{CDR\((\w+)(?:,f)?\)\}", CDR_CUSTOM["mappings"]["ledger.csv"])
    assert CUSTOM_OPTIONS["columns"] == written


def test_cdr_custom_rows_are_parsed_with_the_documented_options():
    """What Asterisk 22.10 wrote of an answered call, one that was declined, and one that the caller gave up."""
    answered, declined, given_up = calls(make_asterisk(CUSTOM_OPTIONS), CUSTOM_ROWS.read_bytes())
    assert (answered.call_id, answered.from_tag) == ("3c26700d5f1e@192.0.2.31", "as71c2d0e8")
    assert [quality.average.mos_milli for quality in answered.qualities] == [4403, 4404]
    assert (answered.end_ms - answered.answer_ms, answered.end_ms - answered.setup_ms) == (6048, 6467)
    assert (answered.released_by, answered.source_address) == (ReleasedBy.CALLEE, "192.0.2.31")
    assert announcement_id(answered.raw) == "7f3a90c41b5e4d2286d0e9b7c815fa36"
    # To the caller Asterisk said 503, and 34 is its own reading of 603.
    assert (declined.sip_code, declined.q850_cause, declined.released_by) == (603, 0, ReleasedBy.CALLEE)
    assert (given_up.sip_code, given_up.q850_cause, given_up.released_by) == (487, 16, ReleasedBy.CALLER)


def test_leg_of_a_carrier_call_is_derived_from_its_trunk():
    """Asterisk 22.10 with docs/asterisk/calls.conf: one came in, one went out, a forged one was refused."""
    body = (FIXTURES / "asterisk" / "cdr_custom-22-carriers.csv").read_bytes()
    came, went, forged = calls(make_asterisk(CUSTOM_OPTIONS | {"timezone": "UTC"}), body)
    assert [call.leg for call in (came, went, forged)] == [Leg.TERMINATING, Leg.ORIGINATING, Leg.TERMINATING]
    assert [call.sip_code for call in (came, went, forged)] == [200, 200, 403]
    assert [announcement_id(call.raw) for call in (came, went, forged)] == ["0123456789abcdef" * 2] * 2 + [""]


def test_calls_conf_is_included_after_the_globals_section():
    """Asterisk reads nothing of a file that adds to a section which is not there yet."""
    assert "[globals](+)\n" in CALLS_CONF
    assert '\n[globals]\n#include "calls.conf"\n' in ASTERISK


def test_every_cdr_variable_set_by_the_dialplan_is_written():
    (dialplan,) = re.findall(r"^\[from-trunk\]\n.*?^```$", ASTERISK, flags=re.MULTILINE | re.DOTALL)
    set_there = set(re.findall(r"Set\(CDR\((\w+)\)", dialplan))
    assert len(set_there) == 9
    assert set_there - set(CUSTOM_OPTIONS["columns"]) == set()
    fields = CDR_JSON["ledger.json"]["fields"].replace(" ", "").split(",")
    # The announcement is set by calls.conf.
    assert {name.removesuffix("(uservar)") for name in fields if name.endswith("(uservar)")} == {
        *set_there,
        ANNOUNCEMENT,
    }
    written = json.loads((FIXTURES / "asterisk" / "cdr.jsonl").read_bytes().splitlines()[0])
    assert set(written) - {name.partition("(")[0] for name in fields} == set()


def test_dialplan_uses_only_defined_subroutines_and_node_endpoints():
    """Every subroutine that the document or calls.conf runs is there, and asks for an address that the node has."""
    there = set(re.findall(r"^\[([a-z-]+)\]$", CALLS_CONF, flags=re.MULTILINE))
    used = set(re.findall(r"(?:Gosub|U)\((calls-[a-z]+)|b\((calls-[a-z]+)\^", CALLS_CONF + ASTERISK))
    assert {name for names in used for name in names if name} == there
    assert set(re.findall(r"calls-ask,s,1\((\w+),", CALLS_CONF)) == {"announce", "verdict"}
    assert set(re.findall(r"CALLS_TOLD_AS\},event=(\w+)", CALLS_CONF)) == {"answered", "ended"}
    # Asterisk logs the address of a request that failed.
    assert re.findall(r"\$\{CURL\((.*)\)\}", CALLS_CONF) == ["${CALLS_URL}/${ARG1},${ARG2}"]


def test_every_disposition_is_documented():
    rows = re.findall(
        r"^\| (`[A-Z ]+`(?:, `[A-Z ]+`)*) \| (\d+|none) \| (\d+|none) \|", ASTERISK_FIELDS, flags=re.MULTILINE
    )
    found = {
        name: tuple(0 if number == "none" else int(number) for number in numbers)
        for names, *numbers in rows
        for name in re.findall(r"`([A-Z ]+)`", names)
    }
    assert found == dict(SIP_AND_CAUSE)


def test_every_column_of_asterisk_is_documented(looked_for):
    folder = FIXTURES / "asterisk"
    calls(make_asterisk({}), (folder / "Master.csv").read_bytes())
    calls(make_asterisk(CUSTOM_OPTIONS), CUSTOM_ROWS.read_bytes())
    calls(make_asterisk_json({}), (folder / "cdr.jsonl").read_bytes())
    assert len(looked_for) > 15
    assert looked_for - documented(ASTERISK_FIELDS) == set()


def calls(adapter: Any, body: bytes) -> list[SourceCall]:
    return [adapter.parse(document) for document in split_documents(adapter, body)[0]]
