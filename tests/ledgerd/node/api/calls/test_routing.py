"""What a node knows of the quality of places: it asks its table of final records."""

from collections import Counter, defaultdict

from ledger.cdr import Leg
from ledgerd.node.api.calls import routing
from ledgerd.node.api.calls.routing import RouteQualityCache
from tests.integration.api_node import MEMBER, ApiNode
from tests.ledgerd.node.api.records.table.kit import RECORDS, count, opened, take


async def test_quality_comes_from_final_records(tmp_path, monkeypatch):
    node = ApiNode()
    for start in (0, 20, 40):
        await take(node, start)
    table = opened(node, tmp_path / "records")
    monkeypatch.setattr(routing, "HOUR_MS", 1 << 40)  # the calls are of a fixed day
    heard = RouteQualityCache(table)
    assert heard.cached_quality(MEMBER) == {}
    assert heard._refreshing is not None
    await heard._refreshing
    rated = [
        ((one.quality.method, one.quality.kind, one.quality.band), one.energy.grid_zone, one.quality.mean.mos_milli)
        for one in RECORDS
        if one.leg is Leg.TERMINATING and one.quality is not None and one.energy is not None
    ]
    ((usual, _),) = Counter(scale for scale, _, _ in rated).most_common(1)
    zones = defaultdict(list)
    for scale, zone, mos_milli in rated:
        if scale == usual:
            zones[zone].append(mos_milli)
    expected = {zone: (sum(all_mos) // len(all_mos), len(all_mos)) for zone, all_mos in zones.items()}
    assert expected
    assert {zone: (known.mos_milli, known.records) for zone, known in heard.cached_quality(MEMBER).items()} == expected
    assert count(table) == len(RECORDS)
    table.close()
