"""Stores calls, encrypted, until their trunks are assigned and their partners' chains can take them.

It also counts every routed call under exactly one state.

Source: docs/operate/service.md, "Where a call goes".
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import msgspec

from ledger.errors import StoreDamaged
from ledgerd.vault.vault import Vault

DELIVERED: Final = "delivered"
WAITING: Final = "waiting"
UNASSIGNED: Final = "unassigned"
OTHER: Final = "other"
UNREADABLE: Final = "unreadable"
STATES: Final = (DELIVERED, WAITING, UNASSIGNED, OTHER, "expired", "erased", "repeated", UNREADABLE)
AMBIGUOUS: Final = "ambiguous"
"""Counted in addition to the states."""
DAMAGED: Final = 0
"""The kind of a held call's document if it cannot be decrypted."""
READ_CALLS: Final = 1_000

_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS held_call (
        number INTEGER PRIMARY KEY AUTOINCREMENT,
        name BLOB NOT NULL UNIQUE,      -- keyed hash of the documents
        taken_ms INTEGER NOT NULL,
        end_ms INTEGER NOT NULL,
        state TEXT NOT NULL,
        sent TEXT NOT NULL,             -- partners, separated by spaces
        waits_for TEXT NOT NULL,
        body BLOB NOT NULL              -- encrypted documents
    )""",
    "CREATE INDEX IF NOT EXISTS held_call_waiting ON held_call (number, waits_for, end_ms) WHERE waits_for != ''",
    f"CREATE INDEX IF NOT EXISTS held_call_unassigned ON held_call (end_ms) WHERE state = '{UNASSIGNED}'",
    "CREATE TABLE IF NOT EXISTS routing (name TEXT PRIMARY KEY, value NOT NULL) WITHOUT ROWID",
)
_COLUMNS: Final = "number, name, taken_ms, end_ms, state, sent, waits_for, body"
_COUNT: Final = "INSERT INTO routing VALUES (?, ?) ON CONFLICT DO UPDATE SET value = value + excluded.value"

Documents = list[tuple[int, bytes]]
"""The kind and the content of each document of a call."""
_decode: Final = msgspec.msgpack.Decoder(Documents).decode


@dataclass(slots=True)
class RoutedCall:
    """A call on its way through the router."""

    documents: Documents
    taken_ms: int
    end_ms: int
    sent: frozenset[str] = frozenset()
    waits_for: frozenset[str] = frozenset()
    is_open: bool = False
    """Whether it is held because assigning a trunk may give it a further partner."""
    is_unreadable: bool = False
    """Whether it was held, and has become a dead letter."""
    number: int = 0
    """Its row, if it is held; else 0."""
    counted_as: str = ""
    """The state under which it is counted so far; empty for a new call."""

    def state(self, carrier: str) -> str:
        """Return the state to count it under. carrier: the name that stands for calls without a partner."""
        if self.is_unreadable:
            return UNREADABLE
        if self.waits_for:
            return WAITING
        if self.sent - {carrier}:
            return DELIVERED
        return UNASSIGNED if self.is_open else OTHER


class WaitingCalls(NamedTuple):
    """The calls that wait for one partner's chain or agreement."""

    calls: int
    oldest_end_ms: int


class HeldCalls:
    """The held calls in a vault's database. Methods raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        with vault.transaction() as db:
            for statement in _SCHEMA:
                db.execute(statement)

    @staticmethod
    def exist_in(vault: Vault) -> bool:
        """Return whether a router has used the vault."""
        with vault.read_connection() as db:
            return db.execute("SELECT 1 FROM sqlite_master WHERE name = 'held_call'").fetchone() is not None

    def save(self, db: sqlite3.Connection, calls: Iterable[RoutedCall], carrier: str, ambiguous: int = 0) -> None:
        """Count calls, and hold, update or release each, in the open transaction of ``db``."""
        changes = Counter({AMBIGUOUS: ambiguous})
        for call in calls:
            state = call.state(carrier)
            row = state, " ".join(sorted(call.sent)), " ".join(sorted(call.waits_for))
            is_held = call.is_open or bool(call.waits_for)
            if call.number:
                changes[call.counted_as] -= 1
                if is_held:
                    update = "UPDATE held_call SET state = ?, sent = ?, waits_for = ? WHERE number = ?"
                    db.execute(update, (*row, call.number))
                else:
                    db.execute("DELETE FROM held_call WHERE number = ?", (call.number,))
            elif is_held and not self._insert(db, call, row):
                state = "repeated"
            changes[state] += 1
        db.executemany(_COUNT, [(name, change) for name, change in changes.items() if change])

    def _insert(self, db: sqlite3.Connection, call: RoutedCall, row: tuple[str, str, str]) -> bool:
        """Hold a call; return False if it is held already."""
        data = msgspec.msgpack.encode(call.documents)
        name = self._vault.content_hash(b"held/" + data)
        values = (name, call.taken_ms, call.end_ms, *row, self._vault.encrypt_with_member_secret(data, name))
        return bool(db.execute("INSERT OR IGNORE INTO held_call VALUES (NULL, ?, ?, ?, ?, ?, ?, ?)", values).rowcount)

    def read(self, after: int) -> list[RoutedCall]:
        """Return the next held calls whose numbers are above ``after``."""
        return self._select("number > ? ORDER BY number LIMIT ?", [(after, READ_CALLS)])

    def read_ready(self, after: int, is_ready: Callable[[str, int], bool]) -> tuple[list[RoutedCall], int | None]:
        """Examine the next waiting calls; return those that can be sent, and where to continue (None at the end).

        is_ready: returns whether a partner can take a call that ended at a time.
        """
        query = """SELECT number, waits_for, end_ms FROM held_call INDEXED BY held_call_waiting
            WHERE waits_for != '' AND number > ? ORDER BY number LIMIT ?"""
        with self._vault.read_connection() as db:
            rows = db.execute(query, (after, READ_CALLS)).fetchall()
        ready = [(number,) for number, names, end_ms in rows if any(is_ready(name, end_ms) for name in names.split())]
        return self._select("number = ?", ready), rows[-1][0] if rows else None

    def _select(self, condition: str, parameters: Sequence[tuple[int, ...]]) -> list[RoutedCall]:
        query = f"SELECT {_COLUMNS} FROM held_call WHERE {condition}"  # noqa: S608 - constants only
        with self._vault.read_connection() as db:
            rows = [row for values in parameters for row in db.execute(query, values)]
        return [
            RoutedCall(
                documents=self._documents_in(body, name),
                taken_ms=taken_ms,
                end_ms=end_ms,
                sent=frozenset(sent.split()),
                waits_for=frozenset(waits_for.split()),
                number=number,
                counted_as=state,
            )
            for number, name, taken_ms, end_ms, state, sent, waits_for, body in rows
        ]

    def _documents_in(self, body: bytes, name: bytes) -> Documents:
        try:
            return _decode(self._vault.decrypt_with_member_secret(body, name))
        except StoreDamaged:
            return [(DAMAGED, body)]

    def __iter__(self) -> Iterator[RoutedCall]:
        after = 0
        while calls := self.read(after):
            yield from calls
            after = calls[-1].number

    def expire(self, before_ms: int) -> tuple[int, bool]:
        """Delete some calls that arrived before ``before_ms`` and wait for no chain.

        Returns how many of them never had a partner, and whether more may be due.
        """
        query = "SELECT number, state, taken_ms FROM held_call WHERE waits_for = '' ORDER BY number LIMIT ?"
        with self._vault.read_connection() as db:
            rows = [(number, state) for number, state, at_ms in db.execute(query, (READ_CALLS,)) if at_ms < before_ms]
        self._delete(rows, "expired")
        return sum(state == UNASSIGNED for _, state in rows), len(rows) == READ_CALLS

    def erase(self, calls: Iterable[RoutedCall]) -> None:
        """Delete held calls, at the request of a person who took part in them."""
        self._delete([(call.number, call.counted_as) for call in calls], "erased")

    def _delete(self, rows: Sequence[tuple[int, str]], outcome: str) -> None:
        if not rows:
            return
        unassigned = sum(state == UNASSIGNED for _, state in rows)
        with self._vault.transaction() as db:
            db.executemany("DELETE FROM held_call WHERE number = ?", [row[:1] for row in rows])
            db.executemany(_COUNT, [(UNASSIGNED, -unassigned), (outcome, unassigned)])

    def counts(self) -> dict[str, int]:
        """Return the number of calls in each state, and that of ambiguous ones."""
        with self._vault.read_connection() as db:
            stored = dict(db.execute("SELECT name, value FROM routing"))
        return {name: stored.get(name, 0) for name in (*STATES, AMBIGUOUS)}

    def waiting(self) -> dict[str, WaitingCalls]:
        """Return the calls that wait for each partner."""
        query = """SELECT waits_for, count(*), min(end_ms) FROM held_call INDEXED BY held_call_waiting
            WHERE waits_for != '' GROUP BY waits_for"""
        with self._vault.read_connection() as db:
            rows = db.execute(query).fetchall()
        found: dict[str, WaitingCalls] = {}
        for names, count, end_ms in rows:
            for name in names.split():
                before = found.get(name, WaitingCalls(0, end_ms))
                found[name] = WaitingCalls(before.calls + count, min(before.oldest_end_ms, end_ms))
        return found

    def earliest_unassigned_end_ms(self) -> int | None:
        """Return the earliest end of a call that has no partner's trunk; None if there is no such call."""
        query = f"SELECT min(end_ms) FROM held_call WHERE state = '{UNASSIGNED}'"  # noqa: S608 - as in its index
        with self._vault.read_connection() as db:
            end_ms: int | None = db.execute(query).fetchone()[0]
        return end_ms

    def are_examined_with(self, assignments: bytes) -> bool:
        """Return whether all held calls were examined with these assignments of trunks."""
        with self._vault.read_connection() as db:
            row = db.execute("SELECT value FROM routing WHERE name = 'assignments'").fetchone()
        return row is not None and row[0] == self._vault.content_hash(assignments)

    def mark_examined(self, assignments: bytes | None) -> None:
        """Record that all held calls were examined with these assignments; None: that this is still to be done."""
        value = b"" if assignments is None else self._vault.content_hash(assignments)
        with self._vault.transaction() as db:
            db.execute("INSERT OR REPLACE INTO routing VALUES ('assignments', ?)", (value,))
