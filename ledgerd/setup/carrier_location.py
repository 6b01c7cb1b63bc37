"""Finds the directory of the carrier or node. Every command imports this module, so it imports nothing heavy."""

import os
from pathlib import Path
from typing import Final

from ledger.errors import ConfigError
from ledger.storage.file_access import name_of_user
from ledgerd.base.runtime.file_owner import find_other_owner

HOME_VARIABLE: Final = "LEDGERD_HOME"
CHAIN_VARIABLE: Final = "LEDGERD_CHAIN"
DEFAULT_HOME: Final = "~/.ledgerd"
PACKAGED_HOME: Final = Path("/var/lib/ledgerd-serve")
"""The directory of the systemd unit. Commands use it if no other is named, and the default one has no carrier."""
SERVICE_UNIT: Final = "ledgerd-serve"
SETTINGS_FILE: Final = "carrier.toml"
PRIMARY_LINK_FILE: Final = "primary.json"
SERVICE_LINK_FILE: Final = "service.json"
STANDBY_COPY: Final = "standby-copy"
DEFAULT_NODE_HOME: Final = Path("/etc/ledgerd")
PACKAGED_NODE_DATA: Final = Path("/var/lib/ledgerd")
"""The only directory that the systemd unit lets a node write to."""
NODE_CONFIG_FILE: Final = "node.toml"
NODE_TOKEN_FILE: Final = "token"  # noqa: S105 - a file's name


def home_path(option: Path | None = None) -> Path:
    """Return the carrier's directory, which need not exist: that of ``new_home_path``, or else the packaged one."""
    return PACKAGED_HOME if is_packaged_default(option) else new_home_path(option)


def new_home_path(option: Path | None = None) -> Path:
    """Return where a carrier's directory is created: ``--home``, else ``LEDGERD_HOME``, else the default."""
    # Unlike Path.expanduser, this does not raise for a user without a home directory.
    return Path(os.path.expanduser(option or os.environ.get(HOME_VARIABLE) or DEFAULT_HOME)).absolute()  # noqa: PTH111


def is_packaged_default(option: Path | None = None) -> bool:
    """Return whether commands use PACKAGED_HOME although nobody has named it."""
    is_named = bool(option or os.environ.get(HOME_VARIABLE))
    return not is_named and not _has_service(new_home_path()) and _has_service(PACKAGED_HOME)


def yields_to_node(option: Path | None = None) -> bool:
    """Return whether a command that works on a node too is meant for the packaged node, and not for the service."""
    return is_packaged_default(option) and os.path.exists(PACKAGED_NODE_DATA / "FORMAT")  # noqa: PTH110


def explain_closed_home(option: Path | None = None) -> str:
    """Return advice if this user may not enter the named directory, or else the packaged one; otherwise nothing."""
    home = new_home_path(option) if option or os.environ.get(HOME_VARIABLE) else PACKAGED_HOME
    if not home.is_dir() or os.access(home, os.X_OK, effective_ids=True):
        return ""
    return f"{home} belongs to {name_of_user(home.stat().st_uid)}. To use it, run this command as root or as that user"


def start_command(home: Path) -> str:
    """Return the command that starts the service, standby or worker in a directory."""
    return f"systemctl start {SERVICE_UNIT}" if home == PACKAGED_HOME or find_other_owner(home) else "ledgerd serve"


def _has_service(home: Path) -> bool:
    return is_initialised(home) or is_standby(home) or is_worker(home)


def is_in_use(option: Path | None = None) -> bool:
    """Return whether commands work from a carrier's directory: one was named, or a default one exists.

    ``LEDGERD_HOME=/dev/null`` switches this off.
    """
    named = str(option or os.environ.get(HOME_VARIABLE, ""))
    return named != os.devnull and (bool(named) or _has_service(home_path()))


def is_initialised(home: Path) -> bool:
    """Return whether ``ledgerctl init`` has completed in a directory that this user can read."""
    return (home / SETTINGS_FILE).is_file()


def is_standby(home: Path) -> bool:
    """Return whether a directory is that of a standby which has not been promoted."""
    return (home / PRIMARY_LINK_FILE).is_file()


def is_worker(home: Path) -> bool:
    """Return whether a directory is that of a worker."""
    return (home / SERVICE_LINK_FILE).is_file()


def node_home_path(option: Path | None = None) -> Path:
    """Return a standalone node's directory, which need not exist: ``--home``, ``LEDGERD_HOME``, or the default."""
    return home_path(option) if option or os.environ.get(HOME_VARIABLE) else DEFAULT_NODE_HOME


def find_node_home(option: Path | None = None) -> Path | None:
    """Return the node's directory that commands work from; None if there is none, or a carrier's comes first.

    The packaged carrier's never does. The node's directory must have a token that this user can read, so the Debian
    package's own ``node.toml`` does not count.
    """
    if _has_service(new_home_path(option)):
        return None
    home = node_home_path(option)
    return home if all(os.access(home / name, os.R_OK) for name in (NODE_CONFIG_FILE, NODE_TOKEN_FILE)) else None


def find_plain_node_home(option: Path | None = None) -> Path | None:
    """Return the node's directory for a command that works on a carrier too, which comes first even if it is packaged.

    The Debian package's own ``node.toml`` counts only once it is in use.
    """
    home = node_home_path(option)
    if _has_service(home_path(option)) or not os.access(home / NODE_CONFIG_FILE, os.R_OK):
        return None
    signs_of_use = (home / NODE_TOKEN_FILE, PACKAGED_NODE_DATA / "FORMAT")
    is_named = bool(option or os.environ.get(HOME_VARIABLE))
    return home if is_named or any(map(os.path.exists, signs_of_use)) else None


def needs_billing_error(node_home: Path, hint: str = "") -> ConfigError:
    """Return the error for a command that only a carrier can run."""
    hint = hint or "For billing, move the node with ledgerctl adopt; see docs/operate/upgrade.md"
    return ConfigError("this command needs billing, which a standalone node lacks", where=str(node_home), hint=hint)
