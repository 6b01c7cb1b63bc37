"""Makes and signs our statement of a period. On an own account, that closes the period.

Source: docs/settle/balances.md, "Agree on a balance".
"""

from collections.abc import Sequence
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from ledger.codec import encode
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.account_parts import (
    OVERRIDES_MAX,
    IsoStatementDetails,
    StatementDetails,
    statement_salt,
)
from ledgerd.carrier.billing.formats.balance import is_consistent, with_credits
from ledgerd.carrier.billing.formats.statement import (
    StatementWithSecret,
    new_period,
    statement_digest,
)
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.postings.entries import SIDES
from ledgerd.carrier.billing.postings.posting import Draft
from ledgerd.carrier.billing.postings.views import Approval
from ledgerd.carrier.billing.statements.account_log import AccountLog, open_period
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.refusals import (
    StatementMismatch,
    add_missing_counts,
    apply_approval,
    raise_first,
)
from ledgerd.carrier.billing.statements.statement_history import SentStatement
from ledgerd.carrier.billing.sums.day_trees import sum_calls
from ledgerd.rating.currencies import has_unusual_places
from ledgerd.rating.periods import Days

NO_APPROVAL: Final = Approval()


def draft_digest(draft: Draft) -> str:
    """Return a fingerprint of the lines of a statement that has not been sent."""
    return sha256(encode(draft.entries)).hexdigest()


def send_statement(
    log: AccountLog, tables: DatabaseReader, partner: str, days: Days, approval: Approval = NO_APPROVAL
) -> SentStatement:
    """Sign the statement of a period, which closes it or sends it to the partner. Raises LedgerError."""
    with log.changing(partner), open_period(log, tables, partner, days) as account:
        return send_approved(log, account, days, approval)


def send_approved(log: AccountLog, account: AccountState, days: Days, approval: Approval) -> SentStatement:
    """Do the same as ``send_statement``, for an account from ``open_period`` whose lock is held."""
    draft = account.draft(days, Basis(account.own))
    overrides = apply_approval(account.find_obstacles(days, draft), approval)
    if approval.digest not in {"", draft_digest(draft)}:
        raise StatementMismatch("the figures have changed since you reviewed them", hint="Review them again")
    return send_draft(log, account, days, approval, overrides)


def send_draft(
    log: AccountLog, account: AccountState, days: Days, approval: Approval, overrides: Sequence[str]
) -> SentStatement:
    """Sign our statement of a period, even if it has gaps: they are stated on it. Raises LedgerError."""
    draft = account.draft(days, Basis(account.own))
    partner = account.partner
    obstacles = account.find_obstacles(days, draft)
    raise_first(each for each in obstacles if each.code in {"overlap", "terms"})
    further = account.check_signable(days, draft, is_overridden=bool(overrides))
    overrides = [*apply_approval(add_missing_counts(further, obstacles), approval), *overrides][:OVERRIDES_MAX]
    is_iso = account.has_iso_totals and has_unusual_places(entry.currency for entry in draft.entries)
    details = (IsoStatementDetails if is_iso else StatementDetails)(
        height=account.height,
        time_ms=now_ms(),
        zone=account.calendar.zone_on(days[1]),
        currencies=[entry.currency for entry in draft.entries[: len(SIDES)]],
        entries=draft.entries,
        unpriced=draft.unpriced.calls,
        unpriced_seconds=draft.unpriced.seconds,
    )
    own = log.member_id
    number = account.terms_on(days[1]).agreement
    period = new_period(log.signer.chain_id, own, partner, agreement=number, days=days, currency=details.currencies[0])
    summed = sum_calls(account.tables, partner, period, log.folder)
    secret = summed.secret
    statement = replace(with_credits(summed.statement, draft.entries), salt=statement_salt(secret, details))
    if not is_consistent(statement, details):
        raise StatementMismatch(
            "the calls in the statement do not add up to its line totals", hint="Report this as a bug"
        )
    account.sign(StatementWithSecret(statement, secret), details, approval.actor, overrides)
    return SentStatement(statement_digest(statement), statement, details)
