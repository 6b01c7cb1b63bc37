"""What the page shows and packs agrees with the checks, adds up, and is fit to send to the supplier."""

import csv
import io
import random
import shutil
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from zipfile import ZipFile

import msgspec
import pdfplumber
import pytest
from python_calamine import CalamineWorkbook

from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.verdict.progress import listen_to_progress
from ledgerd.file_checks.web.messages import ListCalls, RunCheck, WritePackage
from ledgerd.file_checks.web.worker import Worker

SAMPLES = Path(__file__).parents[4] / "examples" / "settlement"
INVOICE = {"invoice": ["invoice.pdf"], "ours": ["ours.csv"], "price": ["rates.csv"]}
FILES = {"ours": ["ours.csv"], "theirs": ["theirs.csv"], "price": ["rates.csv"]}
RATES = {"44207946": ("=London", 6), "44770090": ("Mobile", 60), "49302312": ("Berlin", 12)}
"""Destination and cents per minute. With these rates, every price is exact."""


@pytest.fixture
def worker(tmp_path, monkeypatch):
    shutil.copytree(SAMPLES, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    with closing(Worker(tmp_path / "dispute.zip")) as worker:
        yield worker


def number(text):
    return Decimal(text.replace(",", "") or 0)


def write(name, rows):
    with Path(name).open("w", newline="") as file:
        csv.writer(file).writerows(rows)


def package_of(worker, **details):
    """Return the letter's text, the workbook's sheets and the calls."""
    worker.answer(WritePackage(**details))
    with ZipFile("dispute.zip") as package, pdfplumber.open(io.BytesIO(package.read("letter.pdf"))) as letter:
        book = CalamineWorkbook.from_filelike(io.BytesIO(package.read("workbook.xlsx")))
        sheets = {name: book.get_sheet_by_name(name, load_merged_cells=False).to_python() for name in book.sheet_names}
        calls = list(csv.DictReader(io.StringIO(package.read("calls.csv").decode("utf-8-sig"))))
        return " ".join(" ".join(page.extract_text() for page in letter.pages).split()), sheets, calls


@pytest.mark.parametrize(("minimum", "step"), [(60, 60), (30, 6), (60, 1)])
@pytest.mark.parametrize("column", ["Billed Seconds", "Duration (s)"])
def test_the_letter_accuses_only_calls_that_were_not_billed_as_agreed(worker, column, minimum, step):
    ours, theirs = [["answer", "called", "billsec"]], [["answer", "called", column]]
    for index in range(60):
        prefix, talk = list(RATES)[index % 3], 7 + 13 * index
        billed = minimum + -(-max(talk - minimum, 0) // step) * step
        # One call to Berlin is billed two minutes too long. One to a mobile has a wrong duration at no cost.
        theirs_s = {2: billed + 120, 1: talk + 4}.get(index, billed)
        call = [f"2026-12-10 {8 + index // 6:02}:{index % 6}0:00Z", f"+{prefix}{index:04}"]
        ours.append([*call, talk])
        theirs.append([*call, theirs_s])
    write("ours.csv", ours)
    write("theirs.csv", theirs)
    rates = [[prefix, name, cents / 100, f"{minimum}/{step}"] for prefix, (name, cents) in RATES.items()]
    write("rates.csv", [["prefix", "destination", "rate (EUR)", "increment"], *rates])
    findings = worker.answer(RunCheck(FILES, Choices())).findings
    different = ["1 call that the supplier recorded with a different duration"]
    assert {line.name: line.reasons for line in findings.lines} == {
        "Berlin": different,
        "Mobile": different,
        "=London": [],
    }
    (london,) = (line for line in findings.lines if line.name == "=London")
    assert london.cells[2] == london.cells[3]
    letter, _, calls = package_of(worker)
    assert "We therefore dispute 0.24 EUR" in letter
    assert (letter.count("1 call that you recorded"), "Mobile" in letter, len(calls)) == (1, False, 20)


def test_the_letter_names_a_call_that_is_charged_twice(worker):
    calls = [[f"id-{n}-4f9a2c71be", f"2026-12-10 08:{n}0:00Z", f"+44770090{n:04}", 60 * (n + 1)] for n in range(6)]
    charged = [[*call, f"{call[3] / 100:.2f}"] for call in calls]
    write("ours.csv", [["call id", "answer", "called", "billsec"], *calls])
    write("theirs.csv", [["call id", "answer", "called", "billsec", "charge"], *charged, charged[1]])
    write("rates.csv", [["prefix", "rate (EUR)", "increment"], ["447", 0.6, "60/60"]])
    worker.answer(RunCheck(FILES, Choices()))
    assert "you charge 1.20 EUR for 1 repeated row" in package_of(worker)[0]


def write_calls(seed, *, has_increments=True):
    """Write two call files and a deck. Return what our calls cost, and what the supplier charges."""
    rng, ours, theirs, cost, charged = random.Random(seed), [], [], Decimal(), Decimal()
    for index in range(150):
        prefix, seconds = rng.choice(list(RATES)), rng.randrange(20, 400)
        call = [f"2026-11-{1 + index // 20:02} {index % 20:02}:15:07Z", f"+{prefix}{index:04}"]
        rate, fault = Decimal(RATES[prefix][1]) / 6000, rng.choice(["lost", "extra", "longer", "dearer", *"......"])
        if fault != "extra":
            ours.append([*call, seconds])
            cost += seconds * rate
        if fault != "lost":
            seconds += 90 * (fault == "longer")
            charge = seconds * rate * (2 if fault == "dearer" else 1)
            theirs.append([*call, seconds, f"{charge:.4f}"])
            charged += charge
    write("ours.csv", [["start", "called", "billsec"], *ours])
    write("theirs.csv", [["start", "called", "billsec", "cost"], *theirs])
    deck = [[prefix, name, Decimal(cents) / 100, "1/1"] for prefix, (name, cents) in RATES.items()]
    write(
        "rates.csv",
        [row[: 3 + has_increments] for row in [["Prefix", "Destination", "Rate (EUR)", "Increment"], *deck]],
    )
    return cost, charged


@pytest.mark.slow
def test_lines_days_and_calls_of_a_comparison_add_up_to_the_known_amounts(worker):
    cost, charged = write_calls(1)
    findings = worker.answer(RunCheck(FILES, Choices())).findings
    theirs, ours, difference = (number(figure.value) for figure in findings.figures[:3])
    assert max(abs(theirs - charged), abs(ours - cost)) <= Decimal("0.005")
    assert [sum(number(line.cells[at]) for line in findings.lines) for at in (4, 5, 6)] == [theirs, ours, difference]
    for series, total in enumerate((cost, charged)):
        assert abs(sum(number(day[series]) for day in findings.days.values) - total) <= Decimal("0.04")
    listed = [row for line in range(3) for row in worker.answer(ListCalls(line)).table.rows]
    assert [sum(number(row[at]) for row in listed) for at in (-2, -1)] == [cost, charged]
    assert len({row[0] for row in listed}) == len(listed) == 150

    letter, sheets, calls = package_of(worker)
    assert f"We therefore dispute {difference} EUR" in letter
    assert sum(Decimal(str(row[1])) for row in sheets["Reasons"][1:]) == difference
    assert {call["Line"] for call in calls} == {"'=London", "Mobile", "Berlin"}
    assert "=London" in [row[0] for row in sheets["Lines"]]


@pytest.mark.slow
def test_a_second_added_to_every_call_is_disputed_although_the_calls_match(worker):
    write_calls(0)
    header, *rows = csv.reader(Path("ours.csv").read_text().splitlines())
    write("theirs.csv", [header, *([*row[:2], int(row[2]) + 1] for row in rows)])
    findings = worker.answer(RunCheck(FILES, Choices())).findings
    assert findings.lines[0].reasons == ["Durations that differ within the tolerance"]
    assert findings.package_note.startswith(
        f"The letter disputes the net difference of {findings.figures[2].value[1:]} EUR"
    )


@pytest.mark.slow
def test_the_package_of_an_invoice_has_the_disputed_lines_only(worker):
    steps = []
    with listen_to_progress(steps.append):
        findings = worker.answer(RunCheck(INVOICE | FILES, Choices())).findings
    assert steps[0] == "Reading the invoice"
    assert "Matching and rating the calls" in steps
    assert (findings.tone, findings.figures[2].value) == ("bad", "+12.53")
    assert [row[3] for row in worker.answer(ListCalls(2)).table.rows[:3]] == ["Only in the supplier's file"] * 2 + [""]

    letter, sheets, calls = package_of(
        worker, sender="Łódź Telekom\nŻ 1", reference="1042", remarks="It\u2019s <b>due</b>"
    )
    for text in ("Łódź Telekom", "invoice 1042 for 1 to 30 November 2026", "dispute 12.53 EUR", "It's <b>due</b>"):
        assert text in letter
    assert "2 calls that only you recorded" in letter
    assert f"({len(calls)} calls)" in letter
    assert {call["Line"] for call in calls} == {"France Mobile", "Germany Mobile", "United Kingdom Mobile"}
    assert ["Difference", 12.53] in sheets["Summary"]
    assert "ours.csv" not in f"{letter}{sheets}"


@pytest.mark.slow
def test_an_answer_gives_the_amount_that_its_question_names(worker):
    write_calls(0, has_increments=False)
    shutil.copy("ours.csv", "theirs.csv")
    findings = worker.answer(RunCheck(FILES, Choices())).findings
    (question,) = findings.questions
    assert findings.tone == "provisional"
    assert b"--" not in msgspec.json.encode(findings)
    letter, sheets, _ = package_of(worker)
    assert "provisional" in letter
    assert "dispute" not in letter.lower()
    assert ["Provisional", "To be confirmed: increment"] in sheets["Summary"]

    confirmed, other = (worker.answer(RunCheck(FILES, answer.choices)).findings for answer in question.answers)
    assert (confirmed.tone, other.tone) == ("good", "good")
    assert f"{other.figures[1].value} EUR instead of {confirmed.figures[1].value}" in question.text


@pytest.mark.slow
def test_without_a_deck_minutes_are_compared_within_the_period(worker):
    files = {"ours": ["ours.csv"], "theirs": ["theirs.csv"]}
    findings = worker.answer(RunCheck(files, Choices(period="2026-11-02..2026-11-05"))).findings
    assert findings.days.labels == [f"2026-11-0{day}" for day in range(2, 6)]
    assert (findings.days.unit, findings.tone) == ("minutes", "bad")
    assert f"Your records show {findings.figures[0].value} minutes" in package_of(worker)[0]


def test_refused_check_lists_the_available_columns(worker):
    outcome = worker.answer(RunCheck(INVOICE, Choices(ours_columns={"called": "B number"})))
    assert outcome.findings is None
    assert "B number" in outcome.refusal
    assert "--" not in outcome.refusal
    assert outcome.files["ours"].names == ["start", "called", "billsec"]
    assert "Amount (EUR)" in outcome.files["invoice"].names


@pytest.mark.parametrize(
    ("files", "amounts"),
    [
        (FILES, "3,600.00 EUR, 2,400.00 more"),
        (INVOICE | {"invoice": ["bill.csv"]}, "3,600.00 EUR for calls, 2,400.00 EUR"),
    ],
)
@pytest.mark.slow
def test_amounts_in_the_verdict_have_thousands_separators(worker, files, amounts):
    for name, seconds in ("ours.csv", 1200), ("theirs.csv", 3600):
        calls = [[f"2026-11-{day:02} 12:15:07Z", f"+4420794601{day:02}", seconds] for day in range(1, 31)]
        write(name, [["start", "called", "billsec"], *calls])
    write("rates.csv", [["Prefix", "Destination", "Rate (EUR)", "Increment"], ["4420", "London", "2.00", "1/1"]])
    write("bill.csv", [["Destination", "Calls", "Minutes", "Amount (EUR)"], ["London", 30, 1800, "3600.00"]])
    assert amounts in worker.answer(RunCheck(files, Choices())).findings.verdict
