"""Opens and answers disputes, and summarises them for commands and for a node's web pages.

Functions that change a dispute return after some seconds, when the change is final.

Source: docs/settle/disputes.md, "Open a dispute".
"""

from collections.abc import Sequence
from itertools import islice
from typing import Annotated, Final

import msgspec

from ledger.errors import ConfigError
from ledger.state import disputes
from ledger.state.disputes import DisputeOpening, DisputeStep, Step, allowed_steps, is_over
from ledger.state_entries import DISPUTES_PER_MEMBER_MAX, DisputeReason, DisputeStage, DisputeState
from ledger.texts import Setting
from ledgerd.base.schemas.types import choices
from ledgerd.carrier.billing.formats.comments import normalize_comment
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.postings.entries import Side, member_index
from ledgerd.carrier.billing.postings.lines import count_calls
from ledgerd.carrier.billing.postings.posting import Difference, sum_differences
from ledgerd.carrier.billing.postings.views import Approval
from ledgerd.carrier.billing.statements.account_log import AccountLog, open_account
from ledgerd.carrier.billing.statements.account_state import find_unfinished
from ledgerd.carrier.billing.statements.refusals import raise_first
from ledgerd.carrier.billing.statements.statements import send_draft
from ledgerd.carrier.billing.sums.account_calls import read_calendar
from ledgerd.carrier.settlement.calls.disputed_calls import (
    ALL_CALLS,
    CallFilter,
    IsTaken,
    SelectedCalls,
    is_about_single_calls,
    select_calls,
)
from ledgerd.carrier.settlement.disputes.arbitration import is_signed_by
from ledgerd.carrier.settlement.history.dispute_history import (
    DisputeCase,
    claimed_calls,
    find_dispute,
    read_disputes,
    to_claimed_call,
)
from ledgerd.carrier.settlement.history.shared_statements import SharedStatements
from ledgerd.carrier.settlement.messages.claims import (
    CALL_MESSAGES_MAX,
    CallList,
    Claim,
    DisputedCall,
    SignedAward,
    StepComment,
    award_document_digest,
    split_for_messages,
)
from ledgerd.carrier.settlement.messages.correspondence import Correspondence
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts, require_shared
from ledgerd.carrier.settlement.statements.shared_state import SharedAccountState
from ledgerd.carrier.settlement.statements.statement_messages import signed_step
from ledgerd.rating.money import format_amount, parse_amount
from ledgerd.rating.periods import Days, format_period

REASONS: Final = {
    DisputeReason.RATE: "a price that differs from the agreed rate",
    DisputeReason.DESTINATION: "a different destination or called number",
    DisputeReason.SHORTFALL: "less traffic or revenue than expected",
    DisputeReason.VOLUME: "calls that only one carrier recorded, or that only one recorded as answered",
    DisputeReason.TIME_ZONE: "times in the wrong time zone",
    DisputeReason.MIDNIGHT: "calls that continue past midnight",
    DisputeReason.DECLARATION: "a negative amount in a statement",
    DisputeReason.DOUBLE_COUNT: "calls counted twice",
    DisputeReason.COMMITMENT: "a volume commitment",
    DisputeReason.REVERSE_CHARGE: "calls charged in the wrong direction",
    DisputeReason.DURATION: "calls with different durations",
}
"""The reasons for disputes of ITU-T D.170 Supplement 1, in words."""
UNKNOWN_PRICES_HINT: Final = (
    "The partner sends the prices of calls that only it recorded within ten minutes, or at the latest with its "
    "statement. Claim these calls then"
)


class DisputeStepSummary(msgspec.Struct, frozen=True):
    """A step in a dispute, with its amount and comment."""

    time_ms: int
    by: str
    step: str
    amount: str | None
    """The amount that was claimed, offered or awarded; null if the step has none."""
    words: str
    actor: str = ""
    """Name of the token or user that took the step; empty if the carrier's release does not record it."""


class Dispute(msgspec.Struct, frozen=True):
    """A dispute as shown to users. Amounts are credited to ``opened_by``."""

    id: str
    partner: str
    opened_by: str
    reason: str
    """Name of the reason, such as ``duration``; see REASONS."""
    first_day: str
    """The first day of the statement, such as ``2027-01-01``; empty if the statement is unknown."""
    last_day: str
    currency: str
    stage: Annotated[str, choices("waiting", "rejected", "referred", "accepted", "dropped", "withdrawn", "decided")]
    """``waiting``, ``rejected``, ``referred``; ended: ``accepted``, ``dropped``, ``withdrawn``, ``decided``."""
    turn: list[str]
    """The actions currently available to this member."""
    due_ms: int | None
    """When the dispute ends if neither carrier acts; null if there is no deadline."""
    unanswered: str
    """The outcome if the deadline passes: ``accepted`` or ``dropped``; empty if there is no deadline."""
    claimed: str | None
    """Null if the message containing the claim cannot be read."""
    standing: str | None
    """The last claim or offer."""
    result: str | None
    """None while the dispute is open."""
    calls: int
    course: list[DisputeStepSummary]
    replaces: str = ""
    """The ID of the rejected claim for which this is a lower offer."""
    replaced_by: str = ""
    """The ID of the lower offer for which this claim was withdrawn."""


def reason_name(reason: DisputeReason) -> str:
    """Return the name of a reason, as users type it: ``double-count``."""
    return reason.name.lower().replace("_", "-")


def parse_reason(name: str) -> DisputeReason:
    """Return the reason with a name, ignoring case and separators. Raises ConfigError."""
    found = {reason_name(reason): reason for reason in DisputeReason}.get(
        "-".join(name.lower().replace("_", " ").split())
    )
    if found is None:
        expected = ", ".join(reason_name(reason) for reason in REASONS)
        raise ConfigError("unknown reason", where=Setting("reason"), expected=expected, actual=name)
    return found


def disputes_with(log: AccountLog, partner: str) -> list[Dispute]:
    """Return the disputes with a partner, the earliest first."""
    cases = read_disputes(require_shared(log), partner) if log.disputes_with(partner) else []
    return [summarize_dispute(log.member_id, case) for case in cases]


def list_all_disputes(settlement: AccountLog) -> list[Dispute]:
    """Return the disputes with all partners."""
    return [one for partner in sorted(settlement.partners()) for one in disputes_with(settlement, partner)]


def open_dispute(
    settlement: SharedAccounts,
    tables: DatabaseReader,
    partner: str,
    days: Days,
    reason: str,
    choice: CallFilter = ALL_CALLS,
    *,
    amount: str = "",
    comment: str = "",
    records: Sequence[str] = (),
    actor: str = "",
) -> Dispute:
    """Open a dispute: claim that our records, and not the partner's, are right for the calls that differ in a period.

    choice: limits the calls. records: claim only the calls of these records. amount: the claimed amount; empty: the
    difference in money of all these calls. A claim that is not about single calls needs an amount. Raises LedgerError.
    """
    why = parse_reason(reason)
    words = normalize_comment(comment)
    with open_account(settlement, tables, partner) as account:
        assert isinstance(account, SharedAccountState)
        raise_first(account.find_timing_obstacles(days))
        _check_dispute_limit(account.cases, settlement.member_id)
        calls = list[DisputedCall]()
        unpriced = 0
        if is_about_single_calls(why, choice, "" if records else amount):
            calls, unpriced = _choose_calls(account, days, why, choice, records)
        elif not amount:
            hint = "Specify the amount you are claiming, or select calls by outcome or destination"
            raise ConfigError(
                "this reason requires an amount or a filter",
                where=Setting("reason"),
                actual=reason,
                hint=hint,
                reason="conflict",
            )
        whole = sum(call.gain_for(account.own) for call in calls) if calls else parse_amount(amount)
        currency = _claim_currency(account, days, calls)
        if whole <= 0 and unpriced:
            raise _unknown_prices_error(partner, unpriced)
        if whole <= 0:
            raise ConfigError(
                "there is nothing to claim: the partner's records do not cost you more than your own",
                where=partner,
                actual=f"{format_amount(whole)} {currency} in total",
                hint="Select calls by destination or direction, or approve the statement",
            )
        claimed = parse_amount(amount) if amount else whole
        _check_claimed_amount(claimed, whole, currency)
        _check_threshold(account, days, currency, 0 if calls else whole)
        statement = (
            account.history.find_disputable(days)
            or send_draft(settlement, account, days, Approval(actor=actor), []).digest
        )
    claim = Claim(
        dispute_id=None,
        reason=why,
        statement=statement,
        whole=whole,
        amount=claimed,
        count=len(calls),
        calls=[],
        more=[],
        words=words,
    )
    return _open_claim(settlement, partner, claim, calls, actor)


def _open_claim(
    settlement: SharedAccounts, partner: str, claim: Claim, calls: Sequence[DisputedCall], actor: str
) -> Dispute:
    letter = _send_claim(settlement, partner, claim, calls)
    settlement.send_before_step(partner, [signed_step(letter, "open", actor)])
    opened = settlement.submit_dispute_step(
        DisputeStep(partner, Step.OPEN, DisputeOpening(claim.reason, claim.statement), None, letter, None)
    )
    return summarize_dispute(settlement.member_id, find_dispute(settlement, opened.hex(), partner))


def _choose_calls(
    account: SharedAccountState, days: Days, reason: DisputeReason, choice: CallFilter, records: Sequence[str]
) -> SelectedCalls:
    """Return the calls of a new claim: as many as its messages can name. Raises ConfigError if there are none."""
    partner = account.partner
    is_taken = _find_taken(account.cases, account.mail, account.own)
    chosen = select_calls(
        account.tables, partner, days, own=account.own, reason=reason, choice=choice, is_taken=is_taken
    )
    calls = _find_calls_of_records(chosen.calls, records) if records else chosen.calls
    if not calls:
        raise _no_calls_error(partner, reason, chosen.unpriced, has_disputes=bool(account.cases))
    if len({account.billing_on(days[1]).currencies[call.charged_by] for call in calls}) > 1:
        hint = "Open a dispute for each direction"
        raise ConfigError(
            "these calls are charged in two currencies", where=Setting("direction"), hint=hint, reason="required"
        )
    return SelectedCalls(_nameable(calls), 0 if records else chosen.unpriced)


def _claim_currency(account: SharedAccountState, days: Days, calls: Sequence[DisputedCall]) -> str:
    """Return the currency of a claim. Raises ConfigError if it is ambiguous: only the calls of a claim can tell it."""
    first, second = currencies = account.billing_on(days[1]).currencies
    if not calls and first != second:
        text = (
            f"this period is billed in both {first} and {second}, so a claim must include calls rather than "
            "only an amount"
        )
        hint = "Select the calls in one direction, or propose a debit note in the currency of your claim"
        raise ConfigError(text, where=Setting("amount"), hint=hint, reason="conflict")
    return currencies[calls[0].charged_by if calls else 0]


def _nameable(calls: Sequence[DisputedCall]) -> list[DisputedCall]:
    """Return the first calls, as many as fit into the messages of a claim. The others need another dispute."""
    return [call for part in islice(split_for_messages(calls), CALL_MESSAGES_MAX + 1) for call in part]


def _check_threshold(account: SharedAccountState, days: Days, currency: str, lump_sum: int) -> None:
    """Raise ConfigError if the agreement allows no dispute about so small a difference.

    lump_sum: the amount of a claim that is not about calls, otherwise 0.
    """
    groups = [one for one in account.books.groups if days[0] <= one.day <= days[1] and one.currency == currency]
    charges = sum(group.counted(Basis(account.own)).amount for group in groups)
    difference = lump_sum or sum_differences(groups).get(currency, Difference()).amount
    limit = account.threshold_on(days[1]).limit_for(charges)
    if limit and difference <= limit:
        if not lump_sum and (unknown := sum(group.unknown.calls for group in groups)):
            raise _unknown_prices_error(account.partner, unknown)
        raise ConfigError(
            "the difference is within the dispute threshold of your agreement",
            where=account.partner,
            expected=f"more than {format_amount(limit)} {currency}",
            actual=f"{format_amount(difference)} {currency}",
        )


def select_claimable_calls(
    settlement: SharedAccounts,
    tables: DatabaseReader,
    partner: str,
    days: Days,
    reason: str,
    choice: CallFilter = ALL_CALLS,
) -> SelectedCalls:
    """Return the calls that ``open_dispute`` would claim. Raises LedgerError."""
    settlement.check_member(partner)
    raise_first(find_unfinished(read_calendar(tables, partner), days))
    why = parse_reason(reason)
    own = member_index(settlement.member_id, partner)
    if not is_about_single_calls(why, choice):
        return SelectedCalls([], 0)
    mail = settlement.correspondence(partner)
    is_taken = _find_taken(read_disputes(settlement, partner, mail), mail, own)
    chosen = select_calls(tables, partner, days, own=own, reason=why, choice=choice, is_taken=is_taken)
    return chosen._replace(calls=_nameable(chosen.calls))


def answer_dispute(
    settlement: SharedAccounts, dispute_id: str, step: str, *, amount: str = "", comment: str = "", actor: str = ""
) -> Dispute:
    """Take a step in a dispute, and return its new state.

    step: ``accept``, ``reject``, ``counter``, ``withdraw`` or ``refer``. amount: of a counter-offer; for ``accept``,
    the offer that the user has seen, or empty. A lower offer for our rejected claim returns a new dispute.
    Raises LedgerError.
    """
    case = find_dispute(settlement, dispute_id)
    taken = Step[step.upper()]
    if taken is Step.COUNTER and _can_be_lowered(case, settlement.member_id):
        return _lower_claim(settlement, case, parse_amount(amount), normalize_comment(comment), actor)
    check_step_is_allowed(case, settlement.member_id, taken)
    name = case.state.dispute_id
    words = normalize_comment(comment)
    standing = 0 if case.standing is None else case.standing.amount
    if taken is Step.ACCEPT and amount and parse_amount(amount) != standing:
        raise ConfigError(
            "does not match the current claim or offer",
            where=Setting("amount"),
            expected=f"{format_amount(standing)} {case.currency}",
            actual=f"{format_amount(parse_amount(amount))} {case.currency}",
            hint="Review the dispute again",
            reason="conflict",
        )
    messages = [signed_step(name, step.lower(), actor)]
    if taken is Step.COUNTER:
        if case.claim is None:
            raise ConfigError("cannot counter a claim that cannot be read", where=dispute_id, hint="Reject it instead")
        offered = parse_amount(amount)
        _check_claimed_amount(offered, case.claim.whole, case.currency)
        claim = msgspec.structs.replace(case.claim, dispute_id=name, amount=offered, calls=[], more=[], words=words)
        messages.append(MessageContents(claim=claim))
    elif words:
        messages.append(MessageContents(said=StepComment(name, taken, words)))
    sent = settlement.send_before_step(case.partner, messages)
    document = sent[-1] if taken is Step.COUNTER else None
    settlement.submit_dispute_step(DisputeStep(case.partner, taken, None, name, document, None))
    return summarize_dispute(settlement.member_id, find_dispute(settlement, name.hex(), case.partner))


def _can_be_lowered(case: DisputeCase, own: str) -> bool:
    """Return whether the partner has rejected our claim, or our last offer for it."""
    is_ours = case.opener == own and case.state.said_by == case.state.opened_by
    return is_ours and case.state.stage is DisputeStage.REJECTED and case.claim is not None


def _lower_claim(settlement: SharedAccounts, case: DisputeCase, amount: int, words: str, actor: str) -> Dispute:
    """Replace a rejected claim with a lower one for the same calls, and return the new dispute.

    The chain lets no carrier make two offers in a row. The new claim is opened first, so a failure loses neither.
    """
    assert case.claim is not None
    partner = case.partner
    rejected = (case.standing or case.claim).amount
    if not 0 < amount < rejected:
        raise ConfigError(
            "the offer must be positive, and lower than the amount that was rejected",
            where=Setting("amount"),
            expected=f"less than {format_amount(rejected)} {case.currency}",
            actual=f"{format_amount(amount)} {case.currency}",
            reason="conflict",
        )
    mail = settlement.correspondence(partner)
    _check_dispute_limit(read_disputes(settlement, partner, mail), settlement.member_id)
    statements = SharedStatements(case.pair, mail, settlement.statements_with(partner))
    # A statement that was sent since has replaced the disputed one on the chain.
    statement = (case.days and statements.find_disputable(case.days)) or case.claim.statement
    claim = msgspec.structs.replace(case.claim, statement=statement, amount=amount, calls=[], more=[], words=words)
    opened = _open_claim(settlement, partner, claim, claimed_calls(case.claim, mail), actor)
    comment = f"Replaced by a lower claim of {format_amount(amount)} {case.currency}"
    answer_dispute(settlement, case.state.dispute_id.hex(), "withdraw", comment=comment, actor=actor)
    return opened


def submit_award(settlement: SharedAccounts, dispute_id: str, signed: SignedAward, *, actor: str = "") -> Dispute:
    """Submit the arbiter's award, and send it to the partner. Raises LedgerError.

    If the award is already on the chain, it is not submitted again.
    """
    case = find_dispute(settlement, dispute_id)
    award = signed.award
    state = case.state
    where = dispute_id
    if (award.chain_id, award.dispute_id) != (settlement.signer.chain_id, state.dispute_id):
        raise ConfigError("the award belongs to another dispute", where=where, actual=award.dispute_id.hex()[:8])
    if state.rules.arbiter is None or not is_signed_by(signed, state.rules.arbiter):
        raise ConfigError("the award is not signed by the arbiter named in your agreement", where=where)
    if case.claim is not None and award.amount > case.claim.whole:
        actual = f"{format_amount(award.amount)} {case.currency}"
        raise ConfigError("the award exceeds the disputed amount", where=where, actual=actual)
    digest = award_document_digest(award)
    is_known = state.stage is DisputeStage.DECIDED and state.document == digest
    if not is_known:
        check_step_is_allowed(case, settlement.member_id, Step.DECIDE)
    if case.award is None:
        send = settlement.send_messages if is_known else settlement.send_before_step
        send(case.partner, [MessageContents(award=signed)])
    if not is_known:
        settlement.send_before_step(case.partner, [signed_step(state.dispute_id, "decide", actor)])
        settlement.submit_dispute_step(
            DisputeStep(case.partner, Step.DECIDE, None, state.dispute_id, digest, signed.signature)
        )
    return summarize_dispute(settlement.member_id, find_dispute(settlement, state.dispute_id.hex(), case.partner))


def summarize_dispute(own: str, case: DisputeCase) -> Dispute:
    """Return a dispute as it is shown to users. own: name of this member."""
    state = case.state
    claim = case.claim
    first, last = ("", "") if case.days is None else (format_period((day, day)) for day in case.days)
    steps = [Step.COUNTER] * _can_be_lowered(case, own) + allowed_steps(state, member_index(own, case.partner))
    return Dispute(
        id=state.dispute_id.hex(),
        partner=case.partner,
        opened_by=case.opener,
        reason=reason_name(state.reason),
        first_day=first,
        last_day=last,
        currency=case.currency,
        stage=state.stage.name.lower(),
        turn=[step.name.lower() for step in steps],
        due_ms=state.due_ms,
        unanswered=outcome_if_unanswered(state),
        claimed=None if claim is None else format_amount(claim.amount),
        standing=None if case.standing is None else format_amount(case.standing.amount),
        result=None if case.result is None else format_amount(case.result),
        calls=0 if claim is None else claim.count,
        replaces=case.replaces.hex(),
        replaced_by=case.replaced_by.hex(),
        course=[
            DisputeStepSummary(
                event.time_ms,
                event.member_id,
                event.step,
                format_amount(event.claim.amount)
                if event.claim
                else format_amount(event.award.amount)
                if event.award
                else None,
                event.words,
                event.actor,
            )
            for event in case.course
        ],
    )


def outcome_if_unanswered(state: DisputeState) -> str:
    """Return the outcome of a dispute if nobody acts before its deadline; empty if it has no deadline."""
    return "" if state.due_ms is None else disputes.stage_if_unanswered(state).name.lower()


def check_step_is_allowed(case: DisputeCase, own: str, step: Step) -> None:
    """Raise ConfigError for a step that this member may not take now."""
    allowed = allowed_steps(case.state, member_index(own, case.partner))
    if step in allowed:
        return
    if step is Step.REFER and case.state.rules.arbiter is None:
        hint = "Name an arbiter in your next agreement"
        raise ConfigError("your agreement does not name an arbiter", where=case.partner, hint=hint)
    stage = case.state.stage.name.lower()
    expected = " or ".join(each.name.lower() for each in allowed) or f"no action until {case.partner} responds"
    raise ConfigError(
        "the dispute is closed" if is_over(case.state) else "you cannot take this action at this stage of the dispute",
        where=case.state.dispute_id.hex()[:8],
        expected="" if is_over(case.state) else expected,
        actual="" if is_over(case.state) else f"{step.name.lower()} while the dispute is {stage}",
    )


# -- messages of a dispute -------------------------------------------------------------------------------------------


def _find_taken(cases: Sequence[DisputeCase], mail: Correspondence, own: Side) -> IsTaken:
    """Return the test for calls that cannot be claimed, because another dispute has them.

    A withdrawn claim can be made again, and a dropped one if its call has changed since.
    """
    taken = set[str | None]()
    dropped = set[tuple[object, ...]]()
    for case in cases:
        for call in map(to_claimed_call, claimed_calls(case.claim, mail)):
            if case.state.stage is DisputeStage.DROPPED:
                dropped.add((call.records[own], call.records[1 - own], call.seconds[own], call.seconds[1 - own]))
            elif case.state.stage is not DisputeStage.WITHDRAWN:
                taken.update(filter(None, call.records))
    return lambda records, seconds: not taken.isdisjoint(records) or (*records, *seconds) in dropped


def _find_calls_of_records(calls: Sequence[DisputedCall], records: Sequence[str]) -> list[DisputedCall]:
    """Return the calls that have one of these records. Raises ConfigError for a record that none of them has."""
    places = {side.record_place: call for call in calls for side in call.sides if side is not None}
    if missing := [record for record in records if record not in places]:
        hint = "It has changed, or is already disputed. Review the calls again"
        raise ConfigError("a selected call cannot be claimed", where="records", actual=missing[0], hint=hint)
    wanted = {id(places[record]) for record in records}
    return [call for call in calls if id(call) in wanted]


def _send_claim(settlement: SharedAccounts, partner: str, claim: Claim, calls: Sequence[DisputedCall]) -> bytes:
    """Send a claim with its calls to a partner, and return the id of the message that contains the claim.

    Calls that do not fit into this message are sent first, in messages of their own.
    """
    first, *rest = split_for_messages(calls)
    more = (
        settlement.send_before_step(partner, [MessageContents(calls=CallList(part)) for part in rest]) if rest else []
    )
    (letter,) = settlement.send_before_step(
        partner, [MessageContents(claim=msgspec.structs.replace(claim, calls=first, more=more))]
    )
    return letter


def _check_dispute_limit(cases: Sequence[DisputeCase], own: str) -> None:
    count = sum(case.opener == own and not is_over(case.state) for case in cases)
    if count >= DISPUTES_PER_MEMBER_MAX:
        hint = "Wait for a response, or withdraw a dispute"
        expected = f"fewer than {DISPUTES_PER_MEMBER_MAX}"
        raise ConfigError(
            "you have too many open disputes", where=cases[0].partner, expected=expected, actual=count, hint=hint
        )


def _check_claimed_amount(amount: int, maximum: int, currency: str) -> None:
    if amount > maximum:
        raise ConfigError(
            "the amount exceeds the disputed amount",
            where=Setting("amount"),
            expected=f"at most {format_amount(maximum)} {currency}",
            actual=f"{format_amount(amount)} {currency}",
            reason="conflict",
        )


def _unknown_prices_error(partner: str, unpriced: int) -> ConfigError:
    text = f"the amount to claim is not known yet, because the prices are unknown for {count_calls(unpriced)}"
    return ConfigError(text, where=partner, hint=UNKNOWN_PRICES_HINT)


def _no_calls_error(partner: str, reason: DisputeReason, unpriced: int, *, has_disputes: bool) -> ConfigError:
    if unpriced:
        return _unknown_prices_error(partner, unpriced)
    hint = "Check any filters, and the list of differences" + (
        "; calls that are already disputed are excluded" if has_disputes else ""
    )
    hint += ". Otherwise, specify the amount you are claiming" if reason is DisputeReason.TIME_ZONE else ""
    return ConfigError(f"no calls match this dispute reason: {REASONS[reason]}", where=partner, hint=hint)
