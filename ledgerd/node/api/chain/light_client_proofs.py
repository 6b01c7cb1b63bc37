"""Endpoints for light clients: proofs of the final block, of voting sets, and of the chain's history.

Clients need not trust the node: ``ledgerd.audit.light.client`` verifies every answer.
"""

import asyncio

from aiohttp import web

from ledger.readable_json import to_readable
from ledgerd.audit.light.client import HEADERS_MAX, SET_CHANGES_MAX
from ledgerd.audit.proofs.final_block import read_headers
from ledgerd.base.http.errors import NotFound
from ledgerd.base.schemas import chain as schemas
from ledgerd.node.api.chain.transparency_log import check_history_ready
from ledgerd.node.api.context import CONTEXT, Context
from ledgerd.node.api.query_parameters import number_in

HEIGHT_MAX = 2**63 - 1


async def get_final(request: web.Request) -> schemas.FinalProof:
    """Return the proof that the last final block is final; null if there is none yet."""
    view = await asyncio.to_thread(request.app[CONTEXT].reader.final_block)
    return schemas.FinalProof(final=(None if view is None else to_readable(view.voting_proof())))


async def get_voting_set_changes(request: web.Request) -> schemas.SetChanges:
    """Return a proof of each change of the voting set since the set with the number ``?after=``."""
    after = number_in(request, "after", 0, most=HEIGHT_MAX)
    reader = request.app[CONTEXT].reader
    changes = await asyncio.to_thread(reader.set_changes, after, count=SET_CHANGES_MAX)
    return schemas.SetChanges(set_changes=to_readable(changes))


async def get_headers(request: web.Request) -> schemas.Headers:
    """Return signed headers of the best chain from height ``?from=`` on."""
    first = number_in(request, "from", 1, least=1, most=HEIGHT_MAX)
    count = number_in(request, "count", HEADERS_MAX, least=1, most=HEADERS_MAX)
    node = request.app[CONTEXT].node
    return schemas.Headers(headers=to_readable(read_headers(node.engine, node.store, first, count)))


async def get_history(request: web.Request) -> schemas.MerklePath:
    """Return the Merkle proof that the block at ``?height=`` is an ancestor of the final block at height ``?size=``."""
    context = request.app[CONTEXT]
    size = number_in(request, "size", 0, least=1, most=HEIGHT_MAX)
    height = number_in(request, "height", 0, most=size - 1)
    await _check_final(context, "size", size)
    await check_history_ready(context, size)
    path = await asyncio.to_thread(context.reader.history.path, height, size)
    return schemas.MerklePath(path=to_readable(path))


async def get_consistency(request: web.Request) -> schemas.MerklePath:
    """Return the Merkle proof that the chain below height ``?new=`` begins with the chain below height ``?old=``."""
    context = request.app[CONTEXT]
    new = number_in(request, "new", 0, least=1, most=HEIGHT_MAX)
    old = number_in(request, "old", 0, most=new)
    await _check_final(context, "new", new)
    await check_history_ready(context, new)
    path = await asyncio.to_thread(context.reader.history.consistency, old, new)
    return schemas.MerklePath(path=to_readable(path))


async def _check_final(context: Context, name: str, height: int) -> None:
    """Raise NotFound unless the block at ``height`` is final."""
    view = await asyncio.to_thread(context.reader.final_block)
    final = 0 if view is None else view.header.height
    if height > final:
        raise NotFound("this block is not final on this node", where=name, expected=f"<= {final}", actual=height)
