"""Finds the passphrase of an encrypted file, and encrypts the new files of a protected directory.

A directory is protected if it has the file ``MARKER``, an encrypted secret that gives new files their salt and tests a
passphrase. It is empty, except during a change of passphrase: it then has the earlier ones, so that the new passphrase
also opens the files that have not been rewritten yet.

Source: docs/operate/keys.md, "A passphrase".
"""

import os
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import config_errors
from ledgerd.base.runtime.keys import envelope, passphrases
from ledgerd.base.runtime.keys.envelope import Lock
from ledgerd.base.runtime.keys.passphrases import GOVERNANCE, KEYS, PassphraseError, PassphraseRequired, Source

MARKER: Final = "passphrase-check"
KEY_FILE_BYTES_MAX: Final = 1024 * 1024
_prompting: Final = threading.RLock()
"""Threads that need the same passphrase must ask for it only once."""


class Unlocked(NamedTuple):
    """The plain contents of a file, and the passphrase that has opened it."""

    data: bytes
    passphrase: bytes


def is_governance_key(path: Path) -> bool:
    """Return whether a file is named like a governance key, which never gets its directory's passphrase."""
    return path.name.startswith("govern")


def source_for(path: Path) -> Source:
    """Return where the passphrase of a file is configured."""
    return GOVERNANCE if is_governance_key(path) else KEYS


def find_marker(directory: Path) -> Path | None:
    """Return the marker that protects a directory, which may be in one of its parents; None if there is none."""
    directory = Path(os.path.abspath(directory))  # noqa: PTH100 - Path.absolute keeps "..", and resolve follows links
    markers = (folder / MARKER for folder in (directory, *directory.parents))
    return next(filter(os.path.isfile, markers), None)


def marker_contents(lock: Lock, earlier: Sequence[bytes] = ()) -> bytes:
    """Return the contents of a marker. earlier: the passphrases that some files may still have."""
    return envelope.encrypt_secret(b"\n".join(earlier), lock)


def _read_start(path: Path) -> bytes:
    with config_errors("cannot read the file", str(path)), path.open("rb") as file:
        return file.read(KEY_FILE_BYTES_MAX)


def is_encrypted_file(path: Path) -> bool:
    """Return whether a file needs a passphrase; False if it cannot be read, which its reader reports."""
    with suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                return envelope.is_encrypted(file.read(KEY_FILE_BYTES_MAX))
    return False


def _candidates(path: Path) -> Iterator[bytes]:
    """Yield the passphrases to try. Both sources count, because a governance key can have any name."""
    yield from passphrases.known_passphrases()
    own = source_for(path)
    if (passphrase := own.read()) is not None:
        yield passphrase
    if own is KEYS and (passphrase := GOVERNANCE.read()) is not None:
        yield passphrase


def _try_passphrase(data: bytes, passphrase: bytes, marker_data: bytes | None) -> Unlocked | None:
    if (plain := envelope.decrypt(data, passphrase)) is not None:
        return Unlocked(plain, passphrase)
    earlier = None if marker_data is None else envelope.decrypt(marker_data, passphrase)
    for former in filter(None, (earlier or b"").split(b"\n")):
        if (plain := envelope.decrypt(data, former)) is not None:
            return Unlocked(plain, former)
    return None


def unlock(path: Path, data: bytes) -> Unlocked:
    """Decrypt the encrypted contents of a file. Raises PassphraseError."""
    marker = None if is_governance_key(path) else find_marker(path.parent)
    marker_data = None if marker is None else _read_start(marker)
    has_directory_salt = marker_data is not None and envelope.salt_of(data) == envelope.salt_of(marker_data)
    subject = marker.parent if marker is not None and has_directory_salt else path
    with _prompting:
        tried = []
        for passphrase in _candidates(path):
            if (unlocked := _try_passphrase(data, passphrase, marker_data)) is not None:
                return unlocked
            tried.append(passphrase)
        is_right = marker_data is not None and any(envelope.decrypt(marker_data, each) is not None for each in tried)
        if has_directory_salt and is_right:
            raise PassphraseError("the encrypted file is damaged", where=str(path), hint="Restore it from a backup")
        source = source_for(path)
        # A file with a passphrase of its own may be asked for although the directory's is configured.
        typed = b"" if source.file and has_directory_salt else passphrases.prompt(f"Passphrase for {subject}: ")
        if typed and (unlocked := _try_passphrase(data, typed, marker_data)) is not None:
            passphrases.remember(typed)
            return unlocked
    if is_right and not typed:
        hint = "Restore it from a backup, or give its own passphrase in a terminal"
        raise PassphraseError(
            "the encrypted file is damaged, or has a different passphrase", where=str(path), hint=hint
        )
    if typed or source.file is not None:
        hint = "Run the command again" if typed else f"Check the first line of {source.file}"
        raise PassphraseError("wrong passphrase", where=str(subject), hint=hint)
    hint = f"Set {source.variable} to a file that contains it, or run the command in a terminal"
    raise PassphraseRequired(passphrases.PASSPHRASE_REQUIRED, where=str(subject), hint=hint)


def plain_contents(path: Path, data: bytes) -> bytes:
    """Return the contents of a file, decrypted if necessary. Raises PassphraseError."""
    return unlock(path, data).data if envelope.is_encrypted(data) else data


def open_marker(marker: Path) -> tuple[Lock, list[bytes]]:
    """Return the lock of a protected directory, and the earlier passphrases of an unfinished change.

    Raises ConfigError.
    """
    data = _read_start(marker)
    salt = envelope.salt_of(data)
    if salt is None:
        hint = "Restore it from a backup, or delete it and run ledgerctl passphrase"
        raise PassphraseError("the encrypted file is damaged", where=str(marker), hint=hint)
    unlocked = unlock(marker, data)
    return Lock(unlocked.passphrase, salt), list(filter(None, unlocked.data.split(b"\n")))


def lock_for(path: Path) -> Lock | None:
    """Return the lock for a new key or secret; None if its directory is not protected. Raises ConfigError."""
    marker = find_marker(path.parent)
    if marker is None:
        return None
    return choose_lock(path) if is_governance_key(path) else open_marker(marker)[0]


def choose_lock(path: Path) -> Lock:
    """Return a lock with a new passphrase for a single file. Raises PassphraseError."""
    source = source_for(path)
    hint = f"Set {source.variable} to a file that contains it, or run the command in a terminal"
    return Lock.with_new_salt(passphrases.choose_passphrase(source, str(path), hint))


def try_to_unlock(directory: Path) -> bool:
    """Return False if a directory is protected and nobody gives its passphrase. Raises PassphraseError if wrong."""
    marker = find_marker(directory)
    try:
        if marker is not None:
            open_marker(marker)
    except PassphraseRequired:
        return False
    return True


def unlock_for_service(files: Iterable[Path | None]) -> None:
    """Get the passphrases of a long-running program's files before it starts. Raises ConfigError.

    They are remembered, so that their own files may be deleted, and the program never asks at the terminal later.
    """
    for path in files:
        if path is not None and is_encrypted_file(path):
            passphrases.remember(unlock(path, _read_start(path)).passphrase)
    passphrases.stop_prompting()
