"""Fetches a snapshot into an empty store, before the node itself starts.

Source: docs/operate/history.md, "Three ways to join".
"""

import asyncio
from collections import deque
from collections.abc import Awaitable
from typing import Final, NamedTuple

from consensus.rows import JOINING, read_final_point, read_unfinal_ids
from consensus.snapshot import SnapshotReceiver
from ledger.errors import InvalidProof
from ledger.genesis import Genesis
from ledger.state.rule_set_cache import RuleSetCache
from ledger.storage.store import Store
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.tasks import wait_for_event
from p2p.links import LinkState
from p2p.messages import Message, NoSnapshot, Snapshot, SnapshotPart, Status
from p2p.peer_scores import PeerId
from p2p.snapshot_client import NO_PEER, SnapshotClient
from p2p.transport import Transport

QUEUE_MAX: Final = 16
"""Queued messages; beyond this, peers have to wait."""
LOG_MS: Final = 5_000
"""Interval at which the progress is logged."""
NO_SNAPSHOT_HINT: Final = (
    "Use --peers to add a peer that can serve a snapshot. Alternatively, start with an empty directory "
    "and without --initial-sync to fetch every block"
)
"""Hint if no peer sends a snapshot."""
NO_PEER_HINT: Final = (
    'See "peer connection failed" in the log. Peers accept a node only after its member has been admitted'
)
"""Hint if no peer is connected."""


class Progress(NamedTuple):
    """Progress of a node that joins by a snapshot.

    Attributes:
        height: of the snapshot's final block; 0 before the transfer.
        records: number of received record keys, of ``records_in_all``, which is 0 while unknown.
        problem: why there is no transfer, or empty.
    """

    height: int
    records: int
    records_in_all: int
    problem: str

    def sentence(self) -> str:
        """Return the progress as a sentence for people."""
        if self.problem:
            return f"no peer is sending a snapshot: {self.problem}"
        if not self.height:
            return "this node is requesting a snapshot from its peers"
        done = 100 * self.records // self.records_in_all if self.records_in_all else 0
        return f"this node is joining from a snapshot at block {self.height}: {done}% of the record keys received"

    @property
    def hint(self) -> str:
        """Return a hint on the problem, or an empty text."""
        if not self.problem:
            return ""
        return NO_PEER_HINT if self.problem == NO_PEER else NO_SNAPSHOT_HINT


class SnapshotJoin:
    """Fetches a snapshot for a new node from its connected peers."""

    def __init__(self, genesis: Genesis, store: Store) -> None:
        self._genesis = genesis
        self._store = store
        self._rulebook = RuleSetCache()
        self._client = SnapshotClient(self._make_receiver, self._link_state)
        self._transport: Transport | None = None
        self._inbox: deque[tuple[PeerId, Message]] = deque()
        self._wake = asyncio.Event()
        self._drained = asyncio.Event()
        self._log = get_log("snapshot")
        self._log_due_ms = steady_ms() + LOG_MS

    def _link_state(self, peer_id: PeerId) -> LinkState:
        return LinkState() if self._transport is None else self._transport.link_state(peer_id)

    def _make_receiver(self, message: Snapshot) -> SnapshotReceiver:
        return SnapshotReceiver(
            self._genesis,
            self._store,
            message.proof,
            message.sealed,
            message.body,
            check_version=self._rulebook.check_version,
        )

    @property
    def progress(self) -> Progress:
        """Return how much of the snapshot has arrived."""
        receiver = self._client.receiver
        return Progress(
            receiver.height if receiver else 0, *(receiver.records if receiver else (0, 0)), self._client.problem
        )

    @property
    def has_peers(self) -> bool:
        """Return whether any peer is connected."""
        return self._client.has_peers

    @property
    def is_refused(self) -> bool:
        """Return whether peers are connected, and none of them will ever send a snapshot."""
        return self._client.is_refused

    # -- for the transport -----------------------------------------------------------------------------------------

    def peer_up(self, peer_id: PeerId) -> None:
        """Add a peer that has connected."""
        self._client.peer_up(peer_id, now_ms=steady_ms())
        self._wake.set()

    def peer_down(self, peer_id: PeerId) -> None:
        """Remove a peer that has disconnected."""
        self._client.peer_down(peer_id, now_ms=steady_ms())
        self._wake.set()

    def receive(self, peer_id: PeerId, message: Message, _octets: int = 0) -> Awaitable[object] | None:
        """Queue a message. If the result is not None, await it before reading the peer's next message."""
        if not isinstance(message, Status | Snapshot | SnapshotPart | NoSnapshot):
            # Blocks, votes and transactions are not needed yet.
            return None
        self._inbox.append((peer_id, message))
        self._wake.set()
        if len(self._inbox) < QUEUE_MAX:
            return None
        self._drained.clear()
        return self._drained.wait()

    # -- the loop --------------------------------------------------------------------------------------------------

    async def run(self, transport: Transport) -> None:
        """Run until the snapshot is complete. Raises StoreError, ProgramTooOld."""
        self._transport = transport
        client = self._client
        while not client.is_complete:
            await self._wait()
            while self._inbox:
                peer_id, message = self._inbox.popleft()
                client.receive(message, peer_id, now_ms=steady_ms())
            self._drained.set()
            client.handle_timer(now_ms=steady_ms())
            # The next part is transferred while this one is written.
            for peer_id, message in client.take_sends():
                transport.send(peer_id, message)
            invalid = None
            try:
                await asyncio.to_thread(client.write)
            except InvalidProof as error:
                invalid = error
            client.write_finished(invalid, now_ms=steady_ms())
            for peer_id, reason in client.take_invalid_peers():
                self._log.warning("peer banned", peer=peer_id.hex(), reason=reason)
                transport.ban(peer_id, reason)
            self._log_progress()
        assert client.receiver is not None
        await asyncio.to_thread(client.receiver.finish, now_ms())
        self._log.info("snapshot complete", height=client.receiver.height, records=client.receiver.records[0])

    async def _wait(self) -> None:
        """Sleep until a message arrives or a timer is due."""
        due_ms = min(self._log_due_ms, self._client.next_timer_ms() or self._log_due_ms)
        await wait_for_event(self._wake, max(0, due_ms - steady_ms()) / 1000)
        self._wake.clear()

    def _log_progress(self) -> None:
        """Log the progress, at most every ``LOG_MS``."""
        if steady_ms() < self._log_due_ms:
            return
        self._log_due_ms = steady_ms() + LOG_MS
        progress = self.progress
        if progress.problem:
            self._log.warning("no peer sends a snapshot", reason=progress.problem, hint=progress.hint)
        else:
            self._log.info(
                "snapshot transfer", height=progress.height, records=progress.records, of=progress.records_in_all
            )


def is_empty(store: Store) -> bool:
    """Return whether a store has no blocks."""
    return read_final_point(store) is None and not read_unfinal_ids(store)


def has_partial_snapshot(store: Store) -> bool:
    """Return whether a store has an incomplete snapshot, from an interrupted transfer."""
    return store.get(JOINING) is not None
