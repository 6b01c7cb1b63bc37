"""Reads the lines and the balance of a statement, and makes statements whose charges and credits give the same balance.

A legacy statement has no details: its lines are its two charges and its credits.

Source: docs/spec/protocol.md, "Accounts".
"""

from collections import Counter
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

import msgspec

from ledger.codec import ZERO32
from ledger.readable_json import to_readable
from ledgerd.carrier.billing.formats.account_parts import IsoStatementDetails, StatementDetails
from ledgerd.carrier.billing.formats.statement import CREDITS_MAX, Credit, Statement, statement_digest
from ledgerd.carrier.billing.postings.entries import SIDES, Cause, Entry, make_entry
from ledgerd.carrier.billing.postings.lines import (
    balances,
    describe_payments,
    make_gap,
    make_lines,
    make_payment,
    make_payments,
)
from ledgerd.carrier.billing.postings.views import Gap, Line, Payment
from ledgerd.rating.currencies import PlacesOf, iso_places, two_places
from ledgerd.rating.money import format_total, round_total
from ledgerd.rating.periods import DAYS_MAX

ADJUSTMENTS_ID: Final = ZERO32
"""The ``dispute_id`` of the credit that stands for all adjustments and notes."""


def statement_entries(statement: Statement, details: StatementDetails | None) -> list[Entry]:
    """Return the lines of a statement with their exact amounts."""
    if details is not None:
        return details.entries
    period = statement.period
    days = period.first_day, period.last_day
    entries = [
        make_entry(
            days, Cause.CALLS, side, period.currency, calls=total.calls, seconds=total.seconds, amount=total.amount
        )
        for side in SIDES
        for total in [statement.charges[side].total]
    ]
    return entries + [
        make_entry(days, Cause.DISPUTE, credit.to, period.currency, reference=credit.dispute_id, amount=credit.amount)
        for credit in statement.credits
    ]


def statement_places(details: StatementDetails | None) -> PlacesOf:
    """Return how the totals of a statement are rounded."""
    return iso_places if isinstance(details, IsoStatementDetails) else two_places


def _shown_entries(statement: Statement, details: StatementDetails | None) -> list[Entry]:
    """Return the lines from which the payments follow. A legacy statement rounds each of them by itself."""
    entries = statement_entries(statement, details)
    if details is not None:
        return entries
    return [msgspec.structs.replace(entry, amount=round_total(entry.amount)) for entry in entries]


def statement_lines(statement: Statement, details: StatementDetails | None) -> list[Line]:
    """Return the lines of a statement as users see them."""
    return make_lines(_shown_entries(statement, details), statement.period.members, statement_places(details))


def statement_payments(statement: Statement, details: StatementDetails | None) -> list[Payment]:
    """Return who pays whom in each currency."""
    return make_payments(_shown_entries(statement, details), statement.period.members, statement_places(details))


def statement_gaps(details: StatementDetails | None) -> list[Gap]:
    """Return the calls that are not in a statement's amount, as its sender counted them."""
    if details is None or not details.unpriced:
        return []
    return [make_gap("unpriced", details.unpriced, details.unpriced_seconds)]


def with_credits(statement: Statement, entries: Sequence[Entry]) -> Statement:
    """Return a statement whose credits make its charges add up to the balance of ``entries`` in its currency."""
    period = statement.period
    disputes = Counter[bytes]()
    for entry in entries:
        is_own = (entry.days, entry.currency) == ((period.first_day, period.last_day), period.currency)
        if is_own and entry.causes == Cause.DISPUTE and entry.reference is not None:
            disputes[entry.reference] += -entry.amount if entry.charged_by else entry.amount
    amounts = dict(sorted(item for item in disputes.items() if item[1])[: CREDITS_MAX - 1])
    charged = [round_total(charge.total.amount) for charge in statement.charges]
    rest = balances(entries).get(period.currency, 0) - charged[0] + charged[1] - sum(map(round_total, amounts.values()))
    credited = [
        Credit(name, 0 if amount > 0 else 1, abs(amount))
        for name, amount in [(ADJUSTMENTS_ID, rest), *amounts.items()]
        if amount
    ]
    return msgspec.structs.replace(statement, credits=credited)


def is_consistent(statement: Statement, details: StatementDetails) -> bool:
    """Return whether a statement and its details have the same charges and the same balance."""
    period = statement.period
    days = period.first_day, period.last_day
    charged = [(entry.charged_by, entry.days, entry.amount) for entry in details.entries if entry.causes == Cause.CALLS]
    referenced = (Cause.DISPUTE, Cause.NOTE)
    return (
        charged == [(side, days, statement.charges[side].total.amount) for side in SIDES]
        and all((entry.reference is not None) == (entry.causes in referenced) for entry in details.entries)
        and all(0 <= entry.last_day - entry.first_day < DAYS_MAX for entry in details.entries)
        and balances(_shown_entries(statement, None))[period.currency] == balances(details.entries).get(period.currency)
    )


def balance_document(statement: Statement, details: StatementDetails | None = None) -> dict[str, Any]:
    """Return the balance of a statement as a JSON document, which also contains the statement.

    ``pays``, ``to`` and ``amount`` are the payment in the statement's first currency; ``payments`` has all of them.
    """
    members = statement.period.members
    currency = statement.period.currency
    lines = statement_lines(statement, details)
    credited = dict[str, Decimal]()
    for line in lines:
        if line.causes == ["dispute"] and line.currency == currency:
            amount = Decimal(line.amount) * (1 if line.charged_by == members[0] else -1)
            credited[line.reference] = credited.get(line.reference, Decimal()) + amount
    places_of = statement_places(details)
    balance = balances(_shown_entries(statement, details), places_of).get(currency, 0)
    currencies = [currency, currency] if details is None else details.currencies
    return {
        **msgspec.to_builtins(make_payment(members, currency, balance, places_of)),
        "charged": {
            name: format_total(statement.charges[side].total.amount, places_of(currencies[side]))
            for side, name in enumerate(members)
        },
        "credited": [
            {"dispute": name, "to": members[0 if amount > 0 else 1], "amount": str(abs(amount))}
            for name, amount in credited.items()
        ],
        "payments": msgspec.to_builtins(statement_payments(statement, details)),
        "lines": msgspec.to_builtins(lines),
        "gaps": msgspec.to_builtins(statement_gaps(details)),
        "time_zone": "UTC" if details is None else details.zone,
        "digest": statement_digest(statement).hex(),
        "statement": to_readable(statement),
    }


def describe_balance(statement: Statement, details: StatementDetails | None = None) -> str:
    """Return a sentence for each currency that says who pays whom how much."""
    return describe_payments(statement_payments(statement, details))
