"""Types for the status of a node, as shown by API, commands and metrics.

Source: docs/operate/runbook.md, "The node lags".
"""

from dataclasses import dataclass
from typing import Annotated, Final

from ledgerd.base.runtime.disk_usage import DiskUsage
from ledgerd.base.runtime.failed_jobs import FailedJob
from ledgerd.base.runtime.scrubber import ScrubStatus
from ledgerd.base.schemas.types import JsonObject, choices
from ledgerd.node.core.monitoring.signing_monitor import SigningPermission
from ledgerd.node.core.monitoring.slow_votes import SlowVotes
from p2p.links import LinkReport
from p2p.peer_scores import Ban

CALL_LATE_MS: Final = 60_000
CALL_STUCK_MS: Final = 300_000
"""Ages of the oldest acknowledged call that are unusual, and urgent. The alerts and the explorer repeat the second."""
LINK_FULL_MS: Final = 5_000
"""A link that has been full for less than this has only carried a burst."""
KEY_REFUSED: Final = "the peers refuse this node's key: the member may have been removed, or the key revoked"
SYNC_STATES: Final = ("in-step", "syncing", "joining", "alone", "stalled")
"""Values of ``SyncState.state``, in API, commands, metrics and docs."""


@dataclass(frozen=True, slots=True)
class BlockPosition:
    """Height, id and slot of a block."""

    height: int
    block_id: bytes
    slot: int


@dataclass(frozen=True, slots=True)
class SyncState:
    """Whether the node is synchronised with its peers.

    Attributes:
        state: ``in-step``; ``syncing``: a peer has blocks that this node lacks; ``joining``: the node's key
            belongs to no member yet; ``alone``: not connected to a quorum of producers; ``stalled``: records
            wait for finality for too long.
    """

    state: Annotated[str, choices(*SYNC_STATES)]
    behind_blocks: int
    target_height: int


@dataclass(frozen=True, slots=True)
class PeerInfo:
    """A connected peer.

    Attributes:
        head_height, final_height: from its last status message; None before that.
        agent: its program and version.
        is_open_plaintext: it is on another machine, and connected without TLS.
        link: the measurements of the connection.
    """

    key_id: bytes
    member_id: str
    endpoint: str
    is_producer: bool
    head_height: int | None
    final_height: int | None
    agent: str
    is_open_plaintext: bool
    link: LinkReport


@dataclass(frozen=True, slots=True)
class ArchiveStatus:
    """Which blocks are only in the archive.

    Attributes:
        from_height: the lowest complete block in the store; of lower ones it has only headers.
        problem: why archiving fails at present, or empty.
    """

    from_height: int
    problem: str


@dataclass(frozen=True, slots=True)
class KafkaExportStatus:
    """Progress of the export of final records to a Kafka topic.

    Attributes:
        topic: address of the topic.
        height: of the last block that was exported completely.
        records: exported since the start of the program.
        problem: why the export fails at present, or empty.
    """

    topic: str
    height: int
    records: int
    problem: str


@dataclass(frozen=True, slots=True)
class StartSnapshot:
    """The snapshot from which a node began. It lacks the blocks up to ``height``, until a backfill fetches them.

    Attributes:
        at_ms: when it joined, by its clock.
    """

    height: int
    at_ms: int


@dataclass(frozen=True, slots=True)
class BackfillStatus:
    """Progress of the backfill, which fetches the blocks below a snapshot, newest first.

    Attributes:
        missing_from_height, missing_to_height: the blocks that are still missing. If no peer has the next ones, those
            that the archive has are left out.
        remaining_blocks: how many blocks it has yet to add.
        problem: why it cannot continue at present, or empty.
    """

    missing_from_height: int
    missing_to_height: int
    remaining_blocks: int
    done_percent: int
    problem: str


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """The status of a node.

    Attributes:
        now_ms: time of the node's wall clock.
        rule_set: id of the rules in force.
        disk: size and free space of the data directory; None if they are not measured.
        archive: which blocks are only in the archive; None if the node keeps all blocks.
        scrub: progress of verifying all stored data; None if the node does not do that.
        joined: the snapshot by which the node joined; None if it has all blocks.
        first_height: the node has every final block from this height on, on its disk or in its archive.
        backfill: progress of fetching earlier blocks; None if the node is not doing that.
        handing_on: the export to Kafka; None without one.
        unread_numbers: how many numbers in national format could not be read, because ``region`` is not
            configured.
        unsettled_records: how many answered calls were submitted since the start that name no partner, although the
            member has an agreement.
        call_impairments: why protection against forged calls is off or reduced; empty if it is not.
        oldest_call_age_ms: how long ago this node acknowledged the oldest call that is not final;
            0 if there is none.
        agent: what the ``/healthz`` of a separate agent would say about the node's own: its backlog, dead letters and
            sources. None if the node records no calls, or belongs to a carrier's service.
        unrecordable_records: how many acknowledged records the chain no longer accepted, in the last seven days.
        election_waits_for: the producers that are down, if the next election would halt the chain without them.
        is_key_refused: whether the node is cut off because its peers no longer accept its key.
        submit_key_problem: why the submit key cannot sign records at present; empty if it can, or there is none.
        head_ahead_ms: how far the latest block is dated in the future; 0 if that is only a few slots.
        sole_relay: the member whose node alone accepts connections, and relays between all others; else empty.
        has_second_node: whether another process connects to the peers with the same node key.
        copied_peers: the members from which two nodes keep connecting with one key.
        reconnecting_peers: the members whose connections were lost at least three times in two minutes.
        foreign_peers: the addresses of nodes that were just refused because they have a different genesis.
        bans: the peers that this node refuses because they sent invalid messages.
        banned_by: the members whose nodes have banned this one.
        full_links: the members to or from which data has been queued for five seconds or more.
        is_backlogged: whether large submissions are refused, because earlier records wait for full links.
        token_problems: a sentence for each key whose hardware token does not sign.
        failed_jobs: the background jobs whose last attempt failed.
        disk_sync_ms: the median duration of the latest durable writes; 0 if there were none in two minutes.
        slow_votes: why producers leave slots empty; None if votes arrive in time.
        why_uncompiled: why the rules run uncompiled, and more slowly; empty if they are compiled.
    """

    version: str
    chain_id: bytes
    chain_name: str
    member_id: str | None
    is_producer: bool
    sync: SyncState
    head: BlockPosition
    justified_height: int
    final: BlockPosition
    final_age_ms: int
    slot: int
    peers: int
    pool_transactions: int
    pool_records: int
    is_disk_full: bool
    is_store_damaged: bool
    clock_skew_ms: int
    signing: SigningPermission
    now_ms: int
    rule_set: bytes
    disk: DiskUsage | None
    archive: ArchiveStatus | None = None
    scrub: ScrubStatus | None = None
    joined: StartSnapshot | None = None
    unread_numbers: int = 0
    handing_on: KafkaExportStatus | None = None
    unsettled_records: int = 0
    call_impairments: tuple[str, ...] = ()
    oldest_call_age_ms: int = 0
    agent: JsonObject | None = None
    unrecordable_records: int = 0
    election_waits_for: tuple[str, ...] = ()
    is_key_refused: bool = False
    submit_key_problem: str = ""
    head_ahead_ms: int = 0
    sole_relay: str = ""
    has_second_node: bool = False
    copied_peers: tuple[str, ...] = ()
    reconnecting_peers: tuple[str, ...] = ()
    foreign_peers: tuple[str, ...] = ()
    bans: tuple[Ban, ...] = ()
    banned_by: tuple[str, ...] = ()
    full_links: tuple[str, ...] = ()
    is_backlogged: bool = False
    disk_sync_ms: int = 0
    token_problems: tuple[str, ...] = ()
    failed_jobs: tuple[FailedJob, ...] = ()
    first_height: int = 1
    backfill: BackfillStatus | None = None
    slow_votes: SlowVotes | None = None
    why_uncompiled: str = ""
