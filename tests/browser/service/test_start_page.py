"""The start page of an empty installation, and of one with many partners."""

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.month_kit import Analyst
from tests.integration.service.whole_way_kit import Service

pytestmark = BROWSER
FIELDS = (
    "overdue",
    "unpaid",
    "awaiting_you",
    "awaiting_partner",
    "running",
    "in_doubt",
    "balance",
    "unstated",
    "upcoming_fees",
)


@pytest.fixture
def alpha(tmp_path):
    (service := Service(tmp_path, "alpha")).start()
    yield service
    service.stop()


async def with_overdue_partners(route):
    overview = await (await route.fetch()).json()
    for number in range(1, 201) if overview["money"] else ():
        account = {"partner": f"partner-{number}", "currency": "EUR" if number % 2 else "JPY"}
        overview["money"]["partners"].append(
            account | {name: {"receivable": str(number), "payable": "0"} for name in FIELDS}
        )
        task = {"kind": "overdue", "period": "2026-01", "direction": "receivable", "due_date": "2026-02-28"}
        overview["money"]["tasks"].append(account | task | {"amount": str(number), "periods": number})
    await route.fulfill(json=overview)


async def test_tasks_are_grouped_and_accounts_are_searched_and_sorted(alpha, page, faults):
    analyst, names = Analyst(page), page.locator(".accounts tbody td:first-child")
    await page.goto(alpha.carrier.api_url)
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await analyst.sees("First steps", "Load your calls", "No action is needed")
    faults[:] = [fault for fault in faults if "401" not in fault]
    await page.route("**/v1/overview*", with_overdue_partners)
    await page.reload()
    await analyst.sees("20,100 payments are overdue")
    await expect(page.get_by_role("link", name="Record")).to_have_count(0)
    await expect(names).to_have_count(25)
    await page.get_by_label("Find an account").fill("NER-19")
    await page.get_by_label("Sort by").select_option("Overdue")
    await expect(names).to_have_text(
        [f"partner-{number}" for number in (199, 197, 195, 193, 191, 19, 198, 196, 194, 192, 190)]
    )
    await page.get_by_text("20,100 payments are overdue").click()
    await expect(page.get_by_role("link", name="Record")).to_have_count(200)
    await analyst.sees("For January 2026, due on 28 February", "and 2 later periods, the first due on 28 February")
    await page.get_by_label("Find an account").fill("")
    await analyst.press("Show all 200")
    await expect(names).to_have_count(200)

    assigned = {f"partner-{number}": [{"field": "address", "value": f"192.0.2.{number}"}] for number in range(200)}
    trunks = alpha.request("GET", "/v1/trunks") | {"assigned": assigned}
    await page.route("**/v1/trunks", lambda route: route.fulfill(json=trunks))
    await page.get_by_role("link", name="Trunks", exact=True).click()
    rows = page.get_by_role("table", name="Trunks").locator("tbody td:nth-child(5)")
    await expect(rows).to_have_count(25)
    await page.get_by_label("Filter trunks").fill("2.177")
    await expect(rows).to_have_text(["partner-177"])
    await page.unroute_all(behavior="ignoreErrors")


async def test_the_first_step_sets_the_country_and_a_meter_reading_is_shown(alpha, page, faults):
    analyst = Analyst(page)
    await page.goto(alpha.carrier.api_url)
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await page.get_by_role("link", name="Set the country").click()
    faults[:] = [fault for fault in faults if "401" not in fault]
    await page.get_by_role("combobox", name="Country").select_option(label="Norway")
    await analyst.press("Save the country")
    await analyst.sees("The country was saved", "NO, 28 g CO2e per kWh")
    await page.get_by_label("Kilowatt-hours").fill("1000")
    await analyst.press("Save the reading")
    await analyst.sees("28.1\xa0kg CO₂e", "the month has no minutes")
    await page.get_by_role("link", name="Partners", exact=True).click()
    await analyst.sees("Load your calls")
    await expect(page.get_by_role("link", name="Set the country")).to_have_count(0)
