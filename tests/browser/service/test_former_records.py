"""A partner's pages prove its calls from before and after the upgrade from release 1.2.0, each by its own genesis."""

import json

import pytest

from tests.browser.kit import BROWSER
from tests.browser.month_kit import Analyst
from tests.integration.carrier.upgrades.from_1_2.test_account_move import DAYS, cdr, write_with_release
from tests.integration.service.whole_way_kit import Service, speed_up, until_equal

pytestmark = BROWSER
CALLS = f"/v1/traffic/calls?first_day={DAYS[0]}&last_day={DAYS[1]}&supplier=gamma"


@pytest.fixture
def alpha(tmp_path, tmp_path_factory, monkeypatch):
    speed_up(monkeypatch)
    service = Service(tmp_path, "alpha")
    write_with_release(service, tmp_path_factory.mktemp("release"), tmp_path_factory.mktemp("earlier"))
    service.start()
    try:
        until_equal(lambda: [chain.name for chain in service.carrier.chains()], ["alpha-own"])
        service.send([cdr(service, 1, 50, sender="alpha")])
        until_equal(lambda: len(service.request("GET", CALLS)["calls"]), 2)
        yield service
    finally:
        service.stop()


async def test_records_of_both_chains_are_proven(alpha, page, faults):
    analyst, chain_ids = Analyst(page), set()

    async def download(name):
        async with page.expect_download() as event:
            await page.get_by_role("link", name=name).click()
        return json.loads((await (await event.value).path()).read_text())

    await page.goto(alpha.carrier.api_url)
    await page.get_by_label("Token").fill(alpha.carrier.read_admin_token())
    await analyst.press("Sign in")
    await analyst.sees("Balance")
    faults[:] = [fault for fault in faults if "401" not in fault]
    for call in alpha.request("GET", CALLS)["calls"]:
        await page.goto(alpha.carrier.api_url + "/chains/{chain}/#/record/{record}".format(**call["supplier"]))
        await analyst.sees(f"{call['seconds']} s billed")
        await analyst.press("Verify in this browser")
        await analyst.sees("The record is valid")
        receipt, genesis = await download("receipt.json"), await download("genesis.json")
        assert receipt["chain_id"] == genesis["chain_id"]
        chain_ids.add(genesis["chain_id"])
    assert len(chain_ids) == 2
