"""Recognises an answered call that arrives both in an export and from a platform, by its times and numbers.

An export rarely has the Call-ID. Calls are looked up only if the other kind of source has calls of the same time.

Source: docs/connect/import.md, "Calls from two sources".
"""

from __future__ import annotations

import sqlite3
import struct
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from ledger.batch_crypto import hmac_each
from ledgerd.agent.routing.delivered_calls import KEEP_MS
from ledgerd.agent.routing.fingerprints import (
    IDENTITY_BITS,
    SETUP_TOLERANCE_MS,
    Fingerprint,
    first_key_at,
)
from ledgerd.cdr.numbers import DIGITS_MIN
from ledgerd.cdr.platforms.mapping.adapter import EXPORT
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.number_formats import dial_string
from ledgerd.vault.vault import Vault

DURATION_TOLERANCE_MS: Final = 1_000
"""An export has whole seconds, rounded either way."""
_SLOT_BITS: Final = 18
"""Over four minutes, which is longer than a call rings."""
_CALLED_BITS: Final = 24
_CALLER_BITS: Final = 14
_RING_BITS: Final = 8
_CALLER_SHIFT: Final = _RING_BITS + 1
_CALLED_SHIFT: Final = _CALLER_SHIFT + _CALLER_BITS
_EXPORT_PLATFORM: Final = f"{EXPORT}@UTC"
_SCHEMA: Final = """CREATE TABLE IF NOT EXISTS source_slot (
    slot INTEGER, is_export INTEGER, PRIMARY KEY (slot, is_export)
) WITHOUT ROWID"""


class AnsweredCall(NamedTuple):
    """What is remembered of an answered call, besides its fingerprint."""

    slot: int
    cdr_key: int
    is_export: bool
    called: int
    """A hash of the slot and the last digits of the called number."""
    caller: int
    """The same for the caller; 0 if it has no number."""
    ring_s: int

    def pack(self) -> int:
        """Return what the fingerprint lacks, in six bytes."""
        return self.called << _CALLED_SHIFT | self.caller << _CALLER_SHIFT | self.ring_s << 1 | self.is_export

    @classmethod
    def unpack(cls, slot: int, cdr_key: int, packed: int) -> AnsweredCall:
        """Reverse ``pack``."""
        return cls(
            slot=slot,
            cdr_key=cdr_key,
            is_export=bool(packed & 1),
            called=packed >> _CALLED_SHIFT,
            caller=(packed >> _CALLER_SHIFT) % (1 << _CALLER_BITS),
            ring_s=(packed >> 1) % (1 << _RING_BITS),
        )


class AnsweredCalls:
    """The answered calls that were delivered, in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault, self._key = vault, vault.content_hash(b"answered calls")
        with vault.transaction() as db:
            db.execute(_SCHEMA)

    def describe(self, calls: Mapping[int, tuple[SourceCall, Fingerprint]], slots: int = 0) -> dict[int, AnsweredCall]:
        """Return the rows of those calls that have a called number, as if they were some slots later."""
        parties = [
            (index, (call.setup_ms >> _SLOT_BITS) + slots, called, _last_digits(call.caller))
            for index, (call, _) in calls.items()
            if (called := _last_digits(call.callee) or _last_digits(call.request_uri))
        ]
        texts = [f"{slot} {digits}".encode() for _, slot, *numbers in parties for digits in numbers]
        hashes = struct.iter_unpack("<II", b"".join(hmac_each(self._key, b"", texts, 4)))
        rows = {}
        for (index, slot, _, caller), (called_hash, caller_hash) in zip(parties, hashes, strict=True):
            call, cdr = calls[index]
            rows[index] = AnsweredCall(
                is_export=call.platform == _EXPORT_PLATFORM,
                slot=slot,
                called=called_hash % (1 << _CALLED_BITS),
                caller=(caller_hash % (1 << _CALLER_BITS) or 1) if caller else 0,
                ring_s=min(max(call.answer_ms - call.setup_ms + 500, 0) // 1000, (1 << _RING_BITS) - 1),
                cdr_key=cdr.key,
            )
        return rows

    def sources_near(self, calls: Collection[AnsweredCall]) -> set[tuple[int, bool]]:
        """Return the slots around some calls, with each kind of source that has calls in them."""
        own = {(call.slot, call.is_export) for call in calls}
        slots = list({slot + step for slot, _ in own for step in (-1, 0, 1)})
        query = "SELECT slot, is_export FROM source_slot WHERE slot IN (SELECT value FROM json_each(?))"
        with self._vault.read_connection() as db:
            return own.union(db.execute(query, (str(slots),)))

    def find(self, calls: Iterable[AnsweredCall]) -> list[AnsweredCall]:
        """Return the delivered calls that have the slot and the called number of some others."""
        by_slot, delivered = defaultdict[int, list[int]](list), list[AnsweredCall]()
        for call in calls:
            by_slot[call.slot].append(call.called)
        query = """SELECT DISTINCT key, identity >> ? AS parties FROM delivered_call
            WHERE key >= ? AND key < ? AND parties > 0 AND parties >> ? IN (SELECT value FROM json_each(?))"""
        with self._vault.read_connection() as db:
            for slot, called in by_slot.items():
                keys = first_key_at(slot << _SLOT_BITS), first_key_at((slot + 1) << _SLOT_BITS)
                rows = db.execute(query, (IDENTITY_BITS, *keys, _CALLED_SHIFT, str(called)))
                delivered += [AnsweredCall.unpack(slot, *row) for row in rows]
        return delivered

    def save_sources(self, db: sqlite3.Connection, calls: Iterable[AnsweredCall]) -> None:
        """Remember which kinds of source have calls at these times, in the open transaction of ``db``."""
        db.executemany(
            "INSERT OR IGNORE INTO source_slot VALUES (?, ?)", {(call.slot, call.is_export) for call in calls}
        )

    def prune(self, now_ms: int) -> None:
        """Forget the times that are too old to be recorded."""
        with self._vault.transaction() as db:
            db.execute("DELETE FROM source_slot WHERE slot < ?", ((now_ms - KEEP_MS) >> _SLOT_BITS,))


class Candidate(NamedTuple):
    """A call from the other kind of source that has the called number of another, and no different caller."""

    cdr_key: int
    ring_ms: int
    has_same_caller: bool

    def has_times_of(self, call: SourceCall, cdr: Fingerprint) -> bool:
        """Return whether this call, whose fingerprint is ``cdr``, agrees with another in its duration and start."""
        # An export with one time may mean either the setup or the answer.
        apart_ms = min(abs(cdr.setup_ms - call.setup_ms), abs(cdr.setup_ms + self.ring_ms - call.answer_ms))
        is_as_long = cdr.talk_ms > 0 and abs(cdr.talk_ms - (call.end_ms - call.answer_ms)) <= DURATION_TOLERANCE_MS
        return is_as_long and apart_ms <= SETUP_TOLERANCE_MS


def find_candidates(
    stored: AnsweredCalls, calls: Mapping[int, tuple[SourceCall, Fingerprint]], rows: Mapping[int, AnsweredCall]
) -> Iterator[tuple[int, Candidate]]:
    """Yield the candidates of a step's calls, among earlier calls and each other. rows: from ``describe``."""
    sources = stored.sources_near(rows.values())
    if len({is_export for _, is_export in sources}) < 2:
        return
    wanted = [*rows.items(), *stored.describe(calls, -1).items(), *stored.describe(calls, 1).items()]
    wanted = [(index, row) for index, row in wanted if (row.slot, not row.is_export) in sources]
    known = defaultdict[tuple[int, bool, int], list[AnsweredCall]](list)
    for row in (*stored.find(row for _, row in wanted), *rows.values()):
        known[row.slot, row.is_export, row.called].append(row)
    for index, row in wanted:
        for other in known.get((row.slot, not row.is_export, row.called), ()):
            have_callers = bool(row.caller and other.caller)
            if row.caller == other.caller or not have_callers:
                yield index, Candidate(other.cdr_key, 1000 * other.ring_s, has_same_caller=have_callers)


def _last_digits(party: str) -> str:
    """Return the digits of a number that no prefix or format changes; empty if it is too short."""
    digits = dial_string(party)
    return digits[-DIGITS_MIN:] if len(digits) >= DIGITS_MIN else ""
