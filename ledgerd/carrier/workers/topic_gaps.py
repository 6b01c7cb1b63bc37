"""The files that record a topic's lost messages, until ``ledgerctl resent`` deletes them.

Source: docs/operate/workers.md, "Offsets and closing".
"""

from __future__ import annotations

from pathlib import Path

from ledger.storage.durable_files import disk_errors
from ledgerd.base.runtime.spool_gap import EXPIRED_SUFFIX
from ledgerd.intake.agent.inputs.position_file import PositionFile


class TopicGaps:
    """Those of one watch. Methods block."""

    def __init__(self, directory: Path, name: str) -> None:
        self._expired_path = directory / f"{name}{EXPIRED_SUFFIX}"
        self._replaced_path = directory / f"{name}.replaced{EXPIRED_SUFFIX}"

    @property
    def was_replaced(self) -> bool:
        """Whether the topic was recreated or truncated."""
        return self._replaced_path.exists()

    def count_expired(self) -> int:
        """Return how many messages were deleted unread; 1 if the count is damaged. Raises StoreError."""
        file = PositionFile(self._expired_path, int)
        with disk_errors(file.path):
            return file.read() or int(file.is_damaged)

    def add(self, *, expired: int, is_replaced: bool) -> None:
        """Record further losses, if there are any. Raises OSError, StoreError."""
        if is_replaced:
            PositionFile(self._replaced_path, bool).write(is_replaced)
        if expired:
            PositionFile(self._expired_path, int).write(self.count_expired() + expired)

    def move_to(self, other: TopicGaps) -> None:
        """Add the losses to those of another watch, and delete them here. Raises OSError, StoreError."""
        other.add(expired=self.count_expired(), is_replaced=self.was_replaced)
        for path in self._expired_path, self._replaced_path:
            path.unlink(missing_ok=True)
