"""Trunks through the real service: each side of a call is in the right account, or is a task with its amount."""

import base64
import shlex
from datetime import timedelta

import pytest

from tests.integration.documented_commands import blocks_of, logical_lines
from tests.integration.service.whole_way_kit import OWN_ADDRESS, RefusedError, until, until_equal
from tests.integration.service.wholesaler_kit import BETA, DANISH, FRENCH, GAMMA, UNKNOWN, call_noon, running_wholesaler

pytestmark = pytest.mark.usefixtures("virtual_machine")


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with running_wholesaler(tmp_path, monkeypatch) as service:
        yield service


def test_side_without_a_trunk_is_a_task_until_its_trunk_is_declared(alpha):
    (block,) = (each for each in blocks_of("docs/operate/trunks.md") if each.section == "Assign a trunk")
    for line in logical_lines(block.commands):
        alpha.command(*shlex.split(line.replace("\\\n", " "))[1:])
    alpha.call(f"770200{FRENCH}", f"9902{FRENCH}")
    alpha.call(f"55011{FRENCH}", f"9902{FRENCH}", source=UNKNOWN)
    alpha.call(f"770200{DANISH}", f"9901{DANISH}")
    until_equal(alpha.amounts, [1.5, 4])
    until_equal(alpha.tasks, {"no_customer": (1, "2.00"), "no_supplier": (1, "0.50")})
    assert (alpha.stopped_by("beta"), alpha.stopped_by("gamma")) == ({"no_customer"}, {"no_supplier"})

    incoming, outgoing = sorted(line for line in alpha.command("trunks", "propose").splitlines() if "ledgerctl" in line)
    assert incoming.endswith(f"--address {UNKNOWN} --tech-prefix 55 --number-format 011")
    for line, partner, shown in ((incoming, "beta", "France mobile 1.0000 EUR"), (outgoing, "gamma", f"+{DANISH}")):
        words = line.replace("NAME", f"{partner}-2").replace("PARTNER", partner).split()[1:]
        assert shown in alpha.command(*words, "--preview")
        alpha.command(*words)
    until_equal(alpha.amounts, [2.5, 4.5])
    until_equal(alpha.tasks, {})

    with pytest.raises(RefusedError, match="beta's trunk beta-in has the same conditions"):
        alpha.declare("copy", partner="gamma", address=[BETA], tech_prefix="7702")
    alpha.declare("by-port", partner="gamma", address=[BETA], port=5062)
    alpha.call(f"770200{FRENCH}", f"9901{FRENCH}", src_port="5062")
    until_equal(alpha.tasks, {"no_customer": (1, "1.00")})
    assert alpha.request("GET", "/v1/trunk-proposals")["ties"] == [["beta-in", "by-port"]]
    alpha.command("trunks", "remove", "gamma", "by-port")
    until_equal(alpha.amounts, [3.5, 5.5])


def test_number_with_two_prices_is_held_until_an_answer_or_the_traffic_settles_it(alpha):
    alpha.command("trunks", "add", "beta", BETA)
    alpha.command("trunks", "add", "gamma", GAMMA)
    alpha.call(DANISH, target=OWN_ADDRESS)
    alpha.call("4721234567", target=OWN_ADDRESS)
    alpha.call(DANISH, source=OWN_ADDRESS)
    until_equal(alpha.outcomes, {"number_format": (2, 1_200), "in_account": (1, 600)})
    assert (alpha.tasks(), alpha.stopped_by("beta")) == ({"number_format": (1, "0.50")}, {"number_format"})
    for digit in range(5):
        alpha.call(f"{FRENCH[:-1]}{digit}", source=OWN_ADDRESS)
    until_equal(alpha.amounts, [0.1, 5.5])

    (question,) = alpha.request("GET", "/v1/trunk-proposals")["questions"]
    readings = {each["number_format"]: each["amount"] for each in question["example"]["readings"]}
    assert readings == {"international": "0.5000", "national:DE": "0.1000"}
    alpha.declare(question["name"], **question["trunk"], number_format="national:DE")
    until_equal(alpha.amounts, [0.2, 5.5])
    alpha.stop()
    alpha.start()
    alpha.call(DANISH, source=OWN_ADDRESS)
    until_equal(alpha.amounts, [0.2, 6])


def test_misread_call_is_found_corrected_and_erased(alpha):
    def callees(number):
        found = alpha.request("POST", "/chains/gamma-own/agent/v1/records/find", {"number": number})
        return len(found["calls"])

    alpha.declare("gamma", partner="gamma", address=[GAMMA], number_format="national:DE")
    alpha.call(FRENCH, source=OWN_ADDRESS)
    alpha.call(f"0{DANISH}", source=OWN_ADDRESS)
    until_equal(alpha.amounts, [0, 0.2])
    assert [callees(number) for number in (f"+{FRENCH}", f"+49{FRENCH}", f"+{DANISH}")] == [1, 1, 0]

    alpha.declare("gamma", partner="gamma", address=[GAMMA], number_format="international", product="premium")
    correction = {"partner": "gamma", "period": str(call_noon().date()), "reason": "Wrong number format"}
    path = "/chains/gamma-own/v1/settlement/corrections/reroute"
    assert until(lambda: alpha.request("POST", path, correction))["repriced"] == 2
    until_equal(alpha.amounts, [0, 2.2])
    invoice = b"Destination,Minutes,Amount (EUR)\nFrance mobile,10,2.00\nGermany,10,0.20\n"
    file = {"name": "invoice.csv", "data": base64.b64encode(invoice).decode()}
    check = {"partner": "gamma", "file": file, "kind": "invoice", "choices": {"period": correction["period"]}}
    assert alpha.request("POST", "/v1/chains/gamma-own/invoice-checks", check)["check"]["difference"] == "0.00"
    with pytest.raises(RefusedError, match="do not change any call"):
        alpha.request("POST", path, correction)
    alpha.rebuild()
    until_equal(alpha.amounts, [0, 2.2])

    alpha.command("erase", f"+{FRENCH}", "--reason", "request")
    assert [callees(number) for number in (f"+{FRENCH}", f"+49{FRENCH}", f"+49{DANISH}")] == [0, 0, 1]


def test_call_that_goes_back_to_its_customer_is_billed_in_both_directions(alpha, tmp_path):
    alpha.command("rates", "change", "gamma", "--from", call_noon().date(), "--prices", tmp_path / "deck.csv")
    alpha.declare("out", partner="gamma", direction="outgoing", address=[GAMMA], product="premium")
    alpha.call(f"+{FRENCH}", source=GAMMA)
    until_equal(alpha.amounts, [0, 2])
    alpha.declare("in", partner="gamma", direction="incoming", address=[GAMMA])
    alpha.call(f"+{DANISH}", source=GAMMA)
    until_equal(alpha.amounts, [0, (2 - 1) + (1 - 0.5)])
    until_equal(alpha.outcomes, {"in_account": (4, 2_400)})
    correction = {"partner": "gamma", "period": str(call_noon().date()), "reason": "None"}
    with pytest.raises(RefusedError, match="do not change any call"):
        alpha.request("POST", "/chains/gamma-own/v1/settlement/corrections/reroute", correction)


def test_closing_for_all_partners_reports_a_period_that_has_only_held_calls(alpha):
    def problems(last_day, partner=""):
        request = {"last_day": str(last_day), "partner": partner, "is_preview": True}
        report = alpha.request("POST", "/v1/books/closing", request)
        return [(each["chain"], "1 call (10.0 minutes)" in each["text"]) for each in report["problems"]]

    alpha.command("trunks", "add", "beta", BETA)
    alpha.call(DANISH, target=OWN_ADDRESS)
    until_equal(alpha.outcomes, {"number_format": (1, 600)})
    until_equal(lambda: problems(call_noon().date()), [("beta-own", True)])
    until_equal(lambda: problems(call_noon().date(), "gamma") + problems(call_noon().date() - timedelta(1)), [])
    alpha.declare("in", partner="beta", direction="incoming", address=[BETA], number_format="international")
    until_equal(lambda: problems(call_noon().date()), [])


def test_closing_reports_a_period_whose_calls_belong_to_no_account(alpha, tmp_path):
    def problems(last_day):
        report = alpha.request("POST", "/v1/books/closing", {"last_day": str(last_day), "is_preview": True})
        return sorted(each["text"].split(". ")[0] for each in report["problems"])

    first_day = call_noon().date() - timedelta(60)
    calls = tmp_path / "calls.csv"
    calls.write_text(
        f"Answer Time,Called,Billsec,Orig IP,Term IP\n{first_day} 10:00:00,+{DANISH},600,{UNKNOWN},{OWN_ADDRESS}\n"
    )
    alpha.command("sources", "import", calls, "--timezone", "UTC")
    unassigned = "1 call (10.0 minutes) on unassigned trunks"
    assert problems(first_day) == [unassigned]
    calls.write_text(f"Answer Time,Called,Billsec\n{first_day} 12:00:00,+{FRENCH},300\n")
    alpha.command("sources", "import", calls, "--timezone", "UTC", "--supplier", "omega")
    assert problems(first_day) == [unassigned, "1 call (5.0 minutes) with omega, which is not a partner yet"]
    assert problems(first_day - timedelta(2)) == []
