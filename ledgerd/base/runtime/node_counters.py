"""Counters of a node for its metrics."""

import asyncio
import math
from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from statistics import median_low
from typing import Final

from consensus.engine import Engine
from consensus.engine_output import BlockFinal, Event, FaultProven, HeadChanged, TransactionDropped
from ledger.block import VOTING_SET_MAX, Vote
from ledger.rules.record_flags import FLAGS
from ledger.state.governance_payloads import FAULTS
from ledger.state.transition import block_time_ms
from ledger.util.caches import drop_oldest
from ledgerd.base.runtime.histogram import BLOCK_BYTES, BLOCK_RECORDS, FINALITY_S, INGEST_S, LAG_S, Histogram
from ledgerd.base.runtime.ticks import until_tick_s

VOTERS_MAX: Final = 4 * VOTING_SET_MAX
"""Maximum number of keys whose votes are counted. Beyond it, the key that was counted first is dropped."""
RECENT_SYNCS: Final = 9
RECENT_SYNCS_MS: Final = 120_000
"""The speed of the disk is judged by this many of the latest writes, if they are no older than this."""


def _histogram_factory(bounds: tuple[float, ...]) -> Callable[[], Histogram]:
    return lambda: Histogram(bounds)


@dataclass(slots=True)
class KeyVoteSummary:
    """How many votes one producer's key has signed, and the highest block that it voted for."""

    count: int = 0
    height: int = 0


@dataclass(slots=True)
class NodeCounters:
    """Counts since the start of a node, for metrics.

    Attributes:
        finality_s: time from the slot of a block until it was final here, for blocks with transactions.
        block_records, block_bytes: number of records and size of transactions in new blocks.
        loop_lag_s: how late the event loop runs.
        disk_sync_s: duration of the store's durable writes.
        ingest_s: duration of successful submissions, by route.
        ingest_requests: number of submissions, by route and HTTP status.
        flagged: suspicious new records that were submitted here, by flag.
        votes: the votes of each producer's key, by key id; at most VOTERS_MAX keys.
    """

    transactions_stored: int = 0
    records_stored: int = 0
    records_final: int = 0
    records_void: int = 0
    unsettled_records: int = 0
    """Answered calls that were submitted here without a partner reference, while the member had an agreement."""
    blocks_sealed: int = 0
    blocks_final: int = 0
    votes_cast: int = 0
    reorganisations: int = 0
    faults: dict[str, int] = field(default_factory=lambda: dict.fromkeys(FAULTS, 0))
    """Number of proven faults of producers, such as double signing, by kind of fault."""
    dropped: int = 0
    rejected: dict[str, int] = field(default_factory=dict)
    finality_s: Histogram = field(default_factory=_histogram_factory(FINALITY_S))
    block_records: Histogram = field(default_factory=_histogram_factory(BLOCK_RECORDS))
    block_bytes: Histogram = field(default_factory=_histogram_factory(BLOCK_BYTES))
    loop_lag_s: Histogram = field(default_factory=_histogram_factory(LAG_S))
    disk_sync_s: Histogram = field(default_factory=_histogram_factory(INGEST_S))
    _recent_syncs: deque[tuple[int, float]] = field(default_factory=lambda: deque(maxlen=RECENT_SYNCS))
    ingest_s: dict[str, Histogram] = field(default_factory=dict)
    ingest_requests: dict[tuple[str, int], int] = field(default_factory=dict)
    flagged: dict[str, int] = field(default_factory=lambda: dict.fromkeys(FLAGS, 0))
    votes: OrderedDict[bytes, KeyVoteSummary] = field(default_factory=OrderedDict)

    def count_vote(self, vote: Vote) -> None:
        """Count a verified vote."""
        seen = self.votes.setdefault(vote.key_id, KeyVoteSummary())
        seen.count += 1
        seen.height = max(seen.height, vote.t_height)
        drop_oldest(self.votes, VOTERS_MAX)

    def count_disk_sync(self, seconds: float, *, now_ms: int) -> None:
        """Record the duration of a durable write. now_ms: by the monotonic clock."""
        self.disk_sync_s.observe(seconds)
        self._recent_syncs.append((now_ms, seconds))

    def recent_disk_sync_ms(self, *, now_ms: int) -> int:
        """Return the median duration of the latest durable writes, rounded up; 0 if there were none."""
        durations_s = [seconds for at_ms, seconds in self._recent_syncs if now_ms - at_ms < RECENT_SYNCS_MS]
        return math.ceil(1000 * median_low(durations_s)) if durations_s else 0

    def count_request(self, route: str, status: int, seconds: float) -> None:
        """Count a submission by route and status; its duration only if it succeeded."""
        key = route, status
        self.ingest_requests[key] = self.ingest_requests.get(key, 0) + 1
        if status < 300:
            self.ingest_s.setdefault(route, Histogram(INGEST_S)).observe(seconds)

    def measure_block(self, event: Event, engine: Engine, *, now_ms: int) -> None:
        """Record the size of a new block at the head, or the time to finality of a block that became final."""
        if isinstance(event, BlockFinal) and event.block.body:
            began_ms = block_time_ms(engine.genesis, event.node.slot)
            self.finality_s.observe((now_ms - began_ms) / 1000)
        elif isinstance(event, HeadChanged) and event.head.block is not None and not event.is_reorg:
            pending = [engine.pool.get(item.tx_id) for item in event.head.block.body]
            self.block_bytes.observe(sum(tx.size for tx in pending if tx is not None))
            self.block_records.observe(event.head.block.sealed.header.totals.records)

    def count_event(self, event: Event) -> None:
        """Count a final block, dropped transaction, change to another branch, or proven fault; ignore other events."""
        match event:
            case BlockFinal(block=block):
                self.blocks_final += 1
                self.records_final += block.sealed.header.totals.records
                self.records_void += block.sealed.header.totals.void
            case TransactionDropped():
                self.dropped += 1
            case HeadChanged(is_reorg=is_reorg):
                self.reorganisations += is_reorg
            case FaultProven(evidence=evidence):
                self.faults[evidence.fault] += 1


POLL_INTERVAL_S: Final = 1.0
BETWEEN_TICKS_S: Final = 0.125


async def measure_loop_lag(lag_s: Histogram) -> None:
    """Measure every second how late the asyncio event loop resumes a task, until cancelled."""
    clock = asyncio.get_running_loop().time
    while True:
        # Halfway between the ticks of the regular checks, which it would otherwise measure instead of the load.
        delay_s = until_tick_s(POLL_INTERVAL_S) + BETWEEN_TICKS_S
        due = clock() + delay_s
        await asyncio.sleep(delay_s)
        lag_s.observe(clock() - due)
