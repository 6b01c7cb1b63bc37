"""Samples and helpers that several test files share."""

import json
import subprocess
import sys
from pathlib import Path

import pytest
from siplab.programs import missing_packages

from ledger.cdr import Observer
from ledgerd.cdr.platforms.parsed_calls import SourceQuality, SourceQualityReading

SCRIPT = Path(__file__).parents[3] / "scripts" / "sip-lab"
MISSING = missing_packages()
needs_programs = pytest.mark.skipif(bool(MISSING), reason=f"Debian packages missing: {' '.join(MISSING)}")


def run_lab(folder: Path, *options: str) -> dict[str, list[dict[str, object]]]:
    """Run the lab once and return what it wrote; its output is shown when it fails."""
    out = folder / "lab.json"
    done = subprocess.run(
        [sys.executable, SCRIPT, "--out", out, "--keep-logs", folder / "logs", *options],
        capture_output=True,
        text=True,
        timeout=80,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(out.read_text())


def quality_of(rtpengine: dict, label: str, observer: Observer) -> SourceQuality:
    """Return what rtpengine itself answered about one label, in our units."""
    (tag,) = (tag for tag in rtpengine["tags"].values() if tag["label"] == label)
    stream = tag["medias"][0]["streams"][0]
    # mr12.4 to mr13.3 list them: the latest first.
    ssrc = stream["SSRC"] if "SSRC" in stream else stream["ingress SSRCs"][0]["SSRC"]
    heard = rtpengine["SSRC"][str(ssrc)]

    def reading(name: str) -> SourceQualityReading:
        figures = heard[name]
        at_s = figures.get("reported at")
        return SourceQualityReading(
            figures["MOS"] * 100,
            figures["round-trip time"],
            figures["jitter"] * 1000,
            figures["packet loss"] * 10_000,
            None if at_s is None else (at_s - rtpengine["created"]) * 1000,
        )

    samples = heard["average MOS"]["samples"]
    return SourceQuality(observer, samples, reading("average MOS"), reading("lowest MOS"), reading("highest MOS"))


def worst_observer(rtpengine: dict) -> tuple[str, int]:
    """Return whose figures an originating leg's record has, and their mean MOS.

    On a busy machine, either side of a clean call may be the worse one. The mean of both is rounded down, so it may
    equal the callee's, and then takes precedence.
    """
    caller = quality_of(rtpengine, "A", Observer.CALLER).average.mos_milli
    callee = quality_of(rtpengine, "B", Observer.CALLEE).average.mos_milli
    both = (caller + callee) // 200 * 100
    return min([("caller", caller), ("both", both), ("callee", callee)], key=lambda observer: observer[1])
