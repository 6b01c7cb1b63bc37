"""Runs a local Apache Kafka broker, as one process that is also the controller (KRaft).

Its jars are in ``.venv/kafka``, where ``./scripts/test --system`` puts them, or in KAFKA_JARS.
"""

import asyncio
import base64
import os
import shutil
import socket
import subprocess
import time
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from aiokafka import AIOKafkaProducer
from aiokafka.admin import AIOKafkaAdminClient, NewTopic

from ledgerd.setup.free_ports import free_ports

ROOT: Final = Path(__file__).parent.parent.parent
JARS: Final = Path(os.environ.get("KAFKA_JARS", ROOT / ".venv" / "kafka"))
START_S: Final = 60.0
SETTINGS: Final = """
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller}
listeners=PLAINTEXT://{address},CONTROLLER://127.0.0.1:{controller}{listeners}
controller.listener.names=CONTROLLER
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


class KafkaBroker:
    """One broker; its data outlasts a kill."""

    def __init__(
        self, home: Path, host: str = "127.0.0.1", *, listeners: str = "", settings: str = "", users: Sequence[str] = ()
    ) -> None:
        """listeners, settings: appended to those in its properties. users: their SCRAM credentials."""
        plain, controller = free_ports(2)
        self.home, self.address = home, f"{host}:{plain}"
        self._settings = home / "server.properties"
        own = SETTINGS.format(address=self.address, controller=controller, listeners=listeners, data=home / "data")
        self._settings.write_text(own + settings)
        self._process: subprocess.Popen[bytes] | None = None
        cluster_id = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        # One word: the id may begin with "-", as an option does.
        format_ = ["kafka.tools.StorageTool", "format", f"--cluster-id={cluster_id}", "-c", str(self._settings)]
        format_ += [word for user in users for word in ("--add-scram", user)]
        subprocess.run([*self._java("64m"), *format_], check=True, capture_output=True)

    @property
    def pid(self) -> int:
        """The id of its process, once it was started."""
        assert self._process is not None
        return self._process.pid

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

    async def administer(self, method: str, *arguments: object) -> None:
        """Call a method of aiokafka's administration client."""
        admin = AIOKafkaAdminClient(bootstrap_servers=self.address)
        await admin.start()
        try:
            await getattr(admin, method)(*arguments)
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
