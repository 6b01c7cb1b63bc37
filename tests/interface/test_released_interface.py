"""Programs that follow the last release's manual keep working: nothing it shows disappears, nothing new is required."""

import json
from pathlib import Path

import pytest

from ledgerd.carrier.app import gateway
from tests.interface.snapshot import breaks, take_snapshot

RELEASED = json.loads((Path(__file__).parent / "released.json").read_text())


@pytest.fixture(scope="module")
def current():
    return take_snapshot(Path(__file__).parents[2])


def test_the_released_interface_is_complete(current):
    assert breaks(RELEASED, current) == []


@pytest.mark.parametrize(
    ("name", "part"),
    [
        ("command ledgerctl compare", "--differences="),
        ("configuration node", "peers"),
        ("route GET /v1/records", "query limit"),
        ("route GET /v1/records", "503"),
        ("schema SyncState", 'state.="stalled"'),
        ("schema Point", "height.:integer"),
        ("metric ledgerd_pool_records", "gauge"),
        ("service route GET /v1/reconciliation", "query partner"),
        ("service schema ServiceHealth", 'status.="full"'),
        ("other routes of the service", "POST /chains/{chain}/v1/reconciliation/release"),
        ("metric ledgerd_service_chain_up", "label chain"),
        ("configuration carrier.toml", "daily_summary"),
        ("configuration carrier.toml [mail]", "host"),
        ("configuration carrier.toml [node]", "retention"),
        ("error codes", "allowance-exceeded"),
        ("function ledgerd.remote.Client.submit", "records"),
        ("class ledgerd.remote.Client", "stream_body"),
    ],
)
def test_a_removed_part_is_a_break(current, name, part):
    assert breaks(RELEASED, {**current, name: current[name] - {part}}) == [f"{name}: {part} is missing"]


def test_a_new_required_option_is_a_break(current):
    name = "required by ledgerctl keygen"
    assert breaks(RELEASED, {**current, name: current[name] | {"--curve"}}) == [f"{name}: --curve is new"]


def test_each_route_that_the_service_loses_is_a_break(monkeypatch):
    monkeypatch.setattr(gateway, "ROUTES", ())
    monkeypatch.setattr(gateway, "service_document", gateway.service_document.__wrapped__)
    lines = breaks(RELEASED, take_snapshot(Path(__file__).parents[2]))
    lost_routes = [line for line in lines if line.startswith("service route ")]
    assert "service route POST /v1/payments is missing" in lost_routes
    assert len(lost_routes) >= 95
