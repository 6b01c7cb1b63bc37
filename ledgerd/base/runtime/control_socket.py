"""The Unix socket in the directory of a running service, through which commands reach it."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

SOCKET_NAME: Final = "backup.sock"


@contextmanager
def socket_address(directory: Path) -> Iterator[str]:
    """Yield a short address for the socket in a directory, whose path may exceed the 107 bytes that Linux allows."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{fd}/{SOCKET_NAME}"
    finally:
        os.close(fd)
