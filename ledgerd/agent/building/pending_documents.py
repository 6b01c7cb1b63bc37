"""Stores CDR documents until the other documents of their call have arrived; encrypted, in the vault's database.

Four kinds of documents wait: parts of a call, until all have arrived; complete calls, until their quality reports have
arrived, if the platform sends any; calls that seem to end in the future; and rows of Asterisk, until the other rows of
their channels have arrived. Documents of one call are found by a keyed hash.

Finished documents keep their row for a while, without their body, so that duplicates are recognized.

Source: docs/connect/agent.md, "Multi-part calls".
"""

import sqlite3
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple

from ledgerd.agent.building import channel_history
from ledgerd.agent.spool.frames import Frame, attach_slip, detach_slip
from ledgerd.base.runtime.clock import confirmed_ms
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.records.partners.call_routes import account_of_slip
from ledgerd.records.vault.vault import Vault

_SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS waiting (
        number INTEGER PRIMARY KEY AUTOINCREMENT,
        document BLOB NOT NULL UNIQUE,      -- keyed hash of kind and document
        call BLOB NOT NULL,                 -- keyed hash of what its call is known by
        role INTEGER NOT NULL,
        kind INTEGER NOT NULL,
        taken_ms INTEGER NOT NULL,
        due_ms INTEGER NOT NULL,            -- when to look at it again
        body BLOB                           -- sealed; null when it is done with
    )""",
    # There are far more finished rows than waiting ones, so both have indexes of their own.
    "DROP INDEX IF EXISTS waiting_call",
    "DROP INDEX IF EXISTS waiting_due",
    "CREATE INDEX IF NOT EXISTS waiting_pending_due ON waiting (due_ms, call) WHERE body IS NOT NULL",
    "CREATE INDEX IF NOT EXISTS waiting_pending_call ON waiting (call) WHERE body IS NOT NULL",
    "CREATE INDEX IF NOT EXISTS waiting_finished_due ON waiting (due_ms) WHERE body IS NULL",
    """CREATE TABLE IF NOT EXISTS reported_platform (
        platform TEXT PRIMARY KEY,
        matched_ms INTEGER NOT NULL         -- when a quality report last matched one of its calls
    )""",
    *channel_history.SCHEMA,
)

PARTS_MAX: Final = 1_000
"""The most documents of one call that are read together: a report every ten seconds for almost three hours. It limits
the memory that a sender can occupy with endless reports for one Call-ID."""
FINAL_LAG_MS: Final = 600_000
"""The final block confirms the times up to this long after its own, because an idle chain has only heartbeats."""


def expiry_time_ms(now_ms: int, final_ms: int) -> int:
    """Return the time by which incomplete calls expire, given the clock's time and that of the final block."""
    return confirmed_ms(now_ms, final_ms + FINAL_LAG_MS)


class DocumentRole(IntEnum):
    """The part of a call that a document describes. The values except WHOLE are those of ``PartRole``."""

    WHOLE = 0
    BEGIN = 1
    END = 2
    QUALITY = 3


@dataclass(frozen=True, slots=True)
class NewDocument:
    """A document to be stored until the others of its call arrive."""

    call: bytes
    """The key that all documents of the call share, not hashed."""
    role: DocumentRole
    kind: int
    taken_ms: int
    due_ms: int
    document: bytes
    slip: bytes = b""

    @classmethod
    def of_channel_row(cls, frame: Frame, due_ms: int) -> NewDocument:
        """Return a row of Asterisk that waits for further rows of its channels."""
        return cls(channel_history.WAITING_KEY, DocumentRole.WHOLE, frame.kind, frame.time_ms, due_ms, frame.document)


class PendingDocument(NamedTuple):
    """A stored document that waits for others of its call."""

    number: int
    call: bytes
    """The keyed hash of the key that all documents of the call share."""
    role: DocumentRole
    kind: int
    taken_ms: int
    document: bytes
    slip: bytes = b""
    """As in ``Frame``."""


def read_waiting_rows(db: sqlite3.Connection) -> list[tuple[int, int, bytes, bytes]]:
    """Return kind, arrival time, keyed hash and encrypted content of each waiting document in a vault's database."""
    if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'waiting'").fetchone() is None:
        return []
    return db.execute("SELECT kind, taken_ms, document, body FROM waiting WHERE body IS NOT NULL").fetchall()


class PendingDocuments:
    """The waiting documents of one agent.

    Attributes:
        count: number of documents that wait, without finished ones.
        vault: where they are stored.
    """

    def __init__(self, vault: Vault) -> None:
        """Create the tables if they are missing. Raises StoreError."""
        self.vault = vault
        self._channel_rows_call = self._call_hash(channel_history.WAITING_KEY, b"")
        with vault.transaction() as db:
            for statement in _SCHEMA:
                db.execute(statement)
            query = "SELECT count(*) FROM waiting INDEXED BY waiting_pending_call WHERE body IS NOT NULL"
            self.count: int = db.execute(query).fetchone()[0]

    @staticmethod
    def documents_in(vault: Vault) -> Iterator[tuple[int, bytes, int]]:
        """Yield kind, document and arrival time of all waiting documents; none if no agent has used the vault."""
        with vault.read_connection() as db:
            rows = read_waiting_rows(db)
        for stored_kind, taken_ms, name, body in rows:
            kind, document, _ = detach_slip(stored_kind, vault.decrypt_with_member_secret(body, name))
            yield kind, document, taken_ms

    def due_calls(
        self, now_ms: int, limit: int, *, keep_ms: int = 0, expiry_ms: int = TIME_MS_MAX
    ) -> list[list[PendingDocument]]:
        """Return up to ``limit`` calls that have to be checked again by now, each as the list of its waiting documents.

        A call is returned once the ``due_ms`` of one of its documents has passed, with at most PARTS_MAX documents at a
        time. Documents that are due come first, then those that describe the whole call, its beginning or its end, and
        then the latest quality reports.

        A wait of at least ``keep_ms`` is the timeout of an incomplete call, and must also have ended by ``expiry_ms``.
        """
        with self.vault.read_connection() as db:
            # Without INDEXED BY, SQLite would read all calls to find the distinct ones.
            query = """SELECT DISTINCT call FROM waiting INDEXED BY waiting_pending_due
                WHERE due_ms <= ? AND body IS NOT NULL AND (due_ms <= ? OR due_ms - taken_ms < ?) LIMIT ?"""
            calls = [row[0] for row in db.execute(query, (now_ms, expiry_ms, keep_ms, limit))]
            query = """SELECT number, call, role, kind, taken_ms, document, body
                FROM waiting INDEXED BY waiting_pending_call WHERE call = ? AND body IS NOT NULL
                ORDER BY due_ms > ?, role, CASE role WHEN ? THEN -number ELSE number END LIMIT ?"""
            found = [db.execute(query, (call, now_ms, DocumentRole.QUALITY, PARTS_MAX)).fetchall() for call in calls]
        return [self._decrypt(rows) for rows in found]

    def channel_rows_in(self, documents: Sequence[PendingDocument]) -> list[Frame]:
        """Return a due call's documents as frames if they are rows that wait for others of their channels."""
        if not documents or documents[0].call != self._channel_rows_call:
            return []
        return [Frame(0, row.taken_ms, row.kind, row.document) for row in documents]

    def roles_of_calls(
        self, calls: Sequence[tuple[bytes, bytes]], new: Sequence[NewDocument] = ()
    ) -> dict[tuple[bytes, bytes], set[DocumentRole]]:
        """Return the roles of the waiting and the ``new`` documents of calls, each given by its key and its slip."""
        roles_by_name = defaultdict[bytes, set[DocumentRole]](set)
        for document in new if calls else ():
            roles_by_name[self._call_hash(document.call, document.slip)].add(document.role)
        names = {call: self._call_hash(*call) for call in calls}
        query = "SELECT role FROM waiting INDEXED BY waiting_pending_call WHERE call = ? AND body IS NOT NULL"
        if self.count:
            with self.vault.read_connection() as db:
                for name in names.values():
                    roles_by_name[name].update(DocumentRole(role) for (role,) in db.execute(query, (name,)))
        return {call: roles_by_name[name] for call, name in names.items()}

    def redate_future(self, now_ms: int, final_ms: int) -> None:
        """Begin the wait again for documents that arrived while the clock was far ahead. Raises StoreError.

        Nothing changes unless the final block's time confirms ``now_ms``, because the clock may be behind instead.
        """
        if not self.count or not final_ms <= now_ms <= final_ms + FINAL_LAG_MS:
            return
        table = "waiting INDEXED BY waiting_pending_due"
        is_future = "body IS NOT NULL AND due_ms > :limit AND taken_ms > :limit"
        values = {"now": now_ms, "limit": now_ms + FINAL_LAG_MS}
        with self.vault.read_connection() as db:
            if db.execute(f"SELECT 1 FROM {table} WHERE {is_future}", values).fetchone() is None:  # noqa: S608
                return
        with self.vault.transaction() as db:
            db.execute(f"UPDATE {table} SET taken_ms = :now, due_ms = :now WHERE {is_future}", values)  # noqa: S608

    def calls_by_number(self) -> dict[int, bytes]:
        """Return the call of each waiting document that is not a quality report."""
        query = "SELECT number, call FROM waiting INDEXED BY waiting_pending_call WHERE body IS NOT NULL AND role <> ?"
        with self.vault.read_connection() as db:
            return dict(db.execute(query, (DocumentRole.QUALITY,)))

    def read(self, numbers: Sequence[int]) -> list[PendingDocument]:
        """Return those of some documents that still wait."""
        query = """SELECT number, call, role, kind, taken_ms, document, body FROM waiting
            WHERE number IN (SELECT value FROM json_each(?)) AND body IS NOT NULL"""
        with self.vault.read_connection() as db:
            rows = db.execute(query, (str(list(numbers)),)).fetchall()
        return self._decrypt(rows)

    def _decrypt(self, rows: Sequence[tuple[int, bytes, int, int, int, bytes, bytes]]) -> list[PendingDocument]:
        return [
            PendingDocument(
                number=number,
                call=call,
                role=DocumentRole(role),
                kind=kind,
                taken_ms=taken_ms,
                document=document,
                slip=slip,
            )
            for number, call, role, stored_kind, taken_ms, name, body in rows
            for kind, document, slip in [detach_slip(stored_kind, self.vault.decrypt_with_member_secret(body, name))]
        ]

    def add(
        self,
        db: sqlite3.Connection,
        documents: Sequence[NewDocument],
        on_known: Callable[[NewDocument], None] = lambda _: None,
    ) -> int:
        """Store documents in the open transaction of ``db``; return how many were new. Known ones are skipped."""
        insert = """INSERT OR IGNORE INTO waiting (document, call, role, kind, taken_ms, due_ms, body)
            VALUES (?, ?, ?, ?, ?, ?, ?)"""
        added = 0
        for new in documents:
            name = self._document_hash(new.kind, new.document, new.slip)
            call = self._call_hash(new.call, new.slip)
            kind, data = attach_slip(new.kind, new.document, new.slip)
            body = self.vault.encrypt_with_member_secret(data, name)
            if db.execute(insert, (name, call, new.role, kind, new.taken_ms, new.due_ms, body)).rowcount:
                added += 1
            else:
                on_known(new)
        return added

    def finish(self, db: sqlite3.Connection, numbers: Sequence[int], until_ms: int) -> int:
        """Mark documents as finished and erase their content; return how many of them were waiting.

        Until ``until_ms``, duplicates of these documents are recognized. The changes belong to the open transaction of
        ``db``.
        """
        update = "UPDATE waiting SET body = NULL, due_ms = ? WHERE number = ? AND body IS NOT NULL"
        return db.executemany(update, [(until_ms, number) for number in numbers]).rowcount if numbers else 0

    def postpone(self, db: sqlite3.Connection, due: Sequence[tuple[int, int]]) -> None:
        """Set new due times of documents, ``(number, due_ms)``, in the open transaction of ``db``."""
        db.executemany("UPDATE waiting SET due_ms = ? WHERE number = ?", [(due_ms, number) for number, due_ms in due])

    def remove(self, db: sqlite3.Connection, numbers: Sequence[int]) -> int:
        """Delete waiting documents in the open transaction of ``db``; return how many.

        If a deleted document is sent again, it counts as new.
        """
        delete = "DELETE FROM waiting WHERE number = ? AND body IS NOT NULL"
        return db.executemany(delete, [(number,) for number in numbers]).rowcount if numbers else 0

    def purge_finished(self, db: sqlite3.Connection, now_ms: int) -> None:
        """Delete the finished documents whose time (``until_ms`` in ``finish``) has passed.

        If such a document is sent again, it counts as new. The changes belong to the open transaction of ``db``.
        """
        delete = "DELETE FROM waiting INDEXED BY waiting_finished_due WHERE body IS NULL AND due_ms <= ?"
        db.execute(delete, (now_ms,))

    def delete_finished(self, db: sqlite3.Connection, kind: int, document: bytes, slip: bytes) -> None:
        """Delete a finished document in the open transaction of ``db``. If it is sent again, it counts as new."""
        name = self._document_hash(kind, document, slip)
        db.execute("DELETE FROM waiting WHERE document = ? AND body IS NULL", (name,))

    def _call_hash(self, key: bytes, slip: bytes) -> bytes:
        return self.vault.content_hash(b"call/" + key + account_of_slip(slip).encode())

    def _document_hash(self, kind: int, document: bytes, slip: bytes) -> bytes:
        # The carrier's chain gets the same documents once for each side of a call.
        return self.vault.content_hash(b"document%b/%d/" % (account_of_slip(slip).encode(), kind) + document)
