"""Follows the events of nodes over lost connections and restarts: each final block comes once and in order.

Source: docs/develop/api.md, "Events".
"""

import random
from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec

from ledgerd.client.errors import Busy, NoAnswer, NodeError, NotFound, WrongArgument
from ledgerd.client.node_requests import Request, Steps, Wait, parse_json_or_none, parse_success
from ledgerd.client.nodes import Nodes

EVENTS: Final = Request("/v1/events")
SILENCE_S: Final = 45.0
"""A stream without any data for this long is considered broken, because a node sends a comment every 15 seconds."""
PAUSE_S: Final = 1.0
"""Longest pause before the next attempt to reach a node."""


class _Point(msgspec.Struct):
    height: int


class _Head(msgspec.Struct):
    chain_id: str
    final: _Point


class _Header(msgspec.Struct):
    height: int
    slot: int
    producer_key_id: str
    tx_count: int
    totals: dict[str, Any]


class _Block(msgspec.Struct):
    block_id: str
    is_final: bool
    header: _Header


class EventReader:
    """Parses Server-Sent Events."""

    def __init__(self) -> None:
        self._data: list[str] = []

    def read(self, line: bytes) -> dict[str, Any] | None:
        """Parse the next line; return the event if this line completes one, else None."""
        text = line.decode("utf-8", "replace").rstrip("\r\n")
        if text.startswith("data:"):
            self._data.append(text[5:].removeprefix(" "))
        elif not text and self._data:
            event = parse_json_or_none("\n".join(self._data).encode())
            self._data = []
            return event if isinstance(event, dict) else None
        return None


def read_events(lines: Iterable[bytes]) -> Iterator[dict[str, Any]]:
    """Yield the JSON of each event in ``lines``."""
    reader = EventReader()
    for line in lines:
        event = reader.read(line)
        if event is not None:
            yield event


class EventFollower:
    """Decides which events a client yields, so that it misses no final block when a connection is lost.

    For each connection, the caller opens the event stream of the node that ``wait_for_node`` returns, calls
    ``missed_heights`` once, and passes each line to ``process_stream_line``. Either method may return heights of final
    blocks that the stream did not report; ``final_event_at`` requests the event for such a height.
    """

    def __init__(self, nodes: Nodes, after: int | None) -> None:
        """Check ``after``, the height of the last final block that the caller knows; None: begin with the next event.

        Raises WrongArgument.
        """
        if not isinstance(after, int | None):
            raise WrongArgument("invalid block height", where="after", expected="an integer", actual=after)
        self._nodes = nodes
        self._height = after
        self._chain_id = ""
        self._has_begun = False
        self._reader = EventReader()

    def wait_for_node(self) -> Steps[str]:
        """Wait for a node that answers, and return its address.

        Until the first event stream is open, this does not wait: it raises NodeError if no node answers.
        """
        self._reader = EventReader()
        while True:
            try:
                if self._has_begun:
                    yield Wait(PAUSE_S * random.uniform(0.2, 1.0))  # noqa: S311 - not a secret
                height = yield from self._final_height()
            except (NoAnswer, Busy) as fault:
                if not self._has_begun:
                    raise
                self._nodes.log_retry(fault)
                continue
            if self._height is None:
                self._height = height
            return self._nodes.preferred_url

    def handle_lost_stream(self, fault: NodeError) -> None:
        """Raise the error if no stream was ever opened; otherwise do nothing, and the caller opens the next stream."""
        if not self._has_begun:
            raise fault

    def missed_heights(self) -> Steps[range]:
        """Return the heights that became final while no stream was open. Call it once the next stream is open."""
        self._has_begun = True
        return self._heights_up_to((yield from self._final_height()))

    def process_stream_line(self, line: bytes) -> list[int | dict[str, Any]]:
        """Process the next line of the stream; return a list with the event that it completes.

        The list is empty if the line completes no event, or one of a final block that is already known. If the stream
        has skipped final blocks, their heights come before the event.
        """
        event = self._reader.read(line)
        if event is None:
            return []
        height = event.get("height")
        if event.get("event") != "final" or not isinstance(height, int):
            return [event]
        skipped = self._heights_up_to(height - 1)
        is_new = self._height is None or height > self._height
        self._height = max(height, self._height or 0)
        return [*skipped, event] if is_new else []

    def final_event_at(self, height: int) -> Steps[dict[str, Any]]:
        """Request the final block at ``height``, and return the event that a stream would have sent for it."""
        path = f"/v1/blocks/{height}"
        while True:
            try:
                block = parse_success(_Block, (yield from self._nodes.ask(Request(path))), path)
            except NoAnswer, Busy, NotFound:
                # The client may have changed to a node that does not have this block yet.
                block = None
            if block is not None and block.is_final:
                break
            yield Wait(PAUSE_S)
        header = block.header
        return {
            "event": "final",
            "height": header.height,
            "id": block.block_id,
            "slot": header.slot,
            "producer_key_id": header.producer_key_id,
            "transactions": header.tx_count,
            "totals": header.totals,
        }

    def _heights_up_to(self, height: int) -> range:
        first = height + 1 if self._height is None else self._height + 1
        self._height = max(height, self._height or 0)
        return range(first, height + 1)

    def _final_height(self) -> Steps[int]:
        path = "/v1/head"
        head = parse_success(_Head, (yield from self._nodes.ask(Request(path))), path)
        if self._chain_id not in {"", head.chain_id}:
            raise NodeError(
                "the node is now on a different chain",
                where=self._nodes.preferred_url,
                expected=self._chain_id,
                actual=head.chain_id,
            )
        self._chain_id = head.chain_id
        return head.final.height
