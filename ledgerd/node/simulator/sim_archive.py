"""A simulated archive of old blocks, for one node or for all. It may be unavailable or full, or may damage files."""

import io
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum
from pathlib import Path
from typing import Any, Final, cast

from ledger.errors import StoreError, StoreFull
from ledgerd.audit.archive.archive_file import Seekable
from ledgerd.audit.archive.storage import FolderStorage
from ledgerd.node.simulator.disk import flip_bit

ARCHIVING: Final = "while a file is archived"


class ArchiveFault(Enum):
    """The state of a simulated archive: working, or with one of three faults."""

    NONE = "works"
    AWAY = "is away"
    FULL = "is full"
    ALTERS = "alters what it is given"


class ArchiveState:
    """The contents of an archive.

    Attributes:
        files: contents by file name.
        trouble: the current fault, if any.
    """

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}
        self.trouble = ArchiveFault.NONE


class SimArchiveStorage(FolderStorage):
    """The access of one node to a simulated archive."""

    def __init__(self, archive_state: ArchiveState, point: Callable[[str], None]) -> None:
        """point: called at each step at which the node may crash; raises Crashed if it does."""
        super().__init__(Path("archive"))
        self._state = archive_state
        self._point = point

    def _open_files(self) -> dict[str, bytes]:
        if self._state.trouble is ArchiveFault.AWAY:
            raise StoreError("the archive storage is unavailable", where=self.name)
        return self._state.files

    def exists(self, name: str) -> bool:
        """Return whether the archive has a file. Raises StoreError if the archive is unavailable."""
        return name in self._open_files()

    def names(self) -> list[str]:
        """Return the names of all files in the archive, sorted. Raises StoreError if the archive is unavailable."""
        return sorted(self._open_files())

    @contextmanager
    def open_file(self, name: str) -> Iterator[Seekable]:
        """Open a file for reading. Raises StoreError if it does not exist, or the archive is unavailable."""
        data = self._open_files().get(name)
        if data is None:
            raise StoreError("archive file not found", where=self.location_of(name))
        yield io.BytesIO(data)

    def draft_path(self, name: str, work: Path) -> Path:
        """Return a simulated temporary file, in which an archive file is written before ``put`` stores it."""
        self._open_files()
        # It has all methods of Path that are used for drafts.
        return cast("Path", _Draft(str(work / name), self._point))

    def _publish_draft(self, draft: Path, name: str) -> None:
        files = self._open_files()
        if self._state.trouble is ArchiveFault.FULL:
            raise StoreFull("the archive storage is full", where=self.location_of(name))
        self._point(ARCHIVING)
        data = cast("_Draft", draft).data
        if self._state.trouble is ArchiveFault.ALTERS:
            data = flip_bit(data)
        files[name] = data
        self._point(ARCHIVING)


class _Draft:
    """A simulated temporary file. It has the methods of Path that are used for drafts."""

    def __init__(self, name: str, point: Callable[[str], None]) -> None:
        self.data = b""
        self._name = name
        self._point = point

    def __str__(self) -> str:
        return self._name

    def open(self, mode: str) -> Any:
        """Open the file for writing or reading."""
        return io.BytesIO(self.data) if mode == "rb" else _DraftWriter(self, self._point)

    def unlink(self, *, missing_ok: bool) -> None:
        """Delete the file."""


class _DraftWriter(io.BytesIO):
    """A temporary file opened for writing."""

    def __init__(self, draft: _Draft, point: Callable[[str], None]) -> None:
        super().__init__()
        self._draft = draft
        self._point = point

    def write(self, data: Any) -> int:
        """Write data. The node may crash before that."""
        self._point(ARCHIVING)
        return super().write(data)

    def close(self) -> None:
        """Save the contents in the draft."""
        if not self.closed:
            self._draft.data = self.getvalue()
        super().close()
