"""Remembers where each call was delivered, in under 50 bytes, so that a repeated CDR can be recognised.

A row's key begins with the call's setup time, so new rows share pages and old ones are deleted as a range.

Source: docs/operate/service.md, "Repeated CDRs".
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from itertools import chain, zip_longest
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import astuple, replace

from ledger.util.time_units import DAY_MS
from ledgerd.agent.routing.fingerprints import (
    IDENTITY_BITS,
    IDENTITY_MASK,
    TRUNKS_MASK,
    Fingerprint,
    first_key_at,
)
from ledgerd.agent.routing.table import Delivery
from ledgerd.agent.routing.withdrawn_calls import WithdrawnCall
from ledgerd.vault.vault import Vault

KEEP_MS: Final = 400 * DAY_MS
"""Longer than the record window of the carrier's chain."""
_INSERT_ROWS: Final = 100
_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS delivered_call (
        key INTEGER, offset_ms INTEGER, talk_ms INTEGER, identity INTEGER, outcome INTEGER, content INTEGER,
        trunks INTEGER,
        first INTEGER, second INTEGER,  -- the numbers of its deliveries in one step; 0 for none
        PRIMARY KEY (key, content, first, second)
    ) WITHOUT ROWID""",
    "CREATE TABLE IF NOT EXISTS delivery (number INTEGER PRIMARY KEY, encoded TEXT NOT NULL UNIQUE)",
    """CREATE TABLE IF NOT EXISTS withdrawn_side (
        setup_ms INTEGER, seconds INTEGER, partner TEXT, PRIMARY KEY (setup_ms, seconds, partner)
    ) WITHOUT ROWID""",
)


Remembered = tuple[Fingerprint, Delivery | None]
"""A CDR with one of its deliveries; None if it was dropped as the copy of another."""


class WithdrawnSide(NamedTuple):
    """A call that a correction has withdrawn from a partner, so that its CDR may go to another."""

    setup_ms: int
    seconds: int
    partner: str

    @classmethod
    def of(cls, call: WithdrawnCall, partner: str) -> WithdrawnSide:
        """Return the side of a record."""
        return cls(call.setup_ms, -(-call.talk_ms // 1000), partner)


class DeliveredCalls:
    """The delivered calls in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault, self.fingerprint_key = vault, vault.content_hash(b"delivered calls")
        with vault.transaction() as db:
            for statement in _SCHEMA:
                db.execute(statement)

    def find(
        self, fingerprints: Iterable[Fingerprint], more_keys: Iterable[int] = ()
    ) -> defaultdict[int, list[Remembered]]:
        """Return the CDRs with the Call-ID, and about the time, of some others, or one of ``more_keys``; by key."""
        keys = sorted({key for fingerprint in fingerprints for key in fingerprint.keys_of_copies()}.union(more_keys))
        query = """SELECT call.key, offset_ms, talk_ms, identity & ?, outcome, content, trunks & ?, encoded
            FROM json_each(?) AS wanted CROSS JOIN delivered_call AS call ON call.key = wanted.value
            LEFT JOIN delivery ON number IN (first, second)"""
        remembered = defaultdict[int, list[Remembered]](list)
        with self._vault.read_connection() as db:
            for *values, encoded in db.execute(query, (IDENTITY_MASK, TRUNKS_MASK, str(keys))):
                remembered[values[0]].append((Fingerprint(*values), encoded and decode_delivery(encoded)))
        return remembered

    def save(self, db: sqlite3.Connection, calls: Sequence[tuple[Fingerprint, Sequence[Delivery], int]]) -> None:
        """Remember CDRs with their deliveries and parties, in the open transaction of ``db``."""
        # Calls over the same trunks share one object, whose hash is slow to compute.
        by_id = {id(delivery): delivery for _, deliveries, _ in calls for delivery in deliveries}
        encoded = {key: encode_delivery(delivery) for key, delivery in by_id.items()}
        distinct = msgspec.json.encode(set(encoded.values())).decode()
        db.execute("INSERT OR IGNORE INTO delivery (encoded) SELECT value FROM json_each(?)", (distinct,))
        # The result is one value, because a thread has to wait for the interpreter after each row that it fetches.
        query = "SELECT json_group_object(encoded, number) FROM json_each(?) CROSS JOIN delivery ON encoded = value"
        numbers = msgspec.json.decode(db.execute(query, (distinct,)).fetchone()[0])
        rows = []
        for cdr, deliveries, parties in calls:
            own = [numbers[encoded[id(delivery)]] for delivery in deliveries] or [0]
            values = astuple(replace(cdr, identity=parties << IDENTITY_BITS | cdr.identity) if parties else cdr)
            rows += [(*values, *pair) for pair in zip_longest(own[::2], own[1::2], fillvalue=0)]
        for first in range(0, len(rows), _INSERT_ROWS):
            group = rows[first : first + _INSERT_ROWS]
            marks = ", ".join(["(?, ?, ?, ?, ?, ?, ?, ?, ?)"] * len(group))
            db.execute(f"INSERT OR IGNORE INTO delivered_call VALUES {marks}", list(chain.from_iterable(group)))  # noqa: S608 - placeholders

    def withdraw(self, sides: Collection[WithdrawnSide]) -> None:
        """Let calls go to another partner if their CDRs are sent again."""
        with self._vault.transaction() as db:
            db.executemany("INSERT OR IGNORE INTO withdrawn_side VALUES (?, ?, ?)", sides)

    def restore(self, sides: Collection[WithdrawnSide]) -> None:
        """Undo ``withdraw`` for calls that count in an account again."""
        with self._vault.transaction() as db:
            db.executemany("DELETE FROM withdrawn_side WHERE setup_ms = ? AND seconds = ? AND partner = ?", sides)

    def withdrawn_from(self, setup_ms: int, seconds: int) -> set[str]:
        """Return the partners from which a call was withdrawn."""
        query = "SELECT partner FROM withdrawn_side WHERE setup_ms = ? AND seconds = ?"
        with self._vault.read_connection() as db:
            return {partner for (partner,) in db.execute(query, (setup_ms, seconds))}

    def prune(self, now_ms: int) -> None:
        """Forget the calls that are too old to be recorded."""
        before_ms = now_ms - KEEP_MS
        with self._vault.transaction() as db:
            db.execute("DELETE FROM delivered_call WHERE key < ?", (first_key_at(before_ms),))
            db.execute("DELETE FROM withdrawn_side WHERE setup_ms < ?", (before_ms,))


@lru_cache(maxsize=4_096)
def encode_delivery(delivery: Delivery) -> str:
    """Return a delivery as it is stored: without its trunks, which may name a person."""
    routes = tuple(replace(route, trunk="") for route in delivery.routes)
    return msgspec.json.encode(delivery._replace(routes=routes, unreferenced=())).decode()


decode_delivery: Final = lru_cache(maxsize=4_096)(msgspec.json.Decoder(Delivery).decode)
