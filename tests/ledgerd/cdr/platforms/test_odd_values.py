"""An unusable optional value is omitted, and loses neither the call nor a report.

In each platform's samples, one value at a time is replaced with unusual values seen in practice. The fields that
identify the call must not change.
"""

import copy
import json
import re
from collections.abc import Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledgerd.cdr.platforms.parsed_calls import SourceCall
from tests.ledgerd.cdr.documents import split_documents
from tests.ledgerd.cdr.platforms.kit import ADAPTERS, FIXTURES, JSON_VALUES, TEXTS, core_of, leaf_hashes_of, read

SAMPLES: dict[str, Sequence[str]] = {
    "freeswitch": ["freeswitch/a-leg-plain-values.cdr.json", "freeswitch/busy.cdr.json"],
    "freeswitch-xml": ["freeswitch/a-leg.cdr.xml", "freeswitch/busy.cdr.xml"],
    "cucm-cdr": ["cucm/cdr_StandAloneCluster_01_202611211506_17"],
    "cucm-cmr": ["cucm/cmr_StandAloneCluster_01_202611211506_18"],
    "vq-report": [f"vq-reports/{name}.txt" for name in ("rfc6035-session", "desk-phone")],
}
CORE = {
    "freeswitch": r"(sip_call_id|uuid|direction|(start|answer|end)_uepoch|billmsec|variables)",
    "freeswitch-xml": r"(sip_call_id|uuid|direction|(start|answer|end)_uepoch|billmsec|variables)",
    "cucm-cdr": r"(globalCall.*|origLegCallIdentifier|destLeg.*|dateTime.*|duration|cdrRecordType|.*PartyNumber.*)",
    "cucm-cmr": r"(globalCall.*|callIdentifier|cdrRecordType)",
    "rtcp-xr": r"(call-id|tag|observer)",
    "vq-report": r"(CallID|DialogID|VQSessionReport|PD|PT|SR)",
}
"""Names of the fields that a call is told by: who, when, how long, how it ended."""

XR = {
    "call-id": "c",
    "observer": "caller",
    "loss_rate": 3,
    "round_trip_delay": 52,
    "signal_level": -23,
    "rerl": 50,
    "r_factor": 86,
    "mos_lq": 41,
    "mos_cq": 40,
    "jb_nominal": 40,
    "samples": 4,
    "interarrival_jitter": 80,
    "packets_lost": 3,
    "packets_expected": 4000,
}


def samples_of(name: str) -> list[bytes]:
    """Return good documents of a platform."""
    if name == "rtcp-xr":
        return [json.dumps(XR).encode()]
    bodies = [(FIXTURES / file).read_bytes() for file in SAMPLES[name]]
    return [document for body in bodies for document in split_documents(ADAPTERS[name], body)[0]]


def changed_json(document: bytes, core: re.Pattern[str], draw: st.DrawFn) -> bytes:
    value = json.loads(document)
    paths = [path for path in leaf_hashes_of(value) if not any(core.fullmatch(str(name)) for name in path[-1:])]
    *path, name = draw(st.sampled_from(paths))
    changed = copy.deepcopy(value)
    parent = changed
    for step in path:
        parent = parent[step]
    parent[name] = draw(st.sampled_from(JSON_VALUES))
    return json.dumps(changed).encode()


def changed_text(document: bytes, core: re.Pattern[str], draw: st.DrawFn) -> bytes:
    """Return XML or a report with one value replaced: ``<name>value<`` or ``NAME=value``."""
    text = document.decode()
    values = r"<([\w-]+)>([^<>]+)(?=<)" if text.startswith("<") else r"([\w-]+)[=:] ?([^\s=:]+)(?=\s)"
    found = [value for value in re.finditer(values, text) if not core.fullmatch(value[1])]
    value = draw(st.sampled_from(found))
    odd = draw(st.sampled_from(TEXTS)).replace("<", "&lt;" if text.startswith("<") else "<")
    return f"{text[: value.start(2)]}{odd}{text[value.end(2) :]}".encode()


@st.composite
def odd_documents(draw: st.DrawFn, name: str) -> tuple[bytes, bytes]:
    """Return a good document, and the same with one odd value."""
    document = draw(st.sampled_from(samples_of(name)))
    change = changed_json if document[:1] == b"{" else changed_text
    return document, change(document, re.compile(CORE[name]), draw)


@pytest.mark.slow
@pytest.mark.parametrize("name", CORE)
@settings(max_examples=100, derandomize=True)
@given(st.data())
def test_one_odd_value_costs_neither_call_nor_report(name: str, data: st.DataObject) -> None:
    good, odd = data.draw(odd_documents(name))
    source = read(ADAPTERS[name], odd)
    assert core_of(source) == core_of(read(ADAPTERS[name], good))
    if isinstance(source, SourceCall):
        assert all(quality.average.mos_milli > 0 for quality in source.qualities)
