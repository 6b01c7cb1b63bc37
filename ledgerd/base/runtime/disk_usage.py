"""Measures free space, size and growth of a data directory, and warns of key files that other users can read.

Source: docs/operate/sizing.md, "The disk".
"""

import asyncio
import os
import shlex
import shutil
import stat
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.file_owner import SNAPSHOTS_DIRECTORY

POLL_INTERVAL_S: Final = 60
SAMPLE_MS: Final = 10 * 60_000
"""Shortest interval between two samples. Over less time, compactions of the database would hide the growth."""
SAMPLES_MAX: Final = 145
"""Maximum number of samples to keep: those of a day."""


@dataclass(frozen=True, slots=True)
class DiskUsage:
    """Size and free space of a data directory.

    Attributes:
        free_bytes: free space that this process may use.
        store_bytes: size of all files in the data directory, including the vault.
        growth_bytes_per_day: growth during the last ``grown_ms``, per day; None in the first ten minutes.
        grown_ms: how long the growth was measured, a day at most.
    """

    free_bytes: int
    store_bytes: int
    growth_bytes_per_day: int | None = None
    grown_ms: int = 0


class DiskMonitor:
    """Measures the disk usage of one data directory.

    Attributes:
        usage: the latest measurement.
    """

    def __init__(self, directory: Path, *others: Path) -> None:
        """Measure once. Raises nothing: an unreadable directory has size 0 and no free space.

        others: further directories on the same disk, whose sizes are added.
        """
        self._directory = directory
        self._others = others
        self._samples: deque[tuple[int, int]] = deque(maxlen=SAMPLES_MAX)
        self._usage = DiskUsage(0, 0)
        self.measure(now_ms=steady_ms())

    @property
    def usage(self) -> DiskUsage:
        """Return the latest measurement, but the free space as it is now."""
        return replace(self._usage, free_bytes=free_bytes(self._directory))

    def measure(self, *, now_ms: int) -> None:
        """Measure the disk usage; takes milliseconds, because the sizes of all files are read."""
        store_bytes = sum(map(size_of, (self._directory, *self._others)))
        if not self._samples or now_ms - self._samples[-1][0] >= SAMPLE_MS:
            self._samples.append((now_ms, store_bytes))
        since_ms, before = self._samples[0]
        grown_ms = now_ms - since_ms
        is_known = grown_ms >= SAMPLE_MS
        growth = (store_bytes - before) * DAY_MS // grown_ms if is_known else None
        self._usage = DiskUsage(free_bytes(self._directory), store_bytes, growth, grown_ms)

    async def run(self) -> None:
        """Measure the disk usage every minute in a thread, until cancelled."""
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            await asyncio.to_thread(self.measure, now_ms=steady_ms())


def group_by_disk(directories: Iterable[Path]) -> list[list[Path]]:
    """Return the directories on each disk, without those that are inside an earlier one."""
    groups: dict[int, list[Path]] = {}
    for directory in map(Path.resolve, directories):
        try:
            device = directory.stat().st_dev
        except OSError:
            device = -1
        group = groups.setdefault(device, [])
        if not any(map(directory.is_relative_to, group)):
            group.append(directory)
    return list(groups.values())


def free_bytes(directory: Path) -> int:
    """Return the free space on the disk of a directory, 0 if it is unknown."""
    try:
        return shutil.disk_usage(directory).free
    except OSError:
        return 0


def warn_world_readable(paths: Iterable[Path | None]) -> None:
    """Log a warning for each directory or key file that all users can read, with the command that changes it.

    The permissions are not changed here, because a monitoring user may need them. Access for a group is no mistake.
    """
    # Imported late: programs that only measure the disk have no log.
    from ledgerd.base.runtime.logs import get_log

    for path in dict.fromkeys(path for path in paths if path is not None):
        try:
            mode = path.stat().st_mode
        except OSError:
            continue
        if mode & 0o007 and (stat.S_ISDIR(mode) or stat.S_ISREG(mode)):
            command = shlex.join(["chmod", "go=", str(path)])
            get_log("disk").warning("every user of this machine can read it", path=str(path), to_end_it=command)


def size_of(directory: Path) -> int:
    """Return the size of all files below a directory."""
    total = 0
    folders = [str(directory)]
    while folders:
        try:
            with os.scandir(folders.pop()) as entries:
                for entry in entries:
                    if entry.name == SNAPSHOTS_DIRECTORY:
                        continue
                    if entry.is_dir(follow_symlinks=False):
                        folders.append(entry.path)
                    else:
                        total += _size(entry)
        except OSError:
            continue
    return total


def _size(entry: os.DirEntry[str]) -> int:
    try:
        return entry.stat(follow_symlinks=False).st_size
    except OSError:
        return 0
