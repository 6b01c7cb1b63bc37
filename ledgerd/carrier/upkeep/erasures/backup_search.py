"""Searches backups for what a vault has erased: backup files, restored ones, and snapshots.

Source: docs/operate/privacy.md, "Verify an erasure".
"""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import gettempdir
from typing import Final

from ledger.errors import ConfigError, StoreError
from ledger.storage.durable_files import disk_errors, is_directory, is_present, is_regular_file
from ledgerd.agent.dead_letters.erasure import ErasureTarget
from ledgerd.audit.unchecked import Unchecked
from ledgerd.backup.backup import write_member
from ledgerd.backup.backup_file import INFO_NAME, BackupReader
from ledgerd.base.runtime.copies.scratch_files import scratch_directory
from ledgerd.base.runtime.copies.sqlite_copies import read_sqlite
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.upkeep.erasures.copies import ForeignBackup, documents_in_backup, own_databases_in
from ledgerd.carrier.upkeep.erasures.stored_cdrs import StoredCdrs
from ledgerd.carrier.upkeep.erasures.verification import VerificationResult
from ledgerd.records.vault.schema import KEY_NAMES_SINCE
from ledgerd.records.vault.vault import Vault

_SEARCHED: Final = ("vault.sqlite", "keys-*.jsonl", "cursor", "letters.*", "calls-*")
"""A directory without any of these has nothing that a search reads."""
_WITHOUT_PRIVATE_DATA: Final = re.compile(r"(^|/)((rows|segments|archive)/[^/]+|calls\.duckdb)$")
"""The large files of a backup, which need not be unpacked."""
_PACKED_SUFFIXES: Final = frozenset(
    {".backup", ".unverified", ".tar", ".tgz", ".gz", ".bz2", ".xz", ".zst", ".zip", ".gpg", ".age", ".enc"}
)
"""A file with one of these that is not a backup file may be a compressed, encrypted or damaged one."""


@dataclass(frozen=True)
class BackupSearch:
    """Searches backups, and adds a line about each to ``result``."""

    vault: Vault
    letters: StoredCdrs
    target: ErasureTarget
    result: VerificationResult

    def search(self, path: Path) -> None:
        """Search a backup file, or a directory and each backup file in it. Raises ConfigError, StoreError."""
        with disk_errors(path, names_file=True):
            if not is_present(path):
                raise ConfigError("no such file or directory", where=f"--backup {path}")
            is_unpacked = is_directory(path) and any(next(path.rglob(pattern), None) for pattern in _SEARCHED)
            if is_unpacked:
                self._search_directory(path, str(path))
            files = self._list_files(path) if is_directory(path) else [path]
            outcomes = [self._search_file(file) for file in files]
        if not (is_unpacked or any(outcomes)):
            what = f"{path}, which has no backup of this vault; check the path, or omit this --backup"
            self.result.not_checked.append(Unchecked(what))

    def _list_files(self, top: Path) -> list[Path]:
        """Return the files below a directory, and name each place that is not entered."""

        def note(place: object, reason: str) -> None:
            self.result.open.append(f"{place}: not checked because {reason}")

        files = []
        for folder, folders, names in os.walk(top, onerror=lambda error: note(error.filename, "it cannot be read")):
            for path in (Path(folder, name) for name in (*folders, *names)):
                if is_regular_file(path):
                    files.append(path)
                elif path.is_symlink() and not Path(os.path.realpath(path)).is_relative_to(top.resolve()):
                    note(path, "it is a link to another place; specify its target with --backup")
        return sorted(files)

    def _search_file(self, file: Path) -> bool:
        """Search a file if it is a backup; return whether the result has a verdict on it."""
        with file.open("rb") as stream:
            is_backup = stream.read(len(INFO_NAME) + 1) == f"{INFO_NAME}\0".encode()
        if not is_backup:
            if is_packed := file.suffix.lower() in _PACKED_SUFFIXES:
                what = f"{file}, which is not a backup file; decompress or decrypt it, or move it elsewhere"
                self.result.not_checked.append(Unchecked(what))
            return is_packed
        try:
            with _unpacked(file) as folder:
                self._search_directory(folder, str(file))
        except ForeignBackup:
            # It may be older than this chain, or be another member's.
            self.result.open.append(f"{file}: not checked because it has no vault with this member secret")
            return False
        except StoreError as error:
            self.result.not_checked.append(Unchecked(f"{file}, which cannot be searched; {error.what}"))
        return True

    def _search_directory(self, folder: Path, name: str) -> None:
        vault = self.vault
        letters = self.letters
        result = self.result
        lost = vault.erasure_check.count_erased_keys_in(folder)
        documents = (letters.reader.parse(*document) for document in documents_in_backup(folder, vault))
        matches = [match for each in documents if (match := self.target.match(each)) and not letters.held.keeps(each)]
        sure = sum(match.is_sure for match in matches)
        databases = own_databases_in(folder, vault)
        mentions = sum(map(vault.erasure_check.count_erased_mentions_in, databases))
        if lost or not (sure or mentions):
            result.add(name, sum(lost.values()), "key", "delete this backup")
        if sure:
            result.add(name, sure, "CDR", "delete this backup")
        if mentions:
            result.add(name, mentions, "record", "delete this backup")
        if unsure := len(matches) - sure:
            result.open.append(f"{name}: {format_count(unsure, 'unreadable CDR')} may contain erased data")
        if any(map(_has_party_hashes, databases)):
            what = (
                "created by an earlier release; its database reveals who called whom to anyone with the member secret"
            )
            result.wrong.append(f"{name}: {what}; delete this backup")


@contextmanager
def _unpacked(backup: Path) -> Iterator[Path]:
    """Yield a temporary directory with the vaults and spools of a backup file. Raises StoreError."""
    with disk_errors(backup), scratch_directory(Path(gettempdir())) as folder, backup.open("rb") as file:
        for member in BackupReader(file, name=str(backup)).members():
            if not _WITHOUT_PRIVATE_DATA.search(member.name):
                write_member(folder / member.name, member)
        yield folder


def _has_party_hashes(database: Path) -> bool:
    """Return whether a vault's database has a format before 7, which contains hashes of callers and callees."""
    # A new vault has its format only in the write-ahead log.
    with read_sqlite(database) as db:
        return bool(db.execute("PRAGMA user_version").fetchone()[0] < KEY_NAMES_SINCE)
