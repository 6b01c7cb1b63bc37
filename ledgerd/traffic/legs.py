"""The SQL that turns the legs in the chains' databases into one row for each attempt.

Legs from one CDR have the same start, so those of any set of start times can be joined without the others. For legs
from different CDRs, see ``separate_cdrs``.

Source: docs/settle/traffic.md, "What is counted".
"""

from __future__ import annotations

from typing import Final

from ledger.util.time_units import DAY_MS
from ledgerd.billing.leg_facts import FACTS_TYPE
from ledgerd.billing.leg_table import PAIR_KEY_SQL
from ledgerd.settlement.calls.call_database import DatabaseReader
from ledgerd.settlement.calls.called_numbers import ASSUMED_MARK

CALL_COLUMNS: Final = {
    "start_ms": "BIGINT", "day": "INTEGER", "span_ms": "BIGINT", "destination": "VARCHAR", "prefix": "VARCHAR",
    "block": "BIGINT",
    "customer": "VARCHAR", "customer_trunk": "VARCHAR", "product": "VARCHAR", "customer_chain": "VARCHAR",
    "customer_tx": "VARCHAR", "customer_index": "INTEGER",
    "supplier": "VARCHAR", "supplier_trunk": "VARCHAR", "supplier_product": "VARCHAR", "supplier_chain": "VARCHAR",
    "supplier_tx": "VARCHAR", "supplier_index": "INTEGER",
    "is_failover": "BOOLEAN", "seconds": "BIGINT", "is_delivered": "BOOLEAN", "sip_code": "SMALLINT",
    "post_dial_ms": "INTEGER", "revenue": "BIGINT", "revenue_currency": "VARCHAR", "cost": "BIGINT",
    "cost_currency": "VARCHAR", "mos_milli": "SMALLINT", "mos_scale": "VARCHAR", "energy_mj": "BIGINT",
    "co2_ug": "BIGINT", "energy_method": "VARCHAR", "single_end_ms": "BIGINT", "is_corrected": "BOOLEAN",
    "is_customer_moved": "BOOLEAN", "is_supplier_moved": "BOOLEAN",
}  # fmt: skip
"""Of the table ``call``. Texts are never NULL. Amounts are in 10^-4 of their currency, and NULL without a price.
``single_end_ms`` is set only in rows that come from the table ``single``. A side is moved if it was first
recorded for another partner."""


def legs_sql(tables: DatabaseReader) -> str:
    """Return a subquery of our legs in a chain's database. That of a closed chain keeps its earlier format."""
    ((form,),) = tables.fetch_cached("SELECT format FROM book.about")
    product = "product" if form >= 5 else "NULL AS product"
    facts = "id, facts" if form >= 6 else f"NULL::BIGINT AS id, NULL::{FACTS_TYPE} AS facts"
    common = f"partner, direction, start_ms, prefix, destination, currency, trunk, transit_key, {product}, {facts}"
    common += f", {tables.call_id_sql}"
    is_waiting = "standing IS NULL" if form >= 4 else "true"
    return f"""(
        SELECT {common}, record_ours AS place, talk_ms_ours AS talk_ms, price_ours AS price, is_corrected
            FROM book.settled WHERE outcome <> 'duplicate' OR id IS NOT NULL
        UNION ALL SELECT {common}, place, talk_ms, price, is_corrected
            FROM book.record WHERE is_ours AND {is_waiting})"""


LEG_COLUMNS: Final = f"""partner, direction, start_ms, id, prefix, transit_key, call_id, currency,
    product::VARCHAR AS product,
    trim(replace(trunk, '{ASSUMED_MARK}', '')) AS trunk, left(place, 64) AS tx, place[66:]::INTEGER AS index,
    (talk_ms + 999) // 1000 AS seconds, (price * 10000)::BIGINT AS units,
    coalesce(nullif(destination, ''), facts.destination) AS name, '+' || left(prefix, facts.code_digits) AS code,
    coalesce(facts.is_failover, false) AS is_failover, coalesce(facts.is_withdrawn, false) AS is_withdrawn,
    facts.span_ms, facts.sip_code, facts.is_delivered, facts.post_dial_ms, facts.block, facts.mos_milli,
    facts.mos_scale, facts.energy_mj, facts.co2_ug, facts.energy_method, is_corrected"""
"""What is copied of ``legs_sql`` into the temporary table ``leg``, besides the name of the chain."""

# Without the call's ID, simultaneous calls to neighbouring numbers may have the same key, so their legs are paired by
# their other facts, and then in the order of their records, which are adjacent on one chain.
# A leg whose number is unknown has no key in common with its other side, and is paired by its times.
# Neither has a leg whose number was translated. It is paired with the adjacent record, if that has the same times.
_PAIRS: Final = f"""ranked AS MATERIALIZED (
        SELECT leg, start_ms, seconds, pair_key, direction, prefix IS NULL AS is_unknown,
            row_number() OVER (
                PARTITION BY pair_key, direction ORDER BY span_ms DESC, sip_code, post_dial_ms, chain, tx, index
            ) AS rank
        FROM (SELECT rowid AS leg, *, {PAIR_KEY_SQL} AS pair_key FROM leg WHERE NOT is_failover AND NOT is_withdrawn)
    ), by_key AS MATERIALIZED (
        SELECT a.leg AS sold, b.leg AS bought FROM ranked a JOIN ranked b USING (start_ms, pair_key, rank)
        WHERE a.direction = 'incoming' AND b.direction = 'outgoing'
    ), single AS MATERIALIZED (
        SELECT *, row_number() OVER (PARTITION BY start_ms, seconds, direction ORDER BY is_unknown DESC, leg) AS turn
        FROM ranked SEMI JOIN (FROM ranked WHERE is_unknown) unknown_leg USING (start_ms, seconds)
        WHERE leg NOT IN (SELECT unnest([sold, bought]) FROM by_key)
    ), by_times AS MATERIALIZED (
        FROM by_key UNION ALL
        SELECT a.leg, b.leg FROM single a JOIN single b USING (start_ms, seconds, turn)
        WHERE a.direction = 'incoming' AND b.direction = 'outgoing' AND (a.is_unknown OR b.is_unknown)
    ), unpaired AS MATERIALIZED (
        SELECT rowid AS leg, chain, tx, index, direction, start_ms, span_ms FROM leg
        WHERE NOT is_failover AND NOT is_withdrawn AND rowid NOT IN (SELECT unnest([sold, bought]) FROM by_times)
    ), paired AS MATERIALIZED (
        FROM by_times UNION ALL
        SELECT a.leg, b.leg FROM unpaired a JOIN unpaired b USING (chain, tx, start_ms, span_ms)
        WHERE a.direction = 'incoming' AND b.direction = 'outgoing' AND b.index = a.index + 1
    ), sides AS (
        FROM paired UNION ALL
        SELECT if(direction = 'incoming', rowid, NULL), if(direction = 'incoming', NULL, rowid) FROM leg
        WHERE NOT is_withdrawn AND rowid NOT IN (SELECT unnest([sold, bought]) FROM paired)
    )"""


def _side_sql(leg: str, role: str, product: str, amount: str) -> str:
    texts = {"partner": role, "product": product, "currency": f"{amount}_currency"}
    texts |= {name: f"{role}_{name}" for name in ("trunk", "chain", "tx")}
    columns = (f"coalesce({leg}.{source}, '') AS {name}" for source, name in texts.items())
    return ", ".join([*columns, f"{leg}.index AS {role}_index", f"{leg}.units AS {amount}"])


# A call's energy counts once, whether one of its records has it or both. That may be a record which was withdrawn,
# because the call moved to another partner.
JOIN_LEGS: Final = f"""CREATE TEMP TABLE joined AS WITH {_PAIRS}, moved AS (
        SELECT DISTINCT ON (transit_key) transit_key, energy_mj, co2_ug, energy_method,
            list(direction) OVER (PARTITION BY transit_key) AS directions
        FROM leg WHERE is_withdrawn ORDER BY energy_method NULLS LAST
    )
    SELECT coalesce(a.start_ms, b.start_ms) AS start_ms, coalesce(a.start_ms, b.start_ms) // {DAY_MS} AS day,
        coalesce(a.span_ms, b.span_ms, 0) AS span_ms, coalesce(a.block, b.block) AS block,
        coalesce(a.name, b.name, a.code, b.code, '+' || left(coalesce(a.prefix, b.prefix), 3), '') AS destination,
        coalesce(if(length(b.prefix) > length(a.prefix), b.prefix, a.prefix), b.prefix, '') AS prefix,
        {_side_sql("a", "customer", "product", "revenue")}, {_side_sql("b", "supplier", "supplier_product", "cost")},
        coalesce(b.is_failover, false) AS is_failover, coalesce(nullif(a.seconds, 0), b.seconds, 0) AS seconds,
        (greatest(a.seconds, b.seconds) > 0 OR coalesce(a.is_delivered, b.is_delivered)) AS is_delivered,
        coalesce(a.sip_code, b.sip_code, 0) AS sip_code, coalesce(a.post_dial_ms, b.post_dial_ms) AS post_dial_ms,
        coalesce(a.mos_milli, b.mos_milli, 0) AS mos_milli, coalesce(a.mos_scale, b.mos_scale, '') AS mos_scale,
        coalesce(a.energy_mj, b.energy_mj, moved.energy_mj, 0) AS energy_mj,
        coalesce(a.co2_ug, b.co2_ug, moved.co2_ug, 0) AS co2_ug,
        coalesce(a.energy_method, b.energy_method, moved.energy_method, '') AS energy_method,
        (a.is_corrected OR b.is_corrected) IS TRUE AS is_corrected,
        list_contains(moved.directions, a.direction) IS TRUE AS is_customer_moved,
        list_contains(moved.directions, b.direction) IS TRUE AS is_supplier_moved,
        CASE WHEN bought IS NULL AND a.block IS NOT NULL THEN a.start_ms + coalesce(a.span_ms, 0)
            WHEN sold IS NULL AND b.block IS NOT NULL AND NOT b.is_failover THEN b.start_ms + coalesce(b.span_ms, 0)
        END AS single_end_ms
    FROM sides LEFT JOIN leg a ON a.rowid = sold LEFT JOIN leg b ON b.rowid = bought
        LEFT JOIN moved ON moved.transit_key = coalesce(a.transit_key, b.transit_key)"""
