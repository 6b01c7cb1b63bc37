"""What the lab says of its calls: a fault in one of them is a sentence and a status."""

import io
import json
import sys
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[3]
sys.path.insert(0, str(ROOT / "scripts"))

from siplab.calls import Outcome  # noqa: E402 - found through the line above
from siplab.verdict import summarise  # noqa: E402

RUN = json.loads((ROOT / "tests" / "ledgerd" / "fixtures" / "sip-lab-run-debian-13.json").read_text())
OUTCOMES = [Outcome(**call) for call in RUN["calls"]]
FIRST = OUTCOMES[0].call_id


def said(outcomes: list[Outcome], cdrs: list[dict[str, str]] | None) -> tuple[int, str]:
    """Return the status, and what is on standard error."""
    errors = io.StringIO()
    return summarise(outcomes, cdrs, io.StringIO(), errors), errors.getvalue()


def without(*fields: str) -> list[dict[str, str]]:
    """Return the CDRs with some fields of the first call empty."""
    return [{**cdr, **dict.fromkeys(fields, "")} if cdr["call_id"] == FIRST else cdr for cdr in RUN["cdrs"]]


@pytest.mark.parametrize("cdrs", [RUN["cdrs"], None])
def test_successful_run_exits_with_0_and_no_message(cdrs: list[dict[str, str]] | None) -> None:
    assert said(OUTCOMES, cdrs) == (0, "")


@pytest.mark.parametrize(
    ("cdrs", "fault"),
    [
        ([cdr for cdr in RUN["cdrs"] if cdr["call_id"] != FIRST], "no CDR"),
        (
            without("mos_avg", "mos_avg_a", "mos_avg_b"),
            "voice quality is missing from the CDR, although rtpengine measured it",
        ),
        (
            without("mos_avg_a", "mos_avg_b"),
            "voice quality of the caller and the callee is missing from the CDR, although rtpengine measured it",
        ),
        (without("mos_avg_b"), "voice quality of the callee is missing from the CDR, although rtpengine measured it"),
    ],
)
def test_missing_cdr_or_voice_quality_fails_the_run(cdrs: list[dict[str, str]], fault: str) -> None:
    assert said(OUTCOMES, cdrs) == (1, f"sip-lab: 1 of {len(OUTCOMES)} calls: {fault}\n")


@pytest.mark.parametrize(
    ("change", "fault"),
    [
        ({"status": 503}, "ended with 503, not 200"),
        ({"rtpengine": {"SSRC": {}, "tags": {}}}, "rtpengine did not measure voice quality on both sides"),
    ],
)
def test_unexpected_status_or_unmeasured_call_fails_the_run(change: dict[str, Any], fault: str) -> None:
    """It is told also where the CDRs go elsewhere."""
    outcomes = [Outcome(**{**RUN["calls"][0], **change}), *OUTCOMES[1:]]
    assert said(outcomes, None) == (1, f"sip-lab: 1 of {len(OUTCOMES)} calls: {fault}\n")
