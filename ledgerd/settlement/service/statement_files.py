"""Writes a statement as a PDF, and as a CSV file of every call from which its total can be recomputed.

Source: docs/settlement-service.md, "Documents".
"""

from __future__ import annotations

import csv
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Final, TextIO

from ledgerd.settlement.accounts.views import PostedCall, StatementReview
from ledgerd.settlement.comparison.report import escape_formula
from ledgerd.settlement.documents.balance_pdf import render_balance_pdf
from ledgerd.settlement.documents.statement_rows import (
    SignedRow,
    describe_payments,
    signed_amount,
    statement_signatures,
)
from ledgerd.settlement.ledger.disputes import disputes_with
from ledgerd.settlement.ledger.notes import read_notes
from ledgerd.settlement.ledger.settlement_client import SettlementClient

CSV_COLUMNS: Final = (
    *("kind", "start_utc", "description", "charged_by", "outcome", "seconds", "price", "amount", "currency"),
    *("seconds_ours", "seconds_theirs", "price_ours", "price_theirs", "record_ours", "record_theirs"),
)
ROUNDING_MAX: Final = Decimal("0.005")
_STEPS: Final = {
    "open": "Opened",
    "accept": "Accepted",
    "reject": "Rejected",
    "counter": "Made an offer in",
    "withdraw": "Withdrew",
    "refer": "Referred to the arbiter",
    "decide": "Submitted the award in",
    "propose": "Proposed",
}


def render_statement_pdf(
    settlement: SettlementClient, review: StatementReview, names: Mapping[str, str], fonts: Sequence[Path] = ()
) -> bytes:
    """Return the PDF of a statement. names: name, address and account by member; by default the names on the chain."""
    both = {member: names.get(member, member) for member in (settlement.member_id, review.partner)}
    signatures = read_signatures(settlement, review)
    return render_balance_pdf(review, signatures, both, chain_id=settlement.signer.chain_id, user_fonts=fonts)


def read_signatures(settlement: SettlementClient, review: StatementReview) -> list[SignedRow]:
    """Return the signed steps of the disputes and notes on a statement, followed by those of the statement itself."""
    references, rows = {line.reference for line in review.lines} - {""}, list[SignedRow]()
    for dispute in disputes_with(settlement, review.partner) if references else ():
        for step in dispute.course if dispute.id in references else ():
            amount = dispute.result if step.step == "accept" else step.amount
            text, money = f"{_STEPS[step.step]} dispute {dispute.id[:8]}", f"{amount} {dispute.currency}"
            rows.append(SignedRow(step.time_ms, step.by, step.actor, text, money if amount else "", []))
    for note in read_notes(settlement, review.partner) if references else ():
        for each in note.signatures if note.id in references else ():
            text = f"{_STEPS[each.step]} note {note.id[:8]}"
            rows.append(SignedRow(each.time_ms, each.member, each.actor, text, describe_payments([note.payment]), []))
    return [*rows, *statement_signatures(review)]


def write_calls_csv(file: TextIO, review: StatementReview, calls: Iterable[PostedCall]) -> None:
    """Write a row for each call and adjustment of a statement. In each currency, ``amount`` adds up to the total."""
    writer = csv.DictWriter(file, CSV_COLUMNS)
    writer.writeheader()
    writer.writerows(_csv_rows(review, calls))


def _csv_rows(review: StatementReview, calls: Iterable[PostedCall]) -> Iterator[dict[str, object]]:
    payments = {payment.currency: payment for payment in review.payments}
    remaining: dict[tuple[str, str], Decimal] = defaultdict(Decimal)
    for call in calls:
        payment, amount = payments.get(call.currency), Decimal(0)
        kind = "late call" if call.is_late else "unpriced call" if call.price is None else "call"
        kind = "adjusted call" if call.is_adjusted else kind
        if kind == "call" and call.price is not None and payment is not None:
            amount = signed_amount(call.price, call.charged_by, payment)
            remaining[call.charged_by, call.currency] -= amount
        yield {name: value for name, value in call._asdict().items() if name in CSV_COLUMNS} | {
            "kind": kind,
            "start_utc": f"{datetime.fromtimestamp(call.start_ms // 1000, UTC):%Y-%m-%d %H:%M:%S}",
            "description": escape_formula(call.destination),
            "charged_by": escape_formula(call.charged_by),
            "amount": amount,
        }
    for line in review.lines:
        amount = signed_amount(line.amount, line.charged_by, payments[line.currency])
        if line.causes == ["calls"] and line.period == review.period:
            remaining[line.charged_by, line.currency] += amount
        else:
            yield _other_row("adjustment", line.text, line.charged_by, amount, line.currency)
    for (charged_by, currency), amount in sorted(remaining.items()):
        if abs(amount) > ROUNDING_MAX:
            text = "The statement differs by this amount from the calls above, as they are recorded and priced now"
            yield _other_row("difference", text, charged_by, amount, currency)
        elif amount:
            yield _other_row("rounding", "Rounding of the total", charged_by, amount, currency)


def _other_row(kind: str, text: str, charged_by: str, amount: Decimal, currency: str) -> dict[str, object]:
    names = {"description": escape_formula(text), "charged_by": escape_formula(charged_by)}
    return {"kind": kind, **names, "amount": amount, "currency": currency}
