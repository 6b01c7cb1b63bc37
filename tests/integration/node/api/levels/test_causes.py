"""The causes of a breach and the private export, from posted CDRs on a plain node without trunks."""

import asyncio
import csv
import json
import stat
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import pytest
from typer.testing import CliRunner

import ledgerd
from ledger.cdr import read_record
from ledger.util.time_units import DAY_MS
from ledgerd.cli import ledgerctl
from ledgerd.governance.levels.tally import date_of
from ledgerd.node.api.levels import causes
from ledgerd.node.api.views import find_transaction
from tests.integration.api_node import MEMBER, NOW_MS, ApiNode
from tests.integration.node.api.api_kit import AUTH, OWNER, PRIVATE, Api, call_record, serving
from tests.integration.node.api.governance.kit import OTHER, adopt, governed_genesis, voters
from tests.integration.node.api.levels.test_levels import Chain

TODAY = date_of(NOW_MS // DAY_MS)
YESTERDAY = date_of(NOW_MS // DAY_MS - 1)
FAULTY = "203.0.113.3"
FORGOTTEN = "+442071838750"


class Call(NamedTuple):
    number: int
    day: str
    hour: int
    gateway: str
    source: str
    caller: str
    callee: str
    is_bad: bool

    def cdr(self) -> dict[str, str]:
        start_s = (NOW_MS // DAY_MS - (self.day == YESTERDAY)) * 86_400 + self.hour * 3_600
        return {
            "call_id": f"=call-{self.number}", "from_tag": "1", "sip_code": "200", "start_time": str(start_s),
            "end_time": str(start_s + 60), "from": f"sip:{self.caller}@a.example", "to": f"sip:{self.callee}@b.example",
            "src_ip": self.source, "dst_ip": self.gateway, "mos_avg": "2.5" if self.is_bad else "4.3",
            "packets_a": "3000", "packets_b": "3000",
        }  # fmt: skip


def make_calls() -> list[Call]:
    """Return calls whose faulty gateway was fixed after the first day."""
    random = Random(3)
    calls = []
    for number in range(300):
        day = random.choice([YESTERDAY, TODAY])
        gateway = f"203.0.113.{random.choice([1, 1, 1, 1, 2, 3])}"
        is_bad = random.random() < (0.8 if (gateway, day) == (FAULTY, YESTERDAY) else 0.02)
        caller = FORGOTTEN if number % 30 == 0 else f"+4420794{number:05}"
        callee = random.choice(["+4930901820", "+33199001234", "+12125550123"])
        calls.append(Call(number, day, random.randrange(2), gateway, f"10.0.0.{number % 4}", caller, callee, is_bad))
    return calls


CALLS = make_calls()


@pytest.fixture
async def chain(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Chain]:
    monkeypatch.setattr(causes, "SLICE_CALLS", 70)
    async with serving(tmp_path, ApiNode(genesis=governed_genesis(epoch_slots=100_000))) as api:
        first, second = voters(api, tmp_path)
        await adopt(second, await first.propose("level", "propose", "good-calls", "mos < 3.6", "--max", "5%"))
        for start in range(0, len(CALLS), 10):
            status, answer = await api.post("/v1/ingest/kamailio", [call.cdr() for call in CALLS[start : start + 10]])
            assert status == 201, answer
            await api.node.tick(2)
        chain = Chain(api, first, second, tmp_path)
        await chain.submit(OTHER, [call_record(1), call_record(2)])
        yield chain


@pytest.fixture
def api(chain: Chain) -> Api:
    return chain.api


def url_of(api: Api) -> str:
    return str(api.client.make_url("")).rstrip("/")


async def ask(api: Api, first: str = YESTERDAY) -> dict[str, Any]:
    async with ledgerd.AsyncClient(url_of(api), PRIVATE) as client:
        return await client.level_causes("good-calls", from_=first, to=TODAY)


async def run(api: Api, *words: object, token: str = PRIVATE) -> Any:
    return await asyncio.to_thread(
        CliRunner().invoke, ledgerctl.app, [*map(str, words), "--url", url_of(api), "--token", token]
    )


def check(answer: dict[str, Any], calls: list[Call], erased: str = "") -> None:
    names = {
        "gateway": lambda call: "(erased)" if call.caller == erased else call.gateway,
        "source": lambda call: "(erased)" if call.caller == erased else call.source,
        "prefix": lambda call: "(erased)" if call.caller == erased else call.callee[:5],
        "codec": lambda _call: "(unknown)",
        "hour": lambda call: f"{call.hour:02}:00-{call.hour:02}:59",
    }
    assert (answer["covered"], answer["analysed"]) == (len(calls), len(calls))
    assert [ranking["by"] for ranking in answer["rankings"]] == list(names)
    for ranking in answer["rankings"]:
        covered = Counter(map(names[ranking["by"]], calls))
        bad = Counter(names[ranking["by"]](call) for call in calls if call.is_bad)
        expected = {name: (count, bad[name], bad[name] - count // 20) for name, count in covered.items()}
        assert {row["name"]: (row["covered"], row["bad"], row["excess"]) for row in ranking["groups"]} == expected
        above = [max(0, row["excess"]) for row in ranking["groups"]]
        assert above == sorted(above, reverse=True)


async def test_groups_match_the_calls_and_respect_erasures(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    """The faulty gateway comes first until it is fixed, and an erased person's calls name no gateway or prefix."""
    answer = await ask(api)
    check(answer, CALLS)
    assert answer["rankings"][0]["groups"][0]["name"] == FAULTY
    check(await ask(api, TODAY), [call for call in CALLS if call.day == TODAY])
    printed = " ".join((await run(api, "level", "why", "good-calls", "--from", YESTERDAY)).output.split())
    assert f"gateway covered bad share above the limit {FAULTY}" in printed
    await asyncio.to_thread(erase, api)
    monkeypatch.setattr(causes, "WAIT_S", 0.001)
    check(await ask(api), CALLS, erased=FORGOTTEN)

    monkeypatch.setattr(causes, "SAMPLE_CALLS", 150)
    sampled = await ask(api)
    assert (sampled["covered"], sampled["days"]) == (len(CALLS), answer["days"])
    assert 0 < sampled["analysed"] == sum(row["covered"] for row in sampled["rankings"][0]["groups"]) < len(CALLS)
    assert "from a sample of" in (await run(api, "level", "why", "good-calls", "--from", YESTERDAY)).output

    path = "/v1/levels/why?level=good-calls"
    assert [(await api.get(path, **headers))[0] for headers in ({}, AUTH)] == [401, 403]
    for query, where in (
        ("from=2026-02-30", "from"),
        ("to=today", "to"),
        (f"from={TODAY}&to={YESTERDAY}", "from"),
        ("from=2020-01-01", "from"),
    ):
        status, problem = await api.get(f"{path}&{query}", **OWNER)
        assert (status // 100, problem["field"]) == (4, where)
    assert "good-calls" in str((await run(api, "level", "why", "good")).exception)


def erase(api: Api) -> None:
    api.vault.erasure.erase_party(FORGOTTEN, reason="request", now_ms=NOW_MS)


async def test_private_export_has_own_fields_for_its_owner_only(api: Api, tmp_path: Path) -> None:
    """Each own row gets its call's fields, without erased ones, in a file that other users cannot read."""
    await asyncio.to_thread(erase, api)
    out = tmp_path / "out"
    out.mkdir()
    assert "private" in str(
        (await run(api, "export", out / "no.csv", "--private", token=AUTH["Authorization"][7:])).exception
    )
    for target in ("calls.jsonl", "calls.csv", "days/"):
        done = await run(api, "export", f"{out}/{target}", "--private")
        assert done.exit_code == 0, done.exception
    assert (await run(api, "export", out / "none.csv", "--private", "--sip", "486")).exit_code == 0
    files = [path for path in out.rglob("*") if path.is_file()]
    assert [stat.S_IMODE(path.stat().st_mode) for path in files] == [0o600] * 5
    rows = [json.loads(line) for line in (out / "calls.jsonl").read_text().splitlines()]
    assert [(row["private"], row["callee"]) for row in rows if row["carrier"] == OTHER] == [(None, None)] * 2
    assert [
        (row["private"], row["caller"], row["call_id"], row["gateway"], row["source"], row["callee"], row["mos"] < 3)
        for row in rows
        if row["carrier"] == MEMBER
    ] == [
        ("erased", None, None, None, None, call.callee, call.is_bad)
        if call.caller == FORGOTTEN
        else ("stored", call.caller, f"=call-{call.number}", call.gateway, call.source, call.callee, call.is_bad)
        for call in CALLS
    ]
    assert list(csv.DictReader((out / "calls.csv").read_text().splitlines()))[1]["call_id"] == "'=call-1"
    assert "object store" in str((await run(api, "export", "memory://calls.csv", "--private")).exception)


async def test_private_fields_belong_to_the_place_of_the_record(api: Api, chain: Chain, tmp_path: Path) -> None:
    """In any order of places, a duplicate and a call that bypassed the vault get no other record's fields."""

    async def find_own_places() -> list[tuple[str, int]]:
        await api.node.settle()
        exported = await run(api, "export", tmp_path / "calls.jsonl", "--counts", "any", "--force")
        assert exported.exit_code == 0, exported.exception
        rows = map(json.loads, (tmp_path / "calls.jsonl").read_text().splitlines())
        return [(row["tx_id"], row["index"]) for row in rows if row["carrier"] == MEMBER]

    originals = await find_own_places()
    _, transaction = find_transaction(api.node, bytes.fromhex(originals[0][0]))
    await chain.submit(MEMBER, [read_record(transaction.items[0]), call_record(3)])
    places = await find_own_places()
    expected = [*(("stored", f"=call-{call.number}") for call in CALLS), ("not stored", None), ("not stored", None)]
    cases = 2 * list(zip(places, expected, strict=True))
    Random(1).shuffle(cases)
    wanted = [{"tx_id": tx_id, "index": index} for (tx_id, index), _ in cases]
    _, answer = await api.post("/v1/records/private", {"records": wanted}, **OWNER)
    assert [(fields["private"], fields["call_id"]) for fields in answer["records"]] == [result for _, result in cases]

    for missing in ({"tx_id": originals[0][0], "index": 10}, {"tx_id": "0" * 64, "index": 0}):
        status, _ = await api.post("/v1/records/private", {"records": [*wanted, missing]}, **OWNER)
        assert status == 404
