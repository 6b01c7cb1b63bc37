"""Keeps the file of an import, encrypted, until the import has finished, so that it can be resumed.

The files are beside the copies of the router's tables, which neither backups nor the standby get.

Source: docs/operate/privacy.md, "Where data is stored".
"""

import shutil
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import disk_errors, replace_file, sync_directory
from ledgerd.base.runtime.spool_files import COPIES_SUFFIX
from ledgerd.records.vault.vault import Vault

_LENGTH_BYTES: Final = 4


def kept_directory(spool: Path) -> Path:
    """Return the directory with the kept files of a router. Each is named after its import's ID."""
    return spool.with_name(spool.name + COPIES_SUFFIX) / "imports"


def write_kept(path: Path, vault: Vault, parts: Iterable[bytes]) -> None:
    """Store parts that are not empty, durably. Raises StoreError."""

    def encrypted() -> Iterator[bytes]:
        index = -1
        for index, part in enumerate(parts):
            yield _frame(vault, part, path, index)
        # An empty part marks the end, so that a truncated file is noticed.
        yield _frame(vault, b"", path, index + 1)

    with disk_errors(path):
        for directory in (path.parent.parent, path.parent):
            directory.mkdir(mode=0o700, exist_ok=True)
            sync_directory(directory.parent)
        replace_file(path, encrypted())


def _frame(vault: Vault, part: bytes, path: Path, index: int) -> bytes:
    sealed = vault.encrypt_with_member_secret(part, f"{path.name}/{index}".encode())
    return len(sealed).to_bytes(_LENGTH_BYTES) + sealed


def read_kept(path: Path, vault: Vault) -> Iterator[bytes]:
    """Yield the parts of a file. Raises StoreDamaged if it is missing or damaged, and OSError."""
    try:
        with path.open("rb") as stream:
            size = path.stat().st_size
            index = 0
            while True:
                sealed = stream.read(min(int.from_bytes(stream.read(_LENGTH_BYTES)), size))
                if not (part := vault.decrypt_with_member_secret(sealed, f"{path.name}/{index}".encode())):
                    return
                yield part
                index += 1
    except FileNotFoundError, StoreDamaged:
        raise StoreDamaged("the copy of the file is missing or damaged", where=str(path)) from None


def delete_kept_files(spool: Path) -> None:
    """Delete the files of all unfinished imports, as an erasure must. Raises StoreError."""
    with disk_errors(kept_directory(spool)), suppress(FileNotFoundError):
        shutil.rmtree(kept_directory(spool))
