"""Answers peers' requests for snapshots and archived blocks, which are read in threads, because it takes long.

Source: docs/spec/protocol.md, "Snapshots"; docs/operate/archive.md, "Read archived blocks".
"""

import asyncio
from collections.abc import Callable, Sequence

import msgspec

from ledger.errors import StoreError
from ledger.storage.store import Store
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.base.runtime.threads import RunInThread, run_in_thread
from ledgerd.node.core.store_with_archive import StoreWithArchive
from p2p import limits
from p2p.messages import GetBodies, GetPart, GetSnapshot, GetTransactions, Message, Snapshot
from p2p.peer_scores import PeerId
from p2p.snapshot_server import SnapshotServer


class SnapshotService:
    """Sends snapshots of the store to joining peers."""

    def __init__(self, store: Store, send: Callable[[PeerId, Message], object]) -> None:
        """send: sends a message to a peer."""
        self._server = SnapshotServer(store.view)
        self._send = send
        self._requested = asyncio.Event()

    def intercept(self, message: Message, peer_id: PeerId) -> bool:
        """Process a request for a snapshot; return whether the message was one."""
        if not isinstance(message, GetSnapshot | GetPart):
            return False
        refusal = self._server.receive(message, peer_id, now_ms=steady_ms())
        if refusal is not None:
            self._send(peer_id, refusal)
        self._requested.set()
        return True

    async def run(self) -> None:
        """Answer requests until cancelled."""
        try:
            while True:
                await self._wait()
                task = self._server.take_task(now_ms=steady_ms())
                if task is None:
                    continue
                answer = await run_in_thread(task.answer)
                self._server.task_done(answer, now_ms=steady_ms())
                self._send(task.peer, answer)
                if isinstance(answer, Snapshot):
                    get_log("snapshot").info("snapshot sent", peer=task.peer.hex(), height=answer.sealed.header.height)
        finally:
            self._server.close()

    async def _wait(self) -> None:
        """Sleep until a request arrives or a timer is due."""
        due_ms = self._server.next_timer_ms()
        delay_s = None if due_ms is None else max(0, due_ms - steady_ms()) / 1000
        await wait_for_event(self._requested, delay_s)
        self._requested.clear()


class ArchivedBlockRequestHandler:
    """Delays requests for archived blocks until these are read from the archive.

    The request is then processed like any other. If it needs several parts of an archive, the first answer is partial,
    and the peer requests the rest again.
    """

    def __init__(
        self,
        store: StoreWithArchive,
        receive_again: Callable[[PeerId, Message], object],
        *,
        run_in_thread: RunInThread = run_in_thread,
    ) -> None:
        """receive_again: processes a message of a peer as if it had just arrived."""
        self._store = store
        self._receive_again = receive_again
        self._run_in_thread = run_in_thread
        self._reading: dict[PeerId, asyncio.Task[None]] = {}
        self._waiting: dict[PeerId, list[Message]] = {}
        self._unreadable: set[PeerId] = set()

    def intercept(self, message: Message, peer_id: PeerId) -> bool:
        """Take over a request that must wait for the archive; return False if the request is to be answered now."""
        if not isinstance(message, GetBodies | GetTransactions) or not self._store.has_archived_blocks:
            return False
        if peer_id in self._unreadable:
            self._unreadable.remove(peer_id)
            return False
        is_block = isinstance(message, GetBodies)
        ids: Sequence[bytes] = message.block_ids if isinstance(message, GetBodies) else message.tx_ids
        heights = [self._store.height_to_load(one, is_block=is_block) for one in ids]
        first = next((index for index, height in enumerate(heights) if height is not None), None)
        if first is None:
            return False
        if peer_id in self._reading:
            # One read per peer. Further requests wait for it, and those beyond the limit are answered with NotFound.
            waiting = self._waiting.setdefault(peer_id, [])
            has_room = len(waiting) < limits.REQUESTS_WAITING_MAX
            if has_room:
                waiting.append(message)
            return has_room
        if first:
            part = {"block_ids" if is_block else "tx_ids": [*ids[:first]]}
            self._receive_again(peer_id, msgspec.structs.replace(message, **part))
        else:
            self._reading[peer_id] = asyncio.create_task(self._load_and_retry(heights[0] or 0, message, peer_id))
        return True

    async def _load_and_retry(self, height: int, message: Message, peer_id: PeerId) -> None:
        try:
            await self._run_in_thread(lambda: self._store.load(height))
        except StoreError as error:
            # The request is answered without the block.
            get_log("archive").warning("archive unreadable: peers get no archived blocks", error=error.sentence())
            self._unreadable.add(peer_id)
        finally:
            del self._reading[peer_id]
            waiting = self._waiting.pop(peer_id, [])
        for request in (message, *waiting):
            self._receive_again(peer_id, request)
