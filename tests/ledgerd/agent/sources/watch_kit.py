"""A watched directory, and the spool that its files go to."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from ledger.errors import LedgerError
from ledgerd.agent.sources.spooler import find_fault
from ledgerd.agent.sources.watched_files import FolderSettings, WatchedFolder
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.registry import Adapters

ADAPTERS = Adapters().by_name


class Desk:
    """Takes documents in as an intake does, or fails as told."""

    def __init__(self) -> None:
        self.kept: list[bytes] = []
        self.dead: list[bytes] = []
        self.failure: Exception | None = None

    async def keep(self, adapter: Adapter, found: Sequence[FoundDocument]) -> list[LedgerError | None]:
        if self.failure is not None:
            raise self.failure
        faults = [one.fault or find_fault(adapter, one.document) for one in found]
        self.kept += [one.document for one, fault in zip(found, faults, strict=True) if fault is None]
        self.dead += [one.document for one, fault in zip(found, faults, strict=True) if fault is not None]
        return faults


class Place:
    """A folder, what watches it, and the time."""

    def __init__(self, directory: Path, **settings: Any) -> None:
        self.directory = directory
        self.positions = directory.with_name(f"{directory.name}-spool") / "watch"
        self.positions.mkdir(parents=True, exist_ok=True)
        self.desk = Desk()
        self.now_ms = 0
        self.source = settings.pop("source", "kamailio")
        self.settings = FolderSettings("w", self.source, directory, **{"settle_s": 2, **settings})
        self.restart()

    def restart(self) -> None:
        adapter = ADAPTERS[self.source]
        self.folder = WatchedFolder(
            self.settings, adapter, self.desk.keep, steady_ms=lambda: self.now_ms, directory=self.positions
        )

    async def poll(self, seconds: int = 0) -> None:
        self.now_ms += seconds * 1000
        await self.folder.poll()

    def write(self, name: str, data: bytes, mtime_s: int = 1) -> None:
        (self.directory / name).write_bytes(data)
        os.utime(self.directory / name, (mtime_s, mtime_s))

    def names(self) -> list[str]:
        files = (path for path in self.directory.rglob("*") if not path.is_dir())
        return sorted(str(path.relative_to(self.directory)) for path in files)
