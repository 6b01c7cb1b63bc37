"""With a real Kafka broker, each call counts once, whichever process is killed."""

import asyncio
import contextlib
import json
import re
import shutil
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest
from aiokafka import AIOKafkaProducer, TopicPartition
from chaoslab.machines import Machine
from harness.cluster_agents import add_agent
from harness.kafka_broker import why_no_broker
from harness.local_processes import AGENT, LocalProcess, stop_all
from harness.warm_start import run_program

from ledgerd.agent.sources.kafka_offsets import SavedOffsets
from ledgerd.agent.sources.kafka_topic import KafkaTopicReader, parse_topic_settings
from ledgerd.audit.receipts.receipt import verify_receipt
from ledgerd.base.kafka import clients
from ledgerd.base.kafka.clients import KafkaRequestFailed, make_consumer
from ledgerd.base.kafka.producer import Producer, ProducerMessage
from ledgerd.base.kafka.topic_address import TopicAddress
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.spool_gap import open_gap
from ledgerd.carrier.service.account_api.database_socket import open_database
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.setup.cluster import Cluster, make_cluster
from ledgerd.setup.config.options import load_agent_config, parse_address
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from ledgerd.setup.free_ports import free_ports
from tests.integration.carrier.settlement.carrier_commands import Carrier
from tests.integration.carrier.settlement.settle_run_kit import Settling, make_cdrs, post_calls
from tests.integration.cluster_kit import Warm, WarmAgent, WarmNode, get, post, wall_ms
from tests.integration.kafka_kit import Broker
from tests.integration.operations.runbook_kit import Operator, commands
from tests.kits.waiting import wait_until
from tests.ledgerd.rating.days import as_yesterday, date_of, make_day, write_deck

pytestmark = [
    pytest.mark.skipif(bool(why_no_broker()), reason=why_no_broker()),
    pytest.mark.xdist_group("kafka"),
]

PARTITIONS = 3
CODECS = (None, "gzip", "snappy", "lz4", "zstd")


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    """One broker for all tests."""
    made = Broker(tmp_path_factory.mktemp("kafka"))
    made.start()
    yield made
    made.kill()


def cdr(number: int) -> bytes:
    end_s = time.time() - 60 - number % 600
    call = {"call_id": f"call-{number}", "from_tag": "1", "start_time": f"{end_s - 30:.3f}", "end_time": f"{end_s:.3f}"}
    return json.dumps(call | {"sip_code": "200"}).encode()


class Agent(Warm):
    """An agent of the cluster's member that reads the topic, with a spool and an address of its own."""

    def __init__(self, cluster: Cluster, name: str, topic: str, group: str) -> None:
        home = cluster.directory / name
        home.mkdir(exist_ok=True)
        (port,) = free_ports(1)
        options = {"spool": home / "spool", "listen": f"127.0.0.1:{port}", "config": home / "agent.toml"}
        template = (cluster.directory / f"{cluster.nodes[0].member_id}-agent" / "agent.toml").read_text()
        table = f'[watch.cdrs]\nsource = "kamailio"\ntopic = "{topic}"\ngroup = "{group}"\n'
        (home / "agent.toml").write_text(f"{template}\n{table}")
        words = [f"--{option}={value}" for option, value in options.items()]
        super().__init__(name, f"http://127.0.0.1:{port}", home / "log", [*AGENT, *words])

    def is_ready(self) -> bool:
        return self.log.exists() and '"ready"' in self.log.read_text()

    def ask(self, path: str) -> Any:
        try:
            with urllib.request.urlopen(self.url + path, timeout=30) as response:
                body = response.read()
        except OSError:
            return None
        return json.loads(body) if body.startswith(b"{") else body.decode()

    def spooled(self) -> int:
        """Return how many documents came from the topic since the start."""
        name = 'ledger_agent_watch_records_total{outcome="spooled",watch="cdrs"} '
        lines = [line for line in (self.ask("/metrics") or "").splitlines() if line.startswith(name)]
        return int(float(lines[0].removeprefix(name))) if lines else 0


async def test_each_call_counts_once_whoever_is_killed(tmp_path: Path, broker: Broker) -> None:
    """Two agents share a topic under load; both, and the broker, are killed; then everything is read once more."""
    await broker.make_topic("cdrs", PARTITIONS)
    await broker.make_topic("final", 2)
    await broker.make_topic("empty")
    cluster = make_cluster(tmp_path / "cluster", ["alpha"], genesis_time_ms=wall_ms())
    add_agent(cluster, cluster.nodes[0])
    node = WarmNode(cluster.nodes[0], [f"--publish-to=kafka://{broker.address}/final", "--publish-fields=call_id"])
    topic = f"kafka://{broker.address}/cdrs"
    one, other = (Agent(cluster, name, topic, "agents") for name in ("one", "other"))
    running: list[LocalProcess] = [node, one, other]
    sent = 0

    async def send(count: int) -> None:
        nonlocal sent
        values = [cdr(number) for number in range(sent, sent + count)]
        await broker.put(
            "cdrs", [*values[2:], None, b"[" + b",".join(values[:2]) + b"]"], codec=CODECS[sent // count % 5]
        )
        sent += count

    def records() -> int:
        return int((get(node, "/v1/records/figures") or {}).get("total", {}).get("records", 0))

    try:
        for each in (node, one, other):
            each.start()
        for _ in range(3):
            await send(300)
        one.kill()
        await send(300)
        broker.kill()
        broker.start()
        one.start()
        await send(300)
        other.kill()
        # Its spool may hold calls whose offsets it has committed. It delivers them, but leaves the topic to the first.
        emptying = Agent(cluster, "other", f"kafka://{broker.address}/empty", "emptying")
        running.append(emptying)
        emptying.start()
        await send(300)
        # One comes in by the node itself, which therefore has its private fields.
        post(node, "/v1/ingest/kamailio", cdr(sent))
        sent += 1
        wait_until("everything is final", lambda: records() == sent)
        # The group of another name begins with the oldest message; half of them this agent has never seen.
        one.kill()
        again = Agent(cluster, "one", topic, "again")
        running.append(again)
        again.start()
        # Half of them it knows, the other half are void: the ledger has them.
        wait_until(
            "everything was read again", lambda: again.spooled() == sent - 1 and again.ask("/healthz")["backlog"] == 0
        )
        assert records() == sent
        wait_until(
            "all is handed on",
            lambda: ((get(node, "/v1/status") or {}).get("handing_on") or {}).get("records", 0) >= sent,
        )
    finally:
        stop_all(running)
    found = [message for messages in (await broker.read("final", 2)).values() for message in messages]
    assert len({message.key for message in found}) == sent
    verdicts = [verify_receipt(message.value, cluster.genesis) for message in found if b"revealed" in message.value]
    assert {field.value for verdict in verdicts for field in verdict.revealed} == {f"call-{sent - 1}".encode()}
    verdict = verify_receipt(found[0].value, cluster.genesis)
    assert (verdict.member_id, verdict.void) == ("alpha", False)


async def test_two_agents_in_one_group_feed_one_settlement(tmp_path: Path, broker: Broker) -> None:
    """Each vault has the numbers of some calls. Halfway, one agent stops, and the other takes over its partitions."""
    await broker.make_topic("settled", PARTITIONS)
    parameters = msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=250)
    cluster = make_cluster(tmp_path / "cluster", ["alpha", "beta"], genesis_time_ms=wall_ms(), parameters=parameters)
    ours, theirs = (Carrier(WarmNode(place), add_agent(cluster, place)) for place in cluster.nodes)
    day = as_yesterday(make_day(43, lambda _: 41_200, calls=240, common_ids=0.5))
    cdrs, running = [json.dumps(each).encode() for each in make_cdrs(day.ours)], []

    def start(*processes: LocalProcess) -> None:
        running.extend(processes)
        for process in processes:
            process.start()
        for process in processes:
            process.wait_ready()

    def query(sql: str) -> Any:
        with open_database(ours.folder) as tables:
            return tables.fetch_rows(sql)

    try:
        start(ours.node, theirs.node)
        theirs.said("mailbox")
        deck = write_deck(tmp_path / "deck.csv")
        offer = ours.said("propose", "beta", "--prices", deck, "--their-prices", deck, "--from", "2026-01-01")
        theirs.said("accept", "alpha", offer.split()[-1])
        wait_until(
            "the agreement", lambda: ours.agree("show", "beta").returncode == 0 and (ours.folder / "links").exists()
        )
        ours.agent_for(theirs)
        one, other = (Agent(cluster, name, f"kafka://{broker.address}/settled", "agents") for name in ("one", "other"))
        ours.agent = replace(ours.agent, listen=parse_address(one.url.removeprefix("http://"), where="test"))
        start(Settling(ours, other.url), one, other, theirs.agent_for(ours))
        # Calls that name no partner show when both agents have partitions.
        for wave in range(600):
            before = one.spooled(), other.spooled()
            await broker.put("settled", [cdr(30 * wave + number) for number in range(30)])
            wait_until("the wave", lambda wave=wave: one.spooled() + other.spooled() >= 30 * (wave + 1))
            if one.spooled() > before[0] and other.spooled() > before[1]:
                break
            await asyncio.sleep(0.3)
        before = one.spooled(), other.spooled()
        await broker.put("settled", cdrs[:160])
        post_calls(theirs.agent, day.theirs)
        wait_until("the first part", lambda: query("SELECT count(record_ours) FROM book.call") == [(160,)])
        assert min(one.spooled() - before[0], other.spooled() - before[1]) > 10
        stop_all([one])
        await broker.put("settled", cdrs[160:])
        counts = [(len(day.ours), len(day.theirs))]
        wait_until("all", lambda: query("SELECT count(record_ours), count(record_theirs) FROM book.call") == counts)
        assert query("SELECT count(*) FROM book.call WHERE outcome = 'matched'") == [(day.matched,)]
        wait_until("the end of waiting", lambda: not query("FROM book.call WHERE outcome = 'waiting'"))
        sent = ours.settle("statement", "send", "beta", date_of(day))
        assert f"alpha pays beta {day.truth()['amount_ours']} EUR" in sent.stdout, sent.stderr
    finally:
        stop_all(running)


async def test_runbook_commands_diagnose_a_missing_publish_topic(tmp_path: Path, broker: Broker) -> None:
    cluster = make_cluster(tmp_path / "cluster", ["alpha"], genesis_time_ms=wall_ms())
    node = Machine(cluster.nodes[0], (f"--publish-to=kafka://{broker.address}/missing",))
    operator = Operator(cluster, [], node, WarmAgent(add_agent(cluster, cluster.nodes[0])))
    section = "Final records do not reach Kafka"
    node.start()
    try:
        node.wait_ready()
        post(node, "/v1/ingest/kamailio", cdr(1))
        operator.until(commands(section)[0], lambda said: "the topic does not exist" in said)
        assert re.search("BAD +topic", operator.type(commands(section)[-1]))
        await broker.make_topic("missing")
        operator.until(commands(section)[-1], lambda said: re.search("OK +topic", said) is not None)
    finally:
        stop_all([node])
    assert len((await broker.read("missing"))[0]) == 1


async def test_tls_and_password_login_works_and_refusals_are_explained(broker: Broker, tmp_path: Path) -> None:
    """The file of Kafka's own commands is enough; each refusal is told in words."""
    await broker.make_topic("guarded")
    call = cdr(1)
    await broker.put("guarded", [call])
    address, taken = TopicAddress((broker.tls_address,), "guarded"), list[bytes]()

    async def look(file: Path | None, group: str = "allowed") -> str:
        async def keep(_adapter: object, found: list[Any], *, are_good: bool = False) -> list[None]:
            taken.extend(one.document for one in found)
            return [None for _ in found]

        settings = parse_topic_settings("t", {"source": "kamailio", "topic": str(address)})
        topic = KafkaTopicReader(
            settings,
            Adapters().by_name["kamailio"],
            keep,
            open_consumer=lambda: make_consumer(address, file, group),
            group=group,
            offsets=SavedOffsets(tmp_path / "watch", "t", address.topic, group),
        )
        try:
            for _ in range(30):
                await topic.poll()
                if taken:
                    break
        except KafkaRequestFailed as fault:
            return fault.what
        finally:
            await topic.close()
        return ""

    assert await look(broker.client_file("wrong")) == "the brokers rejected the user name or password"
    assert await look(broker.client_file()) == "the topic does not exist, or this user cannot access it"
    await broker.allow("Read", topic="guarded")
    assert await look(broker.client_file()) == "this user is not authorised to join the group allowed"
    await broker.allow("Read", group="allowed")
    assert (await look(broker.client_file()), taken) == ("", [call])
    producer = Producer(address, broker.client_file())
    with pytest.raises(KafkaRequestFailed, match="this user is not authorised to use the topic"):
        await producer.publish([ProducerMessage(b"key", b"value")])
    await broker.allow("Write", topic="guarded")
    assert await producer.publish([ProducerMessage(b"key", b"value")]) == 1
    await producer.close()
    assert await look(None) == "cannot connect to any broker", "it speaks no TLS"


async def test_connect_detects_the_platform_from_a_topics_messages(broker: Broker, tmp_path: Path) -> None:
    """``ledgerctl connect`` recognises the platform, and joins no group of agents."""
    await broker.make_topic("connected", 2)
    await broker.put("connected", [cdr(number) for number in range(20)])
    topic = f"kafka://{broker.address}/connected"
    found = await asyncio.to_thread(run_program, "ledgerd.cli.ledgerctl", "connect", topic, folder=tmp_path)
    assert (found.returncode, "20 calls, 0 refused" in found.stdout) == (0, True), found.stdout + found.stderr
    watch = load_agent_config({}, {}, tmp_path / "agent.toml").watch
    assert watch == {"kamailio": {"topic": topic, "source": "kamailio"}}


async def test_transactions_leave_no_lag_and_a_dead_broker_is_reported(
    broker: Broker, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """All is read, to Kafka's own commands too; the agent reports the lost broker, and goes on when it is back."""
    # The shortest that brokers allow: for so long they wait for a consumer that could not log off.
    monkeypatch.setattr(clients, "SESSION_TIMEOUT_MS", 6_000)
    monkeypatch.setattr(clients, "STOP_TIMEOUT_S", 1.0)
    await broker.make_topic("transactions")
    address, taken = TopicAddress((broker.address,), "transactions"), list[bytes]()
    producer = AIOKafkaProducer(bootstrap_servers=broker.address, transactional_id="mediation")
    await producer.start()
    for number in range(3):
        async with producer.transaction():
            await producer.send_and_wait("transactions", cdr(number))
    await producer.stop()

    async def keep(_adapter: object, found: list[Any], *, are_good: bool = False) -> list[None]:
        taken.extend(one.document for one in found)
        return [None for _ in found]

    topic = KafkaTopicReader(
        parse_topic_settings("t", {"source": "kamailio", "topic": str(address)}),
        Adapters().by_name["kamailio"],
        keep,
        open_consumer=lambda: make_consumer(address, None, "transactions"),
        group="transactions",
        offsets=SavedOffsets(tmp_path / "watch", "t", address.topic, "transactions"),
    )

    async def read_until(count: int) -> None:
        async with asyncio.timeout(60):
            while len(taken) < count or topic.counters.waiting or topic.counters.partitions != 1:
                with contextlib.suppress(KafkaRequestFailed):
                    await topic.poll()

    try:
        await read_until(3)
        await topic.poll()
        partition = TopicPartition("transactions", 0)
        assert (topic.counters.waiting, await topic._consumer.committed(partition)) == (0, 6)
        broker.kill()
        # As after messages that are stored when the brokers die: their offset is to be committed.
        topic._committed = {}
        with monkeypatch.context() as short, pytest.raises(KafkaRequestFailed, match="cannot connect to any broker"):
            short.setattr(clients, "CALL_TIMEOUT_S", 2.0)
            async with asyncio.timeout(30):
                while True:
                    await topic.poll()
        broker.start()
        await broker.put("transactions", [cdr(3)])
        await read_until(4)
    finally:
        await topic.close()


@pytest.mark.parametrize("has_offsets", [True, False])
async def test_a_restored_spool_rereads_the_topic(broker: Broker, tmp_path: Path, has_offsets: bool) -> None:
    name, taken = f"restored-{has_offsets}", list[bytes]()
    await broker.make_topic(name)
    address = TopicAddress((broker.address,), name)

    async def keep(_adapter: object, found: list[Any], *, are_good: bool = False) -> list[None]:
        taken.extend(one.document for one in found)
        return [None for _ in found]

    async def read(spool: str, count: int) -> list[bytes]:
        (tmp_path / spool).mkdir(exist_ok=True)
        taken.clear()
        topic = KafkaTopicReader(
            parse_topic_settings("t", {"source": "kamailio", "topic": str(address)}),
            Adapters().by_name["kamailio"],
            keep,
            open_consumer=lambda: make_consumer(address, None, name),
            group=name,
            offsets=SavedOffsets(tmp_path / spool / "watch", "t", address.topic, name),
        )
        try:
            async with asyncio.timeout(60):
                while len(taken) < count:
                    await topic.poll()
        finally:
            await topic.close()
        return sorted(taken)

    calls = [cdr(number) for number in range(8)]
    await broker.put(name, calls[:3])
    await read("lost", 3)
    shutil.copytree(tmp_path / "lost", tmp_path / "restored")
    if not has_offsets:
        shutil.rmtree(tmp_path / "restored" / "watch")
        open_gap(tmp_path / "restored", now_ms())
    await broker.put(name, calls[3:])
    await read("lost", 5)
    missing = calls[3:] if has_offsets else calls
    assert await read("restored", len(missing)) == sorted(missing)
