"""Set-up mistakes are undone without losing a call, and the accounts on the carrier's chain stay apart."""

from datetime import timedelta
from unittest.mock import AsyncMock

import pytest

from tests.integration.service.whole_way_kit import RefusedError, until, until_equal
from tests.integration.service.wholesaler_kit import BETA, FRENCH, GAMMA, call_noon, running_wholesaler


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with running_wholesaler(tmp_path, monkeypatch) as service:
        service.declare("in", partner="beta", direction="incoming", address=[BETA])
        service.declare("out", partner="gamma", direction="outgoing", address=[GAMMA])
        service.call(f"+{FRENCH}")
        until_equal(service.amounts, [1, 1])
        yield service


def owed(alpha, partner):
    return [
        f"{each['amount']} {each['currency']}" for each in alpha.draft(partner)["payments"] if float(each["amount"])
    ]


def views(alpha):
    return {each["partners"][0]: each for each in alpha.request("GET", "/v1/chains")["chains"] if each["view_of"]}


def test_a_currency_changes_only_until_the_first_closing(alpha):
    path = "/v1/partners/gamma/settings"
    with pytest.raises(RefusedError, match="invalid currency"):
        alpha.request("POST", path, {"their_currency": "$"})
    alpha.request("POST", path, {"their_currency": "usd", "title": " Gamma  <Ltd> ", "is_archived": True})
    alpha.call(f"+{FRENCH}")
    until_equal(lambda: (owed(alpha, "beta"), owed(alpha, "gamma")), (["2.00 EUR"], ["2.00 USD"]))
    assert {each["currency"] for each in alpha.request("GET", "/v1/partners/gamma/rates")["uploads"]} == {"USD"}
    assert [(each["title"], each["is_archived"]) for each in views(alpha).values()] == [
        ("", False),
        ("Gamma <Ltd>", True),
    ]

    draft = until(lambda: alpha.draft("gamma"), lambda draft: not draft["obstacles"])
    assert [each["currency"] for each in draft["payments"]] == ["USD"]
    step = {"partner": "gamma", "period": str(call_noon().date()), "step": "send", "digest": draft["digest"]}
    alpha.request("POST", "/chains/gamma-own/v1/settlement/balances", step)
    with pytest.raises(RefusedError, match="a period has been closed"):
        alpha.request("POST", path, {"their_currency": "EUR"})
    with pytest.raises(RefusedError, match="has closed periods"):
        alpha.request("POST", "/v1/partners/gamma/removal", {})


@pytest.mark.parametrize("change", [{"currency": "USD"}, {"currency": "EUR", "their_currency": "USD"}])
def test_the_two_directions_can_get_different_currencies(alpha, change):
    settings = alpha.request("POST", "/v1/partners/gamma/settings", change)
    assert {name: settings[name] for name in ("currency", "their_currency")} == {"their_currency": "EUR"} | change


def test_a_partner_is_removed_once_its_calls_have_moved_and_can_be_added_again(alpha, tmp_path):
    with pytest.raises(RefusedError, match="has answered calls"):
        alpha.request("POST", "/v1/partners/gamma/removal", {})
    alpha.command("partner", "add", "delta", "--their-prices", tmp_path / "premium.csv")
    until(lambda: alpha.draft("delta"))
    alpha.declare("out", partner="delta", direction="outgoing", address=[GAMMA])
    correction = {"partner": "gamma", "period": str(call_noon().date()), "reason": "wrong partner"}
    until(lambda: alpha.request("POST", "/chains/gamma-own/v1/settlement/corrections/reroute", correction))
    until_equal(lambda: [owed(alpha, name) for name in ("beta", "gamma", "delta")], [["1.00 EUR"], [], ["2.00 EUR"]])

    alpha.request("POST", "/v1/partners/gamma/removal", {})
    assert list(views(alpha)) == ["beta", "delta"]
    until_equal(lambda: [each["partner"] for each in alpha.request("GET", "/v1/money")["partners"]], ["beta", "delta"])
    until_equal(alpha.tasks, {})
    closing = alpha.request(
        "POST", "/v1/books/closing", {"last_day": str(call_noon().date() + timedelta(31)), "is_preview": True}
    )
    assert {each["partner"] for each in closing["periods"]} == {"beta", "delta"}
    step = {"partner": "gamma", "period": str(call_noon().date()), "step": "send"}
    with pytest.raises(RefusedError, match="has been removed"):
        alpha.request("POST", "/chains/alpha-own/v1/settlement/balances", step)

    alpha.command(
        "partner",
        "add",
        "gamma",
        "--their-prices",
        tmp_path / "premium.csv",
        "--trunk",
        "192.0.2.40",
        "--timezone",
        "Asia/Tokyo",
    )
    alpha.call(f"+{FRENCH}", target="192.0.2.40")
    until_equal(alpha.amounts, [2, 2])
    assert alpha.draft("gamma")["time_zone"] == "Asia/Tokyo"


@pytest.mark.parametrize("name", ["rates.sqlite", "00000001"])
def test_a_damaged_account_stops_no_other_and_catches_up_when_it_is_restored(alpha, name):
    file = alpha.carrier.own_chain.settlement / "accounts/gamma/own-records" / name
    alpha.stop()
    intact = file.read_bytes()
    file.write_bytes(b"damaged")
    alpha.start()
    alpha.call(f"+{FRENCH}")
    until_equal(lambda: owed(alpha, "beta"), ["2.00 EUR"])
    until(lambda: alpha.request("GET", "/v1/overview")["chains"]["gamma-own"]["problems"])
    alpha.stop()
    file.write_bytes(intact)
    alpha.start()
    until_equal(alpha.amounts, [2, 2])
    until_equal(alpha.tasks, {})


def test_a_view_has_only_its_partners_records(alpha):
    def places(chain):
        listed = alpha.request("GET", f"/chains/{chain}/v1/records")["records"]
        found = alpha.request("POST", f"/chains/{chain}/v1/records/find", {"number": f"+{FRENCH}"})["records"]
        assert len(found) == len(listed)
        return [(each["tx_id"], each["index"]) for each in listed]

    (of_beta,), (of_gamma,) = places("beta-own"), places("gamma-own")
    assert sorted([of_beta, of_gamma]) == sorted(places("alpha-own"))
    assert [path.name for path in alpha.carrier.chains_path.iterdir()] == ["alpha-own"]
    (account,) = alpha.request("GET", "/chains/beta-own/v1/settlement/accounts")["accounts"]
    assert account["partner"] == "beta"


def test_calls_before_an_account_ask_for_rates_and_not_for_an_agreement(alpha, tmp_path):
    deck = "--their-prices", tmp_path / "deck.csv"
    alpha.command(
        "partner", "add", "delta", *deck, "--trunk", "192.0.2.40", "--from", call_noon().date() + timedelta(1)
    )
    alpha.call(f"+{FRENCH}", target="192.0.2.40")
    remedies = [f"Upload the rates that applied from {call_noon().date()}"]
    until_equal(lambda: [each["remedy"] for each in alpha.request("GET", "/v1/reconciliation")["items"]], remedies)
    alpha.command("rates", "change", "delta", *deck, "--from", call_noon().date(), "--replace")
    until_equal(lambda: owed(alpha, "delta"), ["1.00 EUR"])


def test_a_correction_uses_a_trunk_that_the_agent_has_not_received_yet(alpha, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.service.chain_runner.ChainRunner._update_linking", AsyncMock())
    alpha.declare("out", partner="alpha", direction="outgoing", address=[GAMMA])
    correction = {"partner": "gamma", "period": str(call_noon().date()), "reason": "ours", "is_preview": True}
    assert alpha.request("POST", "/chains/gamma-own/v1/settlement/corrections/reroute", correction)["withdrawn"] == 1


def test_damaged_books_stop_closing_but_not_pricing(alpha):
    log = alpha.carrier.books
    alpha.stop()
    intact = log.read_bytes()
    log.write_bytes(intact.replace(b"Saved the trunk in", b"Saved the trunk up"))
    alpha.start()
    alpha.declare("second", partner="gamma", direction="outgoing", address=["192.0.2.40"])
    alpha.call(f"+{FRENCH}", target="192.0.2.40")
    until_equal(alpha.amounts, [2, 2])
    until_equal(lambda: [each["code"] for each in alpha.draft("gamma")["obstacles"]], ["damaged"])
    step = {"partner": "gamma", "period": str(call_noon().date()), "step": "send"}
    with pytest.raises(RefusedError, match="the books are missing or damaged: line"):
        alpha.request("POST", "/chains/gamma-own/v1/settlement/balances", step)
    log.write_bytes(intact)
    first_step = alpha.carrier.own_chain.settlement / "accounts/gamma/own-records/00000001"
    for file in log.with_name("books.head"), first_step:
        intact = file.read_bytes()
        file.write_bytes(intact[:-1])
        until_equal(lambda: [each["code"] for each in alpha.draft("gamma")["obstacles"]], ["damaged"])
        file.write_bytes(intact)
        until(lambda: not alpha.draft("gamma")["obstacles"])
    alpha.request("POST", "/chains/gamma-own/v1/settlement/balances", step)
    assert "Saved the trunk second" in str(alpha.request("GET", "/v1/activity"))
