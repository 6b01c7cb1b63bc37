"""Writes the sample files in this directory. The carrier and its calls are made up.

The supplier charges more than its deck for French mobiles, bills German mobiles by the whole minute, and has two calls
that we do not have.
"""

import csv
import random
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from pathlib import Path

from fpdf import FPDF

HERE = Path(__file__).parent
START = datetime(2026, 11, 1, tzinfo=UTC)
DECK = {
    "United Kingdom": ("44", "2079460", "0.0120"),
    "United Kingdom Mobile": ("447", "700900", "0.0850"),
    "Germany": ("49", "3023125", "0.0150"),
    "Germany Mobile": ("4917", "13920", "0.1100"),
    "France": ("33", "199001", "0.0180"),
    "France Mobile": ("336", "39980", "0.1400"),
}
Call = tuple[datetime, str, str, int]


def write_csv(name: str, rows: Iterable[Sequence[object]]) -> None:
    """Write a file in this directory."""
    with (HERE / name).open("w", newline="") as file:
        csv.writer(file, lineterminator="\n").writerows(rows)


def cents(amount: Decimal) -> Decimal:
    """Round an amount to cents."""
    return amount.quantize(Decimal("0.01"), ROUND_HALF_UP)


def write_invoice(calls: Sequence[Call]) -> None:
    """Write the supplier's invoice for its calls."""
    rows, net = [["Destination", "Calls", "Minutes", "Rate", "Amount (EUR)"]], Decimal(25)
    for name, (_, _, listed) in DECK.items():
        rate, step = Decimal("0.1700" if name == "France Mobile" else listed), 60 if name == "Germany Mobile" else 1
        billed = [-(-seconds // step) * step for _, _, destination, seconds in calls if destination == name]
        amount = cents(rate * sum(billed) / 60)
        rows.append([name, str(len(billed)), f"{sum(billed) / 60:.2f}", str(rate), str(amount)])
        net += amount
    sums = {
        "Number rental": Decimal("25.00"),
        "Subtotal": net,
        "VAT 20%": cents(net / 5),
        "Total due": net + cents(net / 5),
    }
    pdf = FPDF()
    pdf.set_creation_date(START)
    pdf.add_page()
    pdf.set_font("helvetica", size=10)
    head = "**Example Carrier Ltd**\nInvoice 1042\nIssued: 2 December 2026\nBilling period: November 2026 (UTC)\n\n"
    pdf.multi_cell(0, 6, head, markdown=True, new_x="LMARGIN")
    rows += [[label, "", "", "", str(amount)] for label, amount in sums.items()]
    align = ["LEFT", *["RIGHT"] * 4]
    with pdf.table(rows, col_widths=(2, 1, 1, 1, 1), text_align=align, borders_layout="SINGLE_TOP_LINE"):
        pass
    pdf.output(str(HERE / "invoice.pdf"))


def main() -> None:
    """Write all files."""
    rng, calls = random.Random(1), list[Call]()  # noqa: S311 - repeatable, not secret
    for second in sorted(rng.sample(range(30 * 86_400), 400)):
        name = rng.choice(list(DECK))
        number = f"+{DECK[name][0]}{DECK[name][1]}{rng.randrange(100):03}"
        calls.append((START + timedelta(seconds=second), number, name, rng.randint(5, 600) * (rng.random() < 0.85)))
    billed = [call for call in calls if call[3]]
    missed = [call for call in billed if call[2] == "United Kingdom Mobile"][10:12]
    ours = [(f"{time:%F %T}Z", number, seconds) for time, number, _, seconds in sorted(set(calls) - set(missed))]
    theirs = [(f"{time + timedelta(seconds=3):%F %T}Z", number, seconds) for time, number, _, seconds in calls]
    write_csv("ours.csv", [("start", "called", "billsec"), *ours])
    write_csv("theirs.csv", [("Start time", "B number", "Duration (s)"), *theirs])
    rates = [(prefix, name, rate, "1/1") for name, (prefix, _, rate) in DECK.items()]
    write_csv("rates.csv", [("Prefix", "Destination", "Rate (EUR)", "Increment"), *rates])
    write_invoice(billed)


if __name__ == "__main__":
    main()
