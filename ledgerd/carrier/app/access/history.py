"""Lists who did what. Uploads of rates and entries in the books name their authors; the rest is recorded activity.

Source: docs/operate/access.md, "Activity".
"""

import heapq
from collections.abc import Iterator
from itertools import chain
from typing import Final

from ledgerd.carrier.backoffice.partners.own_rates import OwnRates
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.records import CreditLimit, Entry, FeeEnd, MonthlyFee, PaymentTerm, Reversal
from ledgerd.carrier.installation.activity import Activity, read_activity
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.own_chains import account_names
from ledgerd.rating.currencies import format_money
from ledgerd.rating.decks.deck_choices import BY_LRN

LISTED_MAX: Final = 500


def list_activity(carrier: Carrier, books: CarrierBooks, search: str, until_ms: int) -> list[Activity]:
    """Return the latest activity up to a time that has all words of a search. Blocks; raises LedgerError."""
    words = search.casefold().split()

    def is_wanted(each: Activity) -> bool:
        text = f"{each.actor} {each.subject} {each.partner} {each.text}".casefold()
        return 0 < each.time_ms <= until_ms and all(word in text for word in words)

    everything = chain(read_activity(carrier), _rate_changes(carrier), _book_entries(books))
    return heapq.nlargest(LISTED_MAX, filter(is_wanted, everything), key=lambda each: each.time_ms)


def _rate_changes(carrier: Carrier) -> Iterator[Activity]:
    for partner in sorted(
        {name for each in carrier.chains() if not each.is_closed for name in account_names(each.settlement)}
    ):
        account = OwnRates(carrier, partner)
        answers = {(step.tariff, step.answer) for step in account.read_schedule().steps if step.answer}
        for (_, direction, product), answer in answers:
            rates = " ".join(filter(None, [direction, product, "rates"]))
            text = f"Applied the {rates} to the {'LRN' if answer.rate_by == BY_LRN else 'dialled number'}"
            yield Activity(time_ms=answer.time_ms, actor=answer.actor, subject="rates", partner=partner, text=text)
        for upload in account.list_uploads().uploads:
            rates = " ".join(filter(None, [upload.direction, upload.product, "rates"]))
            verb = "Amended" if upload.mode == "amend" else "Set"
            source = f"upload {upload.number} {upload.file}".strip()
            text = f"{verb} the {rates} from {upload.start} ({source})"
            yield Activity(time_ms=upload.time_ms, actor=upload.actor, subject="rates", partner=partner, text=text)
            if upload.undone_ms:
                yield Activity(
                    time_ms=upload.undone_ms,
                    actor=upload.undone_by,
                    subject="rates",
                    partner=partner,
                    text=f"Undid {source}",
                )


def _book_entries(books: CarrierBooks) -> Iterator[Activity]:
    described: dict[str, tuple[str, str]] = {}
    for record in books.log:
        if isinstance(record, Entry | MonthlyFee):
            kind = record.kind.replace("_", " ") if isinstance(record, Entry) else "monthly fee"
            amount = format_money(record.face_amount, record.currency)
            what = f"{kind} of {amount} {record.currency} ({record.shown_reference})"
            described[record.id] = record.partner, what
            partner = record.partner
            text = f"Recorded the {what}"
        elif isinstance(record, Reversal | FeeEnd):
            partner, what = described[record.entry_id if isinstance(record, Reversal) else record.fee_id]
            text = f"{'Reversed' if isinstance(record, Reversal) else 'Ended'} the {what}"
        elif isinstance(record, PaymentTerm):
            partner = record.partner
            text = f"Set the payment term to {record.days} days" + " from the closing" * (
                record.counts_from == "closing"
            )
        elif isinstance(record, CreditLimit):
            partner = record.partner
            text = f"Removed the credit limit in {record.currency}"
            if record.amount is not None:
                text = f"Set the credit limit to {format_money(record.amount, record.currency)} {record.currency}"
        else:
            partner = record.partner
            text = "Changed the journal's accounts"
        yield Activity(time_ms=record.time_ms, actor=record.actor, subject="books", partner=partner, text=text)
