"""Replaces each value in SIP proxy and media relay documents with unusual values seen in practice."""

import copy
import json
import re
from typing import Any

import pytest

from ledgerd.cdr.platforms.parsed_calls import SourceCall
from tests.ledgerd.cdr.platforms.kit import ADAPTERS, FIXTURES, JSON_VALUES, core_of, leaf_hashes_of, read

ACC, EVENTS = "kamailio-5.6.3-acc_json-transactions.jsonl", "opensips/cdrs.jsonl"
RUN = json.loads((FIXTURES / "sip-lab-run-debian-13.json").read_text())


def lines(name: str) -> list[Any]:
    return [json.loads(line) for line in (FIXTURES / name).read_text().splitlines()]


def what_is_read(value: Any) -> Any:
    """Return an answer of rtpengine without most of what it says of addresses and of single reports."""
    if isinstance(value, dict):
        return {name: what_is_read(member) for name, member in value.items() if not UNREAD.fullmatch(name)}
    return [what_is_read(item) for item in value] if isinstance(value, list) else value


UNREAD = re.compile(r"MOS progression|.*endpoint|subscri.*|egress SSRCs|totals|stats_out|last .*|local .*|VSC")
DOCUMENTS = {
    "kamailio": ([cdr for cdr in RUN["cdrs"] if cdr["sip_code"] in {"200", "486"}][:2], "(start|end|setup|final)_time"),
    # Without setup_time a failed INVITE may be one within its call.
    "kamailio-acc": ([lines(ACC)[0], lines(ACC)[3], lines(ACC)[5]], "time|method|setup_time"),
    "opensips": ([lines(EVENTS)[0], lines(EVENTS)[3]], "time|ms_duration|setuptime|created"),
    "rtpengine": ([{**what_is_read(RUN["calls"][0]["rtpengine"]), "call-id": "c"}], "call-id|tags|result"),
}
"""Samples by adapter, and the names of what a call is told by beside Call-ID, tag and code."""


@pytest.mark.parametrize(
    ("name", "document", "core"),
    [
        pytest.param(name, document, core, id=f"{name}-{number}")
        for name, (documents, core) in DOCUMENTS.items()
        for number, document in enumerate(documents)
    ],
)
@pytest.mark.slow
def test_odd_value_in_an_optional_field_does_not_lose_the_call(name: str, document: dict[str, Any], core: str) -> None:
    adapter = ADAPTERS[name]
    expected = core_of(read(adapter, json.dumps(document).encode()))
    is_core = re.compile(rf"{core}|call_?id|from_tag|sip_code").fullmatch
    for number, path in enumerate(leaf_hashes_of(document)):
        if len(path) == 1 and is_core(path[0]):
            continue
        changed = copy.deepcopy(document)
        parent: Any = changed
        for step in path[:-1]:
            parent = parent[step]
        # A third of them in each place: neighbours get the others.
        for value in JSON_VALUES[number % 3 :: 3]:
            parent[path[-1]] = value
            source = read(adapter, json.dumps(changed).encode())
            assert core_of(source) == expected, (path, value)
            if isinstance(source, SourceCall):
                assert all(quality.average.mos_milli >= 1000 for quality in source.qualities)
