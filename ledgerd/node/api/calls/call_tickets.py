"""Lets a user record a call of which the node knew only before it restarted.

The node keeps users' calls in memory, because they have phone numbers. So it gives the user what it knows of a call,
authenticated, as a ticket. A ticket alone allows no record: the proxy must report the call's end after the restart.
A call that was recorded had ended before, so it cannot be recorded twice.

Source: docs/develop/api.md, "Calls to a user's own number".
"""

import hmac
from collections.abc import AsyncIterator
from typing import Any, Final

import msgspec

from ledgerd.call_verification.service.user_subscriptions import UserCall
from ledgerd.node.api.backend import Subscription

MAC_BYTES: Final = 32


def _mac(secret: bytes, announcement_id: bytes, is_caller: bool, content: bytes) -> bytes:
    return hmac.digest(secret, msgspec.msgpack.encode(("call ticket", announcement_id, is_caller, content)), "sha256")


def make_ticket(secret: bytes, announcement_id: bytes, call: UserCall, *, is_caller: bool) -> str:
    """Return the ticket of one end of a call."""
    content = msgspec.msgpack.encode((call.number, call.other, call.public_key, call.began_ms))
    return (_mac(secret, announcement_id, is_caller, content) + content).hex()


def read_ticket(secret: bytes, announcement_id: bytes, ticket: str, *, is_caller: bool) -> UserCall | None:
    """Return the call in a ticket; None unless this carrier made the ticket for this end of this call."""
    try:
        data = bytes.fromhex(ticket)
    except ValueError:
        return None
    mac = data[:MAC_BYTES]
    content = data[MAC_BYTES:]
    if not secret or not hmac.compare_digest(mac, _mac(secret, announcement_id, is_caller, content)):
        return None
    return UserCall(*msgspec.msgpack.decode(content, type=tuple[str, str, bytes, int]))


class TicketedEvents:
    """A user's stream of events, with a ticket in the first event of each call, and in each state."""

    def __init__(self, events: Subscription, secret: bytes, digits: str, public_key: bytes) -> None:
        self._events = events
        self._secret = secret
        self._digits = digits
        self._public_key = public_key

    async def __aiter__(self) -> AsyncIterator[dict[str, Any]]:
        """Yield the events."""
        async for event in self._events:
            yield self._with_tickets(event) if self._secret else event

    def _with_tickets(self, event: dict[str, Any]) -> dict[str, Any]:
        match event["event"]:
            case "call":
                return self._with_ticket(event, event["caller"], is_caller=False)
            case "placed":
                return self._with_ticket(event, event["callee"], is_caller=True)
            case "state":
                return event | {"call": self._state_with_ticket(event["call"])}
            case "snapshot":
                return event | {"calls": [self._state_with_ticket(state) for state in event["calls"]]}
        return event

    def _state_with_ticket(self, state: dict[str, Any]) -> dict[str, Any]:
        return self._with_ticket(state, state["other"], is_caller=state["direction"] == "out")

    def _with_ticket(self, fields: dict[str, Any], other: str, *, is_caller: bool) -> dict[str, Any]:
        call = UserCall(self._digits, other.removeprefix("+"), self._public_key, fields["at_ms"])
        return fields | {"ticket": make_ticket(self._secret, bytes.fromhex(fields["id"]), call, is_caller=is_caller)}

    def close(self) -> None:
        """End the stream."""
        self._events.close()
