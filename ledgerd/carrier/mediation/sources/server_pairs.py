"""Remembers the answered calls of a source that two different servers have each reported.

Fingerprints do not say which server wrote a CDR, so the recent calls are compared in memory as they are routed. The
two CDRs of a call arrive close together. A pair is missed if RECENT_CALLS_MAX other calls come between.

Each step also stores its calls, as one row, from which the memory is rebuilt after a restart or an undo. As in a
fingerprint, the hash of a call's numbers is short and changes with its slot of time, so it links no calls.

Source: docs/operate/duplicates.md, "A source that reports calls twice".
"""

import sqlite3
from collections import OrderedDict
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

from ledgerd.carrier.mediation.duplicates.same_call import START_TOLERANCE_MS
from ledgerd.carrier.mediation.routed_calls.fingerprint import NUMBER_SLOT_BITS
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.records.vault.vault import Vault

SUBJECT: Final = "server_pairs"
"""The doubt that a person accepts for a source."""
RECENT_CALLS_MAX: Final = 20_000
SAME_NUMBERS_MAX: Final = 64
"""The most calls between two numbers that are kept, because each new one is compared with them."""
DURATION_TOLERANCE_MS: Final = 1_000
PAIRS_MIN: Final = 2
"""One pair may be two telephones that joined a conference in the same second."""
SERVERS_CACHED: Final = 1_024
_DIGITS: Final = 7
_HASH_BYTES: Final = 3


class ServerPair(NamedTuple):
    """One side of the second call of a pair."""

    source: str
    partner: str
    setup_ms: int
    seconds: int


class _RecentCall(NamedTuple):
    numbers: tuple[int, ...]
    """A hash of the source and the numbers for its own slot, and one for the next or last if that is near."""
    setup_ms: int
    talk_ms: int
    server: tuple[int, int]
    """Hashes of the sender, and of the host in the Call-ID. Each is 0 if it is unknown."""
    partners: frozenset[str]


_decode_calls: Final = msgspec.msgpack.Decoder(list[_RecentCall]).decode


class _RecentCalls:
    """The latest calls that are no part of a pair."""

    def __init__(self) -> None:
        self._by_numbers = OrderedDict[int, list[_RecentCall]]()

    def pair(self, new: _RecentCall) -> _RecentCall | None:
        """Remove and return the first call of a new one's pair, or else remember the new one."""
        for numbers in new.numbers:
            alike = self._by_numbers.get(numbers, [])
            if first := next((earlier for earlier in alike if _is_pair(earlier, new)), None):
                alike.remove(first)
                return first
        alike = self._by_numbers.pop(new.numbers[0], [])
        self._by_numbers[new.numbers[0]] = [*alike, new][-SAME_NUMBERS_MAX:]
        if len(self._by_numbers) > RECENT_CALLS_MAX:
            self._by_numbers.popitem(last=False)
        return None


class ServerPairs:
    """The tables in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self._recent: _RecentCalls | None = None
        self._hash_of_server = lru_cache(SERVERS_CACHED)(lambda name: self._hash(name) if name else 0)

    def save(self, db: sqlite3.Connection, source: str, file: int, sender: str, calls: Iterable[RoutedCall]) -> None:
        """Compare the new calls of a step with the recent ones."""
        if self._recent is None:
            self._recent = _read_recent(db)
        compared = []
        for routed in calls:
            if new := self._describe(source, sender, routed):
                compared.append(new)
                if first := self._recent.pair(new):
                    servers = self._vault.content_hash(repr(sorted((first.server, new.server))).encode())[:2]
                    partners = first.partners & new.partners
                    rows = [(new.setup_ms, routed.seconds, each, source, servers, file) for each in partners]
                    db.executemany("INSERT OR IGNORE INTO server_pair VALUES (?, ?, ?, ?, ?, ?)", rows)
        if compared:
            _store_recent(db, file, compared)

    def _describe(self, source: str, sender: str, routed: RoutedCall) -> _RecentCall | None:
        """Return what is compared of a call; None if it cannot be a part of a pair."""
        call = routed.call
        if call is None or not (routed.seconds and call.callee) or routed.is_repeat or routed.is_held_twice:
            return None
        server = self._hash_of_server(sender), self._hash_of_server(call.call_id.partition("@")[2])
        if not any(server):
            return None
        numbers = f"{source} {_ending(call.caller)} {_ending(call.callee)}"
        shifts_ms = 0, -START_TOLERANCE_MS, START_TOLERANCE_MS
        slots = dict.fromkeys((routed.setup_ms + shift_ms) >> NUMBER_SLOT_BITS for shift_ms in shifts_ms)
        return _RecentCall(
            numbers=tuple(self._hash(f"{slot} {numbers}") for slot in slots),
            setup_ms=routed.setup_ms,
            talk_ms=call.end_ms - call.answer_ms,
            server=server,
            partners=frozenset(route.partner for route in routed.routes),
        )

    def _hash(self, text: str) -> int:
        """Return a short keyed hash above 0."""
        return 1 + int.from_bytes(self._vault.content_hash(text.encode(errors="replace"))[:_HASH_BYTES])

    def forget_recent(self) -> None:
        """Rebuild the memory from the stored calls, of which some are being deleted."""
        self._recent = None

    def read(self, from_ms: int, until_ms: int) -> list[ServerPair]:
        """Return the pairs of a span, the earliest first, except those of the sources that a person has confirmed."""
        query = """SELECT source, partner, setup_ms, seconds FROM server_pair
            WHERE setup_ms >= ? AND setup_ms < ? AND (source, ?) NOT IN (SELECT source, subject FROM accepted_doubt)
                AND servers IN (SELECT servers FROM server_pair GROUP BY servers HAVING count(DISTINCT setup_ms) >= ?)
            ORDER BY setup_ms"""
        with self._vault.read_connection() as db:
            return list(map(ServerPair._make, db.execute(query, (from_ms, until_ms, SUBJECT, PAIRS_MIN))))


def _read_recent(db: sqlite3.Connection) -> _RecentCalls:
    recent = _RecentCalls()
    for (calls,) in db.execute("SELECT calls FROM recent_calls ORDER BY total").fetchall():
        for call in _decode_calls(calls):
            recent.pair(call)
    return recent


def _store_recent(db: sqlite3.Connection, file: int, calls: list[_RecentCall]) -> None:
    (total,) = db.execute("SELECT ifnull(max(total), 0) + ? FROM recent_calls", (len(calls),)).fetchone()
    last_ms = max(call.setup_ms for call in calls)
    db.execute("INSERT INTO recent_calls VALUES (?, ?, ?, ?)", (total, last_ms, file, msgspec.msgpack.encode(calls)))
    db.execute("DELETE FROM recent_calls WHERE total <= ?", (total - RECENT_CALLS_MAX,))


def _ending(party: str) -> str:
    """Return the last digits of a number, which both servers have whatever their domain and prefix."""
    return party.partition("@")[0].partition(";")[0][-_DIGITS:]


def _is_pair(first: _RecentCall, second: _RecentCall) -> bool:
    return (
        any(own and other and own != other for own, other in zip(first.server, second.server, strict=True))
        and abs(first.setup_ms - second.setup_ms) <= START_TOLERANCE_MS
        and abs(first.talk_ms - second.talk_ms) <= DURATION_TOLERANCE_MS
    )
