"""Maintains the table of records: verifies and repairs files, closes partitions, keeps sums, and applies retention.

Source: docs/settle/records.md, "The table".
"""

import hashlib
import math
import os
import shutil
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from msgspec.structs import replace

from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS
from ledgerd.audit.archive.storage import ArchiveStorage
from ledgerd.base.runtime import clock
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.logs import get_log
from ledgerd.node.api.records.table.catalogue import Catalogue
from ledgerd.node.api.records.table.connections import Session
from ledgerd.node.api.records.table.earlier_records import add_earlier_partition
from ledgerd.node.api.records.table.partitions import close_partition, merge_small_segments, rebuild_file
from ledgerd.node.api.records.table.record_table import RecordTable
from ledgerd.node.api.records.table.snapshot import RecordFile, Snapshot
from ledgerd.node.api.records.table.sums import add_sums, compact_sums, sums_without

RETRY_DELAY_S: Final = 60.0
SCRUB_INTERVAL_MS: Final = 30 * DAY_MS
"""How often the checksum of a file that nobody has touched is verified."""
SCRUB_PAUSE_S: Final = 600.0
"""Pause before looking again for files that are due, if there were none."""


@dataclass(frozen=True, slots=True)
class Retention:
    """What happens to closed partitions.

    Attributes:
        keep_ms: age at which they are dropped; None: never.
        archive: where they are copied to. None is dropped before it has been copied.
    """

    keep_ms: int | None = None
    archive: ArchiveStorage | None = None

    @property
    def archive_id(self) -> int:
        """Return the value of ``RecordFile.archive_id`` for files that the archive has."""
        if self.archive is None:
            return 0
        return int.from_bytes(hashlib.sha256(os.fsencode(self.archive.name)).digest()[:7]) + 1


class Upkeep:
    """The background work on one table. One thread may call ``step``, and another ``archive_step``.

    now_ms: returns the time by which the retention is applied.
    """

    def __init__(
        self,
        table: RecordTable,
        retention: Retention | None = None,
        now_ms: Callable[[], int] = clock.now_ms,
        failed_jobs: FailedJobs | None = None,
    ) -> None:
        self.failed_jobs = failed_jobs or FailedJobs()
        self._table = table
        self._retention = retention or Retention()
        self._now_ms = now_ms
        self._jobs: dict[str, Callable[[Session], bool]] = {
            "verifying changed files": self._verify_suspect,
            "repairing sums": self._repair_sums,
            "repairing files": self._repair_records,
            "dropping expired records": self._drop_expired,
            "compacting sums": self._needing_space(compact_sums),
            "adding sums": self._needing_space(add_sums),
            "closing a partition": self._needing_space(close_partition),
            "merging files": self._needing_space(merge_small_segments),
            "adding backfilled records": self._needing_space(self._add_earlier),
            "verifying old files": self._scrub,
        }
        self._retry_at_s: dict[str, float] = {}
        self._scrub_at_s = 0.0

    @property
    def steps(self) -> dict[str, Callable[[], bool]]:
        """The functions to repeat, each in a thread of its own, by what they do."""
        archiving = {} if self._retention.archive is None else {"archiving": self.archive_step}
        return {"maintenance": self.step, **archiving}

    def step(self) -> bool:
        """Do the most urgent job; return whether there was one. A job that fails is reported, and retried later."""
        if self._table.is_empty:
            return False
        for name, job in self._jobs.items():
            if time.monotonic() < self._retry_at_s.get(name, 0.0):
                continue
            has_worked = self.attempt(name, partial(self._in_session, job))
            if has_worked is None:
                self._retry_at_s[name] = time.monotonic() + RETRY_DELAY_S
            elif has_worked:
                return True
        return False

    def attempt(self, name: str, work: Callable[[], bool]) -> bool | None:
        """Return the result of some work on the table; None if it failed, which is logged and kept for the status."""
        log = get_log("records").warning
        result = None
        with self.failed_jobs.attempt(f"records table: {name}", LedgerError, log, "record table: update failed"):
            try:
                result = work()
            except LedgerError:
                # Closing the table interrupts the work, which is no failure.
                if not self._table.is_closed:
                    raise
                result = False
        return result

    def _in_session(self, job: Callable[[Session], bool]) -> bool:
        with self._table.session() as session:
            return job(session)

    def _needing_space(self, job: Callable[[Session], bool]) -> Callable[[Session], bool]:
        return lambda session: self._table.has_free_space() and job(session)

    def _verify_suspect(self, session: Session) -> bool:
        catalogue = session.catalogue
        names = set(catalogue.suspects)
        files = [file for file in catalogue.snapshot.files if file.name in names] if names else []
        # A query of an older snapshot may have named files that are no longer listed.
        catalogue.suspects -= names - {file.name for file in files}
        if files:
            catalogue.verify(files[-1])
        return bool(files)

    def _repair_sums(self, session: Session) -> bool:
        catalogue = session.catalogue
        sums = session.snapshot.sums
        if not catalogue.damaged or not any(file.name in catalogue.damaged for file in sums):
            return False
        get_log("records").warning("record table: rebuilding", error="the table's totals do not match the chain")
        catalogue.commit(remove=sums, summed_height=0)
        return True

    def _repair_records(self, session: Session) -> bool:
        damaged = session.catalogue.damaged
        file = (
            next((file for file in session.snapshot.records[::-1] if file.name in damaged), None) if damaged else None
        )
        if file is None:
            return False
        if session.catalogue.verify(file):
            # The operator has restored it, or the disk has recovered.
            return True
        reason = f"the table's records do not match the chain in blocks {file.first_height} to {file.last_height}"
        get_log("records").warning("record table: rebuilding", error=reason)
        self._table.require_free_space()
        rebuild_file(session, self._table.blocks, file)
        return True

    def _add_earlier(self, session: Session) -> bool:
        keep_ms = self._retention.keep_ms
        kept_after_ms = -1 if keep_ms is None else self._now_ms() - keep_ms - DAY_MS
        return add_earlier_partition(session, self._table.blocks, kept_after_ms=kept_after_ms)

    def _scrub(self, session: Session) -> bool:
        if time.monotonic() < self._scrub_at_s:
            return False
        catalogue = session.catalogue
        due_ms = clock.now_ms() - SCRUB_INTERVAL_MS
        due = (file for file in session.snapshot.files if file.identity.verified_ms <= due_ms)
        file = next((file for file in due if file.name not in catalogue.damaged), None)
        if file is None:
            self._scrub_at_s = time.monotonic() + SCRUB_PAUSE_S
        elif catalogue.verify(file):
            catalogue.update(file, identity=replace(file.identity, verified_ms=clock.now_ms()))
        return file is not None

    def _drop_expired(self, session: Session) -> bool:
        dropped = self._expired(session.snapshot)
        if not dropped:
            return False
        removed, added = sums_without(session, dropped)
        height = dropped[-1].last_height
        session.catalogue.commit(remove=[*dropped, *removed], add=added, from_height=height + 1, dropped_height=height)
        get_log("records").info("record table: partitions dropped", partitions=len(dropped), to_height=height)
        return True

    def _expired(self, snapshot: Snapshot) -> list[RecordFile]:
        """Return the partitions of the whole days that are old enough, closed, and archived if there is an archive."""
        if self._retention.keep_ms is None:
            return []
        last_day_ms = self._now_ms() - self._retention.keep_ms - DAY_MS
        archive_id = self._retention.archive_id
        expired = []
        kept_day_ms = math.inf
        for file in snapshot.records:
            if file.day_ms > last_day_ms or not file.is_closed or (archive_id and file.archive_id != archive_id):
                kept_day_ms = file.day_ms
                break
            expired.append(file)
        return [file for file in expired if file.day_ms < kept_day_ms]

    def archive_step(self) -> bool:
        """Copy the oldest closed partition that the archive lacks; return whether there was one. Raises StoreError."""
        archive = self._retention.archive
        archive_id = self._retention.archive_id
        if archive is None or self._table.is_empty:
            return False
        catalogue = self._table.catalogue()
        with self._table.disk_errors(), catalogue.pinned() as snapshot:
            file = next((file for file in snapshot.records if file.is_closed and file.archive_id != archive_id), None)
            if file is not None:
                _copy_partition(catalogue, file, archive)
                catalogue.update(file, archive_id=archive_id)
        return file is not None


def _copy_partition(catalogue: Catalogue, file: RecordFile, archive: ArchiveStorage) -> None:
    name = file.name.removeprefix("closed/")
    catalogue.verify(file)
    catalogue.require_intact([file])
    draft = archive.draft_path(name, catalogue.directory / "scratch")
    try:
        shutil.copyfile(catalogue.directory / file.name, draft)
        archive.put(draft, name)
    finally:
        draft.unlink(missing_ok=True)
