"""The report has a place for every check."""

import re
from pathlib import Path

from ledgerd.doctor import findings


def test_every_check_of_a_finding_is_listed():
    sources = "".join(path.read_text() for path in Path(findings.__file__).parent.glob("*.py"))
    assert (
        {"token", "books"} <= set(re.findall(r'\b(?:good|warn|bad)\)?\(\s*"(\w+)"', sources)) <= findings.CHECKS.keys()
    )
