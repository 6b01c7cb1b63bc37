"""What the primary and the standby store about each other, and the requests between them.

Source: docs/operate/availability.md.
"""

from hashlib import sha256
from pathlib import Path
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.storage.durable_files import disk_errors, locked, replace_file, sync_directory
from ledgerd.backup.installation import STANDBY_LINK_FILE
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.invitations.code import Code, parse_code
from ledgerd.carrier.installation.machine_links import CODE_LIFETIME_MS, new_code, read_link_file
from ledgerd.carrier.upkeep.standby.changes import Inventory, Receiver
from ledgerd.setup.carrier_location import PRIMARY_LINK_FILE

WAITING_ADVICE: Final = (
    "After a restart, the primary waits for its standby. If that is lost and has not taken over, run ledgerctl "
    "standby remove"
)
TAKE_OVER_ADVICE: Final = "If the take-over was interrupted, run ledgerctl standby promote on the standby again"
ERASURE_ADVICE: Final = (
    "Start ledgerd serve on both machines, and the standby receives it with its next update. If the standby is lost, "
    "run ledgerctl standby remove, and delete its directory"
)
PART_BYTES_MIN: Final = 256 << 10
PATH: Final = "/standby/1"
CODE_PREFIX: Final = "standby-"
Step = Literal["copy", "stop", "exit"]


class StandbyLink(msgspec.Struct, frozen=True, kw_only=True):
    """The primary's record of its standby."""

    code_hash: bytes
    expires_ms: int
    credential_hash: bytes = b""
    """Of the first machine that used the code. No other is accepted, so that only one can take over."""
    sequence: int = 0
    """The number of the last copy that was sent."""
    copied_ms: int = 0
    """The time of the last copy that the standby has reported."""
    is_outdated: bool = False
    """Whether the standby has a later copy than this directory, which was therefore restored."""
    is_retired: bool = False
    """Whether the standby has asked this machine to stop for a take-over. It never serves again."""
    is_released: bool = False
    """Whether the standby has reported that the take-over is finished."""
    database_ms: int = 0
    """The time of the oldest settlement database in the standby's copy; 0 if it is unknown."""
    erased_ms: int = 0
    """When the last erasure ended; 0 if there was none since the standby joined."""
    erased_database_ms: int = 0
    """The same, of the erasures that changed a settlement database."""

    @property
    def lacks_erasure(self) -> bool:
        """Whether the standby has yet to report a copy that was made after the last erasure."""
        has_old_files = self.erased_ms > 0 and self.copied_ms <= self.erased_ms
        has_old_database = 0 < self.database_ms <= self.erased_database_ms
        return has_old_files or has_old_database


class PrimaryLink(msgspec.Struct, frozen=True, kw_only=True):
    """The standby's record of its primary."""

    endpoint: str
    pins: list[bytes]
    credential: bytes
    """The code's secret, followed by one that only this machine has."""
    sequence: int = 0
    """The number of the copy; 0 until the first is complete."""
    copied_ms: int = 0
    error: str = ""
    """Why the last attempt to update the copy failed."""
    promotion: Literal["", "marking", "moving"] = ""
    """The step at which an interrupted promotion continues."""
    stop: Literal["", "requested", "confirmed"] = ""
    """Whether the primary may have been asked to stop for a take-over, or is known to have stopped."""
    database_ms: int = 0
    """The time of the oldest settlement database in the copy; 0 if it is unknown."""
    part_bytes: int = PART_BYTES_MIN
    """How much of a large database's changes the link can carry with each update."""


class StandbyRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Asks the primary for its changes, to stop its service for good, or to exit after that."""

    step: Step
    sequence: int
    copied_ms: int
    inventory: Inventory | None = None
    database_ms: int = 0
    receiver: Receiver
    """Required, so that a standby which could not read the last changes cannot stop the primary either."""


def read_standby_link(home: Path) -> StandbyLink | None:
    """Return a primary's record, None if it has no standby. Raises StoreError."""
    hint = "If the standby has not taken over, run ledgerctl standby remove, and set it up again"
    return read_link_file(home / STANDBY_LINK_FILE, StandbyLink, hint)


def read_primary_link(home: Path) -> PrimaryLink | None:
    """Return a standby's record, None if the directory is not a standby's. Raises StoreError."""
    return read_link_file(home / PRIMARY_LINK_FILE, PrimaryLink, "Set up the standby again in an empty directory")


def write_link(home: Path, link: StandbyLink | PrimaryLink) -> None:
    """Store a record durably. The caller holds the directory's lock. Raises OSError."""
    name = STANDBY_LINK_FILE if isinstance(link, StandbyLink) else PRIMARY_LINK_FILE
    replace_file(home / name, msgspec.json.encode(link))


def invite_standby(carrier: Carrier, endpoint: str, now_ms: int) -> str:
    """Return the code with which one machine can become the standby. Raises LedgerError, OSError."""
    code = new_code(carrier, endpoint)
    with locked(carrier.path):
        if (link := read_standby_link(carrier.path)) is not None and link.sequence:
            raise ConfigError("there is already a standby", hint="Run ledgerctl standby remove first")
        record_activity(carrier, "access", "Invited a standby")
        link = StandbyLink(code_hash=sha256(code.secret).digest(), expires_ms=now_ms + CODE_LIFETIME_MS)
        write_link(carrier.path, link)
    return CODE_PREFIX + code.to_text()


def note_erasure(home: Path, now_ms: int, *, has_changed_database: bool) -> None:
    """Record that the standby, if there is one, has erased data until its next copy. Raises StoreError."""
    with disk_errors(home), locked(home):
        if (link := read_standby_link(home)) is not None and link.credential_hash:
            database_ms = now_ms if has_changed_database else link.erased_database_ms
            write_link(home, replace(link, erased_ms=now_ms, erased_database_ms=database_ms))


def remove_standby(carrier: Carrier) -> None:
    """Revoke the standby's access, and let the service start without it. Raises StoreError, OSError."""
    with locked(carrier.path):
        record_activity(carrier, "access", "Removed the standby")
        (carrier.path / STANDBY_LINK_FILE).unlink(missing_ok=True)
        sync_directory(carrier.path)


def parse_standby_code(text: str) -> Code:
    """Read the code that ``invite_standby`` returned. Raises ConfigError."""
    if not text.startswith(CODE_PREFIX):
        raise ConfigError("invalid standby code", hint="Run ledgerctl standby invite on the primary")
    return parse_code(text.removeprefix(CODE_PREFIX))
