"""Filters as a program gives them, pages, and rows."""

import json
from datetime import UTC, date, datetime, timedelta, timezone
from typing import Any, get_args, get_type_hints
from urllib.parse import parse_qs, urlsplit

import pytest

from ledgerd import Filters, FoundRecord, Refused, WrongArgument
from ledgerd.carrier.service.account_api.api.extension import SETTLEMENT_API
from ledgerd.client.found_records import RecordPages, query_of
from ledgerd.client.node_requests import Request
from ledgerd.node.api.openapi import openapi_document
from ledgerd.node.api.records.columns import LISTED_COLUMNS
from tests.ledgerd.client.network import Network, problem

URL = "http://a:1"


def test_client_filters_match_the_openapi_document() -> None:
    described = json.loads(openapi_document(SETTLEMENT_API))["paths"]["/v1/records"]["get"]["parameters"]
    known = {one["name"]: one["schema"] for one in described if one["name"] not in {"limit", "page"}}
    ours = {name.rstrip("_"): hint for name, hint in get_type_hints(Filters).items()}
    assert ours.keys() == known.keys()
    for name in ("service", "leg", "counts", "order"):
        assert list(get_args(ours[name])) == known[name]["enum"]


def test_every_column_of_a_node_is_an_attribute() -> None:
    columns = ["height" if name == "position" else name for name in LISTED_COLUMNS]
    row = FoundRecord({name: number for number, name in enumerate(columns)})
    assert [getattr(row, name) for name in columns] == list(range(len(columns)))
    assert [name for name in vars(FoundRecord) if name in columns] == [
        "height", "tx_id", "index", "counts", *columns[4:],
    ]  # fmt: skip
    assert json.loads(json.dumps(row)) == row
    with pytest.raises(AttributeError, match="this record has no height"):
        _ = FoundRecord().height


def test_record_converts_times_mos_and_energy_to_common_units() -> None:
    row = FoundRecord(setup_ms=1_795_219_200_500, answer_ms=1_000, end_ms=63_500, mos_milli=4_150, device_mj=0,
                      network_mj=1_800_000, server_mj=0)  # fmt: skip
    assert (row.setup, row.talk_s, row.mos, row.energy_wh) == (
        datetime(2026, 11, 21, 0, 0, 0, 500_000, UTC), 62.5, 4.15, 0.5,
    )  # fmt: skip
    bare = FoundRecord(answer_ms=0, end_ms=5, mos_milli=None, device_mj=None, network_mj=None, server_mj=None)
    assert (bare.talk_s, bare.mos, bare.energy_wh) == (0, None, None)


def test_python_filter_values_are_converted_to_query_parameters() -> None:
    query = query_of(
        {"from_": date(2026, 11, 21), "until": datetime(2026, 11, 21, 1, tzinfo=timezone(timedelta(hours=1))),
         "sip": 486, "mos_below": 3.5, "energy_above": 1e-5, "talk_above": 60.0, "carrier": None}
    )  # fmt: skip
    assert query == {
        "from": "1795219200000", "until": "1795219200000", "sip": "486", "mos_below": "3.5",
        "energy_above": "0.00001", "talk_above": "60",
    }  # fmt: skip


def test_unknown_filter_or_naive_datetime_is_refused() -> None:
    with pytest.raises(WrongArgument, match=r"mos_belov: unknown filter \(expected mos_below\)"):
        query_of({"mos_belov": 1})
    with pytest.raises(WrongArgument, match="must have a time zone"):
        query_of({"from_": datetime(2026, 1, 1)})  # noqa: DTZ001


@pytest.mark.parametrize(
    ("limit", "found", "pages"), [(None, 2_500, 3), (2_500, 2_500, 3), (1_200, 1_200, 2), (0, 0, 0)]
)
def test_paging_returns_all_records_up_to_the_limit(limit: int | None, found: int, pages: int) -> None:
    def answer(request: Request) -> tuple[int, Any]:
        query = {name: value[0] for name, value in parse_qs(urlsplit(request.path).query).items()}
        first = int(query.get("page", 0))
        end = min(first + int(query["limit"]), 2_500)
        assert query["carrier"] == "alpha"
        return 200, {
            "records": [{"height": n} for n in range(first, end)],
            "next_page": str(end) if end < 2_500 else None,
        }

    network = Network({URL: answer})
    walk = RecordPages(network.client_of(), {"carrier": "alpha"}, limit)
    rows = []
    while not walk.is_over:
        rows += network.run(walk.next_page())
    assert [row.height for row in rows] == list(range(found))
    assert len(network.asked) == pages


def test_paging_waits_for_a_lagging_node_to_catch_up() -> None:
    behind = problem(400, "field", field="page", expected="height 9", actual="7")
    answers = iter(
        [(200, {"records": [{}], "next_page": "x"}), behind, behind, (200, {"records": [], "next_page": None})]
    )
    network = Network({URL: lambda _request: next(answers)})
    walk = RecordPages(network.client_of(), {}, None)
    assert [len(network.run(walk.next_page())) for _ in range(2)] == [1, 0]
    assert (walk.is_over, len(network.waits)) == (True, 2)
    network = Network({URL: lambda _request: problem(400, "field", field="page", expected="next_page")})
    with pytest.raises(Refused):
        network.run(RecordPages(network.client_of(), {}, None).next_page())


def test_incomplete_record_index_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    page = {"records": [], "next_page": None, "to_height": 5, "final_height": 90}
    network = Network({URL: lambda _request: (200, page)})
    network.run(RecordPages(network.client_of(), {}, None).next_page())
    assert "records up to block 5 of 90" in caplog.text
