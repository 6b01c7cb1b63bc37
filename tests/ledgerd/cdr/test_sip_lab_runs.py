"""Runs of ``scripts/sip-lab`` with programs newer than Debian 12's, recorded: the CDRs have what rtpengine measured."""

import json
from pathlib import Path
from typing import Any

import pytest

from ledger.cdr import Observer
from ledgerd.cdr.platforms.kamailio.adapter import parse_cdr
from ledgerd.cdr.platforms.parsed_calls import SourceQualityReading

FIXTURES = Path(__file__).parents[1] / "fixtures"
RUNS = {name: json.loads((FIXTURES / f"sip-lab-run-{name}.json").read_text()) for name in ("debian-13", "rtpengine-26")}
MEASURED = [
    pytest.param(name, call, id=f"{name}-{number}-{call['kind']}")
    for name, run in RUNS.items()
    for number, call in enumerate(run["calls"])
    if call["kind"] in {"answered", "impaired"}
]


def heard(answer: dict[str, Any], label: str, which: str) -> SourceQualityReading:
    """Return a reading of one side as rtpengine has it, in our units."""
    (tag,) = (tag for tag in answer["tags"].values() if tag["label"] == label)
    stream = tag["medias"][0]["streams"][0]
    ssrc = stream["SSRC"] if "SSRC" in stream else stream["ingress SSRCs"][0]["SSRC"]
    figures = answer["SSRC"][str(ssrc)][f"{which} MOS"]
    return SourceQualityReading(
        mos_milli=figures["MOS"] * 100,
        rtt_us=figures["round-trip time"],
        jitter_us=figures["jitter"] * 1000,
        loss_ppm=figures["packet loss"] * 10_000,
        at_ms=(figures["reported at"] - answer["created"]) * 1000 if "reported at" in figures else None,
    )


@pytest.mark.parametrize(("run", "call"), MEASURED)
def test_cdr_has_the_quality_of_both_sides(run: str, call: dict[str, Any]) -> None:
    """Also where Kamailio itself does not find the sides in rtpengine's answer, and the configuration does."""
    (cdr,) = [parse_cdr(cdr) for cdr in RUNS[run]["cdrs"] if cdr["call_id"] == call["call_id"]]
    said = {quality.observer: quality for quality in cdr.qualities}
    assert said.keys() == {Observer.BOTH, Observer.CALLER, Observer.CALLEE}
    for observer, label in ((Observer.CALLER, "A"), (Observer.CALLEE, "B")):
        found = (said[observer].average, said[observer].lowest, said[observer].highest)
        assert found == tuple(heard(call["rtpengine"], label, which) for which in ("average", "lowest", "highest"))


@pytest.mark.parametrize("run", RUNS)
def test_every_call_has_its_cdr(run: str) -> None:
    calls, cdrs = RUNS[run]["calls"], RUNS[run]["cdrs"]
    assert sorted((call["call_id"], str(call["status"])) for call in calls) == sorted(
        (cdr["call_id"], cdr["sip_code"]) for cdr in cdrs
    )
