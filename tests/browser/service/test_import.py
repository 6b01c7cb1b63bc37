"""An analyst imports a year of calls, corrects their partner, and deals with rejected CDRs."""

import re
from datetime import date, timedelta

import pytest
from playwright.async_api import expect

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from tests.browser.kit import BROWSER
from tests.integration.carrier.backoffice.imports.sources_kit import list_copies_as_release_1_4
from tests.integration.service.history_kit import COST, day, export, newcomer
from tests.integration.service.whole_way_kit import OWN_ADDRESS, until, until_equal
from tests.kits.service_kit import kamailio_cdr

pytestmark = BROWSER
ADDRESSES = {"beta": "192.0.2.1", "gamma": "192.0.2.2"}


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with newcomer(tmp_path, monkeypatch) as service:
        for name, address in ADDRESSES.items():
            service.add_supplier(name, trunks=[address])
        yield service


async def sign_in(alpha, page, faults):
    await page.goto(alpha.carrier.api_url)
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("heading", name="Needs action")).to_be_visible()
    faults[:] = [fault for fault in faults if "401" not in fault]


def as_file(text):
    return {"name": "calls.csv", "mimeType": "text/csv", "buffer": text.encode()}


async def test_file_is_imported_and_moved_to_another_partner(alpha, page, faults):
    await sign_in(alpha, page, faults)
    await page.get_by_role("link", name="Import", exact=True).click()
    await page.get_by_label("Call files", exact=True).set_input_files(as_file(export()))
    form = page.get_by_role("form", name="calls.csv")
    await form.get_by_label("Partner", exact=True).fill("beta")
    await form.get_by_label("Time zone").select_option("Asia/Tokyo")
    await form.get_by_role("button", name="Update the preview").click()
    await expect(form).to_contain_text("4 calls with beta")
    await expect(form).to_contain_text("03:00:07")
    assert alpha.request("GET", "/v1/trunks")["declared"] == {}
    await form.get_by_role("button", name="Import").click()
    await expect(form).to_contain_text("The file was imported")
    until_equal(lambda: alpha.owed_to("beta"), COST)

    await page.get_by_role("link", name="Trunks", exact=True).click()
    await page.get_by_role("button", name="Edit imported_to_beta").click()
    await page.get_by_label("Belongs to").select_option("gamma")
    await page.get_by_role("button", name="Preview").click()
    await page.get_by_role("button", name="Save trunk").click()
    await page.get_by_role("button", name="Apply to earlier calls").click()
    await page.keyboard.type("Wrong supplier")
    await page.get_by_label("First day").fill(str(day(200)))
    await page.get_by_role("button", name="Review the changes").click()
    await expect(page.get_by_role("dialog")).to_contain_text(
        re.compile(r"withdraws 3 calls worth [\d.]+\sEUR, passing 3 on to gamma")
    )
    await page.get_by_role("button", name="Apply the trunks").click()
    await expect(page.get_by_role("main")).to_contain_text("The trunks were applied")
    until_equal(lambda: [alpha.owed_to(name) for name in ADDRESSES], [1, COST - 1])
    trunk = alpha.request("GET", "/v1/trunks")["declared"]["imported_to_beta"]
    for partner, amounts in (("beta", [COST, 0]), ("gamma", [1, COST - 1])):
        alpha.request("PUT", "/v1/declared-trunks/imported_to_beta", trunk | {"partner": partner})
        await page.get_by_role("button", name="Review the changes").click()
        await expect(page.get_by_role("dialog")).to_contain_text(f"For {partner}, this restores 3 withdrawn calls")
        await page.get_by_role("button", name="Apply the trunks").click()
        await expect(page.get_by_role("main")).to_contain_text("The trunks were applied")
        until_equal(lambda: [alpha.owed_to(name) for name in ADDRESSES], amounts)
    alpha.request("PUT", "/v1/declared-trunks/imported_to_beta", trunk | {"partner": "beta"})
    await page.get_by_role("button", name="Keep earlier calls as recorded").click()
    await expect(page.get_by_role("dialog")).to_contain_text("with gamma that the current trunks would bill")
    await page.get_by_role("button", name="Keep the calls").click()
    await expect(page.get_by_role("main")).to_contain_text("apply only to new calls")
    assert "misrouted" not in [item["kind"] for item in alpha.request("GET", "/v1/reconciliation")["items"]]

    await page.goto(f"{alpha.carrier.api_url}/#/reconciliation?month={day(360):%Y-%m}")
    await expect(page.get_by_role("main")).to_contain_text("To be billed")
    await page.goto(f"{alpha.carrier.api_url}/chains/gamma-own/#/settlement/invoices")
    await page.locator("input[type=file]").set_input_files(as_file(export({70: 400, 3: 800})))
    await expect(page.get_by_role("main")).to_contain_text("12.00 EUR")
    call, *_ = alpha.request("POST", "/chains/gamma-own/agent/v1/records/find", {"number": "+442079460123"})["calls"]
    await page.goto(f"{alpha.carrier.api_url}/chains/gamma-own/#/settlement/call/{call['tx_id']}/{call['index']}")
    await expect(page.get_by_role("main")).to_contain_text("days after the call")
    await page.goto("about:blank")


async def test_first_steps_lead_from_unpriced_calls_to_a_booked_invoice(alpha, page, faults):
    url, main, month = alpha.carrier.api_url, page.get_by_role("main"), f"{day(70):%Y-%m}"
    alpha.declare("gold", "beta", product="gold")
    alpha.run_job(alpha.upload(export({70: 400}, trunk="gold")), "import", choices={"timezone": "UTC"})
    until(lambda: alpha.request("GET", "/chains/beta-own/v1/settlement/unpriced")["groups"])
    await sign_in(alpha, page, faults)
    await page.goto(f"{url}/chains/beta-own/#/settlement/unpriced")
    await expect(main).to_contain_text("No rate in the product gold")

    await page.get_by_role("link", name="upload a rate deck").click()
    for rate, age in (("0.12", 99), ("0.15", 80)):
        deck = f"Prefix,Destination,Rate (EUR),Increment,Effective\n44,United Kingdom,{rate},1/1,{day(age)}\n"
        await page.get_by_label("Rate deck (CSV").set_input_files(as_file(deck))
        if age == 99:
            await page.get_by_label("Product").fill("glod")
            await page.get_by_role("button", name="Preview", exact=True).click()
            await expect(main).to_contain_text("No trunk of beta has the product “glod”")
        await page.get_by_label("Product").fill("gold")
        if age == 80:
            await page.get_by_role("button", name="Preview", exact=True).click()
            await page.get_by_role("button", name=f"Start on {day(age)}").click()
            await expect(page.get_by_label("Effective day")).to_have_value(str(day(age)))
        else:
            await page.get_by_label("Effective day").fill(str(day(age)))
            await page.get_by_role("button", name="Preview", exact=True).click()
        await page.get_by_role("button", name="Apply the rates").click()
        await expect(main).to_contain_text(f"From {day(age)}, beta charges")
    until_equal(lambda: alpha.owed_to("beta"), 1)

    await page.goto(url)
    await page.get_by_role("region", name="First steps").get_by_role("link", name="Start").click()
    invoice = f"Period: {day(70)} - {day(70)}\n\nDestination,Calls,Minutes,Amount EUR\nUnited Kingdom,1,6.67,2.00\n"
    await page.locator("input[type=file]").set_input_files(as_file(invoice))
    await expect(page.get_by_role("table", name="Checked files")).to_contain_text("disputed")
    closing = {"last_day": str(day(35)), "partner": "beta", "is_preview": False}
    until(lambda: alpha.request("POST", "/v1/books/closing", closing)["periods"][0]["state"] == "closed")

    checks, first = page.url, date.fromisoformat(f"{month}-01")
    last = (first + timedelta(31)).replace(day=1) - timedelta(1)
    invoice = invoice.replace(f"{day(70)} - {day(70)}", f"{first} - {last}")
    invoice += "Trunk rental,,,20.00\nVAT 20%,,,4.40\nTotal,,,26.40\n"
    await page.locator("input[type=file]").set_input_files(as_file(invoice))
    await expect(page.get_by_role("table", name="Checked files")).to_contain_text(f"to {last.day} {last:%B %Y}")
    await page.get_by_role("link", name="Accept the invoice").click()
    await expect(page.get_by_label("Invoice total")).to_have_value("22.00")
    await expect(page.locator("select[name=period] option")).to_have_text(["Choose…", f"{first:%B %Y}"])
    await page.get_by_label("Decision").select_option("none")
    await page.get_by_label("Reference").fill("B-1")
    await page.get_by_role("button", name="Save the entry").click()
    await expect(main).to_contain_text("You owe beta 22.00")
    for view in ("", "/statements", f"/statement/beta/{month}"):
        await page.goto(f"{url}/chains/beta-own/#/settlement{view}")
        await expect(main).to_contain_text("The accepted invoice B-1 of 22.00 EUR is what you owe")
    await page.goto(checks)
    await expect(page.get_by_role("table", name="Checked files")).to_contain_text("accepted")
    await page.goto("about:blank")


async def test_rejected_cdrs_are_retried_and_discarded_by_cause(alpha, page, faults):
    old = [
        kamailio_cdr(f"{name}-{age}", OWN_ADDRESS, address, end_ms=now_ms() - age * DAY_MS)
        for name, address in ADDRESSES.items()
        for age in (400, 500)
    ]
    alpha.send([*old, old[0] | {"end_time": "soon"}, old[1] | {"end_time": "later"}])

    def groups():
        return alpha.request("GET", "/v1/rejected-calls")["groups"]

    before = until(groups, lambda listed: [group["cdrs"] for group in listed] == [4, 2])
    await sign_in(alpha, page, faults)
    tasks = page.get_by_role("listitem").filter(has_text="Rejected")
    await expect(tasks).to_contain_text(["Calls with beta, gamma", "2 CDRs rejected"])
    await tasks.last.get_by_role("button", name="Retry").click()
    until(lambda: groups()[1]["last_ms"] > before[1]["last_ms"])
    for remaining in (1, 0):
        await tasks.first.get_by_role("button", name="Discard").click()
        await page.get_by_role("dialog").get_by_role("button", name="Discard").click()
        await expect(tasks).to_have_count(remaining)
    assert groups() == []
    await page.goto("about:blank")


async def test_possible_duplicates_are_recorded_on_request(alpha, page, faults):
    alpha.declare("out", "beta")
    for seconds in (100, 300):
        alpha.run_job(alpha.upload(export({9: seconds}, trunk="out")), "import", choices={"timezone": "UTC"})
    until(lambda: alpha.request("GET", "/v1/rejected-calls")["groups"])
    until_equal(lambda: alpha.owed_to("beta"), 1)
    await sign_in(alpha, page, faults)
    task = page.get_by_role("listitem").filter(has_text="possible duplicate")
    await expect(task).to_contain_text("lasted 300 s, and the recorded call began")
    await task.get_by_role("button", name="Record as further calls").click()
    await page.get_by_role("dialog").get_by_role("button", name="Record").click()
    until_equal(lambda: alpha.owed_to("beta"), 4)
    await page.goto("about:blank")


async def test_copies_that_release_1_4_listed_are_named_and_dismissed(alpha, page, faults):
    end_ms = now_ms() - DAY_MS
    cdrs = [kamailio_cdr(server, OWN_ADDRESS, ADDRESSES["beta"], talk_s=100, end_ms=end_ms) for server in "ab"]
    alpha.send([cdr | {"to": "sip:+442079460123@example.net"} for cdr in cdrs])
    until_equal(lambda: alpha.owed_to("beta"), 2)
    alpha.stop()
    list_copies_as_release_1_4(alpha.carrier.spool / "vault", ["beta"], [(end_ms - 100_000, 100)])
    alpha.start()
    await sign_in(alpha, page, faults)
    task = page.get_by_role("listitem").filter(has_text="These calls may be billed twice")
    await expect(task).to_contain_text("100 s")
    await task.get_by_role("button", name="Dismiss").click()
    await page.get_by_role("dialog").get_by_role("button", name="Dismiss").click()
    await expect(task).to_have_count(0)
    until_equal(lambda: alpha.owed_to("beta"), 2)
    await page.goto("about:blank")


async def test_only_new_rows_of_known_days_warn_of_double_billing(alpha, page, faults):
    alpha.declare("out", "beta")
    alpha.run_job(alpha.upload(export({9: 100, 8: 200}, trunk="out")), "import", choices={"timezone": "UTC"})
    until_equal(lambda: alpha.owed_to("beta"), 3)
    await sign_in(alpha, page, faults)
    await page.get_by_role("link", name="Import", exact=True).click()
    for seconds, repeated, warnings in (200, "2 calls", 0), (300, "1 call", 1):
        file = as_file(export({9: 100, 8: seconds}, trunk="out")) | {"name": f"{seconds}.csv"}
        await page.get_by_label("Call files", exact=True).set_input_files(file)
        form = page.get_by_role("form", name=file["name"])
        await expect(form).to_contain_text("an earlier import was used, with the time zone UTC")
        await expect(form).to_contain_text(f"{repeated}, which will not be billed twice")
        await expect(form.get_by_text("provided that its time zone is right")).to_have_count(warnings)
    await page.goto("about:blank")
