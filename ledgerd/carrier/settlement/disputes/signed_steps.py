"""Lists who took each step of the disputes and notes that a statement bills, for its PDF and workbook.

Source: docs/operate/settlement-service.md, "Review a statement".
"""

from typing import Final

from ledgerd.carrier.billing.postings.views import StatementReview
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.files.statement_rows import (
    SignedRow,
    describe_payments,
    statement_signatures,
)
from ledgerd.carrier.settlement.disputes.disputes import disputes_with
from ledgerd.carrier.settlement.history.note_history import read_notes
from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts

_STEPS: Final = {
    "open": "Opened",
    "accept": "Accepted",
    "reject": "Rejected",
    "counter": "Made an offer in",
    "withdraw": "Withdrew",
    "refer": "Requested arbitration of",
    "decide": "Submitted the award in",
    "propose": "Proposed",
}


def read_signatures(settlement: AccountLog, review: StatementReview) -> list[SignedRow]:
    """Return the signed steps of the disputes and notes on a statement, followed by those of the statement itself."""
    references = {line.reference for line in review.lines} - {""}
    if not references or not isinstance(settlement, SharedAccounts):
        return statement_signatures(review)
    rows = []
    for dispute in disputes_with(settlement, review.partner):
        for step in dispute.course if dispute.id in references else ():
            amount = dispute.result if step.step == "accept" else step.amount
            text = f"{_STEPS[step.step]} dispute {dispute.id[:8]}"
            money = f"{amount} {dispute.currency}"
            rows.append(SignedRow(step.time_ms, step.by, step.actor, text, money if amount else "", []))
    for note in read_notes(settlement, review.partner):
        for each in note.signatures if note.id in references else ():
            text = f"{_STEPS[each.step]} note {note.id[:8]}"
            rows.append(SignedRow(each.time_ms, each.member, each.actor, text, describe_payments([note.payment]), []))
    return [*rows, *statement_signatures(review)]
