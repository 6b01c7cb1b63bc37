"""Stores the calls in progress that the agent follows in mirrored SIP traffic, so that they survive a restart.

The file has one line for each answered call. When the CDR of a call is written, a line with the branches of its INVITEs
is added. Lines are not synced to disk, because after a power failure the calls have probably ended unseen anyway.

Each line is JSON, encrypted with the member secret, in base64. Release 1.0.0 wrote plain JSON, which is still read.
"""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import msgspec

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import replace_file, store_error_of, write_all
from ledgerd.agent.intake.mirrored_call import MirroredCall, make_cdr

LINES_MIN: Final = 10_000
"""The file is not rewritten before this many lines were appended."""
REWRITE_MS: Final = 3_600_000
"""The longest time that a call stays in the file after its end, because the file contains personal data."""

_FILE_NAME: Final = re.compile(r"calls-[A-Za-z0-9_-]+")
_ASSOCIATED_DATA: Final = b"call journal"
_encode: Final = msgspec.json.Encoder().encode
_decode: Final = msgspec.json.Decoder(MirroredCall | bytes).decode


class Cipher(Protocol):
    """Encrypts temporary data with the member secret, as ``Vault`` does."""

    def encrypt_with_member_secret(self, data: bytes, bound: bytes) -> bytes:
        """Encrypt ``data``, and authenticate ``bound`` with it."""

    def decrypt_with_member_secret(self, sealed: bytes, bound: bytes) -> bytes:
        """Decrypt the result of ``encrypt_with_member_secret``. Raises StoreDamaged for other data."""


class SavedCalls(NamedTuple):
    """The calls that a journal contains."""

    calls: list[MirroredCall]
    ended: list[bytes]
    """The branches of the INVITEs of calls that have a CDR."""


def find_journals(spool: Path, cipher: Cipher) -> list[CallJournal]:
    """Return the journals in a spool, including those of sources that are no longer configured."""
    return [CallJournal(path, cipher) for path in sorted(spool.glob("calls-*")) if _FILE_NAME.fullmatch(path.name)]


class CallJournal:
    """A file with the calls in progress that one ``HepReceiver`` follows."""

    def __init__(
        self, path: Path, cipher: Cipher, is_private: Callable[[MirroredCall], bool] = lambda _call: False
    ) -> None:
        """is_private: returns whether a call must not be written to disk."""
        self._path = path
        self._cipher = cipher
        self._is_private = is_private
        self._lines = 0
        self._written_ms = 0

    def read(self) -> SavedCalls:
        """Return the calls that had no CDR when the agent stopped, and which calls had one. Raises StoreError."""
        calls: dict[bytes, MirroredCall] = {}
        ended: dict[bytes, None] = {}
        entries = self._read_entries()
        for entry in entries:
            if isinstance(entry, bytes):
                branches = entry.split()
                calls.pop(branches[0], None)
                ended.update(dict.fromkeys(branches))
            else:
                calls[entry.branch] = entry
        # These lines count as appended, so that the file is rewritten even if no further call arrives.
        self._lines = len(entries)
        return SavedCalls(list(calls.values()), list(ended))

    def documents(self, *, include_ended: bool = False) -> list[tuple[bytes, int]]:
        """Return a provisional CDR and the start time of each call in progress, for erasure. Raises StoreError.

        include_ended: also return calls that have ended but are still in the file.
        """
        entries = self._read_entries() if include_ended else self.read().calls
        calls = {entry.branch: entry for entry in entries if isinstance(entry, MirroredCall)}
        return [(make_cdr(call), min(call.setup_ms, call.touched_ms)) for call in calls.values()]

    def compact(self) -> None:
        """Remove ended calls and unreadable lines, and encrypt the rest. Raises StoreError."""
        self.rewrite(*self.read(), now_ms=0)

    def append(self, answered: Iterable[MirroredCall], ended: Iterable[MirroredCall]) -> None:
        """Add calls that were answered, and calls that have a CDR. Raises StoreError."""
        lines = [self._encrypt(call) for call in answered if not self._is_private(call)]
        lines += [self._encrypt(b" ".join(call.attempts)) for call in ended]
        if not lines:
            return
        try:
            file = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
            try:
                # There is also a line break at the start, because an agent that was killed may have left an incomplete
                # line.
                write_all(file, b"\n" + b"\n".join(lines) + b"\n", os.fstat(file).st_size)
            finally:
                os.close(file)
        except OSError as error:
            raise store_error_of(error, self._path) from error
        self._lines += len(lines)

    def needs_rewrite(self, calls: int, now_ms: int) -> bool:
        """Return whether the file has become long or old. calls: number of calls in progress."""
        return self._lines > max(2 * calls, LINES_MIN) or (self._lines > 0 and now_ms - self._written_ms > REWRITE_MS)

    def rewrite(self, calls: Iterable[MirroredCall], ended: Iterable[bytes], now_ms: int) -> None:
        """Replace the contents by the calls in progress. Raises StoreError.

        ended: the Via branches of the INVITEs of recently ended calls.
        """
        lines = [*map(self._encrypt, ended), *(self._encrypt(call) for call in calls if not self._is_private(call))]
        try:
            replace_file(self._path, b"\n".join(lines) + b"\n")
        except OSError as error:
            raise store_error_of(error, self._path) from error
        self._lines, self._written_ms = 0, now_ms

    def _encrypt(self, entry: MirroredCall | bytes) -> bytes:
        return base64.b64encode(self._cipher.encrypt_with_member_secret(_encode(entry), _ASSOCIATED_DATA))

    def _decrypt(self, line: bytes) -> bytes:
        if line.startswith((b"[", b'"')):
            return line
        return self._cipher.decrypt_with_member_secret(base64.b64decode(line), _ASSOCIATED_DATA)

    def _read_entries(self) -> list[MirroredCall | bytes]:
        try:
            lines = self._path.read_bytes().splitlines() if self._path.exists() else []
        except OSError as error:
            raise store_error_of(error, self._path) from error
        entries: list[MirroredCall | bytes] = []
        for line in filter(None, lines):
            try:
                entries.append(_decode(self._decrypt(line)))
            except (msgspec.MsgspecError, ValueError, StoreDamaged):
                # This is an incomplete line of an agent that was killed.
                continue
        return entries
