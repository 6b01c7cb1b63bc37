"""Records that a carrier's books may lack an interval, until a person confirms that they are complete.

Source: docs/operate/backup.md, "After a restore".
"""

from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from ledger.storage.durable_files import replace_file

BOOKS_GAP_FILE: Final = "books.gap"
REMEDY: Final = (
    "No period can be closed until you have resent the CDRs of this interval, repeated its changes, and confirmed "
    "the books"
)
TRUNKS_REMEDY: Final = (
    "No period can be closed until you have repeated the lost changes of trunks, applied the trunks to earlier calls, "
    "and confirmed the books"
)
JOURNAL_ADVICE: Final = (
    "Remove the journal entries that were made in this interval from your accounting system: periods and payments "
    "get new IDs when you repeat them"
)


class BooksGap(msgspec.Struct, frozen=True, omit_defaults=True):
    """The interval between a copy of the books and its restore. A time is 0 if it is unknown."""

    from_ms: int
    until_ms: int
    is_of_trunks: bool = False
    """Only the trunks were put back."""

    @property
    def interval(self) -> str:
        """The interval in words."""
        return f"from {_format(self.from_ms)} to {_format(self.until_ms)}"

    @property
    def text(self) -> str:
        """What may be missing, as a sentence without a full stop."""
        if self.is_of_trunks:
            return f"The trunks lack changes that were made {self.interval}, so calls may have the wrong partner"
        return f"The books may lack the calls, rates, closings and payments entered {self.interval}"

    @property
    def remedy(self) -> str:
        """What to do, as a sentence without a full stop."""
        return TRUNKS_REMEDY if self.is_of_trunks else REMEDY


def _format(time_ms: int) -> str:
    return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M:%S} UTC" if time_ms else "an unknown time"


def read_books_gap(home: Path) -> BooksGap | None:
    """Return the unconfirmed gap of a carrier's directory, None if it has none."""
    try:
        return msgspec.json.decode((home / BOOKS_GAP_FILE).read_bytes(), type=BooksGap)
    except FileNotFoundError:
        return None
    except OSError, ValueError, msgspec.DecodeError:
        return BooksGap(0, 0)


def gap_of_settlement(folder: Path) -> BooksGap | None:
    """Return the gap of the carrier that has a settlement folder. A separate settlement service keeps no books."""
    chains = folder.absolute().parent.parent
    return read_books_gap(chains.parent) if chains.name == "chains" else None


def open_books_gap(home: Path, from_ms: int, until_ms: int, *, is_of_trunks: bool = False) -> None:
    """Record a gap, or extend the present one. Raises OSError."""
    earlier = read_books_gap(home)
    if earlier is not None:
        from_ms = min(from_ms, earlier.from_ms)
        is_of_trunks = is_of_trunks and earlier.is_of_trunks
    gap = BooksGap(from_ms, until_ms, is_of_trunks)
    replace_file(home / BOOKS_GAP_FILE, msgspec.json.encode(gap))
