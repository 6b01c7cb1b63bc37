"""Programs written against a release keep working: nothing that it had disappears, and nothing new is required."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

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
        ("command ledger-settle files", "--differences="),
        ("configuration node", "peers"),
        ("route GET /v1/records", "query limit"),
        ("route GET /v1/records", "503"),
        ("schema Status", 'sync.state.="stalled"'),
        ("schema Point", "height.:integer"),
        ("metric ledgerd_pool_records", "gauge"),
        ("error codes", "allowance-exceeded"),
        ("function node.client.Client.submit", "documents"),
        ("class node.client.Client", "pieces"),
    ],
)
def test_a_removed_part_is_a_break(current, name, part):
    assert breaks(RELEASED, {**current, name: current[name] - {part}}) == [f"{name}: {part} is missing"]


def test_a_new_required_option_is_a_break(current):
    name = "required by ledgerctl keygen"
    assert breaks(RELEASED, {**current, name: current[name] | {"--curve"}}) == [f"{name}: --curve is new"]
