"""Finds new records that repeat an earlier record of the same carrier.

DuckDB has no index that would find a late record among a month of others without reading them all. An SQLite file
beside the database of a private chain therefore has a short key for each recent record. The table ``seen`` is read only
for keys that are in it. The file may have too many keys but never too few, and is rebuilt from that table if it is
missing or outdated.
"""

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.billing.legs.leg import Leg
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.legs.record_queries import integers_sql, join_integers
from ledgerd.pairs.tolerances import DUPLICATE_MS

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

KEPT_DAYS: Final = 40
"""Longer than the default record window. Older records are always looked up in the table."""
SLOT_BITS: Final = 13
"""A *slot* is a call's start in steps of 8 s. A key begins with it, so that new keys share pages and old ones are
deleted at once. The key's lower 32 bits are the *token*: a part of the call's hash, and whose record it is."""
TOKEN_MASK: Final = 2**31 - 1
REBUILD_KEYS: Final = 100_000
_KEY_SQL: Final = (
    f"(start_ms >> {SLOT_BITS} << 32) + (coalesce(call_key, number_key, 0) & {TOKEN_MASK}) * 2 + is_ours::BIGINT"
)
"""Must give the same keys as ``_make_keys``."""
# These are plain tuples because they are made for each record.
_Bucket = tuple[str, bool, int | None, bool, int]
"""A partner, whose record it is, its hash, whether that is of a Call-ID, and its start in steps of DUPLICATE_MS."""
_Seen = tuple[int | None, int, int | None, int]
"""Of an earlier record: the hash of its called number, its start, answer and talk time."""
Repeats = dict[int, list[int]]
"""By index, the records that repeat another. If the other one began in another minute, the hashes do not show whether
it has the same called number. The list then has the hashes of these records; it is empty for a certain duplicate."""


class DuplicateFinder:
    """Knows the records in the table ``seen``. Its methods raise sqlite3.Error and duckdb.Error."""

    def __init__(self, db: DuckDBPyConnection, path: Path | None) -> None:
        """path: of the file with the keys; None: in memory."""
        self._db = db
        try:
            self._open(path)
        except sqlite3.DatabaseError:
            if path is None:
                raise
            # The file is damaged. It has nothing that the table lacks.
            self._keys.close()
            for suffix in ("", "-wal", "-shm"):
                path.with_name(path.name + suffix).unlink(missing_ok=True)
            self._open(path)

    def _open(self, path: Path | None) -> None:
        """Open the file, and rebuild it if it belongs to another database or is older than ours."""
        self._keys = sqlite3.connect(path or ":memory:", check_same_thread=False)
        self._keys.executescript("""PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
            CREATE TABLE IF NOT EXISTS known (key INTEGER PRIMARY KEY);
            CREATE TABLE IF NOT EXISTS about (owner TEXT, last_id INTEGER, first_day INTEGER)""")
        query = "SELECT chain_id || member, last_id, time_ms FROM book.about"
        ((owner, last_id, time_ms),) = self._db.execute(query).fetchall()
        query = "SELECT first_day FROM about WHERE owner = ? AND last_id >= ?"
        row = self._keys.execute(query, [owner, last_id]).fetchone()
        if row is not None:
            self._first_day: int = row[0]
            return
        self._first_day = time_ms // DAY_MS - KEPT_DAYS
        with self._keys, self._db.cursor() as cursor:
            self._keys.execute("DELETE FROM about")
            cursor.execute(f"SELECT {_KEY_SQL} FROM book.seen WHERE start_ms >= {self._first_day * DAY_MS}")
            while rows := cursor.fetchmany(REBUILD_KEYS):
                self._insert([key for (key,) in rows])
            self._keys.execute("INSERT INTO about VALUES (?, ?, ?)", [owner, last_id, self._first_day])

    def close(self) -> None:
        """Close the file."""
        self._keys.close()

    def find(self, records: Sequence[RecordToMatch], last_id: int, time_ms: int, *, is_reread: bool) -> Repeats:
        """Return the records that repeat another, and remember the keys of all.

        Records are compared as they were made, so that the duplicate of a withdrawn call does not take its place.

        last_id: what ``about.last_id`` is once the records are stored. is_reread: they were read before.
        """
        tokens = [((record.call_key or record.number_key or 0) & TOKEN_MASK) * 2 + record.is_ours for record in records]
        starts_ms = [record.start_ms for record in records]
        suspects = self._find_suspects(starts_ms, tokens)
        self._remember(_make_keys(starts_ms, tokens), last_id, time_ms // DAY_MS - KEPT_DAYS)
        earlier = _read_seen(self._db, [records[index] for index in suspects], is_reread=is_reread)

        # A record needs comparing only if its token occurs twice: among the new records, or also among the stored ones.
        occurrences = Counter(tokens)
        occurrences.update(tokens[index] for index in suspects)
        repeats: Repeats = {}
        for index, token in enumerate(tokens):
            if occurrences[token] > 1:
                doubts = _compare_and_add(records[index], earlier)
                if doubts is not None:
                    repeats[index] = doubts
        return repeats

    def _find_suspects(self, starts_ms: list[int], tokens: list[int]) -> list[int]:
        """Return the indexes of the records that may repeat a stored one."""
        # A repeat may begin a little earlier or later, and so in a neighbouring slot.
        early_keys = _make_keys(starts_ms, tokens, -DUPLICATE_MS)
        late_keys = _make_keys(starts_ms, tokens, DUPLICATE_MS)
        query = "SELECT key FROM known WHERE key IN (SELECT value FROM json_each(?))"
        known = {key for (key,) in self._keys.execute(query, [_json(sorted({*early_keys, *late_keys}))])}
        # The file cannot rule out a repeat of a record that is older than its keys.
        covered_from_ms = self._first_day * DAY_MS + DUPLICATE_MS
        return [
            index
            for index, (start_ms, early_key, late_key) in enumerate(zip(starts_ms, early_keys, late_keys, strict=True))
            if early_key in known or late_key in known or start_ms < covered_from_ms
        ]

    def _remember(self, keys: list[int], last_id: int, first_day: int) -> None:
        with self._keys:
            self._insert(sorted(keys))
            if first_day > self._first_day:
                self._first_day = first_day
                first_slot = (first_day * DAY_MS) >> SLOT_BITS
                self._keys.execute("DELETE FROM known WHERE key < ?", [first_slot << 32])
            self._keys.execute("UPDATE about SET last_id = ?, first_day = ?", [last_id, self._first_day])

    def _insert(self, keys: Iterable[int]) -> None:
        self._keys.execute("INSERT OR IGNORE INTO known SELECT value FROM json_each(?)", [_json(keys)])


def _make_keys(starts_ms: list[int], tokens: list[int], offset_ms: int = 0) -> list[int]:
    """Return the keys that records would have if they began ``offset_ms`` later."""
    pairs = zip(starts_ms, tokens, strict=True)
    return [(((start_ms + offset_ms) >> SLOT_BITS) << 32) + token for start_ms, token in pairs]


def find_repeats(db: DuckDBPyConnection, records: Sequence[Leg], *, is_reread: bool) -> Repeats:
    """Return the same as ``DuplicateFinder.find``, but read the table for all records. Raises duckdb.Error."""
    earlier = _read_seen(db, records, is_reread=is_reread)
    occurrences = Counter(record.call_key or record.number_key for record in records)
    stored_hashes = {call_hash for _, _, call_hash, _, _ in earlier}
    repeats: Repeats = {}
    for index, record in enumerate(records):
        call_hash = record.call_key or record.number_key
        if call_hash in stored_hashes or occurrences[call_hash] > 1:
            doubts = _compare_and_add(record, earlier)
            if doubts is not None:
                repeats[index] = doubts
    return repeats


def _read_seen(
    db: DuckDBPyConnection, records: Sequence[RecordToMatch | Leg], *, is_reread: bool
) -> dict[_Bucket, list[_Seen]]:
    """Return the stored records that some new ones may repeat."""
    earlier = defaultdict[_Bucket, list[_Seen]](list)
    if not records:
        return earlier
    starts_ms = [record.start_ms for record in records]
    # A record that is read again must not be taken for a duplicate of its own duplicate.
    query = f"""SELECT partner, is_ours, call_key, number_key, start_ms, answer_ms, talk_ms FROM book.seen
        WHERE start_ms BETWEEN {min(starts_ms) - DUPLICATE_MS} AND {max(starts_ms) + DUPLICATE_MS}
            AND coalesce(call_key, number_key, 0) IN {integers_sql("$1")}
            AND start_ms >> {SLOT_BITS} IN {integers_sql("$2")} {"AND NOT is_duplicate" if is_reread else ""}"""
    call_hashes = {record.call_key or record.number_key or 0 for record in records}
    early_slots = {(start_ms - DUPLICATE_MS) >> SLOT_BITS for start_ms in starts_ms}
    late_slots = {(start_ms + DUPLICATE_MS) >> SLOT_BITS for start_ms in starts_ms}
    rows = db.execute(query, [join_integers(call_hashes), join_integers(early_slots | late_slots)]).fetchall()
    for partner, is_ours, call_key, number_key, start_ms, answer_ms, talk_ms in rows:
        bucket = (partner, is_ours, call_key or number_key, bool(call_key), start_ms // DUPLICATE_MS)
        earlier[bucket].append((number_key, start_ms, answer_ms, talk_ms))
    return earlier


def _compare_and_add(record: RecordToMatch | Leg, earlier: dict[_Bucket, list[_Seen]]) -> list[int] | None:
    """Return a value of ``Repeats`` if a record repeats an earlier one, else None; and add it to those.

    It does if all is equal, or if both are answered, have the same Call-ID and called number, and start close together.
    """
    call = (record.partner, record.is_ours, record.call_key or record.number_key, bool(record.call_key))
    step = record.start_ms // DUPLICATE_MS
    seen = (record.number_key, record.start_ms, record.answer_ms, record.talk_ms)
    is_certain = record.number_key is not None and seen in earlier.get((*call, step), ())
    nearby: list[_Seen] = []
    if record.call_key is not None and record.answer_ms is not None:
        for near_step in (step, step - 1, step + 1):
            nearby += earlier.get((*call, near_step), ())
    doubts = []
    for number_key, start_ms, answer_ms, _ in nearby:
        if answer_ms is None or abs(start_ms - record.start_ms) > DUPLICATE_MS:
            continue
        if number_key is None or record.number_key in {None, number_key}:
            is_certain = True
        elif start_ms // MINUTE_MS != record.start_ms // MINUTE_MS:
            # The hash of a number includes the minute, so the numbers may still be equal.
            doubts.append(number_key)
    earlier[*call, step].append(seen)
    return [] if is_certain else (doubts or None)


def _json(values: Iterable[int]) -> str:
    return msgspec.json.encode(values).decode()


def is_other_number(doubts: Sequence[int], minutes: Sequence[int]) -> bool:
    """Return whether one of our records that may be a repeat went to another number. doubts: from ``Repeats``."""
    return bool(doubts and minutes) and set(doubts).isdisjoint(minutes)


def find_repeats_among(legs: Sequence[Leg]) -> set[str]:
    """Return the places of the legs that repeat an earlier one of them."""
    earlier = defaultdict[_Bucket, list[_Seen]](list)
    occurrences = Counter(leg.call_key or leg.number_key for leg in legs)
    places = set[str]()
    for leg in legs:
        if occurrences[leg.call_key or leg.number_key] > 1:
            doubts = _compare_and_add(leg, earlier)
            if doubts is not None and not is_other_number(doubts, leg.minutes):
                places.add(leg.place)
    return places
