"""The data of the explorer's pages: overview, blocks, codecs and search results."""

from typing import Annotated

from msgspec import Struct

from ledger.cdr import AudioBand, MosKind, QualityMethod
from ledger.transaction import Kind
from ledgerd.base.schemas.chain import BlockHeading, Head, Point
from ledgerd.base.schemas.types import (
    Count,
    Id,
    KeyId,
    MemberName,
    TimeMs,
    names_of,
)


class MosScale(Struct):
    """A MOS scale. Values on different scales are never added together."""

    method: Annotated[str, names_of(QualityMethod)]
    kind: Annotated[str, names_of(MosKind)]


class NamedMosTotal(MosScale):
    """The sum of the MOS values of one method and kind."""

    count: Count
    sum_milli: Count
    minimum_milli: Count


class MosSpread(MosScale):
    """The distribution of the MOS values of one method, kind and band."""

    band: Annotated[str, names_of(AudioBand)]
    count: Count
    sum_milli: Count
    minimum_milli: Count
    bins: list[Count]
    """A histogram from 1.0 to 5.0, in steps of 0.1."""


class ZoneTotals(Struct):
    """Energy (including PUE) and CO2 in one grid zone."""

    zone: str
    records: Count
    energy_mj: Count
    co2_ug: Count


class SampleTotals(Struct):
    """Totals computed from individual records. They are based on a sample if blocks are very large or old."""

    records: Count
    user_records: Count
    """How many of them are users' own records, which the other fields leave out."""
    answered: Count
    talk_ms: Count
    mos: list[MosSpread]
    zones: list[ZoneTotals]


class Tally(Struct):
    """The totals of a range of blocks, from their headers."""

    blocks: Count
    transactions: Count
    records: Count
    void: Count
    talk_ms: Count
    octets: Count
    device_mj: Count
    network_mj: Count
    server_mj: Count
    co2_ug: Count
    mos: list[NamedMosTotal]
    read: SampleTotals


class Bucket(Struct):
    """The totals of one minute or hour."""

    start_ms: int
    records: Count
    void: Count
    mos: list[NamedMosTotal]


class BlockSummary(Struct):
    """A summary of a block."""

    height: Count
    block_id: Id
    slot: Count
    time_ms: TimeMs
    producer: str
    transactions: Count
    records: Count
    void: Count
    is_final: bool


class BlockSummaries(Head):
    """Blocks of the best chain, highest first."""

    blocks: list[BlockSummary]


class SetSigners(Struct):
    """The members of one voting set that did and did not sign a certificate."""

    set_id: Count
    signed: list[MemberName]
    not_signed: list[MemberName]
    quorum: Count


class Signers(Struct):
    """The signers of the certificate for a block."""

    height: Count
    block_id: Id
    parts: list[SetSigners]


class TransactionSummary(Struct):
    """A summary of a transaction in a block."""

    tx_id: Id
    kind: Annotated[str, names_of(Kind)]
    member_id: MemberName
    created_ms: TimeMs
    items: Count
    """Number of records or other items."""
    void: Count
    """Number of duplicate records."""


class NamedBlock(BlockHeading):
    """A block with the names of its producer and signers."""

    transactions: list[TransactionSummary]
    producer: str
    carries: Signers | None
    """The certificate included in this block, which certifies an earlier block."""
    certified: Signers | None
    """The certificate for this block."""
    first_transaction: Count
    """Index of the first transaction listed."""


class ChainSummary(Struct):
    """The chain's identity and timing parameters."""

    chain_id: Id
    name: str
    genesis_time_ms: TimeMs
    slot_ms: Count


class BackfillSummary(Struct):
    """The progress of fetching the blocks from before the node joined, as in `/v1/status`."""

    missing_from_height: Count
    missing_to_height: Count
    remaining_blocks: Count
    done_percent: Count
    problem: str
    """Why it cannot continue at present, or empty."""


class NodeSummary(Struct):
    """The state of this node."""

    version: str
    member_id: MemberName | None
    state: str
    """The `status` of `/healthz`."""
    reason: str
    peers: Count
    pool_records: Count
    backfill: BackfillSummary | None


class EpochTurns(Struct):
    """The slots that a producer used and missed in this epoch."""

    member_id: MemberName
    key_id: KeyId
    sealed: Count
    missed: Count
    votes: bool


class ProducerTurns(Struct):
    """The slots that a producer used and missed, across epochs."""

    member_id: str
    key_id: KeyId
    is_seated: bool
    """Whether the producer may seal blocks in this epoch."""
    votes: bool
    """Whether the producer is in the voting set."""
    is_connected: bool
    """Whether the producer's member runs this node, or a node that is connected to it."""
    last_vote_height: Count | None
    """The highest block for which this node has seen a vote from the producer."""
    sealed: Count
    missed: Count


class RecentTurns(Struct):
    """Slot counts by producer, for the last 24 hours or since the node started."""

    since_ms: TimeMs
    producers: list[ProducerTurns]


class Slot(Struct):
    """A slot, its producer, and the height of the block sealed in it."""

    slot: Count
    member_id: str
    height: int | None


class CountedBlocks(Struct):
    """The blocks that the totals cover."""

    from_height: Count
    from_ms: Count
    to_height: Count
    is_looking_back: bool
    """Whether older blocks are still being counted."""


class Periods(Struct):
    """The totals of the last hour, the last day, and all counted blocks."""

    hour: Tally
    day: Tally
    all: Tally


class ChainTotals(Struct, kw_only=True):
    """The statistics on the explorer's home page."""

    counted: CountedBlocks
    records_last_minute: Count
    periods: Periods
    minutes: list[Bucket]
    hours: list[Bucket]


class Overview(ChainTotals):
    """The data shown on the explorer's home page."""

    now_ms: TimeMs
    chain: ChainSummary
    node: NodeSummary
    head: Point
    final: Point
    final_age_ms: int
    producers: list[EpochTurns]
    turns: RecentTurns
    slots: list[Slot]
    blocks: list[BlockSummary]


class Codec(Struct):
    """A row of the codec registry."""

    row: Count
    name: str
    concealment: str
    packet_us: Count
    has_published_values: bool
    """ITU-T G.113 has the values that the E-model needs. Otherwise a calculated MOS is an estimate."""


class Codecs(Struct):
    """The codec registry."""

    codecs: list[Codec]


class BlockMatch(Struct, tag_field="kind", tag="block"):
    """A block that matches a search."""

    id: Id
    height: Count


class TransactionMatch(Struct, tag_field="kind", tag="transaction"):
    """A transaction that matches a search."""

    id: Id
    member_id: MemberName
    holds: str
    """The transaction kind."""


class RecordMatch(Struct, tag_field="kind", tag="record"):
    """A record that matches a search."""

    id: str
    tx_id: Id
    index: Count
    member_id: MemberName


class MemberMatch(Struct, tag_field="kind", tag="member"):
    """A member that matches a search."""

    id: MemberName
    member_id: MemberName


class KeyMatch(Struct, tag_field="kind", tag="key"):
    """A key that matches a search."""

    id: KeyId
    member_id: MemberName


class StatementMatch(Struct, tag_field="kind", tag="statement"):
    """A statement whose digest matches a search."""

    id: Id
    members: list[MemberName]
    last_day: str
    is_agreed: bool


Match = BlockMatch | TransactionMatch | RecordMatch | MemberMatch | KeyMatch | StatementMatch


class Found(Struct):
    """The results of a search, best match first."""

    q: str
    results: list[Match]
