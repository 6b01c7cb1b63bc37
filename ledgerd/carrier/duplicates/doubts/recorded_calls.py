"""Reads many answered calls from the table of ``DeliveredCalls``, each only with the partners that its CDR went to.

Source: docs/operate/duplicates.md, "The review".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from ledger.cdr import Leg
from ledgerd.carrier.duplicates.doubts.doubtful_cdrs import Fate
from ledgerd.carrier.duplicates.rules.look_alikes import Partners, RecordedCall
from ledgerd.carrier.duplicates.rules.same_call import NEAR_MS
from ledgerd.carrier.duplicates.sightings import (
    PLATFORM_NUMBER_SHIFT,
    SOURCE_BYTES,
    CdrName,
    Sighting,
    decode_passage,
    pack_source,
    read_platforms,
    unpack_sighting,
)
from ledgerd.carrier.routed_calls.fingerprint import (
    CALL_ID_BITS,
    KEY_SLOT_BITS,
    NUMBER_SLOT_SHIFT,
    PLATFORM,
    UNDONE,
    UNKNOWN_SOURCE,
    UNNAMED_EXPORT,
    Fingerprint,
)
from ledgerd.intake.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.intake.vault.vault import Vault

_FINGERPRINT: Final = "call.key, offset_ms, talk_ms, identity, outcome, call.content, trunks"
_COLUMNS: Final = f"{_FINGERPRINT}, hex(substr(origin, 1, {SOURCE_BYTES})) AS source, first, second"
_COLUMNS_OF_COPY: Final = f"{_FINGERPRINT}, hex(origin) AS source, first, second"
_AS_JSON: Final = """SELECT json_group_array(
    json_array(key, offset_ms, talk_ms, identity, outcome, content, trunks, source, first, second)) FROM"""
"""The result is one value, because a thread has to wait for the interpreter after each row that it fetches."""


class RecordedCalls:
    """Methods block, and raise StoreError. ``leg`` is that of the calls whose sides release 1.3 did not store."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault

    def read(
        self, keys: range, leg: Leg, *, writer: int | None = None, talk_ms_min: int = 1, limit: int = -1
    ) -> list[RecordedCall]:
        """Return the calls in a range of keys, or the latest ones up to a limit."""
        with self._vault.read_connection() as db:
            platforms = read_platforms(db)
            rows = _select(db, f"{_written_by(writer, platforms)} ORDER BY key DESC", keys, max(talk_ms_min, 1), limit)
            return [call for call in _as_calls(db, rows, leg) if writer in {None, call.cdr.writer}]

    def longest(self, slots: Iterable[tuple[int, int]], count: int, leg: Leg) -> list[RecordedCall]:
        """Return the longest calls of each slot and writer."""
        with self._vault.read_connection() as db:
            platforms, rows = read_platforms(db), list[Any]()
            for slot, writer in slots:
                keys = range(slot << NUMBER_SLOT_SHIFT, slot + 1 << NUMBER_SLOT_SHIFT)
                rows += _select(db, f"{_written_by(writer, platforms)} ORDER BY talk_ms DESC", keys, 1, count)
            return _as_calls(db, rows, leg)

    def claimed(self, keys: range, since_ms: int, leg: Leg) -> dict[int, list[RecordedCall]]:
        """Return, by writer, the calls in a range that last beyond a time, and began with one of its doubtful CDRs."""
        query = f"""SELECT DISTINCT writer, {_COLUMNS} FROM doubtful_side AS doubt
            CROSS JOIN delivered_call AS call ON call.key = earlier_key AND call.content = earlier_content
            WHERE earlier_key >= ? AND earlier_key < ? AND fate != ? AND first AND talk_ms > 0
                AND abs((doubt.key >> {CALL_ID_BITS}) - (earlier_key >> {CALL_ID_BITS})) <= 1
                AND (earlier_key >> {CALL_ID_BITS} << {KEY_SLOT_BITS}) + talk_ms + {2 * NEAR_MS} > ?"""  # noqa: S608 - constants
        with self._vault.read_connection() as db:
            by_writer: dict[int, list[Any]] = {}
            for writer, *row in db.execute(query, (keys.start, keys.stop, Fate.DECIDED, since_ms)):
                by_writer.setdefault(writer, []).append(row)
            return {writer: calls for writer, rows in by_writer.items() if (calls := _as_calls(db, rows, leg))}

    def repeated(self, keys: range) -> set[tuple[CdrName, int]]:
        """Return each call in a range that other CDRs have matched or claimed, with each writer of those."""
        copies = f"""{_AS_JSON} (SELECT {_COLUMNS_OF_COPY} FROM delivered_call AS call
            WHERE key >= ? AND key < ? AND talk_ms > 0 AND length(origin) > {SOURCE_BYTES})"""  # noqa: S608 - constants
        claims = """SELECT earlier_key, earlier_content, writer FROM doubtful_side
            WHERE writer IN (SELECT DISTINCT source FROM source_slot WHERE slot BETWEEN ? AND ?)
                AND earlier_key >= ? AND earlier_key < ? AND fate NOT IN (?, ?)"""
        slots = keys.start >> NUMBER_SLOT_SHIFT, keys.stop >> NUMBER_SLOT_SHIFT
        with self._vault.read_connection() as db:
            platforms = read_platforms(db)
            (rows,) = db.execute(copies, (keys.start, keys.stop)).fetchone()
            claimed = db.execute(claims, (*slots, keys.start, keys.stop, Fate.COMPARE_AGAIN, Fate.DECIDED)).fetchall()
        sightings = (_as_sighting(row, platforms) for row in msgspec.json.decode(rows, type=list[Any]))
        matched = {(name, each.cdr.writer) for each in sightings for name in each.originals.values()}
        return matched | {((key, content), writer) for key, content, writer in claimed}


def _written_by(writer: int | None, platforms: Sequence[int]) -> str:
    """Return a condition that the rows of a writer meet. Those of release 1.3 do not name theirs in a column."""
    if writer is None:
        return "TRUE"
    if writer > UNNAMED_EXPORT:
        return f"substr(origin, 1, {SOURCE_BYTES}) = x'{pack_source(writer).hex()}'"
    tag = max(UNKNOWN_SOURCE - writer, PLATFORM)
    return f"offset_ms >> {PLATFORM_NUMBER_SHIFT} = {platforms.index(tag)}" if tag in platforms else "FALSE"


def _select(db: sqlite3.Connection, rest: str, keys: range, talk_ms_min: int, limit: int) -> list[Any]:
    query = f"""{_AS_JSON} (SELECT {_COLUMNS} FROM delivered_call AS call
        WHERE key >= ? AND key < ? AND talk_ms >= ? AND first AND {rest} LIMIT ?)"""  # noqa: S608 - constants and numbers
    (rows,) = db.execute(query, (keys.start, keys.stop, talk_ms_min, limit)).fetchone()
    return msgspec.json.decode(rows, type=list[Any])


def _as_calls(db: sqlite3.Connection, rows: Sequence[Any], leg: Leg) -> list[RecordedCall]:
    deliveries = {(row[-2], row[-1]) for row in rows}
    query = "SELECT json_group_object(number, encoded) FROM json_each(?) CROSS JOIN delivery ON number = value"
    (found,) = db.execute(query, (str([*{number for pair in deliveries for number in pair}]),)).fetchone()
    encoded, platforms = msgspec.json.decode(found, type=dict[int, str]), read_platforms(db)
    partners = {pair: _partners_in([encoded[number] for number in pair if number], leg) for pair in deliveries}
    calls = (RecordedCall(_as_sighting(row, platforms).cdr, partners[row[-2], row[-1]]) for row in rows)
    return _join_sides([call for call in calls if call.cdr.source != UNDONE])


def _join_sides(calls: list[RecordedCall]) -> list[RecordedCall]:
    """Return a CDR as one call if its two sides have a row each, because one of them was held at first."""
    if len({call.cdr.key for call in calls}) == len(calls):
        return calls
    joined, lacking = list[RecordedCall](), dict[tuple[Fingerprint, int], int]()
    for call in calls:
        if call.partners.count("") == 1:
            empty_side = call.partners.index("")
            if (at := lacking.pop((call.cdr, 1 - empty_side), None)) is not None:
                customer, supplier = map(max, call.partners, joined[at].partners)
                joined[at] = RecordedCall(call.cdr, (customer, supplier))
                continue
            lacking[call.cdr, empty_side] = len(joined)
        joined.append(call)
    return joined


def _as_sighting(row: Any, platforms: Sequence[int]) -> Sighting:
    return unpack_sighting((*row[:7], bytes.fromhex(row[7])), platforms)


def _partners_in(encoded: Iterable[str], leg: Leg) -> Partners:
    by_direction = {
        passage.ends[at].direction if passage.ends else route.direction(leg): route.partner
        for passage in map(decode_passage, encoded)
        for at, route in enumerate(passage.delivery.routes)
    }
    return by_direction.get(INCOMING, ""), by_direction.get(OUTGOING, "")
