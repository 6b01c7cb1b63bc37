"""Finds the days on which a source reports a partner's calls twice, as both sides of a B2BUA do.

It does so if a fifth of the partner's answered calls of a day or a period, and at least 20, come in pairs. The calls of
a pair have equal hashes of their numbers, starts within 2 s and durations within 1 s.

Those hashes are equal only within a slot of four minutes. So the counts are stored by slot, and a slot's calls are read
again only after they have changed.

Source: docs/operate/duplicates.md, "A source that reports calls twice".
"""

import sqlite3
import time
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from functools import cache, partial
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.duplicates.same_call import START_TOLERANCE_MS, are_equally_long
from ledgerd.carrier.mediation.duplicates.sightings import (
    CALLED_SHIFT,
    CALLER_SHIFT,
    decode_passage,
    pack_source,
    read_platforms,
    unpack_sighting,
)
from ledgerd.carrier.mediation.routed_calls.fingerprint import NUMBER_SLOT_BITS, UNDONE, Fingerprint, first_key_at
from ledgerd.records.vault.vault import Vault

ONE_IN: Final = 5
CALLS_MIN: Final = 20
COMMIT_CALLS: Final = 20_000
"""A transaction ends with the slot in which it has read so many answered calls, because the router waits for it."""
PAUSE_S: Final = 0.001
"""Between two transactions. Without it, this thread would take the vault again before one that is waiting."""
_ANSWERED: Final = (
    "delivered_call WHERE key >= :first AND key < :end AND talk_ms > 0 AND first AND origin IS NOT :undone"
)
_CALLS_BY_DELIVERY: Final = f"SELECT first, second, count(*) FROM {_ANSWERED} GROUP BY first, second"  # noqa: S608 - a constant
_WITH_EQUAL_NUMBERS: Final = f"""SELECT json_group_array(
        json_array(key, offset_ms, talk_ms, identity, outcome, content, trunks, hex(origin), first, second))
    FROM {_ANSWERED} AND identity >> {CALLER_SHIFT} IN (
        SELECT identity >> {CALLER_SHIFT} FROM {_ANSWERED} AND identity >> {CALLED_SHIFT} > 0
        GROUP BY 1 HAVING count(*) > 1)"""  # noqa: S608 - constants
"""The result is one value, because a thread has to wait for the interpreter after each row that it fetches."""
_UNCOUNTED: Final = "SELECT slot FROM uncounted_slot WHERE slot >= ? AND slot < ?"
_PAIRED: Final = """SELECT day, partner, sum(pairs), sum(seconds), sum(answered) FROM slot_pairs
    WHERE slot >= ? AND slot < ? AND day = ? GROUP BY partner ORDER BY partner"""


class _Row(msgspec.Struct, array_like=True, gc=False):
    key: int
    offset_ms: int
    talk_ms: int
    identity: int
    outcome: int
    content: int
    trunks: int
    origin: str
    first: int
    second: int

    def fingerprint(self, platforms: list[int]) -> Fingerprint:
        hashes = self.identity, self.outcome, self.content, self.trunks
        return unpack_sighting(
            (self.key, self.offset_ms, self.talk_ms, *hashes, bytes.fromhex(self.origin)), platforms
        ).cdr


class _Side(NamedTuple):
    partner: str
    direction: str
    """Empty if the stored row lacks it."""


class PairedDay(NamedTuple):
    """The pairs among a partner's calls of one day in UTC."""

    day: int
    partner: str
    pairs: int
    seconds: int
    """Those of the second call of each pair."""


class _CountedDay(NamedTuple):
    paired: PairedDay
    answered: int


def _has_too_many_pairs(days: Collection[_CountedDay]) -> bool:
    paired_calls = 2 * sum(day.paired.pairs for day in days)
    return paired_calls >= CALLS_MIN and ONE_IN * paired_calls >= sum(day.answered for day in days)


class PairedCalls:
    """Counts pairs, and judges each day on demand. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self._judged: dict[int, list[_CountedDay]] = {}

    def forget(self, db: sqlite3.Connection, slots: Collection[int]) -> None:
        """Note that the calls of some slots are changing, in the open transaction of ``db``."""
        db.executemany("INSERT OR IGNORE INTO uncounted_slot VALUES (?)", [(slot,) for slot in slots])
        for slot in slots:
            for day in _days_of(slot):
                self._judged.pop(day, None)

    def was_judged(self, day: int) -> bool:
        """Return whether ``find`` would read nothing for a day."""
        return day in self._judged

    def find(self, days: Iterable[int]) -> Iterator[PairedDay]:
        """Yield the days on which a partner has too many pairs, or has any if all the days together have too many."""
        counted = [each for day in days for each in self._judged.get(day) or self._judge(day)]
        by_partner = defaultdict[str, list[_CountedDay]](list)
        for each in counted:
            by_partner[each.paired.partner].append(each)
        throughout = {partner for partner, own in by_partner.items() if _has_too_many_pairs(own)}
        for each in counted:
            if each.paired.pairs and (each.paired.partner in throughout or _has_too_many_pairs([each])):
                yield each.paired

    def _judge(self, day: int) -> list[_CountedDay]:
        slots = range((day * DAY_MS) >> NUMBER_SLOT_BITS, (((day + 1) * DAY_MS - 1) >> NUMBER_SLOT_BITS) + 1)
        # Each slot is counted at most once, so this ends even while calls keep arriving.
        remaining = slots
        while remaining := self.count_some(remaining):
            time.sleep(PAUSE_S)
        # The connection is not lent during a transaction, so nothing is kept that is older than the last ``forget``.
        with self._vault.read_connection() as db:
            rows = db.execute(_PAIRED, (slots.start, slots.stop, day))
            paired = [_CountedDay(PairedDay(*pairs), answered) for *pairs, answered in rows]
            if not db.execute(_UNCOUNTED, (slots.start, slots.stop)).fetchall():
                self._judged[day] = paired
        return paired

    def count_some(self, slots: range) -> range:
        """Count the first changed slots of a range, in one commit; return the rest of the range."""
        with self._vault.read_connection() as db:
            changed = sorted(slot for (slot,) in db.execute(_UNCOUNTED, (slots.start, slots.stop)))
        if changed:
            with self._vault.transaction() as db:
                counter = _SlotCounter(db)
                for slot in changed:
                    if counter.calls >= COMMIT_CALLS:
                        return range(slot, slots.stop)
                    counter.count(slot)
        return range(0)


class _SlotCounter:
    """Counts slots in one transaction.

    Attributes:
        calls: the answered calls that it has read.
    """

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self._platforms = read_platforms(db)
        self._sides_of = cache(partial(_read_sides, db))
        self.calls = 0

    def count(self, slot: int) -> None:
        self._db.execute("DELETE FROM slot_pairs WHERE slot = ?", (slot,))
        for day in _days_of(slot):
            values = {
                "first": first_key_at(max(slot << NUMBER_SLOT_BITS, day * DAY_MS)),
                "end": first_key_at(min((slot + 1) << NUMBER_SLOT_BITS, (day + 1) * DAY_MS)),
                "undone": pack_source(UNDONE),
            }
            copies = self._second_calls(values)
            rows = [
                (slot, day, partner, calls, len(copies[partner]), sum(cdr.seconds for cdr in copies[partner]))
                for partner, calls in self._answered(values).items()
            ]
            self._db.executemany("INSERT INTO slot_pairs VALUES (?, ?, ?, ?, ?, ?)", rows)
        self._db.execute("DELETE FROM uncounted_slot WHERE slot = ?", (slot,))

    def _answered(self, values: dict[str, object]) -> Counter[str]:
        answered = Counter[str]()
        for first, second, calls in self._db.execute(_CALLS_BY_DELIVERY, values):
            self.calls += calls
            for delivery in {first, second}:
                answered.update({side.partner: calls for side in self._sides_of(delivery)})
        return answered

    def _second_calls(self, values: dict[str, object]) -> defaultdict[str, list[Fingerprint]]:
        comparable = defaultdict[tuple[int, int, int, _Side], dict[int, Fingerprint]](dict)
        (rows,) = self._db.execute(_WITH_EQUAL_NUMBERS, values).fetchone()
        for row in msgspec.json.decode(rows, type=list[_Row]):
            cdr = row.fingerprint(self._platforms)
            for side in (*self._sides_of(row.first), *self._sides_of(row.second)):
                # A call that was delivered again, as after a move or a restore, has several rows with one key.
                comparable[cdr.source, cdr.called, cdr.caller, side][cdr.key] = cdr
        by_partner = defaultdict[str, list[Fingerprint]](list)
        for (*_, side), cdrs in comparable.items():
            by_partner[side.partner] += find_second_calls(cdrs.values())
        return by_partner


def _days_of(slot: int) -> set[int]:
    return {(slot << NUMBER_SLOT_BITS) // DAY_MS, (((slot + 1) << NUMBER_SLOT_BITS) - 1) // DAY_MS}


def _read_sides(db: sqlite3.Connection, delivery: int) -> list[_Side]:
    if not delivery:
        return []
    (encoded,) = db.execute("SELECT encoded FROM delivery WHERE number = ?", (delivery,)).fetchone()
    passage = decode_passage(encoded)
    routes = passage.delivery.routes
    directions = [end.direction for end in passage.ends] or [""] * len(routes)
    return [_Side(route.partner, direction) for route, direction in zip(routes, directions, strict=True)]


def find_second_calls(cdrs: Iterable[Fingerprint]) -> list[Fingerprint]:
    """Return the second call of each pair among calls with equal numbers."""
    unpaired: list[Fingerprint] = []
    second_calls = []
    for cdr in sorted(cdrs, key=lambda cdr: (cdr.setup_ms, cdr.talk_ms)):
        unpaired = [earlier for earlier in unpaired if cdr.setup_ms - earlier.setup_ms <= START_TOLERANCE_MS]
        first = next((earlier for earlier in unpaired if are_equally_long(cdr, earlier)), None)
        if first is None:
            unpaired.append(cdr)
        else:
            unpaired.remove(first)
            second_calls.append(cdr)
    return second_calls
