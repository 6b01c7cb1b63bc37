"""Generates the payments, entries and closings of accounts, through routes that release 1.8 has too."""

from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from random import Random

from tests.integration.carrier.billing.statements.test_one_figure import Bookkeeper
from tests.integration.legs.kit import DAY, Call, deck
from tests.integration.service.whole_way_kit import RefusedError

DAYS = [DAY - timedelta(ago) for ago in (3, 2, 1, 0)]
OWN_ADDRESS = "10.0.0.1"


class Accountant(Bookkeeper):
    def review(self, partner, day):
        return self.request("GET", f"/chains/{partner}-own/v1/settlement/statements/{partner}/{day}")

    def balances(self, partner):
        accounts = self.request("GET", f"/v1/books/accounts/{partner}")["currencies"]
        return {account["currency"]: Decimal(account["closing_balance"]) for account in accounts}

    def outstanding(self, partner):
        """Return the rows of the Payments page, with negative amounts for what we owe."""
        rows = self.request("GET", f"/v1/payments?partner={partner}")["periods"]
        signs = {"receivable": 1, "payable": -1}
        return {row["period"]: signs[row["direction"]] * Decimal(row["outstanding"]) for row in rows}


class AccountHistory:
    """A customer, a supplier, or a partner that is both. It is billed daily, and a minute costs a euro.

    Attributes:
        entries: the amount, kind and reference of everything that was entered, by ID.
        undone: the IDs of the entries that were undone, each with whether the bank returned it.
    """

    def __init__(self, carrier, number, seed):
        self.carrier, self.draw, self.partner = carrier, Random(f"{seed} {number}"), f"partner{number}"
        self.signs = [[1], [-1], [1, -1]][number % 3]
        self.calls = {day: self.draw.choice([40, 100, 130]) * self.draw.choice(self.signs) for day in DAYS}
        self.order = self.draw.sample(DAYS, len(DAYS)) if self.draw.random() < 0.4 else list(DAYS)
        self.closed, self.entries, self.undone = [], {}, {}
        self._number, self._address = number, f"192.0.2.{number + 1}"

    def add_partner(self):
        rates = deck({"44": 100})
        body = {"partner": self.partner, "prices": rates, "their_prices": rates, "trunks": [self._address]}
        self.carrier.request("POST", "/v1/partners", body | {"terms": {"first_day": str(DAYS[0]), "cycle": "day"}})
        for place, (day, euros) in enumerate(self.calls.items()):
            self.post_call(place, day, euros)

    def post_call(self, place, day, euros):
        start_s = datetime.combine(day, time(self._number, 3 * place), UTC).timestamp()
        source, target = (self._address, OWN_ADDRESS) if euros > 0 else (OWN_ADDRESS, self._address)
        call = Call(20 * self._number + place, start_s, 60 * abs(euros), "+442079460123")
        self.carrier.post_cdrs([call.cdr() | {"src_ip": source, "dst_ip": target}])

    def close_next(self):
        day = self.order[len(self.closed)]
        self.carrier.send_statement(self.partner, day)
        self.closed.append(day)
        return day

    def act(self, *, can_return=True):
        """Enter or undo something. Some requests are refused, such as the write-off of a period that is paid."""
        actions = [self._pay] * 4 + [self._add_document] * 4 + [self._undo] * 3
        actions += [self._write_off, self._accept_invoice, self._add_opening_balance]
        self._can_return = can_return
        with suppress(RefusedError):
            self.draw.choice(actions)()

    def _fields(self):
        day = self.draw.choice([*DAYS, DAY + timedelta(2)])
        amount = self.draw.choice([10, 40, 100, 200])
        reference = f"Ref{self._number}x{len(self.entries)}x"
        return {"partner": self.partner, "date": str(day), "amount": str(amount), "reference": reference}

    def _pay(self):
        body = self._fields()
        ticked = [str(day) for day in self.closed if self.draw.random() < 0.4 and str(day) <= body["date"]]
        sign = self.draw.choice(self.signs) * self.draw.choice([1] * 7 + [-1])
        body |= {"period": ",".join(ticked)} if ticked else {"direction": "received" if sign > 0 else "sent"}
        payment = self.carrier.request("POST", "/v1/payments", body)["payment"]
        amount = Decimal(payment["amount"]) * (-1 if payment["direction"] == "received" else 1)
        self.entries[payment["id"]] = body | {"kind": "payment", "amount": amount}

    def _enter(self, kind, **fields):
        body = self._fields() | {"kind": kind} | fields
        body["date"] = max(body["date"], body.get("period", ""))
        entry = self.carrier.request("POST", "/v1/books/entries", body)
        self.entries[entry["id"]] = body | {"amount": Decimal(entry["amount"])}

    def _creditor(self):
        return "us" if self.draw.choice(self.signs) > 0 else "partner"

    def _add_document(self):
        kind = self.draw.choice(["fee", "fee", "debit_note", "credit_note", "credit_note"])
        self._enter(kind, creditor=self._creditor(), period=str(self.draw.choice(DAYS)))

    def _add_opening_balance(self):
        self._enter("opening_balance", creditor=self._creditor(), date=str(DAYS[0] - timedelta(1)))

    def _write_off(self):
        self._enter("write_off", amount="10", period=self.draw.choice(["", *map(str, self.closed)]))

    def _accept_invoice(self):
        if days := [day for day in self.closed if self.calls[day] < 0]:
            self._enter("invoice", period=str(self.draw.choice(days)), hold_back=self.draw.choice(["", "10"]))

    def _undo(self):
        if in_force := [entry_id for entry_id in self.entries if entry_id not in self.undone]:
            entry_id = self.draw.choice(in_force)
            is_payment = self.entries[entry_id]["kind"] == "payment"
            is_returned = is_payment and self._can_return and self.draw.random() < 0.3
            body = {"reason": "internal remark"} | ({"returned_on": str(DAY + timedelta(2))} if is_returned else {})
            self.carrier.request("POST", f"/v1/books/entries/{entry_id}/reversal", body)
            self.undone[entry_id] = is_returned


def start_histories(carrier, count, seed):
    histories = [AccountHistory(carrier, number, seed) for number in range(count)]
    for history in histories:
        history.add_partner()
    carrier.wait_until_idle()
    return histories


def read_documents(carrier, partner, day):
    """Return what users see of a closed statement."""
    review = carrier.review(partner, day)
    return {
        "pdf": carrier.pdf(partner, day),
        "review": {name: review[name] for name in ("lines", "payments", "total", "entry_lines")},
        "sheet": carrier.sheets(partner, day)["Amount to pay"],
        "listed": str(carrier.listed_totals(partner)[str(day)]),
    }
