"""Creates the files in which a proxy keeps its CDRs and its calls in progress, for ``ledgerctl connect``.

Source: docs/connect/kamailio.md, "Store dialogs".
"""

import contextlib
import os
import pwd
import sqlite3
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError
from ledgerd.agent.discovery.dialog_store import add_cleaning, create_dialog_store
from ledgerd.agent.discovery.source import ProxyFiles
from ledgerd.agent.sources.erasure.proxy_dialogs import link_to_dialogs

SPOOL_DIRECTORY_MODE: Final = 0o2770
SPOOL_MODE: Final = 0o660
"""The agent is in the proxy's group, and erases the CDRs that it has stored."""


def create_proxy_files(files: ProxyFiles) -> Iterator[Path]:
    """Create what is missing, owned by the proxy's user, and yield each new file. Raises ConfigError."""
    with _explaining_errors(files.spool):
        _create_directory(files.spool.parent, SPOOL_DIRECTORY_MODE, files.platform)
        if not files.spool.exists():
            files.spool.touch()
            files.spool.chmod(SPOOL_MODE)
            _give_to(files.platform, files.spool)
            yield files.spool
        with contextlib.suppress(PermissionError):
            files.spool.chmod(files.spool.stat().st_mode | SPOOL_MODE)
    if files.dialogs is None:
        return
    with _explaining_errors(files.dialogs):
        _create_directory(files.dialogs.parent, 0o755, files.platform)
        # A proxy that was started too early has left an empty file.
        if not files.dialogs.exists() or not files.dialogs.stat().st_size:
            create_dialog_store(files.dialogs, files.platform)
            _give_to(files.platform, files.dialogs)
            yield files.dialogs
        # Whoever may not change the files of a connected proxy can still check it.
        if os.access(files.dialogs, os.W_OK):
            add_cleaning(files.dialogs)
        with contextlib.suppress(PermissionError):
            _share_dialogs(files.dialogs, files.spool)


def _share_dialogs(store: Path, spool: Path) -> None:
    """Let an erasure find and read the store. The agent is in the proxy's group."""
    for file in (store, Path(f"{store}-wal"), Path(f"{store}-shm")):
        with contextlib.suppress(FileNotFoundError):
            file.chmod(file.stat().st_mode | stat.S_IRGRP)
    link = link_to_dialogs(spool)
    if link.resolve() != store.resolve():
        link.unlink(missing_ok=True)
        link.symlink_to(store)


def _create_directory(path: Path, mode: int, user: str) -> None:
    if not path.exists():
        path.mkdir(parents=True)
        _give_to(user, path)
        path.chmod(mode)


def _give_to(user: str, path: Path) -> None:
    """Change the owner, unless the proxy runs as the present user: that is not root, or there is no such account."""
    if os.geteuid() == 0:
        with contextlib.suppress(KeyError):
            account = pwd.getpwnam(user)
            os.chown(path, account.pw_uid, account.pw_gid)


@contextlib.contextmanager
def _explaining_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, sqlite3.Error) as error:
        cause = error.strerror if isinstance(error, OSError) else str(error)
        hint = "Run this command as root" if isinstance(error, PermissionError) else ""
        raise ConfigError(f"cannot create the proxy's file: {cause}", where=str(path), hint=hint) from None
