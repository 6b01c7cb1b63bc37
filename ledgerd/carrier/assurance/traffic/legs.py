"""The SQL that turns the legs of all chains into one row for each attempt.

A carrier takes a call from a *customer*, whom it charges, and passes it to a *supplier*, who charges it. The two halves
are recorded separately. The traffic reports need them in one row, to show margin and quality by route. Callers fill the
table ``leg`` with ``LEG_COLUMNS``, and then run ``ATTEMPTS`` in DuckDB.

Terms:

- A *leg* is the record of one half. Its ``number`` identifies its row, and is not a phone number. ``sold`` is the
  number of the customer's (incoming) leg, and ``bought`` that of the supplier's (outgoing) leg.
- An *attempt* is a pair of legs, or a leg that has no pair. A *failover* is an attempt that failed before the call went
  to another supplier.
- A *CDR* is the switch's report of a call. Both legs come from one CDR, unless the pair ``is_separate``.
- A *block* is a range of neighbouring called numbers, and has nothing to do with the blocks of a chain.
- A leg is *withdrawn* if it no longer counts, for example because its call has *moved* to another partner.
- The *MOS* (mean opinion score) rates voice quality. Higher is better, but only within one ``mos_scale``.

The table ``leg`` has these columns, most of which come from the chain's view of legs (docs/develop/schemas):

- To pair legs: ``number``, ``direction``, ``start_ms``, ``call_id``, ``block``, and ``transit_key``, which is a hash of
  the start, the duration and the block.
- The outcome: ``seconds`` of conversation, ``span_ms`` from the start to the end, ``sip_code``, ``post_dial_ms``,
  ``is_delivered``, ``is_failover`` and ``is_withdrawn``.
- The account: ``chain``, ``record``, ``partner``, ``trunk``, ``product``, ``prefix``, the destination's ``name``, and
  the price as ``units`` of ``currency``.
- Quality and energy. Like most of the outcome, they are fields of the stored column ``facts`` (see ``leg_facts``).

Steps, each of which is a common table expression:

1. ``pair`` finds the two legs of each call (see ``leg_pairs``).
2. ``sides`` adds the legs without a pair.
3. ``moved`` collects what is still needed from withdrawn legs.
4. ``joined`` merges the columns of each attempt's legs.
5. ``inherited`` finds the call to which each failed attempt belongs, and so its customer.

Example. A call from customer A is refused by supplier B, and then answered through supplier C. Its three legs become
two attempts: A to C, and a failover from A to B. The failover counts only against B.

Invariants: each leg that is not withdrawn is in exactly one attempt, a call's energy counts once, and the result does
not depend on the order in which legs are read.

Tests: tests/ledgerd/carrier/assurance/traffic/test_views.py and
tests/integration/carrier/assurance/traffic/service/test_sides.py.

Source: docs/settle/traffic.md, "What is counted".
"""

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
"""The columns of an attempt, with their SQL types. Texts are never NULL.

- ``revenue`` and ``cost`` are in 10^-4 of their currency, and NULL without a price.
- ``is_customer_moved`` and ``is_supplier_moved`` say that this side was first recorded for another partner.
- ``is_loose`` says that the attempt may depend on legs to its block that have other start times. ``additions`` pairs
  it again when such a leg arrives. Setting it needlessly only costs time. Without it, a late leg would stay apart from
  its other half, and the call would count as two attempts.
- ``customer_mos_milli`` and ``supplier_mos_milli`` are NULL if only the MOS of the whole call is known.
- ``post_dial_ms`` is the wait between dialling and ringing on the supplier's leg. ``customer_post_dial_ms`` is that on
  the customer's leg. If either is unknown, the other stands in for it.
"""
NO_CALLS: Final = f"(SELECT {', '.join(f'NULL::{kind} AS {name}' for name, kind in CALL_COLUMNS.items())} LIMIT 0)"
"""An empty table with the columns of an attempt."""
NAME: Final = "coalesce(nullif(destination, ''), facts.destination)"
"""A leg's name for its destination."""
LEG_COLUMNS: Final = f"""{PAIRING_COLUMNS}, prefix IS NULL AS is_unknown, partner, prefix, currency,
    product::VARCHAR AS product, trim(replace(trunk, '{ASSUMED_MARK}', '')) AS trunk, (price * 10000)::BIGINT AS units,
    {NAME} AS name, facts.code_digits, facts.is_delivered, facts.mos_milli, facts.mos_scale, facts.energy_mj,
    facts.co2_ug, facts.energy_method, facts.mos_gain_milli, facts.server_mj"""
"""The columns that ``leg`` takes from ``DatabaseReader.legs_sql``, besides the chain and the record."""

# The columns are those of ``pair``: sold, bought and is_separate. A missing leg is NULL.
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


def _side_sql(leg: str, *, role: str, product: str, amount: str) -> str:
    """Return the columns that an attempt copies from one leg. The keyword arguments are their names in the result."""
    return f"""coalesce({leg}.partner, '') AS {role}, coalesce({leg}.product, '') AS {product},
        coalesce({leg}.currency, '') AS {amount}_currency, coalesce({leg}.trunk, '') AS {role}_trunk,
        coalesce({leg}.chain, '') AS {role}_chain, coalesce({leg}.record, '') AS {role}_record,
        {leg}.units AS {amount}"""


def _side_mos_sql(leg: str, other: str) -> str:
    """Return the MOS of one side. With separate CDRs, each leg measures the audio that comes from its partner.

    The *gain* is what must be added to the recorded MOS to give that of this side alone. If none is stored, it is 0 for
    separate CDRs on one scale. Otherwise the side's MOS is NULL.
    """
    gain = f"coalesce({leg}.mos_gain_milli, if(is_separate AND sale.mos_scale = buy.mos_scale, 0, NULL))"
    return f"(coalesce({leg}.mos_milli, {other}.mos_milli) + {gain})::SMALLINT"


# In ``joined`` and its parts, ``sale`` is the customer's leg and ``buy`` the supplier's. Either may be missing.
# A destination without a name is shown as its country code, or else as its first three digits. The longer prefix wins.
_DESTINATION: Final = """
    coalesce(sale.name, buy.name, '+' || left(sale.prefix, sale.code_digits), '+' || left(buy.prefix, buy.code_digits),
        '+' || left(coalesce(sale.prefix, buy.prefix), 3), '') AS destination,
    coalesce(if(length(buy.prefix) > length(sale.prefix), buy.prefix, sale.prefix), buy.prefix, '') AS prefix"""
_OUTCOME: Final = """
    coalesce(buy.is_failover, false) AS is_failover,
    coalesce(nullif(sale.seconds, 0), buy.seconds, 0) AS seconds,
    (greatest(sale.seconds, buy.seconds) > 0 OR coalesce(sale.is_delivered, buy.is_delivered)) AS is_delivered,
    coalesce(sale.sip_code, buy.sip_code, 0) AS sip_code,
    coalesce(buy.post_dial_ms, sale.post_dial_ms) AS post_dial_ms,
    coalesce(sale.post_dial_ms, buy.post_dial_ms) AS customer_post_dial_ms"""
# A call is as good as its worse leg. If their scales differ, only the supplier's leg counts.
_QUALITY: Final = f"""
    if(sale.mos_scale = buy.mos_scale, least(sale.mos_milli, buy.mos_milli), coalesce(buy.mos_milli, sale.mos_milli, 0))
        AS mos_milli,
    coalesce(buy.mos_scale, sale.mos_scale, '') AS mos_scale,
    if(sale.mos_scale <> buy.mos_scale, NULL, {_side_mos_sql("sale", "buy")}) AS customer_mos_milli,
    {_side_mos_sql("buy", "sale")} AS supplier_mos_milli"""
# Energy is taken from the first leg that has it, and is never added up.
_ENERGY: Final = """
    CASE WHEN sale.energy_method IS NOT NULL THEN sale.server_mj WHEN buy.energy_method IS NOT NULL THEN buy.server_mj
        ELSE moved.server_mj END AS server_mj,
    coalesce(sale.energy_mj, buy.energy_mj, moved.energy_mj, 0) AS energy_mj,
    coalesce(sale.co2_ug, buy.co2_ug, moved.co2_ug, 0) AS co2_ug,
    coalesce(sale.energy_method, buy.energy_method, moved.energy_method, '') AS energy_method"""
_JOINED: Final = f"""joined AS MATERIALIZED (
        SELECT coalesce(sold, bought) AS number, coalesce(sale.call_id, buy.call_id) AS call_id,
            coalesce(sale.start_ms, buy.start_ms) AS start_ms,
            (coalesce(sale.start_ms, buy.start_ms) // {DAY_MS})::INTEGER AS day,
            coalesce(sale.span_ms, buy.span_ms, 0) AS span_ms, coalesce(sale.block, buy.block) AS block,
            is_separate OR sold IS NULL OR bought IS NULL AS is_loose,
            {_DESTINATION},
            {_side_sql("sale", role="customer", product="product", amount="revenue")},
            {_side_sql("buy", role="supplier", product="supplier_product", amount="cost")},
            {_OUTCOME}, {_QUALITY}, {_ENERGY},
            list_contains(moved.directions, sale.direction) IS TRUE AS is_customer_moved,
            list_contains(moved.directions, buy.direction) IS TRUE AS is_supplier_moved
        FROM sides LEFT JOIN leg sale ON sale.number = sold LEFT JOIN leg buy ON buy.number = bought
            LEFT JOIN moved ON moved.transit_key = coalesce(sale.transit_key, buy.transit_key)
    )"""

_INHERITED: Final = ("customer", "customer_trunk", "product", "destination")
"""What a failed attempt takes from its call. The supplier's deck may have another name for the destination, under
which its failures would stay unseen."""
_HAS_FAILED: Final = "(is_failover OR customer = '' AND seconds = 0)"
"""A failed leg with its own CDR is not marked as a failover. It shows as an unanswered attempt without a customer."""
_OF_WHOLE: Final = ", ".join(f"whole.{name}" for name in _INHERITED)
_TIES: Final = 2**16
"""An ASOF join orders by one column, so ``turn`` combines the start time with one of this many tie-breakers.

A call's tie-breaker is a hash, which does not depend on the order of reading. A failed attempt has the highest, so that
it follows all calls that began in the same millisecond. The join picks the call to its block with the highest
``turn`` that does not exceed its own: the latest call, and of simultaneous ones, that with the highest tie-breaker.
"""
_FAILED: Final = f"""failed AS MATERIALIZED (
        SELECT number, call_id, block, start_ms, is_failover, (start_ms + 1) * {_TIES} - 1 AS turn
        FROM joined WHERE {_HAS_FAILED}
    )"""
# These are the calls to which a failed attempt may belong. ``seconds`` is rounded up, so ``answer_ms`` is the latest
# time at which the call can have been answered.
_WHOLE: Final = f"""whole AS MATERIALIZED (
        SELECT call_id, block, start_ms, start_ms + span_ms - 1000 * (seconds - 1) AS answer_ms, is_loose,
            {", ".join(_INHERITED)}, start_ms * {_TIES} + (hash({", ".join(_INHERITED)}) % {_TIES})::BIGINT AS turn
        FROM joined WHERE NOT {_HAS_FAILED} AND supplier <> ''
    )"""
# A failover belongs to the call with its ID, even if other calls to its block began at the same time.
_SAME_ID: Final = f"""same_id AS MATERIALIZED (
        SELECT DISTINCT ON (number) number, {_OF_WHOLE}, is_loose FROM failed JOIN whole USING (call_id, start_ms)
        WHERE is_failover AND (NOT is_loose OR failed.block = whole.block) ORDER BY is_loose, whole.turn
    )"""
# Any other failed attempt belongs to the latest call to its block. If its CDR does not mark it as a failover, it must
# have begun while a customer's call was being set up.
#
# An attempt gets ``is_loose`` in one of three ways:
# - If it is in ``same_id``, it is loose if its call is.
# - If the ASOF join finds its call, the last column below decides. It is loose if the call began earlier, or if
#   ``single`` has a leg with its start and block. ``pairs_sql`` defines that table: it has the legs that are left to
#   be paired by their ends, because they may have separate CDRs.
# - Otherwise it keeps the value from ``joined``: it is loose if it lacks a leg, or its legs have separate CDRs.
_CALL_OF_FAILOVER: Final = f"""{_FAILED}, {_WHOLE}, {_SAME_ID}, inherited AS (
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
"""The SQL expression for each column of an attempt."""
ATTEMPTS: Final = f"""WITH {pairs_sql(with_shifted=False)}, {_SIDES}, {_MOVED}, {_JOINED}, {_CALL_OF_FAILOVER}
    SELECT {", ".join(f"{value} AS {name}" for name, value in _RESULT.items())}
    FROM joined LEFT JOIN inherited USING (number)"""
"""The query that returns the ``CALL_COLUMNS`` from the table ``leg``."""
