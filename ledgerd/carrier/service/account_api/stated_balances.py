"""Reads balances from the chain for a node's web pages, and sends or agrees to statements when users ask for it there.

Source: docs/operate/settlement-service.md, "In the browser".
"""

import msgspec

from ledgerd.carrier.billing.formats.balance import balance_document, statement_payments
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.entries import member_index
from ledgerd.carrier.billing.postings.views import Approval, Payment
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.account_views import read_history
from ledgerd.carrier.billing.statements.statement_history import SentStatement
from ledgerd.carrier.billing.statements.statements import send_statement
from ledgerd.carrier.service.account_api.page_requests import BalanceRequest
from ledgerd.carrier.settlement.statements.approval import agree_to_statement
from ledgerd.carrier.settlement.statements.shared_accounts import require_shared
from ledgerd.rating.periods import format_period, parse_period_days


class DisputeCredit(msgspec.Struct, frozen=True):
    """An amount that a dispute has credited to a member."""

    dispute: str
    to: str
    amount: str


class StatedAmount(msgspec.Struct, frozen=True):
    """The balance of a statement: the payer, the payee and the amount."""

    pays: str
    to: str
    amount: str
    currency: str
    credited: list[DisputeCredit]
    payments: list[Payment]
    """The payment in each currency. The fields above describe the first payment."""


class StatedBalance(msgspec.Struct, frozen=True):
    """The balance for a period in each carrier's statement; null if a statement is missing or unreadable."""

    partner: str
    period: str
    ours: StatedAmount | None
    """The balance in the last statement that you sent."""
    theirs: StatedAmount | None
    agreed: StatedAmount | None
    is_agreed: bool
    to_agree: str
    """Digest of the partner's statement if you have not approved it yet, otherwise empty."""


class FoundStatement(msgspec.Struct, frozen=True):
    """A statement found by its digest. A later statement may have replaced it."""

    digest: str
    partner: str
    period: str


def read_stated_balances(settlement: AccountLog, partner: str = "") -> list[StatedBalance]:
    """Return the balances with a partner, or with all partners, the latest period first."""
    balances = []
    for name in [partner] if partner else sorted(settlement.partners()):
        own = member_index(settlement.member_id, name)
        history = read_history(settlement, name, None)
        for recorded in history.periods:
            digests = (recorded.digests[own], recorded.digests[1 - own], recorded.agreed)
            sent = [history.find(digest) for digest in digests]
            # The chain records a week or a half month under its last day, so one entry may have several periods.
            for days in {each.days for each in sent if each} or {(recorded.first_day, recorded.last_day)}:
                ours, theirs, agreed = (_stated_amount(each) if each and each.days == days else None for each in sent)
                is_agreed = recorded.agreed is not None and (agreed is not None or sent[2] is None)
                is_pending = digests[1] not in {digests[0], recorded.agreed} and (theirs or sent[1] is None)
                to_agree = digests[1].hex() if digests[1] is not None and is_pending else ""
                balances.append(
                    StatedBalance(
                        partner=name,
                        period=format_period(days),
                        ours=ours,
                        theirs=theirs,
                        agreed=agreed,
                        is_agreed=is_agreed,
                        to_agree=to_agree,
                    )
                )
    return sorted(balances, key=lambda balance: (balance.period, balance.partner), reverse=True)


def send_or_agree_to_statement(
    settlement: AccountLog, tables: DatabaseReader, request: BalanceRequest, actor: str
) -> StatedBalance:
    """Send our statement of a period, or agree to the partner's; return the balance after that. Raises LedgerError."""
    days = parse_period_days(request.period)
    approval = Approval(
        actor=actor,
        digest=request.digest,
        difference=request.difference,
        unpriced=request.unpriced,
        unexplained=request.unexplained,
        force=request.force,
        missing=request.missing,
    )
    if request.step == "send":
        send_statement(settlement, tables, request.partner, days, approval)
    else:
        agree_to_statement(require_shared(settlement, request.partner), tables, request.partner, days, approval)
    return next(
        each for each in read_stated_balances(settlement, request.partner) if each.period == format_period(days)
    )


def find_digests(settlement: AccountLog, digits: str) -> list[FoundStatement]:
    """Return the statements with all partners whose digest begins with these hexadecimal digits."""
    return [
        FoundStatement(sent.digest.hex(), partner, format_period(sent.days))
        for partner in sorted(settlement.partners())
        for sent in settlement.read_statements(partner).list_all()
        if sent.digest.hex().startswith(digits)
    ]


def _stated_amount(sent: SentStatement) -> StatedAmount:
    balance = balance_document(sent.statement, sent.details)
    pays, to, amount, currency = (balance[name] for name in ("pays", "to", "amount", "currency"))
    credited = [DisputeCredit(**credit) for credit in balance["credited"]]
    return StatedAmount(pays, to, amount, currency, credited, statement_payments(sent.statement, sent.details))
