"""Finds out which checked invoices are those in the books.

An invoice can be accepted without a check, and with any text as its reference, so the two are matched by number and
total. Whatever matches one check of a file matches all of them.

Source: docs/settle/books.md, "A second invoice".
"""

from collections.abc import Sequence
from decimal import Decimal

from msgspec.structs import replace

from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.invoices import accepted_invoices, normalise_number
from ledgerd.carrier.billing.books.records import Entry
from ledgerd.carrier.billing.books.replay import AccountKey
from ledgerd.carrier.installation.invoice_checks import BookedInvoice, CheckSummary
from ledgerd.rating.currencies import format_money
from ledgerd.rating.money import to_call_units
from ledgerd.rating.periods import EPOCH, Days, format_period, overlaps


def describe_invoice(invoice: Entry) -> BookedInvoice:
    """Return an accepted invoice as users see it."""
    total = format_money(invoice.face_amount, invoice.currency)
    return BookedInvoice(invoice.id, invoice.reference, format_period(invoice.periods[0]), total, invoice.is_additional)


def with_bookings(checks: Sequence[CheckSummary], books: CarrierBooks) -> list[CheckSummary]:
    """Return the checks of a chain with what the books have for them. Both lists have the earliest first."""
    invoices = [entry for entry in books.entries.values() if entry.kind == "invoice"] if checks else []
    in_force = [invoice for invoice in invoices if invoice.id not in books.reversals]
    replaced = [books.entries[invoice.replaces] for invoice in invoices if invoice.replaces]
    numbers = {normalise_number(invoice.reference) for invoice in invoices}
    files = {invoice.id: _find_files(invoice, checks, numbers) for invoice in (*in_force, *replaced)}
    latest = {(check.partner, check.file_digest): check for check in checks}

    def with_booking(check: CheckSummary) -> CheckSummary:
        accepted = accepted_invoices(in_force, AccountKey(check.partner, check.currency), _days_of(check))
        if check.kind != "invoice":
            return replace(check, is_booked=check.state == "disputed" and _covers(accepted, _days_of(check)))
        if latest[check.partner, check.file_digest] is not check:
            return check
        others = tuple(describe_invoice(invoice) for invoice in accepted if check.file_digest not in files[invoice.id])
        is_booked = len(others) < len(accepted)
        is_replaced = not is_booked and any(check.file_digest in files[invoice.id] for invoice in replaced)
        state = "superseded" if is_replaced and check.checked_ms <= _last_entered(accepted) else check.state
        return replace(check, is_booked=is_booked, other_invoices=others, state=state)

    return list(map(with_booking, checks))


def _last_entered(invoices: Sequence[Entry]) -> int:
    return max((invoice.time_ms for invoice in invoices), default=0)


def _days_of(check: CheckSummary) -> Days:
    return (check.first_day - EPOCH).days, (check.last_day - EPOCH).days


def _covers(invoices: Sequence[Entry], days: Days) -> bool:
    periods = [invoice.periods[0] for invoice in invoices]
    return all(any(first <= day <= last for first, last in periods) for day in range(days[0], days[1] + 1))


def _find_files(invoice: Entry, checks: Sequence[CheckSummary], numbers: set[str]) -> set[str]:
    """Return the digests of the checked files that are this invoice. numbers: those of all that were ever accepted."""
    number = normalise_number(invoice.reference)
    candidates = [
        check
        for check in checks
        if (check.kind, check.partner, check.currency) == ("invoice", invoice.partner, invoice.currency)
        and overlaps(_days_of(check), invoice.periods[0])
    ]
    same_total = [
        check
        for check in candidates
        if to_call_units(Decimal(check.net_total or check.amount_theirs)) == invoice.face_amount
    ]
    same_number = [check for check in candidates if number and normalise_number(check.invoice_number) == number]
    exact = [check for check in same_total if check in same_number]
    unnumbered = [check for check in same_total if not (number and normalise_number(check.invoice_number))]
    # The user may have typed another total or reference for a file that was checked before, unless that is another's.
    taken = numbers - {number, ""}
    seen = [
        check
        for check in (*same_total, *same_number)
        if check.checked_ms <= invoice.time_ms and normalise_number(check.invoice_number) not in taken
    ]
    return {check.file_digest for check in [*exact, *unnumbered] or seen[-1:]}
