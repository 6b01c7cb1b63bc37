"""Restores a snapshot of a volume, and marks it like any restored backup.

Source: docs/operate/snapshots.md, "Restore a snapshot".
"""

import os
import stat
from pathlib import Path

from ledger.errors import ConfigError
from ledger.storage.durable_files import disk_errors, is_present
from ledgerd.backup.backup import finish_store, restoring
from ledgerd.backup.installation import kind_of
from ledgerd.backup.progress import ByteCounter, ShowProgress
from ledgerd.backup.volume_snapshot import VolumeSnapshot
from ledgerd.backup.whole_backup import mark_as_restored
from ledgerd.setup.carrier_location import SETTINGS_FILE
from ledgerd.setup.data_directory import SPOOL_PATH_FILE


def restore_snapshot(
    snapshot: VolumeSnapshot, target: Path | None, *, snapshot_ms: int, now_ms: int, show: ShowProgress
) -> None:
    """Copy a snapshot into a new or empty directory, or without one, restore it where it is. Raises LedgerError.

    Either can be repeated after an interruption.
    """
    for name, linked in snapshot.outside.items():
        hint = "Replace the link with the files of the same snapshot, or delete it"
        where = str(snapshot.root / name)
        raise ConfigError("the symbolic link leads out of the snapshot", where=where, actual=linked, hint=hint)
    if target is not None and target.resolve().is_relative_to(snapshot.root):
        hint = "Specify another directory, or use --in-place"
        raise ConfigError("the target directory is inside the snapshot", where=str(target), hint=hint)
    with disk_errors(target or snapshot.root, names_file=True):
        if target is None:
            try:
                _mark(snapshot, snapshot.root, snapshot_ms, now_ms)
            finally:
                _set_owners(snapshot, snapshot.root)
            return
        counter = ByteCounter(show, "restoring", sum(size for _, size in snapshot.files()))
        with restoring(target) as work:
            snapshot.make_folders_and_links(work)
            for name, _ in snapshot.files():
                snapshot.copy_file(name, work, counter, is_durable=True)
            _mark(snapshot, work, snapshot_ms, now_ms)
        for name, status in snapshot.entries.items():
            if not stat.S_ISLNK(status.st_mode) and is_present(target / name):
                (target / name).chmod(status.st_mode & 0o777 | 0o600)
        _set_owners(snapshot, target)


def _mark(snapshot: VolumeSnapshot, root: Path, snapshot_ms: int, now_ms: int) -> None:
    # The stores first: signing too early is the one mistake that cannot be repaired.
    for folder in snapshot.folders_with("FORMAT"):
        if kind_of(root / folder) == "node":
            finish_store(root / folder)
    mark_as_restored(root, snapshot_ms, now_ms)
    for node in snapshot.folders_with(SPOOL_PATH_FILE):
        # It names the spool of the original. The node writes it again.
        (root / node / SPOOL_PATH_FILE).unlink()
    for home in snapshot.folders_with(SETTINGS_FILE):
        # With the time of an old snapshot, the service would distrust the clock.
        (root / home / "last-run").touch(0o600)


def _set_owners(snapshot: VolumeSnapshot, root: Path) -> None:
    """As root, give each file the owner that it has in the snapshot, and a new one that of its folder."""
    if os.geteuid():
        return
    for path in (root, *root.rglob("*")):
        name = path.relative_to(root)
        status = next(snapshot.entries[known] for known in (name, *name.parents) if known in snapshot.entries)
        os.chown(path, status.st_uid, status.st_gid, follow_symlinks=False)
