"""Sets a node's store aside, so that the node fetches the chain from its peers again. Everything else stays.

An interrupted reset can be repeated, because the permit to create a store is written last.

Source: docs/operate/node.md, "Repair the store".
"""

import os
from pathlib import Path
from typing import Final

from ledger.storage.data_directory import lock
from ledger.storage.durable_files import disk_errors, is_present, sync_directory
from ledger.storage.rebuilt_rows import DAMAGED_DIRECTORY, NEW_DIRECTORY, REBUILD_DIRECTORY
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.setup.data_directory import STORE, VAULT, permit_creation

OLD_STORES: Final = "old-stores"
"""Name of the folder in a data directory that has what was set aside. Beside it may be another file system."""
_OF_STORE: Final = (
    *("db", "segments", "records", "first-height", REBUILD_DIRECTORY, NEW_DIRECTORY, DAMAGED_DIRECTORY),
    *("FORMAT.new", "FORMAT"),
)


def reset_store(data: Path, *, home: Path, now_ms: int, permits_vault: bool) -> Path | None:
    """Return where the store is now; None if there was none. Raises StoreLocked if the node is running, StoreError.

    home: its owner gets the data directory, if that is missing too.
    """
    parts = [STORE, VAULT] if permits_vault else [STORE]
    with disk_errors(data):
        if not is_present(data):
            permit_creation(data, parts, owner_from=home)
            return None
        with keep_owner(data, only_changed=True):
            held = lock(data, hint="Stop the node first")
            try:
                aside = _set_aside(data, data / OLD_STORES / str(now_ms))
                permit_creation(data, parts, owner_from=home)
            finally:
                os.close(held)
    return aside


def _set_aside(data: Path, aside: Path) -> Path | None:
    names = [name for name in _OF_STORE if is_present(data / name)]
    if not names:
        return None
    aside.mkdir(mode=0o700, parents=True)
    for name in names:
        (data / name).rename(aside / name)
    sync_directory(aside)
    sync_directory(data)
    return aside
