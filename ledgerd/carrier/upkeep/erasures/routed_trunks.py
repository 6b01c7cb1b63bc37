"""Finds and erases assigned trunks that are named after a person, in the routes that a vault stores unencrypted.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import sqlite3
import time
from collections.abc import Collection, Mapping
from typing import Final

from msgspec.structs import replace

from ledgerd.cdr.mentions import MentionFinder
from ledgerd.records.partners.call_routes import decode_routes, encode_routes
from ledgerd.records.vault.encoding.record_blocks import BLOCK_RECORDS, read_rows, write_rows
from ledgerd.records.vault.record_key_index import last_record_number
from ledgerd.records.vault.vault import Vault
from ledgerd.records.vault.vault_files import PAUSE_S

BATCH_RECORDS: Final = 256 * BLOCK_RECORDS
"""Number of records in one commit, during which no call can be recorded."""


def find_routed_trunks(vault: Vault, finder: MentionFinder) -> set[str]:
    """Return the trunks that calls were routed by, and that contain a person. Raises StoreError."""
    with vault.read_connection() as db:
        trunks = {route.trunk for _, text in _read_route_lists(db) for route in decode_routes(text)}
        if _has_table(db, "matched_trunk"):
            trunks.update(trunk for (trunk,) in db.execute("SELECT trunk FROM matched_trunk"))
    return {trunk for trunk in trunks if finder.find(trunk.encode())}


def erase_routed_trunks(vault: Vault, trunks: Collection[str]) -> None:
    """Erase the names of some trunks. Their calls keep their partner and direction. Raises StoreError.

    Other threads may use the vault meanwhile. The names go last, so a repeated erasure finds them after a crash.
    """
    with vault.transaction() as db:
        replacements = _retire_route_lists(db, trunks)
        end = last_record_number(db) + 1 if replacements else 0
    for first in range(0, end, BATCH_RECORDS):
        with vault.transaction() as db:
            vault.temporary_keys.destroy()
            _replace_route_lists(db, replacements, range(first, first + BATCH_RECORDS))
        time.sleep(PAUSE_S)
    with vault.transaction() as db:
        vault.temporary_keys.destroy()
        if _has_table(db, "matched_trunk"):
            db.executemany("DELETE FROM matched_trunk WHERE trunk = ?", zip(trunks))
        if _has_table(db, "pending_legs"):
            db.execute("DELETE FROM pending_legs")
        db.executemany("DELETE FROM route_list WHERE number = ?", zip(replacements))


def _retire_route_lists(db: sqlite3.Connection, trunks: Collection[str]) -> dict[int, int]:
    """Keep further records from referring to the lists with some trunks; return each one's replacement, by number."""
    replacements = {}
    # Texts are unique. The longest are changed first, because an interrupted erasure may have added a space to them.
    for number, text in sorted(_read_route_lists(db), key=lambda row: len(row[1]), reverse=True):
        routes = decode_routes(text)
        erased = tuple(replace(route, trunk="") if route.trunk in trunks else route for route in routes)
        if erased != routes:
            # Writers look a list up by its text. With a space after it, it is the same JSON, but they do not find it.
            db.execute("UPDATE route_list SET routes = routes || ' ' WHERE number = ?", (number,))
            db.execute("INSERT OR IGNORE INTO route_list (routes) VALUES (?)", (encode_routes(erased),))
            query = "SELECT number FROM route_list WHERE routes = ?"
            (replacements[number],) = db.execute(query, (encode_routes(erased),)).fetchone()
    return replacements


def _replace_route_lists(db: sqlite3.Connection, replacements: Mapping[int, int], numbers: range) -> None:
    rows = [row for row in read_rows(db, numbers) if row.route_list in replacements]
    write_rows(db, [row._replace(route_list=replacements[row.route_list or 0]) for row in rows])
    db.executemany(
        "UPDATE record SET route_list = ? WHERE route_list = ? AND number BETWEEN ? AND ?",
        [(new, old, numbers[0], numbers[-1]) for old, new in replacements.items()],
    )


def _read_route_lists(db: sqlite3.Connection) -> list[tuple[int, str]]:
    return db.execute("SELECT number, routes FROM route_list").fetchall() if _has_table(db, "route_list") else []


def _has_table(db: sqlite3.Connection, name: str) -> bool:
    return db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (name,)).fetchone() is not None
