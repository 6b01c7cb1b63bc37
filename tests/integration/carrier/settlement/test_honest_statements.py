"""An honest statement never differs from its sender's records, after late, differing and withdrawn calls and new rates.

For a long run, set LEDGERD_HISTORIES to a range of seeds, such as 1-200.
"""

import base64
import csv
import io
import os
import random
import threading
from datetime import timedelta

import pytest

from ledgerd.carrier.settlement.jobs.call_price_sender import CallPriceSender
from tests.integration.service.billing_model import NAMES, NUMBERS, Agreement, Call
from tests.integration.service.test_whole_way import at
from tests.integration.service.whole_way_kit import TwoServices, until, until_equal
from tests.virtual.dates import START

pytestmark = pytest.mark.usefixtures("virtual_machine")

FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_HISTORIES", "12").partition("-")
"""The default history lowers the rates of calls that only the sender of the first statement has recorded."""
IS_LONG_RUN = "LEDGERD_HISTORIES" in os.environ
DAYS = [START.date() - timedelta(8 - number) for number in range(5 if IS_LONG_RUN else 2)]
ADDRESS = "192.0.2.1"


class History:
    """With an odd seed, one carrier sends all statements, so that its records count, and the model has the amount."""

    def __init__(self, two, seed, prices_held):
        self.two, self.draw = two, random.Random(seed)
        self.sender = self.draw.choice(two.both) if seed % 2 else None
        self.differences_s = [30, 60] if self.sender else [1, 30, 60]
        self.calls, self.seconds, self.late = [], {name: {} for name in NAMES}, []
        self.cents = dict.fromkeys(NAMES, 3)
        for one in two.both:
            one.set_trunks([{"field": "address", "value": ADDRESS}])
        self.prices_held, self.outdated_statements = prices_held, 0
        self.agree()

    def agree(self):
        decks = (Agreement(DAYS[0], "UTC", self.cents[name]).deck for name in NAMES)
        ours, theirs = ({"name": "rates.csv", "data": base64.b64encode(deck.encode()).decode()} for deck in decks)
        terms = {"first_day": str(DAYS[0])}
        self.two.agree_on({"partner": "beta", "prices": ours, "their_prices": theirs, "terms": terms})

    def record(self, one, call, seconds):
        self.seconds[one.name][call.call_id] = seconds
        one.send([one.cdr(call, ADDRESS, end_time=f"{call.start_s + 2 + seconds:.3f}")])

    def add_calls(self, day):
        draw = self.draw
        for hour in range(1, 7):
            call = Call(
                f"call-{day}-{hour}", draw.choice(NAMES), at(day, hour), draw.randint(9, 99), draw.choice(NUMBERS)
            )
            self.calls.append(call)
            for one in self.two.both:
                fate = "equal" if hour == 1 else draw.choice(["equal", "equal", "longer", "late", "late", "lost"])
                seconds = call.seconds + (
                    draw.choice(self.differences_s) if fate == "longer" or draw.random() < 0.1 else 0
                )
                if fate == "late":
                    self.late.append((one, call, seconds))
                elif fate != "lost":
                    self.record(one, call, seconds)
        self.wait_until_read()

    def send_late_calls(self):
        arriving = [each for each in self.late if self.draw.random() < 0.6]
        self.late = [each for each in self.late if each not in arriving]
        for one, call, seconds in arriving:
            self.record(one, call, seconds)
        self.wait_until_read()

    def wait_until_read(self):
        for one in self.two.both:
            until(lambda one=one: one.outcomes().get("in_account", (0,))[0] == len(self.seconds[one.name]))
            until(one.account)

    def withdraw(self):
        """Both carriers withdraw some calls, of any period, as far as they have recorded them."""
        calls = [call for call in self.calls if not call.call_id.endswith("-1") and self.draw.random() < 0.15]
        for one in self.draw.sample(self.two.both, 2):
            if names := [call.call_id for call in calls if self.seconds[one.name].pop(call.call_id, None)]:
                body = {
                    "partner": one.partner,
                    "period": f"{DAYS[0]}..{DAYS[-1]}",
                    "kind": "withdraw",
                    "reason": "test",
                }
                file = {"name": "calls.csv", "data": base64.b64encode("\n".join(["call_id", *names]).encode()).decode()}
                until(lambda one=one, body=body, file=file: one.settlement("/corrections", body | {"file": file}))
        self.wait_until_read()

    def change_rates(self):
        """The new prices of calls that only one carrier has are still on their way when the next statement is sent."""
        self.prices_held.set()
        self.cents[self.draw.choice(NAMES)] = self.draw.choice([1, 2, 3])
        self.agree()
        self.wait_until_read()

    def alpha_pays(self):
        recorded = self.seconds[self.sender.name]
        return sum(
            recorded.get(call.call_id, 0)
            * (self.cents["beta"] if call.sender == "alpha" else -self.cents["alpha"])
            * (5 if call.called.startswith("12025550") else 1)
            for call in self.calls
        )

    def send(self, sender, approver, day, replaced=""):
        sender.review(day)
        sender.sign(day, "send", difference="1000000")
        received = until(
            lambda: approver.review(day), lambda one: one["state"] == "received" and one["digest"] != replaced
        )
        assert "unexplained" not in [obstacle["code"] for obstacle in received["obstacles"]]
        return received

    def settle(self, day):
        """Sign without accepting anything unexplained or unpriced, and compare all statements with the model."""
        sender = self.sender or self.draw.choice(self.two.both)
        approver = self.two.both[sender is self.two.alpha]
        received = self.send(sender, approver, day)
        self.prices_held.clear()
        if any(obstacle["code"] == "stale" for obstacle in received["obstacles"]):
            self.outdated_statements += 1
            until(lambda: [task for task in sender.request("GET", "/v1/money")["tasks"] if task["kind"] == "outdated"])
            self.send(sender, approver, day, replaced=received["digest"])
        approver.sign(day, "agree", difference="1000000")
        until(lambda: sender.review(day)["state"] == "agreed")
        expected = self.alpha_pays() if self.sender else until(self.two.alpha.account).agreed
        for one in self.two.both:
            until_equal(lambda one=one: (account := one.account()) and account.agreed, expected)
            rows = csv.DictReader(io.StringIO(one.settlement(f"/statements/{one.partner}/{day}/calls")))
            assert [row for row in rows if row["kind"] == "difference"] == []


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
def test_the_partner_can_explain_every_statement(tmp_path, monkeypatch, seed):
    held, send = threading.Event(), CallPriceSender.send_after_changes
    monkeypatch.setattr(CallPriceSender, "send_after_changes", lambda *given: held.is_set() or send(*given))
    with TwoServices(tmp_path, monkeypatch) as two:
        history = History(two, seed, held)
        for day in DAYS:
            history.add_calls(day)
            for step in history.draw.sample([history.send_late_calls, history.withdraw, history.change_rates], 2):
                print(day, step.__name__)
                step()
            history.settle(day)
        assert IS_LONG_RUN or history.outdated_statements == 1
