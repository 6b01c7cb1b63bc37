"""A node's energy report, and levels on carbon, from posted CDRs."""

import csv
import io
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pdfplumber
import pytest

from ledger.genesis import genesis_to_json
from ledgerd.records.builder import CarrierProfile
from ledgerd.setup.config.energy_options import energy_in_country, parse_energy_profile
from tests.integration.api_node import MEMBER, NOW_MS, SECRET, ApiNode
from tests.integration.node.api.api_kit import OWNER, call_record, serving
from tests.integration.node.api.governance.kit import OTHER, adopt, governed_genesis, voters
from tests.integration.node.api.levels.test_levels import MONTH, Chain

CALL_WH = 0.45
"""Ten minutes at 1 W for the device, 1.5 W for the network, and 0.2 W for the servers."""


def profile(zone: str, **changes: str):
    return parse_energy_profile(energy_in_country({}, zone, where="") | changes, carbon_basis="lifecycle")


@pytest.fixture
async def chain(tmp_path: Path) -> AsyncIterator[Chain]:
    """The member has four calls in GB. The other claims one in Norway without a device, and one without energy."""
    genesis = governed_genesis(epoch_slots=100_000)
    (tmp_path / "genesis.json").write_bytes(genesis_to_json(genesis))
    async with serving(tmp_path, ApiNode(genesis=genesis), profile=CarrierProfile(SECRET, energy=profile("GB"))) as api:
        chain = Chain(api, *voters(api, tmp_path), tmp_path)
        times = {"start_time": str(NOW_MS // 1000 - 700), "end_time": str(NOW_MS // 1000 - 100)}
        cdrs = [{"call_id": str(number), "from_tag": "1", "sip_code": "200", **times} for number in range(4)]
        assert (await api.post("/v1/ingest/kamailio", cdrs))[0] == 201
        energy = profile("NO", device_class="none").energy_of(59_000, 0, [])
        await chain.submit(OTHER, [call_record(1, energy=energy), call_record(2)])
        yield chain


async def test_report_is_by_month_and_zone_with_private_readings(chain: Chain) -> None:
    """It has only the member's own calls, names the member, and states what the records assume."""
    api = chain.api
    reading = {"month": MONTH, "kwh": "12.5"}
    assert (await api.post("/v1/energy/metered", reading))[0] == 403
    assert (await api.post("/v1/energy/metered", reading | {"kwh": "1,5"}, **OWNER))[1]["field"] == "kwh"
    assert (await api.post("/v1/energy/metered", reading, **OWNER))[0] == 200
    report = (await api.get(f"/v1/energy?month={MONTH[:4]}", **OWNER))[1]
    (zone,) = report["zones"]
    assert (zone["grid_zone"], zone["answered"], zone["own_servers_metered"]["energy_wh"]) == ("GB", 4, 12_500)
    assert zone["own_servers"]["energy_wh"] + zone["networks_and_devices"]["energy_wh"] == pytest.approx(4 * CALL_WH)
    assert [month["month"] for month in report["months"] if month["total"]["answered"]] == [MONTH]
    assert (await api.get("/v1/energy"))[1]["total"]["own_servers_metered"] is None
    other = (await api.get(f"/v1/energy?member={OTHER}", **OWNER))[1]
    assert sorted((zone["grid_zone"], zone["answered"]) for zone in other["zones"]) == [("", 1), ("NO", 1)]
    assert (other["total"]["own_servers_metered"], "exclude 1 answered call" in other["left_out"][0]) == (None, True)

    async with api.client.get("/v1/energy/export", headers=OWNER) as response:
        assert f"{MEMBER}-energy-{MONTH}.csv" in response.headers["Content-Disposition"]
        rows = list(csv.DictReader((await response.text()).splitlines()))
    assert [(row["member"], row["month"], row["grid_zone"]) for row in rows] == [
        (MEMBER, MONTH, "GB"),
        (MEMBER, "total", ""),
    ]
    assert (await chain.sign_report(MONTH, "--out", chain.directory)).exit_code == 0
    stem = chain.directory / f"{MEMBER}-{MONTH}"
    with pdfplumber.open(io.BytesIO(stem.with_suffix(".pdf").read_bytes())) as pdf:
        printed = " ".join(" ".join(page.extract_text() for page in pdf.pages).split())
    for text in (printed, stem.with_suffix(".csv").read_text(), rows[0]["notes_on_all_rows"]):
        for words in ("estimates", "1.00 W for the device", "power attributed", "Grid GB", "lifecycle", "Ember"):
            assert words in text


async def test_carbon_level_has_floors_and_shows_the_claimed_grids(chain: Chain) -> None:
    """The voters see beforehand whose calls the floors would make bad, and the recount agrees."""
    terms = "carbon_per_minute > 50mg", "--max", "5%"
    assert "--cleanest-grid" in (await chain.first.run("level", "try", *terms)).output
    assert "no carbon intensity" in (await chain.first.run("level", "try", *terms, "--cleanest-grid", "XX")).output
    terms += "--cleanest-grid", "gb"
    tried = await chain.first.run("level", "try", *terms, "--json")
    assert (tried.exit_code, json.loads(tried.stdout)["reasons"]) == (
        1,
        {
            MEMBER: {"figure missing": 0, "below 2.5 W": 0, "grid too clean": 0},
            OTHER: {"figure missing": 1, "below 2.5 W": 1, "grid too clean": 1},
        },
    )
    proposed = (await chain.first.sign("level", "propose", "green", *terms, "--after-days", "0")).output
    for words in ("less than 2.5 W for the device", 'device_class = "none" (0 W)', f"{OTHER} 1 1 1"):
        assert words in " ".join(proposed.split())
    assert "The vote has passed" not in proposed
    assert "The vote has passed" in await adopt(chain.second, proposed.split()[-1])
    listed = " ".join((await chain.first.run("level", "list")).output.split())
    for words in (f"{MEMBER} 4 0 0.00 % 0 0 met", f"{OTHER} 2 2 100.00 % -2 0 breached", "NO (1 record)"):
        assert words in listed
    assert "Streaming" not in listed
    assert (await chain.verify("rule", chain.url, "green"))[0] == 1
