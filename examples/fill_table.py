"""Keep a SQLite table of all final records. Stop it at any time: the next run goes on where this one ended.

python examples/fill_table.py calls.sqlite
"""

import sqlite3
import sys

from ledgerd import Client

db = sqlite3.connect(sys.argv[1], isolation_level=None)
# A power failure may lose the last rows, which the next run then fetches again.
db.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL")
db.execute("CREATE TABLE IF NOT EXISTS call (cursor TEXT, carrier TEXT, setup TEXT, talk_s REAL, mos REAL)")
# Each row has its own cursor, so the table and the position can never disagree.
(last,) = db.execute("SELECT cursor FROM call ORDER BY rowid DESC LIMIT 1").fetchone() or (None,)

with Client() as ledger:
    for call in ledger.follow_records(after=last):
        if not call.is_user_record:
            row = call.cursor, call.member_id, call.setup.isoformat(), call.talk_s, call.mos
            db.execute("INSERT INTO call VALUES (?, ?, ?, ?, ?)", row)
