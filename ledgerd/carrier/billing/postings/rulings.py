"""Decides what disputed calls cost.

A settled dispute fixes the cost of each of its calls: the price by the respondent's record, and the call's share of
the result. Records, corrections and rates that come later do not change it. After a claim has lapsed, the respondent's
records count, for as long as the calls are as the claim stated them.

Source: docs/settle/disputes.md, "What a dispute decides".
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from ledgerd.carrier.billing.postings.books import Basis, Books, CallGroup, ClaimedCall, Ruling
from ledgerd.carrier.billing.postings.entries import Side, other_side
from ledgerd.rating.periods import DAYS_MAX


class DecidedCall(NamedTuple):
    """A call whose cost a dispute has decided."""

    ruling: Ruling
    claimed: ClaimedCall
    group: CallGroup | None
    """The call in our books; None if they do not have it as an answered call."""
    cost: int
    share: int = 0
    """Its part of the dispute's result, in the opener's favour."""

    @property
    def charged_by(self) -> Side:
        """Return the carrier that charges for the call."""
        return (self.claimed if self.group is None else self.group).charged_by


def decide_calls(books: Books) -> Iterator[DecidedCall]:
    """Yield the calls that disputes have decided. Each record is decided by at most one dispute."""
    groups = {record: group for group in books.groups for record in group.records if record is not None}
    taken = set[str]()
    # The first settlement of a call is final. A lapsed claim gives way to any later dispute about the same call.
    rulings = [ruling for outcome in ("settled", "open") for ruling in books.rulings if ruling.outcome == outcome]
    rulings += [ruling for ruling in reversed(books.rulings) if ruling.outcome == "lapsed"]
    for ruling in rulings:
        for claimed, share in zip(ruling.calls, _shares(ruling), strict=True):
            records = [record for record in claimed.records if record is not None]
            if not taken.isdisjoint(records):
                continue
            group = next((groups[record] for record in records if record in groups), None)
            if _has_false_currency(books, ruling, group):
                continue
            taken.update(records)
            if ruling.outcome == "settled":
                charged_by = (claimed if group is None else group).charged_by
                price = _respondent_price(books, ruling, claimed, group)
                cost = price + (share if charged_by == ruling.opener else -share)
                yield DecidedCall(ruling, claimed, group, cost, share)
            elif ruling.outcome == "lapsed" and group is not None and _is_as_claimed(group, claimed):
                yield DecidedCall(ruling, claimed, group, group.counted(Basis(other_side(ruling.opener))).amount)


def find_successor(rulings: Sequence[Ruling], dispute_id: bytes, height: int | None = None) -> Ruling | None:
    """Return the dispute that decides the calls of a lapsed one instead. height: only those opened by this block."""
    lapsed = next((each for each in rulings if (each.dispute_id, each.outcome) == (dispute_id, "lapsed")), None)
    if lapsed is None:
        return None
    records = {record for call in lapsed.calls for record in call.records} - {None}
    later = (each for each in rulings if lapsed.height < each.height <= (height or each.height))
    successors = [each for each in later if any(not records.isdisjoint(call.records) for call in each.calls)]
    return successors[-1] if successors else None


def lump_sum(ruling: Ruling, sender: Side, posted: int) -> int:
    """Return what a settled dispute gives the opener besides the cost of the calls that it names.

    That is the result of a claim about no calls. A legacy claim may also have more calls than it names:
    these are on the statement of ``sender`` by its own records.

    posted: the shares of the calls that the dispute decides. If it names others, which an earlier dispute has decided,
    the opener still gets no more than the result.
    """
    if ruling.outcome != "settled":
        return 0
    for_named_calls = max(sum(_shares(ruling)), posted)
    already_on_statement = unnamed_gain(ruling) if sender == ruling.opener else 0
    return ruling.result - for_named_calls - already_on_statement


def unnamed_gain(ruling: Ruling) -> int:
    """Return what the opener claims for calls that it does not name."""
    return ruling.whole - sum(_gain(call, ruling.opener) for call in ruling.calls)


def unconfirmed_price(call: DecidedCall) -> dict[str, int]:
    """Return by currency how far the price that a settled dispute starts from exceeds that of the respondent's record.

    The two differ only where the claim was taken at its word.
    """
    ruling = call.ruling
    group = call.group
    respondent = other_side(call.ruling.opener)
    price = call.cost - (call.share if call.charged_by == ruling.opener else -call.share)
    excess = {ruling.currency: price}
    if group is not None:
        is_late = group.heights[respondent] > ruling.height and not group.is_corrected
        # A record that arrived after the claim confirms that there was none.
        if not is_late or call.claimed.records[respondent] is not None:
            currency = group.currency or ruling.currency
            excess[currency] = excess.get(currency, 0) - group.recorded[respondent].amount
    return excess


def _gain(call: ClaimedCall, opener: Side) -> int:
    more = call.amounts[opener] - call.amounts[other_side(opener)]
    return more if call.charged_by == opener else -more


def _shares(ruling: Ruling) -> Iterator[int]:
    """Yield each call's share of the result, in proportion to what was claimed for it. No unit is lost by rounding."""
    gained = given = 0
    for call in ruling.calls:
        gained += _gain(call, ruling.opener)
        granted_so_far = ruling.result * gained // ruling.whole if ruling.whole else 0
        yield granted_so_far - given
        given = granted_so_far


def _respondent_price(books: Books, ruling: Ruling, claimed: ClaimedCall, group: CallGroup | None) -> int:
    """Return the price of a call by the respondent's record when the claim was made.

    The claim is taken at its word only if the price may have changed since. Otherwise a false price in a claim for a
    trifle would decide what the call costs.
    """
    respondent = other_side(ruling.opener)
    if group is None:
        is_forgotten = max(ruling.day - DAYS_MAX, 0) < books.final_before_day
        return claimed.amounts[respondent] if is_forgotten else 0
    recorded = group.recorded[respondent]
    may_differ = recorded.unpriced or group.heights[respondent] > ruling.height
    if may_differ or _has_new_agreement(books, ruling, group):
        return claimed.amounts[respondent]
    return recorded.amount


def _has_new_agreement(books: Books, ruling: Ruling, group: CallGroup) -> bool:
    """Return whether a call's price may have changed since a claim. A rate notice never changes the past."""
    return books.has_new_rates(group.day, ruling.height, with_notices=False)


def _has_false_currency(books: Books, ruling: Ruling, group: CallGroup | None) -> bool:
    """Return whether a claim is in another currency than its call. It has the currency of the statement it names."""
    if group is None or group.currency in {"", ruling.currency}:
        return False
    return not _has_new_agreement(books, ruling, group)


def _is_as_claimed(group: CallGroup, claimed: ClaimedCall) -> bool:
    return (group.records, tuple(sums.seconds for sums in group.recorded)) == (claimed.records, claimed.seconds)
