"""Makes the bills of an account, for drafts and closings alike.

A bill's rows are the difference between the books and what the earlier bills have stated. So whatever an earlier
release left out, or restored books have lost, is on the next bill, and its balance equals the books again.

An entry is in the total of the statement for its own period. If that was closed before we issued a fee or debit note,
it is in the next one's. Any other late entry changes its period at once, and is a row of the next bill.

Source: docs/settle/own-statements.md, "The bill".
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.books.balances import find_awaiting
from ledgerd.carrier.billing.books.bills import Bill, BillRow, list_separate_ids
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import BilledPeriod
from ledgerd.carrier.billing.books.invoice_offsets import due_offsets
from ledgerd.carrier.billing.books.monthly_fees import due_fees
from ledgerd.carrier.billing.books.movements import (
    REVERSAL_SUFFIX,
    Movement,
    describe_for_partner,
    entry_movement,
    format_periods,
    list_movements,
)
from ledgerd.carrier.billing.books.records import FEES_AND_NOTES, Entry, Party
from ledgerd.carrier.billing.books.replay import AccountKey, AccountReplay, replay_books, usable_part
from ledgerd.rating.periods import Days, format_period


class Billing(NamedTuple):
    """What a closing stores."""

    bills: list[Bill]
    entries: list[Entry]
    """Those in the bills' totals."""


def key_of(movement: Movement) -> str:
    """Return the ``BillRow.key`` of a movement."""
    if movement.type == "invoice_offset":
        # A printed account may have offsets without an ID.
        return f"offset-{format_periods(movement.periods)}"
    if movement.type.startswith(("revenue", "cost")):
        return movement.reference
    return movement.id


def list_late_entries(books: CarrierBooks, partner: str, days: Days, open_periods: Sequence[Days]) -> list[Entry]:
    """Return the fees of other periods that a statement for some days has. open_periods: those with calls."""
    return [entry for entry in list_stated_entries(books, partner, days, open_periods) if _is_late(entry, days)]


def _is_late(entry: Entry, days: Days) -> bool:
    return not days[0] <= entry.effective_day <= days[1]


def list_stated_entries(books: CarrierBooks, partner: str, days: Days, open_periods: Sequence[Days]) -> list[Entry]:
    """Return the fees and notes in the total of a statement that is closed now. open_periods: those with calls."""
    closed = [period.days for period in books.periods_in_force if period.partner == partner]
    closed_until = max((last for _, last in closed), default=-1)

    def has_no_other_statement(day: int) -> bool:
        was_skipped = day < min(days[0], closed_until) and not any(first <= day <= last for first, last in open_periods)
        return was_skipped or any(first <= day <= last for first, last in closed)

    candidates = (*books.entries_in_force, *due_fees(books, days[1] + 1))
    entries = [
        entry
        for entry in candidates
        if entry.partner == partner and entry.amount and books.awaits_statement(entry, [days, *open_periods])
        if not _is_late(entry, days) or (entry.is_our_charge and has_no_other_statement(entry.effective_day))
    ]
    return sorted(entries, key=lambda entry: entry.effective_day)


class Biller:
    """An account whose periods are closed one after another, in memory."""

    def __init__(
        self,
        books: CarrierBooks,
        partner: str,
        earlier: Mapping[str, Sequence[Bill]],
        open_periods: Sequence[Days],
        title: str = "",
    ) -> None:
        """books: with the periods of all closings. earlier: their bills by digest, in order.

        open_periods: those with calls. title: the partner's display name, if it has one.
        """
        self._books = books
        self._partner = partner
        self._open_periods = list(open_periods)
        self._title = title
        self._balances = dict[str, int]()
        self._stated = defaultdict[str, Counter[str]](Counter)
        """By currency and key, what the last balance consists of."""
        for digest, bills in earlier.items():
            self._remember(digest, bills)

    def close(self, days: Days, digest: str, periods: Sequence[BilledPeriod], time_ms: int) -> Billing:
        """Return the bills of a statement, which then counts as closed. periods: its calls in each currency."""
        self._open_periods = [other for other in self._open_periods if other != days]
        entries = list_stated_entries(self._books, self._partner, days, self._open_periods)
        # A statement of only fees has no calls in their currency.
        periods = periods or [
            BilledPeriod(self._partner, days, digest, entry.currency, revenue=0, cost=0, booked_day=0)
            for entry in entries[:1]
        ]
        position = len(self._books.log)
        periods = [replace(each, digest=digest, position=position, booked_day=time_ms // DAY_MS) for each in periods]
        with_calls = replace(self._books, periods=(*self._books.periods, *periods))
        entries += (offset for offset in due_offsets(with_calls, time_ms) if offset.periods == [days])
        periods = [replace(period, entry_ids=tuple(entry.id for entry in entries)) for period in periods]
        earlier_periods = self._books.periods
        log = (*self._books.log, *self._books.lacking(entries))
        books = replace(self._books, periods=(*earlier_periods, *periods), log=log)
        awaiting = find_awaiting(books, {self._partner: self._open_periods})
        accounts = replay_books(books, awaiting)
        currencies = books.currencies(self._partner) | self._balances.keys()
        bills = []
        for currency in sorted(currencies):
            account = accounts.get(AccountKey(self._partner, currency), AccountReplay())
            bill = self._make_bill(books, currency, days, digest, entries=entries, awaiting=awaiting, account=account)
            is_idle = not (bill.rows or bill.fees or bill.brought_forward or bill.earlier_unpaid)
            if not is_idle or any(period.currency == currency for period in periods):
                bills.append(bill)
        separate_ids = list_separate_ids(bills)
        self._books = replace(
            books, periods=(*earlier_periods, *(replace(period, separate_ids=separate_ids) for period in periods))
        )
        self._remember(digest, bills)
        return Billing(bills, entries)

    def _remember(self, digest: str, bills: Sequence[Bill]) -> None:
        if any(bill.printed is not None for bill in bills):
            self._balances.clear()
            self._stated.clear()
        for bill in bills:
            self._balances[bill.currency] = bill.balance
            stated = self._stated[bill.currency]
            if bill.printed is not None:
                stated.update(bill.printed.amounts)
                continue
            stated[digest] += bill.calls
            for row in (*bill.rows, *bill.fees):
                stated[row.key] += row.amount

    def _make_bill(
        self,
        books: CarrierBooks,
        currency: str,
        days: Days,
        digest: str,
        entries: Sequence[Entry],
        awaiting: set[str],
        account: AccountReplay,
    ) -> Bill:
        listed = [entry for entry in entries if entry.currency == currency]
        fees = tuple(self._make_fee(books, entry, days) for entry in listed)
        periods = (period for period in books.periods if (period.digest, period.currency) == (digest, currency))
        total = sum(period.revenue - period.cost for period in periods) + sum(fee.amount for fee in fees)
        elsewhere = {digest, *awaiting, *(entry.id for entry in listed)}
        rows = tuple(sorted(self._list_rows(books, currency, days, elsewhere), key=lambda row: row.day))
        outstanding = {item.days: item.outstanding for item in account.list_items()}
        amount_to_pay = usable_part(outstanding.get(days, 0), total)
        brought_forward = self._balances.get(currency, 0)
        return Bill(
            currency=currency,
            brought_forward=brought_forward,
            rows=rows,
            fees=fees,
            total=total,
            amount_to_pay=amount_to_pay,
            earlier_unpaid=sum(outstanding.values()) - amount_to_pay,
            on_account=account.on_account,
            balance=brought_forward + sum(row.amount for row in rows) + total,
            due_day=books.due_day(self._partner, days),
            awaiting_ids=tuple(sorted(name for name in awaiting if books.entries[name].currency == currency)),
        )

    def _make_fee(self, books: CarrierBooks, entry: Entry, days: Days) -> BillRow:
        movement = entry_movement(books, entry)
        text = describe_for_partner(movement, self._title)
        if entry.kind in FEES_AND_NOTES and _is_late(entry, days):
            text = f"{text}, for {format_period(entry.periods[0])}"
        return BillRow(key_of(movement), min(entry.effective_day, days[1]), text, entry.amount, entry.creditor)

    def _list_rows(self, books: CarrierBooks, currency: str, days: Days, elsewhere: set[str]) -> Iterator[BillRow]:
        """Yield what has changed since the last bill. elsewhere: what is in this total, or in a later one."""
        stated = self._stated[currency]
        amounts = Counter[str]()
        movements = dict[str, Movement]()
        for movement in list_movements(books):
            if (movement.partner, movement.currency) == (self._partner, currency):
                key = key_of(movement)
                movements.setdefault(key, movement)
                is_mistake = books.is_mistake(movement.id.removesuffix(REVERSAL_SUFFIX))
                if not is_mistake and elsewhere.isdisjoint((key, movement.id)):
                    amounts[key] += movement.amount
        for key in dict.fromkeys((*movements, *stated)):
            if not (change := amounts[key] - stated[key]):
                continue
            if key not in movements:
                yield BillRow(key, days[1], "Cancelled: an entry on an earlier statement", change)
                continue
            movement = movements[key]
            is_cancelled = not amounts[key] and key not in elsewhere
            text = describe_for_partner(movement, self._title, is_cancelled=is_cancelled)
            if key in elsewhere:
                text = f"Moved to the statement that asks for it: {text}"
            elif movement.type in {"revenue", "cost"} and not is_cancelled:
                text = f"Statement for {format_periods(movement.periods)}"
            yield BillRow(key, movement.effective_day, text, change, _issuer_of(books, key, elsewhere))


def _issuer_of(books: CarrierBooks, key: str, elsewhere: set[str]) -> Party | None:
    entry = books.entries.get(key)
    return entry.creditor if entry and entry.kind in FEES_AND_NOTES and key not in elsewhere else None
