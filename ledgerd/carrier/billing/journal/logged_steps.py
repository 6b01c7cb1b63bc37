"""How the log of the books names the steps of accounts. A step has keys and may be large, so it is an encrypted file.

Source: docs/settle/books.md, "Storage".
"""

from collections.abc import Sequence
from pathlib import Path

import msgspec

from ledger.errors import StoreDamaged
from ledger.texts import Command, Text
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.installation.activity import present_actor
from ledgerd.carrier.installation.books_log import BooksLog, LogContents, LogEntry, make_entry, open_books_log
from ledgerd.carrier.installation.own_chains import ACCOUNTS_DIRECTORY, account_names


class LoggedStep(msgspec.Struct, frozen=True, omit_defaults=True):
    """The data of a ``step`` entry."""

    number: int
    sha256: str
    """Of the file's decrypted contents."""
    what: str
    statement: str = ""
    """In a closing, the digest of its statement."""


def home_of_account(folder: Path) -> Path | None:
    """Return the carrier's directory; None while the account is being prepared, or is on a chain of its own."""
    folder = folder.absolute()
    return folder.parents[4] if folder.match(f"chains/*/settlement/{ACCOUNTS_DIRECTORY}/*") else None


def log_of_account(folder: Path) -> BooksLog | None:
    """Return the log for an account's folder, if ``home_of_account`` finds one."""
    home = home_of_account(folder)
    return None if home is None else open_books_log(home)


def count_matching(logged: Sequence[LogEntry], hashes: Sequence[str]) -> int:
    """Return how many of an account's first steps are those in the log."""
    for count, (entry, stored) in enumerate(zip(logged, hashes, strict=False)):
        if entry.decode(LoggedStep).sha256 != stored:
            return count
    return min(len(logged), len(hashes))


def lost_step(partner: str, number: int, where: Path) -> StoreDamaged:
    """Return the error for a step that the log has, but the account's files do not."""
    hint = Text(
        "Restore the account's directory from a backup",
        Text(". If no backup has the step, run ", Command(f"ledgerctl books confirm --account {partner}")),
    )
    what = f"step {number} of the account with {partner} is missing or differs from the books"
    return StoreDamaged(what, where=str(where), hint=hint)


def confirm_loss(home: Path, lost: Sequence[LogEntry]) -> None:
    """Record that an account continues without its last steps. Raises StoreError."""
    steps = [entry.decode(LoggedStep) for entry in lost]
    books = BooksFile(home)
    # These periods will be closed again, and must not be booked twice.
    statements = {step.statement for step in steps}
    reopened = [period for period in books.read().periods if period.digest in statements]
    books.add_periods(msgspec.structs.replace(period, superseded_day=now_ms() // DAY_MS) for period in reopened)
    kept_count = steps[0].number - 1
    loss = make_entry("loss", kept_count, actor=present_actor(), time_ms=now_ms(), partner=lost[0].partner)
    open_books_log(home).append(lambda _: [loss])


def check_no_account_is_lost(contents: LogContents, settlement: Path) -> None:
    """Raise StoreDamaged if the log has an account that the carrier's chain lacks."""
    if lost := contents.steps.keys() - account_names(settlement):
        raise lost_step(min(lost), 1, settlement / ACCOUNTS_DIRECTORY / min(lost))
