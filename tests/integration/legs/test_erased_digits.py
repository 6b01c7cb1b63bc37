"""A longer code that comes after an erasure stops one closing, because nothing shows whether the number had it."""

from datetime import timedelta

import pytest

from tests.integration.legs.kit import CENTS_A_MINUTE, DAY, MIDNIGHT_S, Call, deck
from tests.integration.legs.test_time_shifts import STATEMENTS, alpha  # noqa: F401 - a fixture
from tests.integration.service.whole_way_kit import RefusedError

DAYS = [DAY + timedelta(count) for count in range(3)]
ERASED = "+442079460003"


def test_a_backdated_longer_code_needs_one_acceptance(alpha):  # noqa: F811
    rates = dict(CENTS_A_MINUTE["beta"])

    def add_codes(codes):
        rates.update(codes)
        alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck(rates), "first_day": str(DAY)})
        alpha.advance(90)
        alpha.wait_until_idle()

    def obstacles(day):
        return [(each["kind"], each["value"]) for each in alpha.request("GET", f"{STATEMENTS}/{day}")["obstacles"]]

    def close(day, **accepted):
        body = {"partner": "beta", "period": str(day), "step": "send", **accepted}
        alpha.request("POST", "/chains/beta-own/v1/settlement/balances", body)

    numbers = ERASED, "+442079460004", "+442079460005"
    alpha.deliver(
        [Call(day, MIDNIGHT_S + 86_400 * day + 600, 60, number) for day, number in enumerate(numbers)], "live"
    )
    add_codes({"442079461": 50})
    alpha.command("erase", ERASED, "--reason", "letter")
    alpha.wait_until_idle()
    # One code was known at the erasure, one has the same price, and one is for other numbers.
    add_codes({"442079462": 6, "442079470": 40})
    assert obstacles(DAY) == []

    add_codes({"442079460": 30})
    assert (obstacles(DAY), obstacles(DAYS[1])) == ([("shortened", "1")], [])
    with pytest.raises(RefusedError, match=r"1 call .* to erased numbers"):
        close(DAY)
    close(DAY, missing=1)
    assert obstacles(DAYS[1]) == []

    add_codes({"4420794600": 70})
    assert obstacles(DAYS[1]) == [("shortened", "1")]
    close(DAYS[1], missing=1)
    assert obstacles(DAYS[2]) == []


def test_a_call_that_has_kept_only_three_digits_is_found_too(alpha):  # noqa: F811
    """No code was longer when it was erased."""
    alpha.deliver([Call(0, MIDNIGHT_S + 600, 60, ERASED)], "live")
    alpha.command("erase", ERASED, "--reason", "letter")
    rates = CENTS_A_MINUTE["beta"] | {"442079460": 30}
    alpha.request("POST", "/v1/partners/beta/rates", {"prices": deck(rates), "first_day": str(DAY)})
    alpha.advance(90)
    alpha.wait_until_idle()
    assert [each["kind"] for each in alpha.request("GET", f"{STATEMENTS}/{DAY}")["obstacles"]] == ["shortened"]
