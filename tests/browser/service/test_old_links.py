"""The addresses that users have bookmarked in earlier releases still open their pages, below the one menu."""

from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.integration.service.wholesaler_kit import running_wholesaler

pytestmark = BROWSER
HEADINGS = {
    "#/transit": "Traffic",
    "#/settings?partner=beta": "Terms with beta",
    "#/add-partner?partner=beta": "Rates with beta",
    "chains/beta-own/#/settlement/statements": "Statements",
    "chains/beta-own/#/settlement/trunks": "Trunks",
    "chains/beta-own/#/settlement/transit": "Traffic",
    "chains/beta-own/#/blocks": "Blocks",
    "chains/beta-own/#/calls": "Calls",
}


async def test_old_links_open_their_pages(tmp_path, monkeypatch, page, faults):
    with running_wholesaler(tmp_path, monkeypatch) as alpha:
        await page.goto(alpha.carrier.api_url)
        await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
        await page.keyboard.press("Enter")
        await expect(page.get_by_text("Signed in as")).to_be_visible()
        for address, heading in HEADINGS.items():
            await page.goto(f"{alpha.carrier.api_url}/{address}")
            await expect(page.get_by_role("heading", level=1)).to_have_text(heading)
            menu = page.get_by_role("navigation", name="Views").get_by_role("link")
            await expect(menu).to_contain_text(["Partners", "Closing", "Settings"])
        await page.goto("about:blank")
        faults[:] = [fault for fault in faults if "401" not in fault]
