"""Sums the calls of a signed statement by product, destination and rate.

Source: docs/settle/own-statements.md, "The PDF".
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from decimal import Decimal
from functools import partial
from typing import Final, NamedTuple

import msgspec

from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.postings.entries import Cause
from ledgerd.carrier.billing.postings.views import StatementReview
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.closed_files import read_closed_totals
from ledgerd.carrier.billing.statements.statement_history import SentStatement
from ledgerd.carrier.billing.statements.tables.statement_totals import (
    ChargeKey,
    ChargeSums,
    added_seconds,
    durations_of,
)
from ledgerd.carrier.billing.statements.tables.used_rates import UsedRates
from ledgerd.carrier.billing.sums.account_calls import iter_counted_calls
from ledgerd.carrier.billing.sums.billing_totals import round_by_destination
from ledgerd.carrier.billing.terms.call_prices import account_rates
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING

NOT_ITEMISED: Final = "Difference between the statement and the listed calls"
"""The destination of the row for what a partner has stated, and our copy of the calls does not explain."""


class Charge(NamedTuple):
    """The amounts of one carrier in one currency add up to its line for the period's calls."""

    key: ChargeKey
    calls: int
    seconds: int
    amount: str
    added_seconds: int = 0
    """As in ``ChargeSums``."""


class DestinationCharge(msgspec.Struct, frozen=True):
    """The calls of a signed statement in one direction, to one destination."""

    direction: str
    destination: str
    currency: str
    calls: int
    seconds: int
    amount: str


def read_closed_charges(journal: OwnJournal | None, review: StatementReview) -> list[Charge] | None:
    """Return the charges in order; None unless the statement has closed a period of an own account.

    Raises StoreError.
    """
    if journal is None or review.state != "agreed":
        return None
    return round_charges(dict(read_closed_totals(journal, review.digest, review.period).charges), review)


def round_charges(sums: Mapping[ChargeKey, ChargeSums], review: StatementReview) -> list[Charge]:
    """Return the charges in order, rounded so that they add up to the statement's lines for its own calls."""
    charges = list[Charge]()
    for line in review.lines:
        if line.causes == ["calls"]:
            keys = sorted(key for key in sums if (key.charged_by, key.currency) == (line.charged_by, line.currency))
            keys.sort(key=lambda key: key.destination == NOT_ITEMISED)
            amounts = round_by_destination([(key.destination, sums[key].units) for key in keys], line.amount)
            charges += [
                Charge(key, sums[key].calls, sums[key].seconds, amount, sums[key].added_seconds)
                for key, amount in zip(keys, amounts, strict=True)
            ]
    return charges


def sum_by_destination(charges: Iterable[Charge], partner: str) -> list[DestinationCharge]:
    """Return charges without their products and rates, in the order of ``read_destination_lines``."""
    groups = defaultdict[tuple[str, str, str], list[Charge]](list)
    for charge in charges:
        direction = OUTGOING if charge.key.charged_by == partner else INCOMING
        groups[direction, charge.key.destination, charge.key.currency].append(charge)
    return [
        DestinationCharge(
            *key,
            calls=sum(part.calls for part in parts),
            seconds=sum(part.seconds for part in parts),
            amount=str(sum(Decimal(part.amount) for part in parts)),
        )
        for key, parts in sorted(groups.items(), key=lambda item: (item[0][0] == INCOMING, item[0]))
    ]


def sum_shared_calls(account: AccountState, sent: SentStatement) -> dict[ChargeKey, ChargeSums]:
    """Return the totals of a statement on a chain, from the present calls. They add up to its exact amounts."""
    own = account.members[account.own]
    partner = account.partner
    used = UsedRates(own, partner, partial(account_rates, account.terms))
    sums = defaultdict[ChargeKey, ChargeSums](ChargeSums)
    for batch in iter_counted_calls(account.tables, partner, sent.days, account.own, sent.basis):
        rate_ids = used.identify([call for call, _ in batch])
        rates = {row["id"]: {name: str(value) for name, value in row.items()} for row in used.list_rows()}
        for call, count in batch:
            rate = next((rates[rate_id] for rate_id in rate_ids.get(call.record, ())), {})
            charged_by = own if call.is_incoming else partner
            key = ChargeKey(charged_by, call.currency, call.product, call.destination, rate.get("rate", ""))
            added = added_seconds(durations_of(rate), call.seconds)
            sums[key].add(count, count * call.seconds, count * (call.units or 0), count * added)
    for entry in (entry for entry in sent.entries if entry.causes == Cause.CALLS):
        names = account.members[entry.charged_by], entry.currency
        rest = ChargeSums(entry.calls, entry.seconds, entry.amount)
        for part in (part for key, part in sums.items() if (key.charged_by, key.currency) == names):
            rest.add(-part.calls, -part.seconds, -part.units)
        if rest != ChargeSums():
            sums[ChargeKey(*names, "", NOT_ITEMISED, "")] = rest
    return sums
