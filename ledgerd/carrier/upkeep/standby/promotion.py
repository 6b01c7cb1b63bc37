"""Turns a standby's copy into the carrier's directory, once the primary can no longer sign.

Source: docs/operate/availability.md, "Take over".
"""

import shutil
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from ledger.errors import PeerError
from ledger.storage.durable_files import is_present, sync_directory
from ledgerd.backup.backup import finish_store
from ledgerd.backup.whole_backup import mark_as_restored
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.file_owner import check_owner, give_to_owner
from ledgerd.carrier.upkeep.standby.connection import (
    NotAccepted,
    NotConnected,
    PrimaryBusy,
    PrimaryOutdated,
    PrimaryUnreachable,
    ask_primary,
)
from ledgerd.carrier.upkeep.standby.follower import check_is_complete, locked_standby, update_copy
from ledgerd.carrier.upkeep.standby.link import PrimaryLink, read_primary_link, write_link
from ledgerd.carrier.upkeep.standby.received import RECEIVED_FOLDER
from ledgerd.setup.carrier_location import PRIMARY_LINK_FILE, SETTINGS_FILE, STANDBY_COPY

STOP_TIMEOUT_S: Final = 120.0
POLL_S: Final = 0.2
_FINISH_HINT: Final = (
    "The primary has stopped, so neither machine accepts CDRs. To finish the take-over, run this command again once "
    "the primary is reachable. If it stays unreachable, add --primary-is-off, which loses its last changes"
)
_UNKNOWN_HINT: Final = (
    "The primary may have stopped, or may still be signing. Run this command again once it is reachable, or make sure "
    "that it is off and add --primary-is-off"
)


def promote(home: Path, *, is_primary_off: bool) -> int:
    """Take over from the primary. It can be repeated after an interruption. Raises LedgerError.

    Returns the time of the copy.

    is_primary_off: a person has made sure that a primary which does not answer is not running.
    """
    copy = home / STANDBY_COPY
    with locked_standby(home) as stored:
        check_owner(home)
        check_is_complete(stored)
        link = stored
        is_reachable = not is_primary_off
        if not link.promotion:
            link, is_reachable = _end_primary(home, link, is_primary_off=is_primary_off)
        shutil.rmtree(home / RECEIVED_FOLDER, ignore_errors=True)
        if link.promotion == "marking":
            for store in copy.glob("chains/*/data/FORMAT"):
                finish_store(store.parent)
            mark_as_restored(copy, link.copied_ms, now_ms())
            write_link(home, replace(link, promotion="moving"))
        if is_present(copy):
            for entry in sorted(copy.iterdir(), key=lambda entry: entry.name == SETTINGS_FILE):
                entry.rename(home / entry.name)
            copy.rmdir()
        sync_directory(home)
        if is_reachable:
            # As late as possible, because the primary's doctor then says that the take-over is finished.
            with suppress(PeerError), ask_primary(link, "exit"):
                pass
        # The standby's process starts the service as soon as the file is gone.
        give_to_owner(home)
        (home / PRIMARY_LINK_FILE).unlink()
        sync_directory(home)
    return link.copied_ms


def _end_primary(home: Path, link: PrimaryLink, *, is_primary_off: bool) -> tuple[PrimaryLink, bool]:
    """Stop the primary and fetch its last changes, if it answers; also return whether it did. Raises PeerError."""
    is_copy_final = False
    try:
        is_reachable = _stop_primary(home, link, is_primary_off=is_primary_off)
        if is_reachable:
            link = replace(link, stop="confirmed")
            with suppress(PrimaryOutdated):
                link = update_copy(home, link)
                is_copy_final = True
    except PeerError as error:
        stop = (read_primary_link(home) or link).stop
        if not stop or isinstance(error, NotAccepted):
            raise
        hint = _FINISH_HINT if stop == "confirmed" else _UNKNOWN_HINT
        raise PeerError(error.what, where=link.endpoint, hint=hint) from None
    write_link(home, link := replace(link, promotion="moving" if is_copy_final else "marking"))
    return link, is_reachable


def _stop_primary(home: Path, link: PrimaryLink, *, is_primary_off: bool) -> bool:
    """Return True once the primary reports that its service has stopped, or False if it is off. Raises PeerError."""
    # Before the request, because the primary stops for good even if its answer is lost.
    write_link(home, replace(link, stop=link.stop or "requested"))
    deadline_s = time.monotonic() + STOP_TIMEOUT_S
    has_answered = False
    while time.monotonic() < deadline_s:
        try:
            with ask_primary(link, "stop"):
                write_link(home, replace(link, stop="confirmed"))
                return True
        except PrimaryBusy:
            if not has_answered:
                write_link(home, replace(link, stop="confirmed"))
            has_answered = True
        except NotAccepted:
            write_link(home, replace(link, stop=""))
            raise
        except PrimaryUnreachable as error:
            # A primary that has answered reopens its port after its service has stopped.
            if not has_answered:
                if is_primary_off:
                    return False
                if isinstance(error, NotConnected):
                    write_link(home, link)
                hint = "It may still be signing. Make sure that it is off, and then add --primary-is-off"
                raise PeerError(error.what, where=link.endpoint, hint=hint) from None
        time.sleep(POLL_S)
    raise PeerError("the primary has not reported that it has stopped", where=link.endpoint)
