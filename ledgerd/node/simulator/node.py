"""A simulated node: the real consensus engine with a simple protocol between nodes.

Like the driver of a real node, it writes to disk before it sends. It may crash at any point: before, during and after a
write, and between two messages. Only the store survives a crash.
"""

from collections import OrderedDict
from collections.abc import Callable
from random import Random
from typing import Any, Protocol

from consensus.engine import Engine
from consensus.engine_output import BlockFinal, Event, MessageVerdict, StepOutput
from ledger.block import Block, Vote, block_id_of
from ledger.crypto import PrivateKey
from ledger.errors import InvalidBlock, InvalidVote, ProgramTooOld, RuleViolation, UnknownParent, UnusableTransaction
from ledger.state.decision import decision_id_of
from ledger.state.validation import CheckedTransaction
from ledger.storage.store import KeySpace, WriteBatch
from ledger.util.caches import drop_oldest
from ledgerd.node.simulator.clock import NodeClock, SimClock
from ledgerd.node.simulator.disk import Crashed, SimStore, WriteOutcome
from ledgerd.node.simulator.network import (
    Message,
    PushTransactions,
    SimNetwork,
    Status,
    StoredTransactions,
    SupportedDecisions,
    WantBlock,
    WantRange,
    WantTransactions,
)
from ledgerd.node.simulator.rule_change import NEW_VERSION, SimProgram
from ledgerd.node.simulator.sim_chain import (
    SimChain,
    is_valid_or_stand_in_signature,
    number_of_key,
    producer_key,
    rotated_producer_key,
)

WAITING_BLOCKS_MAX = 64
"""Maximum number of received blocks that a node keeps while it requests their missing transactions."""
RANGE_BLOCKS = 32
"""Number of blocks in the answer to one request."""
PUSHED_TRANSACTIONS_MAX = 20
"""Number of pending transactions that are sent again at a time."""
VOTE_RELAY_SHARE = 0.5
"""Probability that a vote is forwarded."""
STATUS_INTERVAL_MS = 1_000
"""Time after which a node sends its status to a peer again."""


class NodeObserver(Protocol):
    """Is notified of what happens to simulated nodes; ``Invariants`` implements this to check their behaviour."""

    def on_start(self, node: SimNode) -> None:
        """A node has started."""

    def on_sent(self, node: SimNode, message: Block | Vote) -> None:
        """A node sends its own block or vote."""

    def on_event(self, node: SimNode, event: Event) -> None:
        """An engine has reported an event."""

    def on_accepted(self, node: SimNode, tx_id: bytes) -> None:
        """``node`` knows that a quorum of producers has stored a transaction."""

    def on_new_final_block(self, node: SimNode) -> None:
        """A node has a new final block."""

    def on_disk_changed(self, node: SimNode) -> None:
        """Archiving or repair has changed the disk of a node."""

    def on_data_sent(self, node: SimNode, message: object) -> None:
        """A node sends something to a peer."""

    def on_crash(self, node: SimNode, where: str) -> None:
        """A node has crashed; ``where`` names the point."""

    def on_too_old(self, node: SimNode, error: ProgramTooOld) -> None:
        """A node has stopped because its program is too old."""

    def on_reject(self, node: SimNode, sender: int, reason: str) -> None:
        """A node has rejected an invalid message."""

    def on_invalid_block(self, node: SimNode, block: Block, reason: str) -> None:
        """The engine of a node has found a block invalid."""


class SimNode:
    """A simulated producer.

    Attributes:
        number: the number of the node and of its member.
        key: its node key; ``next_key``: the key that replaces it in a rotation, or None.
        program: its program, which supports rules up to a version.
        engine: the consensus engine; None while the node is down.
        crash_after: number of writes and sent messages until it crashes; None: no crash is planned.
        fate: how much of a batch is on the disk after a crash during its write.
        on_crashed: called after a crash.
        starts: number of starts.
        last_finals: the final blocks of its latest output, which a crash may have kept it from reporting.
        clock: its own clock.
        is_honest: whether the invariants apply to it.
    """

    is_honest = True
    is_cautious = False

    def __init__(
        self,
        sim_chain: SimChain,
        number: int,
        clock: SimClock,
        network: SimNetwork,
        random: Random,
        watch: NodeObserver,
    ) -> None:
        self.sim_chain = sim_chain
        self.number = number
        self.key: PrivateKey = producer_key(number)
        self.next_key: PrivateKey | None = None
        self.store = SimStore()
        self.program = SimProgram(NEW_VERSION)
        self.engine: Engine | None = None
        self.peers: list[SimNode] = []
        self._by_number: dict[int, SimNode] = {}
        self.crash_after: int | None = None
        self.fate = WriteOutcome.LOST
        self.clock = NodeClock(clock)
        self.on_crashed: Callable[[SimNode], None] = lambda _node: None
        self._clock = clock
        self._network = network
        self._random = random.random
        self._choose = random.choice
        self._observer = watch
        self.starts = 0
        self.last_finals: list[BlockFinal] = []
        self._holders: dict[bytes, set[int]] = {}
        self._accepted: set[bytes] = set()
        self._waiting: OrderedDict[bytes, tuple[Block, int]] = OrderedDict()
        self._timer = self._timer_ms = 0
        self._final: object = None

    @property
    def now_ms(self) -> int:
        """Return the time on this node's own clock."""
        return self.clock.now_ms

    def set_peers(self, nodes: list[SimNode]) -> None:
        """Set the other nodes."""
        self.peers = [peer for peer in nodes if peer is not self]
        self._by_number = {peer.number: peer for peer in self.peers}

    # -- life ------------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the engine with the data in the store."""
        self.starts += 1
        self.crash_after = None
        self.store.recover()
        self._holders = {}
        self._accepted = set()
        self._waiting = OrderedDict()
        try:
            self.engine = self._make_engine()
        except ProgramTooOld as error:
            self._stop_as_too_old(error)
            return
        self._final = self.engine.final
        self._observer.on_start(self)
        self._plan_timer()
        self._plan_status(self.starts)

    def _make_engine(self) -> Engine:
        return Engine(
            self.sim_chain.genesis,
            self.store,
            key=self.key,
            next_key=self.next_key,
            check=self.sim_chain.check_with_state,
            supported_rules=self.program,
            is_valid=is_valid_or_stand_in_signature,
            is_cautious=self.is_cautious,
        )

    def update_program(self) -> None:
        """Install the newest program, and restart the node."""
        if self.program.newest < NEW_VERSION:
            self.program = SimProgram(NEW_VERSION)
            if self.engine is not None:
                self.stop()
            self.start()

    def stop(self) -> None:
        """Stop without a crash."""
        self.engine = None

    def _stop_as_too_old(self, error: ProgramTooOld) -> None:
        """Stop because the program does not support the rules."""
        self._observer.on_too_old(self, error)
        self.stop()

    def crash(self, where: str) -> None:
        """Crash: everything except the store is lost."""
        self.engine = None
        self._observer.on_crash(self, where)
        self.on_crashed(self)

    def set_clock(self, step_ms: int, rate: int) -> None:
        """Change the clock of this node. step_ms, rate: see ``NodeClock.adjust``."""
        self.clock.adjust(step_ms, rate)
        if self.engine is not None:
            self._plan_timer()

    def jump_clock(self, jump_ms: int) -> None:
        """Make the wall clock wrong by ``jump_ms``, or right with 0. As in a real node, the engine's timer runs."""
        self.clock.jump_ms = jump_ms
        if self.step(self._handle_timer):
            self._plan_timer()

    def _plan_timer(self) -> None:
        """Schedule the engine's next timer, and cancel the previous one."""
        assert self.engine is not None
        self._timer += 1
        self._timer_ms = self.engine.next_timer_ms()
        self._clock.call_at(self.clock.true_ms(self._timer_ms), self._on_timer, self._timer)

    def _on_timer(self, timer: int) -> None:
        if timer == self._timer and self.step(self._handle_timer):
            self._plan_timer()

    def _handle_timer(self, engine: Engine) -> None:
        engine.handle_timer(now_ms=self.now_ms)

    def _plan_status(self, life: int) -> None:
        self._clock.call_later(STATUS_INTERVAL_MS + int(self._random() * 100), self._on_status_due, life)

    def _on_status_due(self, life: int) -> None:
        if life == self.starts and self.step(self._run_periodic_tasks):
            self._plan_status(life)

    def step(self, action: Callable[..., None], *arguments: Any) -> bool:
        """Have the engine process something with ``action``, write the results to disk, and then send messages.

        Returns whether the node still runs: it may crash meanwhile.
        """
        engine = self.engine
        if engine is None:
            return False
        try:
            action(engine, *arguments)
            self.flush(engine)
        except Crashed as error:
            self.crash(str(error))
            return False
        except ProgramTooOld as error:
            self._stop_as_too_old(error)
            return False
        if engine.final is not self._final:
            self._final = engine.final
            self._observer.on_new_final_block(self)
        if engine.next_timer_ms() < self._timer_ms:
            self._plan_timer()
        return True

    def flush(self, engine: Engine) -> None:
        """Write the engine's results to disk, then send its messages."""
        ready = self._take_ready(engine)
        if ready.puts:
            self.write(WriteBatch(ready.puts))
            engine.written()
        for message in ready.messages:
            self.pass_crash_point("before a message")
            self.announce(message)
        for event in ready.events:
            self._observer.on_event(self, event)

    def _take_ready(self, engine: Engine) -> StepOutput:
        ready = engine.take_ready()
        self.last_finals = [event for event in ready.events if isinstance(event, BlockFinal)]
        return ready

    def write(self, batch: WriteBatch) -> None:
        """Write a batch to the store. The node may crash during that."""
        self.crash_write_if_planned()
        self.store.write(batch)

    def crash_write_if_planned(self) -> None:
        """Count a write as a step at which the node may crash, and let the write crash if this is the planned step."""
        if self.crash_after == 0:
            self.store.crash_outcome = self.fate
        else:
            self.pass_crash_point("")

    def pass_crash_point(self, where: str) -> None:
        """Count a step at which the node may crash. Raises Crashed if this is the planned step."""
        if self.crash_after is None:
            return
        if self.crash_after == 0:
            raise Crashed(where)
        self.crash_after -= 1

    # -- sending ---------------------------------------------------------------------------------------------------

    def announce(self, message: Block | Vote) -> None:
        """Send the node's own block or vote to all peers."""
        self._observer.on_sent(self, message)
        self.broadcast(message)

    def broadcast(self, message: Message) -> None:
        """Send a message to all peers."""
        for peer in self.peers:
            self.send(peer, message)

    def relay(self, message: Message, *excluded: int) -> None:
        """Forward a message to some random peers. excluded: numbers of nodes that do not get it."""
        others = [peer for peer in self.peers if peer.number not in excluded]
        for _ in range(1 + len(others) // 3):
            if others:
                self.send(others.pop(int(self._random() * len(others))), message)

    def send(self, peer: SimNode, message: Message) -> None:
        """Send a message to a peer."""
        self._network.send(self.number, peer.number, peer.deliver, message, self.number)

    def _answer(self, number: int, message: Message) -> None:
        peer = self._by_number.get(number)
        if peer is not None:
            self.send(peer, message)

    # -- receiving -------------------------------------------------------------------------------------------------

    def submit(self, raw: bytes) -> None:
        """Submit an encoded transaction at this node."""
        self.step(self._receive_transactions, (raw,), self.number)

    def deliver(self, message: Message, sender: int) -> None:
        """Process a message from another node."""
        match message:
            case Vote():
                self.step(self._receive_vote, message, sender)
            case Block():
                self.step(self._receive_block, message, sender)
            case PushTransactions():
                self.step(self._receive_transactions, message.raws, sender)
            case _:
                self.step(self._receive, message, sender)

    def _receive(self, engine: Engine, message: Message, sender: int) -> None:
        match message:
            case StoredTransactions():
                for tx_id in message.tx_ids:
                    self._add_holders(engine, tx_id, sender)
            case WantTransactions():
                raws = [raw for tx_id in message.tx_ids if (raw := self.store.body(tx_id)) is not None]
                self._answer(sender, PushTransactions(tuple(raws)))
            case WantBlock():
                block = engine.block(message.block_id)
                if block is not None:
                    self._answer(sender, block)
            case WantRange():
                self._send_range(engine, message.height, sender)
            case SupportedDecisions():
                engine.set_supported_decisions(producer_key(sender).key_id, message.decision_ids)
            case Status():
                engine.note_message_from(producer_key(sender).key_id, now_ms=self.now_ms)
                if message.head_height > engine.final.height and engine.block(message.head_id) is None:
                    self._answer(sender, WantRange(engine.final.height + 1))
            case _:
                pass

    def _send_range(self, engine: Engine, height: int, sender: int) -> None:
        for here in range(height, height + RANGE_BLOCKS):
            block_id = engine.block_id_at(here)
            block = engine.block(block_id) if block_id else None
            if block is None:
                return
            self._answer(sender, block)

    def _receive_transactions(self, engine: Engine, raws: tuple[bytes, ...], sender: int) -> None:
        """Write new transactions, report them as stored, and process blocks that waited for them."""
        checked = self._select_valid_transactions(engine, raws)
        new = {tx.tx_id: (tx, raw) for tx, raw in checked if not engine.has_transaction(tx.tx_id)}
        if new:
            # After a crash before the write, the submitter has no answer; after the write, the transaction is pending.
            puts: list[tuple[bytes, bytes | None]] = [(KeySpace.PENDING.value + tx_id, b"") for tx_id in new]
            self.write(WriteBatch(puts, [(tx_id, raw) for tx_id, (_, raw) in new.items()]))
            for tx, _ in new.values():
                engine.add_transaction(tx)
            self.pass_crash_point("after a transaction is stored")
            if sender == self.number:
                self.broadcast(PushTransactions(raws))
        if sender != self.number:
            self._answer(sender, StoredTransactions(tuple([tx.tx_id for tx, _ in checked])))
        for tx, _ in checked:
            self._add_holders(engine, tx.tx_id, self.number, sender)
        self._retry_waiting_blocks(engine)

    def _select_valid_transactions(
        self, engine: Engine, raws: tuple[bytes, ...]
    ) -> list[tuple[CheckedTransaction, bytes]]:
        """Check encoded transactions; return the valid ones, each with its bytes."""
        checked = []
        for raw in raws:
            try:
                checked.append((self._check(engine, raw), raw))
            except UnusableTransaction, RuleViolation:
                # It may become valid later: its signer may be admitted, or the rules may change.
                continue
        return checked

    def _check(self, engine: Engine, raw: bytes) -> CheckedTransaction:
        is_named = any(
            not engine.has_transaction(item.tx_id) for block, _ in self._waiting.values() for item in block.body
        )
        return engine.check_block_transaction(raw) if is_named else engine.check_transaction(raw)

    def _add_holders(self, engine: Engine, tx_id: bytes, *numbers: int) -> None:
        """Record which nodes have stored a transaction, and report it as accepted once a quorum of producers has."""
        holders = self._holders.setdefault(tx_id, set())
        holders.update(numbers)
        if tx_id in self._accepted or len(holders) < engine.quorum:
            return
        keys = {key(n).key_id for n in holders for key in (producer_key, rotated_producer_key)}
        if engine.is_quorum(keys):
            self._accepted.add(tx_id)
            self._observer.on_accepted(self, tx_id)

    def _receive_block(self, engine: Engine, block: Block, sender: int) -> None:
        missing = tuple(item.tx_id for item in block.body if not engine.has_transaction(item.tx_id))
        if missing:
            self._waiting[block_id_of(block.sealed.header)] = (block, sender)
            drop_oldest(self._waiting, WAITING_BLOCKS_MAX)
            self._answer(sender, WantTransactions(missing))
            return
        try:
            if engine.receive_block(block, now_ms=self.now_ms) is MessageVerdict.ACCEPT:
                self.relay(block, sender, number_of_key(block.sealed.header.producer_key_id))
        except UnknownParent:
            self._answer(sender, WantBlock(block.sealed.header.parent_id))
        except InvalidBlock as error:
            self._observer.on_invalid_block(self, block, error.sentence())
            self._observer.on_reject(self, sender, error.sentence())

    def _receive_vote(self, engine: Engine, vote: Vote, sender: int) -> None:
        try:
            if (
                engine.receive_vote(vote, now_ms=self.now_ms) is MessageVerdict.ACCEPT
                and self._random() < VOTE_RELAY_SHARE
            ):
                self.relay(vote, sender, number_of_key(vote.key_id))
        except InvalidVote as error:
            self._observer.on_reject(self, sender, error.sentence())

    def _retry_waiting_blocks(self, engine: Engine) -> None:
        for block_id, (block, sender) in list(self._waiting.items()):
            if all(engine.has_transaction(item.tx_id) for item in block.body):
                self._waiting.pop(block_id, None)
                self._receive_block(engine, block, sender)

    # -- periodic tasks --------------------------------------------------------------------------------------------

    def _run_periodic_tasks(self, engine: Engine) -> None:
        """Send the status to a peer, request missing transactions, and send pending ones again."""
        if not self.peers:
            return
        self.send_supported_decisions(engine)
        peer = self._choose(self.peers)
        self.send(peer, Status(engine.head.block_id, engine.head.height))
        missing = {
            item.tx_id
            for block, _ in self._waiting.values()
            for item in block.body
            if not engine.has_transaction(item.tx_id)
        }
        if missing:
            self.send(peer, WantTransactions(tuple(sorted(missing))))
        offered = [tx.tx_id for tx in engine.pool if peer.number not in self._holders.get(tx.tx_id, ())][
            :PUSHED_TRANSACTIONS_MAX
        ]
        raws = [raw for tx_id in offered if (raw := self.store.body(tx_id)) is not None]
        if raws:
            self.send(peer, PushTransactions(tuple(raws)))

    def send_supported_decisions(self, engine: Engine) -> None:
        """Send the decisions that this node's program supports, if there are any."""
        able = [decision for decision in engine.pool.decisions if engine.rule_changes.supports(decision)]
        if able:
            self.broadcast(SupportedDecisions(tuple(decision_id_of(engine.chain_id, decision) for decision in able)))
