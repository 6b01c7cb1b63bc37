"""Decides how a supplier's invoice relates to those that the books have for its days.

Invariant: for any day, at most one invoice in force has replaced our own figure. Each further one has exactly that
invoice's period, and is owed in full.

Source: docs/settle/books.md, "A second invoice".
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.records import Entry, Reversal
from ledgerd.carrier.billing.books.replay import AccountKey
from ledgerd.carrier.billing.books.requests import EntryRequest
from ledgerd.rating.periods import PERIOD, Days, format_period, overlaps

REPLACES: Final = Setting("replaces")
ADDITIONAL: Final = Setting("additional")


class InvoicePlace(NamedTuple):
    """What a new invoice does to the accepted ones."""

    replaced: Entry | None = None
    is_additional: bool = False


def accepted_invoices(entries: Iterable[Entry], account: AccountKey, days: Days | None = None) -> list[Entry]:
    """Return the supplier's invoices among some entries; with ``days``, only those that have one of them."""
    invoices = (entry for entry in entries if entry.kind == "invoice" and (entry.partner, entry.currency) == account)
    return [invoice for invoice in invoices if days is None or overlaps(invoice.periods[0], days)]


def normalise_number(text: str) -> str:
    """Return an invoice's number without its spelling; empty for a text without digits, which is no number."""
    number = re.sub(r"^\s*invoice\b|[\W_]", "", text.casefold())
    return number if any(map(str.isdigit, number)) else ""


def place_invoice(accepted: Sequence[Entry], request: EntryRequest, days: Days) -> InvoicePlace:
    """Return the place that the user has chosen. accepted: the invoices for any of its days. Raises ConfigError."""
    if request.replaces and request.additional:
        raise ConfigError("an invoice that replaces another cannot also be owed beside it", where=ADDITIONAL)
    replaced = _find_replaced(accepted, request.replaces) if request.replaces else None
    is_additional = request.additional if replaced is None else replaced.is_additional
    if is_additional and not accepted:
        raise ConfigError(f"no invoice for {format_period(days)} has been accepted yet", where=ADDITIONAL)
    for other in (invoice for invoice in accepted if invoice is not replaced):
        problem = f"invoice {other.reference} for {format_period(other.periods[0])} has already been accepted"
        if replaced is None and not is_additional:
            ways = "Use ", Setting("replaces", other.reference), ", or ", ADDITIONAL, " if both are owed"
            hint = Text(*ways, otherwise="Enter this one as a supplier's invoice, and say whether it replaces that one")
            raise ConfigError(problem, where=PERIOD, hint=hint)
        if other.periods != [days]:
            raise ConfigError(problem, where=PERIOD, hint="Use the same period, or reverse that invoice first")
        if normalise_number(other.reference) == normalise_number(request.reference) != "":
            raise ConfigError(problem, where=Setting("reference"), hint="Replace it if this is a corrected version")
    return InvoicePlace(replaced, is_additional)


def _find_replaced(accepted: Sequence[Entry], name: str) -> Entry:
    matches = [invoice for invoice in accepted if name.strip() in {invoice.id, invoice.reference}]
    if len(matches) != 1:
        expected = " | ".join(f"{invoice.id} ({invoice.reference})" for invoice in accepted) or None
        problem = "must name one accepted invoice for these days"
        raise ConfigError(problem, where=REPLACES, expected=expected, actual=name)
    return matches[0]


def reverse_replaced(books: CarrierBooks, entry: Entry) -> list[Reversal]:
    """Return the reversal of the invoice that a new entry replaces, if any. Both must be stored in one commit."""
    if not entry.replaces:
        return []
    day = max(entry.time_ms // DAY_MS, books.entries[entry.replaces].day)
    reason = "Replaced by another invoice"
    return [Reversal(entry_id=entry.replaces, day=day, reason=reason, actor=entry.actor, time_ms=entry.time_ms)]


def warn_of_credit_notes(books: CarrierBooks, entry: Entry) -> list[str]:
    """Return a warning for each credit note that may have been for the invoice that an entry replaces."""
    return [
        f"Credit note “{note.shown_reference}” for these days still counts. Reverse it if the new invoice includes it."
        for note in (books.entries_in_force if entry.replaces else ())
        if (note.kind, note.creditor, note.partner) == ("credit_note", "partner", entry.partner)
        and any(overlaps(days, entry.periods[0]) for days in note.periods)
    ]
