"""An analyst assigns trunks from the traffic, and answers a question about their numbers."""

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.integration.service.whole_way_kit import OWN_ADDRESS, until_equal
from tests.integration.service.wholesaler_kit import BETA, DANISH, FRENCH, GAMMA, call_noon, running_wholesaler

pytestmark = BROWSER


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with running_wholesaler(tmp_path, monkeypatch) as service:
        service.command("trunks", "assign", "gamma", GAMMA)
        service.call(f"770200{FRENCH}", f"+{FRENCH}")
        service.call(DANISH, source=OWN_ADDRESS)
        until_equal(service.tasks, {"no_customer": (1, "1.00"), "number_format": (1, "0.50")})
        yield service


async def test_proposal_is_previewed_and_saved(alpha, page, faults):
    await page.goto(alpha.carrier.api_url)
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("main")).to_contain_text("They cost you 1.00 EUR")
    assert [fault for fault in faults if "401" not in fault] == []
    faults.clear()
    await page.get_by_role("link", name="Answer").click()

    form = page.get_by_role("form", name="Assign a trunk")
    await page.get_by_role("button", name=f"Review {BETA} 7702").click()
    await form.get_by_label("Belongs to").select_option("beta")
    await form.get_by_label("Name", exact=True).fill("beta-in")
    await form.get_by_role("button", name="Preview").click()
    await expect(form.get_by_role("row", name=f"+{FRENCH}")).to_contain_text("1.0000 EUR, France mobile")
    assert alpha.request("GET", "/v1/trunks")["declared"] == {}
    await form.get_by_role("button", name="Save trunk").click()
    await expect(page.get_by_role("region", name="Proposed from held calls")).to_be_hidden()
    await page.get_by_role("button", name=f"Choose +{DANISH}").click()
    await expect(page.get_by_role("region", name="Which number")).to_be_hidden()
    until_equal(alpha.amounts, [1, 1.5])

    transfer = page.get_by_role("form", name="Transfer a trunk")
    await transfer.get_by_label("Trunk name or IP address").fill(GAMMA)
    await transfer.get_by_label("New partner").select_option("beta")
    await transfer.get_by_label("From (UTC)").fill(f"{call_noon().date()}T23:00")
    await transfer.get_by_role("button", name="Transfer").click()
    await expect(page.get_by_role("region", name="Assigned trunks")).to_contain_text(
        f"since {call_noon().date()}T23:00:00Z"
    )
    before = alpha.request("GET", "/v1/trunks")["declared"]["gamma"]
    await page.get_by_role("button", name="Edit gamma", exact=True).click()
    await form.get_by_label("Product").fill("premum")
    await form.get_by_role("button", name="Preview").click()
    await expect(form).to_contain_text("gamma has no rates for “premum”")
    await form.get_by_label("Product").fill("premium")
    await form.get_by_role("button", name="Preview").click()
    await form.get_by_role("button", name="Save trunk").click()
    await expect(page.get_by_role("region", name="Assigned trunks")).to_contain_text("premium")
    assert alpha.request("GET", "/v1/trunks")["declared"]["gamma"] == before | {"product": "premium"}

    await form.get_by_label("Belongs to").select_option("gamma")
    await expect(form.get_by_label("Name", exact=True)).to_have_value("gamma-2")
    await form.get_by_label("Name", exact=True).fill("gamma")
    await form.get_by_role("button", name="Preview").click()
    await expect(page.get_by_text("already exists")).to_have_count(1)

    alpha.call(f"+{FRENCH}", source="")
    until_equal(alpha.tasks, {"no_customer": (1, "1.00")})
    await page.reload()
    await page.get_by_role("button", name="Confirm as own subscribers' calls").click()
    await page.get_by_role("dialog").get_by_role("button", name="Confirm").click()
    await expect(page.get_by_role("button", name="Ask again")).to_be_visible()
    until_equal(alpha.tasks, {})

    await page.get_by_role("button", name="Remove beta-in").click()
    await page.get_by_role("dialog").get_by_role("button", name="Remove").click()
    await expect(page.get_by_role("region", name="Assigned trunks")).not_to_contain_text("beta-in")
    await page.goto("about:blank")
