"""An analyst sets up partners from a spreadsheet, sells to all by one deck, and downloads their statements together."""

import asyncio
import io
import zipfile
from datetime import UTC, datetime, timedelta

import pdfplumber
import pytest
from msgspec.structs import replace
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.month_kit import CHAIN_MS, Analyst
from tests.integration.legs.kit import upload
from tests.integration.service.mail_kit import SmtpServer
from tests.integration.service.whole_way_kit import RefusedError, Service, speed_up, until_equal

pytestmark = BROWSER
DAY = datetime.now(UTC).date() - timedelta(2)
MARKUP = "<b>One</b> Ltd"
CUSTOMERS = {"one": "192.0.2.1", "two": "192.0.2.2", "three": "192.0.2.3"}
SUPPLIER = "198.51.100.1"
SHEET = f"""Short name;Partner;Currency;Billing cycle;Rounding;Direction;Addresses;Contact;E-mail
one;{MARKUP};EUR;day;;customer;{CUSTOMERS["one"]};Sales
;Two;EUR;day;2-up;customer;{CUSTOMERS["two"]};;a@two.example
;Three;EUR;day;;customer;{CUSTOMERS["three"]}
;Supply;USD;day;;supplier;{SUPPLIER}
"""
AMOUNTS = {"one": "1.11", "two": "1.20", "three": "1.11"}
"""Ten calls of a minute at 0.111; two rounds each call up."""


@pytest.fixture
def smtp(tmp_path):
    with SmtpServer(tmp_path) as server:
        yield server


@pytest.fixture
def alpha(tmp_path, monkeypatch, smtp):
    speed_up(monkeypatch)
    service = Service(tmp_path, "alpha")
    service.carrier.settings = replace(service.carrier.settings, mail=smtp.settings)
    service.start()
    yield service
    service.stop()


def file_of(text):
    return {"name": "file.csv", "mimeType": "text/csv", "buffer": text.encode()}


def cdr(address, serial):
    start_s = datetime.fromisoformat(f"{DAY}T08:00Z").timestamp() + 100 * serial
    times = {"setup_time": start_s, "start_time": start_s + 2, "end_time": start_s + 62}
    parties = {"from": f"sip:+3319900{serial:04}@example.com", "to": f"sip:+44207946{serial:04}@example.com"}
    fields = {"call_id": f"{serial}@example.com", "from_tag": "a", "sip_code": "200", "src_ip": address}
    return {name: f"{value:.3f}" for name, value in times.items()} | parties | fields | {"dst_ip": SUPPLIER}


def states(alpha):
    report = alpha.request("POST", "/v1/books/closing", {"last_day": str(DAY), "is_preview": True})
    return {row["partner"]: row["state"] for row in report["periods"]}


async def add_partners(page, analyst):
    await page.get_by_role("link", name="Add partner").click()
    await page.get_by_role("link", name="Add many partners").click()
    await page.get_by_label("Spreadsheet").set_input_files(file_of(SHEET.replace(SUPPLIER, "198.51.100")))
    await analyst.press("Preview")
    await expect(page.get_by_role("row").filter(has_text="Invalid address")).to_contain_text("5Addresses")
    await expect(page.get_by_role("button", name="Add 4")).to_have_count(0)
    await page.get_by_label("Spreadsheet").set_input_files(file_of(SHEET))
    await analyst.press("Preview")
    await analyst.sees(MARKUP, "Not read: the column “Contact”")
    await page.get_by_label("These are not needed").check()
    await analyst.press("Add 4 partners and 4 trunks")
    await analyst.sees("4 partners and 4 trunks were added")


async def sell_to_all(page, analyst):
    await page.get_by_role("link", name="One deck for many customers").click()
    await page.get_by_label("Rate deck").set_input_files(file_of("Prefix,Rate,Increment\n44,0.111,60/60\n"))
    await analyst.press("Select all customers")
    await page.get_by_label("Supply").check()
    await analyst.press("Preview")
    await analyst.sees("supply in USD")
    await page.get_by_label("Supply").uncheck()
    await page.get_by_label("Product").fill("premum")
    await analyst.press("Preview")
    await analyst.sees("has the product “premum”, so these rates would price no calls", "Apply to 3 customers")
    await page.get_by_label("Product").fill("")
    await analyst.press("Preview")
    await analyst.press("Apply to 3 customers")
    await analyst.sees("The deck was applied to 3 of 3 customers")


async def expect_ending_days(page, first, last):
    for label, day in ("Ending from", first), ("Ending until", last):
        for form in ("Download all statements", "Send statements by e-mail"):
            await expect(page.get_by_role("form", name=form).get_by_label(label)).to_have_value(str(day))


async def visit_partner_pages(page, url):
    for path in (
        *(f"#/{name}?partner=one" for name in ("account", "payments", "rates", "settings")),
        *(f"chains/one-own/#/settlement{rest}" for rest in ("?period=latest", f"/statement/one/{DAY}")),
    ):
        await page.goto(f"{url}/{path}")
        await expect(page.get_by_role("heading", level=1)).to_contain_text(f"with {MARKUP}")


async def leave_during_a_closing(page, analyst):
    """Return the partners whose closing is requested. The page shows its progress again when the user returns."""
    closed = []

    async def respond(route):
        asked = route.request.post_data_json
        period = {"partner": asked["partner"], "period": str(DAY), "state": "ready", "chain": "any"}
        period |= {"total": [], "payments": [], "obstacles": [], "notices": []}
        await route.fulfill(json={"periods": [period], "problems": [], "causes": []})

    async def respond_with_job(route):
        job = {"id": "1", "state": "running", "last_day": str(DAY), "partners": closed, "partners_done": 2}
        if route.request.method == "POST":
            closed.extend(route.request.post_data_json["partners"])
            await route.fulfill(json=job)
        else:
            await route.fulfill(json={"job": job if closed else None})

    await page.route("**/v1/books/closing", respond)
    await page.route("**/v1/books/closing-job", respond_with_job)
    await analyst.press("Check all partners")
    await analyst.press("Close 4 periods")
    await analyst.sees("Closing account 3 of 4")
    await page.get_by_role("link", name="Settings").click()
    await expect(page.get_by_role("heading", name="Settings")).to_be_visible()
    await page.go_back()
    await analyst.sees("Closing account 3 of 4")
    await expect(page.get_by_label("Periods that end")).to_have_value(str(DAY))
    return closed


async def test_from_a_spreadsheet_to_all_statements(alpha, smtp, page, faults):
    analyst = Analyst(page)
    with pytest.raises(RefusedError, match=r"the column .*Contact"):
        await asyncio.to_thread(alpha.request, "POST", "/v1/partner-sheets", {"file": upload(SHEET)})
    await page.goto(alpha.carrier.api_url)
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await add_partners(page, analyst)
    faults[:] = [fault for fault in faults if "401" not in fault]

    await asyncio.to_thread(alpha.send, [cdr(each, n) for n, each in enumerate([*CUSTOMERS.values()] * 10)])
    await asyncio.to_thread(until_equal, lambda: states(alpha), dict.fromkeys([*CUSTOMERS, "supply"], "blocked"))
    await sell_to_all(page, analyst)
    await asyncio.to_thread(
        until_equal, lambda: states(alpha), dict.fromkeys(CUSTOMERS, "ready") | {"supply": "blocked"}
    )

    await page.get_by_role("link", name="Partners", exact=True).click()
    await page.get_by_role("link", name="Closing").click()
    await page.get_by_label("Periods that end").fill(str(DAY))
    await analyst.press("Check all partners")
    await analyst.press("Close 3 periods")
    await expect(page.get_by_role("cell", name="closed", exact=True)).to_have_count(3, timeout=CHAIN_MS)
    await expect_ending_days(page, DAY, DAY)
    await page.get_by_role("link", name="Your name, address").click()
    await page.get_by_label("Your name, address").fill("Alpha Carrier GmbH")
    await analyst.press("Save your details")
    await analyst.sees("The details were saved")
    await page.go_back()
    await expect_ending_days(page, DAY.replace(day=1), DAY)
    with zipfile.ZipFile(io.BytesIO(await analyst.download("Download the statements"))) as archive:
        assert archive.namelist() == [f"statement-{name}-{DAY}.pdf" for name in sorted(CUSTOMERS)]
        for name, amount in AMOUNTS.items():
            with pdfplumber.open(io.BytesIO(archive.read(f"statement-{name}-{DAY}.pdf"))) as document:
                text = document.pages[0].extract_text()
            assert f"{amount} EUR" in text
            assert "Alpha Carrier GmbH" in text
    await analyst.sees("The archive has 3 statements", "Not included:Supply:", "is not closed")

    await analyst.press("Review the statements")
    await analyst.press("Send the selected statements")
    await analyst.sees("no e-mail address", "not closed")
    mails = page.get_by_role("form", name="Send statements by e-mail").get_by_role("row")
    await expect(mails.filter(has_text="a@two.example")).to_contain_text(f"{AMOUNTS['two']} EUR")
    await expect(mails.filter(has_text="not closed").get_by_role("cell").nth(3)).to_contain_text("nothing to pay")
    await expect(page.get_by_role("button", name="Send the selected")).to_have_count(0)
    await asyncio.to_thread(
        until_equal,
        lambda: smtp.subjects("a@two.example"),
        [f"Statement two-0001 from Alpha Carrier GmbH, {DAY} to {DAY}"],
    )

    closed = await leave_during_a_closing(page, analyst)
    await asyncio.to_thread(until_equal, lambda: closed, ["one", "supply", "three", "two"])
    await visit_partner_pages(page, alpha.carrier.api_url)
