"""The steps that an analyst takes, for tests with two carriers in memory."""

import csv
from decimal import Decimal
from io import StringIO
from typing import Any

from ledgerd.carrier.billing.corrections.corrections import RecordChange, send_corrections
from ledgerd.carrier.billing.postings.lines import describe_payments
from ledgerd.carrier.billing.postings.views import Account, Approval, StatementReview
from ledgerd.carrier.billing.statements.account_views import (
    find_agreed,
    iter_posted_calls,
    read_account,
    review_statement,
)
from ledgerd.carrier.billing.statements.files.statement_files import write_calls_csv
from ledgerd.carrier.billing.statements.statements import send_statement
from ledgerd.carrier.settlement.disputes.disputes import answer_dispute, open_dispute
from ledgerd.carrier.settlement.jobs.call_price_sender import CallPriceSender
from ledgerd.carrier.settlement.statements.approval import agree_to_statement
from ledgerd.rating.periods import parse_period_days
from tests.ledgerd.carrier.settlement.carriers_kit import Carrier, Carriers


def sync(pair: Carriers) -> None:
    """Let both services catch up, and tell each other the prices of calls that only one recorded."""
    pair.sync()
    height = len(pair.chain.blocks)
    for one in pair.both:
        CallPriceSender(one.client, one.tables).send_new_call_prices()
    if len(pair.chain.blocks) > height:
        pair.sync()


def _arguments(pair: Carriers, one: Carrier, period: str) -> tuple[Any, ...]:
    sync(pair)
    return one.client, one.tables, one.partner, parse_period_days(period)


def send(pair: Carriers, one: Carrier, period: str, **approval: Any) -> None:
    send_statement(*_arguments(pair, one, period), Approval(**approval))


def agree(pair: Carriers, one: Carrier, period: str, **approval: Any) -> str:
    """Agree to the partner's statement, and return who pays whom."""
    agree_to_statement(*_arguments(pair, one, period), Approval(**approval))
    return describe_payments(find_agreed(one.client, one.partner, parse_period_days(period)).payments)


def settle(pair: Carriers, sender: Carrier, period: str, **approval: Any) -> str:
    """Have one carrier send a statement and the other agree; return who pays whom."""
    send(pair, sender, period, unpriced=approval.get("unpriced", 0))
    return agree(pair, pair.both[sender is pair.alpha], period, **approval)


def review(pair: Carriers, one: Carrier, period: str) -> StatementReview:
    return review_statement(*_arguments(pair, one, period))


def export(pair: Carriers, one: Carrier, period: str) -> list[tuple[str, str, Decimal]]:
    """Return kind, period and amount of each row in the export of every call."""
    shown, file = review(pair, one, period), StringIO()
    write_calls_csv(file, shown, iter_posted_calls(one.client, one.tables, shown))
    return [(row["kind"], row["period"], Decimal(row["amount"])) for row in csv.DictReader(StringIO(file.getvalue()))]


def drafts(pair: Carriers, period: str) -> set[str]:
    """Return who would pay whom by each carrier's statement."""
    return {
        describe_payments(review_statement(*_arguments(pair, one, period), ours=True).payments) for one in pair.both
    }


def account(pair: Carriers, one: Carrier) -> Account:
    sync(pair)
    return read_account(one.client, one.tables, one.partner)


def adjustments(pair: Carriers) -> list[tuple[str, str, str]]:
    """Return the open adjustments, which must be the same for both carriers."""
    ours, theirs = (account(pair, one).adjustments for one in pair.both)
    assert ours == theirs
    return [(line.text, line.charged_by, line.amount) for line in ours]


def claim(pair: Carriers, one: Carrier, period: str, reason: str, **options: Any) -> str:
    return open_dispute(*_arguments(pair, one, period), reason, **options).id


def answer(one: Carrier, dispute_id: str, step: str, **options: Any) -> None:
    answer_dispute(one.client, dispute_id, step, **options)


def correct(pair: Carriers, one: Carrier, period: str, *changes: RecordChange, kind: Any = "correct") -> None:
    send_corrections(*_arguments(pair, one, period), changes, kind=kind, reason="Found in the traces", actor="billing")
