"""Asks whether two files that charge for the same calls are two invoices, or two versions of one.

Only an electronic invoice of type 384 says that it is a correction; see ``electronic.corrections``.

Source: docs/reference/invoice-files.md, "Several invoices".
"""

from collections.abc import Iterator, Sequence
from datetime import date
from itertools import combinations, product
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.file_checks.invoices.document import Document, name_among
from ledgerd.file_checks.invoices.electronic.contents import ElectronicInvoice
from ledgerd.file_checks.invoices.electronic.documents import ElectronicDocuments
from ledgerd.file_checks.invoices.electronic.lines import read_lines
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_kinds import CALLS
from ledgerd.file_checks.verdict.choices import Choices

SEVERAL_INVOICES: Final = "several invoices"
"""The subject of the guess."""
_ALL_DAYS: Final = (date.min, date.max)


class _Invoice(NamedTuple):
    file: str
    spans: dict[str, set[tuple[date, date]]]
    """By destination, the days for which it charges."""


def without_replaced(document: Document | ElectronicDocuments, choices: Choices) -> Document | ElectronicDocuments:
    """Return an invoice without the files that the user has called replaced. Raises ConfigError."""
    replaced = set(choices.replaced_invoice)
    if not replaced:
        return document
    if isinstance(document, Document):
        files = list(dict.fromkeys(section.file for section in document.sections))
        remaining = _list_remaining(files, replaced)
        sections = [section for section in document.sections if section.file in remaining]
        return document._replace(name=remaining[0], sections=sections)
    named = _name_invoices(document)
    remaining = _list_remaining([file for file, invoice in named.items() if not invoice.is_credit_note], replaced)
    numbers = {named[file].number for file in replaced} - {named[file].number for file in remaining}
    # A credit note goes with the invoice that it is for.
    notes = [note for note in document.invoices if note.is_credit_note and numbers.isdisjoint(note.refers_to)]
    return document._replace(name=remaining[0], invoices=(*(named[file] for file in remaining), *notes))


def _list_remaining(files: Sequence[str], replaced: set[str]) -> list[str]:
    remaining = [file for file in files if file not in replaced]
    if not remaining or not replaced.issubset(files):
        raise ConfigError(
            "must name some of the invoice's files, but not all",
            where=Setting("replaced_invoice"),
            expected=" | ".join(files) or None,
            actual=", ".join(sorted(replaced)),
        )
    return remaining


def version_guesses(
    document: Document | ElectronicDocuments, lines: Sequence[InvoiceLine], choices: Choices
) -> Iterator[Guess]:
    """Yield a doubt about the first two files that charge for a destination on the same days. lines: as counted."""
    invoices = _list_printed(document, lines) if isinstance(document, Document) else _list_electronic(document, choices)
    for first, second in combinations(invoices, 2):
        is_confirmed = {first.file, second.file}.issubset(choices.added_invoice)
        if not is_confirmed and (destination := _find_repeated(first, second)) is not None:
            alternatives = tuple(
                # The version that fits our calls better need not be the one that the supplier upholds.
                Alternative(f"the file {new} replaces {old}", {"replaced_invoice": (old,)}, contradicts_file=True)
                for old, new in ((first.file, second.file), (second.file, first.file))
            )
            reading = (
                f"the files {first.file} and {second.file} both charge for {destination or 'calls'}, and are added up"
            )
            yield Guess(SEVERAL_INVOICES, reading, alternatives, confirm={"added_invoice": (first.file, second.file)})
            return


def _name_invoices(documents: ElectronicDocuments) -> dict[str, ElectronicInvoice]:
    paths = [Path(invoice.file) for invoice in documents.invoices]
    return {name_among(Path(invoice.file), paths): invoice for invoice in documents.invoices}


def _list_printed(document: Document, lines: Sequence[InvoiceLine]) -> list[_Invoice]:
    file_of = {row.part: section.file for section in document.sections if section.file for row in section.rows}
    return [
        _make_invoice(file, [line for line in lines if file_of.get(line.part) == file], _ALL_DAYS)
        for file in dict.fromkeys(file_of.values())
    ]


def _list_electronic(documents: ElectronicDocuments, choices: Choices) -> list[_Invoice]:
    def is_cancelled(invoice: ElectronicInvoice) -> bool:
        notes = (note for note in documents.invoices if note.is_credit_note and invoice.number in note.refers_to)
        return sum(note.totals.payable for note in notes) == invoice.totals.payable

    return [
        _make_invoice(file, read_lines(invoice, choices), invoice.days or _ALL_DAYS)
        for file, invoice in _name_invoices(documents).items()
        if not (invoice.is_credit_note or invoice.is_correction or is_cancelled(invoice))
    ]


def _make_invoice(file: str, lines: Sequence[InvoiceLine], days: tuple[date, date]) -> _Invoice:
    invoice = _Invoice(file, {})
    for line in lines:
        if line.kind == CALLS and line.amount > 0:
            invoice.spans.setdefault(line.name or line.prefixes or line.party, set()).add(line.days or days)
    return invoice


def _find_repeated(first: _Invoice, second: _Invoice) -> str | None:
    later = {name.casefold(): spans for name, spans in second.spans.items()}
    for name, spans in first.spans.items():
        pairs = product(spans, later.get(name.casefold(), ()))
        if any(start <= other_end and other_start <= end for (start, end), (other_start, other_end) in pairs):
            return name
    return None
