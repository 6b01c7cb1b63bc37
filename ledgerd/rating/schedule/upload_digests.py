"""The digests of the rows that each upload has added to a schedule, or ended.

Source: docs/spec/carrier-checkpoints.md, "Rates".
"""

import sqlite3
from collections.abc import Collection
from hashlib import sha256
from typing import Final

_ADDED: Final = """SELECT first_upload, CAST('+' || series || ',' || prefix || ',' || stated || char(10) AS BLOB),
    series, prefix FROM main.{} WHERE first_upload BETWEEN :first AND :last AND stated <> '[]'"""
_LINES: Final = (
    f"{_ADDED.format('current_code')} UNION ALL {_ADDED.format('earlier_code')} ORDER BY series, prefix",
    """SELECT last_upload + 1, CAST('-' || series || ',' || prefix || ',' || first_upload || char(10) AS BLOB),
    series, prefix FROM main.earlier_code WHERE last_upload + 1 BETWEEN :first AND :last ORDER BY series, prefix""",
)
_UPLOADS: Final = "(SELECT json_extract(upload, '$.number') FROM main.step)"
_STRAY_ROWS: Final = f"""SELECT 1 FROM main.current_code
    WHERE (first_upload IN {_UPLOADS}) IS NOT TRUE OR stated IS NULL
    UNION ALL SELECT 1 FROM main.earlier_code AS old LEFT JOIN main.current_code AS new USING (series, prefix)
    WHERE (old.first_upload IN {_UPLOADS} AND last_upload + 1 IN {_UPLOADS} AND new.first_upload > last_upload)
        IS NOT TRUE
    LIMIT 1"""


def hash_uploads(db: sqlite3.Connection, numbers: Collection[int]) -> dict[int, str]:
    """Return the SHA-256 of each of some uploads. Raises sqlite3.Error."""
    hashes = {number: sha256() for number in numbers}
    for query in _LINES if numbers else ():
        for number, line, _, _ in db.execute(query, {"first": min(numbers), "last": max(numbers)}):
            if number in hashes:
                hashes[number].update(line or b"\n")
    return {number: each.hexdigest() for number, each in hashes.items()}


def has_stray_rows(db: sqlite3.Connection) -> bool:
    """Return whether a row belongs to no upload, or is hidden from readers. Raises sqlite3.Error."""
    return db.execute(_STRAY_ROWS).fetchone() is not None
