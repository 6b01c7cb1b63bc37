"""Compares both carriers' records with the settlement database, and joins the two of each call in the table ``call``.

In ``call``, ``ours`` and ``theirs`` are what the chain, the vault and the corrections say, with the stored price.
"""

# ruff: noqa: S608 - the SQL is made of constants

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Any, Final

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.duplicates import check_duplicates
from ledgerd.carrier.audit.record_rows import FORGED, INCOMING
from ledgerd.carrier.audit.scope import Scope, within_sql
from ledgerd.carrier.audit.shared.agreed_rates import AgreedTerms
from ledgerd.carrier.audit.units import format_amount
from ledgerd.carrier.audit.workspace import Workspace


class PartnerState(msgspec.Struct, gc=False):
    """What decides which calls an account has."""

    partner: str
    is_readable: bool
    """Whether all messages with the partner were read."""
    first_ms: int
    """When its first agreement begins; 0 if that is unknown."""
    keys_from_ms: int
    """Earlier references cannot be opened, and their calls keep their prices."""
    tolerance_ms: int | None
    """None if the agreements cannot be read."""


_SIDES: Final = f"""CREATE TABLE side AS
WITH settled AS (
    -- Earlier exports lack this column.
    FROM book.settled UNION ALL BY NAME (SELECT NULL::BIGINT AS shift_ms WHERE false)
), every AS (
    SELECT partner, true AS is_ours, record_ours AS place, record_ours AS first_place, talk_ms_ours AS talk_ms,
        price_ours AS price, start_ms, start_ms AS own_start_ms, direction, product, prefix, currency, outcome,
        is_corrected FROM settled WHERE record_ours IS NOT NULL
    UNION ALL SELECT partner, false, record_theirs, coalesce(record_ours, record_theirs), talk_ms_theirs, price_theirs,
        start_ms, start_ms + shift_ms, direction, product, prefix, currency, outcome, is_corrected
        FROM settled WHERE record_theirs IS NOT NULL
    UNION ALL SELECT partner, is_ours, place, place, talk_ms, price, start_ms, start_ms, direction, product, prefix,
        currency, if(standing = 'repeat', 'duplicate', 'single'), is_corrected
        FROM book.record WHERE standing IS DISTINCT FROM 'paired'
)
SELECT * EXCLUDE (first_place), key_of('', place) AS key, key_of('', first_place) AS call, units_of(price) AS units,
    coalesce(direction = '{INCOMING}', false) AS is_incoming, coalesce(outcome = 'duplicate', false) AS is_duplicate
FROM every WHERE {{is_read}} ORDER BY key;
CREATE TABLE chain_record AS SELECT * REPLACE (key_of('', place) AS key) FROM record ORDER BY key;
CREATE TABLE shifted AS
    SELECT r.key, shift.partner, if(start_ms + shift_ms < first_ms, 0, shift_ms) AS ms, confirmed_height AS height,
        last_height, tx_id
    FROM chain_record r JOIN shift ON is_ours = (is_further IS NULL) AND r.height <= last_height
        AND start_ms >= from_ms AND start_ms < until_ms
        JOIN account ON account.partner = shift.partner
    ORDER BY r.key"""
_DIFFERENCE: Final = f"""CASE
    WHEN NOT has_record THEN fault('the call has no record on the chain')
    WHEN NOT has_side THEN if(r.start_ms >= greatest(first_ms, keys_from_ms) AND r.height <= {{height}},
        fault('the record is in no account'), NULL)
    WHEN s.is_ours = coalesce(r.is_further, false) THEN fault('the record is booked as that of the other carrier')
    WHEN r.partner NOT IN ('', s.partner) AND is_readable AND c.height IS NULL
        THEN difference('the record is in another account', r.partner, s.partner)
    WHEN s.is_corrected AND is_readable IS NOT TRUE THEN NULL
    WHEN s.own_start_ms <> start_ms
        THEN difference('the start differs from the record', time_text(start_ms), time_text(s.own_start_ms))
    WHEN s.is_duplicate THEN NULL
    WHEN s.talk_ms IS DISTINCT FROM talk_ms
        THEN difference('the duration differs from the record', duration_text(talk_ms), duration_text(s.talk_ms))
    WHEN NOT is_answered AND s.units <> 0 THEN difference('an unanswered call has a price', 0, s.units / 10000)
    WHEN NOT s.is_ours OR r.partner <> s.partner THEN NULL
    WHEN r.in_vault = '{FORGED}' THEN fault('the called number in the vault is not the one that the record commits to')
    WHEN NOT starts_with(r.number, s.prefix)
        THEN difference('the destination differs from the rated number', left(r.number, length(s.prefix)), s.prefix)
    WHEN s.is_incoming <> (coalesce(c.direction, r.direction) = '{INCOMING}')
        THEN difference('the direction differs from the route', coalesce(c.direction, r.direction), s.direction)
    WHEN coalesce(s.product, '') <> r.product
        THEN difference('the product differs from the route', r.product, s.product)
    WHEN r.is_renumbered AND c.direction IS NULL
        THEN fault('the route changes the called number, but no correction is logged')
    END"""
_PAIRS: Final = f"""
WITH joined AS (
    SELECT coalesce(r.key, s.key) AS side_key, coalesce(s.partner, r.partner) AS partner, r, s, c,
        r.key IS NOT NULL AS has_record, s.key IS NOT NULL AS has_side, r.partner = s.partner AS is_opened,
        r.start_ms + coalesce(shifted.last.ms, 0) AS start_ms, coalesce(c.talk_ms, r.talk_ms) AS talk_ms,
        if(c.talk_ms IS NULL, r.answer_ms IS NOT NULL, c.talk_ms > 0) AS is_answered,
        greatest(r.height, shifted.last.height, c.height) AS height
    FROM (FROM chain_record WHERE {{part}}) r FULL JOIN (FROM side WHERE {{part}}) s ON r.key = s.key
        LEFT JOIN amendment c ON c.partner = s.partner AND c.place = s.place AND c.is_ours = s.is_ours
            AND r.start_ms // {DAY_MS} BETWEEN c.first_day AND c.last_day
        LEFT JOIN (
            SELECT key, partner, arg_max(struct_pack(ms, height), (last_height, tx_id)) AS last
            FROM shifted WHERE {{part}} GROUP BY ALL
        ) shifted ON shifted.key = s.key AND shifted.partner = s.partner
    WHERE {{is_checked}}
)
SELECT coalesce(s.call, side_key) AS key, side_key, partner, has_record, is_opened, {_DIFFERENCE} AS found,
    s.is_ours, s.is_duplicate, s.outcome, s.is_incoming, coalesce(s.product, '') AS product, s.currency, s.units,
    coalesce(if(is_opened, r.number, NULL), s.prefix, '') AS digits, r.origin, start_ms, talk_ms, is_answered,
    coalesce(r.answer_ms, r.start_ms) + start_ms - r.start_ms AS answer_ms, height, r.height AS recorded_height,
    r.answer_ms - r.start_ms AS recorded_ring_ms, r.talk_ms AS recorded_talk_ms,
    if(is_opened, r.call_key, NULL) AS call_key, if(is_opened, r.number_key, NULL) AS number_key,
    if(is_opened, r.number, NULL) AS number,
    NOT has_side AND is_answered AND r.is_further IS NULL AND r.start_ms >= first_ms AND r.height > {{height}}
        AS is_unread
FROM joined LEFT JOIN account USING (partner)"""
_REPEATED: Final = """SELECT key, partner, difference('the record is in several calls', 1, count(*)) AS found
    FROM side WHERE {part} GROUP BY key, partner HAVING count(*) > 1"""
_RECORDS: Final = """SELECT side_key AS key, partner, is_ours, is_duplicate, false AS is_dropped, start_ms,
        recorded_ring_ms, recorded_talk_ms, talk_ms, call_key, number_key, number
    FROM pair WHERE is_opened AND partner IN (SELECT partner FROM account WHERE is_readable)"""
_SIDE: Final = """SELECT key, partner, outcome, is_incoming, product, currency, digits, found IS NOT NULL AS is_wrong,
        struct_pack(side_key, origin, start_ms, answer_ms, talk_ms, is_answered, units, height, recorded_height,
            has_number := number IS NOT NULL) AS side
    FROM pair WHERE {part} AND has_record AND NOT is_duplicate"""
_CALLS: Final = f"""
SELECT key, partner, o.side AS ours, t.side AS theirs, coalesce(o.outcome, t.outcome, '') = 'matched' AS is_matched,
    coalesce(o.is_incoming, t.is_incoming) AS is_incoming, coalesce(o.currency, t.currency) AS currency, o.product,
    o.digits, o.is_wrong OR t.is_wrong AS is_wrong
FROM ({_SIDE} AND is_ours) o FULL JOIN ({_SIDE} AND NOT is_ours) t USING (key, partner)"""
_FALSE_MATCHES: Final = """SELECT key, partner, fault('the call is marked as matched, but its records differ') AS found
    FROM call JOIN account USING (partner) WHERE is_matched AND is_readable AND (ours IS NULL OR theirs IS NULL
        OR ours.is_answered <> theirs.is_answered OR abs(ours.talk_ms - theirs.talk_ms) > tolerance_ms)"""

# The partner's record is priced by our number, unless the partner has reported its price.
_PRICED: Final = """
WITH each AS (
    SELECT *, ours AS side, true AS is_ours, ours.origin AS origin FROM call
    UNION ALL SELECT *, theirs, false, coalesce(nullif(theirs.origin, 0), ours.origin) FROM call
)
SELECT partner, side.side_key, is_ours, is_incoming, product, digits, coalesce(origin, 0), side.start_ms,
    side.answer_ms, seconds_of(side.talk_ms), side.units, currency
FROM each JOIN account USING (partner)
WHERE side.is_answered AND is_wrong IS NOT TRUE AND side.start_ms >= keys_from_ms
    AND (is_ours OR is_matched OR NOT EXISTS (
    FROM reported r WHERE key_of('', r.place) = side.side_key AND r.partner = each.partner AND r.units = side.units
        AND (ours IS NOT NULL OR r.is_incoming = each.is_incoming)))"""


def compare_records(work: Workspace, chain_name: str, scope: Scope) -> None:
    """Create ``side`` and ``call`` from ``record``, ``account``, ``amendment`` and ``shift``; report differences."""
    read_ms = scope.read_ms(shifts=2)
    work.allow_sorting("record")
    work.db.execute(_SIDES.format(is_read=f"start_ms >= {read_ms.start} AND start_ms < {read_ms.stop}"))
    work.named_in += ["FROM chain_record", "FROM side"]
    height = work.value("SELECT coalesce(min(height), 0) FROM book.about")
    is_checked = within_sql("coalesce(s.start_ms, r.start_ms)", scope.checked)
    for part in work.parts("chain_record", "side"):
        work.fill("pair", _PAIRS.format(height=height, part=part, is_checked=is_checked))
        work.report("legs", _REPEATED.format(part=part))
    work.report("legs", "SELECT side_key AS key, partner, found FROM pair")
    check_duplicates(work, _RECORDS, scope)
    unopened = "FROM pair WHERE is_duplicate AND talk_ms > 0 AND is_opened IS NOT TRUE"
    work.skip_calls(f"On chain {chain_name}: duplicates whose partner references cannot be opened", unopened)
    work.findings.skip(
        f"On chain {chain_name}: calls that the service has yet to price; revenue and cost do not include them",
        work.value(f"SELECT count(*) FROM pair WHERE is_unread AND {within_sql('start_ms', scope.period)}"),
    )
    work.sort_by_key("pair")
    for part in work.parts("pair"):
        work.fill("call", _CALLS.format(part=part))
    work.db.execute("DROP TABLE pair")
    work.report("legs", _FALSE_MATCHES)


def check_agreed_prices(work: Workspace, own: str, agreements: Mapping[str, Sequence[AgreedTerms]]) -> None:
    """Report the prices of both carriers' records that follow neither from the rates nor from ``reported``."""
    for call in chain.from_iterable(work.stream(_PRICED)):
        if terms := agreements.get(call[0]):
            _check_price(work, own, terms, call)


def _check_price(work: Workspace, own: str, agreements: Sequence[AgreedTerms], call: tuple[Any, ...]) -> None:
    partner, key, is_ours, is_incoming, product, digits, origin, start_ms, answer_ms, seconds, units, currency = call
    if (terms := next((each for each in agreements if each.start_ms <= start_ms), None)) is None:
        return
    side = int((own > partner) == is_incoming)
    deck = terms.decks.get((side, product))
    rate = deck.find(digits.lstrip("0"), origin, answer_ms) if deck and digits else None
    # A call has the currency of the record of the carrier that charges.
    due_currency = terms.currencies[side] if is_ours == is_incoming else currency
    due = format_amount(rate.charge(seconds, terms.rounding) if rate else None, due_currency)
    if due != (stored := format_amount(units, currency)):
        what = "the price does not follow from the agreed rates"
        work.fail("prices", key, partner, what, expected=due, actual=stored)
