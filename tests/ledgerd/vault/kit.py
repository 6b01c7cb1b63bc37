"""Samples and helpers that several test files share."""

from __future__ import annotations

import json
import sqlite3
from pathlib import Path

from ledgerd.vault.vault import Vault
from tests.ledgerd.vault.vault_kit import key


def forget_marks(vault: Vault) -> None:
    """Leave the vault as a release without marks has kept it."""
    vault._db.execute("DELETE FROM call_mark")
    vault._db.execute("UPDATE vault SET value = 1000000 WHERE name = 'unmarked'")


WHOLE_CDR = json.loads((Path(__file__).parents[1] / "fixtures" / "packed-kamailio-cdr.json").read_text())


def damage(directory: Path, *numbers: int) -> None:
    """Change a byte in the private parts of some records."""
    db = sqlite3.connect(directory / "vault.sqlite")
    for number in numbers:
        (body,) = db.execute("SELECT callee_body FROM record WHERE record_key = ?", (key(number),)).fetchone()
        altered = body[:-1] + bytes([body[-1] ^ 1])
        db.execute("UPDATE record SET callee_body = ? WHERE record_key = ?", (altered, key(number)))
    db.commit()
    db.close()
