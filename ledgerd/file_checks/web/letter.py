"""Writes the dispute letter as a PDF. It names no file and no call of another supplier."""

import re
from datetime import date
from typing import Final, NamedTuple

from fpdf import FPDF, FontFace

from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.fonts import FAMILY, cover_text, open_pdf
from ledgerd.file_checks.web.checked_files import CheckedFiles, Line
from ledgerd.file_checks.web.controls import capitalise
from ledgerd.file_checks.web.findings import describe_reasons, format_amount, format_minutes, total_seconds
from ledgerd.file_checks.web.messages import WritePackage

LINES_MAX: Final = 8
"""Number of lines in the letter; the workbook has all."""
CELL_CHARACTERS_MAX: Final = 400
LINE_MM: Final = 5.0
_PLAIN: Final = str.maketrans({"\u2018": "'", "\u2019": "'", "“": '"', "”": '"', "\u2013": "-", "—": "-", "\t": " "})
_PRONOUNS: Final = {
    "the supplier has": "you have", "the supplier's": "your", "the supplier": "you", "yours": "ours", "your": "our",
    "you": "we",
}  # fmt: skip


class Letter(NamedTuple):
    """The text of a letter."""

    sender: str
    supplier: str
    day: str
    subject: str
    opening: list[str]
    rows: list[list[str]]
    """The table, with its header and its total."""
    closing: list[str]


def for_supplier(reason: str) -> str:
    """Return a reason, which addresses the user, as the user would write it to the supplier."""
    return capitalise(re.sub(rf"(?ai)\b(?:{'|'.join(_PRONOUNS)})\b", lambda match: _PRONOUNS[match[0].lower()], reason))


def _format_day(day: date) -> str:
    return f"{day.day} {day:%B %Y}"


def describe_period(checked: CheckedFiles) -> str:
    """Return the period, such as ``1 to 31 December 2026``; empty if there is none."""
    if checked.days is None:
        return ""
    first, last = checked.days
    start = str(first.day) if first.replace(day=1) == last.replace(day=1) else _format_day(first)
    return _format_day(last) if first == last else f"{start} to {_format_day(last)}"


def compose_letter(checked: CheckedFiles, details: WritePackage, calls: int, today: date) -> Letter:
    """Return the letter. calls: the number of enclosed calls."""
    differs = bool(checked.disputed)
    what = (
        f"invoice {details.reference.strip() or checked.invoice_number}".strip()
        if checked.has_invoice
        else "call records"
    )
    what += f" (reference {details.reference})" if details.reference and not checked.has_invoice else ""
    period = f" for {describe_period(checked)}" if checked.days else ""
    basis = ", priced according to your rate deck" if checked.has_rates else ""
    opening = [
        "Dear Sir or Madam,",
        f"We have checked your {what}{period} against our own call records{basis}. {_compare(checked)}",
    ]
    closing = []
    if checked.other_charges.disputed:
        opening += _dispute_other_charges(checked)
        closing.append(
            f"Please issue a credit note for {_money(checked, checked.claim)}, or send us the agreement and records "
            "that support your charges."
        )
    elif checked.has_claim:
        remedy = "issue a credit note for this amount" if checked.has_invoice else "correct your billing accordingly"
        opening.append(f"We therefore dispute {_money(checked, checked.difference)}. The differences are as follows.")
        closing.append(f"Please {remedy}, or send us the call records and rates that support your charges.")
    elif differs:
        closing.append("Please review these differences against your records and let us know your findings.")
    if checked.repeated is not None:
        rows = format_count(checked.repeated.calls or 0, "repeated row")
        amount = _money(checked, checked.repeated.amount)
        closing.append(f"In addition to these figures, you charge {amount} for {rows}, which we do not accept.")
    if checked.open_subjects:
        closing.append(f"Our figures are provisional. We have yet to confirm: {', '.join(checked.open_subjects)}.")
    enclosures = f"Enclosures: workbook.xlsx (all lines and daily totals), calls.csv ({format_count(calls, 'call')})"
    signature = details.sender.strip().partition("\n")[0]
    return Letter(
        sender=details.sender.strip(),
        supplier=details.supplier.strip(),
        day=_format_day(today),
        subject=f"{'Dispute' if checked.claim else 'Review'} of {what}{period}",
        opening=opening,
        rows=_table_rows(checked) if differs else [],
        closing=[*closing, *filter(None, [details.remarks.strip()]), f"Yours faithfully,\n\n{signature}", enclosures],
    )


def _dispute_other_charges(checked: CheckedFiles) -> list[str]:
    charges = checked.other_charges
    excess = _money(checked, charges.disputed)
    agreed = f"the agreed fees are {_money(checked, charges.fees)}" if charges.fees else "no such charges were agreed"
    found = f"The invoice also has other charges of {_money(checked, charges.amount)} ({charges.names}), but {agreed}."
    claim = f"We therefore dispute {_money(checked, checked.claim)}"
    if checked.has_claim:
        claim += f": {_money(checked, checked.difference)} for calls, and {excess} for other charges"
    return [found, f"{claim}." + (" The differences for calls are as follows." if checked.disputed else "")]


def _money(checked: CheckedFiles, units: int) -> str:
    return f"{format_amount(units)} {checked.currency}".strip()


def _compare(checked: CheckedFiles) -> str:
    if not checked.has_rates:
        theirs, ours = map(format_minutes, total_seconds(checked))
        return f"Your records show {theirs} minutes, and ours show {ours}."
    theirs = _money(checked, checked.amount_theirs)
    ours = _money(checked, checked.amount_ours)
    source = {
        "Invoiced": f"The invoice charges {theirs} for calls",
        "Charged": f"Your records show charges of {theirs}",
        "Supplier": f"The calls in your records come to {theirs}",
    }[checked.their_label]
    basis = "the statement that both of us have signed comes to" if checked.is_signed else "our records come to"
    return f"{source}, and {basis} {ours if checked.difference else 'the same amount'}."


def _table_rows(checked: CheckedFiles) -> list[list[str]]:
    def figures(lines: list[Line]) -> list[str]:
        field = "amount" if checked.has_rates else "seconds"
        theirs, ours = (sum(getattr(getattr(line, side), field) or 0 for line in lines) for side in ("theirs", "ours"))
        if not checked.has_rates:
            return [format_minutes(theirs), format_minutes(ours), format_minutes(theirs - ours, has_sign=True)]
        places = checked.decimals
        return [
            format_amount(theirs, places),
            format_amount(ours, places),
            format_amount(theirs - ours, places, has_sign=True),
        ]

    shown = checked.disputed[:LINES_MAX]
    unit = checked.currency if checked.has_rates else "minutes"
    headings = ("Invoiced" if checked.has_invoice else "Your records", "Our records", "Difference")
    rows = [["Destination", "Reason", *(f"{heading}\n{unit}".strip() for heading in headings)]]
    for line in (checked.lines[index] for index in shown):
        costly = line._replace(reasons=tuple(why for why in line.reasons if why.amount or not checked.has_rates))
        reasons = "\n".join(map(for_supplier, describe_reasons(costly, checked.decimals)))
        rows.append([line.name[:CELL_CHARACTERS_MAX], reasons[:CELL_CHARACTERS_MAX], *figures([line])])
    if others := [line for index, line in enumerate(checked.lines) if index not in shown]:
        rows.append(["All others", "See the workbook", *figures(others)])
    return [*rows, ["Total", "", *figures(checked.lines)]]


def render_letter(letter: Letter) -> bytes:
    """Return a letter as a PDF. A character that no installed font has is written as its code, such as [U+4E2D]."""
    whole = _printable(
        "".join([*letter[:4], *letter.opening, *letter.closing, *(cell for row in letter.rows for cell in row)])
    )
    fonts, missing = cover_text(whole)
    codes = {ord(character): f"[U+{ord(character):04X}]" for character in missing}
    with open_pdf(fonts) as page:
        page.set_text_shaping(use_shaping_engine=bool(fonts))
        _write_letter(page, letter, FAMILY if fonts else "helvetica", codes)
        return bytes(page.output())


def _write_letter(page: FPDF, letter: Letter, family: str, codes: dict[int, str]) -> None:
    page.set_margins(22, 20)
    page.set_auto_page_break(auto=True, margin=18)
    page.set_title(letter.subject)
    page.add_page()

    def write(text: str, *, size: int = 10, style: str = "", align: str = "L", gap: float = 3) -> None:
        page.set_font(family, style, size)
        page.multi_cell(0, LINE_MM, _printable(text).translate(codes), new_x="LMARGIN", new_y="NEXT", align=align)
        page.ln(gap)

    name, _, address = letter.sender.partition("\n")
    write(name, size=13, style="B", align="R", gap=1)
    write(address, size=9, align="R", gap=6)
    write(letter.supplier, gap=4)
    write(letter.day, align="R", gap=5)
    write(letter.subject, size=11, style="B", gap=5)
    for paragraph in letter.opening:
        write(paragraph)
    if letter.rows:
        page.set_font(family, size=9)
        _write_table(page, [[cell.translate(codes) for cell in row] for row in letter.rows])
    for paragraph in letter.closing[:-1]:
        write(paragraph)
    write(letter.closing[-1], size=8, gap=0)


def _printable(text: str) -> str:
    return "".join(letter if letter.isprintable() or letter == "\n" else " " for letter in text.translate(_PLAIN))


def _write_table(page: FPDF, rows: list[list[str]]) -> None:
    strong = FontFace(emphasis="BOLD", fill_color=240)
    page.set_draw_color(200)
    with page.table(
        col_widths=(36, 58, 25, 24, 23),
        text_align=("LEFT", "LEFT", "RIGHT", "RIGHT", "RIGHT"),
        v_align="TOP",
        borders_layout="HORIZONTAL_LINES",
        headings_style=strong,
        line_height=4,
        padding=(1.2, 1.5),
    ) as table:
        for row in rows:
            table.row(list(map(_printable, row)), style=strong if row is rows[-1] else None)
    page.ln(5)
