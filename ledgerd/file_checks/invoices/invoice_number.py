"""Finds the supplier's number of an invoice: after its label, or in the cell below it."""

import re
from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise
from typing import Final

from ledgerd.file_checks.invoices.document import Document
from ledgerd.file_checks.invoices.electronic.documents import ElectronicDocuments

EDGE_ROWS: Final = 60
"""The number is sought in this many rows at the start and at the end of each table."""
_INVOICE: Final = r"(?:invoice|inv\.?|bill|rechnungs?|facture|factura|fattura|factuur|fa[ck]?tura|faktury)"
_NUMBER_WORD: Final = r"(?:number|nummer|n[uú]m[eé]ro|num|no|nr|n ?[°º]|n(?=\.)|id|ref(?:erence)?|#)\.?"
_LABEL: Final = rf"(?:{_INVOICE}[ _-]?{_NUMBER_WORD}|{_NUMBER_WORD} (?:de |da |della )?(?:la )?{_INVOICE})"
_NUMBER: Final = r"(?P<number>(?:(?-i:[A-Z]{1,4}) )?(?=[\w./-]*[0-9])[^\W_][\w./-]{0,39})(?<![./-])(?![\w/-]|[.,][0-9])"
_LABELLED: Final = re.compile(rf"(?<!\w){_LABEL}(?![a-z])[\s:#]*{_NUMBER}", re.IGNORECASE)
_TITLED: Final = re.compile(rf"(?<!\w){_INVOICE}[\s:]+(?![0-9]{{1,2}}(?:st|nd|rd|th|\.)? \S){_NUMBER}", re.IGNORECASE)
"""Matches "Invoice 77", but not "Invoice 1 December" or "Invoice 1 of 3"."""
_GROUP: Final = re.compile(r" (?:[/-] |[A-Z]{1,2} )?[A-Z]{0,3}(?P<digits>[0-9]{1,10})[A-Z]?(?![\w/-]|[.,:][0-9])")
_GROUP_DIGITS_MIN: Final = 3
_VERSION: Final = re.compile(r" (?:[/-] )?[A-Z]{1,2}(?=\.?$|  |[,;)]|\. | (?i:dated?|datum|of|for|vom|du|period)\b)")
"""The letter of a corrected or further invoice, as in "0042 A"."""
_UNIT: Final = re.compile(r" ?(?:[€$£%]|(?:EUR|USD|GBP|CHF|calls|min(?:utes)?)\b)| [0-9]{3}[.,][0-9]")
"""Shows that the digits before it are an amount."""
_ONLY_LABEL: Final = re.compile(rf"{_LABEL}:?", re.IGNORECASE)
_OTHER_INVOICE: Final = re.compile(
    r"\b(?:previous|prior|last|earlier|original|replaces|corrects|unpaid|overdue|payment|paid|credit|balance|total|"
    r"vorherige|letzte|zahlung|gutschrift)\b(?: \w+){0,3}\W?$",
    re.IGNORECASE,
)
_DATE_OR_AMOUNT: Final = re.compile(
    r"[A-Z]{3,4} [0-9]{1,2}|(?:[A-Z]{3,4} )?(?:20[0-9]{2}|[0-9]+\.[0-9]{2})|"
    r"[0-9]{1,2}[./-]20[0-9]{2}|20[0-9]{2}[/-][01][0-9]|[0-9]{1,4}([./-])\w{1,3}\1(?:[0-9]{2}|20[0-9]{2})"
)


def find_invoice_number(document: Document | ElectronicDocuments) -> str:
    """Return the number, or those of several invoices; empty if the invoice states none."""
    if isinstance(document, ElectronicDocuments):
        return ", ".join(invoice.number for invoice in document.invoices if not invoice.is_credit_note)
    files = groupby(document.sections, key=lambda section: section.file)
    numbers = (_find_in_file(document._replace(sections=list(sections))) for _, sections in files)
    return ", ".join(dict.fromkeys(filter(None, numbers)))


def _find_in_file(document: Document) -> str:
    rows = list(_list_rows(document))
    texts = ["  ".join(filter(None, cells)) for cells in rows]
    for above, below in pairwise(rows):
        # A PDF's rows have no empty cells, so only rows of one length are known to line up.
        if len(above) == len(below) or not document.is_pdf:
            pairs = zip(above, below, strict=False)
            texts += [f"{label} {cell}" for label, cell in pairs if _ONLY_LABEL.fullmatch(label)]
    # After the word "Invoice" alone, there may also be its month or its total.
    titled = (number for number in _find_numbers(_TITLED, texts) if not _DATE_OR_AMOUNT.fullmatch(number))
    return next(_find_numbers(_LABELLED, texts), "") or next(titled, "")


def _list_rows(document: Document) -> Iterator[Sequence[str]]:
    for section in document.sections:
        if section.names:
            yield section.names
        for row in (*section.rows[:EDGE_ROWS], *section.rows[EDGE_ROWS:][-EDGE_ROWS:]):
            yield row.cells if len(row.cells) > 1 else row.cells[0].split("  ")


def _find_numbers(pattern: re.Pattern[str], texts: Sequence[str]) -> Iterator[str]:
    for text in texts:
        for match in pattern.finditer(text):
            if not _OTHER_INVOICE.search(text[: match.start()]):
                yield match["number"] + _further_groups(text[match.end() :])


def _further_groups(rest: str) -> str:
    """Return the rest of a number with spaces, such as "INV 2026 0042". rest: the text after its start."""
    groups = ""
    while match := _GROUP.match(rest, len(groups)):
        after = rest[match.end() :]
        is_last = not after.strip() or after.startswith(("  ", ", ", "; ", ". ", ")")) or after == "."
        # A short group before further words is more likely a day, or the number of a page.
        is_number = is_last or len(match["digits"]) >= _GROUP_DIGITS_MIN or _GROUP.match(after)
        if not is_number or _UNIT.match(after):
            break
        groups += match[0]
    version = _VERSION.match(rest, len(groups))
    return groups + version[0] if version else groups
