"""Stores the calls in progress that the agent follows in mirrored SIP traffic, so that they survive a restart.

The file has one line for each answered leg. When the CDR of its call is written, a line with the leg's trace is added.
Lines are not synced to disk, because after a power failure the calls have probably ended unseen anyway.

Each line is JSON, encrypted with the member secret, in base64. A line of plain JSON is read too.
"""

import base64
import os
import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import msgspec

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import disk_errors, is_present, store_file, write_all
from ledger.util.time_units import HOUR_MS
from ledgerd.agent.sources.journal_1_0 import ReleasedCall, to_leg
from ledgerd.cdr.platforms.hep_cdrs import make_cdr
from ledgerd.cdr.sip.legs import Leg
from ledgerd.cdr.sip.outcomes import provisional_calls
from ledgerd.cdr.sip.traces import Trace, leg_key

LINES_MIN: Final = 10_000
"""The file is not rewritten before this many lines were appended."""
REWRITE_MS: Final = HOUR_MS
"""The longest time that a call stays in the file after its end, because the file contains personal data."""

_FILE_NAME: Final = re.compile(r"calls-[A-Za-z0-9_-]+")
_ASSOCIATED_DATA: Final = b"call journal"
_encode: Final = msgspec.json.Encoder().encode
_decode_released: Final = msgspec.json.Decoder(ReleasedCall | bytes).decode


class UnstoredCdr(msgspec.Struct, array_like=True, tag="cdr"):
    """The CDR of a call that ended while the spool could not be written."""

    document: bytes
    setup_ms: int
    uris: tuple[str, ...]


Entry = Leg | Trace | UnstoredCdr
_decode: Final = msgspec.json.Decoder(Entry).decode


class Cipher(Protocol):
    """Encrypts temporary data with the member secret, as ``Vault`` does."""

    def encrypt_with_member_secret(self, data: bytes, bound: bytes) -> bytes:
        """Encrypt ``data``, and authenticate ``bound`` with it."""

    def decrypt_with_member_secret(self, sealed: bytes, bound: bytes) -> bytes:
        """Decrypt the result of ``encrypt_with_member_secret``. Raises StoreDamaged for other data."""


class SavedCalls(NamedTuple):
    """The calls that a journal contains."""

    legs: list[Leg]
    traces: list[Trace]
    """What is remembered of recently ended legs."""
    cdrs: list[UnstoredCdr]


def find_journals(spool: Path, cipher: Cipher) -> list[CallJournal]:
    """Return the journals in a spool, including those of sources that are no longer configured."""
    return [CallJournal(path, cipher) for path in sorted(spool.glob("calls-*")) if _FILE_NAME.fullmatch(path.name)]


class CallJournal:
    """A file with the calls in progress that one ``HepReceiver`` follows."""

    def __init__(self, path: Path, cipher: Cipher, is_private: Callable[[str], bool] = lambda _uri: False) -> None:
        """is_private: returns whether calls from or to a URI must not be written to disk."""
        self._path = path
        self._cipher = cipher
        self._is_private = is_private
        self._lines = 0
        self._written_ms = 0

    def read(self) -> SavedCalls:
        """Return the calls that had no CDR when the agent stopped, and which calls had one. Raises StoreError."""
        legs: dict[int, Leg] = {}
        traces: dict[int, Trace] = {}
        entries = self._read_entries()
        for entry in entries:
            if isinstance(entry, Leg):
                legs[leg_key(entry.call_id, entry.tag)] = entry
            elif isinstance(entry, Trace):
                legs.pop(entry.key, None)
                traces[entry.key] = entry
        # These lines count as appended, so that the file is rewritten even if no further call arrives.
        self._lines = len(entries)
        cdrs = [entry for entry in entries if isinstance(entry, UnstoredCdr)]
        return SavedCalls(list(legs.values()), list(traces.values()), cdrs)

    def documents(self, *, include_ended: bool = False) -> list[tuple[bytes, int]]:
        """Return a provisional CDR and the start time of each call in progress, for erasure. Raises StoreError.

        include_ended: also return calls that have ended but are still in the file.
        """
        legs, _, cdrs = self.read()
        if include_ended:
            entries = (entry for entry in self._read_entries() if isinstance(entry, Leg))
            legs = list({(leg.call_id, leg.tag, leg.invites[0].time_ms): leg for leg in entries}.values())
        documents = [
            (make_cdr(call), min(call.setup_ms, leg.touched_ms)) for leg in legs for call in provisional_calls(leg)
        ]
        return documents + [(cdr.document, cdr.setup_ms) for cdr in cdrs]

    def compact(self) -> None:
        """Remove ended calls and unreadable lines, and encrypt the rest. Raises StoreError."""
        self.rewrite(self.read(), now_ms=0)

    def append(self, changes: Iterable[Leg | Trace]) -> None:
        """Add legs that were answered, and the traces of legs that have a CDR. Raises StoreError."""
        lines = self._encrypt(changes)
        if not lines:
            return
        with disk_errors(self._path):
            file = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
            try:
                # There is also a line break at the start, because an agent that was killed may have left an incomplete
                # line.
                write_all(file, b"\n" + b"\n".join(lines) + b"\n", os.fstat(file).st_size)
            finally:
                os.close(file)
        self._lines += len(lines)

    def needs_rewrite(self, calls: int, now_ms: int) -> bool:
        """Return whether the file has become long or old. calls: number of calls in progress."""
        return self._lines > max(2 * calls, LINES_MIN) or (self._lines > 0 and now_ms - self._written_ms > REWRITE_MS)

    def rewrite(self, saved: SavedCalls, now_ms: int) -> None:
        """Replace the contents. Raises StoreError."""
        # Traces come first, because a trace ends an earlier line's leg with the same Call-ID and tag.
        lines = self._encrypt([*saved.traces, *saved.legs, *saved.cdrs])
        store_file(self._path, b"\n".join(lines) + b"\n")
        self._lines = 0
        self._written_ms = now_ms

    def _encrypt(self, entries: Iterable[Entry]) -> list[bytes]:
        encrypt = self._cipher.encrypt_with_member_secret
        kept = (entry for entry in entries if not any(map(self._is_private, _uris_in(entry))))
        return [base64.b64encode(encrypt(_encode(entry), _ASSOCIATED_DATA)) for entry in kept]

    def _read_entries(self) -> list[Entry]:
        with disk_errors(self._path):
            lines = self._path.read_bytes().splitlines() if is_present(self._path) else []
        entries: list[Entry] = []
        keys_by_branch: dict[bytes, int] = {}
        for line in filter(None, lines):
            try:
                if line.startswith((b"[", b'"')):
                    entries += _convert(_decode_released(line), keys_by_branch)
                else:
                    data = self._cipher.decrypt_with_member_secret(base64.b64decode(line), _ASSOCIATED_DATA)
                    entries.append(_decode(data))
            except msgspec.MsgspecError, ValueError, StoreDamaged:
                # This is an incomplete line of an agent that was killed.
                continue
        return entries


def _uris_in(entry: Entry) -> Iterable[str]:
    if isinstance(entry, Trace):
        return ()
    return entry.uris() if isinstance(entry, Leg) else entry.uris


def _convert(line: ReleasedCall | bytes, keys_by_branch: dict[bytes, int]) -> list[Entry]:
    """Return the entries for a line of plain JSON: a call, or the Via branches of a call that has ended."""
    if isinstance(line, bytes):
        return [Trace(keys_by_branch[branch], 0) for branch in line.split()[:1] if branch in keys_by_branch]
    keys_by_branch[line.branch] = leg_key(line.call_id, line.from_tag)
    return [to_leg(line)]
