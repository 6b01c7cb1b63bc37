"""A month's invoice in typical layouts, checked against ten calls to each destination."""

import csv
from collections.abc import Iterator
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.file_checks.invoices.invoice_check import InvoiceCheck, check_invoice
from ledgerd.file_checks.invoices.report import invoice_notes, invoice_verdict
from ledgerd.file_checks.verdict.choices import Choices

NUMBERS = {
    "United Kingdom": "442079460",
    "United Kingdom Mobile": "447700900",
    "Germany": "493012345",
    "France": "331234567",
    "Italy": "390612345",
    "Spain": "349123456",
    "Norway": "472212345",
    "Portugal": "351212345",
}
PRICES = """prefix,destination,rate,currency
44,United Kingdom,0.10,EUR
447,United Kingdom Mobile,0.20,EUR
49,Germany,0.30,EUR
33,France,0.40,EUR
39,Italy,0.50,EUR
34,Spain,0.10,EUR
47,Norway,0.10,EUR
46,Sweden,0.10,EUR
"""
LINES = (
    ("United Kingdom - Fixed", 10, 15, "0.10", "1.50"),
    ("United Kingdom - Mobile", 10, 15, "0.25", "3.75"),
    ("Germany - Fixed", 10, 20, "0.30", "6.00"),
    ("France - Fixed", 12, 18, "0.40", "7.20"),
    ("Italy - Fixed", 10, 16, "0.50", "8.00"),
    ("Spain - Fixed", 10, 15, "0.10", "1.60"),
    ("Portugal - Fixed", 10, 15, "0.14", "2.10"),
    ("Sweden - Fixed", 4, 10, "0.10", "1.00"),
)
"""Each of our calls took 90 s, so ten are 15 minutes, or 20 if whole minutes are billed."""
REASONS = {
    "United Kingdom - Mobile": [("price", 75)],
    "Germany - Fixed": [("rounding rule", 150)],
    "France - Fixed": [("calls", 120)],
    "Italy - Fixed": [("minutes", 50)],
    "Spain - Fixed": [("sum", 10)],
    "Portugal - Fixed": [("no price", 210)],
    "Sweden - Fixed": [("no calls", 100)],
    "Norway": [("not on the invoice", -150)],
}
"""In cents."""


def notes_of(check):
    return list(map(str, invoice_notes(check)))


def write(path: Path, rows: list[list[object]], delimiter: str = ",") -> Path:
    with path.open("w", newline="") as file:
        csv.writer(file, delimiter=delimiter).writerows(rows)
    return path


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    calls = [
        [f"2026-12-{day:02} 1{at % 10}:00:00", 90, f"+{number}{at:03}"]
        for place, number in enumerate(NUMBERS.values())
        for at, day in enumerate(range(place + 1, place + 11))
    ]
    write(tmp_path / "ours.csv", [["answer", "duration", "called"], *calls])
    (tmp_path / "prices.csv").write_text(PRICES)
    return tmp_path


def reasons_of(folder: Path, invoice: Path, **options: object) -> dict[str, list[tuple[str, int]]]:
    """Return the reasons of each line that differs, in cents, and check that they add up."""
    with check_of(folder, invoice, **options) as check:
        for line in check.lines:
            assert sum(reason.amount for reason in line.reasons) == line.difference == line.amount - line.amount_ours
        return {
            line.name: [(reason.kind, reason.amount // 100) for reason in line.reasons]
            for line in check.lines
            if line.difference
        }


def check_of(folder: Path, invoice: Path, theirs: Path | None = None, **options: object) -> InvoiceCheck:
    choices = Choices(**{"increment": "1/1"} | options)
    return check_invoice(invoice, folder / "ours.csv", folder / "prices.csv", choices, theirs=theirs)


def invoices() -> Iterator[tuple[str, str, list[list[object]]]]:
    """Yield the same invoice in several forms: a name, the delimiter and the rows."""
    total = "31.15"
    plain = [[name, calls, f"{minutes}.00", rate, amount] for name, calls, minutes, rate, amount in LINES]
    head = ["Destination", "Calls", "Minutes", "Rate", "Amount"]
    yield "plain", ",", [head, *plain, ["Subtotal", "", "", "", total], ["VAT 20%", "", "", "", "6.23"]]
    # As Yeti's PDFs have them: the price first, and a sum of all columns.
    switch = [[name, rate, calls, f"{minutes}.00", amount] for name, calls, minutes, rate, amount in LINES]
    sums = ["SubTotal:", "", 76, 124, total]
    yield "switch", ",", [["Destination", "Rate", "Calls", "Time", "Cost"], *switch, sums]
    clock = [[n, c, f"{m // 60}:{m % 60:02}:00", f"0,{r[2:]}00", a.replace(".", ",")] for n, c, m, r, a in LINES]
    yield "german", ";", [["Ziel", "Anzahl", "Dauer", "Preis", "Betrag (EUR)"], *clock, ["Summe", "", "", "", "31,15"]]
    cents = [[name, calls, 60 * minutes, float(rate) * 100, amount] for name, calls, minutes, rate, amount in LINES]
    above: list[list[object]] = [["Example Carrier Ltd"], ["Period: 01/12/2026 - 31/12/2026"], []]
    named = ["Description", "No. of calls", "Duration", "Price per min (cents)", "Charge"]
    yield "cents", ",", [*above, named, *cents, ["", "", "", "", total]]


@pytest.mark.slow
@pytest.mark.parametrize(("delimiter", "rows"), [pytest.param(*rest, id=name) for name, *rest in invoices()])
def test_each_invoice_layout_gives_the_expected_reasons(folder: Path, delimiter: str, rows: list[list[object]]) -> None:
    assert reasons_of(folder, write(folder / "invoice.csv", rows, delimiter)) == REASONS


@pytest.mark.slow
def test_unlisted_destination_is_reported_as_unpriced_or_unexplained(folder: Path) -> None:
    rows: list[list[object]] = [["Destination", "Calls", "Minutes", "Amount"], ["Atlantis", 10, 15, "2.50"]]
    rows += [[name, 10, 15, "1.50"] for name in NUMBERS]
    assert reasons_of(folder, write(folder / "invoice.csv", rows))["Atlantis"] == [("no price", 250)]
    # If calls are left over, the line may be for them.
    rows.remove(["Spain", 10, 15, "1.50"])
    assert reasons_of(folder, write(folder / "invoice.csv", rows))["Atlantis"] == [("unexplained", 100)]


def test_a_number_that_is_too_long_for_an_amount_is_reported(folder: Path) -> None:
    rows: list[list[object]] = [["Destination", "Calls", "Minutes", "Amount"], ["Germany", 10, 15, "4.50"]]
    rows += [["Italy", 10, 15, "7.50"], ["France", "9" * 40, 15, "9" * 40]]
    with check_of(folder, write(folder / "invoice.csv", rows)) as check:
        assert "invoice.csv: cannot read the amount on line 4" in notes_of(check)
        assert invoice_verdict(check).startswith("Provisional")


def test_taxes_totals_and_credits(folder: Path) -> None:
    rows: list[list[object]] = [
        ["Destination", "Calls", "Minutes", "Amount"],
        ["UK Mobile", 10, 15, "3.00"],
        ["Germany", 10, 15, "4.50"],
        ["Europe", 20, 30, "7.50"],
        ["Credit Germany November", "", "", "(0.40)"],
        ["Port rental", "", "", "25.00"],
        ["Total excl. VAT", "", "", "32.10"],
        ["VAT", "", "", "6.42"],
        ["Total", "", "", "39.52"],
    ]
    with check_of(folder, write(folder / "invoice.csv", rows)) as check:
        found = {line.name: line for line in check.lines}
        germany = found["Germany / Credit Germany November"]
        assert [(reason.kind, reason.amount) for reason in germany.reasons] == [("credit", -4000)]
        assert found["UK Mobile"].difference == 0
        # Europe is the sum of the two lines above it: 3.00 and 4.50, less 0.40, are for calls.
        assert sum(line.amount for line in check.lines) == 71_000
        assert [(line.name, line.amount) for line in check.others] == [("Port rental", 250_000), ("VAT", 64_200)]
        # 38.52 would be right.
        assert [note.partition(": if")[0] for note in notes_of(check) if "add up" in note] == [
            "invoice.csv, line 9: Total is 39.52, but the lines add up to 38.52"
        ]


def test_a_total_that_is_far_too_low_is_compared_with_the_sum_of_the_lines(folder: Path) -> None:
    rows = [
        ["Destination", "Minutes", "Amount"],
        ["UK Mobile", 20, "50.00"],
        ["Germany", 10, "4.00"],
        ["Total", 30, "9.00"],
    ]
    with check_of(folder, write(folder / "invoice.csv", rows)) as check:
        assert [note.partition(": if")[0] for note in notes_of(check) if "add up" in note] == [
            "invoice.csv, line 4: Total is 9.00, but the lines add up to 54.00"
        ]


@pytest.mark.slow
def test_lines_are_matched_to_calls_by_date_range_and_prefix(folder: Path) -> None:
    rows: list[list[object]] = [
        ["From", "To", "Code", "Calls", "Minutes", "Rate", "Amount"],
        ["01.12.2026", "05.12.2026", "4477-4479", 4, "6.0", "0.20", "1.20"],
        ["06.12.2026", "31.12.2026", "4477-4479", 6, "9.0", "0.30", "2.70"],
        ["01.12.2026", "31.12.2026", "44", 10, "15.0", "0.10", "1.50"],
    ]
    found = reasons_of(folder, write(folder / "invoice.csv", rows))
    assert {name: found[name] for name in found if name.startswith("44")} == {
        "4477-4479, 2026-12-06 to 2026-12-31: United Kingdom Mobile": [("price", 90)]
    }


@pytest.mark.slow
def test_origin_based_prices_are_checked_by_caller_region(folder: Path) -> None:
    calls = [["answer", "duration", "caller", "called"]]
    calls += [
        ["2026-12-01 10:00:00", "60", caller, f"+4915112345{at:03}"]
        for at, caller in enumerate(["+33123456789"] * 3 + ["+12125550142"] * 2)
    ]
    write(folder / "ours.csv", calls)  # type: ignore[arg-type]
    (folder / "prices.csv").write_text(
        "prefix,destination,rate eea,rate non-eea,currency\n4915,Germany Mobile,0.02,0.25,EUR\n"
    )
    rows: list[list[object]] = [
        ["Destination", "Calls", "Minutes", "Rate", "Amount"],
        ["Germany Mobile EEA", 2, 2, "0.02", "0.04"],
        ["Germany Mobile non-EEA", 3, 3, "0.25", "0.75"],
    ]
    found = reasons_of(folder, write(folder / "invoice.csv", rows))
    assert found == {"Germany Mobile EEA / Germany Mobile non-EEA": [("price", 23)]}
    with check_of(folder, write(folder / "one.csv", [rows[0], ["Germany Mobile", 5, 5, "0.25", "1.25"]])) as check:
        (line,) = check.lines
        assert [(reason.kind, reason.amount) for reason in line.reasons] == [("price", 6900)]
        assert line.reasons[0].text.endswith("and the billed rate applies for callers outside the region")


def test_supplier_call_file_splits_a_difference_into_its_reasons(folder: Path) -> None:
    rows = list(csv.reader((folder / "ours.csv").read_text().splitlines()))
    # One call took 10 minutes for the supplier, one is only theirs, one only ours.
    germany = [at for at, row in enumerate(rows) if row[2].startswith("+49")]
    rows[germany[0]][1] = "600"
    rows[germany[1]][2] = "+493099999999"
    theirs = write(folder / "theirs.csv", rows)  # type: ignore[arg-type]
    minutes = (8 * 90 + 600 + 90) / 60
    invoice = write(
        folder / "invoice.csv",
        [
            ["Destination", "Calls", "Minutes", "Rate", "Amount"],
            ["Germany", 10, minutes, "0.40", f"{minutes * 0.4:.2f}"],
        ],
    )
    found = reasons_of(folder, invoice, theirs=theirs)["Germany"]
    assert dict(found) == {"talk": 255, "price": 235, "calls only you have": -45, "calls you do not have": 45}


@pytest.mark.slow
def test_incomparable_input_is_refused(folder: Path) -> None:
    dollars = write(folder / "usd.csv", [["Destination", "Minutes", "Amount USD"], ["Germany", 15, "4.50"]])
    with pytest.raises(ConfigError, match="use different currencies"):
        check_of(folder, dollars)
    november = {"period": "2026-11"}
    plain = write(folder / "plain.csv", [["Destination", "Minutes", "Amount"], ["Germany", 15, "4.50"]])
    with pytest.raises(ConfigError, match="no calls in the invoice period"):
        check_of(folder, plain, **november)


@pytest.mark.slow
def test_the_unit_of_our_own_calls_comes_from_the_invoice(folder: Path) -> None:
    """Talk times in decimal minutes whose column does not say so."""
    text = (folder / "ours.csv").read_text().replace(",90,", ",2,").replace("duration", "usage")
    (folder / "ours.csv").write_text(text)
    rows: list[list[object]] = [["Destination", "Calls", "Minutes", "Amount"], ["Germany", 10, 20, "6.00"]]
    assert "Germany" not in reasons_of(folder, write(folder / "invoice.csv", rows))


@pytest.mark.slow
def test_invoice_duration_unit_is_inferred_from_the_suppliers_calls(folder: Path) -> None:
    """Nothing on the invoice says that 15 are minutes: it has no prices per minute."""
    rows: list[list[object]] = [["Destination", "Calls", "Usage", "Amount"], ["Germany", 10, 15, "4.50"]]
    theirs = folder / "theirs.csv"
    theirs.write_text((folder / "ours.csv").read_text() + "\n")
    with check_of(folder, write(folder / "invoice.csv", rows), theirs=theirs) as check:
        assert [line.seconds for line in check.lines if line.name == "Germany"] == [900]


@pytest.mark.slow
def test_lines_in_another_currency_are_not_compared(folder: Path) -> None:
    rows: list[list[object]] = [
        ["Destination", "Calls", "Minutes", "Amount", "Currency"],
        ["Germany", 10, 15, "4.50", "EUR"],
        ["France", 10, 15, "7.00", "USD"],
    ]
    invoice = write(folder / "invoice.csv", rows)
    with check_of(folder, invoice) as check:
        assert [(line.name, line.amount, line.currency) for line in check.others] == [("France", 70_000, "USD")]
        assert sum(line.amount for line in check.lines) == 45_000
    (folder / "prices.csv").write_text(PRICES.replace(",currency", "").replace(",EUR", ""))
    with pytest.raises(ConfigError, match="the invoice uses several currencies"):
        check_of(folder, invoice)


@pytest.mark.slow
def test_an_itemised_invoice_is_checked_call_by_call(folder):
    calls = list(csv.reader((folder / "ours.csv").read_text().splitlines()))[1:11]
    rows = [[time, number, "1:30", "0.25" if index == 3 else "0.15"] for index, (time, _, number) in enumerate(calls)]
    found = reasons_of(folder, write(folder / "invoice.csv", [["Date", "Number", "Duration", "Cost"], *rows]))
    assert {name: found[name] for name in found if name.startswith("+44")} == {
        "+442079460003, 2026-12-04": [("price", 10)]
    }


def test_calls_assigned_to_each_line_add_up_to_its_totals(folder):
    with check_of(folder, write(folder / "invoice.csv", next(invoices())[2])) as check:
        check.create_line_calls()
        query = "SELECT line, count(*), coalesce(sum(price), 0) FROM line_call JOIN ours_price USING (row) GROUP BY 1"
        lines = {(at, line.calls_ours, line.amount_ours) for at, line in enumerate(check.lines) if line.calls_ours}
        assert set(check.files.db.execute(query).fetchall()) == lines
        assert check.files.first_row("SELECT count(*), count(DISTINCT row) FROM line_call") == (80, 80)


def test_per_minute_increment_is_suggested_but_not_assumed(folder):
    rows = [["Destination", "Minutes", "Amount"], ["Germany", 20, "6.00"], ["France", 20, "8.00"]]
    with check_of(folder, write(folder / "invoice.csv", rows), increment="") as check:
        assert check.amount_ours == 255_000
        assert any("34.00 EUR instead of 25.50: use --increment 60/60" in note for note in notes_of(check))


@pytest.mark.slow
def test_ambiguous_line_is_reported_with_its_effect_on_the_amount(folder):
    rows = [["Item", "Quantity", "Amount"], ["Germany", "15.00", "4.50"], ["Widgets", "40.00", "8.00"]]
    invoice = write(folder / "invoice.csv", rows)
    with check_of(folder, invoice) as check:
        assert any("12.50 EUR instead of 4.50: use --include-lines Widgets" in note for note in notes_of(check))
    with check_of(folder, invoice, exclude_lines=("widget",)) as check:
        assert (check.amount, [note for note in notes_of(check) if "Widgets" in note]) == (45_000, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    "special",
    [
        pytest.param("447700,Special,0.02,EUR,2026-01-01,2026-12-15", id="expired"),
        pytest.param("447700,Special,0.02,EUR,2026-12-15,", id="not yet in force"),
    ],
)
def test_call_belongs_to_the_line_of_the_code_that_priced_it(tmp_path: Path, special: str) -> None:
    (tmp_path / "prices.csv").write_text(
        f"prefix,destination,rate,currency,effective date,expiry date\n4477,Mobile,0.05,EUR,2026-01-01,\n{special}\n"
    )
    numbers = ((10, "447700900001"), (20, "447700900002"), (21, "447711900003"))
    calls = [[f"2026-12-{day} 10:00:00", 600, f"+{number}"] for day, number in numbers]
    write(tmp_path / "ours.csv", [["answer", "duration", "called"], *calls])
    rows: list[list[object]] = [
        ["Period: 2026-12-01 to 2026-12-31"],
        [],
        ["Destination", "Prefix", "Calls", "Minutes", "Rate", "Amount"],
        ["Mobile", "4477", 1, 10, "0.05", "0.50"],
        ["Special", "447700", 1, 10, "0.02", "0.20"],
        ["Breakout that the deck lacks", "447711", 1, 10, "0.05", "0.50"],
    ]
    with check_of(tmp_path, write(tmp_path / "invoice.csv", rows)) as check:
        assert [line.difference for line in check.lines] == [0, 0, 0]
