"""Presents electronic invoices to the check, as ``InvoiceFile`` presents an invoice that was read from tables."""

from collections.abc import Iterator, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import InputError
from ledger.texts import Text
from ledgerd.base.tables.file_reading import FileReading
from ledgerd.base.tables.files import access_error
from ledgerd.base.tables.guesses import Guess
from ledgerd.base.tables.table_file import Files, as_file_list
from ledgerd.file_checks.invoices.electronic.contents import ElectronicInvoice
from ledgerd.file_checks.invoices.electronic.corrections import apply_corrections
from ledgerd.file_checks.invoices.electronic.files import read_electronic_invoice
from ledgerd.file_checks.invoices.electronic.lines import SECONDS_PER_UNIT, read_lines
from ledgerd.file_checks.invoices.invoice_file import PRINTED_TOTAL, line_kind_guesses, require_calls
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_kinds import TOTAL
from ledgerd.file_checks.invoices.totals import InvoiceReconciliation
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.money import CALL_PLACES, TOTAL_PLACES


class ElectronicDocuments(NamedTuple):
    """An invoice, with any further invoices and credit notes that are checked together with it."""

    name: str
    invoices: tuple[ElectronicInvoice, ...]
    guesses: tuple[Guess, ...] = ()
    """About the documents that a correction replaces."""


def read_electronic_documents(files: Files) -> ElectronicDocuments | None:
    """Return the electronic invoices in files; None if they have none. Raises InputError if only some have one."""
    found = {}
    for file in as_file_list(files):
        try:
            found[file] = read_electronic_invoice(file)
        except OSError as error:
            raise access_error(error, file, file.parent) from None
    invoices = [invoice for invoice in found.values() if invoice is not None]
    if not invoices:
        return None
    if others := [file for file, invoice in found.items() if invoice is None]:
        hint = "If it is a printed copy, leave it out. Otherwise check it separately"
        raise InputError("this file cannot be checked together with an electronic invoice", str(others[0]), hint=hint)
    counted, guesses = apply_corrections(invoices)
    return ElectronicDocuments(counted[0].file, tuple(counted), tuple(guesses))


class ElectronicInvoiceFile:
    """The lines, period and doubts of electronic invoices.

    Attributes:
        name: the first file's name.
        places: the number of decimals of the amounts.
        step_s: the precision of the durations.
    """

    is_pdf: Final = False
    """Even in a PDF, the lines do not come from the layout."""

    def __init__(self, documents: ElectronicDocuments, choices: Choices) -> None:
        self._documents = documents
        self._choices = choices
        self.name = Path(documents.name).name
        items = [item for invoice in documents.invoices for item in invoice.items]
        self.places = min(max(TOTAL_PLACES, *(_decimals(item.amount) for item in items)), CALL_PLACES)
        self.step_s = min(
            (
                Decimal(SECONDS_PER_UNIT[item.unit]).scaleb(-_decimals(item.quantity))
                for item in items
                if item.quantity is not None and item.unit in SECONDS_PER_UNIT
            ),
            default=Decimal(0),
        )

    def read_lines(self) -> list[InvoiceLine]:
        """Return the lines of all documents, and one total. Raises InputError if no line is for calls."""
        lines = [line for invoice in self._documents.invoices for line in read_lines(invoice, self._choices)]
        require_calls(lines, self._documents.name)
        totals = [line for line in lines if line.kind == TOTAL]
        total = totals[0]._replace(amount=sum(line.amount for line in totals))
        charges = (line for line in lines if line.kind != TOTAL)
        return [line._replace(number=number) for number, line in enumerate((*charges, total), 1)]

    def text_lines(self) -> list[str]:
        """Return the stated period, as the text from which the check chooses one."""
        periods = [invoice.days for invoice in self._documents.invoices if invoice.days]
        if not periods:
            return []
        return [f"Billing period: {min(first for first, _ in periods)} to {max(last for _, last in periods)}"]

    def reading(self) -> FileReading:
        """Return how the invoice was read."""
        remarks = tuple(
            f"{'credit note' if invoice.is_credit_note else 'invoice'} {invoice.number} in {invoice.syntax} (EN 16931)"
            for invoice in self._documents.invoices
        )
        return FileReading("invoice", self.name, (), (), remarks)

    def guesses(self, lines: Sequence[InvoiceLine], _reconciliation: InvoiceReconciliation) -> Iterator[Guess]:
        """Yield the doubts about the kinds of lines, and about totals that do not add up exactly."""
        yield from self._documents.guesses
        yield from line_kind_guesses(lines, self.name)
        advice = Text("ask the supplier for a corrected invoice")
        for invoice in self._documents.invoices:
            for total, stated, calculated in invoice.wrong_totals():
                reading = f"{Path(invoice.file).name}: {total} is {stated}, but its parts add up to {calculated}"
                yield Guess(PRINTED_TOTAL, reading, advice=advice)


def _decimals(number: Decimal) -> int:
    """Return the decimals of a number without trailing zeros, which programs add to whole minutes too."""
    return max(0, -int(number.normalize().as_tuple().exponent))
