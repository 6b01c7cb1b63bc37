"""However trunks are assigned, an amount is right or in doubt, and the doubt ends with the repair.

As with ``ledgerd serve``, every record has the same leg, and only the trunks show a call's direction. A second costs
0.01.
"""

import json
from contextlib import suppress
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest

from ledger.errors import ConfigError
from ledgerd.carrier.billing.corrections.corrections import RecordChange
from ledgerd.carrier.billing.corrections.rerouting import find_rerouting, send_rerouting
from ledgerd.carrier.billing.postings.views import DOUBT_KINDS, Gap, Payment
from ledgerd.carrier.billing.statements.account_views import read_account, review_statement
from ledgerd.carrier.billing.sums.account_calls import read_gaps
from ledgerd.carrier.mediation.routed_calls.table import ChainReferences
from ledgerd.carrier.service.router_client import RouterClient
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.rating.periods import parse_period_days
from ledgerd.records.partners.partner_references import PartnerReferences, parse_partners
from tests.ledgerd.carrier.billing.postings.steps import correct, send, settle, sync
from tests.ledgerd.carrier.settlement.carriers_kit import FIRST_DAY, Carrier, Carriers, Cdr, at, deck

pytestmark = pytest.mark.slow

DAY = "2027-01-20"
RATES = deck("0.60")
RIGHT = {"incoming": {"channel": "PJSIP/peer-*"}, "outgoing": {"dstchannel": "PJSIP/peer-*"}}
SWAPPED = {"incoming": {"route": "to-peer"}, "outgoing": {"route": "from-peer"}}
ONLY_INCOMING = {"incoming": {"route": "*-peer"}}
UNASSIGNED = {"address": "198.51.100.1"}


class Call(NamedTuple):
    number: str
    sender: str
    seconds: int
    day: int


class Traffic:
    """The calls between the two carriers. A carrier records a call once one of its trunks matches it."""

    def __init__(self, pair: Carriers, seed: str) -> None:
        self.pair, self.calls, self._random = pair, dict[str, Call](), Random(seed)
        self._recorded = set[tuple[str, str]]()
        pair.start(RATES)
        for one in pair.both:
            one.private_view = partial(self._private_view, one)
            self.assign(one, RIGHT)

    def _cdr(self, one: Carrier, number: str) -> str:
        ends, route = ["PJSIP/customer-01", "PJSIP/peer-02"], "to-peer"
        if self.calls[number].sender != one.name:
            ends, route = ends[::-1], "from-peer"
        return json.dumps({"channel": ends[0], "dstchannel": ends[1], "route": route, "account": "peer"})

    def _private_view(self, one: Carrier, record_key: bytes) -> SimpleNamespace:
        fields = {"callee": one.vault[record_key], "raw": self._cdr(one, one.vault[record_key])}
        return SimpleNamespace(fields={name: SimpleNamespace(value=text.encode()) for name, text in fields.items()})

    def assign(self, one: Carrier, table: dict[str, Any]) -> None:
        trunks = PartnerReferences(parse_partners({one.partner: table}), ())
        one.agent = ChainReferences(trunks.partners, one.agent.links, everyone=trunks, sole_partner=one.partner)

    def make(self, sender: str, count: int, day: int = 20) -> list[Call]:
        numbers = [f"+44207183{len(self.calls) + index:04d}" for index in range(count)]
        self.calls |= {number: Call(number, sender, self._random.randint(1, 600), day) for number in numbers}
        return [self.calls[number] for number in numbers]

    def deliver(self, **missing: list[Call]) -> None:
        for one in self.pair.both:
            cdrs = [
                Cdr(number, at(call.day, 60 * int(number[-4:])), call.seconds, False, number)
                for number, call in self.calls.items()
                if (one.name, number) not in self._recorded
                and call not in missing.get(one.name, ())
                and one.agent.match(CallSides("", self._cdr(one, number))).of_partner(one.partner)
            ]
            self._recorded.update((one.name, cdr.called) for cdr in cdrs)
            if cdrs:
                one.record(*cdrs)
        sync(self.pair)

    def repair(self) -> None:
        """Do what the manual says."""
        for one in self.pair.both:
            self.assign(one, RIGHT)
        self.deliver()
        for one in self.pair.both:
            with suppress(ConfigError):
                self.reroute(one)

    def reroute(self, one: Carrier) -> None:
        router = RouterClient(one.client)
        found = find_rerouting(one.client, one.tables, [one], one.partner, parse_period_days("2027-01"), router=router)
        send_rerouting(one.client, router, found, reason="The trunk was wrong", actor="")
        sync(self.pair)

    def is_right(self, one: Carrier) -> bool:
        cents = sum(call.seconds if call.sender == "alpha" else -call.seconds for call in self.calls.values())
        pays, to = ("alpha", "beta") if cents >= 0 else ("beta", "alpha")
        payments = [each for row in read_account(one.client, one.tables, one.partner).periods for each in row.payments]
        return payments == [Payment(pays, to, f"{abs(cents) // 100}.{abs(cents) % 100:02d}", "EUR")]


def doubts(one: Carrier) -> list[Gap]:
    """Return the doubts of the account, which the statement must have too."""
    account = read_account(one.client, one.tables, one.partner)
    statement = review_statement(one.client, one.tables, one.partner, parse_period_days("2027-01"))
    found, stated = ([gap for gap in each.gaps if gap.kind in DOUBT_KINDS] for each in (account, statement))
    assert found == stated
    return found


def kinds(one: Carrier) -> list[tuple[str, int]]:
    return [(gap.kind, gap.calls) for gap in doubts(one)]


def assert_repaired(traffic: Traffic) -> None:
    traffic.repair()
    assert [(traffic.is_right(one), doubts(one)) for one in traffic.pair.both] == [(True, [])] * 2


def test_an_unconfirmed_direction_puts_the_running_balance_in_doubt(pair: Carriers) -> None:
    traffic, account = Traffic(pair, "unconfirmed"), {"account": "peer"}
    swapped_channels = {"incoming": RIGHT["outgoing"], "outgoing": RIGHT["incoming"]}
    for table in (account, {"incoming": account, "outgoing": account}, swapped_channels):
        traffic.assign(pair.alpha, table)
        traffic.make("alpha", 3)
        traffic.make("beta", 2)
        traffic.deliver()
    assert [(traffic.is_right(one), kinds(one)) for one in pair.both] == [(False, [("direction", 15)]), (True, [])]
    assert_repaired(traffic)


def test_an_unassigned_direction_puts_both_balances_in_doubt(pair: Carriers) -> None:
    traffic = Traffic(pair, "unassigned")
    traffic.make("alpha", 15)
    traffic.make("beta", 12)
    for table, calls in ((UNASSIGNED, [12, 15]), ({"outgoing": RIGHT["outgoing"]}, [12])):
        traffic.assign(pair.alpha, table)
        traffic.deliver()
        assert not traffic.is_right(pair.alpha)
        assert [kinds(one) for one in pair.both] == [[("one-sided", count) for count in calls]] * 2
    traffic.assign(pair.alpha, RIGHT)
    traffic.deliver()
    assert [(traffic.is_right(one), doubts(one)) for one in pair.both] == [(True, [])] * 2


def test_an_assumed_direction_stays_in_doubt_until_a_correction_applies_the_right_trunk(pair: Carriers) -> None:
    traffic = Traffic(pair, "assumed")
    traffic.assign(pair.alpha, {"account": "peer"})
    calls = traffic.make("beta", 3)
    traffic.deliver(beta=calls[:1])
    (doubt,) = doubts(pair.alpha)
    assert (doubt.calls, doubt.seconds) == (3, sum(call.seconds for call in calls))
    assert "on trunk peer." in doubt.text
    assert doubt.text.endswith(DAY)
    assert read_gaps(pair.alpha.tables, "beta", parse_period_days(DAY)) == [doubt]
    assert read_gaps(pair.alpha.tables, "beta", parse_period_days("2027-01-21")) == []

    traffic.assign(pair.alpha, UNASSIGNED)
    pair.agree_terms(RATES, FIRST_DAY + 19)
    sync(pair)
    assert doubts(pair.alpha) == [doubt]
    with pytest.raises(ConfigError, match="do not change any call"):
        traffic.reroute(pair.alpha)

    # The call that beta lacks has the same price in both directions, so only its direction tells that it changed.
    traffic.assign(pair.alpha, RIGHT)
    pair.agree_terms(RATES, FIRST_DAY + 19)
    sync(pair)
    assert doubts(pair.alpha) == [doubt], "neither the trunk nor an agreement changes earlier calls"
    traffic.reroute(pair.alpha)
    assert doubts(pair.alpha) == []
    assert [
        (each.kind, len(each.records)) for each in read_account(pair.beta.client, pair.beta.tables, "alpha").corrections
    ] == [("redirect", 3)]
    assert settle(pair, pair.alpha, DAY, force=True).startswith("beta pays alpha")


def test_an_agreed_statement_confirms_an_assumed_direction(pair: Carriers) -> None:
    traffic = Traffic(pair, "confirmed")
    traffic.assign(pair.alpha, {"account": "peer"})
    traffic.make("alpha", 3)
    traffic.deliver()
    settle(pair, pair.alpha, DAY)
    assert doubts(pair.alpha) == []
    traffic.make("alpha", 1)
    traffic.deliver()
    assert kinds(pair.alpha) == [("direction", 1)]


@pytest.mark.parametrize(
    ("table", "sent", "expected", "direction"),
    [(ONLY_INCOMING, 5, 5, "incoming"), (SWAPPED, 3, 1, "")],
    ids=["both incoming", "as many each way"],
)
def test_a_statement_shows_the_calls_that_both_have_in_one_direction(
    pair: Carriers, table: Any, sent: int, expected: int, direction: str
) -> None:
    traffic = Traffic(pair, str(table))
    traffic.assign(pair.alpha, table)
    traffic.make("alpha", sent)
    traffic.make("beta", 3)
    traffic.deliver()
    for one in (pair.beta, pair.alpha):
        send(pair, one, "2027-01")
    # Late calls make the statements stale, but do not remove the doubt.
    traffic.make("alpha", 2)
    traffic.make("beta", 2)
    traffic.deliver()
    for one in pair.both:
        (doubt,) = doubts(one)
        assert (doubt.kind, doubt.calls) == ("reversed", expected)
        assert f" as {direction}" in doubt.text
    traffic.repair()
    # Both accounts still list the amount of alpha's statement.
    assert [["out of date" in doubt.text for doubt in doubts(one)] for one in pair.both] == [[True]] * 2
    send(pair, pair.alpha, "2027-01")
    sync(pair)
    assert [(traffic.is_right(one), doubts(one)) for one in pair.both] == [(True, [])] * 2


def test_calls_of_another_partner_are_in_doubt_until_they_are_withdrawn(pair: Carriers) -> None:
    traffic = Traffic(pair, "another partner")
    calls = traffic.make("alpha", 10)
    traffic.deliver(beta=calls)
    assert [kinds(one) for one in pair.both] == [[("one-sided", 10)]] * 2
    correct(pair, pair.alpha, DAY, *(RecordChange(call_id=call.number) for call in calls), kind="withdraw")
    sync(pair)
    assert [doubts(one) for one in pair.both] == [[], []]


def test_missing_and_late_records_put_nothing_in_doubt(pair: Carriers) -> None:
    traffic, random = Traffic(pair, "late"), Random(0)
    calls = [call for sender in ("alpha", "beta") for day in (19, 20) for call in traffic.make(sender, 20, day)]
    missing = {name: random.sample(calls, 25) for name in ("alpha", "beta")}
    # One carrier has not delivered yesterday's calls at all.
    missing["beta"] += traffic.make("alpha", 15, 33) + traffic.make("beta", 15, 33)
    traffic.deliver(**missing)
    for one in pair.both:
        send(pair, one, "2027-01")
    sync(pair)
    assert [doubts(one) for one in pair.both] == [[], []]
    traffic.deliver(**{name: late[::3] for name, late in missing.items()})
    assert [doubts(one) for one in pair.both] == [[], []]
