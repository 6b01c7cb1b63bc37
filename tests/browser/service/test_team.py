"""A sign-in holds in a new tab, and an administrator gives and revokes access."""

import re

import pytest
from playwright.async_api import expect

from ledgerd.base.runtime.keyfile import ROLES
from tests.browser.explorer_kit import CHANGE_HASH
from tests.browser.kit import BROWSER
from tests.integration.service.whole_way_kit import RefusedError
from tests.integration.service.wholesaler_kit import running_wholesaler

pytestmark = BROWSER
PAGES = [
    *("", "closing", "traffic", "rates", "payments", "trunks", "import", "settings", "account?partner=beta", "team"),
    *("exchange-rates", "energy", "add-partner", "add-partners", "selling-deck", "invite", "rejected"),
    *("reconciliation", "erasure", "details"),
]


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


async def test_every_page_opens_with_each_role_until_the_token_is_revoked(tmp_path, monkeypatch, page, faults):
    """A page has its content or names the missing permission, and a revoked colleague gets only the form."""
    with running_wholesaler(tmp_path, monkeypatch) as alpha:
        url = alpha.carrier.api_url
        form = page.get_by_role("form", name="Sign in")
        blame = page.get_by_text(re.compile("returned an error|not responding|Authorization|HTTP status"))
        for role in [*sorted(set(ROLES) - {"settle-read"}), "settle-read"]:
            token = alpha.request("POST", "/v1/tokens", {"name": f"only-{role}", "roles": [role], "days": 1})["token"]
            await page.context.clear_cookies()
            await page.goto(f"{url}/#/team")
            await page.evaluate("sessionStorage.clear()")
            await page.reload()
            await form.get_by_label("Token").fill(f"\N{LEFT SINGLE QUOTATION MARK}{token}\N{WORD JOINER}'")
            await page.keyboard.press("Enter")
            await expect(page.get_by_text(re.compile("Signed in as|does not have the")).first).to_be_visible()
            for path in PAGES:
                await page.locator("main").evaluate("(main) => main.replaceChildren()")
                await page.evaluate(CHANGE_HASH, f"{url}/#/{path}")
                await expect(page.locator("main > *").first, f"{role}: {path}").to_be_visible()
                await expect(blame, f"{role}: {path}").to_have_count(0)
        await page.goto(f"{url}/#/")
        await expect(page.get_by_role("heading", name="Accounts")).to_be_visible()
        alpha.request("DELETE", "/v1/tokens/only-settle-read")
        await expect(page.get_by_role("heading", level=1)).to_have_text("Sign in")
        await expect(page.get_by_role("alert")).to_have_count(1)
        await expect(page.get_by_text("Signed in as")).to_have_count(0)
        await page.goto("about:blank")
        faults[:] = [fault for fault in faults if "Failed to load resource" not in fault]
