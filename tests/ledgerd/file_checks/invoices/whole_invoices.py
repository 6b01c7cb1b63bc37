"""Writes whole invoices as CSV and PDF: covers, summaries, itemised calls, copies, taxes, credits and page breaks.

The truth is calculated here, independently of the program. Run as a module, it checks a range of seeds:
``python -m tests.ledgerd.file_checks.invoices.whole_invoices FIRST LAST``.
"""

import copy
import random
import re
import string
import sys
import tempfile
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import NamedTuple

from ledger.errors import ConfigError
from ledgerd.file_checks.invoices.billing_period import Period
from ledgerd.file_checks.invoices.document import read_document
from ledgerd.file_checks.invoices.invoice_file import InvoiceFile
from ledgerd.file_checks.invoices.totals import reconcile
from ledgerd.file_checks.verdict.choices import Choices
from tests.ledgerd.file_checks.invoices.generated_invoices import DESTINATIONS, rounded, write_csv

PREMIUM = ("449", "0987900", "United Kingdom Premium", "", "1.5000")
ITEMISED_HEADER = ["Date", "Time", "Number", "Destination", "Duration", "Cost"]


class Call(NamedTuple):
    day: int
    number: str
    name: str
    seconds: int
    rate: Decimal

    @property
    def charge(self) -> Decimal:
        return rounded(self.rate * self.seconds / 60, 4)


@dataclass
class Table:
    title: str
    header: list[str]
    """Empty: labelled amounts, as on a cover page."""
    rows: list[list[str]]
    is_text: bool = False
    """Each row is printed as one text."""


@dataclass
class Invoice:
    tables: list[Table] = field(default_factory=list)
    calls: list[Call] = field(default_factory=list)
    """The calls that we made; the invoice may have premium calls too."""
    amount: Decimal = Decimal(0)
    total: Decimal = Decimal(0)
    gap: int = 8
    """The space above the first table of a PDF, in millimetres, which moves the page breaks."""


class Reading(NamedTuple):
    amount: Decimal
    total: Decimal
    doubts: list[str]
    figures: list[tuple]


def random_calls(rng, destinations, count):
    chosen = [*destinations, *rng.choices(destinations, k=count)]
    return [
        Call(rng.randint(2, 28), f"+{prefix}{digits}{serial:03}", name, rng.randint(61, 3000), Decimal(rate))
        for serial, (prefix, digits, name, _, rate) in enumerate(chosen)
    ]


def clock(seconds):
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"


def with_total(rng, table, amount):
    if rng.random() < 0.6:
        table.rows.append([rng.choice(["Subtotal", "Total"]), *[""] * (len(table.header) - 2), str(rounded(amount))])
    return table


def summary_table(rng, calls):
    """Return the calls by destination, and their amount."""
    rows, is_clock, suffix = [], rng.random() < 0.5, rng.choice(["", " standard quality route with caller display"])
    for name in sorted({call.name for call in calls}):
        own = [call for call in calls if call.name == name]
        seconds, amount = sum(call.seconds for call in own), rounded(sum(call.charge for call in own))
        duration = clock(seconds) if is_clock else rounded(Decimal(seconds) / 60)
        rows.append([name + suffix, *map(str, (len(own), duration, own[0].rate, amount))])
    amount = sum(Decimal(row[-1]) for row in rows)
    header = ["Destination", "Calls", "Duration" if is_clock else "Minutes", "Rate", "Amount"]
    return with_total(rng, Table("Calls by destination", header, rows), amount), amount


def itemised_table(rng, title, calls):
    rows = [
        [f"2026-11-{call.day:02}", f"{at % 24:02}:15", call.number, call.name, clock(call.seconds), str(call.charge)]
        for at, call in enumerate(calls)
    ]
    return with_total(rng, Table(title, ITEMISED_HEADER, rows), sum(call.charge for call in calls))


def make_invoice(rng):
    invoice = Invoice(calls=random_calls(rng, rng.sample(DESTINATIONS, rng.randint(3, 7)), rng.choice([4, 12])))
    summary, invoice.amount = summary_table(rng, invoice.calls)
    tables, charges, lists = [summary], [("Call charges", invoice.amount)], []
    if rng.random() < 0.2:
        tables.append(Table("Successful calls only", summary.header, copy.deepcopy(summary.rows)))
    if rng.random() < 0.3:
        premium = random_calls(rng, [PREMIUM], 3)
        tables.append(itemised_table(rng, "Premium calls", premium))
        charges.append(("Premium calls", rounded(sum(call.charge for call in premium))))
        invoice.amount += charges[-1][1]
    elif rng.random() < 0.6:
        dearest = sorted(invoice.calls, key=lambda call: call.charge)[-3:]
        lists.append(itemised_table(rng, "Itemised calls", rng.choice([invoice.calls, dearest])))
    if rng.random() < 0.6:
        rows = [["SIP trunk", "1", "25.00"], ["Number rental", "1", "7.50"]][: rng.randint(1, 2)]
        charges.append(("Fixed charges", sum(Decimal(row[-1]) for row in rows)))
        services = with_total(rng, Table("Services", ["Item", "Quantity", "Price"], rows), charges[-1][1])
        tables.insert(rng.choice([0, len(tables)]), services)
    closing = [("Loyalty discount", Decimal("-1.25"))] if rng.random() < 0.3 else []
    if rng.random() < 0.7:
        closing.append(("VAT 20%", rounded(sum(amount for _, amount in charges + closing) / 5)))
    if rng.random() < 0.3:
        closing += [("Previous balance", Decimal("412.10")), ("Payment received", Decimal("-400.00"))]
    invoice.total = sum(amount for _, amount in charges + closing)
    closing.append((rng.choice(["Total due", "Amount due", "Grand total"]), invoice.total))
    has_cover = rng.random() < 0.6
    rows = [[label, f"EUR {amount}"] for label, amount in (charges if has_cover else []) + closing]
    if has_cover:
        tables.insert(0, Table("Summary", rng.choice([[], ["Description", "Amount"]]), rows))
    else:
        tables.append(Table("", [], rows, is_text=True))
    invoice.tables, invoice.gap = tables + lists, rng.choice([8, 150, 200])
    if rng.random() < 0.2:
        invoice.tables += [Table("Copy", [], []), *copy.deepcopy(invoice.tables)]
    return invoice


LETTERHEAD = ["Example Carrier Ltd", "Billing period: 2026-11-01 to 2026-11-30 (UTC)", "Share capital: EUR 10,000.00"]


def write_invoice(invoice, path):
    if path.suffix == ".pdf":
        return write_pdf(invoice, path)
    rows = [[text] for text in LETTERHEAD]
    for table in invoice.tables:
        rows += [[], [table.title], table.header, *([": ".join(row)] if table.is_text else row for row in table.rows)]
    return write_csv(path, rows, ",")


def write_pdf(invoice, path):
    from fpdf import FPDF

    pdf = FPDF()
    pdf.add_page()
    pdf.set_font("helvetica", size=8)
    pdf.multi_cell(0, 5, "\n".join(LETTERHEAD))
    pdf.ln(invoice.gap)
    for table in invoice.tables:
        if table.title == "Copy" or pdf.will_page_break(30):
            pdf.add_page()
        pdf.ln(6)
        pdf.cell(h=8, text=table.title or " ", new_x="LMARGIN", new_y="NEXT")
        if table.is_text or not table.rows:
            pdf.multi_cell(0, 6, "\n".join(map(": ".join, table.rows)), new_x="LMARGIN")
            continue
        align = ["LEFT"] + ["RIGHT"] * (len(table.rows[0]) - 1)
        rows = [table.header, *table.rows] if table.header else table.rows
        with pdf.table(rows, text_align=align, first_row_as_headings=bool(table.header), padding=1, line_height=3.5):
            pass
    pdf.output(path)
    return path


def write_files(invoice, path):
    """Write the invoice, our calls and the deck, and return them."""
    calls = [[f"2026-11-{call.day:02} 12:00:00Z", call.number, call.seconds] for call in invoice.calls]
    rates = [[prefix, name, rate, "1/1"] for prefix, _, name, _, rate in (*DESTINATIONS, PREMIUM)]
    return (
        write_invoice(invoice, path),
        write_csv(path.with_name("ours.csv"), [["answer", "called", "billsec"], *calls], ","),
        write_csv(path.with_name("deck.csv"), [["Prefix", "Destination", "Rate", "Increment"], *rates], ","),
    )


def read(invoice, path):
    """Return what the program reads on an invoice; None if it refuses it."""
    try:
        file = InvoiceFile(read_document(write_invoice(invoice, path)), Choices(), Period.from_option("2026-11"))
        lines = file.read_lines()
    except ConfigError:
        return None
    accounts, calls = reconcile(lines), [line for line in lines if line.kind == "calls"]
    return Reading(
        amount=rounded(Decimal(sum(line.amount for line in calls)).scaleb(-4)),
        total=rounded(Decimal(accounts.total).scaleb(-4)),
        doubts=[guess.reading for guess in file.guesses(lines, accounts) if not guess.evidence],
        figures=[(line.calls, line.seconds, line.rate, line.amount) for line in calls],
    )


def with_added_line(rng, invoice):
    """Return the invoice with one more charged call or destination, and its totals unchanged."""
    changed = copy.deepcopy(invoice)
    tables = [table for table in changed.tables if table.rows and len(table.header) != 3]
    table = rng.choice(tables)
    row = {
        5: ["Cuba", "2", "00:10:00" if "Duration" in table.header else "10.00", "0.9130", "9.13"],
        6: ["2026-11-09", "03:00", "+5372345678", "Cuba", "00:10:00", "9.1300"],
    }.get(len(table.header), ["Satellite calls", "EUR 9.13"])
    table.rows.insert(rng.randrange(len(table.rows)), row)
    return changed


def with_letter_for_digit(rng, invoice):
    """Return the invoice with one character of a count, duration, rate or amount replaced by a letter."""
    changed = copy.deepcopy(invoice)
    row, column = rng.choice([
        (row, column)
        for table in changed.tables
        for row in table.rows
        for column, cell in enumerate(row)
        if re.fullmatch(r"(EUR -?)?[0-9.:]+", cell) and table.header[column : column + 1] != ["Time"]
    ])  # fmt: skip
    at = rng.choice([at for at, character in enumerate(row[column]) if character in "0123456789.:"])
    row[column] = row[column][:at] + rng.choice(string.ascii_letters) + row[column][at + 1 :]
    return changed, row


def violations(seed, path, changes=3):
    """Return how the reading of a generated invoice, and of some changes to it, is wrong."""
    rng = random.Random(seed)
    invoice = make_invoice(rng)
    clean = read(invoice, path)
    if clean is None or (clean.amount, clean.total, clean.doubts) != (invoice.amount, invoice.total, []):
        return [f"expected {invoice.amount} of {invoice.total}, read {clean and clean[:3]}"]
    wrong = []
    for _ in range(changes):
        added = read(with_added_line(rng, invoice), path)
        if added and not added.doubts and added.amount == clean.amount:
            wrong.append("an added line changes neither the amount nor the verdict")
        changed, row = with_letter_for_digit(rng, invoice)
        damaged = read(changed, path)
        if damaged and not damaged.doubts and damaged != clean:
            wrong.append(f"{row} is silently misread")
    return wrong


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        for number in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
            for name in sys.argv[3:] or ("invoice.csv", "invoice.pdf"):
                for violation in violations(number, Path(folder, name)):
                    sys.stdout.write(f"seed {number}, {name}: {violation}\n")
