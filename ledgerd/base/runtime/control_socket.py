"""The Unix socket in the directory of a running service, through which commands reach it."""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

SOCKET_NAME: Final = "backup.sock"


@contextmanager
def socket_address(directory: Path, name: str = SOCKET_NAME) -> Iterator[str]:
    """Yield a short address for the socket in a directory, whose path may exceed the 107 bytes that Linux allows."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{fd}/{name}"
    finally:
        os.close(fd)


@contextmanager
def listening(directory: Path, *, backlog: int, name: str = SOCKET_NAME) -> Iterator[socket.socket]:
    """Yield the socket in a directory that this process has locked. At the end, ``accept`` fails. Raises OSError."""
    path = directory / name
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        # An earlier process may have left its socket.
        path.unlink(missing_ok=True)
        with socket_address(directory, name) as address:
            listener.bind(address)
        path.chmod(0o600)
        listener.listen(backlog)
        try:
            yield listener
        finally:
            path.unlink(missing_ok=True)
            with suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)
