"""Simulated nodes that run the real code for archives, repairs of damaged data, snapshots and backfills."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

from msgspec.structs import replace

from consensus.engine import Engine
from consensus.rows import BACKFILL, DROPPED, DroppedBlocksRow, read_audit_start, read_dropped_blocks
from consensus.snapshot import SnapshotReceiver
from ledger.block import BodyItem, SealedHeader
from ledger.codec import decode, encode
from ledger.errors import InvalidProof, LedgerError, StoreError
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import KeySpace, Store, WriteBatch, space_range
from ledger.transaction import Transaction
from ledgerd.node.core.archive_repair import ArchiveRepair
from ledgerd.node.core.backfill.backfill import Backfill
from ledgerd.node.core.backfill.goal import set_backfill_goal
from ledgerd.node.core.block_archiver import BlockArchiver
from ledgerd.node.core.peer_fetcher import FetchPeer, PeerFetcher
from ledgerd.node.core.segment_repair import SegmentRepair
from ledgerd.node.core.snapshot_and_archive_requests import ArchivedBlockRequestHandler
from ledgerd.node.core.snapshot_join import has_partial_snapshot, is_empty
from ledgerd.node.core.status_messages import LocalChainView
from ledgerd.node.core.store_with_archive import StoreWithArchive
from ledgerd.node.simulator.backfill_host import SimBackfillHost, SimReplacedIndex
from ledgerd.node.simulator.byzantine import ByzantineNode
from ledgerd.node.simulator.clock import SimClock
from ledgerd.node.simulator.consensus_checks import Violation
from ledgerd.node.simulator.disk import Crashed, SegmentedStore, flip_bit
from ledgerd.node.simulator.event_loop import SimLoop
from ledgerd.node.simulator.network import SimNetwork
from ledgerd.node.simulator.node import SimNode
from ledgerd.node.simulator.peering_node import PeeringNode
from ledgerd.node.simulator.plan import Attack
from ledgerd.node.simulator.plan_events import ReplaceDisk
from ledgerd.node.simulator.sim_archive import ArchiveState, SimArchiveStorage
from ledgerd.node.simulator.sim_chain import SLOT_MS, member_name, producer_key, real_key
from p2p.messages import (
    Bodies,
    GetPart,
    GetSnapshot,
    Headers,
    Message,
    Snapshot,
    SnapshotPart,
    Status,
    Transactions,
)
from p2p.snapshot_client import SnapshotClient
from p2p.snapshot_server import SnapshotServer

ARCHIVE_FILE_BLOCKS: Final = 4
"""Number of blocks in an archive file."""
KEEP_MS: Final = 3 * SLOT_MS
"""Age at which a final block is archived and deleted from the store."""
SCRUB_INTERVAL_S: Final = 2.0
"""Pause between two searches for damaged data."""
ALTERED_SHARE: Final = 0.5
"""Probability that a dishonest node alters requested transactions. A node that backfills always gets altered data."""
SNAPSHOT_PARTS: Final = 7
"""Approximate number of parts of a snapshot."""
SNAPSHOT_HEADERS: Final = 2
"""Headers that are first requested with a snapshot. The usual number would leave a backfill none to fetch."""
LIAR_TURNS: Final = 3
REPAIR_RETRY_MS: Final = 5 * SLOT_MS
"""Pause after a failed repair of an archive file."""
JOIN_TURN_S: Final = 0.05
"""Pause between two steps of a node that downloads a snapshot."""


class SnapshotConnection:
    """A simulated connection between a joining node and a peer from which it requests a snapshot."""

    def __init__(self, join: SnapshotJoin, peer: ArchivingNode, network: SimNetwork, clock: SimClock) -> None:
        self.join = join
        self.peer = peer
        self.is_cut = False
        self._network = network
        self._clock = clock
        self._due_ms = 0

    def send_request(self, request: Message) -> None:
        """Send a request of the joining node to the peer."""
        self._send(self.join.node.number, self.peer.number, lambda: self.peer.answer_request(request, self))

    def answer(self, answer: Message) -> None:
        """Send the peer's answer to the joining node."""
        self._send(self.peer.number, self.join.node.number, lambda: self.join.receive(self.peer, answer))

    def _send(self, source: int, target: int, deliver: Callable[[], None]) -> None:
        delay_ms = self._network.delay_ms(source, target)
        self._due_ms = max(self._clock.now_ms + delay_ms, self._due_ms)
        self._clock.call_at(self._due_ms, lambda: None if self.is_cut else deliver())


class SnapshotJoin:
    """Downloads a snapshot for a joining node, like ``ledgerd/node/core/snapshot_join.py``."""

    def __init__(
        self,
        node: ArchivingNode,
        network: SimNetwork,
        clock: SimClock,
        write: Callable[[Callable[[], None]], None],
    ) -> None:
        """write: runs a change of the disk; the node may crash during it."""
        self.node = node
        self._network = network
        self._clock = clock
        self._write = write
        self._client = SnapshotClient(self._begin_download)
        self._inbox: list[tuple[bytes, Message]] = []
        self._connections: dict[bytes, SnapshotConnection] = {}

    def _begin_download(self, message: Snapshot) -> SnapshotReceiver:
        node = self.node
        check_version = node.program.check_version
        return SnapshotReceiver(
            node.sim_chain.genesis,
            node.store,
            message.proof,
            message.sealed,
            message.body,
            check_version=check_version,
            headers_first=SNAPSHOT_HEADERS,
        )

    async def run(self) -> None:
        """Download the snapshot, and write it to the node's disk. Raises Violation if an honest peer is rejected."""
        core = self._client
        node = self.node
        while not core.is_complete:
            await asyncio.sleep(JOIN_TURN_S)
            self._connect_to_peers()
            inbox = self._inbox
            self._inbox = []
            for sender, message in inbox:
                core.receive(message, sender, now_ms=node.now_ms)
            core.handle_timer(now_ms=node.now_ms)
            for key_id, message in core.take_sends():
                if key_id in self._connections:
                    self._connections[key_id].send_request(message)
            errors: list[InvalidProof] = []
            self._write(partial(self._write_rows, errors))
            core.write_finished(errors[0] if errors else None, now_ms=node.now_ms)
            for key_id, reason in core.take_invalid_peers():
                if node.peer_with_key(key_id).is_honest:
                    raise Violation(f"n{node.number} blames an honest peer: {reason}")
        assert core.receiver is not None
        self._write(partial(core.receiver.finish, node.now_ms))

    def _write_rows(self, errors: list[InvalidProof]) -> None:
        try:
            self._client.write()
        except InvalidProof as error:
            errors.append(error)

    def _connect_to_peers(self) -> None:
        """Connect to peers that became reachable, and disconnect from the others."""
        for peer in self.node.archiving_peers():
            key_id = peer.key.key_id
            is_there = peer.engine is not None and self._reaches(peer.number)
            if is_there and key_id not in self._connections:
                self._connections[key_id] = SnapshotConnection(self, peer, self._network, self._clock)
                self._client.peer_up(key_id, now_ms=self.node.now_ms)
                self._inbox.append((key_id, peer.sync_status()))
            elif not is_there and key_id in self._connections:
                self._connections.pop(key_id).is_cut = True
                self._client.peer_down(key_id, now_ms=self.node.now_ms)

    def _reaches(self, number: int) -> bool:
        here = self.node.number
        return self._network.reaches(here, number) and self._network.reaches(number, here)

    def receive(self, peer: ArchivingNode, answer: Message) -> None:
        """Queue a peer's answer, which ``run`` processes."""
        self._inbox.append((peer.key.key_id, answer))


class SnapshotSource:
    """Sends snapshots of a node's store to joining nodes."""

    def __init__(self, node: ArchivingNode) -> None:
        self._node = node
        self._client = SnapshotServer(node.store.view)
        self._connections: dict[bytes, SnapshotConnection] = {}

    def answer_request(self, request: GetSnapshot | GetPart, connection: SnapshotConnection) -> None:
        """Answer a joining node's request: now, or if the rate limit forbids that, when a later request arrives."""
        key_id = connection.join.node.key.key_id
        self._connections[key_id] = connection
        refusal = self._client.receive(request, key_id, now_ms=self._node.now_ms)
        if refusal is not None:
            connection.answer(refusal)
        while (work := self._client.take_task(now_ms=self._node.now_ms)) is not None:
            answer = work.answer()
            self._client.task_done(answer, now_ms=self._node.now_ms)
            sent = self._node.alter_answer(answer)
            if sent is not None:
                self._connections[work.peer].answer(sent)


class ArchivingNode(PeeringNode):
    """A producer that also archives old blocks and repairs damaged data.

    Attributes:
        loop: the event loop that runs its background tasks.
        archive_state: its archive files.
        keeps_all_blocks: whether it keeps all blocks in the store instead of archiving them.
        replacement: how its disk was replaced, after which it starts with a snapshot; None if it never was.
        backfill_kills, false_answers, backfilled_set_changes: counts of what happened in its backfill.
        snapshot_source: sends snapshots to joining nodes.
        archive_reads: number of requests of peers that were answered from the archive.
        archive_crash_after: number of writes and other steps of archiving until it crashes; None: no crash is planned.
    """

    store: SegmentedStore
    loop: SimLoop
    archive_state: ArchiveState
    keeps_all_blocks = False
    replacement: ReplaceDisk | None = None
    snapshot_source: SnapshotSource
    archive_crash_after: int | None = None

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        # Archives are verified with real signatures.
        self.key = real_key(producer_key(self.number))
        self.store = SegmentedStore()
        self.archive_reads = 0
        self.backfill_kills = self.false_answers = self.backfilled_set_changes = 0
        self._former_store: SegmentedStore | None = None
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def readable_store(self) -> Store:
        """Return the store, with archived blocks read from the archive."""
        return self._archived_store

    def start(self) -> None:
        """Start with the data on the disk and in the archive, or join by a snapshot."""
        if self.replacement is not None and (is_empty(self.store) or has_partial_snapshot(self.store)):
            self._join()
            return
        if self.replacement is not None and self.replacement.backfills:
            self._plan_backfill(self.replacement)
        self.snapshot_source = SnapshotSource(self)
        place = SimArchiveStorage(self.archive_state, self._pass_archive_crash_point)
        self._archived_store = StoreWithArchive(self.store, self.sim_chain.chain_id, place, heights=ARCHIVE_FILE_BLOCKS)
        super().start()
        if self.engine is not None:
            self._tasks = [
                self.loop.start_task(work, f"n{self.number}") for work in self._background_tasks(self.engine, place)
            ]

    # -- snapshots -------------------------------------------------------------------------------------------------

    def replace_disk(self, event: ReplaceDisk) -> None:
        """Restart with an empty disk, and download a snapshot of the chain's state instead of all blocks."""
        self.stop()
        self._former_store = self.store if event.is_repair else None
        self.store = SegmentedStore()
        self.replacement = event
        self.start()

    def _plan_backfill(self, event: ReplaceDisk) -> None:
        """Begin the backfill unless it is under way or complete, and plan its next crash."""
        self.store.recover()
        start = read_audit_start(self.store)
        if start is None:
            return
        if self.store.get(BACKFILL) is None:
            if self._former_store is not None:
                floor = read_dropped_blocks(self._former_store).floor
                self.store.write(WriteBatch([(DROPPED, encode(DroppedBlocksRow(floor, floor)))]))
            set_backfill_goal(self.store, 1)
            self.backfilled_set_changes = start.proof.voting.set_id
        if self.backfill_kills < len(event.kills):
            self.archive_crash_after = event.kills[self.backfill_kills]

    def _join(self) -> None:
        self._cancel_tasks()
        self.starts += 1
        self.crash_after = None
        self.store.recover()
        self._tasks = [self.loop.start_task(self._fetch_snapshot(), f"n{self.number}")]

    async def _fetch_snapshot(self) -> None:
        await SnapshotJoin(self, self._network, self._clock, self._write_or_crash).run()
        # ``start`` creates new tasks.
        self._tasks = []
        self.start()

    def answer_request(self, request: Any, connection: SnapshotConnection) -> None:
        """Answer a request of a joining node."""
        if self.engine is not None:
            self.snapshot_source.answer_request(request, connection)

    def alter_answer(self, answer: Message) -> Message | None:
        """Return the message to send to a joining node: ``answer``, or what a dishonest node makes of it.

        None: nothing is sent.
        """
        return answer

    def sync_status(self) -> Status:
        """Return the message that tells peers which blocks this node has."""
        assert self.engine is not None
        return LocalChainView(
            self.engine, self.readable_store, lambda: member_name(self.number), self.gossip.has_transaction
        ).status()

    def archiving_peers(self) -> list[ArchivingNode]:
        """Return the other archiving nodes."""
        return [peer for peer in self.peers if isinstance(peer, ArchivingNode)]

    def peer_with_key(self, key_id: bytes) -> ArchivingNode:
        """Return the peer with a key."""
        return next(peer for peer in self.archiving_peers() if peer.key.key_id == key_id)

    # -- old blocks ------------------------------------------------------------------------------------------------

    def _background_tasks(self, engine: Engine, place: SimArchiveStorage) -> Iterator[Coroutine[Any, Any, None]]:
        """Yield the background tasks of a node, as in ``ledgerd/node/service/maintenance.py``."""
        fetcher = PeerFetcher(
            key_of=engine.key_entry,
            peers=self._peers_to_fetch_from,
            send=lambda key_id, message: self._send_all([(key_id, message)]),
            reject=self._reject_false_answer,
            link_of=self._link_state,
            clock=self.loop.time,
            run_in_thread=self._run_in_thread,
        )
        archive = ArchivedBlockRequestHandler(
            self._archived_store, self._deliver_later(self.starts), run_in_thread=self._run_in_thread
        )
        self.interceptors = [archive.intercept, fetcher.receive]
        # It has all methods that the repair uses.
        store = cast("LevelStore", self.store)
        yield SegmentRepair(
            store,
            fetcher,
            write=self._run_between_writes,
            is_needed=lambda tx_id: self._is_transaction_needed(engine, tx_id),
            run_in_thread=self._run_in_thread,
        ).run()
        files = ArchiveRepair(
            self.store,
            self.sim_chain.chain_id,
            place,
            fetcher,
            write=self._run_between_writes,
            heights=ARCHIVE_FILE_BLOCKS,
            run_in_thread=self._run_in_thread,
        )
        yield self._scrub(files)
        archiver = None
        if not self.keeps_all_blocks:
            archiver = BlockArchiver(
                self.store,
                self.sim_chain.genesis,
                place,
                keep_ms=KEEP_MS,
                work=Path(),
                write=self._run_between_writes,
                now_ms=lambda: self.now_ms,
                heights=ARCHIVE_FILE_BLOCKS,
                pause_ratio=0.0,
                check_s=SLOT_MS / 1000,
                run_in_thread=self._run_in_thread,
                files=files,
                repair_retry_ms=REPAIR_RETRY_MS,
            )
            yield archiver.run()
        if self.store.get(BACKFILL) is not None:
            yield Backfill(
                self.store,
                self.sim_chain.genesis,
                SimBackfillHost(engine, self.gossip, self.sync, lambda: self._clock.call_later(0, self.run_turn)),
                fetcher,
                write=self._run_between_writes,
                replaced=None if self._former_store is None else SimReplacedIndex(self._former_store),
                archive=place,
                archiver=archiver,
                heights=ARCHIVE_FILE_BLOCKS,
                pause_ratio=0.0,
                retry_s=SLOT_MS / 1000,
                run_in_thread=self._run_in_thread,
            ).run()

    def _peers_to_fetch_from(self) -> list[FetchPeer]:
        """Return the connected peers. A short chain needs few requests, so dishonest peers get the first turns."""
        liars = [peer.number for peer in self.peers if not peer.is_honest and peer.number in self.connections]
        key_ids = map(self._key_id_of, [*liars * LIAR_TURNS, *self.connections])
        return [FetchPeer(key_id, self.sync.final_heights_of(key_id)) for key_id in key_ids]

    def _reject_false_answer(self, sender: bytes, error: LedgerError) -> None:
        self.false_answers += self.store.get(BACKFILL) is not None
        self._reject(sender, error)

    @staticmethod
    def _is_transaction_needed(engine: Engine, tx_id: bytes) -> bool:
        return (
            tx_id in engine.pool or engine.unfinal_height(tx_id) is not None or engine.final_height(tx_id) is not None
        )

    async def _scrub(self, files: ArchiveRepair) -> None:
        """Search the store and the archive for damaged data, regularly."""
        while True:
            await asyncio.sleep(SCRUB_INTERVAL_S)
            self.store.record_damaged_files()
            # The archive may be unavailable.
            with suppress(StoreError):
                await self._run_in_thread(lambda: list(files.check_files()))

    def damage(self, place: int, *, is_in_archive: bool) -> str:
        """Damage a final transaction or an archive file; return its name, empty if there is nothing to damage yet.

        place: selects the transaction or file.
        """
        if is_in_archive:
            names = sorted(self.archive_state.files)
            if not names:
                return ""
            name = names[place // 2 % len(names)]
            data = self.archive_state.files.pop(name)
            # The only file is damaged instead of deleted: an empty archive counts as not mounted.
            if place % 2 or not self.archive_state.files:
                self.archive_state.files[name] = flip_bit(data)
            return name
        final = [row_key[1:] for row_key, _ in self.store.scan(*space_range(KeySpace.LOCATION))]
        here = [tx_id for tx_id in final if self.store.has_body(tx_id)]
        if not here:
            return ""
        tx_id = here[place % len(here)]
        self.store.flip_transaction_bit(tx_id)
        return f"transaction {tx_id.hex()[:6]}"

    def send(self, peer: SimNode, message: Any) -> None:
        """Check the data in a message, then send it to a peer."""
        if self.is_honest:
            self._observer.on_data_sent(self, message)
        super().send(peer, message)

    def crash(self, where: str) -> None:
        """Crash: everything except the disk and the archive is lost."""
        self._cancel_tasks()
        self.archive_crash_after = None
        self.backfill_kills += self.store.get(BACKFILL) is not None
        super().crash(where)

    def stop(self) -> None:
        """Stop the node and its background tasks, without a crash."""
        self._cancel_tasks()
        super().stop()

    def _cancel_tasks(self) -> None:
        for task in self._tasks:
            task.cancel()
        self._tasks = []

    def _deliver_later(self, life: int) -> Callable[[bytes, Any], None]:
        def deliver(sender: bytes, message: Any) -> None:
            if life == self.starts:
                self.archive_reads += 1
                self._clock.call_later(0, self.step, self._receive_message, message, sender)

        return deliver

    async def _run_between_writes(self, work: Callable[[], None]) -> None:
        """Run ``work``, which changes the disk, between other steps of the node. The node may crash during that."""
        await asyncio.sleep(0)
        self._write_or_crash(work)
        self._observer.on_disk_changed(self)

    def _write_or_crash(self, work: Callable[[], None]) -> None:
        with self._stop_on_crash():
            self._count_archive_step()
            self.crash_write_if_planned()
            work()

    def _pass_archive_crash_point(self, where: str) -> None:
        self._count_archive_step()
        self.pass_crash_point(where)

    def _count_archive_step(self) -> None:
        """Count a step of archiving, and let the node crash if this is the planned step."""
        if self.archive_crash_after == 0:
            self.crash_after = 0
        elif self.archive_crash_after is not None:
            self.archive_crash_after -= 1

    async def _run_in_thread[T](self, work: Callable[[], T]) -> T:
        life = self.starts

        def work_if_alive() -> T:
            if life != self.starts or self.engine is None:
                raise asyncio.CancelledError
            with self._stop_on_crash():
                return work()

        return await self.loop.run_in_thread(work_if_alive)

    @contextmanager
    def _stop_on_crash(self) -> Iterator[None]:
        """Stop the node and the current background task if the code in this context raises Crashed."""
        try:
            yield
        except Crashed as error:
            self.crash(str(error))
            raise asyncio.CancelledError from None


class ByzantineArchivingNode(ByzantineNode, ArchivingNode):
    """A dishonest archiving node."""

    is_cautious = False
    _true_parts = 0
    """Number of parts of a snapshot that it still sends unchanged."""

    def alter_answer(self, answer: Message) -> Message | None:
        """Change or omit a row in a part of a snapshot, after some unchanged parts.

        Returns None, so that nothing is sent, if the part has no rows.
        """
        if isinstance(answer, Snapshot):
            self._true_parts = int(self._random() * SNAPSHOT_PARTS)
        if Attack.ALTERED not in self.lies or not isinstance(answer, SnapshotPart):
            return answer
        self._true_parts -= 1
        if self._true_parts >= 0:
            return answer
        if not answer.rows:
            return None
        place = int(self._random() * len(answer.rows))
        row = answer.rows[place]
        another = [replace(row, value=flip_bit(row.value))] if row.value and self._random() < 0.75 else []
        return replace(answer, rows=[*answer.rows[:place], *another, *answer.rows[place + 1 :]])

    def sync_status(self) -> Status:
        """Return a status with a higher block than this node has, so that joining nodes ask it first."""
        status = super().sync_status()
        return replace(status, final_height=status.final_height + 1) if Attack.ALTERED in self.lies else status

    def send(self, peer: SimNode, message: Any) -> None:
        """Send a message; sometimes change the transactions in it, or the history that a backfill asks for."""
        if Attack.ALTERED in self.lies:
            is_history = isinstance(message, Transactions | Headers | Bodies) and peer.store.get(BACKFILL) is not None
            if is_history or (isinstance(message, Transactions) and self._random() < ALTERED_SHARE):
                message = self._alter_data(message)
        super().send(peer, message)

    def _alter_data(self, message: Transactions | Headers | Bodies) -> Message:
        if isinstance(message, Transactions):
            return Transactions([_alter_transaction(raw) for raw in message.raws])
        if isinstance(message, Bodies):
            return Bodies([replace(body, items=[*body.items[1:], BodyItem(bytes(32), b"")]) for body in message.bodies])
        return Headers([*map(self._alter_header, message.headers[:1]), *message.headers[1:]])

    def _alter_header(self, sealed: SealedHeader) -> SealedHeader:
        """Change a header's signature or certificate, which leaves its id as it is, or else its contents."""
        choice = int(self._random() * 3)
        if choice == 0:
            return replace(sealed, signature=flip_bit(sealed.signature))
        if choice == 1 and sealed.certificate is not None:
            return replace(sealed, certificate=None)
        return replace(sealed, header=replace(sealed.header, state_root=flip_bit(sealed.header.state_root)))


def _alter_transaction(raw: bytes) -> bytes:
    """Return a transaction with a changed last item."""
    transaction = decode(raw, Transaction)
    return encode(replace(transaction, items=[*transaction.items[:-1], flip_bit(transaction.items[-1])]))
