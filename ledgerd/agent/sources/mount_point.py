"""Tells the empty mount point of an unmounted share from the directory of a switch that has no calls.

Device numbers change with each mount, so only the fact that the directory was a mount point is remembered.

Source: docs/operate/sources.md, "Shares".
"""

import os
from pathlib import Path

from ledger.errors import StoreError
from ledger.storage.durable_files import is_regular_file
from ledgerd.agent.sources.position_file import PositionFile


class MountPoint:
    """The directory of one source, which may be a mount point."""

    def __init__(self, directory: Path, *, positions: Path, name: str) -> None:
        """positions: the directory with the files of all watches. name: that of the watch."""
        self._directory = directory
        self._file = PositionFile(positions / f"{name}.mount.json", str)

    def check(self) -> None:
        """Raise StoreError if the directory was a mount point, and now is an ordinary one without files. Blocks.

        Raises OSError too.
        """
        was_mounted = self._file.read() == str(self._directory)
        if os.path.ismount(self._directory.resolve()):
            if not was_mounted:
                self._file.write(str(self._directory))
        elif was_mounted and not self._has_files():
            hint = f"Mount it. If it is now a local directory, delete {self._file.path}"
            raise StoreError("the directory is no longer mounted", where=str(self._directory), hint=hint)
        elif was_mounted or self._file.is_damaged:
            # The platform now writes to the local directory.
            self._file.path.unlink(missing_ok=True)

    def _has_files(self) -> bool:
        """Return whether there is a visible file. A start before the first mount leaves done/ and failed/ behind."""
        return any(is_regular_file(path) for path in self._directory.glob("[!.]*"))
