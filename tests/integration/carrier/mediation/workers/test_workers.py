"""Workers behind a real Kafka broker: the accounts equal the model, and every feature sees their calls."""

import asyncio
import json
import os
import re
import shlex
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import timedelta
from functools import partial

import pytest
from aiokafka import AIOKafkaProducer, TopicPartition
from aiokafka.admin import NewPartitions, RecordsToDelete
from harness.kafka_broker import ROOT, KafkaBroker, why_no_broker
from harness.reference_carrier.installation import add_partner, chain_path, declare_trunks, first_terms
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import REGION, Shape, make_partners
from harness.reference_carrier.traffic import CARRIER_ADDRESS, Traffic
from harness.warm_start import start_program
from msgspec.structs import replace

from ledger.errors import PeerError
from ledgerd.agent.building.settings_copies import deserialize_settings
from ledgerd.agent.sources.kafka_topic import parse_topic_settings
from ledgerd.carrier.assurance.reconciliation.service.checks.topics import find_missing_messages
from ledgerd.carrier.installation.directory import ChainKeys
from ledgerd.carrier.mediation.workers.connection import ask_service
from ledgerd.carrier.mediation.workers.enrolment import read_service_link
from ledgerd.carrier.mediation.workers.messages import Heartbeat, News, OffsetReport, ScheduleRequest, StoredOffsets
from ledgerd.carrier.mediation.workers.shared_topic import SharedTopic
from ledgerd.setup.free_ports import free_ports
from tests.integration.carrier.upkeep.standby.kit import ServiceWithStandby, ledgerctl_output
from tests.integration.documented_commands import blocks_of
from tests.integration.service.test_reference_carrier import check_accounts
from tests.integration.service.whole_way_kit import (
    RefusedError,
    TwoServices,
    cents_from_alpha,
    speed_up,
    until,
    until_equal,
)
from tests.kits.waiting import WAIT_S
from tests.ledgerd.carrier.mediation.router.test_router import Installation
from tests.virtual.dates import PRESENT

pytestmark = [pytest.mark.skipif(bool(why_no_broker()), reason=why_no_broker()), pytest.mark.xdist_group("workers")]
TODAY = PRESENT.date()
LAST_DAY = TODAY - timedelta(3)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    broker = KafkaBroker(tmp_path_factory.mktemp("kafka"))
    broker.start()
    yield broker
    broker.kill()


class Workers(ExitStack):
    """A service's topic and workers."""

    def __init__(self, service, broker, topic, source="kamailio"):
        super().__init__()
        self.service, self.broker, self.topic, self.processes = service, broker, topic, {}
        asyncio.run(broker.make_topic(topic, 2))
        watch = f'topic = "kafka://{broker.address}/{topic}"\nsource = "{source}"\ngroup = "{topic}"\n'
        service.carrier.agent_config.write_text(f'region = "{REGION}"\n[watch.cdrs]\n{watch}')
        self.callback(lambda: [self.stop(name) for name in list(self.processes)])

    def home(self, name):
        return self.service.carrier.path.with_name(name)

    def add(self, name, *options):
        """Type the manual's commands."""
        blocks = [block for block in blocks_of("docs/operate/workers.md") if block.section == "Add a worker"]
        invite, join, serve, show = (shlex.split(line) for block in blocks for line in block.commands.splitlines())
        values = {"worker-1": name, "10.0.0.5:9090": self.service.carrier.settings.listen}
        # The service runs in this process, so its log lines may be among a command's output.
        invitation = self.service.command(*(values.get(word, word) for word in invite[1:]), *options)
        values["CODE"] = re.search(r"worker join (\S+)", invitation)[1]
        ledgerctl_output(*(values.get(word, word) for word in join[1:]), "--home", self.home(name))
        assert serve == ["ledgerd", "serve"]
        self.start(name)
        until(lambda: re.search(rf"\b{name} +up +[1-9]", self.service.command(*show[1:])))

    def start(self, name):
        with self.home(name).with_suffix(".log").open("ab") as log:
            self.processes[name] = start_program(["ledgerd.cli.ledgerd", "serve", "--home", str(self.home(name))], log)

    def stop(self, name):
        self.processes[name].terminate()
        assert self.processes.pop(name).wait(60) == 0

    def produce(self, cdrs):
        asyncio.run(self.broker.put(self.topic, [json.dumps(cdr).encode() for cdr in cdrs]))

    async def expire_all(self):
        partitions = [TopicPartition(self.topic, number) for number in range(2)]
        await self.broker.administer("delete_records", dict.fromkeys(partitions, RecordsToDelete(-1)))


def test_held_calls_and_a_private_chain_equal_the_model(tmp_path, monkeypatch, broker):
    speed_up(monkeypatch)
    shape = Shape(today=TODAY, partners=5, with_ledgerd=1, days=4, prefixes=400, us_rows=60)
    *without_ledgerd, joined = partners = make_partners(shape)
    traffic, two = Traffic(shape, partners), TwoServices(tmp_path, monkeypatch, partner=joined.name)
    calls, alpha = traffic.history(400), two.alpha

    def send_further_calls(count):
        """Return how many legs have a worker's price, once the accounts have these calls too."""
        calls.extend(further := traffic.history(count))
        workers.produce(traffic.arrivals(further))
        two.beta.post_cdrs(filter(None, (call.partners_cdr(joined) for call in further)))
        check_accounts(alpha, partners, Model(calls))
        return alpha.request("GET", "/v1/chains")["prepared_legs"]

    with Workers(alpha, broker, "private") as workers, two:
        workers.add("one")
        workers.add("two", "--with-rates")
        for partner in without_ledgerd:
            add_partner(alpha.request, shape, partner)
        # One side of these calls arrives before its trunks and agreement exist.
        workers.produce(traffic.arrivals(calls[:200]))
        two.agree_on(first_terms(shape, joined))
        declare_trunks(alpha.request, joined)
        two.beta.set_trunks([{"field": "address", "value": CARRIER_ADDRESS}])
        workers.produce(traffic.arrivals(calls[100:]))
        two.beta.post_cdrs(filter(None, (call.partners_cdr(joined) for call in calls)))
        check_accounts(alpha, partners, Model(calls))
        # The service prices a worker's calls until its next heartbeat has brought it the new terms.
        until(partial(send_further_calls, 200))
        owed = Model(calls).balance(joined, shape.first_day, LAST_DAY)
        assert two.settle(alpha, f"{shape.first_day}..{LAST_DAY}") == -100 * owed
        status = alpha.request("GET", "/v1/chains")
        assert status["prepared_calls"]
        assert [each["with_rates"] for each in status["workers"]] == [False, True]
        assert [(each["state"], each["cdrs"] > 0) for each in status["workers"]] == [("up", True)] * 2
        check_access(alpha, workers, monkeypatch)


def check_access(alpha, workers, monkeypatch):
    link = read_service_link(workers.home("one"))
    settings = ask_service(link, Heartbeat(is_check=True), News).settings
    assert all(ChainKeys.read(chain.path).secret in settings for chain in alpha.carrier.chains())
    assert b"PrivateKey" not in settings
    assert deserialize_settings(settings).plan.pricing is None
    news = ask_service(trusted := read_service_link(workers.home("two")), Heartbeat(is_check=True), News)
    schedule = ScheduleRequest(min(deserialize_settings(news.settings).plan.pricing.schedules()))
    assert ask_service(trusted, schedule, bytes, news.session)
    with pytest.raises(PeerError, match="does not accept"):
        ask_service(link, schedule, bytes, news.session)
    assert [file.name for file in workers.home("one").iterdir()] == ["service.json"]
    assert "has 2 partitions" in ledgerctl_output("doctor", "--home", workers.home("one"))
    with pytest.raises(PeerError, match="TLS key"):
        ask_service(replace(link, pin=bytes(16)), Heartbeat(), News)
    with pytest.raises(PeerError, match="restarting"):
        ask_service(link, OffsetReport("cdrs", {0: 10**6}), StoredOffsets, session="earlier")
    monkeypatch.setattr("ledgerd.carrier.mediation.workers.connection.program_version", lambda: "1.0.0")
    with pytest.raises(PeerError, match="the service's version"):
        ask_service(link, Heartbeat(), News)
    alpha.command("worker", "remove", "one")
    with pytest.raises(PeerError, match="does not accept"):
        ask_service(link, Heartbeat(), News)
    until_equal(lambda: [each["partitions"] for each in alpha.request("GET", "/v1/chains")["workers"]], [2])


def test_no_message_is_missed_silently_after_a_restore_an_outage_or_expiry(tmp_path, monkeypatch, broker):
    speed_up(monkeypatch)
    shape = Shape(today=TODAY, partners=2, days=4, prefixes=400, us_rows=60)
    partners, alpha = make_partners(shape), ServiceWithStandby(tmp_path)
    traffic = Traffic(shape, partners)
    first, second, third = (traffic.history(100) for _ in range(3))
    step = {"partner": partners[0].name, "period": f"{shape.first_day}..{LAST_DAY}", "step": "send"}
    close = partial(alpha.request, "POST", f"{chain_path(partners[0])}/settlement/balances", step)

    def read_items():
        items = alpha.request("GET", f"/v1/reconciliation?partner={partners[0].name}")["items"]
        return {item["kind"]: item["size"]["calls"] for item in items}

    with Workers(alpha, broker, "restored") as workers:
        alpha.start()
        workers.callback(alpha.stop)
        for partner in partners:
            add_partner(alpha.request, shape, partner)
        workers.add("one")
        workers.produce(traffic.arrivals(first))
        alpha.command("backup", alpha.backup)
        workers.produce(traffic.arrivals(second))
        check_accounts(alpha, partners, Model(first + second))
        alpha.restore_backup()
        alpha.start()
        check_accounts(alpha, partners, Model(first + second))
        alpha.request("POST", "/v1/books/confirmation", {})

        workers.stop("one")
        workers.produce(cdrs := list(traffic.arrivals(third)))
        with pytest.raises(RefusedError, match=f"{len(cdrs)} unread messages"):
            close()
        report = alpha.request("POST", "/v1/books/closing", {"last_day": str(LAST_DAY)})
        assert "unread messages" in str(report["problems"])
        asyncio.run(workers.expire_all())
        workers.start("one")
        until_equal(read_items, {"expired_messages": len(cdrs)})
        with pytest.raises(RefusedError, match="expired unread"):
            close()

        workers.produce([{"call_id": "invalid"}])
        until_equal(lambda: read_items().get("dead_letters"), 1)
        alpha.retry_dead_letters(lambda _: cdrs[0])
        alpha.command("worker", "remove", "one")
        workers.produce(cdrs)
        alpha.command("resent")
        check_accounts(alpha, partners, Model(first + second + third))
        until(close)

        call = next(call for call in second if call.talk_ms)
        path, number = f"{chain_path(call.customer.partner)}/records/find", f"+{call.called}"
        assert alpha.request("POST", path, {"number": number})["records"]
        alpha.command("erase", number, "--reason", "request")
        assert alpha.request("POST", path, {"number": number})["records"] == []


async def test_a_new_partition_an_open_transaction_and_a_recreated_topic_are_reported(tmp_path, broker):
    settings = parse_topic_settings("cdrs", {"source": "kamailio", "topic": f"kafka://{broker.address}/gaps"})

    async def wait_for(expected):
        """Ask the service's side until the brokers have applied the last change.

        It starts anew each time: after a failed request, only the sampling that ``poll`` starts would ask again.
        """
        adapter = alpha.router.adapters.by_name["kamailio"]
        async with asyncio.timeout(WAIT_S):
            while True:
                topic = SharedTopic(settings, adapter, alpha.router, kafka_config=None, has_workers=lambda: True)
                items = find_missing_messages(await topic.check_progress())
                if sorted((item.kind, item.size.calls) for item in items) == expected:
                    return

    await broker.make_topic("gaps")
    await broker.put("gaps", [b"{}"] * 4)
    async with Installation(tmp_path) as alpha:
        await wait_for([("unread_messages", 4)])
        await broker.administer("create_partitions", {"gaps": NewPartitions(2)})
        async with AIOKafkaProducer(bootstrap_servers=broker.address, transactional_id="gaps") as producer:
            async with asyncio.timeout(WAIT_S):
                while len(await producer.partitions_for("gaps")) < 2:
                    await producer.client.force_metadata_update()
            async with producer.transaction():
                for _ in range(5):
                    await producer.send_and_wait("gaps", b"{}", partition=1)
            await broker.administer("delete_records", {TopicPartition("gaps", 1): RecordsToDelete(3)})
            async with producer.transaction():
                await producer.send_and_wait("gaps", b"{}", partition=0)
                # The end of a transaction has an offset too.
                await wait_for([("expired_messages", 3), ("uncommitted_messages", 1), ("unread_messages", 4 + 3)])
        await broker.administer("delete_topics", ["gaps"])
        await broker.make_topic("gaps", 2)
        await wait_for([("expired_messages", 1), ("expired_messages", 3)])


def test_the_standby_takes_over_with_the_workers(tmp_path, monkeypatch, broker):
    speed_up(monkeypatch)
    shape = Shape(today=TODAY, partners=2, days=4, prefixes=400, us_rows=60)
    partners, alpha = make_partners(shape), ServiceWithStandby(tmp_path)
    traffic = Traffic(shape, partners)
    calls = traffic.history(500)

    def produce(first, end):
        for start in range(first, end, 10):
            workers.produce(traffic.arrivals(calls[start : start + 10]))
            time.sleep(0.1)

    def read_workers():
        return [(each["state"], each["cdrs"] > 0) for each in alpha.request("GET", "/v1/chains")["workers"]]

    with Workers(alpha, broker, "standby") as workers, ThreadPoolExecutor() as threads:
        alpha.start()
        workers.callback(alpha.stop)
        for partner in partners:
            add_partner(alpha.request, shape, partner)
        workers.add("one")
        produce(0, 50)
        alpha.update_standby()

        # A planned take-over during traffic. The address moves to the standby, and the worker is left alone.
        producing = threads.submit(produce, 50, 250)
        alpha.promote()
        producing.result()
        produce(250, 300)
        check_accounts(alpha, partners, Model(calls[:300]))
        until_equal(read_workers, [("up", True)])

        # The primary is lost with calls that the group has committed, and the standby has another address.
        alpha.update_standby()
        produce(300, 400)
        check_accounts(alpha, partners, Model(calls[:400]))
        alpha.stop()
        produce(400, 450)
        alpha.on_standby("standby", "promote", "--primary-is-off")
        settings, address = alpha.standby / "carrier.toml", f"127.0.0.1:{free_ports(1)[0]}"
        settings.write_text(settings.read_text().replace(alpha.carrier.settings.listen, address))
        alpha.continue_on_standby()
        items = alpha.request("GET", f"/v1/reconciliation?partner={partners[0].name}")["items"]
        assert "unread_messages" in [item["kind"] for item in items]
        assert read_workers() == [("down", False)]
        alpha.command("worker", "remove", "one")
        code = re.search(r"worker join (\S+)", alpha.command("worker", "invite", "one", "--address", address))[1]
        ledgerctl_output("worker", "join", code, "--home", workers.home("one"))
        until_equal(lambda: alpha.request("GET", "/v1/chains")["workers"][0]["partitions"], 2)
        produce(450, 500)
        check_accounts(alpha, partners, model := Model(calls))
        until_equal(read_workers, [("up", True)])

        alpha.request("POST", "/v1/books/confirmation", {})
        alpha.partner, alpha.chain = partners[0].name, f"{partners[0].name}-own"
        until(lambda: alpha.sign(f"{shape.first_day}..{LAST_DAY}", "send"))
        payments = alpha.review(f"{shape.first_day}..{LAST_DAY}")["payments"]
        assert cents_from_alpha(payments) == -100 * model.balance(partners[0], shape.first_day, LAST_DAY)


MAPPING = """delimiter = ";"
timezone = "UTC"
[call]
call_id = "Id"
caller = "From"
callee = "To"
answer = { column = "Start", time = "%Y-%m-%d %H:%M:%S" }
talk = { column = "Seconds", unit = "s" }
"""


def test_a_worker_reads_mapped_rows_and_calls_in_parts(tmp_path, monkeypatch, broker):
    speed_up(monkeypatch)
    alpha, start_s = ServiceWithStandby(tmp_path), int(time.time()) - 3_600
    (mapping := tmp_path / "pbx.toml").write_text(MAPPING)
    rows = [f"row-{n};{LAST_DAY} 12:00:0{n};30;+442071838750;+33142685300".encode() for n in range(6)]
    call = {"from_tag": "a", "to_tag": "b", "sip_code": "200", "from": "sip:+442071838750@a", "to": "sip:+4930901820@b"}
    with Workers(alpha, broker, "parts", source="kamailio-acc") as workers:
        asyncio.run(broker.make_topic("rows"))
        with alpha.carrier.agent_config.open("a") as file:
            file.write(f'[watch.rows]\ntopic = "kafka://{broker.address}/rows"\nsource = "pbx"\n')
            file.write(f'columns = "Id;Start;Seconds;From;To"\n[sources.mapped.pbx]\nfile = "{mapping}"\n')
        asyncio.run(broker.put("rows", rows[:1]))
        alpha.start()
        workers.callback(alpha.stop)
        until_equal(alpha.outcomes, {"unassigned": (1, 30)})
        workers.add("one")
        until(lambda: alpha.request("GET", "/v1/chains")["workers"][0]["partitions"] == 3)
        asyncio.run(broker.put("rows", rows[1:]))
        for method, time_s in (("BYE", start_s + 100), ("INVITE", start_s)):
            workers.produce(call | {"callid": f"call-{n}", "method": method, "time": time_s} for n in range(4))
        until_equal(alpha.outcomes, {"unassigned": (6 + 4, 6 * 30 + 4 * 100)})
        assert alpha.request("GET", "/v1/chains")["prepared_calls"] == 5


@pytest.mark.timeout(900)
def test_the_small_chaos_run(tmp_path):
    environment = os.environ | {"PYTHONPATH": str(ROOT / "scripts"), "TMPDIR": str(tmp_path)}
    command = [sys.executable, "-m", "chaoslab.workers", "--small", "--faults", "6", "--seed", "1"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "3 statements agree" in done.stdout
