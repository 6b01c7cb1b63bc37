"""Writes exports, and reads them as an import does."""

import csv
from datetime import UTC, datetime, timedelta

from ledgerd.cdr.platforms.mapping.adapter import export_adapter
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.worker import to_documents
from ledgerd.file_checks.verdict.choices import Choices

START = datetime(2026, 11, 20, 8, 0, 7, tzinfo=UTC)


def at(seconds):
    return f"{START + timedelta(seconds=seconds):%F %T}"


def row(serial=0, *, seconds=600, after=0, **cells):
    """Return an answered transit call. A cell that is None leaves out its column."""
    usual = {
        "Call ID": f"call-{serial:08}@example.com",
        "Connect Time": at(97 * serial + after),
        "Duration (sec)": seconds,
        "CLI": "+33199001234",
        "CLD": f"+44207946{serial:04}",
        "Orig IP": "192.0.2.1",
        "Term IP": "198.51.100.2",
    }
    return {name: cell for name, cell in (usual | cells).items() if cell is not None}


def write(path, rows):
    with path.open("w", newline="") as stream:
        writer = csv.DictWriter(stream, list(rows[0]))
        writer.writeheader()
        writer.writerows(rows)
    return path


def documents_of(path, **choices):
    """Return the documents of an export, after checking that each gives the call that came with it."""
    with ExportFile(path, Choices(timezone="UTC", **choices)) as export:
        documents = to_documents(list(export.rows("imported")))
    assert [export_adapter().parse(found.document) for found in documents] == [found.source for found in documents]
    return documents


def calls_of(path, **choices):
    return [found.source for found in documents_of(path, **choices)]
