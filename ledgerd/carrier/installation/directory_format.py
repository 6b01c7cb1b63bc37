"""The format number of a carrier's directory. The service stores it once it has converted everything to that format.

Source: docs/reference/stored-data.md, "Formats".
"""

import re
from pathlib import Path
from typing import Final

from ledger.errors import StoreDamaged, StoreVersion
from ledger.storage.durable_files import read_if_present, store_file

FORMAT_FILE: Final = "carrier.format"
FORMAT_VERSION: Final = 2
"""Format 2 needs no conversion. Its books have fields that release 1.9 would reject or ignore."""


def read_format(home: Path) -> int:
    """Return the format of a directory; 0 if it has no number. Raises StoreError, also for a later format."""
    path = home / FORMAT_FILE
    if (data := read_if_present(path)) is None:
        return 0
    if (found := re.fullmatch(rb"ledgerd carrier ([0-9]{1,9})\s*", data)) is None:
        hint = "Delete the file, and restart the service with the latest release that has run in this directory"
        raise StoreDamaged("the directory's format number cannot be read", where=str(path), hint=hint)
    if (version := int(found[1])) > FORMAT_VERSION:
        raise StoreVersion(
            "a later release has converted this directory",
            where=str(path),
            expected=f"at most {FORMAT_VERSION}",
            actual=version,
            hint="Install that release, or restore the backup that you made before the upgrade",
        )
    return version


def write_format(home: Path, version: int) -> None:
    """Store the format of a directory. Raises StoreError."""
    store_file(home / FORMAT_FILE, f"ledgerd carrier {version}\n".encode())


def not_converted(what: str, where: Path) -> StoreDamaged:
    """Return the error for data that is still in an earlier format."""
    hint = "Start or restart the service, which converts them. If it cannot, its log has the reason"
    return StoreDamaged(f"{what} have not been converted to the present format", where=str(where), hint=hint)
