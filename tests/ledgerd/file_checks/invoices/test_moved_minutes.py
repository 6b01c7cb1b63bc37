"""A rate that a supplier applies on the wrong days is a difference in price, not in calls."""

import json

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl

CALLS = "Answer Time,Calling Number,Called Number,Billsec\n" + "".join(
    f"2026-11-{day:02} 12:00:00,+33199000001,+4420794600{day:02},600\n" for day in range(1, 31)
)
EARLY = "70.0 minutes in 7 calls are billed at 0.1500; the deck rate for them is 0.1000 until {} November 2026"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("increase", "old", "new", "expected"),
    [
        ("2026-11-18", 10, 20, {EARLY.format(17): 3.5}),
        ("2026-12-01", 23, 7, {EARLY.format(30): 3.5}),
        ("2026-11-18", 10, 22, {EARLY.format(17): 3.5, "2 more calls and 20.0 more minutes": 3}),
        ("2026-11-18", 19, 11, {"20.0 minutes in 2 calls are billed at 0.1000; the deck rate for them is 0.1500": -1}),
        ("2026-11-18", 17, 15, {"2 more calls and 20.0 more minutes": 3}),
    ],
)
def test_calls_at_the_other_rate_are_not_called_extra_calls(tmp_path, increase, old, new, expected):
    files = {
        "ours": CALLS,
        "prices": "prefix,destination,rate,increment,currency,effective date\n"
        f"44,United Kingdom,0.10,1/1,EUR,2026-01-01\n44,United Kingdom,0.15,1/1,EUR,{increase}\n",
        "invoice": "Destination,Calls,Minutes,Rate,Amount EUR\n"
        f"United Kingdom,{old},{10 * old}.0,0.10,{old}.00\nUnited Kingdom,{new},{10 * new}.0,0.15,{1.5 * new:.2f}\n",
    }
    words = ["invoice", "--timezone", "UTC", "--period", "2026-11", "--json", str(tmp_path / "report.json")]
    for name, text in files.items():
        (tmp_path / f"{name}.csv").write_text(text)
        words += f"--{name}", str(tmp_path / f"{name}.csv")
    CliRunner().invoke(ledgerctl.app, words)
    lines = json.loads((tmp_path / "report.json").read_text())["lines"]
    assert {why["why"]: float(why["difference"]) for line in lines for why in line["reasons"]} == expected
