"""The books of partners without ledgerd survive restores, take-overs, erasures, retention and rebuilds.

After each step of a history, the accounts, the journal and the reconciliation are compared with an independent model.
For a long run, set LEDGERD_HISTORIES to a range of seeds, such as 1-1000.
"""

import base64
import copy
import csv
import io
import os
import random
import shutil
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from functools import partial

import msgspec
import pytest
from typer.testing import CliRunner

from ledgerd.carrier_service import own_partners
from ledgerd.cli.agent.agent import app as agent_app
from tests.integration.service.billing_model import Call
from tests.integration.service.books_model import CUSTOMERS, SUPPLIERS, BookedCall, Books
from tests.integration.service.whole_way_kit import (
    OWN_ADDRESS,
    RefusedError,
    cents_from_alpha,
    speed_up,
    until,
    until_equal,
)
from tests.integration.standby.kit import ServiceWithStandby

TODAY = datetime.now(UTC).date()
FIRST_DAY = TODAY - timedelta(70)
"""So long ago that the months of all calls have ended, and retention applies."""
FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_HISTORIES", "1").partition("-")
STEPS = 8
ADDRESSES = {"beta": "192.0.2.1", "gamma": "192.0.2.2", "delta": "192.0.2.3"}
NUMBERS = ("+442079460100", "+442079460177", "+442079460999")
INTERVALS = {
    "ledgerd.agent.delivery.delivery.FIRST_POLL_DELAY_MS": 100,
    "ledgerd.agent.delivery.delivery.POLL_INTERVAL_MS": 50,
    "ledgerd.runtime.commit_pace.INTERVAL_S": 0.05,
}


def upload(text):
    return {"name": "file.csv", "data": base64.b64encode(text.encode()).decode()}


class History:
    """Each step changes the model, and has the carrier do the same."""

    def __init__(self, alpha, seed):
        self.alpha, self.model, self.random = alpha, Books(FIRST_DAY), random.Random(seed)
        self.exported = {}
        """Every journal entry that was ever shown, by its ID, including those that a restore has lost."""
        self.kept_ids = set()

    def run(self, steps):
        for step in steps:
            print(step.__name__)
            step(self)
            self.check()

    def settlement(self, partner, path, body=None):
        return self.alpha.request("POST" if body else "GET", f"/chains/{partner}-own/v1/settlement{path}", body)

    # -- checks --------------------------------------------------------------------------------------------------------

    def check(self):
        legs = sum(len(call.billed_seconds) for call in self.model.calls)
        until_equal(self.count_legs, {"in_account": legs} if legs else {})
        for partner in self.model.rates:
            until_equal(partial(self.read_owed, partner), self.model.owed_by(partner))
        until_equal(self.read_journal, self.model.journal())

    def count_legs(self):
        from_ms = int(datetime.combine(FIRST_DAY, time(), UTC).timestamp()) * 1000
        outcomes = self.alpha.outcomes(f"?from_ms={from_ms}&until_ms={from_ms + 30 * 86_400_000}")
        return {name: calls for name, (calls, _) in outcomes.items() if name != "duplicates" and calls}

    def read_owed(self, partner):
        accounts = self.settlement(partner, "/accounts")["accounts"]
        if not accounts or any(gap["kind"] == "unread" for gap in accounts[0]["gaps"]):
            return accounts
        payments = [payment for period in accounts[0]["periods"] for payment in period["payments"]]
        for line in accounts[0]["adjustments"]:
            payer = partner if line["charged_by"] == "alpha" else "alpha"
            payments.append({"amount": line["amount"], "pays": payer})
        return -cents_from_alpha(payments)

    def read_journal(self):
        text = self.alpha.request("GET", f"/v1/journal?first_day={FIRST_DAY}&last_day={TODAY + timedelta(1)}")
        entries = {}
        for row in csv.DictReader(io.StringIO(text)):
            cents = int(100 * (Decimal(row["debit"]) - Decimal(row["credit"])))
            entries[row["entry_id"]] = entry = row["partner"], row["period"], cents
            assert self.exported.setdefault(row["entry_id"], entry) == entry, "an ID was reused"
        assert self.kept_ids <= entries.keys(), "an ID has changed"
        self.kept_ids = set(entries)
        return sorted(entries.values())

    def check_numbers(self):
        """The vault has the number of each call, unless it was erased."""

        def count_records(number):
            return len(self.alpha.request("POST", "/chains/alpha-own/v1/records/find", {"number": number})["records"])

        for number in NUMBERS:
            calls = [call for call in self.model.calls if call.called == number and not call.is_erased]
            until_equal(partial(count_records, number), sum(len(call.billed_seconds) for call in calls))

    # -- daily work ----------------------------------------------------------------------------------------------------

    def rates(self, partner=None):
        """Add a partner, or change its rates from the first open day."""
        partner, cents = partner or self.random.choice(list(ADDRESSES)), self.random.randint(1, 9)
        deck = upload(f"prefix,destination,rate,increment,currency\n44,UK,{0.6 * cents:.2f},1/1,EUR\n")
        request = {"prices" if partner in CUSTOMERS else "their_prices": deck}
        first_day = {"first_day": str(self.model.day)}
        if partner not in self.model.rates:
            request |= {"partner": partner, "trunks": [ADDRESSES[partner]], "terms": first_day}
            self.alpha.request("POST", "/v1/partners", request)
        elif cents != self.model.rates[partner][max(self.model.rates[partner])]:
            self.alpha.request("POST", f"/v1/partners/{partner}/rates", request | first_day)
        self.model.rates.setdefault(partner, {})[self.model.day] = cents

    def send(self, calls):
        def cdr_of(call):
            source, target = (
                next((ADDRESSES[name] for name in names if name in call.billed_seconds), OWN_ADDRESS)
                for names in (CUSTOMERS, SUPPLIERS)
            )
            start_s = datetime.combine(call.day, time(8), UTC).timestamp() + 70 * int(call.call_id[1:])
            return self.alpha.cdr(Call(call.call_id, "", start_s, call.seconds, call.called[1:]), source, dst_ip=target)

        assert self.alpha.send(list(map(cdr_of, calls)))[0] == 202

    def new_call(self, day, partners):
        seconds, called, calls = self.random.randint(100, 900), self.random.choice(NUMBERS), self.model.calls
        calls.append(BookedCall(f"c{len(calls)}", day, seconds, called, dict.fromkeys(partners, seconds)))
        return calls[-1]

    def calls(self):
        """Every partner has a call. Some are transit calls, and some are of a closed day."""
        model, suppliers = self.model, [name for name in SUPPLIERS if name in self.model.rates]
        routes = [[name] for name in model.rates] + [[name, *suppliers] for name in CUSTOMERS if name in model.rates]
        calls = [self.new_call(model.day, route) for route in routes + self.random.choices(routes, k=2)]
        calls += [self.new_call(day, [name]) for name, day in model.closed if self.random.random() < 0.2]
        self.send(calls)

    def resend(self):
        if calls := [call for call in self.model.calls if not call.is_erased]:
            self.send(self.random.choices(calls, k=3))

    def correct(self):
        if calls := [call for call in self.model.calls if not call.is_erased]:
            call = self.random.choice(calls)
            partner = self.random.choice(list(call.billed_seconds))
            call.billed_seconds[partner] -= self.random.randint(1, 9)
            file = upload(f"call_id,seconds\n{call.call_id},{call.billed_seconds[partner]}\n")
            request = {"partner": partner, "period": str(call.day), "kind": "correct", "reason": "Late BYE"}
            until(lambda: self.settlement(partner, "/corrections", request | {"file": file}))

    def close_day_of(self, partner):
        request = {"partner": partner, "period": str(self.model.day), "step": "send"}
        return self.settlement(partner, "/balances", request)

    def close(self):
        if self.model.active_partners() != sorted(self.model.rates):
            self.run([History.calls])
        for partner in self.model.rates:
            until(partial(self.close_day_of, partner))
            self.model.close(partner)
        self.model.day += timedelta(1)

    def pay(self):
        if unpaid := [period for period, cents in self.model.closed.items() if cents and period not in self.model.paid]:
            partner, day = self.random.choice(unpaid)
            payment = {"partner": partner, "period": str(day), "date": str(TODAY), "reference": f"For {day}"}
            self.alpha.request("POST", "/v1/payments", payment)
            self.model.paid.add((partner, day))

    # -- mishaps -------------------------------------------------------------------------------------------------------

    def bill_all_calls(self):
        """Only a billed price is a stored fact: any other needs the called number after a rebuild."""
        if any(map(self.model.unbilled, self.model.rates)) or self.model.active_partners():
            self.run([History.close])

    def erase(self):
        self.bill_all_calls()
        if numbers := [call.called for call in self.model.calls if not call.is_erased]:
            self.alpha.command("erase", number := self.random.choice(numbers), "--reason", "request")
            for call in self.model.calls:
                call.is_erased |= call.called == number

    def retention(self):
        self.bill_all_calls()
        self.alpha.stop()
        chain = self.alpha.carrier.chain("alpha-own")
        command = ["vault", "retention", "--vault", chain.data / "vault", "--member-secret", chain.member_secret]
        for options in (["--keep", "1 day", "--apply"], ["--keep", "forever"]):
            result = CliRunner().invoke(agent_app, [*map(str, command), *options])
            assert result.exit_code == 0, (result.output, result.exception)
        for call in self.model.calls:
            call.is_erased = True
        self.alpha.start()

    def rebuild(self):
        self.alpha.rebuild()

    def follow(self):
        self.alpha.update_standby()

    def switch_over(self):
        """The standby takes over from a running primary, while calls are on their way."""
        self.follow()
        self.calls()
        self.alpha.promote()
        assert self.alpha.request("GET", "/v1/chains")["tasks"] == []

    def take_over(self):
        def recover():
            self.alpha.stop()
            self.alpha.promote("--primary-is-off")

        self.lose_interval(self.follow, recover)

    def back_up(self):
        self.alpha.command("backup", self.alpha.backup, "--force")

    def restore_alone(self):
        assert "may lack" in self.alpha.restore_backup()
        shutil.rmtree(self.alpha.standby, ignore_errors=True)
        if (self.alpha.carrier.path / "standby.json").exists():
            self.alpha.command("standby", "remove", "--yes")
        self.alpha.start()

    def restore(self):
        self.lose_interval(self.back_up, self.restore_alone)

    def recover_from_standby(self):
        """The backup is older than the standby's copy, which is either promoted or restored."""

        def promote():
            self.alpha.restore_backup()
            self.alpha.launch()
            self.alpha.promote()

        def restore_copy():
            self.alpha.on_standby("backup", self.alpha.backup, "--force")
            self.restore_alone()

        self.follow()
        self.back_up()
        self.run([History.close, History.pay])
        self.lose_interval(self.follow, self.random.choice([promote, restore_copy]))

    def lose_interval(self, make_copy, recover):
        """Copy the directory while calls are on their way, carry on, and go back to the copy."""
        self.calls()
        make_copy()
        kept, kept_ids = copy.deepcopy(self.model), self.kept_ids
        self.run([History.calls, History.close, History.pay][: self.random.randint(1, 3)])
        lost_calls = self.model.calls[len(kept.calls) :]
        recover()
        self.model, self.kept_ids = kept, kept_ids
        self.check()
        partner = self.random.choice(list(kept.rates))
        until(lambda: "restored" in str(self.settlement(partner, f"/statements/{partner}/{kept.day}")["obstacles"]))
        with pytest.raises(RefusedError, match="may be incomplete"):
            self.close_day_of(partner)
        self.send([kept.calls[-1], *lost_calls])
        kept.calls += lost_calls
        self.alpha.request("POST", "/v1/books/confirmation", {})


STEP_WEIGHTS = {
    History.calls: 2, History.rates: 4, History.resend: 2, History.correct: 4, History.close: 2, History.pay: 3,
    History.follow: 2, History.erase: 3, History.retention: 1, History.rebuild: 3, History.restore: 1,
    History.switch_over: 1, History.take_over: 1, History.recover_from_standby: 1,
}  # fmt: skip


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    parameters = msgspec.structs.replace(own_partners.PARAMETERS, slot_ms=100, heartbeat_slots=5, epoch_slots=10)
    speed_up(monkeypatch)
    for name, value in INTERVALS.items():
        monkeypatch.setattr(name, value)
    monkeypatch.setattr(own_partners, "PARAMETERS", parameters)
    service = ServiceWithStandby(tmp_path)
    service.start()
    yield service
    service.stop()


def run_history(history, steps):
    history.rates("beta")
    history.run([History.calls, *steps, History.bill_all_calls])
    history.check_numbers()


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
def test_books_equal_the_model_throughout_a_history(alpha, seed):
    history = History(alpha, seed)
    if seed % 2:
        history.rates("gamma")
    run_history(history, history.random.choices(list(STEP_WEIGHTS), list(STEP_WEIGHTS.values()), k=STEPS))


def test_books_survive_one_mishap_of_each_kind(alpha):
    names = "follow rates erase pay take_over restore rates switch_over retention rebuild recover_from_standby"
    run_history(History(alpha, 0), [getattr(History, name) for name in names.split()])
