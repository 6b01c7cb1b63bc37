"""The formulas in use, each computed over the same ten networks: the table of ``docs/spec/quality-models.md``."""

import csv
from pathlib import Path

import pytest

from ledger.models import simplified_mos
from tests.ledger.models.published_formulas import FORMULAS

ROOT = Path(__file__).resolve().parents[3]
ROWS = list(csv.DictReader((ROOT / "tests" / "vectors" / "mos_formulas.csv").read_text(encoding="ascii").splitlines()))
INPUTS = ("rtt_ms", "jitter_ms", "loss_percent")


def test_the_table_has_ten_networks_and_a_column_for_each_formula():
    assert len(ROWS) == 10
    assert tuple(ROWS[0]) == (*INPUTS, *(formula.__name__ for formula in FORMULAS))


@pytest.mark.parametrize("formula", FORMULAS, ids=lambda formula: formula.__name__)
def test_table_values_match_each_formula(formula):
    computed = [formula(*(int(row[name]) for name in INPUTS)) for row in ROWS]
    assert [float(row[formula.__name__]) for row in ROWS] == computed


def test_the_simplified_method_is_the_formula_of_pingplotter():
    for row in ROWS:
        rtt, jitter, loss = (int(row[name]) for name in INPUTS)
        computed = simplified_mos.mos_milli(1000 * rtt, 1000 * jitter, 10_000 * loss)
        assert round(computed / 1000, 2) == float(row["pingplotter"])


def test_formulas_in_use_differ_by_up_to_four():
    spreads = []
    for row in ROWS:
        values = [float(row[formula.__name__]) for formula in FORMULAS]
        spreads.append(max(values) - min(values))
    assert max(spreads) == 4.0


def test_the_guide_shows_this_table():
    guide = (ROOT / "docs" / "spec" / "quality-models.md").read_text(encoding="utf-8")
    for formula in FORMULAS:
        line = next(line for line in guide.splitlines() if line.startswith(f"| `{formula.__name__}` |"))
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        assert cells[2:] == [row[formula.__name__] for row in ROWS]
