"""Resumes the stream of a chain's events after the last final block that a client has seen.

Every event's ID is the position of the stream, ``final-CHAIN-HEIGHT``, so a client may keep whichever it received last.
Final blocks are the same on all nodes of a chain, so it may also reconnect to another one.

Source: docs/develop/api.md, "Events".
"""

import asyncio
import re
from collections.abc import AsyncIterator
from typing import Any, Final

from consensus.rows import read_header
from ledger.block import Header
from ledgerd.base.http.errors import NotFound
from ledgerd.node.api.backend import Backend, Subscription
from ledgerd.node.core.events import final_event

CHAIN_DIGITS: Final = 8


class ResumedEvents:
    """The missed ``final`` events, and then those of a subscription.

    Attributes:
        height: the last final block that the client has been given.
    """

    def __init__(self, node: Backend, last_event_id: str) -> None:
        """Subscribe. Raises NotFound if the node lacks the missed blocks, and Overloaded.

        last_event_id: ignored unless it is an ID of this chain.
        """
        self._node = node
        self._prefix = f"final-{node.chain_id.hex()[:CHAIN_DIGITS]}-"
        match = re.fullmatch(f"{self._prefix}([0-9]{{1,15}})", last_event_id.strip())
        self._replay_until = node.engine.final.height
        self.height = int(match[1]) if match else self._replay_until
        self._seen_height = self.height if match else 0
        self._is_closed = False
        if self.height < self._replay_until:
            self._read_header(self.height + 1)
        self._subscription: Subscription = node.subscribe()

    def event_id(self) -> str:
        """Return the ID of the latest event."""
        return f"{self._prefix}{self.height}"

    def close(self) -> None:
        """End the stream. May be called twice."""
        self._is_closed = True
        self._subscription.close()

    async def __aiter__(self) -> AsyncIterator[dict[str, Any]]:
        while self.height < self._replay_until:
            if self._is_closed:
                # The queued events would leave a gap.
                return
            event = final_event(self._read_header(self.height + 1))
            self.height += 1
            self._seen_height = self.height
            yield event
            await asyncio.sleep(0)
        async for event in self._subscription:
            if event["event"] == "final":
                # The client may come from a node that is ahead of this one.
                if event["height"] <= self._seen_height:
                    continue
                self.height = event["height"]
            yield event

    def _read_header(self, height: int) -> Header:
        """Return a final block's header, which a node keeps even of archived blocks. Raises NotFound."""
        engine = self._node.engine
        block_id = engine.block_id_at(height)
        sealed = None if block_id is None else read_header(self._node.store, block_id)
        if sealed is None and block_id is not None and (block := engine.block(block_id)) is not None:
            # It is being written.
            sealed = block.sealed
        if sealed is None:
            raise NotFound(
                "this node does not have the blocks after this event",
                where="Last-Event-ID",
                hint="Connect to a node that has all blocks, or omit the header",
            )
        return sealed.header
