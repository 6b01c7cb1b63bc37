"""The agent reads CDRs from watched directories, growing logs and ``ledgerctl feed``."""

import asyncio
import json
import random
import signal
from pathlib import Path

import aiohttp
import pytest
from harness.warm_start import run_program

from tests.integration.agent.agent_kit import (
    ROOT,
    TOKEN,
    AgentProcess,
    FakeNode,
    cdr,
    configure,
    running_agent,
    serving,
)
from tests.kits.waiting import until
from tests.ledgerd.agent.agent_kit import World, record_key

FIXTURES = ROOT / "tests" / "ledgerd" / "fixtures"


@pytest.fixture(autouse=True)
def no_long_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.agent.program.ledger_agent.STOP_S", 0.3)
    monkeypatch.setattr("ledgerd.agent.delivery.delivery.FIRST_POLL_DELAY_MS", 10)
    monkeypatch.setattr("ledgerd.agent.delivery.delivery.IDLE_S", 0.02)
    monkeypatch.setattr("ledgerd.agent.agent.SigningPace.due_ms", lambda _pace, now_ms: now_ms + 10)
    monkeypatch.setattr("ledgerd.agent.sources.watches.POLL_INTERVAL_S", 0.02)


def names_in(folder: Path) -> list[str]:
    return [path.name for path in folder.iterdir()]


async def feed(data: bytes, *arguments: str, folder: Path | None = None) -> tuple[int, str, str]:
    command = ("ledgerd.cli.ledgerctl", "feed", *arguments)
    done = await asyncio.to_thread(run_program, *command, stdin=data.decode(), folder=folder)
    return done.returncode, done.stdout, done.stderr


async def test_records_from_folder_log_and_feed_reach_the_ledger_once(tmp_path: Path) -> None:
    """A folder, a log that is rotated, and a person: the same call from two of them counts once."""
    folder, log = tmp_path / "cdrs", tmp_path / "events.jsonl"
    folder.mkdir()
    calls = [json.dumps(cdr(number)).encode() + b"\n" for number in range(9)]
    (folder / "1.json").write_bytes(calls[0] + calls[1])
    (folder / "bad.json").write_bytes(b"not JSON\n")
    log.write_bytes(calls[2])
    watch = {
        "errors": {"source": "kamailio", "directory": str(folder), "settle_s": 0},
        "log": {"source": "kamailio", "follow": str(log), "settle_s": 0},
    }
    world = World(tmp_path / "unused")
    node = FakeNode(world)
    async with serving(node) as url, running_agent(configure(tmp_path, url, watch=watch)) as (agent, listen):
        await until(lambda: agent.intake.counters.spooled == 3)
        log.rename(tmp_path / "events.jsonl.1")
        log.write_bytes(calls[3])
        (tmp_path / "ingest-token").write_text(TOKEN)
        at = ("kamailio", "--url", f"http://{listen}", "--token-file", str(tmp_path / "ingest-token"))
        assert await feed(b"".join(calls[:7]), *at) == (0, "7 on disk\n", "")
        status, _, errors = await feed(calls[7] + b"{}\n", *at)
        assert status == 1
        assert "1 of 2 records were stored; 1 are invalid and became dead letters" in errors
        await until(lambda: agent.backlog == 0 and len(node.taken) == 8)
        async with aiohttp.ClientSession() as session, session.get(f"http://{listen}/metrics") as response:
            metrics = await response.text()
    assert len(node.taken) == 8
    assert sorted(path.name for path in folder.rglob("*.*")) == ["1.json", "bad.json", "bad.json.reason"]
    assert (folder / "done" / "1.json").exists()
    assert 'ledger_agent_watch_files_total{outcome="failed",watch="errors"} 1.0' in metrics
    assert 'ledger_agent_watch_records_total{outcome="spooled",watch="log"} 2.0' in metrics
    assert 'ledger_agent_watch_failing{watch="log"} 0.0' in metrics


async def test_feed_writes_to_a_spool_only_while_no_agent_has_it_open(tmp_path: Path) -> None:
    data = (FIXTURES / "asterisk" / "Master.csv").read_bytes()
    spool = str(tmp_path / "spool")
    status, _, errors = await feed(data, "asterisk", folder=tmp_path)
    assert (status, "no agent specified" in errors, names_in(tmp_path)) == (1, True, []), "kept for no agent"
    assert await feed(data, "asterisk", "--spool", spool) == (0, "6 on disk\n", "")
    async with running_agent(configure(tmp_path)):
        status, _, errors = await feed(data, "asterisk", "--spool", spool)
    assert (status, "has this spool open" in errors) == (1, True)
    status, _, errors = await feed(data, "asterisks", "--spool", spool)
    assert (status, "unknown platform" in errors) == (1, True)


async def test_killed_while_it_reads_files_it_misses_none(tmp_path: Path) -> None:
    """Three kills while files come and a log is rotated: every record in them is on the ledger, and counts once."""
    chance = random.Random(4)
    folder, log = tmp_path / "cdrs", tmp_path / "events.jsonl"
    folder.mkdir()
    watch = (
        f'[watch.folder]\nsource = "kamailio"\ndirectory = "{folder}"\nsettle_s = 0\n'
        f'[watch.log]\nsource = "kamailio"\nfollow = "{log}"\nsettle_s = 1\n'
    )
    (tmp_path / "watch.toml").write_text(watch)
    node = FakeNode(World(tmp_path / "unused"))
    written: set[bytes] = set()

    def lines(count: int) -> bytes:
        calls = [cdr(len(written) + index) for index in range(count)]
        written.update(record_key(call["call_id"]) for call in calls)
        return b"".join(json.dumps(call).encode() + b"\n" for call in calls)

    async with serving(node) as url:
        config = configure(tmp_path, url)
        for round_ in range(4):
            agent = AgentProcess(config, "--config", str(tmp_path / "watch.toml"))
            await agent.url()
            # A log that is gone before an agent ever began to watch for it is another's.
            await until((config.spool / "watch" / "log.json").exists)
            for number in range(8):
                (tmp_path / "part").write_bytes(lines(chance.randrange(1, 150)))
                (tmp_path / "part").rename(folder / f"{round_}-{number}.json")
                with log.open("ab") as file:
                    file.write(lines(chance.randrange(1, 50)))
                await asyncio.sleep(chance.random() / 4)
            if round_ < 3:
                assert await agent.end(signal.SIGKILL) == -signal.SIGKILL
                log.rename(tmp_path / f"events.jsonl.{round_}")
        await until(lambda: written <= node.taken)
        await until(lambda: not list(folder.glob("*.json")))
        assert await agent.end(signal.SIGTERM) == 0
    assert node.taken == written
    assert len(list((folder / "done").iterdir())) == 32
