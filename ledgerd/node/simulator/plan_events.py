"""The types of events in the plan of a simulation."""

from enum import Enum
from typing import Annotated

import msgspec
from msgspec import Meta

from ledgerd.node.simulator.disk import WriteOutcome
from ledgerd.node.simulator.sim_archive import ArchiveFault

NodeNumber = Annotated[int, Meta(ge=0)]
"""The number of a node and of its member."""


class Event(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """Base class of the events of a plan; ``at_ms`` is the time of the event in milliseconds after genesis."""

    at_ms: int

    def __str__(self) -> str:
        """Return the event as saved plans have it, in one line: ``crash node=2 points=5 fate=lost away_ms=900``."""
        facts = msgspec.to_builtins(self)
        del facts["at_ms"]
        return " ".join([facts.pop("type"), *(f"{name}={value}" for name, value in facts.items())])


class NodeEvent(Event, frozen=True):
    """Base class of the events that concern one node, or its member."""

    node: NodeNumber


class Loss(Event, tag="loss", frozen=True):
    """Sets the share of lost messages, in thousandths."""

    milli: int


class Delay(Event, tag="delay", frozen=True):
    """Sets the maximum delay of messages."""

    max_ms: int


class Duplicate(Event, tag="duplicate", frozen=True):
    """Sets the share of repeated messages, in thousandths."""

    milli: int


class Partition(Event, tag="partition", frozen=True):
    """Divides the network. groups: the group of each node; if all are 0, the partition ends."""

    groups: list[int]


class OneWay(Event, tag="one-way", frozen=True):
    """Sets the links (from, to) that lose all messages."""

    links: list[tuple[int, int]]


class SlowLink(Event, tag="slow-link", frozen=True):
    """Sets the links (from, to) that are slow."""

    links: list[tuple[int, int]]


class NarrowLink(NodeEvent, tag="narrow-link", frozen=True):
    """Sets the bandwidth of a node's link, 0 for no limit, and how much its queue holds. Only with real gossip."""

    kbit_per_s: int
    queue_ms: int


class LoseConnections(NodeEvent, tag="lose-connections", frozen=True):
    """Lets a node's connections to ``peers`` die silently. Only with real gossip."""

    peers: list[NodeNumber]


class Crash(NodeEvent, tag="crash", frozen=True):
    """Makes a node crash after some steps, and restart later.

    Attributes:
        points: number of writes and sent messages until the crash.
        fate: how much of a batch is on the disk after a crash during its write.
        away_ms: time until the node restarts.
        is_beside: whether ``points`` counts the steps of archiving instead, which runs beside the node's other work.
    """

    points: int
    fate: WriteOutcome
    away_ms: int
    is_beside: bool = False


class ChangeClock(NodeEvent, tag="drift", frozen=True):
    """Sets the clock of a node forward or back, and changes its drift."""

    step_ms: int
    rate: int


class JumpClock(NodeEvent, tag="jump", frozen=True):
    """Makes a node's wall clock wrong by ``wrong_ms``, or right with 0. is_start: the node restarts with that clock."""

    wrong_ms: int
    is_start: bool = False


class SubmitRecords(NodeEvent, tag="submit", frozen=True):
    """Submits a transaction with records of some calls at a node."""

    calls: list[int]


# -- governance ----------------------------------------------------------------------------------------------------


class Delegate(NodeEvent, tag="delegate", frozen=True):
    """A member delegates voting weight to candidates: ``parts`` has each candidate with its weight."""

    parts: list[tuple[NodeNumber, int]]


class BecomeCandidate(NodeEvent, tag="stand", frozen=True):
    """A member becomes a candidate."""


class WithdrawCandidacy(NodeEvent, tag="withdraw", frozen=True):
    """A member withdraws its candidacy."""


class RotateKey(NodeEvent, tag="rotate", frozen=True):
    """A member rotates its node key."""


class RevokeKey(NodeEvent, tag="revoke", frozen=True):
    """A member revokes its node key."""


class ProposalKind(Enum):
    """What is proposed: to admit, remove or readmit a member, or to change a weight, the seats or an allowance."""

    ADMIT = "admit"
    REWEIGH = "reweigh"
    REMOVE = "remove"
    READMIT = "readmit"
    SEATS = "seats"
    ALLOWANCE = "allowance"


class Propose(NodeEvent, tag="propose", frozen=True):
    """A member makes a proposal.

    Attributes:
        ballot: the number by which ``Approve`` refers to the proposal.
        subject: the member concerned.
        amount: the weight, the number of seats, or the allowance in megabytes.
    """

    ballot: int
    deed: ProposalKind
    subject: NodeNumber
    amount: int


class Approve(NodeEvent, tag="approve", frozen=True):
    """A member approves a proposal."""

    ballot: int


class SubmitEvidence(NodeEvent, tag="accuse", frozen=True):
    """A member submits evidence against a dishonest member, if that has signed contradictory messages."""

    liar: NodeNumber


# -- a change of rules ---------------------------------------------------------------------------------------------


class UpdateProgram(NodeEvent, tag="install", frozen=True):
    """Updates the program of a node."""


class SubmitDecision(NodeEvent, tag="amend", frozen=True):
    """Submits a decision of members that each record must have a codec (the strict rules).

    Attributes:
        first_epoch: the first epoch in which the decision may take effect.
        members: the members who have signed the decision.
    """

    first_epoch: int
    members: list[NodeNumber]


# -- old blocks ----------------------------------------------------------------------------------------------------


class SetArchiveFault(NodeEvent, tag="archive", frozen=True):
    """Sets the fault of a node's archive."""

    trouble: ArchiveFault


class DamageData(NodeEvent, tag="rot", frozen=True):
    """Damages a transaction or an archive file of a node. ``place`` selects it."""

    place: int
    is_in_archive: bool = False


class ReplaceDisk(NodeEvent, tag="replace", frozen=True):
    """Replaces the disk of a node, which then joins by a snapshot.

    Attributes:
        backfills: whether the node then fetches the earlier blocks.
        is_repair: whether only its index is replaced. The backfill can read most of the old one, and the archive.
        kills: for each crash during the backfill, the number of steps before it.
    """

    backfills: bool = False
    is_repair: bool = False
    kills: tuple[int, ...] = ()


class GrantNumberRange(NodeEvent, tag="claim", frozen=True):
    """A member grants a number range to the member ``holder``, or withdraws the range if ``holder`` is None."""

    prefix: str
    holder: NodeNumber | None


GovernanceEvent = (
    Delegate | BecomeCandidate | WithdrawCandidacy | RotateKey | RevokeKey | Propose | Approve | SubmitEvidence
)
FaultEvent = (
    Loss | Delay | Duplicate | Partition | OneWay | SlowLink | NarrowLink | LoseConnections | Crash | ChangeClock
)
AnyEvent = (
    FaultEvent
    | JumpClock
    | SubmitRecords
    | UpdateProgram
    | SubmitDecision
    | SetArchiveFault
    | DamageData
    | ReplaceDisk
    | GrantNumberRange
    | GovernanceEvent
)
