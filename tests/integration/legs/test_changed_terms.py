"""A new cycle, time zone or rounding leaves closed periods as they are, and every call stays on one statement."""

import time
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import pytest

from tests.integration.legs.kit import CENTS_A_MINUTE, DAY, MIDNIGHT_S, Call, Carrier, amounts_of, deck
from tests.integration.legs.kit import upload as upload_file
from tests.integration.service.test_own_records import check
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError

ACCOUNT, SETTINGS = "/chains/beta-own/v1/settlement", "/v1/partners/beta/settings"


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        yield carrier


def close(alpha, period):
    alpha.request("POST", f"{ACCOUNT}/balances", {"partner": "beta", "period": str(period), "step": "send"})
    review = alpha.request("GET", f"{ACCOUNT}/statements/beta/{period}")
    return review["time_zone"], Decimal(review["payments"][0]["amount"])


def call_at(serial, setup_s):
    return Call(serial, setup_s, 60 * 2**serial, f"+442079460{serial:03}")


# At 16:00 UTC, the first period in the new zone has already begun.
@pytest.mark.parametrize(("utc_hour", "days_to_next_period"), [(9, 1), (18, 2)])
def test_a_new_zone_and_cycle_leave_earlier_periods_as_they_are(alpha, utc_hour, days_to_next_period):
    alpha.restart(after_s=(utc_hour * 3_600 - time.time()) % 86_400)
    today = datetime.fromtimestamp(time.time(), UTC).date()
    late = call_at(0, MIDNIGHT_S + 23 * 3_600)
    alpha.deliver([late], "live")
    saved = alpha.request("POST", SETTINGS, {"billing_timezone": "Asia/Singapore"})
    assert saved["calendar_from"] == str(today + timedelta(1))
    assert saved["next_period"] == str(today + timedelta(days_to_next_period))
    first_day = datetime.fromisoformat(saved["calendar_from"]).replace(tzinfo=UTC)
    # This states the terms again from an earlier day.
    earlier_rates = {"prices": deck(CENTS_A_MINUTE["beta"]), "first_day": str(DAY - timedelta(9))}
    alpha.request("POST", "/v1/partners/beta/rates", earlier_rates)
    alpha.restart(after_s=3 * 86_400)
    eve, first, second = (
        call_at(serial, first_day.timestamp() + 3_600 * hours) for serial, hours in enumerate((-9, -7, 17), 1)
    )
    alpha.deliver([eve, first, second], "live")
    days = [DAY, *((first_day + timedelta(after)).date() for after in (-1, 0, 1))]
    zones = ["UTC", "UTC", "Asia/Singapore", "Asia/Singapore"]
    expected = [
        (zone, amounts_of([call])["beta"]) for zone, call in zip(zones, [late, eve, first, second], strict=True)
    ]
    assert [close(alpha, day) for day in days] == expected

    with pytest.raises(RefusedError, match="a period has been closed"):
        alpha.request("POST", SETTINGS, {"cycle": "week", "calendar_from": "first-day"})
    saved = alpha.request("POST", SETTINGS, {"cycle": "month"})
    alpha.wait_until_idle()
    (account,) = alpha.request("GET", f"{ACCOUNT}/accounts")["accounts"]
    assert [row["period"] for row in account["periods"] if row["state"] == "agreed"] == [str(day) for day in days[::-1]]
    assert (saved["cycle"], saved["billing_timezone"]) == ("month", "Asia/Singapore")


def test_a_wrong_zone_is_corrected_for_all_calls_before_the_first_closing(alpha):
    calls = [call_at(0, MIDNIGHT_S + 15 * 3_600), call_at(1, MIDNIGHT_S + 17 * 3_600)]
    alpha.deliver(calls, "live")
    with pytest.raises(RefusedError, match="time zone"):
        alpha.request("POST", SETTINGS, {"billing_timezone": "Asia/Atlantis"})
    alpha.request("POST", SETTINGS, {"billing_timezone": "Asia/Singapore", "calendar_from": "first-day"})
    alpha.advance(90)
    alpha.wait_until_idle()
    closed = [close(alpha, day) for day in (DAY, DAY + timedelta(1))]
    assert closed == [("Asia/Singapore", amounts_of([call])["beta"]) for call in calls]


def test_a_new_rounding_and_cycle_apply_from_the_first_open_period_and_outlast_a_deck(alpha, tmp_path):
    def upload(prefix, **more):
        prices = upload_file(f"Prefix,Rate (EUR),Increment\n{prefix},0.0131,60/60\n")
        body = {"prices": prices, "first_day": str(DAY), "is_confirmed": True}
        alpha.request("POST", "/v1/partners/beta/rates", body | more)

    upload(44, mode="replace", answers={"call_rounding": "3"})
    alpha.deliver([call_at(0, MIDNIGHT_S + 600), call_at(1, MIDNIGHT_S + 86_400 + 600)], "live")
    assert close(alpha, DAY) == ("UTC", Decimal("0.01"))
    change = {"call_rounding": "1-up", "calendar_from": "first-open-period"}
    with pytest.raises(RefusedError, match="only be changed from the next period"):
        alpha.request("POST", SETTINGS, change | {"billing_timezone": "Asia/Singapore"})
    saved = alpha.request("POST", SETTINGS, change | {"cycle": "week"})
    first_open = str(DAY + timedelta(1))
    assert (saved["call_rounding"], saved["calendar_from"], saved["first_open_day"]) == ("1-up", first_open, first_open)
    alpha.advance(90)
    alpha.wait_until_idle()
    assert alpha.request("GET", f"{ACCOUNT}/statements/beta/{first_open}")["payments"][0]["amount"] == "0.10"

    upload(4420, mode="amend")
    alpha.deliver([call_at(2, MIDNIGHT_S + 1_200)], "live")
    alpha.advance(90)
    # The late call is still rounded to three decimals: 0.052.
    assert close(alpha, first_open) == ("UTC", Decimal("0.15"))
    alpha.command("statement", "export", "beta", first_open, file := tmp_path / "statement.zip")
    assert check(file).exit_code == 0
    assert alpha.request("POST", SETTINGS, {"call_rounding": "4"})["call_rounding"] == "4"
    alpha.wait_until_idle()
    assert alpha.request("GET", f"{ACCOUNT}/accounts")["accounts"][0]["adjustments"] == []


def test_an_invoice_is_checked_on_either_side_of_a_new_rounding_and_across_it(alpha):
    def upload(day, rounding):
        prices = upload_file("Prefix,Destination,Rate (EUR),Increment\n44,UK,0.0131,60/60\n")
        body = {"their_prices": prices, "first_day": str(day), "mode": "replace", "is_confirmed": True}
        alpha.request("POST", "/v1/partners/gamma/rates", body | {"answers": {"call_rounding": rounding}})

    days = [DAY + timedelta(after) for after in range(3)]
    upload(DAY, "2")
    alpha.deliver([call_at(after, MIDNIGHT_S + 86_400 * after + 43_200) for after in range(3)], "live")
    alpha.close_day("gamma")
    alpha.request(
        "POST", "/v1/partners/gamma/settings", {"call_rounding": "1-up", "calendar_from": "first-open-period"}
    )
    upload(days[2], "2-up")
    alpha.advance(90)
    for first, last, figures in ((0, 0, "1,1,0.01"), (1, 1, "1,2,0.10"), (0, 2, "3,7,0.17")):
        text = f"Billing period: {days[first]} to {days[last]}\n\nDestination,Calls,Minutes,Amount EUR\nUK,{figures}\n"
        body = {"partner": "gamma", "file": upload_file(text)}
        result = alpha.request("POST", "/v1/chains/gamma-own/invoice-checks", body)
        assert result["check"]["difference"] == "0.00", result
