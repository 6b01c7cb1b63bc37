"""Keeps the standby's copy up to date. Nothing runs in the copy, so the standby never signs.

::

    primary.json       PrimaryLink
    standby-copy/      the primary's directory
    standby-changes    complete changes that may not all be in the copy yet
    standby-received/  their contents, and those of interrupted updates

Source: docs/operate/availability.md.
"""

import secrets
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from cryptography import x509
from msgspec.structs import replace

from ledger.errors import ConfigError, LedgerError
from ledger.storage.durable_files import FULL, disk_errors, is_present, locked, replace_file, sync_directory
from ledgerd.backup.backup_file import Root
from ledgerd.backup.installation import service_user
from ledgerd.backup.whole_backup import FinishedCopy
from ledgerd.base.runtime.copies.scratch_files import remove_abandoned
from ledgerd.base.runtime.file_owner import VOLUME_NAMES, check_owner, keep_owner
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.installation.invitations.code import SECRET_BYTES, Code, pin_of
from ledgerd.carrier.upkeep.standby.changes import (
    Commit,
    Inventory,
    Receiver,
    apply_changes,
    encode_frame,
    read_changes,
    take_inventory,
)
from ledgerd.carrier.upkeep.standby.connection import InventoryRequired, ask_primary
from ledgerd.carrier.upkeep.standby.link import PART_BYTES_MIN, PrimaryLink, read_primary_link, write_link
from ledgerd.carrier.upkeep.standby.received import Received
from ledgerd.setup.carrier_location import STANDBY_COPY, is_standby

INTERVAL_S: Final = 5.0
PART_BYTES_MAX: Final = 1 << 30
CHANGES_FILE: Final = "standby-changes"


def create_standby(home: Path, code: Code) -> None:
    """Make a new or empty directory a standby's, or keep one whose first copy is unfinished. Raises LedgerError."""
    home.mkdir(mode=0o700, parents=True, exist_ok=True)
    check_owner(home)
    with locked(home), keep_owner(home):
        link = read_primary_link(home)
        if link is not None and link.credential.startswith(code.secret):
            return
        has_data = link.sequence if link is not None else {path.name for path in home.iterdir()} - VOLUME_NAMES
        if has_data:
            hint = "Move its contents elsewhere, or specify another directory with --home"
            raise ConfigError("the directory is not empty", where=str(home), hint=hint)
        home.chmod(0o700)
        credential = code.secret + secrets.token_bytes(SECRET_BYTES)
        write_link(home, PrimaryLink(endpoint=code.endpoint, pins=[code.pin], credential=credential))


@contextmanager
def locked_standby(home: Path) -> Iterator[PrimaryLink]:
    """Lock a standby's directory, and complete an interrupted update. Raises LedgerError, also for an OSError."""
    with disk_errors(home, names_file=True), locked(home), keep_owner(home):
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
    if not link.sequence:
        # There is no earlier copy to protect, and the inventory says what an interrupted attempt has left.
        with ask_primary(link, "copy", inventory, Receiver()) as response:
            return _record_commit(home, link, apply_changes(read_changes(response), home / STANDBY_COPY))
    with closing(Received(home)) as received:
        receiver = Receiver(
            kept_blocks=frozenset(received.block_digests()),
            part_bytes=link.part_bytes,
            part_sizes=received.part_sizes(),
        )
        began_s = time.monotonic()
        try:
            with ask_primary(link, "copy", inventory, receiver) as response:
                # A crash before this returns leaves the earlier copy. After it, the changes are applied again.
                replace_file(home / CHANGES_FILE, map(encode_frame, received.keep(read_changes(response))))
        except OSError as error:
            if error.errno in FULL:
                received.discard()
            raise
        if received.part_sizes() != receiver.part_sizes:
            link = replace(link, part_bytes=_next_part_bytes(link.part_bytes, time.monotonic() - began_s))
        return _apply_changes_file(home, link, received)


def _next_part_bytes(part_bytes: int, duration_s: float) -> int:
    """Return a size of parts with which an update takes about as long as the pause after it."""
    return max(PART_BYTES_MIN, min(PART_BYTES_MAX, int(part_bytes * INTERVAL_S / max(duration_s, INTERVAL_S / 4))))


def _apply_stored_changes(home: Path, link: PrimaryLink) -> PrimaryLink:
    path = home / CHANGES_FILE
    path.with_suffix(".new").unlink(missing_ok=True)
    if not is_present(path):
        return link
    check_owner(home)
    with closing(Received(home)) as received:
        return _apply_changes_file(home, link, received)


def _apply_changes_file(home: Path, link: PrimaryLink, received: Received) -> PrimaryLink:
    path = home / CHANGES_FILE
    with path.open("rb") as file:
        commit = apply_changes(received.resolve(read_changes(file)), home / STANDBY_COPY)
    link = _record_commit(home, link, commit)
    path.unlink()
    sync_directory(home)
    received.discard(except_parts=commit.unfinished)
    return link


def _record_commit(home: Path, link: PrimaryLink, commit: Commit) -> PrimaryLink:
    pins = link.pins
    with suppress(FileNotFoundError, ValueError):
        # Knowing the renewed key saves a second connection for each update.
        pin = pin_of(x509.load_pem_x509_certificate((home / STANDBY_COPY / "tls.pem").read_bytes()))
        pins = pins if pin in pins else [*pins, pin]
    link = replace(link, pins=pins, sequence=commit.sequence, copied_ms=commit.copied_ms, error="")
    if commit.database_ms != 0:
        link = replace(link, database_ms=commit.database_ms or 0)
    if commit.is_retired is not None:
        link = replace(link, stop="confirmed" if commit.is_retired else "")
    write_link(home, link)
    return link


def follow(home: Path) -> None:
    """Update the copy until the standby has been promoted."""
    log = get_log("standby")
    remove_abandoned(home)
    last_error = None
    while is_standby(home):
        error = try_update(home)
        if error != last_error and is_standby(home):
            if error:
                log.warning("standby was not updated", reason=error)
            else:
                log.info("standby is up to date")
                _warn_of_take_over(home)
        last_error = error
        time.sleep(INTERVAL_S)


def _warn_of_take_over(home: Path) -> None:
    with suppress(LedgerError):
        if (link := read_primary_link(home)) is not None and link.stop:
            get_log("standby").error("take-over is not finished", hint="Run ledgerctl standby promote again")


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


@contextmanager
def hold_copy(home: Path) -> Iterator[FinishedCopy]:
    """Yield the copy of the primary's directory for a backup, and pause its updates. Raises LedgerError."""
    with locked_standby(home) as link:
        _check_is_following(link)
        check_is_complete(link)
        yield FinishedCopy(home / STANDBY_COPY, Root(str(home.absolute()), service_user([home])), link.copied_ms)
