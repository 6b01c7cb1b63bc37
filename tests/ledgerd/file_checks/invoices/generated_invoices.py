"""Writes a month of calls, a rate deck and an invoice in random conventions, and knows what is true of them.

The amounts are calculated here, independently of the program. Run as a module, it checks a range of seeds:
``python -m tests.ledgerd.file_checks.invoices.generated_invoices FIRST LAST``.
"""

import csv
import random
import sys
import tempfile
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from pathlib import Path

from ledger.errors import ConfigError
from ledgerd.file_checks.invoices.invoice_check import check_invoice
from ledgerd.file_checks.verdict.choices import Choices, add_options

DESTINATIONS = (
    ("44", "2079460", "United Kingdom", "Vereinigtes Königreich", "0.0120"),
    ("447", "700900", "United Kingdom Mobile", "Vereinigtes Königreich Mobilfunk", "0.0850"),
    ("49", "3023125", "Germany", "Deutschland", "0.0150"),
    ("4917", "13920", "Germany Mobile", "Deutschland Mobilfunk", "0.1110"),
    ("33", "199001", "France", "Frankreich", "0.0180"),
    ("336", "39980", "France Mobile", "Frankreich Mobilfunk", "0.1440"),
    ("61", "255509", "Australia", "Australien", "0.0270"),
)
CALLERS = ("+442079460991", "+442079460992", "+442079460993")
DECK_NAMES = (
    {"prefix": "Prefix", "name": "Destination", "rate": "Rate", "fee": "Setup fee", "first": "MCD", "next": "Pulse"},
    {"prefix": "Vorwahl", "name": "Ziel", "rate": "Preis", "fee": "Fee", "first": "Interval 1", "next": "Interval N"},
    {"prefix": "Suunta", "name": "Maa", "rate": "Hinta", "fee": "Avaus", "first": "Alku", "next": "Jakso"},
    None,
)
INVOICE_NAMES = (
    {
        "name": "Destination",
        "calls": "Calls",
        "actual": "Actual minutes",
        "minutes": "Billed minutes",
        "amount": "Amount",
    },
    {"name": "Description", "calls": "No. of calls", "actual": "Talk time", "minutes": "Quantity", "amount": "Net"},
    {"name": "Ziel", "calls": "Anrufe", "actual": "Dauer", "minutes": "Berechnete Dauer", "amount": "Betrag"},
    {"name": "Kohde", "calls": "Puhelut", "actual": "Kesto", "minutes": "Laskutettu", "amount": "Veloitus"},
    None,
)
PERIODS = (
    [["Period: 2026-11-01 to 2026-11-30"]],
    [["Service month: November 2026"]],
    [["Billing period: 2026-11-01 00:00:00 - 2026-12-01 00:00:00"]],
    [["Period from", "01/11/2026"], ["Period to", "30/11/2026"]],
    [["Usage: 11/1/2026 - 11/30/2026"]],
    [["Calls 1-30 Nov 2026"]],
    [["Leistungszeitraum: 01.11.-30.11.2026"]],
    [["Période du 1er novembre 2026 au 30 novembre 2026"]],
    [["Nov 1 - Dec 1, 2026"]],
    [],
)
FAULT_REASONS = {
    "none": set(),
    "rate": {"price"},
    "more calls": {"calls", "minutes"},
    "longer calls": {"minutes"},
    "whole minutes": {"rounding rule", "minutes"},
    "sum": {"sum", "price"},
}
"""What the supplier does wrong, and the reasons that are true of it. Without a printed rate, a wrong sum is a price."""


@dataclass
class Call:
    time: datetime
    caller: str
    destination: int
    seconds: int
    serial: int = 999


@dataclass
class Case:
    """Files, the options that state all their conventions, and the truth."""

    folder: Path
    invoice: Path = Path()
    options: dict = field(default_factory=dict)
    amount: Decimal = Decimal(0)
    amount_ours: Decimal = Decimal(0)
    total: Decimal = Decimal(0)
    fault: str = "none"
    style: dict = field(default_factory=dict)


def rounded(amount, places=2):
    return Decimal(amount).quantize(Decimal(1).scaleb(-places), ROUND_HALF_UP)


def billed_seconds(seconds, increment):
    first, step = increment
    return first + -(-max(seconds - first, 0) // step) * step


def write_csv(path, rows, delimiter):
    with path.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file, delimiter=delimiter).writerows(rows)
    return path


def write_deck(rng, case, increment, fee):
    names, unit = rng.choice(DECK_NAMES), rng.choice(["minute"] * 3 + ["cents", "stated cents", "increment"])
    unit = "minute" if (unit == "increment" and (increment[0] != increment[1] or not names)) else unit
    spelling = rng.choice(["{}/{}", "{}+{}", "0-{}-{}", "two columns", "title", "nowhere"])
    delimiter, rows = rng.choice(",;\t"), []
    factor = {"minute": 1, "increment": Decimal(increment[1]) / 60}.get(unit, 100)
    for prefix, _, name, _, rate in DESTINATIONS:
        row = {"prefix": prefix, "name": name, "rate": f"{Decimal(rate) * factor:f}"}
        row |= {"fee": f"{fee * (100 if factor == 100 else 1):f}"} if fee else {}
        row |= dict(zip(("first", "next"), increment, strict=True)) if spelling == "two columns" else {}
        row |= {"next": spelling.format(*increment)} if "{" in spelling else {}
        rows.append({key: str(cell).replace(".", "," if delimiter == ";" else ".") for key, cell in row.items()})
    order = list(rows[0])
    order[:2] = rng.sample(order[:2], 2)
    head = [["Billing increments: {}/{}".format(*increment)]] if spelling == "title" else []
    if names:
        suffix = {"stated cents": " (cents)", "increment": " per increment"}.get(unit, "")
        head.append(
            [names[key] + (suffix if key == "rate" or (key == "fee" and factor == 100) else "") for key in order]
        )
    case.options |= {"increment": "{}/{}".format(*increment), "rate_unit": unit.removeprefix("stated ")}
    case.options |= {"price_columns": {"fee": head[-1][3] if names else "column 4"}} if fee else {}
    case.style |= {"deck": (names and names["rate"], unit, spelling, increment, str(fee))}
    write_csv(case.folder / "deck.csv", [*head, *([row[key] for key in order] for row in rows)], delimiter)


def supplier_calls(rng, case, calls, increment, fee):
    """Return each call as the supplier bills it: with its billed seconds, rate and charge."""
    victim, calls = rng.choice(calls).destination, list(calls)
    if case.fault == "more calls":
        calls += [Call(call.time, call.caller, call.destination, rng.randint(5, 900)) for call in rng.sample(calls, 4)]
    for call in calls:
        seconds = call.seconds + rng.randint(1, 90) * (case.fault == "longer calls" and call.destination == victim)
        billed = billed_seconds(seconds, (60, 60) if case.fault == "whole minutes" else increment)
        rate = Decimal(DESTINATIONS[call.destination][4])
        rate += Decimal("0.03") * (case.fault == "rate" and call.destination == victim)
        yield call, seconds, billed, rate, rounded(fee + rate * billed / 60, 4)


def call_lines(rng, case, billed_calls, grouping):
    """Return the invoice's lines for calls, as dictionaries by field."""
    groups, is_german = defaultdict(list), rng.random() < 0.3
    for entry in billed_calls:
        call = entry[0]
        day = call.time.date() if "day" in grouping else None
        place = call.destination if grouping in {"destination", "day and destination", "headings", "prefix"} else None
        groups[day, place, call.caller if grouping == "caller" else None].append(entry)
    day_format = rng.choice(["%Y-%m-%d", "%d.%m.%Y", "%m/%d/%Y", "%d %b %Y"])
    for (day, place, caller), entries in sorted(groups.items()):
        line = {"day": day.strftime(day_format)} if day else {}
        line |= {"caller": caller.replace("+44", "0")} if caller else {}
        line |= {"prefix": DESTINATIONS[place][0]} if grouping == "prefix" else {}
        line |= {"name": DESTINATIONS[place][2 + (is_german and grouping != "headings")]} if place is not None else {}
        line |= {"name": "Voice termination"} if grouping == "one line" else {}
        line |= {"calls": len(entries), "actual": sum(e[1] for e in entries), "minutes": sum(e[2] for e in entries)}
        line |= {"rate": entries[0][3]} if place is not None else {}
        extra, case.fault = (Decimal("1.30"), "sum ") if case.fault == "sum" else (0, case.fault)
        yield line | {"amount": rounded(sum(entry[4] for entry in entries)) + extra}
    case.fault = case.fault.strip()


def with_headings(lines):
    country = ""
    for line in lines:
        if (name := line["name"].removesuffix(" Mobile")) != country:
            yield {"name": (country := name)}
        yield line | {"name": "Mobile" if line["name"].endswith("Mobile") else "Fixed"}


def invoice_rows(rng, case, lines, grouping):
    """Return the header and the rows of the invoice's table, with other charges and totals."""
    names, comma, clock = (
        rng.choice(INVOICE_NAMES),
        rng.random() < 0.3,
        rng.choice(["minutes"] * 3 + ["clock", "seconds"]),
    )
    dropped = {key for key, share in (("calls", 0.3), ("actual", 0.7), ("rate", 0.4)) if rng.random() < share}
    order = [key for key in lines[0] if key not in dropped]
    case.amount = case.total = sum(line["amount"] for line in lines)
    lines, label = (
        list(with_headings(lines)) if grouping == "headings" else lines,
        "name" if "name" in order else order[0],
    )
    others = [
        {label: "SMS Germany Mobile", "minutes": 310 * 60, "rate": Decimal("0.09"), "amount": Decimal("27.90")},
        {label: "Germany Inbound", "calls": 95, "minutes": 18_000, "rate": Decimal("0.005"), "amount": Decimal("1.50")},
        {label: "Number rental", "amount": Decimal("25.00")},
    ]
    others = rng.sample(others, rng.randint(0, 3))
    case.total += sum(line["amount"] for line in others)
    if rng.random() < 0.7:
        tax = rounded(case.total / 5)
        others += [{label: "Subtotal", "amount": case.total}, {label: "VAT 20%", "amount": tax}]
        case.total += tax
        others.append({label: "Total due", "amount": case.total})

    def cell(key, value):
        if key in {"minutes", "actual"} and clock != "seconds":
            value = (
                rounded(Decimal(value) / 60)
                if clock == "minutes"
                else f"{value // 3600}:{value // 60 % 60:02}:{value % 60:02}"
            )
        return (
            f"{value:,}".translate(str.maketrans(".,", ",.") if comma else {})
            if isinstance(value, Decimal)
            else str(value)
        )

    fixed = {"day": "Date", "caller": "Caller", "prefix": "Code", "rate": "Rate"}
    header = names and [
        (fixed | names)[key].replace("minutes", "minutes" if clock == "minutes" else "time") for key in order
    ]
    case.options |= {"invoice_columns": {"amount": header[-1] if header else f"column {len(order)}"}}
    case.style |= {"invoice": (header, order, clock, comma)}
    return header, [[cell(key, line[key]) if key in line else "" for key in order] for line in [*lines, *others]]


def write_pdf(rng, path, letterhead, header, rows):
    from fpdf import FPDF

    pdf = FPDF()
    pdf.add_page()
    pdf.set_font(rng.choice(["helvetica", "times", "courier"]), size=8)
    for row in letterhead:
        pdf.cell(text="  ".join(row), new_x="LMARGIN", new_y="NEXT")
    pdf.ln(rng.choice([8, 180]))
    align = [
        "LEFT" if any(len(row[at]) > 9 for row in rows) else rng.choice(["RIGHT", "LEFT"]) for at in range(len(header))
    ]
    style = {"borders_layout": rng.choice(["ALL", "NONE", "HORIZONTAL_LINES"]), "padding": 1, "line_height": 3.5}
    with pdf.table([header, *rows], text_align=align, repeat_headings=rng.randint(0, 1), **style):
        pass
    pdf.output(path)
    return path


def write_workbook(path, sheets):
    import xlsxwriter

    with xlsxwriter.Workbook(str(path), {"strings_to_numbers": False}) as book:
        for rows in sheets:
            sheet = book.add_worksheet()
            for number, row in enumerate(rows):
                sheet.write_row(number, 0, row)
    return path


def make_case(seed, folder):
    """Write ``ours.csv``, ``deck.csv`` and an invoice."""
    rng, case = random.Random(seed), Case(folder)
    increment, fee = (
        rng.choice([(1, 1), (1, 1), (60, 60), (30, 6), (60, 1), (6, 6)]),
        rng.choice([0, 0, 0, Decimal("0.02")]),
    )
    margin, offset = timedelta(days=rng.choice([0, 1, 3])), timedelta(hours=rng.choice([0, 0, 0, -5, 2]))
    start, end = datetime(2026, 11, 1), datetime(2026, 12, 1)  # noqa: DTZ001 - local times
    span, longest = int((end - start + 2 * margin).total_seconds()), rng.choice([20, 600, 600])
    calls = [
        Call(
            start - margin + timedelta(seconds=second),
            rng.choice(CALLERS),
            rng.randrange(7),
            rng.randint(1, longest),
            serial,
        )
        for serial, second in enumerate(sorted(rng.sample(range(span), rng.choice([40, 150, 400]))))
    ]
    rows = [
        [
            f"{c.time - offset:%F %T}Z",
            c.caller,
            "+{}{}{:03}".format(*DESTINATIONS[c.destination][:2], c.serial),
            c.seconds,
        ]
        for c in calls
    ]
    write_csv(folder / "ours.csv", [["answer", "caller", "called", "billsec"], *rows], ",")
    write_deck(rng, case, increment, fee)
    calls = [call for call in calls if start <= call.time < end]
    case.amount_ours = rounded(sum(entry[4] for entry in supplier_calls(rng, case, calls, increment, fee)))
    case.fault = rng.choice(list(FAULT_REASONS))
    grouping = rng.choice(
        ["destination"] * 3 + ["day", "day and destination", "caller", "headings", "one line", "prefix"]
    )
    lines = list(call_lines(rng, case, supplier_calls(rng, case, calls, increment, fee), grouping))
    header, rows = invoice_rows(rng, case, lines, grouping)
    letterhead = [["Example Carrier Ltd"], ["Issued: 02 Dec 2026   Payment due: 16 Dec 2026"], *rng.choice(PERIODS)]
    hours = offset // timedelta(hours=1)
    letterhead += [[f"Time zone: GMT{hours:+}"]] if not margin or rng.random() < 0.6 else []
    case.options |= {"period": "2026-11", "invoice_timezone": f"Etc/GMT{-hours:+}"}
    form = rng.choice(["csv", "csv", "xlsx", "pdf"]) if header else "csv"
    case.style |= {
        "form": form,
        "grouping": grouping,
        "letterhead": letterhead[2:],
        "margin": margin.days,
        "offset": hours,
    }
    if form == "pdf":
        case.invoice = write_pdf(rng, folder / "invoice.pdf", letterhead, header, rows)
    elif form == "xlsx":
        cover = [*letterhead, [], ["Description", "Amount"], ["Call charges", str(case.amount)]]
        case.invoice = write_workbook(folder / "invoice.xlsx", [cover, [header, *rows]])
    else:
        case.invoice = write_csv(
            folder / "invoice.csv", [*letterhead, *([header] if header else []), *rows], rng.choice(",;")
        )
    return case


def mistakes(case, check, tolerance):
    """Return what is false in a result. tolerance: the share by which our amount may be off."""
    amount, ours, total = (
        Decimal(units).scaleb(-4) for units in (check.amount, check.amount_ours, check.invoice.total)
    )
    assert sum(line.amount for line in check.lines) == check.amount
    assert sum(line.amount_ours for line in check.lines) == check.amount_ours
    assert sum(reason.amount for line in check.lines for reason in line.reasons) == check.difference
    found = [f"amount {amount}, not {case.amount}"] if amount != case.amount else []
    found += [f"total {total}, not {case.total}"] if total != case.total else []
    if abs(ours - case.amount_ours) > case.amount_ours * tolerance:
        found.append(f"our amount {ours}, not {case.amount_ours}")
    reasons = {reason.kind for line in check.lines for reason in line.reasons} - {"rounding", "unexplained"}
    return found + [f"false reason {kind}" for kind in reasons - FAULT_REASONS[case.fault] if ours == case.amount_ours]


def judge(seed, folder):
    """Return ``right``, or ``flagged`` if the result is provisional and right with options; else what is wrong."""
    case, outcome = make_case(seed, folder), "right"
    files = case.invoice, folder / "ours.csv", folder / "deck.csv"
    try:
        with check_invoice(*files, Choices()) as check:
            # A guess that moves the result by less than 0.5 % need not be flagged; two may add up.
            wrong = mistakes(case, check, Decimal("0.01"))
            if check.is_provisional:
                outcome = "flagged" if wrong else "right, but provisional"
        if outcome == "flagged":
            with check_invoice(*files, add_options(Choices(), case.options)) as check:
                wrong = [f"with options: {mistake}" for mistake in mistakes(case, check, 0)]
    except ConfigError as error:
        wrong = [f"refused: {error}"]
    return f"seed {seed}: {wrong}; {case.fault}, {case.style}" if wrong else outcome


if __name__ == "__main__":
    outcomes = Counter()
    for number in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
        with tempfile.TemporaryDirectory() as temporary:
            result = judge(number, Path(temporary))
        outcomes["wrong" if result.startswith("seed") else result] += 1
        sys.stdout.write(f"{result}\n" * result.startswith("seed"))
    sys.stdout.write(f"{dict(outcomes)}\n")
