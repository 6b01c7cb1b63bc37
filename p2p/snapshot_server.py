"""Serves snapshots to joining peers: queues their requests, and opens and closes snapshots. Uses no network or clock.

A snapshot is a consistent view of the store, read in parts. Each part is a task for a thread. A rate limit leaves
enough CPU time and bandwidth for the node's own work.

Source: docs/spec/protocol.md, "Snapshots".
"""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass

from consensus.snapshot_reader import FinalBlock, has_block_id_roots, read_final_block, read_part, why_no_snapshot
from ledger.block import block_id_of
from ledger.errors import StoreError
from ledger.storage.store import StoreView
from p2p import limits
from p2p.messages import GetPart, GetSnapshot, Message, NoSnapshot, Row, Snapshot, SnapshotPart, SnapshotRefusal
from p2p.peer_scores import PeerId

SnapshotRequest = GetSnapshot | GetPart

GONE = NoSnapshot(SnapshotRefusal.GONE, "this snapshot has expired")
BUSY = NoSnapshot(SnapshotRefusal.LATER, "this node is serving the maximum number of snapshots")
BEHIND = NoSnapshot(SnapshotRefusal.LATER, "this node has not reached that height yet")
STILL_FETCHING = NoSnapshot(SnapshotRefusal.LATER, "this node is still fetching the history of the chain")


@dataclass(slots=True)
class _OpenSnapshot:
    """A snapshot that was opened for peers, and when it was last read."""

    view: StoreView
    final: FinalBlock
    opened_ms: int
    read_ms: int

    @property
    def height(self) -> int:
        return self.final.sealed.header.height


@dataclass(frozen=True, slots=True)
class SnapshotTask:
    """A request to answer in a thread: ``answer`` returns the message for ``peer``, and never raises an error."""

    peer: PeerId
    answer: Callable[[], Message]


class SnapshotServer:
    """Answers requests for snapshots, a few peers at a time."""

    def __init__(self, open_view: Callable[[], StoreView]) -> None:
        """open_view: returns a consistent view of this node's store."""
        self._open_view = open_view
        self._opened: dict[bytes, _OpenSnapshot] = {}
        self._clients: dict[PeerId, int] = {}
        """By peer: time of its last request."""
        self._waiting: OrderedDict[PeerId, SnapshotRequest] = OrderedDict()
        self._is_busy = False
        self._task_start_ms = self._free_ms = 0

    def receive(self, request: SnapshotRequest, peer: PeerId, *, now_ms: int) -> Message | None:
        """Queue a request; return a refusal if this node serves too many peers already."""
        self._clients = {who: at for who, at in self._clients.items() if now_ms < at + limits.SNAPSHOT_IDLE_MS}
        if peer not in self._clients and len(self._clients) >= limits.SNAPSHOT_PEERS_MAX:
            return BUSY
        self._clients[peer] = now_ms
        # A second request replaces the first: the peer no longer waits for that.
        self._waiting[peer] = request
        return None

    def next_timer_ms(self) -> int | None:
        """Return when ``take_task`` is due; None while a task is running, or if there is nothing to do."""
        if self._is_busy:
            return None
        times = [self._expires_ms(opened) for opened in self._opened.values()]
        return min([*times, *([self._free_ms] if self._waiting else [])], default=None)

    def take_task(self, *, now_ms: int) -> SnapshotTask | None:
        """Close unused snapshots; return the next task, None if no request may be answered now."""
        if self._is_busy:
            return None
        for block_id in [block_id for block_id, opened in self._opened.items() if self._expires_ms(opened) <= now_ms]:
            self._opened.pop(block_id).view.close()
        if not self._waiting or now_ms < self._free_ms:
            return None
        peer, request = self._waiting.popitem(last=False)
        self._is_busy = True
        self._task_start_ms = now_ms
        return SnapshotTask(peer, lambda: self._answer(request, now_ms))

    def task_done(self, answer: Message, *, now_ms: int) -> None:
        """End a task, and set how long the next one has to wait, to limit CPU time and bandwidth."""
        self._is_busy = False
        octets = sum(len(row.value) for row in answer.rows) if isinstance(answer, SnapshotPart) else 0
        # A short answer may have taken a long time as well: pause at least as long as the task took.
        rest_ms = max(1000 * octets // limits.SNAPSHOT_BYTES_PER_S, now_ms - self._task_start_ms)
        self._free_ms = max(self._free_ms, now_ms) + rest_ms

    def close(self) -> None:
        """Close all snapshots."""
        while self._opened:
            self._opened.popitem()[1].view.close()

    def _expires_ms(self, opened: _OpenSnapshot) -> int:
        days: list[int] = [day.records for day in opened.final.state.entries_of("counted").values()]
        idle_ms = limits.SNAPSHOT_IDLE_MS + max(days, default=0) // limits.SNAPSHOT_RECORDS_PER_S * 1000
        age_ms = limits.SNAPSHOT_AGE_MS + sum(days) // limits.SNAPSHOT_RECORDS_PER_S * 1000
        return min(opened.read_ms + idle_ms, opened.opened_ms + age_ms)

    # -- in a thread -----------------------------------------------------------------------------------------------

    def _answer(self, request: SnapshotRequest, now_ms: int) -> Message:
        try:
            if isinstance(request, GetSnapshot):
                return self._open_latest(request.from_height, now_ms)
            opened = self._opened.get(request.block_id)
            if opened is None:
                return GONE
            opened.read_ms = now_ms
            part = read_part(
                opened.view,
                opened.final.sealed.header,
                request.section,
                request.start,
                request.offset,
                limits.SNAPSHOT_PART_BYTES,
            )
            return SnapshotPart([Row(key, value) for key, value in part.rows], part.left, int(part.is_last))
        except StoreError as error:
            # The details are in this node's own log.
            return NoSnapshot(SnapshotRefusal.GONE, f"this node cannot read the snapshot: {error.code}")

    def _open_latest(self, from_height: int, now_ms: int) -> Message:
        shared = [o for o in self._opened.values() if now_ms < o.opened_ms + limits.SNAPSHOT_SHARED_MS]
        opened = max(shared, key=lambda o: o.height, default=None)
        if opened is None or opened.height < from_height:
            found = self._open(from_height, now_ms)
            if isinstance(found, NoSnapshot):
                return found
            opened = found
        opened.read_ms = now_ms
        return Snapshot(opened.final.proof, opened.final.sealed, opened.final.body)

    def _open(self, from_height: int, now_ms: int) -> _OpenSnapshot | NoSnapshot:
        """Open a snapshot of the current state, or return why that is not possible. Raises StoreError."""
        view = self._open_view()
        is_kept = False
        try:
            final = read_final_block(view)
            if final is None:
                return NoSnapshot(SnapshotRefusal.LATER, "the chain has no final block yet")
            why = why_no_snapshot(final.state)
            header = final.sealed.header
            if why:
                return NoSnapshot(SnapshotRefusal.NEVER, why)
            if header.height < from_height:
                return BEHIND
            if not has_block_id_roots(view, header.height):
                return STILL_FETCHING
            is_kept = True
        finally:
            if not is_kept:
                view.close()
        block_id = block_id_of(header)
        while len(self._opened) >= limits.SNAPSHOT_PEERS_MAX or block_id in self._opened:
            # A snapshot of the same block has the same rows: its readers continue with the new one.
            oldest = min(self._opened, key=lambda other: (other != block_id, self._opened[other].read_ms))
            self._opened.pop(oldest).view.close()
        opened = self._opened[block_id] = _OpenSnapshot(view, final, now_ms, now_ms)
        return opened
