"""Samples and helpers that several test files share."""

import json
import sqlite3
from pathlib import Path

from ledgerd.records.vault.encoding.record_blocks import rows_after
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.records.vault.vault_kit import key


def forget_marks(vault: Vault) -> None:
    """Leave the vault as a release without marks has kept it."""
    vault._db.execute("DELETE FROM call_mark")
    vault._db.execute("UPDATE vault SET value = 1000000 WHERE name = 'unmarked'")


WHOLE_CDR = json.loads((Path(__file__).parents[2] / "fixtures" / "packed-kamailio-cdr.json").read_text())


def damage(directory: Path, *numbers: int) -> None:
    """Change a byte in the pieces of segments that contain some records."""
    db = sqlite3.connect(directory / "vault.sqlite")
    rows = [row for row in rows_after(db, 0, 100_000) if row.record_key in map(key, numbers)]
    query = "SELECT number, body FROM piece WHERE segment = ? AND ? BETWEEN first AND last"
    for piece, body in dict(db.execute(query, (row.segment, row.number)).fetchone() for row in rows).items():
        db.execute("UPDATE piece SET body = ? WHERE number = ?", (body[:-1] + bytes([body[-1] ^ 1]), piece))
    db.commit()
    db.close()
