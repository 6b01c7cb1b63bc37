"""Sets, changes and removes the passphrase of a directory.

Every file is decrypted in memory before the first is written, so a wrong passphrase changes nothing. Each is then
replaced atomically. Writing the marker is the moment at which a new passphrase applies: before it, the old one opens
every file, and after it, the new one does. A removal deletes the marker last.

Source: docs/operate/keys.md, "A passphrase".
"""

import os
import stat
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ledger.errors import ConfigError
from ledger.storage import data_directory
from ledger.storage.durable_files import (
    disk_errors,
    is_directory,
    is_present,
    is_regular_file,
    locked,
    replace_file,
    sync_directory,
)
from ledgerd.base.runtime.file_owner import SNAPSHOTS_DIRECTORY
from ledgerd.base.runtime.keys import envelope
from ledgerd.base.runtime.keys.envelope import Lock
from ledgerd.base.runtime.keys.protected_files import (
    KEY_FILE_BYTES_MAX,
    MARKER,
    is_governance_key,
    marker_contents,
    plain_contents,
)

_SECRET_OPTIONS: Final = frozenset({"member_secret", "phone_secret"})
_KEY_OPTIONS: Final = frozenset(
    {"key", "next_key", "submit_key", "tls_key", "api_tls_key", "stir_key", "checkpoint_key"}
)
_INVITATIONS: Final = "invitations"
"""The files there have the keys of chains that do not exist yet."""
_DATA_FOLDERS: Final = frozenset({"settlement", "agent-copies", "lost+found", SNAPSHOTS_DIRECTORY, ".ssh", ".gnupg"})
"""Not searched, like folders with a file ``FORMAT``. Their keys are under a member secret, or not ours."""


@dataclass(frozen=True, slots=True)
class KeyFile:
    """A file with private keys or a secret.

    Attributes:
        is_secret: whether the whole file is encrypted, and not only its PEM blocks.
    """

    path: Path
    data: bytes
    is_secret: bool

    @property
    def is_plain(self) -> bool:
        """Whether it can be read without a passphrase."""
        return not envelope.is_encrypted(self.data) if self.is_secret else envelope.has_plain_key(self.data)

    def contents_with(self, lock: Lock | None) -> bytes:
        """Return its contents under another lock, or plain. Raises ConfigError."""
        plain = plain_contents(self.path, self.data)
        if lock is None:
            return plain
        try:
            return envelope.encrypt_secret(plain, lock) if self.is_secret else envelope.encrypt_keys(plain, lock)
        except ValueError:
            hint = "Restore the file from a backup, or move it out of the directory"
            raise ConfigError("invalid private key", where=str(self.path), hint=hint) from None

    def replace(self, contents: bytes) -> None:
        """Replace the file, with the same owner and permissions. Raises OSError."""
        # A link's target has the key, and would stay plain if only the link were replaced.
        target = self.path.resolve()
        mode = stat.S_IMODE(target.stat().st_mode)
        replace_file(target, contents)
        if envelope.is_encrypted(contents) or not mode & stat.S_IROTH:
            target.chmod(mode)


@dataclass(frozen=True, slots=True)
class KeyInventory:
    """The keys and secrets of a directory.

    Attributes:
        files: those in it, except for governance keys.
        outside: those elsewhere that it links to, or that its configuration names.
        drafts: what interrupted writes have left of them.
    """

    files: list[KeyFile]
    governance: list[KeyFile]
    outside: list[KeyFile]
    drafts: list[Path]


def read_key_file(path: Path, *, is_secret: bool = False) -> KeyFile | None:
    """Return a file if it has a private key or a secret. Raises OSError."""
    if not is_regular_file(path) or (not is_secret and path.stat().st_size > KEY_FILE_BYTES_MAX):
        return None
    data = path.read_bytes()
    is_secret = is_secret or envelope.is_encrypted_secret(data)
    has_key = envelope.has_plain_key(data) or envelope.is_encrypted(data)
    return KeyFile(path, data, is_secret) if is_secret or has_key else None


def _walk(directory: Path) -> Iterator[Path]:
    def fail(error: OSError) -> None:
        raise error

    visited = set[Path]()
    for folder, subfolders, names in os.walk(directory, onerror=fail, followlinks=True):
        real = Path(folder).resolve()
        is_data = "FORMAT" in names and Path(folder) != directory
        if real in visited or is_data:
            subfolders.clear()
            continue
        visited.add(real)
        # A chain may have any name.
        subfolders[:] = sorted(name for name in subfolders if name not in _DATA_FOLDERS or real.name == "chains")
        yield from (Path(folder, name) for name in sorted(names) if name.removesuffix(".new") != MARKER)


def _named_files(table: Mapping[str, Any], folder: Path) -> Iterator[tuple[Path, bool]]:
    """Yield the files of keys and secrets that a configuration names, each with whether it is a secret."""
    for option, value in table.items():
        if isinstance(value, dict) and option == "node":
            yield from _named_files(value, folder)
        elif isinstance(value, str) and option in _SECRET_OPTIONS | _KEY_OPTIONS:
            yield folder / os.path.expanduser(value), option in _SECRET_OPTIONS  # noqa: PTH111 - this one never raises


def find_keys(directory: Path) -> KeyInventory:
    """Search a directory for private keys, by their contents, and for secrets, by their names. Raises OSError."""
    paths = list(_walk(directory))
    named = dict[Path, bool]()
    for config in (path for path in paths if path.suffix == ".toml"):
        # The program that reads an invalid configuration reports it.
        with suppress(ValueError):
            named.update(_named_files(tomllib.loads(config.read_text("utf-8-sig")), config.parent))
    named_secrets = {path.resolve() for path, is_secret in named.items() if is_secret}
    inventory = KeyInventory([], [], [], [])
    real_folders = {path.parent.resolve() for path in paths}
    seen = set[Path]()
    for path in [*paths, *named]:
        real = path.resolve()
        is_invitation = path.parent == directory / _INVITATIONS
        is_secret = is_invitation or path.name.removesuffix(".new") == "secret" or path.suffix == ".secret"
        is_inside = real.parent in real_folders
        if real in seen or not (is_inside or os.access(path, os.R_OK)):
            continue
        seen.add(real)
        # A running service may delete a file at any time.
        with suppress(FileNotFoundError):
            file = read_key_file(path, is_secret=is_secret or real in named_secrets)
            if file is None:
                continue
            if path.suffix == ".new" and (is_invitation or is_present(path.with_suffix(""))):
                inventory.drafts.append(path)
            elif not is_inside:
                inventory.outside.append(file)
            else:
                (inventory.governance if is_governance_key(path) else inventory.files).append(file)
    return inventory


@contextmanager
def without_other_writers(directory: Path, *, must_be_stopped: bool) -> Iterator[None]:
    """Keep commands from creating keys in a directory, and optionally programs from running. Raises StoreError."""
    with disk_errors(directory, names_file=True), ExitStack() as stack:
        # In the order in which commands take them.
        for folder in (directory / _INVITATIONS, directory / "chains", directory):
            if is_directory(folder):
                stack.enter_context(locked(folder))
        for file in [*directory.glob("LOCK"), *directory.glob("*/LOCK")] if must_be_stopped else ():
            hint = "Stop the program before you change its passphrase"
            stack.callback(os.close, data_directory.lock(file.parent, "directory", hint, is_shared=True))
        yield


def rewrite_keys(
    directory: Path, inventory: KeyInventory, lock: Lock | None, earlier: list[bytes], governance: Lock | None
) -> None:
    """Store all keys and secrets of a directory under ``lock``, or plain. Raises ConfigError, OSError.

    earlier: the passphrases that the files have now. governance: the lock for governance keys that are plain.
    """
    changes = [(file, file.contents_with(lock)) for file in inventory.files]
    if governance is not None:
        changes += [(file, file.contents_with(governance)) for file in inventory.governance if file.is_plain]
    marker = directory / MARKER
    if lock is not None:
        _write_marker(marker, marker_contents(lock, earlier))
    for draft in inventory.drafts:
        draft.unlink(missing_ok=True)
    for file, contents in changes:
        file.replace(contents)
    if lock is None:
        marker.unlink(missing_ok=True)
        sync_directory(directory)
    elif earlier:
        _write_marker(marker, marker_contents(lock))


def _write_marker(marker: Path, contents: bytes) -> None:
    """Write a marker that the service can read although root has created it. It reveals no more than a key file."""
    replace_file(marker, contents)
    owner = marker.parent.stat()
    with suppress(PermissionError):
        os.chown(marker, owner.st_uid, owner.st_gid, follow_symlinks=False)
    marker.chmod(0o644)
