"""The SQL that turns the legs of all chains into one row for each attempt.

Source: docs/settle/traffic.md, "What is counted".
"""

from __future__ import annotations

from typing import Final

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.legs.called_numbers import ASSUMED_MARK
from ledgerd.carrier.billing.legs.leg_pairs import PAIRING_COLUMNS, SETUP_MS_MAX, pairs_sql

CALL_COLUMNS: Final = {
    "start_ms": "BIGINT", "day": "INTEGER", "span_ms": "BIGINT", "destination": "VARCHAR", "prefix": "VARCHAR",
    "customer": "VARCHAR", "customer_trunk": "VARCHAR", "product": "VARCHAR", "customer_chain": "VARCHAR",
    "customer_record": "VARCHAR",
    "supplier": "VARCHAR", "supplier_trunk": "VARCHAR", "supplier_product": "VARCHAR", "supplier_chain": "VARCHAR",
    "supplier_record": "VARCHAR",
    "is_failover": "BOOLEAN", "seconds": "BIGINT", "is_delivered": "BOOLEAN", "sip_code": "SMALLINT",
    "post_dial_ms": "INTEGER", "revenue": "BIGINT", "revenue_currency": "VARCHAR", "cost": "BIGINT",
    "cost_currency": "VARCHAR", "mos_milli": "SMALLINT", "mos_scale": "VARCHAR", "energy_mj": "BIGINT",
    "co2_ug": "BIGINT", "energy_method": "VARCHAR", "is_customer_moved": "BOOLEAN", "is_supplier_moved": "BOOLEAN",
    "block": "BIGINT", "is_loose": "BOOLEAN",
    "customer_mos_milli": "SMALLINT", "supplier_mos_milli": "SMALLINT", "customer_post_dial_ms": "INTEGER",
    "server_mj": "BIGINT",
}  # fmt: skip
"""Of an attempt. Texts are never NULL. Amounts are in 10^-4 of their currency, and NULL without a price. A side is
moved if it was first recorded for another partner. An attempt is loose if it may depend on legs with other starts,
which then have its block of numbers. The MOS of a side is NULL if only that of the whole call is known."""
NO_CALLS: Final = f"(SELECT {', '.join(f'NULL::{kind} AS {name}' for name, kind in CALL_COLUMNS.items())} LIMIT 0)"
NAME: Final = "coalesce(nullif(destination, ''), facts.destination)"
"""A leg's name for its destination."""
LEG_COLUMNS: Final = f"""{PAIRING_COLUMNS}, prefix IS NULL AS is_unknown, partner, prefix, currency,
    product::VARCHAR AS product, trim(replace(trunk, '{ASSUMED_MARK}', '')) AS trunk, (price * 10000)::BIGINT AS units,
    {NAME} AS name, facts.code_digits, facts.is_delivered, facts.mos_milli, facts.mos_scale, facts.energy_mj,
    facts.co2_ug, facts.energy_method, facts.mos_gain_milli, facts.server_mj"""
"""What is read of ``DatabaseReader.legs_sql``, besides its chain and record."""

_SIDES: Final = """sides AS MATERIALIZED (
        FROM pair UNION ALL
        SELECT if(direction = 'incoming', number, NULL), if(direction = 'incoming', NULL, number), false
        FROM leg ANTI JOIN (SELECT unnest([sold, bought]) AS number FROM pair) paired USING (number)
        WHERE NOT is_withdrawn
    )"""
# A call's energy counts once, whether one of its records has it or both. That may be a record which was withdrawn,
# because the call moved to another partner.
_MOVED: Final = """moved AS (
        SELECT DISTINCT ON (transit_key) transit_key, energy_mj, co2_ug, energy_method, server_mj,
            list(direction) OVER (PARTITION BY transit_key) AS directions
        FROM leg WHERE is_withdrawn ORDER BY energy_method NULLS LAST
    )"""


def _side_sql(leg: str, role: str, product: str, amount: str) -> str:
    texts = {"partner": role, "product": product, "currency": f"{amount}_currency"}
    texts |= {name: f"{role}_{name}" for name in ("trunk", "chain", "record")}
    columns = (f"coalesce({leg}.{source}, '') AS {name}" for source, name in texts.items())
    return ", ".join([*columns, f"{leg}.units AS {amount}"])


def _side_mos_sql(leg: str, other: str) -> str:
    """Return the MOS of one side. With separate CDRs, each leg measures the audio that comes from its partner."""
    gain = f"coalesce({leg}.mos_gain_milli, if(is_separate AND a.mos_scale = b.mos_scale, 0, NULL))"
    return f"(coalesce({leg}.mos_milli, {other}.mos_milli) + {gain})::SMALLINT"


# A call is as good as its worse leg, if their scales can be compared.
_JOINED: Final = f"""joined AS MATERIALIZED (
        SELECT coalesce(sold, bought) AS number, coalesce(a.call_id, b.call_id) AS call_id,
            coalesce(a.start_ms, b.start_ms) AS start_ms,
            (coalesce(a.start_ms, b.start_ms) // {DAY_MS})::INTEGER AS day,
            coalesce(a.span_ms, b.span_ms, 0) AS span_ms, coalesce(a.block, b.block) AS block,
            is_separate OR sold IS NULL OR bought IS NULL AS is_loose,
            coalesce(a.name, b.name, '+' || left(a.prefix, a.code_digits), '+' || left(b.prefix, b.code_digits),
                '+' || left(coalesce(a.prefix, b.prefix), 3), '') AS destination,
            coalesce(if(length(b.prefix) > length(a.prefix), b.prefix, a.prefix), b.prefix, '') AS prefix,
            {_side_sql("a", "customer", "product", "revenue")},
            {_side_sql("b", "supplier", "supplier_product", "cost")},
            coalesce(b.is_failover, false) AS is_failover, coalesce(nullif(a.seconds, 0), b.seconds, 0) AS seconds,
            (greatest(a.seconds, b.seconds) > 0 OR coalesce(a.is_delivered, b.is_delivered)) AS is_delivered,
            coalesce(a.sip_code, b.sip_code, 0) AS sip_code,
            coalesce(b.post_dial_ms, a.post_dial_ms) AS post_dial_ms,
            coalesce(a.post_dial_ms, b.post_dial_ms) AS customer_post_dial_ms,
            if(a.mos_scale = b.mos_scale, least(a.mos_milli, b.mos_milli), coalesce(b.mos_milli, a.mos_milli, 0))
                AS mos_milli,
            coalesce(b.mos_scale, a.mos_scale, '') AS mos_scale,
            if(a.mos_scale <> b.mos_scale, NULL, {_side_mos_sql("a", "b")}) AS customer_mos_milli,
            {_side_mos_sql("b", "a")} AS supplier_mos_milli,
            CASE WHEN a.energy_method IS NOT NULL THEN a.server_mj WHEN b.energy_method IS NOT NULL THEN b.server_mj
                ELSE moved.server_mj END AS server_mj,
            coalesce(a.energy_mj, b.energy_mj, moved.energy_mj, 0) AS energy_mj,
            coalesce(a.co2_ug, b.co2_ug, moved.co2_ug, 0) AS co2_ug,
            coalesce(a.energy_method, b.energy_method, moved.energy_method, '') AS energy_method,
            list_contains(moved.directions, a.direction) IS TRUE AS is_customer_moved,
            list_contains(moved.directions, b.direction) IS TRUE AS is_supplier_moved
        FROM sides LEFT JOIN leg a ON a.number = sold LEFT JOIN leg b ON b.number = bought
            LEFT JOIN moved ON moved.transit_key = coalesce(a.transit_key, b.transit_key)
    )"""
_INHERITED: Final = ("customer", "customer_trunk", "product", "destination")
"""What a failed attempt takes from its call. The supplier's deck may have another name for the destination, under
which its failures would stay unseen."""
_HAS_FAILED: Final = "(is_failover OR customer = '' AND seconds = 0)"
_OF_WHOLE: Final = ", ".join(f"whole.{name}" for name in _INHERITED)
_TIES: Final = 2**16
# A failed attempt belongs to the call with its ID, or else to the latest one to its block of numbers. If its CDR does
# not mark it as a failover, it must have begun while a customer's call was being set up. Among simultaneous calls, the
# choice must not depend on the order in which they are read.
_CALL_OF_FAILOVER: Final = f"""failed AS MATERIALIZED (
        SELECT number, call_id, block, start_ms, is_failover, (start_ms + 1) * {_TIES} - 1 AS turn
        FROM joined WHERE {_HAS_FAILED}
    ), whole AS MATERIALIZED (
        SELECT call_id, block, start_ms, start_ms + span_ms - 1000 * (seconds - 1) AS answer_ms, is_loose,
            {", ".join(_INHERITED)}, start_ms * {_TIES} + (hash({", ".join(_INHERITED)}) % {_TIES})::BIGINT AS turn
        FROM joined WHERE NOT {_HAS_FAILED} AND supplier <> ''
    ), same_id AS MATERIALIZED (
        SELECT DISTINCT ON (number) number, {_OF_WHOLE}, is_loose FROM failed JOIN whole USING (call_id, start_ms)
        WHERE is_failover AND (NOT is_loose OR failed.block = whole.block) ORDER BY is_loose, whole.turn
    ), inherited AS (
        FROM same_id UNION ALL
        SELECT number, {_OF_WHOLE},
            whole.start_ms <> failed.start_ms OR (failed.start_ms, block) IN (SELECT start_ms, block FROM single)
        FROM (FROM failed ANTI JOIN same_id USING (number)) failed ASOF JOIN whole USING (block, turn)
        WHERE failed.start_ms - whole.start_ms <= {SETUP_MS_MAX}
            AND (is_failover OR whole.customer <> '' AND failed.start_ms <= answer_ms)
    )"""
_RESULT: Final = {name: f"joined.{name}" for name in CALL_COLUMNS} | {
    "is_failover": "is_failover OR inherited.number IS NOT NULL",
    "is_loose": "coalesce(inherited.is_loose, joined.is_loose)",
    **{name: f"coalesce(inherited.{name}, joined.{name})" for name in _INHERITED},
}
ATTEMPTS: Final = f"""WITH {pairs_sql(with_shifted=False)}, {_SIDES}, {_MOVED}, {_JOINED}, {_CALL_OF_FAILOVER}
    SELECT {", ".join(f"{value} AS {name}" for name, value in _RESULT.items())}
    FROM joined LEFT JOIN inherited USING (number)"""
"""Returns the ``CALL_COLUMNS`` from the table ``leg``."""
