"""Parses the address of a Kafka topic, ``kafka://BROKERS/TOPIC``.

Source: docs/connect/kafka.md.
"""

import re
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

from ledger.errors import ConfigError

SCHEME: Final = "kafka://"
DEFAULT_PORT: Final = 9092
"""The usual port of brokers."""
FORM: Final = "kafka://HOST:PORT,HOST:PORT/TOPIC"

_TOPIC: Final = re.compile(r"(?!\.{1,2}\Z)[A-Za-z0-9._-]{1,249}", re.ASCII)
"""Names that Kafka allows for topics."""


@dataclass(frozen=True, slots=True)
class TopicAddress:
    """The address of a topic in a Kafka cluster."""

    brokers: tuple[str, ...]
    """HOST:PORT of some brokers, from which clients learn the others."""
    topic: str

    def __str__(self) -> str:
        return f"{SCHEME}{','.join(self.brokers)}/{self.topic}"

    def is_same_topic(self, other: TopicAddress) -> bool:
        """Return whether both addresses name the same topic, even if they list different brokers."""
        return self.topic == other.topic and not set(self.brokers).isdisjoint(other.brokers)


def is_topic_address(value: object) -> bool:
    """Return whether a text looks like the address of a topic."""
    return isinstance(value, str) and value.strip().lower().startswith(SCHEME)


def parse_topic_address(value: object, *, where: str) -> TopicAddress:
    """Return the topic that an address names. Raises ConfigError."""
    if not is_topic_address(value):
        raise ConfigError("invalid topic address", where=where, expected=FORM, actual=value)
    brokers, slash, topic = str(value).strip()[len(SCHEME) :].partition("/")
    if "@" in brokers:
        # Do not show the address, because it contains a password.
        raise ConfigError(
            "the address must not contain a password",
            where=where,
            hint="Set sasl.password in the kafka_config file instead",
        )
    if not slash or not topic:
        raise ConfigError("the address has no topic", where=where, expected=FORM, actual=value)
    if not _TOPIC.fullmatch(topic):
        expected = "1 to 249 letters, digits, dots, hyphens and underscores"
        raise ConfigError("invalid topic name", where=where, expected=expected, actual=topic)
    return TopicAddress(tuple(_parse_broker(broker.strip(), where) for broker in brokers.split(",")), topic)


def _parse_broker(text: str, where: str) -> str:
    try:
        parts = urlsplit(f"//{text}")
        host = parts.hostname
        port = parts.port
    except ValueError:
        host = port = None
    if not host or port == 0 or parts.netloc != text or " " in text:
        raise ConfigError("invalid broker address", where=where, expected="HOST:PORT", actual=text)
    return f"[{host}]:{port or DEFAULT_PORT}" if ":" in host else f"{host}:{port or DEFAULT_PORT}"
