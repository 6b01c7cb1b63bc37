"""Streams events of the chain to subscribers, after they are on disk.

Source: docs/develop/api.md, "Events".
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from consensus.engine_output import BlockFinal, Event, FaultProven, HeadChanged, TransactionDropped
from ledger.block import Header, block_id_of
from ledger.crypto import key_id_of
from ledger.readable_json import to_readable

SUBSCRIPTION_EVENTS_MAX = 1_000
"""Maximum of queued events; beyond this, the subscription is closed."""
SUBSCRIPTIONS_MAX = 256


class Subscription:
    """The queue of events of one subscriber."""

    def __init__(self, hub: EventHub) -> None:
        self._hub = hub
        self._queue: asyncio.Queue[dict[str, Any] | None] = asyncio.Queue(SUBSCRIPTION_EVENTS_MAX + 1)

    def offer(self, event: dict[str, Any]) -> None:
        """Queue an event; close the subscription if too many are queued."""
        if self._queue.qsize() >= SUBSCRIPTION_EVENTS_MAX:
            self.close()
        else:
            self._queue.put_nowait(event)

    def close(self) -> None:
        """End the stream. May be called twice."""
        if self._hub.remove(self):
            self._queue.put_nowait(None)

    async def __aiter__(self) -> AsyncIterator[dict[str, Any]]:
        while (event := await self._queue.get()) is not None:
            yield event


class EventHub:
    """Converts events of the engine to JSON and sends them to all subscribers."""

    def __init__(self) -> None:
        self._subscriptions: set[Subscription] = set()

    def subscribe(self) -> Subscription | None:
        """Return a new subscription, or None if there are too many."""
        if len(self._subscriptions) >= SUBSCRIPTIONS_MAX:
            return None
        subscription = Subscription(self)
        self._subscriptions.add(subscription)
        return subscription

    def remove(self, subscription: Subscription) -> bool:
        """Remove a subscription; return False if it was removed before."""
        if subscription in self._subscriptions:
            self._subscriptions.remove(subscription)
            return True
        return False

    def close(self) -> None:
        """Close all subscriptions."""
        for subscription in list(self._subscriptions):
            subscription.close()

    def on_event(self, event: Event) -> None:
        """Send an event of the engine to all subscribers."""
        if self._subscriptions:
            self.publish(readable_event(event))

    def publish(self, readable: dict[str, Any]) -> None:
        """Send a JSON event to all subscribers; it must contain nothing private."""
        for subscription in list(self._subscriptions):
            subscription.offer(readable)


def final_event(header: Header) -> dict[str, Any]:
    """Return the event that a block has become final."""
    return {
        "event": "final",
        "height": header.height,
        "id": block_id_of(header).hex(),
        "slot": header.slot,
        "producer_key_id": header.producer_key_id.hex(),
        "transactions": header.tx_count,
        "totals": to_readable(header.totals),
    }


def readable_event(event: Event) -> dict[str, Any]:
    """Return an event of the engine as a JSON object for subscribers."""
    match event:
        case HeadChanged(head, is_reorg):
            assert head.block is not None or head.height == 0
            totals = to_readable(head.block.sealed.header.totals) if head.block else None
            return {
                "event": "block",
                "height": head.height,
                "id": head.block_id.hex(),
                "slot": head.slot,
                "transactions": len(head.block.body) if head.block else 0,
                "totals": totals,
                "reorganisation": is_reorg,
            }
        case BlockFinal(_, block):
            return final_event(block.sealed.header)
        case TransactionDropped(tx_id, reason):
            return {"event": "dropped", "tx_id": tx_id.hex(), "reason": reason}
        case FaultProven(member_id, evidence):
            return {
                "event": "fault",
                "fault": evidence.fault,
                "member_id": member_id,
                "key_id": key_id_of(evidence.public_key).hex(),
                "height": evidence.height,
            }
