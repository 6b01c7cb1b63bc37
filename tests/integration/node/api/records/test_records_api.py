"""Final records found by filters, over a real socket, beside a plain twin that looks at every record."""

from collections.abc import Callable
from datetime import UTC, datetime
from itertools import islice
from typing import Any
from urllib.parse import urlencode

import duckdb
import pytest
from aiohttp.test_utils import TestClient, TestServer
from harness.synthetic_records import Traffic, generate_records

from ledger.cdr import CallRecord, talk_ms
from ledger.codec import encode
from ledger.models.rounding import divide_half_up
from ledger.storage.store import WriteBatch
from ledger.transaction import tx_id_of
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from ledgerd.node.api.records import parquet_export
from tests.integration.api_node import MEMBER, NOW_MS, ApiNode, sign
from tests.integration.openapi_check import check_answer

RECORDS = list(islice(generate_records(Traffic(seed=3, start_ms=NOW_MS - 3 * 3_600_000)), 330))
MIDDLE_MS = sorted(record.setup_ms for record in RECORDS)[150]


class Api:
    """A client of a node with records of which the last ten came before."""

    def __init__(self, client: TestClient, node: ApiNode) -> None:
        self.client, self.node = client, node
        self.kept: list[tuple[str, int, CallRecord]] = []

    async def take(self, records: list[CallRecord]) -> None:
        """Have records final."""
        tx = sign([encode(record) for record in records])
        (result,) = await self.node.submit_transactions([encode(tx)])
        assert result.error is None
        await self.node.tick(3)
        self.kept += [(tx_id_of(tx.envelope).hex(), index, record) for index, record in enumerate(records)]

    async def ask(self, status: int = 200, /, **query: Any) -> Any:
        path = "/v1/records?" + urlencode({name.rstrip("_"): value for name, value in query.items()})
        async with self.client.get(path) as response:
            value = await response.json(content_type=None)
            check_answer("get", path, response.status, response.content_type, value)
            assert response.status == status, value
            return value

    async def walk(self, **query: Any) -> list[dict[str, Any]]:
        """Return the records of all pages."""
        found, page = [], await self.ask(**query)
        while True:
            found += page["records"]
            if page["next_page"] is None:
                return found
            page = await self.ask(**query, page=page["next_page"])


@pytest.fixture
async def api():
    node = ApiNode()
    app = make_app(node, ApiParts(now_ms=node.clock))
    async with TestClient(TestServer(app)) as client:
        api = Api(client, node)
        for part in (RECORDS[:100], RECORDS[100:200], [*RECORDS[200:290], *RECORDS[:10]]):
            await api.take(part)
        yield api


def places(found: list[dict[str, Any]]) -> list[tuple[str, int]]:
    return [(record["tx_id"], record["index"]) for record in found]


def energy_mj(record: CallRecord) -> int:
    energy = record.energy
    assert energy is not None
    return energy.device_mj + energy.network_mj + divide_half_up(energy.server_mj * energy.pue_milli, 1000)


def iso(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")


ZONE = next(record.energy.grid_zone for record in RECORDS if record.energy)


FILTERS: list[tuple[dict[str, Any], Callable[[CallRecord], bool]]] = [
    ({"from_": MIDDLE_MS}, lambda r: r.setup_ms >= MIDDLE_MS),
    ({"from_": iso(MIDDLE_MS)}, lambda r: r.setup_ms >= MIDDLE_MS),
    ({"until": iso(MIDDLE_MS)}, lambda r: r.setup_ms < MIDDLE_MS),
    ({"carrier": "carrier-b"}, lambda _: False),
    ({"leg": "Originating"}, lambda r: r.leg == 1),
    ({"sip": 200}, lambda r: r.sip_code == 200),
    ({"sip": "4xx"}, lambda r: 400 <= r.sip_code < 500),
    ({"zone": ZONE.lower()}, lambda r: r.energy is not None and r.energy.grid_zone == ZONE),
    ({"codec": "pcma"}, lambda r: r.codec in {3, 4, 7, 8, 11, 12}),
    ({"mos_method": "g107"}, lambda r: r.quality is not None and r.quality.method == 1),
    ({"mos_method": "none", "talk_above": 0}, lambda r: r.quality is None and talk_ms(r) > 0),
    ({"mos_below": "4.2"}, lambda r: r.quality is not None and r.quality.mean.mos_milli < 4200),
    ({"mos_above": "4.2001"}, lambda r: r.quality is not None and r.quality.mean.mos_milli > 4200),
    ({"talk_above": 60}, lambda r: talk_ms(r) > 60_000),
    ({"talk_below": "0.001"}, lambda r: talk_ms(r) == 0),
    ({"energy_above": "0.05"}, lambda r: r.energy is not None and energy_mj(r) > 180_000),
    ({"energy_below": "0.05"}, lambda r: r.energy is not None and energy_mj(r) < 180_000),
    ({"talk_above": 30, "leg": "terminating"}, lambda r: talk_ms(r) > 30_000 and r.leg == 2),
]


async def test_filters_agree_with_a_full_scan(api):
    for query, is_wanted in FILTERS:
        wanted = [(tx, index) for tx, index, record in api.kept[:290] if is_wanted(record)]
        assert len(wanted) < 290, query
        assert sorted(places(await api.walk(**query, limit=37))) == sorted(wanted), query
    for query in ({}, {"carrier": MEMBER}, {"service": "voice"}):
        assert sorted(places(await api.walk(**query))) == sorted((tx, index) for tx, index, _ in api.kept[:290])


async def test_listed_record_has_the_values_stored_on_the_chain(api):
    tx_id, index, record = api.kept[0]
    shown = next(one for one in await api.walk(order="oldest") if (one["tx_id"], one["index"]) == (tx_id, index))
    quality, energy = record.quality, record.energy
    assert {name: shown[name] for name in ("setup_ms", "answer_ms", "end_ms", "sip_code", "octets_sent", "codec")} == {
        name: getattr(record, name) for name in ("setup_ms", "answer_ms", "end_ms", "sip_code", "octets_sent", "codec")
    }
    assert (shown["member_id"], shown["leg"], shown["counts"]) == (MEMBER, record.leg.name.lower(), True)
    assert shown["mos_milli"] == (quality and quality.mean.mos_milli)
    assert shown["co2_ug"] == (energy and energy.co2_ug)
    assert shown["height"] == api.node.transaction_status(bytes.fromhex(tx_id)).height


async def test_void_duplicates_are_listed_on_request(api):
    again = [(tx, index) for tx, index, _ in api.kept[290:]]
    void = await api.walk(counts="no")
    assert sorted(places(void)) == sorted(again)
    assert {record["counts"] for record in void} == {False}
    assert len(await api.walk(counts="any")) == 300


async def test_newest_and_oldest_sort_by_setup_time(api):
    newest, oldest = await api.walk(limit=50), await api.walk(limit=50, order="oldest")
    assert newest == oldest[::-1]
    assert [record["setup_ms"] for record in oldest] == sorted(r.setup_ms for _, _, r in api.kept[:290])


async def test_the_worst_calls_come_first(api):
    found = await api.walk(limit=7, order="worst", mos_method="g107")
    rated = [r.quality.mean.mos_milli for _, _, r in api.kept[:290] if r.quality and r.quality.method == 1]
    assert [record["mos_milli"] for record in found] == sorted(rated)
    assert len(await api.walk(order="worst")) == sum(r.quality is not None for _, _, r in api.kept[:290])


@pytest.mark.parametrize("order", ["newest", "oldest", "worst"])
async def test_pagination_is_stable_while_the_chain_grows(api, order):
    """What is recorded meanwhile, of calls before and after the place reached, is in no page of the walk."""
    before = places(await api.walk(order=order))
    first = await api.ask(limit=100, order=order)
    await api.take(RECORDS[290:])
    found, page = first["records"], first
    while page["next_page"]:
        page = await api.ask(limit=100, order=order, page=page["next_page"])
        found = found + page["records"]
        assert page["to_height"] == first["to_height"] < page["final_height"]
    assert places(found) == before
    assert len(await api.walk()) == 330


async def test_a_page_of_another_query_is_refused(api):
    page = (await api.ask(limit=10, leg="originating"))["next_page"]
    assert (await api.ask(limit=20, leg="ORIGINATING", counts="yes", page=page))["records"]
    for other in ({"leg": "terminating"}, {}, {"leg": "originating", "order": "oldest"}):
        problem = await api.ask(400, page=page, **other)
        assert problem["detail"] == (
            "page: the page token belongs to a different query. Use the same filters and order, or start again"
        )
    for wrong in ("", "x", page[:-3], page + "AA", "é", "a" * 5000):
        assert (await api.ask(400, leg="originating", page=wrong))["field"] == "page"


SENSELESS: list[tuple[dict[str, Any], str]] = [
    ({"carier": MEMBER}, "carier: unknown parameter (expected carrier)"),
    ({"carrier": "carrer-b"}, "carrier: unknown carrier (expected carrier-b)"),
    ({"service": "voise"}, "service: unknown service (expected voice, found voise)"),
    ({"leg": "x"}, "leg: unknown leg (expected one of originating, terminating, transit, found x)"),
    ({"sip": "4x"}, "sip: invalid SIP response code (expected a code such as 486, or a class such as 4xx, found 4x)"),
    ({"zone": "Britain"}, "zone: invalid grid zone (expected a country or region, e.g. GB or US-CA, found Britain)"),
    ({"codec": "g729b"}, "codec: unknown codec (expected g729, found g729b)"),
    ({"mos_method": "g107.1"}, "mos_method: unknown method (expected g107_1, found g107.1)"),
    ({"mos_below": "-1"}, "mos_below: invalid number (expected a MOS, e.g. 3.5, found -1)"),
    ({"talk_above": "1m"}, "talk_above: invalid number (expected seconds, e.g. 60, found 1m)"),
    ({"counts": "maybe"}, "counts: invalid value (expected yes, no or any, found maybe)"),
    ({"order": "newst"}, "order: invalid sort order (expected newest, found newst)"),
    ({"limit": 1001}, "limit: must be between 1 and 1000 (found 1001)"),
    (
        {"from_": "yesterday"},
        "from: invalid time (expected e.g. 2026-11-21, 2026-11-21T18:30Z or milliseconds since 1970, found yesterday)",
    ),
    (
        {"from_": "2026-11-21", "until": "2026-11-21"},
        "until: invalid range (expected a value greater than from=2026-11-21)",
    ),
    (
        {"mos_above": 4, "mos_below": "3.5"},
        "mos_below: invalid range (expected a value greater than mos_above=4)",
    ),
]


async def test_invalid_query_gets_a_readable_error(api):
    for query, detail in SENSELESS:
        assert (await api.ask(400, **query))["detail"] == detail


async def test_a_chain_without_records_has_an_empty_page():
    node = ApiNode()
    async with TestClient(TestServer(make_app(node, ApiParts(now_ms=node.clock)))) as client:
        assert await Api(client, node).ask() == {
            "records": [],
            "next_page": None,
            "from_height": 1,
            "to_height": 0,
            "final_height": 0,
            "unverified_height": 0,
        }


async def test_a_parameter_given_twice_is_refused(api):
    async with api.client.get("/v1/records?leg=transit&leg=originating") as response:
        problem = await response.json(content_type=None)
        assert (response.status, problem["detail"]) == (400, "leg: duplicate parameter (expected one value)")


async def test_unescaped_plus_sign_in_a_timestamp_is_accepted(api):
    moment = iso(MIDDLE_MS)
    assert "+" in moment
    async with api.client.get(f"/v1/records?limit=1000&from={moment}") as response:
        found = (await response.json())["records"]
    assert min(record["setup_ms"] for record in found) == MIDDLE_MS


async def test_a_damaged_transaction_does_not_hide_the_rest(api):
    assert len(await api.walk()) == 290
    tx = sign([encode(record) for record in RECORDS[290:]])
    await api.node.submit_transactions([encode(tx)])
    await api.node.tick(3)
    api.node.store.write(WriteBatch([], [(tx_id_of(tx.envelope), b"\xc1")]))
    page = await api.ask(limit=1000)
    assert len(page["records"]) == 290
    assert page["to_height"] < page["final_height"]


async def test_an_export_names_where_the_next_part_begins(api, monkeypatch, tmp_path):
    monkeypatch.setattr(parquet_export, "PART_RECORDS", 150)
    path, query, counts = tmp_path / "part.parquet", "leg=originating", []
    while True:
        async with api.client.get(f"/v1/records/export?{query}") as response:
            assert (response.status, response.content_type) == (200, "application/vnd.apache.parquet")
            path.write_bytes(await response.read())
        rows = duckdb.sql(f"SELECT decode(key), decode(value) FROM parquet_kv_metadata('{path}')").fetchall()
        facts: dict[str, str] = dict(rows)
        counts.append((int(facts["records"]), *duckdb.sql(f"SELECT count(*) FROM '{path}'").fetchall()[0]))
        if facts["height"] == facts["to_height"]:
            break
        query = f"leg=originating&after={facts['height']}&to_height={facts['to_height']}"
        await api.take(RECORDS[290:])
    assert [looked_at for looked_at, _ in counts] == [100, 200, 300]
    assert sum(found for _, found in counts) == sum(record.leg == 1 for _, _, record in api.kept[:290])


async def test_export_with_invalid_parameters_is_refused(api):
    for query, detail in (
        ("limit=5", "limit: unknown parameter (expected one of "),
        ("after=-1", "after: invalid height (expected a non-negative integer, found -1)"),
        ("to_height=9999", "to_height: this node has not reached this height (expected at most "),
    ):
        async with api.client.get(f"/v1/records/export?{query}") as response:
            problem = await response.json(content_type=None)
            check_answer("get", "/v1/records/export", response.status, response.content_type, problem)
            assert (response.status, problem["detail"][: len(detail)]) == (400, detail)
