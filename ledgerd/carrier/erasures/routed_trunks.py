"""Finds and erases assigned trunks that are named after a person, in the routes that a vault stores unencrypted.

Source: docs/operate/privacy.md, "Erase personal data".
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection

from msgspec.structs import replace

from ledgerd.intake.cdr.call_routes import decode_routes, encode_routes
from ledgerd.intake.cdr.mentions import MentionFinder
from ledgerd.intake.vault.encoding.record_blocks import replace_route_lists
from ledgerd.intake.vault.vault import Vault


def find_routed_trunks(vault: Vault, finder: MentionFinder) -> set[str]:
    """Return the trunks that calls were routed by, and that contain a person. Raises StoreError."""
    with vault.read_connection() as db:
        trunks = {route.trunk for _, text in _read_route_lists(db) for route in decode_routes(text)}
        if _has_table(db, "matched_trunk"):
            trunks.update(trunk for (trunk,) in db.execute("SELECT trunk FROM matched_trunk"))
    return {trunk for trunk in trunks if finder.find(trunk.encode())}


def erase_routed_trunks(vault: Vault, trunks: Collection[str]) -> None:
    """Erase the names of some trunks. Their calls keep their partner and direction. Raises StoreError."""
    with vault.transaction() as db:
        vault.temporary_keys.destroy()
        if _has_table(db, "matched_trunk"):
            db.executemany("DELETE FROM matched_trunk WHERE trunk = ?", zip(trunks))
        if _has_table(db, "pending_legs"):
            db.execute("DELETE FROM pending_legs")
        replacements = {}
        for number, text in _read_route_lists(db):
            routes = decode_routes(text)
            erased = tuple(replace(route, trunk="") if route.trunk in trunks else route for route in routes)
            if erased != routes:
                db.execute("INSERT OR IGNORE INTO route_list (routes) VALUES (?)", (encode_routes(erased),))
                query = "SELECT number FROM route_list WHERE routes = ?"
                (replacements[number],) = db.execute(query, (encode_routes(erased),)).fetchone()
        replace_route_lists(db, replacements)
        db.executemany("UPDATE record SET route_list = ?2 WHERE route_list = ?1", replacements.items())
        db.executemany("DELETE FROM route_list WHERE number = ?", zip(replacements))


def _read_route_lists(db: sqlite3.Connection) -> list[tuple[int, str]]:
    return db.execute("SELECT number, routes FROM route_list").fetchall() if _has_table(db, "route_list") else []


def _has_table(db: sqlite3.Connection, name: str) -> bool:
    return db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (name,)).fetchone() is not None
