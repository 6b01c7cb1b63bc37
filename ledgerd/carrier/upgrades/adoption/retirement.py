"""Keeps the old services from running: with their locks during the move, and for good afterwards.

Every release refuses a data directory whose ``FORMAT`` it does not know, so that file is replaced. The marker beside it
has the original, and the carrier's directory.

Source: docs/operate/upgrade.md, "Move to `ledgerd serve`".
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import ConfigError, StoreLocked
from ledger.storage.data_directory import lock
from ledger.storage.durable_files import is_present, replace_file
from ledgerd.backup.files_to_copy import ADOPTED_FILE
from ledgerd.backup.installation import SETTLEMENT_DATABASE
from ledgerd.carrier.upgrades.adoption.old_installation import OldInstallation

_RETIRED_STORE: Final = b"ledgerd store 999\n"
"""An unknown version. A node would take any other text for damage, and advise replacing the store."""
_RETIRED_SPOOL: Final = b"moved to ledgerd serve by ledgerctl adopt\n"
_STOP_HINT: Final = "Stop the node, the agent and the settlement service first"


class _Marker(msgspec.Struct, frozen=True):
    """The contents of ``ADOPTED_FILE``."""

    home: str
    format: str


@contextmanager
def stopped_services(old: OldInstallation) -> Iterator[None]:
    """Keep the node and the agent from starting. Raises StoreLocked if any of the services runs, or OSError."""
    with ExitStack() as stack:
        for directory, what in ((old.node.data, "data directory"), (old.spool, "spool")):
            if directory is not None:
                stack.callback(os.close, lock(directory, what, _STOP_HINT))
        databases = [vault / "vault.sqlite" for vault in (old.node.data / "vault", old.agent_vault) if vault]
        for file in (*databases, *([old.settlement / SETTLEMENT_DATABASE] if old.settlement else [])):
            with suppress(FileNotFoundError), file.open("rb") as stream:
                try:
                    fcntl.lockf(stream, fcntl.LOCK_SH | fcntl.LOCK_NB)
                except BlockingIOError, PermissionError:
                    raise StoreLocked("another process has this database open", str(file), hint=_STOP_HINT) from None
        yield


def retire(old: OldInstallation, home: Path) -> None:
    """Make the node's directory and the spool unusable for any release. Raises OSError."""
    for directory, retired in ((old.node.data, _RETIRED_STORE), (old.spool, _RETIRED_SPOOL)):
        if directory is not None:
            marker = _Marker(str(home), (directory / "FORMAT").read_text())
            replace_file(directory / ADOPTED_FILE, msgspec.json.encode(marker) + b"\n", mode=0o644)
            replace_file(directory / "FORMAT", retired)


def reinstate(old: OldInstallation, unfinished_home: Path | None) -> None:
    """Undo ``retire`` for a directory that was never completed. Raises ConfigError if it was another, or OSError."""
    for directory in filter(None, (old.node.data, old.spool)):
        if is_present(file := directory / ADOPTED_FILE):
            marker = msgspec.json.decode(file.read_bytes(), type=_Marker)
            if marker.home != str(unfinished_home):
                hint = "Run ledgerd serve with that directory. A second copy would sign with the same key"
                raise ConfigError(f"already moved to {marker.home}", where=str(directory), hint=hint)
            replace_file(directory / "FORMAT", marker.format.encode())
            file.unlink()


def set_node_keys_aside(old: OldInstallation) -> list[Path]:
    """Rename the node keys, with which the old node could start on an empty directory; return those that remain."""
    remaining = []
    for key in filter(None, (old.node.key, old.node.next_key)):
        try:
            key.rename(key.with_name(f"{key.name}.{ADOPTED_FILE}"))
        except OSError:
            remaining.append(key)
    return remaining
