"""Notices appear with their value before and at a closing, and stop nothing. These are about a removed trunk."""

import pytest

from tests.integration.legs.kit import ADDRESSES, DAY, Carrier, amounts_of, make_calls
from tests.integration.service.billing_model import Agreement
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import TwoServices, until, until_equal

CALLS = make_calls(4)
REVIEW = f"/chains/beta-own/v1/settlement/statements/beta/{DAY}"


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        carrier.deliver(CALLS, "live")
        carrier.command("trunks", "remove", "beta")
        yield carrier


@pytest.fixture
def notice(alpha):
    (text,) = alpha.request("GET", REVIEW)["notices"]
    assert f"{amounts_of(CALLS)['beta']:.2f} EUR" in text
    return text


def output_of(alpha, *words):
    """Return the output of a command, which must exit with 0, on one line."""
    return " ".join(alpha.command(*words).split())


def test_the_closing_route_returns_the_notices_of_each_period(alpha, notice):
    for state in ("ready", "closed"):
        report = alpha.request("POST", "/v1/books/closing", {"last_day": str(DAY), "is_preview": state == "ready"})
        outcomes = {row["partner"]: (row["state"], row["notices"]) for row in report["periods"]}
        assert outcomes == {"beta": (state, [notice]), "gamma": (state, [])}


def test_closing_all_partners_prints_the_notices(alpha):
    figures = f"4 calls, about {amounts_of(CALLS)['beta']:.2f} EUR, 1 period"
    notice = f"Notice for beta: Calls on a trunk that has since been removed. {figures}. They are billed as recorded."
    assert notice in output_of(alpha, "books", "close", DAY, "--preview")
    assert notice in output_of(alpha, "books", "close", DAY)
    assert alpha.request("GET", REVIEW)["state"] == "agreed"


@pytest.mark.parametrize("override", [(), ("--accept-missing", len(CALLS))])
def test_closing_one_period_prints_the_notices_with_or_without_an_override(alpha, notice, override):
    assert f"Notice: {notice}" in output_of(alpha, "statement", "review", "beta", DAY)
    assert f"Notice: {notice}" in output_of(alpha, "statement", "send", "beta", DAY, *override)
    assert alpha.request("GET", REVIEW)["state"] == "agreed"


@pytest.mark.usefixtures("notice")
def test_the_route_accepts_an_override_that_is_not_needed(alpha):
    body = {"partner": "beta", "period": str(DAY), "step": "send", "missing": len(CALLS)}
    alpha.request("POST", "/chains/beta-own/v1/settlement/balances", body)
    review = alpha.request("GET", REVIEW)
    assert review["state"] == "agreed"
    assert not any(signature["overrides"] for signature in review["signatures"])


@pytest.mark.usefixtures("virtual_machine")
def test_agreeing_to_a_statement_prints_the_notices(tmp_path, monkeypatch):
    source, destination = ADDRESSES.values()
    with TwoServices(tmp_path, monkeypatch) as two:
        two.agree(Agreement(DAY, "UTC", 1).deck, first_day=str(DAY))
        for service in two.both:
            service.command("trunks", "add", "alpha", source)
            service.command("trunks", "add", "beta", destination)
            service.post_cdrs(call.cdr() for call in CALLS)
        for service in two.both:
            until_equal(service.total, sum(call.talk_s for call in CALLS))
        two.alpha.command("trunks", "remove", "beta")
        until(lambda: not two.beta.review(DAY)["obstacles"])
        two.beta.sign(DAY, "send")
        review = until(lambda: two.alpha.review(DAY), lambda review: review["state"] == "received")
        (notice,) = review["notices"]
        assert f"Notice: {notice}" in output_of(two.alpha, "statement", "agree", "beta", DAY, "--accept-missing", 4)
