"""Endpoints that publish the chain as a transparency log (C2SP), so that others can check that it is never rewritten.

They serve signed checkpoints, and tiles: files with the hashes of the Merkle tree over all block ids. The log contains
only final blocks, so nothing that was signed or published ever changes.

Source: C2SP tlog-tiles, tlog-checkpoint, tlog-witness; docs/audit/transparency-log.md, "The chain as a transparency
log".
"""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator
from typing import Final

from aiohttp import web

from consensus.rows import read_final_point
from ledger.errors import EncodingError, LedgerError, StoreDamaged, StoreError
from ledger.texts import Command, Text
from ledger.util.caches import drop_oldest
from ledgerd.audit.proofs.final_block import FinalBlock, ProofReader
from ledgerd.audit.proofs.history_tree import CHUNK_LEAVES, HistoryTree
from ledgerd.audit.transparency_log.signed_notes import NOTE_BYTES_MAX, LogKey
from ledgerd.audit.transparency_log.tiles import Tile, parse_tile, tile_bytes
from ledgerd.base.http.errors import NotConfigured, NotFound
from ledgerd.base.http.request_bodies import read_body
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.base.schemas.chain import Cosigned
from ledgerd.node.api.chain.checkpoints import NOTES_ROW, SignedCheckpoints
from ledgerd.node.api.context import CONTEXT, Context
from ledgerd.node.core.submissions import Overloaded

STEP_SUBTREES: Final = 4
"""Number of subtrees of the Merkle tree that are computed in one step, which takes 10 to 20 ms."""
STEP_REST_S: Final = 0.02
WRITE_SUBTREES: Final = 256
"""Number of subtree roots that are written to disk together. After a crash, at most so many are computed again."""
HISTORY_CHECK_S: Final = 30.0
"""Interval at which new final blocks are added to the Merkle tree. A subtree has a thousand blocks."""
MISSING_MAX: Final = 512
"""Maximum number of subtrees that are computed during a request: half a million blocks, which take two seconds."""


async def check_history_ready(context: Context, size: int) -> None:
    """Raise Overloaded if much of the Merkle tree over the first ``size`` blocks has still to be computed.

    A request for a proof would then take too long.
    """
    missing = await asyncio.to_thread(context.reader.history.count_missing_roots, size)
    if missing > MISSING_MAX:
        raise Overloaded(
            "the node is still indexing the chain's history",
            where="history",
            expected=f"{size} blocks",
            actual=f"{size - missing * CHUNK_LEAVES}",
            hint="Retry in a few seconds",
        )


async def _run_merkle_tree_updates(app: web.Application) -> AsyncIterator[None]:
    """Compute the Merkle tree over all block ids in the background while the application runs."""
    context = app[CONTEXT]
    task = run_in_background(_compute_missing_roots(context))
    yield
    await cancel_tasks(task)
    # Wait for a step that still runs in its thread, because the store is about to be closed.
    await asyncio.to_thread(context.reader.history.count_missing_roots, 0)


async def _compute_missing_roots(context: Context) -> None:
    rows: list[tuple[bytes, bytes]] = []
    while True:
        try:
            new_rows = await asyncio.to_thread(_step, context)
            rows += new_rows
            if rows and (len(rows) >= WRITE_SUBTREES or len(new_rows) < STEP_SUBTREES):
                await context.node.write_rows(rows)
                rows = []
        except StoreDamaged as error:
            # Requests get the same error.
            get_log("api").error("transparency log: reading the chain failed", error=error.sentence())
            return
        except StoreError as error:
            get_log("api").warning("transparency log: writing failed", error=error.sentence())
            new_rows = []
        await asyncio.sleep(STEP_REST_S if len(new_rows) == STEP_SUBTREES else HISTORY_CHECK_S)


def _step(context: Context) -> list[tuple[bytes, bytes]]:
    history: HistoryTree = context.reader.history
    point = read_final_point(context.node.store)
    return [] if point is None else history.compute_missing_roots(point.height, STEP_SUBTREES)


TILES_KEPT: Final = 1_024
"""Number of cached tiles above level 0, 8 KB each. They are enough for two years of one-second blocks."""
READERS_MAX: Final = 2
"""Maximum number of tiles that are computed at the same time. The first tile of a high level reads the whole chain."""
CACHE_FOREVER: Final = "public, max-age=31536000, immutable"
CACHE_NOTE: Final = "public, max-age=1"


class MerkleTileReader:
    """Reads tiles (parts of the Merkle tree over all block ids), and caches those that take long to compute."""

    def __init__(self, history: HistoryTree) -> None:
        self._history = history
        # The longest version of each tile so far: an incomplete tile grows with the chain.
        self._kept: OrderedDict[tuple[int, int], bytes] = OrderedDict()
        self._busy = asyncio.Semaphore(READERS_MAX)

    async def read(self, tile: Tile) -> bytes:
        """Return the contents of a tile; the chain must have its blocks already. Raises StoreDamaged."""
        key = tile.level, tile.index
        async with self._busy:
            cached = self._kept.get(key, b"") if tile.level else b""
            data = await asyncio.to_thread(tile_bytes, tile, self._history, begin=cached)
        if tile.level:
            self._kept[key] = max(data, self._kept.get(key, b""), key=len)
            self._kept.move_to_end(key)
            drop_oldest(self._kept, TILES_KEPT)
        return data


NOTES: web.AppKey[SignedCheckpoints] = web.AppKey("notes", SignedCheckpoints)
TILES: web.AppKey[MerkleTileReader] = web.AppKey("tiles", MerkleTileReader)


def set_up(app: web.Application) -> None:
    """Add the checkpoints and tiles to ``app``, with the task that computes the Merkle tree over all block ids."""
    context = app[CONTEXT]
    parts = context.parts
    node = context.node
    app[NOTES] = notes = SignedCheckpoints(node.chain_id, parts.log_key, parts.witnesses, parts.now_ms, node.write_rows)
    if parts.log_key is not None:
        try:
            row = node.store.get(NOTES_ROW)
            if row is not None:
                notes.restore(row, parts.log_key)
        except LedgerError as error:
            # The node works without the stored checkpoints, and the next cosignature replaces them.
            get_log("api").warning("transparency log: reading stored checkpoints failed", error=error.sentence())
    app[TILES] = MerkleTileReader(context.reader.history)
    app.cleanup_ctx.append(_run_merkle_tree_updates)


async def get_checkpoint(request: web.Request) -> web.Response:
    """Return a signed checkpoint, if possible one that witnesses cosigned; ``?newest=1``: always the latest."""
    newest = request.query.get("newest", "0")
    if newest not in {"0", "1"}:
        raise EncodingError("invalid value", where="newest", expected="0 or 1", actual=newest)
    notes = request.app[NOTES]
    key = _log_key(notes)
    view = await _final_block(request.app[CONTEXT].reader)
    note = notes.newest_note(view, key) if newest == "1" else notes.note_to_publish(view, key)
    headers = {"Cache-Control": CACHE_NOTE, "Content-Type": "text/plain; charset=utf-8"}
    return web.Response(body=note.to_bytes(), headers=headers)


async def get_tile(request: web.Request) -> web.Response:
    """Return a tile, which has some hashes of the Merkle tree over all block ids, or a bundle of its leaves."""
    tile = parse_tile(f"{request.match_info['level']}/{request.match_info['tile']}")
    view = await _final_block(request.app[CONTEXT].reader)
    if not tile.is_in(view.header.height):
        raise NotFound(
            "the tile is beyond the end of the tree", where="tile", actual=f"a tree of {view.header.height} leaves"
        )
    if tile.level:
        await check_history_ready(request.app[CONTEXT], view.header.height)
    data = await request.app[TILES].read(tile)
    headers = {"Cache-Control": CACHE_FOREVER, "Content-Type": "application/octet-stream"}
    return web.Response(body=data, headers=headers)


async def post_cosignatures(request: web.Request) -> Cosigned:
    """Receive a checkpoint that this node has signed, with cosignatures of witnesses that it knows."""
    request.app[CONTEXT].tokens.require(request, "transactions")
    notes = request.app[NOTES]
    key = _log_key(notes)
    if not notes.witnesses:
        raise NotConfigured(
            "no witnesses are configured",
            where="witnesses",
            hint=Text(
                "Start the node with ", Command("--witnesses"), otherwise="Ask the operator of this node to enable it"
            ),
        )
    body = await read_body(request, content_type="text/plain", bytes_max=NOTE_BYTES_MAX)
    height, count = await notes.cosign(body, await _final_block(request.app[CONTEXT].reader), key)
    return Cosigned(height=height, cosignatures=count)


def _log_key(notes: SignedCheckpoints) -> LogKey:
    if notes.key is None:
        raise NotConfigured(
            "this node has no checkpoint signing key",
            where="checkpoint_key",
            hint=Text(
                "Start the node with ",
                Command("--checkpoint-key"),
                otherwise="Ask the operator of this node to enable it",
            ),
        )
    return notes.key


async def _final_block(reader: ProofReader) -> FinalBlock:
    view = await asyncio.to_thread(reader.final_block)
    if view is None:
        raise NotFound("no block is final yet", where="checkpoint")
    return view
