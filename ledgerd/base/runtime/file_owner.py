"""Gives files that root creates in a service's directory to the service's user, so that the service can read them."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def keep_owner(directory: Path) -> Iterator[None]:
    """Give files that root creates in the ``with`` block to the owner of ``directory``."""
    try:
        yield
    finally:
        if os.geteuid() == 0:
            with contextlib.suppress(FileNotFoundError):
                _change_owner(directory, directory.stat())


def _change_owner(directory: Path, owner: os.stat_result) -> None:
    if owner.st_uid == 0:
        return
    for _, folders, files, at in os.fwalk(directory):
        for name in (*folders, *files):
            # The service may have created links here, whose targets must keep their owner.
            with contextlib.suppress(OSError):
                fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=at)
                try:
                    found = os.fstat(fd)
                    if found.st_uid == 0 and (found.st_nlink == 1 or stat.S_ISDIR(found.st_mode)):
                        os.fchown(fd, owner.st_uid, owner.st_gid)
                finally:
                    os.close(fd)
