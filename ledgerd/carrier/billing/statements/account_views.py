"""Reads an account, a statement, or the calls of a statement, for the commands and the page.

Source: docs/settle/balances.md, "See the account".
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from itertools import takewhile
from typing import Any, Final, Literal

import msgspec

from ledger.errors import ConfigError, StoreError
from ledger.state.agreements import pair_of
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.balance import (
    statement_gaps,
    statement_lines,
    statement_payments,
    statement_places,
)
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.books import Basis, Books, CallGroup
from ledgerd.carrier.billing.postings.entries import SIDES, Cause, Entry, Side, make_entry, member_index, other_side
from ledgerd.carrier.billing.postings.lines import (
    UNREAD_GAP,
    make_gap,
    make_lines,
    make_payments,
    under_current_disputes,
)
from ledgerd.carrier.billing.postings.obstacles import known_differences, tolerated_differences
from ledgerd.carrier.billing.postings.posting import Draft, draft_statement
from ledgerd.carrier.billing.postings.views import (
    Account,
    AccountPeriod,
    BilledCalls,
    EarlierDraft,
    Gap,
    Line,
    Obstacle,
    Payment,
    PostedCall,
    StatementReview,
)
from ledgerd.carrier.billing.statements.account_log import AccountLog, open_account, open_period
from ledgerd.carrier.billing.statements.account_state import AccountState, find_unfinished
from ledgerd.carrier.billing.statements.statement_bills import with_closed_bill
from ledgerd.carrier.billing.statements.statement_history import SentStatement, StatementHistory
from ledgerd.carrier.billing.statements.statements import draft_digest
from ledgerd.carrier.billing.sums.account_calls import iter_calls, read_events, read_left_out
from ledgerd.carrier.billing.sums.call_sums import make_gaps
from ledgerd.rating.currencies import PlacesOf
from ledgerd.rating.money import format_price, to_call_units
from ledgerd.rating.periods import DAYS_MAX, Days, format_day, format_period, is_within, overlaps, parse_period_days

VIEW_WAIT_S: Final = 3.0
"""Time to wait for the service to read the latest final block, before an account is shown with that gap."""
PeriodState = Literal["running", "due", "sent", "received", "agreed", "superseded"]


def read_account(log: AccountLog, tables: DatabaseReader, partner: str) -> Account:
    """Return the account with a partner. Raises LedgerError."""
    with open_account(log, tables, partner, wait_s=VIEW_WAIT_S) as account:
        return describe_account(account)


def describe_account(account: AccountState) -> Account:
    """Return an account as users see it. Raises LedgerError."""
    today = account.calendar.day_of(now_ms())
    first_day = min((terms.first_day for terms in account.terms), default=today)
    days = first_day - 1, today + 1
    gaps = [*account.find_doubts(), *make_gaps(account.sums, days), *read_left_out(account.tables, days)]
    if (frozen := account.books.frozen_calls(account.list_deletion_reports())).calls:
        gaps.append(make_gap("frozen", frozen.calls, frozen.seconds))
    common = Account(
        partner=account.partner,
        cycle=account.billing_on(today).cycle,
        time_zone=account.calendar.zone_on(today),
        periods=sorted(list_periods(account), key=lambda one: (one.last_day, one.first_day), reverse=True),
        adjustments=list_adjustments(account),
        gaps=gaps if account.is_synced else [UNREAD_GAP, *gaps],
        notes=[],
        corrections=[],
    )
    return account.describe(common)


def list_periods(account: AccountState) -> Iterator[AccountPeriod]:
    """Yield the periods that have a statement or calls."""

    def make(days: Days, state: PeriodState, digest: bytes, payments: list[Payment]) -> AccountPeriod:
        return AccountPeriod(
            format_period(days), format_day(days[0]), format_day(days[1]), state, digest.hex(), payments
        )

    books = account.books
    history = account.history
    in_force = {statement.digest for statement in books.in_force}
    for agreed in history.agreed:
        sent = history.find(agreed.digest)
        payments = [] if sent is None else statement_payments(sent.statement, sent.details)
        yield make(agreed.days, "agreed" if agreed.digest in in_force else "superseded", agreed.digest, payments)
    pending = _find_pending(account)
    latest = history.latest_pending()
    for days in pending:
        sent = latest[days]
        state: PeriodState = "sent" if sent.basis.sender == account.own else "received"
        yield make(days, state, sent.digest, statement_payments(sent.statement, sent.details))
    unbilled = account.group_unbilled(pending)
    next_days = min([*pending, *unbilled], default=None)
    for days, groups in unbilled.items():
        ours = _draft_unbilled(books, groups, days, Basis(account.own, is_one_sided=True), pending)
        stated = [*_draft_unbilled(books, groups, days, Basis(account.own), pending)]
        stated += account.adjustments if days == next_days else ()
        payments, total = (make_payments(each, account.members, account.places_of) for each in (ours, stated))
        state = "running" if any(find_unfinished(account.calendar, days)) else "due"
        yield msgspec.structs.replace(make(days, state, b"", payments), total=[] if total == payments else total)


def list_adjustments(account: AccountState) -> list[Line]:
    """Return the open adjustments, rounded as on the next statement: together with the calls of its period."""
    if not account.adjustments:
        return []
    unbilled = account.group_unbilled(pending := _find_pending(account))
    days = min([*pending, *unbilled], default=None)
    calls = []
    if days is not None and days in unbilled:
        calls = _draft_unbilled(account.books, unbilled[days], days, Basis(account.own), pending)
    return _draft_lines(account, [*calls, *account.adjustments], account.places_of)[len(calls) :]


def _draft_lines(account: AccountState, entries: Sequence[Entry], places_of: PlacesOf) -> list[Line]:
    lines = make_lines(entries, account.members, places_of)
    return under_current_disputes(lines, account.members, account.history.read_rulings)


def _find_pending(account: AccountState) -> list[Days]:
    """Return the periods whose statements await a signature, unless a later one has all their days."""
    latest = account.history.latest_pending()
    pending = [days for days in latest if account.books.open_parts(days) == [days]]
    return [
        days
        for days in pending
        if not any(is_within(days, other) and latest[other].height > latest[days].height for other in pending)
    ]


def draft_calls(books: Books, days: Days, basis: Basis, counted: Sequence[Days]) -> list[Entry]:
    """Return the lines of an open period without the adjustments to others. counted: periods with rows of their own."""
    left_out = {day for first, last in counted for day in range(max(first, days[0]), min(last, days[1]) + 1)}
    return draft_statement(replace(books, statements=(), notes=()), days, basis, left_out).entries


def _draft_unbilled(
    books: Books, groups: Sequence[CallGroup], days: Days, basis: Basis, pending: Sequence[Days]
) -> list[Entry]:
    """Return the same as ``draft_calls``, which is slow for an account with many periods. groups: the period's."""
    # A ruling has the last day of its statement, which may have had more days than this period.
    if any(days[0] <= ruling.day <= days[1] + DAYS_MAX for ruling in books.rulings):
        return draft_calls(books, days, basis, pending)
    return _undisputed_entries(basis, tuple(groups), days)


@lru_cache(maxsize=8_192)
def _undisputed_entries(basis: Basis, groups: tuple[CallGroup, ...], days: Days) -> list[Entry]:
    return draft_statement(Books(basis.sender, groups), days, basis).entries


def review_statement(
    log: AccountLog, tables: DatabaseReader, partner: str, days: Days, *, ours: bool = False, in_order: bool = False
) -> StatementReview:
    """Return the agreed statement of a period, else the last one sent, else the one that we would send.

    ours: return the one that we would send, even if one was sent. in_order: return a draft as it will be once the
    earlier open periods are closed, as in ``list_periods``. Raises LedgerError.
    """
    with open_period(log, tables, partner, days, wait_s=VIEW_WAIT_S) as account:
        return review_period(account, days, ours=ours, in_order=in_order)


def review_period(account: AccountState, days: Days, *, ours: bool = False, in_order: bool = False) -> StatementReview:
    """Return the same as ``review_statement``, for an account from ``open_period``. Raises LedgerError."""
    partner = account.partner
    left_out = read_left_out(account.tables, days)
    if (agreed := _review_agreed(account.history, account.closed, partner, days, left_out)) is not None:
        return _with_stored_bill(agreed, account.history)
    if not account.terms:
        raise ConfigError("there is no agreement with this partner", where=partner)
    sent = None if ours else account.history.latest_pending().get(days)
    is_received = sent is not None and sent.basis.sender != account.own
    draft = account.draft(days, Basis(account.own) if sent is None else sent.basis)
    compared = account.draft(days, Basis(account.own, is_one_sided=True)).entries
    obstacles = [*account.find_damage(), *account.find_obstacles(days, draft, sent)]
    earlier = list(_list_earlier_drafts(account, days)) if sent is None and in_order else []
    if earlier and (order := _find_order_obstacle(account, days, draft, earlier[0].period)) is not None:
        obstacles.append(order)
        draft = draft._replace(entries=_of_period(draft.entries, days))
        compared = _of_period(compared, days)
    if sent is None:
        review = _review_draft(account, days, draft)
    else:
        review = _review_sent(account.history, partner, sent, "received" if is_received else "sent")
    places_of = account.places_of if sent is None else statement_places(sent.details)
    our_payments = make_payments(compared, account.members, places_of)
    if not is_received and our_payments == make_payments(draft.entries, account.members, places_of):
        compared = []
        our_payments = []
    review = msgspec.structs.replace(
        review,
        our_lines=_draft_lines(account, compared, places_of),
        our_payments=our_payments,
        differences=known_differences(draft, account.threshold_on(days[1])),
        tolerated=list(tolerated_differences(draft)),
        gaps=[*account.find_doubts(days), *_draft_gaps(account, draft), *left_out],
        obstacles=[each for each in obstacles if review.state != "sent" or not each.accept],
        earlier_drafts=earlier,
        notices=account.notices.get(days, []),
    )
    return account.with_bill(review)


def _with_stored_bill(review: StatementReview, history: StatementHistory) -> StatementReview:
    # Only a closing without a bill can still need the books. Its documents report their damage.
    with suppress(StoreError):
        return with_closed_bill(review, history.journal)
    return review


def follows_open_period(review: StatementReview) -> bool:
    """Return whether a draft leaves the adjustments and late fees to an earlier period."""
    return any(obstacle.code == "order" for obstacle in review.obstacles)


def _of_period(entries: Sequence[Entry], days: Days) -> list[Entry]:
    """Return the lines of a draft without its adjustments."""
    return [entry for entry in entries if entry.days == days and entry.causes != Cause.NOTE]


def _list_earlier_drafts(account: AccountState, days: Days) -> Iterator[EarlierDraft]:
    """Yield the open periods before some days, with the lines that they will have if they are closed in order."""
    unbilled = account.group_unbilled(pending := _find_pending(account))
    periods = [*pending, *unbilled]
    latest = account.history.latest_pending()
    # Damaged books are an obstacle of their own.
    with suppress(StoreError):
        periods += account.list_fee_periods(periods)
    for place, period in enumerate(sorted(each for each in periods if each[1] < days[0])):
        if period in pending:
            sent = latest[period]
            yield EarlierDraft(format_period(period), sent.digest.hex(), statement_lines(sent.statement, sent.details))
            continue
        currencies = account.billing_on(period[1]).currencies
        calls = _draft_unbilled(account.books, unbilled.get(period, []), period, Basis(account.own), pending)
        entries = [*(calls or (make_entry(period, Cause.CALLS, side, currencies[side]) for side in SIDES))]
        entries += account.adjustments if place == 0 else ()
        yield EarlierDraft(format_period(period), "", make_lines(entries, account.members, account.places_of))


def _find_order_obstacle(account: AccountState, days: Days, draft: Draft, earliest: str) -> Obstacle | None:
    """Return the obstacle for a draft whose adjustments or late fees belong on the earliest open period."""
    has_adjustments = _of_period(draft.entries, days) != draft.entries
    with suppress(StoreError):
        has_adjustments = has_adjustments or account.has_late_fees(days)
    if not has_adjustments:
        return None
    text = f"the adjustments to closed periods belong on the statement for {earliest}, which is still open"
    return Obstacle("order", text, "Settle that period first")


def _draft_gaps(account: AccountState, draft: Draft) -> Iterator[Gap]:
    if not account.is_synced:
        yield UNREAD_GAP
    if draft.waiting.calls:
        yield make_gap("waiting", draft.waiting.calls, draft.waiting.seconds)
    if draft.unpriced.calls:
        yield make_gap("unpriced", draft.unpriced.calls, draft.unpriced.seconds)
    if draft.unknown.calls:
        yield make_gap("unknown", draft.unknown.calls, draft.unknown.seconds)


def _new_review(partner: str, days: Days, zone: str, made_by: str, digest: str) -> StatementReview:
    first, last = map(format_day, days)
    return StatementReview(
        partner=partner,
        period=format_period(days),
        first_day=first,
        last_day=last,
        time_zone=zone,
        state="draft",
        made_by=made_by,
        digest=digest,
        lines=[],
        payments=[],
        our_lines=[],
        our_payments=[],
        differences=[],
        gaps=[],
        obstacles=[],
        signatures=[],
    )


def _review_draft(account: AccountState, days: Days, draft: Draft) -> StatementReview:
    zone = account.calendar.zone_on(days[1])
    members = account.members
    return msgspec.structs.replace(
        _new_review(account.partner, days, zone, members[account.own], draft_digest(draft)),
        lines=_draft_lines(account, draft.entries, account.places_of),
        is_own_records=account.history.is_own_records,
        payments=make_payments(draft.entries, members, account.places_of),
    )


def _review_sent(history: StatementHistory, partner: str, sent: SentStatement, state: str) -> StatementReview:
    period = sent.statement.period
    zone = "UTC" if sent.details is None else sent.details.zone
    return msgspec.structs.replace(
        _new_review(partner, sent.days, zone, period.members[period.made_by], sent.digest.hex()),
        state=state,
        is_own_records=history.is_own_records,
        lines=history.lines_of(sent),
        payments=statement_payments(sent.statement, sent.details),
        gaps=statement_gaps(sent.details),
        signatures=history.signatures(sent, is_agreed=state == "agreed"),
    )


def last_agreed(history: StatementHistory, days: Days) -> SentStatement | None:
    """Return the last statement that was agreed for exactly this period; None if there is none or it is unreadable."""
    digests = [statement.digest for statement in history.agreed if statement.days == days]
    return history.find(digests[-1]) if digests else None


def _review_agreed(
    history: StatementHistory, closed: Books, partner: str, days: Days, left_out: Sequence[Gap]
) -> StatementReview | None:
    """Return the agreed statement of a period. If it supersedes another, or the reverse, that is its obstacle."""
    sent = last_agreed(history, days)
    if sent is None:
        return None
    review = _review_sent(history, partner, sent, "agreed")
    wider = [each.days for each in closed.in_force if overlaps(each.days, days) and each.days != days]
    texts = [f"the agreed statement for {format_period(other)} supersedes this one" for other in wider]
    obstacles = [Obstacle("overlap", text, "Pay only that statement") for text in texts]
    replaced = [
        each.days
        for each in closed.statements
        if not wider and overlaps(each.days, days) and each.digest != sent.digest and each not in closed.in_force
    ]
    if replaced:
        text = f"this statement supersedes what was agreed for {', '.join(map(format_period, sorted(set(replaced))))}"
        obstacles.append(Obstacle("supersedes", text, "Deduct earlier payments"))
    return msgspec.structs.replace(review, gaps=[*review.gaps, *left_out], obstacles=obstacles)


def read_history(log: AccountLog, partner: str, tables: DatabaseReader | None) -> StatementHistory:
    """Return the statements with a partner. tables: for those that the chain's state no longer has."""
    log.check_member(partner)
    return log.read_statements(partner, [] if tables is None else read_events(tables, partner))


def find_agreed(
    log: AccountLog, partner: str, days: Days, tables: DatabaseReader | None = None
) -> StatementReview | None:
    """Return the agreed statement of a period, None if there is none.

    tables: for the records that were left out, and for statements that the chain's state no longer has.
    """
    history = read_history(log, partner, tables)
    closed = Books(member_index(log.member_id, partner), statements=history.agreed)
    agreed = _review_agreed(history, closed, partner, days, [] if tables is None else read_left_out(tables, days))
    return None if agreed is None else _with_stored_bill(agreed, history)


def iter_posted_calls(
    log: AccountLog, tables: DatabaseReader, review: StatementReview
) -> Iterator[PostedCall | BilledCalls]:
    """Yield the answered calls of a statement's period, priced as on the statement.

    They are followed by the late calls of each closed period that it adjusts. If calls that were billed have changed,
    only the sum of their earlier prices is known, so all calls of that period follow, and what was billed for them.
    """
    partner = review.partner
    history = read_history(log, review.partner, tables)
    own = member_index(log.member_id, partner)
    members = pair_of(log.member_id, partner)
    sent = None if review.state == "draft" else history.find(bytes.fromhex(review.digest))
    basis = Basis(own) if sent is None else sent.basis
    in_force = Books(own, statements=history.agreed).in_force
    earlier = Books(own, statements=list(takewhile(lambda each: each.digest.hex() != review.digest, in_force)))

    def read_calls(days: Days, adjusted_period: str) -> Iterator[PostedCall]:
        for height, *row in iter_calls(tables, partner, days):
            billed = earlier.billed_on(days[0], height) if adjusted_period else None
            is_late = billed is None and sent is not None and height > sent.cut_off
            call = _make_posted_call(row, members, own, basis if billed is None else billed.basis, is_late=is_late)
            yield call._replace(adjusted_period=adjusted_period, was_billed=billed is not None)

    yield from read_calls(parse_period_days(review.period), "")
    lines = [line for line in review.lines if not line.reference and line.period != review.period]
    for days in sorted(each.days for each in earlier.in_force):
        period = format_period(days)
        causes = defaultdict[tuple[str, str], set[str]](set)
        for line in (line for line in lines if line.period == period):
            causes[line.charged_by, line.currency].update(line.causes)
        changed = {direction for direction, why in causes.items() if why != {"late"}}
        for call in read_calls(days, period) if causes else ():
            direction = call.charged_by, call.currency
            if direction in changed or (direction in causes and not call.was_billed):
                yield call._replace(is_repriced=bool(causes[direction] & {"rate", "recount"}))
        yield from (row for row in _iter_billed(earlier, members, days) if (row.charged_by, row.currency) in changed)


def _make_posted_call(
    row: Sequence[Any], members: Sequence[str], own: Side, basis: Basis, *, is_late: bool
) -> PostedCall:
    start_ms, is_incoming, destination, outcome, currency, *sides = row
    charged_by = own if is_incoming else other_side(own)
    record, seconds, price = sides[:3] if basis.counts(charged_by, outcome) == own else sides[3:]
    prices = [None if each is None else format_price(to_call_units(each)) for each in (sides[2], sides[5], price)]
    return PostedCall(
        start_ms=start_ms,
        charged_by=members[charged_by],
        destination=destination,
        outcome=outcome,
        record_ours=sides[0],
        record_theirs=sides[3],
        seconds_ours=sides[1],
        seconds_theirs=sides[4],
        price_ours=prices[0],
        price_theirs=prices[1],
        currency=currency,
        seconds=seconds or 0,
        price=prices[2] if record and (seconds or price is not None) else format_price(0),
        is_late=is_late,
    )


def _iter_billed(books: Books, members: Sequence[str], days: Days) -> Iterator[BilledCalls]:
    """Yield the lines of the agreed statements for the calls of a closed period."""
    for statement in books.in_force:
        for entry in statement.entries:
            if entry.reference is None and days[0] <= entry.first_day <= days[1]:
                names = format_period(days), members[entry.charged_by], entry.currency, format_period(statement.days)
                yield BilledCalls(*names, entry.seconds, format_price(entry.amount))
