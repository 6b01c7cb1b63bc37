"""Verifies a backup by restoring it into a temporary directory, where each store must open and pass its own checks.

Source: docs/operate/upkeep.md, "Backup and restore".
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from ledger.errors import LedgerError, StoreDamaged, StoreFull
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import VerifiedPortion
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.base.runtime.spool_files import RESTORING
from ledgerd.carrier.billing.legs.call_database import open_read_only
from ledgerd.carrier.books.books_file import BooksFile
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.doctor.file_findings import examine_accounts
from ledgerd.intake.vault.key_files import check_key_file_lines
from ledgerd.intake.vault.vault import Vault
from ledgerd.intake.vault.vault_check import check_vault
from ledgerd.node.backup.backup import restore_single_backup
from ledgerd.node.backup.backup_file import BackupReader
from ledgerd.node.backup.installation import SETTLEMENT_DATABASE, kind_of
from ledgerd.node.backup.whole_backup import restore_whole_backup
from ledgerd.setup.carrier_location import is_initialised

_Checks = dict[Path, Callable[[], object]]


def find_damage(backup: Path, source: Path) -> list[str]:
    """Return a line for each store that fails, with its original path. Raises OSError.

    source: the directory that was backed up, if the backup is that of a single node or agent.
    """
    # The default directory for temporary files is often small, or in memory.
    parent = os.environ.get("TMPDIR") or backup.parent
    with TemporaryDirectory(prefix=f"{backup.name}.", dir=parent) as folder, backup.open("rb") as file:
        reader = BackupReader(file, name=str(backup))
        originals = [root.path for root in reader.about.roots] or [str(source)]
        copies = [Path(folder, f"{number}.restored").absolute() for number in range(len(originals))]
        try:
            if reader.about.roots:
                restore_whole_backup(reader, copies, now_ms=now_ms())
            else:
                restore_single_backup(reader, copies[0])
            lines = [line for copy in copies for line in _examine(copy)]
        except StoreFull:
            return [f"{parent}: not enough space to restore the backup; set TMPDIR to a larger directory"]
        except LedgerError as error:
            lines = [f"{error.where}: {error.summary()}"]
    for copy, original in zip(copies, originals, strict=True):
        lines = [line.replace(str(copy / RESTORING), original).replace(str(copy), original) for line in lines]
    return lines


def _examine(root: Path) -> Iterator[str]:
    checks: _Checks = {path: partial(_check_sqlite, path) for path in root.rglob("*.sqlite")}
    checks |= {path: partial(_check_settlement, path) for path in root.rglob(SETTLEMENT_DATABASE)}
    checks |= {path: partial(check_key_file_lines, path) for path in root.rglob("keys-*.jsonl")}
    for marker in root.rglob("FORMAT"):
        if kind_of(marker.parent) == "node":
            checks[marker.parent] = partial(_check_store, marker.parent)
    if is_initialised(root):
        carrier = Carrier.open(root)
        checks[carrier.books] = BooksFile(root).read
        # Only here is it known which secret belongs to a vault.
        secrets = {chain.data: chain.member_secret for chain in carrier.stored_chains()} | {
            carrier.spool: carrier.secret
        }
        for directory, secret in secrets.items():
            if (database := directory / "vault" / "vault.sqlite").exists():
                checks[database] = partial(_check_vault, database, secret)
        yield from (f"{finding.about}: {finding.what}" for finding in examine_accounts(carrier))
    for path, check in sorted(checks.items()):
        try:
            check()
        except StoreFull:
            raise
        except LedgerError as error:
            yield f"{path}: {error.summary()}"


def _check_sqlite(path: Path) -> None:
    try:
        with closing(sqlite3.connect(path)) as db:
            (result,) = db.execute("PRAGMA quick_check(1)").fetchone()
    except sqlite3.Error as error:
        result = str(error)
    if result != "ok":
        raise StoreDamaged(f"the database is damaged: {result.splitlines()[-1]}")


def _check_vault(database: Path, secret: Path) -> None:
    _check_sqlite(database)
    with closing(Vault(database.parent, read_secret(secret))) as vault:
        _raise_first_damage(check_vault(vault))


def _check_store(directory: Path) -> None:
    with closing(LevelStore(directory, create=False, reserve_bytes=0)) as store:
        _raise_first_damage(store.verify_checksums(b""))


def _check_settlement(path: Path) -> None:
    with open_read_only(path):
        pass


def _raise_first_damage(portions: Iterable[VerifiedPortion]) -> None:
    for portion in portions:
        if portion.damage is not None:
            raise portion.damage
