"""Erasure receipts in the API and in ``ledgerctl erasures``."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from ledger.codec import encode
from ledger.readable_json import to_readable
from ledger.state.erasures import ERASURE_PREFIX, REQUEST, ErasureNote, ErasureNotes, make_erasure_note
from ledger.storage.store import WriteBatch
from ledger.transaction import Kind, make_transaction, tx_id_of
from ledgerd.agent.delivery.erasure_reporter import ErasureReporter
from ledgerd.agent.delivery.node_client import NodeClient
from ledgerd.agent.delivery.node_selection import NodeSelector
from ledgerd.agent.delivery.outbox import Signer
from ledgerd.base.runtime.clock import LedgerClock
from ledgerd.cli.agent.vault_verify import VerificationResult, compare_erasures
from ledgerd.cli.ledgerctl import app as ledgerctl
from ledgerd.records.vault.erasure_reports import ErasureTransaction
from tests.integration.api_node import KEY, MEMBER, NOW_MS, ApiNode
from tests.integration.node.api.api_kit import AUTH, Api, serving
from tests.ledgerd.records.vault.erasure_kit import ANNA, Keeper

ASKED = make_erasure_note(REQUEST, ("2026-03", "2026-03"), 3, NOW_MS)
KEPT = make_erasure_note("18 months", ("2025-04", "2025-04"), 812_345, NOW_MS)


@pytest.fixture
async def api(tmp_path: Path) -> Any:
    async with serving(tmp_path, ApiNode(version=2)) as api:
        yield api


async def hand_in(api: Api, *parts: ErasureNote) -> str:
    """Hand in a transaction and let its block become final; return its id."""
    made = make_transaction(
        [encode(ErasureNotes([*parts]))],
        key=KEY,
        member_id=MEMBER,
        chain_id=api.node.chain_id,
        created_ms=api.node.now_ms,
        expires_ms=api.node.now_ms + 60_000,
        kind=Kind.ERASURE,
    )
    headers = {**AUTH, "Content-Type": "application/msgpack"}
    async with api.client.post("/v1/transactions", data=encode(made), headers=headers) as response:
        status, answer = await api.answer("post", "/v1/transactions", response)
    assert status == 201, answer
    await api.node.tick(3)
    return tx_id_of(made.envelope).hex()


async def test_final_erasures_are_listed_newest_first(api: Api) -> None:
    assert (await api.get("/v1/erasures"))[1] == {
        "from_height": 1,
        "final_height": 0,
        "erasures": [],
        "is_more": False,
    }
    first, second = await hand_in(api, ASKED, KEPT), await hand_in(api, KEPT)
    _, found = await api.get("/v1/erasures?count=1")
    assert found["is_more"]
    (latest,) = found["erasures"]
    assert (latest["tx_id"], latest["member_id"], latest["erased"]) == (second, MEMBER, [to_readable(KEPT)])
    _, found = await api.get(f"/v1/erasures?before={latest['height']}")
    assert ([one["tx_id"] for one in found["erasures"]], found["is_more"]) == ([first], False)
    _, shown = await api.get(f"/v1/transactions/{first}")
    assert shown["payload"] == {"erased": [to_readable(ASKED), to_readable(KEPT)]}
    assert shown["promise"]["height"] == found["erasures"][0]["height"]
    assert (await api.get("/v1/erasures?member_id=carrier-b"))[1]["erasures"] == []
    assert (await api.get("/v1/erasures?before=x"))[0] == 400


async def test_erasures_command_prints_a_readable_list(api: Api) -> None:
    url = str(api.client.make_url("")).rstrip("/")

    async def say(*arguments: str) -> str:
        done = await asyncio.to_thread(CliRunner().invoke, ledgerctl, ["erasures", *arguments, "--node", url])
        assert done.exit_code == 0, done.output
        return " ".join(done.output.split())

    assert await say() == "no erasures on the chain"
    tx_id = await hand_in(api, ASKED, KEPT)
    said = await say(MEMBER)
    assert f"{MEMBER} 2026-11-21 request 2026-01 to 2026-12 up to 100 1 {tx_id}" in said
    assert f"{MEMBER} 2026-11-21 18 months 2025-04 up to 820,000 1 {tx_id}" in said
    assert await say("carrier-b") == "no erasures on the chain for carrier-b"


async def test_a_damaged_row_is_the_stores_fault(api: Api) -> None:
    api.node.store.write(WriteBatch([(ERASURE_PREFIX + bytes(40), b"\x90")]))
    status, problem = await api.get("/v1/erasures")
    assert (status, problem["type"]) == (503, "urn:ledgerd:problem:store-damaged")


async def test_agent_reports_erasures_to_the_node_and_verifies_receipts(api: Api, tmp_path: Path) -> None:
    keeper, node = Keeper(tmp_path / "agent"), api.node
    keeper.put(1)
    keeper.vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOW_MS)
    url = str(api.client.make_url("")).rstrip("/")
    asking = NodeClient(lambda: AUTH["Authorization"].removeprefix("Bearer "), lambda _, reason: reason)
    asking.open([url])
    clock = LedgerClock(wall_ms=node.clock, steady_ms=node.clock)
    clock.set_to_node_time(node.now_ms)
    telling = ErasureReporter(
        keeper.vault.erasure_reports,
        NodeSelector([url], lambda: 0.0),
        signer=Signer(KEY, member_id=MEMBER, chain_id=node.chain_id, parameters=node.genesis.parameters),
        clock=clock,
        ask=asking.ask,
        version=lambda: 2,
        steady_ms=node.clock,
    )

    async def verify() -> VerificationResult:
        found = VerificationResult()
        await asyncio.to_thread(compare_erasures, keeper.vault, url, found)
        return found

    (late,) = (await verify()).open
    assert "no receipt yet for 1 erasure;" in late
    while await telling.report_next():
        await node.tick()
    await asking.close()
    assert await verify() == VerificationResult(good=["chain: found 1 receipt for this vault's erasures"])
    (told,) = (await api.get("/v1/erasures"))[1]["erasures"]
    assert told["erased"] == [to_readable(make_erasure_note(REQUEST, ("2026-11", "2026-11"), 1, NOW_MS))]
    forged = ErasureTransaction(bytes(32), keeper.vault.erasure_reports.final_reports()[0].raw, 0)
    with keeper.vault.transaction() as db:
        db.execute("INSERT INTO erasure_receipt (tx_id, raw, expires_ms, is_final) VALUES (?, ?, ?, 1)", forged)
    assert "1 erasure receipt missing" in (await verify()).wrong[0]
    keeper.vault.close()
