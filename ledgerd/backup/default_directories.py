"""Chooses what a backup takes if no directory is named.

Source: docs/operate/backup.md, "Back up and restore".
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledgerd.base.runtime.file_owner import VOLUME_NAMES
from ledgerd.setup.carrier_location import (
    DEFAULT_NODE_HOME,
    HOME_VARIABLE,
    PACKAGED_HOME,
    PACKAGED_NODE_DATA,
    find_plain_node_home,
    is_initialised,
    is_standby,
    new_home_path,
)
from ledgerd.setup.node_directory import NodeDirectory

_PACKAGED_CONFIGURATIONS: Final = (DEFAULT_NODE_HOME, Path("/etc/ledger-agent"))
_PACKAGED_DATA: Final = (PACKAGED_NODE_DATA, Path("/var/lib/ledger-agent"), Path("/var/lib/ledger-settle"))
"""With the above, where the Debian package's separate services have their files."""


class DefaultDirectories(NamedTuple):
    """The directories of a backup, and those of the package that are in use besides."""

    included: Sequence[Path]
    left_out: Sequence[Path] = ()


def find_default_directories(option: Path | None) -> DefaultDirectories:
    """Return the user's carrier or node, or else all of the Debian package. Raises ConfigError if there is nothing.

    option: the value of ``--home``.
    """
    home = new_home_path(option)
    named = str(option or os.environ.get(HOME_VARIABLE, ""))
    is_named = named not in {"", os.devnull}
    service = [PACKAGED_HOME] if not named and _has_carrier(PACKAGED_HOME) else []
    if _has_carrier(home):
        return DefaultDirectories([home], [] if is_named else [*service, *_separate_in_use()])
    if is_named and find_plain_node_home(option) is not None:
        config = NodeDirectory(home).located_config
        outside = [path for path in (config.data, config.settle_folder) if path and not path.is_relative_to(home)]
        return DefaultDirectories([home, *outside])
    # The package creates these directories on every machine. If unused, they would only obstruct a restore.
    needs_separate = not is_named and (not service or bool(_separate_in_use()))
    separate = [path for path in (*_PACKAGED_CONFIGURATIONS, *_PACKAGED_DATA) if needs_separate and path.exists()]
    if not service and not separate:
        hint = (
            "Specify the directory of the carrier or node with --home, or list the directories to back up: ledgerctl "
            "backup DIR FILE --include DIR"
        )
        raise ConfigError("no installation was found", where=str(home), hint=hint)
    return DefaultDirectories([*service, *separate])


def _has_carrier(home: Path) -> bool:
    return is_initialised(home) or is_standby(home)


def _separate_in_use() -> list[Path]:
    """Return the directories of separate services that have keys or data, as far as this user can tell."""
    with_keys = [path for path in _PACKAGED_CONFIGURATIONS if any(name.endswith(".pem") for name in _names_in(path))]
    return with_keys + [path for path in _PACKAGED_DATA if _names_in(path) - VOLUME_NAMES]


def _names_in(directory: Path) -> set[str]:
    with suppress(OSError):
        return {path.name for path in directory.iterdir()}
    return set()
