"""However the partners at the two sides of recorded calls change, each account ends right or cannot be closed."""

import random
import time
from itertools import permutations, product

import pytest

from ledgerd.carrier.mediation.trunks.move_gate import WAIT_S
from tests.integration.carrier.backoffice.trunks.transit_kit import (
    OWN,
    PARTNERS,
    Transit,
    cdr,
    model,
    transit_carrier,
    upload,
)

PAIRS = list(permutations(PARTNERS, 2))
ROUTES = list(product(PARTNERS, PARTNERS))
"""Including the calls that go back to their customer."""


@pytest.fixture
def alpha(tmp_path):
    with transit_carrier(tmp_path) as carrier:
        yield carrier


def addresses_of(number):
    return {"src_ip": f"10.1.{number // 250}.{number % 250}", "dst_ip": f"10.2.{number // 250}.{number % 250}"}


def set_trunks(alpha, calls):
    """Give each call's two addresses to its partners."""
    for name in alpha.request("GET", "/v1/trunks")["declared"]:
        alpha.request("DELETE", f"/v1/declared-trunks/{name}")
    for owner, (side, direction, key) in product(
        (*PARTNERS, OWN), [(0, "incoming", "src_ip"), (1, "outgoing", "dst_ip")]
    ):
        if addresses := [addresses_of(number)[key] for number, call in enumerate(calls) if call[side] == owner]:
            trunk = {"partner": owner, "direction": direction, "address": addresses}
            alpha.request("PUT", f"/v1/declared-trunks/{owner}-{direction}", trunk)
    alpha.advance(3)


def record(alpha, calls):
    set_trunks(alpha, calls)
    alpha.post_cdrs(cdr(number, call.seconds, **addresses_of(number)) for number, call in enumerate(calls))
    assert alpha.cents() == model(calls)


def test_every_change_of_partners_and_a_further_one_end_at_the_right_amounts(alpha):
    draw = random.Random(0)
    histories = [(old, new, draw.choice([old, draw.choice(ROUTES)])) for old, new in product(ROUTES, ROUTES)]
    for one, other in PAIRS:
        histories += [((OWN, one), (one, other), (OWN, one)), ((one, OWN), (other, one), (one, OWN))]
        histories += [((one, other), (other, OWN), (one, other)), ((one, other), (OWN, one), (one, other))]
    seconds = draw.sample(range(1, 3_000), len(histories))
    first, *later = (
        [Transit(*route, talk) for route, talk in zip(routes, seconds, strict=True)]
        for routes in zip(*histories, strict=True)
    )
    record(alpha, first)
    for calls in later:
        set_trunks(alpha, calls)
        # The histories have the partners in every role, so one order of corrections covers all orders.
        for partner in PARTNERS:
            assert alpha.apply_trunks(partner)["stranded"] == []
        assert (alpha.cents(), alpha.stopped(), alpha.tasks()) == (model(calls), set(), {})
    for partner in PARTNERS:
        alpha.account_request(partner, "balances", step="send")


@pytest.mark.parametrize(
    ("first", "second", "stopped"), [("beta", "gamma", {"gamma", "delta"}), ("gamma", "beta", {"beta", "gamma"})]
)
def test_a_half_corrected_call_stops_the_closing_until_it_is_undone_or_completed(alpha, first, second, stopped):
    record(alpha, [Transit("beta", "gamma", 100)])
    for partner in ("beta", "gamma"):
        file = upload("call_id,seconds\ncall-0,40\n")
        alpha.account_request(partner, "corrections", kind="correct", reason="Late BYE", file=file)
    old, new = [Transit("beta", "gamma", 40)], [Transit("gamma", "delta", 40)]
    for outcome, partners in ((old, PARTNERS), (new, [second])):
        set_trunks(alpha, new)
        alpha.apply_trunks(first)
        wrong = {name for name, cents in alpha.cents().items() if cents != model(new)[name]}
        assert wrong <= alpha.stopped() == stopped
        set_trunks(alpha, outcome)
        for partner in partners:
            alpha.apply_trunks(partner)
        assert (alpha.cents(), alpha.stopped()) == (model(outcome), set())


@pytest.mark.parametrize("first", ["beta", "gamma"])
def test_a_move_that_awaits_the_other_partners_correction_keeps_no_reader_waiting(alpha, first):
    record(alpha, [Transit("beta", "gamma", 100)])
    set_trunks(alpha, [Transit("gamma", "delta", 100)])
    began_s = time.monotonic()  # on virtual time
    alpha.apply_trunks(first)
    assert "gamma" in alpha.stopped()
    assert time.monotonic() - began_s < WAIT_S
