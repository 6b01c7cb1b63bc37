"""The output of the engine: a verdict on each message, and everything to write, send and report.

The order matters: make ``puts`` durable, then send ``messages``, then report ``events``. After a crash before
the write, the step never happened; after a later crash, the node still knows what it may have sent.
"""

from dataclasses import dataclass, field
from enum import Enum

from consensus.tree import BlockNode
from ledger.block import Block, Vote
from ledger.state.governance_payloads import Evidence


class MessageVerdict(Enum):
    """What the node should do with a received message."""

    ACCEPT = "accept"
    """It is new and valid: pass it on."""
    IGNORE = "ignore"
    """It is of no use, through no fault of the sender."""
    REJECT = "reject"
    """It is malformed or contradicts the rules: the sender is penalised."""


@dataclass(frozen=True, slots=True)
class HeadChanged:
    """The chain has a new latest block; ``is_reorg``: whether it is on another branch than the previous one."""

    head: BlockNode
    is_reorg: bool


@dataclass(frozen=True, slots=True)
class BlockFinal:
    """A block became final; reported in ascending order of height."""

    node: BlockNode
    block: Block


@dataclass(frozen=True, slots=True)
class TransactionDropped:
    """A pending transaction was dropped, because no block can contain it any more: its sender has to sign a new one."""

    tx_id: bytes
    reason: str


@dataclass(frozen=True, slots=True)
class FaultProven:
    """A producer signed two messages that contradict each other; reported once for each key, until it is ejected.

    Attributes:
        member_id: the owner of the key; empty if no branch knows it.
    """

    member_id: str
    evidence: Evidence


Event = HeadChanged | BlockFinal | TransactionDropped | FaultProven


@dataclass(slots=True)
class StepOutput:
    """The output of one step of the engine.

    Attributes:
        puts: rows to write (None deletes), all in one durable batch, before anything else.
        messages: blocks and votes to send to every peer.
        events: what has happened, to be reported by the caller.
    """

    puts: list[tuple[bytes, bytes | None]] = field(default_factory=list)
    messages: list[Block | Vote] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)

    def __bool__(self) -> bool:
        return bool(self.puts or self.messages or self.events)


class EngineOutput:
    """Collects the rows, messages and events that one step of the engine produces."""

    def __init__(self) -> None:
        self.ready = StepOutput()

    def put(self, row_key: bytes, value: bytes | None) -> None:
        """Add a row to write; None deletes it."""
        self.ready.puts.append((row_key, value))

    def send(self, message: Block | Vote) -> None:
        """Add a message to send to every peer, after all rows added before are on disk."""
        self.ready.messages.append(message)

    def report(self, event: Event) -> None:
        """Add an event to report."""
        self.ready.events.append(event)

    def take(self) -> StepOutput:
        """Return everything that was added, and clear the collection."""
        ready = self.ready
        self.ready = StepOutput()
        return ready
