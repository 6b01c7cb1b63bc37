"""An analyst sees the state of each connected source."""

from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.browser.service.test_import import alpha, sign_in  # noqa: F401 - the fixture
from tests.integration.service.whole_way_kit import until

pytestmark = BROWSER


async def test_the_import_page_names_a_failing_source_and_its_cause(alpha, page, faults, tmp_path):  # noqa: F811 - the fixture
    """The number of its calls is unknown, and none is shown."""
    alpha.stop()
    with alpha.carrier.agent_config.open("a") as config:
        for name, directory in (("pbx", tmp_path / "<share>"), ("proxy", tmp_path)):
            config.write(f'\n[watch.{name}]\nsource = "kamailio"\nfollow = "{directory}/cdrs.jsonl"\n')
    alpha.start()
    until(lambda: [each["state"] for each in alpha.request("GET", "/v1/sources")["watches"]] == ["failing", "current"])
    await sign_in(alpha, page, faults)
    await page.get_by_role("link", name="Import", exact=True).click()
    rows = page.get_by_role("table", name="Connected sources").get_by_role("row")
    await expect(rows.nth(1)).to_contain_text(f"Failing{tmp_path}/<share>: no such directory")
    await expect(rows.nth(2)).to_have_text("proxyFollowed fileCurrent")
    await expect(page.get_by_role("form", name="Calls may be missing")).not_to_contain_text("1 call")
    await page.goto("about:blank")
