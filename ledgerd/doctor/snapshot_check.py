"""Verifies a snapshot of a volume with the checks of a backup, without changing it.

Opening a store recovers it from the crash that a snapshot resembles, and so writes. The checks therefore run on a
temporary *view*. It has copies of most files, and links to the large ones that no check opens for writing: the
transactions, the settlement databases and the files of statements.

Source: docs/operate/snapshots.md, "Check a snapshot".
"""

import re
from collections.abc import Iterator
from contextlib import closing, suppress
from fnmatch import fnmatch
from pathlib import Path
from typing import Final

from ledger.errors import LedgerError, StoreDamaged
from ledger.storage.durable_files import is_directory
from ledger.storage.leveldb_log_repair import has_zeroed_page
from ledger.storage.rebuilt_rows import DAMAGED_DIRECTORY, REBUILD_DIRECTORY
from ledgerd.backup.installation import SETTLEMENT_DATABASE, TRAFFIC_FILES, kind_of
from ledgerd.backup.progress import ByteCounter, ShowProgress
from ledgerd.backup.volume_snapshot import VolumeSnapshot
from ledgerd.base.runtime.copies.scratch_files import scratch_directory
from ledgerd.base.runtime.count_format import format_count
from ledgerd.doctor.backup_check import examine_copies
from ledgerd.doctor.backup_contents import (
    Coverage,
    open_for_reading,
)
from ledgerd.records.vault.key_files import check_key_file_lengths

LINKED_BYTES_MIN: Final = 1 << 20
_WRITTEN: Final = re.compile(r"(^|/)(db/|vault/|index-|MANIFEST-)[^/]*$|\.sqlite[^/]*$|\.(ldb|sst|log|jsonl)$")
"""The files that opening a store, a vault or the books may write to."""
_REBUILT_IN_NODE: Final = ("records", DAMAGED_DIRECTORY, REBUILD_DIRECTORY)
_REBUILT_FILES: Final = (TRAFFIC_FILES, f"{SETTLEMENT_DATABASE}.index*", f"{SETTLEMENT_DATABASE}.damaged")


def find_snapshot_damage(snapshot: VolumeSnapshot, scratch: Path, coverage: Coverage, show: ShowProgress) -> list[str]:
    """Return a line for each store or file that fails. Raises StoreFull, OSError.

    scratch: the directory in which to make the view.
    """
    if snapshot.outside:
        return [
            f"{snapshot.root / name}: the symbolic link leads out of the snapshot, to {target}"
            for name, target in snapshot.outside.items()
        ]
    lines = []
    try:
        for node, spool in snapshot.missing_spools().items():
            lines.append(f"{node}: the spool of its agent, {spool}, is not in the snapshot")
    except StoreDamaged as error:
        lines.append(f"{error.where}: {error.summary()}")
    with scratch_directory(scratch) as folder:
        view = folder / "view"

        def original(text: str) -> str:
            return text.replace(str(view), str(snapshot.root))

        _make_view(snapshot, view, show)
        # Before the other checks, whose recovery removes the evidence.
        lines += _find_lost_writes(snapshot, view, coverage)
        lines += examine_copies({snapshot.root: view}, coverage, show, is_snapshot=True)
    coverage.rename(original)
    return list(map(original, lines))


def _make_view(snapshot: VolumeSnapshot, view: Path, show: ShowProgress) -> None:
    nodes = [folder for folder in snapshot.folders_with("FORMAT") if kind_of(snapshot.root / folder) == "node"]
    rebuilt = {node / name for node in nodes for name in _REBUILT_IN_NODE}
    snapshot.make_folders_and_links(view)
    copied = {}
    for name, size in snapshot.files():
        if not rebuilt.isdisjoint(name.parents) or any(fnmatch(name.name, pattern) for pattern in _REBUILT_FILES):
            continue
        # DuckDB looks for the log beside the real file, so the two must stay together.
        is_linked = name.name.startswith(SETTLEMENT_DATABASE) or (
            size >= LINKED_BYTES_MIN and not _WRITTEN.search(str(name))
        )
        if is_linked:
            (view / name).symlink_to(snapshot.root / name)
        else:
            copied[name] = size
    counter = ByteCounter(show, "copying indexes and vaults", sum(copied.values()))
    for name in copied:
        snapshot.copy_file(name, view, counter, is_durable=False)


def _find_lost_writes(snapshot: VolumeSnapshot, view: Path, coverage: Coverage) -> Iterator[str]:
    """Yield the damage that a backup notices while it copies, because a store opens in spite of it."""
    for vault in snapshot.folders_with("vault.sqlite"):
        try:
            check_key_file_lengths(view / vault)
        except StoreDamaged as error:
            yield f"{error.where}: {error.summary()}"
    for node in (view / folder for folder in snapshot.folders_with("FORMAT")):
        if not is_directory(node / "db"):
            continue
        if has_zeroed_page(node / "db"):
            yield f"{node / 'db'}: the log has a page of zeros: it is damaged, or the power failed"
        has_log = any(log.stat().st_size for log in node.glob("db/*.log"))
        # A store that cannot be opened gets its line from the other checks.
        with suppress(LedgerError), closing(open_for_reading(node)) as store:
            if count := store.count_unfinished_bodies():
                what = f"{node / 'db'}: the log lacks {format_count(count, 'stored transaction')}"
                if has_log:
                    subject = f"{format_count(count, 'transaction')} that {node / 'db'} does not list"
                    coverage.skip(subject, f"{what}, as it does if the snapshot was taken during a write")
                else:
                    yield f"{what}: it is missing or empty"
