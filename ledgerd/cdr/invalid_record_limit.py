"""Decides when a post, file or message has so many invalid records that reading stops.

A few kilobytes of gzip can hold millions of rows. Rejecting each one would take minutes and fill the dead letters.

Source: docs/agent.md, "Answers".
"""

from __future__ import annotations

from typing import Final, TypeVar

from ledger.errors import LedgerError

INVALID_MAX: Final = 10_000
"""More invalid records than this are accepted only while there are at least as many valid ones."""

E = TypeVar("E", bound=LedgerError)


def has_too_many_invalid(*, valid: int, invalid: int) -> bool:
    """Return whether reading must stop after these numbers of records."""
    return invalid > max(INVALID_MAX, valid)


def too_many_invalid_error(kind: type[E], *, valid: int, invalid: int) -> E:
    """Return the error that says where reading stopped."""
    return kind(
        f"too many invalid records: stopped after {invalid:,} invalid and {valid:,} valid ones; the rest was not read",
        hint="Check the format or mapping, then send everything again. No call is counted twice",
    )
