"""The lines, gaps and signatures of a statement as rows, so that the PDF, the workbook and the export agree."""

from collections.abc import Iterable
from decimal import ROUND_HALF_UP, Decimal
from typing import Final, NamedTuple

import msgspec

from ledgerd.audit.statements.files import ClosedStatement
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.postings.views import AccountPeriod, Line, Payment, StatementReview
from ledgerd.carrier.billing.statements.closed_files import (
    format_agreed_number,
    format_own_number,
    read_closed_statement,
)

_STEPS: Final = {"send": "Sent the statement", "agree": "Approved the statement", "close": "Closed the period"}


class LineRow(NamedTuple):
    """A line of a statement."""

    line: Line
    amount: Decimal
    """What the line adds to the payment in its currency: negative if it is in the payer's favour."""


class SignedRow(NamedTuple):
    """A signed step on a statement, or on one of its disputes or notes."""

    time_ms: int | None
    member: str
    actor: str
    step: str
    amount: str
    overrides: list[str]


def read_number(journal: OwnJournal | None, partner: str, statement: StatementReview | AccountPeriod) -> str:
    """Return a statement's number; empty until it is agreed, and without ``statement.json``. Raises StoreError."""
    if statement.state != "agreed":
        return ""
    if journal is None:
        return format_agreed_number(statement.last_day, statement.digest)
    closed = read_closed_statement(journal, statement.digest)
    return format_own_number(partner, msgspec.json.decode(closed, type=ClosedStatement).number) if closed else ""


def describe_state(review: StatementReview) -> str:
    """Return who stands behind a statement."""
    return review.form.states[review.state].format(issuer=review.made_by)


def line_rows(review: StatementReview, payment: Payment) -> list[LineRow]:
    """Return the lines in the currency of a payment. They add up to it. A direction without calls is left out."""
    return [
        LineRow(line, signed_amount(line.amount, line.charged_by, payment))
        for line in review.lines
        if line.currency == payment.currency and (line.causes != ["calls"] or line.calls or Decimal(line.amount))
    ]


def signed_amount(amount: str, charged_by: str, payment: Payment) -> Decimal:
    """Return what a charge adds to a payment."""
    return Decimal(amount) if charged_by == payment.to else 0 - Decimal(amount)


def describe_payments(payments: Iterable[Payment]) -> str:
    """Return who pays whom how much."""
    texts = [
        f"{payment.pays} pays {payment.to} {Decimal(payment.amount):,} {payment.currency}"
        if Decimal(payment.amount)
        else f"nothing to pay in {payment.currency}"
        for payment in payments
    ]
    return " and ".join(texts) or "nothing to pay"


def comparison_texts(review: StatementReview) -> list[str]:
    """Return how a statement that is not agreed yet differs from our own records."""
    is_apart = review.our_payments and review.our_payments != review.payments
    ours = [f"According to your records, {describe_payments(review.our_payments)}"] if is_apart else []
    return [*ours, *(each.text for each in review.tolerated)]


def statement_signatures(review: StatementReview) -> list[SignedRow]:
    """Return who sent and who approved a statement."""
    amount = describe_payments(review.payments)
    if any(bill.on_account is not None and bill.payment not in review.payments for bill in review.bill):
        amount += " for calls, before fees and credit"
    return [
        SignedRow(each.time_ms, each.member, each.actor, _STEPS.get(each.step, each.step), amount, each.overrides)
        for each in review.signatures
    ]


def minutes_of(seconds: int) -> Decimal:
    """Return a duration in minutes, with one decimal, rounded as on the pages."""
    return (Decimal(seconds) / 60).quantize(Decimal("0.1"), ROUND_HALF_UP)
