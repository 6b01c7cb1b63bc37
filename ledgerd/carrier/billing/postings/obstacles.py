"""Decides whether a statement may be signed. Each obstacle is checked by itself, and lifted by itself or not at all.

Source: docs/settle/balances.md, "What stops a signature".
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Final, NamedTuple

from ledger.texts import Setting
from ledgerd.carrier.billing.postings.books import Books
from ledgerd.carrier.billing.postings.entries import Cause, Entry
from ledgerd.carrier.billing.postings.lines import count_calls, make_gap
from ledgerd.carrier.billing.postings.posting import Difference, Draft, deviation
from ledgerd.carrier.billing.postings.views import Approval, KnownDifference, Obstacle, ToleratedDifference
from ledgerd.rating.money import format_amount, format_total, parse_amount, round_total
from ledgerd.rating.periods import Days, format_period, overlaps

ASK_FOR_NEW_STATEMENT: Final = "Ask the partner for a new statement, or send yours"


class Threshold(NamedTuple):
    """A difference can be disputed only if it exceeds both limits."""

    ppm: int = 0
    """Millionths of the period's charges."""
    amount: int = 0

    def limit(self, entries: Sequence[Entry], currency: str) -> int:
        """Return the largest difference that cannot be disputed on a statement, in 10^-4 of the currency."""
        charges = sum(entry.amount for entry in entries if (entry.causes, entry.currency) == (Cause.CALLS, currency))
        return self.limit_for(charges)

    def limit_for(self, charges: int) -> int:
        """Return the largest difference that cannot be disputed in a period with these charges."""
        return max(self.amount, charges * self.ppm // 1_000_000)


def find_overlap(books: Books, days: Days) -> Obstacle | None:
    """Return the obstacle for a period that is closed, or partly closed."""
    closed = [format_period(each.days) for each in books.in_force if overlaps(each.days, days)]
    if not closed:
        return None
    rest = " and ".join(map(format_period, books.open_parts(days)))
    hint = f"Settle the remaining days: {rest}" if rest else "Later changes appear as adjustments on the next statement"
    names = closed[0] if len(closed) == 1 else f"{closed[0]} and {len(closed) - 1} more"
    return Obstacle("overlap", f"a statement for {names} is already agreed", hint)


def find_gaps(draft: Draft) -> Iterator[Obstacle]:
    """Yield the obstacles that apply both to sending a statement and to agreeing to one."""
    if draft.lacks_terms:
        text = "calls in this period cannot be priced because the agreed terms could not be read"
        yield Obstacle("terms", text, "See the settlement service log for the reason")
    if draft.waiting.calls:
        text = make_gap("waiting", draft.waiting.calls, draft.waiting.seconds).text
        yield Obstacle("waiting", text[0].lower() + text[1:], "Retry in a few minutes")
    if draft.unpriced.calls and not draft.lacks_terms:
        text = make_gap("unpriced", draft.unpriced.calls, draft.unpriced.seconds).text
        if draft.unrated.calls:
            text += (
                f", including {count_calls(draft.unrated.calls)} in closed periods that the new rates do not cover: "
                "anything already billed for them is refunded"
            )
        hint = (
            "Add any missing rates, or approve anyway: the calls will be billed once they have a price. A call "
            "whose number was erased or is sensitive gets none. Reverse charging is not supported, so do not add rates "
            "for toll-free calls that a supplier delivers to you"
        )
        yield Obstacle("unpriced", text[0].lower() + text[1:], hint, "unpriced", str(draft.unpriced.calls))


def find_unconfirmed(draft: Draft, threshold: Threshold) -> Iterator[Obstacle]:
    """Yield the obstacles for amounts that rest on the partner's figures alone, whichever carrier sends."""
    for currency, amount in sorted(draft.repriced.items()):
        if round_total(amount) > round_total(threshold.limit(draft.entries, currency)):
            value = format_total(amount)
            text = (
                f"new rates increase the difference between your records and the partner's by {Decimal(value):,} "
                f"{currency}, for calls that are billed according to the partner's records"
            )
            yield Obstacle("difference", text, "Dispute the calls, or accept the difference", "difference", value)
    for currency, amount in sorted(draft.unconfirmed.items()):
        if round_total(amount):
            value = format_total(amount)
            text = f"{Decimal(value):,} {currency} in the partner's claims is not supported by your call records"
            yield Obstacle("unexplained", text, "Check the disputed calls, or accept the amount", "unexplained", value)


def known_differences(draft: Draft, threshold: Threshold) -> list[KnownDifference]:
    """Return the differences between the two carriers' records, in each currency."""
    return [
        KnownDifference(currency, calls, format_total(amount), format_total(threshold.limit(draft.entries, currency)))
        for currency, (calls, amount) in sorted(draft.differences.items())
    ]


def tolerated_differences(draft: Draft) -> Iterator[ToleratedDifference]:
    """Yield the differences within the tolerance that change what the partner charges, in each currency."""
    for currency, each in draft.tolerated.items():
        if calls := each.dearer + each.cheaper:
            text = (
                f"Within the agreed tolerance: the partner charges {Decimal(format_total(abs(each.excess))):,} "
                f"{currency} {'less' if each.excess < 0 else 'more'} for {count_calls(calls)} than your records show"
            )
            if each.is_leaning:
                text += ". These differences lean one way, so they count towards the dispute threshold"
            yield ToleratedDifference(currency, calls, format_total(each.excess), each.is_leaning, text)


def find_overcharges(draft: Draft, threshold: Threshold) -> Iterator[Obstacle]:
    """Yield the obstacles to sending a statement, which bills the partner's matched calls by the partner's records."""
    counted = {currency: Difference(*each.counted) for currency, each in draft.tolerated.items()}
    return _find_differences(draft, counted, threshold)


def find_disagreements(
    draft: Draft,
    stated: Sequence[Entry],
    threshold: Threshold,
    *,
    is_outdated: bool,
    count_shortened: Callable[[Days], int] = lambda _days: 0,
) -> Iterator[Obstacle]:
    """Yield the obstacles to agreeing to a partner's statement.

    draft: what the statement must be by our books. is_outdated: the books have changed since it was made.
    count_shortened: returns how many calls of a period would lack digits that their rates need, if they were erased.
    """
    for currency, amount in deviation(draft.entries, stated).items():
        money = f"{Decimal(format_amount(amount)):,} {currency}"
        if is_outdated:
            text = (
                f"the statement is out of date: calls, rates or disputes worth {money} have changed since it "
                "was created"
            )
            yield Obstacle("stale", text, ASK_FOR_NEW_STATEMENT)
        elif unpriced := _count_lost_prices(draft.entries, stated, currency):
            text = (
                f"{money} of the statement cannot be checked, because you have no price for {count_calls(unpriced)} "
                "that the partner has priced. This happens if you have erased their numbers, or no longer keep them"
            )
            hint = "Accept the difference, which then remains in your account as an open item"
            yield Obstacle("unexplained", text, hint, "unexplained", format_amount(amount))
        elif shortened := sum(map(count_shortened, _find_other_prices(draft.entries, stated, currency))):
            text = (
                f"the statement has the same calls and minutes as your records, but its prices differ by {money}. "
                f"Backdated rates depend on the last digits of up to {count_calls(shortened)}, "
                "so your own prices may be wrong if you have erased these numbers, or no longer keep them"
            )
            hint = (
                "If so, accept the difference, which then remains in your account as an open item. "
                "Otherwise send your own statement"
            )
            yield Obstacle("unexplained", text, hint, "unexplained", format_amount(amount))
        else:
            text = f"the statement differs from the sender's own records by {money}"
            hint = (
                "Check that both carriers' trunks have the correct direction. Send your own statement, "
                "or accept the difference, which then remains in your account as an open item"
            )
            yield Obstacle("unexplained", text, hint, "unexplained", format_amount(amount))
    yield from _find_differences(draft, draft.differences, threshold)


def _count_lost_prices(expected: Sequence[Entry], stated: Sequence[Entry], currency: str) -> int:
    """Return how many calls only we cannot price, provided that the two statements agree in all other lines."""
    lost = Counter[tuple[Days, int]]()
    for entries, sign in ((expected, 1), (stated, -1)):
        for entry in (entry for entry in entries if entry.currency == currency):
            lost[entry.days, entry.charged_by] += sign * entry.unpriced
    ours, theirs = ([each for each in side if lost[each.days, each.charged_by] <= 0] for side in (expected, stated))
    return 0 if currency in deviation(ours, theirs) else (+lost).total()


def _find_other_prices(expected: Sequence[Entry], stated: Sequence[Entry], currency: str) -> set[Days]:
    """Return the periods whose amounts differ, provided that the two statements have the same calls and seconds."""
    sizes = Counter[tuple[Days, int, str]]()
    amounts = Counter[tuple[Days, int]]()
    for entries, sign in ((expected, 1), (stated, -1)):
        for entry in (entry for entry in entries if entry.currency == currency):
            sizes[entry.days, entry.charged_by, "calls"] += sign * entry.calls
            sizes[entry.days, entry.charged_by, "seconds"] += sign * entry.seconds
            amounts[entry.days, entry.charged_by] += sign * entry.amount
    return set() if any(sizes.values()) else {days for (days, _), amount in amounts.items() if amount}


def _find_differences(draft: Draft, differences: Mapping[str, Difference], threshold: Threshold) -> Iterator[Obstacle]:
    for currency, (calls, amount) in sorted(differences.items()):
        if round_total(amount) > round_total(threshold.limit(draft.entries, currency)):
            what = "one call in this period differs" if calls == 1 else f"{calls:,} calls in this period differ"
            text = f"{what} by {Decimal(format_total(amount)):,} {currency} in total"
            if (tolerated := draft.tolerated.get(currency)) is not None:
                text += f", {tolerated.offset_calls:,} of them because of a clock offset" * bool(tolerated.offset_calls)
                within = tolerated.dearer + tolerated.cheaper
                text += f", {within:,} of them within the tolerance but leaning one way" * tolerated.is_leaning
            yield Obstacle(
                "difference", text, "Dispute the calls, or accept the difference", "difference", format_total(amount)
            )


def is_lifted(obstacle: Obstacle, approval: Approval) -> bool:
    """Return whether a user has accepted what an obstacle is about. Raises ConfigError for an invalid amount."""
    match obstacle.accept:
        case "unpriced":
            return int(obstacle.value) <= approval.unpriced
        case "missing":
            return int(obstacle.value) <= approval.missing
        case "difference":
            return approval.force or _covers(
                approval.difference, obstacle.value, Setting("difference", option="--accept-difference")
            )
        case "unexplained":
            return _covers(approval.unexplained, obstacle.value, Setting("unexplained", option="--accept-unexplained"))
    return False


def _covers(accepted: str, needed: str, where: Setting) -> bool:
    return bool(accepted) and Decimal(format_amount(parse_amount(accepted, where))) >= Decimal(needed)
