"""A switch's files reach the accounts and the Traffic page, and a source's questions are asked once."""

import base64
from datetime import timedelta
from decimal import Decimal
from functools import partial

import pytest

from ledgerd.file_checks.verdict.profiles import parse_profile
from tests.integration.service.history_kit import day
from tests.integration.service.virtual_kit import virtual_carrier
from tests.ledgerd.file_checks.exports.switch_kit import (
    CUSTOMER,
    FIRST,
    POST_DIAL_MS,
    SUPPLIER,
    as_csv,
    model,
    ribbon,
    sansay,
    vos3000,
)
from tests.virtual.dates import first_noon

IN_UTC = {"timezone": "UTC"}


def deck(rate, increment):
    text = f"Prefix,Destination,Rate (EUR),Increment\n44,United Kingdom,{rate},{increment}\n"
    return {"name": "deck.csv", "data": base64.b64encode(text.encode()).decode()}


def calls(age):
    return model(first_noon() - timedelta(days=age, hours=6, seconds=age))


@pytest.fixture(scope="module")
def alpha(tmp_path_factory):
    with virtual_carrier(tmp_path_factory.mktemp("switches")) as carrier:
        for name, address, rates in (
            ("gamma", CUSTOMER, {"prices": deck("0.12", "60/60")}),
            ("beta", SUPPLIER, {"their_prices": deck("0.06", "1/1")}),
            ("delta", FIRST, {"their_prices": deck("0.06", "1/1")}),
        ):
            carrier.request("POST", "/v1/partners", {"partner": name, "terms": {"first_day": str(day(30))}, **rates})
            trunk = {"direction": "incoming"} if name == "gamma" else {"direction": "outgoing", "tech_prefix": "9901#"}
            trunk |= {"partner": name, "address": [address], "number_format": "international"}
            carrier.request("PUT", f"/v1/declared-trunks/{name}", trunk)
        carrier.wait_until_idle()
        yield carrier


def test_amounts_failovers_and_quality_reach_the_traffic_page(alpha):
    imports = {3: (ribbon, {}), 5: (ribbon, IN_UTC), 7: (partial(sansay, minutes_west=lambda _: -720), {})}
    rows = {age: [row._replace(serial=row.serial + 40 * age) for row in calls(age)][age:] for age in imports}
    for age, (write, choices) in imports.items():
        assert alpha.import_file(write(rows[age]), choices=choices)["is_imported"]
    alpha.wait_until_idle()
    for age, (write, _) in imports.items():
        view = alpha.request("GET", f"/v1/traffic?first_day={day(age)}&last_day={day(age)}&by=supplier")
        total, last = view["total"], [row for row in rows[age] if row.is_last]
        assert (Decimal(total["revenue"]), Decimal(total["cost"])) == (
            sum(-(-row.seconds // 60) for row in last) * Decimal("0.12"),
            pytest.approx(sum(row.seconds for row in last) * Decimal("0.001"), abs=Decimal("0.005")),
        )
        asr = {group["key"]["supplier"]: group["asr_percent"] for group in view["groups"]}
        assert asr == {
            "beta": pytest.approx(100 * sum(row.code == 200 for row in last) / len(last), abs=0.1),
            "delta": 0,
        }
        assert total["post_dial_ms"] == POST_DIAL_MS
        assert total["mos"][0]["mean"] == pytest.approx(4.02 if write is ribbon else 4.25, abs=0.05)


def test_file_that_was_imported_in_another_zone_is_not_billed_again(alpha):
    text = sansay([row._replace(serial=row.serial + 800) for row in calls(20)], lambda _: 300)
    first = alpha.import_file(text, choices=IN_UTC)
    assert "in UTC-05:00, but they are read in the chosen zone" in " ".join(first["source"]["notes"])
    assert alpha.import_file(text)["reread"] == first["calls"] > 0


def test_preview_compares_the_switchs_charges_by_day(alpha):
    right, wrong = vos3000(calls(10)), vos3000(calls(9)).replace(",60,0.1200,", ",60,0.3000,")
    short = sum(0 < row.seconds <= 60 for row in calls(9))
    report = alpha.import_file(right + wrong.partition("\n")[2], is_preview=True)
    accounts = {account["partner"]: account for account in report["comparison"]["accounts"]}
    assert {name: account["differs"] for name, account in accounts.items()} == {"gamma": True, "beta": False}
    minutes = sum(-(-row.seconds // 60) for row in calls(9))
    ours = minutes * Decimal("0.12")
    assert [
        (row["day"], row["differing"], Decimal(row["switch_amount"]), Decimal(row["amount"]), row["seconds"])
        for row in accounts["gamma"]["days"]
    ] == [
        (str(day(10)), 0, ours, ours, 60 * minutes),
        (str(day(9)), short, ours + short * Decimal("0.18"), ours, 60 * minutes),
    ]


def test_confirmed_columns_are_saved_and_only_answer_a_scripts_questions(alpha):
    def table(age):
        return as_csv([
            {"When": f"{row.setup:%F %T}Z", "Duration (s)": row.seconds, "Party 1": row.caller, "Party 2": row.called,
             "Orig IP": CUSTOMER, "Term IP": SUPPLIER, "Site": "ab"[row.serial % 2]}
            for row in calls(age) if row.talk_ms
        ])  # fmt: skip

    first = alpha.import_file(table(12), is_preview=True, saved_profile="use")
    assert ("Party 1" in str(first["questions"]), first["source"]["is_known"]) == (True, False)
    assert first["source"]["samples"]["Party 2"][0] == calls(12)[1].called
    choices = {"ours_columns": {"called": "Party 2", "caller": "Party 1"}, "where": ["Site=a"]}
    confirmed = alpha.import_file(table(12), choices=choices, saved_profile="replace")
    assert parse_profile(confirmed["source"]["profile"].encode(), "profile").choices.columns["talk"] == "Duration (s)"
    on_page, in_script = (
        alpha.import_file(table(14), is_preview=True, **use) for use in ({"saved_profile": "use"}, {})
    )
    assert [(report["questions"], report["calls"]) for report in (on_page, in_script)] == [([], 8), ([], 16)]
    assert "the filter Site=a" in on_page["source"]["notes"][0]
