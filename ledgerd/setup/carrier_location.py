"""Finds the carrier's directory. Every command imports this module, so it imports nothing heavy."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

HOME_VARIABLE: Final = "LEDGERD_HOME"
CHAIN_VARIABLE: Final = "LEDGERD_CHAIN"
DEFAULT_HOME: Final = "~/.ledgerd"
SETTINGS_FILE: Final = "carrier.toml"
PRIMARY_LINK_FILE: Final = "primary.json"
SERVICE_LINK_FILE: Final = "service.json"
STANDBY_COPY: Final = "standby-copy"


def home_path(option: Path | None = None) -> Path:
    """Return the carrier's directory, which need not exist: ``--home``, else ``LEDGERD_HOME``, else the default."""
    # Unlike Path.expanduser, this does not raise for a user without a home directory.
    return Path(os.path.expanduser(option or os.environ.get(HOME_VARIABLE) or DEFAULT_HOME)).absolute()  # noqa: PTH111


def is_in_use(option: Path | None = None) -> bool:
    """Return whether commands work from a carrier's directory: one was named, or the default one exists.

    ``LEDGERD_HOME=/dev/null`` switches this off.
    """
    named = str(option or os.environ.get(HOME_VARIABLE, ""))
    kinds = is_initialised, is_standby, is_worker
    return named != os.devnull and (bool(named) or any(is_kind(home_path()) for is_kind in kinds))


def is_initialised(home: Path) -> bool:
    """Return whether ``ledgerctl init`` has completed in a directory that this user can read."""
    return os.path.isfile(home / SETTINGS_FILE)  # noqa: PTH113 - Path.is_file raises without permission


def is_standby(home: Path) -> bool:
    """Return whether a directory is that of a standby which has not been promoted."""
    return os.path.isfile(home / PRIMARY_LINK_FILE)  # noqa: PTH113 - Path.is_file raises without permission


def is_worker(home: Path) -> bool:
    """Return whether a directory is that of a worker."""
    return os.path.isfile(home / SERVICE_LINK_FILE)  # noqa: PTH113 - Path.is_file raises without permission
