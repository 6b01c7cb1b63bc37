"""Drives settlement through calls, corrections, rates, disputes, statements and rebuilds, and compares it with a model.

For a long run, set LEDGERD_SEQUENCES to the number of sequences; they are then drawn at random.
"""

import os
from fractions import Fraction

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule, run_state_machine_as_test

from ledgerd.carrier.billing.postings.books import Basis, Books
from ledgerd.carrier.billing.postings.lines import balances
from ledgerd.carrier.billing.postings.posting import draft_statement
from tests.ledgerd.carrier.billing.postings.model import DAY_MS, Call, Model, Record
from tests.ledgerd.carrier.billing.postings.worlds import CoreWorld, Dispute, ServiceWorld
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY

DAYS = range(FIRST_DAY, FIRST_DAY + 4)
EVERY_DAY = (FIRST_DAY - 1, FIRST_DAY + 5)
OPEN_STAGES = ("waiting", "rejected", "referred")
sides = st.integers(0, 1)
picks = st.integers(0, 11)
periods = st.sampled_from([(day, day) for day in DAYS] + [(DAYS[0], DAYS[1]), (DAYS[2], DAYS[3]), (DAYS[0], DAYS[3])])
starts = st.sampled_from([day * DAY_MS + offset for day in DAYS for offset in (1_000, 43_200_000, DAY_MS - 1_000)])
offsets = st.sampled_from([0, 2_400, -2_400])
durations = st.sampled_from([60, 61, 63, 600, 7])
rates = st.sampled_from([167, 333, 29])
shares = st.sampled_from([Fraction(1), Fraction(1, 3), Fraction(0)])


def net(entries) -> int:
    return sum(-entry.amount if entry.charged_by else entry.amount for entry in entries)


def billed(books: Books) -> int:
    return sum(net(statement.entries) for statement in books.in_force)


class Settlement(RuleBasedStateMachine):
    """Each rule changes the model, and has the carriers do the same."""

    world_type: type = CoreWorld

    def __init__(self) -> None:
        super().__init__()
        self.model, self.disputes = Model([(FIRST_DAY - 1, 167)]), list[Dispute]()
        self.world = self.world_type(self.model, self.disputes)
        self.sent: dict[tuple[int, tuple[int, int]], int] = {}
        self.recorded: list[tuple[Call, int, int, int]] = []

    def teardown(self) -> None:
        self.world.close()

    def next_step(self) -> int:
        self.world.step += 1
        return self.world.step

    def add_record(self, call: Call, side: int, start_ms: int, seconds: int) -> None:
        call.records[side], call.billed_by = Record(start_ms, seconds, self.next_step()), None
        self.recorded.append((call, side, start_ms, seconds))
        self.world.record(call, side, start_ms, seconds)

    # -- calls ---------------------------------------------------------------------------------------------------------

    @rule(charger=sides, side=sides, start_ms=starts, seconds=durations, offset=offsets, other=st.none() | durations)
    def call(self, charger, side, start_ms, seconds, offset, other):
        call = Call(str(len(self.model.calls)), charger)
        self.model.calls.append(call)
        self.add_record(call, side, start_ms, seconds)
        if other is not None:
            self.add_record(call, 1 - side, start_ms + offset, other)

    @precondition(lambda self: any(len(call.records) == 1 for call in self.model.calls))
    @rule(pick=picks, offset=offsets, seconds=durations)
    def late_record(self, pick, offset, seconds):
        call = choose([call for call in self.model.calls if len(call.records) == 1], pick)
        ((side, record),) = call.records.items()
        self.add_record(call, 1 - side, record.start_ms + offset, seconds)

    @precondition(lambda self: self.recorded)
    @rule(pick=picks)
    def duplicate(self, pick):
        self.world.record(*choose(self.recorded, pick))

    @precondition(lambda self: self.recorded)
    @rule(pick=picks, seconds=durations | st.just(0))
    def correct(self, pick, seconds):
        call, side, _, _ = choose(self.recorded, pick)
        if call.records[side].seconds != seconds:
            call.records[side], call.billed_by = Record(call.records[side].start_ms, seconds, self.next_step()), None
            self.world.correct(call, side, seconds)

    @rule(first_day=st.sampled_from(DAYS), rate=rates)
    def new_agreement(self, first_day, rate):
        self.next_step()
        self.model.rates.append((first_day, rate))
        self.world.set_rate(first_day, rate)

    @rule(side=sides, cents=st.integers(1, 500))
    def note(self, side, cents):
        self.next_step()
        self.model.lump_sums.append((None, 100 * cents * (-1 if side else 1)))
        self.world.note(side, 100 * cents)

    @rule(side=sides, is_rebuilt=st.booleans())
    def restart(self, side, is_rebuilt):
        before = draft_all(self.world.books(side), side)
        self.world.restart(side, is_rebuilt=is_rebuilt)
        assert draft_all(self.world.books(side), side) == before, "a rebuild changes nothing"

    # -- statements ----------------------------------------------------------------------------------------------------

    @rule(side=sides, days=periods, is_answered=st.booleans())
    def send(self, side, days, is_answered):
        if self.send_statement(side, days) and is_answered:
            assert self.agree_to(side, days), "a statement that is up to date can be agreed"

    def send_statement(self, side: int, days: tuple[int, int]) -> bool:
        step, is_sent = self.next_step(), self.world.send(side, days)
        is_open = self.model.closed.isdisjoint(range(days[0], days[1] + 1))
        assert is_open or not is_sent
        assert is_sent or not is_open or not any(days[0] <= call.day <= days[1] for call in self.model.calls)
        if is_sent:
            # The chain keeps one statement of each carrier for periods that end on the same day.
            self.sent = {key: at for key, at in self.sent.items() if (key[0], key[1][1]) != (side, days[1])}
            self.sent[side, days] = step
        return is_sent

    @precondition(lambda self: self.sent)
    @rule(pick=picks)
    def agree(self, pick):
        self.agree_to(*choose(list(self.sent), pick))

    def agree_to(self, sender: int, days: tuple[int, int]) -> bool:
        self.next_step()
        if not self.world.agree(1 - sender, days):
            return False
        assert self.model.closed.isdisjoint(range(days[0], days[1] + 1)), "agreed periods never overlap"
        self.model.close(range(days[0], days[1] + 1), sender, self.sent[sender, days])
        self.sent = {key: at for key, at in self.sent.items() if key[1][1] != days[1]}
        # The result of a dispute is divided among its calls in whole units.
        rounding = sum(call.fixed is not None for call in self.model.calls)
        owed = self.model.total(sender, self.model.closed)
        assert abs(billed(self.world.books(sender)) - owed) <= rounding, "both have signed the right amount"
        return True

    # -- disputes ------------------------------------------------------------------------------------------------------

    def claimable(self, opener: int) -> list[Call]:
        taken = {call for one in self.disputes if one.stage in {*OPEN_STAGES, "accepted"} for call, _, _ in one.claimed}
        dropped = [
            (call, seconds) for one in self.disputes if one.stage == "dropped" for call, seconds, _ in one.claimed
        ]
        free = [call for call in self.model.calls if call not in taken and (call, call.seconds) not in dropped]
        return [call for call in free if call.differs and self.gain(call, opener) > 0]

    def gain(self, call: Call, opener: int) -> int:
        return (self.model.price(call, opener) - self.model.price(call, 1 - opener)) * (
            1 if call.charger == opener else -1
        )

    @precondition(lambda self: self.model.calls and sum(one.stage in OPEN_STAGES for one in self.disputes) < 8)
    @rule(opener=sides, pick=picks, share=shares, is_about_calls=st.sampled_from([True, True, True, False]))
    def open_dispute(self, opener, pick, share, is_about_calls):
        calls = self.claimable(opener) if is_about_calls else self.model.calls
        if not calls:
            return
        first = choose(calls, pick)
        days, claimed = (first.day, first.day), []
        for call in calls if is_about_calls else ():
            if (call.day, call.charger) == (first.day, first.charger):
                claimed.append((call, call.seconds, (self.model.price(call, 0), self.model.price(call, 1))))
                call.lapsed = None
        if first.day not in self.model.closed and not any(days == key[1] for key in self.sent):
            self.send_statement(opener, days)
        whole = sum(self.gain(call, opener) for call, _, _ in claimed) or 12_345
        dispute = Dispute(
            opener, claimed, whole, (int(whole * share) or 1) if claimed else whole, opener, self.next_step()
        )
        self.world.open_dispute(dispute, days)
        self.disputes.append(dispute)

    @precondition(lambda self: any(one.stage in OPEN_STAGES for one in self.disputes))
    @rule(pick=picks, choice=picks, share=shares)
    def answer(self, pick, choice, share):
        dispute = choose([one for one in self.disputes if one.stage in OPEN_STAGES], pick)
        further = {"waiting": "reject", "rejected": "refer", "referred": "decide"}[dispute.stage]
        step = choose(["accept", further, "counter", further, "withdraw"], choice)
        side = dispute.opener if step == "withdraw" else 1 - dispute.said_by
        amount = int(dispute.whole * share) if step in {"counter", "decide"} else dispute.standing
        self.next_step()
        self.world.answer(dispute, side, step, amount)
        if step == "counter":
            dispute.standing, dispute.said_by = amount, side
            dispute.stage = "referred" if dispute.stage == "referred" else "waiting"
        elif step in {"reject", "refer"}:
            dispute.stage = "rejected" if step == "reject" else "referred"
        else:
            self.end(dispute, "withdrawn" if step == "withdraw" else "accepted", amount)

    @precondition(lambda self: any(one.stage in {"waiting", "rejected"} for one in self.disputes))
    @rule()
    def miss_deadlines(self):
        self.world.wait()
        for dispute in self.disputes:
            if dispute.stage in {"waiting", "rejected"}:
                self.end(dispute, "dropped", 0)

    def end(self, dispute: Dispute, stage: str, amount: int) -> None:
        opener, respondent = dispute.opener, 1 - dispute.opener
        dispute.stage, dispute.result = stage, amount if stage == "accepted" else 0
        for call, seconds, prices in dispute.claimed:
            if stage == "accepted":
                call.fixed = prices[respondent] + Fraction(amount, dispute.whole) * (
                    prices[opener] - prices[respondent]
                )
            else:
                call.lapsed = respondent, seconds
        if not dispute.claimed:
            self.model.lump_sums.append((dispute.day, dispute.result * (-1 if opener else 1)))

    # -- what holds after every step -----------------------------------------------------------------------------------

    @invariant()
    def every_call_counts_once_whoever_sends(self):
        payments = []
        for side in (0, 1):
            books = self.world.books(side)
            entries = draft_all(books, side)
            assert billed(books) + net(entries) == self.model.total(side), "agreed and open items add up to the total"
            payments.append(balances(entries).get("EUR", 0))
        assert payments[0] == payments[1] or not self.model.is_settled(), "the amount does not depend on who sends"


def choose(items: list, pick: int):
    return items[pick % len(items)]


def draft_all(books: Books, side: int) -> list:
    """Return the open items: all adjustments, and the calls of all days that are not closed."""
    return draft_statement(books, EVERY_DAY, Basis(side)).entries


class WholeService(Settlement):
    world_type = ServiceWorld


@pytest.mark.parametrize(
    ("machine", "sequences"),
    [(Settlement, 60), pytest.param(WholeService, 1, marks=pytest.mark.slow)],
    ids=["core", "service"],
)
@pytest.mark.timeout(0 if "LEDGERD_SEQUENCES" in os.environ else 300)
def test_settlement_agrees_with_the_model(machine: type, sequences: int) -> None:
    wanted = os.environ.get("LEDGERD_SEQUENCES")
    options = {"max_examples": int(wanted or sequences), "derandomize": not wanted, "stateful_step_count": 25}
    run_state_machine_as_test(
        machine, settings=settings(deadline=None, database=None, suppress_health_check=list(HealthCheck), **options)
    )
