"""However the partners at the two sides of recorded calls change, each account ends right or cannot be closed."""

import random
from itertools import permutations, product

import pytest

from tests.integration.carrier_service.trunks.transit_kit import (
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
    alpha.wait_until_idle()


def record(alpha, calls):
    set_trunks(alpha, calls)
    alpha.post_cdrs(cdr(number, call.seconds, **addresses_of(number)) for number, call in enumerate(calls))
    assert alpha.cents() == model(calls)


def follow(alpha, histories):
    """Record calls by the first route of each history, and correct all accounts after each further one."""
    seconds = random.Random(0).sample(range(1, 3_000), len(histories))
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
    return later[-1]


def test_every_change_of_partners_ends_at_the_right_amounts(alpha):
    calls = follow(alpha, list(product(ROUTES, ROUTES)))
    alpha.post_cdrs(cdr(number, call.seconds, **addresses_of(number)) for number, call in enumerate(calls))
    assert alpha.cents() == model(calls)
    for partner in PARTNERS:
        alpha.account_request(partner, "balances", step="send")


def test_repeated_changes_end_at_the_right_amounts(alpha):
    draw = random.Random(1)
    follow(alpha, [draw.choices(ROUTES, k=4) for _ in range(60)])


def test_a_partner_that_changes_sides_hands_its_side_to_another(alpha):
    histories = [((OWN, old), (old, new)) for old, new in PAIRS] + [((old, OWN), (new, old)) for old, new in PAIRS]
    histories += [((old, new), (new, OWN)) for old, new in PAIRS] + [((old, new), (OWN, old)) for old, new in PAIRS]
    follow(alpha, [(*history, history[0]) for history in histories])


@pytest.mark.parametrize(
    ("route", "first", "second", "stopped"),
    [
        (("gamma", "delta"), "beta", "gamma", {"gamma", "delta"}),
        (("gamma", "delta"), "gamma", "beta", {"beta", "gamma"}),
        (("gamma", "beta"), "beta", "gamma", {"beta", "gamma"}),
    ],
)
def test_a_call_that_is_corrected_at_one_side_only_stops_the_closing(alpha, route, first, second, stopped):
    record(alpha, [Transit("beta", "gamma", 100)])
    set_trunks(alpha, calls := [Transit(*route, 100)])
    alpha.apply_trunks(first)
    wrong = {partner for partner, cents in alpha.cents().items() if cents != model(calls)[partner]}
    assert wrong <= alpha.stopped() == stopped
    alpha.restart(after_s=3_600)
    assert alpha.stopped() == stopped
    assert list(alpha.tasks()) == ["moving"]
    alpha.apply_trunks(second)
    assert (alpha.cents(), alpha.stopped()) == (model(calls), set())


@pytest.mark.parametrize("partner", ["beta", "gamma"])
def test_a_correction_of_one_side_can_be_undone(alpha, partner):
    record(alpha, calls := [Transit("beta", "gamma", 100)])
    set_trunks(alpha, [Transit("gamma", "delta", 100)])
    alpha.apply_trunks(partner)
    set_trunks(alpha, calls)
    for each in PARTNERS:
        alpha.apply_trunks(each)
    assert (alpha.cents(), alpha.stopped()) == (model(calls), set())


@pytest.mark.parametrize("order", [("beta", "gamma"), ("gamma", "beta")])
def test_a_corrected_duration_moves_with_its_side(alpha, order):
    record(alpha, [Transit("beta", "gamma", 100)])
    for partner in order:
        file = upload("call_id,seconds\ncall-0,40\n")
        alpha.account_request(partner, "corrections", kind="correct", reason="Late BYE", file=file)
    set_trunks(alpha, [Transit("gamma", "delta", 100)])
    for partner in order:
        alpha.apply_trunks(partner)
    assert (alpha.cents(), alpha.stopped()) == (model([Transit("gamma", "delta", 40)]), set())
