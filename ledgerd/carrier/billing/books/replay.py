"""Replays the entries and closings of each account in the order in which they were recorded.

An *open item* is a period with an amount to pay. *Money* is a payment, a write-off or a credit. It goes to the items
that it names, and then to the item that was closed or entered first. The rest is on account.

Invariants:

- The open items and the money on account add up to the books, less the fees and notes that await a statement.
- Money stays where it went, until it is undone or its item becomes smaller. A later record therefore never changes
  what an earlier statement has deducted.
- A mistake that was undone before the next closing leaves no trace.

Allocating one net amount afresh, or by due date, would move credit away from a statement that has deducted it, and
would let payments in opposite directions reopen each other's periods.

Source: docs/settle/books.md, "Record a payment".
"""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import count
from operator import attrgetter
from typing import Final, NamedTuple

from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import BilledPeriod
from ledgerd.carrier.billing.books.records import FEES_AND_NOTES, Entry, Reversal
from ledgerd.rating.periods import Days

_IN_ORDER: Final = attrgetter("rank")


class AccountKey(NamedTuple):
    """The account with a partner in one currency."""

    partner: str
    currency: str


class UsedCredit(NamedTuple):
    """The part of an entry other than a payment that has settled another period than its own."""

    entry_id: str
    amount: int


class OpenItem(NamedTuple):
    """A period in one account."""

    days: Days
    billed: int
    """Includes its notes, fees and write-offs."""
    outstanding: int
    credits: tuple[UsedCredit, ...]
    """They are part of the difference between ``billed`` and ``outstanding``."""


def usable_part(paid: int, owed: int) -> int:
    """Return the part of a payment that settles a debt. Both are positive if the partner is the payer."""
    lowest, highest = sorted((0, owed))
    return max(lowest, min(paid, highest))


@dataclass(slots=True, eq=False)
class _Amount:
    """An open item, or money."""

    rank: int
    is_money: bool
    entry_id: str = ""
    """Of money."""
    total: int = 0
    left: int = 0
    settled: dict[_Amount, int] = field(default_factory=dict)
    """How much of ``total`` each other amount has settled, the earliest first."""


class AccountReplay:
    """The open items and the money of one account."""

    def __init__(self) -> None:
        self._ranks = count()
        self._items: dict[Days, _Amount] = {}
        self._closed = set[Days]()
        self._money: dict[str, _Amount] = {}
        """By the ID of its entry."""
        self._periods: dict[str, Days] = {}
        """By the ID of an entry, the period whose amount it has changed."""
        self._payments = set[str]()
        self._stated_charges = set[str]()
        self._credited = Counter[Days]()
        """The write-offs and credits for each period."""
        self._unsettled = set[_Amount]()

    @property
    def on_account(self) -> int:
        """The money that no item has used. Negative if it is the partner's."""
        return sum(amount.left for amount in self._unsettled if amount.is_money)

    def list_items(self) -> Iterator[OpenItem]:
        """Yield the periods, including paid ones."""
        for days, item in self._items.items():
            if item.total or days in self._closed:
                # A credit that its period did not need has gone elsewhere.
                settled = item.total - item.left
                paid = usable_part(settled + self._credited[days], settled)
                yield OpenItem(days, item.left + paid, item.left, tuple(self._list_credits(days, paid)))

    def _list_credits(self, days: Days, paid: int) -> Iterator[UsedCredit]:
        for money, amount in self._items[days].settled.items():
            is_credit = money.entry_id not in self._payments and self._periods.get(money.entry_id) != days
            if is_credit and (part := usable_part(amount, paid)):
                paid -= part
                yield UsedCredit(money.entry_id, part)

    def close(self, days: Days, calls: int, entries: Sequence[Entry]) -> None:
        """Add a statement with its fees and notes."""
        self._closed.add(days)
        charges = [entry for entry in entries if not entry.is_our_credit]
        self._resize(days, calls + sum(entry.amount for entry in charges))
        self._periods |= {entry.id: days for entry in charges}
        self._stated_charges |= {entry.id for entry in charges if entry.is_our_charge}
        for note in (entry for entry in entries if entry.is_our_credit):
            if self._items[days].total < 0:
                self._periods[note.id] = days
                self._resize(days, note.amount)
            else:
                self._credit(note.id, days, note.amount)
        self._use_money()

    def enter(self, entry: Entry) -> None:
        """Add an entry that awaits no statement."""
        if entry.kind == "payment":
            self._pay(entry)
        elif not entry.periods:
            self._add_money(entry.id, entry.amount)
        elif entry.kind in {"write_off", "bank_charge"}:
            self._credit(entry.id, entry.periods[0], entry.amount)
        elif entry.is_our_credit and (closed := self._find_closed(entry)) is not None:
            self._credit(entry.id, closed, entry.amount)
        else:
            self._periods[entry.id] = entry.periods[0]
            self._resize(entry.periods[0], entry.amount)
        self._use_money()

    def undo(self, entry: Entry) -> None:
        """Take back an entry."""
        days = self._periods.get(entry.id)
        if (money := self._money.pop(entry.id, None)) is not None:
            for other, amount in list(money.settled.items()):
                self._settle(money, other, -amount)
            self._unsettled.discard(money)
            if days is not None:
                self._credited[days] -= entry.amount
        elif days is not None and entry.id in self._stated_charges:
            # The statement has asked for this fee, so cancelling it is a credit.
            self._credit(entry.id, days, -entry.amount)
        elif days is not None:
            self._resize(days, -entry.amount)
        self._use_money()

    def _find_closed(self, note: Entry) -> Days | None:
        if note.periods[0] in self._closed:
            return note.periods[0]
        return min((days for days in self._closed if days[0] <= note.effective_day <= days[1]), default=None)

    def _pay(self, payment: Entry) -> None:
        self._payments.add(payment.id)
        money = self._add_money(payment.id, payment.amount)
        named = [(self._items[share.days], share.amount) for share in payment.shares if share.days in self._items]
        for item, share in named:
            # The payer has deducted a period that the payee owes.
            if share * payment.amount < 0:
                self._settle(item, money, usable_part(-share, item.left))
        for item, _ in named:
            self._apply(money, item)

    def _credit(self, entry_id: str, days: Days, amount: int) -> None:
        money = self._add_money(entry_id, amount)
        if days in self._items:
            self._periods[entry_id] = days
            self._credited[days] += amount
            self._apply(money, self._items[days])

    def _add_money(self, entry_id: str, amount: int) -> _Amount:
        money = self._money[entry_id] = _Amount(next(self._ranks), is_money=True, entry_id=entry_id, total=amount)
        self._change(money, amount)
        return money

    def _resize(self, days: Days, change: int) -> None:
        """Change what a period bills. Money that it no longer needs goes back on account, the latest first."""
        if days not in self._items:
            self._items[days] = _Amount(next(self._ranks), is_money=False)
        item = self._items[days]
        item.total += change
        self._change(item, change)
        for money, amount in reversed(list(item.settled.items())):
            paid = item.total - item.left
            self._settle(item, money, -usable_part(paid - usable_part(paid, item.total), amount))

    def _use_money(self) -> None:
        spare = sorted((amount for amount in self._unsettled if amount.is_money), key=_IN_ORDER)
        if not spare:
            return
        items = sorted((amount for amount in self._unsettled if not amount.is_money), key=_IN_ORDER)
        # A refund first takes back what is on account.
        refunds = [money for money in spare if money.left > 0]
        credits_ = [money for money in spare if money.left < 0]
        for payers, debts in ((refunds, credits_), (spare, items)):
            for money in payers:
                for debt in debts:
                    self._apply(money, debt)

    def _apply(self, money: _Amount, debt: _Amount) -> None:
        if money.left * debt.left < 0:
            self._settle(debt, money, usable_part(-money.left, debt.left))

    def _settle(self, debt: _Amount, money: _Amount, amount: int) -> None:
        """Set a part of ``debt`` against ``money``. The opposite amount takes that back."""
        for one, other, part in ((debt, money, amount), (money, debt, -amount)):
            self._change(one, -part)
            if settled := one.settled.pop(other, 0) + part:
                one.settled[other] = settled

    def _change(self, amount: _Amount, change: int) -> None:
        amount.left += change
        if amount.left:
            self._unsettled.add(amount)
        else:
            self._unsettled.discard(amount)


def replay_books(books: CarrierBooks, awaiting: Collection[str]) -> dict[AccountKey, AccountReplay]:
    """Return all accounts. awaiting: the IDs of the fees and notes that await a statement."""
    accounts = defaultdict[AccountKey, AccountReplay](AccountReplay)
    closings = _find_closings(books)
    void = _find_void(books, closings)
    skipped = {*awaiting, *void, *books.statements_by_entry}
    for position in range(len(books.log) + 1):
        for periods in closings.get(position, ()):
            _close(accounts, periods, books, void)
        record = books.log[position] if position < len(books.log) else None
        if isinstance(record, Entry) and record.id not in skipped:
            accounts[AccountKey(record.partner, record.currency)].enter(record)
        elif isinstance(record, Reversal) and record.entry_id in books.entries and record.entry_id not in void:
            entry = books.entries[record.entry_id]
            accounts[AccountKey(entry.partner, entry.currency)].undo(entry)
    return dict(accounts)


def find_unstated_mistakes(books: CarrierBooks) -> set[str]:
    """Return the IDs of the mistakes that were undone before any statement had them."""
    return _find_void(books, _find_closings(books))


def _find_closings(books: CarrierBooks) -> dict[int, list[list[BilledPeriod]]]:
    """Return the periods of each closing, by the number of records before it.

    A statement that supersedes one for the same days takes its place, and so keeps its payments.
    """
    by_days = defaultdict[tuple[str, Days], list[BilledPeriod]](list)
    for period in books.periods:
        by_days[period.partner, period.days].append(period)
    closings = defaultdict[int, list[list[BilledPeriod]]](list)
    for periods in by_days.values():
        closings[min(len(books.log), *(period.position or 0 for period in periods))].append(periods)
    return closings


def _find_void(books: CarrierBooks, closings: dict[int, list[list[BilledPeriod]]]) -> set[str]:
    closed_at = defaultdict[str, list[int]](list)
    stated_at = dict[str, int]()
    for position in sorted(closings):
        for period in (period for periods in closings[position] for period in periods):
            closed_at[period.partner].append(position)
            # A later bill names an entry again if it cancels it.
            for entry_id in (*period.entry_ids, *period.separate_ids):
                stated_at.setdefault(entry_id, position)
    entered_at = dict[str, int]()
    void = set[str]()
    for position, record in enumerate(books.log):
        if isinstance(record, Entry):
            entered_at[record.id] = position
        elif isinstance(record, Reversal) and record.entry_id in entered_at and books.is_mistake(record.entry_id):
            entry = books.entries[record.entry_id]
            if entry.kind in FEES_AND_NOTES:
                is_stated = stated_at.get(entry.id, position + 1) <= position
            else:
                positions = closed_at[entry.partner]
                is_stated = bisect_right(positions, entered_at[entry.id]) < bisect_right(positions, position)
            if not is_stated:
                void.add(entry.id)
    return void


def _close(
    accounts: defaultdict[AccountKey, AccountReplay],
    periods: Sequence[BilledPeriod],
    books: CarrierBooks,
    void: Collection[str],
) -> None:
    """periods: all that one partner has for some days, in any currency."""
    in_force = [period for period in periods if period.superseded_day is None]
    entry_ids = dict.fromkeys(entry_id for period in in_force for entry_id in period.entry_ids)
    entries = [books.entries[name] for name in entry_ids if name in books.entries and name not in void]
    for currency in sorted({period.currency for period in periods} | {entry.currency for entry in entries}):
        calls = sum(period.revenue - period.cost for period in in_force if period.currency == currency)
        listed = [entry for entry in entries if entry.currency == currency]
        accounts[AccountKey(periods[0].partner, currency)].close(periods[0].days, calls, listed)
