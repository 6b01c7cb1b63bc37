"""``ledgerctl passphrase``: encrypts keys and secrets, or changes or removes their passphrase.

Source: docs/operate/keys.md, "A passphrase".
"""

import re
from pathlib import Path
from typing import Annotated, Final

import typer

from ledger.errors import ConfigError
from ledger.storage.durable_files import disk_errors
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.keys import envelope, passphrases
from ledgerd.base.runtime.keys.directory_protection import (
    KeyInventory,
    find_keys,
    read_key_file,
    rewrite_keys,
    without_other_writers,
)
from ledgerd.base.runtime.keys.envelope import Lock
from ledgerd.base.runtime.keys.passphrases import GOVERNANCE, KEYS, Source
from ledgerd.base.runtime.keys.protected_files import (
    choose_lock,
    find_marker,
    is_governance_key,
    open_marker,
    source_for,
    unlock,
)
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.passphrase_options import GovernancePassphraseFile, PassphraseFile, check_locks
from ledgerd.setup.carrier_location import home_path, is_standby, is_worker

_NEW_HINT: Final = "Use --new-passphrase-file FILE, or run the command in a terminal"
_MEMBER_SECRET: Final = re.compile(rb"\s*[0-9a-fA-F]{64}\s*")


def passphrase(
    path: Annotated[
        Path | None,
        typer.Argument(help="A directory with keys, or one key file. [default: the carrier's directory]"),
    ] = None,
    home: Home = None,
    *,
    new_passphrase_file: Annotated[
        Path | None, typer.Option(metavar="FILE", help="File containing the new passphrase. [default: ask]")
    ] = None,
    remove: Annotated[bool, typer.Option("--remove", help="Store the keys and secrets unencrypted again.")] = False,
    passphrase_file: PassphraseFile = None,
    governance_passphrase_file: GovernancePassphraseFile = None,
) -> None:
    """Encrypt keys and secrets with a passphrase, or change or remove it.

    Example: ledgerctl passphrase

    Example: ledgerctl passphrase /etc/ledgerd --new-passphrase-file /run/new-passphrase

    A governance key gets a passphrase of its own. To change or remove that, name the key's file. Stop the service
    first. If the command is interrupted, no key is lost: run it again.
    """
    if remove and new_passphrase_file is not None:
        raise ConfigError("--remove and --new-passphrase-file are mutually exclusive")
    target = path or home_path(home)
    (KEYS if target.is_dir() else source_for(target)).use_file(passphrase_file)
    GOVERNANCE.use_file(governance_passphrase_file)
    new = None if new_passphrase_file is None else passphrases.read_line(new_passphrase_file, "new passphrase")
    with disk_errors(target, names_file=True):
        if target.is_dir():
            _change_directory(target.absolute(), new, new_passphrase_file, remove=remove)
        elif target.exists():
            _change_file(target, new, remove=remove)
        else:
            raise ConfigError("no such file or directory", where=str(target))


def _choose_new(given: bytes | None, source: Source, subject: Path) -> bytes:
    """Return the new passphrase. Without the option, a configured one stays, and applies to any plain keys."""
    return given or passphrases.choose_passphrase(source, str(subject), _NEW_HINT)


def _change_file(path: Path, new: bytes | None, *, remove: bool) -> None:
    marker = find_marker(path.parent)
    if marker is not None and not is_governance_key(path):
        hint = f"Run the command on {marker.parent}"
        raise ConfigError("this file has the passphrase of its directory", where=str(path), hint=hint)
    file = read_key_file(path)
    if file is None and path.is_file() and path.stat().st_size < 100 and _MEMBER_SECRET.fullmatch(path.read_bytes()):
        file = read_key_file(path, is_secret=True)
    if file is None:
        raise ConfigError("the file contains no private key or member secret", where=str(path))
    current = unlock(path, file.data).passphrase if envelope.is_encrypted(file.data) else None
    lock = None if remove else Lock.with_new_salt(_choose_new(new, source_for(path), path))
    if lock is not None and marker is not None and envelope.decrypt(marker.read_bytes(), lock.passphrase) is not None:
        raise ConfigError("a governance key needs a different passphrase from its directory", where=str(path))
    file.replace(file.contents_with(lock))
    typer.echo(f"{path}: {_describe_change(current, lock)}.")


def _describe_change(current: bytes | None, lock: Lock | None) -> str:
    if lock is None:
        return "stored unencrypted"
    if current is None:
        return "encrypted"
    is_same = current == lock.passphrase
    return (
        "encrypted with the same passphrase; to change it, use --new-passphrase-file"
        if is_same
        else "passphrase changed"
    )


def _read_current(directory: Path, new: bytes | None) -> tuple[Lock | None, list[bytes]]:
    """Return the directory's present lock, if any, and the passphrases of an unfinished change."""
    marker = find_marker(directory)
    if marker is None:
        return None, []
    if not marker.parent.samefile(directory):
        hint = f"Run the command on {marker.parent}"
        raise ConfigError("this directory has the passphrase of its parent", where=str(directory), hint=hint)
    # An interrupted run may have switched to the new passphrase, and is repeated with the same options.
    if new is not None and envelope.decrypt(marker.read_bytes(), new) is not None:
        passphrases.remember(new)
    return open_marker(marker)


def _change_directory(directory: Path, new: bytes | None, new_file: Path | None, *, remove: bool) -> None:
    if is_standby(directory) or is_worker(directory):
        hint = "Run the command on the primary. A standby copies the encrypted files, and a worker stores no keys"
        raise ConfigError("this directory belongs to a standby or a worker", where=str(directory), hint=hint)
    inventory = find_keys(directory)
    if not inventory.files:
        hint = "Name the directory that has the keys, or a single key file"
        raise ConfigError("the directory contains no node key, submit key or secret", where=str(directory), hint=hint)
    current, earlier = _read_current(directory, new)
    lock = governance = None
    if not remove:
        chosen = _choose_new(new, KEYS, directory)
        is_same = current is not None and current.passphrase == chosen
        lock = current if current is not None and is_same else Lock.with_new_salt(chosen)
        governance = next((choose_lock(file.path) for file in inventory.governance if file.is_plain), None)
        check_locks(directory, lock, governance, new_file or KEYS.file)
        if any(not file.is_plain and envelope.decrypt(file.data, chosen) for file in inventory.governance):
            raise ConfigError("a governance key needs a different passphrase from its directory", where=str(directory))
        if current is not None and not is_same:
            earlier.append(current.passphrase)
    with without_other_writers(directory, must_be_stopped=lock != current):
        # A command may have added keys while this one was asking.
        inventory = find_keys(directory)
        if current is None and lock is not None:
            earlier = _passphrases_in_use(inventory, lock)
        rewrite_keys(directory, inventory, lock, earlier, governance)
    change = _describe_change(None if current is None else current.passphrase, lock)
    typer.echo(f"{directory}: {format_count(len(inventory.files), 'file')} with keys and secrets: {change}.")
    _report_others(inventory, was_plain=current is None, is_protected=lock is not None)


def _passphrases_in_use(inventory: KeyInventory, lock: Lock) -> list[bytes]:
    """Return the other passphrases of files that were encrypted one by one, for example with openssl."""
    encrypted = [file for file in inventory.files if envelope.is_encrypted(file.data)]
    if any(envelope.decrypt(file.data, lock.passphrase) is not None for file in encrypted):
        passphrases.remember(lock.passphrase)
    return list({unlock(file.path, file.data).passphrase for file in encrypted} - {lock.passphrase})


def _report_others(inventory: KeyInventory, *, was_plain: bool, is_protected: bool) -> None:
    for file in inventory.governance:
        if is_protected or not file.is_plain:
            typer.echo(f"{file.path} has its own passphrase.")
    if not is_protected:
        return
    for file in inventory.outside:
        if file.is_plain:
            typer.echo(f"warning: {file.path} is outside the directory, and was not encrypted", err=True)
    if was_plain:
        typer.echo(
            "The keys cannot be recovered without the passphrase, so keep a copy of it elsewhere.\n"
            "Earlier backups and snapshots still contain the unencrypted keys."
        )
