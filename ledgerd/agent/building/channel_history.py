"""Remembers Asterisk's recent rows by their channels, so that a later row of a channel counts only its new seconds.

A row is stored in the commit that passes it in the spool, so repeating a batch after a crash changes nothing.

A row that waits for further rows is also a waiting document, under WAITING_KEY. When it is due, it is removed,
and handled like a new document in the same commit, so it may wait again.

Source: docs/connect/asterisk.md, "Transfers and conferences".
"""

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import batched
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.util.time_units import HOUR_MS
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.channels.counting import count_channels
from ledgerd.cdr.channels.kept_names import anonymous_name
from ledgerd.cdr.channels.rows import ChannelRow, may_be_row, read_channel_row
from ledgerd.cdr.emergency import is_emergency_call
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.records.vault.vault import Vault

SCHEMA: Final = (
    """CREATE TABLE IF NOT EXISTS channel_row (
        id BLOB PRIMARY KEY,        -- keyed hash of a row of Asterisk
        channel BLOB NOT NULL,      -- keyed hashes of the anonymous names of its two channels
        other BLOB,
        end_ms INTEGER NOT NULL,
        taken_ms INTEGER NOT NULL,
        body BLOB NOT NULL          -- sealed
    )""",
    "CREATE INDEX IF NOT EXISTS channel_row_channel ON channel_row (channel, end_ms)",
    "CREATE INDEX IF NOT EXISTS channel_row_other ON channel_row (other, end_ms)",
    "CREATE INDEX IF NOT EXISTS channel_row_taken ON channel_row (taken_ms)",
)
KEEP_MS: Final = 12 * HOUR_MS
"""How long a row is remembered, which is longer than any call goes on after a transfer."""
WAIT_MS_MAX: Final = 4 * HOUR_MS
"""How long after its end a row waits for further rows of its channels."""
RECOUNT_INTERVAL_MS: Final = 30_000
WAITING_KEY: Final = b"channel rows"
"""The ``NewDocument.call`` of all rows that wait. The rows of a channel belong to calls with different IDs."""
ROWS_PER_CHANNEL_MAX: Final = 200
"""Limits the work for a name that many calls share, such as ``DAHDI/1-1``."""
ID_BYTES: Final = 16
NAME_BYTES: Final = 8
"""Of a channel's hash. A collision only reads a row in vain."""
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(ChannelRow).decode


@dataclass(slots=True)
class CountedRows:
    """What the other rows of their channels have changed in the documents of a batch."""

    changed: dict[int, SourceCall | None] = field(default_factory=dict)
    """By the index of a document: its amended call, or None if other calls have all its seconds."""
    waiting: dict[int, int] = field(default_factory=dict)
    """By the index of a document that waits for further rows: when it is due."""
    rows: list[ChannelRow] = field(default_factory=list)
    """For ``ChannelHistory.save``."""


def amended_frame(frame: Frame, call: SourceCall) -> Frame:
    """Return a frame with the document of its amended call."""
    return Frame(frame.sequence, frame.time_ms, frame.kind, call.raw.encode())


def read_dialled_numbers(db: sqlite3.Connection, vault: Vault) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield the ID, the numbers as JSON, and the arrival time of each row in a vault's database that has numbers."""
    if db.execute("SELECT 1 FROM sqlite_master WHERE name = 'channel_row'").fetchone() is None:
        return
    for row_id, taken_ms, body in db.execute("SELECT id, taken_ms, body FROM channel_row").fetchall():
        if (dialled := _decode(vault.decrypt_with_member_secret(body, row_id)).dialled) is not None:
            yield row_id, msgspec.json.encode(dialled), taken_ms


class ChannelHistory:
    """The recent rows of one agent or router. ``PendingDocuments`` creates the table. All methods raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    def count(
        self,
        frames: Sequence[Frame],
        read_call: Callable[[int], object],
        *,
        region: str,
        unsaved: Sequence[ChannelRow],
        resumed_ms: int = 0,
    ) -> CountedRows:
        """Compare the rows among some documents with each other and with earlier ones. Nothing is stored.

        read_call: returns the parsed form of a document, by its index. Routed documents are counted already.
        region: the country of emergency numbers. unsaved: rows that were counted for the same commit.
        resumed_ms: the present time, if the documents have been waiting.
        """
        new: dict[int, tuple[ChannelRow, SourceCall]] = {}
        for index, frame in enumerate(frames):
            if not frame.slip and may_be_row(frame.kind, frame.document):
                call = read_call(index)
                if isinstance(call, SourceCall) and (row := read_channel_row(call)) is not None:
                    new[index] = row, call
        if not new:
            return CountedRows()
        rows = [row for row, _ in new.values()]
        earlier = self._rows_sharing_channels(rows)
        # What kind of channel an earlier row's other party is may only show in a still earlier one.
        earlier |= self._rows_sharing_channels(list(earlier.values()))
        earlier |= {row.id: row for row in unsaved}

        def may_wait(index: int) -> bool:
            row, call = new[index]
            is_counted = row.id in earlier and not earlier[row.id].is_waiting
            is_overdue = resumed_ms >= min(row.end_ms, frames[index].time_ms) + WAIT_MS_MAX
            return not (is_counted or is_overdue or is_emergency_call(call.callee, call.request_uri, region))

        index_of = {row.id: index for index, (row, _) in new.items()}
        calls = count_channels(list(new.values()), earlier.values(), lambda row: may_wait(index_of[row.id]))
        counted = CountedRows(rows=rows)
        for (index, (row, unchanged)), call in zip(new.items(), calls, strict=True):
            if row.is_waiting:
                counted.waiting[index] = max(resumed_ms, frames[index].time_ms) + RECOUNT_INTERVAL_MS
            elif call is not unchanged:
                counted.changed[index] = call
        return counted

    def save(self, db: sqlite3.Connection, rows: Sequence[ChannelRow], now_ms: int) -> None:
        """Remember counted rows, in the open transaction of ``db``."""
        if not rows:
            return
        seal = self._vault.encrypt_with_member_secret
        ids = [digest[:ID_BYTES] for digest in self._vault.content_hashes([b"channel row/" + row.id for row in rows])]
        hashes = self._hash_channels(rows)
        values = [
            (row_id, hashes[row.channel], hashes.get(row.other), row.end_ms, now_ms, seal(_encode(row), row_id))
            for row_id, row in zip(ids, rows, strict=True)
        ]
        db.executemany("REPLACE INTO channel_row VALUES (?, ?, ?, ?, ?, ?)", values)

    def delete_expired(self, now_ms: int) -> None:
        """Forget the rows that arrived more than KEEP_MS ago."""
        with self._vault.read_connection() as db:
            if db.execute("SELECT 1 FROM channel_row WHERE taken_ms < ?", (now_ms - KEEP_MS,)).fetchone() is None:
                return
        with self._vault.transaction() as db:
            db.execute("DELETE FROM channel_row WHERE taken_ms < ?", (now_ms - KEEP_MS,))

    def erase_numbers(self, is_erased: Callable[[bytes, int], bool]) -> None:
        """Remove the numbers from each row that ``is_erased`` selects by them and its arrival time. Its times stay."""
        with self._vault.read_connection() as db:
            numbers = list(read_dialled_numbers(db, self._vault))
        if not (erased := [row_id for row_id, text, taken_ms in numbers if is_erased(text, taken_ms)]):
            return
        with self._vault.transaction() as db:
            for row_id in erased:
                for (body,) in db.execute("SELECT body FROM channel_row WHERE id = ?", (row_id,)).fetchall():
                    row = replace(_decode(self._vault.decrypt_with_member_secret(body, row_id)), dialled=None)
                    sealed = self._vault.encrypt_with_member_secret(_encode(row), row_id)
                    db.execute("UPDATE channel_row SET body = ? WHERE id = ?", (sealed, row_id))

    def _rows_sharing_channels(self, rows: Sequence[ChannelRow]) -> dict[bytes, ChannelRow]:
        hashes = self._hash_channels(rows)
        setups_ms = {hashes[name]: row.setup_ms for row in rows for name in (row.channel, row.other) if name}
        query = """SELECT id, body FROM channel_row
            WHERE (channel = :name OR other = :name) AND end_ms BETWEEN :setup - :keep AND :setup + :keep
            ORDER BY abs(end_ms - :setup) LIMIT :limit"""
        bodies: dict[bytes, bytes] = {}
        for names in batched(setups_ms, 500, strict=False):
            # Nearly all names are new, which one query shows for all of them.
            known = f"""SELECT column1 FROM (VALUES {",".join(["(?)"] * len(names))})
                WHERE EXISTS (SELECT 1 FROM channel_row WHERE channel = column1)
                OR EXISTS (SELECT 1 FROM channel_row WHERE other = column1)"""  # noqa: S608 - only placeholders
            # Others get the vault's lock in between.
            with self._vault.read_connection() as db:
                for (name,) in db.execute(known, names).fetchall():
                    values = {"name": name, "setup": setups_ms[name], "keep": KEEP_MS}
                    bodies.update(db.execute(query, values | {"limit": ROWS_PER_CHANNEL_MAX}))
        found = (_decode(self._vault.decrypt_with_member_secret(body, key)) for key, body in bodies.items())
        return {row.id: row for row in found}

    def _hash_channels(self, rows: Sequence[ChannelRow]) -> dict[str, bytes]:
        names = [name for row in rows for name in (row.channel, row.other) if name]
        # A sensitive row has no other names, and must be found together with the other rows of its channels.
        hashes = self._vault.content_hashes([b"channel/" + anonymous_name(name).encode() for name in names])
        return {name: digest[:NAME_BYTES] for name, digest in zip(names, hashes, strict=True)}
