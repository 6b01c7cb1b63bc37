"""Backs up a running process, which keeps its files unchanged until they are copied.

The program that makes the backup talks to the process through a socket::

    backup    W: with the chain, or N: without
    process   the list of files (``FileList``), once all of them are kept unchanged
    backup    O: the short-lived files are open
    process   the rows of the store in groups; an empty group ends them
    backup    . from time to time while it copies the files, and E at the end
    process   K: no file has changed. If K does not come, the backup has failed

Each answer of the process, except K, is preceded by its length (4 bytes).

Source: docs/operate/backup.md, "Back up and restore".
"""

import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import gettempdir
from typing import BinaryIO, Final

from ledger.codec import decode, encode
from ledger.errors import ConfigError, LedgerError, StoreDamaged, StoreError
from ledger.storage import data_directory
from ledger.storage.durable_files import disk_errors, is_regular_file, store_error_of
from ledger.storage.leveldb import LevelStore
from ledger.storage.leveldb_log_repair import has_zeroed_page
from ledgerd.backup.files_to_copy import (
    DAMAGED_STORE,
    BackupParts,
    FileList,
    FileToCopy,
    encode_rows,
    freeze_parts,
    list_files,
    read_spool_path,
    spool_files,
)
from ledgerd.base.runtime.control_socket import SOCKET_NAME, listening, socket_address
from ledgerd.base.runtime.copies.scratch_files import remove_abandoned, scratch_directory
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.process.file_limit import raise_file_limit
from ledgerd.base.runtime.spool_files import FORMAT_LINE, lock_spool
from ledgerd.setup.data_directory import SPOOL_PATH_FILE

OPEN_TIMEOUT_S: Final = 10.0
"""Time limit for opening the short-lived files. It is short, because the vault stays locked until they are open."""
RESPONSE_TIMEOUT_S: Final = 120.0
"""Time limit for the next message of the other process."""


@contextmanager
def serve_backups(parts: BackupParts) -> Iterator[None]:
    """Answer backup requests in a thread until the context ends. Logs a warning if the socket cannot be created."""
    remove_abandoned(parts.directory)
    with ExitStack() as stack:
        try:
            listener = stack.enter_context(listening(parts.directory, backlog=1))
        except OSError as error:
            path = parts.directory / SOCKET_NAME
            get_log("backup").warning("backup socket could not be created", where=str(path), reason=error.strerror)
        else:
            threading.Thread(target=_accept_requests, args=(listener, parts), name="backup", daemon=True).start()
        yield


def _accept_requests(listener: socket.socket, parts: BackupParts) -> None:
    log = get_log("backup")
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        with connection:
            try:
                _send_backup(connection, parts)
                log.info("backup finished")
            except (OSError, LedgerError) as error:
                reason = error.sentence() if isinstance(error, LedgerError) else str(error)
                log.warning("backup failed", reason=reason)


def _send_backup(connection: socket.socket, parts: BackupParts) -> None:
    connection.settimeout(OPEN_TIMEOUT_S)
    with_chain = _receive(connection) == b"W"
    with freeze_parts(parts, with_chain=with_chain) as still:
        _send(connection, encode(still.files))
        if _receive(connection) != b"O":
            raise ConnectionAbortedError("the backup was cancelled")
        still.opened()
        connection.settimeout(RESPONSE_TIMEOUT_S)
        for portion in encode_rows(still.rows):
            _send(connection, portion)
        _send(connection, b"")
        while _receive(connection) != b"E":
            pass
    # Leaving the context above without an error shows that no file has changed.
    connection.sendall(b"K")


def _receive(connection: socket.socket) -> bytes:
    said = connection.recv(1)
    if not said:
        raise ConnectionAbortedError("the backup was cancelled")
    return said


def _send(connection: socket.socket, data: bytes) -> None:
    connection.sendall(len(data).to_bytes(4) + data)


PROGRESS_INTERVAL_S: Final = 1.0
"""Time between messages that tell the process that the copy continues."""


@dataclass(frozen=True, slots=True)
class BackupSource:
    """The files and database rows that a backup copies. They do not change until it is finished.

    Attributes:
        kind: ``node`` or ``agent``.
        short_lived: open files with their sizes, by name in the backup.
        long_lived: files that are still to be opened.
        rows: groups of encoded rows, which must be read before the files.
        report_progress: must be called often while files are copied.
        finish: must be called at the end; raises StoreError if a file has changed.
    """

    kind: str
    short_lived: dict[str, tuple[BinaryIO, int]]
    long_lived: list[FileToCopy]
    rows: Iterator[bytes]
    report_progress: Callable[[], None] = lambda: None
    finish: Callable[[], None] = lambda: None
    damage: StoreDamaged | None = None
    """What is wrong with the store, if the copy of its rows would not show that."""


@contextmanager
def open_backup_source(directory: Path, *, with_chain: bool) -> Iterator[BackupSource]:
    """Yield the files and rows to back up, from the running process or from its directory. Raises LedgerError."""
    # A spool may have thousands of files, which are all open at the same time.
    raise_file_limit()
    with ExitStack() as stack:
        asked = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        try:
            with socket_address(directory) as address:
                asked.connect(address)
        except FileNotFoundError, NotADirectoryError, ConnectionRefusedError:
            yield stack.enter_context(_open_stopped_source(directory, with_chain=with_chain))
            return
        except OSError as error:
            raise store_error_of(error, directory / SOCKET_NAME) from error
        yield _open_running_source(stack, asked, with_chain=with_chain)


class _Connection:
    """The connection to the running process that is backed up. Raises StoreError if the process does not answer."""

    def __init__(self, stack: ExitStack, connection: socket.socket) -> None:
        connection.settimeout(RESPONSE_TIMEOUT_S)
        self._connection = connection
        self._answers = stack.enter_context(connection.makefile("rb"))
        self._reported_s = 0.0

    def send(self, word: bytes) -> None:
        try:
            self._connection.sendall(word)
        except OSError:
            raise _connection_lost_error() from None

    def report_progress(self) -> None:
        if time.monotonic() - self._reported_s > PROGRESS_INTERVAL_S:
            self.send(b".")
            self._reported_s = time.monotonic()

    def read_message(self) -> bytes:
        return self.read_bytes(int.from_bytes(self.read_bytes(4)))

    def read_bytes(self, size: int) -> bytes:
        try:
            data = self._answers.read(size)
        except OSError:
            raise _connection_lost_error() from None
        if len(data) != size:
            raise _connection_lost_error()
        return data


def _open_running_source(stack: ExitStack, connection: socket.socket, *, with_chain: bool) -> BackupSource:
    asked = _Connection(stack, connection)
    asked.send(b"W" if with_chain else b"N")
    files = decode(asked.read_message(), FileList)
    short_lived = _open_files(stack, files.short_lived)
    asked.send(b"O")

    def finish() -> None:
        asked.send(b"E")
        asked.read_bytes(1)

    return BackupSource(
        files.kind, short_lived, files.long_lived, iter(asked.read_message, b""), asked.report_progress, finish
    )


def _connection_lost_error() -> StoreError:
    return StoreError("the backup was interrupted", hint="Check the node's or agent's log, then retry")


@contextmanager
def _open_stopped_source(directory: Path, *, with_chain: bool) -> Iterator[BackupSource]:
    """Yield the files and rows of a stopped process, and lock its directory so that it cannot start."""
    begin = b""
    with suppress(OSError):
        begin = (directory / "FORMAT").read_bytes()
    vault = list_files(directory / "vault", "vault", "keys-*") + list_files(
        directory / "vault", "vault", "vault.sqlite*"
    )
    with ExitStack() as stack:
        if begin == FORMAT_LINE.encode():
            stack.callback(os.close, lock_spool(directory))
            yield BackupSource("agent", _open_files(stack, spool_files(directory)), vault, iter(()))
            return
        if not begin:
            raise ConfigError("not a node or agent data directory", where=str(directory))
        store, damage = _try_store_copy(stack, directory) if with_chain else (None, None)
        remains = []
        if damage is not None:
            remains = [file for name in ("db", "segments") for file in list_files(directory, DAMAGED_STORE, name)]
        with disk_errors(directory):
            stack.callback(os.close, data_directory.lock(directory))
        spool = read_spool_path(directory)
        if spool is not None:
            stack.callback(os.close, _lock_spool(spool, directory / SPOOL_PATH_FILE))
        still = stack.enter_context(
            freeze_parts(BackupParts("node", directory, store, None, spool), with_chain=with_chain, is_running=False)
        )
        yield BackupSource(
            "node",
            _open_files(stack, still.files.short_lived),
            [*vault, *still.files.long_lived, *remains],
            encode_rows(still.rows),
            damage=damage,
        )


def _try_store_copy(stack: ExitStack, directory: Path) -> tuple[LevelStore | None, StoreDamaged | None]:
    """Return a stopped node's store if all its rows can be read, and what is wrong with it."""
    where = str(directory / "db")
    try:
        store = stack.enter_context(_open_store_copy(directory))
        for _ in store.scan(b"", b"\xff"):
            pass
    except StoreDamaged as error:
        return None, StoreDamaged(error.what, where=where)
    if has_zeroed_page(directory / "db"):
        return store, StoreDamaged("the log has a page of zeros: it is damaged, or the power failed", where=where)
    if count := store.count_unfinished_bodies():
        # LevelDB takes a damaged end of its log for an interrupted write, and opens without it.
        what = f"the log lacks {format_count(count, 'stored transaction')}: it is damaged, or a write was interrupted"
        return store, StoreDamaged(what, where=where)
    return store, None


@contextmanager
def _open_store_copy(directory: Path) -> Iterator[LevelStore]:
    """Yield a temporary copy of a node's store, because opening the store itself could convert its files."""
    with scratch_directory(Path(gettempdir())) as folder:
        copy = folder / "copy"
        data_directory.copy_for_audit(directory, copy)
        store = LevelStore(copy, create=False, reserve_bytes=0, bodies_from=directory)
        try:
            yield store
        finally:
            store.close()


def _lock_spool(spool: Path, note: Path) -> int:
    """Lock the spool of a node's agent; return the file descriptor that holds the lock. Raises StoreError.

    note: the file that contains the path of the spool, to name it in the error.
    """
    if not is_regular_file(spool / "FORMAT"):
        raise StoreError(
            "the spool directory of this node's agent is missing",
            where=str(spool),
            hint=f"Mount the disk that contains it. If the spool no longer exists, delete {note}",
        )
    with disk_errors(spool):
        return lock_spool(spool)


def _open_files(stack: ExitStack, parts: list[FileToCopy]) -> dict[str, tuple[BinaryIO, int]]:
    found: dict[str, tuple[BinaryIO, int]] = {}
    for part in parts:
        # Files of a spool are deleted once their CDRs were delivered.
        with suppress(FileNotFoundError):
            file = Path(part.path).open("rb")  # noqa: SIM115 - closed by the stack
            stack.enter_context(file)
            # The others, such as the cursor, may have been replaced since they were listed.
            only_grows = part.name.startswith("vault/") or part.name.endswith((".seg", ".jsonl"))
            found[part.name] = file, part.size if only_grows else os.fstat(file.fileno()).st_size
    return found
