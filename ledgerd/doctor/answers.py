"""The answers of nodes and agents as typed objects, and functions that parse them.

Most governance answers are decoded as ``base.schemas`` declares them. The types here are for answers that the API
builds from other types, or that have grown between releases: they have only the fields that the doctor uses.

Source: docs/develop/api.md, "Read the chain"; docs/connect/agent.md, "HTTP responses".
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from ledger.block import SealedHeader, bitmap_indexes
from ledger.errors import EncodingError
from ledgerd.agent.dead_letters.waiting_cdrs import OpenQuestion
from ledgerd.agent.sources.source_states import SourceState
from ledgerd.base.runtime.disk_usage import DiskUsage
from ledgerd.base.runtime.failed_jobs import FailedJob
from ledgerd.base.runtime.scrubber import ScrubStatus
from ledgerd.base.runtime.spool_gap import SpoolGap
from ledgerd.base.schemas.governance import (
    AllowanceUse,
    CurrentVotingSet,
    Decisions,
    Key,
    OpenVote,
    Producers,
    RankedCandidate,
)
from ledgerd.base.schemas.levels import Breach, LevelWarning
from ledgerd.base.schemas.pairs import PairSummaryAnswer, TrunkSuggestion
from ledgerd.base.schemas.records import CountedTwice
from ledgerd.node.core.monitoring.node_status import ArchiveStatus, BackfillStatus, SyncState
from ledgerd.node.core.monitoring.signing_monitor import SigningPermission
from ledgerd.node.core.monitoring.slow_votes import SlowVotes
from p2p.links import LinkReport

DIGITS_MAX: Final = 20
"""Maximum length of a number. Longer ones are refused, because no field can contain them."""


class BlockPoint(msgspec.Struct, frozen=True):
    """A block's height, id and slot."""

    height: int
    block_id: str
    slot: int


class JoinedSnapshotAnswer(msgspec.Struct, frozen=True):
    """The snapshot with which a node joined the chain."""

    height: int


class KafkaExportAnswer(msgspec.Struct, frozen=True):
    """The progress of publishing final records to Kafka."""

    topic: str
    height: int
    problem: str


class BanAnswer(msgspec.Struct, frozen=True):
    """A banned peer in ``/v1/status``."""

    key_id: str
    member_id: str
    reason: str
    remaining_ms: int


class StatusAnswer(msgspec.Struct, frozen=True):
    """The answer of ``/v1/status``."""

    version: str
    chain_id: str
    chain_name: str
    member_id: str | None
    is_producer: bool
    sync: SyncState
    head: BlockPoint
    final: BlockPoint
    final_age_ms: int
    peers: int
    pool_records: int
    is_disk_full: bool
    clock_skew_ms: int
    signing: SigningPermission
    now_ms: int
    rule_set: str
    disk: DiskUsage | None
    slot: int = 0
    is_store_damaged: bool = False
    archive: ArchiveStatus | None = None
    scrub: ScrubStatus | None = None
    joined: JoinedSnapshotAnswer | None = None
    first_height: int = 1
    backfill: BackfillStatus | None = None
    unread_numbers: int = 0
    unsettled_records: int = 0
    oldest_call_age_ms: int = 0
    agent: HealthAnswer | None = None
    unrecordable_records: int = 0
    election_waits_for: tuple[str, ...] = ()
    is_key_refused: bool = False
    submit_key_problem: str = ""
    token_problems: tuple[str, ...] = ()
    failed_jobs: tuple[FailedJob, ...] = ()
    head_ahead_ms: int = 0
    sole_relay: str = ""
    has_second_node: bool = False
    copied_peers: tuple[str, ...] = ()
    reconnecting_peers: tuple[str, ...] = ()
    foreign_peers: tuple[str, ...] = ()
    bans: tuple[BanAnswer, ...] = ()
    banned_by: tuple[str, ...] = ()
    full_links: tuple[str, ...] = ()
    is_backlogged: bool = False
    disk_sync_ms: int = 0
    slow_votes: SlowVotes | None = None
    why_uncompiled: str = ""
    call_impairments: tuple[str, ...] = ()
    handing_on: KafkaExportAnswer | None = None


class PeerAnswer(msgspec.Struct, frozen=True):
    """A peer in ``/v1/peers``."""

    member_id: str
    agent: str
    is_open_plaintext: bool
    link: LinkReport | None = None
    key_id: str = ""


class ProposalContent(msgspec.Struct, frozen=True):
    """The part of a proposal's content that the doctor uses."""

    expires_ms: int


class ProposalAnswer(msgspec.Struct, frozen=True):
    """A proposal in ``/v1/proposals``."""

    proposal_id: str
    proposer: str
    proposal: ProposalContent
    weight: int
    weight_needed: int


class MemberAnswer(msgspec.Struct, frozen=True):
    """A member in ``/v1/members``."""

    member_id: str
    allowance: dict[str, AllowanceUse] | None = None
    """By kind of transaction: ``records`` or ``other``. None if the node or the chain is too old for allowances."""


class BlockAnswer(msgspec.Struct, frozen=True):
    """The part of the answer of ``/v1/blocks/HEIGHT`` that the doctor uses."""

    time_ms: int


class CdrSourceAnswer(msgspec.Struct, frozen=True):
    """A source from which an agent reads CDRs, such as a file, folder or Kafka topic, or a port for SIP traffic."""

    waiting: int
    unit: str
    error: str
    """The reason why it cannot be read; empty if it can."""
    partitions: int | None = None
    """Number of the topic's partitions that this agent reads; None for other sources."""
    packets: dict[str, int] = {}
    """Number of packets of mirrored traffic by result, such as ``read``, ``lost`` or ``refused``."""
    sip: dict[str, int] = {}
    """What became of the SIP messages in mirrored traffic, and how many records are in doubt."""
    tables: dict[str, dict[str, int]] = {}
    """The last reconciliation of each table of a database: its ``rows``, and how many were ``recorded``, and so on."""


class HealthAnswer(msgspec.Struct, frozen=True):
    """The answer of an agent's ``/healthz``."""

    status: str
    backlog: int
    oldest_age_ms: int
    dead_letters: int
    nodes_failing: int
    version: str
    disk_free_bytes: int
    watches: dict[str, CdrSourceAnswer] = {}
    watch_states: list[SourceState] = []
    open_questions: list[OpenQuestion] = []
    unread_numbers: int = 0
    sources_in_doubt: dict[str, dict[str, int]] = {}
    """Sources whose times and durations disagree, with the number of ``calls`` and of ``disagreeing`` ones."""
    disks: dict[str, DiskUsage] = {}
    """The disk with the ``spool``, and that with the ``vault`` if it is another."""
    window_left_ms: int | None = None
    resend: SpoolGap | None = None
    failed_jobs: tuple[FailedJob, ...] = ()


@dataclass(frozen=True, slots=True)
class ClockOffset:
    """By how much a node's clock is ahead of this machine's. error_ms: how inexact this is, half of the round trip."""

    ahead_ms: int
    error_ms: int


@dataclass(frozen=True, slots=True)
class ProofResult:
    """The result of verifying a node's chain with a light client, which only needs the genesis file.

    Attributes:
        height: the highest block that was proven final.
        false_answer: describes the first false answer; empty if there was none.
        missing_answer: describes the first request without an answer; empty if there was none.
    """

    height: int
    false_answer: str = ""
    missing_answer: str = ""


@dataclass(frozen=True, slots=True)
class RecentBlocks:
    """A summary of the last blocks up to the final one.

    Attributes:
        slots: number of slots from the first block to the last.
        records: number of records in these slots, so without those of the first block.
        votes: the height of the last block for which each producer voted, by its key id in hex. A producer is missing
            if these blocks contain no vote by it.
    """

    slots: int = 0
    records: int = 0
    votes: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class NodeAnswers:
    """All answers of a node.

    Attributes:
        asked_ms: when the node was asked, by this machine's clock.
        pending_since_ms: when the pending change of the voting set was scheduled.
        unvoted_slots: by the key id of each voter that lags, the slot of the first final block after its last vote.
        pairs: None if the node pairs no calls, or the token may not see them.
        counted_twice: None if the node's release cannot search for such calls.
        proof: None without a genesis file.
        unanswered: the paths without an answer, each with the reason.
    """

    url: str
    asked_ms: int
    clock: ClockOffset
    status: StatusAnswer
    producers: Producers | None = None
    candidates: list[RankedCandidate] | None = None
    peers: list[PeerAnswer] | None = None
    proposals: list[ProposalAnswer] | None = None
    decisions: Decisions | None = None
    votes: list[OpenVote] | None = None
    breaches: list[Breach] | None = None
    level_warnings: list[LevelWarning] | None = None
    pairs: PairSummaryAnswer | None = None
    trunk_partners: frozenset[str] = frozenset()
    trunk_suggestions: Sequence[TrunkSuggestion] = ()
    counted_twice: CountedTwice | None = None
    keys: list[Key] | None = None
    members: list[MemberAnswer] | None = None
    recent: RecentBlocks | None = None
    pending_since_ms: int | None = None
    unvoted_slots: dict[str, int] = field(default_factory=dict)
    proof: ProofResult | None = None
    unanswered: dict[str, str] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """Return the node's member and address."""
        return f"{self.status.member_id or 'no member'} {self.url}"

    @property
    def is_outsider(self) -> bool:
        """Return whether the node awaits admission, or its key is no longer valid."""
        return self.status.is_key_refused or self.status.sync.state == "joining"


@dataclass(frozen=True, slots=True)
class AgentAnswers:
    """The answers of an agent.

    Attributes:
        failing_watches: sources of CDRs that the agent cannot read.
        vault_damaged: number of damaged places in its vault.
        metrics_fault: why the agent's metrics could not be read; may be empty.
        is_in_node: it is the agent of the node at ``url``, whose own findings cover its vault and late calls.
    """

    url: str
    health: HealthAnswer
    failing_watches: tuple[str, ...] = ()
    vault_damaged: int = 0
    metrics_fault: str = ""
    is_in_node: bool = False


@dataclass(frozen=True, slots=True)
class SettlementAnswers:
    """The metrics of ``ledger-settle run``. disk: None if its release does not measure it."""

    url: str
    version: str
    disk: DiskUsage | None
    failed_jobs: tuple[FailedJob, ...] = ()


@dataclass(frozen=True, slots=True)
class NoAnswer:
    """An address where no node or agent answers.

    Attributes:
        what: the program that answers there, or the error.
        todo: what to do about it.
    """

    url: str
    what: str
    todo: str


@dataclass(frozen=True, slots=True)
class HistoryConflict:
    """Two nodes whose histories differ, or could not be compared.

    Attributes:
        is_proven: True: their histories differ; False: one of them did not answer.
    """

    urls: tuple[str, str]
    what: str
    is_proven: bool = True


@dataclass(frozen=True, slots=True)
class Answers:
    """The answers of all nodes and agents.

    Attributes:
        slot_ms, heartbeat_slots, epoch_slots: parameters of the chain.
        chain_id: the chain id of the genesis file in hex, or empty.
    """

    nodes: Sequence[NodeAnswers]
    agents: Sequence[AgentAnswers] = ()
    silent: Sequence[NoAnswer] = ()
    conflicts: Sequence[HistoryConflict] = ()
    slot_ms: int = 1_000
    heartbeat_slots: int = 60
    chain_id: str = ""
    settlements: Sequence[SettlementAnswers] = ()
    epoch_slots: int = 3_600

    @property
    def highest_node(self) -> NodeAnswers | None:
        """Return the node with the highest final block, or None."""
        return max(self.nodes, key=lambda node: node.status.final.height, default=None)


def read_json(body: bytes) -> Any:
    """Decode JSON. Raises ValueError, also for numbers that are too large."""
    try:
        return json.loads(body, parse_int=_parse_number)
    except RecursionError:
        raise ValueError("nested too deeply") from None


def _parse_number(text: str) -> int:
    if len(text) > DIGITS_MAX:
        raise ValueError("a number is too large")
    return int(text)


def read_answer[T](document: Any, kind: type[T]) -> T:
    """Return an answer as ``kind``; further fields are ignored. Raises EncodingError."""
    try:
        return msgspec.convert(document, kind)
    except msgspec.ValidationError as error:
        raise EncodingError(str(error), where=getattr(kind, "__name__", "")) from None


def summarize_headers(headers: Sequence[SealedHeader], voting: CurrentVotingSet) -> RecentBlocks:
    """Count slots and records in the last blocks, and find each producer's last vote, from the blocks' headers.

    voting: the present voting set; votes by earlier sets are ignored.
    """
    votes: dict[str, int] = {}
    for sealed in headers:
        certificate = sealed.certificate
        for part in certificate.parts if certificate is not None else ():
            if certificate is None or part.set_id != voting.set_id:
                continue
            for index in bitmap_indexes(part.signers):
                if index < len(voting.producers):
                    key_id = voting.producers[index].key_id
                    votes[key_id] = max(votes.get(key_id, 0), certificate.t_height)
    if len(headers) < 2:
        return RecentBlocks(votes=votes)
    slots = headers[-1].header.slot - headers[0].header.slot
    return RecentBlocks(slots, sum(sealed.header.totals.records for sealed in headers[1:]), votes)
