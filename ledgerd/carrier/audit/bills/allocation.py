"""The audit's own allocation of money to periods.

Source: docs/settle/books.md, "Record a payment".
"""

from collections.abc import Sequence

from ledgerd.carrier.audit.books import Posting
from ledgerd.carrier.audit.units import Days


def within(amount: int, limit: int) -> int:
    """Return the part of an amount that lies between zero and a limit."""
    return max(min(0, limit), min(amount, max(0, limit)))


class Allocation:
    """One account. A period is named by its days, and money by the ID of its entry."""

    def __init__(self) -> None:
        self.owed: dict[Days, int] = {}
        self.money: dict[str, int] = {}
        self._billed: dict[Days, int] = {}
        self._closed: list[Days] = []
        self._uses: dict[tuple[str, Days | str], int] = {}
        """How much of a period, or of other money, some money has settled."""
        self._homes: dict[str, Days] = {}
        self._asked = set[str]()

    def close(self, days: Days, calls: int, listed: Sequence[Posting]) -> None:
        """Add a statement with the fees and notes in its total."""
        self._closed.append(days)
        notes = [each for each in listed if (each.kind, each.creditor) == ("credit_note", "us")]
        charges = [each for each in listed if each not in notes]
        self._bill(days, calls + sum(each.amount for each in charges))
        self._homes |= {each.id: days for each in listed}
        self._asked |= {each.id for each in charges if each.creditor == "us"}
        for note in notes:
            if self._billed[days] < 0:
                self._bill(days, note.amount)
            else:
                self._receive(note.id, note.amount, [days])

    def enter(self, posting: Posting) -> None:
        """Add an entry that is in no statement's total."""
        days = posting.period
        closed = []
        if days is not None and (posting.kind, posting.creditor) == ("credit_note", "us"):
            containing = sorted(each for each in self._closed if each[0] <= posting.effective_day <= each[1])
            closed = [days] if days in self._closed else containing[:1]
        if posting.kind == "payment":
            self.money[posting.id] = posting.amount
            named = [(share.days, share.amount) for share in posting.shares if share.days and share.days in self.owed]
            for period, amount in named:
                if amount * posting.amount < 0:
                    self._use(posting.id, period, within(-amount, self.owed[period]))
            self._spend(posting.id, [period for period, _ in named])
        elif days is None or closed or posting.kind in {"write_off", "bank_charge"}:
            self._receive(posting.id, posting.amount, closed or ([] if days is None else [days]))
        else:
            self._homes[posting.id] = days
            self._bill(days, posting.amount)

    def undo(self, posting: Posting) -> None:
        """Take back an entry. Cancelling a fee that a statement has asked for is a credit."""
        if posting.id in self.money:
            for (source, target), amount in list(self._uses.items()):
                if posting.id in {source, target}:
                    self._use(source, target, -amount)
            del self.money[posting.id]
        elif posting.id in self._asked:
            self._receive(posting.id, -posting.amount, [self._homes[posting.id]])
        elif posting.id in self._homes:
            self._bill(self._homes[posting.id], -posting.amount)

    def use_money(self) -> None:
        """Set refunds against credit, and then all money against the earliest periods."""
        spare = [name for name, amount in self.money.items() if amount]
        for refund in [name for name in spare if self.money[name] > 0]:
            for other in (name for name in spare if self.money[name] < 0):
                self._use(other, refund, within(-self.money[other], self.money[refund]))
        unpaid = [days for days, amount in self.owed.items() if amount] if spare else []
        for name in spare:
            self._spend(name, unpaid)

    def _receive(self, name: str, amount: int, periods: Sequence[Days]) -> None:
        self.money[name] = amount
        self._spend(name, [days for days in periods if days in self.owed])

    def _spend(self, name: str, periods: Sequence[Days]) -> None:
        for days in periods:
            self._use(name, days, within(-self.money[name], self.owed[days]))

    def _bill(self, days: Days, change: int) -> None:
        self._billed[days] = self._billed.get(days, 0) + change
        self.owed[days] = self.owed.get(days, 0) + change
        paid = self._billed[days] - self.owed[days]
        excess = paid - within(paid, self._billed[days])
        for (source, target), amount in reversed(list(self._uses.items()) if excess else []):
            if target == days:
                self._use(source, days, -(returned := within(excess, amount)))
                excess -= returned

    def _use(self, source: str, target: Days | str, amount: int) -> None:
        if not amount:
            return
        self.money[source] += amount
        if isinstance(target, str):
            self.money[target] -= amount
        else:
            self.owed[target] -= amount
        if total := self._uses.pop((source, target), 0) + amount:
            self._uses[source, target] = total
