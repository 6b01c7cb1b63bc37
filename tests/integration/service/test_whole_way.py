"""From a CDR to a signed statement through ``ledgerd serve``: every call is billed once, at the agreed price.

After each step of a history, each carrier's reconciliation and account are compared with an independent model. For a
long run, set LEDGERD_HISTORIES to a range of seeds, such as 1-200.
"""

import os
import random
import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from ledgerd.agent.dead_letters.queue import letters_file
from ledgerd.carrier.audit.audit import audit_carrier
from ledgerd.doctor.findings import Level
from ledgerd.doctor.service_findings import examine_service
from tests.integration.carrier.audit.kit import run_sql
from tests.integration.service.billing_model import NAMES, NUMBERS, Agreement, Call, Model
from tests.integration.service.whole_way_kit import RefusedError, TwoServices, until, until_equal
from tests.kits.waiting import WAIT_S
from tests.virtual.dates import START

pytestmark = pytest.mark.usefixtures("virtual_machine")

MIDNIGHT = START.replace(hour=0, minute=0, second=0, microsecond=0)
DAYS = [MIDNIGHT.date() - timedelta(ago) for ago in range(8, 2, -1)]
LAST_DAYS = DAYS[-1] + timedelta(1)
FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_HISTORIES", "12").partition("-")
"""The default history resends calls after a restore, and then carries them over to a successor chain."""
STEPS = 12
ANY = {"missing": 1_000, "difference": "1000000"}


def at(day, hours):
    return datetime(day.year, day.month, day.day, tzinfo=UTC).timestamp() + 3_600 * hours


class History:
    """Each step changes the model, and has the carriers do the same."""

    def __init__(self, two, seed=0, zone="UTC"):
        self.two, self.model, self.random, self.zone = two, Model(), random.Random(seed), zone
        self.addresses = dict.fromkeys(NAMES, "192.0.2.1")
        """The address that each carrier sees of the other."""
        self.closed, self.signed_on_closed_chain = set(), 0
        for one in two.both:
            self.assign(one)

    def check(self):
        self.model.route()
        for one in self.two.both:
            until_equal(one.outcomes, self.model.outcomes(one.name))
        for one in self.two.both if self.model.agreements and self.model.is_level() else ():
            until_equal(one.total, self.model.alpha_pays() - self.signed_on_closed_chain)

    # -- calls ---------------------------------------------------------------------------------------------------------

    def new_call(self, start_s=None, **facts):
        draw = self.random
        hours = draw.choice([0, 2, 12, 16, 18, 23.9]) + len(self.model.calls) / 600
        facts = {"sender": draw.choice(NAMES), "seconds": draw.randint(1, 900), "called": draw.choice(NUMBERS)} | facts
        self.model.calls.append(
            Call(f"call-{len(self.model.calls)}", start_s=start_s or at(draw.choice(DAYS[1:]), hours), **facts)
        )
        return self.model.calls[-1]

    def forward_back(self, call, later_s=0.2):
        other = next(number for number in NUMBERS if number != call.called)
        back = self.new_call(call.start_s + later_s, sender=NAMES[call.sender == NAMES[0]], called=other, tag="b")
        back.call_id = call.call_id
        return back

    def deliver(self, one, calls, intake="agent"):
        for call in calls:
            call.addresses[one.name] = self.addresses[one.name]
            call.only_by_api |= {one.name} if intake == "api" else set()
        self.model.route()
        if calls:
            one.send([one.cdr(call, self.addresses[one.name]) for call in calls], intake)

    def calls(self):
        calls = [self.new_call() for _ in range(self.random.randint(1, 4))]
        calls += [self.forward_back(calls[0], self.random.choice([-0.2, 0.2]))] * (self.random.random() < 0.4)
        for one in self.two.both:
            arriving = [call for call in calls if self.random.random() < 0.85]
            self.deliver(one, self.random.sample(arriving, len(arriving)), self.random.choice(["agent", "api", "file"]))

    def late_records(self):
        for one in self.two.both:
            self.deliver(one, [call for call in self.model.calls if one.name not in {*call.addresses, *call.dead}])

    def duplicate(self):
        one = self.random.choice(self.two.both)
        known = [call for call in self.model.calls if call.addresses.get(one.name) in self.model.assigned[one.name]]
        for call in self.random.sample(known, min(2, len(known))):
            is_held_twice = not self.model.is_billable(call, one.name) and one.name not in call.only_by_api
            (call.copies_while_held if is_held_twice else call.copies)[one.name] += 1
            call.only_by_api.discard(one.name)
            one.send([one.cdr(call, call.addresses[one.name])])

    def dead_letter(self):
        call, (one, other) = self.new_call(), self.random.sample(self.two.both, 2)
        call.dead.add(one.name)
        one.send([one.cdr(call, self.addresses[one.name], end_time="later")])
        self.deliver(other, [call])

    def retry_dead_letters(self):
        for one in self.two.both:
            dead = {call.call_id: call for call in self.model.calls if one.name in call.dead}
            for call in dead.values():
                call.dead.remove(one.name)
                call.addresses[one.name] = self.addresses[one.name]
            one.retry_dead_letters(lambda call_id: one.cdr(dead[call_id], self.addresses[one.name]))  # noqa: B023

    def clock_offset(self):
        """One carrier's platform writes a day's calls an hour late, and the carrier corrects that."""
        if not self.model.agreements:
            return
        self.assign_all()
        (one, other), start_s = self.random.sample(self.two.both, 2), at(DAYS[-1], 8 + len(self.model.calls) / 20)
        call = self.new_call(start_s)
        call.addresses[one.name] = self.addresses[one.name]
        one.send([one.cdr(call, self.addresses[one.name], ahead_s=3_600)])
        self.deliver(other, [call])
        until_equal(one.outcomes, self.model.outcomes(one.name))
        limits = {
            name: f"{datetime.fromtimestamp(start_s + 3_600 + margin, UTC):%FT%T}"
            for name, margin in (("since", -1), ("until", 2))
        }
        shift = {"partner": one.partner, "period": f"{DAYS[-2]}..{LAST_DAYS}", "kind": "shift", "reason": "Wrong zone"}
        until(lambda: one.settlement("/corrections", shift | limits | {"shift": "-1h"}))
        # A second copy would have to be as late.
        call.addresses[one.name] = "shifted"

    # -- configuration -------------------------------------------------------------------------------------------------

    def assign(self, one, *addresses):
        """The calls of an address that is removed stay with the partner."""
        former = self.model.assigned[one.name]
        self.model.assigned[one.name] = set(addresses or [self.addresses[one.name]])
        one.set_trunks([{"field": "address", "value": address} for address in self.model.assigned[one.name]])
        if former - self.model.assigned[one.name]:
            one.command("trunks", "keep")

    def assign_all(self):
        for one in self.two.both:
            waiting = {
                call.addresses[one.name] for call in self.model.calls if one.name in call.addresses.keys() - call.routed
            }
            self.assign(one, self.addresses[one.name], *waiting)
        self.model.route()

    def move_trunk(self):
        """The partner moves to another address. Its old trunk is removed, and the new one may not be assigned yet."""
        one = self.random.choice(self.two.both)
        self.addresses[one.name] = f"192.0.2.{int(self.addresses[one.name].rpartition('.')[2]) + 1}"
        self.assign(one, self.random.choice([self.addresses[one.name], "198.51.100.1"]))

    def agreement(self, first_day=None, cents=None):
        agreed = Agreement(first_day or self.random.choice(DAYS), self.zone, cents or self.random.randint(1, 3))
        self.two.agree(agreed.deck, first_day=str(agreed.first_day), billing_timezone=agreed.zone)
        self.model.agreements.append(agreed)

    # -- mishaps -------------------------------------------------------------------------------------------------------

    def rebuild(self):
        self.random.choice(self.two.both).rebuild()

    def restore(self):
        """Calls arrive after a backup, which is then restored. Their CDRs are sent again."""
        one = self.random.choice(self.two.both)
        one.back_up()
        calls = [self.new_call() for _ in range(2)]
        for each in self.two.both:
            self.deliver(each, calls)
        self.check()
        one.restore()
        # The account is read first, so the records on the chain are priced only when their numbers are back.
        if self.model.agreements:
            until(one.account)
        self.deliver(one, calls)
        self.check()
        one.command("resent")

    # -- statements ----------------------------------------------------------------------------------------------------

    def statement(self):
        days = {self.day_of(call) for call in self.model.calls if self.model.is_billable(call, "alpha")} - self.closed
        if days and self.model.is_level():
            day = self.random.choice(sorted(days))
            self.check_obstacles(day)
            self.two.settle(self.random.choice(self.two.both), day, missing=1_000)
            self.closed.add(day)

    def day_of(self, call):
        return next(
            day
            for day in [LAST_DAYS, *DAYS[::-1], DAYS[0] - timedelta(1)]
            if Agreement(day, self.zone, 0).start_s <= call.start_s
        )

    def check_obstacles(self, day):
        """A statement counts each call that may be missing from it."""
        for one in self.two.both:
            held = [
                call
                for call in self.model.calls
                if one.name in call.addresses and not self.model.is_billable(call, one.name)
            ]
            count = sum(self.day_of(call) == day for call in held) + sum(
                one.name in call.dead for call in self.model.calls
            )
            values = {each["value"] for each in one.review(day)["obstacles"] if each["code"] == "missing"}
            assert values == ({str(count)} if count else set())

    def complete(self):
        """Let every call reach both accounts."""
        self.retry_dead_letters()
        self.late_records()
        self.assign_all()
        if any(self.model.agreement_of(call) is None for call in self.model.calls) or not self.model.agreements:
            self.agreement(DAYS[0])
        self.check()

    def carry_over(self):
        self.complete()
        self.signed_on_closed_chain = until(self.two.alpha.account).agreed
        closed = {one: one.chain for one in self.two.both}
        for one in self.two.both:
            one.command("close", self.two.folder / f"{one.name}.closing", "--yes")
            self.assign(one, "198.51.100.1")
        self.two.found_chain("-2")
        self.model.duplicates_outcome = "in_account"
        for agreed in self.model.agreements:
            self.two.agree(agreed.deck, first_day=str(agreed.first_day), billing_timezone=agreed.zone)
        outputs = [one.command("carry-over", "--chain", chain) for one, chain in closed.items()]
        first, second = ([line for line in output.splitlines() if "chain's rates" in line] for output in outputs)
        assert first == second
        for one in self.two.both:
            for note in until(one.account).notes:
                if "accept" in note["turn"]:
                    one.settlement(
                        f"/notes/{one.partner}/{note['id']}", {"step": "accept", "amount": note["payment"]["amount"]}
                    )

    def sign_everything(self):
        self.complete()
        first_open = max(self.closed, default=DAYS[0] - timedelta(1)) + timedelta(1)
        days = {self.day_of(call) for call in self.model.calls} - self.closed
        periods = [*sorted(day for day in days if day < first_open), f"{first_open}..{LAST_DAYS}"]
        for period in periods:
            if [each["code"] for each in self.two.alpha.review(period)["obstacles"]] != ["empty"]:
                self.two.settle(self.random.choice(self.two.both), period)
        for one in self.two.both:
            account = until(one.account)
            assert (self.signed_on_closed_chain + account.agreed, account.open) == (self.model.alpha_pays(), 0)


STEP_WEIGHTS = {
    History.calls: 6, History.late_records: 3, History.duplicate: 1, History.dead_letter: 1,
    History.retry_dead_letters: 1,
    History.clock_offset: 1, History.move_trunk: 2, History.assign_all: 2, History.agreement: 3, History.rebuild: 1,
    History.restore: 1, History.statement: 4,
}  # fmt: skip


@pytest.fixture
def two(tmp_path, monkeypatch):
    with TwoServices(tmp_path, monkeypatch) as services:
        yield services


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
def test_every_call_of_a_history_is_signed_for_once(two, seed):
    history = History(two, seed, zone=("Asia/Singapore", "UTC", "America/New_York")[seed % 3])
    for step in [History.calls, *history.random.choices(list(STEP_WEIGHTS), list(STEP_WEIGHTS.values()), k=STEPS)]:
        print(step.__name__)
        step(history)
        history.check()
    if seed % 2 == 0:
        history.carry_over()
    history.sign_everything()
    for one in two.both:
        one.audit()
    database = max(two.alpha.carrier.chains_path.glob("*/settlement/calls.duckdb"), key=count_priced_calls)
    run_sql(database, "UPDATE settled SET price_ours = price_ours + 1")
    assert "prices" in audit_carrier(two.alpha.carrier.path).problem_counts


def count_priced_calls(database):
    return run_sql(database, "SELECT count(price_ours) FROM settled")


def test_calls_that_were_lost_between_the_stages_are_billed(two):
    history = History(two, zone="Asia/Singapore")
    early = history.new_call(at(DAYS[1], 18), sender="alpha", seconds=600, called="12025550100")
    forwarded = history.new_call(at(DAYS[2], 12) - 0.1, sender="alpha", seconds=600, called=NUMBERS[0])
    back = history.forward_back(forwarded)
    late = history.new_call(at(DAYS[2], 13), sender="alpha", seconds=100, called=NUMBERS[1])
    history.deliver(two.alpha, [early, forwarded])
    history.deliver(two.beta, [early, back, late])
    history.check()
    # The first day defaults to that of the oldest held call, which began at two in the morning in Singapore.
    assert two.agree(Agreement(None, "", 1).deck, billing_timezone="Asia/Singapore") == str(DAYS[2])
    history.model.agreements.append(Agreement(DAYS[2], "Asia/Singapore", 1))
    history.check()
    history.deliver(two.alpha, [back], "api")
    history.deliver(two.beta, [forwarded], "file")
    history.check()
    assert two.settle(two.beta, DAYS[2], difference="1.00") == 3_000 + 600 - back.seconds + 100
    history.closed.add(DAYS[2])

    history.agreement(DAYS[2], cents=1)
    history.deliver(two.alpha, [late])
    history.check()
    history.assign(two.beta, "198.51.100.1")
    two.beta.rebuild()
    history.check()
    assert [until(one.account).open for one in two.both] == [0, 0]


def test_calls_outside_the_account_stop_a_signature_until_they_are_accepted(two):
    history = History(two)
    history.agreement(DAYS[1], cents=1)
    billed = history.new_call(at(DAYS[1], 1), sender="alpha", seconds=100, called=NUMBERS[0])
    for one in two.both:
        history.deliver(one, [billed])
    uncovered, unassigned, lost = (
        history.new_call(at(day, 2), sender="beta", seconds=600, called=NUMBERS[0])
        for day in (DAYS[0], DAYS[1], DAYS[1])
    )
    history.deliver(two.alpha, [uncovered])
    history.addresses["alpha"] = "192.0.2.9"
    answer = two.alpha.send([two.alpha.cdr(unassigned, "192.0.2.9")], "api")
    (result,) = answer["results"]
    assert (result["status"], result["tx_id"]) == (202, "")
    assert "the call is held until one of its trunks is assigned to a partner" in result["warnings"]
    unassigned.addresses["alpha"] = "192.0.2.9"
    history.deliver(two.alpha, [lost])
    history.dead_letter()
    history.check()
    two.alpha.send([two.alpha.cdr(billed, "192.0.2.1", end_time=f"{billed.start_s + 2 + 103:.3f}")])
    two.alpha.stop()
    with closing(sqlite3.connect(two.alpha.carrier.spool / "vault" / "vault.sqlite")) as db, db:
        db.execute("DELETE FROM held_call WHERE number = (SELECT max(number) FROM held_call)")
    two.alpha.start()
    two.alpha.set_trunks([{"field": "address", "value": value} for value in ("192.0.2.1", "203.0.113.0/24")])

    period = f"{DAYS[0]}..{DAYS[1]}"
    # If the stop came before the last CDR was routed, that CDR is held until the agreement has been read again.
    resent = "(1.7 minutes) with beta that could not be recorded"
    review = until(lambda: two.alpha.review(period), lambda review: resent in str(review["obstacles"]))
    texts = {each["text"].removeprefix("this statement may lack ") for each in review["obstacles"]}
    assert texts >= {
        "1 call (10.0 minutes) on unassigned trunks, worth about 6.00 EUR",
        "1 call (10.0 minutes) with beta that no agreement covers, worth about 6.00 EUR",
        "1 call (10.0 minutes) received but not accounted for, worth about 6.00 EUR",
        "1 call (1.7 minutes) with beta that could not be recorded (dead letters), worth about 1.03 EUR",
    }
    examined = examine_service(two.alpha.carrier, timeout_s=WAIT_S)
    findings = [(each.level, each.what) for each in examined if each.check == "billing"]
    spools = {
        each["command"].partition(" --spool ")[2] for each in review["obstacles"] if each["kind"] == "dead_letters"
    }
    assert {letters_file(Path(spool)).stat().st_size > 0 for spool in spools} == {True}
    assert (Level.BAD, "1 call (10.0 minutes) received but not accounted for, worth about 6.00 EUR") in findings
    assert any("1 call waiting (no agreement)" in each.what for each in examined)
    assert (Level.WARN, "no call has matched the trunk 203.0.113.0/24") in findings
    assert 'ledgerd_service_reconciled_calls{outcome="remainder"} 1.0' in two.alpha.request("GET", "/metrics")
    with pytest.raises(RefusedError, match="may lack"):
        two.alpha.sign(period, "send", missing=len(texts) - 1)
    assert two.settle(two.alpha, period, missing=len(texts)) == 100
    (sent, _) = two.beta.review(period)["signatures"]
    assert sent["overrides"] == ["accepted: calls that may be missing"], "the partner learns nothing of other traffic"


def test_a_shift_is_refused_while_it_would_miss_a_held_call(two):
    history = History(two)
    history.agreement(DAYS[0], cents=1)
    recorded, held = (history.new_call(at(DAYS[1], hours), sender="alpha", seconds=600) for hours in (8, 9))
    history.deliver(two.alpha, [recorded])
    two.alpha.send([two.alpha.cdr(held, "192.0.2.9")])
    held.addresses["alpha"] = "192.0.2.9"
    history.check()
    shift = {"partner": "beta", "period": str(DAYS[1]), "kind": "shift", "reason": "Wrong zone", "shift": "-1h"}
    with pytest.raises(RefusedError, match=r"the shift would miss 1 call \(10.0 minutes\)"):
        two.alpha.settlement("/corrections", shift)
    history.assign_all()
    history.check()
    until(lambda: two.alpha.settlement("/corrections", shift))
