"""Takes off a later period what a supplier's accepted invoice has already charged.

For example, January is closed at 1,000, and its invoice for 1,040 is accepted. Late calls of January, worth 50, are
then on February's statement. They explain the 40, so February gets an offset of 40, and only 10 is owed in addition.

Source: docs/settle/books.md, "Accept a supplier's invoice".
"""

import secrets
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import AccountFacts, BilledPeriod, OpenAmount
from ledgerd.carrier.billing.books.movements import REVERSAL_SUFFIX
from ledgerd.carrier.billing.books.records import Entry, Reversal, Share
from ledgerd.carrier.billing.books.replay import AccountKey, usable_part
from ledgerd.rating.periods import Days, format_period, is_within

UNBILLED: Final[Days] = (2**20, 2**20)
"""Stands for the period of the next statement, which follows all others."""


class InvoicedCost(NamedTuple):
    """A change in how much of a later period's cost an invoice has already charged."""

    invoice: Entry
    cause: str
    """The ID of the invoice, of a credit note for it, or of the reversal of either."""
    days: Days
    amount: int


def with_next_statements(books: CarrierBooks, accounts: Iterable[AccountFacts]) -> CarrierBooks:
    """Add the period ``UNBILLED`` for each account whose next statement will have costs of earlier periods."""
    unbilled = (
        BilledPeriod(account.partner, UNBILLED, "", currency, 0, 0, booked_day=UNBILLED[0], earlier_costs=costs)
        for account in accounts
        for currency, costs in account.earlier_costs.items()
        if costs
    )
    return replace(books, periods=(*books.periods, *unbilled))


def with_expected_offsets(books: CarrierBooks, account: AccountFacts) -> AccountFacts:
    """Return an account whose open amounts lack what its next statement will take off again."""
    if not any(account.earlier_costs.values()):
        return account
    offsets = due_offsets(with_next_statements(books, [account]), 0)
    expected = [OpenAmount("adjustments", each.currency, each.amount) for each in offsets if UNBILLED in each.periods]
    adjustments = Counter[str]()
    for item in (*expected, *(item for item in account.open if item.state == "adjustments")):
        adjustments[item.currency] += item.amount
    netted = [OpenAmount("adjustments", currency, amount) for currency, amount in adjustments.items() if amount]
    return replace(account, open=[*(item for item in account.open if item.state != "adjustments"), *netted])


def due_offsets(books: CarrierBooks, time_ms: int) -> list[Entry]:
    """Return the entries that bring the offsets of all periods up to date."""
    entries = defaultdict[AccountKey, list[Entry]](list)
    periods = _periods_with_earlier_costs(books)
    for entry in books.entries_in_force:
        if entry.kind in {"invoice", "invoice_offset", "credit_note"}:
            entries[AccountKey(entry.partner, entry.currency)].append(entry)
    return [
        Entry(
            id=secrets.token_hex(6),
            kind="invoice_offset",
            partner=account.partner,
            currency=account.currency,
            day=time_ms // DAY_MS,
            shares=(Share(days, change),),
            face_amount=abs(change),
            creditor="partner",
            reference=reference,
            actor="",
            time_ms=time_ms,
        )
        for account, own in entries.items()
        for days, change, reference in _changes(own, periods[account])
    ]


def list_invoiced_costs(books: CarrierBooks) -> Iterator[InvoicedCost]:
    """Yield the changes in the order of the log, so that a later record leaves the earlier ones as they are."""
    periods = _periods_with_earlier_costs(books)
    in_force = defaultdict[tuple[AccountKey, Days], list[Entry]](list)
    for record in books.log:
        entry = books.entries[record.entry_id] if isinstance(record, Reversal) else record
        if not isinstance(entry, Entry) or entry.kind not in {"invoice", "credit_note"} or not entry.periods:
            continue
        account = AccountKey(entry.partner, entry.currency)
        before = in_force[account, entry.periods[0]]
        after = [*before, entry] if record is entry else [each for each in before if each is not entry]
        in_force[account, entry.periods[0]] = after
        changes = _sum_covered(after, periods[account])
        changes.subtract(_sum_covered(before, periods[account]))
        cause = entry.id if record is entry else entry.id + REVERSAL_SUFFIX
        yield from (InvoicedCost(invoice, cause, days, amount) for (invoice, days), amount in changes.items())


def _sum_covered(entries: Sequence[Entry], periods: Sequence[BilledPeriod]) -> Counter[tuple[Entry, Days]]:
    covered = Counter[tuple[Entry, Days]]()
    for invoice in filter(_replaces_own_figure, entries):
        for days, amount in _covered_costs(invoice, _unexplained(invoice, entries), periods):
            covered[invoice, days] += amount
    return covered


def _periods_with_earlier_costs(books: CarrierBooks) -> defaultdict[AccountKey, list[BilledPeriod]]:
    periods = defaultdict[AccountKey, list[BilledPeriod]](list)
    for period in books.periods_in_force:
        if period.earlier_costs:
            periods[AccountKey(period.partner, period.currency)].append(period)
    return periods


def _changes(entries: Sequence[Entry], periods: Sequence[BilledPeriod]) -> Iterator[tuple[Days, int, str]]:
    """Yield each period of an account whose offset is outdated, with the change and the invoices that it concerns."""
    invoices = sorted(filter(_replaces_own_figure, entries), key=lambda entry: entry.periods)
    changes = Counter[Days]()
    references = dict[Days, str]()
    for offset in (entry for entry in entries if entry.kind == "invoice_offset"):
        changes[offset.periods[0]] -= offset.amount
        references[offset.periods[0]] = offset.reference
    covering = defaultdict[Days, list[str]](list)
    for invoice in invoices:
        # It was compared with a figure that lacked these offsets, e.g. because an earlier invoice was accepted later.
        missed = sum(change for days, change in changes.items() if is_within(days, invoice.periods[0]))
        for days, covered in _covered_costs(invoice, _unexplained(invoice, entries) + missed, periods):
            changes[days] += covered
            covering[days].append(f"{invoice.reference} for {format_period(invoice.periods[0])}")
    for days, change in sorted(changes.items()):
        # A period's own invoice has replaced all that we booked for it.
        if change and not any(is_within(days, invoice.periods[0]) for invoice in invoices):
            yield days, change, ", ".join(covering[days]) or references[days]


def _replaces_own_figure(entry: Entry) -> bool:
    return entry.kind == "invoice" and not entry.is_additional


def _unexplained(invoice: Entry, entries: Sequence[Entry]) -> int:
    """Return by how much an invoice exceeds our own figure, without a held amount that the supplier has credited.

    The additional invoices for its days count with it, because such an invoice may be for the late calls.
    """
    for_period = [entry for entry in entries if entry.periods == invoice.periods]
    excess = sum(entry.held - entry.amount for entry in for_period if entry.kind == "invoice")
    credited = sum(-entry.held for entry in for_period if entry.kind == "credit_note")
    return excess - credited


def _covered_costs(invoice: Entry, unexplained: int, periods: Sequence[BilledPeriod]) -> Iterator[tuple[Days, int]]:
    """Yield the later periods that change the cost of an invoice's days, with the part that the invoice has."""
    invoiced_days = invoice.periods[0]
    changed = 0
    covered = 0
    for period in sorted(periods, key=lambda each: (each.booked_day, each.days)):
        if not is_within(period.days, invoiced_days):
            changed += sum(cost.amount for cost in period.earlier_costs if is_within(cost.days, invoiced_days))
            covered_before = covered
            covered = usable_part(changed, unexplained)
            if covered != covered_before:
                yield period.days, covered - covered_before
