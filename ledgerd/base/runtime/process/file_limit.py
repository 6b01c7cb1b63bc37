"""Raises the limit of open files, and limits connections, so that a process can always open the files it needs."""

import resource
from typing import Final

PORT_SHARE: Final = 3
"""The connections of one port may use a third of the files that this process may open."""

BACKLOG_SHARE: Final = 16


def raise_file_limit() -> None:
    """Raise the limit of open files to what the system allows: shells start programs with 1,024."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def connections_allowed(limit: int) -> int:
    """Return how many connections a port may have: ``limit``, or less if this process may open few files."""
    return _share_of_files(limit, PORT_SHARE)


def backlog_allowed(limit: int) -> int:
    """Return how many connections asyncio may accept at once: ``limit``, or less if this process may open few files.

    Connections over the limit of a port need a file, too, until they are closed.
    """
    return _share_of_files(limit, BACKLOG_SHARE)


def _share_of_files(limit: int, share: int) -> int:
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return limit if files == resource.RLIM_INFINITY else max(1, min(limit, files // share))
