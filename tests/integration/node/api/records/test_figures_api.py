"""What final records add up to, and the same records as one file, over a real socket beside plain sums."""

import asyncio
import csv
import io
import json
import threading
from collections import defaultdict
from collections.abc import Callable, Hashable
from typing import Any

import pytest
from aiohttp import ClientPayloadError
from aiohttp.test_utils import TestClient, TestServer

from ledger.cdr import CallRecord, talk_ms
from ledger.errors import StoreError
from ledger.models.tables import CODECS
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from ledgerd.node.api.records import downloads
from ledgerd.node.api.records import figures as figures_module
from ledgerd.node.api.records.columns import EXPORTED_COLUMNS
from ledgerd.node.api.records.table import record_table
from tests.integration.api_node import MEMBER, ApiNode
from tests.integration.node.api.records.test_records_api import RECORDS, Api, api
from tests.integration.openapi_check import check_answer

__all__ = ["api"]

COUNTED = RECORDS[:290]
HOUR_MS = 3_600_000


async def figures(api: Api, query: str = "", status: int = 200) -> Any:
    path = f"/v1/records/figures?{query}"
    async with api.client.get(path) as response:
        value = await response.json(content_type=None)
        check_answer("get", path, response.status, response.content_type, value)
        assert response.status == status, value
        return value


async def download(api: Api, address: str) -> str:
    async with api.client.get(f"/v1/records/{address}") as response:
        assert response.status == 200
        assert response.headers["Content-Disposition"] == f'attachment; filename="{address.partition("?")[0]}"'
        return await response.text()


def split_by(key: Callable[[CallRecord], Hashable]) -> dict[Hashable, list[CallRecord]]:
    groups = defaultdict(list)
    for record in COUNTED:
        groups[key(record)].append(record)
    return groups


async def test_each_scale_of_the_figures_can_be_searched(api):
    for scale in (await figures(api))["total"]["mos"]:
        query = f"mos_method={scale['method']}&mos_kind={scale['kind']}&mos_band={scale['band']}"
        assert (await figures(api, query))["total"]["records"] == scale["count"]
        for other in ("mos_band=super_wideband", "mos_kind=tq"):
            assert (await figures(api, f"mos_method={scale['method']}&{other}"))["total"]["records"] == 0


async def test_totals_sum_all_counted_records(api):
    total = (await figures(api))["total"]
    assert total["records"] == 290
    assert total["answered"] == sum(record.answer_ms > 0 for record in COUNTED)
    assert total["talk_ms"] == sum(map(talk_ms, COUNTED))
    assert total["co2_ug"] == sum(record.energy.co2_ug for record in COUNTED if record.energy)
    assert (total["from_ms"], total["until_ms"]) == (
        min(record.setup_ms for record in COUNTED),
        max(record.setup_ms for record in COUNTED),
    )


async def test_billed_time_is_rounded_up_to_whole_seconds_per_call(api):
    billed_s = sum(-(-talk_ms(record) // 1000) for record in COUNTED)
    assert (await figures(api))["total"]["billed_s"] == billed_s


async def test_mos_figures_are_reported_separately_per_method(api):
    scales = {scale["method"]: scale for scale in (await figures(api))["total"]["mos"]}
    assert set(scales) == {"g107", "rtpengine_10"}
    for name, scale in scales.items():
        readings = [r.quality.mean for r in COUNTED if r.quality and r.quality.method.name.lower() == name]
        assert scale["count"] == len(readings) == sum(scale["bins"])
        assert scale["sum_milli"] == sum(reading.mos_milli for reading in readings)
        assert scale["minimum_milli"] == min(reading.mos_milli for reading in readings)
        assert scale["poor"] == sum(reading.mos_milli < 3600 for reading in readings)
        assert scale["loss_ppm"] == pytest.approx(sum(r.loss_ppm for r in readings) / len(readings), abs=0.5)


async def test_figures_are_grouped_by_route_codec_hour_and_sip_code(api):
    groups = (await figures(api, "by=route,codec,hour,sip"))["groups"]
    legs = split_by(lambda record: record.leg.name.lower())
    assert {row["leg"]: row["records"] for row in groups["route"]["rows"]} == {leg: len(of) for leg, of in legs.items()}
    assert {row["member_id"] for row in groups["route"]["rows"]} == {MEMBER}
    codecs = split_by(lambda record: CODECS[record.codec].name)
    assert {r["codec"]: r["talk_ms"] for r in groups["codec"]["rows"]} == {
        name: sum(map(talk_ms, of)) for name, of in codecs.items()
    }
    hours = split_by(lambda record: record.setup_ms // HOUR_MS * HOUR_MS)
    assert [(r["start_ms"], r["records"]) for r in groups["hour"]["rows"]] == sorted(
        (start_ms, len(of)) for start_ms, of in hours.items()
    )
    sizes = [row["records"] for row in groups["sip"]["rows"]]
    assert sizes == sorted(sizes, reverse=True)


async def test_filters_hold_of_figures_too(api):
    answered = await figures(api, "talk_above=0&leg=terminating&by=sip")
    assert [row["sip_code"] for row in answered["groups"]["sip"]["rows"]] == [200]
    assert answered["total"]["records"] == sum(talk_ms(r) > 0 and r.leg == 2 for r in COUNTED)
    assert (await figures(api, "carrier=carrier-b&by=carrier,minute"))["groups"] == {
        "carrier": {"rows": [], "from_ms": 0},
        "minute": {"rows": [], "from_ms": 0},
    }


async def test_figures_grow_with_the_chain(api):
    assert (await figures(api))["total"]["records"] == 290
    await api.take(RECORDS[290:])
    assert (await figures(api))["total"]["records"] == 330


async def test_invalid_grouping_is_refused(api):
    assert (await figures(api, "by=carrier,codek", 400))["detail"] == (
        "by: unknown grouping (expected codec, found codek)"
    )


async def test_empty_chain_gives_zero_totals_and_a_header_only_csv():
    node = ApiNode()
    async with TestClient(TestServer(make_app(node, ApiParts(now_ms=node.clock)))) as client:
        api = Api(client, node)
        assert (await figures(api, "by=hour"))["total"]["records"] == 0
        assert (await download(api, "calls.csv")) == ",".join(EXPORTED_COLUMNS) + "\n"


async def test_download_matches_the_pages(api, monkeypatch):
    """In parts, of which a reader sees nothing."""
    monkeypatch.setattr(downloads, "PART_RECORDS", 100)
    wanted = sorted((r["tx_id"], r["index"]) for r in await api.walk(leg="originating"))
    rows = list(csv.DictReader(io.StringIO(await download(api, "calls.csv?leg=originating"))))
    assert sorted((row["tx_id"], int(row["index"])) for row in rows) == wanted
    assert list(rows[0]) == list(EXPORTED_COLUMNS)
    lines = [json.loads(line) for line in (await download(api, "calls.jsonl?leg=originating")).splitlines()]
    assert sorted((line["tx_id"], line["index"]) for line in lines) == wanted
    by_place = {(tx, index): record for tx, index, record in api.kept}
    for row, line in zip(rows, lines, strict=True):
        record = by_place[row["tx_id"], int(row["index"])]
        assert float(row["talk_s"]) == line["talk_s"] == talk_ms(record) / 1000


async def test_a_name_that_looks_like_a_formula_stays_text(api, monkeypatch):
    monkeypatch.setitem(downloads.EXPORTED_COLUMNS, "carrier", "'-1+1'")
    monkeypatch.setitem(downloads._CSV_COLUMNS, "carrier", downloads._escape_formula("carrier"))
    rows = list(csv.DictReader(io.StringIO(await download(api, "calls.csv"))))
    assert {row["carrier"] for row in rows} == {"'-1+1"}
    # JSON has texts of its own.
    assert json.loads((await download(api, "calls.jsonl")).partition("\n")[0])["carrier"] == "-1+1"


async def test_download_that_fails_midway_raises_a_client_error(api, monkeypatch):
    monkeypatch.setattr(downloads, "PART_RECORDS", 100)
    make_part = downloads.make_part

    def fail_later(*arguments: Any) -> Any:
        if arguments[3]:
            raise StoreError("the disk is gone")
        return make_part(*arguments)

    monkeypatch.setattr(downloads, "make_part", fail_later)
    with pytest.raises(ClientPayloadError):
        await download(api, "calls.csv")


async def test_slow_query_does_not_block_other_queries(api, monkeypatch):
    compute_figures, started, released = figures_module.compute_figures, threading.Event(), threading.Event()

    def hold(session, filters, by):
        if by:
            started.set()
            assert released.wait(60)
        return compute_figures(session, filters, by)

    monkeypatch.setattr(figures_module, "compute_figures", hold)
    slow = asyncio.create_task(figures(api, "by=hour"))
    assert await asyncio.to_thread(started.wait, 60)
    await api.take(RECORDS[290:])
    assert (len(await api.walk()), (await figures(api))["total"]["records"]) == (330, 330)
    released.set()
    assert (await slow)["total"]["records"] == 290


async def test_equal_requests_share_one_query(api, monkeypatch):
    compute_figures, calls = figures_module.compute_figures, []
    monkeypatch.setattr(figures_module, "compute_figures", lambda *args: calls.append(1) or compute_figures(*args))
    answers = await asyncio.gather(*(figures(api, "by=sip") for _ in range(5)))
    assert (len(calls), {answer["total"]["records"] for answer in answers}) == (1, {290})


@pytest.mark.parametrize("route", ["", "/figures", "/export", "/calls.csv", "/calls.jsonl"])
async def test_every_route_has_the_time_limit(api, monkeypatch, route):
    with monkeypatch.context() as patch:
        patch.setattr(record_table, "QUERY_LIMIT_S", 0)
        async with api.client.get(f"/v1/records{route}") as response:
            detail = (await response.json(content_type=None))["detail"]
    assert (response.status, detail) == (503, "the query exceeded the time limit of 0 seconds. Choose a shorter period")
    async with api.client.get(f"/v1/records{route}") as response:
        assert response.status == 200
