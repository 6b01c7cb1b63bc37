"""What the PDFs ask for, when customers have credit and fees that are on no statement yet."""

import re
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from random import Random

import pytest
from msgspec.structs import replace

from ledgerd.carrier.billing.journal.own_steps import Closing
from ledgerd.carrier.billing.statements import own_state
from tests.integration.carrier.billing.statements.test_one_figure import Bookkeeper
from tests.integration.legs.kit import DAY, Call, deck
from tests.integration.service.virtual_kit import virtual_carrier

DAYS = [DAY - timedelta(ago) for ago in (3, 2, 1, 0)]


class Seller(Bookkeeper):
    def add_customer(self, number, charges):
        """Add a customer that is billed daily, with a call of so many euros on each of ``DAYS``."""
        name, address = f"customer{number}", f"192.0.2.{number + 1}"
        terms = {"first_day": str(DAYS[0]), "cycle": "day"}
        self.request("POST", "/v1/partners", {"partner": name, "prices": deck({"44": 100}), "terms": terms})
        trunk = {"partner": name, "direction": "incoming", "address": [address], "number_format": "international"}
        self.request("PUT", f"/v1/declared-trunks/{name}", trunk)
        calls = [
            Call(10 * number + place, datetime.combine(day, time(number), UTC).timestamp(), 60 * euros, "+442079460123")
            for place, (day, euros) in enumerate(zip(DAYS, charges, strict=False))
            if euros
        ]
        self.post_cdrs(call.cdr() | {"src_ip": address, "dst_ip": "10.0.0.1"} for call in calls)
        return name

    def prepay(self, partner, amount):
        payment = {"partner": partner, "direction": "received", "amount": str(amount), "date": str(DAYS[0])}
        self.request("POST", "/v1/payments", payment | {"reference": f"Prepayment of {amount}"})

    def set_terms(self, partner, days, counts_from, **more):
        self.request("POST", f"/v1/payment-terms/{partner}", {"days": days, "counts_from": counts_from, **more})

    def asked(self, partner, day):
        line = next(line for line in self.pdf(partner, day) if re.fullmatch(r"[\d,]+\.\d\d EUR", line))
        return Decimal(line.removesuffix(" EUR").replace(",", ""))


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Seller) as carrier:
        carrier.command("trunks", "add", "alpha", "own", "--address", "10.0.0.1")
        yield carrier


@pytest.mark.parametrize("seed", [0, 1])
def test_statements_together_ask_for_the_charges_less_the_prepayments(alpha, seed):
    """Each statement deducts the credit that the earlier ones have left, whatever the terms and the later fees."""
    draw = Random(seed)
    totals = {}
    for number in range(6):
        charges = [draw.choice([0, *range(20, 90, 10)]) if day in DAYS[1:3] else draw.randint(1, 90) for day in DAYS]
        totals[alpha.add_customer(number, charges)] = charges
    alpha.wait_until_idle()
    credit = dict.fromkeys(totals, 0)
    for number, partner in enumerate(totals):
        alpha.set_terms(partner, draw.choice([0, 14, 30]), ["closing", "period_end"][number % 2])
        if number >= 4:
            alpha.set_terms(partner, 0, "period_end", first_day=str(DAYS[2]))
        for amount in draw.sample(range(20, 250), draw.randint(1, 2)):
            alpha.prepay(partner, amount)
            credit[partner] += amount
    asked = {}
    for place, day in enumerate(DAYS):
        for partner, charges in totals.items():
            for number in range(draw.randint(0 if charges[place] else 1, 2)):
                # A fee for a closed day is on the next statement.
                fee_place = draw.randrange(len(DAYS)) if charges[place] else place
                amount, kind = draw.randint(1, 60), draw.choice(["fee", "debit_note"])
                alpha.enter(kind, partner, amount, f"Fee {place}.{number}", DAYS[fee_place], creditor="us")
                charges[max(fee_place, place)] += amount
        partner = draw.choice(list(totals))
        draft = alpha.asked(partner, day)
        alpha.close(day)
        asked[partner, day] = draft

    for partner, charges in totals.items():
        amounts = [alpha.asked(partner, day) for day in DAYS]
        owed_so_far = [max(sum(charges[: place + 1]) - credit[partner], 0) for place in range(len(DAYS))]
        assert [sum(amounts[: place + 1]) for place in range(len(DAYS))] == owed_so_far
        assert all(asked.get((partner, day), amount) == amount for day, amount in zip(DAYS, amounts, strict=True))
        assert alpha.balance(partner) == sum(charges) - credit[partner]


def test_a_statement_of_release_1_7_asks_for_what_it_did(alpha, monkeypatch):
    """Only a closing that records the new order uses it. The Payments page and a write-off always do."""
    earlier, present = (alpha.add_customer(number, [80, 80]) for number in range(2))
    alpha.wait_until_idle()
    for partner in (earlier, present):
        alpha.set_terms(partner, 14, "closing")
        alpha.prepay(partner, 100)
        for day in DAYS[:2]:
            alpha.enter("fee", partner, 50, f"Port {day}", day, creditor="us")
    with monkeypatch.context() as patch:
        patch.setattr(
            own_state, "Closing", lambda **fields: replace(Closing(**fields), takes_credit_in_turn=False, bills=None)
        )
        alpha.send_statement(earlier, DAYS[0])
    alpha.send_statement(present, DAYS[0])
    periods = alpha.request("GET", f"/v1/payments?partner={present}")["periods"]
    assert {row["period"]: row["outstanding"] for row in periods} == {str(DAYS[0]): "30.00"}
    alpha.close(DAYS[1])
    alpha.enter("fee", present, 7, "Later", DAYS[2], creditor="us")
    assert alpha.enter("write_off", present, "", "Goodwill", DAYS[0])["amount"] == "-30.00"
    alpha.restart()
    assert [alpha.asked(earlier, day) for day in DAYS[:2]] == [80, 130]
    assert [alpha.asked(present, day) for day in DAYS[:2]] == [30, 130]
