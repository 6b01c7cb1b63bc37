"""Reads a user's file in a process of its own, so that no file can take the memory of the service."""

import os
import pickle
import resource
import signal
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final

from ledger.errors import InputError, LedgerError, WorkInterrupted
from ledgerd.base.runtime.process.memory_limit import limit_memory
from ledgerd.base.runtime.process_channel import Channel, ChildProcess

MEMORY_BYTES_MAX: Final = 950 * 10**6
TIME_S_MAX: Final = 900
SMALL_TEXT_BYTES: Final = 8_192
"""Plain text up to this size is read without a worker, whose start would take far longer than the reading."""
_CHECK_INTERVAL_S: Final = 0.02
_RESERVED_FACTOR: Final = 3
_OVER_LIMIT_STATUS: Final = 3
_one_at_a_time: Final = threading.Lock()


def read_within_limits[T](path: Path, read: Callable[[], T]) -> T:
    """Return the result of ``read``, which parses the file at ``path``, within the limits on memory and time.

    The function and its result must be picklable. Raises LedgerError.
    """
    if _is_small_text(path):
        return read()
    # A worker that is ended cannot delete its temporary files.
    with (
        _one_at_a_time,
        tempfile.TemporaryDirectory(prefix="ledgerd-reader-") as folder,
        closing(ChildProcess(__name__)) as worker,
    ):
        try:
            worker.send(pickle.dumps((read, folder, MEMORY_BYTES_MAX)))
            result: T | LedgerError = pickle.loads(worker.receive())  # noqa: S301 - from our own child
        except EOFError, ConnectionError:
            # The spreadsheet library aborts if an allocation fails.
            if worker.process.wait() not in {_OVER_LIMIT_STATUS, -signal.SIGABRT}:
                raise WorkInterrupted("the process that reads the file failed", str(path)) from None
            limits = f"{MEMORY_BYTES_MAX // 10**6} MB of memory and {TIME_S_MAX // 60} minutes"
            hint = "Delete any cells far from the table, save it as CSV, or split it"
            raise InputError(f"the file cannot be read within {limits}", str(path), hint=hint) from None
    if isinstance(result, LedgerError):
        raise result
    return result


def _is_small_text(path: Path) -> bool:
    try:
        return path.is_file() and path.stat().st_size <= SMALL_TEXT_BYTES and "\0" not in path.read_text("utf-8")
    except OSError, UnicodeDecodeError:
        return False


def _enforce_limits(memory_bytes_max: int) -> None:
    """End this process when it exceeds a limit, or its parent is gone."""
    parent = os.getppid()
    deadline_s = time.monotonic() + TIME_S_MAX
    while os.getppid() == parent and time.monotonic() < deadline_s and _resident_bytes() <= memory_bytes_max:
        time.sleep(_CHECK_INTERVAL_S)
    os._exit(_OVER_LIMIT_STATUS)


def _resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def main() -> None:
    """Read the file that the parent names, and send back the result or the refusal."""
    channel = Channel(socket.socket(fileno=sys.stdin.fileno()))
    read, tempfile.tempdir, memory_bytes_max = pickle.loads(channel.receive())  # noqa: S301 - from our own parent
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    threading.Thread(target=_enforce_limits, args=(memory_bytes_max,), daemon=True).start()
    try:
        # The kernel's limit stops native code that keeps the thread from running. It also counts memory that DuckDB
        # has only reserved, and so is higher.
        with limit_memory(_RESERVED_FACTOR * memory_bytes_max):
            result = read()
    except LedgerError as error:
        result = error
    except MemoryError:
        os._exit(_OVER_LIMIT_STATUS)
    channel.send(pickle.dumps(result))


if __name__ == "__main__":
    main()
