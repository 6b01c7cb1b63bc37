"""Sums the calls of a signed statement by product, destination and rate.

Source: docs/settle/own-statements.md, "The PDF".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from decimal import Decimal
from functools import cache, partial
from typing import Final, NamedTuple

import msgspec

from ledgerd.audit.statements import files
from ledgerd.base.tables.workbooks import unescape_formula
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.postings.entries import Cause
from ledgerd.carrier.billing.postings.views import StatementReview
from ledgerd.carrier.billing.sums.account_calls import iter_counted_calls
from ledgerd.carrier.billing.sums.billing_totals import round_by_destination
from ledgerd.carrier.billing.terms.call_prices import account_rates
from ledgerd.carrier.statements.account_state import AccountState
from ledgerd.carrier.statements.closed_files import open_closed_table, read_closed_rates
from ledgerd.carrier.statements.statement_history import SentStatement
from ledgerd.carrier.statements.used_rates import UsedRates
from ledgerd.rating.money import to_call_units
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING

NOT_ITEMISED: Final = "Difference between the statement and the listed calls"
"""The destination of the row for what a partner has stated, and our copy of the calls does not explain."""


class ChargeKey(NamedTuple):
    """What the calls of a row have in common."""

    charged_by: str
    currency: str
    product: str
    destination: str
    rate: str
    """For a minute; empty if the calls have none, or release 1.2.0 closed the period."""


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


@dataclass(slots=True)
class ChargeSums:
    """The exact totals of a row."""

    calls: int = 0
    seconds: int = 0
    units: int = 0
    added_seconds: int = 0
    """The billed seconds less the actual ones. Release 1.4 did not store this."""

    def add(self, calls: int, seconds: int, units: int, added_seconds: int = 0) -> None:
        """Add some calls. units: their price in 10^-4 of the currency."""
        self.calls += calls
        self.seconds += seconds
        self.units += units
        self.added_seconds += added_seconds


def read_closed_charges(journal: OwnJournal | None, review: StatementReview) -> list[Charge] | None:
    """Return the charges in order; None unless the statement has closed a period of an own account.

    Raises StoreError.
    """
    if journal is None or review.state != "agreed":
        return None
    rows = files.read_rows(open_closed_table(journal, "calls", review.digest))
    sums = _sum_rows((row for row in rows if row["period"] == review.period), read_closed_rates(journal, review.digest))
    return round_charges(sums, review)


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
            added = _added_seconds(rate, call.seconds)
            sums[key].add(count, count * call.seconds, count * (call.units or 0), count * added)
    for entry in (entry for entry in sent.entries if entry.causes == Cause.CALLS):
        names = account.members[entry.charged_by], entry.currency
        rest = ChargeSums(entry.calls, entry.seconds, entry.amount)
        for part in (part for key, part in sums.items() if (key.charged_by, key.currency) == names):
            rest.add(-part.calls, -part.seconds, -part.units)
        if rest != ChargeSums():
            sums[ChargeKey(*names, "", NOT_ITEMISED, "")] = rest
    return sums


def _sum_rows(rows: Iterable[files.Row], rates: Mapping[str, files.Row]) -> dict[ChargeKey, ChargeSums]:
    @cache
    def find_rate(charged_by: str, currency: str, destination: str, rate_ids: str) -> tuple[ChargeKey, files.Row]:
        # Several rates have the same price for these calls.
        rate = next((rates[rate_id] for rate_id in rate_ids.split()), {})
        product, name = map(unescape_formula, (rate.get("product", ""), destination or rate.get("prefix", "")))
        return ChargeKey(charged_by, currency, product, name, rate.get("rate", "")), rate

    sums = defaultdict[ChargeKey, ChargeSums](ChargeSums)
    for row in rows:
        # Release 1.2.0 did not store the rates.
        key, rate = find_rate(row["charged_by"], row["currency"], row["destination"], row.get("rate_ids", ""))
        seconds = int(row["seconds"])
        units = to_call_units(Decimal(row["price"] or 0))
        sums[key].add(row["kind"] != files.ADJUSTMENT, seconds, units, _added_seconds(rate, seconds))
    return dict(sums)


def _added_seconds(rate: files.Row, seconds: int) -> int:
    """Return the seconds that a rate bills for a call, less its duration. rate: empty if it is unknown."""
    if not rate:
        return 0
    minimum_s = int(rate["minimum_s"])
    included_s = int(rate["included_s"])
    if seconds < int(rate["grace_s"]) or (included_s and seconds <= included_s):
        return -seconds
    rest_s = max(seconds - included_s - minimum_s, 0)
    return minimum_s + rest_s + -rest_s % int(rate["increment_s"]) - seconds
