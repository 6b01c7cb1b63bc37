"""Rounds the lines of a statement, and says who pays whom.

What each carrier charges is rounded half up, once for all its lines together. So the amount to pay does
not depend on how it is divided into calls, disputes and adjustments.

Source: docs/settle/balances.md, "How calls are billed".
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Final

from msgspec.structs import replace

from ledgerd.carrier.billing.postings.books import Ruling
from ledgerd.carrier.billing.postings.entries import SIDES, Cause, Entry, Side
from ledgerd.carrier.billing.postings.rulings import find_successor
from ledgerd.carrier.billing.postings.views import Gap, GapKind, Line, Payment
from ledgerd.rating.currencies import PlacesOf, two_places
from ledgerd.rating.money import format_total, round_to_total, round_total
from ledgerd.rating.periods import format_period

ID_DIGITS_SHOWN: Final = 8
_CAUSE_WORDS: Final = {
    Cause.CALLS: "calls",
    Cause.LATE: "late calls",
    Cause.CORRECTION: "corrections",
    Cause.RATE: "rate changes",
    Cause.RECOUNT: "recounted calls",
    Cause.DISPUTE: "dispute",
    Cause.NOTE: "note",
}
_GAP_WORDS: Final = {
    "unpriced": "Calls without a price, counted as zero",
    "unknown": "Calls that differ by an unknown amount, because the price of the partner's record is not known yet",
    "waiting": "Calls waiting for the other carrier's record",
    "no-partner": "Records excluded because they specify no partner",
    "streaming": "Records excluded because they are streaming sessions",
    "frozen": "Calls that cannot be repriced at backdated rates because you or the partner deleted their link keys",
}
UNREAD_GAP: Final = Gap("unread", 0, 0, "The settlement service has not read all final records yet")


def charged_total(entries: Sequence[Entry], currency: str, side: Side, places: int) -> int:
    """Return the rounded sum of what one carrier charges in a currency."""
    amounts = (entry.amount for entry in entries if (entry.currency, entry.charged_by) == (currency, side))
    return round_total(sum(amounts), places)


def balances(entries: Sequence[Entry], places_of: PlacesOf = two_places) -> dict[str, int]:
    """Return the rounded amount that the second carrier pays the first, by currency. It may be negative."""
    owed = {}
    for currency in sorted({entry.currency for entry in entries}):
        by_first, by_second = (charged_total(entries, currency, side, places_of(currency)) for side in SIDES)
        owed[currency] = by_first - by_second
    return owed


def make_payment(members: Sequence[str], currency: str, balance: int, places_of: PlacesOf = two_places) -> Payment:
    """Return who pays whom. balance: what the second of ``members`` pays the first."""
    pays, to = (members[1], members[0]) if balance > 0 else (members[0], members[1])
    return Payment(pays, to, format_total(abs(balance), places_of(currency)), currency)


def make_payments(entries: Sequence[Entry], members: Sequence[str], places_of: PlacesOf = two_places) -> list[Payment]:
    """Return who pays whom in each currency."""
    owed = balances(entries, places_of)
    return [make_payment(members, currency, balance, places_of) for currency, balance in owed.items()]


def describe_payments(payments: Sequence[Payment]) -> str:
    """Return a sentence for each payment."""
    sentences = [f"{each.pays} pays {each.to} {each.amount} {each.currency}." for each in payments]
    return " ".join(sentences) or "Nothing is owed."


def make_lines(entries: Sequence[Entry], members: Sequence[str], places_of: PlacesOf = two_places) -> list[Line]:
    """Return the lines of a statement, rounded so that they add up to its payments."""
    amounts = [format_total(entry.amount, places_of(entry.currency)) for entry in entries]
    directions = defaultdict[tuple[str, Side], list[int]](list)
    for index, entry in enumerate(entries):
        directions[entry.currency, entry.charged_by].append(index)
    for (currency, side), indexes in directions.items():
        # The line for calls is rounded by itself, so that it equals the total of the calls.
        places = places_of(currency)
        others = [index for index in indexes if entries[index].causes != Cause.CALLS]
        for_calls = sum(round_total(entries[index].amount, places) for index in indexes if index not in others)
        for_others = charged_total(entries, currency, side, places) - for_calls
        rounded = round_to_total([entries[index].amount for index in others], format_total(for_others, places), places)
        for index, amount in zip(others, rounded, strict=True):
            amounts[index] = amount
    return [_make_line(entry, members, amount) for entry, amount in zip(entries, amounts, strict=True)]


def _make_line(entry: Entry, members: Sequence[str], amount: str) -> Line:
    causes = [cause for cause in Cause if entry.causes & cause]
    period = format_period(entry.days)
    reference = "" if entry.reference is None else entry.reference.hex()
    names = [_CAUSE_WORDS[cause] for cause in causes]
    words = " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:]))).capitalize()
    return Line(
        period=period,
        causes=[str(cause.name).lower() for cause in causes],
        reference=reference,
        text=f"{words} {reference[:ID_DIGITS_SHOWN]} for {period}" if reference else f"{words} for {period}",
        charged_by=members[entry.charged_by],
        currency=entry.currency,
        calls=entry.calls,
        seconds=entry.seconds,
        amount=amount,
    )


def under_current_disputes(
    lines: Sequence[Line],
    members: Sequence[str],
    read_rulings: Callable[[], Sequence[Ruling]],
    height: int | None = None,
) -> list[Line]:
    """Return lines in which the refund of a lapsed claim has the later dispute that causes it. height: of a statement.

    The signed entry keeps the lapsed claim's ID, because both carriers must derive the same with any release.
    """
    rulings = read_rulings() if any(line.causes == ["dispute"] for line in lines) else ()
    openers = {ruling.dispute_id.hex(): members[ruling.opener] for ruling in rulings}

    def attribute(line: Line) -> Line:
        is_refund = line.reference in openers and (line.charged_by == openers[line.reference]) == (
            Decimal(line.amount) > 0
        )
        successor = find_successor(rulings, bytes.fromhex(line.reference), height) if is_refund else None
        if successor is None:
            return line
        reference = successor.dispute_id.hex()
        text = (
            f"Dispute {reference[:ID_DIGITS_SHOWN]} for {line.period}, "
            f"refunding what was billed after dispute {line.reference[:ID_DIGITS_SHOWN]}"
        )
        return replace(line, reference=reference, text=text)

    return list(map(attribute, lines))


def make_gap(kind: GapKind, calls: int, seconds: int) -> Gap:
    """Return a gap, described with its count and minutes."""
    return Gap(kind, calls, seconds, f"{_GAP_WORDS[kind]}: {count_calls(calls)}, {_count_minutes(seconds)}")


def describe_size(calls: int, seconds: int) -> str:
    """Return a number of calls with their minutes, for use inside a sentence."""
    return f"{count_calls(calls)} ({_count_minutes(seconds)})"


def count_calls(calls: int) -> str:
    """Return a number of calls, for use inside a sentence."""
    return f"{calls:,} {'call' if calls == 1 else 'calls'}"


def _count_minutes(seconds: int) -> str:
    minutes, tenths = divmod((seconds + 3) // 6, 10)
    return f"{minutes:,}.{tenths} minutes"
