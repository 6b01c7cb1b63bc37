"""The store on disk: rows in LevelDB, encoded transactions (bodies) in append-only segment files.

::

    DIR/FORMAT, DIR/LOCK     see ``ledger.storage.data_directory``
    DIR/db/                  LevelDB
    DIR/segments/%08d.seg    bodies, in the order of their arrival, each with a checksum

A write appends its bodies to the last segment and syncs it. Only then does it write the LevelDB batch that points at
them. That batch also moves the tail: the position in the last segment up to which bodies count. A crash in between
leaves bytes beyond the tail that nothing points at, and opening the store cuts them off. A segment that ends before the
tail is damaged.
"""

import contextlib
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, Final

from ledger.errors import StoreDamaged, StoreError, StoreFull
from ledger.storage.compaction_space import CompactionSpace
from ledger.storage.data_directory import check_free_space, lock, read_format_version, write_format
from ledger.storage.durable_files import disk_errors, is_present, sync_directory
from ledger.storage.leveldb_handle import (
    SCAN_ROWS,
    SIZE_KEY,
    TAIL,
    TAIL_KEY,
    UNINDEXED_KEY,
    DatabaseError,
    LevelView,
    StoreCopy,
    error_of,
    open_database,
    scan_rows,
    segment_sizes,
)
from ledger.storage.leveldb_manifest import find_missing_log
from ledger.storage.rebuilt_rows import finish_interrupted_replacement
from ledger.storage.recent_bodies import RecentBodies
from ledger.storage.segments import REPAIR, SMALL_BYTES, Segments, end_of_body
from ledger.storage.store import (
    BODIES_BYTES_MAX,
    FORMAT_BEFORE,
    BodyReader,
    KeySpace,
    Store,
    StoreView,
    UnusedFile,
    VerifiedPortion,
    WriteBatch,
    checked_bodies_size,
    clamp_range,
    space_range,
    transaction_key,
)

RESERVE_BYTES: Final = 64 << 20
"""Free space that writes leave for LevelDB's log and its recovery, in addition to ``Store.compaction_bytes``."""
DROP_ROWS: Final = 10_000
"""Rows that ``drop_range`` deletes in one batch."""

_GONE_KEY: Final = b"\x00gone"
"""Beginning of a key, followed by the number of a segment (4) that is being deleted."""
_ROWS: Final = -1
"""Stands for LevelDB in the list of damages, in which other damaged files have the number of their segment."""
_END: Final = b"\xff"
"""Greater than all keys."""

_TRANSACTION: Final = KeySpace.TRANSACTION.value

Row = tuple[bytes, bytes | None]


class LevelStore(Store):
    """A store on disk, in a data directory that only this process uses. See ``Store`` for its guarantees.

    Safe for one writing and many reading threads.
    """

    def __init__(
        self,
        path: Path | str,
        *,
        create: bool = True,
        reserve_bytes: int = RESERVE_BYTES,
        bodies_from: Path | None = None,
    ) -> None:
        """Open the store in ``path``, or make one there.

        create: if False, a directory without a store raises StoreError.
        reserve_bytes: writes leave this much free space on the disk, and in addition room for a compaction.
        bodies_from: the data directory of which ``path`` is a copy by ``copy_for_audit``. The bodies are read there,
            nothing there changes, and every write raises StoreError.

        Raises StoreLocked, StoreVersion, StoreDamaged or StoreFull, each saying what to do.
        """
        self._path = Path(path)
        self._reserve_bytes = reserve_bytes
        self._compaction = CompactionSpace(self._path / "db")
        self._writing = threading.Lock()
        # Guards the database handle, not the data: held for single reads, and while the handle is closed.
        self._handle_lock = threading.RLock()
        self._db: Any = None
        self._closed = False
        self._failure: StoreError | None = None
        """Why LevelDB writes nothing any more."""
        self._copies = 0
        self._damages: dict[int, StoreDamaged] = {}
        with disk_errors(self._path):
            if not create and not is_present(self._path / "FORMAT"):
                raise StoreError("no store found", where=str(self._path))
            self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._lock_fd = lock(self._path)
        self._recent = RecentBodies()
        self._segments = Segments((bodies_from or self._path) / "segments", is_read_only=bodies_from is not None)
        try:
            with disk_errors(self._path):
                self._open()
        except BaseException:
            self.close()
            raise

    def _open(self) -> None:
        """Check the format version, open LevelDB and the segments, and cut off the end of an interrupted write."""
        version = read_format_version(self._path)
        fresh = not version
        finish_interrupted_replacement(self._path)
        (self._path / "db").mkdir(exist_ok=True)
        self._segments.make_directory()
        if self._segments.is_read_only:
            self._check_has_log()
        self._db = open_database(self._path / "db", create=fresh)
        self._compaction.measure()
        rows = self._own_rows()
        if fresh:
            # A crash while the store was being created leaves no rows. If there are rows, FORMAT was lost later.
            if rows:
                raise StoreDamaged("the FORMAT file is missing", where=str(self._path), hint=REPAIR)
            sync_directory(self._path / "db")
            write_format(self._path)
        tail = rows.get(TAIL_KEY)
        self._segments.recover(TAIL.unpack(tail) if tail else (0, 0), segment_sizes(rows))
        if not self._segments.is_read_only:
            if version == FORMAT_BEFORE:
                # The format is raised before anything is written that an older program would report as damage.
                write_format(self._path)
            # A crash may have come after the row that gives up a segment, and before its file was deleted.
            self._finish_deletions(rows)

    def _check_has_log(self) -> None:
        """Raise StoreDamaged if a copy lacks LevelDB's log, so that it is not taken for a shorter chain."""
        # LevelDB reports a manifest that cannot be read.
        with contextlib.suppress(OSError):
            if (log := find_missing_log(self._path / "db")) is not None:
                what = (
                    "LevelDB's log is missing, and with it the latest blocks; copy the directory with its *.log files"
                )
                raise StoreDamaged(what, where=str(log))

    def _own_rows(self) -> dict[bytes, bytes]:
        """Return the rows for the store's own use, such as the sizes of its segment files."""
        return dict(self._rows(b"", KeySpace.HEADER))

    def count_unfinished_bodies(self) -> int:
        """Return how many transactions the segment files have from a write that was interrupted before its end."""
        return sum(1 for _ in self._segments.scan_beyond_tail())

    def index_more_bodies(self) -> bool:
        """Make about a megabyte of the transactions from before a rebuild readable; return False if none were left.

        The latest segment comes first. Transactions behind a damaged one in the same file are left out.
        """
        with self._writing:
            position = self.get(UNINDEXED_KEY)
            if position is None:
                return False
            self._check_reserve(0)
            segment, offset = TAIL.unpack(position)
            pointers = self._segments.scan_portion(segment, offset)
            if not pointers:
                earlier = [number for number in self._segments.numbers() if number < segment]
                self._commit([(UNINDEXED_KEY, TAIL.pack(earlier[-1], 0) if earlier else None)])
                return True
            end = end_of_body(pointers[-1][1])
            # A transaction that was written again keeps its later position.
            indexed = self._read_pointers([tx_id for tx_id, _ in pointers])
            rows: list[Row] = [(transaction_key(tx_id), pointer) for tx_id, pointer in pointers if tx_id not in indexed]
            rows += [(SIZE_KEY + segment.to_bytes(4), end.to_bytes(4)), (UNINDEXED_KEY, TAIL.pack(segment, end))]
            self._commit(rows)
            return True

    def write(self, batch: WriteBatch) -> None:
        """Write rows and transactions together, as a whole or not at all; they are on disk when this returns."""
        size = checked_bodies_size(batch)
        with self._writing:
            if batch.makes_room:
                self._check_writable(size)
            else:
                self._check_reserve(size)
            rows: list[Row] = []
            tail = self._segments.tail
            if batch.bodies:
                # A crash from here to the commit leaves bytes beyond the tail, which opening cuts off.
                pointers, tail = self._segments.append(batch.bodies)
                rows = [
                    (_TRANSACTION + tx_id, pointer) for (tx_id, _), pointer in zip(batch.bodies, pointers, strict=True)
                ]
                rows.append((TAIL_KEY, TAIL.pack(*tail)))
                segment, end = self._segments.tail
                if tail[0] != segment:
                    rows.append((SIZE_KEY + segment.to_bytes(4, "big"), end.to_bytes(4, "big")))
            self._commit([*rows, *batch.puts], batch.bodies)
            self._segments.tail = tail

    def _commit(self, rows: Sequence[Row], bodies: Sequence[tuple[bytes, bytes]] = ()) -> None:
        """Write ``rows`` to LevelDB, as a whole or not at all. After a StoreError, the store refuses all writes.

        bodies: the transactions whose positions are among the rows; the segment files have them already.
        """
        dropped = []
        try:
            # Without transaction=True plyvel would write the half-filled batch when its body raises.
            with self._db.write_batch(transaction=True, sync=True) as batch:
                put = batch.put
                delete = batch.delete
                for row_key, value in rows:
                    if value is not None:
                        put(row_key, value)
                        continue
                    delete(row_key)
                    if row_key[:1] == _TRANSACTION:
                        dropped.append(row_key[1:])
                self._compaction.note_written(batch.approximate_size())
        except DatabaseError as error:
            # The batch may be in LevelDB's log or not, which shows when that is read again. Until then this handle
            # shows the rows as they were before. The bodies stay on disk, in case the log points at them.
            failure = error_of(error, self._path / "db")
            if not isinstance(failure, StoreDamaged):
                failure = StoreError(
                    "LevelDB write failed",
                    where=str(self._path / "db"),
                    actual=failure.actual,
                    hint="Restart the program. The write will have been applied either completely or not at all",
                )
            self._failure = failure
            raise failure from error
        self._recent.add(bodies)
        self._recent.remove(dropped)

    @property
    def compaction_bytes(self) -> int:
        """Return the free disk space that LevelDB may need for a compaction."""
        return self._compaction.size

    def _check_reserve(self, size: int) -> None:
        """Like ``_check_writable``, but the reserve must remain after writing ``size`` bytes."""
        try:
            self._check_writable(size + self._reserve_bytes + self._compaction.size)
        except StoreFull:
            # The last measurement may have included the output of a compaction, or rows that were deleted since.
            self._compaction.measure()
            self._check_writable(size + self._reserve_bytes + self._compaction.size)

    def _check_writable(self, size: int) -> None:
        """Raise StoreError if the store cannot be written to, StoreFull unless the disk has ``size`` bytes free."""
        if self._closed:
            raise StoreError("the store is closed", where=str(self._path))
        if self._segments.is_read_only:
            raise StoreError("the store is read-only", where=str(self._path))
        if self._failure is not None:
            raise self._failure
        check_free_space(self._path, size)

    def _database(self) -> Any:
        """Return the database handle. Call with the handle lock held."""
        if self._db is None:
            raise StoreError("the store is closed", where=str(self._path))
        return self._db

    def get(self, row_key: bytes) -> bytes | None:
        """Return the value at ``row_key``, None if there is none. Raises StoreDamaged for a wrong checksum."""
        with self._handle_lock:
            try:
                value: bytes | None = self._database().get(row_key, verify_checksums=True)
            except DatabaseError as error:
                raise self._note_damage(error_of(error, self._path / "db")) from error
        return value

    def scan(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Return the rows with ``start`` <= key < ``stop``, in order of keys; verifies their checksums."""
        start, stop = clamp_range(start, stop)
        return self._rows(start, stop, reverse=reverse, fill_cache=True) if start < stop else iter(())

    def _rows(
        self, start: bytes, stop: bytes = _END, *, reverse: bool = False, fill_cache: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Return the current rows of a range, including those that only the store itself uses."""
        with self._handle_lock:
            return scan_rows(
                self._database(),
                self._handle_lock,
                self._path / "db",
                start,
                stop,
                reverse=reverse,
                fill_cache=fill_cache,
                noted=self._note_damage,
            )

    def view(self) -> StoreView:
        """Return a view of all rows as they are at this moment; the caller has to close it."""
        with self._handle_lock:
            return LevelView(self._database().snapshot(), self._handle_lock, self._path / "db")

    def body(self, tx_id: bytes) -> bytes | None:
        """Return the encoded transaction ``tx_id``, None if the store lacks it. Raises StoreDamaged for wrong bytes."""
        pointer = self.get(transaction_key(tx_id))
        try:
            return None if pointer is None else self._segments.read(tx_id, pointer)
        except StoreDamaged as error:
            if self.get(transaction_key(tx_id)) is None:
                # The transaction may have been dropped, and its file deleted, since the pointer was read.
                return None
            self._damages.setdefault(int.from_bytes((pointer or b"")[:4]), error)
            raise

    def bodies(self, tx_ids: Iterable[bytes]) -> Iterator[bytes | None]:
        """Yield the encoded transaction for each of ``tx_ids``, None for one that the store lacks."""
        left = iter(tx_ids)
        while group := list(islice(left, SCAN_ROWS)):
            small = self._recent.find(group)
            if len(small) < len(group):
                for read in self.body_readers([tx_id for tx_id in group if tx_id not in small], SMALL_BYTES):
                    small.update(read())
            # Large bodies are read one by one; so are damaged and dropped ones, for ``body`` to say which they are.
            yield from (small.get(tx_id) or self.body(tx_id) for tx_id in group)

    def body_readers(self, tx_ids: Iterable[bytes], bytes_max: int = BODIES_BYTES_MAX) -> Sequence[BodyReader]:
        """Return functions that read transactions, so that several threads can share the work.

        bytes_max: larger transactions are left out.
        """
        pointers: dict[bytes, bytes] = {}
        left = iter(tx_ids)
        while group := list(islice(left, SCAN_ROWS)):
            pointers.update(self._read_pointers(group))
        return self._segments.body_readers(pointers, bytes_max)

    def _read_pointers(self, tx_ids: Sequence[bytes]) -> dict[bytes, bytes]:
        """Return the positions of transactions in the segment files, by id; those that the store lacks are left out."""
        with self._handle_lock:
            get = self._database().get
            try:
                found = [get(transaction_key(tx_id), verify_checksums=True) for tx_id in tx_ids]
            except DatabaseError as error:
                raise self._note_damage(error_of(error, self._path / "db")) from error
        return {tx_id: pointer for tx_id, pointer in zip(tx_ids, found, strict=True) if pointer is not None}

    def has_body(self, tx_id: bytes) -> bool:
        """Return whether the store has the transaction ``tx_id``, without reading it."""
        return self.get(transaction_key(tx_id)) is not None

    def verify_checksums(self, place: bytes = b"") -> Iterator[VerifiedPortion]:
        """Verify the checksums of the whole store in portions, starting at the ``place`` of an earlier portion.

        Damage is not raised, but recorded in ``damage`` and in the portion. The rest of a damaged segment file is then
        skipped, or all other rows if LevelDB is damaged. Raises StoreError if the store is closed meanwhile.

        The rows are verified first, and then the segment files. ``place`` says where to continue in either::

            empty                              at the first row
            a row's key and a zero byte        at the next row, because no key lies between the two
            _END                               at the first segment
            _END + TAIL.pack(segment, offset)  at that offset of that segment
        """
        try:
            while place < _END:
                # A new iterator each time: one kept for hours would keep the files of that hour on disk.
                rows = list(islice(self._rows(place), SCAN_ROWS))
                place = rows[-1][0] + b"\x00" if rows else _END
                yield VerifiedPortion(sum(len(row_key) + len(value) for row_key, value in rows), place)
        except StoreDamaged as error:
            yield VerifiedPortion(0, place := _END, error)
        # A bare ``_END`` is padded to segment 0, offset 0.
        first, offset = TAIL.unpack(place[len(_END) :].ljust(TAIL.size, b"\0"))
        # The bytes of a segment up to its recorded end never change.
        ends = {**segment_sizes(self._own_rows()), self._segments.tail[0]: self._segments.tail[1]}
        for segment in sorted(number for number in ends if number >= first):
            begin = offset if segment == first else 0
            try:
                for behind in self._segments.check(segment, ends[segment], begin):
                    yield VerifiedPortion(behind - begin, _END + TAIL.pack(segment, behind))
                    begin = behind
            except StoreDamaged as error:
                if segment == self._segments.tail[0] or segment in segment_sizes(self._own_rows()):
                    self._damages.setdefault(segment, error)
                    yield VerifiedPortion(0, _END + TAIL.pack(segment + 1, 0), error)

    def _note_damage(self, error: StoreError) -> StoreError:
        """Return ``error``; if it is damage, record it in ``damage``."""
        if isinstance(error, StoreDamaged):
            self._damages.setdefault(_ROWS, error)
        return error

    @property
    def damage(self) -> StoreDamaged | None:  # type: ignore[override]
        """Return the first damage found that has not been repaired."""
        return next(iter([*self._damages.values()]), None)

    @property
    def damaged_files(self) -> dict[int, StoreDamaged]:
        """Return the damaged segment files that still exist: by number, the first damage found in each."""
        return {number: error for number, error in [*self._damages.items()] if number != _ROWS}

    def body_ids_in(self, number: int) -> Iterator[bytes]:
        """Yield the ids of the transactions in a segment file. This is slow: it reads the rows of all transactions."""
        rows = self.scan(*space_range(KeySpace.TRANSACTION))
        return (row_key[1:] for row_key, pointer in rows if pointer[:4] == number.to_bytes(4))

    def drop_range(self, start: bytes, stop: bytes) -> None:
        """Delete the rows with ``start`` <= key < ``stop``, and free their space.

        A transaction whose row is deleted is no longer found, but its bytes stay in the segment file. This works even
        if the disk has no more free space than the reserve, ``reserve_bytes``.
        """
        start, stop = clamp_range(start, stop)
        with self._writing:
            self._check_writable(0)
            begin = start
            while keys := [row_key for row_key, _ in islice(self.scan(begin, stop), DROP_ROWS)]:
                self._commit([(row_key, None) for row_key in keys])
                begin = keys[-1] + b"\x00"
            if begin != start:
                self._db.compact_range(start=start, stop=stop)

    def begin_file_if_first_dropped(self, *, after: int | None = None) -> None:
        """Start a new segment file if the first transaction in the present file was dropped.

        after: number of a file to which nothing more may be appended. If this is the present file, a new one is started
        in any case.
        """
        with self._writing:
            self._check_writable(0)
            segment, size = self._segments.tail
            if segment != after and not self._begins_with_dropped(segment, size):
                return
            tail = (segment + 1, 0)
            self._commit([(TAIL_KEY, TAIL.pack(*tail)), (SIZE_KEY + segment.to_bytes(4), size.to_bytes(4))])
            self._segments.tail = tail

    def _begins_with_dropped(self, segment: int, size: int) -> bool:
        """Return whether the first transaction in a segment was dropped; False if that transaction is damaged."""
        with contextlib.suppress(StoreDamaged):
            for tx_id, pointer in self._segments.body_pointers(segment, size):
                return self.get(transaction_key(tx_id)) != pointer
        return False

    def unused_files(self, is_waste: Callable[[bytes], bool]) -> Iterator[UnusedFile]:
        """Find segment files that contain no transaction which is still needed.

        is_waste: returns whether a transaction is not needed, although it was not dropped.
        """
        rows = self._own_rows()
        sizes = segment_sizes(rows)
        if UNINDEXED_KEY in rows:
            # Its recorded size does not cover all its transactions yet.
            sizes.pop(TAIL.unpack(rows[UNINDEXED_KEY])[0], None)
        for segment, end in sizes.items():
            # If the beginning of a body cannot be read, nothing says what else is in the file: it stays.
            with contextlib.suppress(StoreDamaged):
                waste = self._unneeded_bodies(segment, end, is_waste)
                if waste is not None:
                    yield UnusedFile(segment, end, waste)

    def _unneeded_bodies(self, segment: int, end: int, is_waste: Callable[[bytes], bool]) -> list[bytes] | None:
        """Return the ids of the transactions in a segment if none of them is needed; None if one is still needed.

        Transactions that were dropped are not in the list.
        """
        waste = []
        for tx_id, pointer in self._segments.body_pointers(segment, end):
            # A body that was written again is in another place.
            if self.get(transaction_key(tx_id)) == pointer:
                if not is_waste(tx_id):
                    return None
                waste.append(tx_id)
        return waste

    def delete_file(self, spent: UnusedFile) -> None:
        """Delete a segment file that ``unused_files`` found.

        This works even if the disk has no more free space than the reserve, ``reserve_bytes``.
        """
        number = spent.number.to_bytes(4, "big")
        with self._writing:
            self._check_writable(0)
            # A body that was written again meanwhile is in another file.
            keys = [key for key in map(transaction_key, spent.waste) if (self.get(key) or b"")[:4] == number]
            # After this commit, no row refers to the file, even if a crash leaves it on disk.
            self._commit([*((key, None) for key in keys), (SIZE_KEY + number, None), (_GONE_KEY + number, b"")])
            self._damages.pop(spent.number, None)
            if not self._copies:
                self._finish_deletions([_GONE_KEY + number])

    def _finish_deletions(self, rows: Iterable[bytes]) -> None:
        """Delete the segment files that ``rows`` mark as being deleted."""
        for row_key in rows:
            if row_key.startswith(_GONE_KEY):
                self._segments.delete(int.from_bytes(row_key[len(_GONE_KEY) :]))
                self._commit([(row_key, None)])

    @contextlib.contextmanager
    def contents_for_copy(self) -> Iterator[StoreCopy]:
        """Yield the contents of the store at this moment, for a copy. While the context is open, no file is deleted."""
        with self._writing:
            own = self._own_rows()
            rows = self._rows(b"")
            self._copies += 1
        try:
            ends = [*segment_sizes(own).items(), *([TAIL.unpack(own[TAIL_KEY])] if TAIL_KEY in own else [])]
            yield StoreCopy(rows, {self._segments.path(segment): size for segment, size in ends if size})
        finally:
            with self._writing:
                self._copies -= 1
                if not self._copies and not self._closed:
                    self._finish_deletions(self._own_rows())

    def close(self) -> None:
        """Close the store, and release the lock of its directory; a second call does nothing."""
        with self._writing, self._handle_lock:
            if self._closed:
                return
            self._closed = True
            if self._db is not None:
                self._db.close()
                self._db = None
            self._segments.close()
            os.close(self._lock_fd)
