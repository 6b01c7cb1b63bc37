"""A transaction that was submitted to the node, and what its submitter is told."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from ledger.errors import LedgerError


class Overloaded(LedgerError):
    """The node accepts no more submissions at the moment."""

    code = "overloaded"


@dataclass(slots=True)
class Submission:
    """An encoded transaction whose submitter waits for ``done``; ``since_ms``: its arrival by the monotonic clock."""

    raw: bytes
    done: asyncio.Future[bool]
    since_ms: int = 0
    on_checked: Callable[[], None] | None = None
    """Is called if the transaction is new and has passed all checks, before it is written."""

    def succeed(self, *, is_new: bool) -> None:
        """Report that the transaction is on disk, if the submitter still waits."""
        if not self.done.done():
            self.done.set_result(is_new)

    def fail(self, error: LedgerError) -> None:
        """Report that the transaction was refused, if the submitter still waits."""
        if not self.done.done():
            self.done.set_exception(error)
            # Marks the exception as retrieved: otherwise asyncio logs a warning.
            self.done.exception()


@dataclass(frozen=True, slots=True)
class SubmissionResult:
    """Result of a submitted transaction; ``status``: ``stored``, ``known`` if it was stored before, or ``refused``."""

    tx_id: bytes
    status: str
    error: LedgerError | None
