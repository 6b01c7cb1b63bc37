"""The questions of docs/settle/analysis.md, asked of an export, beside the same answers reckoned from the records."""

import asyncio
import re
from collections import defaultdict
from itertools import islice
from pathlib import Path
from statistics import mean
from typing import Any

import duckdb
import msgspec
import pytest
from aiohttp.test_utils import TestServer
from harness.synthetic_records import Traffic, generate_records
from typer.testing import CliRunner

from ledger.cdr import CallRecord, Leg, talk_ms
from ledger.codec import encode
from ledgerd.cli import ledgerctl
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from tests.integration.api_node import MEMBER, NOW_MS, ApiNode, sign

TEXT = (Path(__file__).parents[3] / "docs" / "settle" / "analysis.md").read_text()
QUESTIONS = dict(re.findall(r"^## (.+?)\n.*?```sql\n(.+?)```", TEXT, flags=re.MULTILINE | re.DOTALL))
RECORDS = list(islice(generate_records(Traffic(seed=8, start_ms=NOW_MS - 3 * 3_600_000)), 400))
TWICE = next(record for record in RECORDS if talk_ms(record) > 0)
OTHER_CALL_ID = msgspec.structs.replace(TWICE, call_commitment=bytes(16))


@pytest.fixture
async def ask(tmp_path, monkeypatch):
    """Return what answers a question of the document by the first words of its heading."""
    monkeypatch.chdir(tmp_path)
    node = ApiNode()
    async with TestServer(make_app(node, ApiParts(now_ms=node.clock))) as server:
        for records in (RECORDS, [TWICE, OTHER_CALL_ID]):
            await node.submit_transactions([encode(sign([encode(record) for record in records]))])
            await node.tick(3)
        url = str(server.make_url("")).rstrip("/")
        for options in (["calls.parquet", "--counts", "any"], ["calls.csv", "--sip", "4xx"]):
            command = ["export", *options, "--url", url]
            done = await asyncio.to_thread(CliRunner().invoke, ledgerctl.app, command)
            assert done.exit_code == 0

    def answer(heading: str, source: str = "'calls.parquet'") -> list[dict[str, Any]]:
        (sql,) = [sql for title, sql in QUESTIONS.items() if title.startswith(heading)]
        found = duckdb.sql(sql.replace("'calls.parquet'", source))
        return [dict(zip(found.columns, row, strict=True)) for row in found.fetchall()]

    return answer


def by_leg(records: list[CallRecord]) -> dict[str, list[CallRecord]]:
    found = defaultdict(list)
    for record in records:
        found[record.leg.name.lower()].append(record)
    return found


def test_analysis_page_has_five_queries():
    assert len(QUESTIONS) == 5


async def test_a_csv_file_without_any_quality_or_energy_answers_too(ask):
    """DuckDB takes a column without values for text, which it does not add up."""
    (reading,) = re.findall(r"^    (read_csv\(.+\))$", TEXT, flags=re.MULTILINE)
    for heading in QUESTIONS:
        ask(heading, reading)
    assert sum(row["attempts"] for row in ask("How many calls are answered", reading)) > 0


async def test_voice_quality_query_returns_call_counts_and_mean_mos(ask):
    rows = ask("What is the voice quality")
    measured = [record for record in [*RECORDS, OTHER_CALL_ID] if record.quality]
    assert sum(row["calls"] for row in rows) == len(measured)
    total = sum(row["calls"] * row["mos_mean"] for row in rows) / len(measured)
    assert total == pytest.approx(mean(r.quality.mean.mos_milli for r in measured if r.quality) / 1000, abs=0.01)
    assert all(row["mos_of_the_worst_twentieth"] <= row["mos_mean"] for row in rows if row["calls"] > 20)
    assert all(row["hour"].minute == 0 for row in rows)


async def test_answer_rate_query_matches_the_records_of_each_leg(ask):
    rows = {row["leg"]: row for row in ask("How many calls are answered")}
    for leg, records in by_leg([*RECORDS, OTHER_CALL_ID]).items():
        talks = [talk_ms(record) / 1000 for record in records if talk_ms(record)]
        delivered = [record for record in records if record.sip_code in {200, 480, 486, 487, 600, 603}]
        assert rows[leg] == {
            "carrier": MEMBER,
            "leg": leg,
            "attempts": len(records),
            "answer_seizure_percent": pytest.approx(100 * len(talks) / len(records), abs=0.051),
            "network_efficiency_percent": pytest.approx(100 * len(delivered) / len(records), abs=0.051),
            "mean_call_s": pytest.approx(mean(talks), abs=0.051),
        }


async def test_carbon_query_sums_co2_by_grid_zone(ask):
    rows = ask("What do calls cost")
    energies = [record.energy for record in [*RECORDS, OTHER_CALL_ID] if record.energy]
    grams = defaultdict(float)
    for energy in energies:
        grams[energy.grid_zone] += energy.co2_ug / 1e6
    assert sum(row["calls"] for row in rows) == len(energies)
    for zone, co2_g in grams.items():
        assert sum(row["co2_g"] for row in rows if row["grid_zone"] == zone) == pytest.approx(co2_g, abs=0.2)
    assert [row["co2_g"] for row in rows] == sorted((row["co2_g"] for row in rows), reverse=True)


async def test_missing_quality_query_counts_unmeasured_answered_calls(ask):
    rows = ask("Which answered calls have no quality")
    missing = [record for record in [*RECORDS, OTHER_CALL_ID] if talk_ms(record) and record.quality is None]
    assert sum(row["without_quality"] for row in rows) == len(missing) > 0
    assert all(0 < row["without_quality_percent"] <= 100 for row in rows)


async def test_which_calls_were_recorded_more_than_once(ask):
    (row,) = ask("Which calls were recorded more than once")
    place = RECORDS.index(TWICE)
    assert (row["leg"], row["talk_s"], row["records"], row["counted"]) == (
        Leg(TWICE.leg).name.lower(), talk_ms(TWICE) / 1000, 3, 2,
    )  # fmt: skip
    assert [int(found.partition("/")[2]) for found in row["places"]] == [place, 0, 1]
