"""The preview of a deck and the look-up of a number, against the amounts that the real service then bills."""

import base64
import json

import pytest

from tests.integration.service.test_own_records import BETA, DAYS, OwnAccount, _fast_chains  # noqa: F401 - a fixture
from tests.integration.service.test_rate_changes import FIXED, MOBILE, cdr
from tests.integration.service.whole_way_kit import RefusedError, Service, until_equal

HEADER = "Code,Destination,Rate (EUR),Increment,Effective,Status\n"
RATES = "/v1/partners/beta/rates"


def upload(text):
    return {"name": "deck.csv", "data": base64.b64encode(text.encode()).decode()}


@pytest.fixture
def alpha(tmp_path):
    """A carrier that owes beta 10.00 EUR for 50 minutes to mobiles, and 0.10 EUR for 10 minutes to a fixed line."""
    service = Service(tmp_path, "alpha")
    service.start()
    try:
        deck = upload(f"{HEADER}44,UK,0.01,1/1,,\n447,Mobile,0.20,1/1,,\n33,France,0.02,1/1,,\n49,Germany,0.02,1/1,,")
        service.request("POST", "/v1/partners", {"partner": "beta", "trunks": [BETA], "their_prices": deck})
        mobiles = [cdr(service, 1, 30 + 60 * index, f"{MOBILE[:-1]}{index}") for index in range(10)]
        service.send([*mobiles, cdr(service, 1, 600, FIXED)])
        until_equal(OwnAccount(service, "beta").total, 1010)
        yield service
    finally:
        service.stop()


def review(alpha, text, **more):
    body = {"file": upload(text), "direction": "outgoing", "first_day": str(DAYS[0])}
    return alpha.request("POST", f"{RATES}/preview", body | more)


def command(alpha, text, *options):
    path = alpha.inbox.parent / "deck.csv"
    path.write_text(text)
    return alpha.command("rates", "change", "beta", "--from", DAYS[0], "--their-prices", path, *options)


def test_the_preview_lists_the_currency_column_as_used(alpha):
    preview = review(alpha, "Prefix,Rate,Currency,Increment\n44,0.01,EUR,1/1\n", mode="amend")["preview"]
    assert {"text": "Currency", "meaning": "currency"} in preview["columns"]


def test_the_preview_reports_changes_that_the_first_day_postpones(alpha):
    unchanged, later = "44,UK,0.01,1/1,2020-01-15,\n", f"33,France,0.03,1/1,{DAYS[3]},\n"

    def postponed_from(rows, day):
        preview = review(alpha, HEADER + unchanged + later + rows, mode="amend", first_day=str(DAYS[day]))["preview"]
        return preview["changes"]["postponed_from"]

    for row in (f"447,Mobile,0.10,1/1,{DAYS[1]},\n", f"447,Mobile,0.20,1/1,{DAYS[1]},Closed\n"):
        assert [postponed_from(row, day) for day in (1, 2)] == ["", str(DAYS[1])]


def test_the_preview_predicts_the_account_and_each_question_is_asked_once(alpha):
    rows = f"447,Mobile,0.30,,,\n44,UK,0.005,1/1,,\n33,France,0.03,1/1,{DAYS[3]} 14:00,\n34,Spain,0.02,1/1,,\n"
    deck = f"{HEADER}{rows}53,Cuba,,,,Blocked\nA connection fee of EUR 0.01 may apply\n"
    note, increment = review(alpha, deck)["questions"]
    settings = note["answers"][0]["settings"] | increment["answers"][1]["settings"]
    preview = review(alpha, deck, settings=settings, mode="replace", notice_days=3)["preview"]
    assert preview["cost"] == {
        "calls": 11,
        "before": "10.10",
        "after": "16.55",
        "difference": "6.45",
        "unpriced": 0,
        "too_early": 0,
    }
    changes = {each["prefix"]: (each["kind"], each["is_short_notice"]) for each in preview["changes"]["listed"]}
    assert changes == {
        "447": ("increase", True),
        "33": ("increase", False),
        "44": ("decrease", False),
        "34": ("new", False),
        "49": ("removed", False),
        "53": ("blocked", False),
    }
    assert [preview["samples"][0][name] for name in ("prefix", "row", "seconds", "after")] == ["447", 2, 61, "0.6000"]
    options = ("--replace", "--increment", "60/60", "--confirm-note", *settings["confirm_note"], "--notice-days", 3)
    assert "16.55 instead of 10.10 EUR" in command(alpha, deck, *options, "--preview")
    assert len(alpha.request("GET", RATES)["uploads"]) == 1
    command(alpha, deck, *options)
    until_equal(OwnAccount(alpha, "beta").total, 1655)
    again = review(alpha, deck)
    assert (again["questions"], again["preview"]["changes"]["notice_days"]) == ([], 3)

    def look_up(number, day):
        rates = json.loads(alpha.command("rates", "lookup", number, "--day", DAYS[day], "--json"))["rates"]
        return [(each["rate"] and each["rate"]["rate"], each["upload"], each["row"]) for each in rates]

    assert look_up("0033 1 99 00 12 34", 3) == [("0.0200", 1, 4), ("0.0300", 2, 4)]
    assert look_up("+4930", 1) == [(None, None, None)]
    assert "blocked" in alpha.command("rates", "lookup", "+53")
    with pytest.raises(RefusedError, match="country code"):
        alpha.request("POST", "/v1/rates/lookup", {"number": "020 7946 0100"})


def test_an_implausible_deck_is_stored_only_if_it_is_confirmed(alpha):
    warnings = {
        "44,UK,0.60,1/1,,\n447,Mobile,12.00,1/1,,": "typically 60 times",
        "44,UK,0.0001,1/1,,\n447,Mobile,0.002,1/1,,": "1/100 of the previous level",
        "33,France,0.02,1/1,,": "would have no rate",
        "44,UK,0.01,1/1,,": "447 Mobile, with 10 calls in the last 30 days, would fall back to",
    }
    for rows, warning in warnings.items():
        body = {"first_day": str(DAYS[0]), "their_prices": upload(HEADER + rows), "mode": "replace"}
        with pytest.raises(RefusedError, match=warning):
            alpha.request("POST", RATES, body)
    with pytest.raises(AssertionError, match="--yes"):
        command(alpha, HEADER + rows, "--replace")
    assert len(alpha.request("GET", RATES)["uploads"]) == 1
    command(alpha, HEADER + rows, "--replace", "--yes")
    until_equal(OwnAccount(alpha, "beta").total, 60)
