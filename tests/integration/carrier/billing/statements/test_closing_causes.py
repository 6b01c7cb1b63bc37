"""A closing reports each cause once, however many partners and periods it concerns."""

from datetime import timedelta

import pytest

from tests.integration.legs.kit import CENTS_A_MINUTE, DAY, Carrier, amounts_of, deck, make_calls
from tests.integration.service.virtual_kit import virtual_carrier

UNKNOWN, DELTA = "192.0.2.11", "192.0.2.20"
DAYS = DAY - timedelta(1), DAY


def calls_on(day, first_serial):
    serial = first_serial + 10 * DAYS.index(day)
    calls = make_calls(2, day)
    return [call._replace(serial=serial + call.serial, setup_s=call.setup_s + 100 * serial) for call in calls]


HELD = [call for day in DAYS for call in calls_on(day, 200)]


def assign(alpha, name, partner, address):
    trunk = {"partner": partner, "direction": "incoming", "address": [address], "number_format": "international"}
    alpha.request("PUT", f"/v1/declared-trunks/{name}", trunk)


@pytest.fixture
def alpha(tmp_path):
    """Two customers have two days each. On both days, calls come from an unknown address."""
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        terms = {"first_day": str(DAYS[0]), "cycle": "day"}
        prices = deck(CENTS_A_MINUTE["beta"])
        carrier.request("POST", "/v1/partners", {"partner": "delta", "prices": prices, "terms": terms})
        assign(carrier, "delta", "delta", DELTA)
        cdrs = [call.cdr() for day in DAYS for call in calls_on(day, 0)]
        cdrs += [call.cdr() | {"src_ip": DELTA} for day in DAYS for call in calls_on(day, 100)]
        carrier.post_cdrs(cdrs + [call.cdr() | {"src_ip": UNKNOWN} for call in HELD])
        carrier.wait_until_idle()
        yield carrier


def preview(alpha):
    return alpha.request("POST", "/v1/books/closing", {"last_day": str(DAY), "is_preview": True})


def test_an_unknown_trunk_is_one_cause_until_it_is_assigned(alpha):
    (cause,) = preview(alpha)["causes"]
    assert (cause["kind"], cause["calls"], cause["stops_closing"]) == ("no_customer", 4, True)
    assert {(each["partner"], each["period"]) for each in cause["periods"]} == {
        (partner, str(day)) for partner in ("beta", "delta") for day in DAYS
    }
    # Calls that arrive before their supplier's account has started are valued at the customer's average price.
    cost = f"{amounts_of(HELD)['beta' if cause['worth'][0]['is_estimate'] else 'gamma']:.2f}"
    output = " ".join(alpha.run("books", "close", DAY, "--preview").split())
    assert f"no known customer. 4 calls, about {cost} EUR, 4 periods. Assign" in output
    assert output.count("Obstacle") == 1

    assign(alpha, "beta-2", "beta", UNKNOWN)
    alpha.wait_until_idle()
    report = preview(alpha)
    assert (report["causes"], {each["state"] for each in report["periods"]}) == ([], {"ready"})


def test_a_notice_adds_up_its_periods_and_closed_statements_have_their_numbers(alpha):
    assign(alpha, "beta-2", "beta", UNKNOWN)
    alpha.wait_until_idle()
    alpha.command("trunks", "remove", "delta")
    (cause,) = alpha.request("POST", "/v1/books/closing", {"last_day": str(DAY)})["causes"]
    assert (cause["stops_closing"], cause["calls"], len(cause["periods"])) == (False, 4, 2)

    numbers = ["delta-0001", "delta-0002"]
    periods = alpha.request("GET", "/v1/payments?partner=delta")["periods"]
    assert [each["statement"] for each in reversed(periods)] == numbers
    (account,) = alpha.request("GET", "/v1/books/accounts/delta")["currencies"]
    assert [line["statement"] for line in account["lines"]] == numbers
    for name, options in (("plain.csv", ()), ("balanced.csv", ("--balanced",)), ("books.journal", ())):
        alpha.command("payments", "journal", "2020-01..2099-12", file := alpha.carrier.path.parent / name, *options)
        assert all(number in file.read_text() for number in numbers)
