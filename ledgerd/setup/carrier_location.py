"""Finds the directory of the carrier or node. Every command imports this module, so it imports nothing heavy."""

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
DEFAULT_NODE_HOME: Final = Path("/etc/ledgerd")
NODE_CONFIG_FILE: Final = "node.toml"
NODE_TOKEN_FILE: Final = "token"  # noqa: S105 - a file's name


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


def node_home_path(option: Path | None = None) -> Path:
    """Return a standalone node's directory, which need not exist: ``--home``, ``LEDGERD_HOME``, or the default."""
    return home_path(option) if option or os.environ.get(HOME_VARIABLE) else DEFAULT_NODE_HOME


def find_node_home(option: Path | None = None) -> Path | None:
    """Return the node's directory that commands work from; None if there is none, or a carrier's comes first.

    It must have a token that this user can read, so the Debian package's own ``node.toml`` does not count.
    """
    if any(is_kind(home_path(option)) for is_kind in (is_initialised, is_standby, is_worker)):
        return None
    home = node_home_path(option)
    return home if all(os.access(home / name, os.R_OK) for name in (NODE_CONFIG_FILE, NODE_TOKEN_FILE)) else None
