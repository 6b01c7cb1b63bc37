"""Tells a node that has yet to create its data from one that has lost it, e.g. because a volume is not mounted.

An empty directory cannot show which it is, so two files do:

- The *note* beside the node key says that this node has a data directory.
- The *permit* in the data directory names what the node may create there. The node deletes it once it has done so.

A node with a note and no permit refuses a missing store or vault. Otherwise a sole producer would seal a second
block 1, and an erasure would be confirmed in an empty vault. Commands write both files, because the supplied unit
cannot write beside the keys. The permit is written first, so a crash between the two does no harm.

Source: docs/operate/node.md, "Missing data".
"""

import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import ConfigError, StoreError, config_errors
from ledger.storage.durable_files import is_present, read_if_present, replace_file
from ledgerd.base.runtime.clock import now_utc
from ledgerd.base.runtime.keys.token_uri import is_token_uri
from ledgerd.setup.config.options import NodeConfig

PERMIT_FILE: Final = "may-create"
SPOOL_PATH_FILE: Final = "agent-spool"
"""Name of the file in a node's directory that has the path of its agent's spool."""
STORE: Final = "store"
VAULT: Final = "vault"


class _Note(msgspec.Struct):
    """Identifies the node twice, because a rotation changes its key, and a mounted secret has another path."""

    path: str
    """Where the note itself was written."""
    node_key: str = ""
    data: str = ""
    """The data directory at that time. If its permit is unused, the operator chose another before the first start."""


def note_path(config: NodeConfig) -> Path | None:
    """Return where a node's note belongs; None if neither its key nor its secret is a file."""
    if config.key is not None and not is_token_uri(config.key):
        return config.key.absolute().with_suffix(".has-data")
    return config.member_secret.absolute().with_name("node.has-data") if config.member_secret else None


def has_note(config: NodeConfig, node_key: bytes) -> bool:
    """Return whether a node is known to have a data directory. Raises OSError."""
    return _read_note(config, node_key) is not None


def _read_note(config: NodeConfig, node_key: bytes) -> _Note | None:
    path = note_path(config)
    if path is None or not is_present(path):
        return None
    try:
        note = msgspec.json.decode(path.read_bytes(), type=_Note)
    except ValueError:
        return _Note(str(path))
    # A second node, set up from a copy of the first one's files, has another key and another path.
    is_own = note.path == str(path) or (bool(node_key) and note.node_key == node_key.hex())
    return note if is_own else None


def _permits_of(config: NodeConfig, node_key: bytes) -> list[Path]:
    note = _read_note(config, node_key)
    directories = [config.data, *([Path(note.data)] if note is not None and note.data else [])]
    # The earlier directory may be on another machine, or closed to this user.
    return [directory / PERMIT_FILE for directory in directories if os.access(directory / PERMIT_FILE, os.R_OK)]


def write_note(config: NodeConfig, node_key: bytes = b"") -> None:
    """Note that a node has a data directory. node_key: its public key, if known. Raises OSError."""
    if (path := note_path(config)) is None:
        return
    data = msgspec.json.encode(_Note(str(path), node_key.hex(), str(config.data.absolute()))) + b"\n"
    if read_if_present(path) != data:
        replace_file(path, data, mode=0o644)
        _give_to_owner_of(path.parent, path)


def permit_creation(data: Path, parts: Collection[str], *, owner_from: Path) -> None:
    """Let a node create STORE, VAULT or both at its next start. Raises OSError.

    owner_from: a directory whose owner gets the data directory, if root has to create it.
    """
    if not is_present(data):
        data.mkdir(mode=0o700, parents=True)
        _give_to_owner_of(owner_from, data)
    replace_file(data / PERMIT_FILE, "".join(f"{part}\n" for part in parts).encode())
    _give_to_owner_of(data, data / PERMIT_FILE)


def has_store(data: Path) -> bool:
    """Return whether a data directory has a store, even a damaged one. Raises OSError."""
    return is_present(data / "FORMAT") or is_present(data / "db")


def lacks_vault(config: NodeConfig) -> bool:
    """Return whether a node has no vault, although it may have recorded calls. Raises OSError."""
    data = config.data
    if config.member_secret is None or config.submit_key is None or is_present(data / "vault/vault.sqlite"):
        return False
    # A node that gets its submit key only now has never had an agent. An empty directory does not tell.
    return is_present(data / SPOOL_PATH_FILE) or not has_store(data)


def check_data_is_present(config: NodeConfig, node_key: bytes) -> None:
    """Raise ConfigError if a standalone node would replace a store or a vault that it has lost by an empty one."""
    if config.dev or config.create_data_on == now_utc().date().isoformat():
        return
    where = f"--data {config.data}"
    with config_errors("cannot read the data directory", where):
        if not has_note(config, node_key):
            return
        permitted = " ".join(permit.read_text("ascii", "replace") for permit in _permits_of(config, node_key)).split()
        is_missing = {STORE: not has_store(config.data), VAULT: lacks_vault(config)}
    if missing := [part for part in (STORE, VAULT) if is_missing[part] and part not in permitted]:
        command = "ledgerctl node repair --new-vault" if VAULT in missing else "ledgerctl node repair"
        raise ConfigError(
            f"this node has had data, but the directory has no {' and no '.join(missing)}",
            where=where,
            hint=f"Check the path, and mount its volume. If the data is lost, restore a backup, or run {command}",
        )


def note_data_is_created(config: NodeConfig, node_key: bytes, *, is_standalone: bool) -> None:
    """Delete the permit of a node that has opened its store and vault, and write its note if that is possible."""
    with config_errors("cannot write to the data directory", f"--data {config.data}"):
        (config.data / PERMIT_FILE).unlink(missing_ok=True)
    if not is_standalone or config.dev or config.key is None:
        return
    with suppress(OSError, StoreError):
        for permit in _permits_of(config, node_key):
            permit.unlink()
        # The keys that ``node init`` and ``keygen`` create have a public file. A bare key may be a mounted secret.
        if is_token_uri(config.key) or is_present(config.key.with_suffix(".pub")):
            write_note(config, node_key)


def _give_to_owner_of(directory: Path, path: Path) -> None:
    if os.geteuid() == 0:
        owner = directory.stat()
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
