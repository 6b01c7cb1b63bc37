"""The document of voice metrics names what the code reads, and its examples are read as it says."""

import json
import re
import tomllib
from pathlib import Path

import pytest

from ledger.cdr import Levels, MosKind, Observer
from ledgerd.agent.program.ledger_agent import read_join_timeouts
from ledgerd.cdr.platforms.parsed_calls import SourceQualityReading
from ledgerd.cdr.platforms.quality.rtcp_xr import BOUNDS, make_rtcp_xr
from ledgerd.cdr.platforms.quality.vq_report import REPORTS, make_vq_report
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.setup.config.options import load_agent_config
from tests.kits.manual import read_page

ROOT = Path(__file__).parents[3]
DOCUMENT, FORMATS = read_page("voice-metrics").split("\n## Formats\n")
RTPENGINE, REPORT, XR = (
    FORMATS.split(f"\n### {title}")[1].split("\n### ")[0] for title in ("rtpengine", "RFC 6035", "RFC 3611")
)


def blocks(language: str, text: str = DOCUMENT) -> list[str]:
    """Return the fenced blocks of a language, without the indentation of the list that they are in."""
    found = re.findall(r"^( *)```([\w-]*)\n(.*?)^ *```$", text, flags=re.MULTILINE | re.DOTALL)
    return [re.sub(rf"^{indent}", "", block, flags=re.MULTILINE) for indent, name, block in found if name == language]


def named(section: str) -> set[str]:
    """Return every name in the first column of a section's table."""
    first = [line.split("|")[1] for line in section.splitlines() if line.startswith("|")]
    return {name for cell in first for name in re.findall(r"`([^`]+)`", cell)}


def code(name: str) -> str:
    return (ROOT / "ledgerd" / "cdr" / "platforms" / "quality" / f"{name}.py").read_text()


def test_every_ingest_path_names_an_adapter():
    paths = set(re.findall(r"/v1/ingest/([a-z-]+)", DOCUMENT))
    assert paths == {"rtpengine", "vq-report", "rtcp-xr"}
    assert paths <= set(Adapters().by_name)


def test_every_value_of_a_report_is_documented():
    read = re.findall(r'metrics\.\w+\("(\w+)\.(\w+)"', code("vq_report"))
    assert len(read) > 15
    assert {name for pair in read for name in pair} - named(REPORT) == set()
    assert {name.lower() for name in named(REPORT) if name.startswith("VQ")} == REPORTS


def test_every_member_of_rtcp_xr_is_documented():
    read = set(re.findall(r'fields\.\w+\("([\w-]+)"', code("rtcp_xr"))) | set(BOUNDS)
    assert read == named(XR)


def test_every_member_of_rtpengines_answer_is_documented():
    read = set(re.findall(r'(?:fields|tags|media|entry|stream|stats|mean)\.\w+\("([\w -]+)"', code("rtpengine")))
    assert len(read) > 20
    words = " ".join(named(RTPENGINE))
    left = {name for name in read if not re.search(rf"(?<![\w-]){re.escape(name)}(?![\w-])", words)}
    assert left <= {"result", "error-reason", "tag", "type", "stats", "flags", "warning"}


def test_documented_vq_report_is_parsed():
    (text,) = blocks("vq-rtcpxr", REPORT)
    part = make_vq_report({}).parse(text.encode())
    (quality,) = part.qualities
    assert (quality.observer, quality.kind, quality.r_milli, quality.one_way_us) == (
        Observer.CALLER,
        MosKind.CQ,
        89_000,
        102_000,
    )
    assert quality.average == SourceQualityReading(4100, 84_000, 3000, 4000, None)
    assert part.levels == Levels(-21, -64, 55, 32, 1, 120, 9000, 40, 80, 60)


def test_documented_rtcp_xr_examples_give_matching_figures():
    adapter = make_rtcp_xr({})
    values, block = (adapter.parse(text.encode()) for text in blocks("json", XR))
    assert values.levels == block.levels == Levels(-21, -64, 55, 32, 1, 120, 9000, 40, 80, 60)
    assert values.qualities[0].average == SourceQualityReading(4100, 84_000, 3000, 3906, None)
    assert block.qualities[0].average == SourceQualityReading(4100, 84_000, None, 3906, None)
    assert (values.call.from_tag, block.call) == ("9123dh311", None)


def test_documented_configurations_are_valid(tmp_path):
    waits, sources = blocks("toml")
    (tmp_path / "agent.toml").write_text(waits)
    config = load_agent_config({}, {}, tmp_path / "agent.toml")
    times = read_join_timeouts(config.sources, config.incomplete_call_timeout_s)
    assert (times.report_wait_ms("kamailio"), times.report_wait_ms("cucm-cdr")) == (30_000, 180_000)
    Adapters(tomllib.loads(sources)["sources"])


def test_documented_kamailio_post_is_accepted_by_the_adapter():
    """The lines for rtpengine's answer add the member by which it is known, and post to its adapter."""
    text = "".join(blocks("kamailio"))
    assert '"call-id", "$ci"' in text
    (path,) = re.findall(r"/v1/ingest/([a-z-]+)", text)
    answer = json.loads((ROOT / "tests/ledgerd/fixtures/rtpengine-10.5.3-query.json").read_bytes())
    adapter = Adapters().by_name[path]
    assert adapter.parse(json.dumps({**answer, "call-id": "c"}).encode()).join == ("call-id", "c")
    assert re.findall(r'\$var\(type\) = "([^"]+)"', text) == ["application/json"]


@pytest.mark.parametrize("name", ["kamailio.md", "cucm.md", "agent.md"])
def test_linked_pages_exist(name):
    assert f"({name})" in DOCUMENT or name == "kamailio.md"
    assert read_page(name)


@pytest.mark.parametrize(
    ("sources", "wait_s"), [({}, 180), ({"cucm-cdr": {"join_wait_s": 20}}, 20), ({"cucm-cdr": {"join_wait_s": 0}}, 0)]
)
def test_calls_of_cucm_wait_unless_configured_otherwise(sources, wait_s):
    assert read_join_timeouts(sources).report_wait_ms("cucm-cdr") == wait_s * 1000
