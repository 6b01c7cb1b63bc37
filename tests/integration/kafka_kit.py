"""A Kafka broker that also has TLS, a password and access rules."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from aiokafka import AIOKafkaClient, AIOKafkaConsumer, TopicPartition
from aiokafka.protocol.admin import CreateAclsRequest, DescribeAclsRequest
from harness.kafka_broker import KafkaBroker

from ledgerd.setup.free_ports import free_ports
from tests.kits.tls_kit import write_certificate
from tests.kits.waiting import until

USER: Final = "agent"
PASSWORD: Final = 'a "test" password'
# The codes of Kafka's protocol for access rules.
ACL_RESOURCES: Final = {"topic": 2, "group": 3}
ACL_OPERATIONS: Final = {"Read": 3, "Write": 4}
ACL_LITERAL: Final = 3
ACL_ALLOW: Final = 3
SETTINGS: Final = """
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT
sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
ssl.keystore.type=PEM
ssl.keystore.location={keystore}
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
"""


class Broker(KafkaBroker):
    def __init__(self, home: Path) -> None:
        self.tls_address = f"127.0.0.1:{free_ports(1)[0]}"
        self.authority = write_certificate(home, "test authority", file="ca")
        pair = write_certificate(home, "broker", hosts=["127.0.0.1"], signer=self.authority, file="broker")
        keystore = home / "keystore.pem"
        keystore.write_bytes(pair.key.read_bytes() + pair.certificate.read_bytes())
        super().__init__(
            home,
            listeners=f",SASL_SSL://{self.tls_address}",
            settings=SETTINGS.format(keystore=keystore),
            users=[f"SCRAM-SHA-512=[name={USER},password={PASSWORD}]"],
        )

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

            async def is_known() -> bool:
                return bool((await client.send(broker, DescribeAclsRequest(*rule))).resources)

            await until(is_known, "the broker knows the rule", pause_s=0.05)
        finally:
            await client.close()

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
