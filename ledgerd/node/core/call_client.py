"""Connects a node to its call service, which verifies calls and may run in another process.

Source: docs/adr/0040.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import replace
from itertools import count
from typing import Any, Concatenate, Final, overload

from ledger.crypto import PrivateKey
from ledger.state.state import EMPTY_STATE, changed_entry_rows, state_changes
from ledgerd.base.http.errors import ServiceDown
from ledgerd.base.runtime.keyfile import key_for_process
from ledgerd.base.runtime.ticks import repeat
from ledgerd.call_verification.service.call_messenger import PAUSE_S
from ledgerd.call_verification.service.call_results import CallFigures
from ledgerd.call_verification.service.call_service import CallService
from ledgerd.call_verification.service.node_view import NodeActions, NodeView
from ledgerd.call_verification.service.number_lookup import NumberingCache, NumberReader
from ledgerd.call_verification.service.rpc import LocalObjects, RpcObjects
from ledgerd.call_verification.service.user_subscriptions import UserSubscriptions
from ledgerd.node.core.driver import Driver
from ledgerd.node.core.node_keys import NodeKeys
from p2p.call_messages import CallFrame
from p2p.messages import encode_message
from p2p.peer_scores import PeerId

UPDATE_S: Final = 0.25
"""Interval at which the call service is told what has changed on the chain."""
UPDATED_KINDS: Final = frozenset({"member", "key", "epoch", "voting", "range", "points", "warning"})
"""Kinds of entries in the chain's state that matter to calls."""
ROWS_MAX: Final = 2_000
"""Largest number of rows of the state in one update."""
TIMEOUT_S: Final = 5.0


class CallClient:
    """Tells the call service of changes at the node and its peers, and sends it the requests of the API.

    Attributes:
        service: calls methods of the call service's objects, also if these are in another process.
        actions: the methods of this node that the call service calls; it also has the alarms.
        numbering: returns who serves which numbers now.
        numbers: reads numbers as the carrier's proxies write them.
    """

    def __init__(self, identity: NodeKeys, driver: Driver) -> None:
        self.service: RpcObjects = LocalObjects()
        self.actions = NodeActions(driver)
        self.numbering = NumberingCache(lambda: driver.engine.head.chain.state)
        self.numbers = NumberReader(lambda: identity.member_id, self.numbering)
        self._identity = identity
        self._driver = driver
        self._peers: dict[PeerId, str] = {}
        self._state = EMPTY_STATE
        self._key_id = b""
        self._member_id: str | None = None
        self._changes = self._behind_blocks = 0
        self._subscriptions = count(1)

    def connect(self, service: RpcObjects) -> None:
        """Use a call service that has just started, and send it the chain's state and this node's peers."""
        self.service = service
        self._state = EMPTY_STATE
        self._key_id = b""
        self.actions.silent_updates = 0
        self.send_changes()
        for peer_id, host in self._peers.items():
            service.notify(CallService.peer_up, peer_id, host)

    async def run(self) -> None:
        """Send the call service the changes on the chain, several times a second, until cancelled."""
        await repeat(self._send_update, UPDATE_S)

    def _send_update(self) -> None:
        if self._driver.changes != self._changes:
            self.send_changes()
        else:
            self.service.notify(NodeView.update, [], self._member_id, self._behind_blocks, b"")
            self.actions.silent_updates += 1

    def send_changes(self) -> None:
        """Send the call service the changes on the chain; an empty update shows it that the node is running."""
        state = self._driver.engine.head.chain.state
        key = self._identity.connection_key
        rows = []
        if state is not self._state:
            rows = changed_entry_rows(state_changes(self._state, state, UPDATED_KINDS))
        pem = b"" if key.key_id == self._key_id else key_for_process(key)
        self._state = state
        self._key_id = key.key_id
        self._changes = self._driver.changes
        self._member_id = self._identity.member_id
        self._behind_blocks = self._driver.sync.status().behind_blocks
        for start in range(0, len(rows) or 1, ROWS_MAX):
            some = rows[start : start + ROWS_MAX]
            self.service.notify(NodeView.update, some, self._member_id, self._behind_blocks, pem)
        self.actions.silent_updates += 1

    @property
    def node_key(self) -> PrivateKey:
        """Return the node key in use."""
        return self._identity.connection_key

    # -- for the transport -------------------------------------------------------------------------------------------

    def peer_up(self, peer_id: PeerId, host: str) -> None:
        """Tell the call service of a new connection to a peer at ``host``."""
        self._peers[peer_id] = host
        self.service.notify(CallService.peer_up, peer_id, host)

    def peer_down(self, peer_id: PeerId) -> None:
        """Tell the call service that the connection to a peer has ended."""
        self._peers.pop(peer_id, None)
        self.actions.take_pause_request(peer_id)
        self.service.notify(CallService.peer_down, peer_id)

    def receive(self, peer_id: PeerId, frame: CallFrame) -> float | None:
        """Pass a peer's message about calls to the call service.

        Returns None if the node may go on reading from this peer. If the peer sends too much, returns for how many
        seconds the node must read nothing from it.
        """
        self.service.notify(CallService.receive, peer_id, encode_message(frame))
        return PAUSE_S if self.actions.take_pause_request(peer_id) else None

    # -- for the API -------------------------------------------------------------------------------------------------

    @property
    def figures(self) -> CallFigures:
        """Return the counters of the call service, about a second old."""
        found = self.actions.figures
        return replace(found, unread_numbers=found.unread_numbers + self.numbers.unread)

    @overload
    async def request[**P, T](
        self, method: Callable[Concatenate[Any, P], Awaitable[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    @overload
    async def request[**P, T](
        self, method: Callable[Concatenate[Any, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T: ...
    async def request(self, method: Callable[..., Any], *args: Any, **_kwargs: Any) -> Any:
        """Call a method of the call service, and return its result. Raises LedgerError."""
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return await self.service.request(method, *args)
        except TimeoutError:
            raise ServiceDown("the call service process is not responding", hint="Check the node's log") from None

    async def subscribe(
        self, digits: str, public_key: bytes, is_screening: bool, rings: bool = False, wants_states: bool = False
    ) -> CallSubscription:
        """Begin to notify the user of a phone number of calls to and from it. Raises LedgerError.

        public_key: the user's key, which was already checked. For the others, see ``UserSubscriptions.subscribe``.
        """
        subscription = CallSubscription(self, next(self._subscriptions))
        # Requests to the call service carry no keyword arguments.
        options = (is_screening, rings, wants_states)
        try:
            await self.request(UserSubscriptions.subscribe, subscription.number, digits, public_key, *options)
        except BaseException:
            subscription.close()
            raise
        return subscription


class CallSubscription:
    """A stream of events about calls to and from one user's number; see ``ledgerd.node.api.backend.Subscription``."""

    def __init__(self, client: CallClient, number: int) -> None:
        self.number = number
        self._client = client

    async def __aiter__(self) -> AsyncIterator[dict[str, Any]]:
        """Yield events until the subscription ends."""
        try:
            while (event := await self._client.request(UserSubscriptions.next_event, self.number)) is not None:
                if event:
                    yield event
        except ServiceDown:
            # The process for calls has ended, and the user has to subscribe again.
            return

    def close(self) -> None:
        """End the subscription; a second time does nothing."""
        self._client.service.notify(UserSubscriptions.unsubscribe, self.number)
