"""Connects the rate schedule of an account that is based on our records alone to the account's journal.

A step of the schedule counts once the journal names it. That orders it among the closed periods, and reveals a schedule
that was lost or rolled back.

Source: docs/operate/settlement-service.md, "What is stored".
"""

import time
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.journal.own_journal import JournalEntry, OwnJournal
from ledgerd.carrier.installation.directory_format import not_converted
from ledgerd.rating.schedule.database import damaged
from ledgerd.rating.schedule.rates import Upload
from ledgerd.rating.schedule.store import Schedule


class OwnSchedule:
    """The rates of one account. Any thread can use it, and so can several processes. Methods raise StoreError."""

    def __init__(self, journal: OwnJournal, own: str, partner: str) -> None:
        self.journal = journal
        self.own = own
        self.partner = partner
        self.store = journal.rates
        self._schedule = Schedule(self.store.path)
        self._stored: tuple[object, int] = None, 0
        self._last_read: tuple[object, Sequence[Upload]] = None, ()

    def read(self) -> Schedule:
        """Return the rates that count."""
        if not (counted := self.journal.rate_steps) and not self.journal.has_schedule:
            # A lost journal has its own error.
            self.journal.read_entry(1)
            raise not_converted("the account's rates", self.journal.path)
        schedule = self._schedule
        if len(schedule.steps) != counted:
            steps = self._read_stored()
            if len(steps) < counted:
                raise damaged(self.store.path)
            self._schedule = schedule = Schedule(self.store.path, steps[:counted])
        return schedule

    def later_steps(self, schedule: Schedule) -> list[tuple[int, Upload]]:
        """Return the steps since the account was added or migrated, each with the block from which it counts."""
        entries = [entry for entry in self.journal.entries() if entry.rate_steps or entry.has_empty_schedule]
        return [
            (entry.height, step)
            for previous, entry in pairwise(entries)
            for step in schedule.steps[previous.rate_steps : entry.rate_steps]
        ]

    def count_stored(self) -> int:
        """Return the number of stored steps. The file is opened only if it may have changed."""
        version = _version_of(self.store.path)
        known, count = self._stored
        if version is None or version != known:
            count = len(self._read_stored())
            self.journal.check_rates()
            self._stored = version, count
        return count

    def _read_stored(self) -> Sequence[Upload]:
        version = _version_of(self.store.path)
        known, steps = self._last_read
        if version is None or version != known:
            steps = self.store.read().steps
            self._last_read = version, steps
        return steps

    def publish(self) -> None:
        """Make all stored steps count. After a crash, or in a backup, the schedule may be ahead of the journal."""
        counted = len(self.read().steps)
        if (stored := self.count_stored()) > counted:
            with self.journal.changing():
                if stored > self.journal.rate_steps:
                    last = self.store.read().steps[stored - 1]
                    is_answer = last.answer is not None and last.answer.time_ms > last.time_ms
                    actor = last.undone_by or (last.answer if last.answer and is_answer else last).actor
                    self.journal.append(
                        JournalEntry(now_ms(), self.journal.next_height(), rate_steps=stored, actor=actor)
                    )

    def undo_all(self, actor: str) -> None:
        """Leave the account without rates."""
        with self.journal.changing():
            for upload in self.store.read().uploads:
                if upload.undone_ms is None:
                    self.store.undo(upload.number, actor=actor, time_ms=now_ms())
            self.publish()


def _version_of(path: Path) -> object:
    """Return a value that changes with a file; None if it is missing, or so new that a change may keep its time."""
    try:
        status = path.stat()
    except OSError:
        return None
    return (status.st_ino, status.st_size, status.st_ctime_ns) if status.st_ctime < time.time() - 2 else None
