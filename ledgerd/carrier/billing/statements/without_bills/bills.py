"""Computes the bills of closings that have none, with the amounts that their PDFs have."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence

from ledgerd.carrier.billing.books.biller import key_of
from ledgerd.carrier.billing.books.bills import Bill, BillRow, PrintedAccount
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.movements import Movement, describe_for_partner, format_periods
from ledgerd.carrier.billing.books.replay import usable_part
from ledgerd.carrier.billing.formats.balance import statement_payments
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.journal.own_steps import Closing
from ledgerd.carrier.billing.statements.account_books import owed_by, read_account_books
from ledgerd.carrier.billing.statements.dated_account import ClosedAt, books_at, list_accounts, movements_until
from ledgerd.carrier.billing.statements.letterhead import read_title
from ledgerd.carrier.billing.statements.without_bills.amounts import (
    find_billed_entries,
    find_unpaid,
    list_fees_and_notes,
)
from ledgerd.rating.periods import Days


def compute_earlier_bills(books: CarrierBooks, journal: OwnJournal, digests: Collection[str]) -> dict[str, list[Bill]]:
    """Return the bills of some closings by digest. books: those of all partners. Raises StoreError."""
    partner = journal.partner
    present = read_account_books(journal, books)
    steps = [(step.time_ms, step.closing) for step in journal.entries() if step.closing is not None]
    moments = [
        ClosedAt(
            digest=closing.digest.hex(),
            days=closing.days,
            time_ms=time_ms,
            position=None if closing.books_position is None else books.count_before(partner, closing.books_position),
            entry_ids=frozenset(entry.id for entry in closing.fees_and_notes),
        )
        for time_ms, closing in steps
    ]
    bills = {}
    for index, (_, closing) in enumerate(steps):
        if (digest := closing.digest.hex()) in digests:
            is_last = index + 1 == len(steps) or moments[index + 1].digest not in digests
            title = read_title(journal, digest)
            bills[digest] = list(_compute(present, moments, index, closing, partner, title=title, is_last=is_last))
    return bills


def _compute(
    present: CarrierBooks,
    moments: Sequence[ClosedAt],
    index: int,
    closing: Closing,
    partner: str,
    *,
    title: str,
    is_last: bool,
) -> Iterator[Bill]:
    """is_last: the next bill starts from this one."""
    days = closing.days
    books = books_at(present, moments, index, days[1])
    entries = find_billed_entries(books, partner, days, [] if moments[index].position is None else moments[:index])
    closings = [*moments[:index], moments[index]._replace(entry_ids=list_fees_and_notes(books, entries))]
    accounts = list_accounts(present, moments, index, partner, days, entries=entries, title=title)
    calls = owed_by(partner, statement_payments(closing.statement, closing.details))
    movements = movements_until(books, partner, days[1]) if is_last else []
    for currency in sorted({*calls, *accounts, *(entry.currency for entry in entries)}):
        fees = tuple(_make_fee(books, entry, days, title) for entry in entries if entry.currency == currency)
        total = calls.get(currency, 0) + sum(fee.amount for fee in fees)
        unpaid = find_unpaid(books, partner, currency, closings, is_in_turn=closing.takes_credit_in_turn)
        amounts = Counter[str]()
        for movement in (movement for movement in movements if movement.currency == currency):
            amounts[key_of(movement)] += movement.amount
        # The first row is the balance brought forward, and the last two are the total and the balance.
        printed = accounts.get(currency, [])
        yield Bill(
            currency=currency,
            brought_forward=printed[0].amount if printed else 0,
            rows=tuple(printed[1:-2]),
            fees=fees,
            total=total,
            amount_to_pay=usable_part(unpaid, total),
            earlier_unpaid=0,
            on_account=0,
            balance=printed[-1].amount if printed else 0,
            due_day=books.due_day(partner, days),
            printed=PrintedAccount(tuple(printed), dict(amounts)),
        )


def _make_fee(books: CarrierBooks, movement: Movement, days: Days, title: str) -> BillRow:
    text = describe_for_partner(movement, title)
    if movement.effective_day < days[0]:
        text = f"{text}, for {format_periods(movement.periods)}"
    return BillRow(key_of(movement), movement.effective_day, text, movement.amount, books.entries[movement.id].creditor)
