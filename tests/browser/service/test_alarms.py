"""An analyst follows an alarm to its calls, dismisses it, and sets a credit limit."""

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.integration.carrier.assurance.alarms.alarms_kit import BRITAIN, SOMALIA, Alarmed
from tests.integration.service.whole_way_kit import until_equal

pytestmark = BROWSER


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    service = Alarmed(tmp_path, monkeypatch)
    service.start()
    yield service
    service.stop()


async def until_loaded(page):
    """Wait for the last of the parts that move the tasks down."""
    await expect(page.get_by_text("Drop an invoice from gamma.")).to_be_visible()


async def test_alarm_leads_to_its_calls_and_a_limit_is_set(alpha, page, faults):
    alpha.calls(1, BRITAIN, 60)
    alpha.calls(6, SOMALIA, 1_800)
    until_equal(alpha.tasks, {"unusual-spending": "144.00"})
    await page.goto(alpha.carrier.api_url)
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    task = page.get_by_role("listitem").filter(has_text="Unusual spending by beta")
    await expect(task).to_contain_text("144.00 EUR for 6 calls to Somalia <b>&</b>")
    faults[:] = [fault for fault in faults if "401" not in fault]
    await until_loaded(page)
    await task.get_by_role("link", name="View calls").click()
    await expect(page.get_by_role("row").filter(has_text="gamma")).to_have_count(6)
    await page.go_back()
    await until_loaded(page)
    await task.get_by_role("button", name="Dismiss").click()
    await expect(task).to_have_count(0)

    await page.get_by_role("link", name="Payments", exact=True).click()
    await page.get_by_label("Limit", exact=True).fill("150")
    await page.get_by_role("button", name="Save the limit").click()
    await expect(page.get_by_role("row").filter(has_text="150.00")).to_contain_text("5.99")
    until_equal(alpha.tasks, {"credit-low": "144.01"})


async def test_a_task_that_moves_into_the_place_of_an_alarm_has_its_own_buttons(alpha, page, faults):
    alpha.calls(6, SOMALIA, 1_800)
    alpha.send([{"call_id": "unreadable", "from_tag": "a", "sip_code": "200", "end_time": "later"}])
    until_equal(alpha.tasks, {"unusual-spending": "144.00"})
    await page.goto(alpha.carrier.api_url)
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    rejected = page.get_by_role("listitem").filter(has_text="1 CDR rejected")
    await expect(rejected).to_be_visible()
    await until_loaded(page)
    faults[:] = [fault for fault in faults if "401" not in fault]
    await page.get_by_role("button", name="Dismiss").click()
    await expect(page.get_by_role("region", name="Needs action").get_by_role("listitem").first).to_contain_text("1 CDR")
    await rejected.get_by_role("button", name="Discard").click()
    await page.get_by_role("dialog").get_by_role("button", name="Discard").click()
    await expect(rejected).to_have_count(0)


async def test_fraud_is_not_folded_under_alarms_of_another_kind(alpha, page, faults):
    common = {
        "text": "",
        "amount": "5",
        "url": f"{alpha.carrier.api_url}/#/traffic",
        "raised_ms": 0,
        "needs_action": True,
    }
    events = [*["credit-low"] * 9, "unusual-spending"]
    alarms = [common | {"id": str(number), "event": event, "title": event} for number, event in enumerate(events)]
    await page.route("**/v1/alarms", lambda route: route.fulfill(json={"alarms": alarms}))
    await page.goto(alpha.carrier.api_url)
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    await expect(page.get_by_text("credit-low, and 8 more")).to_be_visible()
    await expect(page.get_by_text("unusual-spending")).to_be_visible()
    faults[:] = [fault for fault in faults if "401" not in fault]
