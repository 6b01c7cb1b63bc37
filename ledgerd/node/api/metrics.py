"""Metrics of a node in the format of Prometheus, collected at each scrape.

Names follow Prometheus' conventions: base units, ``_total`` on counters. The tables in docs/reference/metrics.md are
generated from the help texts: run ``./scripts/make-reference`` after a change.
"""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from prometheus_client import CollectorRegistry, PlatformCollector, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from ledger.errors import (
    BadSignature,
    EncodingError,
    FieldError,
    InvalidBlock,
    InvalidProof,
    InvalidTransaction,
    InvalidVote,
    NonCanonicalEncoding,
    PeerError,
    RuleViolation,
    WrongProducer,
)
from ledger.state.allowance import allowance_uses
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.scrubber import ScrubStatus
from ledgerd.call_verification.impairments import Impairment
from ledgerd.node.api.backend import Backend
from ledgerd.node.core.monitoring.node_status import SYNC_STATES, ArchiveStatus, NodeStatus
from ledgerd.node.core.monitoring.signing_monitor import CLOCK_OFF
from ledgerd.node.core.monitoring.signing_monitor import STATES as SIGNING_STATES
from p2p.links import LinkReport
from p2p.tcp import BBR

MS_PER_S: Final = 1000

PEER_FAULTS: Final = tuple(
    error.code
    for error in (
        *(EncodingError, NonCanonicalEncoding, FieldError, InvalidTransaction, BadSignature, RuleViolation),
        *(InvalidBlock, WrongProducer, InvalidVote, InvalidProof, PeerError),
    )
)
"""Reasons to reject a peer's message. Their counters begin at 0, or Prometheus would miss the first increase."""
SERVER_FAULTS: Final = (500, 503, 507)
"""HTTP statuses of requests that the node failed to process. Their counters begin at 0 for the same reason."""


class Metrics:
    """The Prometheus registry with the metrics of one node."""

    def __init__(self, node: Backend) -> None:
        self.registry = CollectorRegistry(auto_describe=False)
        self.registry.register(_NodeCollector(node))
        ProcessCollector(registry=self.registry)
        PlatformCollector(registry=self.registry)

    def render(self, accept: str = "") -> tuple[bytes, str]:
        """Return the body of the response to a scrape, and its content type. accept: the request's header."""
        encode, content_type = choose_encoder(accept)
        return encode(self.registry), content_type


class _NodeCollector(Collector):
    """Collects metrics from the node's status and counters."""

    def __init__(self, node: Backend) -> None:
        self._node = node

    def describe(self) -> Iterator[Metric]:
        """Return no metrics: Prometheus' library calls this method before the node has started."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        """Yield all metrics with their current values."""
        status = self._node.status()
        yield from self._chain_metrics(status)
        yield from self._node_metrics(status)
        yield from self._storage_metrics(status)
        yield from self._signing_metrics(status)
        yield from self._producer_metrics()
        yield from self._peer_metrics()
        yield from self._link_metrics(status)
        yield from self._counter_metrics()
        yield from self._histogram_metrics()
        yield from self._call_metrics()

    def _chain_metrics(self, status: NodeStatus) -> Iterator[Metric]:
        yield _gauge("ledgerd_head_height", "Height of the latest block on the best chain.", status.head.height)
        yield _gauge("ledgerd_justified_height", "Height of the highest justified block.", status.justified_height)
        yield _gauge("ledgerd_final_height", "Height of the latest final block.", status.final.height)
        age = status.final_age_ms / MS_PER_S
        yield _gauge("ledgerd_final_age_seconds", "Seconds since the start of the latest final block's slot.", age)
        yield _gauge("ledgerd_slot", "Current slot number.", status.slot)
        length = self._node.genesis.parameters.slot_ms / MS_PER_S
        yield _gauge("ledgerd_slot_length_seconds", "Slot duration in seconds.", length)
        yield _gauge(
            "ledgerd_slots_per_block",
            "Distance between blocks in slots: 1, or more while producers leave slots empty because votes are slow.",
            status.slow_votes.slots_per_block if status.slow_votes else 1,
        )
        engine = self._node.engine
        yield _gauge("ledgerd_producers", "Number of producers in the current epoch.", len(engine.producers))
        yield _gauge("ledgerd_quorum", "Number of producers required for a quorum.", engine.quorum)
        governed = engine.head.chain.state
        yield _gauge(
            "ledgerd_voting_set", "ID of the voting set; increases by one with each change.", governed.voting.set_id
        )
        is_changing = governed.voting.pending is not None
        yield _gauge(
            "ledgerd_voting_set_changing",
            "1 while a voting set change is pending. A change takes at most a few minutes if the producers are online.",
            is_changing,
        )
        yield _gauge(
            "ledgerd_election_would_halt",
            "1 while the next election would choose a voting set of which too few producers are up.",
            bool(status.election_waits_for),
        )
        yield _gauge("ledgerd_members", "Number of members on the chain.", len(governed.members))
        yield _gauge(
            "ledgerd_members_struck",
            "Number of members that were ejected for double signing and have not been readmitted.",
            len(governed.struck),
        )
        yield _gauge(
            "ledgerd_proposals",
            "Number of pending proposals. Expired proposals are removed when the next one is submitted.",
            len(governed.proposals),
        )

        yield from self._allowance_metrics()

    def _allowance_metrics(self) -> Iterator[Metric]:
        """Yield the member's daily allowance and how much of it is used; without values if it has none."""
        limit = GaugeMetricFamily(
            "ledgerd_allowance_bytes",
            "Daily allowance of this node's member in bytes, by `part`: `records`, and `other` for "
            'all other transactions; see docs/operate/members.md, "Daily allowance". Absent on '
            "chains without allowances.",
            labels=["part"],
        )
        used = GaugeMetricFamily(
            "ledgerd_allowance_used_bytes",
            "Bytes that this node's member has added to the chain since midnight UTC, by `part`.",
            labels=["part"],
        )
        member_id = self._node.member_id
        state = self._node.engine.head.chain.state
        for part, use in allowance_uses(state, member_id, now_ms()).items() if member_id is not None else ():
            limit.add_metric([part], use.limit_bytes)
            used.add_metric([part], use.used_bytes)
        yield from (limit, used)

    def _node_metrics(self, status: NodeStatus) -> Iterator[Metric]:
        build = InfoMetricFamily("ledgerd_build", "Always 1. The labels identify the running program.")
        python = ".".join(map(str, sys.version_info[:3]))
        build.add_metric([], {"version": status.version, "python": python, "chain_id": self._node.chain_id.hex()})
        yield build
        sync = status.sync
        yield _state_metric(
            "ledgerd_sync",
            (
                "1 for the current sync `state` (`in-step`, `syncing`, `joining`, `alone` or `stalled`), "
                'otherwise 0. See docs/operate/runbook.md, "The node lags".'
            ),
            SYNC_STATES,
            sync.state,
        )
        yield _gauge("ledgerd_sync_behind_blocks", "Number of blocks this node is behind.", sync.behind_blocks)
        yield _gauge(
            "ledgerd_sync_target_height", "Block height reported by the most reliable peers.", sync.target_height
        )
        yield _gauge(
            "ledgerd_pool_transactions", "Number of transactions that are not yet final.", status.pool_transactions
        )
        yield _gauge("ledgerd_pool_records", "Number of records that are not yet final.", status.pool_records)
        yield _gauge(
            "ledgerd_oldest_call_age_seconds",
            "Age of the oldest call that this node has acknowledged, and that is not final.",
            status.oldest_call_age_ms / 1000,
        )
        yield _gauge(
            "ledgerd_unrecordable_records",
            "Acknowledged records that the chain no longer accepted, in the last seven days.",
            status.unrecordable_records,
        )

    def _storage_metrics(self, status: NodeStatus) -> Iterator[Metric]:
        yield _gauge("ledgerd_disk_full", "1 while the disk is full.", status.is_disk_full)
        yield _gauge(
            "ledgerd_store_damaged",
            '1 while any part of the store is damaged; see docs/operate/runbook.md, "The store is damaged".',
            status.is_store_damaged,
        )
        if status.disk is not None:
            yield _gauge(
                "ledgerd_disk_free_bytes",
                "Free space on the data directory's disk in bytes, measured once a minute.",
                status.disk.free_bytes,
            )
            yield _gauge(
                "ledgerd_store_bytes",
                "Size of the data directory in bytes, including the vault, measured once a minute.",
                status.disk.store_bytes,
            )
        archive = status.archive or ArchiveStatus(status.first_height, "")
        yield _gauge(
            "ledgerd_whole_from_height",
            (
                "Height of the oldest block stored in full. With `--retention`, earlier blocks are in the "
                'archive. See docs/operate/archive.md, "Keep a year, archive the rest".'
            ),
            archive.from_height,
        )
        yield _gauge(
            "ledgerd_archive_problem",
            "1 while archiving is failing. Old blocks remain on disk in the meantime.",
            bool(archive.problem),
        )
        yield _gauge(
            "ledgerd_backfill_remaining_blocks",
            'Old blocks that the node has yet to fetch. See docs/operate/history.md, "Follow a backfill".',
            0 if status.backfill is None else status.backfill.remaining_blocks,
        )
        scrub = status.scrub or ScrubStatus(None, 0, [])
        finished = (scrub.finished_ms or 0) / MS_PER_S
        yield _gauge(
            "ledgerd_scrub_finished_timestamp_seconds",
            "Unix time of the last completed disk scrub; 0 if none has completed. See "
            'docs/operate/runbook.md, "The store is damaged".',
            finished,
        )
        yield _gauge(
            "ledgerd_scrub_damaged",
            "Number of damaged disk locations that have not been repaired yet.",
            len(scrub.found),
        )
        if (export := status.handing_on) is not None:
            yield _gauge(
                "ledgerd_handed_on_height",
                (
                    "Height up to which final records have been published to Kafka. Requires `publish_to`. "
                    'See docs/connect/kafka.md, "Final records".'
                ),
                export.height,
            )
            text = "1 while publishing to Kafka is failing; see the log for the cause. Requires `publish_to`."
            yield _gauge("ledgerd_handing_on_failing", text, bool(export.problem))
            exported = CounterMetricFamily(
                "ledgerd_handed_on_records",
                "Records published to Kafka since the node started. Requires `publish_to`.",
            )
            exported.add_metric([], export.records)
            yield exported

    def _signing_metrics(self, status: NodeStatus) -> Iterator[Metric]:
        skew = status.clock_skew_ms / MS_PER_S
        yield _gauge(
            "ledgerd_clock_skew_seconds",
            "Median offset of the peers' clocks in seconds; positive if they are ahead of this node.",
            skew,
        )
        yield _state_metric(
            "ledgerd_signing",
            (
                "1 for the current signing `state` (`clear`, `asking`, `new`, `lost`, `old` or `clock-off`), "
                "otherwise 0. `clear` means that the node votes and seals blocks. See "
                'docs/operate/runbook.md, "A node does not sign".'
            ),
            SIGNING_STATES,
            status.signing.state,
        )
        locked_until_ms = status.signing.until_ms if status.signing.state == CLOCK_OFF else None
        yield _gauge(
            "ledgerd_sealing_locked_until_timestamp_seconds",
            "Unix time before which the node cannot seal, because its clock was ahead when it sealed a block; "
            'otherwise 0. See docs/operate/runbook.md, "A guard lies in the future".',
            (locked_until_ms or 0) / MS_PER_S,
        )

    def _producer_metrics(self) -> Iterator[Metric]:
        """Yield votes and slots by producer."""
        engine = self._node.engine
        counters = self._node.counters
        votes = CounterMetricFamily(
            "ledgerd_votes_seen",
            (
                "Votes received from each `producer`, including this node. Excludes votes for blocks that "
                "are already final."
            ),
            labels=["producer"],
        )
        last = GaugeMetricFamily(
            "ledgerd_last_vote_height",
            "Height of the latest block that each `producer` is known to have voted for; 0 if unknown.",
            labels=["producer"],
        )
        for voter in engine.head.chain.state.voting.producers:
            counted = counters.votes.get(voter.key_id)
            votes.add_metric([voter.member_id], counted.count if counted is not None else 0)
            last.add_metric([voter.member_id], self._node.last_vote_height(voter.key_id) or 0)
        sealed = CounterMetricFamily(
            "ledgerd_slots_sealed",
            "Slots in which each `producer` sealed a block, up to the latest final block. Resets every epoch.",
            labels=["producer"],
        )
        missed = CounterMetricFamily(
            "ledgerd_slots_missed",
            (
                "Slots that each `producer` missed while the chain was active, up to the latest final block. "
                "Resets every epoch."
            ),
            labels=["producer"],
        )
        # Only final blocks count: others may be replaced, and Prometheus would read a lower count as a restart.
        state = engine.final.chain.state
        for seat, turn in zip(state.epoch.seats, state.turns.turns, strict=True):
            sealed.add_metric([seat.member_id], turn.sealed)
            missed.add_metric([seat.member_id], turn.missed)
        yield from (votes, last, sealed, missed)

    def _peer_metrics(self) -> Iterator[Metric]:
        """Yield connections and heights by producer, and the totals of all peers."""
        engine = self._node.engine
        peers = self._node.peers()
        yield _gauge("ledgerd_peers", "Number of connected peers.", len(peers))
        is_open = sum(peer.is_open_plaintext for peer in peers)
        yield _gauge("ledgerd_peers_plaintext", "Number of remote peers connected without TLS.", is_open)
        heights = {peer.member_id: peer.head_height for peer in peers}
        up = GaugeMetricFamily(
            "ledgerd_peer_up",
            "1 while the `producer`'s node is connected. Excludes this node.",
            labels=["producer"],
        )
        height = GaugeMetricFamily(
            "ledgerd_peer_head_height",
            "Latest block height reported by each `producer`'s node. Absent while that node is disconnected.",
            labels=["producer"],
        )
        for voter in engine.head.chain.state.voting.producers:
            if voter.key_id in engine.ids_of_own_keys:
                continue
            up.add_metric([voter.member_id], voter.member_id in heights)
            if heights.get(voter.member_id) is not None:
                height.add_metric([voter.member_id], heights[voter.member_id] or 0)
        yield from (up, height)
        messages = CounterMetricFamily(
            "ledgerd_peer_messages",
            "Peer messages, excluding handshakes, by `direction` (`in`, `out`) and `message` type.",
            labels=["direction", "message"],
        )
        octets = CounterMetricFamily(
            "ledgerd_peer_bytes",
            "Size of peer messages in bytes, excluding handshakes, by `direction` and `message` type.",
            labels=["direction", "message"],
        )
        for direction, kind, flow in self._node.traffic.counts():
            messages.add_metric([direction, kind], flow.messages)
            octets.add_metric([direction, kind], flow.octets)
        yield from (messages, octets)

    def _link_metrics(self, status: NodeStatus) -> Iterator[Metric]:
        """Yield bans, and the measurements of the connection to each peer."""
        yield _gauge("ledgerd_peers_banned", "Number of peers that this node has banned.", len(status.bans))
        yield _gauge(
            "ledgerd_banned_by_members", "Number of members that have banned this node.", len(status.banned_by)
        )
        yield _gauge(
            "ledgerd_backlogged",
            "1 while large submissions are refused, because earlier records wait for full links.",
            status.is_backlogged,
        )
        gauges: dict[str, tuple[str, Callable[[LinkReport], float]]] = {
            "round_trip_seconds": ("Smoothed round trip", lambda link: link.round_trip_ms / MS_PER_S),
            "queue_bytes": ("Size of the messages that wait to be sent", lambda link: link.queued_bytes),
            "link_full_seconds": (
                "For how long the link has been full in either direction",
                lambda link: max(link.send_full_ms, link.receive_full_ms) / MS_PER_S,
            ),
            "loss_ratio": ("Share of the recent packets that were sent again", lambda link: link.loss_milli / 1000),
            "bbr": ("1 if the connection uses BBR", lambda link: link.congestion_control == BBR),
        }
        peers = self._node.peers()
        for name, (text, value_of) in gauges.items():
            help_text = f"{text}, for each connected peer, by `member` and node `key`."
            gauge = GaugeMetricFamily(f"ledgerd_peer_{name}", help_text, labels=["member", "key"])
            for peer in peers:
                gauge.add_metric([peer.member_id, peer.key_id.hex()], value_of(peer.link))
            yield gauge

    def _counter_metrics(self) -> Iterator[Metric]:
        counters = self._node.counters
        records = CounterMetricFamily(
            "ledgerd_records",
            "Records by status (`promise`): `stored` on this node, or `final` or `void` on the chain.",
            labels=["promise"],
        )
        records.add_metric(["stored"], counters.records_stored)
        records.add_metric(["final"], counters.records_final)
        records.add_metric(["void"], counters.records_void)
        yield records
        yield _labelled_counter(
            "ledgerd_flagged_records",
            (
                "Suspicious new records submitted to this node as JSON or CDRs, by `flag`; see "
                'docs/spec/rules.md, "Flags". Records signed by an agent are counted by that agent.'
            ),
            "flag",
            counters.flagged,
        )
        yield _counter(
            "ledgerd_transactions_stored", "Transactions written to disk by this node.", counters.transactions_stored
        )
        yield _counter("ledgerd_transactions_dropped", "Transactions that expired or were void.", counters.dropped)
        yield _counter("ledgerd_blocks_sealed", "Blocks sealed by this node.", counters.blocks_sealed)
        yield _counter("ledgerd_blocks_final", "Blocks finalised.", counters.blocks_final)
        yield _counter("ledgerd_votes_cast", "Votes cast by this node.", counters.votes_cast)
        yield _counter(
            "ledgerd_reorganisations",
            "Chain reorganisations (switches of the best chain to another branch).",
            counters.reorganisations,
        )
        yield _labelled_counter(
            "ledgerd_faults_proven",
            "Producers proven faulty, by `fault`: `double-vote`, `surrounding-vote`, `double-block`.",
            "fault",
            counters.faults,
        )
        rejected = dict.fromkeys(PEER_FAULTS, 0) | counters.rejected
        yield _labelled_counter(
            "ledgerd_rejected", "Invalid messages from peers, by `reason` (an error code).", "reason", rejected
        )
        requests = CounterMetricFamily(
            "ledgerd_ingest_requests",
            "Submission requests, by `route` and HTTP `status`.",
            labels=["route", "status"],
        )
        routes = {route for route, _ in counters.ingest_requests}
        failures = {(route, status): 0 for route in routes for status in SERVER_FAULTS}
        for (route, status), count in sorted((failures | counters.ingest_requests).items()):
            requests.add_metric([route, str(status)], count)
        yield requests

    def _histogram_metrics(self) -> Iterator[Metric]:
        counters = self._node.counters
        for name, text, histogram in (
            (
                "ledgerd_finality_seconds",
                (
                    "Time from the start of a block's slot until the block is final on this node. Covers "
                    "only non-empty blocks received while the node was in sync."
                ),
                counters.finality_s,
            ),
            (
                "ledgerd_block_records",
                "Number of records per new block, measured while the node is in sync.",
                counters.block_records,
            ),
            (
                "ledgerd_block_bytes",
                "Total transaction size per new block in bytes, measured while the node is in sync.",
                counters.block_bytes,
            ),
            (
                "ledgerd_event_loop_lag_seconds",
                "Event loop lag, sampled every second; high values delay blocks and votes.",
                counters.loop_lag_s,
            ),
            (
                "ledgerd_disk_sync_seconds",
                "Duration of a durable write to the chain's store. Every block and vote waits for one.",
                counters.disk_sync_s,
            ),
        ):
            yield HistogramMetricFamily(name, text, buckets=histogram.buckets(), sum_value=histogram.sum)
        ingest = HistogramMetricFamily(
            "ledgerd_ingest_seconds",
            (
                "Time from receiving the request headers to responding after the durable write, by `route`. "
                "Excludes rejected requests."
            ),
            labels=["route"],
        )
        for route, histogram in sorted(counters.ingest_s.items()):
            ingest.add_metric([route], buckets=histogram.buckets(), sum_value=histogram.sum)
        yield ingest

    def _call_metrics(self) -> Iterator[Metric]:
        figures = self._node.calls.figures
        counters = figures.counters
        yield _labelled_counter(
            "ledgerd_calls",
            "Inbound calls for which a proxy requested a verdict, by `verdict`. See "
            'docs/develop/api.md, "Call verification".',
            "verdict",
            counters.verdicts,
        )
        yield HistogramMetricFamily(
            "ledgerd_call_verdict_seconds",
            "Time from the proxy's request to the verdict, including up to 30 ms spent waiting for "
            "a late announcement.",
            buckets=counters.verdict_s.buckets(),
            sum_value=counters.verdict_s.sum,
        )
        yield _impairment_metric(figures.impairments)
        announced = {"told": counters.announced, "unreachable": counters.not_announced}
        yield _labelled_counter(
            "ledgerd_calls_announced",
            (
                "Outbound calls to other members' numbers, by `outcome`: `told` if the call was announced, "
                "or `unreachable` if none of the member's nodes could be reached."
            ),
            "outcome",
            announced,
        )
        yield _gauge(
            "ledgerd_call_announcements", "Calls announced by other members in the last minute.", figures.announcements
        )
        yield _gauge(
            "ledgerd_call_connections",
            (
                "Number of peers that announce calls directly to this node; 0 unless `calls_api` is set. A "
                "peer is not counted if it does not set `calls_api` or a firewall blocks the port. See "
                'docs/operate/network.md, "Ports to open".'
            ),
            figures.direct,
        )
        yield _labelled_counter(
            "ledgerd_call_alarms",
            'Call alarms, by `kind`. See docs/connect/calls.md, "Alarms" and docs/develop/api.md, "Call verification".',
            "kind",
            self._node.calls.actions.alarms.counts,
        )
        yield _labelled_counter(
            "ledgerd_call_messages_dropped",
            (
                "Dropped call messages from other members, by `reason`. `too many lookups`: a member "
                "requested the SIP addresses of too many numbers without calling them. `too many status "
                "questions`: a member queried the status of too many different numbers."
            ),
            "reason",
            figures.dropped,
        )


def _impairment_metric(impairments: tuple[Impairment, ...]) -> Metric:
    family = GaugeMetricFamily(
        "ledgerd_call_protection_impaired",
        "1 if protection against forged calls was off or reduced within the last 30 seconds, by `reason`. See "
        'docs/operate/runbook.md, "Forged calls may pass".',
        labels=["reason"],
    )
    for reason in Impairment:
        family.add_metric([reason.value], reason in impairments)
    return family


def _state_metric(name: str, text: str, states: Iterable[str], current: str) -> Metric:
    family = GaugeMetricFamily(name, text, labels=["state"])
    for state in states:
        family.add_metric([state], state == current)
    return family


def _labelled_counter(name: str, text: str, label: str, counts: Mapping[str, int]) -> Metric:
    family = CounterMetricFamily(name, text, labels=[label])
    for value, count in sorted(counts.items()):
        family.add_metric([value], count)
    return family


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, text, value=value)


def _counter(name: str, text: str, value: float) -> Metric:
    return CounterMetricFamily(name, text, value=value)
