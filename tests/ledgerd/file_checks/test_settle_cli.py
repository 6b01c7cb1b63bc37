"""``ledgerctl compare`` as an analyst runs it."""

import csv
import json
import subprocess
import sys
from decimal import Decimal
from pathlib import Path

import pytest
from python_calamine import CalamineWorkbook

from tests.ledgerd.rating.days import make_day, write_calls, write_deck


def run(*arguments: str | Path, subcommand: str = "compare") -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "ledgerd.cli.ledgerctl", subcommand, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)


@pytest.fixture(scope="module")
def day(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, dict[str, object]]:
    folder = tmp_path_factory.mktemp("day")
    made = make_day(seed=9, ahead=lambda _: 17_000, calls=400)
    write_calls(folder / "ours.csv", made.ours)
    write_calls(folder / "theirs.csv", made.theirs)
    write_deck(folder / "deck.csv")
    return folder, made.truth()


@pytest.mark.slow
def test_files_command_prints_a_summary_and_writes_all_outputs(
    day: tuple[Path, dict[str, object]], tmp_path: Path
) -> None:
    folder, truth = day
    outputs = {kind: tmp_path / f"out.{kind}" for kind in ("json", "html", "xlsx")}
    differences = tmp_path / "differences.csv"
    sides = "--ours", folder / "ours.csv", "--theirs", folder / "theirs.csv", "--prices", folder / "deck.csv"
    files = [part for kind, path in outputs.items() for part in (f"--{kind}", path)]
    done = run(*sides, *files, "--differences", differences)
    assert (done.returncode, done.stderr) == (0, "")
    assert "Their clock is 17.0 s ahead of ours" in done.stdout
    assert str(truth["amount_theirs"]) in done.stdout
    found = json.loads(outputs["json"].read_text())
    assert {name: found[name] for name in truth} == truth
    assert len(found["read"]) == 3
    assert found["read"][0] in done.stdout

    rows = list(csv.DictReader(differences.read_text().splitlines()))
    names = ("differs", "only_ours", "only_theirs")
    assert [sum(row["outcome"] == name for row in rows) for name in names] == [truth[name] for name in names]
    page = outputs["html"].read_text()
    assert "17.0 s ahead" in page
    assert str(truth["amount_ours"]) in page
    with CalamineWorkbook.from_path(str(outputs["xlsx"])) as book:
        summary = dict(
            row[:2]
            for row in book.get_sheet_by_name("Summary", load_merged_cells=False).to_python()
            if len(row) > 1 and row[1] != ""
        )
        assert ["ours.csv and theirs.csv: calls on 2026-12-10"] in [
            row[:1] for row in book.get_sheet_by_name("Summary", load_merged_cells=False).to_python()
        ]
        assert summary["amount_ours"] == float(str(truth["amount_ours"]))
        assert len(book.get_sheet_by_name("Differences", load_merged_cells=False).to_python()) == len(rows) + 1
    assert sorted(path.name for path in tmp_path.iterdir()) == ["differences.csv", "out.html", "out.json", "out.xlsx"]


@pytest.mark.slow
def test_markup_and_formulas_in_input_are_escaped_in_outputs(tmp_path: Path) -> None:
    """A destination that is markup, a Call-ID that is a formula."""
    calls = 'answer,duration,called,call_id\n2026-12-10T10:00:00Z,60,+442071838750,"=HYPERLINK(""http://x"")"\n'
    (tmp_path / "a.csv").write_text(calls)
    (tmp_path / "b.csv").write_text(calls.replace("+4420", "+3320").replace("HYPER", "OTHER"))
    (tmp_path / "deck.csv").write_text('prefix,destination,rate\n44,"<b onclick=""x"">",0.01\n33,=1+1,0.01\n')
    page, differences = tmp_path / "page.html", tmp_path / "differences.csv"
    sides = "--ours", tmp_path / "a.csv", "--theirs", tmp_path / "b.csv", "--prices", tmp_path / "deck.csv"
    assert run(*sides, "--html", page, "--differences", differences).returncode == 0
    assert "<b onclick" not in page.read_text()
    cells = [cell for row in csv.reader(differences.read_text().splitlines()) for cell in row]
    assert not [cell for cell in cells if cell.startswith(("=", "@"))]
    assert "'=1+1" in cells


@pytest.mark.slow
def test_error_is_shown_in_four_lines(day: tuple[Path, dict[str, object]], tmp_path: Path) -> None:
    folder, _ = day
    missing = run("--ours", tmp_path / "none.csv", "--theirs", folder / "theirs.csv")
    assert (missing.returncode, missing.stdout) == (1, "")
    assert missing.stderr.startswith("error: cannot read the file\n  where: ")
    target = run(
        "--ours", folder / "ours.csv", "--theirs", folder / "theirs.csv", "--json", tmp_path / "no" / "such.json"
    )
    assert target.returncode == 1
    assert "cannot be written" in target.stderr
    column = run("--ours", folder / "ours.csv", "--theirs", folder / "theirs.csv", "--columns", "called=Nobody")
    assert column.returncode == 1
    assert "unknown column" in column.stderr


@pytest.mark.slow
def test_multiple_call_files_and_a_deck_amendment_are_combined(tmp_path: Path) -> None:
    calls = [f"2026-12-{day} 10:00:00,60,+442079460101\n" for day in (10, 12)]
    for name, rows in (("first", calls[:1]), ("second", calls[1:]), ("theirs", calls)):
        (tmp_path / f"{name}.csv").write_text("answer,duration,called\n" + "".join(rows))
    (tmp_path / "deck.csv").write_text("prefix,day,evening,weekend,currency\n44,0.03,0.02,0.01,GBP\n")
    (tmp_path / "amendment.csv").write_text("prefix,day,evening,weekend,valid from\n44,0.30,0.20,0.10,2026-12-11\n")
    files = [
        part
        for option, names in (("ours", ("first", "second")), ("theirs", ("theirs",)), ("prices", ("deck", "amendment")))
        for name in names
        for part in (f"--{option}", tmp_path / f"{name}.csv")
    ]
    done = run(*files, "--holiday", "2026-12-10", "--json", tmp_path / "out.json")
    assert (done.returncode, done.stderr) == (0, "")
    found = json.loads((tmp_path / "out.json").read_text())
    assert (found["matched"], found["amount_ours"]) == (2, "0.11")
    assert "holidays: 2026-12-10" in found["notes"][0]
    assert "invalid date" in run(*files, "--holiday", "2026-02-30").stderr


@pytest.mark.slow
def test_an_invoice_and_all_its_outputs(day: tuple[Path, dict[str, object]], tmp_path: Path) -> None:
    """A supplier bills its calls by our price list, and 1.00 too much for one destination."""
    folder, truth = day
    lines = ["prefix,destination,amount", f'"44, 1, 33, 91",=World,{float(str(truth["amount_theirs"])) + 1:.2f}']
    (tmp_path / "invoice.csv").write_text("\n".join(lines))
    sides = "--invoice", tmp_path / "invoice.csv", "--ours", folder / "ours.csv", "--theirs", folder / "theirs.csv"
    outputs = {f"--{kind}": tmp_path / f"out.{kind}" for kind in ("json", "html", "xlsx", "differences")}
    files = [part for pair in outputs.items() for part in pair]
    done = run(*sides, "--prices", folder / "deck.csv", "--period", "2026-12", *files, subcommand="invoice")
    assert (done.returncode, done.stderr) == (0, "")
    found = json.loads(outputs["--json"].read_text())
    assert (found["amount_ours"], found["first_day"], found["last_day"]) == (
        truth["amount_ours"],
        "2026-12-01",
        "2026-12-31",
    )
    (line,) = found["lines"]
    reasons = [(reason["reason"], Decimal(reason["difference"])) for reason in line["reasons"]]
    assert ("unexplained", Decimal("1.00")) in reasons
    assert sum(amount for _, amount in reasons) == Decimal(found["difference"])
    (row,) = csv.DictReader(outputs["--differences"].read_text().splitlines())
    assert row["destination"] == "'=World"
    assert "=World" in outputs["--html"].read_text()
    with CalamineWorkbook.from_path(str(outputs["--xlsx"])) as book:
        differences = [each[3] for each in book.get_sheet_by_name("Reasons", load_merged_cells=False).to_python()[1:]]
        assert round(sum(differences), 2) == float(found["difference"])
        assert book.sheet_names == ["Lines", "Reasons", "Calls", "About"]
