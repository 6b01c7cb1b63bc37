"""Remembers the answered calls of a source that two different servers have each reported.

Fingerprints do not say which server wrote a CDR, so the recent calls are compared in memory as they are routed. The
two CDRs of a call arrive close together. A pair is missed if a restart or RECENT_CALLS_MAX other calls come between.

Source: docs/operate/duplicates.md, "A source that reports calls twice".
"""

from __future__ import annotations

import sqlite3
from collections import OrderedDict
from collections.abc import Iterable
from typing import Final, NamedTuple

from ledgerd.carrier.mediation.duplicates.same_call import START_TOLERANCE_MS
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.intake.vault.vault import Vault

SUBJECT: Final = "server_pairs"
"""The doubt that a person accepts for a source."""
RECENT_CALLS_MAX: Final = 20_000
SAME_NUMBERS_MAX: Final = 64
"""The most calls between two numbers that are kept, because each new one is compared with them."""
DURATION_TOLERANCE_MS: Final = 1_000
PAIRS_MIN: Final = 2
"""One pair may be two telephones that joined a conference in the same second."""
_DIGITS: Final = 7


class ServerPair(NamedTuple):
    """One side of the second call of a pair."""

    source: str
    partner: str
    setup_ms: int
    seconds: int


class _RecentCall(NamedTuple):
    setup_ms: int
    talk_ms: int
    server: tuple[str, str]
    """The sender, and the host in the Call-ID. Each is empty if it is unknown."""
    partners: frozenset[str]


class ServerPairs:
    """The table in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self._recent = OrderedDict[int, list[_RecentCall]]()
        """By a hash of the source and the numbers."""

    def save(self, db: sqlite3.Connection, source: str, file: int, sender: str, calls: Iterable[RoutedCall]) -> None:
        """Compare the new calls of a step with the recent ones."""
        for routed in calls:
            call = routed.call
            if call is None or not (routed.seconds and call.callee) or routed.is_repeat or routed.is_held_twice:
                continue
            new = _RecentCall(
                setup_ms=routed.setup_ms,
                talk_ms=call.end_ms - call.answer_ms,
                server=(sender, call.call_id.partition("@")[2]),
                partners=frozenset(route.partner for route in routed.routes),
            )
            numbers = hash((source, _ending(call.caller), _ending(call.callee)))
            alike = self._recent.pop(numbers, [])
            if first := next((earlier for earlier in alike if _is_pair(earlier, new)), None):
                alike.remove(first)
                servers = self._vault.content_hash(repr(sorted((first.server, new.server))).encode())[:2]
                rows = [
                    (new.setup_ms, routed.seconds, each, source, servers, file)
                    for each in first.partners & new.partners
                ]
                db.executemany("INSERT OR IGNORE INTO server_pair VALUES (?, ?, ?, ?, ?, ?)", rows)
            else:
                alike.append(new)
            self._recent[numbers] = alike[-SAME_NUMBERS_MAX:]
            if len(self._recent) > RECENT_CALLS_MAX:
                self._recent.popitem(last=False)

    def forget_recent(self) -> None:
        """Compare no call with those so far, of which some are being withdrawn."""
        self._recent.clear()

    def read(self, from_ms: int, until_ms: int) -> list[ServerPair]:
        """Return the pairs of a span, the earliest first, except those of the sources that a person has confirmed."""
        query = """SELECT source, partner, setup_ms, seconds FROM server_pair
            WHERE setup_ms >= ? AND setup_ms < ? AND (source, ?) NOT IN (SELECT source, subject FROM accepted_doubt)
                AND servers IN (SELECT servers FROM server_pair GROUP BY servers HAVING count(DISTINCT setup_ms) >= ?)
            ORDER BY setup_ms"""
        with self._vault.read_connection() as db:
            return list(map(ServerPair._make, db.execute(query, (from_ms, until_ms, SUBJECT, PAIRS_MIN))))


def _ending(party: str) -> str:
    """Return the last digits of a number, which both servers have whatever their domain and prefix."""
    return party.partition("@")[0].partition(";")[0][-_DIGITS:]


def _is_pair(first: _RecentCall, second: _RecentCall) -> bool:
    return (
        any(own and other and own != other for own, other in zip(first.server, second.server, strict=True))
        and abs(first.setup_ms - second.setup_ms) <= START_TOLERANCE_MS
        and abs(first.talk_ms - second.talk_ms) <= DURATION_TOLERANCE_MS
    )
