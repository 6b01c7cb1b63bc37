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
        service.command("trunks", "add", "gamma", GAMMA)
        service.call(f"770200{FRENCH}", f"+{FRENCH}")
        service.call(DANISH, source=OWN_ADDRESS)
        until_equal(service.tasks, {"no_customer": (1, "1.00"), "number_format": (1, "0.50")})
        yield service


async def test_unknown_address_is_assigned_in_its_row_and_trunks_are_changed(alpha, page, faults):
    await page.goto(alpha.carrier.api_url)
    await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
    await page.keyboard.press("Enter")
    await expect(page.get_by_role("main")).to_contain_text("They cost you 1.00 EUR")
    assert [fault for fault in faults if "401" not in fault] == []
    faults.clear()
    await page.get_by_role("link", name="Answer").click()

    trunks = page.get_by_role("table", name="Trunks")
    unknown = trunks.locator("tbody tr").first
    await expect(unknown).to_contain_text("1 waiting")
    await unknown.get_by_label(f"Partner for {BETA} with the prefix 7702").select_option("beta")
    await expect(unknown).to_contain_text(f"+{FRENCH}: 1.0000 EUR, France mobile")
    assert alpha.request("GET", "/v1/trunks")["declared"] == {}
    await unknown.get_by_role("button", name="Assign").click()
    await expect(page.get_by_role("button", name="Edit beta", exact=True)).to_be_visible()
    saved = alpha.request("GET", "/v1/trunks")["declared"]["beta"]
    assert saved == {
        "partner": "beta",
        "direction": "incoming",
        "address": [BETA],
        "tech_prefix": "7702",
        "number_format": "00",
    }
    await page.get_by_role("button", name=f"Choose +{DANISH}").click()
    await expect(page.get_by_role("region", name="Which number")).to_be_hidden()
    until_equal(alpha.amounts, [1, 1.5])

    await page.get_by_role("button", name=f"Transfer {GAMMA}").click()
    transfer = page.get_by_role("form", name="Transfer a trunk")
    await expect(transfer.get_by_label("Trunk name or IP address")).to_have_value(GAMMA)
    await transfer.get_by_label("New partner").select_option("beta")
    await transfer.get_by_label("From (UTC)").fill(f"{call_noon().date()}T23:00")
    await transfer.get_by_role("button", name="Transfer").click()
    await expect(trunks).to_contain_text(f"since {call_noon().date()} 23:00 UTC")
    before = alpha.request("GET", "/v1/trunks")["declared"]["gamma"]
    await page.get_by_role("button", name="Edit gamma", exact=True).click()
    form = page.get_by_role("form", name="Edit gamma")
    await expect(form.get_by_label("In use until")).to_have_value(f"{call_noon().date()}T23:00")
    await form.get_by_label("Product").fill("premum")
    await form.get_by_role("button", name="Preview").click()
    await expect(form).to_contain_text("gamma has no rates for “premum”")
    await form.get_by_label("Product").fill("premium")
    await form.get_by_role("button", name="Preview").click()
    await form.get_by_role("button", name="Save trunk").click()
    await expect(trunks).to_contain_text("premium")
    assert alpha.request("GET", "/v1/trunks")["declared"]["gamma"] == before | {"product": "premium"}

    await page.get_by_role("button", name="Add a trunk").click()
    form = page.get_by_role("form", name="Add a trunk")
    await form.get_by_label("Belongs to").select_option("gamma")
    await form.get_by_text("Name, port").click()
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

    await page.get_by_role("button", name="Remove beta", exact=True).click()
    await page.get_by_role("dialog").get_by_role("button", name="Remove").click()
    await expect(page.get_by_role("button", name="Edit beta", exact=True)).to_be_hidden()
    assert "beta" not in alpha.request("GET", "/v1/trunks")["declared"]
    await page.goto("about:blank")
