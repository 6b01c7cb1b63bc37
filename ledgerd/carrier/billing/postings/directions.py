"""Finds calls that may be billed in the wrong direction, or with the wrong partner, because of a trunk's assignment.

A record does not show the direction of its call: each carrier takes it from its own trunks. So two records match even
if both carriers have the call as outgoing. Each function here covers one kind of evidence that a carrier has of this.

Source: docs/settle/balances.md, "Amounts in doubt".
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from ledgerd.carrier.billing.postings.books import NOTHING, BilledStatement, Books, CallGroup, Sums
from ledgerd.carrier.billing.postings.entries import SIDES, Cause, Side, other_side
from ledgerd.carrier.billing.postings.lines import describe_size
from ledgerd.carrier.billing.postings.views import Gap
from ledgerd.rating.periods import Days, format_day, format_period

ONE_SIDED_CALLS_MIN: Final = 10
"""Fewer calls without a second record are ordinary differences."""
LATE_DAYS: Final = 2
"""For this many days after a call's day, a carrier that has recorded nothing since may just be late."""
_REPAIR: Final = "then apply the current trunks, as a correction, to the calls since"


class AssumedCalls(NamedTuple):
    """Calls whose direction our trunks do not confirm."""

    day: int
    height: int
    """The last block that changed one of them."""
    first_utc_day: int
    calls: int
    seconds: int
    trunk: str
    """The trunk of one of them; empty if it is unknown."""


def is_to_be_billed(books: Books, day: int, height: int, days: Days | None) -> bool:
    """Return whether a call is on the statement of an open period, or with None on any later statement."""
    if books.billed_on(day, height) is not None:
        return False
    return days is None or days[0] <= day <= days[1] or day in books.closed_by


def find_assumed(assumed: Sequence[AssumedCalls]) -> Iterator[Gap]:
    """Yield the doubt about calls whose direction our trunks do not confirm."""
    if not assumed:
        return
    calls = sum(each.calls for each in assumed)
    seconds = sum(each.seconds for each in assumed)
    trunk = max(assumed, key=lambda each: (each.calls, each.trunk)).trunk
    # The name is from a CDR, and is printed on terminals and in PDFs.
    example = f", e.g. on trunk {trunk}" if trunk and trunk.isascii() and trunk.isprintable() else ""
    text = (
        "Amount in doubt: the direction (incoming or outgoing) had to be assumed for "
        f"{describe_size(calls, seconds)}{example}. "
        f"Set the correct direction for each trunk, {_REPAIR} {format_day(min(one.first_utc_day for one in assumed))}"
    )
    yield Gap("direction", calls, seconds, text)


def find_reversed(
    groups: Sequence[CallGroup], statement: BilledStatement, first_utc_day: int, *, is_outdated: bool
) -> Iterator[Gap]:
    """Yield the doubt about calls that a statement has in the other direction.

    is_outdated: its calls were read again since, so the trunks may be right by now. Otherwise it is the partner's.

    Only calls that have not changed since the statement was made are compared. If both carriers agree on their
    directions, the statement has at least these in each direction, whatever is missing or late.
    """
    first, last = statement.days
    basis = statement.basis
    known = [group for group in groups if first <= group.day <= last and max(group.heights) <= statement.height]
    lines = [entry for entry in statement.entries if entry.causes == Cause.CALLS]
    stated = [_total(Sums(one.calls, one.seconds) for one in lines if one.charged_by == side) for side in SIDES]
    for side in SIDES:
        other = other_side(side)
        paired = _total(group.counted(basis) for group in known if group.charged_by == side and all(group.heights))
        opposite = _total(group.counted(basis) for group in known if group.charged_by == other)
        calls = min(paired.calls - stated[side].calls, stated[other].calls - opposite.calls)
        seconds = min(paired.seconds - stated[side].seconds, stated[other].seconds - opposite.seconds)
        # As many calls may be reversed in each direction, which only the seconds show.
        if calls > 0 or (calls == 0 and seconds > 0):
            calls = max(calls, 1)
            seconds = max(seconds, 0)
            size = describe_size(calls, seconds)
            period = format_period(statement.days)
            text = (
                f"Amount in doubt: the statement for {period} is out of date, and has at least {size} in the wrong "
                "direction. Send a new statement"
                if is_outdated
                else f"Amount in doubt: the partner's statement for {period} shows that you both count at least "
                f"{size} as {'outgoing' if side == basis.sender else 'incoming'}. Find and correct the trunk with the "
                f"wrong direction, {_REPAIR} {format_day(first_utc_day)}"
            )
            yield Gap("reversed", calls, seconds, text)
            return


def find_one_sided(books: Books, days: Days | None, today: int, explained: Sequence[Days] = ()) -> Iterator[Gap]:
    """Yield the doubt about each direction in which one carrier records no calls, or no longer does.

    days: the period of a statement; None for the whole account. explained: periods with a clock offset.
    """
    paired = [group for group in books.groups if all(group.heights) or not any(group.heights)]
    last_paired = [max((group.day for group in paired if group.charged_by == side), default=0) for side in SIDES]
    last_due = max(*last_paired, today - LATE_DAYS - 1)
    for side in SIDES:
        total = _total(
            _with_known_direction(group, books.own)
            for group in books.groups
            if (group.charged_by, group.outcome, group.records) == (side, "differs", (None, None))
            and last_paired[side] < group.day <= last_due
            and not any(first <= group.day <= last for first, last in explained)
            and is_to_be_billed(books, group.day, max(group.heights), days)
        )
        if total.calls >= ONE_SIDED_CALLS_MIN:
            direction = "incoming" if side == books.own else "outgoing"
            since = f" after {format_day(last_paired[side])}" if last_paired[side] else ""
            text = (
                f"Amount in doubt: every {direction} call{since} was recorded by only one carrier, "
                f"{describe_size(total.calls, total.seconds)} in total. Check on both sides that the trunks for both "
                "directions are assigned to the right partner, and withdraw any calls that went to the wrong one"
            )
            yield Gap("one-sided", total.calls, total.seconds, text)


def _with_known_direction(group: CallGroup, own: Side) -> Sums:
    """Return the calls that one carrier recorded. The direction of the partner's calls arrives with their price."""
    ours = group.recorded[own]
    theirs = group.recorded[other_side(own)]
    return Sums(ours.calls + theirs.calls - theirs.unpriced, ours.seconds + theirs.seconds - theirs.unpriced_seconds)


def _total(sums: Iterable[Sums]) -> Sums:
    total = NOTHING
    for each in sums:
        total = total.plus(each)
    return total
