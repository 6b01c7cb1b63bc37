"""The files that record what a source has lost, until ``ledgerctl resent`` deletes them.

They are not the spool's gap: that one makes every source go back to the time of a backup.

Source: docs/operate/sources.md, "Gaps".
"""

from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import StoreError
from ledger.storage.durable_files import disk_errors, is_present
from ledgerd.agent.sources.position_file import PositionFile
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.spool_gap import EXPIRED_SUFFIX


class SourceGap(msgspec.Struct, frozen=True):
    """Calls that a source has lost, or may have lost."""

    cause: str
    until_ms: int = 0
    """They were set up before this; 0 if that is unknown."""
    from_ms: int = 0
    """When a port was closed; 0 for any other loss."""

    def describe(self) -> str:
        """Return the cause with its time, which shows the user which CDRs to look for."""
        if self.from_ms:
            return f"{self.cause} to {format_time(self.until_ms)}"
        return f"{self.cause}; noticed at {format_time(self.until_ms)}" if self.until_ms else self.cause


_UNREADABLE: Final = SourceGap("CDRs were lost, and the file with the details cannot be read")


class SourceGaps:
    """Those of one watch. Methods block."""

    def __init__(self, directory: Path, name: str, on_added: Callable[[], None] = lambda: None) -> None:
        """on_added: is called for each loss that has been recorded."""
        self._expired_path = directory / f"{name}{EXPIRED_SUFFIX}"
        self._replaced_path = directory / f"{name}.replaced{EXPIRED_SUFFIX}"
        self._lost_path = directory / f"{name}.lost{EXPIRED_SUFFIX}"
        self._on_added = on_added

    @property
    def was_replaced(self) -> bool:
        """Whether the topic was recreated or truncated."""
        return is_present(self._replaced_path)

    def count_expired(self) -> int:
        """Return how many messages were deleted unread; 1 if the count is damaged. Raises StoreError."""
        file = PositionFile(self._expired_path, int)
        with disk_errors(file.path):
            return file.read() or int(file.is_damaged)

    def read_lost(self) -> list[SourceGap]:
        """Return the losses other than a topic's."""
        try:
            return msgspec.json.decode(self._lost_path.read_bytes(), type=list[SourceGap])
        except FileNotFoundError:
            return []
        except OSError, ValueError, msgspec.DecodeError:
            return [_UNREADABLE]

    def read(self) -> list[SourceGap]:
        """Return all losses."""
        gaps = self.read_lost()
        try:
            if self.was_replaced:
                gaps.append(SourceGap("the topic was recreated or truncated"))
            if expired := self.count_expired():
                gaps.append(SourceGap(f"{format_count(expired, 'message')} expired unread"))
        except OSError, StoreError:
            gaps.append(_UNREADABLE)
        return gaps

    def add(self, *, expired: int, is_replaced: bool) -> None:
        """Record further losses of a topic, if there are any. Raises OSError, StoreError."""
        if is_replaced:
            PositionFile(self._replaced_path, bool).write(is_replaced)
        if expired:
            PositionFile(self._expired_path, int).write(self.count_expired() + expired)
        if is_replaced or expired:
            self._on_added()

    def add_lost(self, cause: str) -> None:
        """Record that calls up to now were lost. An earlier gap with the same cause is extended. Raises OSError."""
        self.add_gap(SourceGap(cause, now_ms()))

    def add_gap(self, new: SourceGap) -> None:
        """Record a loss, which replaces an earlier one with the same cause. Raises OSError."""
        others = [gap for gap in self.read_lost() if gap.cause != new.cause]
        PositionFile(self._lost_path, list[SourceGap]).write([*others, new])
        self._on_added()

    def remove(self, closed: Collection[SourceGap]) -> None:
        """Forget some losses other than a topic's. Raises OSError."""
        if others := [gap for gap in self.read_lost() if gap not in closed]:
            PositionFile(self._lost_path, list[SourceGap]).write(others)
        else:
            self._lost_path.unlink(missing_ok=True)

    def move_to(self, other: SourceGaps) -> None:
        """Add a topic's losses to those of another watch, and delete them here. Raises OSError, StoreError."""
        other.add(expired=self.count_expired(), is_replaced=self.was_replaced)
        for path in self._expired_path, self._replaced_path:
            path.unlink(missing_ok=True)
