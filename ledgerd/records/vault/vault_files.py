"""Opens the files of the party vault: a database of encrypted segments, and a key file for each month.

``vault`` and ``erasure`` share the lock, the connection and the key files. Only one process can open a vault.

Source: docs/operate/privacy.md, "The vault".
"""

import sqlite3
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Final, Literal

from ledger.errors import ConfigError, StoreDamaged, StoreError, StoreFull, StoreLocked, StoreVersion
from ledgerd.base.runtime.written_pages import PageMark, WrittenPages
from ledgerd.records.vault import erasure_log, segment_tables
from ledgerd.records.vault.damaged_tables import drop_renamed_tables, is_damage
from ledgerd.records.vault.encoding import route_lists
from ledgerd.records.vault.encoding.record_blocks import find_rows
from ledgerd.records.vault.hash_index import Notify
from ledgerd.records.vault.key_files import (
    KEY_FILES_OPEN_MAX,
    KeyFile,
    fingerprint,
    months_with_keys,
    save_missing_lengths,
)
from ledgerd.records.vault.keyed_hashes import KeyedHashes
from ledgerd.records.vault.migration import delete_old_key_indexes, migrate, migrate_in_place
from ledgerd.records.vault.old_tables import call_id_index, party_index, shared_bodies
from ledgerd.records.vault.old_tables.party_index import PartyName, fill_chosen_table
from ledgerd.records.vault.record_key_index import RecordKeyIndex
from ledgerd.records.vault.schema import (
    CONVERTIBLE_VERSIONS,
    FORMAT_VERSION,
    KEY_NAMES_SINCE,
    add_transaction_table,
    create_tables,
)
from ledgerd.records.vault.temporary_keys import TemporaryKeys

MonthRange = tuple[str, str]
"""The first and the last month of a range, both included."""
ALL_MONTHS: Final[MonthRange] = "", "~"

SECRET_BYTES: Final = 32
CACHE_KIB: Final = 8_000
"""Memory for the database. By default SQLite uses 2 MB, and would read a page for most rows of a large vault."""
PAGE_BYTES: Final = 16_384
"""Page size of a new database. SQLite's default of 4,096 costs half as much again for private parts of a kilobyte."""
SMALL_PAGE_BYTES: Final = 2_048
"""Page size for a vault whose commits have few records. Each commit writes about ten pages, however small it is."""
CHECKPOINT_BYTES: Final = 16 * 1024 * 1024
"""Size at which the write-ahead log is copied into the database. By default, nearly every large commit would do so."""
RELEASED_BYTES_MAX: Final = 64 * 1024 * 1024
"""The most free space that is released when a vault is closed, which takes under a second. New calls fill the rest."""

ROLLBACK_JOURNAL_RECORDS_MIN: Final = 1_000
"""Commits of at least this many records use a rollback journal: they are written once, and wait for the disk three
times."""
WRITE_AHEAD_RECORDS_MAX: Final = 200
"""Commits of at most this many records use the write-ahead log: they are written twice, and wait for the disk once."""
RESERVE_TIMEOUT_S: Final = 2.0
PAUSE_S: Final = 0.001
"""Time in which another thread can take the lock. Without it, the thread that released the lock would get it again."""


class VaultFiles:
    """The open database and key files of a vault.

    Attributes:
        directory: the vault's folder.
        names: computes the keyed hashes of parties and documents.
        db: the connection; run statements inside ``lock`` and ``converted_errors``.
        lock: lets one thread at a time use the vault.
        erasure_lock: is taken before ``lock`` to erase or to change holds, because erasures ``pause``.
        numbers: finds the database numbers of records by their record keys.
        temporary_keys: for copies of fields and routes outside the vault.
        is_copied: a backup is copying the database file, so all changes stay in the write-ahead log.
        copy_lock: lets one thread at a time copy the database file. It is taken before the other locks.
    """

    def __init__(self, directory: Path, secret: bytes, notify: Notify, page_bytes: int = PAGE_BYTES) -> None:
        """Open the files in ``directory``, and create missing ones.

        secret: the member's 32 bytes. notify: is called with a sentence before work that takes long. Raises ConfigError
        for another member's secret, StoreLocked if another process has the vault open, StoreVersion for another format,
        StoreDamaged or StoreError if a file cannot be read.
        """
        if len(secret) != SECRET_BYTES:
            raise ConfigError("invalid member secret", where="member_secret", expected=f"{SECRET_BYTES} bytes")
        self.directory = directory
        self.lock = threading.Lock()
        self.erasure_lock = threading.Lock()
        self.temporary_keys = TemporaryKeys()
        self._secret = secret
        self._notify = notify
        self._new_page_bytes = page_bytes
        self._journal = ""
        self.is_copied = False
        self.copy_lock = threading.RLock()
        self._written: WrittenPages | None = None
        self.names = KeyedHashes(secret)
        self._keys: OrderedDict[str, KeyFile] = OrderedDict()
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise StoreError(f"cannot create the vault: {error.strerror}", where=str(directory)) from None
        self._path = directory / "vault.sqlite"
        with self.converted_errors():
            self.db = self._connect()
            try:
                self._configure_database()
            except BaseException:
                self.db.close()
                raise

    def close(self) -> None:
        """Close the files. May be called twice."""
        with self.lock:
            self.temporary_keys.destroy()
            with suppress(sqlite3.Error):
                self.numbers.close()
            with suppress(sqlite3.Error):
                self._release_free_pages()
            # The database is closed last, because its file lock also protects the other files.
            while self._keys:
                self._keys.popitem()[1].close()
            self.db.close()

    def _release_free_pages(self) -> None:
        """Shrink the file by the space that transactions and legs took until they were final."""
        if not (self.is_copied or self.db.in_transaction) and self.db.execute("PRAGMA freelist_count").fetchone()[0]:
            (page_bytes,) = self.db.execute("PRAGMA page_size").fetchone()
            # Unlike ``execute``, this runs the statement to its end. It does nothing in a file without ``auto_vacuum``.
            self.db.executescript(f"PRAGMA incremental_vacuum({RELEASED_BYTES_MAX // page_bytes})")

    def pause(self) -> None:
        """Let other threads use the vault, between two transactions of long work. Needs ``lock``."""
        self.lock.release()
        try:
            time.sleep(PAUSE_S)
        finally:
            self.lock.acquire()

    def key_file(self, period: str) -> KeyFile:
        """Return the key file of a month; with ``HELD_FILE``, the one for records under a hold."""
        file = self._keys.get(period)
        if file is None:
            file = self._keys[period] = KeyFile(self.directory, period, self._secret, self._notify)
            while len(self._keys) > KEY_FILES_OPEN_MAX:
                self._keys.popitem(last=False)[1].close()
        self._keys.move_to_end(period)
        return file

    def key_file_to_read(self, period: str) -> AbstractContextManager[KeyFile]:
        """Return a key file for reading only, without adding it to the open key files, whose number is limited."""
        if period in self._keys:
            return nullcontext(self._keys[period])
        return closing(KeyFile(self.directory, period, self._secret, self._notify))

    def choose_journal_mode(self, records: int) -> None:
        """Choose SQLite's journal mode for commits of about ``records`` records."""
        if records >= ROLLBACK_JOURNAL_RECORDS_MIN and not self.is_copied and self._written is None:
            self.set_journal_mode("TRUNCATE")
        elif records <= WRITE_AHEAD_RECORDS_MAX:
            self.set_journal_mode("WAL")

    def set_journal_mode(self, journal: Literal["WAL", "TRUNCATE", "DELETE"]) -> None:
        """Switch SQLite to its write-ahead log or its rollback journal, between transactions."""
        if journal != self._journal:
            self.db.execute(f"PRAGMA journal_mode = {journal}").fetchone()
            self._journal = journal
            # The first read opens the log. A checkpoint that has to open it fails if there is a temporary table.
            self.db.execute("PRAGMA schema_version").fetchone()

    @contextmanager
    def transaction(self, *, keeps_records: bool = False) -> Iterator[sqlite3.Connection]:
        """Run statements in a transaction, which is durable after the block, or rolled back if anything raises.

        keeps_records: the fields and routes of existing records do not change, so temporary copies stay valid.
        """
        if not keeps_records:
            self.temporary_keys.destroy()
        self.db.execute("BEGIN IMMEDIATE")
        try:
            yield self.db
            self.db.execute("COMMIT")
        except BaseException:
            if self.db.in_transaction:
                self.db.execute("ROLLBACK")
            raise
        if self._written is not None and self._written.log_bytes() >= CHECKPOINT_BYTES:
            # As with SQLite's own checkpoints, a failure does not undo the commit, and the next one tries again.
            with suppress(sqlite3.Error):
                self.truncate_write_ahead_log()

    @contextmanager
    def converted_errors(self) -> Iterator[None]:
        """Convert SQLite's errors to StoreError and its subclasses."""
        try:
            yield
        except sqlite3.Error as error:
            name = getattr(error, "sqlite_errorname", "")
            if name.startswith("SQLITE_FULL"):
                hint = "Free some disk space; no data was lost"
                raise StoreFull("not enough disk space for the vault", where=str(self._path), hint=hint) from None
            if name.startswith(("SQLITE_BUSY", "SQLITE_LOCKED")):
                hint = "Stop the node or agent that uses the vault, run the command, then restart it"
                raise StoreLocked("the vault is in use by another process", where=str(self._path), hint=hint) from None
            if name.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
                raise self.damage_error("the vault's database") from None
            raise StoreError(f"cannot access the vault: {error}", where=str(self._path)) from None

    def record_number(self, record_key: bytes) -> int | None:
        """Return the number of a record, None if it is not in the vault."""
        for number, key in self.numbers.find([record_key]):
            query = "SELECT 1 FROM record WHERE number = ? AND record_key = ?"
            if find_rows(self.db, [(number, key)]) or self.db.execute(query, (number, key)).fetchone():
                return number
        return None

    def key_names_of(
        self, subject: bytes, months: MonthRange = ALL_MONTHS, *, is_exact: bool = False
    ) -> list[PartyName]:
        """Return the names of a caller's or callee's keys in these months, which records have instead of phone numbers.

        subject: the keyed hash of the caller or callee. is_exact: read the whole key files instead of their indexes.
        """
        names = []
        for period in months_with_keys(self.directory):
            if months[0] <= period <= months[1]:
                with self.key_file_to_read(period) as file:
                    own = file.scan_key_names([subject]) if is_exact else file.key_names_of([subject]).values()
                names += [(period, name) for name in own]
        return names

    def fill_chosen_table(self, names_or_month: Sequence[PartyName] | str) -> None:
        """Fill the table ``chosen`` with the numbers of all records of a caller or callee, or of a month.

        names_or_month: the names of the party's keys, or the month.
        """
        self._read_or_rebuild(partial(fill_chosen_table, self.db, names_or_month), party_index.recreate_tables)

    def record_numbers_by_call_id(self, mark: bytes) -> list[int]:
        """Return the numbers of the records whose Call-ID has this mark (a hash of 4 bytes), the last record first."""
        return self._read_or_rebuild(
            lambda: list(call_id_index.find_record_numbers(self.db, mark)), call_id_index.recreate_table
        )

    def damage_error(self, what: str) -> StoreDamaged:
        """Return the error that says that ``what``, such as a record, is damaged on disk."""
        return StoreDamaged(
            f"{what} is damaged",
            where=str(self._path),
            hint="Restore the vault from a backup; the chain is not affected",
        )

    def truncate_write_ahead_log(self) -> None:
        """Empty the write-ahead log, which still contains deleted data."""
        if not self.is_copied:
            if self._written is not None:
                self._written.read_log()
            self.db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()

    @contextmanager
    def reserve_for_standby(self) -> Iterator[None]:
        """Keep backups and erasures waiting, and track the written pages from now on. Raises StoreError."""
        with ExitStack() as held:
            for lock in (self.copy_lock, self.erasure_lock):
                if not lock.acquire(timeout=RESERVE_TIMEOUT_S):
                    raise StoreLocked("a backup or an erasure is in progress", where=str(self.directory))
                held.callback(lock.release)
            if self._written is None:
                with self.lock, self.converted_errors():
                    self.set_journal_mode("WAL")
                    self.db.execute("PRAGMA wal_autocheckpoint = 0")
                    (page_bytes,) = self.db.execute("PRAGMA page_size").fetchone()
                    self._written = WrittenPages(self._path.with_suffix(".sqlite-wal"), page_bytes)
            yield

    def mark_pages(self) -> PageMark | None:
        """Return a name for the contents of the frozen database file; None unless its pages are tracked."""
        return None if self._written is None else self._written.mark()

    def _connect(self) -> sqlite3.Connection:
        return sqlite3.connect(self._path, isolation_level=None, check_same_thread=False, timeout=0)

    def _configure_database(self) -> None:
        """Configure the database. The first statement takes the file lock, which is held until ``close``."""
        self.db.execute(f"PRAGMA page_size = {self._new_page_bytes}")
        self.db.execute("PRAGMA locking_mode = EXCLUSIVE")
        if not self.db.execute("PRAGMA page_count").fetchone()[0]:
            self.db.execute("PRAGMA auto_vacuum = INCREMENTAL")
        self.set_journal_mode("WAL")
        self.db.execute("PRAGMA synchronous = FULL")
        # Index pages are changed in no order, and again by the next batches, so they should stay in memory.
        self.db.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        (page_bytes,) = self.db.execute("PRAGMA page_size").fetchone()
        self.db.execute(f"PRAGMA wal_autocheckpoint = {CHECKPOINT_BYTES // page_bytes}")
        # Overwrite deleted data, instead of leaving it in free pages.
        self.db.execute("PRAGMA secure_delete = ON")
        with self.transaction():
            version = self._check_version()
        if version != FORMAT_VERSION:
            self._convert(version)
            self._configure_database()
            return
        with self.transaction():
            call_id_index.create_table(self.db)
            erasure_log.create_tables(self.db)
            route_lists.create_table(self.db)
            add_transaction_table(self.db)
            shared_bodies.create_triggers(self.db)
            segment_tables.create_tables(self.db)
        drop_renamed_tables(self.db, self.transaction)
        self._read_or_rebuild(
            partial(party_index.index_missing_records, self.db, self.transaction), party_index.recreate_tables
        )
        self._path.chmod(0o600)
        save_missing_lengths(self.directory)
        self.numbers = RecordKeyIndex(self.directory, self.db, self._notify)
        self.numbers.load()

    def _convert(self, version: int) -> None:
        """Convert a vault of an older format to the present one."""
        delete_old_key_indexes(self.directory)
        if version >= KEY_NAMES_SINCE:
            with self.transaction():
                migrate_in_place(self.db)
        else:
            self.set_journal_mode("DELETE")
            self.db.close()
            migrate(self._path, self.key_file, self._notify)
            self.db = self._connect()
        self._notify(
            f"vault converted from format {version} to {FORMAT_VERSION}: earlier releases cannot open it any more"
        )

    def _check_version(self) -> int:
        """Return the database's format version; create the tables of a new one. Raises StoreVersion, ConfigError."""
        (version,) = self.db.execute("PRAGMA user_version").fetchone()
        if version == 0:
            create_tables(self.db)
            self.db.execute("INSERT INTO vault VALUES ('member', ?)", (fingerprint(self._secret),))
            version = FORMAT_VERSION
        elif version not in {FORMAT_VERSION, *CONVERTIBLE_VERSIONS}:
            raise StoreVersion(
                "unsupported vault format version",
                where=str(self._path),
                expected=FORMAT_VERSION,
                actual=version,
                hint="Use the ledgerd release that wrote the vault",
            )
        row = self.db.execute("SELECT value FROM vault WHERE name = 'member'").fetchone()
        if row is None or row[0] != fingerprint(self._secret):
            raise ConfigError(
                "the vault was created with a different member secret",
                where=str(self.directory),
                hint="Use the secret that the vault was created with. No other secret can decrypt it",
            )
        return int(version)

    def _read_or_rebuild[T](self, read: Callable[[], T], build: Callable[[sqlite3.Connection], None]) -> T:
        """Return the result of ``read``. If the tables that it reads are damaged, rebuild them first with ``build``."""
        try:
            return read()
        except ValueError:
            pass
        except sqlite3.DatabaseError as error:
            if not is_damage(error):
                raise
        self._notify("vault index is damaged: rebuilding, up to a minute for each million records")
        # If the records are damaged as well, this raises, and nothing is changed.
        self.db.execute("SELECT sum(length(content)) FROM record").fetchone()
        with self.transaction():
            build(self.db)
        drop_renamed_tables(self.db, self.transaction)
        party_index.index_missing_records(self.db, self.transaction)
        return read()


@contextmanager
def freeze(files: VaultFiles) -> Iterator[Callable[[], None]]:
    """Keep the database file complete and unchanged while a backup copies it.

    Other threads cannot write to the vault until the yielded function is called. Open the key files before calling it,
    because other threads may replace them afterwards. Raises StoreError. If that happens at the end of the ``with``
    block, the copy is unusable.
    """
    with files.copy_lock, ExitStack() as held:
        held.enter_context(files.lock)
        with files.converted_errors():
            files.set_journal_mode("WAL")
            (pages,) = files.db.execute("PRAGMA wal_autocheckpoint").fetchone()
            files.truncate_write_ahead_log()
            files.db.execute("PRAGMA wal_autocheckpoint = 0")
        files.is_copied = True
        try:
            yield held.close
        finally:
            held.close()
            with files.lock, files.converted_errors():
                files.is_copied = False
                files.db.execute(f"PRAGMA wal_autocheckpoint = {pages}")
                # Data that was erased meanwhile is still in it.
                files.truncate_write_ahead_log()
