"""Where to send a call: ``/v1/route`` ranks a carrier's points of interconnection by carbon and by voice quality."""

from itertools import islice
from typing import Any

import pytest
from harness.synthetic_records import Traffic, generate_records
from msgspec.structs import replace

from ledger.cdr import CallRecord, Leg, QualityMethod
from ledger.codec import encode
from ledger.models import carbon, energy
from ledger.models.tables import INTENSITY_MG_PER_KWH
from ledger.transaction import make_transaction
from ledgerd.node.api.calls import routing
from tests.integration.api_node import KEY, MEMBER
from tests.integration.node.api.api_kit import AUTH, Api
from tests.integration.node.api.calls.test_numbers_api import Say, api, say
from tests.kits.waiting import until

__all__ = ["api", "say"]

POINTS = {"austin": "US-TX", "nowhere": "", "oslo": "NO", "warsaw": "PL"}


async def route(api: Api, carbon_percent: int) -> list[dict[str, Any]]:
    """Return the points of the carrier that serves a number, as the node ranks them."""
    status, answer = await api.get(f"/v1/route?callee=%2B442071838750&carbon={carbon_percent}", **AUTH)
    assert (status, answer["carbon_basis"]) == (200, "lifecycle")
    return list(answer["points"])


def carried_in(zone: str, record: CallRecord) -> CallRecord:
    """Return the record of the same call, had it been carried in another grid zone."""
    used = record.energy
    assert used is not None
    used_mj = energy.total_mj(used.device_mj, used.network_mj, used.server_mj, used.pue_milli)
    intensity = INTENSITY_MG_PER_KWH["ember-2026", zone]
    co2_ug = carbon.co2_ug(used_mj, intensity)
    return replace(record, energy=replace(used, grid_zone=zone, intensity_mg_per_kwh=intensity, co2_ug=co2_ug))


async def make_final(api: Api, records: list[CallRecord]) -> None:
    """Have records of the member that serves the number become final."""
    now_ms = api.node.now_ms
    times = {"created_ms": now_ms, "expires_ms": now_ms + 3_600_000}
    items = [encode(record) for record in records]
    signed = make_transaction(items, key=KEY, member_id=MEMBER, chain_id=api.node.chain_id, **times)
    (submitted,) = await api.node.submit_transactions([encode(signed)])
    assert submitted.status == "stored", submitted.error


@pytest.fixture
async def points(api: Api, say: Say) -> None:
    """Publish where the member that serves the number takes calls."""
    for member in (MEMBER, "carrier-b"):
        await say("grant", MEMBER, "+44", by=member)
    for name, zone in POINTS.items():
        await say("points", name, f"gw.{name}.example", *(("--zone", zone) if zone else ()), by=MEMBER)


@pytest.mark.usefixtures("points")
async def test_points_are_ranked_by_the_carbon_of_their_grid_zone(api: Api) -> None:
    # 691 mJ in the network for three minutes of G.711, at 28, 379, and 589 g/kWh.
    assert [(point["name"], point["co2_ug"]) for point in await route(api, 100)] == [
        ("oslo", 5),
        ("austin", 73),
        ("nowhere", None),
        ("warsaw", 113),
    ]


@pytest.mark.usefixtures("points")
async def test_points_are_ranked_by_the_quality_of_final_records(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(routing, "HOUR_MS", 1 << 40)  # the calls are of a fixed day
    monkeypatch.setattr(routing, "QUALITY_AGE_S_MAX", 0.0)
    traffic = Traffic(seed=5, start_ms=api.node.now_ms - 3 * 3_600_000)
    rated = [
        (record.quality.mean.mos_milli, record.end_ms, record)
        for record in islice(generate_records(traffic), 600)
        if record.leg is Leg.TERMINATING and record.quality and record.quality.method is QualityMethod.RTPENGINE_10
    ]
    records = [record for _, _, record in sorted(rated, key=lambda one: one[:2])]
    half = len(records) // 2
    await make_final(api, [carried_in("NO" if place < half else "PL", one) for place, one in enumerate(records)])

    async def measured_points():
        points = {point["name"]: point for point in await route(api, 0)}
        return points["warsaw"]["mos_records"] and points

    found = await until(measured_points, pause_s=0.1)
    assert (found["oslo"]["mos_records"], found["warsaw"]["mos_records"]) == (half, len(records) - half)
    assert found["oslo"]["mos_milli"] < found["warsaw"]["mos_milli"]
    assert (next(iter(found)), list(found)[-1]) == ("warsaw", "oslo")
    assert (await route(api, 100))[0]["name"] == "oslo"
