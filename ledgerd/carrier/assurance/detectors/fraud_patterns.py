"""Finds floods of calls that nobody listens to, and describes the patterns that a node finds in announced calls."""

from collections.abc import Iterator
from typing import Final

from ledger.util.time_units import HOUR_MS
from ledgerd.call_verification.fraud.false_answers import FALSE_ANSWERS
from ledgerd.call_verification.fraud.irsf import DEAR_NUMBERS, LONG_CALLS
from ledgerd.call_verification.fraud.robocalls import COLD_CALLS
from ledgerd.call_verification.fraud.wangiri import CALL_BACKS
from ledgerd.carrier.assurance.detectors.findings import (
    AMOUNT,
    CURRENCY,
    CURRENT_MS,
    AlarmFinding,
    Amounts,
    Calls,
    describe_customer,
)
from ledgerd.carrier.assurance.detectors.silence import TrunkHistory

TITLES: Final = {
    DEAR_NUMBERS: "Possible revenue share fraud",
    LONG_CALLS: "Unusually long calls",
    CALL_BACKS: "Possible call-back fraud",
    COLD_CALLS: "Possible robocalls",
    FALSE_ANSWERS: "Possible false answers",
}
FLOOD_CALLS_MIN: Final = 100
FLOOD_PEAK_FACTOR: Final = 2
CONVERSATION_S: Final = 15
CONVERSATIONS_SHARE_MAX: Final = 0.02
"""A call centre reaches more people than this."""


def find_cold_calls(calls: Calls, trunks: TrunkHistory) -> Iterator[AlarmFinding]:
    """Yield the customers with far more attempts than usual, almost none of which became a conversation."""
    reported = set[str]()
    # Calls that a supplier refused say nothing about the callee, and are often retried.
    for customer, destination, attempts, conversations, amounts in calls.query(
        f"""SELECT customer, destination, sum(attempts), sum(conversations), list((currency, units)) FROM (
            SELECT customer, destination, {CURRENCY} AS currency, count(*) AS attempts, sum({AMOUNT}) AS units,
                count(if(seconds > {CONVERSATION_S}, 1, NULL)) AS conversations
            FROM call WHERE {calls.ended_within(HOUR_MS)} AND customer != '' AND NOT is_failover
                AND coalesce(sip_code, 0) // 100 != 5 GROUP BY ALL
        ) GROUP BY customer, ROLLUP (destination)
        HAVING sum(attempts) >= {FLOOD_CALLS_MIN} AND sum(conversations) <= {CONVERSATIONS_SHARE_MAX} * sum(attempts)
        ORDER BY destination NULLS LAST"""
    ):
        if attempts <= FLOOD_PEAK_FACTOR * trunks.peak_hour(customer) or (destination is None and customer in reported):
            continue
        reported.add(customer)
        stake = Amounts()
        where = f" to {destination}" if destination else ""
        for currency, units in amounts:
            stake.add(currency, units)
        yield AlarmFinding(
            kind=COLD_CALLS,
            partner=customer,
            subject=destination or "",
            title=f"A flood of unanswered or very short calls from {describe_customer(customer)}",
            text=f"Of {attempts:,} attempts{where} in {calls.describe_window(HOUR_MS)}, {conversations:,} lasted over "
            f"{CONVERSATION_S} seconds. Their charges: {stake}.",
            stake=stake.total(calls),
            since_ms=calls.now_ms - HOUR_MS,
            filters={"customer": customer, "destination": destination or ""},
        )


def describe_pattern(calls: Calls, kind: str, why: str, country: str) -> AlarmFinding:
    """Return a node's fraud pattern with the recent charges for its country code, which may be empty."""
    stake = Amounts()
    if country:
        calls.load_recent()
        for currency, units in calls.query(
            f"""SELECT {CURRENCY}, sum({AMOUNT}) FROM call
            WHERE {calls.ended_within(CURRENT_MS)} AND starts_with(prefix, ?) GROUP BY ALL""",
            country,
        ):
            stake.add(currency, units)
    scope = country and f" to +{country}"
    charges = f"Charges for all calls{scope} in {calls.describe_window(CURRENT_MS)}: {stake}."
    return AlarmFinding(
        kind=kind,
        partner="",
        subject=country and f"+{country}",
        title=TITLES[kind] + (scope and f" in traffic{scope}"),
        text=f"{why}. {charges if stake else 'The charges are not known.'}",
        stake=stake.total(calls),
        since_ms=calls.now_ms - CURRENT_MS,
        filters={"prefix": country},
        signs=(why,),
    )
