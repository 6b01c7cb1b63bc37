"""A sign-in holds in a new tab, and an administrator gives and revokes access."""

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.integration.service.whole_way_kit import RefusedError
from tests.integration.service.wholesaler_kit import running_wholesaler

pytestmark = BROWSER


async def test_access_is_given_and_revoked(tmp_path, monkeypatch, page, faults):
    with running_wholesaler(tmp_path, monkeypatch) as alpha:
        await page.goto(f"{alpha.carrier.api_url}/#/team")
        await page.locator("input[type=password]").fill(alpha.carrier.read_admin_token())
        await page.keyboard.press("Enter")
        await page.get_by_label("Name", exact=True).fill("<b> & clerk")
        await page.get_by_role("button", name="Create token").click()
        token = await page.get_by_role("status").locator("code").inner_text()
        assert alpha.request("GET", "/v1/session", token=token)["roles"] == ["read", "settle-read"]
        assert "lt_" not in await page.evaluate("JSON.stringify([document.cookie, sessionStorage, localStorage])")

        tab = await page.context.new_page()
        await tab.goto(f"{alpha.carrier.api_url}/chains/beta-own/#/settlement")
        await expect(tab.get_by_text("Signed in as")).to_contain_text("admin")
        await tab.close()

        # Leaving the page cancels its question.
        await page.get_by_role("button", name="Revoke <b> & clerk").click()
        await expect(page.get_by_role("dialog")).to_be_visible()
        await page.goto(f"{alpha.carrier.api_url}/#/erasure")
        await expect(page.get_by_role("dialog")).to_have_count(0)
        await expect(page.get_by_role("heading", level=1)).to_contain_text("Eras")
        await page.go_back()

        await page.get_by_role("button", name="Revoke <b> & clerk").click()
        await page.get_by_role("dialog").get_by_role("button", name="Revoke").click()
        await expect(page.get_by_role("row", name="Revoked the token <b> & clerk")).to_contain_text("admin")
        with pytest.raises(RefusedError, match="401"):
            alpha.request("GET", "/v1/session", token=token)
        await page.get_by_role("button", name="Sign out").click()
        await expect(page.get_by_role("form", name="Sign in")).to_be_visible()
        assert [fault for fault in faults if "401" not in fault] == []
        faults.clear()
