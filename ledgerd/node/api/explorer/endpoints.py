"""Endpoints for the pages of the explorer: overview, blocks, codecs and search.

Source: docs/develop/api.md, "Explorer".
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from typing import Final

from aiohttp import web
from msgspec import convert
from msgspec.structs import asdict

from consensus.tree import BlockNode
from consensus.votes import VotingSet
from ledger.block import Block, BodyItem, Certificate, Header, bitmap_indexes, block_id_of
from ledger.cdr import AudioBand, MosKind, QualityMethod
from ledger.errors import EncodingError, LedgerError
from ledger.models.tables import CODECS
from ledger.readable_json import to_readable
from ledger.state.transition import block_time_ms
from ledger.transaction import Kind
from ledger.util.time_units import MINUTE_MS
from ledgerd.audit.proofs.final_block import read_headers
from ledgerd.audit.proofs.voting_sets import genesis_voting_set
from ledgerd.base.runtime.logs import run_in_background
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.base.schemas import explorer as schemas
from ledgerd.cdr.platforms.quality.codec_values import has_published_values
from ledgerd.node.api import views
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.context import CONTEXT, Context
from ledgerd.node.api.explorer.search import search
from ledgerd.node.api.explorer.slot_history import SlotHistory, keep_slot_history_updated
from ledgerd.node.api.query_parameters import number_in
from ledgerd.node.core.monitoring.block_statistics import (
    BlockFigures,
    BlockStatistics,
    MosFigures,
    RecordFigures,
    sum_figures,
)
from ledgerd.node.core.monitoring.chain_statistics import ChainStatistics, CountedBlockRange, update_statistics

SLOTS_SHOWN: Final = 60
BLOCKS_SHOWN: Final = 12
BLOCKS_MAX: Final = 100
"""Maximum number of blocks in a response of ``/v1/explore/blocks``."""
TRANSACTIONS_MAX: Final = 50
"""Maximum number of transactions in a response of ``/v1/explore/blocks/{block}``, because each one is read."""
CERTIFICATE_BLOCKS_MAX: Final = 8
"""Number of following blocks that are searched for the certificate (the votes) of a block. Usually the next has it."""
QUERY_MAX: Final = 200

CHAIN_STATISTICS: web.AppKey[ChainStatistics] = web.AppKey("chain_statistics", ChainStatistics)
SEARCH_LOCK: web.AppKey[asyncio.Lock] = web.AppKey("searching", asyncio.Lock)
"""Held during a search, so that only one runs at a time. Some searches read megabytes."""
SLOT_HISTORY: web.AppKey[SlotHistory] = web.AppKey("slot_history", SlotHistory)


def set_up(app: web.Application) -> None:
    """Add the chain statistics and the slot history to ``app``, with the tasks that update them."""
    node = app[CONTEXT].node
    app[CHAIN_STATISTICS] = ChainStatistics(node.store, node.genesis, node.engine.final.height)
    app[SEARCH_LOCK] = asyncio.Lock()
    app[SLOT_HISTORY] = SlotHistory(node.genesis, node.engine)
    app.cleanup_ctx.append(_run_statistics)


async def _run_statistics(app: web.Application) -> AsyncIterator[None]:
    chain_statistics = app[CHAIN_STATISTICS]
    node = app[CONTEXT].node
    tasks = [
        run_in_background(update_statistics(chain_statistics, lambda: node.engine.final.height)),
        run_in_background(keep_slot_history_updated(app[SLOT_HISTORY], node)),
    ]
    yield
    await cancel_tasks(*tasks)
    # Wait for a step that still runs in its thread, because the store is about to be closed.
    await asyncio.to_thread(chain_statistics.close)


async def get_overview(request: web.Request) -> schemas.Overview:
    """Return the data of the explorer's first page."""
    context = request.app[CONTEXT]
    chain_statistics = request.app[CHAIN_STATISTICS]
    now_ms = context.parts.now_ms()

    def compute_figures() -> schemas.ChainTotals:
        # Blocks that cannot be read are in the log; the live status does not need them.
        with suppress(LedgerError):
            chain_statistics.count_next_blocks(only_new=True)
        return chain_statistics.read(lambda statistics, counted: _totals_view(statistics, counted, now_ms))

    figures = await asyncio.to_thread(compute_figures)
    return _overview(context, request.app[SLOT_HISTORY], figures, now_ms)


async def get_blocks(request: web.Request) -> schemas.BlockSummaries:
    """Return summaries of blocks on the best chain, the highest first; ``?before=``: only blocks below a height."""
    node = request.app[CONTEXT].node
    before = number_in(request, "before", node.engine.head.height + 1)
    count = min(number_in(request, "count", BLOCKS_MAX), BLOCKS_MAX)
    top = min(before - 1, node.engine.head.height)
    return schemas.BlockSummaries(**asdict(views.head_view(node)), blocks=_block_summaries(node, top, count))


async def get_block(request: web.Request) -> schemas.NamedBlock:
    """Return a block with the names of its producer and signers; ``?from=``: the first transaction to summarise."""
    context = request.app[CONTEXT]
    block = views.find_block(context.node, request.match_info["block"])
    first = number_in(request, "from", 0)
    view = _block_view(context, block, first)
    page = block.body[first : first + TRANSACTIONS_MAX]
    view.transactions = await asyncio.to_thread(lambda: [_transaction_summary(context.node, item) for item in page])
    return view


async def get_codecs(_request: web.Request) -> schemas.Codecs:
    """Return the table of codecs. Records contain only the number of a row in this table."""
    rows = [
        schemas.Codec(
            row=row,
            name=codec.name,
            concealment=codec.concealment,
            packet_us=codec.packet_us,
            has_published_values=has_published_values(codec.name),
        )
        for row, codec in sorted(CODECS.items())
    ]
    return schemas.Codecs(codecs=rows)


async def get_search(request: web.Request) -> schemas.Found:
    """Return the blocks, transactions, records, members and keys that the text in ``?q=`` may refer to."""
    text = request.query.get("q", "").strip()
    if not text or len(text) > QUERY_MAX:
        raise EncodingError("invalid search text", where="q", expected=f"1 to {QUERY_MAX} characters")
    async with request.app[SEARCH_LOCK]:
        results = await asyncio.to_thread(search, request.app[CONTEXT].node, text)
    return schemas.Found(q=text, results=results)


# -- what is live ------------------------------------------------------------------------------------------------------


def _overview(context: Context, history: SlotHistory, totals: schemas.ChainTotals, now_ms: int) -> schemas.Overview:
    """Return the overview: the totals, and the latest blocks, producers, slots and node status."""
    node = context.node
    status = node.status()
    engine = node.engine
    genesis = node.genesis
    return schemas.Overview(
        now_ms=now_ms,
        chain=schemas.ChainSummary(
            chain_id=node.chain_id.hex(),
            name=genesis.name,
            genesis_time_ms=genesis.genesis_time_ms,
            slot_ms=genesis.parameters.slot_ms,
        ),
        node=schemas.NodeSummary(
            version=status.version,
            member_id=node.member_id,
            state=views.health_of(status)[0],
            reason=views.health_of(status)[1],
            peers=status.peers,
            pool_records=status.pool_records,
            backfill=convert(status.backfill, schemas.BackfillSummary | None, from_attributes=True),
        ),
        head=views.block_position_view(node, engine.head),
        final=views.block_position_view(node, engine.final),
        final_age_ms=status.final_age_ms,
        producers=_producers(node),
        turns=_slot_counts_by_producer(node, history),
        slots=_recent_slots(node, history),
        blocks=_block_summaries(node, engine.head.height, BLOCKS_SHOWN),
        **asdict(totals),
    )


def _producers(node: Backend) -> list[schemas.EpochTurns]:
    """Return the producers by rank, with the numbers of slots of this epoch in which each sealed or missed a block."""
    head = node.engine.head
    state = head.chain.state
    return [
        schemas.EpochTurns(
            member_id=seat.member_id,
            key_id=seat.key_id.hex(),
            sealed=turn.sealed,
            missed=turn.missed,
            votes=seat in state.voting.producers,
        )
        for seat, turn in zip(state.epoch.seats, state.turns.turns, strict=True)
    ]


def _slot_counts_by_producer(node: Backend, history: SlotHistory) -> schemas.RecentTurns:
    """Return in how many slots of the last day each producer sealed or missed a block, and its last vote."""
    counts, since_ms = history.slot_counts()
    state = node.engine.head.chain.state
    seats = [seat.key_id for seat in state.epoch.seats]
    voters = {producer.key_id for producer in state.voting.producers}
    connected = {node.member_id, *(peer.member_id for peer in node.peers())}
    return schemas.RecentTurns(
        since_ms=since_ms,
        producers=[
            schemas.ProducerTurns(
                member_id=_key_owner(node, key_id),
                key_id=key_id.hex(),
                is_seated=key_id in seats,
                votes=key_id in voters,
                is_connected=_key_owner(node, key_id) in connected,
                last_vote_height=node.last_vote_height(key_id),
                **counts[key_id]._asdict(),
            )
            for key_id in [*seats, *sorted(counts.keys() - set(seats))]
        ],
    )


def _recent_slots(node: Backend, history: SlotHistory) -> list[schemas.Slot]:
    """Return the producer of each recent slot, and the height of the block sealed in it."""
    head = node.engine.head
    if head.slot < 0:
        return []
    first = max(0, head.slot - SLOTS_SHOWN + 1)
    heights: dict[int, int] = {}
    for header in _headers_down_from(node, head.height):
        if header.slot < first:
            break
        heights[header.slot] = header.height
    return [
        schemas.Slot(slot=slot, member_id=owner, height=heights.get(slot))
        for slot in range(first, head.slot + 1)
        if (owner := history.owner_of(slot)) is not None
    ]


def _headers_down_from(node: Backend, height: int) -> Iterable[Header]:
    """Yield the headers of the best chain from ``height`` down to 1, without reading the bodies of stored blocks."""
    block_node: BlockNode | None = node.engine.head
    while block_node is not None and block_node.block is not None and height > 0:
        if block_node.height == height:
            yield block_node.block.sealed.header
            height -= 1
        block_node = block_node.parent
    while height > 0:
        headers = read_headers(node.engine, node.store, height, 1)
        if not headers:
            return
        yield headers[0].header
        height -= 1


def _block_summaries(node: Backend, height: int, count: int) -> list[schemas.BlockSummary]:
    return [_block_summary(node, header) for header in itertools.islice(_headers_down_from(node, height), count)]


def _block_summary(node: Backend, header: Header) -> schemas.BlockSummary:
    """Return the summary of a block for the explorer."""
    return schemas.BlockSummary(
        height=header.height,
        block_id=block_id_of(header).hex(),
        slot=header.slot,
        time_ms=block_time_ms(node.genesis, header.slot),
        producer=_key_owner(node, header.producer_key_id),
        transactions=header.tx_count,
        records=header.totals.records,
        void=header.totals.void,
        is_final=header.height <= node.engine.final.height,
    )


def _key_owner(node: Backend, key_id: bytes) -> str:
    """Return the member that owns a key, empty if the chain does not know the key."""
    entry = node.engine.key_entry(key_id)
    return entry.member_id if entry else ""


# -- one block ---------------------------------------------------------------------------------------------------------


def _block_view(context: Context, block: Block, first_transaction: int) -> schemas.NamedBlock:
    """Return the JSON of a block with the names of its producer and signers, without transactions."""
    node = context.node
    carries = block.sealed.certificate
    certified = _find_certificate(node, block)
    sets = _voting_sets(context, carries, certified)
    fields = asdict(views.block_view(node, block))
    fields["transactions"] = []
    return schemas.NamedBlock(
        **fields,
        first_transaction=first_transaction,
        producer=_key_owner(node, block.sealed.header.producer_key_id),
        carries=_signers(carries, sets),
        certified=_signers(certified, sets),
    )


def _transaction_summary(node: Backend, item: BodyItem) -> schemas.TransactionSummary:
    """Return the summary of a transaction in a block."""
    _, transaction = views.find_transaction(node, item.tx_id)
    envelope = transaction.envelope
    return schemas.TransactionSummary(
        tx_id=item.tx_id.hex(),
        kind=Kind(envelope.kind).name.lower(),
        member_id=envelope.member_id,
        created_ms=envelope.created_ms,
        items=envelope.item_count,
        void=len(bitmap_indexes(item.void_bitmap)),
    )


def _find_certificate(node: Backend, block: Block) -> Certificate | None:
    """Return the certificate of a block (the votes of a quorum for it), or None if this node has none.

    A later block contains the certificate. Until there is such a block, the certificate comes from the votes that this
    node received.
    """
    engine = node.engine
    header = block.sealed.header
    block_id = block_id_of(header)
    for height in range(header.height + 1, header.height + 1 + CERTIFICATE_BLOCKS_MAX):
        later_id = engine.block_id_at(height)
        later = None if later_id is None else views.block_of(node, later_id)
        if later is None:
            break
        certificate = later.sealed.certificate
        if certificate is not None and certificate.t_id == block_id:
            return certificate
    best = engine.best_certificate
    return best if best is not None and best.t_id == block_id else None


def _voting_sets(context: Context, *certificates: Certificate | None) -> dict[int, VotingSet]:
    """Return the voting sets whose producers signed ``certificates``, by set id, as far as this node has them."""
    head = context.node.engine.head
    sets = {
        voting_set.set_id: voting_set
        for voting_set in (genesis_voting_set(context.node.genesis), *head.voting, *head.next_voting)
    }
    parts = [part for certificate in certificates if certificate is not None for part in certificate.parts]
    for set_id in {part.set_id for part in parts} - sets.keys():
        # The voting set before signed the proof of the change to this one, so the change is found by that set's number.
        for change in context.reader.set_changes(set_id - 1, count=1):
            if change.voting.pending is not None:
                sets[set_id] = VotingSet(set_id, tuple(change.voting.pending.producers))
    return sets


def _signers(certificate: Certificate | None, sets: dict[int, VotingSet]) -> schemas.Signers | None:
    """Return which members of the voting sets have voted for a certificate's block, and which have not.

    Returns None if there is no certificate.
    """
    if certificate is None:
        return None
    parts = []
    for part in certificate.parts:
        producers = sets[part.set_id].producers if part.set_id in sets else ()
        signed = set(bitmap_indexes(part.signers))
        names = [producer.member_id for producer in producers]
        parts.append(
            schemas.SetSigners(
                set_id=part.set_id,
                signed=[name for index, name in enumerate(names) if index in signed],
                not_signed=[name for index, name in enumerate(names) if index not in signed],
                quorum=(sets[part.set_id].quorum if part.set_id in sets else len(signed)),
            )
        )
    return schemas.Signers(height=certificate.t_height, block_id=certificate.t_id.hex(), parts=parts)


# -- figures -----------------------------------------------------------------------------------------------------------


def _totals_view(statistics: BlockStatistics, counted: CountedBlockRange, now_ms: int) -> schemas.ChainTotals:
    """Return the totals for the last hour, the last day and all counted blocks, and figures by minute and hour."""
    minutes = statistics.minutes(now_ms)
    hours = statistics.hours(now_ms)
    return schemas.ChainTotals(
        counted=schemas.CountedBlocks(**counted._asdict()),
        records_last_minute=statistics.records_since(now_ms - MINUTE_MS),
        periods=schemas.Periods(
            hour=_block_figures_view(sum_figures(figures for _, figures in minutes)),
            day=_block_figures_view(sum_figures(figures for _, figures in hours)),
            all=_block_figures_view(statistics.all),
        ),
        minutes=[_interval_view(start_ms, figures) for start_ms, figures in minutes],
        hours=[_interval_view(start_ms, figures) for start_ms, figures in hours],
    )


def _block_figures_view(figures: BlockFigures) -> schemas.Tally:
    read = figures.read
    return schemas.Tally(
        blocks=figures.blocks,
        transactions=figures.transactions,
        records=figures.records,
        void=figures.void,
        talk_ms=figures.talk_ms,
        octets=figures.octets,
        device_mj=figures.device_mj,
        network_mj=figures.network_mj,
        server_mj=figures.server_mj,
        co2_ug=figures.co2_ug,
        mos=_mos_totals(figures),
        read=_record_figures_view(read),
    )


def _record_figures_view(read: RecordFigures) -> schemas.SampleTotals:
    zones = sorted(read.zones.items(), key=lambda item: (-item[1].energy_mj, item[0]))
    return schemas.SampleTotals(
        records=read.records,
        user_records=read.user_records,
        answered=read.answered,
        talk_ms=read.talk_ms,
        mos=[_mos_view(*key, figures) for key, figures in sorted(read.mos.items())],
        zones=[
            schemas.ZoneTotals(zone=name, records=zone.records, energy_mj=zone.energy_mj, co2_ug=zone.co2_ug)
            for name, zone in zones
        ],
    )


def _mos_view(method: int, kind: int, band: int, figures: MosFigures) -> schemas.MosSpread:
    return schemas.MosSpread(
        method=to_readable(QualityMethod(method)),
        kind=to_readable(MosKind(kind)),
        band=to_readable(AudioBand(band)),
        count=figures.count,
        sum_milli=figures.sum_milli,
        minimum_milli=figures.minimum_milli,
        bins=figures.bins,
    )


def _interval_view(start_ms: int, figures: BlockFigures) -> schemas.Bucket:
    mos = _mos_totals(figures)
    return schemas.Bucket(start_ms=start_ms, records=figures.records, void=figures.void, mos=mos)


def _mos_totals(figures: BlockFigures) -> list[schemas.NamedMosTotal]:
    return [
        schemas.NamedMosTotal(
            method=to_readable(QualityMethod(method)),
            kind=to_readable(MosKind(kind)),
            count=count,
            sum_milli=sum_milli,
            minimum_milli=minimum_milli,
        )
        for (method, kind), (count, sum_milli, minimum_milli) in sorted(figures.mos.items())
    ]
