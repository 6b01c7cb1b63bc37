"""The books of partners without ledgerd survive restores, take-overs, erasures, retention and rebuilds.

A history is the random daily work with two customers and a supplier. Several share one service, and so its mishaps.
After each step, the accounts, the journal and the reconciliation are compared with an independent model.
For a long run, set LEDGERD_HISTORIES to a range of seeds, such as 1-1000.
"""

import base64
import copy
import csv
import io
import os
import random
import shutil
import time
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from itertools import product

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from ledgerd.cli.ledgerctl import app as agent_app
from tests.integration.carrier.upkeep.standby.kit import ServiceWithStandby
from tests.integration.service.billing_model import Call
from tests.integration.service.books_model import CUSTOMERS, SPARE, SUPPLIERS, BookedCall, Books
from tests.integration.service.whole_way_kit import (
    OWN_ADDRESS,
    RefusedError,
    cents_from_alpha,
    until,
    until_equal,
)
from tests.virtual.dates import START

TODAY = START.date()
FIRST_DAY = TODAY - timedelta(70)
"""So long ago that the months of all calls have ended, and retention applies."""
FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_HISTORIES", "1-2").partition("-")
SEEDS = range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1)
HISTORIES_PER_SERVICE = 10
DAILY_STEPS, MISHAPS = 6, 2
SIGNING_WAIT_S = 130
PARTNERS = (*CUSTOMERS, *SUPPLIERS)
NUMBERS = ("+442079460100", "+442079460177", "+442079460999")


def midnight_s(day):
    return int(datetime(day.year, day.month, day.day, tzinfo=UTC).timestamp())


def upload(text):
    return {"name": "file.csv", "data": base64.b64encode(text.encode()).decode()}


class History:
    """The daily work with three partners. Each step changes the model, and has the carrier do the same."""

    def __init__(self, alpha, seed):
        self.alpha, self.model, self.random, self.seed = alpha, Books(FIRST_DAY), random.Random(seed), seed

    def name(self, partner):
        return f"{partner}{self.seed}"

    def address(self, trunk):
        return f"192.0.2.{4 * (self.seed % HISTORIES_PER_SERVICE) + (*PARTNERS, SPARE).index(trunk) + 1}"

    def post(self, partner, path, period, **body):
        body |= {"partner": self.name(partner), "period": str(period)}
        return self.alpha.request("POST", f"/chains/{self.name(partner)}-own/v1/settlement/{path}", body)

    def add_partners(self):
        for partner in PARTNERS:
            self.rates(partner)

    def declare_spare(self):
        trunk = {"partner": self.name(self.model.spare_owner), "address": [self.address(SPARE)]}
        until(lambda: self.alpha.request("PUT", f"/v1/declared-trunks/{self.name(SPARE)}", trunk))

    def rates(self, partner=None):
        """Add a partner, or change its rates from the first open day."""
        partner, cents = partner or self.random.choice(PARTNERS), self.random.randint(1, 9)
        deck = upload(f"prefix,destination,rate,increment,currency\n44,UK,{0.6 * cents:.2f},1/1,EUR\n")
        request = {"prices" if partner in CUSTOMERS else "their_prices": deck}
        first_day = {"first_day": str(self.model.day)}
        if partner not in self.model.rates:
            request |= {"partner": self.name(partner), "trunks": [self.address(partner)], "terms": first_day}
            self.alpha.request("POST", "/v1/partners", request)
        elif cents != self.model.rates[partner][max(self.model.rates[partner])]:
            self.alpha.request("POST", f"/v1/partners/{self.name(partner)}/rates", request | first_day)
        self.model.rates.setdefault(partner, {})[self.model.day] = cents

    def send(self, calls):
        def cdr_of(call):
            source, target = (
                next((self.address(name) for name in names if name in call.trunks), OWN_ADDRESS)
                for names in ((*CUSTOMERS, SPARE), SUPPLIERS)
            )
            start_s = midnight_s(call.day) + 8 * 3_600 + 70 * int(call.call_id.split("-")[1])
            return self.alpha.cdr(Call(call.call_id, "", start_s, call.seconds, call.called[1:]), source, dst_ip=target)

        assert self.alpha.send(list(map(cdr_of, calls)))[0] == 202

    def new_call(self, day, trunks):
        seconds, called, calls = self.random.randint(100, 900), self.random.choice(NUMBERS), self.model.calls
        billed = {self.model.spare_owner if trunk == SPARE else trunk: seconds for trunk in trunks}
        calls.append(
            BookedCall(f"c{self.seed}-{len(calls)}", day, seconds, called, billed_seconds=billed, trunks=trunks)
        )
        self.model.has_unbilled_rates = True
        return calls[-1]

    def calls(self):
        """Every trunk has a call. Some are transit calls, and some are of a closed day."""
        routes = [[name] for name in (*PARTNERS, SPARE)] + [[name, *SUPPLIERS] for name in (*CUSTOMERS, SPARE)]
        calls = [self.new_call(self.model.day, route) for route in routes]
        calls += [self.new_call(day, [name]) for name, day in self.model.closed if self.random.random() < 0.2]
        self.send(calls)

    def ensure_calls(self):
        if self.model.active_partners() != sorted(PARTNERS):
            self.calls()

    def resend(self):
        if calls := [call for call in self.model.calls if not call.is_erased]:
            self.send(self.random.choices(calls, k=3))

    def correct(self):
        if calls := [call for call in self.model.calls if not call.is_erased]:
            (call,) = self.random.choices(calls, [5 if SPARE in call.trunks else 1 for call in calls])
            partner = self.random.choice(list(call.billed_seconds))
            call.billed_seconds[partner] -= self.random.randint(1, 9)
            file = upload(f"call_id,seconds\n{call.call_id},{call.billed_seconds[partner]}\n")
            until(lambda: self.post(partner, "corrections", call.day, kind="correct", reason="Late BYE", file=file))

    def move(self):
        """Move the spare trunk, and apply it to one partner: either, if all its calls are moving back."""
        partner, calls = self.model.spare_owner, self.model.move_spare()
        if all(self.model.spare_owner in call.former_partners for call in calls):
            partner = self.random.choice(CUSTOMERS)
        self.declare_spare()
        period = f"{FIRST_DAY}..{self.model.day}"
        self.post(partner, "corrections/reroute", period, reason="Wrong trunk", may_be_empty=not calls)

    def close(self):
        """Close the open day, if it has calls."""
        if self.model.active_partners():
            for partner in PARTNERS:
                until(partial(self.sign, partner))
                self.model.close(partner)
            self.model.day += timedelta(1)
            self.model.has_unbilled_rates = False

    def sign(self, partner):
        try:
            return self.post(partner, "balances", self.model.day, step="send")
        except RefusedError as error:
            # A history's calls drift through the hours of the day. ``Company.check`` shows that none is missing.
            for question in self.alpha.request("GET", "/v1/sources")["questions"] if "sent none" in str(error) else ():
                self.alpha.request("POST", f"/v1/sources/questions/{question['id']}/confirmation", {})
            if "whose CDRs were erased" in str(error):
                # The model leaves erased calls with their partner when their trunk moves.
                assert any(call.is_erased and SPARE in call.trunks for call in self.model.calls)
                kinds = {item["kind"] for item in self.alpha.request("GET", "/v1/reconciliation")["items"]}
                if kinds.isdisjoint({"misrouted", "unbilled_side", "unstored"}):
                    self.alpha.command("trunks", "keep")
            raise

    def pay(self):
        if unpaid := [period for period, cents in self.model.closed.items() if cents and period not in self.model.paid]:
            partner, day = self.random.choice(unpaid)
            payment = {"partner": self.name(partner), "period": str(day), "date": str(TODAY), "reference": f"For {day}"}
            self.alpha.request("POST", "/v1/payments", payment)
            self.model.paid.add((partner, day))

    def any_step(self):
        (step,) = self.random.choices(list(DAILY_WEIGHTS), list(DAILY_WEIGHTS.values()))
        print(self.seed, step.__name__)
        step(self)

    def resume_after_loss(self, lost_calls):
        partner = self.random.choice(PARTNERS)
        path = f"/chains/alpha-own/v1/settlement/statements/{self.name(partner)}/{self.model.day}"
        until(lambda: "restored" in str(self.alpha.request("GET", path)["obstacles"]))
        with pytest.raises(RefusedError, match="may be incomplete"):
            self.post(partner, "balances", self.model.day, step="send")
        self.send([self.model.calls[-1], *lost_calls])
        self.model.calls += lost_calls


def owed_in(account):
    if any(gap["kind"] == "unread" for gap in account["gaps"]):
        return "unread"
    payments = [payment for period in account["periods"] for payment in period["payments"]]
    for line in account["adjustments"]:
        payer = account["partner"] if line["charged_by"] == "alpha" else "alpha"
        payments.append({"amount": line["amount"], "pays": payer})
    return -cents_from_alpha(payments)


class Company:
    """The histories of one service, and the mishaps that strike them all."""

    def __init__(self, alpha, seeds):
        self.alpha, self.random = alpha, random.Random(f"mishaps {seeds[0]}")
        self.histories = [History(alpha, seed) for seed in seeds]
        self.exported = {}
        """Every journal entry that was ever shown, by its ID, including those that a restore has lost."""
        self.kept_ids = set()

    def run(self, steps):
        """Take steps of the company, or of all its histories, and check the books after each."""
        for step in steps:
            print(step)
            for actor in [self] if hasattr(self, step) else self.histories:
                getattr(actor, step)()
            self.check()

    def set_up(self):
        for step in History.add_partners, History.declare_spare, History.calls:
            for history in self.histories:
                step(history)

    def all_calls(self):
        return [call for history in self.histories for call in history.model.calls]

    # -- checks --------------------------------------------------------------------------------------------------------

    def check(self):
        calls, histories = self.all_calls(), self.histories
        durations = [seconds for call in calls for seconds in call.billed_seconds.values()]
        withdrawn = sum(len(call.former_partners - call.billed_seconds.keys()) for call in calls)
        until_equal(self.count_legs, ({"in_account": (len(durations), sum(durations))}, withdrawn))
        owed = {history.name(name): history.model.owed_by(name) for history in histories for name in PARTNERS}
        until_equal(self.read_owed, owed)
        journal = [(history.name(name), *rest) for history in histories for name, *rest in history.model.journal()]
        until_equal(self.read_journal, sorted(journal))

    def count_legs(self):
        from_ms = 1000 * midnight_s(FIRST_DAY)
        outcomes = self.alpha.outcomes(f"?from_ms={from_ms}&until_ms={from_ms + 30 * 86_400_000}")
        withdrawn, _ = outcomes.pop("corrected", (0, 0))
        return {name: size for name, size in outcomes.items() if name != "duplicates"}, withdrawn

    def read_owed(self):
        accounts = self.alpha.request("GET", "/chains/alpha-own/v1/settlement/accounts")["accounts"]
        return {account["partner"]: owed_in(account) for account in accounts}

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
        """The vault has the number of each call, unless it was erased. Histories are sampled: searches are slow."""

        def count_records(partner, number):
            return len(
                self.alpha.request("POST", f"/chains/{partner}-own/v1/records/find", {"number": number})["records"]
            )

        for partner, number in product(PARTNERS, NUMBERS):
            history = self.random.choice(self.histories)
            calls = [call for call in history.model.calls if call.called == number and not call.is_erased]
            records = sum(partner in {*call.billed_seconds, *call.former_partners} for call in calls)
            until_equal(partial(count_records, history.name(partner), number), records)

    # -- mishaps -------------------------------------------------------------------------------------------------------

    def bill_all_calls(self):
        """Only a billed rate is a stored fact: any other needs the called number after a rebuild."""
        for step in History.ensure_calls, History.close:
            for history in self.histories:
                if history.model.has_unbilled_rates:
                    step(history)
            self.check()

    def erase(self):
        self.bill_all_calls()
        if numbers := [call.called for call in self.all_calls() if not call.is_erased]:
            number = self.random.choice(numbers)
            home = self.alpha.carrier.path
            result = CliRunner().invoke(ledgerctl.app, ["erase", number, "--reason", "request", "--home", str(home)])
            left = [line.partition(":")[0] for line in result.output.splitlines() if line.startswith("LEFT")]
            # The standby is updated only when a step says so.
            expected = (1, ["LEFT standby"]) if self.alpha.standby.exists() else (0, [])
            assert (result.exit_code, left) == expected, (result.output, result.exception)
            for call in self.all_calls():
                call.is_erased |= call.called == number

    def retention(self):
        self.bill_all_calls()
        self.alpha.stop()
        chain = self.alpha.carrier.chain("alpha-own")
        command = ["vault", "retention", "--vault", chain.data / "vault", "--member-secret", chain.member_secret]
        for options in (["--keep", "1 day", "--apply"], ["--keep", "forever"]):
            result = CliRunner().invoke(agent_app, [*map(str, command), *options])
            assert result.exit_code == 0, (result.output, result.exception)
        for call in self.all_calls():
            call.is_erased = True
        self.alpha.start()

    def rebuild(self):
        self.alpha.rebuild()

    def follow(self):
        self.alpha.update_standby()

    def switch_over(self):
        """The standby takes over from a running primary, while calls are on their way."""
        self.follow()
        for history in self.histories:
            history.calls()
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
        self.run(["ensure_calls", "close", "pay"])
        self.lose_interval(self.follow, self.random.choice([promote, restore_copy]))

    def lose_interval(self, make_copy, recover):
        """Copy the directory while calls are on their way, carry on, and go back to the copy."""
        for history in self.histories:
            history.calls()
        make_copy()
        models, kept_ids = [copy.deepcopy(history.model) for history in self.histories], self.kept_ids
        self.run(["calls", "close", "pay"][: self.random.randint(1, 3)])
        recover()
        time.sleep(SIGNING_WAIT_S)
        lost_calls, self.kept_ids = {}, kept_ids
        for history, kept in zip(self.histories, models, strict=True):
            lost_calls[history], history.model = history.model.calls[len(kept.calls) :], kept
        self.check()
        for history, calls in lost_calls.items():
            history.resume_after_loss(calls)
        self.alpha.request("POST", "/v1/books/confirmation", {})


DAILY_WEIGHTS = {
    History.calls: 2, History.rates: 2, History.resend: 2, History.correct: 4, History.move: 4, History.close: 2,
    History.pay: 2,
}  # fmt: skip
MISHAP_WEIGHTS = {
    "erase": 3, "retention": 1, "rebuild": 3, "restore": 1, "switch_over": 1, "take_over": 1, "recover_from_standby": 1,
}  # fmt: skip


@pytest.fixture
def alpha(tmp_path, virtual_machine):
    service = ServiceWithStandby(tmp_path)
    service.start()
    yield service
    service.stop()


def run_histories(company, steps):
    company.run(["set_up", *steps, "ensure_calls", "close"])
    company.check_numbers()
    company.alpha.audit()


@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("first_seed", SEEDS[::HISTORIES_PER_SERVICE])
def test_books_equal_the_model_throughout_a_history(alpha, first_seed):
    company = Company(alpha, SEEDS[SEEDS.index(first_seed) :][:HISTORIES_PER_SERVICE])
    steps = company.random.choices(list(MISHAP_WEIGHTS), list(MISHAP_WEIGHTS.values()), k=MISHAPS)
    steps += ["any_step"] * DAILY_STEPS
    company.random.shuffle(steps)
    print("Steps:", *steps)
    run_histories(company, steps)


def test_books_survive_one_mishap_of_each_kind(alpha):
    names = """follow rates correct move erase pay take_over move restore rates switch_over close correct retention
        rebuild recover_from_standby"""
    run_histories(Company(alpha, [0]), names.split())
