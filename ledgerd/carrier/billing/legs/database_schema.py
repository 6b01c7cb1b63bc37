"""The tables and views of the settlement database.

docs/operate/settlement-service.md, "The tables", documents the views ``call``, ``difference`` and ``left_out``. The
other tables are internal:

    settled    calls with a final outcome
    record     records for which the other carrier has none yet, and by ``standing`` those that may be paired anew
    seen       every record that was added, as it is on the chain: to find duplicates, and calls by their Call-ID.
               Only its times are corrected, by ``shift_ms``
    event      the transactions of agreements and statements with partners
    calendar   the first day and time zone of each agreement
    applied    the agreements, rate notices and corrections by which the calls are priced and matched
    reread     the calls that are being read again because of one of these, and ``known_number`` their destinations
    about      member, chain, and the last block that was read
    unmatched  number of our own records that name no partner, by day and reason
    quality    sums of the MOS of our own records, by day, partner, trunk and destination
    closed_day the sums of days that no longer change, and ``closed_record`` the calls that they have singly
    dropped_day the closed days whose calls were deleted, with their counts for the reconciliation
    ported     the first digits of both numbers of calls to ported numbers, and whether their price is in doubt
    day_tree   the Merkle roots and totals by destination of billing days that await a statement, with its secret
    call_row   all calls, with the stored times by which DuckDB skips the rest: ``start_ms`` and ``arrived_ms``

A database of own accounts has the table ``leg`` (``billing.legs.leg_table``), of which ``settled`` and ``seen`` are
views, and its table ``record`` is empty.

A record that waits longer than ``about.wait_ms`` is a difference, until the partner's record arrives.
"""

import re
from typing import TYPE_CHECKING, Final

from ledgerd.carrier.billing.legs.leg_facts import FACTS_TYPE
from ledgerd.carrier.billing.legs.leg_table import SPLIT_PLACE

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

FORMAT_VERSION: Final = 8
ACCOUNTS_SINCE_FORMAT: Final = 4
"""From this format on, accounts can be read without an upgrade, as those of a closed chain are."""
RECORD_COLUMNS: Final = {
    "id": "BIGINT", "partner": "VARCHAR", "agreement": "BIGINT", "is_ours": "BOOLEAN", "place": "VARCHAR",
    "start_ms": "BIGINT", "answer_ms": "BIGINT", "talk_ms": "BIGINT", "call_key": "BIGINT", "number_key": "BIGINT",
    "final_ms": "BIGINT", "direction": "VARCHAR", "prefix": "VARCHAR", "number": "BIGINT", "first_minute": "BIGINT",
    "minutes": "BIGINT[]", "announced_key": "BIGINT", "trunk": "VARCHAR", "origin": "BIGINT",
    "is_timed_out": "BOOLEAN", "height": "BIGINT", "is_corrected": "BOOLEAN",
    "transit_key": "BIGINT",
}  # fmt: skip
"""Columns of the table ``record``; ``direction`` to ``trunk`` are only set for our own records."""

PORTED_COLUMNS: Final = {
    "partner": "VARCHAR", "place": "VARCHAR", "start_ms": "BIGINT", "direction": "VARCHAR", "product": "VARCHAR",
    "seconds": "BIGINT", "currency": "VARCHAR", "dialled": "VARCHAR", "lrn": "VARCHAR", "units_in_doubt": "BIGINT",
}  # fmt: skip

COMPRESSION: Final = " USING COMPRESSION ZSTD"
_PRICE: Final = "DECIMAL(18, 4)"
LATER_TABLES: Final = f"""
CREATE TABLE IF NOT EXISTS dropped_day (partner VARCHAR, day BIGINT, counts BLOB);
CREATE TABLE IF NOT EXISTS ported ({", ".join(map(" ".join, PORTED_COLUMNS.items()))});
"""
"""The tables that a file of format 7 may lack."""
SCHEMA: Final = f"""
CREATE TABLE about (format INTEGER, chain_id VARCHAR, member VARCHAR, height BIGINT, time_ms BIGINT, wait_ms BIGINT,
    last_id BIGINT, synced_height BIGINT, reread_height BIGINT);
CREATE TABLE record ({", ".join(map(" ".join, RECORD_COLUMNS.items()))},
    price {_PRICE}, destination VARCHAR, currency VARCHAR, record_key VARCHAR, link_number BIGINT, standing VARCHAR,
    product VARCHAR, facts {FACTS_TYPE}, call_id BIGINT);
CREATE TABLE settled (partner VARCHAR, outcome VARCHAR, why VARCHAR, direction VARCHAR, start_ms BIGINT, prefix VARCHAR,
    destination VARCHAR, talk_ms_ours BIGINT, talk_ms_theirs BIGINT, price_ours {_PRICE}, price_theirs {_PRICE},
    currency VARCHAR, record_ours VARCHAR, record_theirs VARCHAR, agreement BIGINT, found_ms BIGINT, trunk VARCHAR,
    shift_ms BIGINT, height_ours BIGINT, height_theirs BIGINT, is_corrected BOOLEAN, transit_key BIGINT,
    product VARCHAR, id BIGINT, facts {FACTS_TYPE}, call_id BIGINT);
CREATE TABLE seen (partner VARCHAR, is_ours BOOLEAN, place VARCHAR, call_key BIGINT, number_key BIGINT,
    start_ms BIGINT, answer_ms BIGINT, talk_ms BIGINT, origin BIGINT, is_duplicate BOOLEAN, shift_ms BIGINT);
CREATE TABLE event (partner VARCHAR, height BIGINT, position BIGINT, sender VARCHAR, kind BIGINT, payload BLOB,
    PRIMARY KEY (height, position));
CREATE TABLE calendar (partner VARCHAR, agreement BIGINT, first_day BIGINT, zone VARCHAR);
CREATE TABLE applied (partner VARCHAR, key VARCHAR);
CREATE TABLE reread (partner VARCHAR, from_ms BIGINT, until_ms BIGINT, first_day BIGINT, last_day BIGINT);
CREATE TABLE known_number (partner VARCHAR, place VARCHAR, start_ms BIGINT, prefix VARCHAR, direction VARCHAR,
    trunk VARCHAR, transit_key BIGINT, product VARCHAR);
CREATE TABLE unmatched (day BIGINT, why VARCHAR, records BIGINT, seconds BIGINT, PRIMARY KEY (day, why));
CREATE TABLE quality (day BIGINT, partner VARCHAR, trunk VARCHAR, destination VARCHAR, scale VARCHAR,
    calls BIGINT, mos_milli BIGINT, poor BIGINT);
CREATE TABLE closed_day (partner VARCHAR, day BIGINT, sums BLOB, fingerprints BLOB);
CREATE TABLE closed_record (partner VARCHAR, record VARCHAR);
CREATE TABLE day_tree (partner VARCHAR, day BIGINT, secret BLOB, fingerprint BIGINT, tree BLOB);
{LATER_TABLES}"""
TO_LEGS: Final = f"""
INSERT INTO leg BY NAME
    SELECT id, call_id, partner, agreement, outcome, {SPLIT_PLACE}, call_key, number_key, transit_key,
        height_ours AS height, found_ms, calls.start_ms, answer_ms - calls.start_ms AS recorded_ring_ms,
        coalesce(talk_ms, talk_ms_ours) AS recorded_talk_ms,
        CASE WHEN talk_ms <> talk_ms_ours THEN talk_ms_ours END AS corrected_talk_ms,
        is_corrected, direction, trunk, product, origin, prefix, destination, price_ours AS price, currency, facts
    FROM (SELECT *, record_ours AS place, rowid AS position FROM settled) calls LEFT JOIN seen USING (partner, place)
    ORDER BY position;
DROP TABLE settled;
DROP TABLE seen;
"""
"""Converts the own accounts in a database that has them in the tables of a private chain."""
EARLIER_FACTS: Final = """SELECT table_name FROM duckdb_columns()
    SEMI JOIN duckdb_tables() USING (database_name, table_name)
    WHERE database_name = 'book' AND column_name = 'facts' AND NOT contains(data_type, 'server_mj')"""
"""Lists the tables whose facts lack some fields."""
PUBLIC_COLUMNS: Final = """partner, outcome, why, direction, start, prefix, destination, seconds_ours, seconds_theirs,
    price_ours, price_theirs, worth, currency, record_ours, record_theirs, agreement, found, trunk"""
"""The columns of ``call_row`` that the view ``call`` has."""
VIEWS: Final = f"""
CREATE OR REPLACE VIEW left_out AS
    SELECT CAST(epoch_ms(day * 86400000) AS DATE) AS day, why, records, seconds FROM unmatched;
CREATE OR REPLACE VIEW call_row AS
    WITH every AS (
        SELECT * EXCLUDE (id, facts), found_ms AS arrived_ms FROM settled
        UNION ALL
        SELECT partner, CASE WHEN standing = 'repeat' THEN 'duplicate'
                WHEN final_ms + wait_ms > time_ms THEN 'waiting' WHEN is_ours THEN 'only-ours'
                ELSE 'only-theirs' END, NULL, direction, start_ms, prefix, destination,
            CASE WHEN is_ours THEN talk_ms END, CASE WHEN NOT is_ours THEN talk_ms END,
            CASE WHEN is_ours THEN price END, CASE WHEN NOT is_ours THEN price END, currency,
            CASE WHEN is_ours THEN place END, CASE WHEN NOT is_ours THEN place END, agreement,
            CASE WHEN final_ms + wait_ms > time_ms OR standing = 'repeat' THEN final_ms ELSE final_ms + wait_ms END,
            trunk, 0,
            CASE WHEN is_ours THEN record.height END, CASE WHEN NOT is_ours THEN record.height END, is_corrected,
            transit_key, product, call_id, final_ms
        FROM record, about WHERE standing IS DISTINCT FROM 'paired'
    )
    SELECT partner, outcome, why, direction, epoch_ms(start_ms) AS start, prefix, destination,
        (talk_ms_ours + 999) // 1000 AS seconds_ours, (talk_ms_theirs + 999) // 1000 AS seconds_theirs,
        price_ours, price_theirs,
        CASE WHEN outcome NOT IN ('duplicate', 'waiting') AND coalesce(price_ours, price_theirs) IS NOT NULL
                AND (talk_ms_ours > 0 AND price_ours IS NULL OR talk_ms_theirs > 0 AND price_theirs IS NULL) IS NOT TRUE
            -- Versions of DuckDB derive different types, and refuse a view whose type is another than before.
            THEN CAST(coalesce(price_theirs, 0) - coalesce(price_ours, 0) AS DECIMAL(19, 4)) END AS worth,
        currency, record_ours, record_theirs, agreement, epoch_ms(found_ms) AS found, trunk, found_ms,
        -- The start by the clock of the carrier that charges. shift_ms: how much later the partner's record begins.
        start_ms + CASE WHEN direction = 'outgoing' THEN coalesce(shift_ms, 0) ELSE 0 END AS billed_ms,
        height_ours, height_theirs, is_corrected, transit_key, start_ms, arrived_ms, product, call_id
    FROM every;
CREATE OR REPLACE VIEW call AS SELECT {PUBLIC_COLUMNS} FROM call_row;
CREATE OR REPLACE VIEW difference AS SELECT * FROM call WHERE outcome NOT IN ('matched', 'waiting');
"""


def our_legs_sql(form: int) -> str:
    """Return a subquery of our legs in a database of some format. That of a closed chain keeps its earlier one."""
    product = "product" if form >= 5 else "NULL AS product"
    facts = "id, facts" if form >= 6 else f"NULL::BIGINT AS id, NULL::{FACTS_TYPE} AS facts"
    call_id = "call_id" if form >= 7 else "NULL::BIGINT AS call_id"
    common = f"""partner, direction, start_ms, prefix, destination, currency, trunk, transit_key, is_corrected,
        {product}, {facts}, {call_id}"""
    is_waiting = "standing IS NULL" if form >= 4 else "true"
    return f"""(SELECT *, {SPLIT_PLACE} FROM (
        SELECT {common}, record_ours AS place, talk_ms_ours AS talk_ms, price_ours AS price
            FROM book.settled WHERE outcome <> 'duplicate' OR {"id IS NOT NULL" if form >= 6 else "false"}
        UNION ALL SELECT {common}, place, talk_ms, price FROM book.record WHERE is_ours AND {is_waiting}))"""


def compress_references(db: DuckDBPyConnection, statements: str) -> str:
    """Return statements in which ``settled`` and ``seen`` compress their record references, if ``book`` can.

    Hundreds of references begin with the same transaction id. With DuckDB's own choice, they are half of the file.
    Its first storage version lacks Zstandard.
    """
    query = "SELECT tags['storage_version'] FROM duckdb_databases() WHERE database_name = 'book'"
    ((version,),) = db.execute(query).fetchall()
    if version is None or version.startswith(("v0.", "v1.0.", "v1.1.")):
        return statements
    return re.sub(r"record_(ours|theirs) VARCHAR|place VARCHAR(?=, call_key)", rf"\g<0>{COMPRESSION}", statements)
