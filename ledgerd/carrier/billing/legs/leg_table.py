"""The table ``leg`` of a database that is attached as ``book``. It has a row for each side of a call.

An own account is a sum over this table. The views ``settled`` and ``seen`` present it like the calls of a private
chain, so that statements and reports read both alike.

Source: docs/adr/0061.
"""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final

from ledgerd.carrier.billing.legs.bulk_insert import json_rows, price_sql
from ledgerd.carrier.billing.legs.leg import Leg
from ledgerd.carrier.billing.legs.leg_facts import FACTS_TYPE

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

TABLE: Final = f"""CREATE TABLE leg (
    id BIGINT, call_id BIGINT, partner VARCHAR, agreement BIGINT, outcome VARCHAR, tx VARCHAR, index INTEGER,
    call_key BIGINT, number_key BIGINT, transit_key BIGINT, height BIGINT, found_ms BIGINT,
    start_ms BIGINT, recorded_ring_ms BIGINT, recorded_talk_ms BIGINT, corrected_talk_ms BIGINT,
    is_corrected BOOLEAN, direction VARCHAR, trunk VARCHAR, product VARCHAR, origin BIGINT, prefix VARCHAR,
    destination VARCHAR, price DECIMAL(18, 4), currency VARCHAR, facts {FACTS_TYPE}, shift_ms BIGINT
);"""
"""``outcome`` is ``matched``, or ``duplicate`` for a leg that is not billed. ``id`` numbers the legs that count in the
traffic figures, in the order in which they were added."""
PLACE: Final = "tx || '/' || index"
"""Of a leg's record. Its parts are stored separately, because hundreds of legs share a transaction."""
SPLIT_PLACE: Final = "split_part(place, '/', 1) AS tx, split_part(place, '/', 2)::INTEGER AS index"
LEGS: Final = f"""(
    SELECT *, {PLACE} AS place, coalesce(corrected_talk_ms, recorded_talk_ms) AS talk_ms
    FROM book.leg WHERE outcome <> 'duplicate' OR id IS NOT NULL)"""
"""Those that count in the traffic figures."""
VIEWS: Final = f"""
CREATE OR REPLACE VIEW settled AS
    SELECT partner, outcome, NULL::VARCHAR AS why, direction, start_ms, prefix, destination,
        coalesce(corrected_talk_ms, recorded_talk_ms) AS talk_ms_ours,
        CASE WHEN outcome = 'matched' THEN coalesce(corrected_talk_ms, recorded_talk_ms) END AS talk_ms_theirs,
        price AS price_ours, price AS price_theirs, currency,
        {PLACE} AS record_ours, CASE WHEN outcome = 'matched' THEN {PLACE} END AS record_theirs,
        agreement, found_ms, trunk, 0::BIGINT AS shift_ms, height AS height_ours, height AS height_theirs,
        is_corrected, transit_key, product, id, facts, call_id
    FROM leg;
CREATE OR REPLACE VIEW seen AS
    SELECT partner, true AS is_ours, {PLACE} AS place, call_key, number_key, start_ms,
        start_ms + recorded_ring_ms AS answer_ms, recorded_talk_ms AS talk_ms, origin,
        outcome = 'duplicate' AS is_duplicate, leg.shift_ms
    FROM leg;
"""
_INTEGERS: Final = (
    "call_id", "agreement", "call_key", "number_key", "transit_key", "height", "start_ms", "answer_ms",
    "talk_ms", "corrected_talk_ms", "shift_ms", "origin", "units",
)  # fmt: skip
_TEXTS: Final = "partner", "place", "direction", "trunk", "product", "prefix", "destination", "currency"
_FIELD_TYPES: Final = {
    **dict.fromkeys(_INTEGERS, "BIGINT"),
    **dict.fromkeys(_TEXTS, "VARCHAR"),
    "is_corrected": "BOOLEAN",
    "facts": FACTS_TYPE,
}
# Failures on two trunks of one supplier look like duplicates, but are two attempts in its answer ratio.
# The legs of a call are stored next to each other, where their equal keys take the space of one.
_INSERT: Final = f"""INSERT INTO book.leg BY NAME
    SELECT partner, agreement, {SPLIT_PLACE}, call_key, number_key, start_ms, corrected_talk_ms, direction, trunk,
        shift_ms, product, origin, prefix, destination, currency, $found_ms AS found_ms,
        answer_ms - start_ms AS recorded_ring_ms, coalesce(talk_ms, 0) AS recorded_talk_ms,
        if(is_billed, 'matched', 'duplicate') AS outcome, if(is_billed, {price_sql("units")}, NULL) AS price,
        if(is_billed, height, NULL) AS height, is_billed AND is_corrected IS TRUE AS is_corrected,
        if(is_traffic, $last_id + number, NULL) AS id, if(is_traffic, call_id, NULL) AS call_id,
        if(is_traffic, transit_key, NULL) AS transit_key, if(is_traffic, facts, NULL) AS facts
    FROM (
        SELECT *, NOT list_contains($duplicates::BIGINT[], number) AS is_billed,
            is_billed OR answer_ms IS NULL AND is_corrected IS NOT TRUE AS is_traffic
        FROM (SELECT *, row_number() OVER () AS number FROM {{source}})
    ) ORDER BY start_ms, call_id, number"""


def append_legs(
    db: DuckDBPyConnection, legs: Sequence[Leg], *, duplicates: Collection[int], last_id: int, time_ms: int
) -> None:
    """Add legs in the present transaction.

    Args:
        db: the writer's connection.
        legs: in the order of their records.
        duplicates: the indexes of those that are not billed.
        last_id: the number of the last leg so far.
        time_ms: when their records became final.
    """
    values = {"duplicates": [index + 1 for index in duplicates], "last_id": last_id, "found_ms": time_ms}
    with json_rows(_FIELD_TYPES, legs) as source:
        db.execute(_INSERT.replace("{source}", source), values)
