"""Keeps the standby's copy up to date. Nothing runs in the copy, so the standby never signs.

::

    primary.json     PrimaryLink
    standby-copy/    the primary's directory
    standby-changes  complete changes that may not all be in the copy yet

Source: docs/operate/availability.md.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final

from cryptography import x509
from msgspec.structs import replace

from ledger.errors import ConfigError, LedgerError, StoreDamaged
from ledger.storage.durable_files import disk_errors, locked, replace_file, sync_directory
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.installation.invitations.code import SECRET_BYTES, Code, pin_of
from ledgerd.carrier.installation.machine_links import check_owner
from ledgerd.carrier.standby.changes import Commit, Inventory, apply_changes, encode_frame, read_changes, take_inventory
from ledgerd.carrier.standby.connection import InventoryRequired, ask_primary
from ledgerd.carrier.standby.link import PrimaryLink, read_primary_link, write_link
from ledgerd.node.backup.backup_file import WHOLE_FORMAT, BackupInfo, BackupWriter, Root
from ledgerd.node.backup.installation import service_user
from ledgerd.setup.carrier_location import STANDBY_COPY, is_standby

INTERVAL_S: Final = 5.0
CHANGES_FILE: Final = "standby-changes"


def create_standby(home: Path, code: Code) -> None:
    """Make a new or empty directory a standby's, or keep one whose first copy is unfinished. Raises LedgerError."""
    home.mkdir(mode=0o700, parents=True, exist_ok=True)
    check_owner(home)
    with locked(home):
        link = read_primary_link(home)
        if link is not None and link.credential.startswith(code.secret):
            return
        has_data = link.sequence if link is not None else {path.name for path in home.iterdir()} - {"lost+found"}
        if has_data:
            hint = "Move its contents elsewhere, or specify another directory with --home"
            raise ConfigError("the directory is not empty", where=str(home), hint=hint)
        home.chmod(0o700)
        credential = code.secret + secrets.token_bytes(SECRET_BYTES)
        write_link(home, PrimaryLink(endpoint=code.endpoint, pins=[code.pin], credential=credential))


@contextmanager
def locked_standby(home: Path) -> Iterator[PrimaryLink]:
    """Lock a standby's directory, and complete an interrupted update. Raises LedgerError, also for an OSError."""
    with disk_errors(home, names_file=True), locked(home):
        if (link := read_primary_link(home)) is None:
            raise ConfigError(
                "this directory does not belong to a standby",
                where=str(home),
                hint="Run this command on the standby",
            )
        yield _apply_stored_changes(home, link)


def update_copy(home: Path, link: PrimaryLink) -> PrimaryLink:
    """Fetch and apply the primary's changes, within ``locked_standby``. Raises LedgerError, OSError."""
    _check_is_following(link)
    (home / STANDBY_COPY).mkdir(mode=0o700, exist_ok=True)
    try:
        return _fetch(home, link, None)
    except InventoryRequired:
        return _fetch(home, link, take_inventory(home / STANDBY_COPY))


def _check_is_following(link: PrimaryLink) -> None:
    if link.promotion:
        raise ConfigError("the promotion was interrupted", hint="Run ledgerctl standby promote again")


def check_is_complete(link: PrimaryLink) -> None:
    """Raise ConfigError unless the standby has a usable copy."""
    if not link.sequence:
        raise ConfigError("the standby's first copy is not complete", hint="Run ledgerctl doctor to see why")


def _fetch(home: Path, link: PrimaryLink, inventory: Inventory | None) -> PrimaryLink:
    with ask_primary(link, "copy", inventory) as response:
        if not link.sequence:
            # There is no earlier copy to protect.
            return _record_commit(home, link, apply_changes(read_changes(response), home / STANDBY_COPY))
        # A crash before this returns leaves the earlier copy. After it, the changes are applied again.
        replace_file(home / CHANGES_FILE, map(encode_frame, read_changes(response)))
    return _apply_stored_changes(home, link)


def _apply_stored_changes(home: Path, link: PrimaryLink) -> PrimaryLink:
    path = home / CHANGES_FILE
    path.with_suffix(".new").unlink(missing_ok=True)
    if path.exists():
        check_owner(home)
        with path.open("rb") as file:
            link = _record_commit(home, link, apply_changes(read_changes(file), home / STANDBY_COPY))
        path.unlink()
        sync_directory(home)
    return link


def _record_commit(home: Path, link: PrimaryLink, commit: Commit) -> PrimaryLink:
    pins = link.pins
    with suppress(FileNotFoundError, ValueError):
        # Knowing the renewed key saves a second connection for each update.
        pin = pin_of(x509.load_pem_x509_certificate((home / STANDBY_COPY / "tls.pem").read_bytes()))
        pins = pins if pin in pins else [*pins, pin]
    link = replace(link, pins=pins, sequence=commit.sequence, copied_ms=commit.copied_ms, error="")
    write_link(home, link)
    return link


def follow(home: Path) -> None:
    """Update the copy until the standby has been promoted."""
    log = get_log("standby")
    last_error = None
    while is_standby(home):
        error = try_update(home)
        if error != last_error and is_standby(home):
            if error:
                log.warning("standby was not updated", reason=error)
            else:
                log.info("standby is up to date")
        last_error = error
        time.sleep(INTERVAL_S)


def try_update(home: Path) -> str:
    """Update the copy once; return the reason for a failure, which is also stored for the doctor."""
    try:
        with locked_standby(home) as link:
            update_copy(home, link)
    except LedgerError as error:
        with suppress(LedgerError), locked_standby(home) as link:
            write_link(home, replace(link, error=error.sentence()))
        return error.sentence()
    return ""


def write_backup_of_copy(home: Path, file: IO[bytes]) -> list[StoreDamaged]:
    """Write the copy as a backup of the primary's directory; return the damage noticed. Raises LedgerError."""
    copy = home / STANDBY_COPY
    with locked_standby(home) as link:
        _check_is_following(link)
        check_is_complete(link)
        about = BackupInfo(
            format=WHOLE_FORMAT,
            kind="installation",
            made_ms=link.copied_ms,
            with_chain=True,
            roots=[Root(str(home.absolute()), service_user([home]))],
            nodes=[f"0/{path.relative_to(copy)}" for path in copy.glob("chains/*/data")],
        )
        writer = BackupWriter(file, about)
        for path in sorted(filter(Path.is_file, copy.rglob("*"))):
            with path.open("rb") as contents:
                writer.copy(f"0/{path.relative_to(copy)}", contents, path.stat().st_size)
        writer.finish()
    return writer.damage
