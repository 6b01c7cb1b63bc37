"""Tells the readers of different services apart in a consumer group, by the chain's ID at the end of their client IDs.

Two services in one group each get only some of the messages, and both get those of a partition that changes hands.

Source: docs/operate/workers.md, "Give each service its own group".
"""

import asyncio
import re
from pathlib import Path
from typing import Final

from ledgerd.base.kafka.client_properties import read_client_properties
from ledgerd.base.kafka.clients import CLIENT_NAME, REQUEST_TIMEOUT_MS, import_aiokafka
from ledgerd.base.kafka.topic_address import TopicAddress

CHAIN_DIGITS: Final = 16
_CHAIN_IN_CLIENT_ID: Final = re.compile(rf"-chain-([0-9a-f]{{{CHAIN_DIGITS}}})$")


def client_suffix(chain: str) -> str:
    """Return the end of a service's client ID. chain: the first digits of its own chain's ID; empty if it has none."""
    return f"-chain-{chain}" if chain else ""


async def read_chains_in_group(
    address: TopicAddress, client_file: Path | None, group: str, timeout_s: float
) -> set[str]:
    """Return the chains that a group's readers of a topic name. Raises whatever the library does."""
    import_aiokafka()
    from aiokafka.admin import AIOKafkaAdminClient
    from aiokafka.coordinator.protocol import ConsumerProtocolMemberMetadata

    client = read_client_properties(client_file)
    admin = AIOKafkaAdminClient(
        bootstrap_servers=list(address.brokers),
        client_id=client.client or CLIENT_NAME,
        request_timeout_ms=REQUEST_TIMEOUT_MS,
        **client.arguments(),
    )
    try:
        async with asyncio.timeout(timeout_s):
            await admin.start()
            (response,) = await admin.describe_consumer_groups([group])
    finally:
        await admin.close()
    (description,) = response.to_object()["groups"]
    return {
        named[1]
        for member in description["members"]
        # A member has no subscription while the group rebalances.
        if (named := _CHAIN_IN_CLIENT_ID.search(member["client_id"])) and member["member_metadata"]
        if address.topic in ConsumerProtocolMemberMetadata.decode(member["member_metadata"]).subscription
    }
