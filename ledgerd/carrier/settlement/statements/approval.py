"""Checks and agrees to the statements of partners.

Both carriers have the records of both sides, so each can compute exactly what the other's statement must contain.

Source: docs/settle/balances.md, "Agree on a balance".
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledger.state.statements import StatementDigest
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.account_parts import (
    StatementDetails,
)
from ledgerd.carrier.billing.formats.statement import (
    Statement,
)
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.entries import other_side
from ledgerd.carrier.billing.postings.obstacles import find_overlap, tolerated_differences
from ledgerd.carrier.billing.postings.views import Approval, Gap, Obstacle, ToleratedDifference
from ledgerd.carrier.billing.statements.account_log import open_period
from ledgerd.carrier.billing.statements.refusals import Obstructed, StatementMismatch, apply_approval, raise_first
from ledgerd.carrier.billing.statements.shared_particulars import store_particulars
from ledgerd.carrier.billing.statements.statements import NO_APPROVAL
from ledgerd.carrier.settlement.history.shared_statements import chain_days
from ledgerd.carrier.settlement.messages.correspondence import Correspondence
from ledgerd.carrier.settlement.messages.partner_messages import SignedStep
from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts
from ledgerd.carrier.settlement.statements.statement_messages import (
    signed_step,
)
from ledgerd.rating.periods import Days, format_period, overlaps

SIGNING_MINUTES: Final = 10
"""A signature that was announced this long ago, and is not on the chain, counts as abandoned."""


class AgreedStatement(NamedTuple):
    """A partner's statement to which we agreed."""

    statement: Statement
    details: StatementDetails | None
    differing: int
    """Number of differing calls that were accepted as the partner recorded them."""
    overrides: list[str]
    remarks: Sequence[Gap | ToleratedDifference] = ()
    """The doubts and tolerated differences that needed no approval."""
    notices: Sequence[str] = ()


def agree_to_statement(
    settlement: SharedAccounts, tables: DatabaseReader, partner: str, days: Days, approval: Approval = NO_APPROVAL
) -> AgreedStatement:
    """Agree to the partner's statement of a period on the chain, which closes the period. Raises LedgerError."""
    with open_period(settlement, tables, partner, days) as account:
        raise_first(filter(None, [find_overlap(account.closed, days)]))
        sent = account.history.pending(other_side(account.own)).get(days)
        if sent is None or sent.statement.period.chain_id != settlement.signer.chain_id:
            hint = "Ask the partner for its statement, or send yours"
            raise ConfigError("the partner has not sent a statement for this period", where=partner, hint=hint)
        if not sent.digest.hex().startswith(approval.digest.lower()):
            raise StatementMismatch(
                "the partner has since sent a different statement", partner, hint="Review the new statement"
            )
        draft = account.draft(days, sent.basis)
        overrides = apply_approval(account.find_obstacles(days, draft, sent), approval)
        remarks: list[Gap | ToleratedDifference] = [*account.find_doubts(days), *tolerated_differences(draft)]
        notices = account.notices.get(days, [])
        store_particulars(settlement.folder, account, sent)
    (step_id,) = settlement.send_before_step(partner, [signed_step(sent.digest, "agree", approval.actor, overrides)])
    _check_is_first(settlement.correspondence(partner), step_id, days)
    settlement.submit_statement(StatementDigest(partner, *chain_days(days), sent.digest))
    agreed = {period.agreed for period in settlement.statements_with(partner)}
    if sent.digest not in agreed:
        raise StatementMismatch("the partner has since replaced its statement", partner, hint="Review the account")
    differing = sum(difference.calls for difference in draft.differences.values())
    return AgreedStatement(
        statement=sent.statement,
        details=sent.details,
        differing=differing,
        overrides=overrides,
        remarks=remarks,
        notices=notices,
    )


def _check_is_first(mail: Correspondence, step_id: bytes, days: Days) -> None:
    """Raise Obstructed if a carrier has just begun to agree to an overlapping statement, which the chain would allow.

    Each carrier announces its signature in a message before it signs, so the later one of two sees the other's.
    step_id: our announcement. For the same period, the chain itself lets only one of two signatures count.
    """
    steps = [(message.height, tx_id, message, signed) for tx_id, message, signed in mail.account_messages(SignedStep)]
    for _, tx_id, message, signed in sorted(steps, key=lambda step: step[:2]):
        if tx_id == step_id:
            return
        is_recent = now_ms() - (message.time_ms or signed.time_ms) < SIGNING_MINUTES * 60_000
        if signed.step == "agree" and is_recent and (other := mail.statements.get(signed.subject)) is not None:
            other_days = other.statement.period.first_day, other.statement.period.last_day
            if other_days != days and overlaps(other_days, days):
                text = (
                    f"{message.sender} is currently approving the overlapping statement for {format_period(other_days)}"
                )
                raise Obstructed([Obstacle("overlap", text, f"Review the account again in {SIGNING_MINUTES} minutes")])
