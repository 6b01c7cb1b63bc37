"""Joins each record with its leg in the table ``call``, and checks that they are equal, apart from logged changes.

In ``call``, ``record`` is what the chain and the vault say, ``change`` the present corrections, ``leg`` what the
settlement database has, and ``billed`` the call's last row on a statement. The other columns follow from these.
It omits the unanswered calls that ``failed_calls`` has found equal.
"""

# ruff: noqa: S608 - the SQL is made of constants

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.audit.accounts import NOW, Account
from ledgerd.carrier.audit.duplicates import check_duplicates
from ledgerd.carrier.audit.failed_calls import IS_OTHER_LEG, IS_OTHER_RECORD, compare_failed_calls
from ledgerd.carrier.audit.pricing.destinations import KeptNumber, read_kept_numbers
from ledgerd.carrier.audit.record_rows import ABSENT, ERASED, FORGED, INCOMING, OUTGOING
from ledgerd.carrier.audit.scope import SHIFT_DAYS, Scope, within_sql
from ledgerd.carrier.audit.workspace import Workspace
from ledgerd.records.partners.route_marks import mark_route

LEG_PLACES: Final = "SELECT tx || '/' || index AS place, key_of(partner, place) AS key FROM book.leg"


class AccountState(msgspec.Struct, gc=False):
    """Which calls of an account need not have a leg."""

    partner: str
    read_height: int
    """The last block that the settlement database has read, as the account counts it."""
    keys_from_ms: int
    """The link keys of earlier days were deleted, so their calls cannot be read again."""
    was_lost: bool
    """The account was lost and added again, so its present keys do not open all records with its tag."""


class _Day(msgspec.Struct, gc=False):
    partner: str
    day: int
    start_ms: int
    end_ms: int
    incoming_currency: str | None
    outgoing_currency: str | None


class _MarkedRoute(msgspec.Struct, gc=False):
    direction: str
    product: str
    mark: int


_LEGS: Final = f"""CREATE TABLE leg AS
    SELECT key_of(partner, tx || '/' || index) AS key, partner, outcome, height, start_ms,
        start_ms + recorded_ring_ms AS answer_ms, recorded_talk_ms,
        coalesce(corrected_talk_ms, recorded_talk_ms) AS talk_ms, coalesce(shift_ms, 0) AS shift_ms, is_corrected,
        direction, coalesce(product, '') AS product, origin, prefix, coalesce(destination, '') AS destination,
        units_of(price) AS units, currency, call_key, number_key, facts IS NOT NULL AS has_facts,
        coalesce(facts.mos_milli, 0) AS mos_milli, coalesce(facts.energy_mj, 0) AS energy_mj,
        coalesce(facts.co2_ug, 0) AS co2_ug, facts.is_withdrawn, facts.is_failover
    FROM book.leg WHERE (start_ms IS NULL OR {{is_read}}) AND {IS_OTHER_LEG} ORDER BY key;
CREATE TABLE assigned AS
    SELECT * EXCLUDE (place, mos_scale, is_further, unknown_tag) FROM record
    WHERE partner <> '' AND {IS_OTHER_RECORD} ORDER BY key;
CREATE TABLE ported AS SELECT key_of(partner, place) AS key, dialled, lrn FROM book.ported"""

# From here on, r is the record, l its leg, c the correction in force, k the digits that were kept of an erased number,
# p the numbers of a ported call, and b the call's last row on a statement.
_PAIRS: Final = f"""
SELECT key, coalesce(r.partner, l.partner) AS partner, r.key IS NOT NULL AS has_record, l.key IS NOT NULL AS has_leg,
    r, l, c, k, p, b.billed, b.key IS NOT NULL AS is_listed,
    coalesce(r.start_ms + coalesce(c.shift_ms, 0), l.start_ms) AS start_ms, coalesce(c.talk_ms, r.talk_ms) AS talk_ms
FROM (FROM assigned WHERE {{part}}) r
    FULL JOIN (FROM leg WHERE {{part}}) l USING (key)
    LEFT JOIN (FROM change WHERE until_step = {NOW} AND {{part}}) c USING (key)
    LEFT JOIN (FROM kept WHERE {{part}}) k USING (key)
    LEFT JOIN (
        SELECT key, any_value(dialled) AS dialled, any_value(lrn) AS lrn FROM ported WHERE {{part}} GROUP BY key
    ) p USING (key)
    LEFT JOIN (
        SELECT key, arg_max(struct_pack(seconds, units, is_incoming), step) AS billed
        FROM billed WHERE {{part}} GROUP BY key
    ) b USING (key)"""

# The first way in which a leg departs from its record and corrections; NULL if there is none.
_DIFFERENCE: Final = f"""CASE
    WHEN NOT has_record OR l.partner <> r.partner
        THEN fault('the leg has no record on the chain that belongs to this account')
    WHEN r.in_vault = '{FORGED}' THEN fault('the called number in the vault is not the one that the record commits to')
    WHEN NOT has_leg
        THEN if(is_read AND NOT (is_dropped OR is_frozen OR was_lost), fault('the record has no leg'), NULL)
    WHEN NOT is_read THEN fault('the leg is of a block that the database has yet to read, and would be added twice')
    WHEN coalesce(l.outcome, '') NOT IN ('matched', 'duplicate')
        THEN difference('invalid outcome', 'matched', l.outcome)
    WHEN l.start_ms IS DISTINCT FROM start_ms
        THEN difference('the start differs from the record', time_text(start_ms), time_text(l.start_ms))
    WHEN l.shift_ms <> coalesce(c.shift_ms, 0)
        THEN difference('the time shift is not the logged one', duration_text(c.shift_ms), duration_text(l.shift_ms))
    WHEN l.answer_ms IS DISTINCT FROM r.answer_ms + l.shift_ms THEN difference(
        'the answer time differs from the record', time_text(r.answer_ms + l.shift_ms), time_text(l.answer_ms))
    WHEN l.recorded_talk_ms IS DISTINCT FROM r.talk_ms THEN difference(
        'the duration differs from the record', duration_text(r.talk_ms), duration_text(l.recorded_talk_ms))
    WHEN l.outcome = 'duplicate' THEN NULL
    WHEN l.talk_ms IS DISTINCT FROM talk_ms THEN difference(
        'the billed duration does not follow from the corrections', duration_text(talk_ms), duration_text(l.talk_ms))
    WHEN coalesce(l.is_corrected, false) <> (c.key IS NOT NULL)
        THEN difference('the mark of a correction differs from the log', c.key IS NOT NULL, l.is_corrected)
    WHEN l.height IS DISTINCT FROM due_height THEN difference('the leg names another block', due_height, l.height)
    WHEN coalesce(l.direction, '') NOT IN ('{INCOMING}', '{OUTGOING}')
        OR l.direction <> coalesce(c.direction, r.direction)
        THEN difference('the direction differs from the route', coalesce(c.direction, r.direction), l.direction)
    WHEN l.product <> r.product THEN difference('the product differs from the route', r.product, l.product)
    WHEN NOT is_as_marked AND c.correction_height IS NULL AND is_answered
        AND (l.units IS NOT NULL OR r.product IS NOT NULL)
        THEN fault('the direction, product or LRN is not the one that the record commits to')
    WHEN r.is_renumbered AND c.direction IS NULL AND NOT coalesce(r.is_former, false)
        THEN fault('the route changes the called number, but no correction is logged')
    WHEN l.origin <> r.origin
        THEN difference('the first digits of the caller differ from the record', r.origin, l.origin)
    WHEN (talk_ms > 0 OR l.units > 0) AND l.currency IS DISTINCT FROM currency
        THEN difference('the currency differs from the terms', currency, l.currency)
    WHEN NOT is_answered AND l.units <> 0 THEN difference('an unanswered call has a price', 0, l.units / 10000)
    WHEN l.is_withdrawn AND talk_ms > 0 OR l.is_failover AND r.talk_ms > 0
        THEN fault('an answered call is marked as withdrawn or as a failed attempt')
    WHEN l.has_facts AND l.mos_milli <> coalesce(r.mos_milli, 0)
        THEN difference('the MOS differs from the record', r.mos_milli / 1000, l.mos_milli / 1000)
    WHEN l.has_facts AND (l.energy_mj <> coalesce(r.energy_mj, 0) OR l.co2_ug <> coalesce(r.co2_ug, 0))
        THEN fault('the energy or the CO2e differs from the record')
    END"""

_CALLS: Final = f"""
WITH dated AS (
    SELECT pair.*, was_lost, coalesce(r.is_former OR r.height <= read_height, false) AS is_read,
        pair.start_ms < keys_from_ms AS is_frozen, dropped.day IS NOT NULL AND NOT has_leg AS is_dropped,
        utc.day + (pair.start_ms >= utc.end_ms)::INT - (pair.start_ms < utc.start_ms)::INT AS day,
        if(c.talk_ms IS NULL, r.answer_ms IS NOT NULL, c.talk_ms > 0) AS is_answered,
        greatest(coalesce(c.shift_height, r.height), c.correction_height) AS due_height,
        if(has_leg, l.direction = '{INCOMING}', billed.is_incoming) AS is_incoming,
        r.route_mark = marked.mark AND r.has_other_lrn IS NULL AS is_as_marked
    FROM ({_PAIRS}) pair
        LEFT JOIN account USING (partner)
        LEFT JOIN marked ON marked.direction = coalesce(r.direction, l.direction) AND marked.product = l.product
        LEFT JOIN day utc ON utc.partner = pair.partner AND utc.day = pair.start_ms // {DAY_MS}
        LEFT JOIN (SELECT DISTINCT partner, day FROM book.dropped_day) dropped
            ON dropped.partner = pair.partner AND dropped.day = pair.start_ms // {DAY_MS}
    WHERE pair.start_ms IS NULL OR {{is_checked}}
), priced AS (
    SELECT dated.*, if(is_incoming, incoming_currency, outgoing_currency) AS currency,
        -- Once its number is erased, a call from a former chain has only the digits that it had at the move.
        r.is_former AND r.number IS NULL AND k.key IS NULL
            AND (l.units, seconds_of(talk_ms)) = (billed.units, billed.seconds) AS is_as_billed
    FROM dated LEFT JOIN (SELECT partner, day, incoming_currency, outgoing_currency FROM day) USING (partner, day)
)
SELECT key, partner, has_record, has_leg, is_read, is_frozen, is_dropped, is_listed, is_answered, is_incoming, day,
    start_ms, talk_ms, due_height, currency, billed, c.from_step AS changed_step, r.height AS recorded_height,
    r.start_ms AS recorded_start_ms, r.answer_ms AS recorded_answer_ms, r.talk_ms AS recorded_talk_ms,
    coalesce(r.first_step, 0) AS first_step, r.in_vault, r.origin IS NOT NULL AS is_opened,
    coalesce(r.direction, if(c.direction IS NULL, l.direction, NULL)) AS first_direction,
    if(has_leg, l.outcome = 'duplicate', is_dropped AND NOT is_listed AND talk_ms > 0) AS is_duplicate,
    if(has_leg, l.units, if(is_answered, billed.units, 0)) AS units, l.product, l.destination,
    if(is_as_billed, NULL, l.prefix) AS prefix,
    coalesce(r.origin, l.origin, 0) AS origin, r.number,
    if(r.origin IS NULL, l.call_key, r.call_key) AS call_key,
    if(r.origin IS NULL, l.number_key, r.number_key) AS number_key,
    coalesce(is_as_marked AND r.is_renumbered IS NULL, false) AS is_route_proven,
    k.key IS NOT NULL AS is_kept,
    if(is_as_billed, '', coalesce(r.number, k.dialled, p.dialled, l.prefix, '')) AS dialled,
    CASE WHEN r.lrn <> '' OR r.lrn IS NULL AND r.product IS NOT NULL THEN r.lrn
        ELSE coalesce(k.lrn, p.lrn, r.lrn) END AS lrn,
    {_DIFFERENCE} AS found
FROM priced"""

_REPEATED: Final = """SELECT key, any_value(partner) AS partner,
        difference('the record has several legs', 1, count(*)) AS found
    FROM leg WHERE {part} GROUP BY key HAVING count(*) > 1"""

_RECORDS: Final = """SELECT *, true AS is_ours, recorded_answer_ms - recorded_start_ms AS recorded_ring_ms
    FROM call WHERE has_record AND (has_leg OR is_dropped)"""

_IS_UNREAD: Final = "has_record AND NOT is_read AND is_answered"
_COUNTED: Final = {
    "Calls that the service has yet to price": _IS_UNREAD,
    "Calls with a corrected duration, direction or time": "changed_step IS NOT NULL",
    "Calls whose number was erased": f"is_answered AND (in_vault = '{ERASED}' OR is_kept AND in_vault IS NULL)",
    "Calls of dropped days, checked against their statements": "is_dropped AND is_answered",
    "Records that repeat another, and are not billed": "is_duplicate AND is_answered",
}
_IS_BILLABLE: Final = "has_leg AND is_answered AND NOT is_duplicate"
_IS_OPEN: Final = f"{_IS_BILLABLE} AND units IS NOT NULL AND NOT (is_listed OR is_kept)"
_MAY_HAVE_LOST_PRICE: Final = (
    f"{_IS_BILLABLE} AND units IS NULL AND NOT (is_route_proven AND (number IS NOT NULL OR is_kept))"
)
_SKIPPED: Final = {
    "The destinations, routes and Call-IDs of calls that were not compared with the vault": (
        f"{_IS_BILLABLE} AND in_vault IS NULL"
    ),
    "The destinations of erased calls whose digits were not kept": f"in_vault = '{ERASED}' AND NOT is_kept",
    "The destinations of calls that the vault lacks": f"in_vault = '{ABSENT}' AND has_leg",
    "The directions and products of calls that an earlier release recorded, or that were corrected": (
        f"{_IS_BILLABLE} AND in_vault IS NOT NULL AND NOT is_route_proven AND found IS NULL"
    ),
    "The prices of calls whose link keys were deleted": "is_frozen AND is_answered",
    "Records without a leg in an account that was lost and added again": (
        "is_read AND NOT (has_leg OR is_dropped OR is_frozen) AND found IS NULL"
    ),
    "The Call-IDs of duplicates": "is_duplicate AND is_answered AND NOT is_opened",
}


def check_legs(work: Workspace, accounts: Sequence[Account], states: Sequence[AccountState], scope: Scope) -> None:
    """Create the table ``call`` from ``record``, ``change`` and ``billed``, and report differences."""
    work.load("account", AccountState, states)
    compare_failed_calls(work, is_read := within_sql("start_ms", scope.checked))
    work.db.execute(_LEGS.format(is_read=is_read))
    work.sort_by_key("ported")
    work.load("kept", KeptNumber, (kept for account in accounts for kept in read_kept_numbers(account)))
    work.sort_by_key("kept")
    work.load("day", _Day, _list_days(work, {account.partner: account for account in accounts}))
    products = work.rows("SELECT DISTINCT product FROM leg")
    routes = ((direction, product) for (product,) in products for direction in (INCOMING, OUTGOING))
    work.load("marked", _MarkedRoute, (_MarkedRoute(*route, mark_route(*route)) for route in routes))
    is_checked = within_sql("pair.start_ms", scope.checked)
    for part in work.parts("assigned", "leg", "billed", "ported"):
        work.fill("call", _CALLS.replace("{part}", part).replace("{is_checked}", is_checked))
        work.report("legs", _REPEATED.format(part=part))
    work.db.execute("DROP TABLE assigned; DROP TABLE leg; DROP TABLE ported")
    work.report("legs", "SELECT key, partner, found FROM call")
    check_duplicates(work, _RECORDS, scope)
    in_period = f"FROM call WHERE {within_sql('start_ms', scope.period)}"
    counts = ", ".join(f"count(*) FILTER ({condition})" for condition in _COUNTED.values())
    for text, number in zip(_COUNTED, work.rows(f"SELECT {counts} {in_period}")[0], strict=True):
        work.findings.count(text, number)
    for text, condition in _SKIPPED.items():
        work.skip_calls(text, f"{in_period} AND {condition}")
    work.findings.skip(
        "That unpriced calls with an unchecked destination or route have no rate; no amount includes them",
        work.value(f"SELECT count(*) {in_period} AND {_MAY_HAVE_LOST_PRICE}"),
    )


def check_unread_calls(work: Workspace, scope: Scope, due_heights: Mapping[str, int]) -> None:
    """Report the calls that the figures lack, because the database says that it has yet to read their blocks.

    due_heights: by partner, the last block that the database should have read by now.
    """
    query = f"""SELECT partner, count(*), min(recorded_height) FROM call
        WHERE {within_sql("start_ms", scope.period)} AND {_IS_UNREAD} GROUP BY ALL ORDER BY ALL"""
    for partner, count, first_height in work.rows(query):
        work.findings.skip("Calls that the service has yet to price; revenue and cost do not include them", count)
        if first_height <= due_heights[partner]:
            work.findings.withhold_verdict(
                f"the settlement database is behind the chain, and lacks {count:,} call{'s' * (count != 1)} of the "
                f"account with {partner}. Run the service until it has caught up, and audit again"
            )


def check_lost_numbers(work: Workspace, scope: Scope, resent_ms: int, *, is_vault_missing: bool) -> None:
    """Withhold the verdict if only the database has the digits of open calls, unless a person accepted that later."""
    is_lost = "in_vault IS NULL" if is_vault_missing else f"in_vault = '{ABSENT}'"
    is_unaccepted = f"{within_sql('start_ms', scope.period)} AND start_ms > {resent_ms}"
    if lost := work.value(f"SELECT count(*) FROM call WHERE {is_unaccepted} AND {_IS_OPEN} AND {is_lost}"):
        work.findings.withhold_verdict(
            f"the vault lacks the numbers of {lost:,} unbilled call{'s' * (lost != 1)}, but has not erased them. "
            "Restore it, send their CDRs again, or audit with --no-vault"
        )


def _list_days(work: Workspace, accounts: Mapping[str, Account]) -> Iterator[_Day]:
    """Yield the billing days near any record."""
    near = f"SELECT DISTINCT partner, start_ms // {DAY_MS} AS day FROM record WHERE partner <> ''"
    reach = SHIFT_DAYS + 1
    for partner, day in work.rows(f"SELECT DISTINCT partner, day + unnest(range(-{reach}, {reach + 1})) FROM ({near})"):
        account = accounts[partner]
        start_ms = account.day_start_ms(day)
        currencies = (account.currency_at(start_ms, is_incoming=is_incoming) for is_incoming in (True, False))
        yield _Day(partner, day, start_ms, account.day_start_ms(day + 1), *currencies)
