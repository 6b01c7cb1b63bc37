"""The agent on real sockets, with failing nodes and forced kills."""

import asyncio
import gc
import json
import os
import random
import shutil
import signal
import ssl
import subprocess
import sys
import time
from collections import Counter
from dataclasses import replace
from pathlib import Path

import aiohttp
import pytest
from harness.warm_start import run_program

from ledger.errors import ConfigError, StoreLocked
from ledgerd.agent.agent import Agent
from ledgerd.agent.chain_agent import AgentSettings
from ledgerd.agent.delivery import node_selection
from ledgerd.agent.delivery.outbox import Outbox
from ledgerd.agent.spool_processor import IntakePriority, SpoolProcessor
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import edit_tokens
from ledgerd.cdr.platforms.base import BODY_BYTES_MAX
from ledgerd.node.programs.ledgerd import running_node
from ledgerd.records.builder import CarrierProfile
from ledgerd.setup.config.options import Address, NodeConfig
from ledgerd.setup.development import make_development_chain
from tests.integration.agent.agent_kit import (
    NODE_TOKEN,
    AgentProcess,
    FakeNode,
    Proxy,
    agent_on,
    cdr,
    configure,
    dead_letters,
    running_agent,
    serving,
)
from tests.kits.tls_kit import write_certificate
from tests.kits.waiting import WAIT_S, until
from tests.ledgerd.agent.agent_kit import GENESIS, KEY, MEMBER, NODES, SECRET, World, record_key


@pytest.fixture(autouse=True)
def no_long_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.agent.program.ledger_agent.STOP_S", 0.3)
    monkeypatch.setattr("ledgerd.agent.delivery.delivery.FIRST_POLL_DELAY_MS", 10)
    monkeypatch.setattr("ledgerd.agent.delivery.delivery.IDLE_S", 0.02)
    monkeypatch.setattr("ledgerd.agent.agent.SigningPace.due_ms", lambda _pace, now_ms: now_ms + 10)
    monkeypatch.setattr(node_selection, "BACKOFF_MS_MIN", 4)
    monkeypatch.setattr(node_selection, "BACKOFF_MS_MAX", 30)


async def test_call_submitted_by_a_proxy_becomes_final(tmp_path: Path) -> None:
    node = FakeNode(World(tmp_path))
    async with serving(node) as url, agent_on(configure(tmp_path, url)) as (agent, proxy):
        assert await proxy.post(cdr(0)) == (202, {"status": 202, "outcome": "spooled"})
        status, answer = await proxy.post([cdr(number) for number in range(1, 450)])
        assert (status, Counter(result["outcome"] for result in answer["results"])) == (202, {"spooled": 449})
        await until(lambda: agent.backlog == 0)
        assert node.taken == {record_key(f"call-{number}") for number in range(450)}
        assert (
            agent.build_counters.built,
            agent.delivery_counters.stored,
            agent.delivery_counters.final,
            agent.delivery_counters.void,
        ) == (450, 450, 450, 0)


async def test_invalid_cdr_becomes_a_dead_letter_and_the_rest_are_delivered(tmp_path: Path) -> None:
    node = FakeNode(World(tmp_path))
    bad = cdr(2, end_time="yesterday")
    async with serving(node) as url, agent_on(config := configure(tmp_path, url)) as (agent, proxy):
        status, problem = await proxy.post(bad)
        assert (status, problem["field"], problem["actual"]) == (400, "end_time", "xxxxxxxxx")
        status, problem = await proxy.post([cdr(1), bad, cdr(3)])
        assert (status, problem["type"]) == (422, "urn:ledgerd:problem:not-all-kept")
        assert [result["status"] for result in problem["results"]] == [202, 400, 202]
        await until(lambda: agent.backlog == 0)
        assert node.taken == {record_key("call-1"), record_key("call-3")}
        assert agent.dead_letter_count == 1
    (letter,) = dead_letters(config)
    assert (json.loads(letter["document"]), letter["stage"]) == (bad, "intake")
    assert letter["reason"].startswith("end_time: invalid time")


@pytest.mark.parametrize("body", [b"[]", b'{"cdr": []}', b"[ ]\n"])
async def test_empty_batch_is_accepted(tmp_path: Path, body: bytes) -> None:
    async with agent_on(configure(tmp_path)) as (_, proxy):
        assert (await proxy.post(body))[0] == 202


@pytest.mark.parametrize(
    ("body", "headers", "status", "code"),
    [
        (b"{}", {}, 400, "field"),
        (b"nonsense", {}, 400, "encoding"),
        (b"\xff\xfe", {}, 400, "encoding"),
        (b"[1]", {}, 400, "field"),
        (b'{"call_id":"\xff"}', {}, 400, "field"),
        (b"[" * 100_000, {}, 400, "encoding"),
        (b"{}", {"Authorization": "Bearer wrong"}, 401, "unauthorized"),
        (b"{}", {"Authorization": ""}, 401, "unauthorized"),
        (b"{}", {"Authorization": "Bearer lt_reader"}, 403, "forbidden"),
        pytest.param(bytes(BODY_BYTES_MAX + 1), {}, 413, "too-large", id="too-large"),
        (b"{}", {"Content-Type": "text/csv"}, 415, "unsupported-media-type"),
        (b"{}", {"Content-Encoding": "gzip"}, 415, "unsupported-media-type"),
    ],
)
async def test_refused_post_gets_the_matching_status_and_problem_type(
    tmp_path: Path, body: bytes, headers: dict[str, str], status: int, code: str
) -> None:
    async with agent_on(configure(tmp_path)) as (agent, proxy):
        found, problem = await proxy.post(body, **headers)
        assert (found, problem["status"], problem["type"]) == (status, status, f"urn:ledgerd:problem:{code}")
        assert agent.backlog == 0
        assert agent.dead_letter_count == (status == 400)


async def test_changed_tokens_take_effect_without_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Those that proxies bring, and the one that is brought to the nodes."""
    monkeypatch.setattr("ledgerd.setup.config.reloading.CHECK_INTERVAL_S", 0.02)
    node = FakeNode(World(tmp_path))
    node.token = "lt_next"
    async with serving(node) as url, agent_on(configure(tmp_path, url)) as (agent, proxy):
        assert (await proxy.post(cdr(1)))[0] == 202
        await until(lambda: node.requests > 1)
        assert agent.backlog == 1
        (tmp_path / "token").write_text("lt_next\n")
        await until(lambda: agent.backlog == 0)
        with edit_tokens(tmp_path / "tokens.json") as tokens:
            del tokens[0]

        async def refusal():
            answer = await proxy.post(cdr(2))
            return answer[0] != 202 and answer

        answer = await until(refusal)
        assert (answer[0], answer[1]["detail"]) == (401, "Authorization: invalid token")


async def test_nearly_full_disk_is_reported_early(tmp_path: Path) -> None:
    async with agent_on(configure(tmp_path, reserve_mib=2**30)) as (agent, proxy):
        for documents in (cdr(1), [cdr(1), cdr(2)], {"bad": 1}, b"nonsense"):
            status, problem = await proxy.post(documents)
            assert (status, problem["type"]) == (507, "urn:ledgerd:problem:store-full")
        assert (agent.backlog, agent.dead_letter_count) == (0, 0)
        status, health = await proxy.get("/healthz")
        assert (status, json.loads(health)["status"]) == (503, "full")
        _, metrics = await proxy.get("/metrics")
        assert "ledger_agent_refused_records_total 4.0" in metrics
        assert "ledger_agent_has_room 0.0" in metrics


async def test_empty_backlog_means_everything_is_final(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The thread that empties the outbox was done some time before the event loop counted what was in it."""
    settle = Outbox.delete_final

    def settle_late(outbox: Outbox, *arguments) -> None:
        settle(outbox, *arguments)
        time.sleep(0.1)

    monkeypatch.setattr(Outbox, "delete_final", settle_late)
    async with serving(FakeNode(World(tmp_path))) as url, agent_on(configure(tmp_path, url)) as (agent, proxy):
        assert (await proxy.post([cdr(number) for number in range(10)]))[0] == 202
        await until(lambda: agent.backlog == 0)
        assert agent.delivery_counters.final == 10


async def test_agent_stops_even_if_work_arrives_during_shutdown(tmp_path: Path) -> None:
    """Who waits for work, and for so long at most, must not take it for an answer to being ended."""
    async with serving(FakeNode(World(tmp_path))) as url:
        spool, vault = tmp_path / "spool", tmp_path / "vault"
        agent = Agent(AgentSettings(spool, (url,), GENESIS, MEMBER, KEY, CarrierProfile(SECRET), vault))
        agent.start()
        awaited = (agent._writer.grown, agent._delivery._grown)
        await until(lambda: all(event._waiters for event in awaited))
        for event in awaited:
            event.set()
        # Nothing cancels what does not heed it: the bound is beside it.
        ending = asyncio.create_task(agent.stop())
        await asyncio.wait({ending}, timeout=WAIT_S)
        assert ending.done()


async def test_all_records_are_delivered_despite_transient_node_failures(tmp_path: Path) -> None:
    """Each way for each of the first requests; then it is well. Nothing is lost, nothing good is a dead letter."""
    node = FakeNode(World(tmp_path))
    node.ways = [
        "cut",
        "500",
        "503",
        "garbage",
        "lost answer",
        "408",
        "429",
        "404",
        "302",
        "413",
        "400",
    ]
    async with serving(node) as url, agent_on(configure(tmp_path, url)) as (agent, proxy):
        for start in range(0, 1000, 100):
            assert (await proxy.post([cdr(number) for number in range(start, start + 100)]))[0] == 202
        await until(lambda: agent.backlog == 0)
        assert node.taken == {record_key(f"call-{number}") for number in range(1000)}
        assert (agent.delivery_counters.final, agent.delivery_counters.void, agent.dead_letter_count, node.ways) == (
            1000,
            0,
            0,
            [],
        )


async def test_permanently_refused_record_becomes_a_dead_letter_with_its_reason(tmp_path: Path) -> None:
    node = FakeNode(World(tmp_path, refuse=lambda record: record.sip_code == 603))
    documents = [cdr(number, sip_code="603" if number in {3, 5, 7} else "486") for number in range(10)]
    async with serving(node) as url, agent_on(config := configure(tmp_path, url)) as (agent, proxy):
        await proxy.post(documents)
        await until(lambda: agent.backlog == 0)
        assert (agent.delivery_counters.final, agent.dead_letter_count) == (7, 3)
    found = {json.loads(letter["document"])["call_id"]: letter["reason"] for letter in dead_letters(config)}
    assert set(found) == {"call-3", "call-5", "call-7"}
    assert all(reason.startswith("HTTP 422: items[") for reason in found.values())


async def test_a_wrong_token_makes_no_dead_letters(tmp_path: Path) -> None:
    """A fault of the set-up: everything waits until somebody has mended it."""
    node = FakeNode(World(tmp_path))
    node.token = "another"
    async with serving(node) as url, agent_on(configure(tmp_path, url)) as (agent, proxy):
        await proxy.post([cdr(number) for number in range(10)])
        await until(lambda: node.requests >= 5)
        assert (agent.backlog, agent.dead_letter_count, node.taken) == (10, 0, set())
        node.token = NODE_TOKEN
        await until(lambda: agent.backlog == 0)
        assert len(node.taken) == 10


async def test_agent_fails_over_and_spools_while_all_nodes_are_down(tmp_path: Path) -> None:
    world = World(tmp_path)
    first, second = FakeNode(world), FakeNode(world, NODES[1])
    async with serving(second) as second_url:
        async with serving(first) as first_url:
            config = configure(tmp_path, first_url, second_url)
            async with agent_on(config) as (agent, proxy):
                await proxy.post(cdr(1))
                await until(lambda: agent.backlog == 0)
                first.ways = ["500"] * 1000
                await proxy.post(cdr(2))
                await until(lambda: agent.backlog == 0)
        assert [len(held) for held in world.stored.values()] == [1, 1]
    # Neither node is there now; the agent takes in all the same, also over a restart.
    for number in (3, 4):
        async with agent_on(config) as (agent, proxy):
            assert (await proxy.post(cdr(number)))[0] == 202
            await until(lambda: all(agent.failure_counts.values()))
            _, health = await proxy.get("/healthz")
            assert json.loads(health)["nodes_failing"] == 2
    async with serving(second, port=int(second_url.rpartition(":")[2])), agent_on(config) as (agent, _):
        await until(lambda: agent.backlog == 0)
    assert second.taken == {record_key(f"call-{number}") for number in (1, 2, 3, 4)}


async def test_calls_received_during_an_outage_are_batched_in_few_transactions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A backlog of small ones would be as many signatures for the nodes to check when they are back."""
    monkeypatch.setattr("ledgerd.agent.agent.OFFLINE_BATCH_DELAY_S", 60.0)
    monkeypatch.setattr("ledgerd.agent.agent.PACK_DOCUMENTS", 20)
    monkeypatch.setattr("ledgerd.agent.building.read_ahead.BATCH_DOCUMENTS", 20)
    monkeypatch.setattr("ledgerd.agent.agent.RESUME_POLL_S", 0.01)
    world = World(tmp_path)
    async with serving(FakeNode(world)) as url, agent_on(configure(tmp_path, url)) as (agent, proxy):
        await proxy.post(cdr(0))
        await until(lambda: agent.backlog == 0)
        port = int(url.rpartition(":")[2])
    async with agent_on(configure(tmp_path, url)) as (agent, proxy):
        async with serving(FakeNode(world), port=port):
            await proxy.post(cdr(1))
            await until(lambda: agent.backlog == 0)
        await proxy.post(cdr(2))
        await until(lambda: all(agent.failure_counts.values()))
        for number in range(3, 43):
            await proxy.post(cdr(number))
        await until(lambda: agent.build_counters.built == 42)
        async with serving(FakeNode(world), port=port):
            await until(lambda: agent.backlog == 0)
    assert len(world.counted) == 43
    # One for each of the calls before the outage, one that found it out, and two of twenty.
    assert len(world.raws) == 5


@pytest.mark.parametrize("is_end_of_turn", [True, False])
async def test_intake_takes_priority_over_building(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_end_of_turn: bool
) -> None:
    """Nothing is built while it is intake's turn, unless worker processes do it."""
    is_for_intake, has_workers = True, False
    monkeypatch.setattr(IntakePriority, "is_building_paused", lambda *_: is_for_intake)
    monkeypatch.setattr(SpoolProcessor, "has_workers", lambda _: has_workers)
    monkeypatch.setattr("ledgerd.agent.agent.RESUME_POLL_S", 0.01)
    world = World(tmp_path)
    async with serving(FakeNode(world)) as url, agent_on(configure(tmp_path, url)) as (agent, proxy):
        await proxy.post(cdr(1))
        await asyncio.sleep(0.5)
        assert agent.build_counters.built == 0
        is_for_intake, has_workers = not is_end_of_turn, not is_end_of_turn
        await until(lambda: agent.backlog == 0)
    assert len(world.counted) == 1


async def test_failed_post_does_not_keep_its_body_in_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The agent runs almost without collector: an error that kept its frames would keep megabytes with each try."""
    async with agent_on(configure(tmp_path)) as (agent, _):
        body = b"transactions" * 1000
        gc.disable()
        try:
            before = sys.getrefcount(body)
            answer = await agent._node_client.ask("POST", "http://127.0.0.1:9/v1/transactions", body)
            await until(lambda: sys.getrefcount(body) == before, "the request is freed")
        finally:
            gc.enable()
    assert answer.status == 0


async def test_metrics_and_health_report_backlog_and_dead_letters(tmp_path: Path) -> None:
    async with agent_on(configure(tmp_path)) as (_, proxy):
        await proxy.post([cdr(1), cdr(2), {"bad": "x"}])
        status, health = await proxy.get("/healthz")
        assert (status, json.loads(health)["backlog"], json.loads(health)["dead_letters"]) == (200, 2, 1)
        _, metrics = await proxy.get("/metrics")
        for line in (
            "ledger_agent_spooled_records_total 2.0",
            "ledger_agent_final_records_total 0.0",
            'ledger_agent_dead_records_total{stage="intake"} 1.0',
            "ledger_agent_backlog_records 2.0",
            "ledger_agent_dead_letters 1.0",
            "ledger_agent_ingest_duration_seconds_count 1.0",
        ):
            assert line in metrics.splitlines()
        assert "ledger_agent_oldest_age_seconds" in metrics
        assert "+442071838750" not in metrics + health


async def test_damaged_spool_entry_becomes_a_dead_letter_and_the_rest_arrive(tmp_path: Path) -> None:
    config = configure(tmp_path)
    async with agent_on(config) as (_, proxy):
        await proxy.post([cdr(number) for number in range(5)])
    (segment,) = config.spool.glob("*.seg")
    data = segment.read_bytes()
    segment.write_bytes(data.replace(b"call-2", b"cXll-2"))
    node = FakeNode(World(tmp_path))
    async with serving(node) as url, agent_on(configure(tmp_path, url)) as (agent, _):
        await until(lambda: agent.backlog == 0)
        assert (node.taken, agent.dead_letter_count) == ({record_key(f"call-{number}") for number in (0, 1, 3, 4)}, 1)
    (letter,) = dead_letters(config)
    assert letter["stage"] == "spool"
    assert letter["reason"].startswith(str(segment))


async def test_start_fails_on_a_locked_spool_used_port_or_invalid_config(tmp_path: Path) -> None:
    config = configure(tmp_path)
    async with running_agent(config) as (_, listen):
        with pytest.raises(StoreLocked, match="has this spool open"):
            await running_agent(config).__aenter__()
        elsewhere = replace(config, listen=listen, spool=tmp_path / "other")
        with pytest.raises(ConfigError, match="the port is in use"):
            await running_agent(elsewhere).__aenter__()
    for wrong in (
        replace(config, nodes=()),
        replace(config, ingest_tokens=None),
        replace(config, genesis=None),
        replace(config, submit_key=None),
        replace(config, member_secret=None),
        replace(config, member="another"),
        replace(config, token_file=tmp_path / "none"),
    ):
        with pytest.raises(ConfigError):
            await running_agent(wrong).__aenter__()


async def test_agent_learns_that_a_lone_cdr_is_final_without_a_timer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgerd.agent.delivery.delivery.FIRST_POLL_DELAY_MS", 3_600_000)
    monkeypatch.setattr("ledgerd.agent.delivery.delivery.IDLE_S", 3_600)
    monkeypatch.setattr("ledgerd.agent.delivery.node_client.FINALITY_WAIT_S", 25)
    anywhere = Address("127.0.0.1", 0)
    made = make_development_chain(NodeConfig(dev=True, data=tmp_path / "node", api=anywhere, listen=anywhere), now_ms())
    async with running_node(made.config) as running:
        config = replace(
            configure(tmp_path, f"http://{running.api}"),
            genesis=made.config.genesis,
            submit_key=made.config.submit_key,
            member_secret=made.config.member_secret,
        )
        (tmp_path / "token").write_text(made.token)
        async with agent_on(config) as (agent, proxy):
            assert (await proxy.post(cdr(0)))[0] == 202
            await until(lambda: agent.delivery_counters.final == 1)


async def test_real_node_counts_resubmitted_records_once(tmp_path: Path) -> None:
    """From a proxy through the agent to final; the vault is lost on the way, so all of it is built twice."""
    made = make_development_chain(
        NodeConfig(dev=True, data=tmp_path / "node", api=Address("127.0.0.1", 0), listen=Address("127.0.0.1", 0)),
        now_ms(),
    )
    async with running_node(made.config) as running:
        config = replace(
            configure(tmp_path, f"http://{running.api}"),
            genesis=made.config.genesis,
            submit_key=made.config.submit_key,
            member_secret=made.config.member_secret,
        )
        (tmp_path / "token").write_text(made.token)
        documents = [
            *(cdr(number) for number in range(250)),
            cdr(999, start_time="1695231130.000", end_time="1695231134.521"),
        ]
        counters = running.node.driver.counters
        for is_first in (True, False):
            async with agent_on(config) as (agent, proxy):
                assert (await proxy.post(documents))[0] == 202
                await until(
                    lambda agent=agent, is_first=is_first: agent.delivery_counters.final == (250 if is_first else 251)
                )
                await until(lambda agent=agent: agent.backlog == 0)
                if not is_first:
                    assert agent.delivery_counters.void == 250
            documents.append(cdr(1000))
            shutil.rmtree(config.spool / "vault")
        assert (counters.records_final, counters.records_void) == (501 - 250, 250)
    (letter,) = dead_letters(config)
    assert (letter["stage"], letter["reason"].partition(":")[0]) == ("building", "record.end_ms")


# -- the program -------------------------------------------------------------------------------------------------------


def command(*arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "LEDGER_AGENT_LOG_FORMAT": "json"}
    program = "ledgerd.cli.agent.agent" if arguments[0] == "run" else "ledgerd.cli.ledgerctl"
    return run_program(program, *arguments, stdin=stdin, environment=environment, timeout=WAIT_S)


async def test_killed_under_load_it_loses_nothing_that_it_acknowledged(tmp_path: Path) -> None:
    """Six kills while proxies post and the node fails now and then: each CDR answered 2xx reaches the node."""
    chance = random.Random(9)
    node = FakeNode(World(tmp_path))
    node.ways = chance.choices(["well", "503", "cut", "lost answer"], [6, 1, 1, 1], k=400)
    acknowledged: set[bytes] = set()
    async with serving(node) as node_url, aiohttp.ClientSession() as session:
        config = configure(tmp_path, node_url)
        number = 0
        for round_ in range(7):
            agent = AgentProcess(config)
            proxy = Proxy(session, await agent.url())

            async def load(proxy: Proxy = proxy, first: int = number, step: int = 0) -> int:
                count = first + step * 100_000
                while True:
                    batch = [cdr(count + index) for index in range(20)]
                    count += 20
                    try:
                        status, _ = await proxy.post(batch)
                    except aiohttp.ClientError:
                        return count
                    assert status == 202
                    acknowledged.update(record_key(document["call_id"]) for document in batch)

            if round_ == 6:
                await until(lambda: acknowledged <= node.taken)
                assert await agent.end(signal.SIGTERM) == 0
                break
            loads = [asyncio.create_task(load(step=step)) for step in range(3)]
            before = len(acknowledged)
            await until(lambda before=before: len(acknowledged) >= before + chance.randrange(100, 400))
            assert await agent.end(signal.SIGKILL) == -signal.SIGKILL
            number = (await asyncio.gather(*loads))[0] + 1000
    assert len(acknowledged) > 600
    assert acknowledged <= node.taken


async def test_agent_trusts_a_tls_node_signed_by_the_configured_ca(tmp_path: Path) -> None:
    authority = write_certificate(tmp_path, "Our authority", file="ca")
    pair = write_certificate(tmp_path, "node", hosts=["127.0.0.1"], signer=authority)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(pair.certificate, pair.key)
    node = FakeNode(World(tmp_path))
    async with serving(node, tls=tls) as url, aiohttp.ClientSession() as session:
        agent = AgentProcess(configure(tmp_path, url), "--ca-file", str(authority.certificate))
        try:
            assert (await Proxy(session, await agent.url()).post(cdr(1)))[0] == 202
            await until(lambda: record_key("call-1") in node.taken)
        finally:
            assert await agent.end(signal.SIGTERM) == 0


async def test_dead_letters_are_listed_shown_repaired_and_dropped(tmp_path: Path) -> None:
    node = FakeNode(World(tmp_path, refuse=lambda record: record.sip_code == 603))
    async with serving(node) as url:
        config = configure(tmp_path, url)
        spool = ("--spool", str(config.spool))
        agent = AgentProcess(config)
        async with aiohttp.ClientSession() as session:
            proxy = Proxy(session, await agent.url())
            bad = cdr(1, end_time="x")
            await proxy.post([bad, cdr(9, sip_code="603"), cdr(2, sip_code="no")])
            await until(lambda: len(dead_letters(config)) == 3)
        listed = await asyncio.to_thread(command, "dead", "list", *spool)
        rows = {line.split()[2] + " " + line.split()[3]: line.split()[0] for line in listed.stdout.splitlines()}
        assert set(rows) == {"intake end_time:", "intake sip_code:", "delivery HTTP"}
        first = rows["intake end_time:"]
        shown = await asyncio.to_thread(command, "dead", "show", first, *spool, "--document")
        assert json.loads(shown.stdout) == bad
        mended = json.dumps(cdr(1))
        for stdin, status in ((json.dumps(cdr(1, end_time="y")), 1), (mended, 0)):
            done = await asyncio.to_thread(command, "dead", "retry", first, *spool, "--record", "-", stdin=stdin)
            assert (done.returncode, "Traceback" in done.stderr) == (status, False)
        await until(lambda: record_key("call-1") in node.taken)
        dropped = await asyncio.to_thread(command, "dead", "drop", rows["delivery HTTP"], *spool)
        assert dropped.stdout == "1 dropped\n"
        assert await agent.end(signal.SIGTERM) == 0
    listed = command("dead", "list", *spool, "--json")
    assert [json.loads(line)["document"]["call_id"] for line in listed.stdout.splitlines()] == ["call-2"]
    assert command("dead", "retry", "--all", *spool).stdout == "1 queued for retry\n"
    assert "(queued for retry)" in command("dead", "list", *spool).stdout


def test_invalid_arguments_give_an_error_message_without_a_traceback(tmp_path: Path) -> None:
    for arguments, said in (
        (("run",), "at least one node is required"),
        (("run", "--nodes", "ftp://x"), "invalid node URL"),
        (("run", "--nodes", "http://a:8080", "--listen", "here"), "invalid address"),
        (("run", "--config", str(tmp_path / "none.toml")), "cannot be read"),
        (("dead", "list", "--spool", str(tmp_path / "none")), "spool not found"),
    ):
        done = command(*arguments)
        assert (done.returncode, "Traceback" in done.stderr) == (1, False)
        assert said in done.stderr
    assert not (tmp_path / "none").exists()


async def test_only_full_transactions_and_emergency_calls_are_signed_before_the_next_slot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ledgerd.agent.agent.SigningPace.due_ms", lambda _pace, now_ms: now_ms + 3_600_000)
    monkeypatch.setattr("ledgerd.agent.agent.PACK_DOCUMENTS", 20)
    world = World(tmp_path)
    async with serving(FakeNode(world)) as url, agent_on(configure(tmp_path, url)) as (agent, proxy):
        await proxy.post([cdr(number) for number in range(20)])
        await until(lambda: agent.backlog == 0)
        for number in range(20, 30):
            await proxy.post(cdr(number))
        await proxy.post(cdr(30, to="urn:service:sos"))
        await until(lambda: len(world.counted) > 20)
        assert len(world.counted) == 21
        for number in range(31, 40):
            await proxy.post(cdr(number))
        await until(lambda: agent.backlog == 0)
    assert (len(world.counted), len(world.final)) == (40, 3)
