"""Stores the terms, corrections and closed periods of an account with a partner that does not run ledgerd.

A chain carries these only between two members, so they are files in the account's folder: one for each step, encrypted
with the member secret, and never changed. They are primary data.

Source: docs/settle/own-records.md, "What is stored".
"""

from __future__ import annotations

import os
import secrets
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.errors import StoreDamaged, StoreError
from ledger.state.statements import StatementDigest
from ledger.storage.durable_files import store_error_of
from ledgerd.carrier.own_chains import JOURNAL_DIRECTORY, MOVED_FILE, PARTNER_FILE, Standing
from ledgerd.settlement.messages.encrypted_messages import is_price_list_part
from ledgerd.settlement.messages.key_store import NONCE_BYTES, lock_directory
from ledgerd.vault.key_files import derive_key
from ledgerd.vault.reference_secrets import replace_private_file

_RESTORE_HINT: Final = "Restore the directory from a backup"


class Handover(msgspec.Struct, frozen=True):
    """When the account continues on a chain with the partner."""

    from_ms: int | None
    """Calls set up from then on are not in this account. None: an earlier handover is cancelled."""


class Listing(msgspec.Struct, frozen=True):
    """How a partner is listed."""

    title: str = ""
    """The name that people see; empty for the partner's short name."""
    standing: Standing = "active"


class Move(msgspec.Struct, frozen=True):
    """The account continues on the carrier's chain."""

    chain: str
    """The name of its former chain."""
    height: int
    """What the account adds to the heights of the carrier's chain, so that they follow those of the former one."""
    time_ms: int
    parts: list[tuple[int, int]]
    """The first and the last day in UTC of each file of its calls."""
    counts: list[tuple[int, str, str, str, int, int, int]]
    """Each a ``CallCount`` of the former chain's agent."""


class JournalEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """One step."""

    time_ms: int
    height: int = 0
    """The block from which its messages count as sent."""
    messages: list[bytes] = []
    """Each an encoded ``MessageContents``."""
    closed: StatementDigest | None = None
    cut_off: int = 0
    """With ``closed``, the last block whose records the statement covers."""
    payment_days: int | None = None
    handover: Handover | None = None
    rate_steps: int = 0
    """If not 0, how many steps of the rate schedule count from now on."""
    move: Move | None = None
    listing: Listing | None = None


class OwnJournal:
    """The steps of one account. Any thread can use it, and so can several processes."""

    def __init__(self, folder: Path, member_secret: bytes) -> None:
        """folder: the account's folder."""
        self.path = folder / JOURNAL_DIRECTORY
        self._cipher = AESGCM(derive_key(member_secret, "own-records"))
        self._entries: list[JournalEntry] = []
        self._lock, self._is_locked = threading.RLock(), False

    def create(self, partner: str) -> None:
        """Create an empty journal."""
        self.path.mkdir(mode=0o700, parents=True)
        replace_private_file(self.path / PARTNER_FILE, f"{partner}\n".encode())

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Keep all other writers waiting. It may be nested."""
        with self._lock:
            if self._is_locked:
                yield
                return
            with lock_directory(self.path):
                if (self.path / MOVED_FILE).exists():
                    raise StoreError("the account has just moved to the carrier's chain", hint="Retry in a few seconds")
                self._is_locked = True
                try:
                    yield
                finally:
                    self._is_locked = False

    def entries(self) -> list[JournalEntry]:
        """Return all steps, the earliest first. Raises StoreError, also if one is missing."""
        known = self._entries
        # The service asks this of hundreds of accounts every second.
        if known and not os.access(f"{self.path}/{len(known) + 1:08}", os.F_OK):
            return known
        try:
            count = max((int(name) for name in os.listdir(self.path) if name.isdecimal()), default=0)  # noqa: PTH208
        except OSError as error:
            raise store_error_of(error, self.path) from None
        if count > len(known):
            numbers = range(len(known) + 1, count + 1)
            self._entries = known = [*known, *(self._without_decks(number) for number in numbers)]
        return known

    def append(self, entry: JournalEntry) -> None:
        """Add a step durably. Raises LedgerError."""
        with self.changing():
            self.write_file(f"{len(self.entries()) + 1:08}", msgspec.msgpack.encode(entry))

    @property
    def handover_ms(self) -> int | None:
        """From when calls belong on a chain with the partner; None if that has not been arranged."""
        return next((each.handover.from_ms for each in reversed(self.entries()) if each.handover), None)

    @property
    def listing(self) -> Listing:
        """How the partner is listed now."""
        return next((each.listing for each in reversed(self.entries()) if each.listing), Listing())

    @property
    def has_closed_period(self) -> bool:
        """Whether anything has been billed."""
        return any(entry.closed for entry in self.entries())

    @property
    def payment_days(self) -> int | None:
        """The number of days within which a statement is to be paid."""
        return next((each.payment_days for each in reversed(self.entries()) if each.payment_days is not None), None)

    @property
    def rate_steps(self) -> int:
        """How many steps of the rate schedule count; 0 for an account of release 1.2.0 that is not migrated yet."""
        return next((each.rate_steps for each in reversed(self.entries()) if each.rate_steps), 0)

    @property
    def move(self) -> Move | None:
        """How the account came to the carrier's chain; None if it began where it is."""
        return next((each.move for each in self.entries() if each.move), None)

    def account_height(self, chain_height: int) -> int:
        """Return the height by which the account orders a block of its present chain."""
        return chain_height + (move.height if (move := self.move) else 0)

    def next_height(self, final_height: int = 0) -> int:
        """Return the height of a new step. No block has it, but it must come after all that statements have covered."""
        return max(
            [self.account_height(final_height), *(max(each.height, each.cut_off + 1) for each in self.entries())]
        )

    def write_file(self, name: str, data: bytes) -> None:
        """Store an encrypted file. Raises LedgerError."""
        nonce = secrets.token_bytes(NONCE_BYTES)
        replace_private_file(self.path / name, nonce + self._cipher.encrypt(nonce, data, name.encode()))

    def read_file(self, name: str) -> bytes:
        """Return the contents of an encrypted file. Raises StoreError."""
        path = self.path / name
        try:
            data = path.read_bytes()
            return self._cipher.decrypt(data[:NONCE_BYTES], data[NONCE_BYTES:], name.encode())
        except (FileNotFoundError, InvalidTag, ValueError):
            what = "a file of the account is missing or damaged"
            raise StoreDamaged(what, where=str(path), hint=_RESTORE_HINT) from None
        except OSError as error:
            raise store_error_of(error, path) from None

    def read_entry(self, number: int) -> JournalEntry:
        """Return a step as it is stored, with any rate decks that release 1.2.0 put in it. Raises StoreError."""
        return msgspec.msgpack.decode(self.read_file(f"{number:08}"), type=JournalEntry)

    def _without_decks(self, number: int) -> JournalEntry:
        entry = self.read_entry(number)
        messages = [message for message in entry.messages if not is_price_list_part(message)]
        return msgspec.structs.replace(entry, messages=messages)
