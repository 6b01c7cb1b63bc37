"""Declares each table that the router keeps in its vault, with its retention, undo, erasure and copying.

The names and columns are a stored format. ``router_tables`` carries out what is declared here.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from ledgerd.carrier.mediation.routed_calls.table import HOLD_MS
from ledgerd.cdr.trunks.past_use import ANY_NUMBER


class Copy(Enum):
    """How a table is copied to files outside the vault, because the chains could not give it back."""

    WHOLE = auto()
    IN_PARTS = auto()
    """For a table that may be large, and changes with every batch."""


class Table(NamedTuple):
    """A table. Without an expiry, it is small, or its rows are tasks that age alone does not end."""

    name: str
    definition: str
    indexes: Mapping[str, str] = {}
    when_created: str = ""
    """A statement that is run once."""
    expiry: str = ""
    """The condition of the rows that are too old. The limit is :ms, or its :hour, :day, :key or :slot."""
    daily_expiry: str = ""
    """The same, if it reads the whole table."""
    undo_by: str = ""
    """The column with a file's number, if undoing the file's import deletes its rows."""
    erased_by: str = ""
    """What erases a person from it; empty if it stores no telephone number of a call."""
    copy: Copy | None = None


_DELETE_SIDES_WITH_CALL: Final = """CREATE TRIGGER held_call_deleted AFTER DELETE ON held_call
    BEGIN DELETE FROM open_side WHERE call = old.number; END"""
_ADD_UNKNOWN_TRUNKS: Final = f"""INSERT INTO former_trunk SELECT x'', x'', {ANY_NUMBER}, last_ms FROM (
    SELECT min(first_ms) AS first_ms, max(last_ms) - {HOLD_MS} AS last_ms FROM seen_trunk
) WHERE first_ms < last_ms"""  # noqa: S608 - constants
"""While the table ``former_trunk`` was missing, any trunk may have been deleted."""
TABLES: Final = (
    # --- What became of each call ---
    Table("routing", "(name TEXT PRIMARY KEY, value NOT NULL) WITHOUT ROWID"),
    # HeldCalls.expire deletes the calls that have waited for too long.
    Table(
        "held_call",
        """(
            number INTEGER PRIMARY KEY AUTOINCREMENT,
            name BLOB NOT NULL UNIQUE,      -- keyed hash of the documents
            taken_ms INTEGER NOT NULL,
            end_ms INTEGER NOT NULL,
            state TEXT NOT NULL,
            sent TEXT NOT NULL,             -- partners, separated by spaces
            waits_for TEXT NOT NULL,
            body BLOB NOT NULL,             -- encrypted documents
            setup_ms INTEGER NOT NULL DEFAULT 0,
            seconds INTEGER NOT NULL DEFAULT 0,
            routes TEXT NOT NULL DEFAULT ''
        )""",
        indexes={
            "held_call_waiting": "(number, waits_for, end_ms) WHERE waits_for != ''",
            "held_call_unassigned": "(end_ms) WHERE state = 'unassigned'",
            "held_call_undelivered": "(setup_ms, waits_for, seconds, state) WHERE state IN ('waiting', 'unassigned')",
        },
        erased_by="HeldCalls.erase",
    ),
    Table(
        "open_side",
        """(
            call INTEGER NOT NULL,          -- its number in held_call
            setup_ms INTEGER NOT NULL,
            seconds INTEGER NOT NULL,
            problem TEXT NOT NULL,
            partner TEXT NOT NULL,
            units INTEGER NOT NULL,
            currency TEXT NOT NULL,
            is_one_sided INTEGER NOT NULL DEFAULT 0,
            PRIMARY KEY (call, problem, partner)
        ) WITHOUT ROWID""",
        when_created=_DELETE_SIDES_WITH_CALL,
    ),
    Table(
        "unheld_side",
        """(
            setup_ms INTEGER, seconds INTEGER, partner TEXT,
            call INTEGER,                   -- the number that it had in held_call; 0 if that was lost
            problem TEXT, units INTEGER, currency TEXT, is_one_sided INTEGER,
            PRIMARY KEY (setup_ms, seconds, partner, call)
        ) WITHOUT ROWID""",
        copy=Copy.WHOLE,
    ),
    Table(
        "expired_call",
        """(
            setup_ms INTEGER,
            name BLOB,                      -- the beginning of the one that it had in held_call
            end_ms INTEGER, seconds INTEGER,
            PRIMARY KEY (setup_ms, name)
        ) WITHOUT ROWID""",
        copy=Copy.WHOLE,
    ),
    Table(
        "manifest",
        """(
            number INTEGER PRIMARY KEY, time_ms INTEGER NOT NULL, body BLOB NOT NULL
        )""",
        expiry="""number < coalesce(
            (SELECT number FROM manifest WHERE time_ms >= :ms ORDER BY number LIMIT 1),
            (SELECT max(number) FROM manifest)
        )""",
    ),
    # --- Duplicates ---
    Table(
        "delivered_call",
        """(
            key INTEGER, offset_ms INTEGER, talk_ms INTEGER, identity INTEGER, outcome INTEGER, content INTEGER,
            trunks INTEGER,
            first INTEGER, second INTEGER,  -- the numbers of its deliveries in one step; 0 for none
            origin BLOB,
            PRIMARY KEY (key, content, first, second)
        ) WITHOUT ROWID""",
        indexes={"long_call": "(key & 2147483647) WHERE talk_ms > 180000"},  # CALL_ID_MASK, LONG_CALL_MS
        expiry="key < :key",
    ),
    Table("delivery", "(number INTEGER PRIMARY KEY, encoded TEXT NOT NULL UNIQUE)"),
    Table("platform", "(number INTEGER PRIMARY KEY, tag INTEGER NOT NULL UNIQUE)"),
    Table(
        "withdrawn_side",
        """(
            setup_ms INTEGER, seconds INTEGER, partner TEXT, PRIMARY KEY (setup_ms, seconds, partner)
        ) WITHOUT ROWID""",
        expiry="setup_ms < :ms",
        copy=Copy.WHOLE,
    ),
    Table(
        "source_slot",
        "(slot INTEGER, source INTEGER, PRIMARY KEY (slot, source)) WITHOUT ROWID",
        expiry="slot < :slot",
        undo_by="source",
    ),
    Table(
        "slot_pairs",
        """(
            slot INTEGER, day INTEGER, partner TEXT, answered INTEGER, pairs INTEGER, seconds INTEGER,
            PRIMARY KEY (slot, day, partner)
        ) WITHOUT ROWID""",
        expiry="slot < :slot",
    ),
    # The slots whose calls have changed since their pairs were counted.
    Table(
        "uncounted_slot",
        "(slot INTEGER PRIMARY KEY)",
        when_created="INSERT OR IGNORE INTO uncounted_slot SELECT slot FROM source_slot",
        expiry="slot < :slot",
    ),
    Table(
        "shared_call_ids",
        """(
            layout INTEGER, other INTEGER, PRIMARY KEY (layout, other)
        ) WITHOUT ROWID""",
    ),
    Table(
        "compared_sources",
        """(
            layout INTEGER, other INTEGER, PRIMARY KEY (layout, other)  -- the first is the larger
        ) WITHOUT ROWID""",
    ),
    Table(
        "separate_call",
        "(document BLOB PRIMARY KEY, decided_ms INTEGER) WITHOUT ROWID",
        expiry="decided_ms < :ms",
        copy=Copy.WHOLE,
    ),
    Table(
        "undone_call", "(call_id INTEGER, key INTEGER, PRIMARY KEY (call_id, key)) WITHOUT ROWID", expiry="key < :key"
    ),
    Table(
        "doubtful_side",
        """(
            key INTEGER, content INTEGER, side INTEGER, writer INTEGER,
            earlier_key INTEGER, earlier_content INTEGER, rank INTEGER, fate INTEGER,
            documents BLOB,  -- the beginnings of their keyed hashes
            PRIMARY KEY (key, content, side)
        ) WITHOUT ROWID""",
        indexes={"claimed_side": "(writer, earlier_key)"},
        expiry="key < :key",
        copy=Copy.WHOLE,
    ),
    # No rows are added any more.
    Table(
        "recorded_copy",
        """(
            key INTEGER, content INTEGER, partner TEXT, setup_ms INTEGER, seconds INTEGER, other_setup_ms INTEGER,
            found_ms INTEGER, is_open INTEGER,  -- see recorded_copies.py
            PRIMARY KEY (key, content, partner)
        ) WITHOUT ROWID""",
        expiry="key < :key",
        copy=Copy.WHOLE,
    ),
    # ErasedSides deletes old ones at the start, because it keeps an index in memory.
    Table(
        "erased_side",
        """(
            setup_ms INTEGER, ring_s INTEGER, talk_ms INTEGER, partner TEXT, direction TEXT, chain TEXT,
            PRIMARY KEY (setup_ms, ring_s, talk_ms, partner, direction, chain)
        ) WITHOUT ROWID""",
    ),
    Table(
        "begun_step",
        """(
            number INTEGER PRIMARY KEY AUTOINCREMENT, time_ms INTEGER, deliveries BLOB
        )""",
        expiry="time_ms < :ms",
    ),
    # --- Sources and their files ---
    Table("import_run", "(id TEXT PRIMARY KEY, body BLOB NOT NULL)"),
    # FileLog.prune deletes old ones, unless they are being undone.
    Table("source_file", "(number INTEGER PRIMARY KEY, changed_ms INTEGER, body BLOB NOT NULL)"),
    Table(
        "skipped_rows",
        """(
            file INTEGER, reason TEXT, source TEXT, from_ms INTEGER, until_ms INTEGER, calls INTEGER, seconds INTEGER,
            PRIMARY KEY (file, reason, source)
        ) WITHOUT ROWID""",
        undo_by="file",
    ),
    Table("quiet_hours", "(source TEXT, first INTEGER, end INTEGER, PRIMARY KEY (source, first))"),
    Table("ignored_input", "(name BLOB PRIMARY KEY) WITHOUT ROWID"),
    Table("failed_file", "(key BLOB PRIMARY KEY, body BLOB NOT NULL)"),
    Table(
        "file_without_calls",
        """(
            name TEXT PRIMARY KEY, is_empty INTEGER, read_ms INTEGER
        ) WITHOUT ROWID""",
        daily_expiry="read_ms < :ms",
    ),
    Table(
        "watched_file",
        """(
            number INTEGER, source TEXT, name TEXT, skipped INTEGER, read_ms INTEGER, PRIMARY KEY (number, source)
        ) WITHOUT ROWID""",
        daily_expiry="number AND read_ms < :ms",
    ),
    Table(
        "source_rows",
        """(
            file INTEGER, source TEXT, fate TEXT, rows INTEGER, read_ms INTEGER,
            PRIMARY KEY (file, source, fate)
        ) WITHOUT ROWID""",
        daily_expiry="file IN (SELECT file FROM source_rows WHERE file GROUP BY file HAVING max(read_ms) < :ms)",
        undo_by="file",
    ),
    Table(
        "switch_hour",
        """(
            source TEXT, hour INTEGER, file INTEGER,
            switch TEXT,    -- its sender, if known
            rows INTEGER, calls INTEGER, seconds INTEGER,
            slots INTEGER,  -- unused
            PRIMARY KEY (source, hour, file, switch)
        ) WITHOUT ROWID""",
        daily_expiry="hour < :hour",
        undo_by="file",
    ),
    Table(
        "source_partner",
        """(
            source TEXT, partner TEXT,
            trunks BLOB,    -- a digest of all assignments at its latest call
            PRIMARY KEY (source, partner)
        ) WITHOUT ROWID""",
    ),
    # What each file has added to single_leg.
    Table(
        "file_leg",
        """(
            file INTEGER, day INTEGER, direction TEXT, partner TEXT, calls INTEGER, seconds INTEGER,
            PRIMARY KEY (file, day, direction, partner)
        ) WITHOUT ROWID""",
        daily_expiry="day < :day",
        undo_by="file",
    ),
    Table(
        "source_doubt",
        """(
            file INTEGER, source TEXT, subject TEXT, from_ms INTEGER, until_ms INTEGER, calls INTEGER, seconds INTEGER,
            PRIMARY KEY (file, source, subject)
        ) WITHOUT ROWID""",
        undo_by="file",
    ),
    Table("accepted_doubt", "(source TEXT, subject TEXT, PRIMARY KEY (source, subject))"),
    Table("differing_charge", "(file INTEGER, source TEXT, figures BLOB NOT NULL)", undo_by="file"),
    Table(
        "file_note",
        """(
            file INTEGER, subject TEXT, source TEXT, read_ms INTEGER, PRIMARY KEY (file, subject)
        ) WITHOUT ROWID""",
        daily_expiry="read_ms < :ms",
        undo_by="file",
    ),
    Table(
        "numbered_file",
        """(
            file INTEGER PRIMARY KEY, source TEXT, from_ms INTEGER, first INTEGER, body BLOB NOT NULL
        )""",
        indexes={"numbered_file_time": "(from_ms)"},
        daily_expiry="from_ms < :ms",
        undo_by="file",
    ),
    Table(
        "waiting_charge",
        """(
            id INTEGER PRIMARY KEY, source TEXT, setup_ms INTEGER, file INTEGER, body BLOB NOT NULL,
            UNIQUE (source, setup_ms, body)
        )""",
        indexes={"waiting_charge_file": "(file, source)"},
        daily_expiry="setup_ms < :ms",
        undo_by="file",
    ),
    Table(
        "timed_out_call",
        """(
            setup_ms INTEGER, seconds INTEGER, partner TEXT, file INTEGER, PRIMARY KEY (setup_ms, seconds, partner)
        ) WITHOUT ROWID""",
        expiry="setup_ms < :ms",
        undo_by="file",
    ),
    Table(
        "server_pair",
        """(
            setup_ms INTEGER, seconds INTEGER, partner TEXT, source TEXT,
            servers BLOB,   -- a short keyed hash of the names of both
            file INTEGER,
            PRIMARY KEY (setup_ms, seconds, partner, source)
        ) WITHOUT ROWID""",
        expiry="setup_ms < :ms",
        undo_by="file",
    ),
    Table(
        "recent_calls",
        """(
            total INTEGER PRIMARY KEY,  -- the number of calls up to the last one of this row
            last_ms INTEGER, file INTEGER,
            calls BLOB                  -- their times and partners, and short keyed hashes of their servers and numbers
        )""",
        expiry="last_ms < :ms",
        undo_by="file",
    ),
    Table(
        "file_row",
        """(
            digest BLOB, file INTEGER, kind INTEGER, import_day INTEGER,
            awaited INTEGER,                -- how often it was stored, and has not become part of a call yet
            key INTEGER, content INTEGER,   -- the name of that call's CDR
            PRIMARY KEY (digest, file)
        ) WITHOUT ROWID""",
        indexes={
            "file_row_awaited": "(kind) WHERE awaited > 0",
            "file_row_cdr": "(key, content) WHERE key IS NOT NULL",
        },
        daily_expiry="import_day < :day",
        undo_by="file",
    ),
    Table(
        "imported_row",
        """(
            cells INTEGER, reading INTEGER, import_day INTEGER, file INTEGER, PRIMARY KEY (cells, reading)
        ) WITHOUT ROWID""",
        daily_expiry="import_day < :day",
        undo_by="file",
    ),
    Table(
        "dropped_copy",
        """(
            file INTEGER, original_key INTEGER, original_content INTEGER, direction TEXT,
            key INTEGER, content INTEGER, source INTEGER,
            setup_ms INTEGER, answer_ms INTEGER, tolerance_ms INTEGER, talk_ms INTEGER, called INTEGER,
            PRIMARY KEY (original_key, original_content, direction, key, content)
        ) WITHOUT ROWID""",
        indexes={"dropped_copy_setup": "(setup_ms)"},
    ),
    Table(
        "released_cdr",
        """(
            key INTEGER, content INTEGER, setup_ms INTEGER, talk_ms INTEGER, is_marked INTEGER,
            PRIMARY KEY (key, content)
        ) WITHOUT ROWID""",
    ),
    Table(
        "undone_record",
        """(
            file INTEGER, chain TEXT, partner TEXT, place TEXT, setup_ms INTEGER,
            PRIMARY KEY (file, chain, partner, place)
        ) WITHOUT ROWID""",
    ),
    # --- Trunks, and the sides of calls ---
    # SeenTrunks.prune moves unused ones to former_trunk.
    Table(
        "seen_trunk",
        """(
            name BLOB PRIMARY KEY,      -- keyed hash of the trunk
            trunk BLOB NOT NULL,        -- encrypted
            calls INTEGER NOT NULL,
            first_ms INTEGER NOT NULL,
            last_ms INTEGER NOT NULL,
            repeats INTEGER NOT NULL DEFAULT 0,
            last_call_ms INTEGER NOT NULL DEFAULT 0
        ) WITHOUT ROWID""",
        erased_by="SeenTrunks.delete",
    ),
    # SeenTrunks.prune deletes unused ones.
    Table(
        "matched_trunk",
        """(
            partner TEXT NOT NULL,
            trunk TEXT NOT NULL,        -- as it is assigned
            day INTEGER NOT NULL,       -- on which a call last matched it
            PRIMARY KEY (partner, trunk)
        ) WITHOUT ROWID""",
    ),
    Table("trunk_change", "(state BLOB NOT NULL)", copy=Copy.WHOLE),
    # It is emptied once no change of the trunks is open.
    Table("compared_slot", "(slot_ms INTEGER PRIMARY KEY, result BLOB NOT NULL)"),
    # SeenTrunks.prune adds up the oldest.
    Table(
        "former_trunk",
        """(
            name BLOB PRIMARY KEY,      -- keyed hash of the trunk; empty if that is unknown
            trunk BLOB NOT NULL,        -- encrypted
            calls INTEGER NOT NULL,
            last_ms INTEGER NOT NULL
        ) WITHOUT ROWID""",
        when_created=_ADD_UNKNOWN_TRUNKS,
    ),
    Table(
        "open_move",
        """(
            setup_ms INTEGER, side BLOB,
            seconds INTEGER, began_ms INTEGER,
            leaves TEXT, joins TEXT,    -- the partners whose accounts have yet to change; empty for none
            is_watched INTEGER, encoded BLOB,
            PRIMARY KEY (setup_ms, side)
        ) WITHOUT ROWID""",
        expiry="setup_ms < :ms",
        copy=Copy.WHOLE,
    ),
    Table(
        "single_leg",
        """(
            day INTEGER,  -- on which the calls ended, because both legs end together
            direction TEXT, partner TEXT, calls INTEGER, seconds INTEGER, first_setup_ms INTEGER, last_setup_ms INTEGER,
            PRIMARY KEY (day, direction, partner)
        ) WITHOUT ROWID""",
        copy=Copy.WHOLE,
    ),
    Table(
        "partnerless_leg",
        """(
            end_ms INTEGER,
            name BLOB,  -- the beginning of a keyed hash of the Call-ID and the direction
            role INTEGER,
            PRIMARY KEY (end_ms, name, role)
        ) WITHOUT ROWID""",
        expiry="end_ms < :ms",
    ),
    Table(
        "unpaired_leg",
        """(
            end_ms INTEGER, direction TEXT, setup_ms INTEGER, seconds INTEGER, partner TEXT,
            called INTEGER, caller INTEGER, bridge INTEGER NOT NULL DEFAULT 0
        )""",
        indexes={"unpaired_leg_end": "(end_ms)"},
        expiry="end_ms < :ms",
        copy=Copy.IN_PARTS,
    ),
    # --- Recovery from the loss of this vault ---
    Table(
        "forgotten",
        """(
            chain TEXT PRIMARY KEY,
            noticed_ms INTEGER NOT NULL,
            newest INTEGER,     -- the chain's last record before this router gave it any
            next INTEGER        -- the records before this number are still to be read
        )""",
    ),
    Table(
        "past_count",
        """(
            day INTEGER, outcome TEXT, partner TEXT, chain TEXT, calls INTEGER, seconds INTEGER, changed_ms INTEGER,
            UNIQUE (day, outcome, partner, chain)
        )""",
        copy=Copy.IN_PARTS,
    ),
    Table(
        "erased_cdr",
        """(
            setup_ms INTEGER, talk_ms INTEGER, key INTEGER, content INTEGER, sighting BLOB,
            PRIMARY KEY (setup_ms, talk_ms, key, content)
        ) WITHOUT ROWID""",
        expiry="setup_ms < :ms",
        copy=Copy.WHOLE,
    ),
    Table("table_version", "(name TEXT PRIMARY KEY, version INTEGER) WITHOUT ROWID"),
)
