"""Reviews a period of an own account and closes it, from one reading of the account and one reconciliation.

Nothing is carried over from an earlier reading, so all checks are as current as those of a separate signature.

Source: docs/settle/closing.md.
"""

from collections.abc import Callable

import msgspec

from ledger.errors import LedgerError
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.views import Approval, StatementReview
from ledgerd.carrier.billing.statements import account_views
from ledgerd.carrier.billing.statements.account_log import AccountLog, open_period
from ledgerd.carrier.billing.statements.statements import send_approved
from ledgerd.carrier.service.account_api.page_errors import body_fields, make_error_details
from ledgerd.carrier.service.account_api.page_requests import RequestErrorDetails, WebPageRequest


class ClosingAttempt(msgspec.Struct, frozen=True):
    """The review of a period, and what became of it. Only a draft without obstacles or notices is signed."""

    review: StatementReview
    """As it was before the signature."""
    is_signed: bool = False
    refusal: RequestErrorDetails | None = None
    """Why the signature failed, although the review has no obstacles."""


def review_and_close(
    log: AccountLog,
    tables: DatabaseReader,
    complete: Callable[[StatementReview], StatementReview],
    request: WebPageRequest,
) -> ClosingAttempt:
    """Close a period that needs no attention. complete: adds the accepted invoices to a review. Raises LedgerError."""
    partner = request.partner
    days = request.days
    log.check_member(partner)
    # Wait before taking the lock, which the follower may need in order to catch up.
    is_synced = tables.wait_until_synced(log.read_final_height(), account_views.VIEW_WAIT_S)
    wait_s = account_views.VIEW_WAIT_S if is_synced else 0
    with log.changing(partner), open_period(log, tables, partner, days, wait_s=wait_s) as account:
        review = complete(account_views.review_period(account, days, in_order=True))
        # The causes of notices have to be collected first, because some checks skip closed periods.
        if review.state != "draft" or review.obstacles or review.notices:
            return ClosingAttempt(review)
        try:
            send_approved(log, account, days, Approval(actor=request.actor, digest=review.digest))
        except LedgerError as error:
            get_log("ledger-settle").warning("signing for explorer failed", partner=partner, error=str(error))
            return ClosingAttempt(review, refusal=make_error_details(error, body_fields(request)))
    get_log("ledger-settle").info(
        "balance step submitted from explorer", step="send", partner=partner, period=review.period, actor=request.actor
    )
    return ClosingAttempt(review, is_signed=True)
