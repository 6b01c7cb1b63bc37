"""Compares the calls of a claim with our own database.

Source: docs/settle/disputes.md, "Open a dispute".
"""

from collections.abc import Collection
from typing import Annotated, Any, Final

import msgspec

from ledgerd.base.schemas.types import choices
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.entries import member_index
from ledgerd.carrier.billing.postings.posting import sum_never_billed
from ledgerd.carrier.billing.statements.account_log import open_account
from ledgerd.carrier.billing.statements.account_views import VIEW_WAIT_S
from ledgerd.carrier.settlement.calls.disputed_calls import CallFilter, RecordedCall, read_recorded_calls
from ledgerd.carrier.settlement.disputes.disputes import select_claimable_calls
from ledgerd.carrier.settlement.history.dispute_history import claimed_calls, find_dispute
from ledgerd.carrier.settlement.messages.claims import CallSide, DisputedCall
from ledgerd.carrier.settlement.statements.shared_accounts import SharedAccounts
from ledgerd.rating.money import format_amount, format_price
from ledgerd.rating.periods import Days
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING

PREVIEW_CALLS: Final = 1_000
"""Number of calls that a node's web page shows before a dispute is opened."""


class ComparedCall(msgspec.Struct, frozen=True):
    """A call in a claim, compared with your database. Fields are null if a record is missing."""

    start: str
    """Start of the call in your database, e.g. ``2027-01-04T09:12:41Z``; empty if the call is not found."""
    direction: Annotated[str, choices("incoming", "outgoing")]
    destination: str
    seconds_ours: int | None
    seconds_theirs: int | None
    price_ours: str | None
    price_theirs: str | None
    gain: str
    """The amount owed to the carrier that opens the dispute if its record is correct."""
    record_ours: str | None
    record_theirs: str | None
    doubt: str
    """How your database differs from the claim; empty if they match."""


class ClaimPreview(msgspec.Struct, frozen=True):
    """The calls that a claim would contain, largest amount first."""

    calls: list[ComparedCall]
    """At most 1,000 calls."""
    total: int
    unpriced: int
    """Further calls that cannot be claimed yet, because a price is unknown."""
    amount: str
    """The total amount owed to you for these calls if your records are correct."""


def compare_claimed_calls(
    settlement: SharedAccounts, tables: DatabaseReader, dispute_id: str, *, partner: str = ""
) -> list[ComparedCall]:
    """Return the calls of a dispute, compared with our database, the largest amounts first. Raises ConfigError."""
    case = find_dispute(settlement, dispute_id, partner)
    own = member_index(settlement.member_id, case.partner)
    opener = case.state.opened_by
    calls = claimed_calls(case.claim, settlement.correspondence(case.partner))
    known = read_recorded_calls(
        tables, case.partner, [side.record_place for call in calls for side in call.sides if side is not None]
    )
    return [_compare_with_database(call, own, opener, known) for call in calls]


def read_never_billed(settlement: SharedAccounts, tables: DatabaseReader, dispute_id: str) -> str | None:
    """Return how much of a claim's whole no agreed statement has billed; None if that is not known yet.

    Raises LedgerError.
    """
    case = find_dispute(settlement, dispute_id)
    with open_account(settlement, tables, case.partner, wait_s=VIEW_WAIT_S) as account:
        amount = sum_never_billed(account.books, case.state.dispute_id) if account.is_synced else None
    return None if amount is None else format_amount(amount)


def preview_claim(
    settlement: SharedAccounts,
    tables: DatabaseReader,
    partner: str,
    days: Days,
    reason: str,
    choice: CallFilter,
    *,
    records: Collection[str] = (),
) -> ClaimPreview:
    """Return the calls that a claim would contain if a dispute was opened now. Raises LedgerError.

    records: their calls are listed first, however small they are.
    """
    own = member_index(settlement.member_id, partner)
    chosen = select_claimable_calls(settlement, tables, partner, days, reason, choice)

    def is_other(call: DisputedCall) -> bool:
        return not any(side.record_place in records for side in call.sides if side)

    calls = sorted(chosen.calls, key=is_other)[:PREVIEW_CALLS]
    known = read_recorded_calls(tables, partner, [side.record_place for call in calls for side in call.sides if side])
    rows = [_compare_with_database(call, own, own, known) for call in calls]
    return ClaimPreview(
        rows, len(chosen.calls), chosen.unpriced, format_price(sum(call.gain_for(own) for call in chosen.calls))
    )


def _compare_with_database(
    call: DisputedCall, own: int, opener: int, recorded_calls: dict[str, RecordedCall]
) -> ComparedCall:
    """Compare a claimed call with our database. recorded_calls: the calls of the database, by record."""
    ours = call.sides[own]
    theirs = call.sides[1 - own]
    found = next(
        (
            recorded_calls[side.record_place]
            for side in (ours, theirs)
            if side is not None and side.record_place in recorded_calls
        ),
        None,
    )
    facts: dict[str, Any] = {}
    for name, side in (("ours", ours), ("theirs", theirs)):
        facts[f"seconds_{name}"] = None if side is None else side.seconds
        facts[f"price_{name}"] = None if side is None else format_price(side.amount)
        facts[f"record_{name}"] = None if side is None else side.record_place
    return ComparedCall(
        start="" if found is None else found.start.strftime("%Y-%m-%dT%H:%M:%SZ"),
        direction=INCOMING if call.charged_by == own else OUTGOING,
        destination=call.destination,
        gain=format_price(call.gain_for(opener)),
        doubt=_find_deviation(ours, theirs, found),
        **facts,
    )


def _find_deviation(ours: CallSide | None, theirs: CallSide | None, recorded: RecordedCall | None) -> str:
    """Return the first difference between a claimed call and our database; empty if there is none.

    ours, theirs: both carriers' sides of the call, as the claim states them. recorded: the call in our database.
    """
    if recorded is None:
        return "this call is not in your database"
    for name, side, (record, seconds, units) in (
        ("your", ours, recorded.ours),
        ("the partner's", theirs, recorded.theirs),
    ):
        if (None if side is None else side.record_place) != record:
            return f"in your database, {name} record is {record or 'missing'}"
        if side is not None and side.seconds != seconds:
            return f"in your database, {name} record shows {seconds} s"
        if side is not None and units is not None and side.amount != units:
            return f"in your database, {name} record is priced at {format_price(units)}"
    return ""
