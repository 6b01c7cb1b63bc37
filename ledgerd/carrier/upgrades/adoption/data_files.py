"""Copies the data of separate services, and divides the agent's work between the intake and the chain.

CDRs without a record go to the intake, which routes and counts them like new ones. Signed records stay with the vault.

Source: docs/operate/upgrade.md, "Move to `ledgerd serve`".
"""

import os
import shutil
import sqlite3
from collections.abc import Collection, Iterator
from contextlib import closing
from fnmatch import fnmatch
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError, LedgerError
from ledger.storage.data_directory import check_free_space
from ledger.storage.durable_files import is_directory, is_present, is_regular_file, sync_directory
from ledgerd.agent.building.pending_documents import PendingDocuments, read_waiting_rows
from ledgerd.agent.dead_letters.queue import DeadLetterQueue
from ledgerd.agent.delivery.outbox import Outbox
from ledgerd.agent.program.agent_trunks import read_assigned_trunks
from ledgerd.agent.spool.spool import RESERVE_BYTES, Spool
from ledgerd.backup.files_to_copy import SCRUB_PROGRESS_FILE
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.file_owner import VOLUME_NAMES
from ledgerd.base.runtime.keyfile import make_private_directory
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.upgrades.adoption.old_installation import OldInstallation
from ledgerd.carrier.upgrades.adoption.vault_merging import merge_vaults
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.records.vault.vault import Vault
from ledgerd.setup.data_directory import SPOOL_PATH_FILE

_NOT_COPIED: Final = ("LOCK", *VOLUME_NAMES, SPOOL_PATH_FILE, SCRUB_PROGRESS_FILE, "watch.copy", "*.spill")
_DRAIN_HINT: Final = "Run the node until ledgerctl doctor shows neither a backlog nor dead letters"
_NODE_VAULT: Final = "node-vault"
"""Where the node's own vault is until it has been merged."""


def copy_data(old: OldInstallation, chain: Chain) -> None:
    """Copy all data directories into a new carrier's directory. Raises StoreFull, ConfigError, OSError."""
    own_vault = old.node.data / "vault"
    places = [
        (old.node.data, chain.data),
        (own_vault, chain.path / _NODE_VAULT if old.agent_vault else chain.data / "vault"),
        (old.agent_vault, chain.data / "vault"),
        (old.spool, chain.carrier.spool),
        (old.settlement, chain.settlement),
    ]
    roots = {source.resolve() for source, _ in places if source is not None}
    if is_directory(old.node.spool) and old.node.spool.resolve() not in roots:
        _check_drained(old.node.spool)
        roots.add(old.node.spool.resolve())
    files = [
        pair for source, to in places if source and is_directory(source) for pair in _list_files(source, to, roots)
    ]
    check_free_space(chain.path, sum(source.stat().st_size for source, _ in files) + RESERVE_BYTES)
    for source, target in files:
        if is_directory(source):
            make_private_directory(target)
            continue
        shutil.copyfile(source, target)
        target.chmod(0o600)
        with target.open("rb") as stream:
            os.fsync(stream.fileno())


def _check_drained(directory: Path) -> None:
    """Raise ConfigError if the node's own spool, which a separate agent's replaces, still has calls."""
    with closing(Spool(directory)) as spool, closing(DeadLetterQueue(directory)) as letters:
        if spool.cursor.sequence < spool.end.sequence or len(letters):
            raise ConfigError("the node's spool has unrecorded calls", where=str(directory), hint=_DRAIN_HINT)


def _list_files(source: Path, target: Path, roots: Collection[Path]) -> Iterator[tuple[Path, Path]]:
    """Yield a directory and its contents with their targets, without sockets and without other ``roots``."""
    yield source, target
    for entry in sorted(source.iterdir()):
        if entry.resolve() in roots or any(fnmatch(entry.name, pattern) for pattern in _NOT_COPIED):
            continue
        if is_directory(entry):
            yield from _list_files(entry, target / entry.name, roots)
        elif is_regular_file(entry):
            yield entry, target / entry.name
        elif not is_present(entry):
            hint = "Mount the disk that the link points to, or delete the link"
            raise ConfigError("broken symbolic link", where=str(entry), hint=hint)


def sync_directories(root: Path) -> None:
    """Make the names of all files below a directory durable. Raises OSError."""
    for directory, _, _ in os.walk(root):
        sync_directory(Path(directory))


def arrange_data(old: OldInstallation, chain: Chain) -> dict[str, list[Trunk]]:
    """Merge the copied vaults and set up the intake; return the trunks that were assigned in the browser.

    The intake's secret must be the member secret, which encrypts incomplete calls. Raises LedgerError, OSError.
    """
    with closing(_open_copy(chain.data / "vault", old.agent_vault or old.node.data / "vault", old)) as vault:
        _merge_node_vault(old, chain.path / _NODE_VAULT, vault)
        if old.spool is not None:
            with closing(Vault(chain.carrier.spool / "vault", old.keys.secret)) as intake:
                _move_incomplete_calls(vault, intake)
            make_private_directory(chain.spool)
            for rules in chain.carrier.spool.glob("rules-*"):
                rules.rename(chain.spool / rules.name)
            _move_routed_dead_letters(chain)
        return read_assigned_trunks(vault)


def _open_copy(copy: Path, original: Path, old: OldInstallation) -> Vault:
    try:
        return Vault(copy, old.keys.secret)
    except LedgerError as error:
        raise type(error).from_error(error, where=str(original)) from None


def _merge_node_vault(old: OldInstallation, copy: Path, vault: Vault) -> None:
    original = old.node.data / "vault"
    if _has_records(copy):
        with closing(_open_copy(copy, original, old)) as source:
            with source.read_connection() as db:
                has_parts = bool(read_waiting_rows(db))
            if has_parts or Outbox(source).records:
                raise ConfigError("the node's vault has undelivered calls", where=str(original), hint=_DRAIN_HINT)
            try:
                merge_vaults(vault, source)
            except ConfigError as error:
                raise ConfigError.from_error(error, where=str(original)) from None
    if is_present(copy):
        shutil.rmtree(copy)


def _has_records(vault: Path) -> bool:
    """Return whether a vault has records, without its secret. A damaged one may have some."""
    if not is_present(file := vault / "vault.sqlite"):
        return False
    try:
        with closing(sqlite3.connect(file)) as db:
            tables = {name for (name,) in db.execute("SELECT name FROM sqlite_master")}.intersection(
                ("record", "record_block")
            )
            return not tables or any(db.execute(f"SELECT 1 FROM {table}").fetchone() for table in tables)  # noqa: S608 - names only
    except sqlite3.Error:
        return True


def _move_incomplete_calls(vault: Vault, intake: Vault) -> None:
    """Give the intake the documents that wait for the rest of their call, and the position in the spool."""
    for each in (vault, intake):
        Outbox(each)
        PendingDocuments(each)
    with vault.transaction() as old, intake.transaction() as new:
        new.executemany("INSERT INTO progress VALUES (?, ?, ?, ?)", old.execute("SELECT * FROM progress"))
        new.executemany("INSERT INTO waiting VALUES (?, ?, ?, ?, ?, ?, ?, ?)", old.execute("SELECT * FROM waiting"))
        old.execute("DELETE FROM progress")
        old.execute("DELETE FROM waiting WHERE body IS NOT NULL")


def _move_routed_dead_letters(chain: Chain) -> None:
    """Give the chain the dead letters whose partner and direction are already decided."""
    with closing(DeadLetterQueue(chain.carrier.spool)) as intake, closing(DeadLetterQueue(chain.spool)) as own:
        intake.move_to(own, [letter.id for letter in intake if letter.slip], now_ms())
