"""An analyst follows a count on the Pairs page to a call, and sees both members' records of it."""

import pytest
from playwright.async_api import expect

from tests.browser.kit import BROWSER
from tests.integration.cluster_kit import running_cluster
from tests.integration.node.api.pairs.pairs_kit import (
    DAY,
    add_trunks,
    adopt_mos_level,
    cdr,
    post,
    record_example_calls,
)

pytestmark = BROWSER


@pytest.fixture(scope="module")
def alpha(tmp_path_factory):
    with running_cluster(tmp_path_factory.mktemp("pairs"), asleep=1, slot_ms=250) as (_, (alpha, beta, gamma, _)):
        adopt_mos_level(alpha, beta, gamma)
        add_trunks(alpha, beta)
        post(alpha, [cdr(7, "", "beta", mos_avg_b="2.5")])
        post(beta, [cdr(7, "alpha", mos_avg_b="4.4", mos_avg_a="4.4")])
        record_example_calls(alpha, beta)
        yield alpha


async def open_count(page, node, caption, column):
    await page.add_init_script(f"sessionStorage.setItem('ledgerd-token', '{node.place.token}')")
    await page.goto(node.place.url)
    await page.get_by_role("link", name="Pairs", exact=True).first.click()
    table = page.get_by_role("region", name=caption)
    await expect(table).to_contain_text(DAY)
    columns = await table.get_by_role("columnheader").all_text_contents()
    await table.get_by_role("cell").nth(columns.index(column)).get_by_role("link").click()
    await expect(page.get_by_role("heading", level=1)).to_have_text(f"Calls with beta on {DAY}")
    return page.locator("tbody tr")


async def test_count_leads_to_both_records_of_a_call_with_another_mos(page, alpha):
    rows = await open_count(page, alpha, "Calls with beta", "Differing")
    await expect(rows).to_have_count(2)
    await rows.filter(has_text="the MOS differs").get_by_role("link").click()
    values = page.get_by_role("region", name="Recorded values")
    await expect(values.locator("tbody tr").first).to_have_text("MOS differs2.504.40")
    await expect(page.locator("main")).not_to_contain_text("No relevant differences")
    await page.get_by_role("link", name="Times and billed seconds").click()
    await expect(page.get_by_role("heading", level=2).first).to_have_text("Recorded values")


async def test_bad_call_names_its_side(page, alpha):
    rows = await open_count(page, alpha, "Where bad calls likely lost their packets", "Their side")
    await expect(rows).to_have_count(1)
    await rows.get_by_role("link").click()
    await expect(page.locator("main")).to_contain_text("Packet loss: likely on beta's side.")


async def test_call_at_only_the_other_member_leads_to_its_record(page, alpha):
    rows = await open_count(page, alpha, "Calls with beta", "Only theirs")
    await rows.get_by_role("link").click()
    await expect(page.locator("main")).to_contain_text("Only at beta.")


async def test_verdict_of_a_level_names_the_other_side(page, alpha):
    await page.add_init_script(f"sessionStorage.setItem('ledgerd-token', '{alpha.place.token}')")
    await page.goto(f"{alpha.place.url}/#/governance?view=levels&month={DAY[:7]}")
    await expect(page.locator("main")).to_contain_text("alpha: 1 of its 2 bad calls with a partner likely lost")
