"""Collects the evidence in a partner's records that an account has calls in the wrong direction or at the wrong time.

Source: docs/settle/balances.md, "Amounts in doubt".
"""

from collections.abc import Iterator, Sequence

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.account_parts import Correction, CorrectionKind
from ledgerd.carrier.billing.postings.books import BilledStatement, CallGroup
from ledgerd.carrier.billing.postings.directions import find_one_sided, find_reversed, is_to_be_billed
from ledgerd.carrier.billing.postings.entries import other_side
from ledgerd.carrier.billing.postings.views import Gap
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.sums.call_sums import make_call_groups, read_call_sums
from ledgerd.carrier.billing.sums.clock_offsets import describe_offset, measure_offsets
from ledgerd.carrier.settlement.messages.correspondence import Correspondence
from ledgerd.rating.periods import Days, format_period, overlaps


def find_shared_doubts(account: AccountState, mail: Correspondence, days: Days | None) -> Iterator[Gap]:
    """Yield the doubts about an open period; with None, about any amount of the account."""
    books = account.books
    today = account.calendar.day_of(now_ms())
    statements = [
        each
        for each in _statements_to_compare(account)
        if days is None or overlaps(each.days, days) or each.days[0] in books.closed_by
    ]
    groups = _groups_at_cut_offs(account, statements)
    for statement in statements:
        first_day, _ = _utc_days(account, statement.days)
        is_outdated = _is_outdated(account, statement)
        doubts = _find_redirected(account, mail, statement) if is_outdated else []
        yield from doubts or find_reversed(groups, statement, first_day, is_outdated=is_outdated)
    unbilled = {group.day for group in books.groups if is_to_be_billed(books, group.day, max(group.heights), days)}
    # A call belongs to the day of the charging carrier's record, and ours may be on the day before or after.
    nearby = {day + step for day in unbilled for step in (-1, 1) if day + step not in books.closed_by}
    offsets = measure_offsets(account.tables, account.partner, account.calendar, unbilled | nearby)
    offsets = [offset for offset in offsets if any(offset.reach[0] <= day <= offset.reach[1] for day in unbilled)]
    yield from (describe_offset(account.partner, offset) for offset in offsets)
    yield from find_one_sided(books, days, today, [offset.reach for offset in offsets if not offset.is_paired])


def _find_redirected(account: AccountState, mail: Correspondence, statement: BilledStatement) -> list[Gap]:
    """Return the doubt about a statement if either carrier has corrected the direction of its calls since."""
    days = _utc_days(account, statement.days)
    calls = sum(
        len(correction.records)
        for _, message, correction in mail.account_messages(Correction)
        if correction.kind is CorrectionKind.REDIRECT
        and message.height > statement.height
        and overlaps((correction.first_day, correction.last_day), days)
    )
    text = (
        f"Amount in doubt: the statement for {format_period(statement.days)} is out of date, because the direction of "
        "calls was corrected. Send a new statement"
    )
    return [Gap("reversed", calls, 0, text)] if calls else []


def _statements_to_compare(account: AccountState) -> Iterator[BilledStatement]:
    """Yield the partner's statements that still show its view of the calls, and outdated ones in the account."""
    partner = other_side(account.own)
    books = account.closed
    history = account.history
    listed = {sent.digest: sent for sent in history.latest_pending().values()}
    pending = [
        BilledStatement(sent.digest, sent.days, sent.basis, sent.cut_off, sent.entries)
        for sent in (listed | {sent.digest: sent for sent in history.pending(partner).values()}).values()
        if books.open_parts(sent.days) == [sent.days]
    ]
    for statement in (*books.in_force, *pending):
        is_wanted = (
            statement.digest in listed if _is_outdated(account, statement) else statement.basis.sender == partner
        )
        # A legacy statement dates calls by its sender's clock, so it may have other calls.
        if is_wanted and not statement.basis.is_legacy:
            yield statement


def _is_outdated(account: AccountState, statement: BilledStatement) -> bool:
    """Return whether an agreement or a correction has had the calls of a statement read again since it was made."""
    first, last = _utc_days(account, statement.days)
    return any(
        change.height > statement.height
        and change.first_day <= last
        and (change.last_day is None or first <= change.last_day)
        for terms in account.terms
        for change in terms.changes
    )


def _utc_days(account: AccountState, days: Days) -> Days:
    return account.calendar.start_ms(days[0]) // DAY_MS, (account.calendar.start_ms(days[1] + 1) - 1) // DAY_MS


def _groups_at_cut_offs(account: AccountState, statements: Sequence[BilledStatement]) -> Sequence[CallGroup]:
    """Return the calls in groups that do not mix those of a statement with later ones."""
    groups = account.books.groups
    breakdown = account.breakdown
    cut_offs = {
        each.height
        for each in statements
        if each.height not in breakdown.cut_offs
        and any(each.days[0] <= group.day <= each.days[1] and max(group.heights) > each.height for group in groups)
    }
    if not cut_offs:
        return groups
    breakdown = breakdown._replace(cut_offs={*breakdown.cut_offs, *cut_offs})
    return make_call_groups(read_call_sums(account.tables, breakdown), breakdown)
