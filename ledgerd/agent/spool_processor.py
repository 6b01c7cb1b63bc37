"""Passes the CDR documents in a spool to a ``Recorder``, batch by batch.

Each commit also has the new position in the spool. The spool has a cursor of its own, which is saved later. If a crash
prevents that, the cursor is corrected at the next start. During a commit, the next batches are already built.

All methods block. Only one thread may use them at a time.

Source: docs/connect/agent.md, "What delivery promises".
"""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from ledger.errors import StoreError
from ledgerd.agent.building.read_ahead import ReadAhead
from ledgerd.agent.call_counts import DUPLICATE, CountChanges
from ledgerd.agent.dead_letters.queue import DeadLetter
from ledgerd.agent.delivery.outbox import Outbox
from ledgerd.agent.recorder import BuiltBatch, Recorder
from ledgerd.agent.spool.spool import Spool
from ledgerd.base.runtime.batch_turns import batch_turn
from ledgerd.base.runtime.clock import LedgerClock
from ledgerd.base.runtime.spool_files import SpoolPosition
from ledgerd.base.runtime.spool_gap import read_gap

AHEAD_RECORDS_MAX: Final = 2_000_000
"""The most records that are signed and not final: those of almost three hours of a large wholesale carrier, or twelve
days of a small one. Further documents wait in the spool, see docs/adr/0016."""
CURSOR_LAG_DOCUMENTS_MAX: Final = 50_000
"""The most documents by which the spool's cursor may lag behind during a backlog."""


class SpoolProcessor:
    """Builds transactions from the documents in a spool.

    Attributes:
        oldest_ms: time of arrival of the oldest document being processed, None if there is none.
        failed_to_advance: why saving the spool's cursor failed the last time; None if it did not fail.
    """

    def __init__(
        self, spool: Spool, outbox: Outbox, recorder: Recorder, *, spool_id: bytes, clock: LedgerClock
    ) -> None:
        """Begin at the spool's cursor; call ``align_spool_with_outbox`` before."""
        self.failed_to_advance: StoreError | None = None
        self.oldest_ms: int | None = None
        self._spool = spool
        self._outbox = outbox
        self._recorder = recorder
        self._spool_id = spool_id
        self._clock = clock
        self._position = spool.cursor
        self._read_ahead = ReadAhead(spool, recorder.builder, recorder.pool)

    @property
    def position(self) -> SpoolPosition:
        """Return the position of the first document that is not processed yet."""
        return self._position

    @property
    def unread_count(self) -> int:
        """Return the number of documents that are not processed yet."""
        return int(self._spool.end.sequence - self._position.sequence)

    @property
    def _ahead(self) -> ReadAhead:
        """The records that are built in advance. After a change of the rules, they are built again."""
        if self._read_ahead.builder is not self._recorder.builder:
            self._read_ahead = ReadAhead(self._spool, self._recorder.builder, self._recorder.pool)
        return self._read_ahead

    def has_workers(self) -> bool:
        """Return whether worker processes can build the next documents; start them for a long backlog."""
        return self._clock.is_confirmed and self._ahead.has_workers(self._position)

    def process_batch(self) -> bool:
        """Process the next batch of documents; return whether there was anything to do.

        Does nothing until a node has reported its time, or while the outbox is full.

        If this raises StoreError, nothing was changed, and the batch can be processed again.
        """
        if not self._clock.is_confirmed:
            # By a wrong clock, valid records might seem too old, and transactions might begin in the future.
            return False
        if self._outbox.records >= AHEAD_RECORDS_MAX:
            return False
        batch = BuiltBatch(self._clock.now_ms(), has_gap=read_gap(self._spool.directory) is not None)
        readings = self._ahead.next_batches(self._position, batch.now_ms)
        end = readings[-1].batch.end if readings else self._position
        taken_ms = next((reading.batch.frames[0].time_ms for reading in readings if reading.batch.frames), None)
        # During a backlog, quality reports that arrived in time may still be in the spool. So the arrival of this
        # batch, and not the present time, decides which calls are due.
        self._recorder.add_due_calls(batch, batch.now_ms if taken_ms is None else min(batch.now_ms, taken_ms))
        if not readings and batch.is_empty:
            return False
        self.oldest_ms = taken_ms
        for reading in readings:
            for damage in reading.batch.damages:
                reason = f"{damage.error.sentence()}: {damage.records} records"
                batch.dead.append(DeadLetter(damage.data, 0, "spool", reason))
        frames = [frame for reading in readings for frame in reading.batch.frames]
        made = [result for reading in readings for result in reading.made.result()]
        self._recorder.add_built(batch, frames, made, is_cut_off=end.sequence < self._spool.end.sequence)
        with batch_turn(len(batch.candidates)):
            self._commit(batch, end)
        return True

    def _commit(self, batch: BuiltBatch, end: SpoolPosition) -> None:
        """Write the results of a batch that ends at ``end``; meanwhile, start with the next one."""
        with ThreadPoolExecutor(1, thread_name_prefix="ahead") as beside:

            def save(db: sqlite3.Connection, _outgoing: object) -> None:
                duplicates = CountChanges()
                for slip in batch.repeated_slips:
                    duplicates.add_slip(DUPLICATE, slip)
                duplicates.save(db, batch.now_ms)
                # Everything is written, and only the disk sync remains. Meanwhile, the next batches are built. If that
                # fails, it fails again in the next turn, which reports the error.
                if self._ahead.has_full_batch(end) and self._clock.is_confirmed:
                    beside.submit(self._ahead.next_batches, end, self._clock.now_ms())

            # The commit updates the number of waiting documents before the position changes, so that the backlog never
            # seems empty in between.
            self._recorder.commit(batch, save, (self._spool_id, end))
            # After a crash before this line, the next start finds the position in the commit.
            self._position = end
            self.oldest_ms = None
            self._advance_spool()

    def _advance_spool(self) -> None:
        """Save the spool's position after a commit. If that fails, it is saved after the next batch.

        During a backlog this is not done for every batch, because it takes two syncs, and the commit also has the
        position.
        """
        cursor = self._spool.cursor
        position = self._position
        is_behind = position.sequence < self._spool.end.sequence
        if (
            is_behind
            and cursor.segment == position.segment
            and position.sequence - cursor.sequence < CURSOR_LAG_DOCUMENTS_MAX
        ):
            return
        try:
            self._spool.advance(self._position)
        except StoreError as error:
            self.failed_to_advance = error
        else:
            self.failed_to_advance = None


def align_spool_with_outbox(spool: Spool, outbox: Outbox, spool_id: bytes) -> None:
    """Advance a newly opened spool to the position up to which the outbox has its results. Raises StoreError.

    If the spool lost its end in a crash, and now ends before this position, the outbox is corrected instead.
    """
    position = outbox.position(spool_id)
    if position is None:
        return
    if position.sequence > spool.end.sequence:
        # The end of the spool was lost. Its sequence numbers are used again for new documents, which must not count as
        # processed.
        outbox.put([], [], spool=spool_id, position=spool.cursor)
    elif position.sequence > spool.cursor.sequence:
        spool.advance(position)


BUSY_PER_S: Final = 2_000
"""The number of posts per second from which building may be paused. Fewer take only a seventh of a core."""
PAUSE_MAX_S: Final = 30
"""The longest pause of building, and the shortest time between two pauses."""
RATE_WINDOW_MS: Final = 50
"""The shortest time over which the rate of posts is measured."""


class IntakePriority:
    """Decides whether building records has to pause, by the recent numbers of received and unbuilt CDRs."""

    def __init__(self, now_ms: int, taken: int, unbuilt: int) -> None:
        """taken: number of posts since the agent's start. unbuilt: number of documents without a record so far."""
        self._seen = now_ms, taken, unbuilt
        self._intake_until_ms: int | None = None
        self._building_until_ms = now_ms

    def is_building_paused(self, now_ms: int, taken: int, unbuilt: int) -> bool:
        """Return whether building should pause for now, so that CDRs can be received."""
        then_ms, taken_then, unbuilt_then = self._seen
        took_ms = now_ms - then_ms
        if took_ms < RATE_WINDOW_MS:
            return self._intake_until_ms is not None
        self._seen = now_ms, taken, unbuilt
        is_busy = (taken - taken_then) * 1000 >= BUSY_PER_S * took_ms
        if not is_busy or unbuilt <= unbuilt_then or now_ms < self._building_until_ms:
            self._intake_until_ms = None
        elif self._intake_until_ms is None:
            self._intake_until_ms = now_ms + PAUSE_MAX_S * 1000
        elif now_ms >= self._intake_until_ms:
            self._intake_until_ms = None
            self._building_until_ms = now_ms + PAUSE_MAX_S * 1000
        return self._intake_until_ms is not None
