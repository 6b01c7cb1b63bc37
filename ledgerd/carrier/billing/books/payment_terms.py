"""Applies new payment terms to open periods, and only to those closed ones that the user names.

Source: docs/settle/books.md, "Payment terms".
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.records import PaymentTerm
from ledgerd.carrier.billing.books.views import DueDateChange
from ledgerd.rating.periods import Days, format_day, format_period


def sparing_closed(books: CarrierBooks, term: PaymentTerm, named: Collection[Days] = ()) -> PaymentTerm:
    """Return terms that leave all closed periods but the named ones as they are. Raises ConfigError."""
    closed = _list_closed(books, term).keys()
    if unknown := set(named) - closed:
        problem = f"{format_period(min(unknown))} is not a closed period to which these terms can apply"
        raise ConfigError(problem, where=Setting("closed_periods"))
    return replace(term, kept_days=tuple(_join(closed - set(named))))


def list_due_changes(books: CarrierBooks, term: PaymentTerm, numbers: Mapping[str, str]) -> Iterator[DueDateChange]:
    """Yield the closed periods whose due date differs by new terms. books: without them. numbers: by digest."""
    applied = replace(books, log=(*books.log, replace(term, kept_days=())))
    for days, digest in sorted(_list_closed(books, term).items()):
        before, after = (format_day(each.due_day(term.partner, days)) for each in (books, applied))
        if before != after:
            number = numbers.get(digest, "")
            yield DueDateChange(format_period(days), number, before, after, is_changed=term.applies_to(days[1]))


def _list_closed(books: CarrierBooks, term: PaymentTerm) -> dict[Days, str]:
    periods = (period for period in books.periods_in_force if period.partner == term.partner)
    return {period.days: period.digest for period in periods if term.first_day <= period.days[1]}


def _join(periods: Iterable[Days]) -> list[Days]:
    """Return consecutive periods as one, so that years of daily statements are a single range."""
    ranges = list[Days]()
    for first, last in sorted(periods):
        if ranges and ranges[-1][1] + 1 == first:
            ranges[-1] = ranges[-1][0], last
        else:
            ranges.append((first, last))
    return ranges
