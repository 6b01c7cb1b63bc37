"""Writes the calls in a packet capture to a CSV file, which can then be compared like any other.

Source: docs/connect/hep.md, "Compare with a partner".
"""

import csv
from collections.abc import Callable
from pathlib import Path

from ledger.errors import EncodingError
from ledgerd.cdr.captures.capture_file import is_capture
from ledgerd.cdr.files.document_reader import gunzip_reader, read_documents, read_up_to
from ledgerd.cdr.platforms.hep_cdrs import make_hep, read_call
from ledgerd.file_checks.calls.database_calls import COLUMN_NAMES, ExportedCalls, csv_row


def is_capture_file(path: Path) -> bool:
    """Return whether a file is a packet capture, possibly compressed with gzip; False if it cannot be read."""
    try:
        if not path.is_file():
            return False
        with path.open("rb") as stream:
            return is_capture(read_up_to(gunzip_reader(stream.read), 12))
    except OSError, EncodingError:
        return False


def export_capture_calls(read: Callable[[int], bytes], path: Path) -> ExportedCalls:
    """Write the calls of the capture that ``read`` returns to ``path``. Raises EncodingError, also if it is damaged."""
    adapter = make_hep({})
    notes = list[str]()
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(COLUMN_NAMES)
        for chunk in read_documents(adapter, gunzip_reader(read)):
            for one in chunk.found:
                if one.fault is not None:
                    raise one.fault
                if not (call := read_call(one.document)).is_attempt:
                    writer.writerow(csv_row(call))
            notes += chunk.notes
    return ExportedCalls(path, notes)
