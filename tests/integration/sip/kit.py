"""Samples and helpers that several test files share."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest
from siplab.programs import missing_packages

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
