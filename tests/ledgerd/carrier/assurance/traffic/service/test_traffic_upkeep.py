"""The traffic of chains that do not run."""

import asyncio
from operator import methodcaller
from threading import Event
from types import SimpleNamespace

import duckdb
import pytest

from ledgerd.carrier.assurance.detectors.history import Period
from ledgerd.carrier.assurance.traffic.leg_reader import Span
from ledgerd.carrier.assurance.traffic.service import traffic_upkeep
from ledgerd.carrier.billing.legs.call_database import FILE_NAME
from ledgerd.carrier.upgrades.settlement_database import SINCE_FORMAT_2, SINCE_FORMAT_3
from tests.ledgerd.carrier.upgrades.database_of_format_2 import SCHEMA


def chain_of_release_1_2(folder, direction, price):
    folder.mkdir()
    with duckdb.connect(folder / FILE_NAME) as db:
        db.execute(SCHEMA + SINCE_FORMAT_2 + SINCE_FORMAT_3)
        db.execute("INSERT INTO about (format, last_id) VALUES (4, 1)")
        db.execute(
            """INSERT INTO settled BY NAME SELECT ? AS partner, ? AS direction, ? AS price_ours, 'matched' AS outcome,
                5 AS start_ms, 60000 AS talk_ms_ours, 7 AS transit_key, repeat('a', 64) || '/0' AS record_ours""",
            [folder.name, direction, price],
        )
    return SimpleNamespace(name=folder.name, settlement=folder, is_closed=True)


async def check_while_learning(traffic):
    has_begun, is_checked, units = Event(), Event(), []

    def learn(calls):
        has_begun.set()
        assert is_checked.wait(60)
        units.extend(calls.fetch_rows(f"SELECT units FROM {calls.history_sql('past_spending', Period(0, 9))}"))

    learning = asyncio.create_task(traffic.learn(Span(0, 9), learn))
    assert await asyncio.to_thread(has_begun.wait, 60)
    await traffic.check(lambda calls, _: calls.load(0, 1_000))
    assert await traffic.catch_up()
    is_checked.set()
    await learning
    assert units == [(30_000,)]


@pytest.mark.slow
async def test_closed_chains_are_read_and_an_unreadable_one_is_named(tmp_path, monkeypatch):
    monkeypatch.setattr(traffic_upkeep, "WAIT_S", 60)
    sides = {"beta": ("incoming", 3), "gamma": ("outgoing", 1), "delta": ("outgoing", 9)}
    chains = [chain_of_release_1_2(tmp_path / name, *side) for name, side in sides.items()]
    (tmp_path / "delta" / FILE_NAME).write_bytes(b"damaged")
    carrier = SimpleNamespace(
        traffic=tmp_path / "traffic-sums.duckdb",
        exchange_rates=tmp_path / "exchange-rates.json",
        chains_path=tmp_path,
        chains=lambda: chains,
    )
    traffic = traffic_upkeep.TrafficService(SimpleNamespace(carrier=carrier, chains={}))
    async with traffic.running():
        for _ in range(2):
            await check_while_learning(traffic)
            query = "SELECT customer, supplier, revenue - cost FROM transit_sums"
            rows = await traffic.read(methodcaller("fetch_rows", query))
            assert (rows, traffic.missing_chains, traffic.problem) == ([("beta", "gamma", 20_000)], ["delta"], "")
            async with traffic.paused():
                waiting = asyncio.create_task(traffic.read(lambda table: table.legs.count_legs(Span(0, 9))))
                traffic.delete()
                await asyncio.sleep(0)
                assert not list(tmp_path.glob("traffic*"))
            assert await waiting == (2, 2)
