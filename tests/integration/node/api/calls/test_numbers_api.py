"""Number ranges: assigning them with ``ledgerctl numbers``, and reading them from the API."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from ledger.genesis import GenesisMember, MemberKey
from ledgerd.base.runtime.keyfile import write_key
from ledgerd.cli.ctl import numbers
from ledgerd.cli.ledgerctl import app as ledgerctl
from ledgerd.governance import governance
from tests.integration.api_node import KEY, MEMBER, STRANGER, ApiNode, make_genesis
from tests.integration.node.api.api_kit import AUTH, Api, serving

GENESIS = make_genesis(version=2)
BOTH = replace(
    GENESIS, members=[GENESIS.members[0], GenesisMember("carrier-b", 1, [MemberKey(STRANGER.public_key, 7)], None)]
)
"""Two members of one weight: what concerns all needs both."""
Say = Callable[..., Awaitable[str]]


@pytest.fixture
async def api(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Api]:
    """Serve a node whose blocks come by themselves, at its own time."""
    node = ApiNode(version=2, genesis=BOTH)
    await node.tick()
    monkeypatch.setattr(governance, "clock", SimpleNamespace(now_ms=lambda: node.now_ms))
    clock = SimpleNamespace(time_ns=lambda: node.now_ms * 1_000_000, monotonic=time.monotonic, sleep=time.sleep)
    monkeypatch.setattr(numbers, "time", clock)

    async def run() -> None:
        while True:
            await asyncio.sleep(0.02)
            await node.tick()

    async with serving(tmp_path, node) as api:
        running = asyncio.create_task(run())
        yield api
        running.cancel()


@pytest.fixture
def say(api: Api, tmp_path: Path) -> Say:
    """Run a command; ``by``: whose key signs it, where one does."""
    for name, key in ((MEMBER, KEY), ("carrier-b", STRANGER)):
        write_key(tmp_path / f"{name}.pem", key)
    url = str(api.client.make_url("")).rstrip("/")

    async def run(*arguments: str, by: str = "", status: int = 0) -> str:
        signing = [
            "--submit-key" if "warn" in arguments else "--governance-key",
            str(tmp_path / f"{by}.pem"),
            "--token",
            AUTH["Authorization"].removeprefix("Bearer "),
        ]
        options = [*(signing if by else []), "--url", url]
        environment = {"COLUMNS": "200"}
        done = await asyncio.to_thread(
            CliRunner().invoke, ledgerctl, ["numbers", *arguments, *options], env=environment
        )
        assert done.exit_code == status, (done.output, done.exception)
        return " ".join(done.output.split()) if status == 0 else str(done.exception)

    return run


async def test_numbers_commands_grant_delegate_and_release_ranges(api: Api, say: Say) -> None:
    assert await say("list") == "no numbers have been granted"
    said = await say("grant", MEMBER, "+44", "0049", by=MEMBER)
    approved = f"1 of 2 members approved granting +44 (GB), +49 (DE) to {MEMBER}: {MEMBER}"
    assert f"{approved}, with a total weight of 1 (2 needed)" in said
    assert f"Other members can approve it with: ledgerctl numbers grant {MEMBER} +44 +49" in said
    assert "+49 (DE) carrier-a carrier-a 1 of 2" in await say("list")
    said = await say("grant", MEMBER, "+44", by="carrier-b")
    assert f", {MEMBER} serves +44 (GB)" in said
    # From here on it needs nobody for numbers below.
    assert ", carrier-b serves +4420 (GB)" in await say("grant", "carrier-b", "44-20", by=MEMBER)
    assert "treated as forged" in await say("announce", "+44 (0)20", by="carrier-b")
    assert "accepts calls at sip:gw.b.example" in await say(
        "points", "lon-1", "gw.b.example", "--zone", "GB", by="carrier-b"
    )
    assert "hang up" in await say("warn", "+44 207", "one_ring", by=MEMBER)
    said = await say("lookup", "+44 20 7183 8750")
    assert (
        "carrier-b serves this number as part of the range +4420 (GB), granted by carrier-a "
        "carrier-b announces every call" in said
    )
    assert "sip:gw.b.example lon-1 GB hundreds" in said
    assert "carrier-a these numbers ring once and hang up" in said
    assert "carrier-a serves this number" in await say("lookup", "+44 161 496 0000")
    assert await say("lookup", "+33 1 99 00 12 34") == "No member serves this number"
    assert "return to the enclosing range" in await say("release", "+4420", by=MEMBER)
    assert "carrier-a serves this number" in await say("lookup", "+44 20 7183 8750")
    assert "withdrew its one-ring warning" in await say("warn", "+44207", "one-ring", "--withdraw", by=MEMBER)
    assert "no longer accepts calls at lon-1" in await say("points", "lon-1", "--remove", by="carrier-b")
    listed = json.loads(await say("list", "--json"))
    assert [one["prefix"] for one in listed["ranges"]] == ["44"]
    assert (listed["points"], listed["warnings"], [one["prefix"] for one in listed["wishes"]]) == ({}, [], ["49"])


async def test_invalid_range_is_refused(say: Say) -> None:
    for text, why in (
        ("020 7183", "missing country code"),
        ("+44 20 7183 8750", "never be stored on the chain"),
        ("london", "invalid telephone number"),
        ("", "invalid telephone number"),
    ):
        assert why in await say("grant", MEMBER, text, by=MEMBER, status=1)
    assert "unknown reason" in await say("warn", "+44", "boredom", by=MEMBER, status=1)
    assert "no such point" in await say("points", "lon-1", "--remove", by=MEMBER, status=1)


async def test_ranges_are_paged(api: Api, say: Say) -> None:
    await say("grant", MEMBER, "all", by=MEMBER)
    await say("grant", MEMBER, "all", by="carrier-b")
    await say("grant", "carrier-b", *(f"+44{number}" for number in range(10, 30)), by=MEMBER)
    found: list[Any] = []
    for size, is_more in ((8, True), (8, True), (5, False)):
        _, answer = await api.get("/v1/numbers?count=8" + (f"&after={found[-1]}" if found else ""))
        assert (len(answer["ranges"]), answer["is_more"]) == (size, is_more)
        found += [one["prefix"] for one in answer["ranges"]]
    assert found == ["", *(f"44{number}" for number in range(10, 30))]
    _, answer = await api.get("/v1/numbers?member_id=carrier-b&under=%2B441&count=3")
    assert ([one["prefix"] for one in answer["ranges"]], answer["is_more"]) == (["4410", "4411", "4412"], True)
    assert (await api.get("/v1/numbers?under=020"))[0] == 400
    assert (await api.get("/v1/numbers/020"))[0] == 400
    for name in ("wishes", "points", "warnings"):
        assert (await api.get(f"/v1/numbers/{name}"))[0] == 200
