"""Generates a bookkeeper's months, and keeps a model of them that shares no code with the books."""

import random
from collections import Counter
from datetime import date, timedelta
from decimal import Decimal
from typing import NamedTuple

from tests.ledgerd.carrier.billing.books.kit import Books

UNITS = {"EUR": Decimal("0.01"), "JPY": Decimal(1), "KWD": Decimal("0.001")}
ACCOUNTS = [("beta", "EUR"), ("beta", "JPY"), ("gamma", "EUR"), ("gamma", "KWD")]
SIGNS = {"us": 1, "partner": -1}
REFERENCES = ["=1+1", "a; date:1999-01-01", "x | (y)  5 EUR", "請求書"]


class Fact(NamedTuple):
    account: tuple[str, str]
    day: date
    group: str
    contra: str
    amount: Decimal


class History:
    def __init__(self, path, seed, steps):
        self.books, self.draw = Books(path), random.Random(seed)
        self.books.today, self.books.currencies = date(2027, 1, 31), tuple(UNITS)
        self.facts, self.held = [], Counter()
        self._reversible, self._months, self._uninvoiced, self._fees = {}, {}, {}, []
        for self._account in ACCOUNTS:
            amount, creditor, day = self._amount(), self._creditor(), date(2026, 12, 31)
            self.books.add("opening_balance", str(amount), creditor=creditor, date=day, **self._fields())
            self._note(day, "opening", "equity:opening balances", SIGNS[creditor] * amount)
        actions = [self._pay, self._pay, self._document, self._document, self._invoice, self._release]
        actions += [self._write_off, self._reverse, self._monthly_fee]
        for _ in range(steps):
            self._next_day()
            self._next_day()
            self._account, month = self.draw.choice(ACCOUNTS), self.draw.choice(list(self._months))
            self.draw.choice(actions)(month)

    def total(self, account, groups=None, first=date.min, last=date.max):
        facts = (fact for fact in self.facts if fact.account == account and first <= fact.day <= last)
        return sum(fact.amount for fact in facts if groups is None or fact.group in groups)

    def trial_balance(self, last=date.max):
        sums = Counter()
        for (partner, currency), day, _, contra, amount in self.facts:
            if day <= last:
                sums[f"assets:partners:{partner}", currency] += amount
                sums[contra, currency] -= amount
        return {key: amount for key, amount in sums.items() if amount}

    def _amount(self, most=None):
        unit = UNITS[self._account[1]]
        return unit * self.draw.randint(1, 5000 if most is None else int(most / unit))

    def _creditor(self):
        return self.draw.choice(list(SIGNS))

    def _fields(self):
        reference = f"{self.draw.choice(REFERENCES)} {self.books.today}"
        return {"partner": self._account[0], "currency": self._account[1], "reference": reference}

    def _note(self, *values, entry=None):
        self.facts.append(Fact(self._account, *values))
        if entry is not None:
            self._reversible[entry.id] = self.facts[-1]

    def _next_day(self):
        ended = self.books.today
        self.books.today += timedelta(1)
        self.books.book_fees()
        if self.books.today.day > 1:
            return
        self._months[month := f"{ended:%Y-%m}"] = ended
        for self._account in ACCOUNTS:
            revenue, cost = self._amount(), self._amount()
            self.books.close(month, revenue, cost, partner=self._account[0], currency=self._account[1])
            self._note(ended, "charges", "revenues:calls", revenue)
            self._note(ended, "charges", "expenses:calls", -cost)
            self._uninvoiced[self._account, month] = cost
        for account, amount in self._fees:
            self._account = account
            self._note(ended, "charges", "revenues:fees" if amount > 0 else "expenses:fees", amount)

    def _monthly_fee(self, _month):
        amount, creditor = self._amount(), self._creditor()
        self.books.add_monthly_fee(str(amount), f"{self.books.today:%Y-%m}", creditor=creditor, **self._fields())
        self._fees.append((self._account, SIGNS[creditor] * amount))

    def _shown_outstanding(self, months):
        """What the user reads off the page before paying or writing off."""
        ends = {(self._months[month] - date(1970, 1, 1)).days for month in months}
        shown = self.books.balances().outstanding(self._account)
        return Decimal(sum(amount for days, amount in shown.items() if days[1] in ends)) / 10_000

    def _pay(self, _month):
        months, amount = [month for month in self._months if self.draw.random() < 0.4], self._amount()
        is_received = (self._shown_outstanding(months) or self.draw.choice([-1, 1])) > 0
        direction, bank = "received" if is_received else "sent", f"assets:bank:{self._account[1]}"
        entry = self.books.pay(",".join(months), str(amount), direction=direction, **self._fields())
        self._note(self.books.today, "payments", bank, -amount if is_received else amount, entry=entry)

    def _document(self, month):
        kind = self.draw.choice(["credit_note", "credit_note", "debit_note", "fee"])
        amount, creditor = self._amount(), self._creditor()
        entry = self.books.add(kind, str(amount), month, creditor=creditor, **self._fields())
        if (kind, creditor) == ("credit_note", "partner") and (held := self.held[self._account, month]):
            self.held[self._account, month], amount, entry = max(held - amount, 0), max(amount - held, 0), None
        contra = f"{'revenues' if creditor == 'us' else 'expenses'}:{'fees' if kind == 'fee' else 'calls'}"
        signed = SIGNS[creditor] * (-amount if kind == "credit_note" else amount)
        self._note(self._months[month], "charges" if kind == "fee" else "notes", contra, signed, entry=entry)

    def _invoice(self, month):
        if (ours := self._uninvoiced.pop((self._account, month), None)) is None:
            return
        fees = self._account, self._months[month], "charges", "expenses:fees"
        ours -= sum(fact.amount for fact in self.facts if fact[:4] == fees)
        self._reversible = {entry_id: fact for entry_id, fact in self._reversible.items() if fact[:4] != fees}
        part = self._amount(total := self._amount())
        text, held = self.draw.choice([("", 0), (str(part), part), ("difference", max(total - ours, 0))])
        self.books.add("invoice", str(total), month, hold_back=text, **self._fields())
        self.held[self._account, month] = held
        self._note(self._months[month], "charges", "expenses:calls", ours - total + held)

    def _release(self, month):
        if held := self.held[self._account, month]:
            self.books.add("release", str(amount := self._amount(held)), month, **self._fields())
            self.held[self._account, month] -= amount
            self._note(self._months[month], "charges", "expenses:calls", -amount)

    def _write_off(self, month):
        if left := self._shown_outstanding([month]):
            kind, name = self.draw.choice([("write_off", "write-offs"), ("bank_charge", "bank charges")])
            entry = self.books.add(kind, str(amount := self._amount(abs(left))), month, **self._fields())
            self._note(self.books.today, "notes", f"expenses:{name}", -amount.copy_sign(left), entry=entry)

    def _reverse(self, _month):
        if self._reversible:
            fact = self._reversible.pop(entry_id := self.draw.choice(list(self._reversible)))
            returned_on = self.books.today if fact.group == "payments" and self.draw.random() < 0.5 else None
            self.books.reverse(entry_id, returned_on=returned_on)
            day = returned_on or fact.day
            self.facts.append(fact._replace(day=day, amount=-fact.amount))
