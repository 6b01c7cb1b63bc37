"""Decides when a post, file or message has so many invalid records that reading stops.

A few kilobytes of gzip can hold millions of rows. Rejecting each one would take minutes and fill the dead letters.

Source: docs/connect/agent.md, "HTTP responses".
"""

from typing import Final

from ledger.errors import EncodingError, LedgerError

INVALID_MAX: Final = 10_000
"""More invalid records than this are accepted only while there are at least as many valid ones."""
SKIPPED_MAX: Final = 200_000
"""More rows that are not calls are accepted in a post only while there is one call for every ``SKIPPED_PER_CALL``."""
SKIPPED_PER_CALL: Final = 20
LINES_MAX: Final = 4_000_000
"""The most lines of a post or message. The largest post has fewer, even if it is indented JSON."""


def has_too_many_invalid(*, valid: int, invalid: int) -> bool:
    """Return whether reading must stop after these numbers of records."""
    return invalid > max(INVALID_MAX, valid)


def check_skipped_rows(*, calls: int, skipped: int) -> None:
    """Raise EncodingError if nearly all rows of a long post or message so far were skipped."""
    if skipped > max(SKIPPED_MAX, SKIPPED_PER_CALL * calls):
        raise EncodingError(
            f"too many rows are not calls: stopped after {skipped:,} skipped rows and {calls:,} calls",
            where="body",
            hint="Check the format or mapping, or split the data into smaller requests. Duplicates are ignored",
        )


def check_line_count(text: bytes) -> None:
    """Raise EncodingError if a post or message has more than ``LINES_MAX`` lines."""
    lines = max(text.count(b"\n"), text.count(b"\r"))
    if lines > LINES_MAX:
        raise EncodingError("too many lines", where="body", expected=f"at most {LINES_MAX:,}", actual=f"{lines:,}")


def too_many_invalid_error[E: LedgerError](kind: type[E], *, valid: int, invalid: int) -> E:
    """Return the error that says where reading stopped."""
    return kind(
        f"too many invalid records: stopped after {invalid:,} invalid and {valid:,} valid ones; the rest was not read",
        hint="Check the format or mapping, then send everything again. Duplicates are ignored",
    )
