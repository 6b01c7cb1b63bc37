"""The pages of a partner without ledgerd show no comparison with records that do not exist."""

import base64
from datetime import UTC, datetime, time, timedelta

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.integration.service.billing_model import Call
from tests.integration.service.whole_way_kit import INTERVALS, Service, until, until_equal

pytestmark = BROWSER

BETA = "192.0.2.1"
DAY = datetime.now(UTC).date() - timedelta(3)
DECK = b"prefix,destination,rate,increment,currency\n44,UK,0.60,1/1,EUR\n"


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    """A carrier that charges beta 1.00 EUR for one call, and has no rate for another."""
    for name, value in INTERVALS.items():
        monkeypatch.setattr(name, value)
    service = Service(tmp_path, "alpha")
    service.start()
    try:
        prices = {"name": "rates.csv", "data": base64.b64encode(DECK).decode()}
        service.request("POST", "/v1/partners", {"partner": "beta", "trunks": [BETA], "prices": prices})
        noon_s = datetime.combine(DAY, time(12), UTC).timestamp()
        calls = Call("uk", "beta", noon_s, 100, "442079460100"), Call("fr", "beta", noon_s + 600, 40, "33142685300")
        service.send([service.cdr(call, BETA) for call in calls])
        unpriced = "/chains/beta-own/v1/settlement/unpriced"
        until_equal(lambda: len(service.request("GET", unpriced)["groups"]), 1)
        until_equal(service.outcomes, {"in_account": (1, 100), "unpriced": (1, 40)})
        yield service
    finally:
        service.stop()


async def test_pages_show_only_our_records(alpha, page, faults):
    url, main = f"{alpha.carrier.api_url}/chains/beta-own/#/settlement", page.get_by_role("main")
    await page.goto(f"{url}?period=latest")
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("row", name="Owed to you")).to_contain_text("1.00 EUR")
    assert [fault for fault in faults if "401" not in fault] == []
    faults.clear()
    for text in ("differ", "Differ", "partner's record", "Waiting", "All partners"):
        await expect(main).not_to_contain_text(text)

    await page.goto(f"{url}/unpriced")
    await expect(page.get_by_role("link", name="upload a rate deck")).to_be_visible()
    await expect(main).not_to_contain_text("debit note")

    await main.get_by_role("link", name="Call", exact=True).click()
    await expect(page.get_by_role("region", name="Billed amounts")).to_contain_text("40 s")
    for text in ("match", "Difference", "clocks", "beta's", "no record"):
        await expect(main).not_to_contain_text(text)
    await page.goto("about:blank")


async def test_an_invoice_has_a_package_only_after_its_questions_are_answered(alpha, page, faults):
    deck = {"name": "rates.csv", "data": base64.b64encode(b"prefix,destination,rate\n44,UK,0.30\n").decode()}
    alpha.request("POST", "/v1/partners/beta/rates", {"first_day": str(DAY), "their_prices": deck})
    call = Call("out", "alpha", datetime.combine(DAY, time(9), UTC).timestamp(), 200, "442079460101")
    alpha.send([alpha.cdr(call, BETA)])
    until_equal(lambda: alpha.outcomes()["in_account"], (2, 300))
    await page.goto(f"{alpha.carrier.api_url}/chains/beta-own/#/settlement/invoices")
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    text = f"Billing period: {DAY} to {DAY}\n\nDestination,Minutes,Amount\nUK,4,1.20\nConnection fee,,0.50\n"
    file = {"name": "invoice.csv", "mimeType": "text/csv", "buffer": text.encode()}
    await page.locator("input[type=file]").set_input_files(file)
    confirm, package = (page.get_by_role("button", name=name) for name in ("Confirm as read", "Download the review"))
    for open_questions in (2, 1):
        await expect(confirm).to_have_count(open_questions)
        await expect(package).to_have_count(0)
        await confirm.last.click()
    await expect(page.get_by_role("main")).to_contain_text("0.50 EUR have no matching fee in your books")
    await expect(package).to_have_count(0)
    await page.get_by_role("button", name="It was agreed").click()
    await expect(package).to_be_visible()

    await page.get_by_text("Read the file differently").click()
    await expect(page.get_by_label("Lines that are not calls")).to_have_value("Connection fee")
    await page.get_by_label("Lines that are not calls").fill("")
    await page.get_by_role("button", name="Check again").click()
    await expect(confirm).to_have_count(1)
    assert [fault for fault in faults if "401" not in fault] == []
    faults.clear()
    await page.goto("about:blank")


async def test_the_terms_show_the_rates_of_each_product(alpha, page, faults):
    prices = {"name": "premium.csv", "data": base64.b64encode(DECK.replace(b"0.60", b"0.07")).decode()}
    alpha.request("POST", "/v1/partners/beta/rates", {"first_day": str(DAY), "prices": prices, "product": "premium"})
    (partner,) = alpha.request("GET", "/chains/beta-own/v1/settlement/agreements")["partners"]
    url = f"{alpha.carrier.api_url}/chains/beta-own/#/settlement"
    await page.goto(f"{url}?period=latest")
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("row", name="Owed to you")).to_be_visible()
    await page.goto(f"{url}/offer/beta/{partner['agreement']['id']}")
    await expect(page.get_by_role("heading", name="Rates that you charge beta for premium")).to_be_visible()
    async with page.expect_download() as download:
        await page.get_by_role("button", name="Download all rates").last.click()
    assert "44,UK,0.07000000" in (await (await download.value).path()).read_text()
    assert [fault for fault in faults if "401" not in fault] == []
    faults.clear()


async def test_a_deck_is_previewed_answered_confirmed_looked_up_and_undone(alpha, page, faults):
    def deck(text):
        return {"name": "new.csv", "mimeType": "text/csv", "buffer": text.encode()}

    async def press(name):
        await page.get_by_role("button", name=name, exact=True).click()

    async def look_up():
        await page.get_by_role("navigation", name="Views").get_by_role("link", name="Rates").click()
        await page.get_by_label("Number or prefix").fill("+44 20 7946 0100")
        await press("Look up")

    main = page.get_by_role("main")
    await page.goto(f"{alpha.carrier.api_url}/#/add-partner")
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    await page.get_by_label("Name", exact=True).fill("Gamma Łódź Inc.")
    await page.get_by_label("Rounding of each call").select_option("4-up")
    await page.get_by_label("Postal address").fill("Gamma Łódź Inc.\n90-001 Łódź")
    await page.get_by_label("E-mail addresses").fill("billing@gamma.example")
    assert [fault for fault in faults if "401" not in fault] == []
    faults.clear()
    await page.get_by_label("What the partner charges").set_input_files(deck("Code,Rate EUR,Date\n44,0.02,01/02/2024"))
    await press("Date order: day first")
    await expect(main).to_contain_text("no billing increments")
    await page.get_by_text("Change how the file is read").click()
    await page.get_by_label("Default increment").fill("30/6")
    await press("Update the preview")
    await expect(page.get_by_role("region", name="Prices of sample calls")).to_contain_text("0.0220")
    await press("Add partner")
    await expect(main).to_contain_text("Gamma Łódź Inc. was added")
    await expect(main).to_contain_text("Gamma Łódź Inc. charges")
    until(lambda: "Gamma Łódź Inc." in [chain.get("title") for chain in alpha.request("GET", "/v1/chains")["chains"]])
    assert alpha.request("GET", "/v1/partners/gamma-lodz-inc/settings")["call_rounding"] == "4-up"
    assert alpha.request("GET", "/v1/contacts")["partners"]["gamma-lodz-inc"] == {
        "postal_address": "Gamma Łódź Inc.\n90-001 Łódź",
        "email": ["billing@gamma.example"],
    }

    await page.goto(f"{alpha.carrier.api_url}/#/rates?partner=beta")
    await page.get_by_label("Rate deck (CSV").set_input_files(
        deck("<b>Gold</b>\nCode,Name,Rate\n44,UK,0.01\n33,FR,0.03")
    )
    await press("Preview")
    await press("They are billed per minute")
    await expect(main).to_contain_text("2 calls: 0.05 instead of 1.00")
    await expect(main).to_contain_text("<b>Gold</b>")
    await expect(main).not_to_contain_text("--")
    await page.get_by_label("I have checked these warnings").check()
    await press("Apply the rates")
    await expect(main).to_contain_text("This is upload 2")
    until_equal(lambda: alpha.request("POST", "/v1/rates/lookup", {"number": "44"})["rates"][0]["upload"], 2)
    await look_up()
    await expect(page.get_by_role("region", name="Rates of customers")).to_contain_text("upload 2, row 3")
    await main.get_by_role("link", name="beta", exact=True).click()
    await press("Undo upload 2")
    await press("Undo")
    await expect(page.get_by_role("row", name="new.csv")).to_contain_text("undone")

    await page.get_by_label("Rate deck (CSV").set_input_files(deck("Code,Name,Rate,Increment\n49,DE,0.02,1/1"))
    await press("Preview")
    await press("Keep the other codes")
    await expect(page.get_by_label("Type of deck")).to_have_value("amend")
    await page.goto("about:blank")


async def test_a_partner_is_renamed_archived_and_given_another_currency(alpha, page, faults):
    await page.goto(f"{alpha.carrier.api_url}/chains/beta-own/#/settlement")
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    await page.get_by_role("link", name="Terms").click()
    # East of UTC, the next period may have begun already.
    await page.get_by_role("combobox", name="Time zone").first.select_option("America/Chicago")
    for label, value in ("Display name", "<b>Beta</b> Ltd"), ("You charge in", "usd"):
        await page.get_by_role("textbox", name=label).fill(value)
    await page.get_by_label("Payment days").fill("14")
    await page.get_by_label("Rounding of each call").select_option("2-up")
    await page.get_by_role("button", name="Save the terms").click()
    for text in ("The terms were saved", "Terms with <b>Beta</b> Ltd", "This cycle and time zone apply from"):
        await expect(page.get_by_role("main")).to_contain_text(text)
    await expect(page.get_by_label("Payment days")).to_have_value("14")
    await expect(page.get_by_label("Rounding of each call")).to_have_value("2-up")
    await page.get_by_role("button", name="Archive").click()
    await expect(page.get_by_role("button", name="Restore")).to_be_visible()
    until_equal(lambda: [each["currency"] for each in alpha.request("GET", "/v1/money")["partners"]], ["USD"])
    await page.get_by_role("link", name="Partners", exact=True).click()
    archived = page.get_by_role("region", name="Archived accounts")
    await expect(archived.get_by_role("row", name="<b>Beta</b> Ltd")).to_contain_text("1.00 USD")
    assert [fault for fault in faults if "401" not in fault] == []
    faults.clear()
    await page.goto("about:blank")


async def test_the_question_about_ported_numbers_is_answered_from_its_task(alpha, page, faults):
    deck = DECK + b"1712255,Sioux City,0.06,1/1,EUR\n1712775,Carroll,0.60,1/1,EUR\n"
    prices = {"name": "us.csv", "data": base64.b64encode(deck).decode()}
    alpha.request("POST", "/v1/partners/beta/rates", {"first_day": str(DAY), "prices": prices})
    call = Call("us", "beta", datetime.combine(DAY, time(13), UTC).timestamp(), 100, "17122550100")
    alpha.send([alpha.cdr(call, BETA, lrn="7127759999")])
    until_equal(lambda: len(alpha.request("GET", "/v1/partners/beta/rate-by")["rates"]), 1)
    await page.goto(f"{alpha.carrier.api_url}/#/reconciliation")
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("main")).to_contain_text("In doubt: up to 0.90")
    await page.get_by_role("link", name="Answer").click()
    await page.get_by_role("button", name="Rate by LRN").click()
    await expect(page.get_by_role("status").first).to_contain_text("now rated by LRN")
    statement = f"/chains/beta-own/v1/settlement/statements/beta/{DAY}"
    until_equal(lambda: [each["amount"] for each in alpha.request("GET", statement)["payments"]], ["2.00"])
    assert [fault for fault in faults if "401" not in fault] == []
    faults.clear()
