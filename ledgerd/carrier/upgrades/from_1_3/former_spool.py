"""Records the CDRs that release 1.3 left in the spool of the carrier's chain, and then deletes that spool.

It exists only to migrate earlier data.

Source: docs/adr/0070.
"""

from collections.abc import Callable
from pathlib import Path

from ledger.storage.durable_files import disk_errors, sync_directory
from ledgerd.agent.delivery.outbox import Outbox
from ledgerd.agent.recorder import Recorder
from ledgerd.agent.spool.spool import Spool
from ledgerd.agent.spool_processor import SpoolProcessor, align_spool_with_outbox
from ledgerd.base.runtime.clock import LedgerClock
from ledgerd.base.runtime.spool_files import spool_id


class FormerSpool:
    """The spool in an agent's directory, until it is deleted. Methods block, and raise StoreError.

    Attributes:
        unread_count: the documents that have yet to be recorded.
        oldest_ms: when the first of them arrived; None if there are none.
    """

    def __init__(self, directory: Path) -> None:
        self.unread_count = 0
        self.oldest_ms: int | None = None
        self._spool: Spool | None = Spool(directory, reserve_bytes=0)
        self._id = b""
        self._processor: SpoolProcessor | None = None

    @property
    def exists(self) -> bool:
        """Whether its files are still there."""
        return self._spool is not None

    def compare_with(self, outbox: Outbox, open_gap: Callable[[], None]) -> None:
        """Skip the documents that the vault has, and open a gap if it lacks earlier ones. Also raises OSError."""
        if (spool := self._spool) is None:
            return
        self._id = spool_id(spool.directory)
        if outbox.is_behind(self._id, spool.cursor):
            open_gap()
            outbox.put([], [], spool=self._id, position=spool.cursor)
        align_spool_with_outbox(spool, outbox, self._id)
        self.unread_count = spool.backlog
        if self.unread_count:
            self.oldest_ms = next((frame.time_ms for frame in spool.read(spool.cursor, count_max=1).frames), 0)
        else:
            self._delete(spool)

    def record_next(self, outbox: Outbox, recorder: Recorder, clock: LedgerClock) -> bool:
        """Record the next batch, and delete the spool after the last; return whether there was one."""
        assert self._spool is not None
        if self._processor is None:
            self._processor = SpoolProcessor(self._spool, outbox, recorder, spool_id=self._id, clock=clock)
        is_busy = self._processor.process_batch()
        self.unread_count = self._processor.unread_count
        if not self.unread_count:
            self.oldest_ms = None
            recorder.stop_workers()
            self._spool.advance(self._processor.position)
            self._delete(self._spool)
        return is_busy

    def _delete(self, spool: Spool) -> None:
        directory = spool.directory
        with disk_errors(directory):
            # The cursor goes last, so that after a crash no remaining segment counts as unread.
            for path in (*sorted(directory.glob("*.seg")), directory / "id"):
                path.unlink(missing_ok=True)
            sync_directory(directory)
            (directory / "cursor").unlink(missing_ok=True)
        self.close()

    def close(self) -> None:
        """Close the spool; a second call does nothing."""
        if self._spool is not None:
            self._spool.close()
        self._spool = self._processor = None
