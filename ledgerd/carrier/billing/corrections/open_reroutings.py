"""Stores each decision to apply the trunks to an own account, until all its steps have been taken.

A command holds a shared lock on their directory. The files that exist while nothing holds one are therefore those of
commands that have failed or were killed, and the carrier's service carries these out.

Source: docs/adr/0068.
"""

import fcntl
import os
import secrets
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import disk_errors, is_present, replace_file, sync_directory
from ledgerd.carrier.billing.corrections.corrections import ChangedRecord
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.rating.periods import Days

DIRECTORY: Final = "open-reroutings"
_NAME_BYTES: Final = 8


class OpenRerouting(msgspec.Struct, frozen=True, kw_only=True):
    """The decision to apply the trunks to the calls of a period with a partner."""

    partner: str
    days: Days
    """In the account's time zone."""
    reason: str
    actor: str
    began_ms: int
    calls: int
    """How many calls it was expected to change."""
    previous: str = ""
    reassigned: list[ChangedRecord] = []
    """If any, the decision is instead to give these records of ``previous`` to the partner."""
    name: str = msgspec.field(default_factory=lambda: secrets.token_hex(_NAME_BYTES))


class OpenReroutings:
    """The open decisions of a settlement folder. Methods block, and raise StoreError."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / DIRECTORY

    @contextmanager
    def carrying_out(self, decision: OpenRerouting) -> Iterator[None]:
        """Store a decision. It stays open unless the ``with`` block succeeds."""
        with disk_errors(self._path):
            self._path.mkdir(mode=0o700, exist_ok=True)
            sync_directory(self._path.parent)
        with self._locked(fcntl.LOCK_SH):
            with disk_errors(self._path):
                replace_file(self._file_of(decision), msgspec.json.encode(decision))
            yield
            self.finish(decision)

    def finish(self, decision: OpenRerouting) -> None:
        """Delete a decision whose steps have all been taken."""
        with disk_errors(self._path):
            self._file_of(decision).unlink(missing_ok=True)
            sync_directory(self._path)

    def read(self) -> list[OpenRerouting]:
        """Return the open decisions, the earliest first."""
        decisions = []
        with disk_errors(self._path):
            for file in self._path.glob("*.json"):
                try:
                    with suppress(FileNotFoundError):
                        decisions.append(msgspec.json.decode(file.read_bytes(), type=OpenRerouting))
                except msgspec.DecodeError:
                    hint = "Delete the file, and apply the trunks to earlier calls again"
                    raise StoreDamaged("an unfinished correction is damaged", where=str(file), hint=hint) from None
        return sorted(decisions, key=lambda decision: decision.began_ms)

    def read_interrupted(self) -> list[OpenRerouting]:
        """Return the open decisions; none while a command is carrying one out."""
        if is_present(self._path):
            with suppress(BlockingIOError), self._locked(fcntl.LOCK_EX | fcntl.LOCK_NB):
                return self.read()
        return []

    def _file_of(self, decision: OpenRerouting) -> Path:
        return self._path / f"{decision.name}.json"

    @contextmanager
    def _locked(self, operation: int) -> Iterator[None]:
        with disk_errors(self._path):
            descriptor = os.open(self._path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(descriptor, operation)
            yield
        finally:
            os.close(descriptor)


def resumable(log: AccountLog, decision: OpenRerouting) -> AbstractContextManager[None]:
    """Return a context for a decision's steps. The service completes interrupted ones of an own account."""
    if isinstance(log, OwnAccountLog) and decision.calls:
        return OpenReroutings(log.folder).carrying_out(decision)
    return nullcontext()
