"""The Energy page and a member's page show what the submitted records add up to."""

import csv
import itertools
import json
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

import pytest
from harness.synthetic_records import Traffic, generate_records
from harness.warm_start import run_program
from msgspec.structs import replace
from playwright.async_api import Page, expect

from ledger.cdr import CallRecord, talk_ms
from ledger.models.tables import CODECS
from ledger.readable_json import to_readable
from ledger.util.time_units import DAY_MS
from tests.browser.explorer_kit import show
from tests.browser.kit import BROWSER, DevNode, running_node
from tests.kits.waiting import wait_until

pytestmark = BROWSER

MJ_PER_WH = 3_600_000
PARTS = {"devices_wh": "device_mj", "network_wh": "network_mj", "servers_wh": "server_mj"}


class Chain(NamedTuple):
    node: DevNode
    records: list[CallRecord]


def day_of(record: CallRecord) -> str:
    return f"{datetime.fromtimestamp(record.setup_ms / 1000, UTC):%F}"


def hour_of(record: CallRecord) -> str:
    text = f"{datetime.fromtimestamp(record.setup_ms / 1000, UTC):%FT%H:00Z}"
    return text.removesuffix("T00:00Z")


GROUPS: dict[str, Callable[[CallRecord], str]] = {
    "day": day_of,
    "hour": hour_of,
    "member": lambda _record: "dev",
    "grid zone": lambda record: record.energy.grid_zone if record.energy else "",
    "codec": lambda record: CODECS[record.codec].name,
}


def group(records: list[CallRecord], key: Callable[[CallRecord], str]) -> dict[str, list[CallRecord]]:
    groups = defaultdict(list)
    for record in records:
        groups[key(record)].append(record)
    return groups


@pytest.fixture(scope="module")
def chain(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chain]:
    """A node with about ten days of calls. Those of the first day and every fourth have no energy, even if answered."""
    # From midnight, so that each day has the same calls whenever the tests run.
    start_ms = (time.time_ns() // 1_000_000 // DAY_MS - 14) * DAY_MS
    generated = generate_records(Traffic(7, start_ms, calls_per_hour=1))
    records = [
        record if place % 4 and record.setup_ms >= start_ms + DAY_MS else replace(record, energy=None)
        for place, record in enumerate(itertools.islice(generated, 240))
    ]
    with running_node(tmp_path_factory.mktemp("energy") / "data") as node:
        node.client.submit([{"record": to_readable(record)} for record in records])
        wait_until("final", lambda: node.client.get("/v1/records/figures")["total"]["records"] == len(records))
        yield Chain(node, records)


async def download_rows(page: Page) -> list[dict[str, str]]:
    async with page.expect_download() as download:
        await page.get_by_role("button", name="CSV").click()
    return list(csv.DictReader((await (await download.value).path()).read_text().splitlines()))


def expected_row(records: list[CallRecord]) -> dict[str, float | None]:
    stated = [record for record in records if record.energy]
    minutes = sum(map(talk_ms, stated)) / 60_000
    amounts = {
        "devices_wh": sum(r.energy.device_mj for r in stated) / MJ_PER_WH,
        "network_wh": sum(r.energy.network_mj for r in stated) / MJ_PER_WH,
        "servers_wh": sum((r.energy.server_mj * r.energy.pue_milli + 500) // 1000 for r in stated) / MJ_PER_WH,
    }
    amounts |= {"energy_wh": sum(amounts.values()), "co2e_g": sum(r.energy.co2_ug for r in stated) / 1e6}
    return {
        "records": len(records),
        "records_without_energy": len(records) - len(stated),
        **{name: amount if stated else None for name, amount in amounts.items()},
        **{f"{name}_per_minute": amount / minutes if minutes else None for name, amount in amounts.items()},
    }


async def test_each_grouping_has_the_sums_of_its_records(page: Page, chain: Chain) -> None:
    await show(page, chain.node)
    await page.get_by_role("link", name="Energy", exact=True).click()
    await expect(page.locator(".filter-words")).to_contain_text("since")
    await page.get_by_role("link", name="All time").click()
    await expect(page.locator(".filter-words")).to_have_text("all calls")
    await expect(page.locator("main")).to_contain_text("These figures are estimates")
    for by, key in GROUPS.items():
        await page.get_by_role("link", name=f"By {by}").click()
        groups = group(chain.records, key)
        await expect(page.get_by_role("table", name=f"Energy by {by}").locator("tbody tr")).to_have_count(len(groups))
        await expect(page.get_by_role("img", name="Energy by")).to_be_visible()
        rows = {next(iter(row.values())): row for row in await download_rows(page)}
        assert rows.keys() == groups.keys(), by
        for name, records in groups.items():
            expected = expected_row(records)
            actual = {column: float(rows[name][column]) if rows[name][column] else None for column in expected}
            assert actual == pytest.approx(expected, abs=1e-7), (by, name)


async def test_totals_of_all_time_are_those_of_the_audit(page: Page, chain: Chain, tmp_path: Path) -> None:
    node = chain.node
    options = ["--genesis", node.home / "genesis.json", "--json", tmp_path / "report.json"]
    assert run_program("ledgerd.cli.verify.verify", "chain", node.url, *options).returncode == 0
    audited = json.loads((tmp_path / "report.json").read_text())["totals"]
    await show(page, node, "energy?from=1970-01-01&by=carrier")
    (row,) = await download_rows(page)
    assert {part: round(float(row[name]) * MJ_PER_WH) for name, part in PARTS.items()} == {
        part: audited[part] for part in PARTS.values()
    }
    expected = expected_row(chain.records)
    await expect(page.get_by_role("region", name="Totals").locator(".value")).to_have_text(
        [
            f"{sum(audited[part] for part in PARTS.values()) / MJ_PER_WH:,.1f} Wh",
            f"{audited['co2_ug'] / 1e6:,.1f} g",
            f"{expected['energy_wh_per_minute']:.3g} Wh",
            str(expected["records_without_energy"]),
        ]
    )


async def test_calls_without_energy_show_no_zeros(page: Page, chain: Chain) -> None:
    await show(page, chain.node, "energy?sip=486")
    await expect(page.locator("main")).to_contain_text("No energy is recorded for these calls")
    await expect(page.get_by_role("region", name="Totals")).to_have_count(0)


async def test_member_page_shows_each_day_and_the_missed_slots(page: Page, chain: Chain) -> None:
    await show(page, chain.node, "member/dev?scale=g107,cq,narrowband")
    await expect(page.locator("dl.facts")).to_contain_text("Missed slots")
    await expect(page.locator(".period-charts").get_by_role("img")).to_have_count(4)
    lines = await page.get_by_role("table", name="Calls by day").locator("tbody tr").all_inner_texts()
    days = sorted(group(chain.records, day_of).items(), reverse=True)
    for line, (day, records) in zip(lines, days, strict=True):
        name, calls, ratio, mos, energy, *_ = line.split("\t")
        assert (name, int(calls)) == (day, len(records))
        answered = sum(record.answer_ms > 0 for record in records)
        assert float(ratio.split()[0]) == pytest.approx(100 * answered / len(records), abs=0.51)
        scores = [r.quality.mean.mos_milli / 1000 for r in records if r.quality and r.quality.method.name == "G107"]
        mean = sum(scores) / len(scores) if scores else None
        assert (float(mos) if scores else None) == pytest.approx(mean, abs=0.0051)
        if (expected_wh := expected_row(records)["energy_wh"]) is None:
            assert energy == "\N{EN DASH}"
        else:
            amount, unit = energy.split("\N{NO-BREAK SPACE}")
            assert float(amount) / {"Wh": 1, "mWh": 1000}[unit] == pytest.approx(expected_wh, rel=0.0051)


async def test_member_page_works_without_the_records_table(page: Page, chain: Chain, faults: list[str]) -> None:
    problem = {"status": 503, "detail": "the records table is off"}
    await page.route("**/v1/records/figures*", lambda route: route.fulfill(status=503, json=problem))
    await show(page, chain.node, "member/dev")
    await expect(page.locator("main")).to_contain_text("Call statistics are not available: the records table is off")
    await expect(page.get_by_role("table", name="Member keys")).to_be_visible()
    faults.clear()


@pytest.mark.parametrize("view", ["calls", "quality", "energy"])
async def test_filter_form_means_what_it_shows(page: Page, chain: Chain, faults: list[str], view: str) -> None:
    """An emptied date selects all calls, an empty period offers them, and an error names the form's fields."""
    await show(page, chain.node, view)
    form = page.get_by_role("form", name="Filter")
    await expect(form.get_by_label("From: day")).not_to_be_empty()
    await form.get_by_label("From: day").fill("")
    await form.get_by_role("button", name="Show").click()
    await expect(page.locator(".filter-words")).to_have_text("all calls")
    await expect(form.get_by_label("From: day")).to_have_value("")
    if view == "calls":
        await expect(page.locator(".sum")).to_contain_text(f"{len(chain.records)} records")

    await show(page, chain.node, f"{view}?from=2099-01-01&carrier=dev")
    await page.get_by_role("link", name="Search all dates").click()
    await expect(page.locator(".filter-words")).to_have_text("dev")
    await expect(page.get_by_text("No final records")).to_have_count(0)

    for query, text in [
        ("mos_above=4&mos_below=3", "MOS below: invalid range (expected a value greater than “MOS above”, which is 4)"),
        ("talk_above=x", "Duration above: invalid number"),
        ("from=2026-02-02&until=2026-01-01", "To: invalid range"),
    ]:
        await show(page, chain.node, f"{view}?{query}")
        await expect(page.locator("#refused")).to_contain_text(text)
    faults[:] = [fault for fault in faults if "status of 400" not in fault]
