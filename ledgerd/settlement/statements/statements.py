"""Sends statements to partners, and checks and agrees to the statements of partners.

Both carriers have the records of both sides, so each can compute exactly what the other's statement must contain.

Source: docs/settle/balances.md, "Agree on a balance".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from hashlib import sha256
from itertools import chain, islice
from typing import Any, Final, NamedTuple, cast

from msgspec.structs import replace

from ledger.codec import encode
from ledger.errors import ConfigError, LedgerError
from ledger.state.statements import DAYS_KEPT, DAYS_KEPT_OF_MONTHS, StatementDigest, is_month
from ledger.util.time_units import DAY_MS
from ledgerd.rating.currencies import has_unusual_places
from ledgerd.rating.periods import Days, format_period, overlaps
from ledgerd.rating.schedule.rates import INCOMING
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.accounts.books import Basis
from ledgerd.settlement.accounts.entries import SIDES, member_index, other_side
from ledgerd.settlement.accounts.obstacles import find_overlap, find_unconfirmed, is_lifted, tolerated_differences
from ledgerd.settlement.accounts.posting import Draft
from ledgerd.settlement.accounts.views import MISSING_CALLS, Approval, Gap, Obstacle, ToleratedDifference
from ledgerd.settlement.agreements.agreed_terms import find_reported_prices
from ledgerd.settlement.agreements.iso_rounding import is_iso_agreed
from ledgerd.settlement.calls.call_database import DatabaseReader
from ledgerd.settlement.calls.day_trees import sum_calls
from ledgerd.settlement.calls.disputed_calls import iter_calls_unknown_to_partner
from ledgerd.settlement.history.statement_history import SentStatement, chain_days
from ledgerd.settlement.messages.account_log import Step
from ledgerd.settlement.messages.account_messages import (
    OVERRIDES_MAX,
    IsoStatementDetails,
    StatementDetails,
    clean_actor,
    statement_salt,
)
from ledgerd.settlement.messages.balance import is_consistent, with_credits
from ledgerd.settlement.messages.claims import CallList, split_for_messages
from ledgerd.settlement.messages.comments import normalize_comment
from ledgerd.settlement.messages.correspondence import Correspondence
from ledgerd.settlement.messages.encrypted_messages import MessageContents
from ledgerd.settlement.messages.partner_messages import SignedStep
from ledgerd.settlement.messages.settlement_client import SettlementClient
from ledgerd.settlement.messages.statement import (
    Statement,
    StatementWithSecret,
    new_period,
    statement_digest,
)
from ledgerd.settlement.statements.account_doubts import find_doubts
from ledgerd.settlement.statements.account_state import AccountState, open_period
from ledgerd.settlement.statements.closed_files import store_closed_files

NO_APPROVAL: Final = Approval()
PRICE_MESSAGES_MAX: Final = 256
"""Largest number of messages with prices before a statement; each has about 700 calls."""
MESSAGE_CALLS_MAX: Final = 1_000
SIGNING_MINUTES: Final = 10
"""A signature that was announced this long ago, and is not on the chain, counts as abandoned."""


class StatementMismatch(LedgerError):
    """A statement cannot be signed as it is."""


class Obstructed(StatementMismatch):
    """A statement has obstacles that the user has not accepted.

    Attributes:
        obstacles: all of them; the error has the hint of the first.
    """

    def __init__(self, obstacles: Sequence[Obstacle]) -> None:
        super().__init__("; ".join(obstacle.text for obstacle in obstacles), hint=obstacles[0].hint)
        self.obstacles = obstacles


class AgreedStatement(NamedTuple):
    """A partner's statement to which we agreed."""

    statement: Statement
    details: StatementDetails | None
    differing: int
    """Number of differing calls that were accepted as the partner recorded them."""
    overrides: list[str]
    remarks: Sequence[Gap | ToleratedDifference] = ()
    """The doubts and tolerated differences that needed no approval."""


def raise_first(obstacles: Iterable[Obstacle]) -> None:
    """Raise Obstructed if there are obstacles."""
    if found := list(obstacles):
        raise Obstructed(found)


def _apply_approval(obstacles: Sequence[Obstacle], approval: Approval) -> list[str]:
    """Return what the user has accepted, in words. Raises Obstructed unless that is everything."""
    raise_first(obstacle for obstacle in obstacles if not is_lifted(obstacle, approval))
    # The partner reads these, and must not learn about our other traffic.
    texts = (MISSING_CALLS if obstacle.code == "missing" else obstacle.text for obstacle in obstacles)
    return [f"accepted: {text}" for text in dict.fromkeys(texts)][:OVERRIDES_MAX]


def signed_step(subject: bytes, step: str, actor: str, overrides: Sequence[str] = ()) -> MessageContents:
    """Return the message that records who takes a step."""
    accepted = [normalize_comment(text) for text in overrides]
    return MessageContents(account=SignedStep(subject, cast("Any", step), clean_actor(actor), now_ms(), accepted))


def draft_digest(draft: Draft) -> str:
    """Return a fingerprint of the lines of a statement that has not been sent."""
    return sha256(encode(draft.entries)).hexdigest()


def send_statement(
    settlement: SettlementClient, tables: DatabaseReader, partner: str, days: Days, approval: Approval = NO_APPROVAL
) -> SentStatement:
    """Send the statement of a period to a partner, and record its digest on the chain. Raises LedgerError.

    If the account is based on our records alone, this closes the period.
    """
    with settlement.changing(partner), open_period(settlement, tables, partner, days) as account:
        draft = account.draft(days, Basis(account.own))
        overrides = _apply_approval(account.find_obstacles(days, draft), approval)
        if approval.digest not in {"", draft_digest(draft)}:
            raise StatementMismatch("the figures have changed since you reviewed them", hint="Review them again")
        return send_draft(settlement, account, days, approval.actor, overrides)


def send_draft(
    settlement: SettlementClient, account: AccountState, days: Days, actor: str, overrides: Sequence[str]
) -> SentStatement:
    """Send our statement of a period, even if it has gaps: they are stated on it. Raises LedgerError."""
    draft, partner = account.draft(days, Basis(account.own)), account.partner
    raise_first(each for each in account.find_obstacles(days, draft) if each.code in {"overlap", "terms"})
    if not overrides:
        # The partner could agree at once to a statement that is sent only for a dispute.
        raise_first(find_unconfirmed(draft, account.threshold_on(days[1])))
    if settlement.allows(Step.APPROVE):
        _check_age(days)
    is_iso = is_iso_agreed(account.mail) and has_unusual_places(entry.currency for entry in draft.entries)
    details = (IsoStatementDetails if is_iso else StatementDetails)(
        height=account.height,
        time_ms=now_ms(),
        zone=account.calendar.zone_on(days[1]),
        currencies=[entry.currency for entry in draft.entries[: len(SIDES)]],
        entries=draft.entries,
        unpriced=draft.unpriced.calls,
        unpriced_seconds=draft.unpriced.seconds,
    )
    own, number = settlement.member_id, account.terms_on(days[1]).agreement
    period = new_period(
        settlement.signer.chain_id, own, partner, agreement=number, days=days, currency=details.currencies[0]
    )
    summed = sum_calls(account.tables, partner, period, settlement.folder)
    secret = summed.secret
    statement = replace(with_credits(summed.statement, draft.entries), salt=statement_salt(secret, details))
    if not is_consistent(statement, details):
        raise StatementMismatch(
            "the calls in the statement do not add up to its line totals", hint="Report this as a bug"
        )
    digest = statement_digest(statement)
    # The partner needs these prices for the closed periods as well, which a new rate may have changed.
    known = [days, *(each.days for each in account.closed.in_force)]
    span = min(first for first, _ in known), max(last for _, last in known)
    prices = list_unreported_prices(account.tables, own, partner, lambda: account.mail, span)
    messages = [MessageContents(account=details), MessageContents(stated=StatementWithSecret(statement, secret))]
    settlement.send_messages(
        partner, [*prices[:PRICE_MESSAGES_MAX], *messages, signed_step(digest, "send", actor, overrides)]
    )
    if (journal := settlement.journal_of(partner)) is not None:
        store_closed_files(journal, account, statement, details)
    settlement.submit_statement(StatementDigest(partner, *chain_days(days), digest))
    return SentStatement(digest, statement, details)


def _check_age(days: Days) -> None:
    """Raise ConfigError if the chain no longer accepts a statement of a period."""
    limit = DAYS_KEPT_OF_MONTHS if is_month(*days) else DAYS_KEPT
    if days[1] < now_ms() // DAY_MS - limit:
        hint = "Settle the whole month or a period that ends later, or propose a credit or debit note"
        raise ConfigError(f"this period ended more than {limit} days ago", where=format_period(days), hint=hint)


def list_unreported_prices(
    tables: DatabaseReader, own: str, partner: str, read_mail: Callable[[], Correspondence], days: Days
) -> list[MessageContents]:
    """Return messages with the destination and price of the calls whose called number the partner does not know.

    Calls are left out that the partner already has with their present price and direction. The most expensive come
    first, and no more than fit into PRICE_MESSAGES_MAX messages: the others follow once those have been sent.
    """
    side = member_index(own, partner)
    unknown = iter_calls_unknown_to_partner(tables, partner, days, own=side)
    if (first := next(unknown, None)) is None:
        return []
    reported = {
        one.place: (one.units, other_side(side) if one.direction == INCOMING else side)
        for one in find_reported_prices(partner, own, read_mail())
    }
    unreported = (
        call
        for call in chain([first], unknown)
        if (record := call.sides[side]) is not None
        and reported.get(record.record_place) != (record.amount, call.charged_by)
    )
    calls = list(islice(unreported, PRICE_MESSAGES_MAX * MESSAGE_CALLS_MAX))
    return [MessageContents(calls=CallList(part)) for part in split_for_messages(calls) if part]


def agree_to_statement(
    settlement: SettlementClient, tables: DatabaseReader, partner: str, days: Days, approval: Approval = NO_APPROVAL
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
        overrides = _apply_approval(account.find_obstacles(days, draft, sent), approval)
        remarks: list[Gap | ToleratedDifference] = [*find_doubts(account, days), *tolerated_differences(draft)]
    (step_id,) = settlement.send_messages(partner, [signed_step(sent.digest, "agree", approval.actor, overrides)])
    _check_is_first(settlement.correspondence(partner), step_id, days)
    settlement.submit_statement(StatementDigest(partner, *chain_days(days), sent.digest))
    agreed = {period.agreed for period in settlement.statements_with(partner)}
    if sent.digest not in agreed:
        raise StatementMismatch("the partner has since replaced its statement", partner, hint="Review the account")
    differing = sum(difference.calls for difference in draft.differences.values())
    return AgreedStatement(sent.statement, sent.details, differing, overrides, remarks)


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
