"""What the system says of processes. They and their threads may end while it is read."""

import contextlib
from pathlib import Path


def children_of(pid: int) -> list[int]:
    """Return the processes that a process began and that it has not taken leave of; none where it is gone."""
    with contextlib.suppress(FileNotFoundError):
        tasks = list(Path(f"/proc/{pid}/task").iterdir())
        return [int(child) for task in tasks for child in _read(task / "children").split()]
    return []


def command_of(pid: int) -> bytes:
    """Return what a process was started with; nothing of one that has ended."""
    return _read(Path(f"/proc/{pid}/cmdline"))


def is_gone(pid: int) -> bool:
    """Tell whether a process has ended, whoever has yet to take note of it."""
    state = _read(Path(f"/proc/{pid}/stat")).rpartition(b")")[2].split()
    return not state or state[0] == b"Z"


def _read(file: Path) -> bytes:
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return file.read_bytes()
    return b""
