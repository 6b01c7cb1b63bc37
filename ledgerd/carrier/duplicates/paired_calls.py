"""Finds the days on which a source reports a partner's calls twice, as both sides of a B2BUA do.

It does so if a fifth of the partner's answered calls of the day, and at least 20, come in pairs. The calls of a pair
have equal hashes of their numbers, starts within 2 s and durations within 1 s.

Source: docs/operate/duplicates.md, "A source that reports calls twice".
"""

from __future__ import annotations

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.duplicates.same_call import START_TOLERANCE_MS, are_equally_long
from ledgerd.carrier.duplicates.sightings import (
    CALLED_SHIFT,
    CALLER_SHIFT,
    decode_passage,
    read_platforms,
    unpack_sighting,
)
from ledgerd.carrier.routed_calls.fingerprint import NUMBER_SLOT_SHIFT, UNDONE, Fingerprint, first_key_at
from ledgerd.intake.vault.vault import Vault

ONE_IN: Final = 5
CALLS_MIN: Final = 20
_ANSWERED: Final = "delivered_call WHERE key >= :first AND key < :end AND talk_ms > 0 AND first"
_CALLS_BY_DELIVERY: Final = f"SELECT first, second, count(*) FROM {_ANSWERED} GROUP BY first, second"  # noqa: S608 - a constant
_WITH_EQUAL_NUMBERS: Final = f"""SELECT json_group_array(json(calls)) FROM (
    SELECT json_group_array(
        json_array(key, offset_ms, talk_ms, identity, outcome, content, trunks, hex(origin), first, second)) AS calls
    FROM {_ANSWERED} AND identity >> {CALLED_SHIFT} > 0
    GROUP BY key >> {NUMBER_SLOT_SHIFT}, identity >> {CALLER_SHIFT} HAVING count(*) > 1)"""  # noqa: S608 - constants
"""The result is one value, because a thread has to wait for the interpreter after each row that it fetches."""


class _Row(msgspec.Struct, array_like=True):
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

    def fingerprint(self, platforms: Sequence[int]) -> Fingerprint:
        hashes = self.identity, self.outcome, self.content, self.trunks
        return unpack_sighting(
            (self.key, self.offset_ms, self.talk_ms, *hashes, bytes.fromhex(self.origin)), platforms
        ).cdr


class _Side(NamedTuple):
    partner: str
    direction: str
    """Empty if release 1.3 has stored it."""


class PairedDay(NamedTuple):
    """The pairs among a partner's calls of one day in UTC."""

    day: int
    partner: str
    pairs: int
    seconds: int
    """Those of the second call of each pair."""


class PairedCalls:
    """Judges each day on demand, and again once its calls have changed. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self._judged: dict[int, list[PairedDay]] = {}

    def forget(self, days: Iterable[int] | None = None) -> None:
        """Note that the calls of some days, or of all, are changing. The vault's transaction must be open."""
        for day in list(self._judged) if days is None else days:
            self._judged.pop(day, None)

    def was_judged(self, day: int) -> bool:
        """Return whether ``find`` would read nothing for a day."""
        return day in self._judged

    def find(self, days: Iterable[int]) -> Iterator[PairedDay]:
        """Yield those of some days on which a partner has too many pairs."""
        for day in days:
            # The connection is not lent during a transaction, so no result is older than the last ``forget``.
            with self._vault.read_connection() as db:
                if day not in self._judged:
                    self._judged[day] = _judge_day(db, day)
                paired = self._judged[day]
            yield from paired


def _judge_day(db: sqlite3.Connection, day: int) -> list[PairedDay]:
    keys = {"first": first_key_at(day * DAY_MS), "end": first_key_at((day + 1) * DAY_MS)}
    calls_by_delivery = Counter[int]()
    for first, second, calls in db.execute(_CALLS_BY_DELIVERY, keys):
        calls_by_delivery.update(dict.fromkeys({first, second} - {0}, calls))
    sides_by_delivery = {number: _read_sides(db, number) for number in calls_by_delivery}
    answered = Counter[str]()
    for number, calls in calls_by_delivery.items():
        answered.update({side.partner: calls for side in sides_by_delivery[number]})

    copies_by_partner = defaultdict[str, list[Fingerprint]](list)
    platforms = read_platforms(db)
    (groups,) = db.execute(_WITH_EQUAL_NUMBERS, keys).fetchone()
    for rows in msgspec.json.decode(groups, type=list[list[_Row]]):
        comparable = defaultdict[tuple[int, _Side], dict[int, Fingerprint]](dict)
        for row in rows:
            cdr = row.fingerprint(platforms)
            for side in (*sides_by_delivery[row.first], *sides_by_delivery.get(row.second, ())):
                # A call that was delivered again, as after a move or a restore, has several rows with one key.
                comparable[cdr.source, side][cdr.key] = cdr
        for (source, side), cdrs in comparable.items():
            if source != UNDONE:
                copies_by_partner[side.partner] += find_second_calls(cdrs.values())
    return [
        PairedDay(day, partner, pairs=len(copies), seconds=sum(-(-cdr.talk_ms // 1000) for cdr in copies))
        for partner, copies in sorted(copies_by_partner.items())
        if 2 * len(copies) >= CALLS_MIN and ONE_IN * 2 * len(copies) >= answered[partner]
    ]


def _read_sides(db: sqlite3.Connection, delivery: int) -> list[_Side]:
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
