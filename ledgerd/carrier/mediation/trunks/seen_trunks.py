"""Counts the calls of each trunk, so that an operator can choose a partner's trunks from a list.

A trunk may be the address or extension of a person, so it is stored encrypted, and deleted once it has been unused for
some weeks. Its field and its network remain, so that a new trunk can be ruled out for earlier calls.

Source: docs/operate/trunks.md, "Assign an address or a field".
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from ledger.errors import StoreDamaged
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.mediation.routed_calls.router_tables import create_tables
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cdr.trunks.past_use import ANY_NUMBER, TrunkUse
from ledgerd.cdr.trunks.trunk_lists import TRUNKS_MAX, SeenTrunk
from ledgerd.records.partners.call_routes import CallRoute
from ledgerd.records.vault.vault import Vault

FORMER_TRUNKS_MAX: Final = 10_000
"""The most networks and fields of deleted trunks that are kept. Any further calls may have had any trunk."""

_ADD_FORMER: Final = """INSERT INTO former_trunk VALUES (?, ?, ?, ?)
    ON CONFLICT DO UPDATE SET calls = calls + excluded.calls, last_ms = max(last_ms, excluded.last_ms)"""
_MATCH: Final = (
    "INSERT INTO matched_trunk VALUES (?, ?, ?) ON CONFLICT DO UPDATE SET day = excluded.day WHERE day < excluded.day"
)
_ADD: Final = """INSERT INTO seen_trunk VALUES (:name, :trunk, :calls, :now, :now, 0, :last_call)
    ON CONFLICT DO UPDATE SET calls = calls + :calls, last_ms = :now, repeats = repeats + :repeats,
        last_call_ms = max(last_call_ms, :last_call)"""
"""``calls`` counts CDRs, which arrived from ``first_ms`` to ``last_ms``. ``repeats`` of the CDRs were copies."""
_SHOWN: Final = "name, trunk, calls - repeats, first_ms, coalesce(nullif(last_call_ms, 0), last_ms)"
_ORDER: Final = "ORDER BY calls DESC, last_ms DESC"
_decode_trunk: Final = msgspec.json.Decoder(Trunk | TrunkUse).decode


class SeenCdr(NamedTuple):
    """A CDR that has just arrived."""

    trunks: Sequence[Trunk]
    setup_ms: int
    routed: RoutedCall
    """It has no ``call`` if it became a possible duplicate."""


class SeenTrunks:
    """The trunks of recent calls, in a vault's database. Methods raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        create_tables(vault)

    @staticmethod
    def exist_in(vault: Vault) -> bool:
        """Return whether trunks were ever counted in the vault."""
        with vault.read_connection() as db:
            return db.execute("SELECT 1 FROM sqlite_master WHERE name = 'seen_trunk'").fetchone() is not None

    def note_gap(self, now_ms: int) -> None:
        """Note that the calls so far may have had any trunk, because the vault lacks some of them."""
        with self._vault.transaction() as db:
            db.execute(_ADD_FORMER, (b"", b"", ANY_NUMBER, now_ms))

    def names_with(self, finder: MentionFinder) -> list[bytes]:
        """Return the names of the trunks that contain a person's number or address."""
        with self._vault.read_connection() as db:
            rows = db.execute("SELECT name, trunk FROM seen_trunk").fetchall()
        return [name for name, sealed in rows if finder.find(self._vault.decrypt_with_member_secret(sealed, name))]

    def delete(self, names: Iterable[bytes]) -> None:
        """Delete trunks by their names."""
        with self._vault.transaction() as db:
            self._retire(db, names)

    def _retire(self, db: sqlite3.Connection, names: Iterable[bytes]) -> None:
        """Delete trunks, and keep what identifies nobody."""
        for name in names:
            for row in db.execute("SELECT name, trunk, calls, last_ms FROM seen_trunk WHERE name = ?", (name,)):
                use = self._as_use(*row).without_personal_data()
                data = msgspec.json.encode(use._replace(calls=0, last_ms=0))
                former = self._vault.content_hash(b"former trunk/" + data)
                sealed = self._vault.encrypt_with_member_secret(data, former)
                db.execute(_ADD_FORMER, (former, sealed, use.calls, use.last_ms))
            db.execute("DELETE FROM seen_trunk WHERE name = ?", (name,))

    def _as_use(self, name: bytes, sealed: bytes, calls: int, last_ms: int) -> TrunkUse:
        """Return a row of either table. If its trunk is unknown or damaged, it may have been any."""
        trunk: Trunk | TrunkUse = TrunkUse(calls, last_ms)
        if name:
            with suppress(StoreDamaged):
                trunk = _decode_trunk(self._vault.decrypt_with_member_secret(sealed, name))
        if isinstance(trunk, Trunk):
            return TrunkUse.of(trunk.field, trunk.value, calls, last_ms)
        return trunk._replace(calls=calls, last_ms=last_ms)

    def read_uses(self) -> list[TrunkUse]:
        """Return what is known of the trunks of all calls so far."""
        query = "SELECT name, trunk, calls, last_ms FROM seen_trunk UNION ALL SELECT * FROM former_trunk"
        with self._vault.read_connection() as db:
            rows = db.execute(query).fetchall()
        return [self._as_use(*row) for row in rows]

    def add(self, db: sqlite3.Connection, cdrs: Iterable[SeenCdr], now_ms: int) -> None:
        """Count new CDRs for each of their trunks, in the open transaction of ``db``."""
        by_trunk = defaultdict[Trunk, list[SeenCdr]](list)
        for cdr in cdrs:
            for trunk in cdr.trunks:
                by_trunk[trunk].append(cdr)
        for trunk, own in by_trunk.items():
            data = msgspec.json.encode(trunk)
            name = self._vault.content_hash(b"trunk/" + data)
            values = {
                "name": name,
                "trunk": self._vault.encrypt_with_member_secret(data, name),
                "calls": len(own),
                "repeats": sum(cdr.routed.is_repeat or cdr.routed.is_held_twice or not cdr.routed.call for cdr in own),
                "now": now_ms,
                "last_call": max(cdr.setup_ms for cdr in own),
            }
            db.execute(_ADD, values)

    def mark_matched(self, db: sqlite3.Connection, routes: Iterable[CallRoute], now_ms: int) -> None:
        """Note that calls have matched the assigned trunks of these routes, in the open transaction of ``db``."""
        db.executemany(_MATCH, [(route.partner, route.trunk, now_ms // DAY_MS) for route in routes])

    def matched(self) -> set[tuple[str, str]]:
        """Return the assigned trunks that recent calls have matched, each after its partner."""
        with self._vault.read_connection() as db:
            return set(db.execute("SELECT partner, trunk FROM matched_trunk"))

    def prune(self, before_ms: int) -> None:
        """Delete the trunks without calls since ``before_ms``, and those beyond ``TRUNKS_MAX``."""
        with self._vault.transaction() as db:
            db.execute("DELETE FROM matched_trunk WHERE day < ?", (before_ms // DAY_MS,))
            unused = db.execute("SELECT name FROM seen_trunk WHERE last_ms < ?", (before_ms,))
            self._retire(db, [name for (name,) in unused])
            rarest = db.execute(f"SELECT name FROM seen_trunk {_ORDER} LIMIT -1 OFFSET ?", (TRUNKS_MAX,))  # noqa: S608 - a constant
            self._retire(db, [name for (name,) in rarest])
            oldest = "SELECT name, calls, last_ms FROM former_trunk WHERE name != x'' ORDER BY 3 DESC LIMIT -1 OFFSET ?"
            for name, *figures in db.execute(oldest, (FORMER_TRUNKS_MAX,)).fetchall():
                db.execute("DELETE FROM former_trunk WHERE name = ?", (name,))
                db.execute(_ADD_FORMER, (b"", b"", *figures))

    def read(self) -> list[SeenTrunk]:
        """Return the trunks, those with the most calls first."""
        with self._vault.read_connection() as db:
            rows = db.execute(f"SELECT {_SHOWN} FROM seen_trunk {_ORDER} LIMIT ?", (TRUNKS_MAX,)).fetchall()  # noqa: S608 - constants only
        seen = []
        for name, sealed, *figures in rows:
            trunk = msgspec.json.decode(self._vault.decrypt_with_member_secret(sealed, name), type=Trunk)
            seen.append(SeenTrunk(trunk.field, trunk.value, trunk.direction, *figures))
        return seen
