"""A year of calls reaches the accounts, in whatever order calls, trunks, partners and rates arrive."""

import base64
import json
from datetime import timedelta

import pytest
from typer.testing import CliRunner

from ledger.util.time_units import DAY_MS
from ledgerd.cli.ledgerctl import app
from tests.integration.service.billing_model import Call
from tests.integration.service.history_kit import COST, DECK, SECONDS_BY_AGE, day, export, newcomer
from tests.integration.service.whole_way_kit import RefusedError, until, until_equal
from tests.virtual.dates import first_noon

pytestmark = pytest.mark.usefixtures("virtual_machine")

IN_UTC, BETA, CHECK = {"timezone": "UTC"}, "192.0.2.1", "invoice-checks/beta-own"


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with newcomer(tmp_path, monkeypatch) as service:
        yield service


def cdrs(service, seconds_by_age):
    starts = {(first_noon() - timedelta(age)).timestamp(): seconds for age, seconds in seconds_by_age.items()}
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
    monkeypatch.setattr("ledgerd.carrier.assurance.invoices.account_files.SURPLUS_CALLS_MAX", 0)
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


def test_correct_file_is_not_disputed_after_a_missing_export_or_a_discarded_row(alpha):
    billed = {age: 100 + age for age in range(50, 80)}
    alpha.add_supplier("beta")
    alpha.declare("out1", "beta")
    theirs = alpha.upload(export(billed))

    def import_all_but(ages, broken_row=""):
        calls = {age: seconds for age, seconds in billed.items() if age not in ages}
        alpha.run_job(alpha.upload(export(calls, trunk="out1") + broken_row), "import", choices=IN_UTC)
        until_equal(lambda: 100 * alpha.owed_to("beta"), sum(calls.values()))

    def check(*answers):
        result = alpha.run_job(theirs, CHECK, partner="beta", kind="calls", answers=answers)
        doubts = [question["text"].split(".")[0] for question in result["outcome"]["findings"]["questions"]]
        return result["check"]["state"], doubts

    import_all_but({60, 61, 62})
    assert check() == ("provisional", [f"The account has no calls between {day(63)} and {day(59)} (UTC)"])

    import_all_but({60}, "#####,+442079460123,160,out1\n")
    (group,) = alpha.request("GET", "/v1/rejected-calls")["groups"]
    assert not group["can_retry"]
    for action, left in (("retry", [group]), ("discard", [])):
        body = {"action": action, "cause": group["cause"], "last_ms": group["last_ms"]}
        assert alpha.request("POST", "/v1/rejected-calls", body)["groups"] == left
    assert check("days without calls") == ("provisional", ["You discarded 1 rejected CDR that may be from this period"])
    assert check("days without calls", "discarded CDRs") == ("disputed", [])

    import_all_but(())
    assert check() == ("clear", [])
    assert alpha.open_calls() == {}


def test_calls_return_with_their_trunk_and_keep_their_manual_corrections(alpha):
    for name in ("beta", "gamma"):
        alpha.add_supplier(name)
    alpha.declare("out1", "beta")
    alpha.run_job(alpha.upload(export({70: 100, 71: 200, 72: 400}, trunk="out1")), "import", choices=IN_UTC)
    until_equal(lambda: alpha.owed_to("beta"), 7)

    def correct(partner, path="", **more):
        body = {"partner": partner, "period": f"{day(72)}..{day(70)}", "reason": "mistake"}
        return until(
            lambda: alpha.request("POST", f"/chains/{partner}-own/v1/settlement/corrections{path}", body | more)
        )

    def apply_trunks(*amounts):
        for name in ("beta", "gamma"):
            correct(name, "/reroute", may_be_empty=True)
        until_equal(lambda: (alpha.owed_to("beta"), alpha.owed_to("gamma")), amounts)

    records = alpha.request("GET", "/chains/beta-own/v1/records")["records"]
    first, *others = (f"{record['tx_id']}/{record['index']}" for record in records)
    correct("beta", kind="withdraw", changes=[{"record": first}])
    correct("beta", kind="correct", changes=[{"record": place, "seconds": 50} for place in others])
    apply_trunks(1, 0)
    alpha.declare("out1", "gamma")
    assert correct("beta", "/reroute")["passed_on"] == 2
    until_equal(lambda: alpha.owed_to("gamma"), 1)
    alpha.request("DELETE", "/v1/declared-trunks/out1")
    assert correct("beta", "/reroute", may_be_empty=True)["restored"] == 0
    apply_trunks(0, 1)
    alpha.declare("out1", "beta")
    apply_trunks(1, 0)

    alpha.request("POST", "/v1/partners/gamma/removal", {})
    until_equal(lambda: [row["partner"] for row in alpha.request("GET", "/v1/money")["partners"]], ["beta"])
