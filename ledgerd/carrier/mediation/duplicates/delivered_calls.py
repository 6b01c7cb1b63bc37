"""Remembers where each call was delivered, in under 50 bytes, so that its other CDRs can be recognised.

A row's key begins with the call's setup time, so new rows share pages and old ones are deleted as a range.

Source: docs/operate/duplicates.md.
"""

import sqlite3
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import batched, chain, zip_longest
from operator import itemgetter
from typing import Any, Final, NamedTuple

import msgspec

from ledgerd.carrier.mediation.duplicates.doubtful_cdrs import DoubtfulCdrs
from ledgerd.carrier.mediation.duplicates.fingerprints import CALLER_BITS, FingerprintKeys
from ledgerd.carrier.mediation.duplicates.paired_calls import PairedCalls
from ledgerd.carrier.mediation.duplicates.recorded_copies import RecordedCopies
from ledgerd.carrier.mediation.duplicates.same_call import LONG_CALL_MS
from ledgerd.carrier.mediation.duplicates.sightings import (
    CALLED_SHIFT,
    CALLER_SHIFT,
    CdrName,
    Sighting,
    decode_passage,
    encode_passage,
    pack_sighting,
    pack_source,
    read_platforms,
    unpack_sighting,
)
from ledgerd.carrier.mediation.duplicates.zone_comparisons import ZoneComparisons
from ledgerd.carrier.mediation.routed_calls.fingerprint import (
    CALL_ID_BITS,
    CALL_ID_MASK,
    NUMBER_SLOT_BITS,
    NUMBER_SLOT_SHIFT,
    PLATFORM,
    UNDONE,
    first_key_at,
)
from ledgerd.carrier.mediation.routed_calls.router_tables import create_tables
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import WithdrawnCall
from ledgerd.records.vault.vault import Vault

_INSERT_ROWS: Final = 90
_IDENTICAL: Final = "identical calls in layout {}"
_FINGERPRINT: Final = "offset_ms, talk_ms, identity, outcome, content, trunks, origin"
_SELECTED: Final = f"call.key, {_FINGERPRINT}, encoded"
_WITH_DELIVERIES: Final = "delivered_call AS call LEFT JOIN delivery ON number IN (first, second)"
_IN_SLOT: Final = f"SELECT {_SELECTED} FROM {_WITH_DELIVERIES} WHERE call.key >= ? AND call.key < ?"  # noqa: S608 - constants
_UNDONE_AT_OTHER_TIMES: Final = f"""SELECT wanted.value, {_FINGERPRINT}, encoded FROM json_each(?) AS wanted
    CROSS JOIN undone_call AS undone CROSS JOIN {_WITH_DELIVERIES}
    WHERE undone.call_id = wanted.value & {CALL_ID_MASK} AND call.key = undone.key AND origin = ?"""  # noqa: S608 - constants
"""The undone CDRs with some Call-IDs, as if they had the wanted keys. Unlike that of an export's row, their record key
stays the same when they are read in another time zone."""
_SLOT_KEYS: Final = first_key_at(1 << NUMBER_SLOT_BITS)
_IN_SLOTS: Final = f"""json_each(?) AS slot CROSS JOIN delivered_call AS call
    WHERE call.key >= slot.value * {_SLOT_KEYS} AND call.key < (slot.value + 1) * {_SLOT_KEYS}"""


class WithdrawnSide(NamedTuple):
    """A call that a correction has withdrawn from a partner, so that its CDR may go to another."""

    setup_ms: int
    seconds: int
    partner: str

    @classmethod
    def of(cls, call: WithdrawnCall, partner: str) -> WithdrawnSide:
        """Return the side of a record."""
        return cls(call.setup_ms, -(-call.talk_ms // 1000), partner)


class Wanted(NamedTuple):
    """The hashes to look for in one slot of time."""

    called: set[int]
    call_ids: set[int]
    answered_callers: set[int]


class FoundKeys(NamedTuple):
    """The result of a search without an index."""

    keys: list[int]
    rows_read: int


class DeliveredCalls:
    """The delivered calls in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self.doubts = DoubtfulCdrs(vault)
        self.copies = RecordedCopies(vault)
        self.pairs = PairedCalls(vault)
        self.zone_comparisons = ZoneComparisons()
        self.keys = FingerprintKeys(vault.content_hash(b"delivered calls"), vault.content_hash(b"answered calls"))
        create_tables(vault)

    def find(self, keys: Iterable[int], similar: Mapping[int, Wanted]) -> dict[CdrName, Sighting]:
        """Return the CDRs with one of some keys or, by slot, some hashes; and the CDRs that these are copies of."""
        by_key = f"SELECT {_SELECTED} FROM json_each(?) AS wanted CROSS JOIN {_WITH_DELIVERIES} WHERE call.key = value"  # noqa: S608 - constants
        by_hash = f"""{_IN_SLOT} AND (identity >> {CALLED_SHIFT} IN (SELECT value FROM json_each(?))
            OR call.key & {CALL_ID_MASK} IN (SELECT value FROM json_each(?))
            OR talk_ms > 0 AND (identity >> {CALLER_SHIFT}) % {1 << CALLER_BITS} IN (SELECT value FROM json_each(?)))"""  # noqa: S608 - constants
        sightings = dict[CdrName, Sighting]()
        listed = str(sorted(keys))
        with self._vault.read_connection() as db:
            platforms = read_platforms(db)
            _add_rows(sightings, platforms, db.execute(by_key, (listed,)))
            if db.execute("SELECT 1 FROM undone_call LIMIT 1").fetchone():
                _add_rows(sightings, platforms, db.execute(_UNDONE_AT_OTHER_TIMES, (listed, pack_source(UNDONE))))
            for slot, wanted in similar.items():
                hashes = (str([*each]) for each in wanted)
                _add_rows(sightings, platforms, db.execute(by_hash, (*_keys_of_slot(slot), *hashes)))
            originals = {name for sighting in sightings.values() for name in sighting.originals.values()}
            if missing := {key for key, _ in originals - sightings.keys()}:
                _add_rows(sightings, platforms, db.execute(by_key, (str(sorted(missing)),)))
        return sightings

    def keys_in_slots(self, slots: Collection[int], condition: str, values: Sequence[object]) -> list[int]:
        """Return the keys of the CDRs in some slots whose columns meet a constant condition with parameters."""
        query = f"SELECT json_group_array(call.key) FROM {_IN_SLOTS} AND ({condition})"  # noqa: S608 - constants
        with self._vault.read_connection() as db:
            return msgspec.json.decode(db.execute(query, (str(sorted(slots)), *values)).fetchone()[0], type=list[int])

    def keys_with_called_number(self, key_slots: Collection[int], hashes: Collection[int]) -> FoundKeys:
        """Return the keys of the CDRs in some slots of a key that have one of some hashes of a called number."""
        query = f"""SELECT count(*), json_group_array(call.key)
                FILTER (WHERE identity >> {CALLED_SHIFT} IN (SELECT value FROM json_each(:hashes)))
            FROM json_each(:slots) AS slot CROSS JOIN delivered_call AS call
            WHERE call.key >= slot.value << {CALL_ID_BITS} AND call.key < slot.value + 1 << {CALL_ID_BITS}"""  # noqa: S608 - constants
        with self._vault.read_connection() as db:
            rows, keys = db.execute(query, {"slots": str(sorted(key_slots)), "hashes": str([*hashes])}).fetchone()
        return FoundKeys(msgspec.json.decode(keys, type=list[int]), rows)

    def keys_of_long_calls(self, call_ids: Collection[int]) -> list[int]:
        """Return the keys of the long calls that have one of some hashes of a Call-ID."""
        query = f"""SELECT key FROM delivered_call INDEXED BY long_call
            WHERE key & {CALL_ID_MASK} IN (SELECT value FROM json_each(?)) AND talk_ms > {LONG_CALL_MS}"""  # noqa: S608 - as in its index
        with self._vault.read_connection() as db:
            return [key for (key,) in db.execute(query, (str([*call_ids]),))]

    def sources_between(self, first_slot: int, last_slot: int, other_than: int | None) -> list[tuple[int, int]]:
        """Return each slot of a span with each ``Fingerprint.writer`` that has calls in it."""
        query = "SELECT slot, source FROM source_slot WHERE slot BETWEEN ? AND ? AND source IS NOT ?"
        with self._vault.read_connection() as db:
            return db.execute(query, (first_slot, last_slot, other_than)).fetchall()

    def layouts_with_shared_call_ids(self) -> set[tuple[int, int]]:
        """Return the pairs of layouts that have given a call the same Call-ID."""
        with self._vault.read_connection() as db:
            return set(db.execute("SELECT layout, other FROM shared_call_ids"))

    def compared_layouts(self) -> set[frozenset[int]]:
        """Return the pairs of layouts that have had a call in common."""
        with self._vault.read_connection() as db:
            return set(map(frozenset, db.execute("SELECT layout, other FROM compared_sources")))

    @staticmethod
    def mark_compared(db: sqlite3.Connection, pairs: Iterable[tuple[int, int]]) -> None:
        """Remember layouts that have a call in common, in the open transaction of ``db``."""
        db.executemany("INSERT OR IGNORE INTO compared_sources VALUES (max(?1, ?2), min(?1, ?2))", pairs)

    def save(self, db: sqlite3.Connection, sightings: Sequence[Sighting], layouts: Iterable[tuple[int, int]]) -> None:
        """Remember CDRs, and layouts that share Call-IDs, in the open transaction of ``db``."""
        # Calls over the same trunks share one object, whose hash is slow to compute.
        by_id = {id(passage): passage for sighting in sightings for passage in sighting.passages}
        encoded = {key: encode_passage(passage) for key, passage in by_id.items()}
        distinct = msgspec.json.encode(set(encoded.values())).decode()
        db.execute("INSERT OR IGNORE INTO delivery (encoded) SELECT value FROM json_each(?)", (distinct,))
        # The result is one value, because a thread has to wait for the interpreter after each row that it fetches.
        query = "SELECT json_group_object(encoded, number) FROM json_each(?) CROSS JOIN delivery ON encoded = value"
        numbers = msgspec.json.decode(db.execute(query, (distinct,)).fetchone()[0])
        tags = {sighting.cdr.platform for sighting in sightings} - {0}
        db.executemany("INSERT OR IGNORE INTO platform (tag) VALUES (?)", [(tag,) for tag in tags])
        rows = []
        platforms = read_platforms(db)
        has_long_identity = _have_platforms_sent_copies(db, sightings)
        pairs_by_ids = dict[tuple[int, ...], list[tuple[int, int]]]()
        for sighting in sightings:
            if (pairs := pairs_by_ids.get(ids := tuple(map(id, sighting.passages)))) is None:
                own = [numbers[encoded[each]] for each in ids] or [0]
                pairs = pairs_by_ids[ids] = list(zip_longest(own[::2], own[1::2], fillvalue=0))
            values = pack_sighting(sighting, platforms, has_long_identity=has_long_identity)
            for pair in pairs:
                rows.append(values + pair)  # noqa: PERF401 - nearly always one
        rows.sort(key=itemgetter(0))
        insert = f"INSERT INTO delivered_call (key, {_FINGERPRINT}, first, second) VALUES"
        is_better = "length(excluded.origin) > ifnull(length(origin), 0)"
        update = f"ON CONFLICT DO UPDATE SET origin = excluded.origin WHERE {is_better}"
        for group in batched(rows, _INSERT_ROWS, strict=False):
            marks = ", ".join(["(?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"] * len(group))
            db.execute(f"{insert} {marks} {update}", list(chain.from_iterable(group)))
        cdrs = [sighting.cdr for sighting in sightings]
        by_slot = {(cdr.key >> NUMBER_SLOT_SHIFT, cdr.source, cdr.platform): cdr for cdr in cdrs}
        slots = {(cdr.number_slot, cdr.writer) for cdr in by_slot.values()}
        db.executemany("INSERT OR IGNORE INTO source_slot VALUES (?, ?)", slots)
        self.pairs.forget(db, {cdr.number_slot for cdr in by_slot.values()})
        db.executemany("INSERT OR IGNORE INTO shared_call_ids VALUES (?, ?)", layouts)

    def mark_separate(self, documents: Iterable[bytes], now_ms: int) -> None:
        """Remember a person's decision that the CDRs of doubtful calls are no duplicates."""
        rows = [(self._vault.content_hash(document), now_ms) for document in documents]
        with self._vault.transaction() as db:
            db.executemany("INSERT OR REPLACE INTO separate_call VALUES (?, ?)", rows)

    def is_separate(self, document: bytes) -> bool:
        """Return whether a CDR was passed to ``mark_separate``."""
        query = "SELECT 1 FROM separate_call WHERE document = ?"
        with self._vault.read_connection() as db:
            return db.execute(query, (self._vault.content_hash(document),)).fetchone() is not None

    def accept_identical_calls(self, layouts: Iterable[int]) -> None:
        """Remember a person's decision that identical rows in the exports with some layouts are separate calls."""
        with self._vault.transaction() as db:
            db.executemany("INSERT OR IGNORE INTO routing VALUES (?, 1)", [(_IDENTICAL.format(n),) for n in layouts])

    def has_identical_calls(self, layout: int) -> bool:
        """Return whether a layout was passed to ``accept_identical_calls``."""
        query = "SELECT 1 FROM routing WHERE name = ?"
        with self._vault.read_connection() as db:
            return db.execute(query, (_IDENTICAL.format(layout),)).fetchone() is not None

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

    def has_withdrawn(self, first_ms: int, last_ms: int) -> bool:
        """Return whether any call that was set up within a span was withdrawn from a partner."""
        query = "SELECT 1 FROM withdrawn_side WHERE setup_ms BETWEEN ? AND ?"
        with self._vault.read_connection() as db:
            return db.execute(query, (first_ms, last_ms)).fetchone() is not None


def _keys_of_slot(slot: int) -> tuple[int, int]:
    return first_key_at(slot << NUMBER_SLOT_BITS), first_key_at((slot + 1) << NUMBER_SLOT_BITS)


def _have_platforms_sent_copies(db: sqlite3.Connection, sightings: Iterable[Sighting]) -> bool:
    """Return whether platforms have ever sent a call in two forms. Only then are two From tags compared."""
    if any(each.originals and each.cdr.source == PLATFORM for each in sightings):
        db.execute("INSERT OR IGNORE INTO shared_call_ids VALUES (?, ?)", (PLATFORM, PLATFORM))
    query = "SELECT 1 FROM shared_call_ids WHERE layout = ? AND other = ?"
    return db.execute(query, (PLATFORM, PLATFORM)).fetchone() is not None


def _add_rows(sightings: dict[CdrName, Sighting], platforms: Sequence[int], rows: Iterable[Any]) -> None:
    previous = None
    for row in rows:
        # A row is joined with each of its deliveries.
        if (columns := row[:-1]) != previous:
            stored = unpack_sighting(columns, platforms)
            previous = columns
            sighting = sightings.setdefault(stored.name, stored)
            sighting.originals |= stored.originals
        encoded = row[-1]
        if encoded and (passage := decode_passage(encoded)) not in sighting.passages:
            sighting.passages.append(passage)
