"""Runs a local Apache Kafka broker for tests, as one process that is also the controller (KRaft).

Its jars are in ``.venv/kafka``, where ``./scripts/test --system`` puts them, or in KAFKA_JARS.
"""

from __future__ import annotations

import asyncio
import base64
import os
import shutil
import socket
import subprocess
import time
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from aiokafka import AIOKafkaClient, AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.protocol.admin import CreateAclsRequest, DescribeAclsRequest

from ledgerd.setup.free_ports import free_ports
from tests.tls_kit import write_certificate

ROOT: Final = Path(__file__).parent.parent.parent
JARS: Final = Path(os.environ.get("KAFKA_JARS", ROOT / ".venv" / "kafka"))
START_S: Final = 60.0
USER: Final = "agent"
PASSWORD: Final = 'a "test" password'
# The codes of Kafka's protocol for access rules.
ACL_RESOURCES: Final = {"topic": 2, "group": 3}
ACL_OPERATIONS: Final = {"Read": 3, "Write": 4}
ACL_LITERAL: Final = 3
ACL_ALLOW: Final = 3
SETTINGS: Final = """
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller}
listeners=PLAINTEXT://127.0.0.1:{plain},SASL_SSL://127.0.0.1:{tls},CONTROLLER://127.0.0.1:{controller}
controller.listener.names=CONTROLLER
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT
sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
ssl.keystore.type=PEM
ssl.keystore.location={keystore}
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
log.dirs={data}
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
group.initial.rebalance.delay.ms=0
auto.create.topics.enable=true
log.cleaner.enable=false
"""


def why_no_broker() -> str:
    """Return what is missing to start a broker, empty where nothing is."""
    if shutil.which("java") is None:
        return "not installed: java"
    hint = "./scripts/test --system fetches them where Maven is installed"
    return "" if any(JARS.glob("kafka_2.13-*.jar")) else f"no jars of Kafka's broker; {hint}"


class Broker:
    """One broker; its data outlasts a kill."""

    def __init__(self, home: Path) -> None:
        self.home = home
        ports = dict(zip(("plain", "tls", "controller"), free_ports(3), strict=True))
        self.address, self.tls_address = f"127.0.0.1:{ports['plain']}", f"127.0.0.1:{ports['tls']}"
        self.authority = write_certificate(home, "test authority", file="ca")
        pair = write_certificate(home, "broker", hosts=["127.0.0.1"], signer=self.authority, file="broker")
        keystore = home / "keystore.pem"
        keystore.write_bytes(pair.key.read_bytes() + pair.certificate.read_bytes())
        self._settings = home / "server.properties"
        self._settings.write_text(SETTINGS.format(**ports, keystore=keystore, data=home / "data"))
        self._process: subprocess.Popen[bytes] | None = None
        cluster_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        login = f"SCRAM-SHA-512=[name={USER},password={PASSWORD}]"
        # One word: the id may begin with "-", as an option does.
        format_ = ["kafka.tools.StorageTool", "format", f"--cluster-id={cluster_id}", "-c", str(self._settings)]
        subprocess.run([*self._java("64m"), *format_, "--add-scram", login], check=True, capture_output=True)

    def _java(self, memory: str) -> list[str]:
        # Most of the CPU time of so short a run goes into loading, verifying and compiling classes.
        options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Xms64m"]
        options += ["-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"]
        return ["java", f"-Xmx{memory}", *options, "-cp", str(JARS / "*")]

    def start(self) -> None:
        """Start it, and wait until it listens."""
        with (self.home / "broker.log").open("ab") as log:
            self._process = subprocess.Popen(
                [*self._java("512m"), "kafka.Kafka", str(self._settings)],
                stdout=log,
                stderr=log,
                stdin=subprocess.DEVNULL,
            )
        deadline_s = time.monotonic() + START_S
        host, _, port = self.address.partition(":")
        while True:
            try:
                socket.create_connection((host, int(port)), 1).close()
            except OSError:
                assert self._process.poll() is None, (self.home / "broker.log").read_text()[-2000:]
                assert time.monotonic() < deadline_s, "the broker does not listen"
                time.sleep(0.1)
            else:
                return

    def kill(self) -> None:
        """End it as a power cut would."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def client_file(self, password: str = PASSWORD) -> Path:
        """Write a file with which Kafka's own commands would get in by TLS and password."""
        file = self.home / "client.properties"
        quoted = password.replace("\\", "\\\\").replace('"', '\\"').replace("\\", "\\\\")
        file.write_text(
            "security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\n"
            f"ssl.truststore.type=PEM\nssl.truststore.location={self.authority.certificate}\n"
            "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\\n"
            f'    username="{USER}" password="{quoted}";\n'
        )
        return file

    async def allow(self, operation: str, **what: str) -> None:
        """Let the user do something with a ``topic`` or ``group``, and wait until the broker knows it."""
        ((kind, name),) = what.items()
        rule = (ACL_RESOURCES[kind], name, ACL_LITERAL, f"User:{USER}", "*", ACL_OPERATIONS[operation], ACL_ALLOW)
        client = AIOKafkaClient(bootstrap_servers=self.address)
        await client.bootstrap()
        try:
            broker = client.get_random_node()
            ((error, message),) = (await client.send(broker, CreateAclsRequest(*rule))).creation_responses
            assert not error, message
            async with asyncio.timeout(START_S):
                while not (await client.send(broker, DescribeAclsRequest(*rule))).resources:  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
        finally:
            await client.close()

    async def make_topic(self, name: str, partitions: int = 1) -> None:
        """Make a topic, and wait until it can be written to."""
        admin = AIOKafkaAdminClient(bootstrap_servers=self.address)
        await admin.start()
        try:
            await admin.create_topics([NewTopic(name, partitions, 1)])
            # What is sent before there are leaders is sent again, and so late.
            for _ in range(100):
                if all(one["leader"] >= 0 for one in (await admin.describe_topics([name]))[0]["partitions"]):
                    break
                await asyncio.sleep(0.05)
        finally:
            await admin.close()

    async def put(self, topic: str, values: Sequence[bytes | None], *, codec: str | None = None) -> None:
        """Hand messages in; all are there on return."""
        producer = AIOKafkaProducer(bootstrap_servers=self.address, compression_type=codec, linger_ms=5)
        await producer.start()
        try:
            await asyncio.gather(
                *[await producer.send(topic, value, key=b"x" if value is None else None) for value in values]
            )
        finally:
            await producer.stop()

    async def read(self, topic: str, partitions: int = 1) -> Mapping[int, Sequence[Any]]:
        """Return all messages of a topic, by partition."""
        # Told to go there later, it may take the end for the begin.
        consumer = AIOKafkaConsumer(bootstrap_servers=self.address, auto_offset_reset="earliest")
        await consumer.start()
        try:
            places = [TopicPartition(topic, number) for number in range(partitions)]
            consumer.assign(places)
            ends = await consumer.end_offsets(places)
            found: dict[int, list[Any]] = {one.partition: [] for one in places}
            while any([await consumer.position(one) < ends[one] for one in places]):
                for one, messages in (await consumer.getmany(timeout_ms=200)).items():
                    found[one.partition] += messages
            return found
        finally:
            await consumer.stop()
