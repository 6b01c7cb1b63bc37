"""The file from which an interrupted audit continues.

It contains the progress of the audit and the keys of the records so far, and is trusted like the program itself. During
an audit, data is only appended; after a crash, the last complete state is used. The chain id and the id of the last
block prevent its use for another chain.

After a successful audit, the file is replaced by a copy without what no later block can repeat: expired transactions,
and keys behind the chain's retention cutoff. Not earlier, because a failed audit returns to an earlier state.
"""

import fcntl
import os
import stat
import time
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import BinaryIO, Final, cast

from consensus.rows import FinalPoint
from ledger.block import Header, Totals
from ledger.codec import Bytes32, Count, Wire, decode, encode
from ledger.errors import ConfigError, EncodingError, StoreDamaged, StoreError
from ledger.genesis import Genesis, chain_id_of
from ledger.state.daily_record_digests import DAY_MINUTES
from ledger.state.state import EMPTY_STATE, changed_entry_rows, state_changes, state_from_rows
from ledger.state.transition import block_time_ms
from ledger.storage.durable_files import replace_file
from ledger.util.closable import Closable
from ledgerd.audit.chain.auditor import ChainAuditor
from ledgerd.audit.chain.index_rows import ExpectedRowCounts
from ledgerd.audit.chain.seen_records import SeenRecords, SpillFile, SpillFrameType, copy_frames, needed_frames

MAGIC: Final = b"ledger-verify resume\n"
VERSION: Final = 1
SAVE_INTERVAL_S: Final = 10.0
"""Interval at which the progress is saved. An interruption loses at most the work since the last time."""
SAVE_TIME_DIVISOR: Final = 20
"""Saving may take at most this fraction (1/20) of the time. After a slow save, the next one is postponed."""
OBSOLETE_SHARE_MAX: Final = 0.2
"""The file is rewritten once more of it is obsolete. A daily audit then copies it about every two weeks."""

_BEGIN_BYTES: Final = len(MAGIC) + 2 + 32


class KnownBlockRow(Wire, frozen=True):
    """A block that the user knew from elsewhere, such as an earlier report, and that the audit found in the chain."""

    height: Count
    block_id: Bytes32 | None
    history_root: Bytes32 | None


class AuditTotals(Wire, frozen=True):
    """The counts and totals of an AuditReport up to the saved block, under the same names."""

    blocks: Count
    transactions: Count
    records: Count
    void: Count
    totals: Totals
    elections: Count
    set_changes: Count
    struck: list[str]


class SavedAudit(Wire, frozen=True):
    """The saved progress of an audit."""

    point: FinalPoint
    header: Header
    state: list[tuple[bytes, bytes]]
    """The chain's state after the last block, as rows of a store."""
    sums: AuditTotals
    found: list[KnownBlockRow]
    rows: ExpectedRowCounts | None
    """The counts of index rows; None if the source has none."""


class ResumeFile(Closable):
    """The open file with the saved progress of an audit, locked so that no second audit uses it. A context manager.

    Attributes:
        saved: the last saved progress; None in a new file.
    """

    def __init__(self, path: Path, genesis: Genesis) -> None:
        """Open or create the file.

        Raises ConfigError if it is another kind of file, of another chain or in use; OSError.
        """
        self._path = path
        self._genesis = genesis
        self._save_at = time.monotonic() + SAVE_INTERVAL_S
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._file = cast("BinaryIO", os.fdopen(fd, "r+b"))
        try:
            self._lock()
            self._check_or_write_header()
            self.spill = SpillFile(self._file, name=str(path))
            self.saved, self._end = self._read_last_progress()
            self.spill.truncate(self._end)
            self._save_points = [(0, self._end)]
        except BaseException:
            self._file.close()
            raise

    def index(self) -> SeenRecords:
        """Return the records and transactions that the saved audit has seen; further ones are stored in this file."""
        index = SeenRecords(self.spill)
        if self.saved is not None:
            index.restore(self.spill, self._end, block_time_ms(self._genesis, self.saved.header.slot))
        return index

    def continue_after(self, auditor: ChainAuditor) -> None:
        """Set an auditor to the saved progress, if there is any. Raises StoreError."""
        if self.saved is None:
            return
        try:
            state = state_from_rows(self.saved.state, self.saved.header.state_root)
        except StoreDamaged as error:
            raise _unusable_error(self._path, error.what) from None
        auditor.continue_after(self.saved.point, self.saved.header, state)

    def is_due(self) -> bool:
        """Return whether the progress should be saved now."""
        return time.monotonic() >= self._save_at

    def save(
        self, auditor: ChainAuditor, sums: AuditTotals, found: list[KnownBlockRow], rows: ExpectedRowCounts | None
    ) -> None:
        """Save the progress durably. Raises OSError.

        auditor: has verified the blocks so far. sums: their totals. found: blocks that the user knows and that the
        audit has found in the chain. rows: how many index rows were compared; None if the source has none.
        """
        started = time.monotonic()
        assert auditor.header is not None
        auditor.index.save(self.spill)
        # The keys are on disk before the state that refers to them: after a crash here, the earlier state is used.
        self._sync()
        puts = changed_entry_rows(state_changes(EMPTY_STATE, auditor.chain.state))
        rows_of_state = [(key, value) for key, value in puts if value is not None]
        saved = SavedAudit(auditor.final_point(), auditor.header, rows_of_state, sums, found, rows)
        self.spill.append(SpillFrameType.STATE, encode(saved))
        self._sync()
        self._save_points.append((saved.point.height, self._file.tell()))
        now = time.monotonic()
        self._save_at = now + max(SAVE_INTERVAL_S, SAVE_TIME_DIVISOR * (now - started))

    def discard_above(self, height: int) -> None:
        """Delete the progress above ``height`` that was saved since the file was opened.

        Called after an audit that found a difference, because the next source may have other blocks above ``height``.
        """
        self.spill.truncate(max(end for saved_at, end in self._save_points if saved_at <= height))

    def drop_obsolete(self, auditor: ChainAuditor) -> None:
        """Rewrite the file if much of it is obsolete. Only ``close`` may follow. Raises StoreError.

        auditor: has verified a whole chain, and its progress is saved.
        """
        states = [(offset, kind, end) for offset, kind, end in self.spill.scan() if kind is SpillFrameType.STATE]
        if not states:
            return
        horizon = auditor.chain.state.horizon
        first_minute = 0 if horizon is None else horizon.oldest_day * DAY_MINUTES
        time_ms = block_time_ms(self._genesis, auditor.chain.slot)
        frames = [*needed_frames(self.spill, first_minute, time_ms), states[-1]]
        if sum(end - offset for offset, _, end in frames) >= (1 - OBSOLETE_SHARE_MAX) * states[-1][2]:
            return
        contents = chain([self._header()], copy_frames(self.spill, frames, _BEGIN_BYTES))
        # The old file is still valid, so a lack of space for the copy must not cost the verdict.
        with suppress(OSError):
            replace_file(self._path.resolve(), contents, mode=stat.S_IMODE(self._path.stat().st_mode))

    def close(self) -> None:
        """Close the file. May be called twice."""
        self._file.close()

    def _lock(self) -> None:
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            # Another audit may have replaced the file since it was opened.
            is_locked = os.path.samestat(os.fstat(self._file.fileno()), self._path.stat())
        except BlockingIOError:
            is_locked = False
        if not is_locked:
            raise ConfigError("the resume file is in use by another audit", where=str(self._path))

    def _header(self) -> bytes:
        return MAGIC + VERSION.to_bytes(2) + chain_id_of(self._genesis)

    def _check_or_write_header(self) -> None:
        """Write the first bytes of a new file, or check that an existing file has this format and is for this chain."""
        chain_id = chain_id_of(self._genesis)
        expected = self._header()
        actual = self._file.read(_BEGIN_BYTES)
        if expected.startswith(actual) and len(actual) < _BEGIN_BYTES:
            self._file.seek(0)
            self._file.truncate()
            self._file.write(expected)
            return
        if not actual.startswith(MAGIC):
            raise ConfigError("invalid resume file", where=str(self._path), expected="a file created by --resume")
        if actual[len(MAGIC) :][:2] != VERSION.to_bytes(2):
            raise ConfigError(
                "the resume file was written by a different release",
                where=str(self._path),
                hint="Delete it and restart the audit",
            )
        if actual != expected:
            raise ConfigError(
                "the resume file belongs to a different chain",
                where=str(self._path),
                expected=chain_id,
                actual=actual[len(MAGIC) + 2 :],
                hint="Use a separate resume file for each chain",
            )

    def _read_last_progress(self) -> tuple[SavedAudit | None, int]:
        """Return the last complete progress, and the offset after it."""
        states = [(offset, end) for offset, kind, end in self.spill.scan() if kind is SpillFrameType.STATE]
        for offset, end in reversed(states):
            try:
                return decode(self.spill.read(offset, SpillFrameType.STATE), SavedAudit), end
            except EncodingError as error:
                raise _unusable_error(self._path, str(error)) from None
            except StoreError:
                # A crash interrupted this write: the state before it is used.
                continue
        return None, _BEGIN_BYTES

    def _sync(self) -> None:
        self._file.flush()
        os.fsync(self._file.fileno())


def _unusable_error(path: Path, reason: str) -> StoreError:
    return StoreError(f"cannot use the resume file: {reason}", where=str(path), hint="Delete it and restart the audit")
