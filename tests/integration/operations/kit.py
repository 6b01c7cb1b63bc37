"""Samples and helpers that several test files share."""

import re
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
FOLDER = ROOT / "docs" / "monitoring"


@dataclass
class Rule:
    """One alert as the file has it."""

    name: str
    expr: str
    severity: str
    summary: str
    description: str


def rules() -> list[Rule]:
    """Return the alerts. The file is YAML of one form, which this reads and ``promtool`` understands."""
    found = []
    for text in (FOLDER / "alerts.yml").read_text().split("      - alert: ")[1:]:
        name = text.partition("\n")[0]
        expr = re.search(r"^        expr: (?:>-\n((?:          .+\n)+)|(.+)\n)", text, re.MULTILINE)
        severity = re.search(r"^          severity: (\w+)$", text, re.MULTILINE)
        summary = re.search(r'^          summary: "(.+)"$', text, re.MULTILINE)
        description = re.search(r'^          description: "(.+)"$', text, re.MULTILINE)
        if expr is None or severity is None or summary is None or description is None:
            pytest.fail(f"{name} lacks a part")
        folded = " ".join(line.strip() for line in (expr[1] or expr[2]).splitlines())
        found.append(Rule(name, folded, severity[1], summary[1], description[1]))
    return found
