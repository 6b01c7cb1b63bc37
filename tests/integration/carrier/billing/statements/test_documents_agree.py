"""What reaches a partner or an auditor is what users have entered, and what the calls amount to."""

import json
from datetime import timedelta
from decimal import Decimal
from unittest.mock import Mock

import duckdb
import pytest

from ledgerd.carrier.audit.audit import audit_carrier
from ledgerd.carrier.audit.export import write_export
from ledgerd.carrier.audit.text_report import describe_report
from ledgerd.carrier.audit.units import parse_period
from ledgerd.carrier.audit.workspace import Workspace
from tests.integration.carrier.billing.statements.test_one_figure import NEXT_DAY, Bookkeeper
from tests.integration.legs.kit import DAY, amounts_of, declare_trunk, make_calls, upload
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError

NUMBER = "+441134960777"


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Bookkeeper) as carrier:
        yield carrier


def changed(alpha):
    return alpha.request("GET", "/v1/contacts")["changed"]


def test_edited_company_details_are_not_used_until_they_are_saved_again(alpha):
    file, own = alpha.carrier.contacts, {"postal_address": "Alpha Ltd\nIBAN 1111"}
    alpha.add_partners()
    alpha.deliver(make_calls(99)[::49], "live")
    # As release 1.4.0 wrote it.
    file.write_text(json.dumps({"alpha": own | {"email": []}}))
    alpha.send_statement("beta", DAY)
    alpha.restart()
    assert changed(alpha) == []

    file.write_text(file.read_text().replace("1111", "9999"))
    alpha.request("PUT", "/v1/contacts/beta", {"email": "a@beta.example"})
    alpha.restart()
    alpha.wait_until_idle()
    assert changed(alpha) == ["alpha"]
    with pytest.raises(RefusedError, match="company details of alpha were changed outside ledgerd"):
        alpha.send_statement("beta", NEXT_DAY)
    assert "IBAN 1111" in alpha.pdf("beta", DAY)
    assert "company details of alpha were changed" in " ".join(alpha.run("doctor").split())
    assert [each.where for each in audit_carrier(alpha.back_up()).problems] == ["contacts.json"]

    alpha.request("PUT", "/v1/contacts/alpha", own)
    earlier = file.read_text()
    books = {path: path.read_bytes() for path in alpha.carrier.path.glob("books.*")}
    alpha.request("PUT", "/v1/contacts/alpha", {"postal_address": "Alpha Ltd\nIBAN 2222"})
    present = json.loads(file.read_text())
    edits = {
        earlier: ["alpha"],
        json.dumps(present | {"gamma": own}): ["gamma"],
        json.dumps({"alpha": present["beta"]}): ["alpha", "beta"],
        json.dumps(present, indent=2): [],
    }
    for text, expected in edits.items():
        file.write_text(text)
        assert changed(alpha) == expected

    # A backup or a standby may have the file of a later moment than the books.
    alpha.stop()
    for path, data in books.items():
        path.write_bytes(data)
    alpha.restart()
    assert changed(alpha) == []


def test_a_telephone_number_in_a_reason_is_stored_masked_and_any_other_fails_an_erasure_until_it_is_accepted(alpha):
    alpha.add_partners()
    alpha.deliver([call._replace(called=NUMBER) for call in make_calls(2)], "live")
    printed = alpha.run("note", "credit", "beta", DAY, "0.05", "--reason", f"Fraud calls to {NUMBER}")
    assert "Warning: The text appears to contain a telephone number" in printed
    fee = alpha.enter("fee", "beta", 1, "Ticket 202700012345", creditor="us")
    reversal = alpha.request("POST", f"/v1/books/entries/{fee['id']}/reversal", {"reason": f"Not {NUMBER}"})
    assert (fee["warnings"], len(reversal["warnings"])) == ([], 1)
    alpha.close(DAY)
    shown = [
        *(str(alpha.request("GET", path)) for path in ("/v1/activity", "/v1/books/accounts/beta")),
        *map(str, (alpha.pdf("beta", DAY), alpha.sheets("beta", DAY))),
    ]
    assert all("Fraud calls to +**********77" in text and NUMBER not in text for text in shown)
    assert "nothing is left" in alpha.run("erase", NUMBER, "--reason", "A letter")
    assert NUMBER[1:].encode() not in (alpha.carrier.path / "books.log").read_bytes()

    alpha.enter("fee", "beta", 2, f"Ticket {NUMBER[1:]}", creditor="us")

    def verify():
        return alpha.request("POST", "/v1/erasure-requests", {"subject": NUMBER, "dry_run": True})["report"]

    assert "The books retain the subject in 1 reference" in verify()["left"][0]
    assert "nothing is left" in alpha.run("erase", NUMBER, "--verify", "--accept-books")
    assert (verify()["left"], len(verify()["notes"])) == ([], 1)


def test_a_note_or_fee_that_differs_only_in_masked_digits_is_neither_dropped_nor_doubled(alpha):
    alpha.add_partners()
    alpha.deliver(make_calls(2), "live")
    similar = f"{NUMBER[:-3]}{9 - int(NUMBER[-3])}{NUMBER[-2:]}"
    common = {"partner": "beta", "amount": "5", "creditor": "us"}
    for path, details in (
        ("/v1/books/entries", {"kind": "credit_note", "date": str(DAY)}),
        ("/v1/books/monthly-fees", {"first_month": f"{DAY:%Y-%m}"}),
    ):
        alpha.request("POST", path, common | details | {"reference": f"Line {NUMBER}"})
        before = alpha.carrier.books.read_bytes().count(b"Line +")
        with pytest.raises(RefusedError, match="has the same details"):
            alpha.request("POST", path, common | details | {"reference": f"Line {similar}"})
        assert alpha.carrier.books.read_bytes().count(b"Line +") == before
        alpha.request("POST", path, common | details | {"reference": f"Line {similar}, Leeds"})
        assert alpha.carrier.books.read_bytes().count(b"Line +") > before


def test_each_row_of_the_pdf_multiplies_out(alpha):
    deck = "Prefix,Destination,Rate (EUR),Increment,Connection fee\n44,Fixed,0.6,30/6,0\n447,Mobile,1.2,60/60,0.25\n"
    terms = {"first_day": str(DAY), "cycle": "day"}
    alpha.request("POST", "/v1/partners", {"partner": "beta", "prices": upload(deck), "terms": terms})
    declare_trunk(alpha, "beta")
    alpha.request("PUT", "/v1/one-sided-calls", {"one_sided_calls": "own"})
    made = zip(make_calls(4), ("+442079460001", "+447700900001") * 2, (10, 1, 61, 61), strict=True)
    alpha.post_cdrs(call._replace(called=called, talk_s=talk_s).cdr() | {"dst_ip": ""} for call, called, talk_s in made)
    alpha.close(DAY)
    rows = {"Fixed 2 1.2 1.60 0.6 0.00 0.96", "Mobile 2 1.0 3.00 1.2 0.50 4.10", "Total 4 2.2 4.60 0.50 5.06"}
    assert rows <= set(alpha.pdf("beta", DAY))


def test_emissions_count_once_after_a_late_trunk_and_a_repeated_import(alpha):
    alpha.request("POST", "/v1/energy/country", {"country": "DE"})
    alpha.add_partners(without_trunk="beta")
    calls = make_calls(9)
    alpha.deliver(calls[:3], "live")
    declare_trunk(alpha, "beta")
    alpha.deliver([call._replace(setup_s=call.setup_s + 7_200) for call in calls[3:]], "file")
    (file,) = alpha.request("GET", "/v1/sources")["files"]
    alpha.request("POST", f"/v1/sources/files/{file['id']}/undo", {"reason": "Wrong time zone"})
    alpha.wait_until_idle()
    alpha.deliver(calls[3:], "file")
    alpha.advance(90)
    traffic = alpha.request("GET", f"/v1/traffic?first_day={DAY}&last_day={DAY}")["total"]
    assert traffic["answered"] == len(calls)
    assert f"{traffic['co2e_g']:.2f} g CO2e for 9 calls" in " ".join(alpha.pdf("beta", DAY))
    (figures,) = audit_carrier(alpha.back_up()).records
    assert figures.co2e_ug / 1e6 == pytest.approx(traffic["co2e_g"])

    # The record that has the energy is withdrawn, but the call stays in the other account.
    alpha.correct("gamma", "withdraw", file=upload("call_id\ncall-0@example.com\n"))
    alpha.advance(90)
    alpha.stop()
    assert audit_carrier(alpha.carrier.path).records == [figures]


def test_the_audit_leads_from_statements_to_revenue_and_counts_held_calls(alpha, tmp_path, monkeypatch):
    before = DAY - timedelta(1)
    first, second, third = (
        [call._replace(serial=10 * at + call.serial) for call in make_calls(4 + at, day)]
        for at, day in enumerate((before, DAY, NEXT_DAY))
    )
    alpha.add_partners()
    alpha.deliver(first[:2] + second[:3] + third, "live")
    alpha.close(before)
    alpha.deliver(first[2:], "live")
    alpha.close(DAY)
    alpha.deliver(second[3:], "live")
    unknown = {"src_ip": "192.0.2.98", "dst_ip": "192.0.2.99"}
    alpha.post_cdrs(call._replace(serial=90 + at).cdr() | unknown for at, call in enumerate(make_calls(3, NEXT_DAY)))
    alpha.wait_until_idle()
    alpha.stop()

    def owed(calls):
        return amounts_of(calls)["beta"]

    expected = {
        before: {"statements": owed(first[:2]), "other_periods": owed(first[2:])},
        DAY: {
            "statements": owed(first[2:] + second[:3]),
            "other_periods": -owed(first[2:]),
            "pending_adjustments": owed(second[3:]),
        },
        NEXT_DAY: {"open_periods": owed(third)},
    }
    for day, parts in expected.items():
        report = audit_carrier(alpha.carrier.path, parse_period(str(day)))
        revenue, cost = report.reconciliation
        assert {name: Decimal(amount) for name, amount in revenue.parts.items() if Decimal(amount)} == parts
        assert (revenue.total, cost.total) == (report.accounts[0].revenue, report.accounts[1].cost)
        assert (report.ok, report.held_calls) == (True, 3 * (day == NEXT_DAY))
    write_export(alpha.carrier.path, tmp_path / "export", uses_vault=False)
    assert "Not included: 3 held calls" in "\n".join(describe_report(audit_carrier(tmp_path / "export")))

    # The words of DuckDB 1.4 about a file of DuckDB 2.0.
    error = duckdb.IOException("IO Error: Trying to read a database file with version number 999, but we can only read")
    monkeypatch.setattr(Workspace, "attach", Mock(side_effect=error))
    report = audit_carrier(alpha.carrier.path)
    assert (report.verdict, "Upgrade the duckdb package" in report.undecided[0]) == ("undecided", True)
