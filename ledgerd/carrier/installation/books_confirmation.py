"""Records a person's confirmation that restored books are complete.

Source: docs/operate/backup.md, "After a restore".
"""

from typing import Final

from ledger.storage.durable_files import disk_errors, sync_directory
from ledgerd.backup.books_gap import BOOKS_GAP_FILE, BooksGap, read_books_gap
from ledgerd.base.runtime.spool_gap import GAP_FILE, read_gap
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.installation.directory import Carrier

CONFIRMATION: Final = "Confirmed that the books are complete"
"""Begins the entry in the log. Carrier checkpoints rely on these words."""


def confirm_books(carrier: Carrier) -> BooksGap | None:
    """Allow periods to be closed again; return the gap that was confirmed, if there was one. Raises StoreError."""
    gap = read_books_gap(carrier.path)
    if gap is None:
        return None
    record_activity(carrier, "books", f"{CONFIRMATION} {gap.interval}")
    with disk_errors(carrier.path):
        # CDRs that were lost with a damaged file are of another interval.
        if (cdrs := read_gap(carrier.spool)) is not None and not (cdrs.lost_file or gap.is_of_trunks):
            (carrier.spool / GAP_FILE).unlink(missing_ok=True)
        (carrier.path / BOOKS_GAP_FILE).unlink(missing_ok=True)
        sync_directory(carrier.path)
    return gap
