"""All pages take their controls for a time zone, a date and an undo from one module."""

import re
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "ledgerd"
CONTROLS = PACKAGE / "explorer/lib/controls.js"
OWN_CONTROLS = {
    "dateInput": re.compile(r"""\btype\s*[:=]\s*["'](date|month|week|datetime-local)["']"""),
    "zoneSelect": re.compile(r'(\b(textInput|select|choice)\(\s*|\bname:\s*|\bname=)"\w*time_?zone"|supportedValuesOf'),
    "undoButton": re.compile(r"""["'`](Undo|Reverse)\b"""),
}


@pytest.mark.parametrize("control", OWN_CONTROLS)
def test_no_page_builds_its_own_control(control):
    pattern = OWN_CONTROLS[control]
    assert pattern.search(CONTROLS.read_text())
    files = [path for suffix in ("js", "html") for path in PACKAGE.rglob(f"*.{suffix}")]
    pages = [path for path in files if path != CONTROLS and "vendor" not in path.relative_to(PACKAGE).parts]
    offenders = {path.relative_to(PACKAGE).as_posix() for path in pages if pattern.search(path.read_text())}
    assert offenders == set(), f"use {control} from {CONTROLS.name}"
