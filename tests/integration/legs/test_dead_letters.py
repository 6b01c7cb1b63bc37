"""The carrier's chain has no spool and counts nothing, and yet every CDR has exactly one outcome."""

import json
import os
import random
import sqlite3
import time
from collections import Counter
from contextlib import closing

import pytest

from ledger.errors import StoreError
from ledgerd.agent.dead_letter_handler import DeadLetterHandler
from ledgerd.agent.delivery.delivery import Delivery
from ledgerd.agent.spool.spool import has_spool
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.doctor.service_findings import examine_service
from tests.integration.legs.kit import Call, Carrier, amounts_of, make_calls
from tests.integration.legs.test_manifests import read_fates
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError, until
from tests.kits.waiting import WAIT_S

FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_HISTORIES", "1-2").partition("-")
STEPS = 12
SOON_S, FAR_S = 40, 3 * 3_600
"""A call that ends so soon waits in the chain's agent. One that ends so late is a dead letter until then."""


def call_ending_in(serial, ahead_s):
    talk_s = 600 + serial
    return Call(serial, int(time.time()) + ahead_s - talk_s - 5, talk_s, f"+442079460{serial:03}")


def letters_of(alpha, call):
    letters = [json.loads(line) for line in alpha.run("dead", "list", "--json").splitlines()]
    return [letter["id"] for letter in letters if letter["document"]["call_id"] == call.cdr()["call_id"]]


def as_outcomes(calls_by_outcome):
    """Each call counts for both partners."""
    return {
        outcome: (2 * len(calls), 2 * sum(call.talk_s for call in calls))
        for outcome, calls in calls_by_outcome.items()
        if calls
    }


def count_rows_of_chain(alpha):
    with closing(sqlite3.connect(alpha.carrier.own_chain.data / "vault" / "vault.sqlite")) as db:
        return db.execute("SELECT count(*) FROM sqlite_master WHERE name = 'call_count'").fetchone()[0]


class History:
    def __init__(self, alpha, seed):
        self.alpha, self.dice = alpha, random.Random(seed)
        self.sent, self.dropped = Counter(), Counter()
        self.recorded, self.dead, self.erased = set(), set(), set()

    def send(self, call):
        self.alpha.post_cdrs([call.cdr()])
        self.sent[call] += 1
        (self.dead if call.setup_s > time.time() else self.recorded).add(call)

    def new_calls(self):
        for ahead_s in (-60, SOON_S, FAR_S, FAR_S):
            call = call_ending_in(len(self.sent), ahead_s)
            for _ in range(self.dice.choice([1, 1, 2])):
                self.send(call)
        self.alpha.advance(SOON_S)

    def resend(self):
        calls = sorted(self.sent.keys() - self.erased)
        for call in self.dice.sample(calls, min(3, len(calls))):
            self.send(call)

    def close_letter(self):
        call = self.dice.choice(sorted(self.dead))
        self.dead.remove(call)
        self.dropped[call] += 1
        return call

    def drop(self):
        if self.dead:
            assert self.alpha.run("dead", "drop", *letters_of(self.alpha, self.close_letter())) == "2 dropped\n"

    def erase(self):
        if self.dead:
            self.erased.add(call := self.close_letter())
            progress = self.alpha.request("POST", "/v1/erasure-requests", {"subject": call.called, "reason": "letter"})
            until(lambda: self.alpha.request("GET", f"/v1/erasure-requests/{progress['request_id']}")["report"])

    def retry_too_early(self):
        assert self.alpha.run("dead", "retry", "--all") == f"{2 * len(self.dead)} queued for retry\n"

    def restart(self):
        self.alpha.restart()

    def wait_for_their_ends(self):
        self.alpha.restart(after_s=FAR_S)
        self.recorded |= self.dead
        self.dead = set()

    def outcomes(self):
        duplicates = self.sent - self.dropped - Counter(self.recorded) - Counter(self.dead)
        return as_outcomes(
            {
                "in_account": self.recorded,
                "dead_letters": self.dead,
                "discarded": list(self.dropped.elements()),
                "duplicates": list(duplicates.elements()),
            }
        )


STEP_WEIGHTS = {
    History.new_calls: 2,
    History.resend: 3,
    History.drop: 2,
    History.erase: 1,
    History.retry_too_early: 1,
    History.restart: 1,
    History.wait_for_their_ends: 1,
}


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        carrier.wait_until_idle()
        yield carrier


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
def test_every_cdr_has_one_outcome_whatever_happens_to_dead_letters(alpha, seed):
    history = History(alpha, seed)
    steps = history.dice.choices(list(STEP_WEIGHTS), list(STEP_WEIGHTS.values()), k=STEPS)
    for step in [History.new_calls, *steps, History.wait_for_their_ends]:
        print(step.__name__)
        step(history)
        alpha.wait_until_idle()
        assert alpha.outcomes() == history.outcomes()
    # This also finds each transaction in exactly one manifest.
    assert sum(read_fates(alpha).values()) == history.sent.total()
    assert (has_spool(alpha.carrier.own_chain.spool), count_rows_of_chain(alpha)) == (False, 0)
    alpha.audit()


def test_a_vault_from_before_a_retry_is_noticed_although_no_call_has_followed(alpha):
    def findings():
        return [each for each in examine_service(alpha.carrier, timeout_s=WAIT_S) if "resend" in str(each).lower()]

    call = call_ending_in(1, FAR_S)
    alpha.deliver([call], "live")
    backup = alpha.back_up()
    alpha.restart(after_s=FAR_S)
    alpha.wait_until_idle()
    assert (alpha.outcomes(), findings()) == (as_outcomes({"in_account": [call]}), [])

    alpha.put_back(backup, "chains/alpha-own/data/vault")
    assert findings()
    alpha.deliver([call], "live")
    assert alpha.outcomes() == as_outcomes({"in_account": [call], "duplicates": [call]})


def correct(alpha, call, cdr):
    (file := alpha.carrier.path.parent / "corrected.json").write_text(json.dumps(cdr))
    for id_ in letters_of(alpha, call):
        assert alpha.run("dead", "retry", id_, "--record", file) == "1 queued for retry\n"
    alpha.wait_until_idle()


@pytest.mark.parametrize("was_resent", [False, True])
def test_a_letter_that_is_corrected_to_another_day_leaves_no_remainder(alpha, was_resent):
    wrong, (right,) = call_ending_in(0, FAR_S), make_calls(1)
    right = right._replace(called=wrong.called)
    alpha.deliver([wrong, *[right] * was_resent], "live")
    correct(alpha, wrong, right.cdr())
    for _ in range(2):
        outcomes = alpha.outcomes()
        # The sum of the two days' figures, without their signs.
        assert outcomes.pop("corrected") == (4, 2 * (wrong.talk_s + right.talk_s))
        assert outcomes == as_outcomes({"in_account": [right], "duplicates": [right] * was_resent})
        alpha.restart()
        alpha.wait_until_idle()
    assert alpha.close_day() == amounts_of([right])


def test_a_conflicting_cdr_that_is_corrected_to_the_recorded_one_is_a_duplicate(alpha):
    (call,) = make_calls(1)
    alpha.deliver([call], "live")
    alpha.deliver([longer := call._replace(talk_s=call.talk_s + 100)], "live")
    assert alpha.outcomes() == as_outcomes({"in_account": [call], "dead_letters": [longer]})
    correct(alpha, call, call.cdr())
    assert alpha.outcomes() == as_outcomes({"in_account": [call], "duplicates": [call]}) | {"corrected": (0, 200)}


def test_calls_that_are_passed_on_twice_stop_the_closing_until_they_are_final(alpha, monkeypatch):
    def fail(*_):
        raise StoreError("the disk is full")

    calls = make_calls(6)
    alpha.deliver(calls[:2], "live")
    with monkeypatch.context() as stalled:
        stalled.setattr(Delivery, "_take_unsent", lambda _: [])
        with monkeypatch.context() as crashing:
            crashing.setattr(Router, "_commit", fail)
            alpha.post_cdrs(call.cdr() for call in calls[2:])
            alpha.advance(12)
        alpha.advance(12)
        with pytest.raises(RefusedError, match=r"[Uu]p to 4 calls .* not yet in the account"):
            alpha.close_day()
    alpha.wait_until_idle()
    assert alpha.close_day() == amounts_of(calls)


def test_duplicates_stop_no_closing_once_the_node_has_every_record_as_final(alpha, monkeypatch):
    async def ignore(*_):
        pass

    calls = make_calls(3)
    alpha.deliver(calls[:2], "live")
    with monkeypatch.context() as unaware:
        unaware.setattr(Delivery, "_apply_statuses", ignore)
        alpha.post_cdrs(call.cdr() for call in calls)
        until(lambda: alpha.outcomes() == as_outcomes({"in_account": calls, "duplicates": calls[:2]}))
        assert any(chain["backlog"] for chain in alpha.request("GET", "/v1/chains")["chains"])
        assert alpha.close_day() == amounts_of(calls)


def test_a_call_that_had_to_wait_is_delivered_although_the_disk_fills_after_its_commit(alpha, monkeypatch):
    def fail(*_):
        raise StoreError("the disk is full")

    monkeypatch.setattr(DeadLetterHandler, "add_duplicates", fail)
    call = call_ending_in(0, SOON_S)
    alpha.post_cdrs([call.cdr()])
    alpha.advance(SOON_S)
    alpha.wait_until_idle()
    assert alpha.outcomes() == as_outcomes({"in_account": [call]})
    assert sum(read_fates(alpha).values()) == 1
