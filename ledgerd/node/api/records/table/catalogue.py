"""The catalogue: which files make up the table of records.

Files never change. Each change of the table is one SQLite transaction that adds and removes files, so a crash leaves
either the old table or the new one, and at most some unlisted files, which the next start deletes. The catalogue has
the SHA-256 of each file and is authenticated as a whole, so a restart need not compare the table with the chain.

Source: docs/settle/records.md, "The table".
"""

import hashlib
import hmac
import os
import secrets
import sqlite3
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ledger.errors import StoreError, StoreVersion
from ledger.storage.durable_files import sync_directory
from ledgerd.base.runtime.clock import now_ms
from ledgerd.node.api.records.columns import TABLE_FORMAT
from ledgerd.node.api.records.table.snapshot import FileIdentity, Progress, RecordFile, Snapshot, SumsFile, TableFile

CATALOGUE_NAME: Final = "catalogue.sqlite"
SUBDIRECTORIES: Final = ("open", "closed", "sums", "scratch")
_SCHEMA: Final = """PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA wal_autocheckpoint = 64;
    CREATE TABLE IF NOT EXISTS file (name TEXT PRIMARY KEY, entry BLOB NOT NULL) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS progress (id INTEGER PRIMARY KEY, entry BLOB NOT NULL, mac BLOB NOT NULL)"""

_encode: Final = msgspec.msgpack.encode


class Catalogue:
    """The files of a table, and its progress. Thread-safe. Its methods raise OSError and sqlite3.Error.

    Attributes:
        snapshot: the current table. To read its files, use ``pinned``.
        suspects: names of files that may have changed, and whose checksum must be verified.
        damaged: names of files that have changed or are missing.
    """

    def __init__(
        self, directory: Path, secret: bytes, start: Progress, is_on_chain: Callable[[Progress], bool]
    ) -> None:
        """Open the catalogue, or create an empty one with the progress ``start``.

        Raises StoreVersion if it has been edited, or belongs to another chain, format or secret.
        """
        self.directory = directory
        self.suspects: set[str] = set()
        self.damaged: set[str] = set()
        self._key = hmac.digest(secret, b"ledgerd record table %d " % TABLE_FORMAT + start.chain_id, "sha256")
        self._lock = threading.Lock()
        self._version = 0
        self._readers: Counter[int] = Counter()
        self._garbage: dict[str, int] = {}
        """Files that are no longer listed, each with the first version of the table that does not have it."""
        self._files_mac = 0
        """XOR of the MACs of all entries, so that a change costs the same however many files there are."""
        directory.mkdir(mode=0o700, exist_ok=True)
        self._db = sqlite3.connect(directory / CATALOGUE_NAME, check_same_thread=False)
        try:
            self._db.executescript(_SCHEMA)
            self.snapshot = self._load(start, is_on_chain)
            self._delete_unlisted_files()
        except BaseException:
            self._db.close()
            raise
        self.find_suspects(self.snapshot.files)

    def _load(self, start: Progress, is_on_chain: Callable[[Progress], bool]) -> Snapshot:
        row = self._db.execute("SELECT CAST(entry AS BLOB), CAST(mac AS BLOB) FROM progress").fetchone()
        entries = [entry for (entry,) in self._db.execute("SELECT CAST(entry AS BLOB) FROM file")]
        if row is None and not entries:
            return Snapshot(start)
        for entry in entries:
            self._files_mac ^= self._entry_mac(entry)
        is_authentic = row is not None and hmac.compare_digest(row[1], self._mac(row[0], self._files_mac))
        # Two equal entries would cancel each other in the XOR.
        if not is_authentic or len(set(entries)) != len(entries):
            raise StoreVersion(
                "the records table was modified, or was built for a different chain, version or member secret"
            )
        progress = msgspec.msgpack.decode(row[0], type=Progress)
        if not is_on_chain(progress):
            raise StoreVersion("the records table ends at a block that is not in this node's chain")
        if progress.has_short_links and not start.has_short_links:
            raise StoreVersion("the records table needs whole partner references now that an archive is used")
        decode = msgspec.msgpack.Decoder(RecordFile | SumsFile).decode
        return Snapshot(progress).changed(progress, (), [decode(entry) for entry in entries])

    def _entry_mac(self, entry: bytes) -> int:
        return int.from_bytes(hmac.digest(self._key, b"file " + entry, "sha256"))

    def _mac(self, progress: bytes, files_mac: int) -> bytes:
        return hmac.digest(self._key, b"table " + files_mac.to_bytes(32) + progress, "sha256")

    def _delete_unlisted_files(self) -> None:
        listed = {file.name for file in self.snapshot.files}
        for name in SUBDIRECTORIES:
            (self.directory / name).mkdir(mode=0o700, exist_ok=True)
            for path in (self.directory / name).iterdir():
                if f"{name}/{path.name}" not in listed and not path.is_dir():
                    path.unlink()

    def close(self) -> None:
        """Close the catalogue. Later changes fail."""
        with self._lock:
            self._db.close()

    @contextmanager
    def pinned(self) -> Iterator[Snapshot]:
        """Yield the current table, and keep its files on disk meanwhile."""
        with self._lock:
            version = self._version
            snapshot = self.snapshot
            self._readers[version] += 1
        try:
            yield snapshot
        finally:
            with self._lock:
                self._readers -= Counter([version])
            self._delete_garbage()

    def commit(self, *, remove: Sequence[TableFile] = (), add: Sequence[TableFile] = (), **changes: Any) -> None:
        """Remove and add files, and change fields of the progress, atomically. A name may be in both lists."""
        with self._lock:
            self._commit({file.name for file in remove}, add, changes)
        self._delete_garbage()

    def update(self, file: TableFile, **changes: Any) -> None:
        """Change fields of a file's entry, unless the file is no longer listed."""
        with self._lock:
            for current in [listed for listed in self.snapshot.files if listed.name == file.name]:
                self._commit({file.name}, [replace(current, **changes)], {})

    def _commit(self, removed: set[str], added: Sequence[TableFile], changes: dict[str, Any]) -> None:
        progress = replace(self.snapshot.progress, **changes)
        files_mac = self._files_mac
        # The entries come from memory: those on disk may have been edited since they were authenticated.
        for file in [*(file for file in (self.snapshot.files if removed else ()) if file.name in removed), *added]:
            files_mac ^= self._entry_mac(_encode(file))
        with self._db:
            self._db.executemany("DELETE FROM file WHERE name = ?", [(name,) for name in removed])
            self._db.executemany("INSERT INTO file VALUES (?, ?)", [(file.name, _encode(file)) for file in added])
            entry = _encode(progress)
            self._db.execute("REPLACE INTO progress VALUES (0, ?, ?)", [entry, self._mac(entry, files_mac)])
        self.snapshot = self.snapshot.changed(progress, removed, added)
        self._files_mac = files_mac
        self._version += 1
        unlisted = removed - {file.name for file in added}
        self._garbage |= dict.fromkeys(unlisted, self._version)
        self.suspects -= unlisted
        self.damaged -= unlisted

    def _delete_garbage(self) -> None:
        with self._lock:
            oldest = min(self._readers, default=self._version)
            names = [name for name, version in self._garbage.items() if version <= oldest]
            for name in names:
                del self._garbage[name]
        for name in names:
            (self.directory / name).unlink(missing_ok=True)

    def scratch_path(self, suffix: str) -> Path:
        """Return an unused path for a temporary file."""
        return self.directory / "scratch" / f"{secrets.token_hex(8)}{suffix}"

    def place(self, draft: Path, name: str) -> FileIdentity:
        """Give a complete file its final name, durably. It is not part of the table until ``commit`` adds it."""
        with draft.open("rb") as file:
            os.fsync(file.fileno())
            digest = hashlib.file_digest(file, "sha256").digest()
        path = draft.replace(self.directory / name)
        sync_directory(path.parent)
        return FileIdentity(digest, _stamp_of(path), now_ms())

    def find_suspects(self, files: Sequence[TableFile]) -> None:
        """Add the files that have been touched since they were last verified to ``suspects``."""
        self.suspects.update(
            [file.name for file in files if _stamp_of(f"{self.directory}/{file.name}") != file.identity.stamp]
        )

    def verify(self, file: TableFile) -> bool:
        """Return whether a file still has its checksum. If it has not, add it to ``damaged``."""
        path = self.directory / file.name
        # Taken first, so that a change during the reading makes the file suspect again.
        stamp = _stamp_of(path)
        try:
            with path.open("rb") as opened:
                is_intact = hashlib.file_digest(opened, "sha256").digest() == file.identity.digest
        except OSError:
            is_intact = False
        if is_intact and stamp != file.identity.stamp:
            self.update(file, identity=replace(file.identity, stamp=stamp))
        (self.damaged.discard if is_intact else self.damaged.add)(file.name)
        self.suspects.discard(file.name)
        return is_intact

    def require_intact(self, files: Sequence[TableFile]) -> None:
        """Raise StoreError if one of the files is known to be damaged."""
        if self.damaged and any(file.name in self.damaged for file in files):
            raise StoreError("the records table is damaged and is being repaired", hint="Retry in a minute")


def _stamp_of(path: Path | str) -> int:
    """Return a value that changes whenever a file is written or replaced; 0 if it is missing.

    Unlike the modification time, the time of the last status change cannot be set back by the file's owner.
    """
    try:
        status = os.stat(path)  # noqa: PTH116 - called for every file of every query
    except OSError:
        return 0
    return status.st_ctime_ns ^ status.st_size
