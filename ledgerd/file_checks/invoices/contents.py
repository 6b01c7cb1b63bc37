"""Reads the files of an invoice: as data if they are electronic invoices, else as tables."""

from typing import Final

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledgerd.base.runtime.process.memory_limit import limit_memory
from ledgerd.base.tables.table_file import Files, as_file_list
from ledgerd.file_checks.invoices.document import Document, read_document
from ledgerd.file_checks.invoices.electronic.documents import ElectronicDocuments, read_electronic_documents
from ledgerd.file_checks.invoices.pdf_rows import is_pdf

READING_MIB: Final = 512
"""The default limit. The largest invoices that are supported need less, but a small PDF can expand to gigabytes."""
READING_MIB_MIN: Final = 100
"""Enough to load the PDF library."""


def read_invoice(files: Files, memory_mib: int = 0) -> Document | ElectronicDocuments:
    """Return the contents of an invoice. memory_mib: the user's limit, if any. Raises InputError."""
    limit_mib = max(memory_mib or READING_MIB, READING_MIB_MIN)
    try:
        with limit_memory(limit_mib << 20):
            if electronic := read_electronic_documents(files):
                return electronic
            if all(map(is_pdf, as_file_list(files))):
                return read_document(files)
        # The spreadsheet library would abort at the limit. Tables have limits of their own.
        return read_document(files)
    except MemoryError:
        raise InputError(
            "the invoice needs too much memory",
            where=str(as_file_list(files)[0]),
            expected=f"at most {limit_mib} MiB",
            hint=Text("Ask the supplier for the invoice as CSV", Text(", or raise ", Setting("memory_mib"))),
        ) from None
