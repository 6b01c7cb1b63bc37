"""A year of calls reaches the accounts, in whatever order calls, trunks, partners and rates arrive."""

import base64
import json
from datetime import timedelta

import pytest
from typer.testing import CliRunner

from ledger.util.time_units import DAY_MS
from ledgerd.cli.agent.agent import app
from tests.integration.service.billing_model import Call
from tests.integration.service.history_kit import COST, DECK, NOON, SECONDS_BY_AGE, day, export, newcomer
from tests.integration.service.whole_way_kit import RefusedError, until, until_equal

IN_UTC, BETA, CHECK = {"timezone": "UTC"}, "192.0.2.1", "invoice-checks/beta-own"


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with newcomer(tmp_path, monkeypatch) as service:
        yield service


def cdrs(service, seconds_by_age):
    starts = {(NOON - timedelta(age)).timestamp(): seconds for age, seconds in seconds_by_age.items()}
    return [service.cdr(Call(f"c{s}", "alpha", start, s, "442079460123"), BETA) for start, s in starts.items()]


def test_old_calls_wait_for_their_trunk_partner_rates_and_number_format(alpha):
    upload = alpha.upload(export(trunk="out1"))
    assert not alpha.run_job(upload, "import")["is_imported"]
    assert alpha.open_calls() == {}
    report = alpha.run_job(upload, "import", choices=IN_UTC)
    assert (report["seconds"], report["too_old"], report["by_partner"]) == (1_500, 1, {"": 4})
    until_equal(alpha.open_calls, {"unassigned": 4})
    assert alpha.request("GET", "/v1/chains")["unassigned_left_ms"] > 3 * DAY_MS

    alpha.add_supplier("beta", trunks=[BETA], terms={"first_day": str(day(10))})
    alpha.declare("out1", "beta")
    until_equal(alpha.open_calls, {"no_agreement": 3})
    deck = {"name": "deck.csv", "data": base64.b64encode(DECK).decode()}
    alpha.request("POST", "/v1/partners/beta/rates", {"first_day": str(day(365)), "their_prices": deck})
    until_equal(lambda: alpha.owed_to("beta"), COST)

    alpha.run_job(upload, "import", choices=IN_UTC)
    alpha.send([cdr | {"to": "sip:4532123456@example.com"} for cdr in cdrs(alpha, {100: 10})])
    until_equal(alpha.open_calls, {"number_format": 1})
    alpha.declare("out2", "beta", fields={}, address=[BETA], number_format="international")
    until_equal(lambda: alpha.owed_to("beta"), COST + 1)
    assert alpha.request("GET", "/v1/rejected-calls") == {"groups": []}

    closing = {"partner": "beta", "period": f"{day(360):%Y-%m}", "step": "send"}
    until(lambda: alpha.request("POST", "/chains/beta-own/v1/settlement/balances", closing))
    (debt,) = until(lambda: alpha.request("GET", "/v1/payments")["periods"])
    assert debt["outstanding"] == "1.00"
    until(lambda: "15.00" in alpha.request("GET", "/v1/money")["totals"][0]["running"].values())


def test_connected_file_and_its_upload_are_the_same_calls(alpha, tmp_path):
    alpha.add_supplier("beta", trunks=[BETA])
    (file := tmp_path / "cdr.json").write_text("".join(json.dumps(cdr) + "\n" for cdr in cdrs(alpha, SECONDS_BY_AGE)))
    result = CliRunner().invoke(app, ["connect", str(file), "--yes", "--home", str(alpha.carrier.path)])
    assert result.exit_code == 0, result.output
    until_equal(lambda: alpha.owed_to("beta"), COST)
    upload = alpha.upload(file.read_text() + json.dumps(*cdrs(alpha, {90: 300})) + "\n")
    assert alpha.run_job(upload, "import")["by_partner"] == {"beta": 5}
    until_equal(lambda: alpha.owed_to("beta"), COST + 3)

    words = alpha.command("token", "new", "clerk", "--role", "settle").split()
    clerk = max((word for word in words if "/" not in word), key=len)
    until(lambda: alpha.request("GET", "/v1/rejected-calls", token=clerk))
    with pytest.raises(RefusedError, match=r"^404"):
        alpha.request("GET", upload, token=clerk)
    alpha.request("POST", "/v1/erasure-requests", {"subject": "+442079460123", "reason": "letter"})
    with pytest.raises(RefusedError, match=r"^404"):
        alpha.request("GET", upload)


def test_correct_file_is_not_disputed_while_our_calls_are_missing(alpha, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier_service.invoices.account_files.SURPLUS_CALLS_MAX", 0)
    billed = {age: age for age in range(60, 70)}
    *later, earliest = cdrs(alpha, billed)
    alpha.add_supplier("beta", trunks=[BETA])
    alpha.send([*later, *cdrs(alpha, {5: 24})])
    until_equal(lambda: alpha.owed_to("beta"), 6)
    upload = alpha.upload(export(billed))

    def check(**more):
        result = alpha.run_job(upload, CHECK, partner="beta", **more)
        return result["check"]["state"], " ".join(doubt["text"] for doubt in result["outcome"]["findings"]["questions"])

    state, doubts = check(kind="calls")
    assert (state, f"from before {day(68)}" in doubts) == ("provisional", True)
    assert check(answers=["earlier calls"]) == ("disputed", "")
    alpha.send([earliest | {"end_time": "soon"}])
    state, doubts = check(answers=["earlier calls"])
    assert (state, "could not be recorded" in doubts) == ("provisional", True)
    alpha.send([earliest])
    until(lambda: alpha.owed_to("beta") > 6)
    assert check() == ("clear", "")
