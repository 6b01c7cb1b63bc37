"""Keeps the records, calls and rates of one statement in a temporary database, so that memory does not grow with them.

The proof and the list of calls may be in different orders. Both are appended as they are read, and are then sorted and
merged. Looking up each call instead would cost a disk access once the records no longer fit into the system's cache.
SQLite creates the file only when its own cache is full, and unlinks it at once, so a killed process leaves nothing.
"""

import sqlite3
import weakref
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

import msgspec

from ledger.errors import InvalidProof, StoreError
from ledgerd.audit.statements.files import PROOF_FILE, RATES_FILE, Row
from ledgerd.audit.statements.record_tree import StampedRoute, record_id
from ledgerd.audit.statements.records import ProvenCall, ProvenGroup

_SCHEMA: Final = """
PRAGMA temp_store = FILE;
PRAGMA journal_mode = OFF;
PRAGMA secure_delete = OFF;
CREATE TABLE leaf (hash);
CREATE TABLE unsorted_proven (record, start_ms, answer_ms, seconds, destination, product);
CREATE TABLE proven (record PRIMARY KEY, start_ms, answer_ms, seconds, destination, product) WITHOUT ROWID;
CREATE TABLE unsorted_listed (record, line, is_correction);
CREATE TABLE listed (record PRIMARY KEY, line, is_correction) WITHOUT ROWID;
CREATE TABLE rate (id PRIMARY KEY, cells);
"""
_NO_ROUTE: Final = (None, None)
_decode_rate: Final = msgspec.msgpack.Decoder(dict[str, str]).decode


class ListedCall(NamedTuple):
    """A call in ``calls.csv``."""

    record: str
    line: int
    is_correction: bool


@contextmanager
def reporting_disk_errors() -> Iterator[None]:
    """Turn a failure of the temporary database into a StoreError, which is no verdict on the statement."""
    try:
        yield
    except sqlite3.OperationalError as error:
        hint = "Set TMPDIR to a writable directory with more free space"
        raise StoreError(f"cannot use a temporary file: {error}", hint=hint) from None


class StatementTables:
    """The database, which is deleted with this object. Use it within ``reporting_disk_errors``."""

    def __init__(self) -> None:
        # The last reference may be dropped in any thread.
        self._db = sqlite3.connect("", check_same_thread=False)
        weakref.finalize(self, self._db.close)
        self._db.executescript(_SCHEMA)
        self._db.create_function("record_id", 1, record_id, deterministic=True)

    def store_proof(self, groups: Iterable[ProvenGroup]) -> None:
        """Store all lines of the proof. Raises InvalidProof if a record is repeated."""
        for group in groups:
            rows = (
                (record, call.start_ms, call.answer_ms, call.seconds, *(call.route or _NO_ROUTE))
                for record, call in group.calls
            )
            self._db.executemany("INSERT INTO unsorted_proven VALUES (?, ?, ?, ?, ?, ?)", rows)
            self._db.executemany("INSERT INTO leaf VALUES (?)", zip(group.leaves))
        try:
            self._db.execute("INSERT OR FAIL INTO proven SELECT * FROM unsorted_proven ORDER BY record")
        except sqlite3.IntegrityError:
            raise InvalidProof("a record is repeated, or is not the issuer's", where=PROOF_FILE) from None
        self._db.execute("DELETE FROM unsorted_proven")

    def sorted_leaves(self) -> Iterator[bytes]:
        """Yield the leaves of the proof's records."""
        return (leaf for (leaf,) in self._db.execute("SELECT hash FROM leaf ORDER BY hash"))

    def store_calls(self, calls: Iterable[ListedCall]) -> None:
        """Store the first call that names each record."""
        self._db.executemany("INSERT INTO unsorted_listed VALUES (?, ?, ?)", calls)
        self._db.execute("INSERT OR IGNORE INTO listed SELECT * FROM unsorted_listed ORDER BY record, line")

    def records_by_line(self) -> Iterator[tuple[int, ProvenCall]]:
        """Yield the line and the record of each call, without the calls that lack a record or repeat one."""
        query = """SELECT line, start_ms, answer_ms, seconds, destination, product
            FROM listed JOIN proven USING (record) ORDER BY line"""
        for line, start_ms, answer_ms, seconds, destination, product in self._db.execute(query):
            route = None if destination is None else StampedRoute(destination, product)
            yield line, ProvenCall(start_ms, answer_ms, seconds, route)

    def find_unlisted_record(self) -> str | None:
        """Return the lowest record in the proof that no call names."""
        query = "SELECT min(record) FROM proven WHERE record NOT IN (SELECT record FROM listed)"
        record: str | None = self._db.execute(query).fetchone()[0]
        return record

    def calls_by_id(self, *, has_places: bool) -> Iterator[tuple[str, int]]:
        """Yield each record's ID in ascending order, with 1 if it is billed as a correction.

        has_places: the statement names its records as ``TXID/INDEX``, as those before format 3 do.
        """
        name = "record_id(record)" if has_places else "record"
        return self._db.execute(f"SELECT {name}, is_correction FROM listed ORDER BY 1")  # noqa: S608 - constants

    def store_rates(self, rates: Iterable[Row]) -> None:
        """Store all rates. Raises InvalidProof if two have the same ID."""
        # The CSV reader puts the cells that have no column under the name None.
        named = ({column: cell for column, cell in rate.items() if column} for rate in rates)
        rows = ((rate["id"], msgspec.msgpack.encode(rate)) for rate in named)
        try:
            self._db.executemany("INSERT OR FAIL INTO rate VALUES (?, ?)", rows)
        except sqlite3.IntegrityError:
            raise InvalidProof("two rates have the same ID", where=RATES_FILE) from None

    def read_rate(self, rate_id: str) -> Row:
        """Return a rate. Raises KeyError."""
        if (row := self._db.execute("SELECT cells FROM rate WHERE id = ?", [rate_id]).fetchone()) is None:
            raise KeyError(rate_id)
        return _decode_rate(row[0])
